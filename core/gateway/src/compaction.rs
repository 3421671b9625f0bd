//! Automatic compaction: retains history for a configured time, within this member's memory budget and quota.
//!
//! A compaction is an ordinary write, so all members compact at the same point of the log. Thus members with different
//! budgets still have the same results and the same state hash. Every member may propose a compaction, so the member
//! with the smallest budget or quota decides how much history is kept. For the same reason, the rules of this module
//! can change without a new feature level.

use crate::status::MemberStatus;
use iosdb_core::{Capacity, Nanos, Revision, Time};
use std::collections::VecDeque;

/// How often the size of the history is checked while no etcd client is active.
const CHECK_INTERVAL: Nanos = Nanos::millis(100);
/// The revision is sampled this many times within [`Retention::time`].
const SAMPLES_PER_RETENTION: u64 = 64;

/// How much history a member keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// Revisions older than this are compacted, unless the history is small. Zero disables compaction by age.
    pub time: Nanos,
    /// This many revisions before the current one are never compacted because of their age.
    pub revisions: u64,
    /// A history of up to this many bytes is never compacted because of its age.
    pub small_bytes: u64,
    /// Memory budget for state and history together, in bytes. The history may use the part of the budget that the
    /// state leaves free, or 1/16 of the budget if that is more.
    pub store_bytes: u64,
    /// The quota that an operator has set. State and history together stay within it, as they do in etcd. However, the
    /// history keeps the minimum that a [`Capacity`] with this quota guarantees, even if the state fills the quota.
    pub quota_bytes: Option<u64>,
}

impl Retention {
    /// The value of [`Retention::store_bytes`] for a member whose [`Capacity`] has these `service_bytes`. Compaction
    /// starts at 15/16 of that hard limit, because at the limit itself every write would advance the oldest revision.
    pub fn store_bytes_for(service_bytes: u64) -> u64 {
        service_bytes / 16 * 15
    }

    /// The size above which the history is compacted, while the state has `state_bytes`.
    pub(crate) fn history_bytes_max(&self, state_bytes: u64) -> u64 {
        let by_memory = self.store_bytes.saturating_sub(state_bytes).max(self.store_bytes / Capacity::HISTORY_DIVISOR);
        let Some(quota) = self.quota_bytes else { return by_memory };
        let guaranteed = Capacity::history_bytes_min(quota);
        // An eighth is left for the writes during a compaction, and for compacted changes that are still in memory.
        by_memory.min((quota - quota / 8).saturating_sub(state_bytes).max(guaranteed))
    }
}

impl Default for Retention {
    /// The default time is ten minutes, because Kubernetes expects that revisions of this age can still be read.
    fn default() -> Self {
        Self { time: Nanos::secs(600), revisions: 0, small_bytes: 256 << 20, store_bytes: 2 << 30, quota_bytes: None }
    }
}

/// The reason for an automatic compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompactionCause {
    Age,
    Memory,
}

/// Decides when this member proposes a compaction, and up to which revision.
#[derive(Debug)]
pub(crate) struct Compactor {
    retention: Retention,
    /// Periodic samples of the member's revision, oldest first. Only the first sample can be older than the retention
    /// time.
    samples: VecDeque<(Time, Revision)>,
    next_check_at: Time,
    /// The cause of the compaction in flight. At most one is in flight at a time.
    in_flight_cause: Option<CompactionCause>,
    /// End of the backoff after a failed compaction, which prevents a tight retry loop.
    retry_at: Time,
    /// The number of successful compactions, indexed by their cause.
    counts: [u64; 2],
    /// The size above which the history is compacted, as of the last check.
    history_bytes_max: u64,
    /// The size of the history that fits beside the member's clients.
    pub spare_bytes: u64,
}

impl Compactor {
    pub fn new(retention: Retention) -> Self {
        Self {
            retention,
            samples: VecDeque::new(),
            next_check_at: Time::ZERO,
            in_flight_cause: None,
            retry_at: Time::ZERO,
            counts: [0; 2],
            history_bytes_max: retention.history_bytes_max(0),
            spare_bytes: u64::MAX,
        }
    }

    pub fn history_bytes_max(&self) -> u64 {
        self.history_bytes_max
    }

    pub fn deadline(&self) -> Time {
        self.next_check_at
    }

    pub fn count(&self, cause: CompactionCause) -> u64 {
        self.counts[cause as usize]
    }

    /// Returns the revision to compact to, if a compaction is due. The caller must then call [`Compactor::finish`].
    pub fn check(&mut self, now: Time, member: &MemberStatus) -> Option<Revision> {
        self.next_check_at = now + CHECK_INTERVAL;
        // Until its cluster is upgraded, a member has less capacity than its memory allows.
        let present_bytes = member.capacity_bytes.map_or(u64::MAX, Retention::store_bytes_for);
        let retention = Retention { store_bytes: self.retention.store_bytes.min(present_bytes), ..self.retention };
        self.history_bytes_max = retention.history_bytes_max(member.usage.state.used).min(self.spare_bytes);
        let expired = self.sample(now, member.status.revision);
        if self.in_flight_cause.is_some()
            || now < self.retry_at
            || member.status.leader.is_none()
            || member.is_learner()
        {
            return None;
        }
        let by_age = expired.filter(|_| member.usage.history.used > self.retention.small_bytes);
        let by_age = by_age.min(member.status.revision.0.checked_sub(self.retention.revisions).map(Revision));
        let candidates =
            [(self.revision_to_fit_budget(member), CompactionCause::Memory), (by_age, CompactionCause::Age)];
        let (revision, cause) = candidates.into_iter().max_by_key(|(revision, _)| *revision)?;
        let revision = revision.filter(|revision| *revision > member.oldest_revision)?;
        self.in_flight_cause = Some(cause);
        Some(revision)
    }

    pub fn finish(&mut self, now: Time, has_compacted: bool) {
        match self.in_flight_cause.take() {
            Some(cause) if has_compacted => self.counts[cause as usize] += 1,
            _ => self.retry_at = now + CHECK_INTERVAL,
        }
    }

    /// Records the current revision. Returns the newest revision that is older than the retention time.
    fn sample(&mut self, now: Time, revision: Revision) -> Option<Revision> {
        let time = Some(self.retention.time).filter(|time| *time > Nanos::ZERO)?;
        if self.samples.back().is_none_or(|(at, _)| now.since(*at).0 > time.0 / SAMPLES_PER_RETENTION) {
            self.samples.push_back((now, revision));
        }
        let is_expired = |(at, _): &&(Time, Revision)| now.since(*at) >= time;
        while self.samples.get(1).filter(is_expired).is_some() {
            self.samples.pop_front();
        }
        self.samples.front().filter(is_expired).map(|(_, revision)| *revision)
    }

    /// If the history exceeds its limit, estimates the compaction revision that shrinks it to 7/8 of the limit. The
    /// estimate assumes equally sized revisions; the next check corrects any error.
    fn revision_to_fit_budget(&self, member: &MemberStatus) -> Option<Revision> {
        let used = member.usage.history.used;
        let limit = self.history_bytes_max;
        if used <= limit {
            return None;
        }
        let oldest = member.oldest_revision.0;
        let newest = member.status.revision.0;
        let kept_revisions =
            u128::from(newest.saturating_sub(oldest)) * u128::from(limit - limit / 8) / u128::from(used);
        Some(Revision(newest - kept_revisions as u64))
    }
}
