//! Tests the choice of remedies in clusters that have been changed, or that can be seen only in part.

use super::*;
use crate::{
    configuration::ConfigurationSpec,
    ids::{ClusterId, Epoch, Index, NodeId, NodeSet, View},
    message::{Handshake, Host, Report, ReportedRole, Status, Utilization},
    time::Nanos,
};
use alloc::{borrow::ToOwned, boxed::Box, collections::BTreeMap, format, vec};

const MEMBERS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
const ENDPOINTS: [&str; 3] = ["h0:2", "h1:2", "h2:2"];

fn addresses(port: u16) -> BTreeMap<NodeId, String> {
    MEMBERS.iter().map(|id| (*id, format!("h{}:{port}", id.0))).collect()
}

/// A member of a healthy cluster of three that n0 leads.
fn healthy(id: u8) -> Report {
    let status = Status {
        node: NodeId(id),
        cluster: Some(ClusterId(7)),
        role: if id == 0 { ReportedRole::Leader } else { ReportedRole::Follower },
        view: View { round: 1, node: NodeId(0) },
        leader: Some(NodeId(0)),
        members: MEMBERS.into(),
        reachable: MEMBERS.into(),
        commit_index: Index(100),
        applied: Index(100),
        ..Status::default()
    };
    let spec = ConfigurationSpec { members: MEMBERS.into(), ..ConfigurationSpec::default() };
    let host = Host { is_durable: true, peer_addresses: addresses(1), ..Host::default() };
    Report { status, client_addresses: addresses(2), lag: Some(0), spec: Some(spec), host, ..Report::default() }
}

fn cut_off(id: u8) -> Report {
    let mut report = healthy(id);
    report.status.role = ReportedRole::PreCandidate;
    report.status.leader = None;
    report.status.reachable = vec![NodeId(id)];
    report
}

/// The new disk of n2, which has not reached the current configuration in the log yet, and so knows no leader.
fn copying() -> Report {
    let mut report = healthy(2);
    report.status = Status { role: ReportedRole::Learner, leader: None, view: View::ZERO, ..report.status };
    report.status.commit_index = Index(40);
    report.status.applied = Index(40);
    report
}

/// A member whose addresses come from its configuration file. Only the file of n2 has that member's new addresses.
fn with_file_after_move(mut report: Report) -> Report {
    if report.status.node == NodeId(2) {
        report.host.peer_addresses.insert(NodeId(2), "new:1".to_owned());
        report.client_addresses.insert(NodeId(2), "new:2".to_owned());
    }
    report
}

fn observations(responses: &[Result<Report, SilenceCause>]) -> Observations<'_> {
    let members = responses.iter().zip(0..).map(|(response, id)| Observation {
        endpoint: ENDPOINTS[usize::from(id)],
        node: Some(NodeId(id)),
        response: response.as_ref().map_err(|&cause| Silence { cause, error: "error".to_owned(), directory: None }),
        startup_options: None,
        latency: Nanos::ZERO,
        clock_offset_ns: 0,
    });
    Observations { members: members.collect(), ..Observations::default() }
}

fn diagnose(responses: &[Result<Report, SilenceCause>]) -> Vec<Problem> {
    let observations = observations(responses);
    diagnose_cluster(&observations, (!observations.has_leader()).then(|| describe_missing_leader(&observations)))
}

fn remedies(responses: &[Result<Report, SilenceCause>]) -> Vec<(Option<usize>, Remedy)> {
    diagnose(responses).into_iter().map(|problem| (problem.member, problem.remedy)).collect()
}

#[test]
fn a_new_disk_that_knows_no_leader_is_said_to_be_copying() {
    let receiving = Report { lag: None, snapshot_received: Utilization { used: 1 << 20, limit: 4 << 20 }, ..copying() };
    for (learner, progress) in [(copying(), "is 60 entries behind"), (receiving, "25% of a snapshot of 4 MiB")] {
        let [problem] = &diagnose(&[Ok(healthy(0)), Ok(healthy(1)), Ok(learner)])[..] else { panic!("{progress}") };
        assert_eq!(problem.remedy, Step::WaitForCopy { leader: NodeId(0) }.into());
        assert!(problem.description.ends_with(progress), "{problem:?}");
    }
}

#[test]
fn a_member_without_a_leader_is_sent_to_the_leader_of_the_others() {
    let repairing = Report { lag: None, ..cut_off(2) };
    let remedies = remedies(&[Ok(healthy(0)), Ok(healthy(1)), Ok(repairing)]);
    assert_eq!(remedies, [(Some(2), Step::ReachLeader { leader: NodeId(0) }.into())]);
}

#[test]
fn a_member_that_is_cut_off_says_that_the_others_may_be_serving() {
    let responses = [Err(SilenceCause::Unreachable), Ok(cut_off(1)), Err(SilenceCause::Unreachable)];
    let observations = Observations { observer: Some(NodeId(1)), ..observations(&responses) };
    assert!(
        describe_missing_leader(&observations).starts_with("n1 cannot reach n0 and n2, which may still be serving")
    );
    let remedies = remedies(&responses);
    let unseen = NodeSet::only(NodeId(0)).with(NodeId(2));
    assert_eq!((remedies[0].0, remedies[0].1.blind_spot), (None, Some(BlindSpot::Members(unseen))));
    assert_eq!(remedies[1], (Some(0), Step::StartIfStopped.into()));
}

#[test]
fn a_member_whose_links_stay_open_in_a_partition_does_not_advise_restarting_the_others() {
    let mut isolated = cut_off(1);
    isolated.status.reachable = MEMBERS.into();
    let responses = [Err(SilenceCause::Unresponsive), Ok(isolated), Err(SilenceCause::Unresponsive)];
    let problems = diagnose_members(&Observations { observer: Some(NodeId(1)), ..observations(&responses) });
    for position in [0, 2] {
        assert_eq!(problems[position].remedy, Step::CheckLinkFrom { observer: NodeId(1) }.into());
    }
}

#[test]
fn members_that_are_known_to_be_stopped_are_no_blind_spot() {
    let problems = diagnose(&[Err(SilenceCause::Stopped), Ok(cut_off(1)), Err(SilenceCause::Stopped)]);
    assert!(problems[0].description.starts_with("new writes cannot be committed"), "{problems:?}");
    assert_eq!(problems[0].remedy, Step::StartMembers.or_else(LastResort::TakeOver { survivor: 1 }));
}

#[test]
fn a_single_empty_member_does_not_prove_that_the_cluster_is_lost() {
    let remedies = remedies(&[Err(SilenceCause::WaitsWithoutData)]);
    assert_eq!(remedies[0].1.last_resorts, [LastResort::RestoreBackup]);
    assert_eq!(remedies[0].1.blind_spot, Some(BlindSpot::UnknownMembers));
}

#[test]
fn abandoning_another_cluster_is_not_offered_while_it_has_a_leader() {
    let mut newcomer = cut_off(2);
    newcomer.status.role = ReportedRole::Quarantined;
    newcomer.status.cluster = None;
    let older = Handshake { cluster: Some(ClusterId(7)), ..Handshake::default() };
    newcomer.quarantine = Some(Quarantine::ClusterConflict(Box::new(older)));
    let remedy_beside = |others: [Result<Report, SilenceCause>; 2]| {
        let responses = Vec::from_iter(others.into_iter().chain([Ok(newcomer.clone())]));
        diagnose_members(&observations(&responses)).pop().unwrap().remedy
    };
    assert_eq!(remedy_beside([Ok(healthy(0)), Ok(healthy(1))]).last_resorts, [LastResort::JoinOtherCluster]);
    let alone = remedy_beside([Err(SilenceCause::Unreachable), Err(SilenceCause::Unreachable)]);
    assert!(alone.last_resorts.contains(&LastResort::Resume) && alone.blind_spot.is_some(), "{alone:?}");
}

#[test]
fn members_that_have_yielded_to_a_takeover_count_for_the_successor() {
    let mut successor = healthy(0);
    successor.status.cluster = Some(ClusterId(8));
    let mut yielded = cut_off(2);
    yielded.status.role = ReportedRole::Quarantined;
    let handshake = Handshake { cluster: Some(ClusterId(8)), ..Handshake::default() };
    yielded.quarantine = Some(Quarantine::TakenOver(Box::new(handshake)));
    let reports = [cut_off(1), cut_off(3), cut_off(4), successor, yielded];
    assert_eq!(leader(reports.iter()).map(|leader| leader.status.node), Some(NodeId(0)));
}

/// The members that are told to correct an address, each with the first address to write.
fn corrections(reports: [Report; 3]) -> Vec<(usize, String)> {
    let responses = reports.map(Ok);
    let mut observations = observations(&responses);
    observations.members[2].endpoint = "new:2";
    let corrections = diagnose_members(&observations).into_iter().filter_map(|problem| match problem.remedy.step {
        Step::CorrectAddresses(mut corrections) => Some((problem.member?, corrections.remove(0).address)),
        _ => None,
    });
    corrections.collect()
}

#[test]
fn after_a_move_and_a_restore_the_outdated_files_are_corrected_although_they_are_the_majority() {
    let waiting = |id| {
        let mut report = cut_off(id);
        report.status = Status { role: ReportedRole::Bootstrapping, cluster: None, view: View::ZERO, ..report.status };
        report
    };
    for reports in [[0, 1, 2].map(healthy), [0, 1, 2].map(waiting)] {
        assert_eq!(corrections(reports.map(with_file_after_move)), [(0, "new:1".to_owned()), (1, "new:1".to_owned())]);
    }
}

#[test]
fn a_mistyped_port_is_corrected_in_the_one_file_that_has_it() {
    let mut reports = [0, 1, 2].map(healthy);
    reports[2].host.peer_addresses.insert(NodeId(2), "h2:9".to_owned());
    assert_eq!(corrections(reports), [(2, "h2:1".to_owned())]);
}

#[test]
fn the_addresses_of_an_earlier_epoch_are_not_compared() {
    let mut reports = [healthy(0), healthy(1), copying()];
    for report in &mut reports[..2] {
        report.status.view = View::first_of(Epoch(1));
        report.host.peer_addresses.insert(NodeId(2), "new:1".to_owned());
    }
    assert_eq!(corrections(reports), []);
}

#[test]
fn members_that_wait_for_a_peer_are_told_that_it_has_begun_a_cluster_of_its_own() {
    let waiting = |id| {
        let mut report = cut_off(id);
        report.status = Status { role: ReportedRole::Bootstrapping, cluster: None, view: View::ZERO, ..report.status };
        report
    };
    let mut alone = healthy(0);
    alone.status.members = vec![NodeId(0)];
    alone.status.reachable = vec![NodeId(0)];
    alone.host.peer_addresses = [(NodeId(0), "h2:1".to_owned())].into();
    alone.client_addresses = [(NodeId(0), "h2:2".to_owned())].into();
    let remedies = remedies(&[Ok(waiting(0)), Ok(waiting(1)), Ok(alone)]);
    let compare = Remedy::from(Step::CompareInitialMembers { other: 2 });
    assert_eq!(remedies[..2], [(Some(0), compare.clone()), (Some(1), compare)]);
}

#[test]
fn a_new_disk_without_any_state_is_not_offered_for_a_takeover() {
    let mut empty = copying();
    empty.status = Status { applied: Index::ZERO, commit_index: Index::ZERO, ..empty.status };
    for (learner, offer) in [(copying(), LastResort::TakeOver { survivor: 2 }), (empty, LastResort::Rebuild)] {
        let remedies = remedies(&[Err(SilenceCause::Unreachable), Err(SilenceCause::Unreachable), Ok(learner)]);
        assert_eq!(remedies[0].1.last_resorts, [offer]);
    }
}

#[test]
fn a_majority_with_too_few_complete_logs_is_offered_a_recovery() {
    let leaderless = |id, log_incomplete| {
        let mut report = cut_off(id);
        report.status.reachable = MEMBERS.into();
        report.status.log_incomplete = log_incomplete;
        Ok(report)
    };
    let is_offered = |responses: &[_]| {
        remedies(responses).iter().any(|(_, remedy)| remedy.last_resorts.iter().any(LastResort::replaces_cluster))
    };
    let lost = || Err(SilenceCause::WaitsWithoutData);
    assert!(is_offered(&[lost(), leaderless(1, true), leaderless(2, false)]));
    assert!(!is_offered(&[lost(), leaderless(1, false), leaderless(2, false)]));
    assert!(is_offered(&[leaderless(0, true), leaderless(1, true), leaderless(2, false)]));
    assert!(!is_offered(&[leaderless(0, false), leaderless(1, false), leaderless(2, false)]));
}

#[test]
fn a_stopped_member_is_started_before_one_that_the_quorum_needs_is_touched() {
    let [leader, mut full] = [0, 1].map(|id| {
        let mut report = healthy(id);
        report.status.reachable = vec![NodeId(0), NodeId(1)];
        report
    });
    full.host.rejections.connections = 1;
    let remedies = remedies(&[Ok(leader), Ok(full), Err(SilenceCause::Stopped)]);
    assert_eq!((remedies[0].0, &remedies[0].1.step), (Some(2), &Step::Start));
    assert_eq!(remedies[1].0, Some(1));
}
