//! The rollback of a whole disk looks like a restart. The other side of the resulting fork must keep its writes.

use super::{N1, N2, has_key, options, started, write_behind_a_copy};
use crate::fixture::{Cluster, N0, leader, run_timeouts, send_request, write};
use iosdb_core::{
    Options,
    message::{Admin, Quarantine},
};
use iosdb_store::Operation;

/// Writes until the running members have compacted the earlier log, and restarts them, so that they forget its hashes.
fn compact_logs(cluster: &mut Cluster) {
    for number in 0..400_u32 {
        write(cluster, Operation::put(b"later", &number.to_be_bytes()));
    }
    for id in [N1, N2] {
        cluster.stop(id);
        cluster.start(id).unwrap();
    }
    write(cluster, Operation::put(b"later", b""));
}

/// `N0` returns after the others have continued without its write.
fn return_to_a_fork(options: Options) -> Cluster {
    let mut cluster = started(3, options);
    cluster.member(N1).disk = write_behind_a_copy(&mut cluster);
    cluster.start(N1).unwrap();
    cluster.start(N2).unwrap();
    compact_logs(&mut cluster);
    // Without this, `N0` would reject the old copy, and keep its log for that reason alone.
    cluster.cuts.extend([(N0, N1), (N1, N0)]);
    send_request(&mut cluster, Admin::Transfer { to: Some(N2) });
    assert_eq!(leader(&mut cluster).id(), N2);
    cluster.start(N0).unwrap();
    run_timeouts(&mut cluster, 20);
    cluster
}

#[test]
fn a_snapshot_from_across_a_fork_causes_a_quarantine() {
    let cluster = return_to_a_fork(options());
    assert_eq!(cluster.node(N0).unwrap().quarantine(), Some(&Quarantine::Forked));
    assert!(has_key(&cluster, N0, b"acknowledged"));
    assert_eq!(cluster.observer.incomparable_logs, []);
}

#[test]
fn a_log_that_cannot_be_compared_is_reported_before_a_snapshot_replaces_it() {
    let cluster = return_to_a_fork(Options { upgraded_capacity: None, ..options() });
    assert_eq!(cluster.observer.incomparable_logs, [N0]);
    assert!(has_key(&cluster, N0, b"later"));
}

#[test]
fn a_member_that_is_merely_behind_installs_a_snapshot_without_a_report() {
    let mut cluster = started(3, options());
    cluster.stop(N0);
    compact_logs(&mut cluster);
    cluster.start(N0).unwrap();
    run_timeouts(&mut cluster, 20);
    assert!(has_key(&cluster, N0, b"later"));
    assert_eq!(cluster.observer.incomparable_logs, []);
}
