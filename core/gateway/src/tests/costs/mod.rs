//! Checks the latency of each operation against the table of costs (`docs/reference/benchmarks.md`).
//!
//! The members have default settings and no faults. The latency of an operation must be the sum of the delays in its
//! row, so the tests fail if an operation waits for any timer.

mod cluster;
mod etcd;
mod native;

use crate::messages::etcdserverpb as pb;
use cluster::{Cluster, Delays};
use etcd::Etcd;
use iosdb_core::{Configuration, ConfigurationSpec, Lease, Nanos, NodeId, Options, Time, message::ReadMode};
use native::Native;

/// Added to the pause before each repetition, so that the operation starts at different points of the timers' periods.
const PHASES: [Nanos; 3] = [Nanos::micros(7100), Nanos::micros(123_400), Nanos::micros(238_900)];
/// An operation may take this many extra syncs: its sync may wait for one that is in progress, and its batch may wait
/// for the next request of a client that has just received a reply.
const EXTRA_SYNCS_MAX: u64 = 2;
/// Long enough for an operation to finish at all members.
const PAUSE: Nanos = Nanos::millis(300);
const TTL: Nanos = Nanos::secs(7 * 24 * 3600);
const PASSWORD: &str = "secret";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Put,
    PutAfterIdling,
    FirstPut,
    Transaction,
    Read(ReadMode),
    LeaseRead,
    Range,
    TimeToLive,
    Event,
    Grant,
    Refresh,
    Handover,
    Login,
}

/// The sequential delays of an operation: the number of messages between client and member, of messages between
/// members, and of syncs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Cost(u64, u64, u64);

/// The costs at the leader, at a follower of three members, and at a follower of five.
type Costs = [Cost; 3];

const WRITE: Costs = [Cost(2, 2, 1), Cost(2, 4, 1), Cost(2, 4, 1)];
const FIRST_WRITE: Costs = [Cost(4, 2, 1), Cost(4, 4, 1), Cost(4, 4, 1)];
const READ: Costs = [Cost(2, 2, 0), Cost(2, 2, 0), Cost(2, 4, 0)];
const LEASE_READ: Costs = [Cost(2, 0, 0), Cost(2, 2, 0), Cost(2, 2, 0)];
const LOCAL: Costs = [Cost(2, 0, 0); 3];
const WRITE_AND_READ: Costs = [Cost(2, 4, 1), Cost(2, 6, 1), Cost(2, 8, 1)];

/// An operation, its name, and its costs with the native protocol and with etcd's protocol.
struct Row(Kind, &'static str, Costs, Option<Costs>);

const TABLE: [Row; 15] = [
    Row(Kind::Put, "put", WRITE, Some(WRITE)),
    Row(Kind::PutAfterIdling, "put after an idle minute", FIRST_WRITE, Some(WRITE)),
    Row(Kind::FirstPut, "first put of a new client", FIRST_WRITE, Some(WRITE)),
    Row(Kind::Transaction, "transaction", WRITE, Some(WRITE)),
    Row(Kind::Read(ReadMode::Leader), "linearizable read", READ, Some(READ)),
    Row(Kind::Range, "read of a range", READ, Some(READ)),
    Row(Kind::Read(ReadMode::Stale), "stale (serializable) read", LOCAL, Some(LOCAL)),
    Row(Kind::LeaseRead, "read with leader leases on", LEASE_READ, Some(LEASE_READ)),
    Row(Kind::Read(ReadMode::Participant), "read with `participant_read`", [Cost(2, 2, 0); 3], None),
    Row(Kind::Event, "from a put to its event", WRITE, Some(WRITE)),
    Row(Kind::Grant, "grant of a lease", WRITE, Some(WRITE)),
    Row(Kind::Refresh, "refresh of a lease", WRITE, Some(WRITE)),
    Row(Kind::TimeToLive, "remaining time of a lease", READ, Some(READ)),
    Row(Kind::Handover, "handover of a lock", [Cost(4, 4, 1), Cost(4, 6, 1), Cost(4, 8, 1)], Some(WRITE_AND_READ)),
    Row(Kind::Login, "login", LOCAL, Some(WRITE_AND_READ)),
];

trait Protocol: Sized {
    const NAME: &str;

    /// Connects, and writes a key with a new lease.
    fn connect(cluster: &mut Cluster, member: NodeId, has_users: bool) -> Self;

    /// Prepares an operation and performs it. Returns when the operation began.
    fn perform(&mut self, cluster: &mut Cluster, kind: Kind) -> Time;
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    members: u8,
    has_users: bool,
    heartbeat_factor: u64,
    delays: Delays,
}

/// The delays have different magnitudes, so that the digits of a latency show how many of each it contains.
const DELAYS: Delays = Delays { client: Nanos::micros(100), member: Nanos::millis(10), sync: Nanos::micros(1) };
const SETUP: Setup = Setup { members: 3, has_users: false, heartbeat_factor: 100, delays: DELAYS };

impl Setup {
    fn start(&self, kind: Kind) -> Cluster {
        let mut options = Options { participant_read: kind == Kind::Read(ReadMode::Participant), ..Options::default() };
        // Disable the scrubber, because this driver would count its reads as syncs.
        options.scrub_pause = Nanos::ZERO;
        options.heartbeat = options.heartbeat.times(self.heartbeat_factor);
        options.election_timeout = options.election_timeout.times(self.heartbeat_factor);
        let lease = Lease { duration: options.election_timeout, clock_error_ppm: 1000 };
        let members = (0..self.members).map(NodeId).collect();
        let lease = (kind == Kind::LeaseRead).then_some(lease);
        let configuration = Configuration::new(ConfigurationSpec { members, lease, ..Default::default() });
        Cluster::start(configuration.expect("the defaults are valid"), options, self.delays)
    }

    fn check(mut self, &Row(kind, _, native, etcd): &Row) {
        self.has_users |= kind == Kind::Login;
        self.check_protocol::<Native>(kind, native);
        etcd.into_iter().for_each(|costs| self.check_protocol::<Etcd>(kind, costs));
    }

    fn check_protocol<P: Protocol>(&self, kind: Kind, costs: Costs) {
        let cluster = &mut self.start(kind);
        let leader = cluster.leader();
        if self.has_users {
            native::enable_users(cluster, leader);
        }
        let follower = (NodeId((leader.0 + 1) % self.members), "a follower", costs[usize::from(self.members / 2)]);
        for (member, role, cost) in [(leader, "the leader", costs[0]), follower] {
            cluster.run_for(PAUSE);
            let mut client = P::connect(cluster, member, self.has_users);
            let mut latencies = Vec::new();
            for phase in PHASES {
                let pause = if kind == Kind::PutAfterIdling { Nanos::secs(61) } else { PAUSE };
                cluster.run_for(pause + phase);
                let start = client.perform(cluster, kind);
                latencies.push(cluster.now().since(start));
            }
            let Delays { client, member, sync } = self.delays;
            let expected = client.times(cost.0) + member.times(cost.1) + sync.times(cost.2);
            // A quorum read may have to wait for the sync of a tick that has just been proposed.
            let tick = u64::from(kind == Kind::Read(ReadMode::Participant));
            let limit = expected + sync.times(EXTRA_SYNCS_MAX * cost.2 + tick);
            assert!(
                latencies.iter().min() == Some(&expected) && latencies.iter().all(|latency| *latency <= limit),
                "{kind:?} at {role} by {} protocol takes {latencies:?}, but {cost:?} is {expected}. {self:?}",
                P::NAME
            );
        }
    }
}

/// Checks the remaining time of a lease that was granted `age` ago. etcd's protocol has whole seconds.
fn check_time_left(remaining: Nanos, age: Nanos) {
    let is_accurate = (remaining + age).0.abs_diff(TTL.0) < (Nanos::secs(1) + PAUSE).0;
    assert!(is_accurate, "a lease of {TTL} has {remaining} left after {age}");
}

/// Variations of [`SETUP`] that must not change the costs.
fn other_setups() -> [Setup; 3] {
    let near = Delays { client: Nanos::micros(2300), member: Nanos::micros(170), sync: Nanos::micros(410) };
    [
        Setup { heartbeat_factor: 1, ..SETUP },
        Setup { members: 5, has_users: true, ..SETUP },
        Setup { delays: near, ..SETUP },
    ]
}

#[test]
fn each_operation_costs_what_the_table_says() {
    for (row, other_setup) in TABLE.iter().zip(other_setups().into_iter().cycle()) {
        SETUP.check(row);
        other_setup.check(row);
    }
}

#[test]
#[ignore = "nightly"]
fn each_operation_costs_the_same_in_every_setup() {
    for setup in other_setups() {
        TABLE.iter().for_each(|row| setup.check(row));
    }
}

#[test]
#[should_panic = "at a follower"]
fn row_that_is_off_by_one_sync_fails() {
    SETUP.check(&Row(Kind::Put, "put", [WRITE[0], Cost(2, 4, 2), WRITE[2]], None));
}

#[test]
fn docs_show_the_table() {
    let cells = |costs: Costs| {
        let [leader, of_three, of_five] =
            costs.map(|Cost(client, member, syncs)| format!("{client}, {member}, {syncs}"));
        format!("{leader} | {of_three}{}", if of_three == of_five { String::new() } else { format!(" ({of_five})") })
    };
    let rows = TABLE.map(|Row(_, name, native, etcd)| {
        format!("| {name} | {} | {} |\n", cells(native), etcd.map_or("none | none".into(), cells))
    });
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/benchmarks.md"));
    assert!(page.unwrap().contains(&rows.concat()), "the page must have these rows:\n{}", rows.concat());
}

#[test]
fn idle_cluster_with_clients_and_leases_rarely_writes_and_knows_the_time() {
    let cluster = &mut SETUP.start(Kind::Put);
    let leader = cluster.leader();
    let mut native = Native::connect(cluster, leader, false);
    let mut etcd = Etcd::connect(cluster, NodeId((leader.0 + 1) % 3), false);
    cluster.run_for(Nanos::secs(600));
    cluster.syncs = 0;
    for _ in 0..36 {
        cluster.run_for(Nanos::secs(100));
        native.perform(cluster, Kind::TimeToLive);
        etcd.perform(cluster, Kind::TimeToLive);
    }
    // Each member syncs twice every five minutes: once for a tick, and once for its seal.
    assert_eq!(cluster.syncs / 3, 24, "syncs of a member in an hour");
}

#[test]
fn new_cluster_waits_for_no_election_timeout() {
    let cluster = &mut SETUP.start(Kind::Put);
    cluster.leader();
    assert!(cluster.now() < Time::ZERO + DELAYS.member.times(10), "the first election is late");
}

/// This test is here because it needs real nodes: the other membership tests use a fake node. The fourth member is only
/// added with `MemberAdd`, and never starts.
#[test]
fn a_peer_url_update_through_any_member_is_visible_at_all_members() {
    let cluster = &mut Setup { heartbeat_factor: 1, ..SETUP }.start(Kind::Put);
    cluster.leader();
    let clients = [0, 1, 2].map(|id| Etcd::connect(cluster, NodeId(id), false));
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://new:1".to_owned()], is_learner: true };
    clients[1].call::<()>(cluster, "/etcdserverpb.Cluster/MemberAdd", add);
    for (number, host) in ["10.0.0.1", "[fe80::1]", "ios-1.example", "10.0.0.2"].into_iter().enumerate() {
        let urls = vec![format!("http://{host}:1")];
        let update = pb::MemberUpdateRequest { id: number as u64 + 1, peer_ur_ls: urls.clone() };
        clients[2 * number % 3].call::<()>(cluster, "/etcdserverpb.Cluster/MemberUpdate", update);
        for client in &clients {
            let list = pb::MemberListRequest { linearizable: true };
            let pb::MemberListResponse { members, .. } = client.call(cluster, "/etcdserverpb.Cluster/MemberList", list);
            assert_eq!(members[number].peer_ur_ls, urls);
        }
    }
    let remove = pb::MemberRemoveRequest { id: 4 };
    let pb::MemberRemoveResponse { members, .. } =
        clients[2].call(cluster, "/etcdserverpb.Cluster/MemberRemove", remove);
    assert_eq!(members.len(), 3);
}
