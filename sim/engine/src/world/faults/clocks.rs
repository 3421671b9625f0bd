//! Faults of clocks: rate errors and jumps.
//!
//! A node does not see every jump of its machine's clock, because its driver passes in a strictly monotonic clock.
//! After a jump backward, time stands still for the node: timers are late, and leases and grants last longer than they
//! should. A jump forward is visible: timers are early, log time runs ahead with its leader, and sessions expire. Both
//! exceed the clock error that a lease assumes, so no scenario combines jumps and leases.

use super::{Fault, Jump, Occurrence, Pause, Skew};
use crate::{
    generator::Random,
    outcome::Counter,
    scenario::{
        Flap, Lasting, Scenario, Target,
        argument::Argument,
        check,
        parse::{Words, span},
    },
    world::{World, trace_event::FaultText},
};
use iosdb_core::{
    ids::NodeId,
    time::{Span, Time},
};
use std::fmt;

/// The rate error of a clock in parts per million.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ppm(pub i32);

impl Argument for Ppm {
    fn read(rest: &mut Words<'_>) -> Result<Self, String> {
        let text = rest.next("a rate error in millionths")?;
        text.parse().map(Ppm).map_err(|_| format!("\"{text}\" is not a whole number of millionths"))
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {}", self.0)
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        check::skew(self.0)
    }
}

impl Fault for Skew {
    fn generate(random: &mut Random<'_>) {
        random.some(random.kinds.clocks, 2, |draw, cluster, _| {
            let node = Target::Node(NodeId(draw.range(0, u64::from(cluster.nodes) - 1) as u8));
            Skew { node, ppm: Ppm(draw.range(0, 1000) as i32 - 500) }.into()
        });
    }

    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let (now, node, ppm) = (world.now(), occurrence.node(), i64::from(self.ppm.0));
        let process = &mut world.processes[usize::from(node.0)];
        process.skew = ppm;
        process.clock.set_skew(now, ppm);
        world.reset_timer(node);
        world.outcome.counters.count(Counter::ClocksSkewed);
        world.describe(node, || FaultText {
            label: "clock",
            trace: format!("clock off by {ppm} ppm"),
            story: format!("{node}'s clock has a rate error of {ppm} ppm from now on."),
        });
        true
    }
}

/// `[-]TIME`: how far a clock jumps, and in which direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shift {
    pub backward: bool,
    pub by: Span,
}

impl Argument for Shift {
    fn read(rest: &mut Words<'_>) -> Result<Self, String> {
        let text = rest.next("a length of time, such as 2s or -2s")?;
        let (backward, by) = text.strip_prefix('-').map_or((false, text), |by| (true, by));
        Ok(Self { backward, by: span(by)? })
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " {}{}", if self.backward { "-" } else { "" }, self.by)
    }

    fn check(&self, _: &Scenario, _: bool) -> Result<(), String> {
        check::time(self.by)
    }
}

impl Fault for Jump {
    fn check(&self, scenario: &Scenario) -> Result<(), String> {
        // A lease assumes a bound on the rate error of clocks, and no jumps.
        check::require(scenario.cluster.lease.is_none(), || {
            "the error of a clock that jumps exceeds the bound of every lease: this needs lease=off".into()
        })
    }

    /// Jumps forward, jumps backward (time stands still), recurring jumps, and pauses after which the clock has
    /// advanced much further than the pause took.
    fn generate(random: &mut Random<'_>) {
        if !random.kinds.clock_jumps {
            return;
        }
        let (run, nodes) = (random.scenario.run.0, random.scenario.cluster.nodes);
        for _ in 0..random.draw.range(1, 3) {
            let draw = &mut *random.draw;
            let at = Time(draw.time(0, run * 9 / 10));
            let node = Target::Node(NodeId(draw.range(0, u64::from(nodes) - 1) as u8));
            let ahead = Shift { backward: false, by: Span(draw.log_time(Span::millis(1).0, Span::secs(20).0)) };
            let behind = Span(draw.log_time(Span::millis(1).0, run / 2));
            let hold = Span(draw.log_time(Span::millis(1).0, Span::millis(200).0));
            let back = |by, lasting| Jump { node, by: Shift { backward: true, by }, lasting };
            let jump = match draw.range(0, 5) {
                0..=1 => Jump { node, by: ahead, lasting: Lasting::default() },
                2..=3 => back(behind, draw.coin().then_some(hold).into()),
                4 => {
                    let times = draw.log(2, 16) as u32;
                    let flap = Flap { times, gap: Span(draw.log_time(Span::millis(1).0, hold.0)) };
                    let lasting = Lasting { time: Some(hold), flap: Some(flap) };
                    Jump { node, by: Shift { backward: draw.coin(), by: behind }, lasting }
                }
                _ => {
                    random.add(at, Pause { node, lasting: Some(hold).into() });
                    Jump { node, by: ahead, lasting: Lasting::default() }
                }
            };
            random.add(at, jump);
        }
    }

    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.jump_clock(occurrence.node(), self.by);
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        world.jump_clock(occurrence.node(), Shift { backward: !self.by.backward, ..self.by });
        true
    }
}

impl World {
    fn jump_clock(&mut self, id: NodeId, Shift { backward, by }: Shift) {
        let now = self.now();
        self.processes[usize::from(id.0)].clock.jump(now, backward, by);
        self.reset_timer(id);
        if backward {
            self.outcome.counters.count(Counter::ClocksHeldBack);
            return self.describe(id, || FaultText {
                label: "clock",
                trace: format!("clock leaps back by {by}, and stands still meanwhile"),
                story: format!(
                    "{id}'s machine sets its clock back by {by}: for {id} it stands still until it has caught up."
                ),
            });
        }
        self.ghost().jumped(by);
        self.outcome.counters.count(Counter::ClocksLeapt);
        self.describe(id, || FaultText {
            label: "clock",
            trace: format!("clock leaps ahead by {by}"),
            story: format!("{id}'s clock leaps ahead by {by}."),
        });
    }

    /// Ends the standstill of a healed node's clock.
    pub(in crate::world) fn settle_clock(&mut self, id: NodeId) {
        let now = self.now();
        if self.processes[usize::from(id.0)].clock.settle(now) {
            self.reset_timer(id);
        }
    }

    /// Reschedules a deadline after a change of the clock.
    fn reset_timer(&mut self, id: NodeId) {
        if let Some((handle, _)) = self.processes[usize::from(id.0)].timer.take() {
            self.queue.cancel(handle);
            self.schedule(id);
        }
    }
}
