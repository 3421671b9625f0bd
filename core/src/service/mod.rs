//! The replicated service: a deterministic state machine that executes the log in order on every replica.
//!
//! A service does not handle clients, retries or time. [`session::Machine`] wraps the service. The machine executes
//! each request of a session once, remembers the reply, and keeps log time. A replica applies committed batches to that
//! machine.
//!
//! - [`session`]: combines the sessions, the service and log time into one deterministic state.
//! - [`snapshot`]: encodes the whole state in small steps while the state keeps changing. Also restores the state.
//! - [`capture`]: a copy-on-write view of one ordered map, from which a snapshot is encoded.
//!
//! A service has no way to fail. Errors are part of its reply.

pub(crate) mod capture;
pub(crate) mod origin;
pub(crate) mod session;
pub(crate) mod snapshot;
mod sweep;
#[cfg(test)]
mod tape;

pub use capture::{Capture, Captured};
pub use session::{CommandResult, IN_FLIGHT_MAX, Machine, SnapshotPart, StampFilter, classify_snapshot_part};
pub use snapshot::{Restorer, SNAPSHOT_COUNTER_MAX, SNAPSHOT_PART_MAX, SnapshotError, Snapshotter};
pub use sweep::{Scrubbed, Sweep};

use crate::{
    audit::AuditResult,
    caller::CallerRef,
    capacity::Capacity,
    configuration::Configuration,
    ids::{Index, Revision},
    message::{AlarmKind, Refusal, Usage, Utilization},
    rights::{Action, AuthStatus, Denial, UserLimits},
    service::origin::RestoredLeases,
    time::{Span, Time},
    unix_time::UnixTime,
    work::Work,
};
use alloc::{
    string::{String, ToString},
    vec::Vec,
};
use core::num::NonZeroU64;
use xxhash_rust::xxh3::xxh3_64;

/// Maximum number of requests passed to [`Service::prefetch`] at once. That is about as many memory accesses as a
/// processor can run in parallel.
pub const PREFETCH_MAX: usize = 32;

/// The maximum size in bytes of a reply's brief form (see [`Service::write_brief_reply`]). A session stores a reply
/// of this size without an allocation.
pub const BRIEF_REPLY_MAX: usize = 38;

/// The context in which a request executes: its place in the log, the time and the caller. The context is the same on
/// every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ApplyContext<'a> {
    /// The index of the request's batch.
    pub index: Index,
    /// The request's position in the batch.
    pub position: u32,
    /// Log time. It never goes back, and outruns real time by no more than the drift of the leaders' clocks.
    pub log_time: Time,
    /// The sender of the request. [`Service::authorize`] has already accepted the request from this sender.
    pub caller: CallerRef<'a>,
}

/// How a request is to be executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Through the log.
    Write,
    /// On the current state of one replica, so the request must not change that state.
    Read,
}

/// The reason why a service refuses a request before it is proposed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestError {
    /// The request is malformed, or writes where only reads are allowed.
    Invalid(String),
    /// The request, or a part of it, is over a size limit.
    TooLarge {
        /// The maximum size in bytes.
        limit: u64,
        /// The actual size in bytes.
        actual: u64,
    },
    /// If executed, the request would make the state grow beyond `limit` bytes.
    Full { limit: u64 },
    /// An operator has raised an alarm that forbids the request.
    Alarm(AlarmKind),
}

impl From<RequestError> for Refusal {
    fn from(error: RequestError) -> Refusal {
        match error {
            RequestError::Invalid(why) => Refusal::Invalid(why),
            RequestError::TooLarge { limit, actual } => Refusal::TooLarge { limit, actual },
            RequestError::Full { limit } => Refusal::Full { limit },
            RequestError::Alarm(kind) => Refusal::Alarm(kind),
        }
    }
}

/// An interval of keys, which includes `first` and excludes `end`. If `end` is `None`, it contains all keys from
/// `first` on.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct KeyRange {
    pub first: Vec<u8>,
    pub end: Option<Vec<u8>>,
}

/// The position at which a watch resumes reading the changes of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventCursor {
    pub revision: Revision,
    /// How many changes of that revision have already been read.
    pub offset: u64,
}

impl From<Revision> for EventCursor {
    fn from(revision: Revision) -> Self {
        Self { revision, offset: 0 }
    }
}

/// A hash of integers, for fingerprints.
#[inline]
pub fn hash_words<const N: usize>(words: [u64; N]) -> u64 {
    xxh3_64(word_bytes(words).as_flattened())
}

/// The little-endian bytes of each integer. This is a loop because `words.map(u64::to_le_bytes)` costs a function call
/// for each integer.
#[inline]
pub fn word_bytes<const N: usize>(words: [u64; N]) -> [[u8; 8]; N] {
    let mut bytes = [[0; 8]; N];
    for (bytes, word) in bytes.iter_mut().zip(&words) {
        *bytes = word.to_le_bytes();
    }
    bytes
}

/// Emits a trait or an `impl` block unchanged, together with a constant that says how many methods it has.
#[doc(hidden)]
#[macro_export]
macro_rules! count_methods {
    (@token fn) => { 1 };
    (@token $other:tt) => { 0 };
    (
        $(#[$count_doc:meta])* $visibility:vis const $count:ident;
        $(#[$doc:meta])* $($header:ident)+ { $($body:tt)* }
    ) => {
        $(#[$count_doc])* $visibility const $count: usize = 0 $(+ $crate::count_methods!(@token $body))*;
        $(#[$doc])* $($header)+ { $($body)* }
    };
}

count_methods! {
    /// The number of methods of [`Service`]. A type that wraps a service and forgets to forward a method would silently
    /// get the method's default implementation. So such a wrapper compares this number with its own method count at
    /// compile time.
    pub const SERVICE_METHOD_COUNT;

    /// A replicated service. It must be deterministic, must not panic on any request, and reports errors in its
    /// replies.
    ///
    /// [`Service::apply`] may depend only on the state, on `at` and on the request. Limits that may differ between
    /// nodes belong in [`Service::check`], which only the proposing node calls.
    pub trait Service {
        /// Executes a request and appends the reply to `reply`, which may hold earlier replies.
        fn apply(&mut self, at: &ApplyContext, request: &[u8], reply: &mut Vec<u8>);

        /// Passes the settings that all members share. Called before any other method, and again between two batches
        /// when the settings change.
        fn configure(&mut self, _configuration: &Configuration) {}

        /// Passes the capacity of the cluster, between two batches and before a snapshot's parts are restored. It comes
        /// from the log, so [`Service::apply`] may depend on it. A [blank](Service::blank) service has none.
        fn set_capacity(&mut self, _capacity: Option<Capacity>) {}

        /// The revision of the current state. It never decreases, and grows with every request that changes what
        /// clients can read. A service without revisions returns `Revision(0)`.
        fn revision(&self) -> Revision;

        /// The latest time of day in the state; [`UnixTime::UNKNOWN`] until one is set. `None` means that the service
        /// has no use for the time of day, so batches carry none.
        fn time_of_day(&self) -> Option<UnixTime> {
            None
        }

        /// Called before [`Service::advance`] if the batch has a time of day. The time may be wrong, and may go back.
        /// If the clocks may have stepped, `stepped_after` is the log time since the previous batch.
        fn set_time_of_day(&mut self, _time: UnixTime, _stepped_after: Option<Span>) {}

        /// Called before each batch of requests, with its log time. A service expires its leases here, for example.
        /// `at.position` is 0, and `at.caller` is anonymous.
        fn advance(&mut self, _at: &ApplyContext) {}

        /// The earliest log time at which something could expire; `None` if nothing can. The leader proposes empty
        /// batches until log time reaches that value.
        fn next_expiry(&self) -> Option<Time> {
            None
        }

        /// Announces the next requests, at most [`PREFETCH_MAX`]. A service may prefetch the memory they need, because
        /// most of the cost of a small change is waiting for memory. This call must have no other effect.
        fn prefetch<'r>(&self, _requests: impl Iterator<Item = &'r [u8]>)
        where
            Self: Sized,
        {
        }

        /// An upper bound on how long it takes to execute a batch with this log time and these requests, or zero if the
        /// execution is quick. A member sends nothing while it executes a batch, so its peers do not count silence of
        /// this length as a failure.
        fn execution_time(&self, _log_time: Time, _requests: &mut dyn Iterator<Item = (CallerRef<'_>, &[u8])>) -> Span {
            Span::ZERO
        }

        /// Called when a session has no room to keep `reply`, the reply to a request that was executed. Appends a brief
        /// form of at most [`BRIEF_REPLY_MAX`] bytes, which is then the reply to every retry of the request. The brief
        /// form must be accurate, and should include whatever the client cannot obtain by a later read.
        fn write_brief_reply(&self, reply: &[u8], brief: &mut Vec<u8>);

        /// Evaluates a request that changes nothing. The request has passed [`Service::check`] for [`Access::Read`].
        fn query(&self, request: &[u8], reply: &mut Vec<u8>);

        /// Like [`Service::query`], for a service that reports remaining times. In an idle cluster, the leader's log
        /// time is minutes ahead of the last batch. A failover may lose that time, so nothing may expire by it.
        fn query_at(&self, _leader_time: Time, request: &[u8], reply: &mut Vec<u8>) {
            self.query(request, reply);
        }

        /// The reading of the service's [meter](crate::work): all work of its methods so far. For a write,
        /// [`Service::authorize`] and [`Service::apply`] must add the same amount on every replica.
        fn work(&self) -> Work {
            0
        }

        /// Checks a request before it is proposed or evaluated: it must be well-formed and within the limits, and for
        /// [`Access::Read`] it must not write, whatever the client claims.
        fn check(&self, access: Access, request: &[u8]) -> Result<(), RequestError>;

        /// Checks that there is room for a write that has passed [`Service::check`]. The caller is not authorized yet:
        /// neither the result nor the timing may leak state to an unauthorized caller.
        fn check_quota(&self, _caller: CallerRef<'_>, _request: &[u8]) -> Result<(), RequestError> {
            Ok(())
        }

        /// Checks that `caller` may perform `action`. Called just before a write is executed or a read is answered, and
        /// before each response to a watch. For a write, all replicas must make the same decision.
        fn authorize(&self, _caller: CallerRef<'_>, _action: Action<'_>) -> Result<(), Denial> {
            Ok(())
        }

        /// The id of the caller's user, recorded as the owner of the caller's sessions. Ids are never reused, and are
        /// below `u64::MAX`. `None` while authentication is disabled.
        fn identify(&self, _caller: CallerRef<'_>) -> Result<Option<NonZeroU64>, Denial> {
            Ok(None)
        }

        /// The per-user limits that apply to `caller`.
        fn limits_of(&self, _caller: CallerRef<'_>) -> UserLimits {
            UserLimits::default()
        }

        /// The status of authentication. The status must change whenever any caller may have lost a right.
        fn auth_status(&self) -> AuthStatus {
            AuthStatus::default()
        }

        /// The audit log line for a request, if it is audited. A read has no reply yet. Must not contain secrets.
        fn describe(&self, _request: &[u8], _reply: &[u8]) -> Option<String> {
            None
        }

        /// A short description of a refused action, for the audit log. Must not contain secrets. The action's bytes may
        /// be malformed.
        fn summarize(&self, _action: Action<'_>) -> String {
            "a request".to_string()
        }

        /// Whether a write prevents an expiry, as the refresh of a lease does. Such a write has priority under
        /// overload.
        fn is_urgent(&self, _request: &[u8]) -> bool {
            false
        }

        /// The keys that a watch covers, or the reason why it is refused. A service without events refuses all watches.
        fn watched_keys(&self, _watch: &[u8]) -> Result<KeyRange, RequestError> {
            Err(RequestError::Invalid("this service has nothing to watch".to_string()))
        }

        /// Whether a watch tolerates stale events. Such a watch stays open on a member that is partitioned from the
        /// leader, which helps a client that cannot switch to another member.
        fn is_stale_watch(&self, _watch: &[u8]) -> bool {
            false
        }

        /// Bytes of memory that the state needs, approximately. A service that does not count them returns 0.
        fn size(&self) -> u64 {
            0
        }

        /// Bytes of memory that the history needs, approximately, in addition to [`Service::size`]. After a large
        /// decrease, the node takes a snapshot.
        fn history_size(&self) -> u64 {
            0
        }

        /// Resource usage and quotas, for metrics and `ios doctor`.
        fn usage(&self) -> Usage {
            Usage { state: Utilization { used: self.size(), limit: 0 }, ..Usage::default() }
        }

        /// Whether [`Service::free_garbage`] has something to do.
        fn has_garbage(&self) -> bool {
            false
        }

        /// Frees a bounded amount of memory that the state no longer needs. This must not change the replicated state.
        fn free_garbage(&mut self) {}

        /// The oldest revision whose events can still be read.
        fn oldest(&self) -> Revision {
            self.revision()
        }

        /// The oldest revision at which a watch in progress can continue. It is below [`Service::oldest`] while this
        /// member still has compacted changes in memory.
        fn oldest_in_memory(&self) -> Revision {
            self.oldest()
        }

        /// Calls `visit` for each change at revision `from` or later, in order, with the change's revision and its
        /// key. `from` is at least [`Service::oldest_in_memory`]. Stops between two revisions once its work budget is
        /// spent. Returns the revision to resume at. That revision is above [`Service::revision`] if no change is left.
        fn scan_changes(&self, from: Revision, _visit: &mut dyn FnMut(Revision, &[u8])) -> Revision {
            from.max(self.revision().next())
        }

        /// Appends the events of a watch, starting at `from`. The revision of `from` is at least
        /// [`Service::oldest_in_memory`]. The call adds whole revisions, and stops once it has added `room` bytes or
        /// has spent its work budget. Returns the position to resume at. That position is above [`Service::revision`]
        /// if no event is left.
        ///
        /// A revision of several megabytes may take several calls. A call that ends inside such a revision adds no
        /// other events.
        fn events(&self, _watch: &[u8], from: EventCursor, _room: usize, _events: &mut Vec<u8>) -> EventCursor {
            from.revision.max(self.revision().next()).into()
        }

        /// A hash of the whole state, maintained incrementally. Equal states have equal fingerprints.
        fn fingerprint(&self) -> u64;

        /// Computes the fingerprint, the sizes and every lookup index from scratch, and compares them with the stored
        /// values. The simulator calls this method between batches. A server never calls it.
        fn audit(&self) -> AuditResult {
            Ok(())
        }

        /// Starts a snapshot: [`Service::snapshot_next`] returns the state as it is now, regardless of later changes.
        /// Takes constant time, whatever the state's size. There is one snapshot at a time; a new one replaces an
        /// unfinished one.
        fn snapshot_begin(&mut self);

        /// Appends the next part of the snapshot to `part`: a unit for [`Service::restore`], such as one key with its
        /// value. Parts depend only on the state when the snapshot started. A call takes time in proportion to the
        /// length of its part. [`Captured::Skipped`] appends nothing, and more parts may follow. [`Captured::End`]
        /// appends nothing and ends the snapshot.
        fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Captured;

        /// Checks the next part of the state against its hashes, and subtracts that work from `budget`. This must not
        /// change the replicated state. The node stops if the result is [`Scrubbed::Corrupt`].
        fn scrub(&mut self, _budget: &mut Work) -> Scrubbed {
            Scrubbed::Intact
        }

        /// Whether a request or a snapshot has met data that does not match its hash. The node then stops without a
        /// reply, and keeps its log and its previous snapshot.
        fn is_corrupt(&self) -> bool {
            false
        }

        /// Aborts the current snapshot, if there is one.
        fn snapshot_end(&mut self);

        /// An empty service with the same settings.
        fn blank(&self) -> Self
        where
            Self: Sized;

        /// Restores one part of a snapshot. The service started as [`Service::blank`], and receives the parts in order.
        /// Returns false if the part is invalid: it comes from a disk or a peer and may contain anything.
        fn restore(&mut self, part: &[u8]) -> bool;

        /// Prepares the state of a backup for a new cluster. Returns the highest revision or id in that state.
        fn prepare_restore(&mut self, _leases: RestoredLeases) -> u64 {
            self.revision().0
        }

        /// Called when the restored cluster starts. Revisions and ids continue at `first`, and no earlier revision can
        /// be read or watched.
        fn start_restored(&mut self, _first: u64) {}
    }
}

/// The service without state. It accepts every request, and its replies are empty. For tests of the protocol alone.
impl Service for () {
    fn apply(&mut self, _at: &ApplyContext, _request: &[u8], _reply: &mut Vec<u8>) {}

    fn revision(&self) -> Revision {
        Revision(0)
    }

    fn write_brief_reply(&self, _reply: &[u8], _brief: &mut Vec<u8>) {}

    fn query(&self, _request: &[u8], _reply: &mut Vec<u8>) {}

    fn check(&self, _access: Access, _request: &[u8]) -> Result<(), RequestError> {
        Ok(())
    }

    fn fingerprint(&self) -> u64 {
        0
    }

    fn snapshot_begin(&mut self) {}

    fn snapshot_next(&mut self, _part: &mut Vec<u8>) -> Captured {
        Captured::End
    }

    fn snapshot_end(&mut self) {}

    fn blank(&self) -> Self {}

    fn restore(&mut self, _part: &[u8]) -> bool {
        false
    }
}
