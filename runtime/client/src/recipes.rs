//! Runs recipes on the background thread of a `Store`. A *recipe* is a client-side state machine, such as a lock. All
//! recipes share the store's session and connections.

use crate::error::StoreError;
use iosdb_core::{
    Time,
    client::{OperationId, Outcome, WatchId},
};
use iosdb_engine_client::{
    driver::{Driver, WatchEvent},
    worker::{TaskId, Tasks},
};
use iosdb_net::random;
use iosdb_store::recipes::{EndReason, Recipe, RecipeInput, RecipeOutput, Report};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(crate) type Worker = iosdb_engine_client::worker::Worker<Recipes>;

/// A callback that receives the reports of a recipe. The last report is [`Report::Ended`].
type OnReport = Box<dyn FnMut(Report) + Send>;

struct ActiveRecipe {
    recipe: Box<dyn Recipe + Send>,
    on_report: OnReport,
    /// The driver's id for the recipe's open watch.
    watch: Option<WatchId>,
    /// The deadline that is listed in [`Recipes::deadlines`].
    deadline: Option<Time>,
    /// The recipe has reported [`Report::Ended`]. It keeps running until it outputs [`RecipeOutput::Finished`].
    has_ended: bool,
}

#[derive(Default)]
pub(crate) struct Recipes {
    running: BTreeMap<TaskId, ActiveRecipe>,
    /// For each pending operation of the driver: the recipe that submitted it, and the recipe's own id for the
    /// operation.
    requests: BTreeMap<OperationId, (TaskId, OperationId)>,
    /// For each open watch of the driver: the recipe that opened it, and the recipe's own id for the watch.
    watches: BTreeMap<WatchId, (TaskId, WatchId)>,
    deadlines: BTreeSet<(Time, TaskId)>,
    inputs: VecDeque<(TaskId, RecipeInput)>,
}

pub(crate) enum Command {
    Start {
        recipe: Box<dyn Recipe + Send>,
        on_report: OnReport,
    },
    /// Has no effect once the recipe has finished.
    Input(RecipeInput),
}

/// Runs a recipe. `make` builds it from a random seed. `on_report` is dropped when the recipe has finished.
pub(crate) fn run_recipe<R: Recipe + Send + 'static>(
    worker: &Worker,
    make: impl FnOnce(u64) -> R,
    on_report: impl FnMut(Report) + Send + 'static,
) -> Result<TaskId, StoreError> {
    let recipe = Box::new(make(random().map_err(StoreError::Io)? as u64));
    Ok(worker.start_with(Command::Start { recipe, on_report: Box::new(on_report) })?)
}

impl Tasks for Recipes {
    type Command = Command;

    fn is_urgent(request: &[u8]) -> bool {
        iosdb_store::is_refresh(request)
    }

    fn execute(&mut self, id: TaskId, command: Command) {
        match command {
            Command::Start { recipe, on_report } => {
                let recipe = ActiveRecipe { recipe, on_report, watch: None, deadline: None, has_ended: false };
                self.running.insert(id, recipe);
                self.input(id, RecipeInput::Wake);
            }
            Command::Input(input) => self.input(id, input),
        }
    }

    fn release_all(&mut self) {
        self.inputs.extend(self.running.keys().map(|id| (*id, RecipeInput::Release)));
    }

    fn are_finished(&self) -> bool {
        self.running.is_empty()
    }

    fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    fn handle_outcome(&mut self, operation: OperationId, outcome: Outcome) {
        if let Some((id, request)) = self.requests.remove(&operation) {
            self.input(id, RecipeInput::Outcome { request, outcome });
        }
    }

    fn handle_watch_event(&mut self, driver: &mut Driver, event: WatchEvent) {
        let (WatchEvent::Events { watch, .. } | WatchEvent::Ended { watch, .. }) = event;
        let Some((id, recipe_watch)) = self.watches.get(&watch).copied() else { return };
        match event {
            WatchEvent::Events { payload, .. } => {
                driver.add_watch_credit(watch, payload.len());
                self.input(id, RecipeInput::Events { watch: recipe_watch, payload });
            }
            WatchEvent::Ended { .. } => {
                self.watches.remove(&watch);
                self.input(id, RecipeInput::WatchEnded { watch: recipe_watch });
            }
        }
    }

    fn advance(&mut self, driver: &mut Driver) {
        if self.running.is_empty() {
            return self.inputs.clear();
        }
        let now = driver.now();
        let due = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= now);
        self.inputs.extend(due.map(|(_, id)| (*id, RecipeInput::Wake)));
        while let Some((id, input)) = self.inputs.pop_front() {
            self.step(driver, id, input);
        }
    }

    /// Reports the failure to every active recipe. Their leases are not revoked, because they expire by themselves.
    fn abandon(&mut self, reason: &str) {
        for running in self.running.values_mut().filter(|running| !running.has_ended) {
            (running.on_report)(Report::Ended(EndReason::Failed(reason.to_owned())));
        }
    }
}

impl Recipes {
    /// Queues an input. [`Tasks::advance`] processes it.
    fn input(&mut self, id: TaskId, input: RecipeInput) {
        self.inputs.push_back((id, input));
    }

    fn step(&mut self, driver: &mut Driver, id: TaskId, input: RecipeInput) {
        let Some(running) = self.running.get_mut(&id) else { return };
        let mut out = Vec::new();
        let mut is_finished = false;
        running.recipe.step(driver.now(), input, &mut out);
        for output in out {
            match output {
                RecipeOutput::Submit { request, execution_mode, payload, deadline } => {
                    self.requests.insert(driver.submit(execution_mode, payload, deadline), (id, request));
                }
                RecipeOutput::Watch { watch, payload, from } => {
                    let driver_watch = driver.watch(payload, from);
                    running.watch = Some(driver_watch);
                    self.watches.insert(driver_watch, (id, watch));
                }
                RecipeOutput::EndWatch { .. } => {
                    if let Some(watch) = running.watch.take() {
                        self.watches.remove(&watch);
                        driver.unwatch(watch);
                    }
                }
                RecipeOutput::Report(report) => {
                    running.has_ended |= matches!(report, Report::Ended(_));
                    (running.on_report)(report);
                }
                RecipeOutput::Finished => is_finished = true,
            }
        }
        let deadline = running.recipe.deadline().filter(|_| !is_finished);
        let old_deadline = std::mem::replace(&mut running.deadline, deadline);
        self.deadlines.extend(deadline.map(|time| (time, id)));
        if let Some(time) = old_deadline.filter(|_| old_deadline != deadline) {
            self.deadlines.remove(&(time, id));
        }
        if is_finished {
            self.running.remove(&id);
        }
    }
}
