//! A cluster in memory, for examples, tests and benchmarks: nodes, their disks, a network and a virtual clock.
//!
//! It is a driver like any other, and uses only the public interface of [`Node`]. Nothing happens unless a method is
//! called, and nothing is random. [`RamCluster::request`] and [`RamCluster::run_for`] deliver messages instantly; the
//! other methods and the public fields let a test control individual messages, disk operations and timers. The
//! simulator has its own driver, with latencies and faults.
//!
//! The methods panic if a node id does not exist, or if the nodes never become idle.

use crate::{
    Node, NodeConfig, OpenError,
    configuration::{Configuration, ConfigurationSpec},
    ids::{ConnectionId, DataDirectoryId, NodeId, NodeSet, OpId, Sequence, SessionId},
    interface::{DiskAction, Input, Output, Timer},
    journal,
    message::{Body, ClientRequest, ClientResponse, PeerMessage, ReportedRole},
    options::Options,
    ram::disk::{InstantDisk, RamDisk},
    service::Service,
    time::{Nanos, Time},
};
use alloc::{
    collections::{BTreeSet, VecDeque},
    vec::Vec,
};
use bytes::Bytes;

/// If the clock does not advance within this many steps, the cluster is assumed to be in an endless loop.
const STEPS_MAX: usize = 20_000;

/// Nodes with the service `S` on disks of type `D`. The observer `O` sees their outputs.
#[derive(Clone, Debug)]
pub struct RamCluster<S, O = (), D = RamDisk> {
    /// The configuration and the options with which nodes start.
    pub configuration: Configuration,
    pub options: Options,
    pub now: Time,
    /// Indexed by node id.
    pub members: Vec<RamMember<S, D>>,
    /// Messages in transit, in the order of sending.
    pub network: VecDeque<Envelope>,
    /// The links that drop all messages, as directed pairs (from, to).
    pub cuts: BTreeSet<(NodeId, NodeId)>,
    /// Whether a `Hello`, the first message on a link, waits in `network` like other messages. If not, it is delivered
    /// immediately, as `Progress` always is.
    pub queues_hellos: bool,
    /// Whether pings are dropped, which keeps timeouts fixed. For a script that wakes each member by hand, because the
    /// delays would otherwise look like a slow CPU.
    pub drops_pings: bool,
    /// Whether [`RamCluster::step`] leaves the loop iteration open, so that further inputs can join it. One iteration
    /// of a driver's loop feeds the inputs that are ready, and ends with `Input::Wake`.
    pub defers_end_of_iteration: bool,
    /// The latest response of any node to a client.
    pub last_response: Option<ClientResponse>,
    pub observer: O,
    service: S,
    outputs: Vec<Output>,
}

/// A node and its disk.
#[derive(Clone, Debug)]
pub struct RamMember<S, D> {
    /// `None` while the node is down.
    pub node: Option<Node<S>>,
    pub disk: D,
    /// Disk operations that have not been performed yet.
    pub pending: VecDeque<(OpId, DiskAction)>,
    /// Whether pending operations wait for [`RamCluster::perform_disk_operation`].
    pub is_disk_paused: bool,
    /// How many times the node was started.
    pub starts: u64,
}

impl<S, D: Default> Default for RamMember<S, D> {
    fn default() -> Self {
        Self { node: None, disk: D::default(), pending: VecDeque::new(), is_disk_paused: false, starts: 0 }
    }
}

/// A message in transit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    pub from: NodeId,
    pub to: NodeId,
    pub message: PeerMessage,
}

/// Sees each step of each node, before the cluster acts on the step's outputs.
pub trait StepObserver {
    fn observe(&mut self, step: &NodeStep<'_>);
}

impl StepObserver for () {
    fn observe(&mut self, _step: &NodeStep<'_>) {}
}

/// One step of a node.
pub struct NodeStep<'a> {
    pub node: NodeId,
    pub outputs: &'a [Output],
    pub is_disk_paused: bool,
    /// Whether a message to the given peer would arrive.
    pub reaches: &'a dyn Fn(NodeId) -> bool,
}

impl<S: Service> RamCluster<S> {
    /// A bootstrapped cluster of `size` nodes with default settings. Node 0 leads.
    pub fn new(size: u8, service: S) -> Self {
        let spec = ConfigurationSpec { members: (0..size).map(NodeId).collect(), ..Default::default() };
        let configuration = Configuration::new(spec).expect("a valid number of members");
        let mut cluster = Self::formatted(configuration, Options::default(), service, ());
        cluster.start_all();
        assert!(cluster.elect(NodeId(0)), "a new cluster elects a leader");
        cluster
    }
}

impl<S: Service, O: StepObserver, D: InstantDisk> RamCluster<S, O, D> {
    /// A cluster whose disks are formatted and whose nodes are down. The nodes start with blank copies of `service`.
    pub fn formatted(configuration: Configuration, options: Options, service: S, observer: O) -> Self {
        let mut cluster = Self {
            configuration,
            options,
            now: Time::ZERO,
            members: Vec::new(),
            network: VecDeque::new(),
            cuts: BTreeSet::new(),
            queues_hellos: false,
            drops_pings: false,
            defers_end_of_iteration: false,
            last_response: None,
            observer,
            service,
            outputs: Vec::new(),
        };
        for id in cluster.configuration.members().to_vec() {
            cluster
                .replace_disk(id, journal::format(id, DataDirectoryId(u128::from(id.0) + 1), &cluster.configuration));
        }
        cluster
    }

    pub fn ids(&self) -> NodeSet {
        (0..self.members.len() as u8).map(NodeId).collect()
    }

    pub fn member(&mut self, id: NodeId) -> &mut RamMember<S, D> {
        &mut self.members[usize::from(id.0)]
    }

    /// The node, if it is up.
    pub fn node(&self, id: NodeId) -> Option<&Node<S>> {
        self.members.get(usize::from(id.0))?.node.as_ref()
    }

    /// The nodes that are up.
    pub fn nodes(&self) -> impl Iterator<Item = &Node<S>> {
        self.members.iter().filter_map(|member| member.node.as_ref())
    }

    // ---- Clients.

    /// Executes a write in a new session, and returns the service's reply. Panics if the write is rejected or gets no
    /// response.
    pub fn write(&mut self, id: NodeId, payload: Bytes) -> Bytes {
        let session = self.register(id);
        let sequence = Sequence(1);
        let acked = Sequence(0);
        let write = Body::Write { session, sequence, acked, timeout: Nanos::FOREVER, payload };
        match self.request(id, ClientRequest::new(0, write)) {
            Some(ClientResponse::Written { payload, .. }) => payload,
            other => panic!("{id} responds to a write with {other:?}"),
        }
    }

    /// Opens a session. Panics if the request is rejected or gets no response.
    pub fn register(&mut self, id: NodeId) -> SessionId {
        match self.request(id, ClientRequest::new(1, Body::Register)) {
            Some(ClientResponse::Registered { session, .. }) => session,
            other => panic!("{id} responds to a registration with {other:?}"),
        }
    }

    /// Sends a request, and runs the cluster until a response arrives or ten election timeouts have passed.
    pub fn request(&mut self, id: NodeId, request: ClientRequest) -> Option<ClientResponse> {
        let until = self.now + self.options.election_timeout.times(10);
        self.last_response = None;
        self.step(id, Input::Client { connection: ConnectionId(1), request });
        self.run_while(until, self.ids(), |cluster| {
            cluster.settle();
            cluster.last_response.is_none()
        });
        self.last_response.take()
    }

    // ---- Processes.

    /// Replaces the disk of a stopped node with an empty one, and performs `actions` on the new disk. The id may be new
    /// to the cluster.
    pub fn replace_disk(&mut self, id: NodeId, actions: impl IntoIterator<Item = DiskAction>) {
        self.members.resize_with(self.members.len().max(usize::from(id.0) + 1), RamMember::default);
        let member = self.member(id);
        *member = RamMember { starts: member.starts, ..RamMember::default() };
        actions.into_iter().for_each(|action| drop(member.disk.perform(&action)));
    }

    /// Starts all nodes. Panics if one fails to open.
    pub fn start_all(&mut self) {
        self.ids().iter().for_each(|id| self.start(id).expect("the node opens"));
    }

    /// Starts a node from the content of its disk, and brings its links up.
    pub fn start(&mut self, id: NodeId) -> Result<(), OpenError> {
        let config = NodeConfig { node: id, configuration: self.configuration.clone(), options: self.options.clone() };
        let service = self.service.blank();
        let now = self.now;
        let member = self.member(id);
        member.starts += 1;
        member.pending.clear();
        member.node = Some(Node::open(config, service, u64::from(id.0) << 8 | member.starts, now, &mut member.disk)?);
        self.finish_iteration(id);
        for peer in self.ids().without(id).iter() {
            if self.node(peer).is_some() {
                self.step(id, Input::Link { peer, up: true });
                self.step(peer, Input::Link { peer: id, up: true });
            }
        }
        Ok(())
    }

    /// Stops a node, and tells its peers that their links to it are down. Messages in transit stay in transit.
    pub fn stop(&mut self, id: NodeId) {
        self.member(id).node = None;
        self.ids().iter().for_each(|peer| self.step(peer, Input::Link { peer: id, up: false }));
    }

    // ---- Network and time.

    /// Lets the election timeout of every node expire, and then fires only the timers of `id`. Returns whether node
    /// `id` becomes the leader.
    pub fn elect(&mut self, id: NodeId) -> bool {
        self.settle();
        self.now = self.now + self.options.election_timeout.times(2);
        (0..100).any(|_| {
            self.settle();
            let is_leader = self.node(id).is_some_and(|node| node.status().role == ReportedRole::Leader);
            if !is_leader {
                self.wake(id);
            }
            is_leader
        })
    }

    /// Lets time pass. Timers fire, and messages arrive instantly.
    pub fn run_for(&mut self, duration: Nanos) {
        self.run_while(self.now + duration, self.ids(), |cluster| {
            cluster.settle();
            true
        });
    }

    /// Lets time pass, and fires the timers of `ids`. Messages stay in transit.
    pub fn fire_timers(&mut self, until: Time, ids: NodeSet) {
        self.run_while(until, ids, |_| true);
    }

    /// Fires the timers of `ids` in time order, up to `until`. Before each timer, this method calls `should_continue`,
    /// which may act on the cluster or end the run.
    fn run_while(&mut self, until: Time, ids: NodeSet, mut should_continue: impl FnMut(&mut Self) -> bool) {
        let mut steps = 0;
        while should_continue(self) {
            let deadline = |id| Some((self.node(id)?.deadline()?.0, id));
            let Some((time, id)) = ids.iter().filter_map(deadline).min().filter(|(time, _)| *time <= until) else {
                self.now = self.now.max(until);
                return;
            };
            steps = if time > self.now { 0 } else { steps + 1 };
            assert!(steps < STEPS_MAX, "a timer of {id} keeps firing at {}", self.now);
            self.wake(id);
        }
    }

    /// Advances the time to a node's next deadline, and wakes the node. Returns false if the node has no deadline.
    pub fn wake(&mut self, id: NodeId) -> bool {
        let Some((time, _)) = self.node(id).and_then(Node::deadline) else { return false };
        self.now = self.now.max(time);
        self.step(id, Input::Wake);
        true
    }

    /// Delivers messages in the order of sending, until none is in transit.
    pub fn settle(&mut self) {
        for _ in 0..STEPS_MAX {
            let Some(envelope) = self.network.pop_front() else { return };
            self.deliver(envelope);
        }
        panic!("the nodes never stop sending");
    }

    pub fn deliver(&mut self, Envelope { from, to, message }: Envelope) {
        self.step(to, Input::Peer { from, message });
    }

    // ---- Single steps. They have no effect on a node that is down.

    /// Feeds one input, and ends the loop iteration unless `defers_end_of_iteration` is set.
    pub fn step(&mut self, id: NodeId, input: Input) {
        self.feed(id, input);
        if !self.defers_end_of_iteration {
            self.finish_iteration(id);
        }
    }

    /// Ends the current loop iteration, then runs further iterations and their disk operations until the node has to
    /// wait.
    pub fn finish_iteration(&mut self, id: NodeId) {
        for _ in 0..STEPS_MAX {
            let Some(node) = self.node(id) else { return };
            let input = match node.deadline() {
                Some((_, Timer::EndOfIteration)) => Some(Input::Wake),
                _ if self.member(id).is_disk_paused => None,
                _ => self.perform_disk_operation(id),
            };
            let Some(input) = input else { return };
            self.feed(id, input);
        }
        panic!("{id} never becomes idle");
    }

    /// Performs the oldest pending disk operation, and returns the input that reports its result.
    pub fn perform_disk_operation(&mut self, id: NodeId) -> Option<Input> {
        let member = self.member(id);
        member.pending.pop_front().map(|(op, action)| Input::Disk { op, result: member.disk.perform(&action) })
    }

    /// Feeds one input, and performs or queues the outputs.
    pub fn feed(&mut self, id: NodeId, input: Input) {
        let position = usize::from(id.0);
        let Some(node) = self.members.get_mut(position).and_then(|member| member.node.as_mut()) else { return };
        node.step(self.now, input, &mut self.outputs);
        let Self { members, cuts, outputs, observer, network, .. } = self;
        let reaches = |members: &[RamMember<S, D>], to: NodeId| {
            members.get(usize::from(to.0)).is_some_and(|peer| peer.node.is_some()) && !cuts.contains(&(id, to))
        };
        let is_disk_paused = members[position].is_disk_paused;
        observer.observe(&NodeStep { node: id, outputs, is_disk_paused, reaches: &|to| reaches(members, to) });
        let mut instant_messages = VecDeque::new();
        let mut has_stopped = false;
        for output in outputs.drain(..) {
            match output {
                Output::Send { message: PeerMessage::Ping(_), .. } if self.drops_pings => {}
                Output::Send { to, message } => {
                    let is_instant = !self.queues_hellos && matches!(message, PeerMessage::Hello(_))
                        || matches!(
                            message,
                            PeerMessage::Progress(_) | PeerMessage::Ping(_) | PeerMessage::Pong { .. }
                        );
                    let queue = if is_instant { &mut instant_messages } else { &mut *network };
                    let receivers: NodeSet = to.iter().filter(|peer| reaches(members, *peer)).collect();
                    // The last receiver gets the message itself, which saves a copy.
                    let copies = core::iter::repeat_n(message, receivers.len());
                    queue.extend(receivers.iter().zip(copies).map(|(to, message)| Envelope { from: id, to, message }));
                }
                Output::Reply { response, .. } => self.last_response = Some(response),
                Output::Disk { op, action } => members[position].pending.push_back((op, action)),
                Output::Fence(_) | Output::Stopped => has_stopped = true,
                Output::Close { .. } | Output::Event(_) | Output::Newcomer { .. } => {}
            }
        }
        if has_stopped {
            self.stop(id);
        }
        instant_messages.into_iter().for_each(|envelope| self.deliver(envelope));
    }
}
