//! What a service method can use while it serves a call: the clock, the member's status, and messages to and from the
//! client. Memory and work are shared fairly among *tenants*. A tenant is a user, or the IP address of a
//! caller without a user.

use super::{
    inbox::{CallEvent, Inbox},
    state::{CallOutput, SharedCallState},
};
use crate::{
    error::{self, Error},
    grpc::CallOptions,
    ids::CallId,
    json,
    limits::{Limits, SMALL_REQUEST_BYTES},
    messages::etcdserverpb::ResponseHeader,
    rejections::Limit,
    service_counts::ServiceCounts,
    status::{MemberStatus, member_id},
    transport::ReplyPart,
    version::Version,
};
use bytes::Bytes;
use iosdb_core::{
    Caller, Nanos, Revision, Time,
    work::{self, Work},
};
use prost::Message;
use std::{cell::RefCell, future::poll_fn, rc::Rc, task::Poll};

/// A tenant may use `request_memory_max` divided by this number, even if other tenants have filled that memory.
const GUARANTEED_SHARE_DIVISOR: usize = 64;
/// A message of up to this many bytes is copied into one buffer, even if some of its fields are already encoded in
/// buffers that other messages share.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// Poll interval while a call waits for memory.
const MEMORY_POLL_INTERVAL: Nanos = Nanos::millis(20);
/// A call yields to other calls once its work in one poll exceeds `work_per_turn` divided by this number.
const SLICE_DIVISOR: usize = 64;

/// The work of one message besides its bytes: allocations, queues and frames.
pub(super) const MESSAGE_WORK: Work = 4 * work::RESPONSE;

/// The work of decoding a message, and encoding it in another form.
pub(crate) const fn translation_work(bytes: usize) -> Work {
    MESSAGE_WORK + 4 * work::cost_of_copying(bytes)
}

/// The handle by which a service talks to its client, and [to the cluster](super::requests).
pub(crate) struct Call {
    pub(super) id: CallId,
    pub(super) caller: Caller,
    /// The token with which the call began, so that a stream can check it again.
    pub(super) token: Option<super::identity::Token>,
    pub(super) options: CallOptions,
    /// Whether the connection may carry a password.
    pub(super) is_confidential: bool,
    /// Whether all reads are served from this member's local state, and writes are rejected.
    pub(super) is_stale: bool,
    /// The highest revision that a response header may show. Only an injected stale read lowers it from `u64::MAX`.
    pub(super) revision_max: Revision,
    /// When the caller's timeout expires. If the caller has sent no timeout, this is the time at which the call
    /// started.
    pub(super) deadline: Time,
    pub(super) inbox: Rc<RefCell<Inbox>>,
    pub(super) shared: Rc<RefCell<SharedCallState>>,
}

impl Call {
    pub fn now(&self) -> Time {
        self.shared.borrow().now
    }

    /// Updates the counts for metrics.
    pub fn count(&self, update: impl FnOnce(&mut ServiceCounts)) {
        update(&mut self.shared.borrow_mut().counts);
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Reads the status of this member, as of the current iteration of the gateway.
    pub fn with_member_status<T>(&self, read: impl FnOnce(&MemberStatus) -> T) -> T {
        read(self.shared.borrow().member.as_ref().expect("calls start only after the member has started"))
    }

    /// The scheme of the members' URLs: `http` or `https`.
    pub fn scheme(&self) -> &'static str {
        self.shared.borrow().scheme
    }

    pub fn peer_scheme(&self) -> &'static str {
        self.shared.borrow().peer_scheme
    }

    /// The version of etcd that this member reports.
    pub fn version(&self) -> Version {
        self.shared.borrow().version
    }

    /// The header of a reply. `revision` is the current revision.
    pub fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        self.with_member_status(|member| {
            Some(ResponseHeader {
                cluster_id: member.cluster_id(),
                member_id: member_id(member.status.node),
                revision: revision.min(self.revision_max).0.cast_signed(),
                raft_term: member.term(),
            })
        })
    }

    /// The header of a reply, with the [revision of this member](Call::local_revision).
    pub fn local_header(&self) -> Option<ResponseHeader> {
        self.header(self.local_revision())
    }

    // ---- Work.

    /// Charges the work that the call is about to do. Yields first if the call has used up its slice of the iteration's
    /// work budget.
    pub async fn charge_work(&self, work: Work) {
        poll_fn(|_| self.poll_charge_work(work)).await;
    }

    pub(super) fn poll_charge_work(&self, work: Work) -> Poll<()> {
        let SharedCallState { slice, limits, .. } = &mut *self.shared.borrow_mut();
        if !std::mem::take(&mut slice.is_resumed) && slice.work + work > (limits.work_per_turn / SLICE_DIVISOR) as Work
        {
            slice.has_yielded = true;
            return Poll::Pending;
        }
        slice.work += work;
        Poll::Ready(())
    }

    // ---- Receiving.

    /// Waits for the client's next message. Returns `None` after the last one.
    pub async fn next_message(&self) -> Option<Bytes> {
        loop {
            match self.next_event(None).await {
                CallEvent::Message(message) => return Some(message),
                CallEvent::EndOfMessages => return None,
                _ => {}
            }
        }
    }

    /// Waits for the only message of a unary call, and counts it toward the call's memory until the call ends.
    pub async fn request(&self) -> Result<Bytes, Error> {
        let request = self.next_message().await.ok_or(error::MISSING_REQUEST)?;
        self.charge_request(request.len())?;
        Ok(request)
    }

    /// Replaces the JSON body in the inbox with the messages that the body contains.
    pub async fn decode_json(&self, method: &json::Method) -> Result<(), Error> {
        let body = self.request().await?;
        let _end = self.next_message().await;
        let elements = json::count_elements(&body);
        if elements > json::ELEMENTS_MAX {
            return Err(error::REQUEST_TOO_LARGE);
        }
        self.charge_work(elements as Work * json::FIELD_WORK).await;
        let messages = method.decode(&body)?.into_iter().map(CallEvent::Message);
        messages.chain([CallEvent::EndOfMessages]).for_each(|event| self.inbox.borrow_mut().push(event));
        self.release_request(body.len());
        Ok(())
    }

    /// Counts a request of `bytes` bytes toward the call's memory until the call ends. Fails if the memory for requests
    /// is full and the call's tenant has used up its guaranteed share. Small requests are not counted.
    pub fn charge_request(&self, bytes: usize) -> Result<(), Error> {
        if bytes > SMALL_REQUEST_BYTES {
            if self.inbox.borrow().memory.total() > self.limits().request_memory_max && !self.is_within_share() {
                return Err(error::TOO_MANY_REQUESTS.with_limit(Limit::ClientsMemory));
            }
            self.charge_memory(bytes);
            self.charge_tenant(bytes);
        }
        Ok(())
    }

    /// Releases the `bytes` that were passed to [`Call::charge_request`], before the call ends.
    pub fn release_request(&self, bytes: usize) {
        if bytes > SMALL_REQUEST_BYTES {
            self.release_memory(bytes);
            let mut inbox = self.inbox.borrow_mut();
            inbox.reserved_bytes -= bytes;
            self.shared.borrow_mut().reserved_bytes.subtract(inbox.tenant, bytes);
        }
    }

    /// Whether this call's tenant may reserve memory although the memory for requests is full. Each tenant has a
    /// guaranteed share, so that the tenant with the most memory cannot lock the others out. The guarantee holds only
    /// while those other tenants together stay within `request_memory_max`. Otherwise the shares could add up without
    /// bound.
    fn is_within_share(&self) -> bool {
        let limit = self.limits().request_memory_max;
        let reserved = &self.shared.borrow().reserved_bytes;
        reserved.of(self.inbox.borrow().tenant) <= limit / GUARANTEED_SHARE_DIVISOR
            && reserved.total() - reserved.largest().map_or(0, |(_, bytes)| bytes) <= limit
    }

    /// Counts `bytes` against the share of the tenant until the call ends.
    fn charge_tenant(&self, bytes: usize) {
        if bytes > 0 {
            let mut inbox = self.inbox.borrow_mut();
            inbox.reserved_bytes += bytes;
            self.shared.borrow_mut().reserved_bytes.add(inbox.tenant, bytes);
        }
    }

    /// The next event, or [`CallEvent::Timeout`] at `deadline`.
    pub async fn next_event(&self, deadline: Option<Time>) -> CallEvent {
        poll_fn(|_| {
            let inbox = &mut *self.inbox.borrow_mut();
            if let Some(bytes) = inbox.next_event_size() {
                return self
                    .poll_charge_work(translation_work(bytes))
                    .map(|()| inbox.pop().expect("an event has a size"));
            }
            if deadline.is_some_and(|deadline| self.check_or_set_timer(deadline)) {
                return Poll::Ready(CallEvent::Timeout);
            }
            Poll::Pending
        })
        .await
    }

    /// Waits for `duration`. Events that arrive meanwhile stay in the inbox.
    pub async fn sleep(&self, duration: Nanos) {
        let end = self.now() + duration;
        poll_fn(|_| if self.check_or_set_timer(end) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Whether `due_at` has passed. If not, sets a timer that polls this call at that time.
    pub(super) fn check_or_set_timer(&self, due_at: Time) -> bool {
        let mut shared = self.shared.borrow_mut();
        let is_due = shared.now >= due_at;
        if !is_due {
            shared.timers.insert((due_at, self.id));
        }
        is_due
    }

    /// Takes the next event if it has already arrived and is a message. Never waits.
    pub fn take_buffered_message(&self) -> Option<Bytes> {
        self.inbox.borrow_mut().pop_message()
    }

    /// Marks this call as streaming in at least one direction.
    pub fn mark_as_stream(&self) {
        self.inbox.borrow_mut().is_stream = true;
    }

    /// Number of messages that have arrived so far.
    pub fn received_count(&self) -> u64 {
        self.inbox.borrow().received_count
    }

    /// Reports the authenticated caller to the gateway. For an internal call that only verifies credentials, the caller
    /// is the call's result.
    pub fn report_caller(&self, caller: Caller) {
        self.shared.borrow_mut().outputs.push(CallOutput::Identified(self.id, caller));
    }

    // ---- Sending.

    /// Sends a message, ignoring backpressure. A streaming call should use [`Call::send`] instead.
    pub fn reply(&self, message: &impl Message) {
        self.reply_part(ReplyPart::Whole(message.encode_to_vec().into()));
    }

    /// Sends a part of a message, ignoring backpressure.
    pub fn reply_part(&self, part: ReplyPart) {
        let inbox = &mut *self.inbox.borrow_mut();
        inbox.unread_bytes += part.len();
        inbox.has_had_effect = true;
        let shared = &mut *self.shared.borrow_mut();
        shared.slice.work += MESSAGE_WORK + work::cost_of_copying(part.len());
        shared.outputs.push(CallOutput::Message(self.id, part));
    }

    /// Sends one message of a stream, with backpressure: waits first if too many bytes are unread.
    pub async fn send(&self, message: &impl Message) {
        self.send_with_encoded_fields(message, Vec::new()).await;
    }

    /// Like [`Call::send`], for a message that consists of `head` followed by the already encoded `fields`.
    pub async fn send_with_encoded_fields(&self, head: &impl Message, fields: Vec<Bytes>) {
        let length = head.encoded_len() + fields.iter().map(Bytes::len).sum::<usize>();
        if self.inbox.borrow().has_backpressure() {
            self.record_limit_if("unread_bytes_max", true);
            self.charge_memory(length);
            self.wait_for_capacity().await;
            self.release_memory(length);
        }
        if fields.is_empty() || length <= COPIED_BYTES_MAX {
            let mut message = Vec::with_capacity(length);
            head.encode(&mut message).expect("a vector grows as needed");
            fields.iter().for_each(|field| message.extend_from_slice(field));
            self.reply_part(ReplyPart::Whole(message.into()));
        } else {
            self.reply_part(ReplyPart::First(head.encode_to_vec().into(), length));
            fields.into_iter().for_each(|field| self.reply_part(ReplyPart::Next(field)));
        }
    }

    /// Returns the encoded watch events of `payload` from the cache that all watches share. Calls `encode` on a miss.
    pub fn encoded_events(&self, payload: &Bytes, encode: impl FnOnce(&Bytes) -> Bytes) -> Bytes {
        self.shared.borrow_mut().events.get_or_encode(payload, encode)
    }

    /// Waits until the client has read enough of a stream for the call to send more.
    pub async fn wait_for_capacity(&self) {
        poll_fn(|_| if self.inbox.borrow().has_backpressure() { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    pub fn limits(&self) -> Limits {
        self.shared.borrow().limits
    }

    /// Records that the limit `name` was reached, if `is_reached` is set. Returns `is_reached`.
    pub fn record_limit_if(&self, name: &'static str, is_reached: bool) -> bool {
        self.shared.borrow().reached_limits.record(name, is_reached)
    }

    /// Counts a rejection that does not end the call.
    pub fn count_rejection(&self, limit: Limit) {
        self.shared.borrow().reached_limits.count_rejection(limit);
    }

    /// Charges `bytes` to the reply that this unary call is collecting. Fails if the reply would become too long.
    pub fn charge_reply(&self, bytes: usize) -> Result<(), Error> {
        self.charge_memory(bytes);
        let limit = self.limits().reply_bytes_max;
        let is_too_long = self.record_limit_if("reply_bytes_max", self.inbox.borrow().memory.bytes > limit);
        if is_too_long { Err(Error::reply_too_long(Limit::ClientsMemory, limit)) } else { Ok(()) }
    }

    /// Like [`Call::charge_reply`], but first waits up to `wait_timeout` for other calls to free memory. To avoid
    /// deadlock, a call that already holds memory does not wait.
    pub async fn reserve_reply(&self, bytes: usize) -> Result<(), Error> {
        let limits = self.limits();
        let deadline = self.now() + self.limits().wait_timeout;
        let must_wait = || {
            let memory = &self.inbox.borrow().memory;
            // A call with at most `SMALL_REQUEST_BYTES` counts as holding no memory. A test for zero would not work,
            // because the end-of-request event in the inbox always takes a few bytes.
            let bytes_of_others = memory.total() - memory.bytes;
            memory.bytes <= SMALL_REQUEST_BYTES
                && bytes_of_others > 0
                && bytes_of_others + bytes > limits.request_memory_max
        };
        while bytes <= limits.reply_bytes_max && must_wait() && !self.is_within_share() && self.now() < deadline {
            self.sleep(MEMORY_POLL_INTERVAL).await;
        }
        self.charge_tenant(bytes);
        self.charge_reply(bytes)
    }

    /// Charges `bytes` of buffered data to this call, until [`Call::release_memory`].
    pub fn charge_memory(&self, bytes: usize) {
        self.inbox.borrow_mut().memory.add(bytes);
    }

    pub fn release_memory(&self, bytes: usize) {
        self.inbox.borrow_mut().memory.remove(bytes);
    }
}
