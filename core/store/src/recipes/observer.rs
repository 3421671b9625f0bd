//! Follows an election: reports the leader, and every change of the leader or of its value.
//!
//! The observer reads the leader's key and then watches that key. While there is no leader, it watches for the first
//! candidate's key. After any event it reads the leader again, so it may skip a value that is replaced quickly.

use super::{
    EndReason, Fence, Recipe, RecipeInput, RecipeOutput, Report,
    requests::{LINEARIZABLE_READ, RecipeReply, Requests, StepContext, Watcher, unexpected_response},
    waiter::name_in_use,
};
use crate::{Keys, Operation, Order, Pair, Range, SortBy, Watch, codec::encode_list};
use alloc::{
    string::{String, ToString},
    vec::Vec,
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Nanos, Revision, Time};

/// The holder of a lock or the leader of an election.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    /// The leader's key and its fencing token.
    pub fence: Fence,
    /// The value of the leader's key, which the leader has set in its campaign or in a later proclamation.
    pub value: Bytes,
}

impl Leader {
    /// Returns the leader of the election `name`. `pair` is the election's oldest key with its value.
    ///
    /// # Errors
    /// Returns a message if the key has no lease, because such a key does not belong to a candidate.
    pub fn of(name: &[u8], pair: &Pair<'_>) -> Result<Self, String> {
        if pair.metadata.lease == LeaseId::NONE {
            return Err(name_in_use(name, pair.key));
        }
        Ok(Self::unchecked(pair))
    }

    /// Like [`Leader::of`], but also accepts a key without a lease.
    fn unchecked(pair: &Pair<'_>) -> Self {
        let fence = Fence { key: Bytes::copy_from_slice(pair.key), token: pair.metadata.created };
        Self { fence, value: Bytes::copy_from_slice(pair.value) }
    }
}

/// Follows one election. It outputs [`Report::Leader`] after the first read, and after each change.
#[derive(Clone, Debug)]
pub struct Observer {
    prefix: Vec<u8>,
    /// Whether a key without a lease can be the leader.
    accepts_any_key: bool,
    requests: Requests,
    watcher: Watcher,
    /// The last report. `None` before the first one, `Some(None)` if there was no leader.
    last_report: Option<Option<Leader>>,
    stage: ObserverStage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ObserverStage {
    Read,
    Watch,
    Ended,
}

impl Observer {
    pub fn new(name: &[u8]) -> Self {
        let requests = Requests::new(0);
        let watcher = Watcher::default();
        Self {
            prefix: [name, b"/"].concat(),
            accepts_any_key: false,
            requests,
            watcher,
            last_report: None,
            stage: ObserverStage::Read,
        }
    }

    /// An observer that, like etcd, treats the oldest key as the leader even if it has no lease.
    pub fn etcd_compatible(name: &[u8]) -> Self {
        Self { accepts_any_key: true, ..Self::new(name) }
    }

    fn end(&mut self, context: &mut StepContext, end: EndReason) {
        context.report(Report::Ended(end));
        self.watcher.close(context);
        self.stage = ObserverStage::Ended;
        context.out.push(RecipeOutput::Finished);
    }

    /// Processes the reply to a read.
    fn complete(&mut self, context: &mut StepContext, reply: RecipeReply<'_>) {
        let failure = match reply {
            RecipeReply::Failed { .. } => return,
            RecipeReply::Done(revision, crate::OperationReply::Found(found)) => {
                let name = &self.prefix[..self.prefix.len() - 1];
                let leader =
                    |pair| if self.accepts_any_key { Ok(Leader::unchecked(&pair)) } else { Leader::of(name, &pair) };
                match found.first().map(leader).transpose() {
                    Ok(leader) => return self.report_and_watch(context, leader, revision.next()),
                    Err(reason) => reason,
                }
            }
            RecipeReply::Done(..) => unexpected_response(),
            RecipeReply::Rejected(error) => error.to_string(),
            RecipeReply::Fatal(reason) => reason,
        };
        self.end(context, EndReason::Failed(failure));
    }

    fn report_and_watch(&mut self, context: &mut StepContext, leader: Option<Leader>, from: Revision) {
        self.stage = ObserverStage::Watch;
        let mut end = Vec::new();
        let watch = match &leader {
            Some(leader) => Watch::new(Keys::One(&leader.fence.key)),
            None => Watch { no_deletes: true, ..Watch::new(Keys::with_prefix(&self.prefix, b"", &mut end)) },
        };
        self.watcher.open(context, watch, from);
        if self.last_report.as_ref() != Some(&leader) {
            self.last_report = Some(leader.clone());
            context.report(Report::Leader(leader));
        }
    }
}

impl Recipe for Observer {
    fn step(&mut self, now: Time, input: RecipeInput, out: &mut Vec<RecipeOutput>) {
        let context = &mut StepContext { now, out };
        if self.stage == ObserverStage::Ended {
            return;
        }
        match input {
            RecipeInput::Outcome { request, outcome } => {
                if let Some((_, reply)) = self.requests.complete(context, request, &outcome) {
                    self.complete(context, reply);
                }
            }
            RecipeInput::Events { watch, payload } if self.watcher.is_open(watch) && !payload.is_empty() => {
                self.stage = ObserverStage::Read;
            }
            RecipeInput::WatchEnded { watch } if self.watcher.on_ended(watch) => self.stage = ObserverStage::Read,
            RecipeInput::Release => self.end(context, EndReason::Released),
            _ => {}
        }
        if self.stage == ObserverStage::Read && self.requests.is_ready(now) {
            let mut end = Vec::new();
            let keys = Keys::with_prefix(&self.prefix, b"", &mut end);
            let order = Order { by: SortBy::Created, descending: false };
            let read_oldest = Operation::Range(Range { order, limit: 1, ..Range::new(keys) });
            self.requests.submit(context, LINEARIZABLE_READ, Bytes::from(encode_list(&[read_oldest])), Nanos::FOREVER);
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.requests.ready_at().filter(|_| self.stage == ObserverStage::Read)
    }
}
