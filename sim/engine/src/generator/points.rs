//! Faults at protocol events that a dry run has shown to occur.
//!
//! Most bugs need only a few faults, each at the right point. But faults at random times mostly hit the long waits
//! between the steps of the protocol, not the steps themselves. Therefore the scenario first runs without a plan. Each
//! protocol event in that dry run is a *point*. A few points are sampled uniformly, and a fault is planned at each. So
//! with n points, a fault hits the right one with probability 1/n, as in probabilistic concurrency testing (PCT,
//! Burckhardt et al. 2010). The final run is identical to the dry run up to the earliest sampled point.

use super::{dry_run, sampler::Sampler};
use crate::{
    scenario::{
        Action, Condition, Line, NodeSelector, Scenario, Target, Trigger,
        faults::{Crash, CrashKind, Isolate, Pause},
    },
    world::{TriggerPoint, workload::Registry},
};
use iosdb_core::Nanos;

/// Maximum number of points in a plan.
const POINTS_MAX: u64 = 4;

/// Replaces the plan by faults at a few points of a dry run.
pub(super) fn plan_faults_at_points(registry: &Registry, rng: &mut Sampler, scenario: &mut Scenario) {
    scenario.plan.clear();
    let trigger_points = dry_run::trigger_points(registry, scenario);
    if !trigger_points.is_empty() {
        for _ in 0..rng.range(1, POINTS_MAX) {
            let line = fault_at_point(rng, scenario, &trigger_points);
            scenario.plan.push(line);
        }
    }
}

/// A plan line with a fault at one of the points of `run`.
fn fault_at_point(rng: &mut Sampler, scenario: &Scenario, run: &[TriggerPoint]) -> Line {
    let point = rng.pick(run);
    let key = |point: &TriggerPoint| (point.event.kind, point.event.node);
    let nth = run[..=point.number].iter().filter(|other| key(other) == key(point)).count() as u32;
    let trigger = Trigger {
        selector: NodeSelector::Node(point.event.node),
        event: point.event.kind,
        index: None,
        view: None,
        peer: None,
        nth,
        before: rng.coin(),
        delay: Nanos::ZERO,
    };
    Line { condition: Condition::Event(trigger), action: generate_fault(rng, scenario) }
}

/// A fault of the node at which the event happens. Its duration is on the scale of an election timeout.
fn generate_fault(rng: &mut Sampler, scenario: &Scenario) -> Action {
    let timeout = scenario.cluster.options.election_timeout.0;
    let duration = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(2).0, timeout * 4)));
    let node = Target::TriggeringMember;
    match rng.range(0, 5) {
        0..=1 => Crash { node, crash_kind: CrashKind::PowerLoss, restart_after: duration }.into(),
        2 => Crash { node, crash_kind: CrashKind::Process, restart_after: duration }.into(),
        3 => Pause { node, fault_duration: duration.into() }.into(),
        _ => Isolate { node, fault_duration: duration.into() }.into(),
    }
}
