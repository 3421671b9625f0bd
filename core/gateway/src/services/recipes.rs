//! Runs a [recipe](iosdb_store::recipes), such as the state machine of a lock or an election, inside an etcd call.

use super::decode_reply;
use crate::{
    calls::{Call, CallEvent},
    error::{self, Error},
    ids::RequestId,
};
use bytes::Bytes;
use iosdb_core::{
    Nanos, Revision,
    client::{ExecutionMode, OperationId, WatchId},
    message::Rejection,
};
use iosdb_store::recipes::{Recipe, RecipeInput, RecipeOutput};

/// A watch's flow control credit in bytes. It is small, because a recipe uses each watch only until its first event.
const CREDIT_BYTES: u32 = 1 << 10;
/// How long to wait after a watch was rejected.
const RETRY_DELAY: Nanos = Nanos::millis(100);

/// The revision and the store's reply, or the etcd error if the request failed.
type RequestResult = Result<(Revision, Bytes), Error>;

/// Drives a recipe that sends one request at a time. Dropping the driver releases the recipe, so a call that fails or
/// is cancelled while it waits leaves the queue.
pub(super) struct RecipeDriver<'c, R: Recipe> {
    call: &'c Call,
    pub recipe: R,
    outputs: Vec<RecipeOutput>,
    /// The open watch: its id in the recipe, and the id of its request to the node.
    watch: Option<(WatchId, RequestId)>,
}

impl<'c, R: Recipe> RecipeDriver<'c, R> {
    pub fn start(call: &'c Call, recipe: R) -> Self {
        let mut driver = Self { call, recipe, outputs: Vec::new(), watch: None };
        driver.step(RecipeInput::Wake);
        driver
    }

    fn step(&mut self, input: RecipeInput) {
        self.recipe.step(self.call.now(), input, &mut self.outputs);
    }

    /// Runs the recipe until it has processed the outcome of its next request. An error in the outer `Result` ends the
    /// call; an error in the inner one means that the request failed.
    pub async fn next_result(&mut self) -> Result<RequestResult, Error> {
        loop {
            while !self.outputs.is_empty() {
                match self.outputs.remove(0) {
                    RecipeOutput::Submit { request, execution_mode, payload, .. } => {
                        return self.execute(request, execution_mode, payload).await;
                    }
                    RecipeOutput::Watch { watch, payload, from } => {
                        self.watch = Some((watch, self.call.watch(payload, from, CREDIT_BYTES)));
                    }
                    RecipeOutput::EndWatch { .. } => {
                        self.watch.take().into_iter().for_each(|(_, id)| self.call.unwatch(id))
                    }
                    RecipeOutput::Report(_) => {}
                    RecipeOutput::Finished => return Err(error::UNEXPECTED_REPLY),
                }
            }
            let input = self.next_input().await?;
            self.step(input);
        }
    }

    async fn execute(
        &mut self,
        request: OperationId,
        execution_mode: ExecutionMode,
        payload: Bytes,
    ) -> Result<RequestResult, Error> {
        let outcome = self.call.submit(execution_mode, payload, false).await?;
        self.step(RecipeInput::Outcome { request, outcome: outcome.clone() });
        match error::result_of(outcome) {
            Err(error) if error.is_denial() => Err(error),
            result => {
                Ok(result.and_then(|(revision, reply)| decode_reply(&reply).map(drop).map(|()| (revision, reply))))
            }
        }
    }

    async fn next_input(&mut self) -> Result<RecipeInput, Error> {
        loop {
            match (self.call.next_event(self.recipe.deadline()).await, self.watch) {
                (CallEvent::Timeout, _) => return Ok(RecipeInput::Wake),
                (CallEvent::WatchEvents { watch: id, payload, .. }, Some((watch, open_id))) if id == open_id => {
                    return Ok(RecipeInput::Events { watch, payload });
                }
                (CallEvent::WatchRejected { watch: id, rejection }, Some((watch, open_id))) if id == open_id => {
                    if matches!(rejection, Rejection::Overloaded { .. }) {
                        return Err(error::TOO_MANY_REQUESTS);
                    }
                    self.call.sleep(RETRY_DELAY).await;
                    return Ok(RecipeInput::WatchEnded { watch });
                }
                _ => {}
            }
        }
    }
}

impl<R: Recipe> Drop for RecipeDriver<'_, R> {
    fn drop(&mut self) {
        self.outputs.clear();
        self.step(RecipeInput::Release);
        for output in self.outputs.drain(..) {
            if let RecipeOutput::Submit { payload, deadline, .. } = output {
                self.call.execute_detached(payload, deadline);
            }
        }
    }
}
