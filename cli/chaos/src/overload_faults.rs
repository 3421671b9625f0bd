//! Three overload faults, each of which writes a burst of large values. The first has no bottleneck, the second limits
//! the bandwidth of the links, and the third slows down the disks.

use crate::{
    lock_rules::BURST_KEY,
    outcome::{FaultOutcome, RunError, system_error},
    slow_disk::SlowDisks,
    test_cluster::{RESPONSE_TIMEOUT, TestCluster, no_effect, skipped, took_effect},
};
use iosdb::output::format_duration;
use iosdb_core::client::{ClientOptions, ExecutionMode, Outcome};
use iosdb_store::{Operation, encode};
use rand::RngExt;
use std::ops::RangeInclusive;

/// The size range of one large value, in bytes.
const VALUE_SIZE: RangeInclusive<usize> = 50_000..=250_000;
/// The size of a burst in bytes, if there is no bottleneck.
const BURST_BYTES: usize = 4_000_000;
/// The bytes per second of a narrow link or a slow disk. A burst is then sized to take one second at this rate.
const BOTTLENECK_RATE: RangeInclusive<u64> = 1_000_000..=2_500_000;

/// Writes many large values at once.
pub fn burst(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    match write_burst(cluster, BURST_BYTES)? {
        (0, summary) => no_effect(summary),
        (_, summary) => took_effect(summary),
    }
}

/// Limits the bandwidth of all links, and writes a burst.
pub fn narrow_link(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let rate = cluster.rng.random_range(BOTTLENECK_RATE);
    let before = cluster.relay.stats().throttled_bytes;
    cluster.relay.limit(Some(rate));
    let (_, summary) = write_burst(cluster, rate as usize)?;
    match cluster.relay.stats().throttled_bytes - before {
        0 => no_effect("nothing was sent"),
        bytes => took_effect(format!("{bytes} bytes crossed links limited to {} kB/s; {summary}", rate / 1000)),
    }
}

/// Limits the throughput of all disks, and writes a burst.
pub fn slow_disk(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let disks = match SlowDisks::prepare(cluster.members.root(), cluster.members.ids()) {
        Ok(disks) => disks,
        Err(reason) => return skipped(reason),
    };
    for id in cluster.members.ids() {
        cluster.stop(id)?;
        cluster.start_with(id, &[], &disks.environment(id))?;
        cluster.await_recovery()?;
    }
    let rate = cluster.rng.random_range(BOTTLENECK_RATE);
    disks.limit(Some(rate))?;
    let written = write_burst(cluster, rate as usize);
    // The throttling library stays loaded until a member restarts, but does nothing without a limit.
    disks.limit(None)?;
    let (_, summary) = written?;
    match disks.throttled_bytes()? {
        0 => no_effect("no write was slowed down: a statically linked program ignores LD_PRELOAD"),
        bytes => took_effect(format!("{bytes} bytes went to disks of {} kB/s; {summary}", rate / 1000)),
    }
}

/// Writes about `bytes` bytes at once and waits for all outcomes. Returns the number of values that were written, and
/// a description.
fn write_burst(cluster: &mut TestCluster, bytes: usize) -> Result<(usize, String), RunError> {
    let value = vec![b'x'; cluster.rng.random_range(VALUE_SIZE)];
    let count = bytes / value.len();
    let put = encode(&[Operation::put(BURST_KEY, &value)]).expect("the request is not too large");
    let mut client = cluster.access.driver(ClientOptions::default())?;
    let started_at = cluster.now();
    let deadline = client.now() + RESPONSE_TIMEOUT;
    (0..count).for_each(|_| _ = client.submit(ExecutionMode::Write, put.clone(), deadline));
    let mut outcomes = Vec::new();
    while outcomes.len() < count {
        client.run_iteration(None).map_err(|error| system_error("wait for answers", error))?;
        outcomes.extend(client.completions().map(|completion| completion.outcome));
    }
    let elapsed = format_duration(cluster.now().since(started_at));
    let deadline = client.now() + RESPONSE_TIMEOUT;
    client.close(deadline).map_err(|error| system_error("close a client", error))?;
    let done = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done { .. })).count();
    let summary = format!("{done} of {count} values of {} kB written in {elapsed}", value.len() / 1000);
    // An overloaded cluster may reject a write, but it must respond.
    if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Unknown { .. })) {
        return Err(RunError::Violation(format!("writes of a burst got no reply: {summary}")));
    }
    Ok((done, summary))
}
