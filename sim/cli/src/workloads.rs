//! The workloads that this binary can run. Every command gets its worlds from here.

use iosdb_sim::{
    Outcome, Scenario,
    internals::world::{World, workload::Registry},
};

pub fn registry() -> Registry {
    Registry::default().with(&iosdb_sim_etcd::Etcd).with(&iosdb_sim_etcd::LiveImport)
}

pub fn new_world() -> World {
    World::new(registry())
}

/// Runs a scenario in a new world.
pub fn run(scenario: &Scenario) -> Outcome {
    new_world().run(scenario)
}
