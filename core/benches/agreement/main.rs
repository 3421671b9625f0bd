//! Benchmark of the core: how many requests per second three nodes in one thread commit, without disk or network. Run
//! it with `cargo bench --workspace --bench agreement`.
//!
//! It measures two things, each with batches of 1 and of 16 requests: the replica alone (proposing, replication,
//! commit) with 16-byte requests, and the whole node (sessions, key-value store, replies) with 64-byte puts. Each
//! figure is the median of five runs, and all five are printed.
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
    let is_wanted = |layer: &str, batch: usize| {
        wanted.is_empty() || wanted.iter().any(|name| *name == layer || *name == format!("{layer}-{batch}"))
    };
    for batch in [1, 16] {
        if is_wanted("replica", batch) {
            report("replica", batch, 400_000 * batch as u64, ReplicaCluster::new, ReplicaCluster::run);
        }
    }
    for batch in [1, 16] {
        if is_wanted("node", batch) {
            report("node", batch, 400_000, NodeCluster::new, NodeCluster::run);
        }
    }
}

/// Prints the requests committed per second by the whole cluster. Building and dropping the cluster is not measured.
fn report<C>(layer: &str, batch: usize, requests: u64, build: impl Fn(usize) -> C, run: impl Fn(&mut C, u64, usize)) {
    let mut rates: Vec<u64> = (0..RUNS)
        .map(|_| {
            let mut cluster = build(batch);
            let start = Instant::now();
            run(&mut cluster, requests / batch as u64, batch);
            let nanos = start.elapsed().as_nanos().max(1);
            (u128::from(requests) * 1_000_000_000 / nanos) as u64
        })
        .collect();
    rates.sort_unstable();
    println!("{layer:8} batch {batch:2}: {:9} requests/s  (runs: {rates:?})", rates[RUNS / 2]);
}
