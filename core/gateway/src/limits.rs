//! The limits of a gateway.

use crate::{
    rejections::{Limit, Rejections},
    transport::{MESSAGE_MAX, OUTPUT_MAX},
};
use iosdb_core::Nanos;
use sha2::{Digest, Sha256};
use std::{
    cell::RefCell,
    collections::{BTreeSet, VecDeque},
    rc::Rc,
};

/// A request of up to this many bytes is never rejected for lack of memory, because every call needs more memory than
/// that for its own state.
pub(crate) const SMALL_REQUEST_BYTES: usize = 4 << 10;

/// The most bytes of a request that are decoded or decompressed before its caller is known. The longest password fits,
/// even if JSON escapes each of its bytes.
pub(crate) const UNAUTHENTICATED_BYTES_MAX: usize = 8 << 10;

/// The highest value of [`Limits::streams_max`]: equal to a member's default limit on calls.
pub(crate) const STREAMS_MAX: u32 = 1 << 16;

/// The most calls that stay open for the unauthenticated clients of one IP address.
pub(crate) const UNAUTHENTICATED_CALLS_MAX: usize = 1024;

/// The most streams among those calls that stay open although their credentials were denied. The rest is left for the
/// logins of their clients.
pub(crate) const UNAUTHENTICATED_STREAMS_MAX: usize = UNAUTHENTICATED_CALLS_MAX / 2;

/// A queue frees spare capacity once its length is less than its capacity divided by this number.
const SHRINK_DIVISOR: usize = 4;

/// Limits for all clients together, and for each of their streams. When the limit of calls or of sessions is reached,
/// tenants with low usage can still use a small [reserve](iosdb_core::fair::has_capacity).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Maximum number of concurrent calls, including watch streams. Further calls are rejected.
    pub calls_max: usize,
    /// Maximum number of concurrent streams on one HTTP/2 connection: etcd's `--max-concurrent-streams`. Clients queue
    /// further calls.
    pub streams_max: u32,
    /// `MemberAdd` adds no learner while the cluster has this many: etcd's `--max-learners`.
    pub learners_max: usize,
    /// Maximum bytes of a whole request that writes, if it is limited as by etcd's `--max-request-bytes`.
    pub write_bytes_max: Option<usize>,
    /// A lease that is requested with a shorter TTL gets this one. See [`Limits::lease_ttl_min_for`].
    pub lease_ttl_min: Nanos,
    /// Maximum bytes held in memory for one reply: the keys to be sorted, the list of leases, or a watch's events of
    /// one revision. The driver limits the total of all replies: see [`crate::Gateway::memory`].
    pub reply_bytes_max: usize,
    /// Maximum number of compares in a transaction, and of operations in each branch: etcd's `--max-txn-ops`.
    pub transaction_operations_max: usize,
    /// Maximum bytes of one message from a client.
    pub message_bytes_max: usize,
    /// While all calls together hold more bytes than this, large requests are rejected, except from tenants that hold
    /// little memory. All long range reads in progress share a separate limit of the same size, plus a reserve.
    pub request_memory_max: usize,
    /// A stream pauses while its client has more than this many bytes of unread replies. The same limit applies
    /// separately to a stream's queued watch events.
    pub unread_bytes_max: usize,
    /// The flow control window of a watch: how many bytes of events the member may send ahead of the client's reads.
    pub watch_credit_bytes: u32,
    /// Bytes of events in one fragment, if the client requests fragments. A fragment can exceed this by one event.
    pub fragment_bytes: usize,
    /// How often a watch with `progress_notify` gets a notification while it has no events.
    pub progress_interval: Nanos,
    /// The lifetime of auth tokens. If it is set, each login at this member makes it the token TTL of the whole
    /// cluster.
    pub token_ttl: Option<TokenTtl>,
    /// Streams that wait for their client are aborted once their HTTP/2 connection has made no progress for this long.
    pub stall_timeout: Nanos,
    /// How long a call waits for memory, or for its member to make progress on a snapshot. Clients that stop reading
    /// keep their memory, so without this timeout the call could wait forever.
    pub wait_timeout: Nanos,
    /// Maximum bytes of a call's messages that wait to be handled. A call that exceeds the limit is ended.
    pub inbox_bytes_max: usize,
    /// Maximum bytes buffered for a socket. The last write of the HTTP library may exceed the limit.
    pub output_bytes_max: usize,
    /// Once a session has this many requests in flight, further requests use the next session.
    pub session_requests_max: usize,
    /// Maximum number of sessions, not counting the session for urgent requests (lease keep-alives and health checks).
    /// When all sessions are full, requests are rejected.
    pub sessions_max: usize,
    /// Maximum number of leases refreshed by one request.
    pub refresh_batch_max: usize,
    /// Maximum number of ended watches that a stream remembers, so that their client can still cancel them.
    pub ended_watches_max: usize,
    /// The [work](iosdb_core::work) budget of one iteration. It covers all work of the gateway: parsing, gzip and JSON,
    /// calls, retries, and output. The last round of an iteration may exceed it. An iteration must be short, because no
    /// heartbeat is sent during it, and a CPU limit of 0.05 cores makes it twenty times as long. With
    /// [`crate::Gateway::run_within`], this limit only determines the size of the steps.
    pub work_per_turn: usize,
}

/// How long an auth token stays valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenTtl {
    /// The token expires after it has been unused for this long. Using the token renews it.
    Idle(Nanos),
    /// The token expires this long after the login, by wall-clock time. The member accepts no other kind of token. The
    /// number is a fingerprint of the signing key, so that a new key revokes all tokens.
    Fixed(Nanos, u64),
}

impl TokenTtl {
    /// A fixed lifetime for the signing key `key`. White space in the key is ignored, because it may differ between the
    /// key files of the members.
    pub fn fixed(ttl: Nanos, key: &[u8]) -> Self {
        let key: Vec<u8> = key.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
        let digest: [u8; 32] = Sha256::digest(key).into();
        Self::Fixed(ttl, u64::from_le_bytes(std::array::from_fn(|index| digest[index])))
    }

    pub fn duration(self) -> Nanos {
        let (Self::Idle(duration) | Self::Fixed(duration, _)) = self;
        duration
    }
}

impl Limits {
    /// The shortest lease that etcd grants with this election timeout: one and a half timeouts, in whole seconds.
    pub fn lease_ttl_min_for(election_timeout: Nanos) -> Nanos {
        Nanos::secs(election_timeout.times(3).0.div_ceil(Nanos::secs(2).0).max(1))
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            calls_max: 1 << 16,
            streams_max: STREAMS_MAX,
            learners_max: usize::MAX,
            write_bytes_max: None,
            lease_ttl_min: Nanos::secs(1),
            reply_bytes_max: 128 << 20,
            transaction_operations_max: 128,
            message_bytes_max: MESSAGE_MAX,
            request_memory_max: 512 << 20,
            unread_bytes_max: 1 << 20,
            watch_credit_bytes: 1 << 20,
            fragment_bytes: 1 << 20,
            progress_interval: Nanos::secs(5),
            token_ttl: None,
            stall_timeout: Nanos::secs(300),
            wait_timeout: Nanos::secs(30),
            inbox_bytes_max: 16 << 20,
            output_bytes_max: OUTPUT_MAX,
            session_requests_max: 64,
            sessions_max: 1024,
            refresh_batch_max: 10_000,
            ended_watches_max: 1024,
            work_per_turn: 2 << 20,
        }
    }
}

/// Takes the first item of a queue that belongs to one stream, and frees spare capacity. Only the queue's items are
/// counted as memory, so the queue must not keep the capacity of a past burst.
pub(crate) fn pop_and_shrink<T>(queue: &mut VecDeque<T>) -> Option<T> {
    if queue.capacity() > SHRINK_DIVISOR * (queue.len() + 1) {
        queue.shrink_to(2 * queue.len());
    }
    queue.pop_front()
}

/// The limits that a gateway has reached. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReachedLimits {
    /// The names of the fields of [`Limits`] that have caused work to be split, deferred or rejected.
    fields: Rc<RefCell<BTreeSet<&'static str>>>,
    rejections: Rc<RefCell<Rejections>>,
}

impl ReachedLimits {
    /// Records the limit `name` if `is_reached` is set. Returns `is_reached`.
    pub fn record(&self, name: &'static str, is_reached: bool) -> bool {
        if is_reached {
            self.fields.borrow_mut().insert(name);
        }
        is_reached
    }

    pub fn take(&self) -> BTreeSet<&'static str> {
        self.fields.take()
    }

    pub fn count_rejection(&self, limit: Limit) {
        self.rejections.borrow_mut()[limit as usize] += 1;
    }

    pub fn rejections(&self) -> Rejections {
        *self.rejections.borrow()
    }
}
