//! Follows an election: reports the leader, and every change of the leader or of its value.
//!
//! The observer reads the leader's key and then watches it. While there is no leader, it watches for the first
//! candidate's key. After any event it reads the leader again, so it may skip a value that is replaced quickly.

use super::{
    End, Fence, Recipe, RecipeInput, RecipeOutput, Report,
    requests::{ATTEMPT_TIMEOUT, Answer, READ, Requests, Turn, Watcher, unexpected},
    waiter::name_in_use,
};
use crate::{By, Keys, Operation, Order, Pair, Range, Watch, codec::encode_list};
use alloc::{
    string::{String, ToString},
    vec::Vec,
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, Time};

/// The holder of a lock or the leader of an election.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    pub fence: Fence,
    pub value: Bytes,
}

impl Leader {
    /// The leader of the election `name` whose oldest key is `pair`. A key without a lease is other data, and an error.
    pub fn of(name: &[u8], pair: &Pair<'_>) -> Result<Self, String> {
        if pair.metadata.lease == LeaseId::NONE {
            return Err(name_in_use(name, pair.key));
        }
        Ok(Self::unchecked(pair))
    }

    fn unchecked(pair: &Pair<'_>) -> Self {
        let fence = Fence { key: Bytes::copy_from_slice(pair.key), token: pair.metadata.created };
        Self { fence, value: Bytes::copy_from_slice(pair.value) }
    }
}

/// Follows one election. It sends [`Report::Leader`] after the first read, and after each change.
#[derive(Clone, Debug)]
pub struct Observer {
    prefix: Vec<u8>,
    /// Even a key without a lease can be the leader.
    accepts_any_key: bool,
    requests: Requests,
    watcher: Watcher,
    /// The last report. `None` before the first one, `Some(None)` if there was no leader.
    reported: Option<Option<Leader>>,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Read,
    Watch,
    Ended,
}

impl Observer {
    pub fn new(name: &[u8]) -> Self {
        let (requests, watcher) = (Requests::new(0), Watcher::default());
        Self {
            prefix: [name, b"/"].concat(),
            accepts_any_key: false,
            requests,
            watcher,
            reported: None,
            stage: Stage::Read,
        }
    }

    /// As in etcd, the oldest key is the leader even if it has no lease.
    pub fn of_any_key(name: &[u8]) -> Self {
        Self { accepts_any_key: true, ..Self::new(name) }
    }

    fn end(&mut self, turn: &mut Turn, end: End) {
        turn.report(Report::Ended(end));
        self.watcher.close(turn);
        self.stage = Stage::Ended;
        turn.out.push(RecipeOutput::Finished);
    }

    /// Processes the answer to a read.
    fn complete(&mut self, turn: &mut Turn, answer: Answer<'_>) {
        let failure = match answer {
            Answer::Failed { .. } => return,
            Answer::Done(revision, crate::OperationReply::Found(found)) => {
                let name = &self.prefix[..self.prefix.len() - 1];
                let leader =
                    |pair| if self.accepts_any_key { Ok(Leader::unchecked(&pair)) } else { Leader::of(name, &pair) };
                match found.first().map(leader).transpose() {
                    Ok(leader) => return self.read(turn, leader, revision.next()),
                    Err(why) => why,
                }
            }
            Answer::Done(..) => unexpected(),
            Answer::Refused(error) => error.to_string(),
            Answer::Fatal(why) => why,
        };
        self.end(turn, End::Failed(failure));
    }

    fn read(&mut self, turn: &mut Turn, leader: Option<Leader>, next: Revision) {
        self.stage = Stage::Watch;
        let mut end = Vec::new();
        let watch = match &leader {
            Some(leader) => Watch::new(Keys::One(&leader.fence.key)),
            None => Watch { no_deletes: true, ..Watch::new(Keys::with_prefix(&self.prefix, b"", &mut end)) },
        };
        self.watcher.open(turn, watch, next);
        if self.reported.as_ref() != Some(&leader) {
            self.reported = Some(leader.clone());
            turn.report(Report::Leader(leader));
        }
    }
}

impl Recipe for Observer {
    fn step(&mut self, now: Time, input: RecipeInput, out: &mut Vec<RecipeOutput>) {
        let turn = &mut Turn { now, out };
        if self.stage == Stage::Ended {
            return;
        }
        match input {
            RecipeInput::Outcome { request, outcome } => {
                if let Some((_, answer)) = self.requests.complete(turn, request, &outcome) {
                    self.complete(turn, answer);
                }
            }
            RecipeInput::Events { watch, payload } if self.watcher.is_open(watch) && !payload.is_empty() => {
                self.stage = Stage::Read;
            }
            RecipeInput::WatchEnded { watch } if self.watcher.ended(watch) => self.stage = Stage::Read,
            RecipeInput::Release => self.end(turn, End::Released),
            _ => {}
        }
        if self.stage == Stage::Read && self.requests.is_free(now) {
            let mut end = Vec::new();
            let keys = Keys::with_prefix(&self.prefix, b"", &mut end);
            let order = Order { by: By::Created, descending: false };
            let first = Operation::Range(Range { order, limit: 1, ..Range::new(keys) });
            self.requests.submit(turn, READ, Bytes::from(encode_list(&[first])), ATTEMPT_TIMEOUT);
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.requests.free_at().filter(|_| self.stage == Stage::Read)
    }
}
