//! Tests of configuration changes that may be unsafe. The simulator does not cover them, because its operator requests
//! only safe changes.
//!
//! The leader accepts a change if and only if the members that respond contain both quorums of the new configuration. A
//! joining member must be up to date, and counts only with `force`. A higher feature level must be supported by every
//! member that stays in the cluster or is still running.

mod reservations;

use crate::fixture::*;
use iosdb_core::{
    ChangeProgress, ConfigurationSpec, ConnectionId, Edit, Epoch, Input, NEWEST_FEATURE_LEVEL, NodeId, NodeSet,
    QuorumSpec, SYNTHETIC_FEATURE_LEVEL, Setting,
    message::{Admin, ClientRequest, ClientResponse},
};
use iosdb_store::Operation;

/// The state of a machine when the change is requested.
#[derive(Clone, Copy, PartialEq, Debug)]
enum MachineState {
    Up,
    Stopped,
    /// It is running, but partitioned from all others.
    Partitioned,
    /// The others receive its messages, but it receives nothing and falls behind.
    SendOnly,
}
use MachineState::*;

#[derive(Clone, Debug)]
struct Case {
    /// The states of the members. The first one is the leader.
    members: &'static [MachineState],
    /// A member that joins with a new data directory. It replaces the member with that id, or is added.
    joining_member: Option<(u8, MachineState)>,
    removed_member: Option<u8>,
    /// A member that is not upgraded. If this is set, the change raises the feature level.
    outdated_member: Option<u8>,
    quorum: QuorumSpec,
    force: bool,
}

fn base_case(members: &'static [MachineState]) -> Case {
    Case {
        members,
        joining_member: None,
        removed_member: None,
        outdated_member: None,
        quorum: QuorumSpec::Majority,
        force: false,
    }
}

#[test]
fn a_change_that_leaves_both_quorums_is_accepted() {
    for case in [
        base_case(&[Up]),
        base_case(&[Up, Up, Partitioned]),
        Case { quorum: QuorumSpec::AllIn, ..base_case(&[Up; 3]) },
        Case { quorum: QuorumSpec::OneIn, removed_member: Some(2), ..base_case(&[Up, Up, Stopped]) },
        Case { quorum: QuorumSpec::NonStrictMajority, ..base_case(&[Up, Up, Up, Partitioned]) },
        Case { removed_member: Some(1), ..base_case(&[Up; 2]) },
        Case { joining_member: Some((3, Up)), removed_member: Some(1), ..base_case(&[Up; 3]) },
        Case { joining_member: Some((2, Up)), ..base_case(&[Up, Up, Stopped]) },
        Case { joining_member: Some((1, Up)), force: true, ..base_case(&[Up]) },
        Case { joining_member: Some((5, Up)), force: true, ..base_case(&[Up, Up, Up, Partitioned, Stopped]) },
        Case { outdated_member: Some(2), removed_member: Some(2), ..base_case(&[Up, Up, Stopped]) },
        Case { outdated_member: Some(2), joining_member: Some((2, Up)), ..base_case(&[Up, Up, Stopped]) },
    ] {
        check(&case, true);
    }
}

#[test]
fn a_change_that_could_stop_the_cluster_is_rejected() {
    for case in [
        Case { quorum: QuorumSpec::AllIn, force: true, ..base_case(&[Up, Up, Partitioned]) },
        Case { quorum: QuorumSpec::OneIn, ..base_case(&[Up, Up, Stopped]) },
        Case { removed_member: Some(1), ..base_case(&[Up, Up, Stopped]) },
        Case { joining_member: Some((1, Up)), ..base_case(&[Up]) },
        Case { joining_member: Some((3, Up)), ..base_case(&[Up, Up, Partitioned]) },
        Case { joining_member: Some((3, SendOnly)), force: true, ..base_case(&[Up; 3]) },
        Case { joining_member: Some((3, Stopped)), force: true, ..base_case(&[Up; 3]) },
        Case { outdated_member: Some(2), ..base_case(&[Up, Up, Stopped]) },
        Case { outdated_member: Some(2), removed_member: Some(2), ..base_case(&[Up; 3]) },
    ] {
        check(&case, false);
    }
}

fn set_state(cluster: &mut Cluster, id: NodeId, state: MachineState) {
    let others = (0..=cluster.members.len() as u8).map(NodeId);
    match state {
        Up => {}
        Stopped => cluster.stop(id),
        Partitioned => cluster.cuts.extend(others.flat_map(|other| [(id, other), (other, id)])),
        SendOnly => cluster.cuts.extend(others.map(|other| (other, id))),
    }
}

fn prepare_cluster(case: &Case) -> Cluster {
    let mut cluster = formatted(case.members.len() as u8, options());
    for id in cluster.ids().iter() {
        cluster.options.level =
            if case.outdated_member == Some(id.0) { NEWEST_FEATURE_LEVEL } else { SYNTHETIC_FEATURE_LEVEL };
        cluster.start(id).unwrap();
    }
    cluster.options.level = SYNTHETIC_FEATURE_LEVEL;
    write(&mut cluster, Operation::put(b"first", b""));
    (0..).zip(case.members).for_each(|(id, state)| set_state(&mut cluster, NodeId(id), *state));
    if let Some((id, state)) = case.joining_member {
        run_timeouts(&mut cluster, 1);
        join(&mut cluster, NodeId(id));
        run_timeouts(&mut cluster, 1);
        set_state(&mut cluster, NodeId(id), state);
    }
    write(&mut cluster, Operation::put(b"second", b""));
    run_timeouts(&mut cluster, 3);
    cluster
}

/// Checks that a rejected change has no effect, and that an accepted one alters only what was requested and may be
/// repeated. As soon as a change is reported as done, the cluster must work without the removed members, and also
/// without the new ones unless the change was forced.
fn check(case: &Case, is_safe: bool) {
    println!("{case:?}");
    let cluster = &mut prepare_cluster(case);
    let old = cluster.configuration.quorums().members();
    let joined: NodeSet = case.joining_member.iter().map(|(id, _)| NodeId(*id)).collect();
    let edit = Edit {
        add: joined.difference(old),
        replace: joined.intersection(old),
        remove: case.removed_member.into_iter().map(NodeId).collect(),
        settings: vec![Setting::Quorum(case.quorum.clone()), Setting::Window(2)],
        level: if case.outdated_member.is_some() { SYNTHETIC_FEATURE_LEVEL } else { NEWEST_FEATURE_LEVEL },
        ..Edit::default()
    };
    let members = old.union(joined).difference(edit.remove);
    let Ok(Some(change)) = leader(cluster).membership().edited(&edit) else {
        return assert!(matches!(case.joining_member, Some((_, Stopped))), "a valid edit yields no change");
    };
    let quorum = case.quorum.clone();
    let unchanged = cluster.configuration.spec().clone();
    let spec = ConfigurationSpec { members: members.iter().collect(), quorum, window: 2, ..unchanged };
    assert_eq!((change.epoch, &change.draft), (Epoch(1), &spec));

    let request = ClientRequest::new(1, Admin::ChangeMembers { change: Box::new(change.clone()), force: case.force });
    cluster.step(N0, Input::Client { connection: ConnectionId(1), request: request.clone() });
    let response = cluster.last_response.take();
    assert_eq!(matches!(response, Some(ClientResponse::Done { .. })), is_safe, "{response:?}");
    if is_safe {
        let deadline = cluster.now + cluster.options.election_timeout.times(40);
        while cluster.node(N0).unwrap().membership().progress_of(&change) != ChangeProgress::Done {
            assert!(cluster.now < deadline, "an accepted change never completes");
            advance(cluster);
        }
        let needed = if case.force { members } else { members.difference(joined) };
        cluster.network.retain(|envelope| needed.contains(envelope.from));
        cluster.ids().difference(needed).iter().for_each(|id| cluster.stop(id));
    }
    run_timeouts(cluster, 2);
    write(cluster, Operation::put(b"third", b""));
    if is_safe {
        assert!(matches!(send_request(cluster, request.body), ClientResponse::Done { .. }));
        assert_eq!(leader(cluster).in_force().draft, spec);
    }
    let leader = leader(cluster);
    assert_eq!((leader.epoch(), leader.report().usage.keys), (Epoch(is_safe.into()), 3));
    audit(cluster);
}
