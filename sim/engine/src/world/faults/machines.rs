//! Faults that stop, start and pause members.

use super::{Fault, Occurrence, operators::TRANSFER_TAG};
use crate::{
    oracles::Kind,
    outcome::Counter,
    scenario::{
        Endpoint,
        faults::{Crash, CrashAll, Downgrade, Pause, Restart, Resume, Stop, Transfer, Upgrade},
    },
    world::{World, trace_event::TraceEvent},
};
use iosdb_core::{
    Input, NodeId,
    message::{Admin, ClientRequest},
};

impl Fault for Crash {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.crash_member(occurrence.node(), self.crash_kind.is_power_loss(), self.restart_after)
    }
}

impl Fault for CrashAll {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let all: Vec<NodeId> = world.processes.iter().map(|process| process.id).collect();
        // No short circuit: every member must crash.
        all.into_iter().fold(false, |crashed, node| {
            world.crash_member(node, self.crash_kind.is_power_loss(), self.restart_after) | crashed
        })
    }
}

impl Fault for Stop {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let process = &mut world.processes[usize::from(occurrence.node().0)];
        if !process.is_running() || process.paused || process.restart_after_stop.is_some() {
            return false;
        }
        process.restart_after_stop = Some(self.restart_after);
        world.outcome.counters.count(Counter::Stops);
        world.step_node(occurrence.node(), Input::Shutdown, None);
        true
    }
}

impl Fault for Transfer {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let process = &world.processes[usize::from(occurrence.node().0)];
        if !process.is_running() || process.paused {
            return false;
        }
        world.outcome.counters.count(Counter::TransfersCommanded);
        world.cover_transfer_command(occurrence.node(), self.to);
        world.send_operator_request(
            occurrence.node(),
            ClientRequest::new(TRANSFER_TAG, Admin::Transfer { to: self.to }),
        );
        true
    }
}

impl Fault for Restart {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.start_member(occurrence.node())
    }
}

impl Fault for Upgrade {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.processes[usize::from(occurrence.node().0)].has_old_binary = Some(false);
        !world.scenario.is_fleet
    }
}

impl Fault for Downgrade {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.processes[usize::from(occurrence.node().0)].has_old_binary = Some(true);
        !world.scenario.is_fleet
    }
}

impl Fault for Pause {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let process = &mut world.processes[usize::from(occurrence.node().0)];
        if !process.is_running() || process.paused {
            return false;
        }
        process.paused = true;
        world.emit(Kind::MemberPausing(occurrence.node()));
        world.outcome.counters.count(Counter::Pauses);
        if world.is_traced() {
            world.trace(TraceEvent::Paused { endpoint: Endpoint::Node(occurrence.node()) });
        }
        true
    }

    fn end(&self, world: &mut World, occurrence: Occurrence, _: bool) -> bool {
        if occurrence.is_same_incarnation(world) {
            world.resume_member(occurrence.node());
        }
        true
    }
}

impl Fault for Resume {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        world.resume_member(occurrence.node())
    }
}
