//! Replaces the random requests of a failing scenario by explicit lines, so that its text shows the commands that
//! matter. Such a scenario also keeps its meaning when the function that generates the requests changes.

use crate::{
    outcome::Outcome,
    scenario::{Liveness, Scenario},
    shrink::{Runner, SHRINK_BUDGET_EVENTS, Shrunk, shrink},
    world::{TriggerPoint, World, trace_event::TraceEvent, workload::Registry},
};
use iosdb_core::Nanos;

/// Writes each request of the shrunk run as a line of the scenario, and shrinks the result again. Returns `None` if the
/// same failure does not occur without the random workload.
pub(super) fn make_requests_explicit(mut world: World, shrunk: &Shrunk) -> Option<Shrunk> {
    let (lines, _) = world.run_with_listener(&shrunk.scenario, String::new(), |lines, time, event| {
        if let TraceEvent::OperationBegan { client, request, .. } = event {
            *lines += &format!("at {time} c{client} {request}\n");
        }
    });
    let mut without_requests = shrunk.scenario.clone();
    without_requests.plan.retain(|line| line.action.client().is_none());
    without_requests.workload.ops = 0;
    without_requests.liveness = Liveness::Off;
    without_requests.run = without_requests.run.max(Nanos(shrunk.violation.time.0) + Nanos::secs(1));
    let mut runner = WithoutWorkload(world);
    let explicit = shrink(&format!("{without_requests}{lines}").parse().ok()?, SHRINK_BUDGET_EVENTS, &mut runner)?;
    let old = &shrunk.violation;
    let new = &explicit.violation;
    let is_same = (old.oracle, old.property()) == (new.oracle, new.property());
    is_same.then(|| Shrunk { original_size: shrunk.original_size, runs: shrunk.runs + explicit.runs, ..explicit })
}

/// A runner that treats every scenario with random requests as passing, so that shrinking never chooses one.
struct WithoutWorkload(World);

impl Runner for WithoutWorkload {
    fn run(&mut self, scenario: &Scenario) -> Outcome {
        let has_random_requests = scenario.workload.ops > 0 || scenario.liveness != Liveness::Off;
        if has_random_requests { Outcome::default() } else { Runner::run(&mut self.0, scenario) }
    }

    fn trigger_points(&mut self, scenario: &Scenario) -> Vec<TriggerPoint> {
        self.0.trigger_points(scenario)
    }

    fn trace(&mut self, scenario: &Scenario) -> Vec<String> {
        Runner::trace(&mut self.0, scenario)
    }

    fn registry(&self) -> Registry {
        self.0.registry().clone()
    }
}
