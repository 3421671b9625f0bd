//! The data that pages are rendered from: the state of the node and the counters of the event loop.

use crate::{disk::SyncTimes, etcd::tls::TlsStatus, host_info::HostInfo, notes::Counters};
use ios_core::{
    histogram::Latencies,
    message::{Report, Status, Storage},
};
use std::collections::BTreeMap;

/// All roles: the name in [`Status::role`], and the name in metrics.
pub(super) const ROLES: [(&str, &str); 8] = [
    ("opening", "opening"),
    ("founding", "founding"),
    ("follower", "follower"),
    ("pre-candidate", "pre_candidate"),
    ("candidate", "candidate"),
    ("recovering", "recovering"),
    ("leader", "leader"),
    ("stopping", "stopping"),
];

/// A ready member lags by at most this many entries: the widest window, and the limit of the alert `IosMemberBehind`.
const LAG_MAX: u64 = 4096;

/// The state of a member at one moment.
pub(crate) struct PageData<'a> {
    pub(crate) report: Report,
    pub(crate) counters: &'a Counters,
    pub(crate) latencies: &'a Latencies,
    pub(crate) host_info: &'a HostInfo,
    pub(crate) clients: usize,
    /// Client connections refused because the limit was reached.
    pub(crate) clients_refused: u64,
    /// Bytes held for clients.
    pub(crate) clients_held: usize,
    /// Messages to peers dropped because a queue was full.
    pub(crate) dropped: u64,
    pub(crate) sync_times: &'a SyncTimes,
    /// Disk operations under way.
    pub(crate) disk_outstanding: usize,
    /// Whether the data directory accepts writes.
    pub(crate) storage: Storage,
    /// Committed entries that are not executed yet; `None` during a repair ([`ios_core::Node::lag`]).
    pub(crate) lag: Option<u64>,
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
    pub(super) fn checks(&self) -> [Check; 5] {
        let Status { role, leader, node, reachable, .. } = &self.report.status;
        // A learner has no vote. If it were ready, a rolling restart would stop another member, and lose the quorum.
        let runs = !matches!(role.as_str(), "opening" | "founding" | "learner" | "stopping");
        let hears = leader.is_none_or(|leader| leader == *node || reachable.contains(&leader));
        let recovers = *leader == Some(*node) && role == "recovering";
        let check = |name, holds: bool, why: String| Check { name, failed: (!holds).then_some(why) };
        let silent =
            leader.map_or("there is no leader to hear from".to_owned(), |leader| format!("no link to {leader}"));
        let behind = match self.lag {
            Some(lag) => format!("the node is {lag} entries behind"),
            None => "the node waits for a snapshot, or repairs its log".to_owned(),
        };
        [
            check("running", runs && !recovers, format!("the node is {role}")),
            check("leader-known", leader.is_some(), format!("no leader is known; the node is {role}")),
            check("leader-heard", hears && leader.is_some(), silent),
            check("caught-up", self.lag.is_some_and(|lag| lag <= LAG_MAX), behind),
            check(
                "writable",
                self.storage == Storage::Writable,
                "the disk takes no writes; see `ios doctor`".to_owned(),
            ),
        ]
    }
}
