//! Connects a gateway to the client table of its member, which decides on the limits of the gateway's connections.

use super::{Driver, gateways::SimGateway};
use iosdb_core::{
    ConnectionId, NodeId, Time,
    connections::{Calls, Connection},
};
use iosdb_sim::internals::{coverage::CoveragePoint, world::client_table::ConnectionKey};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

/// The gateway knows a connection by its number in the run, and the table by an id of its own.
#[derive(Default)]
pub(super) struct TableIds {
    by_connection: BTreeMap<ConnectionId, ConnectionId>,
    by_table_id: BTreeMap<ConnectionId, ConnectionId>,
    /// The connections that have received bytes since the gateway's last iteration.
    pub readable: BTreeSet<ConnectionId>,
    /// Whether the table has made the gateway abort a stalled stream since the last iteration.
    has_aborted_stalled: bool,
}

impl SimGateway {
    fn connection_of(&self, table_id: ConnectionId) -> Option<ConnectionId> {
        self.table_ids.by_table_id.get(&table_id).copied()
    }
}

impl Calls for SimGateway {
    fn is_busy(&self, id: ConnectionId) -> bool {
        self.connection_of(id).is_some_and(|connection| self.gateway.is_busy(connection))
    }

    fn has_had_user(&self, id: ConnectionId) -> bool {
        self.connection_of(id).is_some_and(|connection| self.gateway.has_had_user(connection))
    }

    fn deadline_of(&self, id: ConnectionId) -> Option<Time> {
        self.gateway.deadline_of(self.connection_of(id)?)
    }

    fn abort_stalled(&mut self, now: Time, id: ConnectionId) -> bool {
        let has_aborted = self.connection_of(id).is_some_and(|connection| self.gateway.abort_stalled(now, connection));
        self.table_ids.has_aborted_stalled |= has_aborted;
        has_aborted
    }

    fn memory(&self) -> usize {
        self.gateway.memory()
    }

    fn memory_by_connection(&self) -> BTreeMap<ConnectionId, usize> {
        let with_table_id = |(connection, bytes)| Some((*self.table_ids.by_connection.get(&connection)?, bytes));
        self.gateway.memory_by_connection().into_iter().filter_map(with_table_id).collect()
    }

    fn memory_of_unauthenticated(&self, id: ConnectionId) -> usize {
        self.connection_of(id).map_or(0, |connection| self.gateway.memory_of_unauthenticated(connection))
    }

    fn shed_memory(&mut self, id: ConnectionId, bytes: usize, held_min: usize) -> Option<usize> {
        self.gateway.shed_memory(self.connection_of(id)?, bytes, held_min)
    }
}

impl Driver<'_> {
    /// The part of an iteration before the gateway runs: times connections out, and admits those that have input.
    pub(super) fn read_connections(&mut self, id: NodeId) {
        let history_bytes_max = self.world.update_client_table(id);
        self.gateway(id).limit_history(history_bytes_max);
        self.world.time_out_connections(id);
        if mem::take(&mut self.sim_gateway(id).table_ids.has_aborted_stalled) {
            self.world.outcome.coverage.insert(CoveragePoint::EtcdStreamStalled);
        }
        while let Some(connection) = self.sim_gateway(id).table_ids.readable.pop_first() {
            let known = self.sim_gateway(id).table_ids.by_connection.get(&connection).copied();
            let table_id = known.unwrap_or_else(|| self.adopt_connection(id, connection));
            let scope = self.world.read_connection(id, table_id);
            self.gateway(id).set_scope(connection, scope);
        }
    }

    fn adopt_connection(&mut self, id: NodeId, connection: ConnectionId) -> ConnectionId {
        let client = self.state().connections[connection.0 as usize].client;
        let has_user =
            self.gateway(id).last_caller(connection).is_some_and(|caller| caller.borrowed().user().is_some());
        let table_id = self.world.adopt_connection(id, client, ConnectionKey::Gateway(connection), has_user);
        let ids = &mut self.sim_gateway(id).table_ids;
        ids.by_connection.insert(connection, table_id);
        ids.by_table_id.insert(table_id, connection);
        table_id
    }

    /// Tells the table that the gateway has advanced a connection.
    pub(super) fn record_output(&mut self, id: NodeId, connection: ConnectionId, has_output: bool) {
        let SimGateway { gateway, table_ids, .. } = self.sim_gateway(id);
        let Some(&table_id) = table_ids.by_connection.get(&connection) else { return };
        let has_sent_request = gateway.has_identified_protocol(connection);
        self.world.with_client_table(id, |table, calls, now| {
            let open = table.get_mut(table_id).expect("the ids are removed with the connection");
            open.has_sent_request |= has_sent_request;
            if has_output {
                open.entry_mut().active_at = now;
            }
            table.schedule(table_id, calls);
            table.charge(table_id, calls).expect("a simulated socket holds no bytes");
        });
    }

    /// Removes a closed connection from the gateway and from the table.
    pub(super) fn disconnect_at_gateway(&mut self, id: NodeId, connection: ConnectionId) {
        self.gateway(id).disconnect(connection);
        let ids = &mut self.sim_gateway(id).table_ids;
        ids.readable.remove(&connection);
        if let Some(table_id) = ids.by_connection.remove(&connection) {
            ids.by_table_id.remove(&table_id);
            self.world.client_table(id).remove(table_id);
        }
    }

    pub(super) fn close_evicted_connection(&mut self, id: NodeId, connection: ConnectionId) {
        self.disconnect_at_gateway(id, connection);
        self.close_member_end(connection.0 as usize);
        self.wake_gateway(id);
    }
}
