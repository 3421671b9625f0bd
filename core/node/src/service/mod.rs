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

#[cfg(feature = "files")]
pub mod backup_file;
mod backup_filter;
pub(crate) mod capture;
mod features;
pub(crate) mod origin;
pub(crate) mod session;
pub(crate) mod snapshot;
mod sweep;
pub mod work;
#[cfg(test)]
pub(crate) mod tape;

pub use backup_filter::{BackupFilter, BackupPartFilter};
pub use capture::{Capture, Captured};
pub use features::{Activity, Costs, DigestSchedule, Integrity, Permissions, Timed, Watchable};
pub use session::{
    CommandResult, IN_FLIGHT_MAX, Lifetimes, Machine, SnapshotPart, TimestampFilter, classify_snapshot_part,
};
pub use snapshot::{Restorer, SNAPSHOT_COUNTER_MAX, SNAPSHOT_PART_MAX, SnapshotError, Snapshotter};
pub use sweep::{ScrubResult, Sweep};

use crate::{
    caller::CallerRef,
    configuration::binary::{BinaryInfo, MemberBinaries},
    ids::{Index, Revision},
    message::{AlarmKind, Rejection},
    time::Time,
};
use alloc::{string::String, vec::Vec};
use xxhash_rust::xxh3::xxh3_64;

/// Maximum number of requests passed to [`Costs::prefetch`] at once. That is about as many memory accesses as a CPU can
/// run in parallel.
pub const PREFETCH_MAX: usize = 32;

/// The maximum size in bytes of a reply's summary (see [`Service::write_reply_summary`]). A session stores a reply of
/// this size without an allocation.
pub const REPLY_SUMMARY_MAX: usize = 38;

/// The context in which a request executes: its position in the log, the time and the caller. The context is the same
/// on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ApplyContext<'a> {
    /// The index of the request's batch.
    pub index: Index,
    /// The request's position in the batch.
    pub position: u32,
    /// Log time. It never goes back, and outruns real time by no more than the drift of the leaders' clocks.
    pub log_time: Time,
    /// The sender of the request. [`Permissions::authorize`] has already accepted the request from this sender.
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

/// The reason why a service rejects a request before it is proposed.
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

impl From<RequestError> for Rejection {
    fn from(error: RequestError) -> Rejection {
        match error {
            RequestError::Invalid(reason) => Rejection::Invalid(reason),
            RequestError::TooLarge { limit, actual } => Rejection::TooLarge { limit, actual },
            RequestError::Full { limit } => Rejection::Full { limit },
            RequestError::Alarm(kind) => Rejection::Alarm(kind),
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

/// What a change does to its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    Write,
    Deletion,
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

/// A hash of 64-bit integers, for fingerprints.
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

/// A replicated service. It must be deterministic, must not panic on any request, and reports errors in its
/// replies.
///
/// [`Service::apply`] may depend only on the state, on its [`ApplyContext`] and on the request. Limits that may differ
/// between nodes belong in [`Service::check`], which only the proposing node calls.
///
/// The supertraits are optional features: an empty `impl` leaves one out. Most programs implement the two methods of
/// `iosdb_typed::StateMachine` instead of this trait.
pub trait Service: Watchable + Permissions + Costs + Timed + Integrity {
    /// Executes a request and appends the reply to `reply`, which may hold earlier replies.
    fn apply(&mut self, context: &ApplyContext, request: &[u8], reply: &mut Vec<u8>);

    /// Called when the reply cache is too full to keep `reply`, the reply to a request that was executed. Appends a
    /// summary of at most [`REPLY_SUMMARY_MAX`] bytes, which is then the reply to every retry of the request. The
    /// summary must be accurate, and should include whatever the client cannot obtain by a later read.
    fn write_reply_summary(&self, reply: &[u8], summary: &mut Vec<u8>);

    /// Evaluates a request that changes nothing. The request has passed [`Service::check`] for [`Access::Read`].
    fn query(&self, request: &[u8], reply: &mut Vec<u8>);

    /// Like [`Service::query`], for a service that reports remaining times, such as the TTL of a lease. `leader_time`
    /// is the leader's current log time, which in an idle cluster may be minutes ahead of the last batch. A failover
    /// may lose that extra time, so the service must not treat anything as expired because of it.
    fn query_at(&self, _leader_time: Time, request: &[u8], reply: &mut Vec<u8>) {
        self.query(request, reply);
    }

    /// Checks a request before it is proposed or evaluated: it must be well-formed and within the limits, and for
    /// [`Access::Read`] it must not write, whatever the client claims.
    fn check(&self, access: Access, request: &[u8]) -> Result<(), RequestError>;

    /// What this binary can execute. `None` if the binaries of all members always support the same commands.
    fn binary_info(&self) -> Option<BinaryInfo> {
        None
    }

    /// The version of the state, which never decreases. Members reject links from a [binary](Service::binary_info) with
    /// a lower version.
    fn version(&self) -> u32 {
        1
    }

    /// For a service that implements [`Service::binary_info`]: the leader's check that the binaries of all members can
    /// execute a write. The write may have been [checked](Service::check) by a member with a different binary. The
    /// error is the reason that the client receives.
    fn admit(&self, _request: &[u8], _binaries: &MemberBinaries) -> Result<(), String> {
        Ok(())
    }

    /// The request that raises the [version](Service::version) to `version`. It must advance the revision. The leader
    /// of a new cluster proposes it, so that the cluster begins with the version of its binaries.
    fn request_to_raise_version(&self, _version: u32) -> Option<Vec<u8>> {
        None
    }

    /// A hash of the whole state, maintained incrementally. Equal states have equal fingerprints. If it cannot cover
    /// the whole state, implement [`Integrity::digest_schedule`] too.
    fn fingerprint(&self) -> u64;

    /// Starts a snapshot: [`Service::snapshot_next`] returns the state as it is now, regardless of later changes.
    /// Takes constant time, whatever the state's size. There is one snapshot at a time; a new one replaces an
    /// unfinished one.
    fn snapshot_begin(&mut self);

    /// Appends the next part of the snapshot to `part`: a unit for [`Service::restore`], such as one key with its
    /// value. Parts depend only on the state when the snapshot started, and so does their order, unless the node
    /// has [allowed](Costs::reorder_snapshot) another one. A call takes time in proportion to the
    /// length of its part. [`Captured::Skipped`] appends nothing, and more parts may follow. [`Captured::End`]
    /// appends nothing and ends the snapshot.
    fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Captured;

    /// Aborts the current snapshot, if there is one.
    fn snapshot_end(&mut self);

    /// An empty service with the same settings.
    fn blank(&self) -> Self
    where
        Self: Sized;

    /// A service that holds no data, but [authorizes](Permissions::authorize) callers as this one does. A member has
    /// such a service while it loads a snapshot in place of its state. It executes no request and serves no read.
    fn without_data(&self) -> Self
    where
        Self: Sized,
    {
        self.blank()
    }

    /// Restores one part of a snapshot. The service started as [`Service::blank`], and receives the parts in order.
    /// Returns false if the part is invalid: it comes from a disk or a peer and may contain anything.
    fn restore(&mut self, part: &[u8]) -> bool;
}

/// The service without state. It accepts every request, and its replies are empty. For tests of the protocol alone.
impl Service for () {
    fn apply(&mut self, _context: &ApplyContext, _request: &[u8], _reply: &mut Vec<u8>) {}

    fn write_reply_summary(&self, _reply: &[u8], _summary: &mut Vec<u8>) {}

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

impl Watchable for () {}
impl Permissions for () {}
impl Costs for () {}
impl Timed for () {}
impl Integrity for () {}
