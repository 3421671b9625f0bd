//! Counts the requests that reach the node, by client and by key prefix. The requests of all protocols and all threads
//! pass through here.
//!
//! For each client, the counts of requests, writes and received bytes include every request. For the other counts, the
//! meter must *follow* a request: decode it, and remember it until its response is sent. Following every request of a
//! busy client would be too slow, so those counts are estimated from a random sample.

use super::{PayloadDescriber, Summary, key_prefixes, sketch::HeavyHitters, truncate_key};
use hashbrown::HashTable;
use iosdb_core::{
    Caller, CallerRef, ConnectionId, Nanos, Principal, Time,
    message::{Admin, Body, ClientRequest, ClientResponse, Rejection, RequestKey},
};
use std::{collections::BTreeMap, mem, sync::Arc};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The totals cover the current window and the one before it.
const WINDOW: Nanos = Nanos::secs(5);
/// The meter follows all requests of a client until the client has sent this many in the current window. After that,
/// the meter follows one request in [`SAMPLE_WEIGHT`].
const UNSAMPLED_MAX: u64 = 1000;
const SAMPLE_WEIGHT: u64 = 64;
/// Once all clients together have sent this many requests in one window, [`BUSY_UNSAMPLED_MAX`] replaces
/// [`UNSAMPLED_MAX`]. Otherwise many clients could each stay below the limit, and all their requests would be followed.
const BUSY_REQUESTS: u64 = 20_000;
const BUSY_UNSAMPLED_MAX: u64 = 16;
/// A request is counted under at most this many prefixes of its key, shortest first. Each prefix ends with a slash.
const PREFIX_DEPTH_MAX: usize = 3;
/// The maximum number of requests that are followed at a time.
const TRACKED_MAX: usize = 16_384;
/// A request gets no response if its client disconnects. Such a request is forgotten after this time.
const TRACKING_TIMEOUT: Nanos = Nanos::secs(15);

/// The recorded details of a request.
#[derive(Debug)]
pub(crate) struct RequestSample {
    pub(crate) caller: Caller,
    pub(crate) operation: &'static str,
    /// The request's first key, shortened.
    pub(super) key: Option<Box<[u8]>>,
    is_range: bool,
}

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Counts {
    pub(super) requests: u64,
    pub(super) writes: u64,
    pub(super) received_bytes: u64,
    pub(super) responses: u64,
    pub(super) errors: u64,
    pub(super) sent_bytes: u64,
    pub(super) latency_sum_us: u64,
    pub(super) latency_max_us: u64,
}

/// The counts for the period of length `period` that ends now. Each client is represented by one of its recent
/// requests.
pub(crate) struct Totals {
    pub(super) period: Nanos,
    pub(super) clients: Vec<(Arc<RequestSample>, Counts)>,
    pub(super) prefixes: Vec<(Box<[u8]>, Counts)>,
}

#[derive(Default)]
struct Window {
    requests: u64,
    clients: HeavyHitters<(Arc<RequestSample>, Counts)>,
    prefixes: HeavyHitters<(Box<[u8]>, Counts)>,
}

struct TrackedRequest {
    /// A hash of the connection and of the [`RequestKey`].
    id: u64,
    /// The hash that identifies the client in [`Window::clients`].
    client: u64,
    sample: Arc<RequestSample>,
    /// How many requests this request represents in the counts: 1, or [`SAMPLE_WEIGHT`] if it was sampled.
    weight: u64,
    arrived_at: Time,
}

pub(crate) struct Meter {
    /// The seed of all hashes. It is secret, so that clients cannot choose their bucket in a [`HeavyHitters`] or avoid
    /// being sampled.
    seed: u64,
    pub(crate) payload_describer: PayloadDescriber,
    now: Time,
    started_at: Time,
    window_end: Time,
    /// The current window, and the previous one.
    windows: [Window; 2],
    tracked: HashTable<TrackedRequest>,
    /// The request that [`Meter::take_heaviest_request`] will return, and the length of its reply.
    heaviest: Option<(Arc<RequestSample>, usize)>,
}

impl Meter {
    pub(crate) fn new(now: Time, seed: u64, payload_describer: PayloadDescriber) -> Self {
        let windows = Default::default();
        let followed = HashTable::new();
        let heaviest = None;
        Self {
            seed,
            payload_describer,
            now,
            started_at: now,
            window_end: now + WINDOW,
            windows,
            tracked: followed,
            heaviest,
        }
    }

    /// Sets the arrival time of the requests that are counted next, and starts a new window if one is due.
    #[inline]
    pub(crate) fn advance(&mut self, now: Time) {
        self.now = now;
        if now >= self.window_end {
            let ended_window = mem::take(&mut self.windows[0]);
            let skipped_windows = now.since(self.window_end).0 / WINDOW.0;
            self.windows[1] = if skipped_windows == 0 { ended_window } else { Window::default() };
            self.window_end = self.window_end + WINDOW.times(skipped_windows + 1);
            self.tracked.retain(|request| now.since(request.arrived_at) < TRACKING_TIMEOUT);
        }
    }

    #[inline]
    pub(crate) fn count_request(&mut self, connection: ConnectionId, request: &ClientRequest) {
        let (is_write, bytes) = match &request.body {
            Body::Write { payload, .. } => (true, payload.len()),
            Body::Read { payload, .. } | Body::Watch { payload, .. } => (false, payload.len()),
            // These messages are not counted, because they only set up a connection or refer to an earlier request. The
            // cluster-wide queries of `ios top` itself are not counted either.
            Body::Hello | Body::Members | Body::Login(_) | Body::Inquire { .. } => return,
            Body::WatchCredit { .. } | Body::Unwatch | Body::Admin(Admin::ClusterQuery(_)) => return,
            Body::Register
            | Body::RequestOffer
            | Body::KeepAlive { .. }
            | Body::Close { .. }
            | Body::Admin(_)
            | Body::Relay { .. } => (false, 0),
        };
        let Some(client) = request.caller.borrowed().hash_without_port(self.seed) else { return };
        let Window { requests, clients, .. } = &mut self.windows[0];
        let (_, counts) =
            clients.add(client, 1, || (RequestSample::of(request, &self.payload_describer).into(), Counts::default()));
        counts.add_requests(1, is_write, bytes);
        *requests += 1;
        let uses_sampling =
            counts.requests > if *requests > BUSY_REQUESTS { BUSY_UNSAMPLED_MAX } else { UNSAMPLED_MAX };
        if !uses_sampling || mix(mix(self.seed, *requests), self.window_end.0).is_multiple_of(SAMPLE_WEIGHT) {
            let id = self.id_of(connection, request.key());
            let weight = if uses_sampling { SAMPLE_WEIGHT } else { 1 };
            let followed = TrackedRequest {
                id,
                client,
                sample: RequestSample::of(request, &self.payload_describer).into(),
                weight,
                arrived_at: self.now,
            };
            self.track_request(followed, is_write, bytes);
        }
    }

    #[inline(never)]
    fn track_request(&mut self, request: TrackedRequest, is_write: bool, bytes: usize) {
        let Window { clients, prefixes, .. } = &mut self.windows[0];
        for prefix in request.sample.prefixes() {
            let hash = xxh3_64_with_seed(prefix, self.seed);
            let (_, counts) = prefixes.add(hash, request.weight, || (prefix.into(), Counts::default()));
            counts.add_requests(request.weight, is_write, bytes);
        }
        // Each client is represented by one recent request, which is replaced only by a request with a payload.
        // Otherwise a short-lived client would be represented by its last request, which only concerns its session and
        // says nothing about its work.
        if let Some((recent, _)) = clients.get_mut(request.client).filter(|_| bytes > 0) {
            *recent = request.sample.clone();
        }
        if self.tracked.len() < TRACKED_MAX {
            self.tracked.entry(request.id, |other| other.id == request.id, |other| other.id).insert(request);
        }
    }

    /// Counts a response. The function `watcher` maps the tag of a watch on this connection to the caller who opened
    /// that watch.
    #[inline]
    pub(crate) fn count_response<'c>(
        &mut self,
        now: Time,
        connection: ConnectionId,
        response: &ClientResponse,
        watcher: impl FnOnce(u64) -> Option<CallerRef<'c>>,
    ) {
        match response {
            ClientResponse::Progress { .. } => return,
            ClientResponse::Events { tag, payload, .. } if !payload.is_empty() => {
                self.count_events(watcher(*tag).unwrap_or_default(), payload.len());
            }
            _ => {}
        }
        let id = self.id_of(connection, response.key());
        if let Ok(entry) = self.tracked.find_entry(id, |request| request.id == id) {
            let (request, _) = entry.remove();
            self.finish(now, request, response);
        }
    }

    fn count_events(&mut self, caller: CallerRef<'_>, bytes: usize) {
        if let Some(client) = caller.hash_without_port(self.seed) {
            let new = || (RequestSample::new(&caller.to_caller(), None, "watch").into(), Counts::default());
            self.windows[0].clients.add(client, 1, new).1.sent_bytes += bytes as u64;
        }
    }

    #[inline(never)]
    fn finish(&mut self, now: Time, request: TrackedRequest, response: &ClientResponse) {
        let TrackedRequest { client, sample, weight, arrived_at, .. } = request;
        let (is_error, bytes) = match response {
            ClientResponse::Rejected { rejection, .. } => {
                (!matches!(rejection, Rejection::NotLeader { leader: Some(_) }), 0)
            }
            ClientResponse::Written { payload, .. } | ClientResponse::Read { payload, .. } => {
                ((self.payload_describer.is_rejection)(payload), payload.len())
            }
            ClientResponse::SnapshotBlock { payload, .. } => (false, payload.len()),
            _ => (false, 0),
        };
        let latency_us = now.since(arrived_at).0.div_ceil(1000);
        let added = Counts {
            responses: weight,
            errors: weight * u64::from(is_error),
            sent_bytes: weight * bytes as u64,
            latency_sum_us: weight * latency_us,
            latency_max_us: latency_us,
            ..Counts::default()
        };
        if let Some((_, counts)) = self.windows.iter_mut().find_map(|window| window.clients.get_mut(client)) {
            counts.add(&added);
        }
        for hash in sample.prefixes().map(|prefix| xxh3_64_with_seed(prefix, self.seed)) {
            if let Some((_, counts)) = self.windows.iter_mut().find_map(|window| window.prefixes.get_mut(hash)) {
                counts.add(&added);
            }
        }
        if self.heaviest.as_ref().is_none_or(|(other, length)| (other.is_range, *length) < (sample.is_range, bytes)) {
            self.heaviest = Some((sample, bytes));
        }
    }

    /// Returns the request that probably took longest, among the followed requests that got a response since the last
    /// call. A range request ranks above any other request. Among requests of equal rank, the one with the longest
    /// reply wins.
    pub(crate) fn take_heaviest_request(&mut self) -> Option<Arc<RequestSample>> {
        self.heaviest.take().map(|(sample, _)| sample)
    }

    pub(crate) fn totals(&mut self, now: Time) -> Totals {
        self.advance(now);
        let [current, previous] = &self.windows;
        Totals {
            period: (now + WINDOW.times(2)).since(self.window_end).min(now.since(self.started_at)),
            clients: sum(&current.clients, &previous.clients),
            prefixes: sum(&current.prefixes, &previous.prefixes),
        }
    }

    #[inline]
    fn id_of(&self, connection: ConnectionId, request: RequestKey) -> u64 {
        let (session, number) = match request {
            RequestKey::Write(session, sequence) => (session.index.0 << 16 ^ u64::from(session.position), sequence.0),
            RequestKey::Tag(tag) => (0, tag),
        };
        mix(mix(mix(self.seed, connection.0), session), number)
    }
}

/// Adds a word to a hash, with one multiplication.
#[inline]
fn mix(hash: u64, word: u64) -> u64 {
    let product = u128::from(hash ^ word) * 0x9e37_79b9_7f4a_7c15;
    (product >> 64) as u64 ^ product as u64
}

fn sum<N: Clone>(current: &HeavyHitters<(N, Counts)>, previous: &HeavyHitters<(N, Counts)>) -> Vec<(N, Counts)> {
    let mut sums = BTreeMap::new();
    for (hash, (name, counts)) in current.iter().chain(previous.iter()) {
        sums.entry(hash).or_insert_with(|| (name.clone(), Counts::default())).1.add(counts);
    }
    sums.into_values().collect()
}

impl Counts {
    #[inline]
    fn add_requests(&mut self, count: u64, is_write: bool, bytes: usize) {
        self.requests += count;
        self.writes += count * u64::from(is_write);
        self.received_bytes += count * bytes as u64;
    }

    fn add(&mut self, other: &Counts) {
        self.requests += other.requests;
        self.writes += other.writes;
        self.received_bytes += other.received_bytes;
        self.responses += other.responses;
        self.errors += other.errors;
        self.sent_bytes += other.sent_bytes;
        self.latency_sum_us += other.latency_sum_us;
        self.latency_max_us = self.latency_max_us.max(other.latency_max_us);
    }
}

impl RequestSample {
    /// `name` is used as the name of the operation if there is no summary.
    fn new(caller: &Caller, summary: Option<Summary<'_>>, name: &'static str) -> Self {
        let Summary { operation, key, is_range } =
            summary.unwrap_or(Summary { operation: name, key: None, is_range: false });
        Self { caller: caller.clone(), operation, key: key.map(|key| truncate_key(key).into()), is_range }
    }

    fn of(ClientRequest { caller, body, .. }: &ClientRequest, payload_describer: &PayloadDescriber) -> Self {
        match body {
            // A request whose caller is the member itself is a login: the member checks a password or a token for a
            // client whose user is not known yet.
            _ if caller.borrowed().principal() == Principal::Member => Self::new(caller, None, "login"),
            Body::Write { payload, .. } | Body::Read { payload, .. } => {
                Self::of_payload(caller, payload, payload_describer)
            }
            Body::Watch { payload, .. } => Self::new(caller, (payload_describer.watch)(payload), "watch"),
            Body::Admin(_) => Self::new(caller, None, "administration"),
            _ => Self::of_payload(caller, b"", payload_describer),
        }
    }

    /// Describes a request by its payload. An empty payload means a request that only manages a session.
    pub(crate) fn of_payload(caller: &Caller, payload: &[u8], payload_describer: &PayloadDescriber) -> Self {
        Self::new(caller, (payload_describer.request)(payload), if payload.is_empty() { "session" } else { "unknown" })
    }

    pub(crate) fn escaped_key(&self) -> Option<String> {
        self.key.as_ref().map(|key| key.escape_ascii().to_string())
    }

    /// The prefixes under which the request is counted. If [`key_prefixes`] finds no prefix in the request's key, the
    /// request is counted under the empty prefix.
    fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        self.key.iter().flat_map(|key| {
            let mut prefixes = key_prefixes(key).take(PREFIX_DEPTH_MAX);
            [prefixes.next().unwrap_or_default()].into_iter().chain(prefixes)
        })
    }
}
