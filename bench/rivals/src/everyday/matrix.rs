//! The dimensions of the comparison, and their names in the tables.

use clap::ValueEnum;
use std::fmt::{self, Display, Formatter};

/// A system, together with the protocol that its clients use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contender {
    Ios,
    IosAsEtcd,
    Etcd,
}

impl Contender {
    pub const ALL: [Self; 3] = [Self::Ios, Self::IosAsEtcd, Self::Etcd];
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Operation {
    Put,
    Transaction,
    Read,
    SerializableRead,
    Page,
    Event,
    Grant,
    Refresh,
    Handover,
    Login,
    NewClient,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Role {
    Leader,
    Follower,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Security {
    Plain,
    Tls,
}

/// The setup in which latencies are measured. `rate` is in operations per second.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Condition {
    pub round_trip_ms: u64,
    pub security: Security,
    pub rate: u32,
    pub role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Row {
    Latency(Condition, Operation),
    Start,
    Failover(Fault),
    Idle { has_lease: bool, resource: Resource },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Kill,
    Freeze,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    Cpu,
    Memory,
    Disk,
}

impl Row {
    pub fn unit(self) -> &'static str {
        match self {
            Self::Latency(..) | Self::Start | Self::Failover(_) => "ms",
            Self::Idle { resource: Resource::Cpu, .. } => "% of a core",
            Self::Idle { resource: Resource::Memory, .. } => "MiB",
            Self::Idle { resource: Resource::Disk, .. } => "MB a day",
        }
    }
}

impl Display for Row {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latency(condition, operation) => write!(f, "{operation} ({condition})"),
            Self::Start => f.write_str("start to first write"),
            Self::Failover(Fault::Kill) => f.write_str("failover, leader killed"),
            Self::Failover(Fault::Freeze) => f.write_str("failover, leader frozen"),
            Self::Idle { has_lease: false, resource } => write!(f, "idle member: {resource}"),
            Self::Idle { has_lease: true, resource } => write!(f, "idle member with a lease: {resource}"),
        }
    }
}

impl Display for Condition {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.round_trip_ms {
            0 => f.write_str("loopback")?,
            ms => write!(f, "{ms} ms between members")?,
        }
        write!(f, ", {}, {} a second, at {}", self.security, self.rate, self.role)
    }
}

impl Display for Contender {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ios => "Ios",
            Self::IosAsEtcd => "Ios, etcd's protocol",
            Self::Etcd => "etcd",
        })
    }
}

impl Display for Operation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Put => "put",
            Self::Transaction => "transaction",
            Self::Read => "linearizable read",
            Self::SerializableRead => "serializable read",
            Self::Page => "page of a prefix",
            Self::Event => "event of a watch",
            Self::Grant => "grant of a lease",
            Self::Refresh => "refresh of a lease",
            Self::Handover => "handover of a lock",
            Self::Login => "login",
            Self::NewClient => "first put of a new client",
        })
    }
}

impl Display for Role {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leader => "the leader",
            Self::Follower => "a follower",
        })
    }
}

impl Display for Security {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Plain => "plain",
            Self::Tls => "TLS and a user",
        })
    }
}

impl Display for Resource {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cpu => "CPU time",
            Self::Memory => "memory",
            Self::Disk => "disk writes",
        })
    }
}
