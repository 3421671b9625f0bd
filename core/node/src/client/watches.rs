//! The client's watches: each is one unbroken stream of events, whatever happens to connections and members.
//!
//! A watch is opened at the endpoint that the client currently uses, and stays there until that connection or member
//! fails. The client then opens the watch again at its new endpoint, starting at the first revision that the
//! application has not received. The application gets whole revisions, so no event is missing and none comes twice.
//! Every member serves watches from its own state, so a watch does not move when the leader changes.
//!
//! Flow control uses *credit*: the number of bytes of events that the member may still send. The client returns credit
//! as the application consumes the events.
//!
//! A dead connection that carries only watches would go unnoticed. So the client regularly asks each member for the
//! progress of one watch. The interval between these *pings* is [`PING_INTERVAL_FACTOR`] times the client option
//! `try_timeout`.

use super::{
    Client, ClientOutput, CloseStage, EndpointId, IgnoredResponse, StepContext, WatchEnd, WatchId, operations::Tag,
    responses::ResponseSource,
};
use crate::{
    ids::Revision,
    message::{Body, ClientRequest, Rejection},
    time::Time,
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use bytes::Bytes;
use core::ops::Bound;

/// The interval between pings, as a multiple of `try_timeout`.
pub(super) const PING_INTERVAL_FACTOR: u64 = 2;
/// The maximum total size in bytes of one revision's events. A larger revision ends the watch.
const REVISION_BYTES_MAX: usize = 1 << 30;

#[derive(Clone, Debug)]
struct Watch {
    payload: Bytes,
    /// The application has every event before this revision.
    next: Revision,
    phase: WatchPhase,
    /// Number of rejections since the last `Events` response.
    rejections: u32,
    /// Bytes of events that the application has not consumed yet.
    unconsumed_bytes: usize,
    /// Bytes consumed by the application and not yet reported to the member.
    credit_to_return: usize,
    /// The events of revision `next` received so far, if the revision arrives in fragments.
    partial_revision: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WatchPhase {
    /// The watch will be opened as soon as the current endpoint is connected.
    Ready,
    /// The watch was rejected. It will be opened again, but not before this time.
    Waiting(Time),
    /// The watch was sent to a member, in a request with this tag.
    Open(Tag),
}

/// A watch that is open at a member.
#[derive(Clone, Copy, Debug)]
struct OpenWatch {
    endpoint: EndpointId,
    /// Identifies the connection.
    connection: Tag,
    /// `None` once the client has sent `Unwatch` to the member.
    watch: Option<WatchId>,
}

/// All watches of a client.
///
/// - `ready` and `waiting` contain exactly the watches in the phases `Ready` and `Waiting`.
/// - `opened` contains every watch that is in the phase `Open`. A cancelled watch stays there until its member confirms
///   the `Unwatch`.
#[derive(Clone, Debug, Default)]
pub(super) struct Watches {
    watches: BTreeMap<WatchId, Watch>,
    ready: BTreeSet<WatchId>,
    waiting: BTreeSet<(Time, WatchId)>,
    opened: BTreeMap<Tag, OpenWatch>,
    /// When the next round of pings is due.
    ping_at: Time,
    /// The watch that the last round of pings began with. The next round begins after it.
    last_pinged: Tag,
}

impl Watches {
    /// Whether a watch has to be opened, so that a connection is needed.
    pub fn needs_connection(&self) -> bool {
        !self.ready.is_empty()
    }

    pub fn uses_link(&self, endpoint: EndpointId) -> bool {
        self.opened.values().any(|opened| opened.endpoint == endpoint)
    }

    pub fn deadline(&self) -> Option<Time> {
        let ping = (!self.opened.is_empty()).then_some(self.ping_at);
        Time::earlier(ping, self.waiting.first().map(|(time, _)| *time))
    }

    /// Marks watches as ready once their backoff is over.
    pub fn end_elapsed_backoffs(&mut self, now: Time) {
        while let Some((time, id)) = self.waiting.first().copied()
            && time <= now
        {
            self.set_phase(id, WatchPhase::Ready);
        }
    }

    fn set_phase(&mut self, id: WatchId, phase: WatchPhase) {
        let watch = self.watches.get_mut(&id).expect("only a watch has a phase");
        let old_phase = core::mem::replace(&mut watch.phase, phase);
        // Discard a partial revision; the next member sends it again from the beginning.
        watch.partial_revision = Vec::new();
        self.remove_from_lists(id, old_phase);
        match phase {
            WatchPhase::Ready => _ = self.ready.insert(id),
            WatchPhase::Waiting(time) => _ = self.waiting.insert((time, id)),
            WatchPhase::Open(_) => {}
        }
    }

    fn remove_from_lists(&mut self, id: WatchId, phase: WatchPhase) {
        match phase {
            WatchPhase::Ready => _ = self.ready.remove(&id),
            WatchPhase::Waiting(time) => _ = self.waiting.remove(&(time, id)),
            WatchPhase::Open(_) => {}
        }
    }

    fn remove(&mut self, id: WatchId) -> Option<Watch> {
        let watch = self.watches.remove(&id)?;
        self.remove_from_lists(id, watch.phase);
        Some(watch)
    }

    /// Handles a lost connection: its watches are opened again elsewhere.
    pub fn handle_lost_connection(&mut self, endpoint: EndpointId) {
        let lost_tags: Vec<Tag> =
            self.opened.iter().filter(|(_, opened)| opened.endpoint == endpoint).map(|(tag, _)| *tag).collect();
        for tag in lost_tags {
            if let Some(id) = self.opened.remove(&tag).and_then(|opened| opened.watch) {
                self.set_phase(id, WatchPhase::Ready);
            }
        }
    }
}

impl Client {
    pub(super) fn watch(&mut self, context: &mut StepContext, id: WatchId, payload: Bytes, from: Revision) {
        if self.close_stage != CloseStage::Open {
            context.out.push(ClientOutput::WatchEnded { watch: id, reason: WatchEnd::Closed });
            return;
        }
        let watch = Watch {
            payload,
            next: from,
            phase: WatchPhase::Ready,
            rejections: 0,
            unconsumed_bytes: 0,
            credit_to_return: 0,
            partial_revision: Vec::new(),
        };
        let replaced = self.watches.watches.insert(id, watch);
        assert!(replaced.is_none(), "each watch has an id of its own");
        self.watches.ready.insert(id);
    }

    pub(super) fn unwatch(&mut self, context: &mut StepContext, id: WatchId) {
        let Some(watch) = self.watches.remove(id) else { return };
        if let WatchPhase::Open(tag) = watch.phase {
            self.send_unwatch(context, tag);
        }
    }

    /// Records that the application has consumed events. Returns their credit to the member once it adds up to half of
    /// `watch_credit`.
    pub(super) fn record_consumed(&mut self, context: &mut StepContext, id: WatchId, bytes: usize) {
        let Some(watch) = self.watches.watches.get_mut(&id) else { return };
        let bytes = bytes.min(watch.unconsumed_bytes);
        watch.unconsumed_bytes -= bytes;
        watch.credit_to_return += bytes;
        if let WatchPhase::Open(tag) = watch.phase
            && 2 * watch.credit_to_return >= self.options.watch_credit as usize
        {
            let credit = core::mem::take(&mut watch.credit_to_return) as u32;
            let endpoint = self.watches.opened[&tag].endpoint;
            context.out.push(ClientOutput::Send {
                endpoint,
                request: ClientRequest::new(tag.0, Body::WatchCredit { credit }),
            });
            self.links.record_request(endpoint, context.now);
        }
    }

    /// Opens the ready watches at the current endpoint, and sends the pings if they are due.
    pub(super) fn update_watches(&mut self, context: &mut StepContext) {
        if let Some(connection) = self.links.current_connection() {
            let endpoint = self.links.current();
            while let Some(id) = self.watches.ready.first().copied() {
                let tag = self.next_tag();
                if self.watches.opened.is_empty() {
                    self.watches.ping_at = context.now + self.options.try_timeout.times(PING_INTERVAL_FACTOR);
                }
                self.watches.set_phase(id, WatchPhase::Open(tag));
                self.watches.opened.insert(tag, OpenWatch { endpoint, connection, watch: Some(id) });
                let watch = self.watches.watches.get_mut(&id).expect("a ready watch has an entry");
                watch.credit_to_return = 0;
                let credit = (self.options.watch_credit as usize).saturating_sub(watch.unconsumed_bytes) as u32;
                let request =
                    ClientRequest::new(tag.0, Body::Watch { from: watch.next, credit, payload: watch.payload.clone() });
                context.out.push(ClientOutput::Send { endpoint, request });
                self.links.record_request(endpoint, context.now);
            }
        }
        if context.now >= self.watches.ping_at && !self.watches.opened.is_empty() {
            self.watches.ping_at = context.now + self.options.try_timeout.times(PING_INTERVAL_FACTOR);
            self.ping_watch_servers(context);
        }
    }

    /// Asks each member that serves watches for the progress of one of them. The watches take turns.
    fn ping_watch_servers(&mut self, context: &mut StepContext) {
        let last_pinged = self.watches.last_pinged;
        let later_watches = self.watches.opened.range((Bound::Excluded(last_pinged), Bound::Unbounded));
        let mut targets = BTreeMap::new();
        for (tag, opened) in later_watches.chain(self.watches.opened.range(..=last_pinged)) {
            if opened.watch.is_some() && !targets.contains_key(&opened.endpoint) {
                targets.insert(opened.endpoint, *tag);
                if targets.len() == 1 {
                    self.watches.last_pinged = *tag;
                }
            }
        }
        for (endpoint, tag) in targets {
            let request = ClientRequest::new(tag.0, Body::WatchCredit { credit: 0 });
            context.out.push(ClientOutput::Send { endpoint, request });
            self.links.record_request(endpoint, context.now);
        }
    }

    /// Handles an `Events` response, which covers the revisions `from..next`.
    pub(super) fn handle_watch_events(
        &mut self,
        context: &mut StepContext,
        source: ResponseSource,
        tag: Tag,
        (from, next): (Revision, Revision),
        mut payload: Bytes,
    ) {
        let opened = self.watches.opened.get(&tag).filter(|opened| (opened.endpoint, opened.connection) == source);
        let Some(opened) = opened else { return context.ignore(IgnoredResponse::Unsolicited) };
        // Discard events that were in transit when the application cancelled the watch.
        let Some(id) = opened.watch else { return };
        let watch = self.watches.watches.get_mut(&id).expect("an open watch has an entry");
        if from < watch.next || next < from {
            return context.ignore(IgnoredResponse::Unsolicited);
        }
        if from > watch.next {
            // A response is missing, so open the watch again. A connection never loses a response, but a faulty driver
            // or member might.
            self.send_unwatch(context, tag);
            return self.watches.set_phase(id, WatchPhase::Ready);
        }
        watch.next = next;
        watch.rejections = 0;
        if from == next && !payload.is_empty() {
            return self.buffer_fragment(context, id, tag, &payload);
        }
        watch.unconsumed_bytes += payload.len();
        if from < next && !watch.partial_revision.is_empty() {
            watch.partial_revision.extend_from_slice(&payload);
            payload = core::mem::take(&mut watch.partial_revision).into();
        }
        context.out.push(ClientOutput::Events { watch: id, next, payload });
    }

    /// Buffers a fragment of a large revision. The application cannot consume the fragment yet, so the client returns
    /// the fragment's credit to the member at once.
    fn buffer_fragment(&mut self, context: &mut StepContext, id: WatchId, tag: Tag, fragment: &[u8]) {
        let watch = self.watches.watches.get_mut(&id).expect("an open watch has an entry");
        let length = watch.partial_revision.len() + fragment.len();
        if length > REVISION_BYTES_MAX {
            self.unwatch(context, id);
            let reason =
                WatchEnd::Rejected(Rejection::TooLarge { limit: REVISION_BYTES_MAX as u64, actual: length as u64 });
            return context.out.push(ClientOutput::WatchEnded { watch: id, reason });
        }
        watch.partial_revision.extend_from_slice(fragment);
        let endpoint = self.watches.opened[&tag].endpoint;
        let credit = fragment.len() as u32;
        context
            .out
            .push(ClientOutput::Send { endpoint, request: ClientRequest::new(tag.0, Body::WatchCredit { credit }) });
        self.links.record_request(endpoint, context.now);
    }

    /// Asks a member to cancel a watch. Further events for the watch are ignored.
    fn send_unwatch(&mut self, context: &mut StepContext, tag: Tag) {
        let opened = self.watches.opened.get_mut(&tag).expect("the watch is open");
        opened.watch = None;
        let endpoint = opened.endpoint;
        context.out.push(ClientOutput::Send { endpoint, request: ClientRequest::new(tag.0, Body::Unwatch) });
        self.links.record_request(endpoint, context.now);
    }

    /// Returns whether a `Done` response with this tag confirms an `Unwatch`. If so, forgets the open watch.
    pub(super) fn confirm_unwatch(&mut self, source: ResponseSource, tag: Tag) -> bool {
        let opened = self.watches.opened.get(&tag);
        let is_confirmed =
            opened.is_some_and(|opened| (opened.endpoint, opened.connection) == source && opened.watch.is_none());
        if is_confirmed {
            self.watches.opened.remove(&tag);
        }
        is_confirmed
    }

    /// Handles the rejection of a watch. Returns false if the tag belongs to no watch.
    pub(super) fn handle_watch_rejection(
        &mut self,
        context: &mut StepContext,
        source: ResponseSource,
        tag: Tag,
        rejection: &Rejection,
    ) -> bool {
        let opened = self.watches.opened.get(&tag).filter(|opened| (opened.endpoint, opened.connection) == source);
        let Some(&OpenWatch { endpoint, watch, .. }) = opened else { return false };
        // The member rejected the watch while the application was cancelling it. The response to `Unwatch` is still to
        // come.
        let Some(id) = watch else { return true };
        self.watches.opened.remove(&tag);
        match rejection {
            Rejection::Invalid(_)
            | Rejection::TooLarge { .. }
            | Rejection::Compacted { .. }
            | Rejection::Denied(_)
            | Rejection::TooManyWatches { .. } => {
                self.watches.remove(id);
                let reason = WatchEnd::Rejected(rejection.clone());
                context.out.push(ClientOutput::WatchEnded { watch: id, reason });
            }
            _ => {
                let watch = self.watches.watches.get_mut(&id).expect("an open watch has an entry");
                watch.rejections = watch.rejections.saturating_add(1);
                let rejections = watch.rejections;
                let wait = self.backoff(rejections);
                self.watches.set_phase(id, WatchPhase::Waiting(context.now + wait));
                let leader = if let Rejection::NotLeader { leader } = rejection { *leader } else { None };
                self.switch_endpoint(context, endpoint, leader);
            }
        }
        true
    }

    /// Ends all watches of a closing client.
    pub(super) fn end_watches(&mut self, context: &mut StepContext) {
        let ids: Vec<WatchId> = self.watches.watches.keys().copied().collect();
        for watch in ids {
            self.unwatch(context, watch);
            context.out.push(ClientOutput::WatchEnded { watch, reason: WatchEnd::Closed });
        }
    }
}
