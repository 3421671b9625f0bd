//! Limits the number of concurrent long replies. A *long reply* is read from the store and sent page by page, and holds
//! several pages in memory. So a call needs a permit for a long reply, and waits in a queue until it gets one.

use super::{call::Call, state::SharedCallState};
use crate::{
    error::{self, Error},
    ids::CallId,
    rejections::Limit,
};
use iosdb_core::fair::{Shares, Tenant};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    rc::Rc,
    task::Poll,
};

/// The memory of one long reply: a page from the store, its encoding, and the unread part of the previous page.
const REPLY_MEMORY_BYTES: usize = 6 << 20;

#[derive(Default)]
pub(super) struct LongReplyPermits {
    /// The number of permits that each tenant (a user, or the IP address of a caller without one) holds.
    granted: Shares,
    /// The calls that wait for a permit, by tenant. No set is empty.
    waiting: BTreeMap<Tenant, BTreeSet<CallId>>,
}

impl LongReplyPermits {
    fn stop_waiting(&mut self, tenant: Tenant, call: CallId) {
        if self.waiting.get_mut(&tenant).is_some_and(|calls| calls.remove(&call) && calls.is_empty()) {
            self.waiting.remove(&tenant);
        }
    }
}

/// A call's permit for a long reply, or its position in the queue for one. Released on drop.
pub(crate) struct LongReplyPermit {
    call: CallId,
    tenant: Tenant,
    shared: Rc<RefCell<SharedCallState>>,
    is_granted: bool,
}

impl LongReplyPermit {
    pub fn request(call: &Call) -> Self {
        let tenant = call.inbox.borrow().tenant;
        call.shared.borrow_mut().long_replies.waiting.entry(tenant).or_default().insert(call.id);
        Self { call: call.id, tenant, shared: call.shared.clone(), is_granted: false }
    }

    /// Takes a permit if this call is next in the queue. Returns whether the call holds a permit.
    pub fn try_acquire(&mut self) -> bool {
        let shared = &mut *self.shared.borrow_mut();
        if next_call(shared) == Some(self.call) {
            shared.long_replies.stop_waiting(self.tenant, self.call);
            shared.long_replies.granted.add(self.tenant, 1);
            self.is_granted = true;
            wake_next(shared);
        }
        self.is_granted
    }

    pub async fn wait(&mut self, call: &Call) -> Result<(), Error> {
        let deadline = call.now() + call.limits().wait_timeout;
        poll_fn(|_| match self.try_acquire() {
            true => Poll::Ready(Ok(())),
            false if call.check_or_set_timer(deadline) => {
                Poll::Ready(Err(error::TOO_MANY_REQUESTS.with_limit(Limit::ClientsMemory)))
            }
            false => Poll::Pending,
        })
        .await
    }
}

impl Drop for LongReplyPermit {
    fn drop(&mut self) {
        let shared = &mut *self.shared.borrow_mut();
        shared.long_replies.stop_waiting(self.tenant, self.call);
        if self.is_granted {
            shared.long_replies.granted.subtract(self.tenant, 1);
        }
        wake_next(shared);
    }
}

/// The call that may take a permit now: the oldest waiting call of the tenant that holds the fewest permits.
fn next_call(shared: &SharedCallState) -> Option<CallId> {
    let LongReplyPermits { granted, waiting } = &shared.long_replies;
    let permits = (shared.limits.request_memory_max / REPLY_MEMORY_BYTES).max(1);
    let (tenant, calls) = waiting.iter().min_by_key(|(tenant, calls)| (granted.of(**tenant), calls.first()))?;
    calls.first().copied().filter(|_| granted.has_capacity(*tenant, permits))
}

fn wake_next(shared: &mut SharedCallState) {
    if let Some(call) = next_call(shared) {
        shared.timers.insert((shared.now, call));
    }
}
