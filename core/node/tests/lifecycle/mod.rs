//! Tests when a handshake from another cluster makes a member quarantine itself. Each test starts with a handshake that
//! does, and then changes one fact at a time so that it no longer does.

use iosdb_core::{
    Addresses, ClusterId, DataDirectoryId, Nanos, NodeId, RamCluster, UnixTime,
    lifecycle::{Gate, Metadata},
    message::{Ancestry, Handshake, MemberState},
};
use iosdb_store::Store;

const N0: NodeId = NodeId(0);
const N1: NodeId = NodeId(1);

/// An incoming handshake, and the circumstances in which the member receives it.
#[derive(Clone)]
struct IncomingHandshake {
    metadata: Metadata,
    other: Handshake,
    dialed: Option<&'static str>,
    is_certified: bool,
    now: UnixTime,
}

type Change = (&'static str, fn(&mut IncomingHandshake));

fn addresses(id: NodeId) -> Addresses {
    Addresses { peer: Some(format!("{id}:1")), name: Some(id.to_string()), ..Addresses::default() }
}

fn cluster_and_call(size: u8) -> (RamCluster<Store>, IncomingHandshake) {
    let mut cluster = RamCluster::new(size, Store::default());
    cluster.options.addresses = cluster.ids().iter().map(|id| (id, addresses(id))).collect();
    cluster.stop(N0);
    cluster.start(N0).unwrap();
    cluster.settle();
    let ancestry = Ancestry { token: Some("token".into()), ancestors: Vec::new() };
    let metadata = Metadata { ancestry: ancestry.clone(), founded_at: Some(UnixTime(1)), ..Metadata::default() };
    let metadata = metadata.of_cluster(&cluster.configuration, cluster.options.addresses.clone());
    let other = Handshake {
        node: N1,
        addresses: addresses(N1),
        cluster: Some(ClusterId(7)),
        ancestry,
        state: MemberState::Voter,
        expected: Some((N0, DataDirectoryId(99), addresses(N0))),
        ..Handshake::default()
    };
    (cluster, IncomingHandshake { metadata, other, dialed: None, is_certified: true, now: UnixTime(2) })
}

fn quarantines(cluster: &RamCluster<Store>, call: &IncomingHandshake) -> bool {
    let mut gate = Gate::new(call.metadata.clone());
    assert!(!gate.admits(cluster.node(N0).unwrap(), call.now, &call.other, call.dialed, &|_| call.is_certified));
    gate.metadata.quarantine.is_some()
}

/// Asserts that `call` causes a quarantine, and that each of `changes` alone prevents it.
fn assert_needs_all(cluster: &RamCluster<Store>, call: &IncomingHandshake, changes: &[Change]) {
    assert!(quarantines(cluster, call));
    let common: [Change; 3] = [
        ("another host's certificate", |call| call.is_certified = false),
        ("an operator has resumed", |call| call.metadata.dismissed = call.other.cluster),
        ("unprintable", |call| call.other.addresses.name = Some("\x1b".into())),
    ];
    for (name, change) in changes.iter().chain(&common) {
        let mut changed = call.clone();
        change(&mut changed);
        assert!(!quarantines(cluster, &changed), "{name}");
    }
}

#[test]
fn only_a_recent_single_member_bootstrap_yields_to_an_existing_cluster() {
    let (cluster, mut call) = cluster_and_call(1);
    assert_needs_all(
        &cluster,
        &call,
        &[
            ("another token", |call| call.other.ancestry.token = Some("other".into())),
            ("a day later", |call| call.now = call.now + Nanos::secs(24 * 3600)),
            ("restored", |call| call.metadata.founded_at = None),
            ("another name", |call| call.other.expected.as_mut().unwrap().2.name = None),
        ],
    );
    call.other.ancestry.token = None;
    assert!(quarantines(&cluster, &call), "an unknown token counts as the same");
    call.other.expected.as_mut().unwrap().2.peer = None;
    assert!(quarantines(&cluster, &call), "the flags may have an older address");
    assert!(!quarantines(&cluster_and_call(2).0, &call));
}

#[test]
fn a_takeover_is_believed_only_at_the_address_of_its_disk() {
    let (cluster, mut call) = cluster_and_call(3);
    let membership = cluster.node(N0).unwrap().membership();
    call.other.ancestry.ancestors = vec![(membership.bootstrapped.unwrap().cluster, membership.voters[&N1].nonce)];
    call.dialed = Some("n1:1");
    assert_needs_all(
        &cluster,
        &call,
        &[
            ("a caller", |call| call.dialed = None),
            ("a rehearsal", |call| call.dialed = Some("elsewhere:1")),
            ("another member's address", |call| call.dialed = Some("n2:1")),
            ("another ancestor", |call| call.other.ancestry.ancestors[0].0 = ClusterId(8)),
            ("a restore", |call| call.other.ancestry.ancestors.clear()),
        ],
    );
}

#[test]
fn a_few_foreign_members_are_reported_for_a_minute() {
    let (cluster, IncomingHandshake { metadata, other, now, .. }) = cluster_and_call(3);
    let mut gate = Gate::new(metadata);
    let node = cluster.node(N0).unwrap();
    for id in (1..=9).map(NodeId) {
        gate.admits(node, now, &Handshake { node: id, addresses: addresses(id), ..other.clone() }, None, &|_| true);
    }
    for (seconds, expected) in [(59, 2..10), (60, 0..0)] {
        gate.observe(node, now + Nanos::secs(seconds));
        assert!(gate.foreign_members().iter().map(|(_, member)| member.node.0).eq(expected), "after {seconds} s");
    }
}

#[test]
fn the_token_and_the_ancestors_of_a_handshake_are_bounded() {
    let is_valid = |(token_bytes, ancestors)| {
        let ancestors = vec![(ClusterId(1), DataDirectoryId(1)); ancestors];
        let ancestry = Ancestry { token: Some("t".repeat(token_bytes)), ancestors };
        Handshake { ancestry, ..Handshake::default() }.is_valid()
    };
    assert_eq!([(512, 8), (513, 8), (512, 9)].map(is_valid), [true, false, false]);
}
