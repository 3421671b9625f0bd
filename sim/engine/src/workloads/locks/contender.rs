//! An application that takes a lock the way an etcd client does: a [`LockRequest`] keeps a lease alive, and a
//! [`Contender`] uses that lease to wait for the lock. The application makes the same reports as a [`LockRequest`] that
//! takes the lock itself, so the same checks apply to both. After a timeout, it cancels the contender, and starts
//! another one with the same lease.

use super::{ID_RANGE_SIZE, LOCK_NAME};
use bytes::Bytes;
use iosdb_core::{
    Nanos, Time,
    client::{OperationId, WatchId},
};
use iosdb_store::recipes::{
    Contender, ContenderState, LockOwnership, LockRequest, Recipe, RecipeInput, RecipeOutput, Report,
};

/// The requests and watches of contenders are numbered from here. The requests of the [`LockRequest`] that keeps the
/// lease alive have lower numbers.
const FIRST_CONTENDER_ID: u64 = ID_RANGE_SIZE / 2;
/// This leaves enough ids for four contenders. The last contender has no timeout.
const IDS_PER_CONTENDER: u64 = ID_RANGE_SIZE / 8;

#[derive(Debug)]
pub struct LeasedContender {
    lease: LockRequest,
    /// The last report of `lease`; `None` before the grant and after the lease has expired or was released.
    holding: Option<LockOwnership>,
    /// Present once the lease is granted.
    contender: Option<Contender>,
    /// The offset that is added to the ids of the current contender.
    first_id: u64,
    /// How long each contender waits.
    timeout: Nanos,
    /// When the current contender times out and is replaced by the next.
    retry_at: Time,
    /// The cleanup request of the first contender. It is held back until the worst possible time: just after a later
    /// contender has won.
    late_cleanup: Option<RecipeOutput>,
    /// When the application gives up waiting for the lock; [`Time::NEVER`] once it has the lock or has lost its lease.
    acquire_deadline: Time,
    last_report: Option<LockOwnership>,
}

impl LeasedContender {
    /// `lease` must be a lock request without a target, which takes no lock and only keeps a lease alive.
    pub fn new(lease: LockRequest, acquire_deadline: Time, timeout: Nanos) -> Self {
        Self {
            lease,
            holding: None,
            contender: None,
            first_id: FIRST_CONTENDER_ID,
            timeout,
            retry_at: Time::ZERO,
            late_cleanup: None,
            acquire_deadline,
            last_report: None,
        }
    }

    /// Starts a contender if that is due, and cancels the previous one.
    fn contend(&mut self, now: Time, out: &mut Vec<RecipeOutput>) {
        let Some(&LockOwnership { lease, .. }) = self.holding.as_ref().filter(|_| self.retry_at <= now) else { return };
        if self.contender.is_some() {
            self.step_contender(now, RecipeInput::Release, out);
            if self.first_id == FIRST_CONTENDER_ID {
                let is_cleanup = |output: &mut RecipeOutput| {
                    matches!(output, RecipeOutput::Submit { request: OperationId(FIRST_CONTENDER_ID), .. })
                };
                self.late_cleanup = out.extract_if(.., is_cleanup).next();
            }
            self.first_id += IDS_PER_CONTENDER;
        }
        self.retry_at =
            if self.first_id + IDS_PER_CONTENDER < ID_RANGE_SIZE { now + self.timeout } else { Time::NEVER };
        self.contender = Some(Contender::new(Bytes::from_static(LOCK_NAME.as_bytes()), Bytes::new(), lease));
        self.step_contender(now, RecipeInput::Wake, out);
    }

    fn step_lease(&mut self, now: Time, input: RecipeInput, out: &mut Vec<RecipeOutput>) {
        let mut outputs = Vec::new();
        self.lease.step(now, input, &mut outputs);
        for output in outputs {
            match output {
                RecipeOutput::Report(Report::Held(holding) | Report::Unconfirmed(holding)) => {
                    self.holding = Some(holding);
                }
                RecipeOutput::Report(Report::Ended(_)) => {
                    self.holding = None;
                    self.acquire_deadline = Time::NEVER;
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
            if let RecipeOutput::Submit { request: OperationId(id), .. }
            | RecipeOutput::Watch { watch: WatchId(id), .. }
            | RecipeOutput::EndWatch { watch: WatchId(id) } = &mut output
            {
                *id += self.first_id;
            }
            out.push(output);
        }
    }
}

impl Recipe for LeasedContender {
    fn step(&mut self, now: Time, mut input: RecipeInput, out: &mut Vec<RecipeOutput>) {
        let (for_lease, for_contender) = match &mut input {
            RecipeInput::Outcome { request: OperationId(..FIRST_CONTENDER_ID), .. } | RecipeInput::Release => {
                (input, RecipeInput::Wake)
            }
            RecipeInput::Outcome { request: OperationId(id), .. }
            | RecipeInput::Events { watch: WatchId(id), .. }
            | RecipeInput::WatchEnded { watch: WatchId(id) }
                if *id >= self.first_id =>
            {
                *id -= self.first_id;
                (RecipeInput::Wake, input)
            }
            _ => (RecipeInput::Wake, RecipeInput::Wake),
        };
        self.step_lease(now, for_lease, out);
        self.step_contender(now, for_contender, out);
        let state = self.contender.as_ref().map(Contender::state);
        if let (Some(ContenderState::Won(fence)), Some(holding)) = (state, &self.holding) {
            let holding = LockOwnership { fence: Some(fence.clone()), ..holding.clone() };
            self.acquire_deadline = Time::NEVER;
            self.retry_at = Time::NEVER;
            out.extend(self.late_cleanup.take());
            if self.last_report.replace(holding.clone()).as_ref() != Some(&holding) {
                out.push(RecipeOutput::Report(Report::Held(holding)));
            }
        } else if matches!(state, Some(ContenderState::Lost | ContenderState::Failed)) || self.acquire_deadline <= now {
            self.step_lease(now, RecipeInput::Release, out);
        }
        self.contend(now, out);
    }

    fn deadline(&self) -> Option<Time> {
        let contender_deadline = self.contender.as_ref().and_then(Contender::deadline);
        let retry_at = if self.holding.is_some() { self.retry_at } else { Time::NEVER };
        let timeout = Some(self.acquire_deadline.min(retry_at)).filter(|time| *time != Time::NEVER);
        [self.lease.deadline(), contender_deadline, timeout].into_iter().flatten().min()
    }
}
