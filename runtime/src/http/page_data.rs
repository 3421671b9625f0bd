//! The data that pages are rendered from: the state of the node and the counters of the event loop.

use crate::{
    conditions::{self, Condition},
    disk::SyncTimes,
    etcd::tls::TlsStatus,
    notes::Counters,
};
use iosdb_core::{
    histogram::Latencies,
    message::{AlarmKind, Refusals, Report, Status},
};
use std::collections::BTreeMap;

/// All roles: the name in [`Status::role`], and the name in metrics.
pub(super) const ROLES: [(&str, &str); 9] = [
    ("opening", "opening"),
    ("founding", "founding"),
    ("learner", "learner"),
    ("follower", "follower"),
    ("pre-candidate", "pre_candidate"),
    ("candidate", "candidate"),
    ("recovering", "recovering"),
    ("leader", "leader"),
    ("stopping", "stopping"),
];

/// The state of a member at one moment.
pub(crate) struct PageData<'a> {
    pub(crate) report: Report,
    pub(crate) counters: &'a Counters,
    pub(crate) latencies: &'a Latencies,
    /// When the node was started, in nanoseconds since 1970.
    pub(crate) started_unix_ns: u64,
    pub(crate) unplanned_elections: u64,
    /// The refusals since the start.
    pub(crate) refusals: Refusals,
    /// Bytes held for clients of the native protocol.
    pub(crate) clients_held: u64,
    /// Messages to peers dropped because a queue was full.
    pub(crate) dropped: u64,
    pub(crate) sync_times: &'a SyncTimes,
    /// Disk operations under way.
    pub(crate) disk_outstanding: usize,
}

/// Counters of the port for HTTP and clients of etcd.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Traffic<'a> {
    pub(crate) connections: usize,
    /// Connections closed because there were too many.
    pub(crate) evicted: u64,
    pub(crate) watches: usize,
    pub(crate) responses: &'a BTreeMap<u16, u64>,
    /// `None` without TLS.
    pub(crate) tls: Option<&'a TlsStatus>,
    pub(crate) handshake_failures: u64,
}

/// One condition of readiness.
pub(super) struct Check {
    pub(super) name: &'static str,
    /// The problem, or `None` if the condition holds.
    pub(super) failed: Option<String>,
}

impl PageData<'_> {
    pub(crate) fn follows(&self) -> bool {
        self.report.status.leader.is_some_and(|leader| leader != self.report.status.node)
    }

    /// The conditions under which the member can serve clients, and counts in a quorum.
    pub(super) fn checks(&self) -> [Check; 6] {
        let Status { role, leader, node, reachable, .. } = &self.report.status;
        // A learner has no vote. If it were ready, a rolling restart would stop another member, and lose the quorum.
        let runs = !matches!(role.as_str(), "opening" | "founding" | "learner" | "stopping");
        let hears = leader.is_none_or(|leader| leader == *node || reachable.contains(&leader));
        let recovers = *leader == Some(*node) && role == "recovering";
        let check = |name, holds: bool, why: String| Check { name, failed: (!holds).then_some(why) };
        let silent =
            leader.map_or("there is no leader to hear from".to_owned(), |leader| format!("no link to {leader}"));
        let disk = [
            conditions::DATA_DIRECTORY_GONE,
            conditions::DISK_FULL,
            conditions::DISK_READ_ONLY,
            conditions::DISK_PERMISSION_DENIED,
            conditions::DISK_STALLED,
            conditions::OUT_OF_RESOURCES,
        ];
        [
            check("running", runs && !recovers, format!("the node is {role}")),
            check("leader-known", leader.is_some(), format!("no leader is known; the node is {role}")),
            check("leader-heard", hears && leader.is_some(), silent),
            self.none_of("caught-up", &[conditions::REPAIRING, conditions::BEHIND]),
            self.none_of("writable", &disk),
            self.none_of("committing", &[conditions::COMMITS_STALLED]),
        ]
    }

    /// Further checks for `/health`. They leave the member ready, because they fail at all members at once, and clients
    /// must still get through: to read, to delete keys, or to clear an alarm.
    pub(super) fn health_checks(&self) -> [Check; 4] {
        let alarm = |kind| {
            let is_raised = self.report.usage.alarms.iter().any(|alarm| alarm.kind == kind);
            let is_full = kind == AlarmKind::NoSpace && conditions::QUOTA_EXCEEDED.describe(&self.report).is_some();
            (is_raised || is_full).then(|| format!("ALARM {kind}"))
        };
        [
            Check { name: "NOSPACE", failed: alarm(AlarmKind::NoSpace) },
            Check { name: "CORRUPT", failed: alarm(AlarmKind::Corrupt) },
            self.none_of("log-space", &[conditions::LOG_FULL]),
            self.none_of("certificate", &[conditions::CERTIFICATE_INVALID]),
        ]
    }

    fn none_of(&self, name: &'static str, conditions: &[Condition]) -> Check {
        Check { name, failed: conditions.iter().find_map(|condition| condition.describe(&self.report)) }
    }
}
