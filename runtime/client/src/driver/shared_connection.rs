//! One connection of a [`Driver`](super::Driver), and the lanes that share it.

use iosdb_core::{Time, client::EndpointId, message::ClientResponse};
use iosdb_net::Stream;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    os::fd::BorrowedFd,
    vec,
};

#[derive(Debug)]
pub(super) struct SharedConnection {
    pub(super) stream: Stream<ClientResponse>,
    pub(super) address: String,
    /// The resolved addresses of the host that have not been tried yet.
    pub(super) others: vec::IntoIter<SocketAddr>,
    group: usize,
    pub(super) established: bool,
    /// Whether the connection is listed in `Driver::ready`.
    pub(super) ready: bool,
    /// Whether the connection is listed in `Driver::unsent`.
    pub(super) unsent: bool,
    /// When the lanes were last notified that data is arriving.
    pub(super) reported: Time,
    /// The attached lanes, each with its endpoint for this connection.
    pub(super) lanes: BTreeMap<usize, EndpointId>,
    /// Lanes that have detached from this connection and must not be attached again.
    pub(super) left: BTreeSet<usize>,
}

impl SharedConnection {
    /// Creates a connection that is still connecting to `address`, with `lane` attached.
    pub(super) fn new(
        stream: Stream<ClientResponse>,
        address: String,
        others: vec::IntoIter<SocketAddr>,
        group: usize,
        lane: (usize, EndpointId),
    ) -> Self {
        let (lanes, left) = (BTreeMap::from([lane]), BTreeSet::new());
        Self {
            stream,
            address,
            others,
            group,
            established: false,
            ready: false,
            unsent: false,
            reported: Time::ZERO,
            lanes,
            left,
        }
    }

    /// The socket for a batched read, if data may be available. Returns `None` until the connection is established:
    /// reading would consume the error of a failed attempt, which is reported only once.
    pub(super) fn source(&self) -> Option<BorrowedFd<'_>> {
        if self.established { self.stream.pipe().source() } else { None }
    }

    /// Whether `lane` may be attached, given its group and the address it wants to connect to.
    pub(super) fn accepts_lane(&self, lane: usize, group: usize, address: &str) -> bool {
        self.group == group && self.address == address && !self.left.contains(&lane) && !self.lanes.contains_key(&lane)
    }
}
