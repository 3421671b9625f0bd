//! Tests of the `Cluster` service.

use super::{CodeAndText, World, failure};
use crate::{
    Code,
    messages::etcdserverpb::{
        Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
        MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    },
};
use iosdb_core::{
    Addresses, Change, ConfigurationSpec, DataDirectoryId, Epoch, Index, Membership, MembershipEntry, Nanos, NodeId,
    View, message::InForce,
};

/// A membership with the voters n0, n1 and n2, and the learner n3. Only n0 and n1 have an `etcd` address.
pub(super) fn membership() -> Membership {
    let entry = |id: u8| {
        let etcd = (id < 2).then(|| format!("h{id}:2379"));
        let addresses = Addresses {
            peer: Some(format!("h{id}:1")),
            client: Some(format!("h{id}:2")),
            etcd,
            ..Addresses::default()
        };
        (NodeId(id), MembershipEntry { nonce: DataDirectoryId(id.into()), addresses, silent: None, commit_index: None })
    };
    let spec = ConfigurationSpec { members: (0..3).map(NodeId).collect(), ..Default::default() };
    Membership {
        node: NodeId(0),
        leader: Some(NodeId(1)),
        commit_index: Index(0),
        in_force: InForce { epoch: Epoch(0), first: Index(1), draft: spec.clone() },
        level: 1,
        versions: None,
        voters: (0..3).map(entry).collect(),
        learners: [entry(3)].into(),
        reservations: [].into(),
        bootstrapped: None,
        genesis: spec,
    }
}

/// Applies a membership change immediately.
pub(super) fn apply(membership: &mut Membership, change: Change) {
    let voters = change.draft.members.iter().zip(change.disks).zip(change.addresses);
    let entry = |nonce, addresses| MembershipEntry { nonce, addresses, silent: None, commit_index: None };
    if voters.len() > 0 {
        membership.voters = voters.map(|((id, nonce), addresses)| (*id, entry(nonce, addresses))).collect();
    }
    membership.reservations.retain(|id, _| !change.reservations.contains_key(id));
    membership
        .reservations
        .extend(change.reservations.into_iter().filter_map(|(id, reservation)| Some((id, reservation?))));
    membership.in_force = InForce { epoch: change.epoch, first: membership.commit_index, draft: change.draft };
}

/// Concatenates the members' etcd ids (node id plus one). A `?` follows the id of a learner, as in `1234?`.
fn ids(members: &[Member]) -> String {
    members.iter().map(|member| format!("{}{}", member.id, if member.is_learner { "?" } else { "" })).collect()
}

fn add(world: &mut World, url: &str, is_learner: bool) -> Result<String, CodeAndText> {
    let request = MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner };
    let added: MemberAddResponse = world.call("/etcdserverpb.Cluster/MemberAdd", &request)?;
    Ok(format!("{} in {}", ids(added.member.as_slice()), ids(&added.members)))
}

#[test]
fn member_list_has_client_urls() {
    let list = MemberListRequest { linearizable: true };
    let listed: MemberListResponse = World::new().call("/etcdserverpb.Cluster/MemberList", &list).unwrap();
    let names_and_urls: Vec<_> = listed.members.iter().map(|member| (&member.name[..], &member.client_ur_ls)).collect();
    assert_eq!(names_and_urls[0], ("n0", &vec!["http://h0:2379".to_owned()]));
    assert_eq!(names_and_urls[2], ("n2", &vec!["http://h2:2".to_owned()]), "n2 has only a client address");
    assert_eq!(ids(&listed.members), "1234?");
}

#[test]
fn member_add_reserves_a_limited_number_of_fresh_ids() {
    let mut world = World::new();
    assert_eq!(add(&mut world, "http://h3:1", true).unwrap(), "4? in 1234?");
    assert_eq!(add(&mut world, "http://h7:1", true).unwrap(), "5? in 1234?5?");
    let (_, text) =
        world.call::<()>("/etcdserverpb.Cluster/MemberPromote", &MemberPromoteRequest { id: 5 }).unwrap_err();
    assert!(text.ends_with("in sync with leader"), "{text}");
    world.call::<()>("/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id: 5 }).unwrap();
    assert_eq!(add(&mut world, "http://h7:1", false).unwrap(), "7 in 1234?7");
    let update_to_taken_url = MemberUpdateRequest { id: 1, peer_ur_ls: vec!["http://h7:1".to_owned()] };
    assert_eq!(
        world.call::<()>("/etcdserverpb.Cluster/MemberUpdate", &update_to_taken_url).unwrap_err().0,
        Code::FailedPrecondition
    );
    assert_eq!(add(&mut world, "http://h7:1", false).unwrap_err().0, Code::FailedPrecondition);
    let (_, text) = (1..8).find_map(|port| add(&mut world, &format!("http://h8:{port}"), true).err()).unwrap();
    assert_eq!(text, "etcdserver: too many learner members in cluster");
    assert_eq!((world.membership.voters.len(), world.membership.reservations.len()), (3, 8));
}

#[test]
fn the_limit_on_learners_does_not_apply_to_voters() {
    let mut world = World::new();
    world.set_limits(crate::Limits { learners_max: 2, ..Default::default() });
    assert_eq!(add(&mut world, "http://h7:1", true).unwrap(), "5? in 1234?5?");
    let too_many = failure(Code::FailedPrecondition, "etcdserver: too many learner members in cluster");
    assert_eq!(add(&mut world, "http://h8:1", true), too_many);
    assert!(add(&mut world, "http://h8:1", false).is_ok());
}

#[test]
fn member_add_promotes_a_learner_that_has_joined_already() {
    let mut world = World::new();
    assert_eq!(
        add(&mut world, "h3", false),
        failure(Code::InvalidArgument, "etcdserver: given member URLs are invalid")
    );
    assert_eq!(add(&mut world, "http://h3:1", false).unwrap(), "4 in 1234");
    assert_eq!(
        add(&mut world, "http://h3:1", false),
        failure(Code::FailedPrecondition, "etcdserver: Peer URLs already exists")
    );
}

#[test]
fn members_are_promoted_moved_and_removed_by_their_ids() {
    let mut world = World::new();
    let mut promote = |id| {
        let promoted = world.call("/etcdserverpb.Cluster/MemberPromote", &MemberPromoteRequest { id });
        promoted.map(|promoted: MemberPromoteResponse| ids(&promoted.members))
    };
    assert_eq!(promote(4).unwrap(), "1234");
    assert_eq!(promote(4), failure(Code::FailedPrecondition, "etcdserver: can only promote a learner member"));
    let mut update = |url: &str| {
        let request = MemberUpdateRequest { id: 1, peer_ur_ls: vec![url.to_owned()] };
        let updated = world.call("/etcdserverpb.Cluster/MemberUpdate", &request);
        updated.map(|updated: MemberUpdateResponse| updated.members[0].peer_ur_ls.concat())
    };
    assert_eq!(update("http://h9:1").unwrap(), "http://h9:1");
    assert_eq!(update("http://h1:1"), failure(Code::FailedPrecondition, "etcdserver: Peer URLs already exists"));
    for (url, expected_text) in [
        ("http://0.0.0.0:1", "nobody can connect to it"),
        ("http://h9:0", "port 0"),
        ("http://:1", "write host:port"),
        ("http://999.1.1.1:1", "four numbers up to 255"),
        ("http://user:secret@h9:1", "write host:port"),
        ("http://h0:2379", "serves clients there"),
    ] {
        let (code, text) = update(url).unwrap_err();
        assert!(code == Code::InvalidArgument && text.contains(expected_text), "{url}: {text}");
    }
    let mut remove = |id| {
        let removed = world.call("/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id });
        removed.map(|removed: MemberRemoveResponse| ids(&removed.members))
    };
    assert_eq!(remove(2).unwrap(), "134");
    assert_eq!(remove(2), failure(Code::NotFound, "etcdserver: member not found"));
}

#[test]
fn an_update_that_changes_nothing_waits_for_a_linearizable_read() {
    let mut world = World::new();
    world.stalled_requests = Some(Vec::new());
    let mut call = world.open("/etcdserverpb.Cluster/MemberUpdate", &[]);
    call.send(&MemberUpdateRequest { id: 1, peer_ur_ls: vec!["http://h0:1".to_owned()] });
    assert_eq!(call.next::<MemberUpdateResponse>(&mut world), None);
    world.resume_requests();
    assert_eq!(ids(&call.next::<MemberUpdateResponse>(&mut world).unwrap().members), "1234?");
    assert_eq!(world.membership.in_force.epoch, Epoch(0));
}

#[test]
fn removing_or_updating_a_learner_says_what_to_do() {
    let mut world = World::new();
    let update = MemberUpdateRequest { id: 4, peer_ur_ls: vec!["http://h9:1".to_owned()] };
    let removed = world.call::<()>("/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id: 4 });
    for result in [removed, world.call("/etcdserverpb.Cluster/MemberUpdate", &update)] {
        let (code, text) = result.unwrap_err();
        assert!(code == Code::FailedPrecondition && text.contains("stop its process"), "{text}");
    }
}

#[test]
fn a_change_that_is_lost_in_a_failover_is_repeated() {
    let mut world = World::new();
    world.loses_next_change = true;
    let mut call = world.open("/etcdserverpb.Cluster/MemberRemove", &[]);
    call.send(&MemberRemoveRequest { id: 2 });
    assert_eq!(call.next::<MemberRemoveResponse>(&mut world), None);
    world.advance_time(Nanos::millis(300));
    assert_eq!(ids(&call.next::<MemberRemoveResponse>(&mut world).unwrap().members), "134?");
}

#[test]
fn a_rejected_change_is_retried_for_three_seconds() {
    for (millis, failure) in [(2999, None), (3000, Some(Code::FailedPrecondition))] {
        let mut world = World { rejects_changes: true, ..World::new() };
        let mut call = world.open("/etcdserverpb.Cluster/MemberRemove", &[]);
        call.send(&MemberRemoveRequest { id: 2 });
        world.run();
        world.advance_time(Nanos::millis(millis));
        world.rejects_changes = false;
        world.advance_time(Nanos::millis(100));
        assert_eq!(call.next::<MemberRemoveResponse>(&mut world).is_some(), failure.is_none());
        assert_eq!(call.failure().map(|(code, _)| code), failure);
    }
}

#[test]
fn the_term_never_falls_however_often_the_configuration_changes() {
    let mut member = World::new().member();
    let mut term_in = |epoch| {
        member.status.view = View { node: NodeId(1), ..View::first_of(Epoch(epoch)) };
        member.term()
    };
    let terms = [0, 1, (1 << 14) - 1, 1 << 14, (1 << 14) + 1, View::EPOCH_MAX.0].map(&mut term_in);
    assert!(terms.is_sorted(), "{terms:?}");
    assert_eq!(terms[..2], [1, (1 << 50) + 1]);
}
