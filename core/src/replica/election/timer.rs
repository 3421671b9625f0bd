//! The election deadline. The replica reports evidence, and [`ElectionTimer`] answers when to start an election,
//! and when to step down.
//!
//! `election_timeout` is the lower bound of two timeouts, which follow the [pace](super::pace) of the quickest quorum.
//! The *answer timeout* limits silence. It needs no disk, so slow disks do not delay the detection of a dead leader.
//! The *vote timeout* limits each step of a candidacy, and doubles after a candidacy that was too slow. A deadline is
//! computed when it is asked for, so a new measurement lengthens or shortens a wait in progress.
//!
//! No timeout is needed for safety. [Leases](crate::replica::reads::lease) have their own fixed times.

use super::pace::Pace;
use crate::{
    options::Options,
    replica::turn::Turn,
    time::{Span, Time},
};
use rand_chacha::{ChaCha8Rng, rand_core::RngCore};

/// The timeout of a candidacy doubles up to this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 3;
/// Upper bound on an expected pause, so that a hung leader is eventually replaced.
const EXECUTION_TIME_MAX: Span = Span::secs(60);
/// How long bulk data counts as contact with a peer, in election timeouts.
const BULK_GRACE_TIMEOUTS: u64 = 16;

/// Decides which timeout applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    Nothing,
    Answer,
    Votes,
}

#[derive(Clone, Debug)]
pub(crate) struct ElectionTimer {
    heartbeat: Span,
    election_timeout: Span,
    pace: Pace,
    /// The deadline in a quick cluster.
    deadline: Time,
    waits_for: Awaited,
    /// When the current wait began.
    restarted_at: Time,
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
    pub(crate) fn new(options: &Options, now: Time, rng: &mut ChaCha8Rng) -> Self {
        let Options { heartbeat, election_timeout, .. } = *options;
        Self {
            heartbeat,
            election_timeout,
            deadline: now + election_timeout + jitter(rng, election_timeout),
            pace: Pace::default(),
            waits_for: Awaited::Answer,
            restarted_at: now,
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
    pub(crate) fn restart(&mut self, turn: &mut Turn) {
        (self.waits_for, self.restarted_at) = (Awaited::Answer, turn.now);
        self.deadline = turn.now + self.election_timeout + jitter(turn.rng, self.election_timeout);
    }

    /// A candidacy has begun or made progress: this member's own, or the one that it has promised.
    pub(crate) fn candidacy_advanced(&mut self, turn: &mut Turn) {
        self.restart(turn);
        self.waits_for = Awaited::Votes;
    }

    /// A candidate may still be syncing its own promise, before its first `Prepare`.
    pub(crate) fn candidate_heard(&mut self) {
        self.waits_for = Awaited::Votes;
    }

    pub(crate) fn pace_measured(&mut self, pace: Pace) {
        self.pace = pace;
    }

    /// A quick failure is no sign of slow links or disks, and jitter resolves it. So it does not count.
    pub(crate) fn candidacy_failed(&mut self, lasted: Span) {
        if lasted >= self.vote_timeout() {
            self.slow_candidacies = (self.slow_candidacies + 1).min(BACKOFF_DOUBLINGS_MAX);
        }
    }

    /// The candidate's own promise is durable. The others get the whole timeout for theirs.
    pub(crate) fn promise_synced(&mut self, now: Time) {
        (self.deadline, self.restarted_at) = (self.deadline + now.since(self.restarted_at), now);
    }

    pub(crate) fn leader_heard(&mut self, now: Time) {
        (self.last_contact, self.disconnected_at) = (now, None);
        self.bulk_contact_until = now + self.bulk_grace_period();
    }

    pub(crate) fn election_ended(&mut self) {
        (self.slow_candidacies, self.has_yielded) = (0, false);
    }

    /// Bulk data moves on the link to the leader. Heartbeats may be queued behind it.
    pub(crate) fn bulk_moved(&mut self, turn: &mut Turn) {
        if turn.now < self.bulk_contact_until {
            self.last_contact = turn.now;
            self.restart(turn);
        }
    }

    pub(crate) fn leader_resigned(&mut self) {
        self.bulk_contact_until = Time::ZERO;
    }

    /// The link to the leader broke, so its process may have ended.
    pub(crate) fn link_broke(&mut self, turn: &mut Turn) {
        if self.disconnected_at.is_none() {
            self.disconnected_at = Some(turn.now);
            self.expire(self.deadline.min(turn.now + self.reconnect_timeout() + jitter(turn.rng, self.heartbeat)));
        }
    }

    /// All members execute a batch that takes `time`.
    pub(crate) fn execution_began(&mut self, now: Time, time: Span) {
        self.busy_until = now + time.min(EXECUTION_TIME_MAX);
    }

    /// A lease forbids a candidacy before `until`. All grants end at about the same time, hence the jitter.
    pub(crate) fn blocked_by_lease(&mut self, turn: &mut Turn, until: Time) {
        self.expire(until + jitter(turn.rng, self.heartbeat));
    }

    /// There is nobody to wait for.
    pub(crate) fn expire(&mut self, at: Time) {
        (self.waits_for, self.deadline) = (Awaited::Nothing, at);
    }

    /// Whether to leave this election to a member with a longer log. That member may fail, so it gets one chance.
    pub(crate) fn yields(&mut self) -> bool {
        !core::mem::replace(&mut self.has_yielded, true)
    }

    // ---- Answers.

    /// When to start a pre-vote, or to end a candidacy.
    #[inline(always)]
    pub(crate) fn deadline(&self, has_leader: bool) -> Time {
        let timeout = match self.waits_for {
            Awaited::Nothing => self.election_timeout,
            Awaited::Answer => self.answer_timeout(),
            Awaited::Votes => self.vote_timeout().times(1 << self.slow_candidacies),
        };
        let deadline = self.deadline + Span(timeout.0 - self.election_timeout.0);
        if has_leader && self.disconnected_at.is_none() { deadline.max(self.busy_until) } else { deadline }
    }

    /// Whether a leader may go on although no quorum answers: the followers sync their promises, or execute a batch.
    pub(crate) fn excuses_followers(&self, now: Time, elected_at: Time) -> bool {
        // On a slow disk, the promise may wait behind that to a rival.
        now.since(elected_at) + self.election_timeout < self.vote_timeout().times(2) || now < self.busy_until
    }

    /// Whether a batch that has been uncommitted `since` then shows that its leader cannot commit.
    pub(crate) fn is_leader_stalled(&self, now: Time, since: Time) -> bool {
        now.since(since.max(self.busy_until)) >= self.vote_timeout().times(2)
    }

    /// Whether a follower counts its leader as failed.
    pub(crate) fn is_leader_silent(&self, now: Time) -> bool {
        let is_silent = now.since(self.last_contact) >= self.answer_timeout();
        match self.disconnected_at {
            Some(at) => is_silent || now.since(at) >= self.reconnect_timeout(),
            None => is_silent && now >= self.busy_until,
        }
    }

    pub(crate) fn answer_timeout(&self) -> Span {
        self.election_timeout.max(self.pace.answer_timeout())
    }

    pub(crate) fn vote_timeout(&self) -> Span {
        self.election_timeout.max(self.pace.vote_timeout())
    }

    pub(crate) fn bulk_grace_period(&self) -> Span {
        self.election_timeout.times(BULK_GRACE_TIMEOUTS)
    }

    /// Enough for a reconnect, if only the link failed.
    fn reconnect_timeout(&self) -> Span {
        self.heartbeat.times(2).max(Span(self.election_timeout.0 / 4))
    }
}

/// A random span shorter than `limit`. Uses only integers, so that every machine computes the same value.
fn jitter(rng: &mut ChaCha8Rng, limit: Span) -> Span {
    Span(((u128::from(rng.next_u64()) * u128::from(limit.0)) >> 64) as u64)
}
