//! One connection of a [`Driver`](super::Driver), and the slots that share it. A *slot* is one of the driver's
//! sessions, with its own client state machine.

use iosdb_core::{Time, client::EndpointId, message::ClientResponse};
use iosdb_net::Stream;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    vec,
};

#[derive(Debug)]
pub(super) struct SharedConnection {
    pub(super) stream: Stream<ClientResponse>,
    pub(super) address: String,
    /// The resolved addresses of the host that have not been tried yet.
    pub(super) untried_addresses: vec::IntoIter<SocketAddr>,
    /// The driver divides its slots into groups by slot number. Only the slots of this group may share the connection.
    group: usize,
    pub(super) is_established: bool,
    /// Whether the socket has an event or unread data, so that the connection is listed in `Driver::ready_connections`.
    pub(super) is_ready: bool,
    /// Whether the connection is listed in `Driver::connections_to_flush`.
    pub(super) has_unsent: bool,
    /// When the slots were last notified that data is arriving.
    pub(super) last_notified_at: Time,
    /// The attached slots, each with the endpoint id by which it knows this connection.
    pub(super) slots: BTreeMap<usize, EndpointId>,
    /// Slots that have detached from this connection and must not be attached again.
    pub(super) detached_slots: BTreeSet<usize>,
}

impl SharedConnection {
    /// Creates a connection to `address` that is not established yet, with `first_slot` attached.
    pub(super) fn new(
        stream: Stream<ClientResponse>,
        address: String,
        untried_addresses: vec::IntoIter<SocketAddr>,
        group: usize,
        first_slot: (usize, EndpointId),
    ) -> Self {
        let slots = BTreeMap::from([first_slot]);
        let detached_slots = BTreeSet::new();
        Self {
            stream,
            address,
            untried_addresses,
            group,
            is_established: false,
            is_ready: false,
            has_unsent: false,
            last_notified_at: Time::ZERO,
            slots,
            detached_slots,
        }
    }

    /// Whether `slot` may be attached, given its group and the address it wants to connect to.
    pub(super) fn accepts_slot(&self, slot: usize, group: usize, address: &str) -> bool {
        self.group == group
            && self.address == address
            && !self.detached_slots.contains(&slot)
            && !self.slots.contains_key(&slot)
    }
}
