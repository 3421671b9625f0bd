//! The watch stream of an etcd client. The client keeps no list of its own: it reads its watches, and the revision that
//! each has reached, from the oracle.

use super::{
    Driver,
    calls::{Method, Timeout},
};
use crate::oracles::{EtcdEvent, Failure, Query, Reason, Reply, watches::Watch};
use iosdb_core::Nanos;
use iosdb_gateway::messages::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use iosdb_sim::{
    Oracle, Random,
    internals::{describe::summarize, scenario::Focus},
};
use prost::Message;

pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";
const WATCHES_MAX: usize = 4;
/// The pause before a client opens its stream again.
const RESUME_DELAY: Nanos = Nanos::millis(50);

/// The failure in a watch response that rejects the stream's token. A stream keeps its token, so the client gives the
/// stream up and logs in again, as jetcd does.
pub(super) fn token_rejection(response: &[u8]) -> Option<Failure> {
    let response = WatchResponse::decode(response).ok().filter(|response| response.created && response.canceled)?;
    let (_, text) = response.cancel_reason.split_once("desc = ")?;
    let reason = Reason::of(text);
    matches!(reason, Reason::NoUser | Reason::InvalidToken).then(|| Failure::Rejected(reason, text.to_owned()))
}

impl Driver<'_> {
    /// Creates or cancels a watch, requests a progress notification, or closes the connection.
    pub(super) fn make_random_watch_request(&mut self, client: u8, rng: &mut Random) {
        let watches = &self.state().check.streams[usize::from(client)].watches;
        let count = watches.len();
        if self.world.scenario.workload.focus == Focus::NewWatches && !rng.one_in(8) {
            return self.create_watch_or_cancel_all(client, rng);
        }
        match rng.below(8) {
            roll if count == 0 || roll < 3 && count < WATCHES_MAX => {
                let request = self.random_watch(client, rng);
                self.create_watch(client, request);
            }
            0..4 => self.cancel_watch(client, rng.below(count as u64) as usize),
            4 => self.disconnect_etcd_client(client),
            _ => self.send_watch_request(client, RequestUnion::ProgressRequest(WatchProgressRequest {})),
        }
    }

    /// Creates a watch from the current revision, or makes room for more of them.
    fn create_watch_or_cancel_all(&mut self, client: u8, rng: &mut Random) {
        let count = self.state().check.streams[usize::from(client)].watches.len();
        if count < WATCHES_MAX {
            let request = WatchCreateRequest { start_revision: 0, ..self.random_watch(client, rng) };
            self.create_watch(client, request);
        } else {
            (0..count).for_each(|position| self.cancel_watch(client, position));
        }
    }

    /// Does nothing if the watch is not confirmed yet, or already canceled.
    fn cancel_watch(&mut self, client: u8, position: usize) {
        let watch = &self.state().check.streams[usize::from(client)].watches[position];
        if let Some(watch_id) = watch.id.filter(|_| !watch.is_canceled) {
            self.report_to_oracles(EtcdEvent::WatchCancelled { client, id: watch_id });
            self.send_watch_request(client, RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    fn random_watch(&mut self, client: u8, rng: &mut Random) -> WatchCreateRequest {
        let mut generator = self.request_generator(client, rng);
        let (key, range_end) = generator.keys();
        let start_revision = match generator.rng.below(8) {
            0..3 => 0,
            3 => 1,
            4 => generator.executed + 1 + generator.rng.below(6) as i64,
            _ => generator.revision(),
        };
        WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: rng.one_in(2),
            filters: (0..2).filter(|_| rng.one_in(8)).collect(),
            prev_kv: rng.one_in(2),
            // An explicit id is far above the automatic ones.
            watch_id: if rng.one_in(4) { (1 << 20) + rng.below(1 << 60) as i64 } else { 0 },
            fragment: rng.one_in(2),
        }
    }

    fn create_watch(&mut self, client: u8, request: WatchCreateRequest) {
        self.report_to_oracles(EtcdEvent::WatchRequested { client, request: request.clone() });
        let now = self.world.now();
        let state = self.etcd_client(client);
        if state.stream(WATCH).is_some() {
            self.send_watch_request(client, RequestUnion::CreateRequest(request));
        } else {
            state.resume_at.get_or_insert(now);
            self.wake_etcd_client(client);
        }
    }

    /// Sends a request on the client's watch stream. Does nothing while the client has no stream.
    fn send_watch_request(&mut self, client: u8, request: RequestUnion) {
        if let Some(stream) = self.etcd_client(client).stream(WATCH) {
            stream.send(&WatchRequest { request_union: Some(request.clone()) });
            self.world
                .trace_client_action(client, "etcd", || format!("sends {} on its watch stream", summarize(&request)));
            self.wake_etcd_client(client);
        }
    }

    /// Opens a new stream for all watches of the client, once `resume_at` is reached.
    pub(super) fn resume_watches(&mut self, client: u8) {
        let now = self.world.now();
        if self.etcd_client(client).resume_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let create =
            |watch: &Watch| WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch.request.clone())) };
        let state = &self.state().check.streams[usize::from(client)];
        let requests: Vec<WatchRequest> = state.watches.iter().map(create).collect();
        let method = Method { oracle: Oracle::Watch, timeout: Timeout::Never, ..Method::stream(WATCH) };
        self.call_then(client, method, &requests, Query::Watch, move |driver, reply: Reply<WatchResponse>| {
            let stream = &driver.state().check.streams[usize::from(client)];
            if reply.is_err() {
                let resume_at = (!stream.watches.is_empty()).then_some(driver.world.now() + RESUME_DELAY);
                driver.etcd_client(client).resume_at = resume_at;
            } else if let Some(request) = stream.compacted.clone() {
                // The new watch gets an automatic id, because the old id stays in use until the client cancels it.
                driver.create_watch(client, WatchCreateRequest { watch_id: 0, ..request });
            }
        });
    }
}
