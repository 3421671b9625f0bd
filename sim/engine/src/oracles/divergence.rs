//! The oracle `divergence`: a leader tells a member to exit only if that member has reported a wrong state hash, and a
//! majority of the voters has had the correct hash at that index or later. An agreement at an earlier index does not
//! count, because the leader's own state may have diverged since then.

use super::{Event, Kind, Verdict};
use crate::oracle::Oracle;
use iosdb_core::{Index, Input, NodeId, NodeSet, message::PeerMessage};
use std::collections::BTreeMap;

/// The state hashes that have been reported, by leader and reporting member.
#[derive(Default)]
pub struct Divergence(BTreeMap<(NodeId, NodeId), Reports>);

#[derive(Default)]
struct Reports {
    /// The highest index for which the member has reported a correct hash.
    highest_agreed_index: Index,
    /// The voters at the time when the member last reported a wrong hash.
    voters_at_mismatch: Option<NodeSet>,
}

impl Divergence {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Verdict {
        match event.kind {
            Kind::StepBegins {
                id,
                input: Input::Peer { from, message: PeerMessage::HeartbeatAck { checkpoint: Some(checkpoint), .. } },
                ..
            } => {
                let reports = self.0.entry((id, *from)).or_default();
                if event.ghost.outcome(checkpoint.0).is_some_and(|outcome| outcome.state_hash == checkpoint.1) {
                    reports.highest_agreed_index = reports.highest_agreed_index.max(checkpoint.0);
                } else {
                    reports.voters_at_mismatch =
                        event.cluster.node(id).map(|node| node.configuration().spec().voters());
                }
            }
            Kind::Sent { from, to, message: PeerMessage::Diverged { index, .. }, .. } => {
                event.count_check(Oracle::Divergence);
                let others = self
                    .0
                    .iter()
                    .filter(|((leader, _), reports)| *leader == from && reports.highest_agreed_index >= *index);
                let agreeing = others.map(|((_, member), _)| *member).collect::<NodeSet>().with(from);
                let voters = self.0.get(&(from, to)).and_then(|reports| reports.voters_at_mismatch);
                if voters.is_none_or(|voters| 2 * agreeing.intersection(voters).len() <= voters.len()) {
                    let text = format!("{from} tells {to} to stop, but no majority contradicts its state at {index}");
                    return event.violation(Oracle::Divergence, text);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixture::{Fixture, violated_oracle_of};

    #[test]
    fn an_earlier_agreement_does_not_count() {
        let fixture = Fixture::new("");
        let [from, to, other] = [0, 1, 2].map(NodeId);
        let message = &PeerMessage::Diverged { index: Index(128), state_hash: 0 };
        let check = |agreed| {
            let wrong = Reports {
                highest_agreed_index: Index::ZERO,
                voters_at_mismatch: Some([from, to, other].into_iter().collect()),
            };
            let correct = Reports { highest_agreed_index: Index(agreed), voters_at_mismatch: None };
            let mut oracle = Divergence([((from, to), wrong), ((from, other), correct)].into());
            violated_oracle_of(oracle.observe(&fixture.event(Kind::Sent { from, to, message, bytes: 0 })))
        };
        assert_eq!([64, 128].map(check), [Some(Oracle::Divergence), None]);
    }
}
