//! The status that a member reports to operators. `ios status`, `ios health` and `ios doctor` are based on it.

use super::{DefeatReason, Handshake, LinkRejection, Quarantine, Relation, tagged::tagged};
use crate::{
    configuration::role::ConfiguredRole,
    configuration::{Configuration, ConfigurationSpec, address::Addresses, layout::Layout, role::Placement},
    copies::{CopyDecision, CopyEvidence},
    ids::{ClusterId, Incarnation, Index, NodeId, Revision, View},
    time::{Nanos, Time, unix_time::UnixTime},
};
use alloc::{collections::BTreeMap, format, string::String, vec::Vec};
use core::fmt;
use serde::{Deserialize, Serialize};

/// The current role of a node in its cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum ReportedRole {
    /// The node is making its new incarnation durable.
    #[default]
    Opening,
    /// The node waits for the other initial members of a new cluster.
    Bootstrapping,
    /// The node follows the log without a vote.
    Learner,
    Follower,
    /// The node runs a pre-vote.
    PreCandidate,
    Candidate,
    /// The node has won an election, and commits the entries of earlier views before it accepts requests.
    Recovering,
    Leader,
    Stopping,
    /// The node is in quarantine. [`Report::quarantine`] has the reason.
    Quarantined,
}

impl ReportedRole {
    pub const ALL: [ReportedRole; 10] = {
        use ReportedRole::*;
        [Opening, Bootstrapping, Learner, Follower, PreCandidate, Candidate, Recovering, Leader, Stopping, Quarantined]
    };

    /// The name that operators see.
    pub fn name(self) -> &'static str {
        match self {
            ReportedRole::Opening => "opening",
            ReportedRole::Bootstrapping => "bootstrapping",
            ReportedRole::Learner => "learner",
            ReportedRole::Follower => "follower",
            ReportedRole::PreCandidate => "pre-candidate",
            ReportedRole::Candidate => "candidate",
            ReportedRole::Recovering => "recovering",
            ReportedRole::Leader => "leader",
            ReportedRole::Stopping => "stopping",
            ReportedRole::Quarantined => "quarantined",
        }
    }
}

impl fmt::Display for ReportedRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The status of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    pub node: NodeId,
    /// Counts the starts of the node's process.
    pub incarnation: Incarnation,
    /// The cluster's id, once it is bootstrapped.
    pub cluster: Option<ClusterId>,
    pub role: ReportedRole,
    /// The highest view that the node has promised.
    pub view: View,
    /// The leader that the node follows, or the node itself if it leads.
    pub leader: Option<NodeId>,
    /// The ids of all members.
    pub members: Vec<NodeId>,
    /// The node itself, and the members to which it has a verified link.
    pub reachable: Vec<NodeId>,
    pub commit_index: Index,
    /// All entries up to this index are executed.
    pub applied: Index,
    /// The last index in the node's log.
    pub last_index: Index,
    /// Number of requests that have changed the service's state.
    pub revision: Revision,
    /// Hash of the state after the entry at index `applied` was executed. Zero for a user without the permission to
    /// monitor.
    pub state_hash: u64,
    /// Number of open sessions.
    pub sessions: u64,
    pub log_time: Time,
    /// The median of the voters' clocks.
    pub wall_clock_time: UnixTime,
    /// Number of entries whose payload is lost and awaits repair.
    pub unreadable_entries: u64,
    /// Whether the log is incomplete: recovery could not identify every lost record, and repair is not finished.
    pub log_incomplete: bool,
    /// How long the node waits for a peer or a disk: `election_timeout`, or longer while they are slow.
    pub timeout: Nanos,
}

tagged!(Status {
    1 node, 2 incarnation, 3 cluster, 4 role, 5 view, 6 leader, 7 members, 8 reachable, 9 commit_index, 10 applied,
    11 last_index, 12 revision, 13 state_hash, 14 sessions, 15 log_time, 16 unreadable_entries, 17 log_incomplete,
    18 wall_clock_time, 19 timeout,
});

/// A node's status and load, and the state of its process, disk and machine.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    pub status: Status,
    /// The client addresses of the members, as far as this node knows.
    pub client_addresses: BTreeMap<NodeId, String>,
    /// Number of commands that wait to be proposed.
    pub queued_commands: Utilization,
    /// Number of batches that the node keeps in its log.
    pub log_entries: Utilization,
    /// Bytes of those batches.
    pub log_bytes: Utilization,
    /// Number of committed entries that are not executed yet; `None` while the node waits for a snapshot or repairs its
    /// log.
    pub lag: Option<u64>,
    /// For how long the node has lagged by more than [`Status::timeout`]. With such a lag, it rejects linearizable
    /// reads.
    pub behind_for: Nanos,
    /// Whether the node has a leader, but has not caught up with it since it started or was cut off.
    pub is_catching_up: bool,
    pub usage: Usage,
    /// How members were started: this member, and every peer to which this member has connected during its current run.
    pub member_startup_options: BTreeMap<NodeId, StartupOptions>,
    /// The quota in bytes of each voter whose quota limits the cluster. The lowest is the quota of the cluster.
    pub quotas: BTreeMap<NodeId, u64>,
    /// Whether this voter is too small for the state, and is left out of the quota.
    pub is_left_out: bool,
    pub scrub: ScrubStatus,
    /// This member's own addresses, as it was started.
    pub addresses: Addresses,
    pub quarantine: Option<Quarantine>,
    /// Why the member has yielded to another cluster of its family, if it has and knows that. Filled in by the driver.
    pub defeat_reason: Option<DefeatReason>,
    /// The clusters that this member's cluster has replaced, newest first. Filled in by the driver.
    pub ancestors: Vec<ClusterId>,
    /// The members whose committed logs differed from this one when they last connected.
    pub forks: Vec<NodeId>,
    /// A member that currently rejects links from this one, and its reason.
    pub rejection: Option<(NodeId, LinkRejection)>,
    /// The members of other clusters that the driver has had a handshake with in the last minute.
    pub foreign_members: Vec<(Relation, Handshake)>,
    /// The addresses and the roles of the members that were removed most recently. Filled in by the driver.
    pub removed_members: Vec<(Addresses, ConfiguredRole)>,
    /// Whether this member was restored from a backup, and has not stored a bootstrap yet. Its list of members may then
    /// still be shortened.
    pub may_shorten_members: bool,
    /// The configuration in force.
    pub spec: Option<ConfigurationSpec>,
    /// The zones of the members that have one.
    pub zones: BTreeMap<NodeId, String>,
    /// The members that this one cannot rely on: it has no link to them, or it is the leader and they are silent or far
    /// behind.
    pub lagging: Vec<NodeId>,
    /// The heartbeat interval. Like `election_timeout`, it is a local setting of this member.
    pub heartbeat: Nanos,
    pub election_timeout: Nanos,
    /// For an embedded member: the newest version of the service that its binary supports, and the version of the
    /// cluster.
    pub service_versions: Option<(u32, u32)>,
    /// How many bytes of a snapshot have arrived, while the node receives one.
    pub snapshot_received: Utilization,
    /// Set while the member does not vote, because its data directory is a copy.
    pub copy: Option<CopyReport>,
    /// The time in the state, while the cluster needs a revision from the clock and the clock precedes that time.
    pub awaited_time_of_day: Option<UnixTime>,
    /// Filled in by the driver.
    pub host: Host,
}

tagged!(Report {
    1 status, 2 client_addresses, 3 queued_commands, 4 log_entries, 5 log_bytes, 6 lag, 7 usage,
    8 member_startup_options, 9 host, 10 quotas,
    15 scrub, 16 behind_for, 17 quarantine, 18 forks, 19 rejection, 20 foreign_members, 21 addresses, 30 is_left_out,
    40 spec, 41 zones, 42 lagging, 43 heartbeat, 44 election_timeout, 45 service_versions, 46 is_catching_up,
    47 removed_members, 48 may_shorten_members, 49 snapshot_received, 60 defeat_reason, 61 ancestors, 62 copy,
    63 awaited_time_of_day,
});

/// What a member whose data directory is a [copy](crate::copies) waits for.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CopyReport {
    /// The voters that have not responded.
    pub missing: Vec<NodeId>,
    /// The voters that have committed entries which all copies lack.
    pub ahead: Vec<NodeId>,
    /// Whether the member would vote if an operator accepted the copy.
    pub can_accept: bool,
}

tagged!(CopyReport { 1 missing, 2 ahead, 3 can_accept });

impl CopyReport {
    /// The report is empty if the copy has nothing to wait for.
    pub fn new(evidence: &CopyEvidence<'_>, is_accepted: bool) -> Self {
        if evidence.decide(is_accepted) != CopyDecision::Wait {
            return Self::default();
        }
        Self {
            missing: evidence.missing().iter().collect(),
            ahead: evidence.ahead().iter().collect(),
            can_accept: evidence.can_resume(),
        }
    }
}

impl Report {
    /// Why the member has yielded to another cluster of its family. For 1.0.0-rc.4, the ancestry is the only clue.
    pub fn defeat_reason(&self) -> Option<DefeatReason> {
        let Some(Quarantine::TakenOver(winner)) = &self.quarantine else { return None };
        self.defeat_reason.or(Some(match &winner.ancestry {
            ancestry if ancestry.descends_from(self.status.cluster) => DefeatReason::Replaced,
            ancestry if ancestry.ancestors.is_empty() => DefeatReason::Overruled,
            _ => DefeatReason::Tie,
        }))
    }

    /// Whether the member belongs to another cluster than `other`, but both have the same origin.
    pub fn is_relative_of(&self, other: &Self) -> bool {
        let lineage = |report: &Self| [report.status.cluster.as_slice(), &report.ancestors].concat();
        self.status.cluster != other.status.cluster && lineage(self).iter().any(|id| lineage(other).contains(id))
    }

    /// The configuration in force, with the zones of its members. `None` if the report has no valid configuration.
    pub fn layout(&self) -> Option<Layout> {
        let zones = self.zones.clone().into_iter().filter(|(_, zone)| crate::check_zone(zone).is_ok());
        Some(Layout::new(Configuration::new(self.spec.clone()?).ok()?, zones))
    }

    /// The role and the zone of `node`; `None` unless it is a member.
    pub fn placement(&self, node: NodeId) -> Option<Placement> {
        let spec = self.spec.as_ref().filter(|spec| spec.members.contains(&node))?;
        let zone = self.zones.get(&node).filter(|zone| crate::check_zone(zone).is_ok());
        Some(Placement { role: spec.role(node), zone: zone.cloned().unwrap_or_default() })
    }
}

/// The results of the scrubber since the node started.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScrubStatus {
    /// Complete passes over files and memory.
    pub passes: u64,
    /// The time since the last complete pass, or since the start. `None` if the scrubber is off.
    pub age: Option<Nanos>,
    /// The number of files that were found corrupted or missing.
    pub corrupt_files: u64,
    /// The name of a corrupted or missing file that has not been replaced yet.
    pub unrepaired: Option<String>,
}

tagged!(ScrubStatus { 1 passes, 2 age, 3 corrupt_files, 4 unrepaired });

/// The resource usage of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Bytes of the current state, and the quota.
    pub state: Utilization,
    /// Bytes of old revisions, and the limit at which the oldest are compacted.
    pub history: Utilization,
    pub keys: u64,
    pub leases: u64,
    /// The alarms that operators have raised.
    pub alarms: Vec<Alarm>,
    /// The latest backup.
    pub backup: Option<LastBackup>,
}

impl Usage {
    /// The size of the database as etcd's API and metrics report it. etcd's file is never empty, so its tools and
    /// dashboards divide by this value, and `etcdctl endpoint status` panics on 0.
    pub fn database_bytes(&self) -> u64 {
        self.state.used.max(1)
    }

    /// The alarms that operators have raised, and `NOSPACE` for `member` while it is over its quota or its disk is
    /// full. `member` is an id in etcd's form, and `storage` the state of that member's disk.
    pub fn active_alarms(&self, member: u64, storage: &Storage) -> Vec<Alarm> {
        let mut alarms = self.alarms.clone();
        let no_space = Alarm { member, kind: AlarmKind::NoSpace };
        if (self.state.exceeds(100) || *storage == Storage::Full) && !alarms.contains(&no_space) {
            alarms.push(no_space);
        }
        alarms
    }
}

tagged!(Usage { 1 state, 2 history, 3 keys, 4 leases, 5 alarms, 6 backup });

/// The latest backup, as reported to the cluster by the program that took it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastBackup {
    /// The time of the backup. It is [`UnixTime::UNKNOWN`] until `ios backup --follow` has stored something.
    pub time: UnixTime,
    /// When the next backup counts as overdue; `None` if no warning is wanted.
    pub overdue_at: Option<UnixTime>,
}

/// An alarm of etcd's API. An alarm that an operator raises is replicated, and stays until an operator clears it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Alarm {
    /// The member id that the operator specified. Whatever the id, the alarm applies to the whole cluster.
    pub member: u64,
    pub kind: AlarmKind,
}

/// The kind of an [`Alarm`], which determines the requests that it forbids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum AlarmKind {
    /// Forbids puts and new leases.
    NoSpace,
    /// Forbids all writes except refreshes of leases.
    Corrupt,
}

impl fmt::Display for AlarmKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        })
    }
}

/// How a member was started. The other members keep this, to show operators how to restart the member when it is down.
/// The driver provides the strings, and the protocol ignores them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StartupOptions {
    /// The host name of the member's machine.
    pub machine: String,
    /// The full shell command that restarts the member, with absolute paths. Empty in an unknown container.
    pub start: String,
    /// A shell command that shuts the member down.
    pub stop: String,
    /// The absolute path of the member's configuration file; empty if the member has none, or [`Self::ETCD_FLAGS`].
    pub config: String,
    /// The absolute path of the member's data directory.
    pub data: String,
    /// The member's client address according to its own configuration, as `host:port`. May be empty.
    pub client: String,
}

tagged!(StartupOptions { 1 machine, 2 start, 3 stop, 4 config, 5 data, 6 client });

impl StartupOptions {
    /// The `config` of a member that is started with the flags of etcd.
    pub const ETCD_FLAGS: &str = "etcd";
    /// Maximum bytes of all texts together.
    pub const BYTES_MAX: usize = 8 << 10;

    /// Whether the texts may be stored and shown: they must be short, and without control characters, which could
    /// manipulate a terminal.
    pub fn is_printable(&self) -> bool {
        let Self { machine, start, stop, config, data, client } = self;
        let texts = [machine, start, stop, config, data, client];
        texts.iter().map(|text| text.len()).sum::<usize>() <= Self::BYTES_MAX
            && !texts.iter().any(|text| text.chars().any(char::is_control))
    }
}

/// A used amount and its limit. Both are zero if there is no limit, or the limit is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Utilization {
    pub used: u64,
    pub limit: u64,
}

impl Utilization {
    /// Whether more than `percent` of the limit is used.
    pub fn exceeds(&self, percent: u64) -> bool {
        u128::from(self.used) * 100 > u128::from(self.limit) * u128::from(percent) && self.limit > 0
    }
}

/// The state of a node's process, disk and machine. The node leaves this empty, and its driver fills it in before
/// sending the response.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Host {
    /// The version of Ios.
    pub version: String,
    /// How long the process has been running.
    pub uptime: Nanos,
    /// The wall-clock time, in nanoseconds since 1970.
    pub unix_ns: u64,
    /// Number of unplanned elections within the last [`Host::ELECTIONS_PERIOD`]. Transfers of leadership do not count.
    pub recent_elections: u64,
    /// The addresses at which the members reach each other.
    pub peer_addresses: BTreeMap<NodeId, String>,
    /// Whether acknowledged data survives a power failure.
    pub is_durable: bool,
    /// The 99th percentile of the durations of the last few thousand group commits; zero if there were none.
    pub sync_p99: Nanos,
    /// The median of the last few group commits.
    pub sync_median: Nanos,
    /// The median round-trip time over the last five seconds, for each peer that responds.
    pub round_trips: BTreeMap<NodeId, Nanos>,
    /// Used and total bytes of the file system that holds the data directory.
    pub disk: Utilization,
    /// Used and total bytes of the machine's memory, or of the part that the process may use.
    pub memory: Utilization,
    /// Number of client connections, over all protocols.
    pub clients: Utilization,
    /// How many file descriptors the process would need if it reached its connection limit, and how many it may open.
    pub file_descriptors: Utilization,
    /// Whether the data directory accepts writes.
    pub storage: Storage,
    /// The node's peer address, if it is a loopback address although other members are on other machines.
    pub loopback_peer_address: Option<String>,
    /// How long writes have been pending while the applied index has not advanced.
    pub commit_wait: Nanos,
    /// Bytes of incomplete requests and unsent responses, in all protocols.
    pub client_memory: Utilization,
    /// The rejections of the last minute.
    pub rejections: Rejections,
    /// The member's certificates, if it uses TLS.
    pub certificate: Option<Certificate>,
    /// Whether programs on the member's machine are `root` without a login.
    pub root_on_loopback: bool,
    /// The role in the member's own configuration. A new member gets it by default.
    pub configured_role: ConfiguredRole,
    /// Every socket at which the member listens, including those that it does not advertise. Empty if the member's
    /// version does not report them.
    pub listeners: Vec<ListenerReport>,
}

tagged!(Host {
    1 version, 2 uptime, 3 unix_ns, 4 recent_elections, 5 peer_addresses, 6 is_durable, 7 sync_p99, 8 disk, 9 memory,
    10 clients, 11 file_descriptors, 12 storage, 13 loopback_peer_address, 14 commit_wait, 15 client_memory,
    16 rejections, 17 certificate, 19 root_on_loopback, 30 sync_median, 31 round_trips, 32 configured_role,
    50 listeners, });

/// A socket at which a member listens, and what it requires of incoming connections.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ListenerReport {
    /// `host:port`, or the path of a Unix socket.
    pub address: String,
    pub kind: ListenerKind,
    pub requires_tls: bool,
    pub requires_certificate: bool,
}

tagged!(ListenerReport { 1 address, 2 kind, 3 requires_tls, 4 requires_certificate });

/// Whom a listener serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ListenerKind {
    #[default]
    Clients,
    Peers,
    /// Only health checks and metrics.
    Monitoring,
}

/// How many times a member has rejected clients because it had reached one of its limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rejections {
    /// Requests that were rejected because of overload.
    pub requests: u64,
    /// Connections that were not served, because there were too many.
    pub connections: u64,
    /// Connections closed because the memory for clients was used up.
    pub out_of_memory: u64,
}

tagged!(Rejections { 1 requests, 2 connections, 3 out_of_memory });

/// The TLS certificate that a member presents.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Certificate {
    /// The start of its validity, in seconds since 1970.
    pub not_before: u64,
    /// The end of its validity, in seconds since 1970.
    pub not_after: u64,
    /// Set if the certificate files on disk have changed, but could not be loaded. The text says why.
    pub reload_error: Option<String>,
    /// Whether the certificate's extended key usage allows server authentication.
    pub is_for_servers: bool,
    /// A defect of the loaded certificate files that may make some clients fail. Problems with the dates or the key
    /// usage are reported in the other fields instead.
    pub defect: Option<String>,
    /// Whether the same certificate authority is trusted for clients and for peers; `None` unless both need
    /// certificates.
    pub shares_authority: Option<bool>,
    /// The validity of the authorities in use, of the revocation lists, and of the certificates of recent clients. Only
    /// the most urgent few of each kind are listed.
    pub others: Vec<Expiry>,
    /// Whether the certificate that clients see was generated by the member itself.
    pub is_generated: bool,
    /// Whether TLS between members has no certificate authority, so that peers are not authenticated.
    pub has_anonymous_peers: bool,
}

tagged!(Certificate {
    1 not_before, 2 not_after, 3 reload_error, 4 is_for_servers, 5 defect, 6 shares_authority, 7 others,
    8 is_generated, 9 has_anonymous_peers,
});

/// What an [`Expiry`] belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum Holder {
    Authority,
    RevocationList,
    #[default]
    Member,
    Client,
}

/// The validity of a certificate or a revocation list. All times are in seconds since 1970.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Expiry {
    pub holder: Holder,
    /// The common name; for a list, that of its issuer.
    pub name: String,
    pub not_before: u64,
    pub not_after: u64,
}

tagged!(Expiry { 1 holder, 2 name, 3 not_before, 4 not_after });

impl Expiry {
    pub fn lifetime(&self) -> u64 {
        self.not_after.saturating_sub(self.not_before)
    }

    /// The time after which to warn about the expiry: 30 days before it, but only in the last fifth of the lifetime.
    pub fn warn_after(&self) -> u64 {
        self.not_after - (self.lifetime() / 5).min(30 * 24 * 3600)
    }

    /// A text such as "expires within 3 days", if the dates need attention.
    pub fn warning(&self, now: u64) -> Option<String> {
        Some(match self.not_after.checked_sub(now).map(|left| left.div_ceil(3600).max(1)) {
            None => "has expired".into(),
            _ if now < self.not_before => "is not valid yet".into(),
            _ if now <= self.warn_after() => return None,
            Some(hours @ ..=48) => format!("expires within {hours} h"),
            Some(hours) => format!("expires within {} days", hours.div_ceil(24)),
        })
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let description = match self.holder {
            Holder::Authority => "the certificate of the authority",
            Holder::RevocationList => "the revocation list of",
            Holder::Member => "the certificate of the member",
            Holder::Client => "the certificate of the user",
        };
        write!(f, "{description} {}", self.name)
    }
}

/// Whether a data directory accepts writes, and if not, why. The member recovers automatically from every problem
/// except [`Storage::Gone`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Storage {
    #[default]
    Writable,
    /// There is no space or quota left for the files that the member needs.
    Full,
    /// The directory's file system is mounted read-only.
    ReadOnly,
    /// The operating system lacks another resource, such as memory or file descriptors. The text is the system's error
    /// message.
    Shortage(String),
    /// An operation on the file system has been hanging for ten seconds.
    Silent,
    /// The directory, or a file in it, was deleted, replaced or unmounted. The text says what is missing. The member's
    /// state exists only in its memory, unless the same directory comes back.
    Gone(String),
    /// The process has no permission to write a file. The text is the name of the file.
    Denied(String),
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Storage::Writable => f.write_str("writable"),
            Storage::Full => f.write_str("no space left"),
            Storage::ReadOnly => f.write_str("the file system is read-only"),
            Storage::Shortage(message) => write!(f, "the operating system reports: {message}"),
            Storage::Silent => f.write_str("the file system does not respond"),
            Storage::Gone(message) => f.write_str(message),
            Storage::Denied(file) => write!(f, "no permission to write {file}"),
        }
    }
}

impl Host {
    /// The period for [`Host::recent_elections`].
    pub const ELECTIONS_PERIOD: Nanos = Nanos::secs(600);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_of_startup_options_share_one_limit() {
        let startup_options = |length: usize| StartupOptions {
            machine: "m".into(),
            start: "s".repeat(length),
            ..StartupOptions::default()
        };
        assert!(startup_options(StartupOptions::BYTES_MAX - 1).is_printable());
        assert!(!startup_options(StartupOptions::BYTES_MAX).is_printable());
    }
}
