//! The table of costs, and the drill that holds each operation to it (`docs/reference/benchmarks.md`).
//!
//! The drill has default settings and no faults. It runs twice, the second time with a heartbeat that is a hundred
//! times as long. The latency of an operation must be the sum of its row, so a wait for any timer shows.

mod cluster;
mod etcd;
mod native;
#[cfg(test)]
mod tests;

use crate::subject::Random;
pub(super) use cluster::{Checked, Cluster, Delays};
pub(super) use etcd::Etcd;
use iosdb_core::{
    Configuration, ConfigurationDraft, Lease, NodeId, Options, Span, Time,
    audit::{self, Inconsistency},
    message::ReadMode,
};
use native::Native;

const REPETITIONS: usize = 3;
/// A sync may wait for one that is in progress, and its batch for a client that was just answered.
const EXTRA_SYNCS_MAX: u64 = 2;
/// Long enough for an operation to have ended at all members.
const PAUSE: Span = Span::millis(300);
const TTL: Span = Span::secs(7 * 24 * 3600);
const PASSWORD: &str = "secret";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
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

/// What an operation waits for, one after the other: messages between client and member, messages between members, and
/// syncs.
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

/// An operation, its name, and its costs by the native protocol and by etcd's.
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

pub(super) trait Protocol: Sized {
    const NAME: &str;

    /// Connects, and writes a key with a new lease.
    fn connect(cluster: &mut Cluster, member: NodeId, has_users: bool) -> Checked<Self>;

    /// Prepares an operation and performs it. Returns when the operation began.
    fn perform(&mut self, cluster: &mut Cluster, kind: Kind) -> Checked<Time>;
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    members: u8,
    has_users: bool,
    heartbeat_factor: u64,
    delays: Delays,
}

pub(super) fn run(random: &mut Random) -> Checked {
    let mut micros = |min, max| Span::micros(min + random.below(max - min));
    let delays = Delays { client: micros(50, 5000), member: micros(50, 30_000), sync: micros(10, 1000) };
    let (members, has_users, row) = (*random.pick(&[3, 5]), random.below(2) == 0, random.pick(&TABLE));
    let check = |heartbeat_factor| Setup { members, has_users, heartbeat_factor, delays }.check(row, random);
    [1, 100].into_iter().try_for_each(check)
}

impl Setup {
    fn start(&self, kind: Kind) -> Cluster {
        let mut options = Options { participant_read: kind == Kind::Read(ReadMode::Participant), ..Options::default() };
        // This driver would count the reads of the scrubber as syncs.
        options.scrub_pause = Span::ZERO;
        options.heartbeat = options.heartbeat.times(self.heartbeat_factor);
        options.election_timeout = options.election_timeout.times(self.heartbeat_factor);
        let lease = Lease { duration: options.election_timeout, clock_error_ppm: 1000 };
        let (members, lease) = ((0..self.members).map(NodeId).collect(), (kind == Kind::LeaseRead).then_some(lease));
        let configuration = Configuration::new(ConfigurationDraft { members, lease, ..Default::default() });
        Cluster::start(&configuration.expect("the defaults are valid"), options, self.delays)
    }

    fn check(mut self, &Row(kind, name, native, etcd): &Row, random: &mut Random) -> Checked {
        self.has_users |= kind == Kind::Login;
        self.check_protocol::<Native>(kind, native, random)
            .and_then(|()| etcd.map_or(Ok(()), |costs| self.check_protocol::<Etcd>(kind, costs, random)))
            .map_err(|problem| Inconsistency(format!("\"{name}\": {problem}. {self:?}")))
    }

    fn check_protocol<P: Protocol>(&self, kind: Kind, costs: Costs, random: &mut Random) -> Checked {
        let cluster = &mut self.start(kind);
        let leader = cluster.leader()?;
        if self.has_users {
            native::enable_users(cluster, leader)?;
        }
        let follower = (NodeId((leader.0 + 1) % self.members), "a follower", costs[usize::from(self.members / 2)]);
        for (member, role, cost) in [(leader, "the leader", costs[0]), follower] {
            cluster.run_for(PAUSE);
            let (mut client, mut latencies) = (P::connect(cluster, member, self.has_users)?, Vec::new());
            for _ in 0..REPETITIONS {
                let pause = if kind == Kind::PutAfterIdling { Span::secs(61) } else { PAUSE };
                cluster.run_for(pause + Span(random.below(PAUSE.0)));
                let start = client.perform(cluster, kind)?;
                latencies.push(cluster.now.since(start));
            }
            let Delays { client, member, sync } = self.delays;
            let expected = client.times(cost.0) + member.times(cost.1) + sync.times(cost.2);
            // A quorum read waits for a tick that has just been proposed.
            let tick = u64::from(kind == Kind::Read(ReadMode::Participant));
            let limit = expected + sync.times(EXTRA_SYNCS_MAX * cost.2 + tick);
            audit::require(
                latencies.iter().min() == Some(&expected) && latencies.iter().all(|latency| *latency <= limit),
                &format!("at {role} by {} protocol, the latencies are {latencies:?}; {cost:?} is {expected}", P::NAME),
            )?;
        }
        Ok(())
    }
}

/// Checks the remaining time of a lease that was granted `age` ago. etcd's protocol has whole seconds.
fn check_time_left(left: Span, age: Span) -> Checked {
    let is_right = (left + age).0.abs_diff(TTL.0) < (Span::secs(1) + PAUSE).0;
    audit::require(is_right, &format!("a lease of {TTL} has {left} left after {age}"))
}
