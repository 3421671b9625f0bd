//! Puts the members of a finished scenario into zones, and loses one of them.

use super::{combinations::add, rare::has_long_timeouts, sampler::Sampler};
use crate::scenario::{
    Action, Endpoint, Scenario, Target,
    faults::{Crash, Power},
};
use iosdb_core::Nanos;

const ZONES: [&str; 3] = ["east", "west", "north"];
/// In election timeouts. The oracle `survival` allows eight for an election.
const LONG_LOSS_TIMEOUTS: u64 = 11;
/// A run that a long loss would make longer than this gets a short one.
const RUN_MAX: Nanos = Nanos::secs(10);

pub(super) fn lose_zone(rng: &mut Sampler, scenario: &mut Scenario) {
    // Runs without crashes check that nothing fails.
    if has_long_timeouts(scenario) || !scenario.plan.iter().any(|line| matches!(line.action, Action::Crash(_))) {
        return;
    }
    let names = &ZONES[..rng.range(2, 3) as usize];
    let members = scenario.cluster.members();
    for id in &members {
        scenario.sites.zones.entry((*rng.pick(names)).to_owned()).or_default().push(Endpoint::Node(*id));
    }
    let zone = scenario.sites.zone_of(Endpoint::Node(*rng.pick(&members))).expect("each member has a zone");
    let lost = scenario.sites.members(zone);
    let power = Power(rng.coin());
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout;
    let mut at = rng.uniform_nanos(run / 10, run);
    let mut length = Nanos(rng.log_uniform_nanos(timeout.0 / 8, timeout.0 * 4));
    let longer = scenario.run + timeout.times(LONG_LOSS_TIMEOUTS + 1);
    if rng.coin() && longer <= RUN_MAX {
        // It comes after the other faults, so that its own outcome shows. The clients go on at their pace.
        at = run;
        length = timeout.times(LONG_LOSS_TIMEOUTS);
        scenario.run = longer;
        scenario.workload.ops = (u64::from(scenario.workload.ops) * longer.0 / run) as u32;
    }
    for id in lost.iter() {
        add(scenario, at, Crash { node: Target::Node(id), power, restart_after: Some(length) });
    }
}
