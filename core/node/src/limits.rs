//! Bounds on the size of a message, the work of a step and the memory of a node.
//!
//! The defaults suit every deployment, so `ios.toml` has no setting for them. The limits are fields instead of
//! constants because a simulated cluster has too little data to reach the defaults. The simulator lowers the limits, so
//! that it also runs the code that handles a reached limit by splitting, deferring or rejecting work.

use crate::time::Nanos;
use serde::{Deserialize, Serialize};

macro_rules! limits {
    ($($(#[doc = $doc:literal])+ $variant:ident $field:ident = $default:expr;)*) => {
        /// The limits of a node. Each is at least 1, and at most its default.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
        pub struct Limits {
            $($(#[doc = $doc])+ pub $field: usize,)*
        }

        /// Names a field of [`Limits`], in [`NodeEvent::LimitReached`](crate::NodeEvent::LimitReached).
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
        pub enum Limit {
            $($variant,)*
        }

        impl Limits {
            pub const DEFAULT: Limits = Limits { $($field: $default,)* };

            pub fn get(&self, limit: Limit) -> usize {
                match limit { $(Limit::$variant => self.$field,)* }
            }
        }

        impl Limit {
            pub const ALL: &[Limit] = &[$(Limit::$variant,)*];

            /// The name of the field.
            pub fn name(self) -> &'static str {
                match self { $(Limit::$variant => stringify!($field),)* }
            }
        }
    };
}

limits! {
    /// Entries in one response to `Fetch`, for each chunk that it requests.
    FetchEntries fetch_entries = 256;
    /// Payload bytes in one response to `Fetch`, for each chunk that it requests; the last entry may exceed the limit.
    /// The limit is small so that these responses do not delay new commits on a slow link.
    FetchBytes fetch_bytes = 32 << 10;
    /// Entries in one chunk of a promise, and in one request for the batches that a promise has omitted.
    PromiseEntries promise_entries = 128;
    /// Payload bytes in one chunk of a promise. Large batches, and batches beyond this limit, are *omitted*: only their
    /// digests are sent. The limit is small because a promise is retransmitted on a timer.
    PromiseBytes promise_bytes = 4 << 10;
    /// Payload bytes in one response to a request for omitted batches; the last batch may exceed the limit.
    OmittedBytes omitted_bytes = 256 << 10;
    /// Proposals in one retransmission, oldest first. The number doubles while the leader finds all of them lost.
    ResendProposals resend_proposals = 16;
    /// The largest distance, in indexes, between a replica's last entry and a new batch that it stores. A replica that
    /// is further behind fetches the missing entries first, unless it receives a snapshot.
    LogGapEntries log_gap_entries = 1 << 16;
    /// Effects, such as messages, that are held back until a record is durable. At this limit the replica accepts
    /// nothing more until the disk catches up, and peers retry their requests.
    WithheldEffects withheld_effects = 1 << 16;
    /// Unsynced bytes in the journal. Beyond this limit, the replica stops appending records that it can fetch again
    /// later. The replica still accepts one window of proposals that may need its vote.
    DiskBacklogBytes disk_backlog_bytes = 64 << 20;
    /// Log entries that are removed in one step.
    CompactEntries compact_entries = 4096;
    /// Unacknowledged heartbeats that a leader tracks. Further ones do not renew the leader's lease.
    LeaseHeartbeats lease_heartbeats = 64;
    /// Bytes of the commands that wait to be proposed. A limit on the number of commands alone would not bound
    /// memory.
    QueueBytes queue_bytes = 64 << 20;
    /// Bytes of urgent commands, such as refreshes of leases, that one connection has queued. At this limit the
    /// connection's further commands get no priority.
    UrgentBytes urgent_bytes = 16 << 10;
    /// Concurrent reads of snapshot blocks. The default allows one for every peer in the largest cluster.
    SnapshotReads snapshot_reads = 16;
    /// Keys that a snapshot visits in one step. Keys created after the snapshot started are skipped, but they count
    /// too, because skipping takes time.
    SnapshotKeysPerStep snapshot_keys_per_step = 1024;
    /// Bytes of memory for the state, its history, and what snapshots need in addition. Near this limit, a snapshot
    /// that is being taken writes overwritten values first, and one that is received takes the place of the old state.
    SnapshotMemoryBytes snapshot_memory_bytes = usize::MAX;
    /// Bytes of the reads that are ready to be executed. The reads of slow clients have their own limit of the same
    /// size. Further reads are rejected.
    ReadyReadBytes ready_read_bytes = 64 << 20;
    /// Bytes of the reads that are deferred for one slow client; the last read may exceed the limit.
    SlowClientBytes slow_client_bytes = 1 << 20;
    /// The [work](crate::service::work) that one step may spend on each of batches, reads and watches; the last item
    /// may exceed the limit. The default equals the work of sending 1 MiB, so the driver notices a slow client before
    /// too many results have piled up.
    WorkPerStep work_per_step = 8 << 20;
    /// Bytes of events in one response; the events of the last revision may exceed the limit.
    WatchResponseBytes watch_response_bytes = 256 << 10;
    /// Open sessions. Each takes about 4 KiB if it caches the maximum number of replies and all of them are short.
    /// This limit must be the same on all members.
    Sessions sessions = 1 << 16;
    /// Bytes of the long replies that all sessions cache together. This limit must be the same on all members.
    CachedReplyBytes cached_reply_bytes = 64 << 20;
    /// Once the replies of one batch have this many bytes, the batch's remaining requests are rejected without
    /// execution. Otherwise a batch whose requests read large values could need a thousand times its own size in
    /// memory. This limit must be the same on all members.
    BatchReplyBytes batch_reply_bytes = 16 << 20;
    /// Bytes of batches that the log holds in memory. Older, executed batches are read from the disk when needed.
    LogMemoryBytes log_memory_bytes = 64 << 20;
    /// The [work](crate::service::work) that a tenant may cause in one batch beyond the work that its requests were
    /// charged for. Its further requests in the batch are rejected. This limit must be the same on all members.
    DebtWork debt_work = 20_000_000;
    /// How many ids of closed or expired sessions are remembered. A session id that a member has offered stays valid
    /// until this many sessions with later ids have been closed or have expired. This limit must be the same on all
    /// members.
    EndedSessions ended_sessions = 1024;
    /// A snapshot of more bytes than this takes long to write and to send, so the next snapshot is postponed until the
    /// log has grown by the size of the snapshot.
    LargeSnapshotBytes large_snapshot_bytes = 32 << 20;
}

impl Limits {
    /// Whether every limit is within its bounds. Frames and recovery rely on the defaults as upper bounds.
    pub(crate) fn are_valid(&self) -> bool {
        Limit::ALL.iter().all(|limit| (1..=Self::DEFAULT.get(*limit)).contains(&self.get(*limit)))
    }
}

/// A member that has been down, frozen or without a quorum for this long may have been left behind by a takeover.
pub(crate) const ABSENCE_MIN: Nanos = Nanos::secs(2);

/// The long time periods of a node. They are fields for the same reason as the limits: a simulated run lasts only
/// seconds, so the simulator must shorten them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Durations {
    /// The interval at which the time of day is compared with a peer's. The comparison is repeated because monotonic
    /// clocks drift apart.
    pub clock_comparison: Nanos,
    /// How long a member without a leader keeps trusting its local copy of the permissions.
    pub local_rights: Nanos,
    /// A snapshot in memory that no client has asked for or downloaded for this long is freed.
    pub idle_snapshot: Nanos,
    /// The initial time that a leader with a less preferred role waits before it hands leadership over to a member that
    /// has recently lost it.
    pub handover_wait: Nanos,
}

impl Default for Durations {
    fn default() -> Self {
        Self {
            clock_comparison: Nanos::secs(30),
            local_rights: Nanos::secs(60),
            idle_snapshot: Nanos::secs(30),
            handover_wait: Nanos::secs(30),
        }
    }
}
