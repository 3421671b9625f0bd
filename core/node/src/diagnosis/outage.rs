//! The remedies for a cluster that is not known to commit writes.

use super::{
    BlindSpot, DirectoryState, LastResort, MEMBER_DOWN, Observation, Observations, Problem, SilenceCause, Step,
    conditions::{COMMITS_STALLED, NO_LEADER},
    observations::{is_stuck_in_bootstrap, takes_part},
};
use crate::{
    configuration::Configuration,
    ids::{Index, NodeId, NodeSet},
    message::{Report, ReportedRole, Status, Storage},
    quorum::QuorumSystem,
};
use alloc::{
    borrow::ToOwned,
    format,
    string::{String, ToString},
    vec::Vec,
};

const NO_COMMITS: &str = "new writes cannot be committed";

/// Says that no leader was found. The text claims an outage only if the members that could not be examined cannot be
/// serving either.
pub fn describe_missing_leader(observations: &Observations<'_>) -> String {
    let Some(newest) = observations.newest_report() else {
        return "no member responds to this machine, so the state of the cluster is unknown".to_owned();
    };
    let votes = |node: &NodeId| !observations.is_reader(*node);
    let responding = observations.statuses().map(|status| status.node).filter(votes).count();
    let member_count = newest.status.members.iter().copied().filter(votes).count();
    let readers = if observations.statuses().count() > responding { ", not counting readers" } else { "" };
    let counts = format!("{responding} of {member_count} members respond{readers}");
    let may_commit = |unseen| configuration_of(newest).is_none_or(|known| known.quorums().has_phase2_quorum(unseen));
    match observations.blind_spot() {
        Some(BlindSpot::Members(unseen)) if may_commit(unseen) => {
            let observer = observations.observer.map_or("this machine".to_owned(), |node| node.to_string());
            let unseen = unseen.iter().map(|node| node.to_string()).collect::<Vec<_>>().join(" and ");
            format!(
                "{observer} cannot reach {unseen}, which may still be serving. No leader is known here, and {counts}"
            )
        }
        _ => format!("{NO_COMMITS}: there is no leader, and {counts}"),
    }
}

fn configuration_of(report: &Report) -> Option<Configuration> {
    Configuration::new(report.spec.clone()?).ok()
}

/// Diagnoses a cluster that commits nothing, although its quorum is not known to be lost.
pub(super) fn failed_commit(observations: &Observations<'_>, description: String) -> Problem {
    let name = match observations.leader() {
        Some(_) => COMMITS_STALLED.name,
        None if observations.reports().next().is_none() => MEMBER_DOWN,
        None => NO_LEADER.name,
    };
    let has_cause = |causes: &[SilenceCause]| {
        observations.members.iter().filter_map(Observation::cause).any(|cause| causes.contains(&cause))
    };
    let may_be_stopped = has_cause(&[SilenceCause::Stopped, SilenceCause::Unreachable, SilenceCause::Unresponsive]);
    let is_starting = has_cause(&[SilenceCause::Starting]);
    let remedy = if is_starting && !may_be_stopped && observations.has_quorum_in(observations.cluster()) {
        // No member is lost, so there is no reason to give up writes.
        Step::StartMembers.into()
    } else if is_starting || may_be_stopped {
        Step::StartMembers.or_else(takeover(observations).unwrap_or(LastResort::Rebuild))
    } else {
        let awaited = observations.reports().find_map(|report| report.awaited_time_of_day);
        awaited.map_or(Step::FixMembers, Step::SetClocks).into()
    };
    Problem::new(name, None, (description, remedy))
}

/// Detects a permanently lost quorum. A member counts as lost only if its data directory is known to be gone,
/// or if it runs with a disk that may not vote. Returns `None` if the remaining members can serve.
pub(super) fn lost_quorum(observations: &Observations<'_>) -> Option<Problem> {
    let problem =
        |cause: &str, remedy| Some(Problem::new(NO_LEADER.name, None, (format!("{NO_COMMITS}: {cause}"), remedy)));
    if has_no_data(observations) {
        return problem("no member has any data", Step::MountAllDisks.or_else(LastResort::RestoreBackup));
    }
    // If a running member has lost its directory, its memory might hold the only copy of the data. Recovery is then not
    // advised, because it would stop that member.
    let runs_without_directory = observations.reports().any(|report| matches!(report.host.storage, Storage::Gone(_)));
    if observations.has_leader()
        || observations.is_taken_over()
        || observations.is_new_cluster()
        || runs_without_directory
    {
        return None;
    }
    // A member has no links to new or quarantined disks, so it cannot count them. And a member that has yielded to
    // another cluster has only the configuration of its own.
    let is_foreign = |report: &Report| {
        report.status.cluster.is_none()
            || report.quarantine.as_ref().is_some_and(|reason| reason.marker_incarnation().is_none())
    };
    if observations.observer.is_some() || observations.newest_report().is_some_and(is_foreign) {
        return None;
    }
    let cluster = observations.cluster();
    let configuration =
        observations.newest_report().map_or_else(|| observations.configured.clone(), configuration_of)?;
    let quorums = configuration.quorums();
    let members_where = |holds: &dyn Fn(&Observation<'_>) -> bool| -> NodeSet {
        quorums.members().iter().filter(|id| observations.member_of(cluster, *id).is_some_and(holds)).collect()
    };
    let lost = members_where(&|member| {
        member.lacks_data()
            || member.report().is_some_and(|report| {
                !takes_part(&report.status) || observations.is_outside_cluster(report) || is_stuck_in_bootstrap(report)
            })
    });
    let sealed = members_where(&|member| member.directory() == Some(DirectoryState::Sealed));
    if observations.reports().next().is_none() && sealed.is_empty() {
        return None;
    }
    let remaining = quorums.members().difference(lost).difference(sealed);
    // An incomplete log can be repaired only by a leader, and no election can rely on it.
    let incomplete = members_where(&|member| member.report().is_some_and(|report| report.status.log_incomplete));
    let is_stuck = |report: &Report| {
        let group = remaining.difference(report.forks.iter().copied().collect());
        !quorums.can_serve(group, incomplete) || report.quarantine.is_some()
    };
    if observations.reports_in(cluster).any(|report| !report.forks.is_empty())
        && observations.reports_in(cluster).all(is_stuck)
    {
        let cause = "the log has forked, and no group of members with the same log is a quorum";
        return problem(cause, Step::KeepForkedDirectories.or_else(takeover(observations)?));
    }
    if quorums.can_serve(remaining, incomplete) || lost.is_empty() {
        return None;
    }
    let lost_names = lost.iter().map(|node| node.to_string()).collect::<Vec<_>>().join(",");
    let shortage = match quorums.has_both_quorums(remaining) {
        true => "too few of the remaining members have a complete log",
        false => "the remaining members are not a quorum",
    };
    let cause = format!("the data of {lost_names} is gone or may not vote, and {shortage}");
    // `ios recover` can combine only disks of the key-value store, not those of an embedded service.
    let is_embedded = observations.reports().any(|report| report.service_versions.is_some());
    let should_combine = !sealed.is_empty() || !is_embedded && combining_saves_more(observations, quorums);
    let is_all_examined = observations.members.iter().all(|member| member.lacks_data() || member.response.is_ok());
    let last_resort = match takeover(observations) {
        Some(takeover) if !should_combine => takeover,
        None if is_all_examined => return None,
        _ => LastResort::CombineDisks { lost },
    };
    problem(&cause, Step::FindLostDisks.or_else(last_resort))
}

/// Whether every data directory is gone, or new. A learner with a new one waits for a cluster that no longer exists.
fn has_no_data(observations: &Observations<'_>) -> bool {
    let is_new = |Report { status, quarantine, may_shorten_members: is_restored, .. }: &Report| {
        let is_empty_learner = status.role == ReportedRole::Learner && status.last_index == Index::ZERO;
        (is_empty_learner || status.cluster.is_none() && !is_restored) && quarantine.is_none()
    };
    let has_learner = observations.statuses().any(|status| status.role == ReportedRole::Learner);
    let may_be_new = has_learner && observations.observer.is_none() && !observations.has_leader();
    observations.members.iter().all(|member| member.lacks_data() || may_be_new && member.report().is_some_and(is_new))
}

/// The members that respond and have data of the cluster, with their positions.
fn survivors<'a>(observations: &Observations<'a>) -> impl Iterator<Item = (usize, &'a Status)> {
    let cluster = observations.cluster();
    let reports =
        observations.members.iter().enumerate().filter_map(|(position, member)| Some((position, member.report()?)));
    reports
        .filter(move |(_, report)| cluster.is_some() && report.status.cluster == cluster)
        .filter(|(_, report)| report.quarantine.as_ref().is_none_or(|reason| reason.marker_incarnation().is_some()))
        .map(|(position, report)| (position, &report.status))
        // A new disk has nothing to take over until it has received its first snapshot or entries.
        .filter(|(_, status)| status.role != ReportedRole::Learner || status.applied > Index::ZERO)
}

/// The survivor with the most recent log. In a tie, a member that takes part in consensus is preferred.
fn freshest_survivor<'a>(observations: &Observations<'a>) -> Option<(usize, &'a Status)> {
    survivors(observations).max_by_key(|(_, status)| {
        (status.commit_index, status.last_index, takes_part(status), !observations.is_reader(status.node))
    })
}

fn takeover(observations: &Observations<'_>) -> Option<LastResort> {
    freshest_survivor(observations).map(|(survivor, _)| LastResort::TakeOver { survivor })
}

/// Whether combining all surviving disks saves more than a takeover by the freshest one. It does if another disk may
/// have writes that the freshest lacks, or if only the disks together are certain to have every committed write.
fn combining_saves_more(observations: &Observations<'_>, quorums: &QuorumSystem) -> bool {
    let Some((_, best)) = freshest_survivor(observations) else { return true };
    let voters = survivors(observations).filter(|(_, status)| takes_part(status)).map(|(_, status)| status.node);
    let is_complete = |disks| !quorums.has_phase2_quorum(quorums.members().difference(disks));
    survivors(observations).any(|(_, other)| {
        other.last_index > best.last_index
            || other.node != best.node && (best.log_incomplete || best.unreadable_entries > 0)
    }) || is_complete(voters.collect()) && !is_complete(NodeSet::only(best.node))
}
