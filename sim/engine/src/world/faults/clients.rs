//! Faults of clients.

use super::{CrashClient, Disconnect, Fault, Occurrence, PauseClient};
use crate::{
    generator::Random,
    outcome::Counter,
    scenario::{ClientId, End},
    world::{World, trace_event::TraceEvent},
};

impl Fault for PauseClient {
    /// Any of the three faults of clients.
    fn generate(random: &mut Random<'_>) {
        random.some(random.kinds.clients, 4, |draw, cluster, back| {
            let client = ClientId(draw.range(0, u64::from(cluster.clients) - 1) as u8);
            match draw.range(0, 2) {
                0 => PauseClient { client, lasting: Some(back).into() }.into(),
                1 => Disconnect { client }.into(),
                _ => CrashClient { client }.into(),
            }
        });
    }

    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let ClientId(client) = self.client;
        world.outcome.counters.count(Counter::ClientPauses);
        world.clients[usize::from(client)].paused = true;
        world.change_flow(client);
        if world.listener.is_some() {
            world.trace(TraceEvent::Paused { end: End::Client(client) });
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
