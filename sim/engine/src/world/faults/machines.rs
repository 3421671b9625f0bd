//! Faults that stop, start and pause members.

use super::{Crash, CrashAll, Fault, Occurrence, Pause, Restart, Resume, Stop, Transfer, operators::TRANSFER};
use crate::{
    generator::{Draw, Random},
    outcome::Counter,
    scenario::{Action, Cluster, End, Target, argument::Keyword},
    world::{World, trace_event::TraceEvent},
};
use iosdb_core::{ids::NodeId, interface::Input, message::ClientRequest, time::Span};

/// True if the whole machine loses power, which puts unsynced writes in doubt. False if only the process dies; the page
/// cache then survives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Power(pub bool);

impl Keyword for Power {
    const WHAT: &'static str = "kind of crash";
    const WORDS: &'static [(&'static str, Self)] = &[("process", Power(false)), ("power", Power(true))];
}

impl Fault for Crash {
    fn generate(random: &mut Random<'_>) {
        for (wanted, power) in [(random.kinds.processes, false), (random.kinds.power, true)] {
            random.some(wanted, 4, |draw, cluster, back| crash(draw, cluster, Power(power), back));
        }
    }

    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.crash(occurrence.node(), self.power.0, self.back)
    }
}

/// A crash, or another way to stop a leader or a member. One time in eight the node stays down until the liveness
/// phase, or for ever if it is outside the core.
fn crash(draw: &mut Draw, cluster: &Cluster, power: Power, back: Span) -> Action {
    let nodes = cluster.nodes;
    let back = if draw.one_in(8) { None } else { Some(back) };
    if draw.one_in(6) {
        CrashAll { power, back: back.or(Some(Span::millis(50))) }.into()
    } else if draw.one_in(4) {
        Stop { node: if draw.coin() { Target::Leader } else { draw.node(nodes) }, back }.into()
    } else if draw.one_in(6) {
        let to = draw.coin().then(|| NodeId(draw.range(0, u64::from(nodes) - 1) as u8));
        Transfer { node: Target::Leader, to }.into()
    } else {
        Crash { node: draw.node(nodes), power, back }.into()
    }
}

impl Fault for CrashAll {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let all: Vec<NodeId> = world.processes.iter().map(|process| process.id).collect();
        // No short circuit: every member must crash.
        all.into_iter().fold(false, |any, node| world.crash(node, self.power.0, self.back) | any)
    }
}

impl Fault for Stop {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let process = &mut world.processes[usize::from(occurrence.node().0)];
        if !process.runs() || process.paused || process.stopping.is_some() {
            return false;
        }
        process.stopping = Some(self.back);
        world.outcome.counters.count(Counter::Stops);
        world.feed(occurrence.node(), Input::Shutdown, None);
        true
    }
}

impl Fault for Transfer {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let process = &world.processes[usize::from(occurrence.node().0)];
        if !process.runs() || process.paused {
            return false;
        }
        world.outcome.counters.count(Counter::TransfersCommanded);
        world.mark_transfer_command(occurrence.node(), self.to);
        world.ask(occurrence.node(), ClientRequest::Transfer { tag: TRANSFER, to: self.to });
        true
    }
}

impl Fault for Restart {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.start(occurrence.node())
    }
}

impl Fault for Pause {
    fn generate(random: &mut Random<'_>) {
        random.some(random.kinds.pauses, 4, |draw, cluster, back| {
            Pause { node: draw.node(cluster.nodes), lasting: Some(back).into() }.into()
        });
    }

    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let process = &mut world.processes[usize::from(occurrence.node().0)];
        if !process.runs() || process.paused {
            return false;
        }
        process.paused = true;
        world.outcome.counters.count(Counter::Pauses);
        if world.listener.is_some() {
            world.trace(TraceEvent::Paused { end: End::Node(occurrence.node()) });
        }
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        if occurrence.is_same_life(world) {
            world.resume(occurrence.node());
        }
        true
    }
}

impl Fault for Resume {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.resume(occurrence.node())
    }
}
