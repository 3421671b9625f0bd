//! The metrics that derive from the status of a member. They are computed for each scrape.

use super::{LabeledSeries, Latency, Registry, peer_label, seconds};
use crate::seam::Diagnostics;
use iosdb_core::{
    Latencies, Nanos,
    diagnosis::conditions,
    member_id,
    message::{Alarm, AlarmKind, Report, ReportedRole, Storage},
    service::Activity,
};
use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use std::fmt;

/// Name, value and help text. The metric is a counter if its name ends with `_total`, and a gauge otherwise.
type Row = (&'static str, fn(&Diagnostics) -> u64, &'static str);

#[rustfmt::skip]
const TABLE: &[Row] = &[
    ("ios_member_id", |diagnostics| diagnostics.report.status.node.0.into(), "The id of this member"),
    ("ios_member_starts_total", |diagnostics| diagnostics.report.status.incarnation.0,
        "How often this member has started with its current data directory"),
    ("ios_members", |diagnostics| diagnostics.report.status.members.len() as u64,
        "The number of members in the cluster"),
    ("ios_peers_connected", peers_connected, "The number of other members to which this member is connected"),
    ("ios_failures_survived", failures_survived,
        "How many more member failures the cluster can tolerate in the worst case. Only the leader knows which \
         members are far behind"),
    ("ios_addresses_checksum", addresses_checksum,
        "A checksum of the addresses of all members. It should be the same on all members"),
    ("ios_has_leader", |diagnostics| diagnostics.report.status.leader.is_some().into(),
        "1 if this member is the leader or follows a leader"),
    ("ios_view", |diagnostics| diagnostics.report.status.view.round,
        "The view, like a term in Raft. Every election raises it"),

    ("ios_commit_index", |diagnostics| diagnostics.report.status.commit_index.0,
        "The last log index that this member knows to be committed"),
    ("ios_applied_index", |diagnostics| diagnostics.report.status.applied.0,
        "The last log index that is applied. A member that lags behind the others is slow or partitioned"),
    ("ios_last_log_index", |diagnostics| diagnostics.report.status.last_index.0,
        "The last log index that this member stores"),
    ("ios_log_entries", |diagnostics| diagnostics.report.log_entries.used, "Entries in the log"),
    ("ios_log_entries_limit", |diagnostics| diagnostics.report.log_entries.limit,
        "The setting `length`. With this many log entries, the leader rejects writes until a snapshot is complete"),
    ("ios_log_entries_missing", |diagnostics| diagnostics.report.status.unreadable_entries,
        "Log entries that were lost on the disk and still have to be fetched from other members"),
    ("ios_log_incomplete", |diagnostics| diagnostics.report.status.log_incomplete.into(),
        "1 while the member repairs a log that has lost an unknown number of entries"),

    ("ios_revision", |diagnostics| diagnostics.report.status.revision.0, "The revision of the store"),
    ("ios_keys", |diagnostics| diagnostics.report.usage.keys, "Keys in the store"),
    ("ios_leases", |diagnostics| diagnostics.report.usage.leases, "Leases in the store"),
    ("ios_state_bytes", |diagnostics| diagnostics.report.usage.state.used,
        "Memory used by all keys, values and leases"),
    ("ios_state_quota_bytes", |diagnostics| diagnostics.report.usage.state.limit,
        "The cluster's quota, which is the lowest quota of any voter. Above it, writes that add data are rejected; 0 \
         if there is no quota"),
    ("ios_history_bytes", |diagnostics| diagnostics.report.usage.history.used,
        "Memory used by earlier versions of keys"),
    ("ios_history_limit_bytes", |diagnostics| diagnostics.report.usage.history.limit,
        "The cluster-wide hard limit on the history. At this size, each write discards the oldest versions"),

    ("ios_sessions", |diagnostics| diagnostics.report.status.sessions,
        "Open sessions of clients, in the whole cluster"),
    ("ios_requests_queued", |diagnostics| diagnostics.report.queued_commands.used,
        "Writes that are waiting to be proposed. This number stays above zero only under overload"),
    ("ios_client_connections", |diagnostics| diagnostics.report.host.clients.used,
        "Client connections on all addresses. The limit is `clients_max`"),
    ("ios_client_buffer_bytes", |diagnostics| diagnostics.report.host.client_memory.used,
        "Memory used for incomplete requests and unsent responses. The limit is `clients_memory`"),
    ("ios_client_connections_refused_total", |diagnostics| diagnostics.rejections.connections,
        "Connections that were rejected because of `clients_max` or the limit of open files"),
    ("ios_client_connections_out_of_memory_total", |diagnostics| diagnostics.rejections.out_of_memory,
        "Connections that were closed because `clients_memory` was used up"),

    ("ios_disk_writable", |diagnostics| (diagnostics.report.host.storage == Storage::Writable).into(),
        "1 if the data directory accepts writes; 0 if its disk is full, read-only or hangs, or the directory is gone"),
    ("ios_data_directory_gone", |diagnostics| matches!(diagnostics.report.host.storage, Storage::Gone(_)).into(),
        "1 if the data directory was deleted, replaced or unmounted. The member's data is then in memory only, so do \
         not stop the member before other members have the data"),
    ("ios_disk_free_bytes",
        |diagnostics| diagnostics.report.host.disk.limit.saturating_sub(diagnostics.report.host.disk.used),
        "Free space of the file system that holds the data directory"),
    ("ios_disk_size_bytes", |diagnostics| diagnostics.report.host.disk.limit,
        "Size of the file system that holds the data directory"),
    ("ios_scrub_passes_total", |diagnostics| diagnostics.report.scrub.passes,
        "Complete passes of the scrubber, which checks files and memory for corruption"),
    ("ios_scrub_damaged_files_total", |diagnostics| diagnostics.report.scrub.corrupt_files,
        "Files that the running member has found corrupted or missing. It repairs them, but its disk may be failing"),

    ("etcd_server_has_leader", |diagnostics| diagnostics.report.status.leader.is_some().into(),
        "The same as `ios_has_leader`"),
    ("etcd_server_is_leader", |diagnostics| (diagnostics.report.status.role == ReportedRole::Leader).into(),
        "1 if this member leads"),
    ("etcd_server_is_learner", |diagnostics| (diagnostics.report.status.role == ReportedRole::Learner).into(),
        "1 if this member has no vote"),
    ("etcd_debugging_mvcc_keys_total", |diagnostics| diagnostics.report.usage.keys, "The same as `ios_keys`"),
    ("etcd_debugging_mvcc_current_revision", |diagnostics| diagnostics.report.status.revision.0,
        "The same as `ios_revision`"),
    ("etcd_debugging_mvcc_compact_revision", |diagnostics| diagnostics.compacted.0,
        "The revision of the last compaction; 0 if there has been no compaction"),
    ("etcd_debugging_mvcc_db_compaction_keys_total", |diagnostics| diagnostics.activity.compacted_changes,
        "Key changes that compactions have removed from the history of the cluster"),
    ("etcd_debugging_mvcc_watcher_total", |diagnostics| diagnostics.watches.open,
        "Open watches of all clients of this member"),
    ("etcd_debugging_mvcc_slow_watcher_total", |diagnostics| diagnostics.watches.behind,
        "Watches that lag behind the revision of this member"),
    ("etcd_debugging_lease_granted_total", |diagnostics| diagnostics.activity.granted_leases,
        "Lease grants that this process has applied"),
    ("etcd_debugging_lease_renewed_total", |diagnostics| diagnostics.activity.renewed_leases,
        "Lease renewals that this process has applied. In etcd, only the leader counts them"),
    ("etcd_debugging_lease_revoked_total",
        |diagnostics| diagnostics.activity.revoked_leases + diagnostics.activity.expired_leases,
        "Lease revocations that this process has applied. As in etcd, expired leases count too"),
    ("etcd_debugging_mvcc_total_put_size_in_bytes", |diagnostics| diagnostics.activity.put_bytes,
        "Total bytes of the keys and values in the puts that this process has applied"),
    ("etcd_debugging_auth_revision", |diagnostics| diagnostics.auth_revision,
        "Increases with each change of users or roles, and when authentication is turned on or off"),
    ("etcd_debugging_server_lease_expired_total", |diagnostics| diagnostics.activity.expired_leases,
        "Lease expirations that this process has applied. In etcd, only the leader counts them"),
    ("etcd_server_proposals_committed_total", |diagnostics| diagnostics.report.status.commit_index.0,
        "The same as `ios_commit_index`. Unlike in etcd, a log entry holds a batch of writes"),
    ("etcd_server_proposals_applied_total", |diagnostics| diagnostics.report.status.applied.0,
        "The same as `ios_applied_index`"),
    ("etcd_server_proposals_pending",
        |diagnostics| diagnostics.report.status.last_index.0.saturating_sub(diagnostics.report.status.commit_index.0),
        "Entries at the end of this member's log that it does not know to be committed"),
    ("etcd_mvcc_db_total_size_in_bytes", |diagnostics| diagnostics.report.usage.database_bytes(),
        "The size that the quota limits: the same as `ios_state_bytes`, but at least 1"),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", |diagnostics| diagnostics.report.usage.database_bytes(),
        "The same as the total size, because free space never counts against the quota in Ios"),
];

/// These metrics are gauges although their names end with `_total`, because etcd names them so.
const GAUGES_NAMED_TOTAL: [&str; 3] =
    ["etcd_debugging_mvcc_keys_total", "etcd_debugging_mvcc_watcher_total", "etcd_debugging_mvcc_slow_watcher_total"];

fn peers_connected(diagnostics: &Diagnostics) -> u64 {
    let status = &diagnostics.report.status;
    status.reachable.iter().filter(|peer| **peer != status.node).count() as u64
}

fn failures_survived(Diagnostics { report, .. }: &Diagnostics) -> u64 {
    let broken = (report.host.storage != Storage::Writable).then_some(report.status.node);
    let down = report.lagging.iter().copied().chain(broken).collect();
    report.layout().map_or(0, |layout| layout.survival(down).tolerated_failures() as u64)
}

fn addresses_checksum(Diagnostics { report, .. }: &Diagnostics) -> u64 {
    crc32fast::hash(format!("{:?}{:?}", report.host.peer_addresses, report.client_addresses).as_bytes()).into()
}

impl Diagnostics {
    /// The rows of [`TABLE`], plus the metrics that have labels or whose values are not unsigned integers.
    pub(super) fn metrics(&self) -> Registry {
        let registry = Registry::default();
        let report = &self.report;
        let Report { status, host, .. } = report;
        for (name, value, help) in TABLE {
            match name.ends_with("_total") && !GAUGES_NAMED_TOTAL.contains(name) {
                true => registry.add(name, help, ConstCounter::new(value(self))),
                false => registry.add(name, help, ConstGauge::new(value(self))),
            }
        }
        let flag = |is_set: bool| ConstGauge::new(u64::from(is_set));
        registry.declare_labeled(
            "ios_build_info",
            "The running version, as a label",
            "version",
            [(&host.version, flag(true))],
        );
        let id = peer_label(status.node);
        registry.declare_labeled(
            "etcd_server_id",
            "The id that `etcdctl` shows, as a label",
            "server_id",
            [(id, flag(true))],
        );
        let cluster = status.cluster.map_or("none".to_owned(), |cluster| cluster.to_string());
        let help = "The id of the cluster, as a label. It should be the same on all members";
        registry.declare_labeled("ios_cluster_info", help, "cluster_id", [(cluster, flag(true))]);
        let help =
            "1 for the current role of this member, and 0 for all other roles. Exactly one member should be the leader";
        let label = |role: ReportedRole| if role == ReportedRole::PreCandidate { "pre_candidate" } else { role.name() };
        registry.declare_labeled(
            "ios_role",
            help,
            "role",
            ReportedRole::ALL.map(|role| (label(role), flag(role == status.role))),
        );
        let conditions =
            conditions::ALL.iter().map(|condition| (condition.name, flag(condition.describe(report).is_some())));
        let help = "1 while the member has the named condition, such as `disk-full`. The runbook lists all conditions";
        registry.declare_labeled("ios_condition", help, "name", conditions);

        let leader = ConstGauge::new(status.leader.map_or(-1, |leader| i64::from(leader.0)));
        registry.add("ios_leader_id", "The id of the leader, or -1 if this member knows none", leader);
        let time = ConstGauge::new(host.unix_ns as f64 / 1e9);
        registry.add("ios_time_seconds", "The Unix time on this member, for detecting clock skew", time);
        let expiry = ConstGauge::new(
            host.certificate.as_ref().map_or(f64::INFINITY, |certificate| certificate.not_after as f64),
        );
        let help = "The earliest expiry in the certificate chain in use, as a Unix time; `+Inf` without TLS";
        registry.add("ios_tls_certificate_expiry_timestamp_seconds", help, expiry);
        let backup = report.usage.backup.filter(|backup| backup.time.is_known());
        let now = status.wall_clock_time;
        let age = ConstGauge::new(backup.map_or(f64::INFINITY, |backup| now.since(backup.time).0 as f64 / 1e9));
        let help = "The age of the last backup that `ios backup` has reported; `+Inf` if there is none";
        registry.add("ios_backup_age_seconds", help, age);
        let age = ConstGauge::new(report.scrub.age.map_or(f64::INFINITY, seconds));
        let help = "The time since the scrubber's last complete pass, or since the start; `+Inf` if it is off";
        registry.add("ios_scrub_age_seconds", help, age);
        // Alerts divide the used size by the quota. So "no quota" is reported as infinity, because 0 would make those
        // alerts fire.
        let quota =
            Some(report.usage.state.limit).filter(|limit| *limit > 0).map_or(f64::INFINITY, |limit| limit as f64);
        let help = "The quota `max_state_bytes`; `+Inf` if there is none";
        registry.add("etcd_server_quota_backend_bytes", help, ConstGauge::new(quota));

        let Latencies { writes, reads, sessions } = self.latencies.clone();
        let kinds = [("write", writes), ("read", reads), ("session", sessions)]
            .map(|(kind, histogram)| (kind, Latency(histogram)));
        let help = "Latency from the arrival of a request to its response, on any port. Rejected requests do not count";
        registry.declare_labeled("ios_request_duration_seconds", help, "kind", kinds);
        let help = "The TTLs of the leases granted since this process started, in seconds";
        registry.add("etcd_debugging_lease_ttl_total", help, LeaseTtls(self.activity));
        add_peers(&registry, self);
        add_alarms(&registry, report);
        registry
    }
}

fn add_peers(registry: &Registry, diagnostics: &Diagnostics) {
    let status = &diagnostics.report.status;
    let mut links = diagnostics.learners.clone();
    for member in status.members.iter().chain(&status.reachable) {
        *links.entry(*member).or_default() |= status.reachable.contains(member);
    }
    let series = |member, is_set: bool| {
        (vec![("Local", peer_label(status.node)), ("Remote", peer_label(member))], ConstGauge::new(u64::from(is_set)))
    };
    let known = links.keys().map(|member| series(*member, true));
    let help = "1 for each member of the cluster, including this one and learners";
    registry.add("etcd_network_known_peers", help, LabeledSeries(known.collect()));
    links.remove(&status.node);
    let active = links.into_iter().map(|(peer, is_linked)| series(peer, is_linked));
    let help = "1 while this member is connected to the member in the label";
    registry.add("etcd_network_active_peers", help, LabeledSeries(active.collect()));
}

fn add_alarms(registry: &Registry, report: &Report) {
    let member = member_id(report.status.node);
    let active = report.usage.active_alarms(member, &report.host.storage);
    let own = [AlarmKind::NoSpace, AlarmKind::Corrupt].map(|kind| Alarm { member, kind });
    let inactive = own.iter().filter(|alarm| !active.contains(alarm));
    let series = active.iter().chain(inactive).map(|alarm| {
        let labels = vec![("alarm_type", alarm.kind.to_string()), ("server_id", format!("{:x}", alarm.member))];
        (labels, ConstGauge::new(u64::from(active.contains(alarm))))
    });
    let help = "1 for each alarm that `etcdctl alarm list` shows at this member";
    registry.add("etcd_debugging_server_alarms", help, LabeledSeries(series.collect()));
}

#[derive(Debug)]
struct LeaseTtls(Activity);

impl EncodeMetric for LeaseTtls {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let Activity { granted_leases, granted_ttls, granted_ttl_millis, .. } = self.0;
        let bounds = (0..).map(|exponent| seconds(Nanos::secs(1 << exponent)));
        let buckets: Vec<_> = granted_ttls.into_iter().zip(bounds).map(|(count, bound)| (bound, count)).collect();
        encoder.encode_histogram::<NoLabelSet>(granted_ttl_millis as f64 / 1e3, granted_leases, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}
