//! Generates a cluster from a seed: the configuration, the workload, and the properties of links, disks and clocks.

use super::sampler::{Sampler, Substream};
use crate::{
    choice::round_to_two_digits,
    scenario::{Cluster, Disk, Links, NODES_MAX, Percent, Scenario, Workload},
};
use iosdb_core::{Delegate, Nanos, NodeId, NodeSet, Participant, QuorumSpec, Seal, journal::segment_bytes_min};

/// Whether the cluster starts with three or five members, and with the default quorum and modes. This holds for 70% of
/// the seeds, well above one half, because some faults change these settings later.
pub(super) fn has_default_modes(seed: u64) -> bool {
    Sampler::substream(seed, Substream::DefaultModes).range(1, 10) <= 7
}

/// Generates the cluster's size and settings.
pub(super) fn generate_cluster(rng: &mut Sampler, seed: u64) -> Cluster {
    let substream = &mut Sampler::substream(seed, Substream::ByteLimits);
    let mut cluster = Cluster { nodes: *rng.pick(&[3, 3, 3, 3, 3, 5]), ..Cluster::default() };
    if !has_default_modes(seed) {
        generate_modes(rng, &mut cluster);
    }
    cluster.window = if rng.one_in(4) { 1 } else { rng.log_uniform(1, 64) };
    cluster.quick_start = !rng.one_in(3);
    cluster.clients = rng.log_uniform(1, 6) as u8;
    cluster.known_members = if rng.one_in(4) { 1 } else { cluster.known_members };
    if rng.one_in(3) {
        cluster.session_ttl = Nanos(rng.log_uniform_nanos(Nanos::millis(200).0, Nanos::millis(1500).0));
    }
    if substream.coin() {
        cluster.history_bytes = substream.log_uniform(200, 20_000);
    }
    cluster.client_retry = Nanos(rng.log_uniform_nanos(Nanos::millis(40).0, Nanos::millis(500).0));
    let deadline = rng.log_uniform_nanos(Nanos::millis(200).0, Nanos::secs(8).0);
    cluster.client_deadline = Nanos(deadline.max(cluster.client_retry.0));

    let options = &mut cluster.options;
    options.heartbeat = Nanos(rng.log_uniform_nanos(Nanos::millis(16).0, Nanos::millis(60).0));
    options.election_timeout = options.heartbeat.times(*rng.pick(&[4, 4, 5, 5, 6, 8, 12]));
    options.max_batch = if rng.one_in(3) { 1 } else { rng.log_uniform(1, 64) as usize };
    options.max_batch_bytes = if rng.one_in(4) { rng.log_uniform(1, 256) as usize } else { 4 << 10 };
    options.queue_max = if rng.one_in(5) { rng.log_uniform(1, 16) as usize } else { options.queue_max };
    options.reads_max = if rng.one_in(5) { rng.log_uniform(1, 16) as usize } else { options.reads_max };
    options.snapshot_interval = if rng.one_in(4) { 0 } else { rng.log_uniform(3, 64) };
    options.length = if rng.one_in(3) { rng.log_uniform(32, 512) } else { options.length };
    options.snapshot_growth =
        if substream.one_in(4) { substream.log_uniform(1 << 8, 1 << 13) } else { options.snapshot_growth };
    options.length_bytes =
        if substream.one_in(4) { substream.log_uniform(1 << 10, 1 << 14) } else { options.length_bytes };
    options.snapshot_block = rng.log_uniform(64, 1024) as u32;
    let journal = &mut options.journal;
    journal.segment_records = rng.log_uniform(16, 128) as u32;
    journal.segment_bytes = segment_bytes_min(journal.segment_records) + rng.log_uniform(1 << 12, 1 << 16);
    journal.seal_idle = Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, Nanos::millis(20).0));
    options.scrub_pause = match substream.one_in(4) {
        true => Nanos(substream.log_uniform_nanos(Nanos::millis(3).0, Nanos::millis(20).0)),
        false => Nanos::ZERO,
    };
    options.check_replay = substream.one_in(6);
    options.journal.has_parity = !substream.one_in(6);
    cluster
}

/// Generates an arbitrary size, quorum system and modes of replication.
fn generate_modes(rng: &mut Sampler, cluster: &mut Cluster) {
    cluster.nodes =
        if rng.one_in(120) { NODES_MAX } else { *rng.pick(&[1, 2, 2, 3, 3, 3, 3, 3, 3, 4, 4, 4, 5, 5, 6, 7]) };
    let nodes = u64::from(cluster.nodes);
    cluster.quorum = match rng.range(0, 11) {
        0..=2 => QuorumSpec::Majority,
        3 => QuorumSpec::NonStrictMajority,
        4 => QuorumSpec::AllIn,
        5 => QuorumSpec::OneIn,
        6..=8 => QuorumSpec::Fixed(rng.range(1, nodes) as i64),
        9 => generate_weighted_quorums(rng, nodes),
        10 => generate_grid_quorums(rng, cluster.nodes),
        _ => generate_explicit_quorums(rng, cluster.nodes),
    };
    let options = &mut cluster.options;
    options.elect_at_bootstrap = rng.coin();
    options.batch_interval = if rng.one_in(3) { Nanos(rng.log_uniform_nanos(100_000, 5_000_000)) } else { Nanos::ZERO };
    options.explicit_commit = rng.one_in(3);
    options.thrifty = rng.coin();
    options.participant =
        *rng.pick(&[Participant::Forward, Participant::Forward, Participant::Redirect, Participant::Refer]);
    options.delegate = match rng.range(0, 4) {
        0..=1 => Delegate::None,
        2..=3 => Delegate::Rotate(rng.range(1, nodes) as u8),
        _ => Delegate::Forwarder,
    };
    options.participant_read = !rng.one_in(3);
    options.journal.seal = if rng.coin() { Seal::Eager } else { Seal::Lazy };
}

/// Generates weighted quorums. The two thresholds add up to more than the total weight. With equal weights this can
/// yield every legal pair of quorum sizes.
fn generate_weighted_quorums(rng: &mut Sampler, nodes: u64) -> QuorumSpec {
    let has_equal_weights = rng.coin();
    let weights: Vec<u16> = (0..nodes).map(|_| if has_equal_weights { 1 } else { rng.range(1, 4) as u16 }).collect();
    let total = weights.iter().copied().map(u64::from).sum();
    let phase2 = rng.range(1, total);
    let phase1_min = total + 1 - phase2;
    let phase1 = if rng.coin() { phase1_min } else { rng.range(phase1_min, total) };
    QuorumSpec::Weighted { weights, phase2: phase2 as u32, phase1: phase1 as u32 }
}

fn generate_grid_quorums(rng: &mut Sampler, nodes: u8) -> QuorumSpec {
    let divisors: Vec<u8> = (1..=nodes).filter(|rows| nodes.is_multiple_of(*rows)).collect();
    let rows = *rng.pick(&divisors);
    QuorumSpec::Grid { rows, columns: nodes / rows, transposed: rng.coin() }
}

/// Generates a few random quorums for one phase. Each quorum of the other phase takes one member from each of the
/// random quorums, so that every Q1 intersects every Q2.
fn generate_explicit_quorums(rng: &mut Sampler, nodes: u8) -> QuorumSpec {
    let generate_sets = |rng: &mut Sampler| {
        let generate_set = |rng: &mut Sampler| {
            let required = NodeId(rng.range(0, u64::from(nodes) - 1) as u8);
            (0..nodes).map(NodeId).filter(|node| *node == required || rng.coin()).collect::<NodeSet>()
        };
        (0..rng.range(1, 4)).map(|_| generate_set(rng)).collect::<Vec<_>>()
    };
    let quorums = generate_sets(rng);
    let generate_intersecting = |rng: &mut Sampler| {
        let pick_member = |set: &NodeSet| *rng.pick(&set.iter().collect::<Vec<_>>());
        quorums.iter().map(pick_member).collect::<NodeSet>()
    };
    let intersecting = (0..rng.range(1, 4)).map(|_| generate_intersecting(rng)).collect();
    if rng.coin() {
        QuorumSpec::Explicit { phase2: quorums, phase1: intersecting }
    } else {
        QuorumSpec::Explicit { phase2: intersecting, phase1: quorums }
    }
}

/// Generates the workload. In three of four seeds, clients spread their operations over the run. In the others, they
/// send operations as fast as they can.
pub(super) fn generate_workload(rng: &mut Sampler, cluster: &Cluster, run: Nanos, ops: u64) -> Workload {
    let in_flight = if rng.one_in(3) { 1 } else { rng.log_uniform(1, 16) };
    let pace = run.0 * u64::from(cluster.clients) * in_flight / ops;
    let think_max = if rng.one_in(4) { Nanos::millis(1).0 } else { pace.max(1) };
    Workload {
        ops: ops as u32,
        keys: rng.log_uniform(1, 16) as u32,
        reads: Percent(*rng.pick(&[0, 10, 30, 50, 90])),
        participant: Percent(match cluster.options.participant_read {
            true => *rng.pick(&[10, 50, 100]),
            // Sometimes clients request participant reads although the cluster has them turned off. Such reads must be
            // rejected.
            false if rng.one_in(8) => 10,
            false => 0,
        }),
        stale: Percent(*rng.pick(&[0, 0, 20, 50])),
        deletes: Percent(*rng.pick(&[0, 5, 20])),
        cas: Percent(*rng.pick(&[0, 10, 40])),
        multi: Percent(*rng.pick(&[0, 5, 30])),
        value: rng.log_uniform(1, 200) as u32,
        think_time: (Nanos::ZERO, Nanos(round_to_two_digits(think_max))),
        in_flight: in_flight as u8,
        ..Workload::default()
    }
}

/// Makes each client send several requests at the same instant. They arrive together, and so share a batch or a quorum
/// check, as under real load.
pub(super) fn enable_pipelining(
    rng: &mut Sampler,
    Scenario { cluster, workload, client_network, run, .. }: &mut Scenario,
) {
    let rounds = rng.range(12, 24).div_ceil(cluster.clients.into());
    let think = Nanos(round_to_two_digits(run.0 / rounds * 2 / 5));
    workload.in_flight = rng.range(8, 20) as u8;
    workload.think_time = (think, think);
    workload.ops = rounds as u32 * u32::from(cluster.clients) * u32::from(workload.in_flight);
    client_network.delay.1 = client_network.delay.0;
    let options = &mut cluster.options;
    options.max_batch = options.max_batch.max(16);
    options.max_batch_bytes = options.max_batch_bytes.max(4 << 10);
}

/// Generates the properties of links. Normal delays stay well below the election timeout, because a run without a
/// leader would test little.
pub(super) fn generate_links(rng: &mut Sampler, timeout: Nanos, has_faults: bool) -> Links {
    let delay_min = rng.log_uniform_nanos(50_000, (timeout.0 / 40).max(100_000));
    let mut links = Links { delay: (Nanos(delay_min), Nanos(delay_min * rng.range(1, 4))), ..Links::default() };
    if has_faults {
        for probability in [&mut links.drop, &mut links.duplicate, &mut links.reorder, &mut links.late] {
            *probability = if rng.coin() { rng.log_uniform(1_000, 200_000) as u32 } else { 0 };
        }
        let late = rng.log_uniform_nanos(timeout.0, timeout.0 * 8);
        links.late_by = (Nanos(late / 2), Nanos(late));
    }
    links
}

pub(super) fn generate_disk(rng: &mut Sampler, timeout: Nanos, has_faults: bool) -> Disk {
    let latency_min = rng.log_uniform_nanos(20_000, timeout.0 / 80);
    let mut disk = Disk { latency: (Nanos(latency_min), Nanos(latency_min * rng.range(1, 4))), ..Disk::default() };
    disk.lost = *rng.pick(&[0, 100_000, 500_000, 900_000, 1_000_000]);
    disk.torn = *rng.pick(&[0, 200_000, 500_000, 1_000_000]);
    if has_faults {
        disk.slow = rng.log_uniform(1_000, 100_000) as u32;
        disk.slow_by = (Nanos(timeout.0 / 20), Nanos(rng.log_uniform_nanos(timeout.0 / 10, timeout.0 * 2)));
    }
    disk
}

/// Generates how much each clock runs fast or slow: at most 500 ppm. The oracle that checks log time needs a known
/// bound on this drift. Real quartz clocks stay well below the bound, at 100 ppm.
pub(super) fn generate_clock_drifts(rng: &mut Sampler, nodes: u8) -> Vec<(NodeId, i32)> {
    let mut clocks = Vec::new();
    for node in 0..nodes {
        if rng.coin() {
            let ppm = rng.log_uniform(10, 500) as i32;
            clocks.push((NodeId(node), if rng.coin() { ppm } else { -ppm }));
        }
    }
    clocks
}
