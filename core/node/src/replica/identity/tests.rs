//! Tests of who may stop a member. Several kinds of peer (the accusers) each send the messages that would stop a member
//! (the victim). Only a voter may succeed.

use crate::{
    batch::Batch,
    configuration::{Configuration, ConfigurationSpec, binary::BinaryInfo, membership::Edit, role::ConfiguredRole},
    ids::{ClusterId, DataDirectoryId, Epoch, Incarnation, Index, NodeId, NodeSet, View},
    interface::{Input, Output},
    journal::{JournalOptions, SnapshotMeta},
    message::{
        Admin, ClientRequest, Hello, LinkRejection, PeerMessage, PeerStatus, Prefix, Quarantine, VoteRequest,
        lineage::{Sighting, Start},
    },
    options::Options,
    ram::cluster::RamCluster,
    service::tape::RecordingService,
    time::Nanos,
};
use alloc::{boxed::Box, format, string::String, vec, vec::Vec};

type Cluster = RamCluster<RecordingService>;

const VICTIM: NodeId = NodeId(0);
const VOTER: NodeId = NodeId(1);
const OTHER_VOTER: NodeId = NodeId(2);
const READER: NodeId = NodeId(3);
const REMOVED: NodeId = NodeId(4);
const NO_MEMBER: NodeId = NodeId(9);

#[derive(Clone)]
struct Accuser {
    name: &'static str,
    id: NodeId,
    /// The accuser's `Hello`; `None` for a peer that never sends one.
    hello: Option<Box<Hello>>,
}

fn hello_of(cluster: &mut Cluster, id: NodeId) -> Box<Hello> {
    let node = cluster.member(id).node.as_mut().unwrap();
    node.with_test_context(|replica, context| replica.peer_evidence.hello(context, &replica.member, false))
}

/// Three voters and a reader, led by [`OTHER_VOTER`], after the removal of a fifth member.
fn cluster_and_accusers() -> (Cluster, Vec<Accuser>) {
    let spec = ConfigurationSpec {
        members: (0..5).map(NodeId).collect(),
        roles: [(READER, ConfiguredRole::Reader)].into(),
        ..Default::default()
    };
    // Each accusation gets a new cluster, and five segments of the default size would take most of the test's time.
    let journal = JournalOptions { segment_bytes: 256 << 10, segment_records: 256, ..JournalOptions::default() };
    let options = Options { journal, ..Options::default() };
    let mut cluster = Cluster::formatted(Configuration::new(spec).unwrap(), options, RecordingService::default(), ());
    cluster.start_all();
    assert!(cluster.elect(VICTIM));
    cluster.run_for(Nanos::secs(1));
    let removed = hello_of(&mut cluster, REMOVED);
    let edit = Edit { remove: NodeSet::only(REMOVED), ..Edit::default() };
    let change = Box::new(cluster.node(VICTIM).unwrap().membership().edited(&edit).unwrap().unwrap());
    cluster.request(VICTIM, ClientRequest::new(1, Admin::ChangeMembers { change, force: true }));
    cluster.run_for(Nanos::secs(5));
    assert!(cluster.node(REMOVED).is_none());
    cluster.request(VICTIM, ClientRequest::new(2, Admin::Transfer { to: Some(OTHER_VOTER) }));
    cluster.run_for(Nanos::secs(1));
    assert_eq!(cluster.node(VICTIM).unwrap().leader(), Some(OTHER_VOTER));

    let voter = hello_of(&mut cluster, VOTER);
    let new_disk = |node| Box::new(Hello { node, directory_id: DataDirectoryId(100), ..*voter.clone() });
    let foreign = Box::new(Hello { bootstrapped: Some((ClusterId(1), vec![])), ..*new_disk(VOTER) });
    let accusers = vec![
        Accuser { name: "voter", id: VOTER, hello: Some(voter.clone()) },
        Accuser { name: "unknown peer", id: NO_MEMBER, hello: None },
        Accuser { name: "unknown peer with a voter's id", id: VOTER, hello: None },
        Accuser { name: "member of another cluster", id: VOTER, hello: Some(foreign) },
        Accuser { name: "learner", id: NO_MEMBER, hello: Some(new_disk(NO_MEMBER)) },
        Accuser { name: "learner with a voter's id", id: VOTER, hello: Some(new_disk(VOTER)) },
        Accuser { name: "reader", id: READER, hello: Some(hello_of(&mut cluster, READER)) },
        Accuser { name: "removed member", id: REMOVED, hello: Some(removed) },
    ];
    (cluster, accusers)
}

impl Accuser {
    fn connect(&self, cluster: &mut Cluster, edit_hello: impl FnOnce(&mut Hello)) {
        cluster.step(VICTIM, Input::Link { peer: self.id, up: true });
        if let Some(mut hello) = self.hello.clone() {
            edit_hello(&mut hello);
            self.send(cluster, PeerMessage::Hello(hello));
        }
    }

    fn send(&self, cluster: &mut Cluster, message: PeerMessage) {
        cluster.step(VICTIM, Input::Peer { from: self.id, message });
    }

    fn reject(&self, cluster: &mut Cluster, reason: LinkRejection) {
        let Hello { directory_id, incarnation, .. } = *hello_of(cluster, VICTIM);
        self.connect(cluster, |_| ());
        self.send(cluster, PeerMessage::Refused { directory_id, incarnation, reason });
    }

    /// Claims to lead the next view.
    fn send_heartbeat(&self, cluster: &mut Cluster) {
        let view = View { round: cluster.node(VICTIM).unwrap().status().view.round + 1, node: self.id };
        let heartbeat = PeerMessage::Heartbeat { view, number: 1, commit_index: Index(1), prefix: Prefix::default() };
        self.send(cluster, heartbeat);
    }

    fn send_status(&self, cluster: &mut Cluster, epoch: Epoch, commit_index: Index) {
        let disk = self.hello.as_ref().map_or(DataDirectoryId(0), |hello| hello.directory_id);
        let status =
            PeerStatus { disk, epoch, commit_index, request: VoteRequest::None, addresses: Default::default() };
        self.send(cluster, PeerMessage::Standing(Box::new(status)));
    }
}

/// The names of the accusers for which `accuse` returns true, at a victim that has lost contact with all members.
fn successful_accusers(accuse: impl Fn(&mut Cluster, &Accuser) -> bool) -> Vec<&'static str> {
    let (mut cluster, accusers) = cluster_and_accusers();
    for id in [VOTER, OTHER_VOTER, READER] {
        cluster.stop(id);
    }
    cluster.run_for(Nanos::secs(2));
    accusers.iter().filter(|accuser| accuse(&mut cluster.clone(), accuser)).map(|accuser| accuser.name).collect()
}

fn has_stopped(cluster: &Cluster) -> bool {
    cluster.node(VICTIM).is_none_or(|node| node.quarantine().is_some())
}

fn false_prefix(cluster: &mut Cluster) -> Prefix {
    let prefix = hello_of(cluster, VICTIM).prefix;
    Prefix { hash: !prefix.hash, ..prefix }
}

#[test]
fn only_a_voter_stops_a_member_by_rejecting_its_hello() {
    let mut successes: Vec<String> = Vec::new();
    let harmless = [
        LinkRejection::Version,
        LinkRejection::Genesis,
        LinkRejection::Cluster,
        LinkRejection::NotAMember,
        LinkRejection::Disk,
        LinkRejection::Taken(Epoch(9)),
    ];
    for reason in harmless.into_iter().chain([
        LinkRejection::OldCopy,
        LinkRejection::Clone,
        LinkRejection::Incarnation,
        LinkRejection::Outdated(9),
    ]) {
        let accusers = successful_accusers(|cluster, accuser| {
            let node = cluster.member(VICTIM).node.as_mut().unwrap();
            node.with_test_context(|replica, _| replica.set_binary(Some(BinaryInfo { version: 1, names: [].into() })));
            accuser.reject(cluster, reason);
            has_stopped(cluster)
        });
        successes.extend(accusers.iter().map(|name| format!("{reason:?}: {name}")));
    }
    assert_eq!(successes, ["Clone: voter", "Incarnation: voter", "Outdated(9): voter"]);
}

#[test]
fn a_rejection_by_an_unknown_peer_is_not_reported_to_the_operator() {
    let accusers = successful_accusers(|cluster, accuser| {
        accuser.reject(cluster, LinkRejection::OldCopy);
        cluster.node(VICTIM).unwrap().report().rejection.is_some()
    });
    assert!(accusers.contains(&"voter") && !accusers.contains(&"unknown peer"), "{accusers:?}");
}

#[test]
fn only_a_voter_proves_an_old_copy() {
    let accusers = successful_accusers(|cluster, accuser| {
        accuser.connect(cluster, |hello| {
            let sighting = hello.lineage.sightings.iter_mut().find(|sighting| sighting.node == VICTIM).unwrap();
            sighting.start.incarnation = Incarnation(99);
        });
        has_stopped(cluster)
    });
    assert_eq!(accusers, ["voter"]);
}

#[test]
fn only_a_voter_proves_a_fork() {
    for is_in_hello in [true, false] {
        let accusers = successful_accusers(|cluster, accuser| {
            let prefix = false_prefix(cluster);
            accuser.connect(cluster, |hello| hello.prefix = if is_in_hello { prefix } else { hello.prefix });
            accuser.send(cluster, PeerMessage::Forked(prefix));
            accuser.send_heartbeat(cluster);
            has_stopped(cluster)
        });
        assert_eq!(accusers, ["voter"], "in the Hello: {is_in_hello}");
    }
}

/// After a false report, `ios doctor` would recommend a takeover, and the takeover would not count the accused member
/// as part of a quorum.
#[test]
fn a_member_is_reported_as_forked_only_on_its_own_evidence() {
    let accusers = successful_accusers(|cluster, accuser| {
        let prefix = false_prefix(cluster);
        accuser.connect(cluster, |_| ());
        accuser.send(cluster, PeerMessage::Forked(prefix));
        !cluster.node(VICTIM).unwrap().report().forks.is_empty()
    });
    assert_eq!(accusers, ["voter", "reader"]);
}

#[test]
fn only_a_voter_proves_that_the_state_has_diverged() {
    let accusers = successful_accusers(|cluster, accuser| {
        let node = cluster.member(VICTIM).node.as_mut().unwrap();
        let (index, state_hash) = node.with_test_context(|replica, _| replica.peer_evidence.checkpoint()).unwrap();
        accuser.connect(cluster, |_| ());
        accuser.send_heartbeat(cluster);
        accuser.send(cluster, PeerMessage::Diverged { index, state_hash: !state_hash });
        has_stopped(cluster)
    });
    assert_eq!(accusers, ["voter"]);
}

#[test]
fn only_a_voter_proves_a_fork_by_contradicting_a_committed_entry() {
    let accusers = successful_accusers(|cluster, accuser| {
        accuser.connect(cluster, |_| ());
        let node = cluster.member(VICTIM).node.as_mut().unwrap();
        let status = node.status();
        let fetch = node.with_test_context(|replica, context| {
            replica.catch_up.fetch_up_to(context, &replica.member, accuser.id, status.commit_index.next());
            context.out.pop()
        });
        let Some(Output::Send { message: PeerMessage::Fetch { nonce, .. }, .. }) = fetch else { panic!("{fetch:?}") };
        // One of these no-ops contradicts the committed membership change.
        let entries = (1..=status.commit_index.0).map(|index| (Index(index), Batch::noop())).collect();
        accuser.send(cluster, PeerMessage::Entries { nonce, leader_state: None, entries });
        has_stopped(cluster)
    });
    assert_eq!(accusers, ["voter"]);
}

/// Otherwise the victim would store the false votes, and would later convince the real voter that its data directory is
/// an old copy.
#[test]
fn only_a_voter_reports_its_own_votes() {
    let accusers = successful_accusers(|cluster, accuser| {
        let sighting_of_voter = |cluster: &mut Cluster| {
            let sightings = hello_of(cluster, VICTIM).lineage.sightings;
            sightings.into_iter().find(|sighting| sighting.node == VOTER).unwrap()
        };
        let false_votes = Sighting { accepted: Index(1 << 40), ..sighting_of_voter(cluster) };
        accuser.connect(cluster, |_| ());
        accuser.send(cluster, PeerMessage::Progress(Box::new(false_votes)));
        sighting_of_voter(cluster) == false_votes
    });
    assert_eq!(accusers, ["voter"]);
}

#[test]
fn a_member_that_is_up_to_date_believes_only_a_voter_that_more_is_committed() {
    let far = Index(1 << 40);
    let meta = SnapshotMeta { index: far, state_hash: 0, log_hash: 0, block: 64, length: 128, checksum: 0 };
    type Claim<'a> = &'a dyn Fn(&mut Cluster, &Accuser);
    let claims: [Claim<'_>; 3] = [
        &|cluster, accuser| accuser.send(cluster, PeerMessage::SnapshotOffer { meta }),
        &|cluster, accuser| accuser.send(cluster, PeerMessage::SnapshotAsk { above: far }),
        &|cluster, accuser| accuser.send_status(cluster, Epoch(7), far),
    ];
    let (mut healthy, accusers) = cluster_and_accusers();
    healthy.stop(VOTER);
    healthy.run_for(Nanos::secs(1));
    for (number, claim) in claims.iter().enumerate() {
        let is_believed = |accuser: &&Accuser| {
            let mut cluster = healthy.clone();
            accuser.connect(&mut cluster, |_| ());
            claim(&mut cluster, accuser);
            cluster.take(VICTIM.0).with_test_context(|replica, _| replica.member.lacks_batches())
        };
        let believed: Vec<_> = accusers.iter().filter(is_believed).map(|accuser| accuser.name).collect();
        assert_eq!(believed, ["voter"], "claim {number}");
    }
}

#[test]
fn a_clone_retires_when_rejected_by_a_voter_that_is_linked_to_the_original() {
    let (original, _) = cluster_and_accusers();
    let mut copy = original.clone();
    for id in [VICTIM, VOTER, OTHER_VOTER, READER] {
        copy.stop(id);
    }
    copy.start(VICTIM).unwrap();
    let hello = hello_of(&mut copy, VICTIM);
    let start: Start = hello.start();

    let mut voter_node = original.take(VOTER.0);
    let mut outputs = Vec::new();
    voter_node.step(copy.now, Input::Newcomer(hello), &mut outputs);
    voter_node.step(copy.now, Input::Peer { from: VICTIM, message: PeerMessage::ChallengeAck(start) }, &mut outputs);

    copy.step(VICTIM, Input::Link { peer: VOTER, up: true });
    for output in outputs {
        if let Output::Newcomer { rejection, .. } = output {
            let message = *rejection.expect("the clone is not admitted");
            copy.step(VICTIM, Input::Peer { from: VOTER, message });
        }
    }
    assert_eq!(copy.node(VICTIM).unwrap().quarantine(), Some(&Quarantine::OldCopy));
}
