//! Checks of log time: the timestamps that leaders assign to batches, how fast they advance, and when sessions expire.
//!
//! A new leader must continue from the log time that results from executing all recovered entries. A faulty leader
//! might start from another time, or add a long pause to log time all at once. The replicas would still agree, so
//! comparing them does not reveal such a bug.

use super::{Ghost, PropertyViolation, log::Outcome};
use crate::oracle::Oracle;
use iosdb_core::{Batch, Index, Nanos, NodeId, SessionId, TIMESTAMP_STEP_MAX, Time, View};
use std::collections::BTreeMap;

/// Slack for log time. A node's clock never returns the same time twice, so each repeated reading adds a nanosecond.
const TIMESTAMP_SLACK_NANOS: u64 = 1_000_000;

/// The known timestamps, and the latest activity of sessions.
#[derive(Debug, Default)]
pub(super) struct Timestamps {
    /// Log time after the highest index executed anywhere.
    log_time: Time,
    /// The real time and log time of the batch at which log time lagged most behind real time. From that batch to any
    /// later one, log time must not advance by more than the real time that passed.
    baseline: Option<TimeSample>,
    views: BTreeMap<View, ViewTimestamps>,
    /// The index of the latest request of each session.
    last_activity: BTreeMap<SessionId, Index>,
    /// The sessions that each member has expired while executing its current batch.
    expired: Vec<(NodeId, SessionId)>,
    /// The log index of each start entry and skip entry, by the `SessionId::index` of a session registered there. The
    /// two numbers may differ.
    pub(super) session_offsets: BTreeMap<u64, Index>,
}

/// Tracks how much log time the leader of one view may issue. Log time may advance only by the leader's *working time*,
/// which leaves out long periods in which the leader could not commit.
#[derive(Debug, Default)]
struct ViewTimestamps {
    /// The index and value of the latest timestamp. Initially, the commit index and log time at which the leader took
    /// over.
    last: (Index, Time),
    /// When the leader last committed something, or was active with nothing to commit.
    last_active_at: Time,
    /// The sum of the intervals between the updates of `last_active_at`. Each interval counts for at most one step:
    /// [`Ghost::step_max`], or `slow_commit_latency` if that is longer.
    working_time: Nanos,
    last_proposed: Index,
    /// For each proposal that has not been sent yet: the values of `working_time` and `slow_commit_latency` when it was
    /// made.
    proposals: BTreeMap<Index, (Nanos, Nanos)>,
    /// The proposals above the leader's commit index: when each was made, and whether it is committed.
    in_flight: BTreeMap<Index, (Time, bool)>,
    /// When the first slow commit since the last fast one completed. A commit is slow if it takes more than one step.
    slow_since: Option<Time>,
    /// The latency of the last commit, if that commit was slow and was proposed after `slow_since`, so that a single
    /// stall cannot explain it. Otherwise zero.
    slow_commit_latency: Nanos,
    /// The timestamp that lagged most behind the working time, and the working time at its proposal.
    baseline: (Time, Nanos),
}

/// The real time at which a batch was proposed, and log time after its execution.
#[derive(Clone, Copy, Debug)]
struct TimeSample {
    real: Time,
    log: Time,
}

impl TimeSample {
    fn is_further_behind(&self, other: &TimeSample) -> bool {
        u128::from(self.log.0) + u128::from(other.real.0) < u128::from(other.log.0) + u128::from(self.real.0)
    }
}

impl Timestamps {
    /// The log index at which a session was registered.
    pub(super) fn registration_index(&self, session: SessionId) -> Index {
        let offset = self.session_offsets.range(..=session.index.0).next_back();
        offset.map_or(session.index, |(first, index)| index.plus(session.index.0 - first))
    }

    /// Records the first execution, on any member, of a request of `session`.
    pub(super) fn record_activity(&mut self, session: SessionId, index: Index) {
        let last = self.last_activity.entry(session).or_insert(index);
        *last = index.max(*last);
    }

    pub(super) fn record_proposal(&mut self, now: Time, view: View, index: Index) {
        if let Some(timestamps) = self.views.get_mut(&view) {
            timestamps.last_proposed = index;
            timestamps.proposals.insert(index, (timestamps.working_time, timestamps.slow_commit_latency));
            timestamps.in_flight.insert(index, (now, false));
        }
    }

    /// Records that `node` has expired a session.
    pub(super) fn record_expiry(&mut self, node: NodeId, session: SessionId) -> Result<(), PropertyViolation> {
        self.expired.push((node, session));
        Ok(())
    }

    /// Forgets the sessions that `node` expired in its current batch. Called when the node finishes the batch or
    /// restarts.
    pub(super) fn clear_expired(&mut self, node: NodeId) {
        self.expired.retain(|(member, _)| *member != node);
    }
}

impl Ghost {
    /// Begins to check the timestamps of `view`. The view's leader has executed everything up to `commit_index`, and
    /// issues timestamps from now on.
    pub(super) fn begin_log_time_checks(&mut self, view: View, commit_index: Index) {
        let start_time = if commit_index == Index::ZERO {
            Some(Time::ZERO)
        } else {
            self.log.outcome(commit_index).map(|outcome| outcome.log_time)
        };
        if let Some(start_time) = start_time {
            let last = (commit_index, start_time);
            let baseline = (start_time, Nanos::ZERO);
            self.timestamps
                .views
                .insert(view, ViewTimestamps { last, baseline, last_active_at: self.now, ..ViewTimestamps::default() });
        }
    }

    /// How much of a period without commits may count as log time, while commits are fast.
    fn step_max(&self) -> Nanos {
        TIMESTAMP_STEP_MAX.max(self.options.heartbeat.times(2))
    }

    pub(super) fn record_heartbeat(&mut self, view: View) {
        if self.timestamps.views.get(&view).is_some_and(|timestamps| timestamps.last_proposed <= self.chosen_prefix()) {
            self.record_work(view);
        }
    }

    pub(super) fn record_commit(&mut self, view: View, index: Index) {
        self.record_work(view);
        let Some(mut timestamps) = self.timestamps.views.remove(&view) else { return };
        timestamps.in_flight.entry(index).and_modify(|(_, is_committed)| *is_committed = true);
        while let Some(first) = timestamps.in_flight.first_entry().filter(|first| first.get().1) {
            let (proposed_at, _) = first.remove();
            let latency = self.max_clock_advance(self.now.since(proposed_at));
            timestamps.slow_since = (latency > self.step_max()).then(|| timestamps.slow_since.unwrap_or(self.now));
            let is_lasting = timestamps.slow_since.is_some_and(|since| since <= proposed_at);
            timestamps.slow_commit_latency = if is_lasting { latency } else { Nanos::ZERO };
        }
        self.timestamps.views.insert(view, timestamps);
    }

    /// Adds the time since `last_active_at`, but at most one step, to the working time of the leader of `view`.
    fn record_work(&mut self, view: View) {
        let Some(timestamps) = self.timestamps.views.get(&view) else { return };
        let step = self.step_max().max(timestamps.slow_commit_latency);
        let total =
            timestamps.working_time + self.max_clock_advance(self.now.since(timestamps.last_active_at)).min(step);
        self.timestamps.views.entry(view).and_modify(|timestamps| {
            timestamps.last_active_at = self.now;
            timestamps.working_time = total;
        });
    }

    /// Checks the timestamp of a batch that is sent for the first time in `view`. It must not be below an earlier
    /// timestamp, and may exceed that one by at most the working time between the two, plus one step.
    pub(super) fn check_timestamp(&mut self, view: View, index: Index, batch: &Batch) -> Result<(), PropertyViolation> {
        let step = self.step_max();
        let (Some(timestamp), Some(timestamps)) = (batch.timestamp(), self.timestamps.views.get_mut(&view)) else {
            return Ok(());
        };
        let timestamp = timestamp.time;
        let (last_index, last_time) = timestamps.last;
        if index <= last_index {
            return Ok(());
        }
        timestamps.last = (index, timestamp);
        self.checks.count(Oracle::LogTime);
        let (working_time, slow_step) =
            timestamps.proposals.remove(&index).unwrap_or((timestamps.working_time, timestamps.slow_commit_latency));
        let earned = timestamps.baseline.0 + Nanos(working_time.0.saturating_sub(timestamps.baseline.1.0));
        timestamps.baseline = (earned.min(timestamp), working_time);
        let limit = earned + step.max(slow_step);
        if (last_time..=limit).contains(&timestamp) {
            return Ok(());
        }
        Err((
            Oracle::LogTime,
            format!(
                "{index} is stamped {timestamp} in {view}, where log time was {last_time} after {last_index}; \
                 the limit is {limit}"
            ),
        ))
    }

    /// Checks log time after the first execution of an index.
    pub(super) fn check_log_time(
        &mut self,
        now: Time,
        node: NodeId,
        index: Index,
        outcome: Outcome,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::LogTime);
        let Outcome { digest, log_time, .. } = outcome;
        let before = self.timestamps.log_time;
        if log_time < before {
            return Err((
                Oracle::LogTime,
                format!("{node} at {index}: log time goes from {before} back to {log_time}"),
            ));
        }
        self.timestamps.log_time = log_time;
        if !self.log.epochs().has_timestamp(digest) {
            // No-ops and changes of the configuration carry no log time, so sessions neither start nor expire in them.
            return Ok(());
        }
        let sample = TimeSample { real: self.log.proposed_at(index, digest).unwrap_or(now), log: log_time };
        let baseline = *self.timestamps.baseline.get_or_insert(sample);
        let real = sample.real.since(baseline.real);
        let log = log_time.since(baseline.log);
        // If the batch's timestamp was ignored, log time equals that of the previous batch and needs no check.
        if log_time > before && log > self.max_clock_advance(real) {
            let clocks = self.describe_clocks();
            return Err((Oracle::LogTime, format!("{node} at {index}: {log} of log time in {real}, with {clocks}")));
        }
        if sample.is_further_behind(&baseline) {
            self.timestamps.baseline = Some(sample);
        }
        self.check_expirations(node, &sample, self.log.epochs().range_at_index(index).spec.session_ttl)
    }

    /// The most that any clock of the cluster can advance during the real time `real`.
    pub fn max_clock_advance(&self, real: Nanos) -> Nanos {
        let drift = u128::from(real.0) * u128::from(self.max_drift_ppm) / 1_000_000;
        let limit =
            u128::from(real.0) + drift + u128::from(self.total_clock_jump.0) + u128::from(TIMESTAMP_SLACK_NANOS);
        Nanos(u64::try_from(limit).unwrap_or(u64::MAX))
    }

    fn describe_clocks(&self) -> String {
        let jumps = if self.total_clock_jump > Nanos::ZERO {
            format!(" that jumped by {}", self.total_clock_jump)
        } else {
            String::new()
        };
        format!("clocks at most {} ppm fast{jumps}", self.max_drift_ppm)
    }

    /// Checks the sessions that `node` expired in a batch, at the first execution of that batch. `sample` holds the
    /// batch's times. Each session must have sent no request for at least `ttl`, both in log time and in real time.
    /// Other activity of a session is ignored here, because such activity can only delay the expiry.
    fn check_expirations(&mut self, node: NodeId, sample: &TimeSample, ttl: Nanos) -> Result<(), PropertyViolation> {
        let expired = self.timestamps.expired.iter().filter(|(member, _)| *member == node).map(|(_, session)| *session);
        for session in expired {
            self.checks.count(Oracle::LogTime);
            let last_active_index = self
                .timestamps
                .last_activity
                .get(&session)
                .copied()
                .unwrap_or(self.timestamps.registration_index(session));
            let Some(outcome) = self.log.outcome(last_active_index) else { continue };
            let proposed_at = self.log.proposed_at(last_active_index, outcome.digest).unwrap_or(Time::ZERO);
            let idle = sample.log.since(outcome.log_time);
            let real = sample.real.since(proposed_at);
            if idle < ttl || self.max_clock_advance(real) < ttl {
                let clocks = self.describe_clocks();
                return Err((
                    Oracle::LogTime,
                    format!(
                        "{session} expires on {node} after {idle} of log time ({real} of real time) without a request \
                         since {last_active_index}, with {clocks}; its lifetime is {ttl}"
                    ),
                ));
            }
        }
        Ok(())
    }
}
