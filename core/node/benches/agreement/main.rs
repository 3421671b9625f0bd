//! Benchmark of the core: the requests committed per second by three nodes in one thread, without disk or network.
//! Run it with `cargo bench --workspace --bench agreement`.
//!
//! It measures two layers, each with batches of 1 and of 16 requests:
//! - the replica alone, with 16-byte requests: proposing, replication, the journal and commit;
//! - the whole node, with 64-byte puts: also sessions, the key-value store, snapshots and replies.
//!
//! Each figure is the median of five runs, and all five are printed.
#![expect(clippy::disallowed_types, reason = "a benchmark reads the clock")]

mod clusters;

use clusters::{NodeCluster, ReplicaCluster};
use std::time::Instant;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const RUNS: usize = 5;

/// Usage: `cargo bench --workspace --bench agreement [-- replica|replica-1|replica-16|node|node-1|node-16 ...]`
fn main() {
    let wanted: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    let is_wanted = |layer: &str, batch_size: usize| {
        wanted.is_empty() || wanted.iter().any(|name| *name == layer || *name == format!("{layer}-{batch_size}"))
    };
    for batch_size in [1, 16] {
        if is_wanted("replica", batch_size) {
            report("replica", batch_size, 400_000 * batch_size as u64, ReplicaCluster::new, ReplicaCluster::run);
        }
    }
    for batch_size in [1, 16] {
        if is_wanted("node", batch_size) {
            report("node", batch_size, 400_000, NodeCluster::new, NodeCluster::run);
        }
    }
}

/// Prints the requests committed per second by the whole cluster. Building and dropping the cluster is not measured.
fn report<C>(
    layer: &str,
    batch_size: usize,
    requests: u64,
    build: impl Fn(usize) -> C,
    run: impl Fn(&mut C, u64, usize),
) {
    let mut rates: Vec<u64> = (0..RUNS)
        .map(|_| {
            let mut cluster = build(batch_size);
            let start = Instant::now();
            run(&mut cluster, requests / batch_size as u64, batch_size);
            let nanos = start.elapsed().as_nanos().max(1);
            (u128::from(requests) * 1_000_000_000 / nanos) as u64
        })
        .collect();
    rates.sort_unstable();
    println!("{layer:8} batch {batch_size:2}: {:9} requests/s  (runs: {rates:?})", rates[RUNS / 2]);
}
