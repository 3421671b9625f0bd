//! Tests starting a binary that executes the log differently than the previous binary did.

use crate::fixture::*;
use iosdb_core::{
    Input, Nanos, NodeId, OpenError, Options,
    message::Body,
    recover::{Recovery, RecoveryError, SurvivingDisk},
};
use iosdb_store::{Operation, Store};

/// A cluster whose log opens two sessions, and has been quiet for a second.
fn cluster_with_history(members: u8, options: Options) -> Cluster {
    let mut cluster = started(members, Options { check_replay: true, ..options });
    send_request(&mut cluster, Body::Register);
    send_request(&mut cluster, Body::Register);
    for _ in 0..3 {
        write(&mut cluster, Operation::put(b"key", b"value"));
    }
    cluster.run_for(Nanos::secs(1));
    cluster
}

/// Simulates a changed binary: it allows only one session, so it executes the second registration differently.
fn simulate_changed_binary(cluster: &mut Cluster) {
    cluster.options.limits.sessions = 1;
}

#[test]
fn a_changed_replay_is_rejected_and_leaves_the_disk_unchanged() {
    let mut spilling = options();
    spilling.limits.log_memory_bytes = 1;
    for options in [options(), spilling] {
        let cluster = &mut cluster_with_history(3, options);
        let unchanged = cluster.options.clone();
        let hash = leader(cluster).status().state_hash;
        for id in cluster.ids().iter() {
            cluster.stop(id);
            simulate_changed_binary(cluster);
            assert!(matches!(cluster.start(id), Err(OpenError::ReplayDiffers(_))));
        }
        cluster.options = unchanged;
        cluster.start(NodeId(2)).unwrap();
        assert_eq!(cluster.node(NodeId(2)).unwrap().status().state_hash, hash);
    }
}

#[test]
fn a_start_without_the_check_accepts_the_change_for_good() {
    let cluster = &mut cluster_with_history(1, options());
    simulate_changed_binary(cluster);
    for check_replay in [false, true] {
        cluster.stop(N0);
        cluster.options.check_replay = check_replay;
        cluster.start(N0).unwrap();
        assert_eq!(leader(cluster).status().sessions, 1);
    }
}

#[test]
fn a_clean_stop_leaves_nothing_to_replay() {
    let cluster = &mut cluster_with_history(3, Options { snapshot_block: 64, ..options() });
    for id in cluster.ids().iter() {
        write(cluster, Operation::put(b"key", b"value"));
        run_timeouts(cluster, 1);
        let applied = cluster.node(id).unwrap().applied();
        cluster.step(id, Input::Shutdown);
        run_timeouts(cluster, 2);
        assert!(cluster.node(id).is_none());
        cluster.start(id).unwrap();
        assert!(cluster.node(id).unwrap().durable_snapshot().unwrap().meta.index >= applied);
    }
    audit(cluster);
}

#[test]
fn a_stop_gives_up_its_snapshot_if_the_disk_stalls() {
    let cluster = &mut cluster_with_history(1, Options { snapshot_block: 64, ..options() });
    cluster.member(N0).is_disk_paused = true;
    cluster.step(N0, Input::Shutdown);
    run_timeouts(cluster, 3);
    assert!(cluster.node(N0).is_none());
}

#[test]
fn a_recovery_checks_its_replay_too() {
    let cluster = &mut cluster_with_history(1, options());
    cluster.stop(N0);
    let recover = |cluster: &mut Cluster| {
        let disk = &mut cluster.members[0].disk;
        let mut disk = SurvivingDisk::read(&cluster.configuration, &cluster.options, Store::default(), disk).unwrap();
        disk.is_sealed = true;
        let mut recovery = Recovery::default();
        recovery.add(disk).unwrap();
        while recovery.execute_next().is_some() {}
        recovery.finish().err()
    };
    assert_eq!(recover(cluster), None);
    simulate_changed_binary(cluster);
    assert!(matches!(recover(cluster), Some(RecoveryError::ReplayDiffers(_))));
    cluster.options.check_replay = false;
    assert_eq!(recover(cluster), None);
}
