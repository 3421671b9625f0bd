//! The profile `protocol`: short runs with dense faults, in which native clients read and write a few keys.
//!
//! The faults are those of the profile `service`. A run leaves out what costs time without testing the protocol: other
//! clients, and heartbeats between faults.

use super::{
    FaultChancesInEighths, SLOW_BACKOFF, add_faults, allows_calm_phase, choose_fault_kinds,
    cluster::{enable_pipelining, generate_cluster, generate_workload},
    decide_on_lease, generate_machines,
    sampler::Sampler,
};
use crate::{
    scenario::{Cluster, Scenario, Workload},
    world::workload::Registry,
};
use iosdb_core::Nanos;

/// The maximum cluster size. The number of messages grows with the square of the size, so larger clusters are left to
/// the profile `service`.
const NODES_MAX: u8 = 5;

pub(super) fn protocol_scenario(registry: &Registry, rng: &mut Sampler, seed: u64) -> Scenario {
    adapted_protocol_scenario(registry, rng, seed, |_| {})
}

/// A scenario that `adapt` changes before its faults are planned.
pub(super) fn adapted_protocol_scenario(
    registry: &Registry,
    rng: &mut Sampler,
    seed: u64,
    adapt: impl FnOnce(&mut Scenario),
) -> Scenario {
    let has_lease = decide_on_lease(rng, seed);
    let kinds = choose_fault_kinds(rng, FaultChancesInEighths::PROTOCOL, has_lease);
    let mut cluster = std::iter::repeat_with(|| generate_cluster(rng, seed))
        .find(|candidate| candidate.nodes <= NODES_MAX)
        .expect("the iterator of samples is infinite");
    cluster.clients = cluster.clients.min(2);
    cluster.client_retry = Nanos::millis(rng.range(10, 20) * 10);
    cluster.client_backoff = SLOW_BACKOFF;
    cluster.wall_clocks = rng.one_in(4);
    cluster.capacities = rng.one_in(4);
    let options = &mut cluster.options;
    options.heartbeat = Nanos::millis(50);
    options.election_timeout = Nanos::millis(200);
    options.elect_at_bootstrap = true;
    options.scrub_pause = Nanos::ZERO;
    options.queue_max = 1024;
    options.reads_max = 1024;
    options.snapshot_interval = options.snapshot_interval.next_multiple_of(8);
    options.snapshot_block = options.snapshot_block.max(1024);
    let run = Nanos::millis(rng.range(8, 12) * 100);
    let ops = rng.range(30, 60);
    let generated = generate_workload(rng, &cluster, run, ops);
    let workload = Workload { keys: generated.keys.min(4), value: generated.value.min(16), ..generated };
    let mut scenario = Scenario { seed, cluster, workload, run, ..Scenario::default() };
    generate_machines(rng, &kinds, &mut scenario);
    scenario.client_network.delay = (Nanos::micros(200), Nanos::millis(1));
    if rng.range(1, 5) <= 3 {
        enable_pipelining(rng, &mut scenario);
    }
    adapt(&mut scenario);
    add_faults(registry, rng, &kinds, &mut scenario);
    Scenario { has_calm_phase: allows_calm_phase(&scenario) && rng.one_in(32), ..scenario }
}

/// The profile `failover`.
pub(super) fn failover_scenario(registry: &Registry, rng: &mut Sampler, seed: u64) -> Scenario {
    let mut scenario = protocol_scenario(registry, rng, seed);
    scenario.cluster.client_backoff = Cluster::default().client_backoff;
    Scenario { has_calm_phase: allows_calm_phase(&scenario), ..scenario }
}
