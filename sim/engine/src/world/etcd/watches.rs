//! The watch stream of an etcd client, and the check of every response on it.
//!
//! The client behaves like etcd's Go client. It remembers for each watch the revision after the last event or progress
//! notification, and resumes there on a new stream. The simulator records all events of the store. A response must hold
//! exactly those recorded events that match the watch, from the remembered revision up to the revision of the
//! response's last event. This check detects reordered, repeated and missing events, and revisions that are split
//! between responses. A progress notification must not skip an undelivered event. The revision of a notification must
//! not move the watch backwards either, because the client would then get events twice after resuming.

use super::{
    calls::{Context, Failure, Method, Timeout, Verdict, brief},
    ensure,
    kv::revision_of,
    model::{Revisions, contains, entry_of},
    reason::Reason,
};
use crate::{
    coverage::{Mark, sometimes},
    oracle::Oracle,
    outcome::Counter,
    subject::Random,
    world::World,
};
use iosdb_core::{Span, Time};
use iosdb_gateway::messages::{
    etcdserverpb::{
        WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
        watch_request::RequestUnion,
    },
    mvccpb::Event,
};
use std::mem;

pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
const WATCHES_MAX: usize = 4;
/// The pause before a client opens its stream again.
const RESUME_DELAY: Span = Span::millis(50);
/// The watch id of a progress notification for the whole stream.
const ALL_WATCHES: i64 = -1;

#[derive(Default)]
pub(super) struct Watches {
    /// The watches, in the order in which they were requested on the current stream.
    watches: Vec<Watch>,
    /// The fragments of an incomplete response, with the id of their watch.
    fragments: Option<(i64, Vec<Event>)>,
    /// When the client opens a new stream.
    pub resume_at: Option<Time>,
}

struct Watch {
    /// The request that creates or resumes the watch. Every event before its start revision has arrived.
    request: WatchCreateRequest,
    /// `None` until the current stream has confirmed the watch.
    id: Option<i64>,
    /// When the watch was requested, and the highest executed revision at that time.
    requested: (Time, i64),
    /// Whether the client has asked to cancel the watch.
    is_canceled: bool,
}

impl Watch {
    /// The events that the watch has not yet received, up to the revision `last`.
    fn missing_events(&self, revisions: &Revisions, last: i64) -> impl Iterator<Item = Event> {
        let WatchCreateRequest { key, range_end, filters, prev_kv, start_revision, .. } = &self.request;
        // In etcd's protocol, a filter has the same numeric value as the event type that it filters out.
        let matches =
            |event: &&Event| contains(key, range_end, &entry_of(event).key) && !filters.contains(&event.r#type);
        let convert = |event: &Event| Event { prev_kv: event.prev_kv.clone().filter(|_| *prev_kv), ..event.clone() };
        revisions.events(*start_revision, last).iter().filter(matches).map(convert)
    }

    /// Checks that `events` are exactly the missing events up to the revision `last`, and moves the watch past that
    /// revision.
    fn advance(&mut self, revisions: &Revisions, events: &[Event], last: i64) -> Verdict {
        let next = self.request.start_revision;
        ensure!(
            last + i64::from(events.is_empty()) >= next,
            "a watch that expects revision {next} goes back to {last}"
        );
        let expected: Vec<Event> = self.missing_events(revisions, last).collect();
        ensure!(
            events == expected,
            "revisions {next} to {last} have the events {}, not {}",
            brief(&expected),
            brief(&events)
        );
        self.request.start_revision = last + 1;
        Ok(())
    }
}

impl Watches {
    /// Whether any watch still waits for one of these responses:
    /// - the confirmation that the watch was created or canceled,
    /// - an event up to the revision `last`,
    /// - a progress notification that reaches the revision `last`.
    pub fn is_lagging(&self, revisions: &Revisions, last: i64) -> bool {
        let awaits_progress = |watch: &Watch| watch.request.progress_notify && watch.request.start_revision <= last;
        let awaits_id_or_event =
            |watch: &Watch| watch.id.is_none() || watch.missing_events(revisions, last).next().is_some();
        self.watches.iter().any(|watch| watch.is_canceled || awaits_progress(watch) || awaits_id_or_event(watch))
    }
}

impl World {
    /// Creates or cancels a watch, requests a progress notification, or closes the connection.
    pub(super) fn use_watch_stream(&mut self, client: u8, random: &mut Random) {
        let watches = &mut self.etcd_client(client).watches.watches;
        let count = watches.len();
        match random.below(8) {
            roll if count == 0 || roll < 3 && count < WATCHES_MAX => {
                let request = self.random_watch(client, random);
                self.create_watch(client, request);
            }
            0..4 => {
                let watch = &mut watches[random.below(count as u64) as usize];
                if let Some(watch_id) = watch.id.filter(|_| !watch.is_canceled) {
                    watch.is_canceled = true;
                    self.send_watch_request(client, RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
                }
            }
            4 => self.disconnect_etcd_client(client),
            _ => self.send_watch_request(client, RequestUnion::ProgressRequest(WatchProgressRequest {})),
        }
    }

    fn random_watch(&mut self, client: u8, random: &mut Random) -> WatchCreateRequest {
        let mut generator = self.request_generator(client, random);
        let (key, range_end) = generator.keys();
        let start_revision = match generator.random.below(8) {
            0..3 => 0,
            3 => 1,
            4 => generator.executed + 1 + generator.random.below(6) as i64,
            _ => generator.revision(),
        };
        WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: random.one_in(2),
            filters: (0..2).filter(|_| random.one_in(8)).collect(),
            prev_kv: random.one_in(2),
            // An explicit id is far above the automatic ones.
            watch_id: if random.one_in(4) { (1 << 20) + random.below(1 << 60) as i64 } else { 0 },
            fragment: random.one_in(2),
        }
    }

    fn create_watch(&mut self, client: u8, request: WatchCreateRequest) {
        let (now, executed) = (self.now(), self.executed_revision());
        let state = self.etcd_client(client);
        let watch = Watch { request: request.clone(), id: None, requested: (now, executed), is_canceled: false };
        state.watches.watches.push(watch);
        if state.stream(WATCH).is_some() {
            self.send_watch_request(client, RequestUnion::CreateRequest(request));
        } else {
            state.watches.resume_at.get_or_insert(now);
            self.wake_etcd_client(client);
        }
    }

    /// Does nothing while the client has no stream.
    fn send_watch_request(&mut self, client: u8, request: RequestUnion) {
        if let Some(stream) = self.etcd_client(client).stream(WATCH) {
            stream.send(&WatchRequest { request_union: Some(request.clone()) });
            self.trace_claim(client, "etcd", || format!("sends {} on its watch stream", brief(&request)));
            self.wake_etcd_client(client);
        }
    }

    /// Opens a new stream for all watches of the client, once `resume_at` is reached.
    pub(super) fn resume_watches(&mut self, client: u8) {
        let now = self.now();
        let state = &mut self.etcd_client(client).watches;
        if state.resume_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let create =
            |watch: &Watch| WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch.request.clone())) };
        let requests: Vec<WatchRequest> = state.watches.iter().map(create).collect();
        let method = Method { oracle: Oracle::Watch, timeout: Timeout::Never, ..Method::stream(WATCH) };
        self.call(client, method, &requests, |world, context, reply| match reply {
            Ok(response) => world.check_watch_response(context, response),
            Err(failure) => world.end_watch_stream(context.client, &failure),
        });
    }

    fn end_watch_stream(&mut self, client: u8, failure: &Failure) -> Verdict {
        let resume_at = self.now() + RESUME_DELAY;
        let state = &mut self.etcd_client(client).watches;
        let is_denied = failure.is_denial();
        state.watches.retain(|watch| !watch.is_canceled && !is_denied);
        let was_confirmed = state.watches.iter().any(|watch| watch.id.is_some());
        state.watches.iter_mut().for_each(|watch| watch.id = None);
        (state.fragments, state.resume_at) = (None, (!state.watches.is_empty()).then_some(resume_at));
        sometimes!(self.outcome, EtcdWatchResumed, was_confirmed);
        failure.check()
    }

    fn check_watch_response(&mut self, context: &Context, mut response: WatchResponse) -> Verdict {
        let (revision, id) = (revision_of(response.header)?, response.watch_id);
        if let Some((fragments_id, events)) = self.etcd_client(context.client).watches.fragments.take() {
            ensure!(
                id == fragments_id && !response.events.is_empty(),
                "another response interrupts the fragments of a watch"
            );
            response.events.splice(..0, events);
        }
        if response.created {
            return self.check_watch_created(context, &response, revision);
        }
        let revisions = &self.etcd.revisions;
        let state = &mut self.etcd.clients[usize::from(context.client)].watches;
        if id == ALL_WATCHES {
            self.outcome.marks.insert(Mark::EtcdStreamProgress);
            let mut confirmed = state.watches.iter_mut().filter(|watch| watch.id.is_some());
            return confirmed.try_for_each(|watch| watch.advance(revisions, &[], revision));
        }
        let Some(position) = state.watches.iter().position(|watch| watch.id == Some(id)) else {
            // An unknown watch may get only one kind of response: the confirmation of a cancellation. That happens if
            // the client cancels a watch that a compaction has just ended.
            ensure!(response.canceled && response.compact_revision == 0, "the unknown watch {id} gets a response");
            return Ok(());
        };
        let watch = &mut state.watches[position];
        if response.canceled {
            let watch = state.watches.remove(position);
            return self.check_watch_ended(context.client, watch, &response);
        }
        if response.fragment {
            ensure!(watch.request.fragment, "a watch gets a fragment that it has not asked for");
            self.outcome.marks.insert(Mark::EtcdWatchFragment);
            state.fragments = Some((id, response.events));
            return Ok(());
        }
        let Some(last_event) = response.events.last() else {
            ensure!(watch.request.progress_notify, "a watch gets a notification that it has not asked for");
            self.outcome.marks.insert(Mark::EtcdWatchProgress);
            return watch.advance(revisions, &[], revision);
        };
        let last = entry_of(last_event).mod_revision;
        ensure!(last <= revision, "a response of revision {revision} has an event of revision {last}");
        self.outcome.counters.add(Counter::EtcdEvents, response.events.len() as u64);
        watch.advance(revisions, &response.events, last)
    }

    /// Checks the confirmation of a watch. A watch without a start revision must not see a write that was complete
    /// before the watch was requested.
    fn check_watch_created(&mut self, context: &Context, response: &WatchResponse, revision: i64) -> Verdict {
        let is_denied = self.is_tenant(context.client) && Reason::of(&response.cancel_reason).is_denial();
        ensure!(!response.canceled || is_denied, "a valid watch is refused: {}", response.cancel_reason);
        let (id, watches) = (response.watch_id, &mut self.etcd_client(context.client).watches.watches);
        if is_denied {
            watches.remove(watches.iter().position(|watch| watch.id.is_none()).ok_or("no watch was requested")?);
            return Ok(());
        }
        ensure!(watches.iter().all(|watch| watch.id != Some(id)), "two watches get the id {id}");
        let watch =
            watches.iter_mut().find(|watch| watch.id.is_none()).ok_or("a watch is created without a request")?;
        ensure!([0, id].contains(&watch.request.watch_id), "a watch gets the id {id}, but requested another id");
        watch.id = Some(id);
        if watch.request.start_revision > 0 {
            return Ok(());
        }
        watch.request.start_revision = revision + 1;
        let context = Context { began_at: watch.requested.0, executed: watch.requested.1, ..*context };
        if self.had_leader(&context) { context.check_fresh(revision) } else { Ok(()) }
    }

    /// Checks that the watch has ended for a valid reason: its client canceled it, its events were compacted, its user
    /// lacks permission, or a reply exceeded the length limit.
    ///
    /// After a compaction, the client watches again from the oldest remaining revision.
    fn check_watch_ended(&mut self, client: u8, mut watch: Watch, response: &WatchResponse) -> Verdict {
        if response.compact_revision == 0 {
            let is_too_long =
                self.limits_etcd_replies() && Reason::of(&response.cancel_reason) == Reason::EventsTooLong;
            let is_denied = self.is_tenant(client) && Reason::of(&response.cancel_reason).is_denial();
            ensure!(
                watch.is_canceled || is_too_long || is_denied,
                "a watch ends without a cause: {:?}",
                response.cancel_reason
            );
            self.outcome.marks.insert(Mark::EtcdWatchCanceled);
            return Ok(());
        }
        let (oldest, next) =
            (response.compact_revision, mem::replace(&mut watch.request.start_revision, response.compact_revision));
        ensure!(
            next < oldest && oldest <= self.etcd.compacted,
            "a watch from {next} is reported as compacted up to {oldest}"
        );
        self.outcome.marks.insert(Mark::EtcdWatchCompacted);
        if !watch.is_canceled {
            // The new watch gets an automatic id, because the old id stays in use until the client cancels it.
            self.create_watch(client, WatchCreateRequest { watch_id: 0, ..watch.request });
        }
        Ok(())
    }
}
