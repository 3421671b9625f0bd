//! The connections between members. Two members share one connection, their *link*.
//!
//! ```text
//! dialing end    Dialing --handshakes--> Up --lost--> (backoff) --> Dialing
//! accepting end  Unidentified --handshakes, Hello--> Up --lost--> wait for the peer to connect again
//! ```
//!
//! [`Links`] makes every decision about these connections. A driver reports what happens to its sockets as
//! [`LinkInput`]s, and performs the [`LinkOutput`]s. The node checks the content of messages, and whether the sender
//! belongs to the cluster.
//!
//! | file | decides |
//! | --- | --- |
//! | `topology` | whom to dial, and at which addresses |
//! | `dialer` | when to dial, and which address is next |
//! | `connection` | the timeouts, and the limit on connections that are not links |
//! | `handshakes` | the order of the handshakes, and whether a dialed connection becomes a link |
//! | `policy` | what a handshake says, with and without a node |
//! | `hello` | whether an accepted connection becomes a link, or replaces one |
//! | `admission` | which certificates may claim which ids |
//! | `hints` | when to try an address that another member has reported |
//! | `search` | where a member that returns looks for a successor, and for how long |
//!
//! *Safety.* The protocol tolerates the loss of any connection, so these rules affect only how soon members meet. The
//! node relies on two things. The messages between a link's `up` and `down` come from one connection, in order. And
//! every `Hello` on that connection names the same sender.

mod admission;
mod connection;
mod dialer;
mod handshakes;
mod hello;
mod hints;
mod interface;
mod policy;
mod search;
#[cfg(test)]
mod tests;
mod topology;

pub use connection::{KEEPALIVE_AFTER, TCP_TIMEOUT, UNIDENTIFIED_MAX};
pub use dialer::{Attempt, DialTarget};
pub use interface::{HostCheck, LinkEvent, LinkInput, LinkOutput, NoTls, SocketId, Tls, is_protocol_message};
pub use policy::{GatePolicy, HandshakeLog, HandshakePolicy, LISTENING_TIME};
pub use search::SearchRequest;
pub use topology::{LinkSettings, Topology};

use crate::{
    ids::{NodeId, NodeSet},
    interface::Input,
    message::{ClusterQueryMessage, Handshake, PeerAddress, PeerMessage},
    time::Time,
};
use admission::Admission;
use alloc::{borrow::ToOwned, boxed::Box, collections::BTreeMap, string::String, vec::Vec};
use connection::{Connection, DialStage, State};
use dialer::Dialer;
use handshakes::PendingHandshakes;
use hints::AddressHints;
use search::Search;

/// The connections of one member to the other members and to learners.
pub struct Links {
    own_id: NodeId,
    /// The addresses in this member's configuration file.
    configured_addresses: BTreeMap<NodeId, Vec<PeerAddress>>,
    topology: Topology,
    /// The peers whose first URL was `https` at some time since the start. They are never dialed without TLS again.
    https_peers: NodeSet,
    admission: Admission,
    dialer: Dialer,
    connections: BTreeMap<SocketId, Connection>,
    /// For each peer, the connection that carries its messages.
    links: BTreeMap<NodeId, SocketId>,
    pending: PendingHandshakes,
    hints: AddressHints,
    search: Search,
}

/// What the driver provides for one step.
struct Context<'a> {
    now: Time,
    tls: &'a mut dyn Tls,
    out: &'a mut Vec<LinkOutput>,
}

impl Context<'_> {
    fn send_query(&mut self, socket: SocketId, message: ClusterQueryMessage) {
        self.out.push(LinkOutput::Send { socket, message: PeerMessage::ClusterQuery(Box::new(message)) });
    }

    fn report(&mut self, event: LinkEvent) {
        self.out.push(LinkOutput::Event(event));
    }
}

impl Links {
    /// Dials nobody, and admits no certificate, until it gets a [`LinkInput::Topology`].
    pub fn new(own_id: NodeId, settings: &LinkSettings<'_>) -> Self {
        let configured_addresses = settings.configured_addresses();
        Self {
            own_id,
            topology: Topology::default(),
            https_peers: topology::https_members(settings.members),
            admission: Admission::new(&configured_addresses, settings.admit_hosts.to_vec()),
            configured_addresses,
            dialer: Dialer::new(own_id),
            connections: BTreeMap::new(),
            links: BTreeMap::new(),
            pending: PendingHandshakes::default(),
            hints: AddressHints::new(settings.listens_on),
            search: Search::default(),
        }
    }

    /// Processes one input, and appends to `out` the actions that the driver must perform in order. An input about a
    /// closed socket has no effect. After a batch of inputs, call [`Links::exchange_handshakes`].
    pub fn step(&mut self, now: Time, input: LinkInput, tls: &mut dyn Tls, out: &mut Vec<LinkOutput>) {
        let cx = &mut Context { now, tls, out };
        match input {
            LinkInput::Topology(topology) => self.set_topology(cx, *topology),
            LinkInput::Accepted { socket, remote } => self.accept(cx, socket, remote),
            LinkInput::Resolved { target, name, addresses } => self.dial_resolved(cx, target, &name, addresses),
            LinkInput::Dialed { attempt, socket } => self.begin_attempt(cx, attempt, socket),
            LinkInput::Connected { socket } => self.advance_attempt(cx, socket, DialStage::TlsHandshake),
            LinkInput::Secured { socket } => self.advance_attempt(cx, socket, DialStage::ExchangingHandshakes),
            LinkInput::Frame { socket, message } => {
                if let Err(reason) = self.receive(cx, socket, message) {
                    self.close(cx, socket, &reason);
                }
            }
            LinkInput::Closed { socket, reason } => self.close(cx, socket, &reason),
            LinkInput::Newcomer { peer, start, rejection } => self.respond_to_newcomer(cx, peer, start, rejection),
            LinkInput::Disconnect { peer } => self.disconnect(cx, peer),
            LinkInput::Search(request) => self.begin_search(now, request),
            LinkInput::CheckCertificates => self.check_certificates(cx),
            LinkInput::Wake => {
                self.dialer.dial_due(now, cx.out);
                self.close_expired(cx);
                self.exchange_hints(cx);
                self.search.wake(cx);
            }
        }
    }

    /// The time at which the driver must pass [`LinkInput::Wake`].
    pub fn deadline(&self) -> Option<Time> {
        let timeouts = self.connections.values().filter_map(Connection::deadline);
        timeouts.chain(self.dialer.deadline()).chain(self.hints.deadline()).chain(self.search.deadline()).min()
    }

    /// The socket on which the node's messages to `peer` are sent.
    #[inline]
    pub fn socket_of(&self, peer: NodeId) -> Option<SocketId> {
        self.links.get(&peer).copied()
    }

    /// The peers that have a link.
    pub fn linked_peers(&self) -> NodeSet {
        self.links.keys().copied().collect()
    }

    /// Whether the other end has sent a `Hello`. A driver accepts only short frames until then, except on a link.
    pub fn has_hello(&self, socket: SocketId) -> bool {
        self.connections.get(&socket).is_some_and(|connection| connection.hello.is_some())
    }

    /// Handles one message. An error is the reason to close the connection.
    fn receive(&mut self, cx: &mut Context<'_>, socket: SocketId, message: PeerMessage) -> Result<(), String> {
        self.check_attempt_is_needed(socket)?;
        let Some(connection) = self.connections.get_mut(&socket) else { return Ok(()) };
        let query = match &message {
            PeerMessage::ClusterQuery(query) => Some(&**query),
            _ => None,
        };
        if connection.hello.is_none()
            && let Some(handshake) = query.and_then(Handshake::from_message)
        {
            return self.pending.add_handshake(socket, connection, handshake);
        }
        if self.topology.is_isolated || connection.is_admitted == Some(false) {
            return Err("it is not allowed to connect".to_owned());
        }
        match (&connection.state, query) {
            (_, Some(ClusterQueryMessage::MembershipRequest)) => self.pending.add_membership_request(socket),
            (State::Dialing { .. }, _) => return Err("it sent a message before the handshake was complete".to_owned()),
            (&State::Up { peer }, Some(ClusterQueryMessage::Hints(hints))) => self.receive_hints(socket, peer, hints),
            _ if let PeerMessage::Hello(hello) = &message => return self.receive_hello(cx, socket, hello.clone()),
            (&State::Up { peer }, _) => cx.out.push(LinkOutput::Node(Input::Peer { from: peer, message })),
            // A newcomer does not know that it waits for the node's decision, so it may send messages meanwhile.
            (State::Unidentified { .. }, _) if connection.hello.is_some() => {}
            (State::Unidentified { .. }, _) => return Err("its first message is not a handshake".to_owned()),
        }
        Ok(())
    }

    /// Makes a connection the link to `peer`, in place of any other.
    fn establish_link(&mut self, cx: &mut Context<'_>, socket: SocketId, peer: NodeId) {
        if let Some(old) = self.socket_of(peer) {
            self.close(cx, old, "the peer connected again");
        }
        self.connection(socket).state = State::Up { peer };
        self.links.insert(peer, socket);
        self.dialer.record_link(peer);
        cx.out.push(LinkOutput::Up { socket, peer });
        cx.out.push(LinkOutput::Node(Input::Link { peer, up: true }));
    }

    fn disconnect(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        if let Some(socket) = self.socket_of(peer) {
            self.close(cx, socket, "this member has closed the link");
        }
    }

    fn close(&mut self, cx: &mut Context<'_>, socket: SocketId, reason: &str) {
        let Some(connection) = self.remove(cx, socket) else { return };
        match connection.state {
            State::Dialing { attempt, .. } => self.fail_attempt(cx, &attempt, cx.now, reason),
            State::Unidentified { .. } if connection.is_admitted.is_some() => {}
            State::Unidentified { .. } => cx.report(LinkEvent::UnidentifiedClosed { reason: reason.to_owned() }),
            State::Up { peer } => {
                self.links.remove(&peer);
                self.dialer.record_lost_link(cx.now, peer);
                cx.report(LinkEvent::Down { peer, reason: reason.to_owned() });
                cx.out.push(LinkOutput::Node(Input::Link { peer, up: false }));
            }
        }
    }

    /// Closes the socket of a connection, and leaves the consequences to the caller.
    fn remove(&mut self, cx: &mut Context<'_>, socket: SocketId) -> Option<Connection> {
        let connection = self.connections.remove(&socket)?;
        cx.out.push(LinkOutput::Close { socket });
        Some(connection)
    }

    fn connection(&mut self, socket: SocketId) -> &mut Connection {
        self.connections.get_mut(&socket).expect("the caller has checked that the connection is open")
    }

    /// Closes the links whose peer is no longer admitted, or no longer has a valid certificate.
    fn check_certificates(&mut self, cx: &mut Context<'_>) {
        self.admission.set_membership_changing(cx.now, self.topology.is_changing);
        self.hints.is_sending_due = true;
        for (peer, socket) in self.links.clone() {
            if let Err(reason) = self.check_certificate(cx, socket, peer) {
                self.close(cx, socket, &reason);
            }
        }
    }

    /// On a connection with TLS, checks that the certificate of the other end is valid, and is admitted for `peer`.
    fn check_certificate(&mut self, cx: &mut Context<'_>, socket: SocketId, peer: NodeId) -> Result<(), String> {
        let remote = self.connection(socket).remote;
        let result = cx.tls.check_validity(socket).and_then(|()| match cx.tls.certified_hosts(socket) {
            Some(is_valid_for) => self.admission.check(peer, remote.ip(), is_valid_for),
            None => Ok(()),
        });
        result.inspect_err(|reason| cx.report(LinkEvent::CertificateRejected { remote, reason: reason.clone() }))
    }
}
