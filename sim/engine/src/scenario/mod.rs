//! A scenario: a value with everything that a simulated run depends on.
//!
//! Each step in `seed -> Scenario -> World -> Outcome` is a pure function. A [`Scenario`] prints to text and parses
//! back to the same value, so a failing seed can be saved as a file that people read, replay, reduce and edit. Two runs
//! of equal scenarios on the same code are equal, event by event.
//!
//! ```text
//! ios-scenario 1
//! # A chosen write must survive if the leader crashes before it announces that the write is chosen.
//! expect ok
//! cluster nodes=3 quorum=majority window=8 clients=2
//! seed 0x51c3
//! network delay=1ms..5ms drop=1000
//! at 300ms c0 put k1 a
//! after c0.1 c1 cas k1 a b
//! before any sends Chosen nth=2 crash it power for=80ms
//! run 2s
//! ```
//!
//! A plan is a list of [`Line`]s, each with a condition and an action. A condition is a point in time, a protocol
//! event, or the end of a client's operation. When the code changes, a condition on a protocol event is much more
//! likely to keep its effect than a fixed time is. Small decisions (delays, losses, the effect of a crash on a disk)
//! are derived from the seed and from a key that identifies the decision, such as the fields of one message; see
//! [`crate::choice`]. An [`Override`] sets one such decision by hand.
//!
//! The format deliberately has only directives that the simulator implements.

pub(crate) mod argument;
pub mod assertion;
mod call;
pub mod check;
mod command;
mod connection_limits;
mod defaults;
mod directives;
mod implied;
pub mod event;
pub mod faults;
pub mod fields;
mod gateway;
mod hints;
pub(crate) mod line;
mod measure;
pub mod operation;
pub mod order;
pub mod parse;
pub mod plan;
mod print;
mod quantity;
mod random_faults;
mod settings;
mod sites;
mod size_limits;
mod template;
pub mod tokens;

pub use argument::{ClientId, FaultDuration, Flap, Target};
pub use call::Call;
pub use command::{Command, CommandKind};
pub use connection_limits::ConnectionLimits;
pub use event::{EventKind, MessageKind};
pub use faults::Action;
pub use fields::Percent;
pub use gateway::{GATEWAY_REQUEST_TIMEOUT, GatewayLimits, Retention};
pub use measure::Measure;
pub use operation::{EtcdWorkload, Focus, ImportWorkload, LockRequestKind, Operation, StoreCommand, Workload};
pub use order::{Order, RankedBy};
pub use parse::ParseError;
pub use plan::{Condition, Delivery, Endpoint, Line, NodeSelector, Override, SyncEffect, Trigger};
pub use settings::Setting;
pub use sites::Sites;
pub use size_limits::SizeLimits;
pub use template::Template;

use crate::oracle::Oracle;
use iosdb_core::{Lease, MEMBERS_MAX, Nanos, NodeId, Options, QuorumSpec, client::ClientOptions};
use iosdb_store::WorkLimits;

/// The key prefix of the queues of the locks that `lockers` take.
pub const LOCK_QUEUE_PREFIX: &[u8] = b"lock/";

/// The version of the text format, stated in its first line.
pub const FORMAT_VERSION: u32 = 1;

/// The maximum number of nodes in a simulated cluster: the protocol's own limit.
pub const NODES_MAX: u8 = MEMBERS_MAX as u8;
/// The maximum number of clients in a scenario.
pub const CLIENTS_MAX: u8 = 16;

/// The maximum number of messages in flight on one link.
pub const QUEUE_MAX: u32 = 4096;

/// The complete description of a run: the cluster, its clients, and the faults.
///
/// A scenario is usually parsed from text with [`str::parse`], and its `Display` output parses back to an equal value.
/// `docs/reference/scenarios.md` describes the syntax.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scenario {
    /// The expected result.
    pub expect: Expect,
    /// The directive `reaches`: names of coverage goals and counters, each with the count that a passing run must
    /// reach.
    pub reaches: Vec<(String, u64)>,
    /// The directive `generated`: the plan was generated from a seed, so some of its lines may have no effect. The
    /// directive `every` implies it.
    pub is_generated: bool,
    /// Whether the scenario runs in the fleet simulator, where machines have command lines and may form several
    /// clusters. The directive `lifecycle` sets it.
    pub is_fleet: bool,
    /// Members, clients and their settings.
    pub cluster: Cluster,
    /// The seed from which every random decision is derived.
    pub seed: u64,
    /// Links between members.
    pub network: Links,
    /// Links between clients and members, in both directions.
    pub client_network: Links,
    /// The zones of members and clients, and the latencies that depend on the zone.
    pub sites: Sites,
    /// The relative order of messages on different links between members.
    pub order: Order,
    /// The properties of every node's disk.
    pub disk: Disk,
    /// The speed of every node's processor.
    pub processor: Processor,
    /// The rate error of each clock in parts per million, sorted by node; clocks that are not listed are exact. A clock
    /// advances by `elapsed + elapsed * ppm / 1_000_000`.
    pub clocks: Vec<(NodeId, i32)>,
    /// Client operations in addition to those of the plan.
    pub workload: Workload,
    /// Conditions and actions, in the order written. Lines that become due at the same time act in this order.
    pub plan: Vec<Line>,
    /// Decisions that are set by hand instead of at random. The first override that matches a decision applies.
    pub overrides: Vec<Override>,
    /// The length of the safety phase, the part of the run in which faults are injected. Lines of the plan do not act
    /// after it. A [script](Scenario::is_script) prolongs the phase until it has finished.
    pub run: Nanos,
    /// How the safety phase is measured.
    pub measure: Measure,
    /// The requirements for the time after the safety phase.
    pub liveness: Liveness,
    /// Whether the liveness phase, if there is one, ends with two failovers and a long period without faults.
    pub has_calm_phase: bool,
    /// Whether the run is checked against the proved model of the protocol.
    pub refinement: Refinement,
}

/// Whether [`Oracle::Refinement`] checks a run against the proved model of the protocol. The setting changes none of
/// the run's events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refinement {
    /// The run is not checked against the model.
    Off,
    /// The run is checked against the model, in addition to all other oracles.
    On,
    /// Like `On`, but no other oracle reports a violation. A failed assertion ends the run, but is not reported as a
    /// violation.
    Only,
}

impl Refinement {
    /// The value as it is written after the directive `refinement`.
    pub fn name(self) -> &'static str {
        match self {
            Refinement::Off => "off",
            Refinement::On => "on",
            Refinement::Only => "only",
        }
    }
}

/// The expected result of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expect {
    /// No property is violated.
    Ok,
    /// A violation of this oracle.
    Violation(Oracle),
}

/// The configured role of each member that is not a plain voter.
pub type Roles = std::collections::BTreeMap<NodeId, iosdb_core::ConfiguredRole>;

/// The settings of the cluster. Members are `n0..`, clients are `c0..`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cluster {
    /// The directive `unsafe`: settings and faults may exceed what the protocol survives.
    pub is_unsafe: bool,
    /// The number of machines, 1 to [`NODES_MAX`].
    pub nodes: u8,
    /// The role with which each machine becomes a member. The others are voters.
    pub roles: Roles,
    /// The number of spare machines. They have the highest ids, do not bootstrap the cluster, and have no disk until
    /// they join.
    pub spares: u8,
    /// The quorum system of the initial configuration.
    pub quorum: QuorumSpec,
    /// The number of indexes that may be proposed beyond the chosen prefix.
    pub window: u64,
    /// `Some` if leaders may serve reads under a lease. The value includes the assumed clock error.
    pub lease: Option<Lease>,
    /// The idle time, in log time, after which a session expires.
    pub session_ttl: Nanos,
    /// The number of bytes of past changes that the store keeps.
    pub history_bytes: u64,
    /// The quota of the store at every member.
    pub quota_bytes: u64,
    /// Whether the cluster is restored from a backup.
    pub restored: bool,
    /// Whether that restore leaves out the leases and their keys, as `ios restore --drop-leases` does.
    pub drops_leases: bool,
    /// Whether the run includes a rolling upgrade: at each start, a member runs either the next release, which
    /// supports [`iosdb_core::SYNTHETIC_FEATURE_LEVEL`], or the oldest one that its data directory allows.
    pub upgrades: bool,
    /// Whether members know the time of day. Changes then have times and authors.
    pub wall_clocks: bool,
    /// Whether the members' times of day differ from each other, and jump at random.
    pub has_clock_jumps: bool,
    /// Whether members announce their capacity for state. Each start of a member picks a new random capacity.
    pub capacities: bool,
    /// Whether members have a larger capacity from feature level 2 on. A new cluster then starts at that level.
    pub upgraded_capacities: bool,
    /// Whether members differ in their local settings (`world/local_options.rs`).
    pub is_varied: bool,
    /// The local settings of every member, unless they are varied.
    pub options: Options,
    /// The store's limits on the sizes of keys, values and requests.
    pub size_limits: SizeLimits,
    /// The limits on the work of the store, such as the size of a reply.
    pub store_limits: WorkLimits,
    /// The limits of every member's gateway.
    pub gateway_limits: GatewayLimits,
    /// The limits of every member's client connections.
    pub connection_limits: ConnectionLimits,
    /// When gateways compact the history.
    pub retention: Retention,
    /// The number of clients, 0 to [`CLIENTS_MAX`].
    pub clients: u8,
    /// The maximum number of members that each client initially knows; it learns the rest from those members. If a
    /// client knows only some members, those are chosen from the stable members (see [`Liveness::StableMembers`]),
    /// because any other member can stay down permanently.
    pub known_members: u8,
    /// Which addresses work for native clients.
    pub reach: Reach,
    /// Whether clients take the shortcuts of a real client: [`ClientOptions::race_after`] and
    /// [`ClientOptions::takes_offers`].
    pub quick_start: bool,
    /// The timeout of one attempt of a client. After it, the client retries with another member.
    pub client_retry: Nanos,
    /// [`ClientOptions::backoff_min`] of every client.
    pub client_backoff: Nanos,
    pub client_backoff_max: Nanos,
    /// The share of a session's TTL after which its client sends a keep-alive.
    pub client_keep_alive: Percent,
    /// The deadline of an operation. After it, the client ends the operation with the outcome "not done" or "unknown".
    pub client_deadline: Nanos,
    /// [`ClientOptions::in_flight_max`] of every client.
    pub client_in_flight: usize,
    /// [`ClientOptions::operations_max`] of every client.
    pub client_operations: usize,
    /// [`ClientOptions::watch_credit`] of every client.
    pub watch_credit: u32,
}

/// Which addresses work for native clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Clients can connect to every member.
    All,
    /// Only a forwarded port works, which leads to one member. Nothing ever responds at the members' own addresses.
    One,
    /// Like `One`, but each connection leads to the next machine, whether that is a voter, a learner or down.
    Balancer,
}

impl Cluster {
    /// A `client_retry` that is longer than any run.
    pub(crate) const NO_RETRY: Nanos = Nanos::secs(60);

    /// The options of every native client.
    pub fn client_options(&self) -> ClientOptions {
        // With `NO_RETRY`, a twentieth of the retry timeout would make each unreachable address cost seconds.
        let race_after = match self.client_retry {
            Self::NO_RETRY => ClientOptions::default().race_after,
            retry => Nanos(retry.0.div_ceil(20)),
        };
        ClientOptions {
            credentials: None,
            try_timeout: self.client_retry,
            backoff_min: self.client_backoff,
            backoff_max: self.client_backoff_max,
            keep_alive_percent: self.client_keep_alive.0,
            takes_offers: self.quick_start,
            race_after: if self.quick_start { race_after } else { Nanos::FOREVER },
            in_flight_max: self.client_in_flight,
            operations_max: self.client_operations,
            watch_credit: self.watch_credit,
            ..ClientOptions::default()
        }
    }
}

/// The properties of a class of links (between members, or between clients and members). Probabilities are per million
/// messages.
///
/// Messages of one link arrive in the order sent, except those that `reorder` or `late` selects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Links {
    /// Minimum and maximum delay of a message.
    pub delay: (Nanos, Nanos),
    /// Probability that a message is lost.
    pub drop: u32,
    /// Probability that a message is delivered twice, with independent delays.
    pub duplicate: u32,
    /// Probability that a message is overtaken: it gets an extra delay of up to ten times `delay`, while later messages
    /// on the link continue.
    pub reorder: u32,
    /// Probability that a message is delivered a second time after `late_by`.
    pub late: u32,
    /// Minimum and maximum delay of the second delivery that `late` causes.
    pub late_by: (Nanos, Nanos),
    /// Probability that a message is corrupted in transit, so that the receiver closes the connection.
    pub corruption: u32,
    /// The maximum number of messages in flight on one link, 1 to [`QUEUE_MAX`]. Further messages are lost, as if the
    /// sender's buffer were full. Applies only in the safety phase.
    pub queue: u32,
    /// Bytes per second in each direction of each link; 0 for no limit.
    pub bandwidth: u64,
    /// Whether all links from one sender share the bandwidth, like those of a machine with one network interface.
    pub is_shared: bool,
    /// The number of bytes that may wait to be sent when bandwidth is limited. Further messages are lost.
    pub buffer: u64,
}

impl Default for Links {
    fn default() -> Self {
        Self {
            delay: (Nanos::millis(1), Nanos::millis(5)),
            drop: 0,
            duplicate: 0,
            reorder: 0,
            late: 0,
            late_by: (Nanos::millis(200), Nanos::millis(2000)),
            corruption: 0,
            queue: QUEUE_MAX,
            bandwidth: 0,
            is_shared: false,
            buffer: 64 << 20,
        }
    }
}

/// The properties of every node's disk. Probabilities are per million.
///
/// A process crash keeps everything that was written, synced or not. In a power loss, each unsynced write has an
/// independent fate: it is lost with probability `lost`, otherwise torn with probability `torn` (some of its sectors
/// reach the disk), otherwise kept. So any subset of the writes can survive, in any order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Disk {
    /// False if members never sync, as with `persistence = "none"`.
    pub has_syncs: bool,
    /// Minimum and maximum duration of an operation, including its sync.
    pub latency: (Nanos, Nanos),
    /// Probability that a power loss discards an unsynced write.
    pub lost: u32,
    /// Probability that a power loss tears an unsynced write that is not lost.
    pub torn: u32,
    /// Probability that an operation takes `slow_by` longer.
    pub slow: u32,
    /// Minimum and maximum additional duration of slow operations.
    pub slow_by: (Nanos, Nanos),
    /// Allows more corruption than the protocol promises to survive: any detectable corruption on any member. Liveness
    /// is then not required, but safety still is.
    pub has_unlimited_corruption: bool,
    /// Bytes per second, for all files together; 0 for no limit.
    pub throughput: u64,
}

impl Default for Disk {
    fn default() -> Self {
        Self {
            latency: (Nanos::micros(100), Nanos::micros(500)),
            has_syncs: true,
            lost: 500_000,
            torn: 200_000,
            slow: 0,
            slow_by: (Nanos::millis(20), Nanos::millis(200)),
            has_unlimited_corruption: false,
            throughput: 0,
        }
    }
}

/// The time that a member needs for each message that it receives, from a peer or from a client.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Processor {
    /// The fixed time per message, regardless of its size.
    pub message: Nanos,
    /// The processing rate in bytes per second; 0 if the size of a message adds no time.
    pub throughput: u64,
}

impl Processor {
    /// Whether processing a message takes any simulated time.
    pub fn has_limited_speed(&self) -> bool {
        self.message > Nanos::ZERO || self.throughput > 0
    }
}

/// The requirements for the time after the safety phase.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Liveness {
    /// The run ends with the safety phase, and the cluster does not have to recover.
    Off,
    /// The stable members (the scenario's `core`) heal. They restart if they have crashed, and resume if they are
    /// paused. Their disks, their clocks, and their links to each other and to clients work normally. All other faults
    /// are permanent. The stable members must complete their repair without client traffic. Then all operations that
    /// clients have begun must finish. The time limit applies to each of these two stages.
    StableMembers {
        /// The stable members. They must contain a phase 1 quorum and a phase 2 quorum. Empty means all nodes.
        nodes: Vec<NodeId>,
        /// The time limit for the repair, and separately for the operations.
        within: Nanos,
    },
}

impl Scenario {
    /// The names of the workloads that the scenario uses, and that other crates implement.
    pub(crate) fn required_workloads(&self) -> impl Iterator<Item = &'static str> {
        let etcd = (self.workload.etcd.clients > 0).then_some(EtcdWorkload::NAME);
        etcd.into_iter().chain(self.workload.import.is_enabled().then_some(ImportWorkload::NAME))
    }

    /// Whether the plan has an assertion, a lock or a line without a condition. Every line must then take effect.
    /// No seed generates a script.
    pub fn is_script(&self) -> bool {
        self.plan.iter().any(|line| {
            line.condition == Condition::Next
                || line.action.is_assertion()
                || matches!(line.action, Action::Lock { .. })
        })
    }

    /// Whether the scenario asserts anything, with an `expect` in its plan or with the directive `reaches`.
    pub fn has_assertion(&self) -> bool {
        !self.reaches.is_empty() || self.plan.iter().any(|line| line.action.is_assertion())
    }

    /// Whether the scenario uses something that no seed generates. If it fails, the cause is most likely in its text.
    pub fn is_handwritten(&self) -> bool {
        self.is_script() || self.cluster.is_unsafe || !self.workload.tokens
    }

    /// The name and the time to live of each lock that the plan takes.
    pub(crate) fn planned_locks(&self) -> impl Iterator<Item = (&[u8], Nanos)> {
        self.plan.iter().filter_map(|line| match &line.action {
            Action::Lock { request, .. } => Some((request.name.as_slice(), request.ttl?)),
            _ => None,
        })
    }

    /// The keys that the requests of the plan can write.
    pub(crate) fn planned_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.commands().flat_map(Command::written_keys)
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.plan.iter().filter_map(|line| match &line.action {
            Action::Client { command, .. } => Some(command),
            _ => None,
        })
    }

    /// Whether requests that are not recorded in the history may change the keys of the history.
    pub(crate) fn has_unrecorded_writes(&self) -> bool {
        self.workload.shared_keys || self.commands().any(|command| command.kind == CommandKind::Unrecorded)
    }

    /// Whether no member's clock jumps, or runs fast by more than `ppm_max` parts per million. The holder of a lease
    /// can rely on its time to live only then.
    #[doc(hidden)]
    pub fn has_steady_clocks(&self, ppm_max: i32) -> bool {
        let is_steady = |line: &Line| match &line.action {
            Action::Skew(skew) => skew.ppm.0 <= ppm_max,
            action => !matches!(action, Action::Jump(_)),
        };
        self.clocks.iter().all(|(_, ppm)| *ppm <= ppm_max) && self.plan.iter().all(is_steady)
    }

    /// Whether an alarm or the quota may cause every put to be rejected for the rest of the run.
    #[doc(hidden)]
    pub fn may_reject_puts(&self) -> bool {
        self.workload.alarms || self.cluster.quota_bytes < u64::MAX
    }

    /// Whether a member may lack both the disk space and the memory for the snapshot of a backup.
    #[doc(hidden)]
    pub fn may_lack_room_for_backup(&self) -> bool {
        self.cluster.options.limits.snapshot_memory_bytes < iosdb_core::Limits::DEFAULT.snapshot_memory_bytes
            && self.plan.iter().any(|line| matches!(line.action, Action::FillDisk(_)))
    }
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            expect: Expect::Ok,
            reaches: Vec::new(),
            is_generated: false,
            is_fleet: false,
            cluster: Cluster::default(),
            seed: 0,
            network: Links::default(),
            client_network: Links::default(),
            sites: Sites::default(),
            order: Order::default(),
            disk: Disk::default(),
            processor: Processor::default(),
            clocks: Vec::new(),
            workload: Workload::default(),
            plan: Vec::new(),
            overrides: Vec::new(),
            run: Nanos::secs(2),
            measure: Measure::default(),
            liveness: Liveness::StableMembers { nodes: Vec::new(), within: Nanos::secs(20) },
            has_calm_phase: false,
            refinement: Refinement::Off,
        }
    }
}

#[cfg(test)]
mod tests;
