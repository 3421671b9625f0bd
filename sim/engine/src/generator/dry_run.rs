//! Dry runs, in which the generator finds the protocol events at which it injects faults.

use crate::{
    scenario::{EtcdWorkload, Focus, Scenario, Workload},
    world::{TriggerPoint, World, workload::Registry},
};

/// The protocol events of a run of the scenario.
pub(super) fn trigger_points(registry: &Registry, scenario: &Scenario) -> Vec<TriggerPoint> {
    World::new(registry.clone()).trigger_points(&without_unregistered(registry, as_generated(scenario.clone())))
}

/// Turns on the disturbances that every generated scenario has, and that a handwritten one must ask for.
pub(super) fn as_generated(mut scenario: Scenario) -> Scenario {
    scenario.cluster.has_clock_jumps = scenario.cluster.wall_clocks;
    scenario.workload.logged_reads = Workload::LOGGED_READS_IN_TESTS;
    scenario
}

/// Removes the clients of workloads that are not registered. For example, a simulation of a user's own service has no
/// etcd clients, but its scenarios come from the same generator.
pub(crate) fn without_unregistered(registry: &Registry, mut scenario: Scenario) -> Scenario {
    if !registry.contains(EtcdWorkload::NAME) {
        scenario.workload.etcd = EtcdWorkload::default();
        if matches!(scenario.workload.focus, Focus::Transactions | Focus::NewWatches) {
            scenario.workload.focus = Focus::None;
        }
    }
    scenario
}
