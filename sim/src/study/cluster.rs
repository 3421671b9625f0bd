//! A single measured run: real nodes and real clients on the network of [`super::wires`], in simulated time.
//!
//! This driver resembles `World`, and reuses the event queue, disks and clocks of `World`. It injects only the fault
//! that the setup names, and it measures the traffic instead of checking it. The driver is separate so that the
//! measuring code does not slow down sweeps, which use `World`. Messages are passed unencoded, but are counted at their
//! encoded size.
//!
//! During [`WARM_UP`] the cluster is bootstrapped, elects a leader and opens sessions. Then the fault occurs and the
//! measurement begins, both at the same instant, so that the figures include the first effects of the fault.

use super::{
    clients::{ClientConnection, SimClient},
    meter::{Figures, Meter},
    setup::{Fault, SLOWDOWN_FACTOR, Setup},
    wires::Wires,
};
use bytes::Bytes;
use iosdb_core::{
    ConnectionId, DiskAction, DiskNonce, DiskResult, Input, Node, NodeConfig, NodeId, NodeSet, Note, OpId, Output,
    Span, Time, Timer, View, journal,
    message::{ClientRequest, ClientResponse, PeerMessage},
    wire::{Encoder, Framed},
};
use iosdb_sim::internals::{
    choice::{Chooser, Stream, mix},
    scenario::Subject,
    world::{Class, Clock, EventQueue, Handle, SimDisk},
};
use iosdb_store::Store;
use std::mem;

/// The time before the measurement begins.
pub const WARM_UP: Span = Span::secs(4);

/// A scheduled event.
#[derive(Debug)]
pub(super) enum Scheduled {
    /// A frame reaches the switch.
    Switch(Frame),
    /// A frame reaches its receiver.
    Arrive(Frame),
    Start {
        node: NodeId,
    },
    /// A member learns that its link to a peer works or is broken.
    Link {
        node: NodeId,
        peer: NodeId,
        up: bool,
    },
    /// An iteration of a member's event loop ends.
    Turn {
        node: NodeId,
    },
    Timer {
        node: NodeId,
    },
    DiskDone {
        node: NodeId,
        op: OpId,
    },
    ClientTimer {
        client: u8,
    },
    /// A client sends its next request.
    BeginOperation {
        client: u8,
    },
    /// The fault occurs, and the measurement begins.
    Measure,
}

/// A frame in flight. `from` and `to` identify machines. Members are numbered first, then clients.
#[derive(Debug)]
pub(super) struct Frame {
    pub(super) from: u8,
    pub(super) to: u8,
    pub(super) bytes: u64,
    pub(super) content: Content,
}

/// The content of a frame. Frames that open or end a connection count as zero bytes. An `endpoint` is a position
/// in the client's list of members. `Closed` tells a member that the client has closed the connection; `Broken` tells a
/// client that the member's process has died.
#[derive(Debug)]
pub(super) enum Content {
    Peer(PeerMessage),
    Request(ConnectionId, ClientRequest),
    Response(ConnectionId, ClientResponse),
    Connect { endpoint: usize, attempt: u32 },
    ConnectResult { endpoint: usize, attempt: u32, connection: Option<ConnectionId> },
    Closed(ConnectionId),
    Broken(ConnectionId),
}

#[derive(Debug)]
struct Machine {
    node: Option<Node<Store>>,
    disk: SimDisk,
    clock: Clock,
    /// The view that the node leads, if any.
    leading: Option<View>,
    is_turn_scheduled: bool,
    timer: Option<(Handle, Time)>,
    disk_latency: Span,
    /// Whether the machine has power. If so, it responds to connection attempts even when its node is not running.
    is_powered: bool,
}

/// The state of one run.
pub(super) struct Cluster<'a> {
    pub(super) setup: &'a Setup,
    pub(super) choose: Chooser,
    pub(super) queue: EventQueue<Scheduled>,
    wires: Wires,
    members: Vec<Machine>,
    pub(super) clients: Vec<SimClient>,
    pub(super) connections: Vec<ClientConnection>,
    pub(super) meter: Meter,
    encoder: Encoder,
    outputs: Vec<Output>,
    /// The leader when the measurement began.
    leader: NodeId,
    events: u64,
    digest: u64,
}

/// Runs a setup from beginning to end.
pub fn run(setup: &Setup) -> Figures {
    let mut cluster = Cluster::new(setup);
    let end = Time::ZERO + WARM_UP + setup.conditions.duration;
    while let Some(event) = cluster.queue.take(end) {
        cluster.process_event(event);
    }
    cluster.meter.finish(end, usize::from(cluster.leader.0), cluster.digest)
}

impl<'a> Cluster<'a> {
    pub(super) fn new(setup: &'a Setup) -> Self {
        let conditions = &setup.conditions;
        let (nodes, clients) = (usize::from(setup.nodes), usize::from(conditions.clients));
        let choose = Chooser::new(setup.seed);
        let mut cluster = Self {
            setup,
            choose,
            queue: EventQueue::default(),
            wires: Wires::new(nodes + clients, conditions.bits_per_second, conditions.hop_latency),
            members: (0..setup.nodes).map(|id| Machine::new(setup, choose, NodeId(id))).collect(),
            clients: Vec::new(),
            connections: Vec::new(),
            meter: Meter::new(nodes),
            encoder: Encoder::default(),
            outputs: Vec::new(),
            leader: NodeId(0),
            events: 0,
            digest: mix(setup.seed),
        };
        // Members start at different times, so that they do not run in lockstep.
        for node in (0..setup.nodes).map(NodeId) {
            let at = Time(choose.between(0, 10_000_000, Stream::Start, &[u64::from(node.0)]));
            cluster.queue.put(at, Class::Ready, Scheduled::Start { node });
        }
        cluster.create_clients();
        cluster.queue.put(Time::ZERO + WARM_UP, Class::Ready, Scheduled::Measure);
        cluster
    }

    /// Runs until the measurement begins.
    pub(super) fn warm_up(&mut self) {
        while let Some(event) = self.queue.take(Time::ZERO + WARM_UP) {
            self.process_event(event);
        }
    }

    /// Runs until `requests` more requests are answered. Returns two values: the figures for that interval, and the
    /// number of snapshots taken during it.
    pub(super) fn interval(&mut self, requests: u64) -> (Figures, u64) {
        let member_count = self.members.len();
        self.meter.begin(self.now());
        while self.meter.answered() < requests {
            let event =
                self.queue.take(Time(u64::MAX)).expect("the queue is never empty, because heartbeats never end");
            self.process_event(event);
        }
        let meter = mem::replace(&mut self.meter, Meter::new(member_count));
        let snapshots = meter.snapshots();
        (meter.finish(self.now(), usize::from(self.leader.0), self.digest), snapshots)
    }

    pub(super) fn events(&self) -> u64 {
        self.events
    }

    /// The bytes used on the fullest disk.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.members.iter().map(|member| member.disk.size()).max().unwrap_or(0)
    }

    pub(super) fn now(&self) -> Time {
        self.queue.now()
    }

    fn process_event(&mut self, event: Scheduled) {
        self.events += 1;
        self.digest = mix(self.digest.rotate_left(5) ^ self.now().0);
        match event {
            Scheduled::Switch(frame) => self.forward(frame),
            Scheduled::Arrive(frame) => self.arrive(frame),
            Scheduled::Start { node } => self.start(node),
            Scheduled::Link { node, peer, up } => self.feed(node, Input::Link { peer, up }),
            Scheduled::Turn { node } => {
                let member = self.member(node);
                member.is_turn_scheduled = false;
                let deadline = member.node.as_ref().and_then(Node::deadline);
                if matches!(deadline, Some((_, Timer::Turn))) {
                    self.feed(node, Input::Wake);
                }
            }
            Scheduled::Timer { node } => self.on_timer(node),
            Scheduled::DiskDone { node, op } => self.disk_done(node, op),
            Scheduled::ClientTimer { client } => self.client_timer(client),
            Scheduled::BeginOperation { client } => self.submit_request(client),
            Scheduled::Measure => self.begin_measurement(),
        }
    }

    // ---- Frames.

    /// Sends a message to each receiver and counts its bytes.
    fn broadcast(&mut self, from: NodeId, to: NodeSet, message: PeerMessage) {
        let bytes = self.encoded_size(&message);
        let kind = Subject::of(&message).kind;
        for peer in to.iter() {
            self.meter.count_message(kind, bytes);
            self.send(from.0, peer.0, bytes, Content::Peer(message.clone()));
        }
    }

    /// The encoded size of a message in bytes.
    pub(super) fn encoded_size<M: Framed>(&mut self, message: &M) -> u64 {
        let chunks = self.encoder.encode(message).expect("every message of the study is within the limits");
        chunks.iter().map(Bytes::len).sum::<usize>() as u64
    }

    pub(super) fn send(&mut self, from: u8, to: u8, bytes: u64, content: Content) {
        let now = self.now();
        if let Some(at) = self.wires.send(now, usize::from(from), bytes) {
            self.meter.count_sent(usize::from(from), bytes);
            self.queue.put(at, Class::Ready, Scheduled::Switch(Frame { from, to, bytes, content }));
        }
    }

    fn forward(&mut self, frame: Frame) {
        let (now, from, to) = (self.now(), usize::from(frame.from), usize::from(frame.to));
        if let Some(at) = self.wires.forward(now, from, to, frame.bytes) {
            self.queue.put(at, Class::Ready, Scheduled::Arrive(frame));
        }
    }

    fn arrive(&mut self, frame: Frame) {
        let Frame { from, to, bytes, content } = frame;
        self.meter.count_received(usize::from(to), bytes);
        match content {
            Content::Peer(message) => self.feed(NodeId(to), Input::Peer { from: NodeId(from), message }),
            Content::Request(connection, request) => self.feed(NodeId(to), Input::Client { connection, request }),
            Content::Closed(connection) => self.feed(NodeId(to), Input::ClientClosed { connection }),
            Content::Connect { endpoint, attempt } => self.on_connect(from, NodeId(to), endpoint, attempt),
            content => self.deliver_to_client(to - self.setup.nodes, content),
        }
    }

    /// Handles a client's connection attempt. The attempt is accepted if the node is running, refused if the node is
    /// down but its machine has power, and unanswered otherwise.
    fn on_connect(&mut self, from: u8, to: NodeId, endpoint: usize, attempt: u32) {
        let member = self.member(to);
        let (is_running, is_powered) = (member.node.is_some(), member.is_powered);
        let connection = is_running.then(|| {
            self.connections.push(ClientConnection { client: from - self.setup.nodes, endpoint, node: to });
            ConnectionId(self.connections.len() as u64 - 1)
        });
        if is_powered {
            self.send(to.0, from, 0, Content::ConnectResult { endpoint, attempt, connection });
        }
    }

    // ---- Members.

    fn member(&mut self, node: NodeId) -> &mut Machine {
        &mut self.members[usize::from(node.0)]
    }

    fn start(&mut self, id: NodeId) {
        let now = self.now();
        let configuration = self.setup.configuration().expect("the caller has validated the setup");
        let config = NodeConfig { node: id, configuration, options: self.setup.options() };
        let seed = self.choose.u64(Stream::NodeSeed, &[u64::from(id.0)]);
        let member = self.member(id);
        let local_time = member.clock.read(now);
        let opened = Node::open(config, Store::default(), seed, local_time, &mut member.disk);
        member.node = Some(opened.expect("a freshly formatted disk opens"));
        member.is_powered = true;
        for peer in (0..self.setup.nodes).map(NodeId) {
            if peer != id && self.member(peer).node.is_some() {
                // The link comes up after the time of a handshake.
                let at = now + self.wires.latency(usize::from(id.0), usize::from(peer.0)).times(2);
                self.queue.put(at, Class::Ready, Scheduled::Link { node: id, peer, up: true });
                self.queue.put(at, Class::Ready, Scheduled::Link { node: peer, peer: id, up: true });
            }
        }
        self.schedule_timer(id);
    }

    /// Runs one step of a member's node and performs its outputs. Does nothing if the node is down.
    fn feed(&mut self, id: NodeId, input: Input) {
        let now = self.now();
        let mut outputs = mem::take(&mut self.outputs);
        let member = self.member(id);
        if let Some(node) = &mut member.node {
            node.step(member.clock.read(now), input, &mut outputs);
            for output in outputs.drain(..) {
                self.perform(id, output);
            }
            self.schedule_timer(id);
        }
        self.outputs = outputs;
    }

    fn perform(&mut self, id: NodeId, output: Output) {
        match output {
            Output::Send { to, message } => self.broadcast(id, to, message),
            Output::Reply { connection, response } => {
                let bytes = self.encoded_size(&response);
                let client = self.setup.nodes + self.connections[connection.0 as usize].client;
                self.send(id.0, client, bytes, Content::Response(connection, response));
            }
            Output::Disk { op, action } => self.submit_disk_op(id, op, action),
            Output::Note(note) => self.note(id, &note),
            Output::Newcomer { .. } => unreachable!("a study reports no newcomer"),
            Output::Close { .. } | Output::Stopped => unreachable!("a study never asks a node to stop"),
            Output::Fence(fault) => panic!("{id} stops itself although nothing is wrong: {fault}"),
        }
    }

    fn note(&mut self, id: NodeId, note: &Note) {
        match note {
            Note::Leading { view, .. } => {
                self.meter.count_election();
                self.member(id).leading = Some(*view);
            }
            Note::SteppedDown { .. } => self.member(id).leading = None,
            Note::SnapshotTaken { .. } => self.meter.count_snapshot(),
            Note::Applied { index, state_hash, .. } => self.digest = mix(self.digest ^ index.0 ^ *state_hash),
            _ => {}
        }
    }

    fn submit_disk_op(&mut self, id: NodeId, op: OpId, action: DiskAction) {
        let (now, choose) = (self.now(), self.choose);
        let member = self.member(id);
        // The latency varies from 0.5 to 1.5 times the average, so that clients do not settle into a fixed cycle.
        let latency_range = (Span(member.disk_latency.0 / 2), Span(member.disk_latency.0 / 2 * 3));
        let latency = choose.span(latency_range, Stream::DiskLatency, &[u64::from(id.0), op.0]);
        if member.disk.submit(op, 1, action, latency) {
            self.queue.put(now + latency, Class::Ready, Scheduled::DiskDone { node: id, op });
        }
    }

    fn disk_done(&mut self, id: NodeId, op: OpId) {
        let now = self.now();
        if self.member(id).node.is_none() {
            return;
        }
        self.meter.count_disk_operation();
        let (_, next) = self.member(id).disk.complete(op);
        if let Some((op, latency)) = next {
            self.queue.put(now + latency, Class::Ready, Scheduled::DiskDone { node: id, op });
        }
        self.feed(id, Input::Disk { op, result: DiskResult::Done });
    }

    /// Handles a member's timer: wakes the node, or schedules the timer again if the node's deadline has moved.
    fn on_timer(&mut self, id: NodeId) {
        let now = self.now();
        let member = self.member(id);
        member.timer = None;
        let Some((deadline, timer)) = member.node.as_ref().and_then(Node::deadline) else { return };
        if timer == Timer::Turn || member.clock.when(now, deadline) > now {
            self.schedule_timer(id);
        } else {
            self.feed(id, Input::Wake);
        }
    }

    /// Makes sure that a member's timer fires no later than the node's deadline. An earlier timer is kept.
    fn schedule_timer(&mut self, id: NodeId) {
        let now = self.queue.now();
        let member = &mut self.members[usize::from(id.0)];
        let Some((deadline, timer)) = member.node.as_ref().and_then(Node::deadline) else { return };
        if timer == Timer::Turn {
            if !mem::replace(&mut member.is_turn_scheduled, true) {
                self.queue.put(now, Class::Turn, Scheduled::Turn { node: id });
            }
            return;
        }
        let at = member.clock.when(now, deadline);
        match member.timer {
            Some((_, scheduled)) if scheduled <= at => return,
            Some((handle, _)) => drop(self.queue.cancel(handle)),
            None => {}
        }
        member.timer = Some((self.queue.put(at, Class::Ready, Scheduled::Timer { node: id }), at));
    }

    // ---- Faults.

    fn begin_measurement(&mut self) {
        let now = self.now();
        self.meter.begin(now);
        let leading = self.members.iter().zip(0..).filter_map(|(member, id)| Some((member.leading?, NodeId(id))));
        // If no member leads, member 0 is treated as the leader. The choice does not matter, because the figures will
        // show that there was no leader.
        let leader = leading.max().map_or(NodeId(0), |(_, leader)| leader);
        self.leader = leader;
        let nodes = self.setup.nodes;
        // The member `offset` places after the leader, in the order of ids.
        let nth = |offset: u8| NodeId((leader.0 + offset) % nodes);
        let fault = self.setup.fault;
        for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))) {
            if from != to && fault.cuts(from, to, nodes) {
                self.wires.cut(usize::from(nth(from).0), usize::from(nth(to).0));
            }
        }
        match fault {
            Fault::LeaderKilled => self.kill(leader, true),
            Fault::LeaderSilent => self.kill(leader, false),
            Fault::FollowerDead => self.kill(nth(1), false),
            Fault::FollowerSlow => {
                self.wires.slow_down(usize::from(nth(1).0), SLOWDOWN_FACTOR);
                let member = self.member(nth(1));
                member.disk_latency = member.disk_latency.times(SLOWDOWN_FACTOR);
            }
            _ => {}
        }
    }

    /// Stops a node permanently. If its machine still has power, all peers and clients are notified.
    fn kill(&mut self, id: NodeId, is_powered: bool) {
        let now = self.now();
        let member = self.member(id);
        (member.node, member.leading, member.is_powered) = (None, None, is_powered);
        if !is_powered {
            return;
        }
        for peer in (0..self.setup.nodes).map(NodeId).filter(|peer| *peer != id) {
            let at = now + self.wires.latency(usize::from(id.0), usize::from(peer.0));
            self.queue.put(at, Class::Ready, Scheduled::Link { node: peer, peer: id, up: false });
        }
        for position in 0..self.connections.len() {
            let ClientConnection { client, node, .. } = self.connections[position];
            if node == id {
                self.send(id.0, self.setup.nodes + client, 0, Content::Broken(ConnectionId(position as u64)));
            }
        }
    }
}

impl Machine {
    /// Creates a machine with a formatted disk. Its node is not started yet.
    fn new(setup: &Setup, choose: Chooser, id: NodeId) -> Self {
        let configuration = setup.configuration().expect("the caller has validated the setup");
        let word = |half| choose.u64(Stream::DiskNonce, &[u64::from(id.0), half]);
        let nonce = DiskNonce(u128::from(word(0)) << 64 | u128::from(word(1)));
        let mut disk = SimDisk::default();
        for action in journal::format(id, nonce, &configuration) {
            disk.apply_now(action);
        }
        Self {
            node: None,
            disk,
            clock: Clock::new(Time::ZERO, Time::ZERO, 0),
            leading: None,
            is_turn_scheduled: false,
            timer: None,
            disk_latency: setup.conditions.sync,
            is_powered: false,
        }
    }
}
