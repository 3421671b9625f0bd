//! Devotes the random requests of some seeds to one feature: see [`Focus`].

use super::{
    combinations::add,
    lowered_limits::use_random_requests,
    sampler::{Sampler, Substream},
};
use crate::{
    rate::limits_resources,
    scenario::{
        Focus, Scenario, Target,
        faults::{Component, SlowDown},
    },
};
use iosdb_core::Nanos;

/// One seed out of this many of the profile `service` has a focus, if it has the clients for it.
const FOCUS_ONE_IN: u64 = 2;

pub(super) fn choose_focus(scenario: &mut Scenario) {
    let rng = &mut Sampler::substream(scenario.seed, Substream::Focus);
    let workload = &scenario.workload;
    let store_focuses = [Focus::Leases, Focus::Quotas].into_iter().filter(|_| workload.random_clients > 0);
    let etcd_focuses = [Focus::Transactions, Focus::NewWatches].into_iter().filter(|_| workload.etcd.clients > 0);
    let focuses: Vec<Focus> = store_focuses.chain(etcd_focuses).collect();
    if focuses.is_empty() || !rng.one_in(FOCUS_ONE_IN) || limits_resources(scenario) {
        return;
    }
    scenario.workload.focus = *rng.pick(&focuses);
    match scenario.workload.focus {
        Focus::Leases => delay_some_commits(rng, scenario),
        Focus::Transactions => {
            // The gateway executes a transaction in another way if the store rejects it as too large.
            use_random_requests(scenario);
            scenario.cluster.store_limits.request_keys = rng.range(2, 3) as usize;
        }
        Focus::NewWatches => scenario.workload.etcd.watch_requests = rng.range(60, 120) as u32,
        Focus::Quotas | Focus::None => {}
    }
}

/// A lease can lose a part of its TTL only if its refresh takes longer to commit than its expiry.
fn delay_some_commits(rng: &mut Sampler, scenario: &mut Scenario) {
    let timeout = scenario.cluster.options.election_timeout.0;
    for _ in 0..4 {
        let delay = Nanos(rng.uniform_nanos(timeout / 16, timeout / 4));
        let fault_duration = Some(Nanos(scenario.run.0 / 16)).into();
        let at = rng.uniform_nanos(scenario.run.0 / 8, scenario.run.0 * 7 / 8);
        add(scenario, at, SlowDown { node: Target::Leader, component: Component::Links, delay, fault_duration });
    }
}
