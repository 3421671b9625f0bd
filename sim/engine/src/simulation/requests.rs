//! Replaces the random requests of a failing scenario by lines, so that its text shows the commands that matter. Such a
//! scenario also keeps its meaning when the function that draws the requests changes.

use crate::{
    outcome::Outcome,
    scenario::{Liveness, Scenario},
    shrink::{Runner, SHRINK_BUDGET_EVENTS, Shrunk, shrink},
    world::{TriggerPoint, World, trace_event::TraceEvent, workload::Registry},
};
use iosdb_core::Nanos;

/// Returns `None` if the failure needs the random requests.
pub(super) fn spell_out(mut world: World, shrunk: &Shrunk) -> Option<Shrunk> {
    let (lines, _) = world.listen(&shrunk.scenario, String::new(), |lines, time, event| {
        if let TraceEvent::OperationBegan { client, request, .. } = event {
            *lines += &format!("at {time} c{client} {request}\n");
        }
    });
    let mut rest = shrunk.scenario.clone();
    rest.plan.retain(|line| line.action.client().is_none());
    rest.workload.ops = 0;
    rest.liveness = Liveness::Off;
    rest.run = rest.run.max(Nanos(shrunk.violation.time.0) + Nanos::secs(1));
    let mut runner = WithoutWorkload(world);
    let spelled = shrink(&format!("{rest}{lines}").parse().ok()?, SHRINK_BUDGET_EVENTS, &mut runner)?;
    let old = &shrunk.violation;
    let new = &spelled.violation;
    let is_same = (old.oracle, old.property()) == (new.oracle, new.property());
    is_same.then(|| Shrunk { sizes: (shrunk.sizes.0, spelled.sizes.1), runs: shrunk.runs + spelled.runs, ..spelled })
}

/// Lets every scenario with random requests pass, so that shrinking does not return to one.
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
