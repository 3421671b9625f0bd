//! The limits of numeric settings. Code on either side of a limit is only tested by runs with such values.
//!
//! Half of all seeds set a few settings to an end of their range, and a campaign must meet every one of them.

use super::draw::Draw;
use crate::scenario::{Cluster, NODES_MAX, Scenario, Workload, fields::Record};
use iosdb_core::journal::segment_bytes_min;

/// A key of a directive, and the values at which its range ends. Where a value cannot be reached in a short run, or
/// would only keep the cluster from its work, the end is the furthest useful one.
type Limits = &'static [(&'static str, &'static [&'static str])];

const CLUSTER: Limits = &[
    // With a window of 512, promises and fetches come in pieces.
    ("window", &["1", "512"]),
    ("clients", &["1", "16"]),
    // Only the latest revision is remembered, or all of them.
    ("history_bytes", &["1", "268435456"]),
    ("max_batch", &["1", "1048576"]),
    ("max_batch_bytes", &["1", "16777216"]),
    ("queue_max", &["1", "65536"]),
    ("reads_max", &["1", "65536"]),
    ("snapshot_interval", &["0", "1", "100000"]),
    ("snapshot_growth", &["0", "1", "33554432"]),
    ("length", &["32", "1000000"]),
    ("length_bytes", &["1024", "1073741824"]),
    ("snapshot_block", &["64", "524288"]),
    ("segment_records", &["16", "128"]),
];

const WORKLOAD: Limits = &[
    ("keys", &["1", "200"]),
    ("in_flight", &["1", "64"]),
    // Larger than a block of the journal, and than everything that is copied instead of referred to.
    ("value", &["1", "5000"]),
    ("watches", &["0", "8"]),
    ("lockers", &["0", "16"]),
];

/// Bytes by which locks and transfers lengthen the history in a millisecond. Most runs need less.
const LOCK_BYTES: u64 = 16;

/// The sizes of clusters. The largest is the protocol's limit.
const NODES: [u8; 8] = [1, 2, 3, 4, 5, 6, 7, NODES_MAX];

/// Number of limits.
pub const COUNT: usize = NODES.len() + ends(CLUSTER) + ends(WORKLOAD);

const fn ends(limits: Limits) -> usize {
    let (mut sum, mut row) = (0, 0);
    while row < limits.len() {
        sum += limits[row].1.len();
        row += 1;
    }
    sum
}

fn pairs(limits: Limits) -> impl Iterator<Item = (&'static str, &'static str)> {
    limits.iter().flat_map(|(key, ends)| ends.iter().map(move |end| (*key, *end)))
}

/// The limits in words, in the order of their numbers.
pub fn names() -> impl Iterator<Item = String> {
    let settings = pairs(CLUSTER).chain(pairs(WORKLOAD)).map(|(key, end)| format!("{key}={end}"));
    NODES.iter().map(|nodes| format!("nodes={nodes}")).chain(settings)
}

/// The numbers of the limits at which a scenario is.
pub fn met(scenario: &Scenario) -> impl Iterator<Item = usize> {
    let Scenario { cluster, workload, .. } = scenario;
    let nodes = NODES.iter().map(move |nodes| *nodes == cluster.nodes);
    let cluster = pairs(CLUSTER).map(move |(key, end)| cluster.get(key).as_deref() == Some(end));
    let workload = pairs(WORKLOAD).map(move |(key, end)| workload.get(key).as_deref() == Some(end));
    nodes.chain(cluster).chain(workload).enumerate().filter(|(_, met)| *met).map(|(number, _)| number)
}

/// In half of all seeds, sets one to three settings to an end of their range.
pub(super) fn at_limits(draw: &mut Draw, scenario: &mut Scenario) {
    let Scenario { cluster, workload, .. } = scenario;
    for _ in 0..if draw.coin() { draw.range(1, 3) } else { 0 } {
        let place = draw.range(0, (CLUSTER.len() + WORKLOAD.len()) as u64 - 1) as usize;
        let (key, ends) = CLUSTER.iter().chain(WORKLOAD).nth(place).expect("within both tables");
        let end = draw.pick(ends);
        let set = if place < CLUSTER.len() { cluster.set(key, end) } else { workload.set(key, end) };
        set.expect("a known key").expect("a valid value");
    }
    keep_going(cluster, workload);
}

/// Loosens limits that would keep the cluster from its work, given the other settings.
fn keep_going(cluster: &mut Cluster, workload: &Workload) {
    // With index exclusivity, every new leader proposes a whole window of no-ops. If one member can elect a leader, the
    // next one may come before that is done.
    if cluster.index_exclusivity {
        cluster.window = cluster.window.min(64);
    }
    let options = &mut cluster.options;
    // With the shortest queue, some clients would never get a turn.
    let pending = (usize::from(cluster.clients) * usize::from(workload.in_flight)).min(workload.ops as usize);
    options.queue_max = options.queue_max.max(pending / 64);
    options.reads_max = options.reads_max.max(pending / 64);
    let journal = &mut options.journal;
    journal.segment_bytes = journal.segment_bytes.max(segment_bytes_min(journal.segment_records) + (4 << 10));
    options.length_bytes = options.length_bytes.max(u64::from(workload.value) * 4);
    if options.length < 64 {
        options.snapshot_block = options.snapshot_block.max(512);
    }
}

/// Enlarges the blocks of snapshots, so that each takes at most 64. A snapshot must be written and sent before the log
/// is full, or the leader refuses all requests until it is. It holds the keys and the history of changes, also those of
/// locks and transfers. So this comes when the length of the history and of the run is final.
pub(super) fn keep_snapshots_short(Scenario { cluster, workload, run, .. }: &mut Scenario) {
    let value = u64::from(workload.value);
    let of_locks = if workload.lockers > 0 || workload.tellers > 0 { run.0 / 1_000_000 * LOCK_BYTES } else { 0 };
    let history = value * u64::from(workload.ops) + of_locks;
    let snapshot = value * u64::from(workload.keys) + history.min(cluster.history_bytes);
    cluster.options.snapshot_block = cluster.options.snapshot_block.max((snapshot / 64) as u32);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generator::{Profile, generate};

    /// Numeric keys without a row above: their ends depend on other settings, or are drawn anyway.
    const ELSEWHERE: &[&str] = &[
        "nodes",
        "spares",
        "told",
        "session_ttl",
        "client_retry",
        "client_deadline",
        "before_force",
        "heartbeat",
        "election_timeout",
        "batch_interval",
        "segment_bytes",
        "seal_idle",
        "ops",
        "think",
        "tellers",
        "lease",
    ];

    #[test]
    fn every_number_has_limits_and_a_band_of_seeds_meets_them() {
        let is_number =
            |value: String| value.starts_with(|first: char| first.is_ascii_digit()) && !value.ends_with('%');
        let (cluster, workload) = (Cluster::default(), Workload::default());
        let numbers = Cluster::KEYS.iter().filter(|key| cluster.get(key).is_some_and(is_number));
        let numbers = numbers.chain(Workload::KEYS.iter().filter(|key| workload.get(key).is_some_and(is_number)));
        for key in numbers {
            let listed = CLUSTER.iter().chain(WORKLOAD).any(|(known, _)| known == key);
            assert!(listed != ELSEWHERE.contains(key), "{key}");
        }
        let mut runs = [0; COUNT];
        (0..2000).for_each(|seed| met(&generate(Profile::Swarm, seed)).for_each(|number| runs[number] += 1));
        let rare: Vec<(String, i32)> = names().zip(runs).filter(|(_, runs)| *runs < 7).collect();
        assert!(rare.is_empty(), "{rare:?}");
    }
}
