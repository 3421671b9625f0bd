//! The sockets of the links to other members. [`Links`] decides what happens to them.
//!
//! *Bounds.* A link ([`PeerStream`]) has two bounded send queues, one for control messages and one for bulk data. A
//! message that does not fit is dropped and counted, and the link stays up: the protocol tolerates loss, whereas a
//! reconnect would lose the whole queue and cost another exchange of Hellos. Reading needs no bound, because each
//! message is consumed at once and at most one incomplete frame of each of the two kinds is kept.

mod connecting;
mod outputs;
mod reading;
mod tls;

use super::{
    markers::DialMarker,
    peer_stream::{PeerStream, StreamEvent},
    reachability::Reachability,
    traffic::TrafficMetrics,
};
use crate::{
    budget::{Activity, Budget},
    metrics::{self, Counter},
};
use bytes::Bytes;
use iosdb_core::{
    Input, NodeId, NodeSet, Options, Time,
    fair::{FairQueue, Tenant},
    links::{Attempt, DialTarget, HandshakePolicy, LinkInput, LinkSettings, Links, SocketId},
};
use iosdb_net::{Listener, LogLimiter, ReadBuffer, Slab, enqueue_once, names::Resolver};
use mio::{Registry, Waker, event::Event};
use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    sync::Arc,
};
use tls::Sessions;

/// The weight of one read from an unidentified connection in a [`FairQueue`]. It is so large that the queue serves the
/// next host after each read.
const UNIDENTIFIED_READ_WEIGHT: usize = 4 << 10;
/// Number of TLS failures that are logged before the log is rate-limited. One would not be enough, because the failures
/// might come from different peers.
const REJECTION_LOG_BURST: u32 = 10;

pub(crate) struct Peers {
    own_id: NodeId,
    links: Links,
    /// The timing options of this member, from which links derive their send windows.
    options: Options,
    listener: Listener,
    /// All connections. A connection is known by its key in this slab, called its `number`.
    sockets: Slab<Socket>,
    /// Connections with an event or unread data. Each is listed once, and may have been closed.
    ready: Vec<u64>,
    /// Accepted connections that are not links move here from `ready`, and wait to be read. Their hosts are served
    /// round-robin, so that a flood from one host does not delay the handshake of a member.
    ready_unidentified: FairQueue<u64>,
    /// Connections with unsent data. Each is listed once, and may have been closed.
    unsent: Vec<u64>,
    /// A lower bound on all deadlines. The bound is recomputed once that time has passed.
    next_deadline: Time,
    /// The attempts that still need a socket.
    attempts: Vec<Attempt>,
    pub(crate) detours: BTreeMap<SocketAddr, SocketAddr>,
    resolver: Resolver<DialTarget>,
    /// One for each loopback address that is dialed.
    markers: Vec<DialMarker>,
    tls_failure: Option<String>,
    /// Events from the connection being read. The buffer is kept to reuse its memory.
    received: Vec<StreamEvent>,
    /// Counts the messages that did not fit into a send queue.
    dropped: Counter,
    pub(crate) traffic: TrafficMetrics,
    reachability: Reachability,
    unidentified_close_log: LogLimiter,
    /// Counts the connections that were rejected or closed because of TLS.
    rejections: Counter,
    rejection_log: LogLimiter,
    setup_failure_log: LogLimiter,
}

struct Socket {
    stream: PeerStream,
    /// The address of the other end.
    remote: SocketAddr,
    /// `None` if the other end has dialed.
    attempt: Option<Attempt>,
    /// The member at the other end, once the connection is a link.
    peer: Option<NodeId>,
    /// Whether the connection is listed in `Peers::ready` or `Peers::ready_unidentified`.
    is_ready: bool,
    /// Whether the connection is listed in `Peers::unsent`.
    has_unsent: bool,
}

impl Peers {
    /// Creates the links of `own_id`, whose configuration file has the `addresses`, each a `host:port`. Peers connect
    /// to `listener`. `waker` wakes the event loop when a name was resolved.
    pub(crate) fn new(
        own_id: NodeId,
        addresses: &BTreeMap<NodeId, String>,
        admit_hosts: &[String],
        options: &Options,
        listener: Listener,
        waker: &Arc<Waker>,
        metrics: &metrics::Registry,
    ) -> Self {
        let help = "Messages to other members that were dropped because a send queue was full";
        let tls_help =
            "Connections between members that were rejected or closed because of a TLS error. The log shows the reason";
        let listens_on = listener.address().ok().map(|address| address.ip());
        let settings = LinkSettings { peers: addresses, members: &options.addresses, admit_hosts, listens_on };
        Self {
            own_id,
            links: Links::new(own_id, &settings),
            options: options.clone(),
            listener,
            sockets: Slab::default(),
            ready: Vec::new(),
            ready_unidentified: FairQueue::default(),
            unsent: Vec::new(),
            next_deadline: Time::ZERO,
            attempts: Vec::new(),
            detours: BTreeMap::new(),
            resolver: Resolver::new(waker.clone()),
            markers: Vec::new(),
            tls_failure: None,
            received: Vec::new(),
            dropped: metrics.counter("ios_peer_messages_dropped_total", help),
            traffic: TrafficMetrics::new(own_id, metrics),
            reachability: Reachability::default(),
            unidentified_close_log: LogLimiter::default(),
            rejections: metrics.counter("ios_tls_peer_failures_total", tls_help),
            rejection_log: LogLimiter::with_burst(REJECTION_LOG_BURST),
            setup_failure_log: LogLimiter::default(),
        }
    }

    pub(crate) fn links(&self) -> &Links {
        &self.links
    }

    /// Passes an input to the links, and performs their outputs. Inputs for the node are appended to `inputs`.
    pub(crate) fn step(&mut self, now: Time, input: LinkInput, inputs: &mut VecDeque<Input>) {
        let has_new_topology = matches!(&input, LinkInput::Topology(topology) if **topology != *self.links.topology());
        let mut outputs = Vec::new();
        self.links.step(now, input, &mut Sessions(&mut self.sockets), &mut outputs);
        self.perform(now, outputs, inputs);
        if has_new_topology {
            self.track_targets(now);
        }
    }

    /// Calls [`Links::exchange_handshakes`], and performs its outputs.
    pub(crate) fn exchange_handshakes(
        &mut self,
        now: Time,
        policy: &mut dyn HandshakePolicy,
        inputs: &mut VecDeque<Input>,
    ) {
        let mut outputs = Vec::new();
        self.links.exchange_handshakes(now, policy, &mut Sessions(&mut self.sockets), &mut outputs);
        self.perform(now, outputs, inputs);
    }

    /// Updates the markers of the dialed addresses, and the members whose absence is logged.
    fn track_targets(&mut self, now: Time) {
        let addresses = self.links.targets().flat_map(|(_, addresses)| addresses);
        self.markers = addresses.filter_map(|peer| DialMarker::set(&peer.address)).collect();
        let topology = self.links.topology();
        // A learner logs no member as unreachable, because it cannot tell which members still exist.
        let members = topology.members.keys().copied().filter(|_| topology.is_voter && !topology.is_isolated);
        let expected = members.collect::<NodeSet>().without(self.own_id);
        self.reachability.retain(expected);
        for peer in expected.iter() {
            let dialed = self.links.targets().find(|(target, _)| *target == DialTarget::Member(peer));
            let address = dialed.filter(|_| peer < self.own_id).map(|(_, addresses)| addresses[0].address.clone());
            self.reachability.add(now, peer, address);
            if self.links.socket_of(peer).is_some() {
                self.reachability.record_hello(now, peer);
            }
        }
        self.next_deadline = Time::ZERO;
    }

    /// The listening socket, to register it with a poll.
    pub(crate) fn listener(&mut self) -> &mut Listener {
        &mut self.listener
    }

    /// Closes all connections, and returns the listening socket.
    pub(crate) fn into_listener(self) -> Listener {
        self.listener
    }

    /// Records that the poll reported waiting connections.
    pub(crate) fn record_listener_readiness(&mut self) {
        self.listener.record_readiness();
        self.next_deadline = Time::ZERO;
    }

    /// Records a readiness event of one connection.
    pub(crate) fn record_readiness(&mut self, number: u64, event: &Event) {
        if let Some(socket) = self.sockets.get_mut(number) {
            socket.stream.pipe.record_readiness(event);
            enqueue_once(&mut self.ready, &mut socket.is_ready, number);
            if socket.stream.pipe.queued_bytes() > 0 {
                enqueue_once(&mut self.unsent, &mut socket.has_unsent, number);
            }
        }
    }

    /// Messages dropped so far because a queue was full.
    pub(crate) fn dropped_messages(&self) -> u64 {
        self.dropped.get()
    }

    /// The latest failure of TLS on a dialed connection.
    pub(crate) fn tls_failure(&self) -> Option<&str> {
        self.tls_failure.as_deref()
    }

    /// Whether [`Peers::connect_and_receive`] has work to do even without an event.
    pub(crate) fn has_pending_work(&self) -> bool {
        !self.ready.is_empty() || !self.ready_unidentified.is_empty()
    }

    /// The time at which [`Peers::connect_and_receive`] must be called even without an event.
    pub(crate) fn deadline(&self) -> Option<Time> {
        (self.next_deadline < Time::NEVER).then_some(self.next_deadline)
    }

    /// Accepts new connections, reads messages, and dials peers. Inputs for the node are appended to `inputs`. Only
    /// unidentified connections wait for the `budget`.
    pub(crate) fn connect_and_receive(
        &mut self,
        now: Time,
        registry: &Registry,
        budget: &mut Budget,
        read_buffer: &mut ReadBuffer,
        inputs: &mut VecDeque<Input>,
    ) {
        if self.next_deadline <= now {
            self.accept(now, registry, inputs);
        }
        let mut ready = std::mem::take(&mut self.ready);
        for number in ready.drain(..) {
            match self.sockets.get(number) {
                Some(Socket { peer: None, attempt: None, remote, .. }) => {
                    let host = Tenant::of_address(remote.ip());
                    self.ready_unidentified.push_back(host, UNIDENTIFIED_READ_WEIGHT, number);
                }
                _ => self.advance(now, number, read_buffer, inputs),
            }
        }
        ready.append(&mut self.ready);
        self.ready = ready;
        budget.spend(Activity::PeerHandshakes, |share| {
            while let Some(number) = self.ready_unidentified.pop_front_if(|_| share.begin_step()) {
                self.advance(now, number, read_buffer, inputs);
            }
        });
        self.dial_resolved(now, registry, inputs);
        if self.next_deadline <= now {
            self.step(now, LinkInput::Wake, inputs);
            self.open_sockets(now, registry, inputs);
            self.reachability.warn(now);
            self.next_deadline = self.listener.deadline().unwrap_or(Time::NEVER);
            self.lower_deadline();
        }
    }

    /// Makes sure that the event loop wakes up for the deadlines of the links and of their log lines.
    fn lower_deadline(&mut self) {
        for deadline in [self.links.deadline(), self.reachability.deadline()].into_iter().flatten() {
            self.next_deadline = self.next_deadline.min(deadline);
        }
    }

    /// Queues a frame, given as chunks, for each peer in `to`.
    pub(crate) fn send(&mut self, now: Time, to: NodeSet, chunks: &[Bytes], is_bulk: bool) {
        let bulk = is_bulk.then(|| Arc::from(chunks));
        let length = chunks.iter().map(Bytes::len).sum::<usize>() as u64;
        for peer in to.iter() {
            let traffic = self.traffic.peer_metrics(peer);
            let Some(SocketId(number)) = self.links.socket_of(peer) else {
                // Without a link the message is lost, which the protocol tolerates.
                traffic.failures.inc();
                continue;
            };
            let socket = self.sockets.get_mut(number).expect("links that are up have a socket");
            let is_queued = match &bulk {
                Some(chunks) => socket.stream.push_bulk(now, chunks),
                None => socket.stream.push_control(chunks),
            };
            if is_queued {
                traffic.sent_bytes.inc_by(length);
                enqueue_once(&mut self.unsent, &mut socket.has_unsent, number);
                continue;
            }
            traffic.failures.inc();
            let dropped = self.dropped.inc() + 1;
            if dropped.is_power_of_two() {
                tracing::warn!(
                    %peer,
                    dropped,
                    "the send queue to a peer is full; dropping messages to it"
                );
            }
        }
    }

    /// Sends the queued data.
    pub(crate) fn flush(&mut self, now: Time, inputs: &mut VecDeque<Input>) {
        let mut unsent = std::mem::take(&mut self.unsent);
        for number in unsent.drain(..) {
            let Some(socket) = self.sockets.get_mut(number) else { continue };
            socket.has_unsent = false;
            if let Err(error) = socket.stream.pipe.flush() {
                self.report_closed(now, number, error.to_string(), inputs);
            }
        }
        self.unsent = unsent;
    }

    #[cold]
    fn report_closed(&mut self, now: Time, number: u64, reason: String, inputs: &mut VecDeque<Input>) {
        self.step(now, LinkInput::Closed { socket: SocketId(number), reason }, inputs);
    }
}
