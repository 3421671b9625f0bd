//! Tests of what member n0 records about the disks of member n1. The two members form a bootstrapped cluster.

use super::*;
use crate::{
    configuration::{Configuration, ConfigurationSpec},
    history::EpochConfiguration,
    ids::Epoch,
    journal::Identity,
    options::{NodeConfig, Options},
};
use alloc::vec;

const N1: NodeId = NodeId(1);
/// The id of the disk with which n1 votes.
const VOTER: u128 = 2;

/// The `Hello` of a disk of n1.
fn hello(disk: u128, incarnation: u64) -> Hello {
    Hello {
        feature_levels: (1, 2),
        node: N1,
        directory_id: DataDirectoryId(disk),
        incarnation: Incarnation(incarnation),
        bootstrapped: Some((ClusterId(7), vec![DataDirectoryId(1), DataDirectoryId(VOTER)])),
        is_bootstrap_complete: true,
        genesis_hash: 0,
        wants_reply: false,
        capacity: None,
        lineage: Default::default(),
        recovered_votes: crate::RecoveredVotes::NONE,
        prefix: Default::default(),
        has_syncs: true,
        addresses: None,
        binary: None,
    }
}

fn links() -> Links {
    let node = NodeId(0);
    let spec = ConfigurationSpec { members: vec![NodeId(0), N1], ..Default::default() };
    let configuration = Configuration::new(spec).unwrap();
    let Hello { directory_id, incarnation, genesis_hash: genesis, bootstrapped, .. } = hello(1, 1);
    let identity = Identity {
        node,
        directory_id,
        incarnation,
        promised: View::ZERO,
        genesis,
        bootstrapped,
        entered: None,
        lineage: Default::default(),
    };
    let epoch_config = EpochConfiguration::genesis(configuration.clone());
    let options = Options { level: 2, ..Options::default() };
    let mut links = Links::new(&NodeConfig { node, configuration, options }, &identity, &epoch_config);
    links.connected.insert(N1);
    links
}

/// Why n0 rejects `hello`, if it does. The lowest accepted feature level is 2. Another disk may take the link only if
/// the voter's link has been down since time 10 or earlier.
fn rejection(links: &Links, hello: &Hello) -> Option<LinkRejection> {
    links.link_rejection(N1, hello, (2, Epoch::ZERO, Time(10)), false)
}

#[test]
fn hello_is_rejected_with_its_reason() {
    let mut links = links();
    links.record_hello(N1, &hello(VOTER, 5));
    for (hello, expected) in [
        (Hello { feature_levels: (2, 2), ..hello(VOTER, 5) }, None),
        (Hello { feature_levels: (3, 3), ..hello(VOTER, 5) }, Some(LinkRejection::Version)),
        (Hello { feature_levels: (1, 1), ..hello(VOTER, 5) }, Some(LinkRejection::Version)),
        (Hello { genesis_hash: 1, ..hello(VOTER, 5) }, Some(LinkRejection::Genesis)),
        (Hello { node: NodeId(2), ..hello(VOTER, 5) }, Some(LinkRejection::NotAMember)),
        (Hello { bootstrapped: Some((ClusterId(8), vec![])), ..hello(VOTER, 5) }, Some(LinkRejection::Cluster)),
        (hello(VOTER, 4), Some(LinkRejection::Incarnation)),
        (hello(3, 1), Some(LinkRejection::Taken(Epoch::ZERO))),
        (Hello { bootstrapped: None, ..hello(3, 1) }, Some(LinkRejection::Disk)),
    ] {
        assert_eq!(rejection(&links, &hello), expected, "{hello:?}");
    }
    assert_eq!([2, 3].map(|level| links.is_below_feature_level(N1, level)), [false, true]);
}

#[test]
fn new_disk_takes_the_link_only_after_the_voter_was_absent() {
    for (went_down_at, expected) in [(10, None), (11, Some(LinkRejection::Taken(Epoch::ZERO)))] {
        let mut links = links();
        links.record_hello(N1, &hello(VOTER, 1));
        links.reset_link(N1, Time(went_down_at));
        assert_eq!(rejection(&links, &hello(3, 1)), expected);
    }
}

#[test]
fn incarnations_of_the_voter_and_of_a_few_other_disks_are_remembered() {
    let mut links = links();
    let mut remembered_after = |disk| -> Vec<u128> {
        links.record_hello(N1, &hello(disk, 1));
        links.peer(N1).incarnations.keys().map(|disk| disk.0).collect()
    };
    let [.., remembered] = [VOTER, 4, 5, 6].map(&mut remembered_after);
    assert_eq!(remembered, [VOTER, 4, 5, 6]);
    assert_eq!(remembered_after(3), [VOTER, 3, 5, 6]);
}
