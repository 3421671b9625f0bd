//! The profile `import`: a live import from etcd into a cluster with the faults of the profile `protocol`.
//!
//! The run has no other clients, because any write to the cluster stops an import.

use super::{protocol::adapted_protocol_scenario, sampler::Sampler};
use crate::{
    scenario::{Action, ImportWorkload, Scenario, Workload},
    world::workload::Registry,
};

pub(super) fn import_scenario(registry: &Registry, rng: &mut Sampler, seed: u64) -> Scenario {
    let import = ImportWorkload {
        changes: rng.log_uniform(8, 100) as u32,
        other_writes: if rng.one_in(3) { rng.range(1, 4) as u32 } else { 0 },
        losses: if rng.coin() { rng.range(1, 3) as u32 } else { 0 },
        faults: if rng.one_in(4) { 0 } else { rng.range(1, 6) as u32 },
        compactions: if rng.coin() { rng.log_uniform(1, 16) as u32 } else { 0 },
    };
    let workload = Workload { import, keys: rng.range(2, 10) as u32, ..Workload::default() };
    let has_short_replies = rng.one_in(4);
    let mut scenario = adapted_protocol_scenario(registry, rng, seed, |scenario| {
        scenario.workload = workload.clone();
        scenario.run = ImportWorkload::DURATION;
        scenario.cluster.clients = 2;
        scenario.cluster.wall_clocks = true;
    });
    // Some faults come with clients' operations of their own.
    scenario.workload = workload;
    scenario.plan.retain(|line| !matches!(line.action, Action::Client { .. }));
    if has_short_replies {
        scenario.cluster.store_limits.reply_bytes = rng.range(120, 300) as usize;
    }
    scenario
}
