//! The recipes that run on a client's thread, such as locks. They share its sessions and connections.

use super::{Driver, WatchEvent};
use iosdb_core::{
    client::{OperationId, Outcome, WatchId},
    time::Time,
};
use iosdb_store::recipes::{End, Recipe, RecipeInput, RecipeOutput, Report};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Gets the reports of a recipe. The last one is [`Report::Ended`].
pub(super) type Tell = Box<dyn FnMut(Report) + Send>;

struct Running {
    recipe: Box<dyn Recipe + Send>,
    tell: Tell,
    /// The driver's number of the open watch.
    watch: Option<WatchId>,
    /// The deadline that is listed in [`Recipes::deadlines`].
    deadline: Option<Time>,
    has_ended: bool,
}

#[derive(Default)]
pub(super) struct Recipes {
    running: BTreeMap<u64, Running>,
    /// By pending operation of the driver: the recipe, and the recipe's own number.
    requests: BTreeMap<OperationId, (u64, OperationId)>,
    /// The same for open watches.
    watches: BTreeMap<WatchId, (u64, WatchId)>,
    deadlines: BTreeSet<(Time, u64)>,
    inputs: VecDeque<(u64, RecipeInput)>,
}

impl Recipes {
    pub fn begin(&mut self, number: u64, recipe: Box<dyn Recipe + Send>, tell: Tell) {
        self.running.insert(number, Running { recipe, tell, watch: None, deadline: None, has_ended: false });
        self.input(number, RecipeInput::Wake);
    }

    /// Queues an input. [`Recipes::advance`] processes it.
    pub fn input(&mut self, number: u64, input: RecipeInput) {
        self.inputs.push_back((number, input));
    }

    /// Asks all recipes to end and to leave nothing behind.
    pub fn release_all(&mut self) {
        self.inputs.extend(self.running.keys().map(|number| (*number, RecipeInput::Release)));
    }

    pub fn are_finished(&self) -> bool {
        self.running.is_empty()
    }

    /// When to call [`Recipes::advance`] if nothing happens before.
    pub fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// An operation has ended. Those of others are ignored.
    pub fn completed(&mut self, operation: OperationId, outcome: Outcome) {
        if let Some((number, request)) = self.requests.remove(&operation) {
            self.input(number, RecipeInput::Outcome { request, outcome });
        }
    }

    /// A watch has reported something. Those of others are ignored.
    pub fn watched(&mut self, driver: &mut Driver, watched: WatchEvent) {
        let (WatchEvent::Events { watch, .. } | WatchEvent::Ended { watch, .. }) = watched;
        let Some((number, own)) = self.watches.get(&watch).copied() else { return };
        match watched {
            WatchEvent::Events { payload, .. } => {
                driver.consumed(watch, payload.len());
                self.input(number, RecipeInput::Events { watch: own, payload });
            }
            WatchEvent::Ended { .. } => {
                self.watches.remove(&watch);
                self.input(number, RecipeInput::WatchEnded { watch: own });
            }
        }
    }

    /// Processes all inputs, and wakes the recipes whose deadline has passed.
    pub fn advance(&mut self, driver: &mut Driver) {
        if self.running.is_empty() {
            return self.inputs.clear();
        }
        let now = driver.now();
        let due = self.deadlines.iter().take_while(|(at, _)| *at <= now);
        self.inputs.extend(due.map(|(_, number)| (*number, RecipeInput::Wake)));
        while let Some((number, input)) = self.inputs.pop_front() {
            self.step(driver, number, input);
        }
    }

    fn step(&mut self, driver: &mut Driver, number: u64, input: RecipeInput) {
        let Some(running) = self.running.get_mut(&number) else { return };
        let (mut out, mut is_finished) = (Vec::new(), false);
        running.recipe.step(driver.now(), input, &mut out);
        for output in out {
            match output {
                RecipeOutput::Submit { request, ask, payload, deadline } => {
                    self.requests.insert(driver.submit(ask, payload, deadline), (number, request));
                }
                RecipeOutput::Watch { watch, payload, from } => {
                    let own = driver.watch(payload, from);
                    running.watch = Some(own);
                    self.watches.insert(own, (number, watch));
                }
                RecipeOutput::EndWatch { .. } => {
                    if let Some(watch) = running.watch.take() {
                        self.watches.remove(&watch);
                        driver.unwatch(watch);
                    }
                }
                RecipeOutput::Report(report) => {
                    running.has_ended |= matches!(report, Report::Ended(_));
                    (running.tell)(report);
                }
                RecipeOutput::Finished => is_finished = true,
            }
        }
        let deadline = running.recipe.deadline().filter(|_| !is_finished);
        let listed = std::mem::replace(&mut running.deadline, deadline);
        self.deadlines.extend(deadline.map(|at| (at, number)));
        if let Some(at) = listed.filter(|_| listed != deadline) {
            self.deadlines.remove(&(at, number));
        }
        if is_finished {
            self.running.remove(&number);
        }
    }

    /// The client's loop ends, for this reason. Leases end by themselves.
    pub fn abandon(self, why: &str) {
        for mut running in self.running.into_values().filter(|running| !running.has_ended) {
            (running.tell)(Report::Ended(End::Failed(why.to_owned())));
        }
    }
}
