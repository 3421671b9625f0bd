//! Assigns roles (reader, preferred, tiebreaker) to the members of an otherwise complete scenario. Also plans changes
//! of these roles, and faults at the members that have them.

use super::{changes::size_timeouts_for_all_epochs, combinations::add, rare::has_long_timeouts, sampler::Sampler};
use crate::scenario::{
    Action, Roles, Scenario, Target, check,
    faults::{Change, Component, Crash, CrashKind, Isolate, Reconfigure, Retry, Settings, SlowDown, Stop},
};
use iosdb_core::{ConfiguredRole, Epoch, Nanos, NodeId};

/// Clusters of up to this size may get more machines, as readers.
const GROWING_NODES_MAX: u8 = 5;

/// Whether the scenario can have roles. One with a load cannot, because its oracles allow no election, and roles cause
/// handovers.
pub(super) fn allows_roles(scenario: &Scenario) -> bool {
    !scenario.plan.iter().any(|line| matches!(line.action, Action::Load(_)))
}

pub(super) fn add_roles(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    if !super::has_default_settings(scenario.seed) && !rng.one_in(8) {
        let wait = rng.log_uniform_nanos(timeout / 8, timeout * 4).min(check::TIME_MAX.0);
        scenario.cluster.options.durations.handover_wait = Nanos(wait);
    }
    if scenario.cluster.spares == 0 && scenario.cluster.nodes <= GROWING_NODES_MAX && rng.coin() {
        change_if_valid(scenario, |Scenario { cluster, .. }| {
            for _ in 0..rng.range(1, 2) {
                cluster.roles.insert(NodeId(cluster.nodes), ConfiguredRole::Reader);
                cluster.nodes += 1;
            }
        });
    }
    change_if_valid(scenario, |scenario| scenario.cluster.roles = generate_roles(rng, scenario, false));
    if scenario.cluster.roles.is_empty() {
        let id = *rng.pick(&scenario.cluster.initial_members());
        scenario.cluster.roles.insert(id, ConfiguredRole::Preferred);
    }
    for _ in 0..rng.range(0, 2) {
        let at = rng.uniform_nanos(run / 10, run * 8 / 10);
        let requests_once = rng.one_in(3);
        let retry = Retry { until: Epoch(rng.range(1, 3) as u32), every: Nanos(timeout / 4).max(Retry::EVERY_MIN) };
        change_if_valid(scenario, |scenario| {
            let settings = Settings { roles: Some(generate_roles(rng, scenario, true)), ..Settings::default() };
            match requests_once {
                true => add(scenario, at, Change { node: Target::Leader, settings }),
                false => add(scenario, at, Reconfigure { retry, settings }),
            }
        });
    }
    // Faults are added only to scenarios that already have a crash. The other scenarios check that nothing fails.
    let has_crashes = scenario.plan.iter().any(|line| matches!(line.action, Action::Crash(_)));
    if has_crashes && !has_long_timeouts(scenario) {
        for id in scenario.cluster.roles.clone().into_keys() {
            for _ in 0..rng.range(0, 2) {
                let fault = generate_fault(rng, Target::Node(id), timeout);
                add(scenario, rng.uniform_nanos(run / 10, run * 9 / 10), fault);
            }
        }
        if scenario.cluster.roles.values().any(|role| *role == ConfiguredRole::Reader) && rng.one_in(3) {
            change_if_valid(scenario, |scenario| add_interrupted_role_switch(rng, scenario));
        }
    }
    size_timeouts_for_all_epochs(scenario);
}

/// A change turns all readers into voters and all voters into readers. The old readers are cut off before they learn of
/// it, so that every member then believes that it is a reader.
fn add_interrupted_role_switch(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let is_reader = |id: &NodeId| scenario.cluster.roles.get(id) == Some(&ConfiguredRole::Reader);
    let (readers, voters): (Vec<_>, Vec<_>) = scenario.cluster.members().into_iter().partition(is_reader);
    let roles = Some(voters.into_iter().map(|id| (id, ConfiguredRole::Reader)).collect());
    let at = rng.uniform_nanos(run / 10, run * 8 / 10);
    add(scenario, at, Change { node: Target::Leader, settings: Settings { roles, ..Settings::default() } });
    for id in readers {
        let fault_duration = Some(Nanos(rng.uniform_nanos(timeout / 2, timeout * 4))).into();
        add(scenario, at + 1_000, Isolate { node: Target::Node(id), fault_duration });
    }
}

/// Applies a random edit, and retries up to three times if the result is invalid. For example, a new set of readers may
/// not fit the quorum system, or may leave too few stable voters.
fn change_if_valid(scenario: &mut Scenario, mut edit: impl FnMut(&mut Scenario)) {
    for _ in 0..4 {
        let mut edited = scenario.clone();
        edit(&mut edited);
        if check::first_error(&edited).is_none() {
            return *scenario = edited;
        }
    }
}

/// Generates the roles of all members. The number of readers stays about the same as in the initial configuration. If
/// `is_switch` is set, other members usually become the readers.
fn generate_roles(rng: &mut Sampler, scenario: &Scenario, is_switch: bool) -> Roles {
    let mut members = scenario.cluster.members();
    let mut roles = scenario.cluster.roles.clone();
    roles.retain(|_, role| *role == ConfiguredRole::Reader);
    let any_member = |rng: &mut Sampler| *rng.pick(&members);
    if is_switch && !rng.one_in(4) {
        roles = (0..roles.len()).map(|_| (any_member(rng), ConfiguredRole::Reader)).collect();
    }
    if rng.one_in(if is_switch { 3 } else { 6 }) {
        roles.insert(any_member(rng), ConfiguredRole::Reader);
    }
    members.retain(|id| !roles.contains_key(id));
    for id in members {
        let role = *rng.pick(&[
            ConfiguredRole::Preferred,
            ConfiguredRole::Preferred,
            ConfiguredRole::Voter,
            ConfiguredRole::Voter,
            ConfiguredRole::Tiebreaker,
        ]);
        roles.extend((role != ConfiguredRole::Voter).then_some((id, role)));
    }
    roles
}

fn generate_fault(rng: &mut Sampler, node: Target, timeout: u64) -> Action {
    let time = Some(Nanos(rng.log_uniform_nanos(timeout / 8, timeout * 4)));
    let delay = Nanos(rng.log_uniform_nanos(timeout / 8, timeout * 2));
    let fault_duration = time.into();
    match rng.range(0, 4) {
        0 => Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: time }.into(),
        1 => Stop { node, restart_after: time }.into(),
        2 => Isolate { node, fault_duration }.into(),
        3 => SlowDown { node, component: Component::Disk, delay, fault_duration }.into(),
        _ => SlowDown { node, component: Component::Links, delay, fault_duration }.into(),
    }
}

#[cfg(test)]
mod tests {
    use crate::generator::{Profile, generate};

    #[test]
    fn every_seed_of_sites_has_roles() {
        check_sites_have_roles(20);
    }

    #[test]
    #[ignore = "nightly"]
    fn every_seed_of_sites_has_roles_in_many_seeds() {
        check_sites_have_roles(300);
    }

    fn check_sites_have_roles(seeds: u64) {
        assert!((0..seeds).all(|seed| !generate(&Default::default(), Profile::Sites, seed).cluster.roles.is_empty()));
    }
}
