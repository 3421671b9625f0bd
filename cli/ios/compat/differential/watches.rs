//! Compares the watches of Ios and etcd, with one watch stream to each server. Events arrive asynchronously, so they
//! are collected, and then compared at a *barrier*: a point at which the test waits until every watch has caught up.

use super::{Comparison, normalize_identity, server::Server};
use crate::fixture::TIMEOUT;
use iosdb_gateway::{
    client::ClientCall,
    messages::{
        etcdserverpb::{
            WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
            watch_request::RequestUnion,
        },
        mvccpb::Event,
    },
};
use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    task::Poll,
    time::{Duration, Instant},
};

pub const PROGRESS_REQUEST: RequestUnion = RequestUnion::ProgressRequest(WatchProgressRequest {});

pub struct Stream {
    call: ClientCall,
    /// Responses that report that a watch was created or canceled.
    control_responses: VecDeque<WatchResponse>,
    /// The events of each watch since the last barrier, and the number of responses that carried them.
    events: BTreeMap<i64, (Vec<Event>, usize)>,
    /// The revision that each open watch has reported as its progress.
    watch_revisions: BTreeMap<i64, i64>,
    /// The revision in the last response to a progress request.
    pub progress_revision: i64,
    /// The number of progress notifications that were addressed to one watch, rather than to the whole stream.
    pub progress_notifications: usize,
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

impl Stream {
    pub fn open(server: &mut Server) -> Self {
        let call = server.open("Watch/Watch");
        let control_responses = VecDeque::new();
        Self {
            call,
            control_responses,
            events: BTreeMap::new(),
            watch_revisions: BTreeMap::new(),
            progress_revision: 0,
            progress_notifications: 0,
        }
    }

    pub fn send(&mut self, request: &RequestUnion) {
        self.call.send(&WatchRequest { request_union: Some(request.clone()) });
    }

    /// Processes responses until `is_done` returns true.
    pub fn wait(&mut self, server: &mut Server, description: &str, mut is_done: impl FnMut(&mut Self) -> bool) {
        let started_at = Instant::now();
        loop {
            while let Poll::Ready(response) = self.call.poll_next() {
                self.on_response(response.unwrap().expect("the stream stays open"));
            }
            if is_done(self) {
                return;
            }
            assert!(started_at.elapsed() < 3 * TIMEOUT, "waiting for {description}");
            server.flush_and_read();
        }
    }

    fn on_response(&mut self, mut response: WatchResponse) {
        let id = response.watch_id;
        let revision = response.header.unwrap().revision;
        if response.created || response.canceled {
            self.watch_revisions.remove(&id);
            normalize_identity(&mut response.header);
            return self.control_responses.push_back(response);
        }
        if id == -1 {
            self.progress_revision = revision;
            return self
                .watch_revisions
                .values_mut()
                .for_each(|watch_revision| *watch_revision = revision.max(*watch_revision));
        }
        let watch_revision = self.watch_revisions.entry(id).or_default();
        let is_new = |event: &Event| *watch_revision < revision_of(event) && revision_of(event) <= revision;
        assert!(response.events.iter().all(is_new), "watch {id} was at {watch_revision}, but got {response:?}");
        let Some(last) = response.events.last() else {
            self.progress_notifications += 1;
            return *watch_revision = revision;
        };
        if !response.fragment {
            *watch_revision = revision_of(last);
        }
        let (events, responses) = self.events.entry(id).or_default();
        events.extend(response.events);
        *responses += 1;
    }

    pub fn has_events_for(&self, watch_count: usize) -> bool {
        self.events.len() == watch_count
    }
}

impl Comparison {
    /// Waits for one server's next control response, which reports that a watch was created or canceled. `server_index`
    /// is 0 for Ios and 1 for etcd.
    pub fn next_control_response(&mut self, server_index: usize, request: &RequestUnion) -> WatchResponse {
        let description = format!("the answer of server {server_index} to {request:?}");
        self.streams[server_index]
            .wait(&mut self.servers[server_index], &description, |stream| !stream.control_responses.is_empty());
        self.streams[server_index].control_responses.pop_front().unwrap()
    }

    fn compare_control_responses(&mut self, request: &RequestUnion) -> WatchResponse {
        let [ios, etcd] = [0, 1].map(|server_index| self.next_control_response(server_index, request));
        self.assert_same(request, &ios, &etcd);
        etcd
    }

    pub fn create_watch(&mut self, create: &WatchCreateRequest) {
        let request = RequestUnion::CreateRequest(create.clone());
        let start = create.start_revision;
        self.streams.iter_mut().for_each(|stream| stream.send(&request));
        let created = self.compare_control_responses(&request);
        if created.canceled {
            return;
        }
        self.watches.insert(created.watch_id);
        // The test cancels a watch at once if its start revision is compacted or far in the future, because etcd
        // reports no progress on a stream while such a watch is open.
        let is_compacted = (1..self.generator.compacted_revision).contains(&start);
        if is_compacted {
            assert_eq!(self.compare_control_responses(&request).compact_revision, self.generator.compacted_revision);
        }
        if is_compacted || start > self.generator.revision + 10 {
            return self.cancel_watch(created.watch_id);
        }
        self.start_revision_max = self.start_revision_max.max(start);
    }

    /// Cancels a watch, which must have no events in flight. If the id is unknown, the servers must not respond. The
    /// next barrier checks that no response has arrived.
    pub fn cancel_watch(&mut self, watch_id: i64) {
        let request = RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
        self.streams.iter_mut().for_each(|stream| stream.send(&request));
        if self.watches.remove(&watch_id) {
            self.compare_control_responses(&request);
        }
    }

    /// Waits until every watch has received all its events, and compares the events of both servers.
    pub fn await_and_compare_events(&mut self) {
        // Create a new revision, so that the next progress response can be told apart from older ones.
        self.put_plain("barrier", "", 0);
        while self.generator.revision < self.start_revision_max {
            self.put_plain("barrier", "", 0);
        }
        let revision = self.generator.revision;
        for (stream, server) in self.streams.iter_mut().zip(&mut self.servers) {
            // etcd drops a progress request while a watch catches up, so the request is repeated.
            let mut next_request_at = Instant::now();
            stream.wait(server, "progress", |stream| {
                if Instant::now() >= next_request_at {
                    stream.send(&PROGRESS_REQUEST);
                    next_request_at = Instant::now() + Duration::from_millis(20);
                }
                stream.progress_revision == revision
            });
        }
        self.compare_events();
    }

    pub fn compare_events(&mut self) {
        self.assert_same(
            &"no pending control responses",
            &self.streams[0].control_responses,
            &self.streams[1].control_responses,
        );
        let [ios, etcd] = self.streams.each_mut().map(|stream| mem::take(&mut stream.events));
        for id in ios.keys().chain(etcd.keys().filter(|id| !ios.contains_key(id))) {
            let [(mut ios, ios_responses), (mut etcd, etcd_responses)] =
                [&ios, &etcd].map(|events| events.get(id).cloned().unwrap_or_default());
            if ios_responses != etcd_responses {
                self.record_difference("batches of events");
            }
            let is_at_compaction = |event: &mut Event| revision_of(event) == self.generator.compacted_revision;
            let [ios_at_compaction, etcd_at_compaction] =
                [&mut ios, &mut etcd].map(|events| events.extract_if(.., is_at_compaction).collect::<Vec<_>>());
            if ios_at_compaction != etcd_at_compaction {
                let mut ios_at_compaction = ios_at_compaction.into_iter().map(|event| Event { prev_kv: None, ..event });
                assert!(
                    etcd_at_compaction.iter().all(|expected| ios_at_compaction.any(|event| event == *expected)),
                    "watch {id} lacks one of {etcd_at_compaction:?}"
                );
                self.record_difference("events at the compacted revision");
            }
            self.assert_same(&format!("watch {id}: the number of events"), &ios.len(), &etcd.len());
            ios.iter().zip(&etcd).for_each(|(ios, etcd)| self.assert_same(&format!("watch {id}"), ios, etcd));
            self.events += ios.len();
        }
    }
}
