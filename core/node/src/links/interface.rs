//! The contract between [`Links`](super::Links) and a driver.

use super::{Attempt, DialTarget, SearchRequest, Topology};
use crate::{
    ids::NodeId,
    interface::Input,
    message::{ClusterQueryMessage, PeerMessage, lineage::Start},
};
use alloc::{boxed::Box, string::String, vec::Vec};
use core::net::SocketAddr;

/// The driver's name for one socket. The driver must not reuse it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SocketId(pub u64);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkInput {
    /// Pass it at the start, when the members, the metadata or the quarantine change, and at least once a second.
    Topology(Box<Topology>),
    /// The listener has accepted a connection.
    Accepted { socket: SocketId, remote: SocketAddr },
    /// The result of [`LinkOutput::Resolve`].
    Resolved { target: DialTarget, name: String, addresses: Result<Vec<SocketAddr>, String> },
    /// The result of [`LinkOutput::Dial`]: a socket that has begun to connect.
    Dialed { attempt: Attempt, socket: Result<SocketId, String> },
    /// A dialed socket has completed its TCP handshake.
    Connected { socket: SocketId },
    /// A dialed socket that is connected has completed its TLS handshake, or needs none.
    Secured { socket: SocketId },
    /// A message has arrived. See [`is_protocol_message`] for a shortcut.
    Frame { socket: SocketId, message: PeerMessage },
    /// The other end has closed the connection, or it has failed. [`LinkOutput::Close`] follows.
    Closed { socket: SocketId, reason: String },
    /// The node has returned [`Output::Newcomer`](crate::Output::Newcomer).
    Newcomer { peer: NodeId, start: Start, rejection: Option<Box<PeerMessage>> },
    /// [`Gate::observe`](crate::lifecycle::Gate::observe) has returned this peer.
    Disconnect { peer: NodeId },
    /// The node has a [pending search](crate::Node::pending_search) that the links have
    /// [not begun](super::Links::has_begun_search).
    Search(SearchRequest),
    /// Pass it about once a second, after the topology.
    CheckCertificates,
    /// The [deadline](super::Links::deadline) has passed.
    Wake,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkOutput {
    /// Look up `name`, a `host:port`, and pass [`LinkInput::Resolved`].
    Resolve {
        target: DialTarget,
        name: String,
    },
    /// Begin to connect, and pass [`LinkInput::Dialed`] before the next [`LinkInput::Wake`].
    Dial(Attempt),
    /// Queue a short message. It may be dropped if the queue is full.
    Send {
        socket: SocketId,
        message: PeerMessage,
    },
    /// Write the queued messages without waiting, because the socket is about to be closed.
    Flush {
        socket: SocketId,
    },
    /// Close the socket, and drop what is queued for it.
    Close {
        socket: SocketId,
    },
    /// The socket is the link to `peer` until it is closed. Set [`KEEPALIVE_AFTER`](super::KEEPALIVE_AFTER) and
    /// [`TCP_TIMEOUT`](super::TCP_TIMEOUT) on it.
    Up {
        socket: SocketId,
        peer: NodeId,
    },
    /// Pass this input to the node.
    Node(Input),
    Event(LinkEvent),
}

/// Something for logs and metrics. It requires no action.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkEvent {
    /// An attempt to reach a member has failed. `reason` also covers the member's addresses that were tried before.
    DialFailed {
        peer: NodeId,
        reason: String,
    },
    Down {
        peer: NodeId,
        reason: String,
    },
    /// An accepted connection was closed before it had sent a handshake.
    UnidentifiedClosed {
        reason: String,
    },
    CertificateRejected {
        remote: SocketAddr,
        reason: String,
    },
    /// The node has rejected a second process of a peer that has a link.
    NewcomerRejected {
        peer: NodeId,
        remote: SocketAddr,
        reason: String,
    },
}

/// Says whether a certificate is valid for a host.
pub type HostCheck<'a> = Box<dyn Fn(&str) -> bool + 'a>;

/// What the driver's TLS library knows about the other end of each socket.
pub trait Tls {
    /// Fails if the certificate has expired or was revoked since the TLS handshake.
    fn check_validity(&mut self, socket: SocketId) -> Result<(), String>;

    /// `None` if the connection does not authenticate its other end.
    fn certified_hosts(&mut self, socket: SocketId) -> Option<HostCheck<'_>>;
}

/// For a driver whose connections have no TLS.
pub struct NoTls;

impl Tls for NoTls {
    fn check_validity(&mut self, _: SocketId) -> Result<(), String> {
        Ok(())
    }

    fn certified_hosts(&mut self, _: SocketId) -> Option<HostCheck<'_>> {
        None
    }
}

/// Whether `message` concerns only the node. If such a message arrives on a link, [`LinkInput::Frame`] changes no state
/// and only returns it as [`Input::Peer`]. So a driver may pass it to the node directly.
#[inline]
pub fn is_protocol_message(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Hello(_) => false,
        PeerMessage::ClusterQuery(query) => !matches!(
            **query,
            ClusterQueryMessage::Handshake(_)
                | ClusterQueryMessage::DetailedHandshake(..)
                | ClusterQueryMessage::MembershipRequest
                | ClusterQueryMessage::Hints(_)
        ),
        _ => true,
    }
}
