//! Clusters that run in one thread. Their disks and their network take no time, so that only the core is measured.

use bytes::Bytes;
use iosdb_core::{
    Command, Configuration, ConfigurationHistory, ConfigurationSpec, ConnectionId, DataDirectoryId, DiskResult,
    EpochConfiguration, Inbox, Index, Input, Nanos, NodeConfig, NodeId, NodeStep, Options, Output, RamCluster, RamDisk,
    Replica, Request, Sequence, SessionId, StepContext, StepObserver, Time, Waiter,
    journal::{self, Journal},
    message::{Body, ClientRequest, PeerMessage, ReportedRole, RequestKey},
};
use iosdb_store::Store;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};

const NODES: u8 = 3;
const LEADER: NodeId = NodeId(0);
const IN_FLIGHT_MAX: u64 = 64;
const CONNECTION: ConnectionId = ConnectionId(1);

fn config(node: u8, batch_size: usize) -> NodeConfig {
    let members = (0..NODES).map(NodeId).collect();
    let spec =
        ConfigurationSpec { members, window: IN_FLIGHT_MAX, session_ttl: Nanos::secs(3600), ..Default::default() };
    let options = Options { max_batch: batch_size, ..Options::default() };
    NodeConfig { node: NodeId(node), configuration: Configuration::new(spec).expect("the spec is valid"), options }
}

fn formatted_disk(node: u8, config: &NodeConfig) -> RamDisk {
    let mut disk = RamDisk::default();
    for action in journal::format(NodeId(node), DataDirectoryId(u128::from(node) + 1), &config.configuration) {
        disk.perform(&action);
    }
    disk
}

// ---- The replica alone.

struct BenchReplica {
    replica: Replica,
    inbox: Inbox,
    journal: Journal,
    rng: ChaCha8Rng,
    applied: Index,
    out: Vec<Output>,
}

impl BenchReplica {
    fn run_iteration<R>(&mut self, now: Time, act: impl FnOnce(&mut Replica, &mut StepContext) -> R) -> R {
        let Self { replica, journal, rng, out, .. } = self;
        act(replica, &mut StepContext { now, rng, journal, out })
    }

    /// Completes the journal's writes, and discards their data.
    fn complete_journal_writes(&mut self, now: Time) {
        let mut actions = Vec::new();
        loop {
            self.journal.flush(now, &mut actions);
            actions.extend(self.out.extract_if(.., |output| matches!(output, Output::Disk { .. })));
            if actions.is_empty() {
                return;
            }
            if let Output::Disk { op, .. } = actions.remove(0) {
                self.journal.complete(now, op, DiskResult::Done, &mut actions).expect("no write fails");
            }
        }
    }

    /// Drives the replica as a node would, except that it marks committed batches as applied without executing them.
    fn settle(&mut self, now: Time) {
        self.complete_journal_writes(now);
        self.run_iteration(now, Replica::release);
        while self.applied < self.replica.member.log().commit_index() {
            self.applied = self.applied.next();
            let index = self.applied;
            self.run_iteration(now, |replica, context| drop(replica.take_waiters(context, index)));
        }
        if self.replica.wants_to_open_window() {
            self.run_iteration(now, |replica, context| replica.open_window(context, Time::ZERO));
        }
    }
}

/// Three replicas that agree on batches without executing them.
pub struct ReplicaCluster {
    members: Vec<BenchReplica>,
    /// An empty buffer that is swapped with a member's outputs, so that delivering them allocates nothing.
    spare_outputs: Vec<Output>,
    now: Time,
    leader: usize,
}

impl ReplicaCluster {
    /// A cluster with a leader, and `batch_size` requests in each batch.
    pub fn new(batch_size: usize) -> Self {
        let members = (0..NODES).map(|node| {
            let config = config(node, batch_size);
            let options = config.options.journal.clone();
            let genesis_hash = config.configuration.genesis_hash();
            let disk = &mut formatted_disk(node, &config);
            let (journal, recovered) =
                Journal::open(NodeId(node), genesis_hash, options, disk).expect("a fresh disk opens");
            let mut rng = ChaCha8Rng::seed_from_u64(u64::from(node));
            let genesis = EpochConfiguration::genesis(config.configuration.clone());
            let configurations = (ConfigurationHistory::new(config.configuration.clone()), genesis);
            let inbox = Inbox::new(&recovered);
            let replica = Replica::new(&config, recovered, configurations, journal.ticket(), Time::ZERO, &mut rng);
            BenchReplica { replica, inbox, journal, rng, applied: Index::ZERO, out: Vec::new() }
        });
        let mut cluster = Self { members: members.collect(), spare_outputs: Vec::new(), now: Time::ZERO, leader: 0 };
        cluster.elect();
        cluster
    }

    fn elect(&mut self) {
        for member in &mut self.members {
            member.run_iteration(Time::ZERO, Replica::start);
            for peer in 0..NODES {
                if NodeId(peer) != member.replica.member.id() {
                    member.run_iteration(Time::ZERO, |replica, context| {
                        replica.on_link_change(context, NodeId(peer), true, true)
                    });
                }
            }
        }
        while !self.members.iter().any(|member| member.replica.member.role() == ReportedRole::Leader) {
            self.deliver_all();
            self.now = self
                .members
                .iter()
                .map(|member| member.replica.deadline(self.now, &Default::default()))
                .min()
                .expect("has members");
            for member in &mut self.members {
                member.run_iteration(self.now, Replica::wake);
            }
        }
        self.deliver_all();
        let is_leader = |member: &BenchReplica| member.replica.member.role() == ReportedRole::Leader;
        self.leader = self.members.iter().position(is_leader).expect("a leader was elected");
    }

    /// Delivers messages until none is left.
    fn deliver_all(&mut self) {
        let mut delivered = true;
        while std::mem::take(&mut delivered) {
            for from in 0..self.members.len() {
                self.members[from].settle(self.now);
                let mut out = std::mem::replace(&mut self.members[from].out, std::mem::take(&mut self.spare_outputs));
                for output in out.drain(..) {
                    let Output::Send { to, message } = output else { continue };
                    delivered = true;
                    let last_recipient = to.iter().last().expect("a message has a recipient");
                    to.without(last_recipient).iter().for_each(|node| self.deliver(from, node, message.clone()));
                    self.deliver(from, last_recipient, message);
                }
                self.spare_outputs = out;
            }
        }
    }

    fn deliver(&mut self, from: usize, to: NodeId, message: PeerMessage) {
        let from = NodeId(from as u8);
        let member = &mut self.members[usize::from(to.0)];
        let received = member.inbox.receive(from, message);
        member.run_iteration(self.now, |replica, context| replica.receive(context, received));
    }

    /// Commits `commits` batches of `batch_size` requests each.
    pub fn run(&mut self, commits: u64, batch_size: usize) {
        let payload = Bytes::from_static(&[7; 16]);
        let session = SessionId { index: Index(1), position: 0 };
        let target = self.members[self.leader].applied.plus(commits);
        let mut sequence = 0;
        while self.members[self.leader].applied < target {
            for _ in 0..IN_FLIGHT_MAX {
                let now = self.now;
                let member = &mut self.members[self.leader];
                for _ in 0..batch_size {
                    sequence += 1;
                    let key = RequestKey::Write(session, Sequence(sequence));
                    let sequence = Sequence(sequence);
                    let acked = Sequence(0);
                    let command = Command::Request { session, sequence, acked, payload: payload.clone() };
                    let waiter = Waiter::Client { connection: CONNECTION, request: key, at: now };
                    let request = Request {
                        waiter,
                        caller: Default::default(),
                        command,
                        deadline: Time::NEVER,
                        is_urgent: false,
                    };
                    member.run_iteration(now, |replica, context| replica.submit(context, request));
                }
                member.run_iteration(now, |replica, context| {
                    replica.end_iteration(context, &Default::default(), &|_, _| false, &|_, _| Nanos::ZERO, &())
                });
            }
            self.deliver_all();
        }
    }
}

// ---- The whole node.

/// Three complete nodes.
pub struct NodeCluster {
    cluster: RamCluster<Store, ReplyCounter>,
    session: SessionId,
}

/// Counts the replies to the client.
struct ReplyCounter(u64);

impl StepObserver for ReplyCounter {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            match output {
                Output::Reply { .. } => self.0 += 1,
                Output::Fence(fault) => panic!("{fault}"),
                _ => {}
            }
        }
    }
}

impl NodeCluster {
    /// A cluster with a leader, and `batch_size` requests in each batch.
    pub fn new(batch_size: usize) -> Self {
        let NodeConfig { configuration, options, .. } = config(0, batch_size);
        let mut cluster = RamCluster::formatted(configuration, options, Store::default(), ReplyCounter(0));
        cluster.start_all();
        assert!(cluster.elect(LEADER));
        let session = cluster.register(LEADER);
        // `run` decides when a loop iteration finishes, so that requests share a batch, and batches share a sync.
        cluster.defers_end_of_iteration = true;
        Self { cluster, session }
    }

    /// Commits `commits` batches of `batch_size` requests each.
    pub fn run(&mut self, commits: u64, batch_size: usize) {
        let Self { cluster, session } = self;
        let session = *session;
        let value = [7; 64];
        let replies_before = cluster.observer.0;
        let target = replies_before + commits * batch_size as u64;
        let mut sequence = 0;
        // A session has at most 64 requests in flight.
        let batches_in_flight = IN_FLIGHT_MAX / batch_size as u64;
        while cluster.observer.0 < target {
            let acked = Sequence(sequence);
            for _ in 0..batches_in_flight {
                for _ in 0..batch_size {
                    sequence += 1;
                    let key = (sequence % 10_000).to_le_bytes();
                    let put = iosdb_store::Operation::put(&key, &value);
                    let payload = iosdb_store::encode(&[put]).expect("within the limits");
                    let request = ClientRequest::new(
                        0,
                        Body::Write { session, sequence: Sequence(sequence), acked, timeout: Nanos::FOREVER, payload },
                    );
                    cluster.feed(LEADER, Input::Client { connection: CONNECTION, request });
                }
                cluster.feed(LEADER, Input::Wake);
            }
            while cluster.observer.0 < replies_before + sequence {
                cluster.settle();
                (0..NODES).for_each(|node| cluster.finish_iteration(NodeId(node)));
            }
        }
    }
}
