//! Decides when the service computes a [digest](crate::message::StateDigest) of its state, which members then
//! compare (see the module `replica::identity`).
//!
//! A service whose fingerprint does not cover its state has to read the whole state for a digest. So it computes one
//! only once per *interval*, and the members must choose the same states without exchanging messages:
//! - Under load, a member takes the last state before log time reaches a multiple of the interval. An interval is a
//!   power of two. So members with different intervals still meet, at the multiples of the longer one.
//! - When the state has not changed for an interval, a member takes that state.
//! - A member also takes its state when it starts, when it stops, and when it has installed or encoded a snapshot. So
//!   a later run that loads the snapshot reaches a state for which there is a digest. The digest follows the encoding,
//!   because each of the two needs a copy of the state, and a pause to make it.
//!
//! The schedule is not part of the replicated state. A member may skip any digest, which only delays a comparison.

use super::{Node, Phase};
use crate::{
    batch::Batch,
    ids::{Index, Revision},
    message::StateDigest,
    service::{DigestSchedule, Service},
    time::{Nanos, Time},
};

/// The interval is at least this multiple of the time that a digest takes. That bounds the cost if the service's own
/// estimate is too low.
const INTERVAL_PER_DURATION: u64 = 16;
/// The service can get at most this many urgent digests per interval.
const URGENT_DIGESTS_PER_INTERVAL: u64 = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct Digests {
    /// The revision of the newest digest. `None` if the state has been loaded since.
    revision: Option<Revision>,
    /// When the digest in progress began.
    began_at: Option<Time>,
    /// How long the last two digests took. The shorter time counts, so that one pause of the process has no effect.
    durations: [Nanos; 2],
    /// Until this time, multiples of the interval are skipped. Log time passes quickly while a member catches up.
    skips_until: Time,
    /// Until this time, an urgent digest has to wait.
    urgent_waits_until: Time,
    /// The current revision, and when this node first saw it.
    unchanged_since: (Revision, Time),
}

impl Digests {
    pub fn on_snapshot_installed(&mut self) {
        self.revision = None;
    }

    fn interval(&self, schedule: &DigestSchedule) -> Nanos {
        let duration = self.durations[0].min(self.durations[1]);
        let interval = schedule.interval.max(duration.times(INTERVAL_PER_DURATION));
        Nanos(interval.0.checked_next_power_of_two().unwrap_or(u64::MAX))
    }

    /// Whether `batch` moves log time from `log_time` into a later interval.
    pub fn ends_interval(&self, schedule: &DigestSchedule, log_time: Time, batch: &Batch) -> bool {
        let interval = self.interval(schedule).0;
        batch.timestamp().is_some_and(|timestamp| timestamp.time.0 / interval > log_time.0 / interval)
    }
}

impl<S: Service> Node<S> {
    /// Begins a digest if the committed batch at `index`, which is executed next, ends an interval.
    #[inline]
    pub(super) fn digest_before_execution(&mut self, index: Index) {
        let Some(schedule) = self.machine.service().digest_schedule() else { return };
        let Some(batch) = self.replica.member.log().committed(index) else { return };
        if self.participates()
            && self.now >= self.digests.skips_until
            && self.digests.ends_interval(&schedule, self.machine.log_time(), batch)
            && self.begin_digest()
        {
            self.digests.skips_until = self.now + Nanos(self.digests.interval(&schedule).0 / 2);
        }
    }

    /// Collects a finished digest, begins one that is due without a batch, and stops the node if its state differs.
    /// This needs no timer, because a leader sends heartbeats and its followers receive them.
    #[inline]
    pub(super) fn advance_digests(&mut self) {
        let Some(schedule) = self.machine.service().digest_schedule() else { return };
        self.collect_digest();
        if let Some(difference) = self.replica.take_state_difference(self.now) {
            return self.machine.service_mut().report_difference(&difference.own, difference.peer, &difference.other);
        }
        let revision = self.machine.revision();
        if self.digests.unchanged_since.0 != revision {
            self.digests.unchanged_since = (revision, self.now);
        }
        let interval = self.digests.interval(&schedule);
        let is_quiet = self.now.since(self.digests.unchanged_since.1) >= interval;
        let is_urgent = schedule.is_urgent && self.now >= self.digests.urgent_waits_until;
        // A received snapshot is ahead of the state until it is installed.
        let is_snapshot_encoded = self.snapshots.taking.is_none() && self.snapshots.started_revision <= revision;
        let has_unchecked_snapshot = self
            .digests
            .revision
            .is_none_or(|digest_revision| is_snapshot_encoded && digest_revision < self.snapshots.started_revision);
        let is_due = is_quiet || is_urgent || has_unchecked_snapshot;
        if is_due && self.phase == Phase::Running && !self.wants_to_execute() && self.begin_digest() {
            self.digests.urgent_waits_until = self.now + Nanos(interval.0 / URGENT_DIGESTS_PER_INTERVAL);
        }
    }

    /// Begins a digest of the state at a shutdown, even if another digest is in progress.
    pub(super) fn begin_last_digest(&mut self) {
        self.digests.began_at = None;
        self.begin_digest();
    }

    /// Begins a digest of the current state. Returns false if the state has one already, or if another is in progress.
    fn begin_digest(&mut self) -> bool {
        let Some(schedule) = self.machine.service().digest_schedule() else { return false };
        self.collect_digest();
        let revision = self.machine.revision();
        if self.digests.began_at.is_some() || self.digests.revision == Some(revision) {
            return false;
        }
        self.digests.revision = Some(revision);
        self.digests.began_at = Some(self.now);
        self.expect_pause(schedule.pause);
        self.machine.service_mut().begin_digest(self.applied);
        self.collect_digest();
        true
    }

    fn collect_digest(&mut self) {
        let Some(began_at) = self.digests.began_at else { return };
        let Some(digest) = self.machine.service_mut().take_digest() else { return };
        self.digests.began_at = None;
        // An idle node notices the result only at the next heartbeat.
        let duration = self.now.since(began_at + self.config.options.heartbeat.times(2));
        self.digests.durations = [duration, self.digests.durations[0]];
        if let Some(schedule) = self.machine.service().digest_schedule() {
            let interval = self.digests.interval(&schedule);
            self.replica.peer_evidence.record_digest(StateDigest { interval, ..digest });
        }
    }
}
