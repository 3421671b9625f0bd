//! Measures how long the old disk of a member has been silent, that is, connected to no other member. Here "old disk"
//! and "new disk" stand for the processes that run on those disks. Both use the same member id.
//!
//! No member knows this duration: a member forgets its connections when it restarts, and might itself have been cut off
//! by a partition. So the new disk polls the other members, and counts only the period during which its polls have
//! shown silence without interruption. The true silence can be longer.

use crate::{
    ids::{NodeId, NodeSet},
    message::{Role, Status},
    quorum::QuorumSystem,
    time::{Span, Time},
};

/// The timer restarts if two observations are further apart than this, for example after this machine was suspended.
const OBSERVATION_GAP_MAX: Span = Span::secs(30);

/// The state of the old disk at one moment, as reported by the other members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Observation {
    /// The members that answer form both a phase 1 and a phase 2 quorum, and the old disk is connected to none of them.
    Silent,
    /// The old disk is connected to the given member.
    ConnectedTo(NodeId),
    /// Too few members answer. The old disk might be connected to a member that does not answer.
    NoQuorum,
}

impl Observation {
    /// `own` is the status of the new disk. `all` holds the statuses of the members that answered. A status in `all`
    /// is ignored if it has the same member id as `own`, or comes from another cluster.
    pub fn of<'a>(own: &Status, all: impl Iterator<Item = &'a Status>, quorums: &QuorumSystem) -> Self {
        let mut voters = NodeSet::EMPTY;
        for other in all.filter(|other| other.node != own.node && other.cluster == own.cluster) {
            if other.reachable.contains(&own.node) {
                return Self::ConnectedTo(other.node);
            }
            if other.role != Role::Learner {
                voters.insert(other.node);
            }
        }
        let has_quorums = quorums.has_phase1_quorum(voters) && quorums.has_phase2_quorum(voters);
        if has_quorums { Self::Silent } else { Self::NoQuorum }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum NotSilent {
    #[error("the old disk is connected to {0}")]
    ConnectedTo(NodeId),
    #[error("no quorum of the other members answers; see `ios doctor`")]
    NoQuorum,
    #[error("the old disk must stay silent for {0} from now on (`replace_after`)")]
    TooShort(Span),
}

#[derive(Debug, Default)]
pub struct Silence {
    /// The times of the first and the latest observation in the current unbroken series of [`Observation::Silent`].
    silent_period: Option<(Time, Time)>,
}

impl Silence {
    /// Records an observation. Succeeds once the silence has lasted for `timeout`. Until then, the error gives the
    /// reason to keep waiting.
    pub fn check(&mut self, observation: Observation, now: Time, timeout: Span) -> Result<(), NotSilent> {
        let period = self.silent_period.take().filter(|(_, latest)| now.since(*latest) <= OBSERVATION_GAP_MAX);
        match observation {
            Observation::ConnectedTo(other) => Err(NotSilent::ConnectedTo(other)),
            Observation::NoQuorum => Err(NotSilent::NoQuorum),
            Observation::Silent => {
                let first = period.map_or(now, |(first, _)| first);
                self.silent_period = Some((first, now));
                if now.since(first) >= timeout { Ok(()) } else { Err(NotSilent::TooShort(timeout)) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Observation::*, *};

    /// Makes one observation at each of `seconds`, and returns the first second at which the silence has lasted a
    /// minute.
    fn expires_at(seconds: impl IntoIterator<Item = u64>, observation: impl Fn(u64) -> Observation) -> Option<u64> {
        let mut silence = Silence::default();
        seconds
            .into_iter()
            .find(|at| silence.check(observation(*at), Time(0) + Span::secs(*at), Span::secs(60)).is_ok())
    }

    #[test]
    fn silence_timer_restarts_after_an_interruption_or_a_gap() {
        assert_eq!(expires_at(5..200, |_| Silent), Some(65));
        for interruption in [ConnectedTo(NodeId(0)), NoQuorum] {
            assert_eq!(expires_at(0..200, |at| if at == 59 { interruption } else { Silent }), Some(120));
        }
        assert_eq!(expires_at((0..10).chain(100..200), |_| Silent), Some(160));
    }
}
