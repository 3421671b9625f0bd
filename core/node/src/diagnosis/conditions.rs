//! The conditions that a member reports to operators. Each condition is an error or a warning. An error means that the
//! member rejects requests or cannot serve. A warning announces such a problem in advance.
//!
//! Each condition is a function of the member's own [`Report`], and has one name everywhere: in the metric
//! `ios_condition`, in the member's log, in the diagnostics of `ios doctor`, in `deploy/alerts.yml` and in
//! `docs/operations/runbook.md`.

use crate::{
    ids::NodeId,
    message::{
        Certificate, CopyReport, Expiry, Handshake, Host, MemberState, Relation, Report, ReportedRole, Status, Storage,
        Utilization,
    },
    replica::peers::thresholds::BEHIND_GRACE,
    time::Nanos,
};
use alloc::{
    borrow::ToOwned,
    format,
    string::{String, ToString},
    vec::Vec,
};

pub use crate::replica::peers::thresholds::SLOW_SYNC;

/// A disk without progress for this long has stalled.
pub const STALL_TIMEOUT: Nanos = Nanos::secs(10);
/// The percentage of a limit above which a warning begins.
pub const WARN_PERCENT: u64 = 80;
/// This many unplanned elections in ten minutes cause a warning. A healthy cluster elects only after a failure.
const MANY_ELECTIONS_MIN: u64 = 5;
/// A disk is nearly full if its free space is below both this many bytes and a tenth of the disk's size.
const DISK_FREE_MIN: u64 = 10 << 30;
/// The suffix of the version that a member reports if it may inject faults into calls.
pub const VERSION_FOR_TESTS: &str = "+faults";

/// The errors that also occur during a normal startup, of this member or of another.
pub const STARTUP_CONDITIONS: [&str; 7] = [
    REFUSED.name,
    COPIED_DIRECTORY.name,
    BOOTSTRAPPING.name,
    LEARNER.name,
    NO_LEADER.name,
    BEHIND.name,
    PEER_UNREACHABLE.name,
];

/// The conditions of the whole cluster, which all members report alike.
pub const CLUSTER_WIDE_CONDITIONS: [&str; 5] =
    [FOREIGN_MEMBER.name, QUOTA_EXCEEDED.name, QUOTA_NEARLY_FULL.name, ALARM.name, BACKUP_OVERDUE.name];

/// A problem of one member that needs an operator's attention.
#[derive(Debug)]
pub struct Condition {
    pub name: &'static str,
    /// Whether the member cannot do a part of its job in this condition. If false, the condition is only a warning.
    pub is_error: bool,
    check: Check,
}

type Check = fn(&Report) -> Option<String>;

impl Condition {
    /// Describes the problem in one sentence. Returns `None` if the member is not in this condition.
    pub fn describe(&self, report: &Report) -> Option<String> {
        // A quarantined member is cut off from its cluster, so conditions such as a missing leader are only
        // consequences of the quarantine, and are not reported separately.
        let is_consequence = report.quarantine.is_some() && STARTUP_CONDITIONS.contains(&self.name);
        (self.check)(report).filter(|_| !is_consequence)
    }
}

const fn error(name: &'static str, check: Check) -> Condition {
    Condition { name, is_error: true, check }
}

const fn warning(name: &'static str, check: Check) -> Condition {
    Condition { name, is_error: false, check }
}

/// Declares the conditions, and the list of all of them.
macro_rules! conditions {
    ($($constant:ident = $condition:expr;)+) => {
        $(pub const $constant: Condition = $condition;)+

        pub const ALL: &[Condition] = &[$($constant,)+];
    };
}

conditions! {
    DATA_DIRECTORY_GONE = error("data-directory-gone", data_directory_gone);
    DISK_FULL = error("disk-full", disk_full);
    DISK_READ_ONLY = error("disk-read-only", disk_read_only);
    DISK_PERMISSION_DENIED = error("disk-permission-denied", disk_permission_denied);
    DISK_STALLED = error("disk-stalled", disk_stalled);
    OUT_OF_RESOURCES = error("out-of-resources", out_of_resources);
    QUARANTINED = error("quarantined", quarantined);
    LOG_FORKED = error("log-forked", log_forked);
    REFUSED = error("refused", refused);
    COPIED_DIRECTORY = error("copied-directory", copied_directory);
    BOOTSTRAPPING = error("bootstrapping", bootstrapping);
    LEARNER = error("learner", learner);
    NO_LEADER = error("no-leader", no_leader);
    REPAIRING = error("repairing", repairing);
    BEHIND = error("behind", behind);
    PEER_UNREACHABLE = error("peer-unreachable", peer_unreachable);
    COMMITS_STALLED = error("commits-stalled", commits_stalled);
    LOG_FULL = error("log-full", log_full);
    QUOTA_EXCEEDED = error("quota-exceeded", quota_exceeded);
    TOO_SMALL = error("too-small", too_small);
    ALARM = error("alarm", alarm);
    CONNECTIONS_REFUSED = error("connections-refused", connections_refused);
    CERTIFICATE_INVALID = error("certificate-invalid", certificate_invalid);
    ADDRESS_CHANGED = error("address-changed", address_changed);
    FOREIGN_MEMBER = warning("foreign-member", foreign_member);
    OVERLOADED = warning("overloaded", overloaded);
    CLIENT_MEMORY = warning("client-memory", client_memory);
    NOT_DURABLE = warning("not-durable", not_durable);
    ROOT_ON_LOOPBACK = warning("root-on-loopback", root_on_loopback);
    FOR_TESTS = warning("for-tests", for_tests);
    DISK_DAMAGED = warning("disk-damaged", disk_corrupted);
    DISK_SLOW = warning("disk-slow", disk_slow);
    DISK_NEARLY_FULL = warning("disk-nearly-full", disk_nearly_full);
    MEMORY_NEARLY_FULL = warning("memory-nearly-full", memory_nearly_full);
    FILE_LIMIT_LOW = warning("file-limit-low", file_limit_low);
    CONNECTIONS_NEARLY_FULL = warning("connections-nearly-full", connections_nearly_full);
    LOG_NEARLY_FULL = warning("log-nearly-full", log_nearly_full);
    QUOTA_NEARLY_FULL = warning("quota-nearly-full", quota_nearly_full);
    SMALLEST_MEMBER = warning("smallest-member", smallest_member);
    BACKUP_OVERDUE = warning("backup-overdue", backup_overdue);
    MANY_ELECTIONS = warning("many-elections", many_elections);
    LISTENS_ON_LOOPBACK = warning("listens-on-loopback", listens_on_loopback);
    CERTIFICATE_EXPIRING = warning("certificate-expiring", certificate_expiring);
    CERTIFICATE_REJECTED = warning("certificate-rejected", certificate_rejected);
    CERTIFICATE_UNSUITABLE = warning("certificate-unsuitable", certificate_unsuitable);
    TLS_WITHOUT_IDENTITY = warning("tls-without-identity", tls_without_identity);
}

/// The members to which this one has no connection.
pub fn unreachable_peers(status: &Status) -> Vec<NodeId> {
    status.members.iter().filter(|peer| !status.reachable.contains(peer)).copied().collect()
}

/// Formats member ids for use in a sentence: `n1, n2`.
pub fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn describe_if(holds: bool, sentence: &str) -> Option<String> {
    holds.then(|| sentence.to_owned())
}

// ---- The disk.

fn data_directory_gone(report: &Report) -> Option<String> {
    let Storage::Gone(reason) = &report.host.storage else { return None };
    Some(format!("its data directory is gone ({reason}): it cannot store anything, but still serves reads"))
}

fn disk_full(report: &Report) -> Option<String> {
    describe_if(report.host.storage == Storage::Full, "its disk is full, so it stores nothing new")
}

fn disk_read_only(report: &Report) -> Option<String> {
    describe_if(report.host.storage == Storage::ReadOnly, "its file system is read-only, so it cannot store anything")
}

fn disk_permission_denied(report: &Report) -> Option<String> {
    let Storage::Denied(file) = &report.host.storage else { return None };
    Some(format!("it has no permission to write {file}, so it stores nothing new"))
}

fn disk_stalled(report: &Report) -> Option<String> {
    let sentence = || {
        format!("its disk has not completed a write for {STALL_TIMEOUT}, so the member does not count towards a quorum")
    };
    (report.host.storage == Storage::Silent).then(sentence)
}

fn out_of_resources(report: &Report) -> Option<String> {
    let Storage::Shortage(error) = &report.host.storage else { return None };
    Some(format!("the operating system does not let it write its files: {error}"))
}

fn not_durable(report: &Report) -> Option<String> {
    describe_if(!report.host.is_durable, "it skips fsync, so a power loss destroys writes that it has acknowledged")
}

fn root_on_loopback(report: &Report) -> Option<String> {
    describe_if(
        report.host.root_on_loopback,
        "it runs with --root-on-loopback, so every program on its machine has the permissions of the user root",
    )
}

fn for_tests(report: &Report) -> Option<String> {
    let sentence = "its cluster was created to test clients, and may fail their requests on purpose";
    describe_if(report.host.version.ends_with(VERSION_FOR_TESTS), sentence)
}

fn disk_corrupted(report: &Report) -> Option<String> {
    // The hint for this condition assumes that the member still has the data in memory. That is false while it is
    // repairing lost records, so the condition is not reported then.
    report
        .scrub
        .unrepaired
        .as_ref()
        .filter(|_| repairing(report).is_none())
        .map(|file| format!("its file {file} is corrupted, and has not been repaired yet"))
}

fn disk_slow(report: &Report) -> Option<String> {
    let p99 = report.host.sync_p99;
    let milliseconds = p99.0 / 1_000_000;
    (p99 > SLOW_SYNC).then(|| format!("its disk is slow: 1% of syncs take {milliseconds}ms or longer"))
}

fn disk_nearly_full(report: &Report) -> Option<String> {
    let disk = report.host.disk;
    let free = disk.limit.saturating_sub(disk.used);
    (disk.exceeds(90) && free < DISK_FREE_MIN).then(|| format!("its disk is nearly full: {} MiB are free", free >> 20))
}

fn backup_overdue(report: &Report) -> Option<String> {
    let backup = report.usage.backup?;
    let now = report.status.wall_clock_time;
    // A member that is still catching up may not have applied the entries that record later backups.
    (report.lag.is_some() && behind(report).is_none() && now > backup.overdue_at?).then(|| {
        match backup.time.is_known() {
            true => format!("a backup is overdue: the last backup contains the data as of {}", backup.time),
            false => "a backup is overdue: `ios backup` has not yet stored a backup of this cluster".to_owned(),
        }
    })
}

// ---- Consensus.

fn quarantined(report: &Report) -> Option<String> {
    report.quarantine.as_ref().map(|reason| format!("it is in quarantine, because {reason}"))
}

fn log_forked(Report { status, forks, quarantine, .. }: &Report) -> Option<String> {
    let is_stuck =
        status.leader.is_none_or(|leader| forks.contains(&leader)) && quarantine.is_none() && !forks.is_empty();
    is_stuck.then(|| describe_fork(forks))
}

pub(super) fn describe_fork(others: &[NodeId]) -> String {
    format!("its log has forked from that of {}: each member has writes that the other lacks", names(others))
}

fn refused(report: &Report) -> Option<String> {
    let (peer, reason) =
        report.rejection.filter(|_| report.status.leader.is_none() || report.status.role == ReportedRole::Learner)?;
    Some(format!("{peer} rejects its connections: {reason}"))
}

fn copied_directory(report: &Report) -> Option<String> {
    let CopyReport { missing, ahead, .. } = report.copy.as_ref()?;
    let obstacle = match (&missing[..], &ahead[..]) {
        ([], []) => "it is still comparing the copy with the other members".to_owned(),
        ([], ahead) => format!("{} has writes that all copies lack", names(ahead)),
        (missing, _) => format!("it may lack writes of {}, which it cannot reach", names(missing)),
    };
    Some(format!(
        "its data directory is a copy, or was moved to another file system. It does not vote, because {obstacle}"
    ))
}

fn foreign_member(report: &Report) -> Option<String> {
    let describe = |(relation, other): &(Relation, Handshake)| {
        let cluster = match relation {
            Relation::Ancestor => "the old cluster, which this cluster has replaced".to_owned(),
            Relation::Rival => "a second cluster with the same origin".to_owned(),
            Relation::OtherToken => {
                format!("a cluster with the token {:?}", other.ancestry.token.as_deref().unwrap_or_default())
            }
            Relation::Unrelated => "another cluster".to_owned(),
        };
        let state = match other.state {
            MemberState::TakenOver | MemberState::Quarantined => "is in quarantine",
            _ if other.leader.is_some() => "accepts writes there",
            _ => "has no leader",
        };
        format!("{other} belongs to {cluster}, and {state}")
    };
    report
        .foreign_members
        .iter()
        .filter(|_| report.quarantine.is_none())
        .map(describe)
        .reduce(|all, next| format!("{all}; {next}"))
}

fn bootstrapping(Report { status, may_shorten_members, .. }: &Report) -> Option<String> {
    (status.cluster.is_none() || status.role == ReportedRole::Bootstrapping).then(|| {
        let count = status.members.len();
        let missing = names(&unreachable_peers(status));
        if missing.is_empty() {
            return "first start: all members are running, and are forming the cluster".to_owned();
        }
        let waiting = format!("first start: waiting until all {count} members have been up once; missing: {missing}");
        if *may_shorten_members && count > 2 {
            return format!("{waiting}. A restored cluster can also start with only a majority of its members");
        }
        waiting
    })
}

fn learner(Report { status, .. }: &Report) -> Option<String> {
    describe_if(status.role == ReportedRole::Learner, describe_learner(status.members.contains(&status.node)))
}

pub(super) fn describe_learner(is_member: bool) -> &'static str {
    match is_member {
        true => "its disk is new and has no vote yet",
        false => "it is a learner, and has no vote until it is promoted",
    }
}

fn no_leader(Report { status, .. }: &Report) -> Option<String> {
    (status.cluster.is_some() && status.leader.is_none()).then(|| match &unreachable_peers(status)[..] {
        [] => "it has no leader, although it is connected to all other members".to_owned(),
        missing => format!("it has no leader, and no connection to {}", names(missing)),
    })
}

fn repairing(Report { status, .. }: &Report) -> Option<String> {
    describe_if(
        status.log_incomplete || status.unreadable_entries > 0,
        "its disk lost records, which only other members can repair",
    )
}

fn behind(report: &Report) -> Option<String> {
    match report.lag {
        Some(_) if report.is_catching_up => Some("it is behind, and is still catching up with the leader".to_owned()),
        Some(_) => (report.behind_for > BEHIND_GRACE).then(|| {
            format!("it has been too far behind to serve reads for {}s", report.behind_for.0 / Nanos::secs(1).0)
        }),
        None => describe_if(repairing(report).is_none(), "it is behind, and waits for a snapshot"),
    }
}

fn peer_unreachable(Report { status, .. }: &Report) -> Option<String> {
    let missing = unreachable_peers(status);
    (status.cluster.is_some() && !missing.is_empty()).then(|| format!("it has no connection to {}", names(&missing)))
}

fn commits_stalled(report: &Report) -> Option<String> {
    let sentence = || format!("writes are waiting, and it has executed none for {STALL_TIMEOUT}");
    (report.host.commit_wait >= STALL_TIMEOUT.max(report.status.timeout.times(2))).then(sentence)
}

fn many_elections(report: &Report) -> Option<String> {
    let elections = report.host.recent_elections;
    let minutes = Host::ELECTIONS_PERIOD.0 / 60_000_000_000;
    (elections >= MANY_ELECTIONS_MIN)
        .then(|| format!("it took part in {elections} unplanned elections in the last {minutes} minutes"))
}

/// Clients are sent to the address that the cluster has recorded, but the member's configuration file has a different
/// address.
fn address_changed(report: &Report) -> Option<String> {
    let configured =
        Some(&report.member_startup_options.get(&report.status.node)?.client).filter(|client| !client.is_empty())?;
    let recorded = report.client_addresses.get(&report.status.node).filter(|recorded| *recorded != configured)?;
    Some(describe_changed_address(recorded, configured))
}

pub(super) fn describe_changed_address(recorded: &str, configured: &str) -> String {
    format!("the cluster knows it as {recorded}, but its configuration says {configured}")
}

fn listens_on_loopback(report: &Report) -> Option<String> {
    let address = report.host.loopback_peer_address.as_ref()?;
    Some(format!("it listens for other members on {address}, a loopback address that their machines cannot reach"))
}

// ---- Limits.

/// The first of these amounts for which `is_match` is true, formatted like `5 of at most 6 batches`.
fn describe_first_matching(amounts: &[(Utilization, &str)], is_match: impl Fn(&Utilization) -> bool) -> Option<String> {
    let (Utilization { used, limit }, unit) = amounts.iter().find(|(utilization, _)| is_match(utilization))?;
    Some(format!("{used} of at most {limit} {unit}"))
}

fn is_nearly_full(utilization: &Utilization) -> bool {
    utilization.exceeds(WARN_PERCENT)
}

fn log_amounts(report: &Report) -> [(Utilization, &str); 2] {
    [(report.log_entries, "batches"), (report.log_bytes, "bytes")]
}

fn log_full(report: &Report) -> Option<String> {
    let amount = describe_first_matching(&log_amounts(report), |log| log.limit > 0 && log.used >= log.limit)?;
    Some(format!("its log holds {amount}, so as the leader it rejects writes until a snapshot is complete"))
}

fn log_nearly_full(report: &Report) -> Option<String> {
    let amount =
        describe_first_matching(&log_amounts(report), is_nearly_full).filter(|_| log_full(report).is_none())?;
    Some(format!("its log holds {amount}, because snapshots take too long"))
}

fn quota_exceeded(report: &Report) -> Option<String> {
    let state @ Utilization { used, limit } = report.usage.state;
    let sentence = || {
        if report.service_versions.is_some() {
            return format!(
                "the state has {used} bytes, which is above its quota of {limit}{}. Only commands for which `may_grow` \
                 is true are rejected, so the members may run out of memory",
                quota_origin(report)
            );
        }
        format!(
            "the store is full: it holds {used} bytes, and rejects writes that add data because its quota is {limit}{}",
            quota_origin(report)
        )
    };
    state.exceeds(100).then(sentence)
}

fn quota_nearly_full(report: &Report) -> Option<String> {
    let is_near_quota = |state: &Utilization| is_nearly_full(state) && !state.exceeds(100);
    describe_first_matching(&[(report.usage.state, "bytes")], is_near_quota)
        .map(|amount| format!("the store is nearly full: it holds {amount}{}", quota_origin(report)))
}

/// The voters whose memory or disk determines the quota of the cluster. Empty if all voters allow the same quota.
pub fn smallest_voters(report: &Report) -> Vec<String> {
    let lowest = report.quotas.values().min();
    let highest = report.quotas.values().max();
    let smallest = report.quotas.iter().filter(|(_, quota)| Some(*quota) == lowest && lowest != highest);
    smallest.map(|(id, _)| id.to_string()).collect()
}

fn quota_origin(report: &Report) -> String {
    let smallest = smallest_voters(report).join(" and ");
    if smallest.is_empty() { smallest } else { format!("; the quota is limited by the memory or disk of {smallest}") }
}

/// Machines of the same type differ slightly in their memory, so this member is reported only if its quota is clearly
/// below the highest.
fn smallest_member(report: &Report) -> Option<String> {
    let id = report.status.node;
    let quotas = &report.quotas;
    let own = *quotas.get(&id)?;
    let lowest = *quotas.values().min()?;
    let highest = *quotas.values().max()?;
    (own == lowest && own < highest / 100 * WARN_PERCENT).then(|| {
        format!("the memory or disk of {id} limits the quota to {own} bytes; another member could hold {highest}")
    })
}

fn too_small(report: &Report) -> Option<String> {
    describe_if(
        report.is_left_out,
        "its memory or disk is too small for the data of its cluster, so it will stop if the data keeps growing",
    )
}

fn alarm(report: &Report) -> Option<String> {
    let kind = report.usage.alarms.iter().map(|alarm| alarm.kind).max()?;
    Some(format!("an operator has raised the alarm {kind}, so it rejects writes"))
}

fn overloaded(report: &Report) -> Option<String> {
    match describe_first_matching(&[(report.queued_commands, "requests")], is_nearly_full) {
        Some(amount) => Some(format!("it is overloaded: {amount} are queued")),
        None => describe_if(
            report.host.rejections.requests > 0,
            "it has rejected requests as overloaded in the last minute",
        ),
    }
}

fn connections_refused(report: &Report) -> Option<String> {
    describe_if(
        report.host.rejections.connections > 0,
        "it has rejected clients in the last minute, because too many were connected",
    )
}

fn connections_nearly_full(Report { host, .. }: &Report) -> Option<String> {
    describe_first_matching(&[(host.clients, "clients")], is_nearly_full)
        .map(|amount| format!("{amount} are connected"))
}

fn client_memory(Report { host, .. }: &Report) -> Option<String> {
    if host.rejections.out_of_memory > 0 {
        return Some(
            "it has closed connections in the last minute, because the memory for clients was used up".to_owned(),
        );
    }
    let amount = describe_first_matching(&[(host.client_memory, "bytes")], is_nearly_full)?;
    Some(format!("incomplete requests and unread responses use {amount}"))
}

fn memory_nearly_full(report: &Report) -> Option<String> {
    let memory @ Utilization { used, limit } = report.host.memory;
    memory.exceeds(90).then(|| format!("{} of {} MiB of memory are used on its machine", used >> 20, limit >> 20))
}

fn file_limit_low(report: &Report) -> Option<String> {
    let files @ Utilization { used, limit } = report.host.file_descriptors;
    files
        .exceeds(100)
        .then(|| format!("it may open {limit} files, but needs {used} for its maximum number of client connections"))
}

// ---- TLS.

/// The member's certificate, and the member's clock time in seconds since 1970.
fn certificate(report: &Report) -> Option<(&Certificate, u64)> {
    Some((report.host.certificate.as_ref()?, report.host.unix_ns / 1_000_000_000))
}

fn certificate_invalid(report: &Report) -> Option<String> {
    let (&Certificate { not_before, not_after, is_for_servers, .. }, now) = certificate(report)?;
    let faults = [
        (now > not_after, "has expired"),
        (now < not_before, "is not valid yet"),
        (!is_for_servers, "lacks the extended key usage serverAuth"),
    ];
    let (_, fault) = faults.into_iter().find(|(holds, _)| *holds)?;
    Some(format!("its TLS certificate {fault}, so others reject it"))
}

fn certificate_expiring(report: &Report) -> Option<String> {
    let (&Certificate { not_before, not_after, others: ref other_warnings, .. }, now) = certificate(report)?;
    let own_warning = Expiry { not_before, not_after, ..Expiry::default() }.warning(now);
    let own_warning = own_warning
        .filter(|_| (not_before..=not_after).contains(&now))
        .map(|warning| format!("its TLS certificate {warning}"));
    let other_warnings = other_warnings.iter().filter_map(|other| Some(format!("{other} {}", other.warning(now)?)));
    own_warning.into_iter().chain(other_warnings).reduce(|all, next| format!("{all}; {next}"))
}

fn certificate_rejected(report: &Report) -> Option<String> {
    let error = report.host.certificate.as_ref()?.reload_error.as_ref()?;
    Some(format!("it keeps its old TLS certificate, because the new files are not valid: {error}"))
}

fn tls_without_identity(report: &Report) -> Option<String> {
    let &Certificate { is_generated, has_anonymous_peers, .. } = report.host.certificate.as_ref()?;
    let faults = [
        (
            has_anonymous_peers,
            "it verifies no certificates of its peers, because it has no peer CA, so anyone who reaches it can act as \
             a member",
        ),
        (is_generated, "it uses a self-signed certificate for clients, so they cannot distinguish it from an impostor"),
    ];
    faults
        .into_iter()
        .filter(|(holds, _)| *holds)
        .map(|(_, fault)| fault.to_owned())
        .reduce(|all, next| format!("{all}; {next}"))
}

fn certificate_unsuitable(report: &Report) -> Option<String> {
    let defect = report.host.certificate.as_ref()?.defect.as_ref()?;
    Some(format!("connections may fail with its TLS files: {defect}"))
}
