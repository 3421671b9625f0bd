//! Tests of the bounds of a log, and of the sampling. `cli/ios/compat/upgrade/` opens the disks with real binaries.

use super::{expectation::Reach, *};
use crate::{
    generator::{Profile, generate},
    world::workload::Registry,
};
use iosdb_core::{Digest, Index, PREVIOUS_FEATURE_LEVEL, View};

#[test]
fn only_commit_records_and_fetched_batches_without_a_gap_extend_the_committed_prefix() {
    let accepted = |index| Fact::Accepted { view: View::ZERO, index: Index(index), digest: Digest(1) };
    let fetched = |index| Fact::Committed { index: Index(index), digest: Digest(1) };
    let reach = |facts: &[Fact]| {
        let Reach { committed, last } = Reach::of(Index(4), facts);
        (committed.0, last.0)
    };
    assert_eq!(reach(&[]), (4, 4));
    assert_eq!(reach(&[accepted(5), fetched(6)]), (4, 6));
    assert_eq!(reach(&[fetched(6), fetched(5), fetched(8)]), (6, 8));
    assert_eq!(reach(&[accepted(5), fetched(6), accepted(7), Fact::CommitIndex { index: Index(5) }]), (6, 7));
}

#[test]
fn sampling_does_not_change_the_run_and_exports_no_newer_cluster_version() {
    let mut disks = Vec::new();
    for seed in 1..4 {
        let scenario = before_upgrade(generate(&Registry::default(), Profile::Protocol, seed)).unwrap();
        let mut sampled = World::default();
        let mut plain = World::default();
        disks.extend(sampled.crashed_disks(&scenario).unwrap());
        plain.run(&scenario);
        assert_eq!(sampled.history().to_string(), plain.history().to_string());
    }
    let versions = disks.iter().map(|disk| disk.expected["cluster_version"].as_u64().unwrap());
    assert_eq!(versions.max(), Some(PREVIOUS_FEATURE_LEVEL.into()));
}
