//! The limits (boundary values) of numeric settings. The code that handles an extreme value is tested only by runs that
//! use that value, so a campaign (a set of sweeps) must use every limit in some run.

use crate::scenario::{NODES_MAX, Scenario, fields::Record};

/// The settings of one scenario directive, each with its limits (boundary values). If a short run cannot reach the
/// true limit, or if that limit would prevent all progress, the most extreme useful value is listed instead.
type Limits = &'static [(&'static str, &'static [&'static str])];

pub const CLUSTER: Limits = &[
    // With a window of 512, promises and fetches are split into several messages.
    ("window", &["1", "512"]),
    ("clients", &["1", "16"]),
    // The history keeps either only the latest revision, or all revisions.
    ("history_bytes", &["1", "1099511627776"]),
    ("max_batch", &["1", "1048576"]),
    ("max_batch_bytes", &["1", "16777216"]),
    ("queue_max", &["1", "65536"]),
    ("reads_max", &["1", "65536"]),
    ("snapshot_interval", &["0", "1", "100000"]),
    ("snapshot_growth", &["0", "1", "33554432"]),
    ("length", &["32", "4000000"]),
    ("length_bytes", &["1024", "1099511627776"]),
    ("snapshot_block", &["64", "524288"]),
    ("segment_records", &["16", "128"]),
];

pub const WORKLOAD: Limits = &[
    ("keys", &["1", "200"]),
    ("in_flight", &["1", "64"]),
    // A value of 5000 bytes is larger than a journal block. It is also too large for any code path that copies small
    // payloads instead of sharing them.
    ("value", &["1", "5000"]),
    ("watches", &["0", "8"]),
    ("lockers", &["0", "16"]),
];

/// The sizes of clusters. The largest is the protocol's limit.
const NODES: [u8; 8] = [1, 2, 3, 4, 5, 6, 7, NODES_MAX];

/// The total number of boundary values, including the cluster sizes.
pub const COUNT: usize = NODES.len() + value_count(CLUSTER) + value_count(WORKLOAD);

const fn value_count(limits: Limits) -> usize {
    let mut sum = 0;
    let mut row = 0;
    while row < limits.len() {
        sum += limits[row].1.len();
        row += 1;
    }
    sum
}

fn pairs(limits: Limits) -> impl Iterator<Item = (&'static str, &'static str)> {
    limits.iter().flat_map(|(key, boundaries)| boundaries.iter().map(move |boundary| (*key, *boundary)))
}

/// The names of the limits, in the order of the positions that [`covered_positions`] returns.
pub fn names() -> impl Iterator<Item = String> {
    let settings = pairs(CLUSTER).chain(pairs(WORKLOAD)).map(|(key, boundary)| format!("{key}={boundary}"));
    NODES.iter().map(|nodes| format!("nodes={nodes}")).chain(settings)
}

/// The limits that a scenario covers, as positions in the list of all limits.
pub fn covered_positions(scenario: &Scenario) -> impl Iterator<Item = usize> {
    let Scenario { cluster, workload, .. } = scenario;
    let nodes = NODES.iter().map(move |nodes| *nodes == cluster.nodes);
    let cluster = pairs(CLUSTER).map(move |(key, boundary)| cluster.get(key).as_deref() == Some(boundary));
    let workload = pairs(WORKLOAD).map(move |(key, boundary)| workload.get(key).as_deref() == Some(boundary));
    nodes.chain(cluster).chain(workload).enumerate().filter(|(_, covered)| *covered).map(|(position, _)| position)
}
