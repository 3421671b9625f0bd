//! Simulates your own replicated service. `docs/recipes/your-own-service.md` shows how, with an example.

mod progress;
mod requests;
mod sequences;
#[cfg(test)]
mod tests;

use crate::{
    diagram::{self, Window},
    explanation,
    outcome::Outcome,
    scenario::Scenario,
    shrink::{self, Runner, Shrunk},
    sweep::{FailedRun, ScenarioSource, Shard, Sweep},
    system_under_test::{
        Actor, AnyService, Applied, Checked, Model, News, Notation, OldBinary, OldType, Random, Request,
        ServiceUnderTest, TypedActor, TypedModel, UpgradeRole,
    },
    world::World,
};
use iosdb_core::service::{ApplyContext, Service};
use iosdb_typed::{StateMachine, Typed};
use progress::{Progress, TimedRunner};
use std::{
    fmt::Debug,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

const DEFAULT_SHRINK_TIME: Duration = Duration::from_secs(20);

/// Runs clusters of your own replicated service, with every fault that the simulator knows.
///
/// Every run checks that the members agree, that no acknowledged write is lost or executed twice, that reads are up to
/// date, and that the cluster recovers once faults are over. An assertion that fails in your service ends the run as a
/// violation too, so assert the invariants of your state in the service. [`Simulation::model`] also checks the replies
/// of your service.
///
/// Your service must be deterministic: no clock, no random numbers, and no `HashMap` whose iteration order is
/// observable. The simulator checks this too.
#[derive(Clone)]
pub struct Simulation {
    system_under_test: Arc<ServiceUnderTest>,
    shrink_time: Duration,
}

impl Simulation {
    /// Simulates members that replicate the state machine `M`, starting from `M::default()`.
    ///
    /// Clients call `request` to generate each request. `invariant` must return true after every change of the state.
    /// All replies are compared with those of a single `M` that runs without faults.
    pub fn typed<M: StateMachine + Send + Sync + 'static>(
        request: impl Fn(&mut Random) -> Request<M::Command, M::Query> + Send + Sync + 'static,
        invariant: fn(&M) -> bool,
    ) -> Self {
        let request = Arc::new(request);
        Self::of_type(Some(invariant), move |random, _| request(random), |_| {})
    }

    /// Like [`Simulation::typed`], but for clients whose next request depends on the replies that they have received.
    ///
    /// Each simulated client gets its own clone of `client`, so it can keep state in the variables that the closure
    /// captures. At the end of each run, a fresh clone of `check` is called for every executed command, in log order.
    /// It reports a violation by panicking.
    pub fn interactive<M: StateMachine + Send + Sync + 'static>(
        client: impl FnMut(&mut Random, News<M>) -> Request<M::Command, M::Query> + Clone + Send + Sync + 'static,
        check: impl FnMut(Applied<'_, M>) + Clone + Send + Sync + 'static,
    ) -> Self {
        Self::of_type(None, client, check)
    }

    fn of_type<M: StateMachine + Send + Sync + 'static>(
        invariant: Option<fn(&M) -> bool>,
        client: impl FnMut(&mut Random, News<M>) -> Request<M::Command, M::Query> + Clone + Send + Sync + 'static,
        check: impl FnMut(Applied<'_, M>) + Clone + Send + Sync + 'static,
    ) -> Self {
        let system_under_test = ServiceUnderTest {
            service: Checked::service(invariant, UpgradeRole::Alone),
            service_for_role: Some(Box::new(move |part| Checked::service(invariant, part))),
            old: None,
            notation: Notation::typed::<M>(),
            actor: Box::new(move || Box::new(TypedActor { decide: Box::new(client.clone()), completed: Vec::new() })),
            model: Some(Box::new(move || Box::new(TypedModel { service: Typed::default(), check: check.clone() }))),
        };
        Self { system_under_test: Arc::new(system_under_test), shrink_time: DEFAULT_SHRINK_TIME }
    }

    /// Simulates members that start with `service`, which implements the byte-level [`Service`] trait. For a
    /// [`StateMachine`], use [`Simulation::typed`] instead.
    ///
    /// Clients call `request` to generate each request, which must have at least one byte. The contents of the replies
    /// are checked only if you add a [model](Simulation::model).
    pub fn new<S>(service: S, request: impl Fn(&mut Random) -> Request + Send + Sync + 'static) -> Self
    where
        S: Service + Clone + Debug + Send + Sync + 'static,
    {
        let service = AnyService::Other(Box::new(service));
        let notation = Notation::BYTES;
        let request = Arc::new(request);
        let actor = Box::new(move || -> Box<dyn Actor> {
            let request = Arc::clone(&request);
            Box::new(move |random: &mut Random| request(random))
        });
        Self {
            system_under_test: Arc::new(ServiceUnderTest {
                service,
                service_for_role: None,
                old: None,
                notation,
                actor,
                model: None,
            }),
            shrink_time: DEFAULT_SHRINK_TIME,
        }
    }

    /// Compares every reply with a sequential model. `start` is the model's initial state, and `execute` executes one
    /// request on that state and returns the reply. A read is executed on a clone of the state.
    ///
    /// The model should be far simpler than your service. This checks linearizability: clients observe only what a
    /// single process without faults could return.
    ///
    /// # Panics
    /// Panics if a clone of this simulation exists.
    #[must_use]
    pub fn model<M>(self, start: M, execute: impl Fn(&mut M, &[u8]) -> Vec<u8> + Send + Sync + 'static) -> Self
    where
        M: Clone + Send + Sync + 'static,
    {
        let execute = Arc::new(execute);
        let model = move || -> Box<dyn Model> {
            let state = start.clone();
            let execute = Arc::clone(&execute);
            Box::new(SequentialModel { state, execute })
        };
        let system_under_test =
            Arc::into_inner(self.system_under_test).expect("a simulation gets its model before it is used");
        Self {
            system_under_test: Arc::new(ServiceUnderTest { model: Some(Box::new(model)), ..system_under_test }),
            ..self
        }
    }

    /// Tests an upgrade from the state machine `Old`, which the members then run at the start.
    ///
    /// Each seed upgrades all members, rolls them back, upgrades them again, and finally raises the cluster's version.
    /// Until the version is raised, `Old` must be able to read every snapshot and command of the new type, and must
    /// produce the same replies and states.
    ///
    /// # Panics
    /// Panics if the simulation was created by [`Simulation::new`], or if a clone of it exists.
    #[must_use]
    pub fn upgrading_from<Old: StateMachine + Send + Sync + 'static>(self) -> Self {
        let system_under_test =
            Arc::into_inner(self.system_under_test).expect("a simulation gets its old type before it is used");
        let service = system_under_test.service_for_role.as_ref().expect("only a type is upgraded")(UpgradeRole::New(
            OldType::of::<Old>(),
        ));
        let old = Some(OldBinary { service: Checked::<Old>::service(None, UpgradeRole::Old), version: Old::VERSION });
        Self { system_under_test: Arc::new(ServiceUnderTest { service, old, ..system_under_test }), ..self }
    }

    /// Limits the time that [`Simulation::shrink`] takes. The default is 20 seconds. The runs that confirm the result
    /// come on top of that.
    #[must_use]
    pub fn shrinking_for(self, limit: Duration) -> Self {
        Self { shrink_time: limit, ..self }
    }

    /// Returns the scenario that [`Simulation::check`] and [`Simulation::find`] run for `seed`.
    pub fn scenario(&self, seed: u64) -> Scenario {
        self.source().scenario(self.world().registry(), seed)
    }

    /// Runs the scenarios of `seeds` on all CPU cores. Of the runs that violate a property, returns the one with the
    /// lowest seed. Returns `None` if all runs pass. A seed that runs for over a minute is named on standard error.
    ///
    /// # Panics
    /// Panics if `seeds` is empty.
    #[must_use]
    pub fn find(&self, seeds: Range<u64>) -> Option<FailedRun> {
        let sweep = Sweep { source: self.source(), seeds, shard: Shard::ALL_SEEDS, jobs: thread_count() };
        let failed = AtomicBool::new(false);
        let on_progress = |run_failed| _ = failed.fetch_or(run_failed, Ordering::Relaxed);
        // Threads take seeds in ascending order and finish every seed they start, so no lower failing seed is missed.
        sweep.run(&|| self.world(), &|| failed.load(Ordering::Relaxed), &on_progress).failures.into_iter().next()
    }

    /// Runs the scenarios of `seeds` as a test: [`Simulation::find`], followed by [`Simulation::shrink`] if a seed
    /// fails.
    ///
    /// # Panics
    /// Panics if one of the seeds fails. The message contains the violation, the shrunk scenario and its requests.
    #[track_caller]
    pub fn check(&self, seeds: Range<u64>) {
        let Some(FailedRun { seed, violation, scenario, .. }) = self.find(seeds) else { return };
        progress::print(&format!("seed {seed} fails: {violation}\nshrinking it for at most {:?}...", self.shrink_time));
        let (violation, scenario) =
            self.shrink(&scenario).map_or((violation, scenario), |shrunk| (shrunk.violation, shrunk.scenario));
        let requests = requests::describe_random_requests(self.world(), &scenario);
        panic!("seed {seed} fails: {violation}\n\n{scenario}{requests}");
    }

    /// Runs one scenario. The run has passed if [`Outcome::violation`] is `None`. A panic of your service is reported
    /// there too.
    pub fn run(&self, scenario: &Scenario) -> Outcome {
        Runner::run(&mut self.world(), scenario)
    }

    /// Searches for the smallest scenario that fails in the same way as `scenario`. If possible, the result has an
    /// explicit line for each request instead of a random workload. Returns `None` if `scenario` does not fail.
    ///
    /// The search prints its progress to stderr. At the [time limit](Simulation::shrinking_for), it returns the
    /// smallest scenario so far.
    pub fn shrink(&self, scenario: &Scenario) -> Option<Shrunk> {
        let violation = self.run(scenario).violation?;
        let progress = Progress::start(self.shrink_time, scenario);
        // Each stage leaves time for the later ones. The first gets the most, because it usually has the best result.
        let has_time = || progress.check_deadline(progress.after_percent(60));
        let mut runner = TimedRunner::new(self.world(), &progress, Duration::MAX);
        let shortest = sequences::find_shortest(&self.system_under_test, scenario, &violation, &mut runner, &has_time);
        if shortest.is_some() {
            return shortest;
        }
        let mut runner = TimedRunner::new(self.world(), &progress, progress.after_percent(80));
        let mut shrunk = shrink::shrink(scenario, shrink::SHRINK_BUDGET_EVENTS, &mut runner)?;
        shrunk.is_budget_exhausted |= runner.has_skipped_runs;
        let mut runner = TimedRunner::new(self.world(), &progress, self.shrink_time);
        let mut shrunk = requests::make_requests_explicit(self.world(), &shrunk, &mut runner).unwrap_or(shrunk);
        shrunk.is_budget_exhausted |= runner.has_skipped_runs;
        if shrunk.is_budget_exhausted {
            progress::print("shrinking has reached its limit. For a smaller scenario, use `Simulation::shrinking_for`");
        }
        Some(shrunk)
    }

    /// Runs `scenario` and describes the run in prose. If the run fails, also lists the scenario lines that the failure
    /// depends on.
    pub fn explain(&self, scenario: &Scenario) -> String {
        // The caller cannot request details afterwards, so a passing run is described in full.
        let period = self.run(scenario).violation.is_none().then_some(0..u64::MAX);
        explanation::narrate(&mut self.world(), "this scenario", scenario, period).text
    }

    /// Runs `scenario` and returns an HTML page with its sequence diagram. The diagram has one line for each member and
    /// client, and shows all messages, disk writes and faults.
    pub fn diagram(&self, scenario: &Scenario) -> String {
        let text = scenario.to_string();
        diagram::html(&diagram::diagram(&mut self.world(), "scenario", &text, scenario, Window::default()).0)
    }

    fn source(&self) -> ScenarioSource {
        let version = self.system_under_test.service.binary_info().map_or(1, |binary| binary.version);
        ScenarioSource::Service { old_version: self.system_under_test.old.as_ref().map(|old| old.version), version }
    }

    fn world(&self) -> World {
        World::of(Arc::clone(&self.system_under_test))
    }
}

/// The number of threads for a sweep: one for each CPU core.
fn thread_count() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// A model made of a state and a function.
struct SequentialModel<M, F> {
    state: M,
    execute: Arc<F>,
}

impl<M: Clone, F: Fn(&mut M, &[u8]) -> Vec<u8>> Model for SequentialModel<M, F> {
    fn write(&mut self, _: &ApplyContext, request: &[u8]) -> Vec<u8> {
        (self.execute)(&mut self.state, request)
    }

    fn read(&self, request: &[u8]) -> Vec<u8> {
        (self.execute)(&mut self.state.clone(), request)
    }
}
