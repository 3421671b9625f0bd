//! Clock faults: a clock runs too fast or too slow (a rate error), or it jumps.
//!
//! A node never sees its machine's clock go back, because its driver passes in a strictly monotonic time. After a jump
//! backward, time stands still for the node: timers are late, and the leases that it holds or has granted last longer
//! than they should. The node does see a jump forward: timers fire early. If the node leads, log time jumps too, and
//! sessions expire. Both kinds of jump exceed the clock error that a leader's lease assumes, so no scenario combines
//! jumps and leader leases.

use super::{Fault, Occurrence};
use crate::{
    outcome::Counter,
    scenario::faults::{ClockShift, Jump, SetDate, Skew},
    world::{World, trace_event::FaultText, workload::WorldEvent},
};
use iosdb_core::{NodeId, NodeSet};

impl Fault for Skew {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let now = world.now();
        let node = occurrence.node();
        let ppm = i64::from(self.ppm.0);
        let process = &mut world.processes[usize::from(node.0)];
        process.clock_skew_ppm = ppm;
        process.clock.set_skew(now, ppm);
        world.reset_timers(node);
        world.outcome.counters.count(Counter::ClocksSkewed);
        world.trace_member_fault(node, || FaultText {
            label: "clock",
            trace: format!("clock off by {ppm} ppm"),
            explanation: format!("{node}'s clock has a rate error of {ppm} ppm from now on."),
        });
        true
    }
}

impl Fault for Jump {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.jump_clock(occurrence.node(), self.shift);
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        world.jump_clock(occurrence.node(), ClockShift { backward: !self.shift.backward, ..self.shift });
        true
    }
}

impl Fault for SetDate {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        if world.scenario.cluster.wall_clocks {
            world.outcome.counters.count(Counter::WallClocksSetWrong);
            world.shift_wall_clocks(self.nodes, self.shift);
        }
        world.scenario.cluster.wall_clocks
    }

    fn end(&self, world: &mut World, _: Occurrence, _: bool) -> bool {
        world.shift_wall_clocks(self.nodes, ClockShift { backward: !self.shift.backward, ..self.shift });
        true
    }
}

impl World {
    /// Moves the time of day of these machines forward or back.
    fn shift_wall_clocks(&mut self, nodes: NodeSet, ClockShift { backward, distance }: ClockShift) {
        let (sign, direction) = if backward { (-1, "back") } else { (1, "ahead") };
        for id in nodes.iter() {
            self.processes[usize::from(id.0)].impairment.wall_clock_error_ns += sign * distance.0.cast_signed();
            self.trace_member_fault(id, || FaultText {
                label: "date",
                trace: format!("time of day is set {direction} by {distance}"),
                explanation: format!("The time of day on {id}'s machine is set {direction} by {distance}."),
            });
        }
    }

    fn jump_clock(&mut self, id: NodeId, ClockShift { backward, distance }: ClockShift) {
        let now = self.now();
        self.processes[usize::from(id.0)].clock.jump(now, backward, distance);
        self.reset_timers(id);
        if backward {
            self.outcome.counters.count(Counter::ClockJumpsBackward);
            return self.trace_member_fault(id, || FaultText {
                label: "clock",
                trace: format!("clock jumps back by {distance}, and is frozen until it has caught up"),
                explanation: format!(
                    "{id}'s machine sets its clock back by {distance}: time stands still for {id} until the clock \
                     catches up."
                ),
            });
        }
        self.ghost().on_clock_jump(distance);
        self.outcome.counters.count(Counter::ClockJumpsForward);
        self.trace_member_fault(id, || FaultText {
            label: "clock",
            trace: format!("clock jumps ahead by {distance}"),
            explanation: format!("{id}'s clock jumps ahead by {distance}."),
        });
    }

    /// Ends the effect of jumps when a node is healed. A clock that stands still after a jump backward runs again.
    pub(in crate::world) fn heal_clock(&mut self, id: NodeId) {
        let now = self.now();
        if self.processes[usize::from(id.0)].clock.heal(now) {
            self.reset_timers(id);
        }
    }

    /// Reschedules the timers of a member's node and gateway after its clock has changed.
    fn reset_timers(&mut self, id: NodeId) {
        if let Some((handle, _)) = self.processes[usize::from(id.0)].timer.take() {
            self.queue.cancel(handle);
            self.schedule_node_timer(id);
        }
        self.notify_workloads(WorldEvent::MemberClockChanged(id));
    }
}
