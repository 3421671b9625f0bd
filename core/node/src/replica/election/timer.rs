//! The election deadline. The replica reports [`ElectionEvent`], and [`ElectionTimer`] decides when to start an
//! election.
//!
//! `election_timeout` is the lower bound of two timeouts, which follow the [pace](crate::replica::peers) of the fastest
//! quorum. The *response timeout* limits how long a peer may be silent. The *vote timeout* limits each step of a
//! candidacy, and doubles after a candidacy that was too slow. The deadline is computed on demand, so a new measurement
//! also lengthens or shortens a wait that is in progress.
//!
//! No timeout is needed for safety. [Leases](crate::replica::reads::lease) have their own fixed times.

use crate::{
    options::Options,
    time::{Nanos, Time},
};
use rand_chacha::{ChaCha8Rng, rand_core::Rng};

/// The timeout of a candidacy doubles up to this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 3;
/// Upper bound on an expected pause, so that a hung leader is eventually replaced.
const EXECUTION_TIME_MAX: Nanos = Nanos::secs(60);
/// How long bulk data counts as contact with a peer, in election timeouts.
pub(crate) const BULK_GRACE_TIMEOUTS: u64 = 16;

/// An observation that moves the election deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ElectionEvent {
    /// The member begins to wait for a message from a leader, or for the replies to a pre-vote.
    WaitBegan,
    /// A message from the leader has arrived.
    LeaderContact,
    /// Bulk data moves on the link to the leader. Heartbeats may be queued behind it.
    BulkDataMoved,
    /// The leader has sent a pre-vote, so its bulk data no longer shows that it leads.
    LeaderResigned,
    /// The link to the leader broke, so the leader's process may have exited.
    LinkBroke,
    /// There is no leader to wait for, so an election is due at once.
    NoLeader,
    /// A lease forbids a candidacy before this time.
    LeasedUntil(Time),
    /// A candidate is still syncing its own promise, before its first `Prepare`.
    CandidateContact,
    /// A candidacy has begun or made progress: this member's own, or the one that it has promised.
    CandidacyAdvanced,
    /// This candidate's own promise is durable. The timeout restarts, so that the others have all of it for their
    /// promises.
    OwnPromiseSynced,
    /// This member's candidacy has failed after a vote timeout or more.
    CandidacyTooSlow,
    /// There is a leader again.
    ElectionEnded,
}

/// What the member is waiting for. That decides which timeout applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WaitReason {
    #[default]
    Nothing,
    Response,
    Votes,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ElectionTimer {
    heartbeat: Nanos,
    election_timeout: Nanos,
    /// The deadline in a fast cluster, where both timeouts equal `election_timeout`.
    deadline: Time,
    waits_for: WaitReason,
    /// When the current wait began.
    restarted_at: Time,
    /// When this member last heard from its leader.
    last_contact_at: Time,
    /// Set while the link to the leader is broken: the time by which the link would be back, if the leader is still
    /// alive.
    reconnect_deadline: Option<Time>,
    /// Until this time, bulk data from the leader counts as contact.
    bulk_contact_until: Time,
    busy_until: Time,
    /// The number of candidacies that were too slow since there last was a leader.
    slow_candidacies: u32,
}

impl ElectionTimer {
    pub(super) fn new(options: &Options, now: Time, rng: &mut ChaCha8Rng) -> Self {
        let mut timer =
            Self { heartbeat: options.heartbeat, election_timeout: options.election_timeout, ..Self::default() };
        timer.restart(now, rng, WaitReason::Response);
        timer
    }

    #[inline]
    pub(super) fn observe(&mut self, now: Time, rng: &mut ChaCha8Rng, evidence: ElectionEvent) {
        match evidence {
            ElectionEvent::WaitBegan => self.restart(now, rng, WaitReason::Response),
            ElectionEvent::LeaderContact => {
                self.last_contact_at = now;
                self.reconnect_deadline = None;
                self.bulk_contact_until = now + self.election_timeout.times(BULK_GRACE_TIMEOUTS);
                self.restart(now, rng, WaitReason::Response);
            }
            ElectionEvent::BulkDataMoved if now < self.bulk_contact_until => {
                self.last_contact_at = now;
                self.restart(now, rng, WaitReason::Response);
            }
            ElectionEvent::LinkBroke if self.reconnect_deadline.is_none() => {
                let reconnect_by = now + self.heartbeat.times(2).max(Nanos(self.election_timeout.0 / 4));
                self.reconnect_deadline = Some(reconnect_by);
                self.expire(self.deadline.min(reconnect_by + jitter(rng, self.heartbeat)));
            }
            ElectionEvent::BulkDataMoved | ElectionEvent::LinkBroke => {}
            ElectionEvent::LeaderResigned => self.bulk_contact_until = Time::ZERO,
            ElectionEvent::NoLeader => self.expire(now),
            // The lease grants of all members expire at about the same time, so add jitter.
            ElectionEvent::LeasedUntil(until) => self.expire(until + jitter(rng, self.heartbeat)),
            ElectionEvent::CandidateContact => self.waits_for = WaitReason::Votes,
            ElectionEvent::CandidacyAdvanced => self.restart(now, rng, WaitReason::Votes),
            ElectionEvent::OwnPromiseSynced => {
                self.deadline = self.deadline + now.since(self.restarted_at);
                self.restarted_at = now;
            }
            ElectionEvent::CandidacyTooSlow => {
                self.slow_candidacies = (self.slow_candidacies + 1).min(BACKOFF_DOUBLINGS_MAX)
            }
            ElectionEvent::ElectionEnded => self.slow_candidacies = 0,
        }
    }

    /// Records that all members are executing a batch that takes `duration`.
    pub(super) fn tolerate_silence(&mut self, now: Time, duration: Nanos) {
        self.busy_until = now + duration.min(EXECUTION_TIME_MAX);
    }

    /// When to start a pre-vote, or to give up a candidacy. Neither timeout may be below `election_timeout`.
    #[inline(always)]
    pub(super) fn deadline(&self, response_timeout: Nanos, vote_timeout: Nanos, has_leader: bool) -> Time {
        let timeout = match self.waits_for {
            WaitReason::Nothing => self.election_timeout,
            WaitReason::Response => response_timeout,
            WaitReason::Votes => vote_timeout.times(1 << self.slow_candidacies),
        };
        let deadline = self.deadline + Nanos(timeout.0 - self.election_timeout.0);
        if has_leader && self.reconnect_deadline.is_none() { deadline.max(self.busy_until) } else { deadline }
    }

    /// Whether a follower counts its leader as failed.
    pub(super) fn is_leader_silent(&self, now: Time, response_timeout: Nanos) -> bool {
        let is_silent = now.since(self.last_contact_at) >= response_timeout;
        self.reconnect_deadline
            .map_or(is_silent && now >= self.busy_until, |reconnect_by| is_silent || now >= reconnect_by)
    }

    /// Until this time, members may be silent because they execute a long batch.
    pub(super) fn busy_until(&self) -> Time {
        self.busy_until
    }

    fn restart(&mut self, now: Time, rng: &mut ChaCha8Rng, waits_for: WaitReason) {
        self.waits_for = waits_for;
        self.restarted_at = now;
        self.deadline = now + self.election_timeout + jitter(rng, self.election_timeout);
    }

    fn expire(&mut self, deadline: Time) {
        self.waits_for = WaitReason::Nothing;
        self.deadline = deadline;
    }
}

/// A random duration shorter than `limit`. Uses only integers, so that every machine computes the same value.
fn jitter(rng: &mut ChaCha8Rng, limit: Nanos) -> Nanos {
    Nanos(((u128::from(rng.next_u64()) * u128::from(limit.0)) >> 64) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand_chacha::rand_core::SeedableRng;

    fn at(millis: u64) -> Time {
        Time::ZERO + Nanos::millis(millis)
    }

    /// A timer with a heartbeat of 50 ms and a timeout of 500 ms that has observed `events`. Their times are in
    /// milliseconds.
    fn timer_after(events: &[(u64, ElectionEvent)]) -> ElectionTimer {
        let rng = &mut ChaCha8Rng::seed_from_u64(0);
        let mut timer = ElectionTimer::new(&Options::default(), Time::ZERO, rng);
        events.iter().for_each(|(millis, evidence)| timer.observe(at(*millis), rng, *evidence));
        timer
    }

    /// The deadline in milliseconds, for a vote timeout of two seconds.
    fn deadline(timer: &ElectionTimer) -> u64 {
        timer.deadline(Nanos::millis(500), Nanos::secs(2), true).0 / Nanos::millis(1).0
    }

    #[test]
    fn broken_link_shortens_the_wait_even_during_a_long_batch() {
        let events =
            [(0, ElectionEvent::LeaderContact), (100, ElectionEvent::LinkBroke), (150, ElectionEvent::LeaderContact)];
        let mut broken = timer_after(&events[..2]);
        let mut restored = timer_after(&events);
        assert!((650..1150).contains(&deadline(&restored)));
        for timer in [&mut broken, &mut restored] {
            timer.tolerate_silence(at(0), Nanos::secs(9));
        }
        assert!((225..275).contains(&deadline(&broken)) && deadline(&restored) == 9000);
        assert_eq!([224, 225].map(|now| broken.is_leader_silent(at(now), Nanos::millis(500))), [false, true]);
    }

    #[test]
    fn bulk_data_counts_as_contact_only_for_a_while() {
        let with_data_at = |millis| {
            deadline(&timer_after(&[(0, ElectionEvent::LeaderContact), (millis, ElectionEvent::BulkDataMoved)]))
        };
        assert!(with_data_at(7999) > 8000 && with_data_at(8000) < 1000);
    }

    #[test]
    fn slow_candidacies_double_the_timeout_up_to_a_bound() {
        let seconds = |count| {
            deadline(&timer_after(
                &[(0, ElectionEvent::CandidacyTooSlow), (0, ElectionEvent::CandidacyAdvanced)].repeat(count),
            )) / 1000
        };
        assert_eq!([1, 2, 3, 4].map(seconds), [4, 8, 16, 16]);
    }
}
