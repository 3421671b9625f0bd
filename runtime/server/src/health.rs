//! The checks of a member's readiness and health, as in `/readyz` and `/health`.

use iosdb_core::{
    diagnosis::conditions::{self, Condition},
    message::{AlarmKind, Report, ReportedRole, Status},
};

/// The result of one check of readiness or health.
pub struct Check {
    pub name: &'static str,
    /// Why the check failed, or `None` if it passed.
    pub failure: Option<String>,
}

/// The checks that must pass for the member to serve clients and to count in a quorum.
pub fn readiness(report: &Report) -> [Check; 6] {
    let Status { role, leader, node, reachable, .. } = &report.status;
    // A learner has no vote. If it reported that it is ready, a rolling restart would go on to stop the next member,
    // and the cluster could lose its quorum.
    let is_running = !matches!(
        role,
        ReportedRole::Opening
            | ReportedRole::Bootstrapping
            | ReportedRole::Learner
            | ReportedRole::Stopping
            | ReportedRole::Quarantined
    );
    let causes = check_absent(
        report,
        "running",
        &[conditions::QUARANTINED, conditions::REFUSED, conditions::COPIED_DIRECTORY, conditions::BOOTSTRAPPING],
    );
    let cause = causes.failure.map(|cause| format!("; {cause}")).unwrap_or_default();
    let reaches_leader = leader.is_none_or(|leader| leader == *node || reachable.contains(&leader));
    let is_running = is_running && report.copy.is_none();
    let is_recovering = *leader == Some(*node) && *role == ReportedRole::Recovering;
    let check = |name, passes: bool, reason: String| Check { name, failure: (!passes).then_some(reason) };
    let no_link = leader.map_or("no leader is known".to_owned(), |leader| format!("no link to {leader}"));
    let storage_conditions = [
        conditions::DATA_DIRECTORY_GONE,
        conditions::DISK_FULL,
        conditions::DISK_READ_ONLY,
        conditions::DISK_PERMISSION_DENIED,
        conditions::DISK_STALLED,
        conditions::OUT_OF_RESOURCES,
        // A member that is too small is not ready, so that a rolling restart does not go on to shrink the next member.
        conditions::TOO_SMALL,
    ];
    [
        check("running", is_running && !is_recovering, format!("the node is {role}{cause}")),
        check("leader-known", leader.is_some(), format!("no leader is known; the node is {role}")),
        check("leader-heard", reaches_leader && leader.is_some(), no_link),
        check_absent(report, "caught-up", &[conditions::REPAIRING, conditions::BEHIND]),
        check_absent(report, "writable", &storage_conditions),
        check_absent(report, "committing", &[conditions::COMMITS_STALLED]),
    ]
}

/// Whether the member serves its clients. A learner does, and so does a member that cannot write to its disk.
pub(crate) fn is_serving(report: &Report) -> bool {
    let is_excused = |name| name == "writable" || name == "running" && report.status.role == ReportedRole::Learner;
    readiness(report).iter().all(|check| check.failure.is_none() || is_excused(check.name))
}

/// Further checks for `/health`. These checks fail at all members at once. They are not part of [`readiness`],
/// because clients must still reach a member then, in order to read or to delete keys.
pub fn health(report: &Report) -> [Check; 4] {
    let alarm = |kind| {
        let is_raised = report.usage.alarms.iter().any(|alarm| alarm.kind == kind);
        let full = conditions::QUOTA_EXCEEDED.describe(report).filter(|_| kind == AlarmKind::NoSpace);
        // The clients of the store expect etcd's text. An embedded service has no alarms, and gets the explanation.
        if report.service_versions.is_some() {
            return full;
        }
        (is_raised || full.is_some()).then(|| format!("ALARM {kind}"))
    };
    [
        Check { name: "NOSPACE", failure: alarm(AlarmKind::NoSpace) },
        Check { name: "CORRUPT", failure: alarm(AlarmKind::Corrupt) },
        check_absent(report, "log-space", &[conditions::LOG_FULL]),
        check_absent(report, "certificate", &[conditions::CERTIFICATE_INVALID]),
    ]
}

/// A check that passes if the member has none of these conditions.
fn check_absent(report: &Report, name: &'static str, conditions: &[Condition]) -> Check {
    Check { name, failure: conditions.iter().find_map(|condition| condition.describe(report)) }
}
