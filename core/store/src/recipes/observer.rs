//! Follows an election: reports the leader, and every change of the leader or of its value.
//!
//! The observer reads the leader's key and then watches that key. While there is no leader, it watches for the first
//! candidate's key. After each such event it reads the leader again, so it may skip a value that is replaced quickly.

use super::{
    ElectionState, EndReason, Leader, LeaderSearch, Recipe, RecipeInput, RecipeOutput, Report,
    queue::prefix_of,
    requests::{LINEARIZABLE_READ, RecipeReply, Requests, StepContext, Watcher, unexpected_response},
};
use crate::{Event, Keys, List, Watch};
use alloc::{string::ToString, vec::Vec};
use iosdb_core::{Nanos, Revision, Time};

/// Follows one election. It outputs [`Report::Leader`] after the first read, and after each change.
#[derive(Clone, Debug)]
pub struct Observer {
    search: LeaderSearch,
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
        Self { search: LeaderSearch::new(name), requests, watcher, last_report: None, stage: ObserverStage::Read }
    }

    /// An observer that, like etcd, treats the oldest key under `NAME/` as the leader, even if that key has no lease or
    /// belongs to a nested name. Each of its reads returns that key.
    pub fn etcd_compatible(name: &[u8]) -> Self {
        Self { search: LeaderSearch::etcd_compatible(name), ..Self::new(name) }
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
                match self.search.on_found(revision, &found) {
                    Ok(Some(ElectionState { revision, leader })) => {
                        return self.report_and_watch(context, leader, revision.next());
                    }
                    Ok(None) => return,
                    Err(reason) => reason,
                }
            }
            RecipeReply::Done(..) => unexpected_response(),
            RecipeReply::Rejected(error) => match self.search.on_rejection(error) {
                Ok(()) => return,
                Err(error) => error.to_string(),
            },
            RecipeReply::Fatal(reason) => reason,
        };
        self.end(context, EndReason::Failed(failure));
    }

    fn report_and_watch(&mut self, context: &mut StepContext, leader: Option<Leader>, from: Revision) {
        self.stage = ObserverStage::Watch;
        let prefix = prefix_of(self.search.name());
        let mut end = Vec::new();
        let watch = match &leader {
            Some(leader) => Watch::new(Keys::One(&leader.fence.key)),
            None => Watch { no_deletes: true, ..Watch::new(Keys::with_prefix(&prefix, b"", &mut end)) },
        };
        self.watcher.open(context, watch, from);
        if self.last_report.as_ref() != Some(&leader) {
            self.last_report = Some(leader.clone());
            context.report(Report::Leader(leader));
        }
    }

    /// Whether any of these events may change the leader. An event that cannot be decoded counts too.
    fn affects_queue(&self, events: &[u8]) -> bool {
        let is_relevant = |event: Option<Event<'_>>| event.is_none_or(|event| self.search.is_in_queue(event.pair.key));
        List::new(events).into_iter().any(is_relevant)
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
            RecipeInput::Events { watch, payload } if self.watcher.is_open(watch) && self.affects_queue(&payload) => {
                self.stage = ObserverStage::Read;
            }
            RecipeInput::WatchEnded { watch } if self.watcher.on_ended(watch) => self.stage = ObserverStage::Read,
            RecipeInput::Release => self.end(context, EndReason::Released),
            _ => {}
        }
        if self.stage == ObserverStage::Read && self.requests.is_ready(now) {
            self.requests.submit(context, LINEARIZABLE_READ, self.search.request(), Nanos::FOREVER);
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.requests.ready_at().filter(|_| self.stage == ObserverStage::Read)
    }
}
