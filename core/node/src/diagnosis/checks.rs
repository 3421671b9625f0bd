//! The checks for a member that has responded.
//!
//! Most problems are [conditions] that a member detects by itself. The other checks compare members. For each member,
//! only the first problem that [`ROOT_CAUSE_CHECKS`] find is reported, because later ones usually follow from it. All
//! problems that [`INDEPENDENT_CHECKS`] find are reported.

use super::{
    Diagnosis, LastResort, Observations, Problem, Remedy, Step, addresses,
    conditions::{self, Condition},
    consensus, copies,
    observations::{Subject, most_common},
    quarantine,
};
use crate::{
    message::{Report, ReportedRole, Status},
    time::Nanos,
};
use Check::{CrossMember, Local, Simple};
use alloc::{format, vec::Vec};

/// Clock skew above this value causes a warning. More skew makes it hard to correlate the logs of several members.
const CLOCK_SKEW_MAX: Nanos = Nanos::secs(1);

enum Check {
    /// A condition whose remedy is [`Step::RemoveCause`].
    Simple(&'static Condition),
    /// A condition, and the function that chooses its remedy.
    Local(&'static Condition, fn(&Subject<'_>) -> Remedy),
    /// A problem that shows only in the reports of several members: its name, and the function that checks for it.
    CrossMember(&'static str, fn(&Subject<'_>) -> Option<Diagnosis>),
}

/// Checks for current problems. Causes are listed before their consequences.
const ROOT_CAUSE_CHECKS: &[Check] = &[
    Local(&conditions::QUARANTINED, quarantine::quarantined),
    CrossMember(conditions::LOG_FORKED.name, quarantine::forked),
    CrossMember("other-cluster", cluster_mismatch),
    CrossMember("other-member", second_leader),
    CrossMember(conditions::LISTENS_ON_LOOPBACK.name, addresses::harmful_loopback),
    CrossMember(addresses::ADDRESSES_DIFFER, addresses::harmful_mismatch),
    CrossMember(conditions::ADDRESS_CHANGED.name, addresses::address_changed),
    CrossMember("other-member", id_mismatch),
    CrossMember("state-differs", state_mismatch),
    Local(&conditions::DATA_DIRECTORY_GONE, consensus::data_directory_gone),
    Simple(&conditions::DISK_FULL),
    Simple(&conditions::DISK_READ_ONLY),
    Simple(&conditions::DISK_PERMISSION_DENIED),
    Simple(&conditions::DISK_STALLED),
    Simple(&conditions::OUT_OF_RESOURCES),
    Local(&conditions::REFUSED, quarantine::link_rejected),
    Local(&conditions::COPIED_DIRECTORY, copies::copied_directory),
    Local(&conditions::BOOTSTRAPPING, consensus::bootstrapping),
    CrossMember(conditions::LEARNER.name, consensus::learner),
    Local(&conditions::NO_LEADER, consensus::no_leader),
    CrossMember("stale-view", consensus::stale_view),
    Local(&conditions::BEHIND, |_| Step::WaitForCatchUp.into()),
    CrossMember(conditions::PEER_UNREACHABLE.name, consensus::partitioned),
    Local(&conditions::COMMITS_STALLED, |_| Step::FixMembers.into()),
];

/// Checks for independent problems, and for warnings.
const INDEPENDENT_CHECKS: &[Check] = &[
    Local(&conditions::REPAIRING, consensus::repairing),
    Simple(&conditions::LOG_FULL),
    Local(&conditions::QUOTA_EXCEEDED, quota),
    Simple(&conditions::TOO_SMALL),
    Simple(&conditions::ALARM),
    Simple(&conditions::CONNECTIONS_REFUSED),
    Simple(&conditions::CERTIFICATE_INVALID),
    Local(&conditions::FOREIGN_MEMBER, quarantine::foreign_member),
    Simple(&conditions::OVERLOADED),
    Simple(&conditions::CLIENT_MEMORY),
    Simple(&conditions::NOT_DURABLE),
    Simple(&conditions::ROOT_ON_LOOPBACK),
    Simple(&conditions::FOR_TESTS),
    Simple(&conditions::DISK_DAMAGED),
    Simple(&conditions::DISK_SLOW),
    Simple(&conditions::DISK_NEARLY_FULL),
    Simple(&conditions::MEMORY_NEARLY_FULL),
    Simple(&conditions::FILE_LIMIT_LOW),
    Simple(&conditions::CONNECTIONS_NEARLY_FULL),
    Simple(&conditions::LOG_NEARLY_FULL),
    Local(&conditions::QUOTA_NEARLY_FULL, quota),
    Simple(&conditions::SMALLEST_MEMBER),
    Simple(&conditions::MANY_ELECTIONS),
    Simple(&conditions::BACKUP_OVERDUE),
    Simple(&conditions::CERTIFICATE_EXPIRING),
    Simple(&conditions::CERTIFICATE_REJECTED),
    Simple(&conditions::CERTIFICATE_UNSUITABLE),
    Simple(&conditions::TLS_WITHOUT_IDENTITY),
    CrossMember("versions-differ", version_mismatch),
    CrossMember(addresses::ADDRESSES_DIFFER, addresses::harmless_mismatch),
    CrossMember(conditions::LISTENS_ON_LOOPBACK.name, addresses::harmless_loopback),
    CrossMember("clock-off", clock_skew),
];

/// The name of each check for a member that responds, and whether its remedy is always [`Step::RemoveCause`] alone.
pub fn check_names() -> impl Iterator<Item = (&'static str, bool)> {
    ROOT_CAUSE_CHECKS.iter().chain(INDEPENDENT_CHECKS).map(|check| (check.name(), matches!(check, Simple(_))))
}

/// Runs all checks on the member at `position`.
pub(super) fn run_all(observations: &Observations<'_>, position: usize, report: &Report) -> Vec<Problem> {
    let subject =
        Subject { observations, position, member: &observations.members[position], report, status: &report.status };
    let run = |check: &Check| Some(Problem::new(check.name(), Some(position), check.run(&subject)?));
    let mut problems = Vec::from_iter(ROOT_CAUSE_CHECKS.iter().find_map(run));
    // A copy may wait in vain for a voter that has forked or rejects it. Accepting the copy then loses the least.
    if let Some(cause) = problems.first_mut().filter(|cause| cause.name != conditions::COPIED_DIRECTORY.name)
        && report.quarantine.is_none()
        && !observations.has_leader_in(report.status.cluster)
    {
        cause.remedy.last_resorts.splice(..0, copies::copied_directory(&subject).last_resorts);
    }
    for check in INDEPENDENT_CHECKS {
        let is_split = check.name() == conditions::FOREIGN_MEMBER.name && quarantine::is_split(report);
        let is_error = matches!(check, Simple(condition) | Local(condition, _) if condition.is_error);
        problems.extend(run(check).map(|problem| Problem { is_current: is_split || is_error, ..problem }));
    }
    problems
}

impl Check {
    fn name(&self) -> &'static str {
        match self {
            Simple(condition) | Local(condition, _) => condition.name,
            CrossMember(name, _) => name,
        }
    }

    fn run(&self, subject: &Subject<'_>) -> Option<Diagnosis> {
        match self {
            Simple(condition) => Some((condition.describe(subject.report)?, Step::RemoveCause.into())),
            Local(condition, remedy) => Some((condition.describe(subject.report)?, remedy(subject))),
            CrossMember(_, check) => check(subject),
        }
    }
}

fn quota(_: &Subject<'_>) -> Remedy {
    Step::RemoveCause.or_else(LastResort::DeleteKeys)
}

fn cluster_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    let Subject { observations, member, status, .. } = subject;
    let report = observations.newest_report().filter(|report| report.quarantine.is_none())?;
    if report.status.cluster.is_none() || !observations.is_outside_cluster(subject.report) {
        return None;
    }
    let other =
        observations.members.iter().position(|other| other.report().is_some_and(|own| core::ptr::eq(own, report)))?;
    let description = format!("it belongs to another cluster than {}", report.status.node);
    // The examined member may be listening at an address that the other cluster has assigned to one of its own members.
    // If so, the other cluster may know the command that starts that member.
    let Some((expected_id, _)) = report.client_addresses.iter().find(|(_, address)| *address == member.endpoint) else {
        // Two clusters of one family that know no address of each other cannot settle which one serves.
        let remedy = match subject.report.is_relative_of(report) {
            true => Step::SeparateClusters.or_else(LastResort::StopAndRejoin),
            false => Step::SeparateClusters.into(),
        };
        return status.cluster.map(|_| (description, remedy));
    };
    // If the member already runs with the expected command, a restart would only start it on the same data again.
    let expected_options = report.member_startup_options.get(expected_id);
    let remedy = match expected_options.zip(member.startup_options) {
        Some((expected, own)) if expected.start != own.start && !own.stop.is_empty() => {
            Step::StartExpectedMember { stop: own.stop.clone(), start: expected.start.clone() }.into()
        }
        // A cluster that has not completed its bootstrap cannot be joined.
        _ if observations.is_bootstrap_incomplete() => Step::RestoreIdentity { other }.into(),
        _ => Step::RestoreIdentity { other }.or_else(LastResort::StopAndRejoin),
    };
    Some((description, remedy))
}

/// A copy that is a quorum by itself has no peer that could reject it.
fn second_leader(subject: &Subject<'_>) -> Option<Diagnosis> {
    let knows = |own: &Status, other: &Status| own.node != other.node && own.members.contains(&other.node);
    let twin = subject.other_reports().find(|other| {
        [subject.status, &other.status].iter().all(|status| status.role == ReportedRole::Leader)
            && other.addresses.peer != subject.report.addresses.peer
            && !(knows(subject.status, &other.status) && knows(&other.status, subject.status))
    })?;
    let address = twin.addresses.peer.as_ref()?;
    let description = format!("the process at {address} leads this cluster too, so one of the two runs on a copy");
    Some((description, Step::StopOneLeader.into()))
}

fn id_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    // The addresses of an earlier epoch may have been given to other members since.
    let epoch = subject.newest_report().status.view.epoch();
    let current = subject.other_reports().chain([subject.report]).filter(|report| report.status.view.epoch() == epoch);
    let endpoint = subject.member.endpoint;
    let mut known_addresses = current.flat_map(|report| &report.client_addresses);
    let (expected, _) =
        known_addresses.find(|(node, address)| *address == endpoint && **node != subject.status.node)?;
    let description = format!("{endpoint} is the address of {expected}, but {} responds there", subject.status.node);
    Some((description, Step::CheckMemberIds.into()))
}

fn state_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    let Status { applied, state_hash, .. } = subject.status;
    let comparable = subject.other_reports().map(|other| &other.status).filter(|other| other.applied == *applied);
    let (agreeing, differing): (Vec<&Status>, _) = comparable.partition(|other| other.state_hash == *state_hash);
    // The examined member is reported only if its hash is not shared by a majority of the members at this index.
    // Otherwise the members that differ are reported.
    let diverged = differing.first().filter(|_| agreeing.len() < differing.len())?;
    Some((format!("its data differs from that of {} at index {applied}", diverged.node), Step::RemoveCause.into()))
}

fn version_mismatch(subject: &Subject<'_>) -> Option<Diagnosis> {
    let version = most_common(subject.observations.reports().map(|report| &report.host.version))?;
    let mut others = subject.observations.reports().filter(|_| *version != subject.report.host.version);
    let other = others.find(|other| other.host.version == *version)?;
    let description = format!("it runs {}, {} runs {version}", subject.report.host.version, other.status.node);
    Some((description, Step::RemoveCause.into()))
}

fn clock_skew(subject: &Subject<'_>) -> Option<Diagnosis> {
    // The skew is measured from the median of all clocks. The observer's clock counts too, with an offset of 0.
    let responding = subject.observations.members.iter().filter(|other| other.response.is_ok());
    let mut offsets: Vec<i64> = responding.map(|other| other.clock_offset_ns).collect();
    offsets.push(0);
    offsets.sort_unstable();
    let offset = subject.member.clock_offset_ns.saturating_sub(offsets[(offsets.len() - 1) / 2]);
    let skew = offset.unsigned_abs();
    let tenths = skew.saturating_add(50_000_000) / 100_000_000;
    let direction = if offset > 0 { "ahead" } else { "behind" };
    (skew > CLOCK_SKEW_MAX.0 + subject.member.latency.0)
        .then(|| (format!("its clock is {}.{}s {direction}", tenths / 10, tenths % 10), Step::RemoveCause.into()))
}
