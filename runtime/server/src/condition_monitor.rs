//! Checks all conditions (the problems that a member reports to operators) once a second, and logs when each begins and
//! ends. Also keeps the history that some conditions need.

use iosdb_core::{
    Index, Nanos, Time,
    diagnosis::conditions::{ALL, Condition, LEARNER, STARTUP_CONDITIONS},
    message::{Rejections, Report},
};
use iosdb_net::LogLimiter;
use std::collections::VecDeque;

const CHECK_INTERVAL: Nanos = Nanos::secs(1);
/// A rejection counts as recent for this many checks. These checks cover a minute, so that every Prometheus scrape sees
/// the rejection.
const RECENT_CHECKS: usize = 60;
/// How many times the start of one condition is logged before rate limiting begins.
const LOG_BURST: u32 = 10;
/// The [`STARTUP_CONDITIONS`] are logged as warnings at first, and as errors once they have lasted for this many
/// checks.
const STARTUP_CHECKS: u64 = 60;

pub(crate) struct ConditionMonitor {
    next_check_at: Time,
    /// The state of each condition, in the order of [`ALL`].
    states: Vec<ConditionState>,
    /// The total rejection counts at the most recent checks, oldest first.
    rejections: VecDeque<Rejections>,
    /// The applied index, and the time since which it has not advanced although writes are pending. `None` if no writes
    /// are pending.
    commit_wait_start: Option<(Index, Time)>,
}

struct ConditionState {
    /// Consecutive checks at which the condition held.
    consecutive_checks: u64,
    is_logged: bool,
    limiter: LogLimiter,
}

impl ConditionMonitor {
    pub(crate) fn new() -> Self {
        let state =
            |_| ConditionState { consecutive_checks: 0, is_logged: false, limiter: LogLimiter::with_burst(LOG_BURST) };
        let rejections = [Rejections::default()].into();
        Self { next_check_at: Time::ZERO, states: ALL.iter().map(state).collect(), rejections, commit_wait_start: None }
    }

    /// When [`ConditionMonitor::check`] is due.
    pub(crate) fn deadline(&self) -> Time {
        self.next_check_at
    }

    /// Makes a check due at once. That check logs `condition` without waiting for a second check to confirm it. Call
    /// this when the condition has made the member reject a request.
    pub(crate) fn check_immediately(&mut self, condition: &Condition) {
        let found = ALL.iter().zip(&mut self.states).find(|(known, _)| known.name == condition.name);
        if let Some((_, state)) = found.filter(|(_, state)| state.consecutive_checks < 2) {
            state.consecutive_checks = 1;
            self.next_check_at = Time::ZERO;
        }
    }

    /// The rejections of the last minute. `total` counts the rejections since the member started.
    pub(crate) fn recent_rejections(&self, total: Rejections) -> Rejections {
        let oldest = self.rejections[0];
        Rejections {
            requests: total.requests - oldest.requests,
            connections: total.connections - oldest.connections,
            out_of_memory: total.out_of_memory - oldest.out_of_memory,
        }
    }

    /// How long writes have been pending while the applied index stayed at `applied`.
    pub(crate) fn commit_wait(&self, now: Time, applied: Index) -> Nanos {
        self.commit_wait_start.filter(|(index, _)| *index == applied).map_or(Nanos::ZERO, |(_, since)| now.since(since))
    }

    /// Checks all conditions. `total` counts the rejections since the member started.
    pub(crate) fn check(&mut self, now: Time, report: &Report, total: Rejections) {
        self.next_check_at = now + CHECK_INTERVAL;
        if self.rejections.len() > RECENT_CHECKS {
            self.rejections.pop_front();
        }
        self.rejections.push_back(total);
        let applied = report.status.applied;
        let ongoing_wait = self.commit_wait_start.filter(|(index, _)| *index == applied);
        self.commit_wait_start = has_pending_writes(report).then(|| ongoing_wait.unwrap_or((applied, now)));
        self.log(now, report);
    }

    /// Each condition, with how long it has held. The duration is `None` unless the condition has held for longer than
    /// it would during a normal startup or election.
    pub(crate) fn confirmed_conditions(&self) -> impl Iterator<Item = (&'static Condition, Option<Nanos>)> {
        let checks_min = |condition: &Condition| if STARTUP_CONDITIONS.contains(&condition.name) { 5 } else { 2 };
        ALL.iter().zip(&self.states).map(move |(condition, state)| {
            let checks = Some(state.consecutive_checks).filter(|checks| *checks >= checks_min(condition));
            (condition, checks.map(|checks| CHECK_INTERVAL.times(checks - 1)))
        })
    }

    fn log(&mut self, now: Time, report: &Report) {
        for (condition, state) in ALL.iter().zip(&mut self.states) {
            let Some(sentence) = condition.describe(report) else {
                if state.is_logged {
                    tracing::info!(condition = condition.name, "a problem of this member has ended");
                }
                state.consecutive_checks = 0;
                state.is_logged = false;
                continue;
            };
            state.consecutive_checks += 1;
            // Log only after two consecutive checks, because some conditions hold briefly at startup or in an election.
            let is_new = state.consecutive_checks >= 2 && !state.is_logged;
            let error_from = if STARTUP_CONDITIONS.contains(&condition.name) { STARTUP_CHECKS } else { 0 };
            if state.consecutive_checks != error_from && (!is_new || state.limiter.record(now).is_none()) {
                continue;
            }
            state.is_logged = true;
            let message = format!("this member has a problem: {sentence}. `ios doctor` prints the next step");
            // A learner that is not yet a member does not reduce the cluster's votes, however long it waits. So its
            // condition is only logged as a warning.
            let is_joining = condition.name == LEARNER.name && !report.status.members.contains(&report.status.node);
            if condition.is_error && !is_joining && state.consecutive_checks >= error_from {
                tracing::error!(condition = condition.name, "{message}");
            } else {
                tracing::warn!(condition = condition.name, "{message}");
            }
        }
    }
}

fn has_pending_writes(report: &Report) -> bool {
    let status = &report.status;
    // Only the leader's uncommitted entries count: a follower may keep an entry of an earlier view while the cluster is
    // idle.
    let has_proposals = status.leader == Some(status.node) && status.last_index > status.commit_index;
    has_proposals || report.queued_commands.used > 0 || report.lag.is_some_and(|lag| lag > 0)
}
