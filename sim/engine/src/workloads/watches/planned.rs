//! The watches of `watch` lines in the plan.

use super::Driver;
use crate::{
    scenario::assertion::{Expected, Observed},
    world::trace_event::TraceEvent,
};
use bytes::Bytes;
use iosdb_core::client::{WatchEnd, WatchId};
use iosdb_store::{Event, List};

pub(super) struct PlannedWatch {
    pub line: usize,
    /// The lines that `ios watch` prints, without their revisions.
    events: Vec<Vec<u8>>,
    rejection: Option<String>,
}

impl PlannedWatch {
    /// What the watch has received so far.
    pub fn observed(&self) -> Observed {
        match &self.rejection {
            Some(reason) => Observed { text: format!("error: {reason}").into(), ..Expected::NotDone.into() },
            None => Observed { text: self.events.join(&b" | "[..]), ..Expected::value(self.events.len()).into() },
        }
    }
}

impl Driver<'_> {
    /// Registers the watch of a line of the plan, and returns its request.
    pub(super) fn begin_planned_watch(&mut self, line: usize, client: u8, id: WatchId) -> Bytes {
        self.state_mut().planned.insert((client, id), PlannedWatch { line, events: Vec::new(), rejection: None });
        self.world.scenario.plan[line].action.watch().expect("the line has a watch").clone()
    }

    /// Records the events of a planned watch. Returns false if the watch is a random one, not from the plan.
    pub(super) fn on_planned_events(&mut self, client: u8, id: WatchId, payload: &[u8]) -> bool {
        let Some(watch) = self.state_mut().planned.get_mut(&(client, id)) else { return false };
        let format_event = |Event { pair, deleted, .. }: Event<'_>| match deleted {
            true => [b"delete ", pair.key].concat(),
            false => [b"put ", pair.key, b", ", pair.value].concat(),
        };
        watch.events.extend(List::new(payload).items().map(format_event));
        for event in List::<Event<'_>>::new(payload).items() {
            let text = format!("{} @ revision {}", format_event(event).escape_ascii(), event.revision);
            self.world.trace(TraceEvent::Remark(format!("The watch of c{client} prints: {text}.")));
        }
        true
    }

    /// Records the end of a planned watch. Returns false if the watch is a random one, not from the plan.
    pub(super) fn on_planned_watch_ended(&mut self, client: u8, id: WatchId, reason: &WatchEnd) -> bool {
        let Some(watch) = self.state_mut().planned.get_mut(&(client, id)) else { return false };
        if let WatchEnd::Rejected(rejection) = reason {
            watch.rejection = Some(rejection.to_string());
            self.world.trace(TraceEvent::Remark(format!("The watch of c{client} ends: {rejection}.")));
        }
        true
    }
}
