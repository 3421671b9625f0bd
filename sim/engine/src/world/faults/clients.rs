//! Client faults: pauses, disconnects and crashes.

use super::{Fault, Occurrence};
use crate::{
    outcome::Counter,
    scenario::{
        ClientId, Endpoint,
        faults::{CrashClient, Disconnect, PauseClient},
    },
    world::{World, trace_event::TraceEvent},
};

impl Fault for PauseClient {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let ClientId(client) = self.client;
        world.outcome.counters.count(Counter::ClientPauses);
        world.clients[usize::from(client)].paused = true;
        world.on_backpressure_change(client);
        if world.listener.is_some() {
            world.trace(TraceEvent::Paused { end: Endpoint::Client(client) });
        }
        true
    }

    fn end(&self, world: &mut World, _: Occurrence, _: bool) -> bool {
        world.resume_client(self.client.0);
        true
    }
}

impl Fault for Disconnect {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let ClientId(client) = self.client;
        world.outcome.counters.count(Counter::ClientDisconnects);
        if world.listener.is_some() {
            world.trace(TraceEvent::Disconnected { client });
        }
        world.disconnect_client(client, true);
        true
    }
}

impl Fault for CrashClient {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let ClientId(client) = self.client;
        world.outcome.counters.count(Counter::ClientCrashes);
        if world.listener.is_some() {
            world.trace(TraceEvent::ClientCrashed { client });
        }
        world.crash_client(client);
        true
    }
}
