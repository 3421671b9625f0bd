//! Limits the number of long replies in progress. Each holds a few pages, so further ones wait their turn.

use super::{call::Call, state::Shared};
use crate::{
    error::{self, Error},
    ids::CallId,
    refusals::Limit,
};
use iosdb_core::Span;
use std::{cell::RefCell, collections::BTreeSet, future::poll_fn, rc::Rc, task::Poll};

/// The memory of one long range: a page from the store, its encoding, and the unread part of the previous page.
const REPLY_MEMORY_BYTES: usize = 6 << 20;
/// A range that has waited this long is refused. The ranges before it might never be read.
pub(super) const WAIT_TIMEOUT: Span = Span::secs(30);

#[derive(Default)]
pub(super) struct LongReplies {
    granted: usize,
    /// The oldest call goes first.
    waiting: BTreeSet<CallId>,
}

/// A call's permit for a long reply, or its place in the queue for one. Dropping it gives either up.
pub(crate) struct LongReply {
    call: CallId,
    shared: Rc<RefCell<Shared>>,
    is_granted: bool,
}

impl LongReply {
    pub fn request(call: &Call) -> Self {
        call.shared.borrow_mut().long_replies.waiting.insert(call.id);
        Self { call: call.id, shared: call.shared.clone(), is_granted: false }
    }

    /// Takes the permit if it is this call's turn.
    pub fn is_granted(&mut self) -> bool {
        let shared = &mut *self.shared.borrow_mut();
        let (replies, permits) =
            (&mut shared.long_replies, (shared.limits.request_memory_max / REPLY_MEMORY_BYTES).max(1));
        if replies.granted < permits && replies.waiting.first() == Some(&self.call) {
            replies.waiting.pop_first();
            (replies.granted, self.is_granted) = (replies.granted + 1, true);
            wake_next(shared);
        }
        self.is_granted
    }

    pub async fn wait(&mut self, call: &Call) -> Result<(), Error> {
        let deadline = call.now() + WAIT_TIMEOUT;
        poll_fn(|_| match self.is_granted() {
            true => Poll::Ready(Ok(())),
            false if call.is_due(deadline) => Poll::Ready(Err(error::TOO_MANY_REQUESTS.at(Limit::ClientsMemory))),
            false => Poll::Pending,
        })
        .await
    }
}

impl Drop for LongReply {
    fn drop(&mut self) {
        let shared = &mut *self.shared.borrow_mut();
        shared.long_replies.waiting.remove(&self.call);
        shared.long_replies.granted -= usize::from(self.is_granted);
        wake_next(shared);
    }
}

fn wake_next(shared: &mut Shared) {
    shared.timers.extend(shared.long_replies.waiting.first().map(|call| (shared.now, *call)));
}
