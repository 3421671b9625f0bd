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

fn cluster_and_handshake(size: u8) -> (RamCluster<Store>, IncomingHandshake) {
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

fn causes_quarantine(cluster: &RamCluster<Store>, incoming: &IncomingHandshake) -> bool {
    let mut gate = Gate::new(incoming.metadata.clone());
    assert!(
        !gate.admits(cluster.node(N0).unwrap(), incoming.now, &incoming.other, incoming.dialed, &|_| incoming
            .is_certified)
    );
    gate.metadata.quarantine.is_some()
}

/// Asserts that `incoming` causes a quarantine, and that each of `changes` alone prevents it.
fn assert_needs_all(cluster: &RamCluster<Store>, incoming: &IncomingHandshake, changes: &[Change]) {
    assert!(causes_quarantine(cluster, incoming));
    let common: [Change; 3] = [
        ("another host's certificate", |incoming| incoming.is_certified = false),
        ("an operator has resumed", |incoming| incoming.metadata.dismissed = incoming.other.cluster),
        ("unprintable", |incoming| incoming.other.addresses.name = Some("\x1b".into())),
    ];
    for (name, change) in changes.iter().chain(&common) {
        let mut changed = incoming.clone();
        change(&mut changed);
        assert!(!causes_quarantine(cluster, &changed), "{name}");
    }
}

#[test]
fn only_a_recent_single_member_bootstrap_yields_to_an_existing_cluster() {
    let (cluster, mut incoming) = cluster_and_handshake(1);
    assert_needs_all(
        &cluster,
        &incoming,
        &[
            ("another token", |incoming| incoming.other.ancestry.token = Some("other".into())),
            ("a day later", |incoming| incoming.now = incoming.now + Nanos::secs(24 * 3600)),
            ("restored", |incoming| incoming.metadata.founded_at = None),
            ("another name", |incoming| incoming.other.expected.as_mut().unwrap().2.name = None),
        ],
    );
    incoming.other.ancestry.token = None;
    assert!(causes_quarantine(&cluster, &incoming), "an unknown token counts as the same");
    incoming.other.expected.as_mut().unwrap().2.peer = None;
    assert!(causes_quarantine(&cluster, &incoming), "the flags may have an older address");
    assert!(!causes_quarantine(&cluster_and_handshake(2).0, &incoming));
}

#[test]
fn a_takeover_is_believed_only_at_the_address_of_its_disk() {
    let (cluster, mut incoming) = cluster_and_handshake(3);
    let membership = cluster.node(N0).unwrap().membership();
    incoming.other.ancestry.ancestors = vec![(membership.bootstrapped.unwrap().cluster, membership.voters[&N1].nonce)];
    incoming.dialed = Some("n1:1");
    assert_needs_all(
        &cluster,
        &incoming,
        &[
            ("a caller", |incoming| incoming.dialed = None),
            ("a rehearsal", |incoming| incoming.dialed = Some("elsewhere:1")),
            ("another member's address", |incoming| incoming.dialed = Some("n2:1")),
            ("another ancestor", |incoming| incoming.other.ancestry.ancestors[0].0 = ClusterId(8)),
            ("a restore", |incoming| incoming.other.ancestry.ancestors.clear()),
        ],
    );
}

#[test]
fn a_few_foreign_members_are_reported_for_a_minute() {
    let (cluster, IncomingHandshake { metadata, other, now, .. }) = cluster_and_handshake(3);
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
