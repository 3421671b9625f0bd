//! Client faults: pauses, disconnects, crashes and orderly shutdowns.

use super::{Fault, Occurrence};
use crate::{
    oracle::Oracle,
    oracles::Kind,
    outcome::Counter,
    scenario::{
        ClientId, Endpoint,
        faults::{CloseClient, CrashClient, Disconnect, PauseClient},
    },
    world::{World, trace_event::TraceEvent, workload::WorldEvent},
};
use iosdb_core::client::ClientInput;

impl Fault for PauseClient {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let ClientId(client) = self.client;
        world.outcome.counters.count(Counter::ClientPauses);
        world.clients[usize::from(client)].paused = true;
        world.on_backpressure_change(client);
        if world.is_traced() {
            world.trace(TraceEvent::Paused { endpoint: Endpoint::Client(client) });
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
        if world.is_traced() {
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
        if world.is_traced() {
            world.trace(TraceEvent::ClientCrashed { client });
        }
        world.crash_client(client);
        true
    }
}

impl Fault for CloseClient {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        let ClientId(client_id) = self.client;
        let deadline = world.now() + world.scenario.cluster.client_retry;
        let client = &mut world.clients[usize::from(client_id)];
        if client.paused || client.close_deadline.is_some() {
            return false;
        }
        client.close_deadline = Some(deadline);
        world.outcome.counters.count(Counter::ClientCloses);
        world.notify_workloads(WorldEvent::ClientClosing(client_id));
        world.emit(Kind::ClientDisturbed { client: client_id, until: deadline });
        world.step_client(client_id, ClientInput::Close { deadline });
        true
    }
}

impl World {
    pub(in crate::world) fn pause_all_clients(&mut self) {
        for client in 0..self.scenario.cluster.clients {
            self.clients[usize::from(client)].paused = true;
            self.trace(TraceEvent::Paused { endpoint: Endpoint::Client(client) });
        }
    }

    /// Checks a closing client after each of its steps. Once the client is closed, a new process replaces it. The
    /// client need not take a step exactly at the deadline. But once the deadline is reached, the client's next step
    /// must leave it closed.
    pub(in crate::world) fn continue_close(&mut self, client_id: u8, is_closed: bool) {
        let client = &self.clients[usize::from(client_id)];
        // Closing the native client does not complete the calls of other protocols. They are abandoned when the process
        // exits.
        let is_native =
            |position: &usize| !self.workloads.iter().any(|workload| workload.awaits_operation(self, *position));
        let has_native_requests = || client.pending.iter().any(is_native);
        let has_watch = || self.workloads.iter().any(|workload| workload.has_open_watch(self, client_id));
        if is_closed && !has_native_requests() && !has_watch() {
            self.crash_client(client_id);
        } else if is_closed {
            self.report_violation(Oracle::Liveness, format!("c{client_id} is closed before its requests have ended"));
        } else if client.close_deadline.is_some_and(|deadline| deadline <= self.now()) {
            self.report_violation(Oracle::Liveness, format!("c{client_id} is not closed by its deadline"));
        }
    }
}
