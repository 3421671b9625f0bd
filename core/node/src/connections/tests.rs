//! Tests of the pool. The server's tests cover the other rules, on real sockets.

use super::*;
use core::net::SocketAddr;

const MIB: u64 = 1 << 20;

struct Client(Entry);

impl Connection for Client {
    fn entry(&self) -> &Entry {
        &self.0
    }

    fn entry_mut(&mut self) -> &mut Entry {
        &mut self.0
    }

    fn protocol_kind(&self) -> ProtocolKind {
        ProtocolKind::Native
    }

    fn has_sent_request(&self) -> bool {
        true
    }

    fn has_user(&self) -> bool {
        true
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

/// Beside the least memory for buffers, the pool has 100 MiB, of which a connection takes one. The guaranteed history
/// takes 10 MiB, with the allocator's overhead.
fn limits() -> ClientLimits {
    let pool = ClientLimits::default().buffer_bytes_min() + (100 << 20);
    let history_bytes_min = 8 * MIB;
    ClientLimits { pool, history_bytes_min, connection_bytes: 1 << 20, pooled_connections_min: 1, ..Default::default() }
}

fn node(state_mib: u64, history_mib: u64) -> NodeMemory {
    let data_bytes = (state_mib + history_mib) * MIB;
    NodeMemory { data_bytes, history_bytes: history_mib * MIB, has_leader: true, ..NodeMemory::default() }
}

fn table_with(connections: usize) -> Table<Client> {
    let mut table = Table::new(limits());
    for _ in 0..connections {
        table.insert(Client(Entry::new(Time::ZERO, SocketAddr::from(([10, 0, 0, 1], 1)), Scope::Full, false)));
    }
    table
}

/// The number of evictions, and the limit on connections.
fn beside(table: &mut Table<Client>, node: NodeMemory) -> (usize, u64) {
    table.set_node_memory(&node, &NoCalls);
    (table.shed(Time::ZERO, Shortage::Pool, &mut NoCalls, || 0).len(), table.connections().limit)
}

#[test]
fn optional_history_displaces_no_connection() {
    let table = &mut table_with(30);
    assert_eq!(beside(table, node(40, 40)), (0, 40));
    assert_eq!(beside(table, node(52, 28)), (5, 25));
}

#[test]
fn compacted_changes_that_a_snapshot_still_needs_displace_no_connection() {
    let compacted = NodeMemory { history_bytes: 8 * MIB, compacted_bytes: 32 * MIB, ..node(40, 40) };
    assert_eq!(beside(&mut table_with(30), compacted), (0, 40));
    assert_eq!(limits().history_bytes_max(&compacted, 30, 0), 16 * MIB);
}

#[test]
fn without_a_leader_clients_keep_their_memory_and_get_no_more_from_the_history() {
    let table = &mut table_with(30);
    assert_eq!(beside(table, NodeMemory { has_leader: false, ..node(40, 40) }), (0, 30));
    assert_eq!(beside(table, NodeMemory { has_leader: false, ..node(40, 12) }), (0, 35));
}

#[test]
fn the_history_gets_what_the_clients_leave_but_at_least_its_minimum() {
    let limits = limits();
    let history_mib =
        |connections, buffer_bytes| limits.history_bytes_max(&node(40, 40), connections, buffer_bytes) / MIB;
    assert_eq!([0, 30, 50].map(|connections| history_mib(connections, 0)), [40, 16, 8]);
    assert_eq!(history_mib(0, limits.buffer_bytes_min() + (10 << 20)), 32);
}
