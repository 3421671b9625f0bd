//! Assigns the members of an otherwise complete scenario to zones, and crashes all members of one zone.

use super::{combinations::add, rare::has_long_timeouts, sampler::Sampler};
use crate::scenario::{
    Action, Endpoint, Scenario, Target,
    faults::{Crash, CrashKind},
};
use iosdb_core::Nanos;

const ZONES: [&str; 3] = ["east", "west", "north"];
/// The duration of a long zone outage, in election timeouts. The oracle `survival` allows eight for an election.
const LONG_LOSS_TIMEOUTS: u64 = 11;
/// If a long zone outage would make the run longer than this, the outage is a short one instead.
const RUN_MAX: Nanos = Nanos::secs(10);

pub(super) fn lose_zone(rng: &mut Sampler, scenario: &mut Scenario) {
    // Scenarios without crashes check that nothing fails, so they must not lose a zone.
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
    let crash_kind = CrashKind::power_loss_if(rng.coin());
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout;
    let mut at = rng.uniform_nanos(run / 10, run);
    let mut length = Nanos(rng.log_uniform_nanos(timeout.0 / 8, timeout.0 * 4));
    let longer = scenario.run + timeout.times(LONG_LOSS_TIMEOUTS + 1);
    if rng.coin() && longer <= RUN_MAX {
        // A long outage comes after the other faults, so that its effect can be observed in isolation. The number of
        // operations grows with the run, so that clients keep their rate.
        at = run;
        length = timeout.times(LONG_LOSS_TIMEOUTS);
        scenario.run = longer;
        scenario.workload.ops = (u64::from(scenario.workload.ops) * longer.0 / run) as u32;
    }
    for id in lost.iter() {
        add(scenario, at, Crash { node: Target::Node(id), crash_kind, restart_after: Some(length) });
    }
}
