//! The driver of each member's [client table](Table). Native connections and those of the gateway share the table.
//!
//! A connection enters the table when the member reads its first bytes. A simulated socket takes all output at once, so
//! only the gateway's buffers hold memory. A client that loses its connection to a lowered limit may wait longer than
//! the oracles' bounds allow, so each such loss counts as a disturbance, like a fault.

use super::{
    Phase, World,
    scheduled::Scheduled,
    workload::{Step, WorldEvent},
};
use crate::{
    oracle::Oracle,
    oracles::{Kind, connections::TableDecision},
    scenario::ConnectionLimits,
};
use iosdb_core::{
    ConnectionId, Input, NodeId, Time,
    connections::{
        Calls, Connection, Entry, Eviction, EvictionReason, NoCalls, NodeMemory, ProtocolKind, Scope, Shortage, Table,
        is_status_request,
    },
    fair::Tenant,
    message::{ClientRequest, ClientResponse, Rejection},
    service::Permissions,
};
use std::net::SocketAddr;

pub type ClientTable = Table<TableConnection>;

/// Which simulated connection an entry of the table stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectionKey {
    Native(ConnectionId),
    Gateway(ConnectionId),
}

/// A member's end of a simulated connection.
#[derive(Debug)]
pub struct TableConnection {
    entry: Entry,
    key: ConnectionKey,
    has_user: bool,
    pub has_sent_request: bool,
}

impl Connection for TableConnection {
    fn entry(&self) -> &Entry {
        &self.entry
    }

    fn entry_mut(&mut self) -> &mut Entry {
        &mut self.entry
    }

    fn protocol_kind(&self) -> ProtocolKind {
        match self.key {
            ConnectionKey::Native(_) => ProtocolKind::Native,
            ConnectionKey::Gateway(_) => ProtocolKind::Http,
        }
    }

    fn has_sent_request(&self) -> bool {
        self.has_sent_request
    }

    fn has_user(&self) -> bool {
        self.has_user
    }

    fn handshake_bytes(&self) -> Option<usize> {
        None
    }

    fn queued_bytes(&self) -> usize {
        0
    }

    fn held_bytes(&self) -> usize {
        0
    }
}

/// Tells a node that its driver has closed a native connection. As in the server, the node learns that in a later step.
#[derive(Debug)]
struct ReportEviction(ConnectionId);

impl Step for ReportEviction {
    fn fingerprint(&self) -> (u64, u64, u64) {
        (96, self.0.0, 0)
    }

    fn run(self: Box<Self>, world: &mut World) {
        let connection = self.0;
        let (id, incarnation) = world.connections[connection.0 as usize].node;
        if !world.is_alive(id, incarnation) {
            return;
        }
        let process = &mut world.processes[usize::from(id.0)];
        if process.paused {
            return process.deferred_events.push(Scheduled::Workload(self));
        }
        world.emit(Kind::ConnectionClosed { id, connection });
        world.step_node(id, Input::ClientClosed { connection }, None);
    }
}

impl World {
    pub fn client_table(&mut self, id: NodeId) -> &mut ClientTable {
        &mut self.processes[usize::from(id.0)].client_table
    }

    /// Calls `run` with a member's table, the calls of its gateway, and the time on its clock.
    pub fn with_client_table<T>(
        &mut self,
        id: NodeId,
        run: impl FnOnce(&mut ClientTable, &mut dyn Calls, Time) -> T,
    ) -> T {
        let now = self.now();
        let process = &mut self.processes[usize::from(id.0)];
        let mut no_calls = NoCalls;
        let calls = self.workloads.states.iter_mut().find_map(|state| state.gateway_calls(id));
        run(&mut process.client_table, calls.unwrap_or(&mut no_calls), process.clock.local_time_at(now))
    }

    /// The scenario's limits end with the faults, because no progress is promised to a client that has no connection.
    fn has_lowered_connection_limits(&self) -> bool {
        self.phase == Phase::Safety && self.scenario.cluster.connection_limits.is_lowered()
    }

    /// Tells a running member's table about its node, as a driver does before it reads from clients. Returns how much
    /// history fits beside the connections.
    pub fn update_client_table(&mut self, id: NodeId) -> u64 {
        let is_lowered = self.has_lowered_connection_limits();
        let limits = if is_lowered { self.scenario.cluster.connection_limits } else { ConnectionLimits::default() };
        let node = self.processes[usize::from(id.0)].node.as_ref().expect("the member is running");
        let memory = NodeMemory::of(node);
        let is_auth_enabled = node.service().auth_status().is_enabled;
        self.with_client_table(id, |table, calls, _| {
            table.set_limits(limits.to_client_limits());
            table.set_auth_enabled(is_auth_enabled);
            table.set_node_memory(&memory, calls);
            let connections = table.connections().used as usize;
            table.limits().history_bytes_max(&memory, connections, table.memory(calls).used as usize)
        })
    }

    /// Adds a new connection of `client` to a member's table, and returns its id there. The first client has an IP
    /// address of its own, and the others share one.
    pub fn adopt_connection(&mut self, id: NodeId, client: u8, key: ConnectionKey, has_user: bool) -> ConnectionId {
        let address = SocketAddr::from(([10, 0, 0, 1 + client.min(1)], u16::from(client)));
        let (connection, eviction) = self.with_client_table(id, |table, calls, now| {
            let entry = Entry::new(now, address, Scope::Full, false);
            let connection = TableConnection { entry, key, has_user, has_sent_request: false };
            let eviction = table.pick_eviction(now, &connection, calls);
            (connection, eviction)
        });
        if let Some(eviction) = eviction {
            self.replace_connection(id, eviction, connection.entry.host());
        }
        if !self.client_table(id).has_capacity() {
            self.report_table_decision(id, TableDecision::NoRoomForNew);
            self.disturb_all_members();
        }
        self.client_table(id).insert(connection)
    }

    /// Records that a member reads from a connection. Returns the requests that the client may make now.
    pub fn read_connection(&mut self, id: NodeId, table_id: ConnectionId) -> Scope {
        let (host, eviction) = self.with_client_table(id, |table, calls, now| {
            let entry = &mut table.get_mut(table_id).expect("the connection is open").entry;
            entry.active_at = now;
            (entry.host(), table.pick_eviction_to_promote(now, table_id, calls))
        });
        if let Some(eviction) = eviction {
            self.replace_connection(id, eviction, host);
        }
        let table = self.client_table(id);
        table.promote(table_id);
        let scope = table.get(table_id).expect("a connection does not replace itself").entry.scope();
        if scope == Scope::OverLimit {
            self.disturb_all_members();
        }
        scope
    }

    /// Handles the deadlines of a member's connections that have passed.
    pub fn time_out_connections(&mut self, id: NodeId) {
        while let Some(due) = self.with_client_table(id, |table, _, now| table.next_due(now)) {
            if let Some(eviction) =
                self.with_client_table(id, |table, calls, now| table.handle_deadline(now, due, calls))
            {
                self.evict_connection(id, eviction);
            }
        }
    }

    /// Relieves each shortage of memory at a member, as a driver does at the end of a loop iteration.
    pub fn shed_client_memory(&mut self, id: NodeId) {
        for shortage in Shortage::ALL {
            // A simulated process has no resident memory beyond what it accounts for.
            let evictions = self.with_client_table(id, |table, calls, now| table.shed(now, shortage, calls, || 0));
            if shortage == Shortage::Pool && !evictions.is_empty() {
                self.report_table_decision(id, TableDecision::NoRoomForAll);
            }
            for eviction in evictions {
                self.evict_connection(id, eviction);
                self.disturb_all_members();
            }
        }
        self.report_table_decision(id, TableDecision::KeepAll);
    }

    /// Passes a native request through its member's table. Returns whether the request goes on to the node.
    pub(super) fn admit_request(&mut self, id: NodeId, connection: ConnectionId, request: &ClientRequest) -> bool {
        let position = connection.0 as usize;
        self.update_client_table(id);
        // Native connections have no timer of their own, because only lowered limits give them a deadline.
        if self.has_lowered_connection_limits() {
            self.time_out_connections(id);
            self.shed_client_memory(id);
        }
        if self.connections[position].is_evicted {
            return false;
        }
        let table_id = self.connections[position].table_id.unwrap_or_else(|| {
            self.adopt_connection(id, self.connections[position].client.0, ConnectionKey::Native(connection), true)
        });
        self.connections[position].table_id = Some(table_id);
        if self.read_connection(id, table_id) == Scope::Full {
            self.with_client_table(id, |table, calls, _| {
                let connection = table.get_mut(table_id).expect("the connection was just read");
                if !std::mem::replace(&mut connection.has_sent_request, true) {
                    table.schedule(table_id, calls);
                }
            });
        } else if !is_status_request(request) {
            let rejection = ClientResponse::Rejected { request: request.key(), rejection: Rejection::OVERLOADED };
            self.transmit_response(self.connections[position].node, connection, rejection);
            return false;
        }
        true
    }

    /// Removes a native connection that its client has closed.
    pub(super) fn forget_connection(&mut self, id: NodeId, connection: ConnectionId) {
        if let Some(table_id) = self.connections[connection.0 as usize].table_id.take() {
            self.client_table(id).remove(table_id);
        }
    }

    pub(super) fn audit_client_table(&mut self, id: NodeId) {
        if let Err(problem) = self.client_table(id).audit() {
            self.report_violation(Oracle::Audit, format!("the client table of {id}: {problem}"));
        }
    }

    /// Closes a connection to make room for one from `new_host`.
    fn replace_connection(&mut self, id: NodeId, eviction: Eviction, new_host: Tenant) {
        let host = self.client_table(id).get(eviction.id).expect("the table evicts open connections").entry.host();
        let decision = match eviction.reason {
            EvictionReason::BusiestHost => TableDecision::TakenFromHost { host, new_host },
            _ => TableDecision::NoRoomForNew,
        };
        self.report_table_decision(id, decision);
        self.evict_connection(id, eviction);
        self.disturb_all_members();
    }

    fn evict_connection(&mut self, id: NodeId, eviction: Eviction) {
        match self.client_table(id).remove(eviction.id).expect("the table evicts open connections").key {
            ConnectionKey::Native(connection) => {
                let state = &mut self.connections[connection.0 as usize];
                state.table_id = None;
                state.is_evicted = true;
                self.close_at_member(connection);
                self.schedule_step(self.now(), ReportEviction(connection));
            }
            ConnectionKey::Gateway(connection) => {
                self.notify_workloads(WorldEvent::GatewayClientEvicted { id, connection });
            }
        }
    }

    fn report_table_decision(&mut self, id: NodeId, decision: TableDecision) {
        if self.has_lowered_connection_limits() {
            let table = &*self.client_table(id);
            let hosts = Vec::from_iter(table.iter().map(|(_, connection)| connection.entry.host()));
            let served = table.iter().filter(|(_, connection)| !connection.entry.is_over_limit()).count();
            self.emit(Kind::TableDecided { id, decision, hosts: &hosts, served });
        }
    }
}
