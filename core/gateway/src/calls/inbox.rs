//! The inbox of a gRPC or JSON call: everything that has arrived for the call, and the memory that the call holds.

use crate::{error::Error, ids::RequestId, limits::pop_and_shrink};
use bytes::Bytes;
use iosdb_core::{
    Revision,
    client::Outcome,
    message::{ClientResponse, Rejection},
};
use iosdb_store::{Event, List};
use std::{
    cell::Cell,
    collections::{BTreeSet, VecDeque},
    rc::Rc,
};

/// Bytes counted for each event besides its payload.
const EVENT_OVERHEAD: usize = 64;

/// An input for a call.
#[derive(Clone, Debug)]
pub(crate) enum CallEvent {
    Message(Bytes),
    /// The client has sent its last message.
    EndOfMessages,
    /// Events of a watch. Every event before revision `next` has now been delivered.
    WatchEvents {
        watch: RequestId,
        next: Revision,
        payload: Bytes,
    },
    WatchRejected {
        watch: RequestId,
        rejection: Rejection,
    },
    Timeout,
}

impl CallEvent {
    fn size(&self) -> usize {
        match self {
            Self::Message(payload) | Self::WatchEvents { payload, .. } => EVENT_OVERHEAD + payload.len(),
            _ => EVENT_OVERHEAD,
        }
    }
}

/// The result of a request, for the call that is waiting for it.
#[derive(Debug)]
pub(super) enum Completion {
    /// The outcome of a read or write of the store.
    Store(Outcome),
    /// The response to a request about the member itself.
    Node(ClientResponse),
    /// The result of a readiness check.
    Readiness(bool),
    /// The result of hashing or verifying a password: the hash, or `None` if the password is wrong.
    Password(Result<Option<String>, Error>),
}

impl Completion {
    pub fn size(&self) -> usize {
        match self {
            Self::Store(Outcome::Done { reply, .. }) => reply.len(),
            Self::Node(response) => response.payload_len(),
            _ => 0,
        }
    }
}

/// Bytes buffered by one call. They count toward the total of all calls until the call is dropped.
#[derive(Default)]
pub(super) struct CallMemory {
    pub bytes: usize,
    total: Rc<Cell<usize>>,
}

impl CallMemory {
    /// Bytes buffered by all calls.
    pub fn total(&self) -> usize {
        self.total.get()
    }

    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.total.set(self.total.get() + bytes);
    }

    pub fn remove(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.total.set(self.total.get() - bytes);
    }
}

impl Drop for CallMemory {
    fn drop(&mut self) {
        self.remove(self.bytes);
    }
}

#[derive(Default)]
pub(super) struct Inbox {
    /// The call counts against the fair share of this tenant.
    pub tenant: iosdb_core::fair::Tenant,
    events: VecDeque<CallEvent>,
    /// For each of the first entries of `events`, the number of store events that it contains. The counts are computed
    /// only when metrics need them, and only once for each entry.
    store_event_counts: VecDeque<u32>,
    pub completions: Vec<(RequestId, Completion)>,
    pub memory: CallMemory,
    /// The part of `memory` that counts against the share of the tenant.
    pub reserved_bytes: usize,
    /// Bytes of the messages among `events`.
    pub message_bytes: usize,
    /// Number of messages that have arrived.
    pub received_count: u64,
    /// Bytes of replies that the transport has not taken yet.
    pub unread_bytes: usize,
    unread_bytes_max: usize,
    /// The call is streaming in at least one direction.
    pub is_stream: bool,
    /// The call may have changed something, or has sent a response. Its client must then not be told to repeat it.
    pub has_had_effect: bool,
    pub watches: BTreeSet<RequestId>,
    /// Whether the call has its own connection to the node, for watches or for a download. The connection stays open
    /// until the call ends.
    pub has_watch_connection: bool,
    /// Bytes of the watch events among `events`.
    watch_bytes: usize,
    /// The node was told to pause the call's watches.
    are_watches_paused: bool,
}

impl Inbox {
    /// `total` counts the memory of all calls.
    pub fn new(total: Rc<Cell<usize>>, unread_bytes_max: usize) -> Self {
        Self { memory: CallMemory { bytes: 0, total }, unread_bytes_max, ..Self::default() }
    }

    pub fn push(&mut self, event: CallEvent) {
        self.memory.add(event.size());
        match event {
            CallEvent::Message(_) => {
                self.message_bytes += event.size();
                self.received_count += 1;
            }
            CallEvent::WatchEvents { .. } => self.watch_bytes += event.size(),
            _ => {}
        }
        self.events.push_back(event);
    }

    /// Makes `message` the next event.
    pub fn put_back_message(&mut self, message: Bytes) {
        self.push(CallEvent::Message(message));
        self.events.rotate_right(1);
    }

    pub fn peek(&self, position: usize) -> Option<&CallEvent> {
        self.events.get(position)
    }

    pub fn event_count(&self) -> usize {
        self.events.len()
    }

    pub fn next_event_size(&self) -> Option<usize> {
        self.events.front().map(CallEvent::size)
    }

    pub fn pop(&mut self) -> Option<CallEvent> {
        let event = pop_and_shrink(&mut self.events)?;
        pop_and_shrink(&mut self.store_event_counts);
        self.memory.remove(event.size());
        match event {
            CallEvent::Message(_) => self.message_bytes -= event.size(),
            CallEvent::WatchEvents { .. } => self.watch_bytes -= event.size(),
            _ => {}
        }
        Some(event)
    }

    /// Number of store events that are queued in this inbox.
    pub fn pending_events(&mut self) -> u64 {
        let uncounted = self.events.range(self.store_event_counts.len()..);
        self.store_event_counts.extend(uncounted.map(|event| match event {
            CallEvent::WatchEvents { payload, .. } => List::<Event<'_>>::new(payload).into_iter().count() as u32,
            _ => 0,
        }));
        self.store_event_counts.iter().copied().map(u64::from).sum()
    }

    /// The next event, if it is a message.
    pub fn pop_message(&mut self) -> Option<Bytes> {
        let Some(CallEvent::Message(message)) = self.events.front() else { return None };
        let message = message.clone();
        self.pop();
        Some(message)
    }

    /// Flow control for the call's watches: pauses them when more than `bytes_max` bytes of events are queued, and
    /// resumes them when the queue has drained. Returns `Some(false)` if the watches must pause now, `Some(true)` if
    /// they may resume, and `None` if nothing has changed.
    pub fn update_watch_flow(&mut self, bytes_max: usize) -> Option<bool> {
        let is_paused = self.watch_bytes > if self.are_watches_paused { 0 } else { bytes_max };
        (std::mem::replace(&mut self.are_watches_paused, is_paused) != is_paused).then_some(!is_paused)
    }

    /// Whether the call must wait until its client has read replies.
    pub fn has_backpressure(&self) -> bool {
        self.unread_bytes > self.unread_bytes_max
    }
}
