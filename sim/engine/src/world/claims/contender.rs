//! An application that takes a lock the way an etcd client does: a [`Claim`] keeps a lease alive, and a [`Contender`]
//! uses that lease to wait for the lock. The application makes the same reports as a [`Claim`] that takes the lock
//! itself, so the same checks apply to both.

use super::{CLAIM_NAME, ID_RANGE_SIZE};
use bytes::Bytes;
use iosdb_core::{Time, client::OperationId};
use iosdb_store::recipes::{Claim, Contender, ContenderState, Holding, Recipe, RecipeInput, RecipeOutput, Report};

/// The contender's requests are numbered from here. The requests of the claim that keeps the lease alive have lower
/// numbers.
const FIRST_CONTENDER_REQUEST: u64 = ID_RANGE_SIZE / 2;

#[derive(Debug)]
pub struct LeasedContender {
    lease: Claim,
    /// The last report of `lease`; `None` before the grant and after the lease has ended.
    holding: Option<Holding>,
    /// Present once the lease is granted.
    contender: Option<Contender>,
    /// When the application gives up waiting for the lock; [`Time::NEVER`] once it has the lock or its lease has
    /// ended.
    acquire_deadline: Time,
    last_report: Option<Holding>,
}

impl LeasedContender {
    /// `lease` must be a claim without a target, that is, a claim that takes no lock and only keeps a lease alive.
    pub fn new(lease: Claim, acquire_deadline: Time) -> Self {
        Self { lease, holding: None, contender: None, acquire_deadline, last_report: None }
    }

    fn step_lease(&mut self, now: Time, input: RecipeInput, out: &mut Vec<RecipeOutput>) {
        let mut outputs = Vec::new();
        self.lease.step(now, input, &mut outputs);
        for output in outputs {
            match output {
                RecipeOutput::Report(Report::Held(holding) | Report::Unconfirmed(holding)) => {
                    let name = Bytes::from_static(CLAIM_NAME.as_bytes());
                    self.contender.get_or_insert_with(|| Contender::new(name, Bytes::new(), holding.lease));
                    self.holding = Some(holding);
                }
                RecipeOutput::Report(Report::Ended(_)) => {
                    (self.holding, self.acquire_deadline) = (None, Time::NEVER);
                    out.push(output);
                    self.step_contender(now, RecipeInput::Release, out);
                }
                output => out.push(output),
            }
        }
    }

    fn step_contender(&mut self, now: Time, input: RecipeInput, out: &mut Vec<RecipeOutput>) {
        let Some(contender) = &mut self.contender else { return };
        let mut outputs = Vec::new();
        contender.step(now, input, &mut outputs);
        // Drops the contender's `Finished`: the application finishes only when `lease` does.
        for mut output in outputs.into_iter().filter(|output| *output != RecipeOutput::Finished) {
            if let RecipeOutput::Submit { request, .. } = &mut output {
                request.0 += FIRST_CONTENDER_REQUEST;
            }
            out.push(output);
        }
    }
}

impl Recipe for LeasedContender {
    fn step(&mut self, now: Time, input: RecipeInput, out: &mut Vec<RecipeOutput>) {
        let (for_lease, for_contender) = match input {
            RecipeInput::Outcome { request: OperationId(number @ FIRST_CONTENDER_REQUEST..), outcome } => {
                let request = OperationId(number - FIRST_CONTENDER_REQUEST);
                (RecipeInput::Wake, RecipeInput::Outcome { request, outcome })
            }
            RecipeInput::Outcome { .. } | RecipeInput::Release => (input, RecipeInput::Wake),
            input => (RecipeInput::Wake, input),
        };
        self.step_lease(now, for_lease, out);
        self.step_contender(now, for_contender, out);
        let state = self.contender.as_ref().map(Contender::state);
        if let (Some(ContenderState::Won(fence)), Some(holding)) = (state, &self.holding) {
            let holding = Holding { fence: Some(fence.clone()), ..holding.clone() };
            self.acquire_deadline = Time::NEVER;
            if self.last_report.replace(holding.clone()).as_ref() != Some(&holding) {
                out.push(RecipeOutput::Report(Report::Held(holding)));
            }
        } else if matches!(state, Some(ContenderState::Lost | ContenderState::Failed)) || self.acquire_deadline <= now {
            self.step_lease(now, RecipeInput::Release, out);
        }
    }

    fn deadline(&self) -> Option<Time> {
        let contender_deadline = self.contender.as_ref().and_then(Contender::deadline);
        let timeout = Some(self.acquire_deadline).filter(|at| *at != Time::NEVER);
        [self.lease.deadline(), contender_deadline, timeout].into_iter().flatten().min()
    }
}
