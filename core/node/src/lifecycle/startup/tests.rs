//! Checks each cell of the startup table against the internals page, and the rules around the table.

use super::{table::*, *};
use crate::{
    ids::{ClusterId, DataDirectoryId, View},
    message::Handshake,
};
use alloc::{format, string::ToString, vec};

const OWN_ID: NodeId = NodeId(1);
const OWN_DISK: DataDirectoryId = DataDirectoryId(11);
const NOW: UnixTime = UnixTime(1000);
const PAGE: &str = include_str!("../../../../../docs/internals/lifecycle.md");

fn addresses(name: &str, host: &str) -> Addresses {
    Addresses { name: Some(name.to_string()), peer: Some(format!("{host}:2380")), ..Addresses::default() }
}

/// The members with these ids. Each has the name `m<id>` and the host `h<id>`.
fn members(ids: &[u8]) -> BTreeMap<NodeId, Addresses> {
    ids.iter().map(|id| (NodeId(*id), addresses(&format!("m{id}"), &format!("h{id}")))).collect()
}

/// The metadata of a new disk of a cluster with these members.
fn metadata_of(ids: &[u8]) -> Metadata {
    let spec = ConfigurationSpec { members: ids.iter().copied().map(NodeId).collect(), ..Default::default() };
    Metadata::default().of_cluster(&Configuration::new(spec).unwrap(), members(ids))
}

/// A directory of member 1 of 3, in this state.
fn directory(state: DirectoryState) -> Contents {
    let mut identity = Identity::blank(OWN_ID, OWN_DISK, 0);
    let mut metadata = metadata_of(&[0, 1, 2]);
    let bootstrap_with = |disk| Some((ClusterId(7), vec![DataDirectoryId(10), disk, DataDirectoryId(12)]));
    match state {
        DirectoryState::Empty => return Contents::Empty,
        DirectoryState::Backup => return Contents::Backup,
        DirectoryState::Unused => metadata.founded_at = Some(NOW),
        DirectoryState::Restored => {}
        DirectoryState::Conflicting => {
            metadata.founded_at = Some(NOW);
            metadata.quarantine = Some(Quarantine::ClusterConflict(Box::<Handshake>::default()));
        }
        DirectoryState::Bootstrapping | DirectoryState::Member => identity.bootstrapped = bootstrap_with(OWN_DISK),
        DirectoryState::Joining | DirectoryState::Learner => identity.bootstrapped = bootstrap_with(DataDirectoryId(9)),
    }
    if matches!(state, DirectoryState::Learner | DirectoryState::Member) {
        identity.promised = View { round: 1, node: NodeId(0) };
    }
    Contents::Disk(Some(Box::new(identity)), Box::new(metadata))
}

fn metadata_in(contents: &mut Contents) -> &mut Metadata {
    let Contents::Disk(_, metadata) = contents else { panic!("{contents:?} has no metadata") };
    metadata
}

/// The cell of the startup table on the internals page.
fn documented_action(state: DirectoryState, request: Request) -> &'static str {
    let cells = |line: &'static str| line.split('|').map(|cell| cell.trim().trim_matches('`'));
    let mut rows = PAGE.lines().skip_while(|line| !line.starts_with("| request |"));
    let column = cells(rows.next().expect("the page has the table")).position(|cell| cell == format!("{state:?}"));
    let row = rows.find(|row| cells(row).nth(1) == Some(&format!("{request:?}"))).expect("the table has the request");
    cells(row).nth(column.expect("the table has the state")).expect("the row is complete")
}

fn check_cell(state: DirectoryState, request: Request) {
    let action = match action_for(classify(&directory(state)), request) {
        Action::Continue => "-",
        Action::Reject(_) => "exit",
        Action::Bootstrap => "bootstrap",
        Action::Restore => "restore",
        Action::Join => "join",
        Action::ChangeRestoredMembers => "restore again",
        Action::TakeOver => "take over",
        Action::IgnoreForce => "warn",
        Action::Clone => "clone",
    };
    assert_eq!(classify(&directory(state)), state);
    assert_eq!(action, documented_action(state, request));
}

/// Declares a module for each state, with a test for each request.
macro_rules! test_each_cell {
    (states: [$($module:ident $state:ident),*], requests: $requests:tt) => {
        $(mod $module {
            test_each_cell!($state $requests);
        })*
    };
    ($state:ident [$($test:ident $request:ident),*]) => {
        $(#[test]
        fn $test() {
            super::check_cell(super::DirectoryState::$state, super::Request::$request);
        })*
    };
}

test_each_cell!(
    states: [
        empty Empty, backup Backup, unused Unused, restored Restored, conflicting Conflicting,
        bootstrapping Bootstrapping, joining Joining, learner Learner, member Member
    ],
    requests: [
        restart Restart, bootstrap Bootstrap, join Join, rejoin Rejoin, bootstrap_once BootstrapOnce,
        restore_once RestoreOnce, join_once JoinOnce, change_members ChangeMembers, take_over TakeOver,
        leftover_force LeftoverForce, clone Clone
    ]
);

/// Runs a start to its end, and returns the steps other than `Store` and `Start`. A takeover counts as rejected.
fn run(intent: Intent, contents: &mut Contents) -> Result<Vec<Step>, StartRejection> {
    let mut startup = Startup::new(intent);
    let mut steps = Vec::new();
    loop {
        match startup.next_step(contents, NOW)? {
            Step::Start => return Ok(steps),
            Step::Store(metadata) => *metadata_in(contents) = metadata,
            step @ Step::Clone(..) => return Ok(vec![step]),
            step => {
                if let Step::ChangeRestoredMembers(metadata) = &step {
                    metadata_in(contents).clone_from(metadata);
                }
                steps.push(step);
            }
        }
    }
}

fn forced(name: &str, host: &str) -> Intent {
    Intent { own_addresses: addresses(name, host), forces_new_cluster: true, ..Intent::default() }
}

#[test]
fn force_with_another_name_and_another_address_makes_a_clone() {
    for was_forced in [false, true] {
        let mut contents = directory(DirectoryState::Member);
        metadata_in(&mut contents).was_forced = was_forced;
        let steps = run(forced("test", "elsewhere"), &mut contents).unwrap();
        assert!(matches!(&steps[..], [Step::Clone(_, own)] if *own == addresses("test", "elsewhere")), "{steps:?}");
    }
    let steps = run(forced("renamed", "h1"), &mut directory(DirectoryState::Member));
    assert_eq!(steps, Ok(vec![Step::TakeOver]));
}

#[test]
fn force_without_a_name_and_an_address_is_a_takeover() {
    let intent = Intent { has_default_addresses: true, ..forced("default", "localhost") };
    let mut startup = Startup::new(intent);
    let mut contents = directory(DirectoryState::Member);
    assert_eq!(startup.next_step(&contents, NOW), Ok(Step::TakeOver));
    // The takeover was rejected, and the directory may be a copy.
    let Ok(Step::Store(metadata)) = startup.next_step(&contents, NOW) else { panic!("the flag is not used up") };
    *metadata_in(&mut contents) = metadata;
    assert_eq!(startup.next_step(&contents, NOW), Err(StartRejection::Moved));
}

#[test]
fn a_moved_member_only_uses_up_the_flag_and_exits_if_its_force_has_no_effect() {
    for state in [DirectoryState::Member, DirectoryState::Learner, DirectoryState::Joining] {
        for was_forced in [false, true] {
            let mut contents = directory(state);
            metadata_in(&mut contents).was_forced = was_forced;
            let mut expected = contents.clone();
            metadata_in(&mut expected).was_forced = true;
            assert_eq!(run(forced("m1", "elsewhere"), &mut contents), Err(StartRejection::Moved));
            assert_eq!(contents, expected);
        }
    }
}

#[test]
fn an_address_that_the_flags_had_before_is_no_move() {
    let mut contents = directory(DirectoryState::Member);
    run(Intent { forces_new_cluster: false, ..forced("m1", "10.0.0.1") }, &mut contents).unwrap();
    assert_eq!(run(forced("m1", "10.0.0.1"), &mut contents), Ok(vec![Step::TakeOver]));
}

#[test]
fn a_copy_that_was_first_started_without_the_flag_can_still_be_cloned() {
    let mut contents = directory(DirectoryState::Member);
    run(Intent { forces_new_cluster: false, ..forced("test", "elsewhere") }, &mut contents).unwrap();
    assert!(matches!(run(forced("test", "elsewhere"), &mut contents).unwrap()[..], [Step::Clone(..)]));
}

#[test]
fn force_acts_once_unless_it_may_be_repeated() {
    let mut contents = directory(DirectoryState::Member);
    assert_eq!(run(forced("m1", "h1"), &mut contents), Ok(vec![Step::TakeOver]));
    assert_eq!(run(forced("m1", "h1"), &mut contents), Ok(vec![Step::IgnoreForce]));
    let repeated = Intent { repeats_takeover: true, ..forced("m1", "h1") };
    assert_eq!(run(repeated, &mut contents), Ok(vec![Step::TakeOver]));
}

/// Starts a restored member with this list, and returns the ids of its members afterwards.
fn start_with_list(contents: &mut Contents, ids: &[u8]) -> Result<Vec<u8>, MemberListRejection> {
    // With etcd's flags, the ids are the positions in the list.
    let listed_members = (0..).map(NodeId).zip(members(ids).into_values()).collect();
    let intent = Intent { first_members: Some(format!("{ids:?}")), listed_members, ..Intent::default() };
    if let [Step::IgnoreMemberList(rejection)] = run(intent, contents).unwrap()[..] {
        return Err(rejection);
    }
    let genesis = Configuration::decode(&metadata_in(contents).genesis).unwrap();
    Ok(genesis.members().iter().map(|id| id.0).collect())
}

#[test]
fn a_restored_member_obeys_only_a_changed_list() {
    let mut contents = directory(DirectoryState::Restored);
    assert_eq!(start_with_list(&mut contents, &[1, 2]), Ok(vec![0, 1, 2]));
    assert_eq!(start_with_list(&mut contents, &[1, 2]), Ok(vec![0, 1, 2]));
    assert_eq!(start_with_list(&mut contents, &[0, 1, 2]), Ok(vec![0, 1, 2]));
    assert_eq!(start_with_list(&mut contents, &[1, 2]), Ok(vec![1, 2]));
    assert_eq!(start_with_list(&mut contents, &[0, 1]), Ok(vec![0, 1]));
}

#[test]
fn a_restored_member_needs_a_majority_of_the_original_list() {
    let mut contents = directory(DirectoryState::Restored);
    *metadata_in(&mut contents) = metadata_of(&[0, 1, 2, 3, 4]);
    start_with_list(&mut contents, &[1]).unwrap();
    assert_eq!(start_with_list(&mut contents, &[0, 1, 2]), Ok(vec![0, 1, 2]));
    assert_eq!(start_with_list(&mut contents, &[0, 1]), Err(MemberListRejection::TooFew(3)));
    assert_eq!(start_with_list(&mut contents, &[0, 2, 3]), Err(MemberListRejection::TooFew(3)));
    assert_eq!(start_with_list(&mut contents, &[0, 1, 9]), Err(MemberListRejection::UnknownMember));
}

#[test]
fn a_restored_member_has_no_default_token() {
    let intent =
        Intent { when_empty: WhenEmpty::Bootstrap, default_token: Some("default".into()), ..Intent::default() };
    let token_for = |contents| match Startup::new(intent.clone()).next_step(&contents, NOW) {
        Ok(Step::Bootstrap(metadata) | Step::Restore(metadata)) => metadata.ancestry.token,
        other => panic!("{other:?}"),
    };
    assert_eq!(token_for(Contents::Empty), Some("default".into()));
    assert_eq!(token_for(Contents::Backup), None);
}

/// Starts a member that is told to join, and lets each attempt meet the next of `blockers`. Returns whether the member
/// tries again after the last one. A member that listens meets an older cluster if `meets_older_cluster` is true.
fn keeps_trying_to_join(state: DirectoryState, blockers: &[JoinBlocker], meets_older_cluster: bool) -> bool {
    let mut contents = directory(state);
    metadata_in(&mut contents).ancestry.token = Some("token".into());
    let older = Handshake {
        cluster: Some(ClusterId(7)),
        expected: Some((OWN_ID, DataDirectoryId(9), addresses("m1", "h1"))),
        ..Handshake::default()
    };
    let intent = Intent { when_empty: WhenEmpty::Join, own_addresses: addresses("m1", "h1"), ..Intent::default() };
    let mut startup = Startup::new(intent);
    let mut blockers = blockers.iter();
    loop {
        match startup.next_step(&contents, NOW).unwrap() {
            Step::Join(_) => match blockers.next() {
                Some(blocker) => startup.record_join_blocker(*blocker),
                None => return true,
            },
            Step::Listen => startup.heard(Vec::from_iter(meets_older_cluster.then(|| older.clone()))),
            Step::Store(metadata) => *metadata_in(&mut contents) = metadata,
            Step::Wait => {}
            Step::Start => return false,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_member_whose_disk_is_of_no_use_keeps_trying_to_join() {
    use JoinBlocker::{AlreadyMember, NoCluster, NotReserved};
    assert!(keeps_trying_to_join(DirectoryState::Conflicting, &[NoCluster, AlreadyMember(OWN_ID), NotReserved], false));
    assert!(keeps_trying_to_join(DirectoryState::Unused, &[NotReserved, NoCluster], false));
    assert!(keeps_trying_to_join(DirectoryState::Unused, &[AlreadyMember(OWN_ID)], true));
}

#[test]
fn a_member_that_is_told_to_join_starts_if_a_bootstrap_may_need_its_disk() {
    for blocker in [JoinBlocker::NoCluster, JoinBlocker::AlreadyMember(OWN_ID)] {
        assert!(!keeps_trying_to_join(DirectoryState::Unused, &[blocker], false));
    }
}
