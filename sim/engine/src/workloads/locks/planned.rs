//! Runs the plan's lines `cX lock NAME` and `cX unlock NAME`. Each counts as one operation of its client.

use super::{Driver, ID_RANGE_SIZE, LockStep, OBSERVER_ID, RunningRecipe};
use crate::{
    choice::Stream,
    oracle::Oracle,
    scenario::{assertion::Expected, operation::LockAction, tokens::format_token},
};
use iosdb_core::{Nanos, Time};
use iosdb_store::recipes::{EndReason, LockRequest, LockRequestOptions, RecipeInput, RecipeOutput, Report, Target};
use std::mem;

/// The start of the id range for the first line of the plan.
pub(super) const FIRST_ID: u64 = 2 * OBSERVER_ID;

#[derive(Debug)]
pub(super) struct PlannedLock {
    pub running: RunningRecipe,
    name: Vec<u8>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Acquiring { operation: u32 },
    Held { until: Time },
    Releasing { operation: u32 },
    Ended,
}

impl Driver<'_> {
    /// Returns false for a `lock` that the client holds or awaits, and for an `unlock` without a `lock`.
    pub(super) fn request_lock(&mut self, line: usize, client: u8, request: &LockAction) -> bool {
        let with_same_name = self.recipes(client).planned.iter().filter(|(_, lock)| lock.name == request.name);
        let current =
            with_same_name.map(|(id, lock)| (*id, lock.state)).min_by_key(|(_, state)| *state == State::Ended);
        match (request.ttl, current) {
            (Some(ttl), None | Some((_, State::Ended))) => {
                let id = FIRST_ID + line as u64 * ID_RANGE_SIZE;
                let name = request.name.clone();
                let acquire_deadline = self.world.now() + self.world.time_limit(Some(line));
                let options = LockRequestOptions { target: Some(Target::lock(name.clone())), ttl, acquire_deadline };
                let running =
                    RunningRecipe::new(LockRequest::new(options, self.world.choose.u64(Stream::LockRequest, &[id])), 0);
                let state =
                    State::Acquiring { operation: self.world.begin_unrecorded_operation(line, client, request, false) };
                self.recipes(client).planned.insert(id, PlannedLock { running, name, state });
                self.schedule_recipe_step(client, Nanos::ZERO, LockStep::Input(id, RecipeInput::Wake));
            }
            (None, Some((id, State::Held { .. }))) => {
                let operation = self.world.begin_unrecorded_operation(line, client, request, false);
                self.planned_lock(client, id).state = State::Releasing { operation };
                self.schedule_recipe_step(client, Nanos::ZERO, LockStep::Input(id, RecipeInput::Release));
            }
            (None, Some(_)) => {
                let operation = self.world.begin_unrecorded_operation(line, client, request, false);
                self.end_lock_operation(client, operation, Some("the client does not hold the lock"));
            }
            _ => return false,
        }
        true
    }

    fn planned_lock(&mut self, client: u8, id: u64) -> &mut PlannedLock {
        self.recipes(client).planned.get_mut(&id).expect("a lock stays until its client's process ends")
    }

    fn end_lock_operation(&mut self, client: u8, number: u32, failure: Option<&str>) {
        let result = if failure.is_some() { Expected::NotDone } else { Expected::Ok };
        self.world.end_unrecorded_operation(client, number, &result.into(), failure.unwrap_or("done").into());
    }

    pub(super) fn on_planned_lock_output(&mut self, client: u8, id: u64, output: RecipeOutput, is_store_reply: bool) {
        let lock = self.planned_lock(client, id);
        let before = lock.state;
        let name = format_token(&lock.name);
        match (output, before) {
            (RecipeOutput::Finished, State::Releasing { operation }) => {
                lock.state = State::Ended;
                self.end_lock_operation(client, operation, (!is_store_reply).then_some("its lease has to expire"));
            }
            (_, State::Releasing { .. } | State::Ended) => {}
            (RecipeOutput::Report(Report::Held(holding) | Report::Unconfirmed(holding)), _) => {
                lock.state = State::Held { until: holding.until };
                if let (State::Acquiring { operation }, Some(fence)) = (before, holding.fence) {
                    self.world.trace_client_action(client, "holds", || {
                        format!("acquires the lock {name} (fencing token {})", fence.token)
                    });
                    self.end_lock_operation(client, operation, None);
                }
                self.check_single_holder(&name);
            }
            (RecipeOutput::Report(Report::Ended(end)), State::Acquiring { operation }) => {
                lock.state = State::Ended;
                let reason =
                    if let EndReason::Failed(message) = &end { message } else { "the client gives up waiting" };
                self.end_lock_operation(client, operation, Some(reason));
            }
            (RecipeOutput::Report(Report::Ended(_)), _) => {
                lock.state = State::Ended;
                self.world.trace_client_action(client, "stops holding", || format!("has lost the lock {name}"));
            }
            _ => {}
        }
    }

    fn check_single_holder(&mut self, name: &str) {
        self.world.outcome.checks.count(Oracle::Lock);
        let is_held = |lock: &PlannedLock| {
            format_token(&lock.name) == name && matches!(lock.state, State::Held { until } if until > self.world.now())
        };
        let holders =
            self.state().clients.iter().enumerate().filter(|(_, recipes)| recipes.planned.values().any(is_held));
        if let [first, second, ..] = holders.map(|(client, _)| client).collect::<Vec<_>>()[..] {
            self.world.report_violation(Oracle::Lock, format!("c{first} and c{second} both hold the lock {name}"));
        }
    }

    /// The client forgets its locks, so their leases expire.
    pub(super) fn drop_planned_locks(&mut self, client: u8) {
        for lock in mem::take(&mut self.recipes(client).planned).into_values() {
            if let State::Acquiring { operation } | State::Releasing { operation } = lock.state {
                self.end_lock_operation(client, operation, Some("the client has stopped"));
            }
        }
    }
}
