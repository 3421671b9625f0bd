//! The election deadline. The replica reports evidence, and [`ElectionTimer`] answers when to start an election.

use super::turn::Turn;
use crate::{
    options::Options,
    time::{Span, Time},
};
use rand_chacha::{ChaCha8Rng, rand_core::RngCore};

/// The timeout of a candidacy doubles up to this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 3;
/// Upper bound on an expected pause, so that a hung leader is eventually replaced.
const EXECUTION_TIME_MAX: Span = Span::secs(60);
/// How long bulk data counts as contact with a peer, in election timeouts.
const BULK_GRACE_TIMEOUTS: u64 = 16;

#[derive(Clone, Debug)]
pub(super) struct ElectionTimer {
    heartbeat: Span,
    election_timeout: Span,
    deadline: Time,
    /// When the current wait began.
    pub(super) election_reset_at: Time,
    /// When this member last heard from its leader.
    last_contact: Time,
    /// When the link to the leader broke, unless the leader has been heard since.
    disconnected_at: Option<Time>,
    /// Until this time, bulk data from the leader counts as contact.
    bulk_contact_until: Time,
    /// Until this time, members may be silent because they execute a long batch.
    busy_until: Time,
    /// The candidacies that were too slow since there last was a leader.
    slow_candidacies: u32,
    /// Whether this member has left an election to another since there last was a leader.
    has_yielded: bool,
}

impl ElectionTimer {
    pub(super) fn new(options: &Options, now: Time, rng: &mut ChaCha8Rng) -> Self {
        let Options { heartbeat, election_timeout, .. } = *options;
        Self {
            heartbeat,
            election_timeout,
            deadline: now + election_timeout + jitter(rng, election_timeout),
            election_reset_at: now,
            last_contact: Time::ZERO,
            disconnected_at: None,
            bulk_contact_until: Time::ZERO,
            busy_until: Time::ZERO,
            slow_candidacies: 0,
            has_yielded: false,
        }
    }

    // ---- Evidence.

    /// Begins to wait for a message: of a leader, or an answer to a pre-vote.
    pub(super) fn restart(&mut self, turn: &mut Turn) {
        self.election_reset_at = turn.now;
        self.deadline = turn.now + self.election_timeout + jitter(turn.rng, self.election_timeout);
    }

    /// A candidacy has begun or made progress: this member's own, or the one that it has promised.
    pub(super) fn candidacy_advanced(&mut self, turn: &mut Turn) {
        self.restart(turn);
        self.deadline = self.deadline + self.backoff();
    }

    /// A quick failure is no sign of slow links or disks, and jitter resolves it. So it does not count.
    pub(super) fn candidacy_failed(&mut self, lasted: Span) {
        if lasted.times(2) >= self.election_timeout {
            self.slow_candidacies = (self.slow_candidacies + 1).min(BACKOFF_DOUBLINGS_MAX);
        }
    }

    /// The next attempt comes soon, but not at once: the holder of the higher promise may be about to lead.
    pub(super) fn candidacy_rejected(&mut self, turn: &mut Turn) {
        self.deadline = turn.now + self.heartbeat + jitter(turn.rng, self.election_timeout) + self.backoff();
    }

    pub(super) fn leader_heard(&mut self, now: Time) {
        (self.last_contact, self.disconnected_at) = (now, None);
        self.bulk_contact_until = now + self.bulk_grace_period();
    }

    pub(super) fn election_ended(&mut self) {
        (self.slow_candidacies, self.has_yielded) = (0, false);
    }

    /// Bulk data moves on the link to the leader. Heartbeats may be queued behind it.
    pub(super) fn bulk_moved(&mut self, turn: &mut Turn) {
        if turn.now < self.bulk_contact_until {
            self.last_contact = turn.now;
            self.restart(turn);
        }
    }

    pub(super) fn leader_resigned(&mut self) {
        self.bulk_contact_until = Time::ZERO;
    }

    /// The link to the leader broke, so its process may have ended.
    pub(super) fn link_broke(&mut self, turn: &mut Turn) {
        if self.disconnected_at.is_none() {
            self.disconnected_at = Some(turn.now);
            self.deadline = self.deadline.min(turn.now + self.reconnect_timeout() + jitter(turn.rng, self.heartbeat));
        }
    }

    /// All members execute a batch that takes `time`.
    pub(super) fn execution_began(&mut self, now: Time, time: Span) {
        self.busy_until = now + time.min(EXECUTION_TIME_MAX);
    }

    /// A lease forbids a candidacy before `until`. All grants end at about the same time, hence the jitter.
    pub(super) fn blocked_by_lease(&mut self, turn: &mut Turn, until: Time) {
        self.deadline = until + jitter(turn.rng, self.heartbeat);
    }

    /// There is nobody to wait for.
    pub(super) fn expire(&mut self, now: Time) {
        self.deadline = now;
    }

    /// Whether to leave this election to a member with a longer log. That member may fail, so it gets one chance.
    pub(super) fn yields(&mut self) -> bool {
        !core::mem::replace(&mut self.has_yielded, true)
    }

    // ---- Answers.

    /// When to start a pre-vote, or to end a candidacy.
    #[inline(always)]
    pub(super) fn deadline(&self, has_leader: bool) -> Time {
        if has_leader && self.disconnected_at.is_none() { self.deadline.max(self.busy_until) } else { self.deadline }
    }

    /// Whether a follower counts its leader as failed.
    pub(super) fn is_leader_silent(&self, now: Time) -> bool {
        let is_silent = now.since(self.last_contact) >= self.election_timeout;
        match self.disconnected_at {
            Some(at) => is_silent || now.since(at) >= self.reconnect_timeout(),
            None => is_silent && now >= self.busy_until,
        }
    }

    pub(super) fn busy_until(&self) -> Time {
        self.busy_until
    }

    pub(super) fn bulk_grace_period(&self) -> Span {
        self.election_timeout.times(BULK_GRACE_TIMEOUTS)
    }

    /// Enough for a reconnect, if only the link failed.
    pub(super) fn reconnect_timeout(&self) -> Span {
        self.heartbeat.times(2).max(Span(self.election_timeout.0 / 4))
    }

    pub(super) fn backoff(&self) -> Span {
        self.election_timeout.times((1 << self.slow_candidacies) - 1)
    }
}

/// A random span shorter than `limit`. Uses only integers, so that every machine computes the same value.
fn jitter(rng: &mut ChaCha8Rng, limit: Span) -> Span {
    Span(((u128::from(rng.next_u64()) * u128::from(limit.0)) >> 64) as u64)
}
