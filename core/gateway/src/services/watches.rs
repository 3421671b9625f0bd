//! The service `Watch`: many watches share one stream.
//!
//! The requests of a stream are handled in order. A watch without a start revision begins after the current revision,
//! which is read linearizably. So the client sees every write that begins after the `created` response, and no write
//! that completed before the watch was requested. A member without a leader serves watches from its own state, as in
//! etcd.
//!
//! The member sends the events of each watch in order, and reports its progress. The gateway forwards the events of a
//! revision only when it has all of them. A progress notification for a revision is sent only after every event up to
//! that revision. If the member rejects a watch temporarily, the gateway reopens the watch where the events stopped.

use super::{decode, encode_request, key_range, to_key_value};
use crate::{
    calls::{Call, CallEvent, translation_work},
    error::{self, Code, Error},
    ids::RequestId,
    messages::{
        etcdserverpb::{
            WatchCreateRequest, WatchRequest, WatchResponse, watch_create_request::FilterType,
            watch_request::RequestUnion,
        },
        mvccpb::{self, event::EventType},
    },
    rejections::Limit,
};
use bytes::Bytes;
use iosdb_core::{
    Nanos, Revision, Time,
    client::ExecutionMode,
    message::{ReadMode, Rejection},
};
use iosdb_store::{Event, Keys, List, Operation, Transaction, Watch};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// The watch id in a response that concerns no single watch: the progress of the whole stream, or a rejected creation.
const NO_WATCH: i64 = -1;
/// The delay before reopening a watch, or before retrying a read of the current revision. The delay before reopening
/// doubles with each rejection of the watch, up to [`BACKOFF_MAX`].
const RETRY_DELAY: Nanos = Nanos::millis(100);
const BACKOFF_MAX: Nanos = Nanos::secs(2);

/// One watch of a stream.
struct StreamWatch {
    /// The id of the watch at the member; `None` while the watch waits to be reopened.
    tag: Option<RequestId>,
    reopen_at: Time,
    backoff: Nanos,
    /// The encoded [`Watch`] request, which is sent to the member each time the watch is opened.
    payload: Bytes,
    start_revision: Revision,
    /// Every event before this revision was sent.
    next_revision: Revision,
    /// The last revision that was reported to the client. If the client resumes the watch, the new watch starts no
    /// later than the following revision.
    reported_revision: Revision,
    /// Flow control: the bytes of events received since the gateway last granted the member credit to send more.
    consumed_bytes: u32,
    /// The events of `next_revision` received so far, if they arrive in several parts. They are held back even if the
    /// client accepts fragments, because no message of another watch may come between two fragments.
    parts: Vec<Bytes>,
    wants_progress: bool,
    wants_fragments: bool,
    /// The revision that this watch must reach before a progress request gets its response. Usually the target is the
    /// member's revision at the time of the request. `None` if no request is pending.
    progress_target: Option<Revision>,
    /// Whether to send the client a progress notification when the member reports this watch's progress.
    is_notification_due: bool,
}

struct WatchStream<'c> {
    call: &'c Call,
    watches: BTreeMap<i64, StreamWatch>,
    id_by_tag: BTreeMap<RequestId, i64>,
    /// The start revision and the id of each watch.
    start_revisions: BTreeSet<(Revision, i64)>,
    /// Watches that this member has ended. As in etcd, their clients may still cancel them, and get a response.
    ended_watches: BTreeSet<i64>,
    /// Where the search for the next automatically assigned watch id starts.
    next_auto_id: i64,
    /// The result of the last read of the current revision.
    cached_revision: Revision,
    /// Number of the client's messages that had arrived before `cached_revision` was read.
    messages_before_read: u64,
    /// Number of messages handled.
    handled_count: u64,
    /// While a client's progress request is pending: the watches whose progress is not known yet.
    pending_progress: Option<BTreeSet<i64>>,
    /// The revision of the member at the last progress request.
    requested_revision: Revision,
    /// When to send progress notifications.
    notify_at: Option<Time>,
    /// The watches without a tag, by the time at which they are reopened.
    closed_watches: BTreeSet<(Time, i64)>,
}

pub async fn watch(call: &Call) -> Result<(), Error> {
    call.wait_until_caught_up().await?;
    call.wait_for_local_state().await?;
    let mut stream = WatchStream {
        call,
        watches: BTreeMap::new(),
        id_by_tag: BTreeMap::new(),
        start_revisions: BTreeSet::new(),
        ended_watches: BTreeSet::new(),
        next_auto_id: 0,
        cached_revision: Revision(0),
        messages_before_read: 0,
        handled_count: 0,
        pending_progress: None,
        requested_revision: Revision(0),
        notify_at: None,
        closed_watches: BTreeSet::new(),
    };
    loop {
        let deadline = Time::earlier(stream.closed_watches.first().map(|(at, _)| *at), stream.notify_at);
        match call.next_event(deadline).await {
            CallEvent::Message(message) => stream.handle_request(decode(message)?).await?,
            // The watches continue after the client's last message. A client of the JSON gateway, for example, sends
            // all its requests at once.
            CallEvent::EndOfMessages => {}
            CallEvent::WatchEvents { watch, next, payload } => stream.forward_events(watch, next, &payload).await,
            CallEvent::WatchRejected { watch, rejection } => stream.handle_rejection(watch, &rejection).await,
            CallEvent::Timeout => stream.run_timers(),
        }
    }
}

impl WatchStream<'_> {
    async fn handle_request(&mut self, request: WatchRequest) -> Result<(), Error> {
        self.handled_count += 1;
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create).await?,
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => self.request_stream_progress().await,
            None => {}
        }
        Ok(())
    }

    async fn cancel(&mut self, id: i64) {
        if self.remove_watch(id) || self.ended_watches.remove(&id) {
            send_without_events(self.call, &WatchResponse { watch_id: id, canceled: true, ..self.empty_response() })
                .await;
            self.report_progress().await;
        }
    }

    fn is_id_in_use(&self, id: i64) -> bool {
        self.watches.contains_key(&id) || self.ended_watches.contains(&id)
    }

    /// Assigns the next free watch id. The search never visits an id twice, so it stays cheap even if the client has
    /// chosen many ids itself.
    fn take_auto_id(&mut self) -> i64 {
        let id = (self.next_auto_id..).find(|id| !self.is_id_in_use(*id)).expect("some id is free");
        self.next_auto_id = id + 1;
        id
    }

    /// An empty response with the revision of this member.
    fn empty_response(&self) -> WatchResponse {
        WatchResponse { header: self.call.local_header(), ..Default::default() }
    }

    async fn create(&mut self, create: WatchCreateRequest) -> Result<(), Error> {
        let key = if create.key.is_empty() { b"\0" } else { &create.key[..] };
        let keys = key_range(key, &create.range_end);
        let rejection = if create.start_revision < 0 {
            Some(error::COMPACTED.text)
        } else if let Some(denial) = self.check_permission(keys).await {
            Some(cancel_reason(&denial).into())
        } else if matches!(keys, Keys::Between(first, end) if first >= end) {
            Some("mvcc: watcher range is empty".into())
        } else {
            let is_duplicate = create.watch_id != 0 && self.is_id_in_use(create.watch_id);
            is_duplicate.then(|| "mvcc: duplicate watch ID provided on the WatchStream".into())
        };
        if let Some(reason) = rejection {
            self.reject_creation(reason.into_owned()).await;
            return Ok(());
        }
        let (start, header) = match Revision(create.start_revision.cast_unsigned()) {
            Revision(0) => match self.current_revision().await {
                Ok(current) => (current.next(), self.call.header(current)),
                Err(denial) if denial.is_denial() => {
                    self.reject_creation(cancel_reason(&denial)).await;
                    return Ok(());
                }
                Err(error) => return Err(error),
            },
            start => (start, self.empty_response().header),
        };
        let has_filter = |filter| create.filters.contains(&(filter as i32));
        let no_puts = has_filter(FilterType::Noput);
        let no_deletes = has_filter(FilterType::Nodelete);
        let watch = Watch { keys, previous: create.prev_kv, no_puts, no_deletes, stale: true };
        let id = if create.watch_id == 0 { self.take_auto_id() } else { create.watch_id };
        send_without_events(self.call, &WatchResponse { header, watch_id: id, created: true, ..Default::default() })
            .await;
        let watch = StreamWatch {
            tag: None,
            reopen_at: Time::ZERO,
            backoff: RETRY_DELAY,
            payload: watch.to_bytes(),
            start_revision: start,
            next_revision: start,
            reported_revision: Revision(start.0 - 1),
            consumed_bytes: 0,
            parts: Vec::new(),
            wants_progress: create.progress_notify,
            wants_fragments: create.fragment,
            progress_target: None,
            is_notification_due: false,
        };
        self.call.charge_memory(watch.memory());
        self.watches.insert(id, watch);
        self.start_revisions.insert((start, id));
        self.open(id);
        self.add_to_progress_request(id);
        if create.progress_notify {
            self.notify_at.get_or_insert(self.call.now() + self.call.limits().progress_interval);
        }
        Ok(())
    }

    /// Reports a watch as created and canceled at once. The stream and its other watches continue. jetcd logs in again
    /// only if it learns of an expired token in this way.
    async fn reject_creation(&self, cancel_reason: String) {
        let rejection =
            WatchResponse { watch_id: NO_WATCH, created: true, canceled: true, cancel_reason, ..self.empty_response() };
        send_without_events(self.call, &rejection).await;
    }

    /// Returns an error if the caller may not watch `keys`. The node checks the permission too, but only after the
    /// `created` response has been sent.
    async fn check_permission(&self, keys: Keys<'_>) -> Option<Error> {
        if !self.call.auth_status().is_enabled {
            return None;
        }
        if let Some(denial) = self.call.check_credentials().await.err().filter(Error::is_denial) {
            return Some(denial);
        }
        // The store authorizes both branches, so a read in the untaken branch checks access without being executed.
        let read = encode_request(Transaction::default().otherwise(Operation::count(keys)).operation());
        self.call.authorize(read).await.err().filter(Error::is_denial)
    }

    /// Returns a revision that was read after the current message arrived. Messages that arrived together share one
    /// read.
    async fn current_revision(&mut self) -> Result<Revision, Error> {
        if self.messages_before_read < self.handled_count {
            let received = self.call.received_count();
            // Any error but a denial ends all watches of the stream. So a failed read is retried, unless the caller is
            // denied, or the call is rejected before it has any watch.
            let revision = loop {
                match self.call.current_or_local_revision(ExecutionMode::Read(ReadMode::Leader)).await {
                    Ok(revision) => break revision,
                    Err(error) if error.is_denial() || error.kind == error::Kind::Rejected => return Err(error),
                    Err(_) => self.call.sleep(RETRY_DELAY).await,
                }
            };
            self.messages_before_read = received;
            self.cached_revision = revision;
        }
        Ok(self.cached_revision)
    }

    /// Opens a watch at the member, from its next revision.
    fn open(&mut self, id: i64) {
        let watch = self.watches.get_mut(&id).expect("the watch exists");
        let tag = self.call.watch(watch.payload.clone(), watch.next_revision, self.call.limits().watch_credit_bytes);
        watch.tag = Some(tag);
        watch.consumed_bytes = 0;
        self.id_by_tag.insert(tag, id);
    }

    fn remove_watch(&mut self, id: i64) -> bool {
        let Some(mut watch) = self.watches.remove(&id) else { return false };
        self.call.release_memory(watch.memory());
        self.closed_watches.remove(&(watch.reopen_at, id));
        self.start_revisions.remove(&(watch.start_revision, id));
        watch.take_parts(self.call);
        if let Some(tag) = watch.tag {
            self.id_by_tag.remove(&tag);
            self.call.unwatch(tag);
        }
        if let Some(pending_progress) = &mut self.pending_progress {
            pending_progress.remove(&id);
        }
        true
    }

    /// Sends events to the client, and a progress notification if one is due.
    async fn forward_events(&mut self, tag: RequestId, next: Revision, payload: &Bytes) {
        let Some(id) = self.id_by_tag.get(&tag).copied() else { return };
        let watch = self.watches.get_mut(&id).expect("every tag belongs to a watch");
        // Every event before `next` is in this response or in earlier ones.
        let header = self.call.header(Revision(next.0 - 1));
        let base = WatchResponse { header, watch_id: id, ..Default::default() };
        if !payload.is_empty() {
            self.call.charge_memory(payload.len());
            watch.parts.push(payload.clone());
        }
        if watch.parts.iter().map(Bytes::len).sum::<usize>() > self.call.limits().reply_bytes_max {
            self.call.record_limit_if("reply_bytes_max", true);
            let revision = watch.next_revision;
            let limit = self.call.limits().reply_bytes_max >> 20;
            let details = format!("the events of revision {revision} have more than {limit} MiB; raise `memory`");
            let cancel_reason =
                Error::limit_exceeded(Code::ResourceExhausted, Limit::ClientsMemory, details).text.into_owned();
            self.call.count_rejection(Limit::ClientsMemory);
            return self.end_watch(WatchResponse { watch_id: id, cancel_reason, ..self.empty_response() }).await;
        }
        if next > watch.next_revision && !watch.parts.is_empty() {
            watch.reported_revision = Revision(next.0 - 1);
            send_events(self.call, &base, &watch.take_parts(self.call), watch.wants_fragments).await;
        }
        watch.next_revision = next;
        watch.backoff = RETRY_DELAY;
        watch.consumed_bytes += payload.len() as u32;
        if watch.consumed_bytes >= self.call.limits().watch_credit_bytes / 2 {
            self.call.record_limit_if("watch_credit_bytes", true);
            self.call.add_credit(tag, std::mem::take(&mut watch.consumed_bytes));
        }
        let Some(progress_target) = watch.progress_target else { return };
        if next <= progress_target {
            // The member has not caught up yet. Request progress again, by adding 0 credit: without such a request, the
            // member sends something only when it has events.
            return self.call.add_credit(tag, 0);
        }
        watch.progress_target = None;
        if std::mem::take(&mut watch.is_notification_due) && payload.is_empty() {
            watch.reported_revision = Revision(next.0 - 1);
            send_without_events(self.call, &base).await;
        }
        if let Some(pending_progress) = &mut self.pending_progress {
            pending_progress.remove(&id);
            self.report_progress().await;
        }
    }

    /// Handles the end of a watch at the member. The watch is canceled if its revision is compacted, if it is denied
    /// or invalid, or if the member is overloaded or has too many watches. Otherwise it is reopened with backoff.
    async fn handle_rejection(&mut self, tag: RequestId, rejection: &Rejection) {
        let Some(id) = self.id_by_tag.remove(&tag) else { return };
        let watch = self.watches.get_mut(&id).expect("every tag belongs to a watch");
        watch.tag = None;
        watch.take_parts(self.call);
        let with_reason = |cancel_reason| WatchResponse { cancel_reason, ..Default::default() };
        let final_response = match rejection {
            // For a compacted watch, etcd reports neither a reason nor the current revision.
            Rejection::Compacted { oldest } => WatchResponse {
                header: self.call.header(Revision(0)),
                compact_revision: oldest.0.cast_signed(),
                ..Default::default()
            },
            Rejection::Overloaded { .. } => {
                self.call.count_rejection(Limit::Overload);
                with_reason(error::TOO_MANY_REQUESTS.text.into_owned())
            }
            Rejection::Denied(_) | Rejection::TooManyWatches { .. } => {
                with_reason(cancel_reason(&rejection.clone().into()))
            }
            Rejection::Invalid(_) | Rejection::TooLarge { .. } => with_reason(rejection.to_string()),
            _ => {
                watch.reopen_at = self.call.now() + watch.backoff;
                watch.backoff = Nanos((2 * watch.backoff.0).min(BACKOFF_MAX.0));
                self.closed_watches.insert((watch.reopen_at, id));
                return;
            }
        };
        self.end_watch(WatchResponse {
            watch_id: id,
            header: final_response.header.or(self.empty_response().header),
            ..final_response
        })
        .await;
    }

    /// Ends a watch that its client has not canceled.
    async fn end_watch(&mut self, final_response: WatchResponse) {
        self.remove_watch(final_response.watch_id);
        if self
            .call
            .record_limit_if("ended_watches_max", self.ended_watches.len() == self.call.limits().ended_watches_max)
        {
            self.ended_watches.pop_first();
        }
        self.ended_watches.insert(final_response.watch_id);
        send_without_events(self.call, &WatchResponse { canceled: true, ..final_response }).await;
        self.report_progress().await;
    }

    /// Reopens watches that are due, and requests the progress of the watches whose clients want notifications.
    fn run_timers(&mut self) {
        let now = self.call.now();
        let due: Vec<_> = self.closed_watches.extract_if(..=(now, i64::MAX), |_| true).collect();
        due.into_iter().for_each(|(_, id)| self.open(id));
        if self.notify_at.is_some_and(|time| time <= now) {
            let revision = self.call.with_member_status(|member| member.status.revision);
            let mut notified = self.watches.values_mut().filter(|watch| watch.wants_progress).peekable();
            self.notify_at = notified.peek().is_some().then_some(now + self.call.limits().progress_interval);
            for watch in notified.filter(|watch| !watch.starts_in_future(revision)) {
                watch.is_notification_due = true;
                watch.request_progress(self.call, revision);
            }
        }
    }

    // ---- Progress of the whole stream, on request.

    /// Handles a progress request for the whole stream. The response has the watch id -1, and is sent when the progress
    /// of every watch is known. As in etcd, there is no response while a watch waits for a revision in the future.
    async fn request_stream_progress(&mut self) {
        let revision = self.call.with_member_status(|member| member.status.revision);
        // A client may send thousands of requests at once, so a repeated request must not iterate over the watches.
        let is_repeated = self.pending_progress.is_some() && self.requested_revision == revision;
        if is_repeated || self.start_revisions.last().is_some_and(|(start, _)| *start > revision.next()) {
            return;
        }
        self.requested_revision = revision;
        self.watches.values_mut().for_each(|watch| watch.request_progress(self.call, revision));
        self.pending_progress = Some(self.watches.keys().copied().collect());
        self.report_progress().await;
    }

    /// Adds a new watch to the client's pending progress request, if there is one.
    fn add_to_progress_request(&mut self, id: i64) {
        let revision = self.call.with_member_status(|member| member.status.revision);
        let (Some(pending_progress), Some(watch)) = (&mut self.pending_progress, self.watches.get_mut(&id)) else {
            return;
        };
        if watch.starts_in_future(revision) {
            self.pending_progress = None;
        } else {
            pending_progress.insert(id);
            watch.request_progress(self.call, revision);
        }
    }

    /// Responds to the client's progress request once the progress of every watch is known.
    ///
    /// A client resumes all its watches after the revision of the response. If one watch had already passed that
    /// revision, the client would get some of its events twice. So the gateway first requests the progress again for
    /// the watches that lag behind the others.
    async fn report_progress(&mut self) {
        if self.pending_progress.take_if(|pending_progress| pending_progress.is_empty()).is_none() {
            return;
        }
        let reported = self.watches.values().map(|watch| watch.reported_revision).max().unwrap_or(Revision(0));
        for (id, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.next_revision <= reported) {
            watch.request_progress(self.call, reported);
            self.pending_progress.get_or_insert_default().insert(*id);
        }
        if self.pending_progress.is_some() {
            return;
        }
        let reached = self.watches.values().map(|watch| Revision(watch.next_revision.0 - 1)).min();
        let header = match reached {
            Some(revision) => self.call.header(revision),
            None => self.empty_response().header,
        };
        send_without_events(self.call, &WatchResponse { header, watch_id: NO_WATCH, ..Default::default() }).await;
    }
}

impl StreamWatch {
    /// The bytes that the call is charged for this watch. The member's own limit on watches is not enough, because the
    /// member does not know of a rejected watch that waits to be reopened.
    fn memory(&self) -> usize {
        size_of::<Self>() + self.payload.len()
    }

    fn starts_in_future(&self, revision: Revision) -> bool {
        self.start_revision > revision.next()
    }

    fn take_parts(&mut self, call: &Call) -> Vec<Bytes> {
        call.release_memory(self.parts.iter().map(Bytes::len).sum());
        std::mem::take(&mut self.parts)
    }

    /// Requests the progress of this watch from the member. If the watch waits to be reopened, the first response after
    /// reopening reports the progress.
    fn request_progress(&mut self, call: &Call, revision: Revision) {
        // If a target was already set, the member's response is still pending. `forward_events` repeats the request if
        // that response does not reach the new target.
        if self.progress_target.replace(revision).is_none() {
            self.tag.into_iter().for_each(|tag| call.add_credit(tag, 0));
        }
    }
}

/// Formats a denial as the `cancel_reason` that etcd's Go client expects.
fn cancel_reason(denial: &Error) -> String {
    format!("rpc error: code = {:?} desc = {}", denial.code, denial.text)
}

/// Sends a response that creates or cancels a watch, or reports progress.
async fn send_without_events(call: &Call, response: &WatchResponse) {
    let started_at = call.now();
    call.send(response).await;
    let duration = call.now().since(started_at);
    if response.created || response.canceled {
        call.count(|counts| counts.control_sends.record(duration));
    } else {
        call.count(|counts| counts.progress_sends.record(duration));
    }
}

/// Sends the events in `payloads` as one response, or in fragments. Sends nothing if there are no events.
async fn send_events(call: &Call, base: &WatchResponse, payloads: &[Bytes], wants_fragments: bool) {
    let mut events = Vec::new();
    let mut size = 0;
    let mut event_count = 0;
    let started_at = call.now();
    let held_bytes = payloads.iter().map(Bytes::len).sum();
    call.charge_memory(held_bytes);
    for payload in payloads {
        // The work for a single payload was already charged when it arrived.
        if payloads.len() > 1 {
            call.charge_work(translation_work(payload.len())).await;
        }
        let mut encoded = call.encoded_events(payload, encode_events);
        let mut end = 0;
        while end < encoded.len() {
            event_count += 1;
            if wants_fragments && size >= call.limits().fragment_bytes {
                call.record_limit_if("fragment_bytes", true);
                events.extend((end > 0).then(|| encoded.split_to(end)));
                call.send_with_encoded_fields(
                    &WatchResponse { fragment: true, ..base.clone() },
                    std::mem::take(&mut events),
                )
                .await;
                size = 0;
                end = 0;
            }
            // Skip the one-byte field tag.
            let length = prost::decode_length_delimiter(&encoded[end + 1..]).expect("the gateway encoded the event");
            size += length;
            end = end + 1 + prost::length_delimiter_len(length) + length;
        }
        events.push(encoded);
    }
    if !events.is_empty() {
        call.send_with_encoded_fields(base, events).await;
    }
    call.release_memory(held_bytes);
    let duration = call.now().since(started_at);
    if let Some(per_event) = duration.0.checked_div(event_count) {
        call.count(|counts| {
            counts.sent_events += event_count;
            counts.event_sends.record(duration);
            counts.sends_per_event.record(Nanos(per_event));
        });
    }
}

/// Converts the store's events in `payload` to an encoded `WatchResponse` in which only the field `events` is set.
fn encode_events(payload: &Bytes) -> Bytes {
    let events = List::<Event<'_>>::new(payload).items().map(|event| to_etcd_event(payload, &event)).collect();
    WatchResponse { events, ..Default::default() }.encode_to_vec().into()
}

/// An event in etcd's form. A deletion has only the key and its revision.
fn to_etcd_event(payload: &Bytes, event: &Event<'_>) -> mvccpb::Event {
    let r#type = if event.deleted { EventType::Delete } else { EventType::Put };
    mvccpb::Event {
        r#type: r#type as i32,
        kv: Some(to_key_value(payload, event.pair)),
        prev_kv: event.previous.map(|pair| to_key_value(payload, pair)),
    }
}
