//! Logs slow requests. One line covers a group of requests, such as a batch. It shows how long they took, which phase
//! took longest, and the caller, operation and key of the first request.
//!
//! | phase | what the time went into |
//! | --- | --- |
//! | `queue` | waiting for a log index: too many requests at once, or the window is full |
//! | `sync` | the leader's own disk |
//! | `consensus` | from the sync until a quorum had stored the batch: other members' disks, or the network |
//! | `apply` | executing requests, and all other computation of the node |
//!
//! The core reports the waiting times, and the event loop measures the computation. Lines are rate-limited, because a
//! slow disk makes all requests slow, and these lines usually go to that same disk. Each line reports how many lines
//! of its kind were suppressed before it.

use crate::usage::{PayloadDescriber, RequestSample};
use iosdb_core::{Index, Nanos, NodeEvent, Time};
use iosdb_net::{LogLimiter, clock::thread_cpu_time};
use std::collections::BTreeMap;
use tracing::{Level, field::display};

/// The log target `steps` shows steps of at least this CPU time at the level `debug`, and the others at `trace`.
const LONG_STEP: Nanos = Nanos::millis(5);

/// Runs one iteration of the event loop, and logs its CPU time. Reading the CPU time is a system call, so it is done
/// only if the log target `steps` is enabled.
pub(crate) fn timed_step<T>(step: impl FnOnce() -> T) -> T {
    let start = tracing::enabled!(target: "steps", Level::DEBUG).then(thread_cpu_time);
    let result = step();
    match start.map(|start| Nanos(thread_cpu_time().0 - start.0)) {
        Some(took) if took >= LONG_STEP => tracing::debug!(target: "steps", processor_us = micros(took), "step"),
        Some(took) => tracing::trace!(target: "steps", processor_us = micros(took), "step"),
        None => {}
    }
    result
}

/// Logs slow requests, rate-limited.
pub(crate) struct SlowLog {
    /// Shortest duration that counts as slow; zero turns this logging off.
    threshold: Nanos,
    pub(crate) payload_describer: PayloadDescriber,
    step_limiter: LogLimiter,
    /// One limiter for each phase that can be the longest. With a shared limit, the most frequent cause would hide the
    /// others.
    request_limiters: BTreeMap<&'static str, LogLimiter>,
}

/// The time that requests spent in each phase.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Phases {
    queue: Nanos,
    sync: Nanos,
    consensus: Nanos,
    apply: Nanos,
}

impl Phases {
    fn total(&self) -> Nanos {
        Nanos(self.queue.0 + self.sync.0 + self.consensus.0 + self.apply.0)
    }

    fn longest_phase(&self) -> &'static str {
        let Self { queue, sync, consensus, apply } = *self;
        let phases = [(queue, "queue"), (sync, "sync"), (consensus, "consensus"), (apply, "apply")];
        phases.into_iter().max_by_key(|(took, _)| *took).expect("the list of phases is not empty").1
    }

    fn log(&self, requests: u32, first: &RequestSample, index: Index, suppressed: u64) {
        tracing::warn!(
            phase = self.longest_phase(),
            took_us = micros(self.total()),
            queue_us = micros(self.queue),
            sync_us = micros(self.sync),
            consensus_us = micros(self.consensus),
            apply_us = micros(self.apply),
            requests,
            caller = %first.caller,
            operation = first.operation,
            key = first.escaped_key(),
            %index,
            suppressed,
            "slow requests"
        );
    }
}

fn micros(length: Nanos) -> u64 {
    length.0 / 1000
}

impl SlowLog {
    pub(crate) fn new(threshold: Nanos, payload_describer: PayloadDescriber) -> Self {
        Self { threshold, payload_describer, step_limiter: LogLimiter::default(), request_limiters: BTreeMap::new() }
    }

    /// Logs slow requests that the node reported. The node was busy from `started_at` until `now`, and that time counts
    /// as their `apply` phase.
    pub(crate) fn log_requests(&mut self, started_at: Time, now: Time, event: &NodeEvent) {
        if let NodeEvent::Slow { index, requests, ref first, queue, sync, consensus } = *event {
            let phases = Phases { queue, sync, consensus, apply: now.since(started_at) };
            if let Some(suppressed) = self.request_limiters.entry(phases.longest_phase()).or_default().record(now) {
                phases.log(
                    requests,
                    &RequestSample::of_payload(&first.0, &first.1, &self.payload_describer),
                    index,
                    suppressed,
                );
            }
        }
    }

    /// Logs a step of the node if it was slow. The node was busy from `started_at` until `now`, and every request that
    /// arrived meanwhile had to wait. Of the requests that got a response in this step, `heaviest` is the most likely
    /// cause of the delay.
    pub(crate) fn log_step(&mut self, started_at: Time, now: Time, heaviest: Option<&RequestSample>) {
        let apply = now.since(started_at);
        if apply >= self.threshold
            && self.threshold > Nanos::ZERO
            && let Some(suppressed) = self.step_limiter.record(now)
        {
            let (caller, operation) = heaviest.map(|sample| (display(&sample.caller), sample.operation)).unzip();
            let key = heaviest.and_then(RequestSample::escaped_key);
            let took_us = micros(apply);
            tracing::warn!(phase = "apply", took_us, caller, operation, key, suppressed, "slow requests");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_phase_is_reported() {
        let phases = Phases { sync: Nanos::millis(80), consensus: Nanos::millis(90), ..Phases::default() };
        assert_eq!((phases.longest_phase(), phases.total()), ("consensus", Nanos::millis(170)));
        assert_eq!(Phases { apply: Nanos::millis(91), ..phases }.longest_phase(), "apply");
    }

    #[test]
    fn only_slow_steps_are_logged() {
        let mut log = SlowLog::new(Nanos::millis(100), PayloadDescriber::OPAQUE);
        let at = |ms| Time::ZERO + Nanos::millis(ms);
        log.log_step(at(3000), at(3099), None);
        assert_eq!(log.step_limiter.record(at(3100)), Some(0), "the step was not slow, so nothing was logged");
        log.log_step(at(4000), at(4200), None);
        assert_eq!(log.step_limiter.record(at(4201)), None, "a slow step has just been logged");
    }

    #[test]
    fn one_cause_does_not_hide_another() {
        let mut log = SlowLog::new(Nanos::millis(100), PayloadDescriber::OPAQUE);
        let slow = Nanos::secs(1);
        let now = Time::ZERO + Nanos::secs(1);
        log.log_step(Time::ZERO, now, None);
        for (queue, sync) in [(slow, Nanos::ZERO), (slow, Nanos::ZERO), (Nanos::ZERO, slow)] {
            let index = Index::default();
            let first = Default::default();
            log.log_requests(
                now,
                now,
                &NodeEvent::Slow { index, requests: 1, first, queue, sync, consensus: Nanos::ZERO },
            );
        }
        assert_eq!(["queue", "sync"].map(|phase| log.request_limiters[phase].suppressed()), [1, 0]);
    }
}
