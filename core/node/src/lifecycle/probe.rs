//! A *probe* is a connection that only exchanges handshakes. [`crate::links`] dials it.

use crate::message::PeerAddress;

/// An address with which handshakes are exchanged regularly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Probe {
    pub peer: PeerAddress,
    pub(crate) is_frequent: bool,
}

impl Probe {
    /// Probes the address as often as an absent member is dialed.
    pub fn frequent(peer: PeerAddress) -> Self {
        Self { peer, is_frequent: true }
    }

    /// For an address that may be unused for ever.
    pub fn occasional(peer: PeerAddress) -> Self {
        Self { peer, is_frequent: false }
    }
}
