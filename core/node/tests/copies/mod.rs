//! Members that start from an old copy of their disk.

mod forks;
mod recognized;

use crate::fixture::{self, Cluster, N0, formatted, run_timeouts, write};
use iosdb_core::{Capacity, NodeId, Options, RamDisk};
use iosdb_store::Operation;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

/// The options of a cluster that starts at the newest feature level, and compacts its log soon.
fn options() -> Options {
    let capacity = Some(Capacity::UNLIMITED);
    Options { capacity, upgraded_capacity: capacity, snapshot_interval: 8, length: 160, ..fixture::options() }
}

/// A cluster that `N0` leads, and that has executed a write.
fn started(members: u8, options: Options) -> Cluster {
    let mut cluster = formatted(members, options);
    cluster.start_all();
    assert!(cluster.elect(N0));
    write(&mut cluster, Operation::put(b"first", b""));
    run_timeouts(&mut cluster, 1);
    cluster
}

fn has_key(cluster: &Cluster, id: NodeId, key: &[u8]) -> bool {
    cluster.node(id).unwrap().service().get(key).is_some()
}

/// Stops `N0` with the only copy of the key `acknowledged`. Returns an older disk of `N1`, against which `N2` has no
/// evidence. All members are down.
fn write_behind_a_copy(cluster: &mut Cluster) -> RamDisk {
    cluster.stop(N2);
    let copy = cluster.member(N1).disk.clone();
    write(cluster, Operation::put(b"acknowledged", b""));
    run_timeouts(cluster, 10);
    cluster.stop(N1);
    cluster.stop(N0);
    // The old copy does not know this write of the session.
    cluster.observer.session = None;
    copy
}
