//! Dry runs, in which the generator finds the protocol events at which it injects faults.

use crate::{
    scenario::{EtcdWorkload, Scenario},
    world::{TriggerPoint, World, workload::Registry},
};

/// The protocol events of a run of the scenario.
pub(super) fn trigger_points(registry: &Registry, scenario: &Scenario) -> Vec<TriggerPoint> {
    World::new(registry.clone()).trigger_points(&without_unregistered(registry, scenario.clone()))
}

/// Removes the clients of workloads that are not registered. For example, a simulation of a user's own service has no
/// etcd clients, but its scenarios come from the same generator.
pub(crate) fn without_unregistered(registry: &Registry, mut scenario: Scenario) -> Scenario {
    if !registry.contains(EtcdWorkload::NAME) {
        scenario.workload.etcd = EtcdWorkload::default();
    }
    scenario
}
