//! Tracks the batches that take long to execute, so that the replica does not mistake busy members for failed ones.
//! Until this node has executed a batch, the execution time is only an estimate. Afterwards the measured time is used,
//! because the estimate may be far too high.

use super::Node;
use crate::{
    ids::Index,
    service::{Service, work::Work},
    time::{Nanos, Time},
};
use alloc::collections::VecDeque;

/// Other members may execute a batch later than this node, and more slowly. So after this node has executed a long
/// batch, their silence is tolerated for this multiple of the measured execution time.
const GRACE_FACTOR: u64 = 3;

#[derive(Clone, Debug)]
pub(super) struct LongBatches {
    /// The last index whose execution time has been estimated.
    estimated_through: Index,
    /// Long batches that were still unexecuted at the last check, with their estimated execution times.
    pending: VecDeque<(Index, Nanos)>,
    /// Until this time, other members may still be executing the batches that this node has finished.
    grace_until: Time,
}

impl LongBatches {
    /// Tracks only the batches above `index`.
    pub fn starting_after(index: Index) -> Self {
        Self { estimated_through: index, pending: VecDeque::new(), grace_until: Time::ZERO }
    }
}

impl<S: Service> Node<S> {
    /// Estimates the execution time of the new entries of the log, as many as the work of one step allows.
    #[inline]
    pub(super) fn estimate_execution(&mut self) {
        let log = self.replica.member.log();
        let batches = &mut self.long_batches;
        let pending_before = batches.pending.len();
        let work_end = self.machine.service().work() + self.config.options.limits.work_per_step as Work;
        batches.estimated_through = batches.estimated_through.max(self.applied).min(log.last());
        while batches.estimated_through < log.last() && self.machine.service().work() < work_end {
            let index = batches.estimated_through.next();
            batches.estimated_through = index;
            let Some((_, batch)) = &log.at(index).accepted else { continue };
            let requests =
                &mut batch.commands_with_callers().filter_map(|(caller, command)| Some((caller, command.payload()?)));
            let time =
                batch.timestamp().map(|timestamp| self.machine.service().execution_time(timestamp.time, requests));
            let schedule = self.machine.service().digest_schedule();
            let digest =
                schedule.filter(|schedule| self.digests.ends_interval(schedule, self.machine.log_time(), batch));
            let time = time.map(|time| digest.map_or(time, |digest| time + digest.pause));
            batches.pending.extend(time.filter(|time| *time > self.config.options.heartbeat).map(|time| (index, time)));
        }
        if batches.pending.len() > pending_before {
            self.update_tolerated_silence(self.now);
        }
    }

    /// Announces that this step blocks for about `pause`, and that the other members do the same at about this time.
    pub(super) fn expect_pause(&mut self, pause: Nanos) {
        if pause > self.config.options.heartbeat {
            self.long_batches.pending.push_front((self.applied, pause));
            self.update_tolerated_silence(self.now);
        }
    }

    /// Called at the start of each step. The node has no clock, so the execution of a long batch shows only as a gap
    /// between the times of two steps. The inputs that follow the execution may still carry a time from before it, but
    /// an [`Input::Wake`](crate::Input::Wake) always carries the current time. So the longest gap up to the next `Wake`
    /// counts as the execution time.
    #[inline]
    pub(super) fn measure_execution(&mut self, now: Time, is_wake: bool) {
        let batches = &mut self.long_batches;
        if batches.pending.front().is_some_and(|(index, _)| *index <= self.applied) {
            batches.grace_until = batches.grace_until.max(now + now.since(self.now).times(GRACE_FACTOR));
            if is_wake {
                batches.pending.retain(|(index, _)| *index > self.applied);
                self.update_tolerated_silence(now);
            }
        }
    }

    /// Tells the replica for how long members may be silent because they execute long batches.
    fn update_tolerated_silence(&mut self, now: Time) {
        let LongBatches { pending, grace_until, .. } = &self.long_batches;
        let estimate = pending.iter().fold(0_u64, |sum, (_, time)| sum.saturating_add(time.0));
        self.replica.tolerate_silence(now, Nanos(estimate).max(grace_until.since(now)));
    }
}
