//! Disk faults, including slow disks. Slow links are here too, because they share the `SlowDown` fault. The longer
//! implementations are in `lying_disk.rs` and `bit_rot.rs`.

use super::{Fault, Occurrence};
use crate::{
    outcome::Counter,
    scenario::faults::{
        BitRot, Component, CopyDisk, FailDisk, FakeSyncs, FillDisk, MakeReadable, MoveDisk, RestoreDisk, SlowDown,
        WipeDisk,
    },
    world::{
        World,
        event_queue::SchedulingClass,
        scheduled::Scheduled,
        trace_event::{FaultText, TraceEvent},
    },
};
use iosdb_core::{Nanos, NodeId};
use std::mem;

impl Fault for SlowDown {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.outcome.counters.count(match self.component {
            Component::Disk => Counter::DiskSlow,
            Component::Links => Counter::LinksSlow,
        });
        world.set_slowness(occurrence.node(), self.component, self.delay);
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        world.set_slowness(occurrence.node(), self.component, Nanos::ZERO);
        true
    }
}

impl World {
    fn set_slowness(&mut self, node: NodeId, component: Component, delay: Nanos) {
        if self.is_traced() {
            self.trace(TraceEvent::Slowed { node, component, delay });
        }
        match component {
            Component::Disk => self.processes[usize::from(node.0)].impairment.extra_disk_latency = delay,
            Component::Links => self.network.slow_down(node, delay),
        }
    }
}

impl Fault for FailDisk {
    /// The fault is counted and traced later, when the disk operation fails.
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.processes[usize::from(occurrence.node().0)].impairment.pending_disk_error = Some(self.restart_after);
        true
    }
}

impl Fault for FillDisk {
    /// The fault is counted later, when the member finds that there is no space.
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let node = occurrence.node();
        if self.blocked.0 {
            world.block_disk(node, true);
        } else {
            world.processes[usize::from(node.0)].impairment.is_disk_full = true;
        }
        world.trace_member_fault(node, || FaultText {
            label: "disk full",
            trace: "disk full".into(),
            explanation: format!("{node}'s disk is full: there is no space for another file."),
        });
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        let node = occurrence.node();
        world.processes[usize::from(node.0)].impairment.is_disk_full = false;
        world.block_disk(node, false);
        world.trace_member_fault(node, || FaultText {
            label: "disk has free space",
            trace: "disk has free space".into(),
            explanation: format!("{node}'s disk has free space again."),
        });
        true
    }
}

impl World {
    /// Blocks or unblocks writes to the disk, and notifies the node.
    pub(in crate::world) fn block_disk(&mut self, id: NodeId, blocked: bool) {
        let now = self.now();
        let process = &mut self.processes[usize::from(id.0)];
        if mem::replace(&mut process.impairment.is_disk_blocked, blocked) != blocked {
            let event = Scheduled::DiskBlocked { node: (id, process.incarnation), blocked };
            // If the node is paused, defer the notification. In the event queue, the notification could overtake older
            // deferred notifications if the pause ended at this instant.
            if process.paused {
                process.deferred_events.push(event);
            } else {
                self.queue.put(now, SchedulingClass::Ready, event);
            }
        }
    }
}

impl Fault for WipeDisk {
    /// Wipes the disk, but only if the cluster must be able to survive that (rule 4 in `fault_budget/`).
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let node = occurrence.node();
        if !world.try_allow_disk_loss(self.node, node) {
            world.outcome.counters.count(Counter::BitRotOverBudget);
            return false;
        }
        if world.processes[usize::from(node.0)].is_running() {
            world.crash_member(node, true, Some(Nanos::millis(10)));
        }
        world.processes[usize::from(node.0)].disk.wipe();
        world.budget.record_wipe(node);
        world.outcome.counters.count(Counter::DisksWiped);
        world.trace_member_fault(node, || FaultText {
            label: "disk gone",
            trace: "disk loses everything".into(),
            explanation: format!("{node}'s disk loses everything."),
        });
        true
    }
}

impl Fault for BitRot {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.inject_bit_rot(occurrence.node(), self.part, self.index.map(|index| index.0), self.corruption)
    }
}

impl Fault for MakeReadable {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.make_readable(occurrence.node())
    }
}

impl Fault for FakeSyncs {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.start_lying(occurrence.node())
    }
}

impl Fault for CopyDisk {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.copy_disk(occurrence.node())
    }
}

impl Fault for RestoreDisk {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.restore_disk(occurrence.node(), self.files.0)
    }
}

impl Fault for MoveDisk {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.move_disk(occurrence.node())
    }
}
