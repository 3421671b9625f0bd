//! Generates procedures that overlap in time. A procedure is a transfer of leadership, a change of the settings or the
//! members, or a repair. Two or three procedures start within a few round trips of each other. Then a partition or a
//! crash usually interrupts them.
//!
//! Each procedure takes only a few round trips, so independently scheduled procedures would rarely overlap.

use super::{changes, sampler::Sampler};
use crate::scenario::{
    Action, Condition, Endpoint, FaultDuration, Flap, Line, Scenario, Target,
    faults::{BitRot, BitRotPart, Change, Clog, Corruption, Crash, CrashKind, Cut, Isolate, Members, Transfer},
};
use iosdb_core::{Nanos, NodeId, NodeSet, Time};

/// Adds up to three groups of overlapping procedures.
pub(super) fn add_combinations(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let round_trip = 2 * (scenario.network.delay.1.0 + scenario.disk.latency.1.0);
    for _ in 0..rng.range(1, 3) {
        // The first leader is usually elected within two election timeouts.
        let mut at = rng.uniform_nanos((2 * timeout).min(run / 2), run * 9 / 10);
        let mut procedures = vec![add_transfer, change_settings, change_members, add_repair];
        for _ in 0..rng.range(2, 3) {
            let procedure = procedures.remove(rng.range(0, procedures.len() as u64 - 1) as usize);
            procedure(rng, scenario, at);
            at += rng.log_uniform_nanos(round_trip / 16, round_trip * 2);
        }
        if !rng.one_in(4) {
            let fault = generate_interruption(rng, scenario);
            add(scenario, at, fault);
        }
    }
    changes::size_timeouts_for_all_epochs(scenario);
}

/// Adds an action, unless the run ends before time `at`.
pub(super) fn add(scenario: &mut Scenario, at: u64, action: impl Into<Action>) {
    if at < scenario.run.0 {
        scenario.plan.push(Line { condition: Condition::At(Time(at)), action: action.into() });
    }
}

fn any_member(rng: &mut Sampler, scenario: &Scenario) -> NodeId {
    *rng.pick(&scenario.cluster.members())
}

fn add_transfer(rng: &mut Sampler, scenario: &mut Scenario, at: u64) {
    let to = rng.coin().then(|| any_member(rng, scenario));
    add(scenario, at, Transfer { node: Target::Leader, to });
}

fn change_settings(rng: &mut Sampler, scenario: &mut Scenario, at: u64) {
    let settings = changes::generate_settings(rng, scenario);
    add(scenario, at, Change { node: Target::Leader, settings });
}

/// Removes a member, or brings back the members that an earlier group of procedures has removed.
fn change_members(rng: &mut Sampler, scenario: &mut Scenario, at: u64) {
    let all: NodeSet = scenario.cluster.members().into_iter().collect();
    let has_removal = scenario.plan.iter().any(|line| matches!(line.action, Action::Members(_)));
    let nodes = if has_removal && rng.coin() { all } else { all.without(any_member(rng, scenario)) };
    let flap = Some(Flap { times: rng.range(2, 8) as u32, gap: Nanos(rng.log_uniform_nanos(500_000, 20_000_000)) });
    add(scenario, at, Members { nodes, fault_duration: FaultDuration { time: Some(Nanos::millis(1)), flap } });
}

/// A member restarts with a corrupt disk, and repairs it from its peers. Half of the time, the member's messages are
/// held back at first, which prolongs the repair.
fn add_repair(rng: &mut Sampler, scenario: &mut Scenario, at: u64) {
    let corrupted = any_member(rng, scenario);
    let node = Target::Node(corrupted);
    if rng.coin() {
        let timeout = scenario.cluster.options.election_timeout.0;
        let peers = scenario.cluster.members().into_iter().filter(|peer| *peer != corrupted);
        let links = peers.map(|peer| (Endpoint::Node(corrupted), Endpoint::Node(peer))).collect();
        let fault_duration = Some(Nanos(rng.log_uniform_nanos(timeout / 16, timeout))).into();
        add(scenario, at, Clog { links, fault_duration });
    }
    let part = *rng.pick(&[BitRotPart::Body, BitRotPart::Segment, BitRotPart::Snapshot]);
    add(scenario, at, BitRot { node, part, index: None, corruption: Corruption::RandomBytes });
    add(
        scenario,
        at + 1_000,
        Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: Some(Nanos::micros(50)) },
    );
}

fn generate_interruption(rng: &mut Sampler, scenario: &Scenario) -> Action {
    let timeout = scenario.cluster.options.election_timeout.0;
    let duration = Some(Nanos(rng.log_uniform_nanos(timeout / 16, timeout * 4)));
    let node = if rng.coin() { Target::Leader } else { Target::Node(any_member(rng, scenario)) };
    let from = any_member(rng, scenario);
    let to = any_member(rng, scenario);
    match rng.range(0, 3) {
        0 if from != to => {
            Cut { links: vec![(Endpoint::Node(from), Endpoint::Node(to))], fault_duration: duration.into() }.into()
        }
        0 | 1 => Isolate { node, fault_duration: duration.into() }.into(),
        _ => Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: duration }.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{coverage::CoveragePoint, generator::tests::check_coverage_points_in};

    #[test]
    #[ignore = "nightly"]
    fn procedures_overlap() {
        check_coverage_points_in(
            450,
            add_combinations,
            &[(CoveragePoint::TransferDuringChange, 12), (CoveragePoint::ChangeDuringRepair, 6)],
        );
    }
}
