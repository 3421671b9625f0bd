//! The scrubber looks for corruption in the background, so that corruption is found while intact copies still exist.
//!
//! Each step checks a small part of [memory](super::memory), and starts one read of the journal's files. A pass is
//! complete when both memory and files have been checked. The check of memory does not wait for the disk, and starts
//! over if it finishes first.

use super::{Node, Phase};
use crate::{
    ids::OpId,
    interface::Output,
    journal::SCRUB_BYTES,
    message::ScrubStatus,
    service::{Service, work::Work},
    time::{Nanos, Time},
};
use alloc::{string::ToString, vec::Vec};

const WORK_PER_STEP: Work = 300_000;
/// The time between two passes, as a multiple of the pause between two steps.
const PAUSES_BETWEEN_PASSES: u64 = 50;
/// After this many steps a pass slows down. So a small store is checked quickly, and a large one does not keep the disk
/// busy.
const FAST_STEPS: u64 = 100;
const PAUSES_PER_SLOW_STEP: u64 = 4;
/// The scrubber uses at most `1 / DISK_TIME_PARTS` of the disk's time.
const DISK_TIME_PARTS: u64 = 20;

#[derive(Clone, Debug)]
pub(super) struct Scrubber {
    next_step_at: Time,
    /// The steps of this pass so far.
    steps: u64,
    is_memory_checked: bool,
    /// The last read, and when it began.
    read: Option<(OpId, Time)>,
    next_read_at: Time,
    passes: u64,
    /// When the last pass finished, or else when the node opened, because opening reads all files too.
    checked_at: Time,
}

impl Scrubber {
    /// `None` if the scrubber is turned off.
    pub fn new(now: Time, pause: Nanos) -> Option<Self> {
        (pause > Nanos::ZERO).then(|| Self {
            next_step_at: now + pause.times(PAUSES_BETWEEN_PASSES),
            steps: 0,
            is_memory_checked: false,
            read: None,
            next_read_at: now,
            passes: 0,
            checked_at: now,
        })
    }
}

impl<S: Service> Node<S> {
    /// When the next step is due. A node that cannot finish opening serves reads, so its memory is checked too.
    pub(super) fn scrub_deadline(&self) -> Option<Time> {
        self.scrubber.as_ref().filter(|_| self.serves_reads()).map(|scrubber| scrubber.next_step_at)
    }

    pub(super) fn scrub(&mut self, out: &mut Vec<Output>) {
        let is_memory_checked = self.scrub_memory(WORK_PER_STEP.min(self.config.options.limits.work_per_step as Work));
        let now = self.now;
        let pause = self.config.options.scrub_pause;
        let scrubber = self.scrubber.as_mut().expect("a step is due");
        if scrubber.steps == 0 {
            self.journal.begin_scrub();
        }
        scrubber.steps += 1;
        scrubber.is_memory_checked |= is_memory_checked;
        if scrubber.is_memory_checked && !self.journal.is_scrubbing() {
            let passes = scrubber.passes + 1;
            return self.scrubber = Scrubber::new(now, pause).map(|next| Scrubber { passes, ..next });
        }
        let pause = if scrubber.steps < FAST_STEPS { pause } else { pause.times(PAUSES_PER_SLOW_STEP) };
        scrubber.next_step_at = now + pause;
        if self.phase == Phase::Running
            && scrubber.next_read_at <= now
            && let Some((op, bytes)) = self.journal.scrub(out)
        {
            scrubber.read = Some((op, now));
            scrubber.next_read_at = now + pause.times(bytes / SCRUB_BYTES);
        }
    }

    /// Slows the scrubber down if `op` was its read and took long. The delay is capped, so that a single hanging read
    /// does not hold up the rest of the pass.
    pub(super) fn record_scrub_read_time(&mut self, op: OpId) {
        if let Some(scrubber) = &mut self.scrubber
            && let Some((_, since)) = scrubber.read.take_if(|(read, _)| *read == op)
        {
            let wait_max = self.config.options.scrub_pause.times(PAUSES_BETWEEN_PASSES);
            let wait = self.now.since(since).times(DISK_TIME_PARTS).min(wait_max);
            scrubber.next_read_at = scrubber.next_read_at.max(since + wait);
        }
    }

    pub fn scrub_status(&self) -> ScrubStatus {
        let (found, corrupted) = self.journal.corruption_status();
        ScrubStatus {
            passes: self.scrubber.as_ref().map_or(0, |scrubber| scrubber.passes),
            age: self.scrubber.as_ref().map(|scrubber| self.now.since(scrubber.checked_at)),
            corrupt_files: found,
            unrepaired: corrupted.first().map(ToString::to_string),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::cluster;

    #[test]
    fn a_long_pass_slows_down() {
        let mut node = cluster().take(0);
        let pause = node.config.options.scrub_pause;
        node.scrubber = Scrubber::new(node.now, pause);
        // No read completes, so the pass never finishes.
        for step in 1..=FAST_STEPS {
            node.scrub(&mut Vec::new());
            let pauses = if step < FAST_STEPS { 1 } else { PAUSES_PER_SLOW_STEP };
            assert_eq!(node.scrub_deadline(), Some(node.now + pause.times(pauses)), "step {step}");
        }
    }
}
