//! The optional features of a [`Service`]. Every method has a default implementation that turns its feature off.

use super::{ApplyContext, ChangeKind, EventCursor, KeyRange, RequestError, ScrubResult, origin::RestoredLeases};
#[cfg(doc)]
use super::{PREFETCH_MAX, Service};
use crate::{
    audit::AuditResult,
    caller::{
        Caller, CallerRef,
        permissions::{Action, AuthStatus, Denial, UserLimits},
    },
    configuration::{Configuration, capacity::Capacity},
    ids::{Index, NodeId, Revision},
    message::{StateDigest, Usage, Utilization},
    service::work::Work,
    time::{Nanos, Time, unix_time::UnixTime},
};
use alloc::{
    string::{String, ToString},
    vec::Vec,
};
use core::{num::NonZeroU64, ops::Range};

/// Revisions, and watches of the changes between them.
pub trait Watchable {
    /// The revision of the current state. It never decreases, and grows with every request that changes what
    /// clients can read. A service without revisions returns `Revision(0)`.
    fn revision(&self) -> Revision {
        Revision(0)
    }

    /// The keys that a watch covers, or the reason why it is rejected. A service without events rejects all watches.
    fn watched_keys(&self, _watch: &[u8]) -> Result<KeyRange, RequestError> {
        Err(RequestError::Invalid("this service has nothing to watch".to_string()))
    }

    /// Whether a change of this kind can be an event of the watch.
    fn is_watched_kind(&self, _watch: &[u8], _kind: ChangeKind) -> bool {
        true
    }

    /// Whether a watch tolerates stale events. Such a watch stays open on a member that is partitioned from the
    /// leader, which helps a client that cannot switch to another member.
    fn is_stale_watch(&self, _watch: &[u8]) -> bool {
        false
    }

    /// The oldest revision whose events can still be read.
    fn oldest_revision(&self) -> Revision {
        self.revision()
    }

    /// The oldest revision at which a watch in progress can continue. It is below [`Watchable::oldest_revision`] while
    /// this member still has compacted changes in memory.
    fn oldest_in_memory(&self) -> Revision {
        self.oldest_revision()
    }

    /// Calls `visit` for each change at revision `from` or later, in order, with the change's revision, kind and
    /// key. `from` is at least [`Watchable::oldest_in_memory`].
    fn scan_changes(&self, _from: Revision, _visit: &mut dyn FnMut(Revision, ChangeKind, &[u8])) {}

    /// Appends the events of a watch, starting at `from`. The revision of `from` is at least
    /// [`Watchable::oldest_in_memory`]. The call adds whole revisions, and stops once it has added `max_bytes` bytes or
    /// has spent its work budget. Returns the position to resume at. That position is above [`Watchable::revision`] if
    /// no event is left.
    ///
    /// A revision of several megabytes may take several calls. A call that ends inside such a revision adds no
    /// other events.
    ///
    /// Each watch reads its events separately, so the work should be proportional to the events of that watch, and not
    /// to the changes of other keys. The call may update an index for that purpose. It must not change the replicated
    /// state.
    fn events(&mut self, _watch: &[u8], from: EventCursor, _max_bytes: usize, _events: &mut Vec<u8>) -> EventCursor {
        from.revision.max(self.revision().next()).into()
    }

    /// Called before each batch, with a seed for ids that no other cluster may issue too. The seed is the digest of the
    /// batch, which covers log time in nanoseconds and the time of day. So all replicas get the same seed, and no other
    /// cluster does, even if it has started from the same state and has a wrong clock. `None` below
    /// [`ID_SEEDS_FEATURE_LEVEL`](crate::configuration::feature_level::ID_SEEDS_FEATURE_LEVEL).
    fn seed_ids(&mut self, _seed: Option<u64>) {}

    /// Prepares the state of a backup for a new cluster. Returns the highest revision or id in that state.
    fn prepare_restore(&mut self, _leases: RestoredLeases) -> u64 {
        self.revision().0
    }

    /// Called when the restored cluster starts. Revisions and ids continue at `first`, and no earlier revision can
    /// be read or watched.
    fn start_restored(&mut self, _first: u64) {}

    /// Called after the cluster was started from [copies](crate::copies) of its data directories. Revisions continue at
    /// `first`, because the originals may have issued lower ones. Everything else stays, including the history.
    fn skip_revisions(&mut self, _first: Revision) {}

    /// The revisions that [`Watchable::skip_revisions`] has left out last. A watch that follows one of them is rejected
    /// as compacted, because its client may have seen changes that are lost.
    fn skipped_revisions(&self) -> Option<Range<Revision>> {
        None
    }

    /// The requests that raise the revision to `revision` and make all earlier revisions unreadable, with a caller who
    /// is permitted to send them. A leader proposes them after a takeover was abandoned. `None` if the service has no
    /// such requests, in which case its revisions continue where they were.
    fn requests_to_skip_to(&self, _revision: Revision) -> Option<(Caller, Vec<Vec<u8>>)> {
        None
    }
}

/// Users, their permissions, and the audit log. By default everybody may do everything.
pub trait Permissions {
    /// Checks that `caller` may perform `action`. Called just before a write or a read is executed, and before a
    /// response to a watch if [`Permissions::auth_status`] has changed. For a write, all replicas must make the same
    /// decision.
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

    /// The status of authentication. The status must change whenever any caller may have lost a permission.
    fn auth_status(&self) -> AuthStatus {
        AuthStatus::default()
    }

    /// The audit log line for a request, if it is audited. A read has no reply yet. Must not contain secrets.
    fn describe(&self, _request: &[u8], _reply: &[u8]) -> Option<String> {
        None
    }

    /// A short description of a denied action, for the audit log. Must not contain secrets. The action's bytes may be
    /// malformed.
    fn summarize(&self, _action: Action<'_>) -> String {
        "a request".to_string()
    }
}

/// The time and memory that a service needs, and its limits. By default nothing is counted.
pub trait Costs {
    /// Passes the settings that all members share. Called before any other method, and again between two batches
    /// when the settings change.
    fn configure(&mut self, _configuration: &Configuration) {}

    /// Passes the capacity of the cluster, between two batches and before a snapshot's parts are restored. It comes
    /// from the log, so [`Service::apply`] may depend on it. A [blank](Service::blank) service has none.
    fn set_capacity(&mut self, _capacity: Option<Capacity>) {}

    /// Announces the next requests, at most [`PREFETCH_MAX`]. A service may prefetch the memory they need, because
    /// most of the cost of a small change is waiting for memory. This call must have no other effect.
    fn prefetch<'r>(&self, _requests: impl Iterator<Item = &'r [u8]>)
    where
        Self: Sized,
    {
    }

    /// An upper bound on how long it takes to execute a batch with this log time and these requests, or zero if the
    /// execution is fast. A member sends nothing while it executes a batch, so its peers do not count silence of this
    /// length as a failure.
    fn execution_time(&self, _log_time: Time, _requests: &mut dyn Iterator<Item = (CallerRef<'_>, &[u8])>) -> Nanos {
        Nanos::ZERO
    }

    /// The reading of the service's [meter](crate::service::work): all work of its methods so far. For a write,
    /// [`Permissions::authorize`] and [`Service::apply`] must add the same amount on every replica.
    fn work(&self) -> Work {
        0
    }

    /// Checks that the quota allows a write that has passed [`Service::check`]. The caller is not authorized yet:
    /// neither the result nor the timing may leak state to an unauthorized caller.
    fn check_quota(&self, _caller: CallerRef<'_>, _request: &[u8]) -> Result<(), RequestError> {
        Ok(())
    }

    /// Whether a write prevents an expiry, as the refresh of a lease does. Such a write has priority under
    /// overload.
    fn is_urgent(&self, _request: &[u8]) -> bool {
        false
    }

    /// Bytes of memory that the state needs, approximately. A service that does not count them returns 0.
    fn size(&self) -> u64 {
        0
    }

    /// Bytes of memory that the history needs, approximately, in addition to [`Costs::size`]. After a large
    /// decrease, the node takes a snapshot.
    fn history_size(&self) -> u64 {
        0
    }

    /// Bytes of memory that are no longer part of the state or its history: old values that the snapshot in progress
    /// has yet to write, and [garbage](Costs::has_garbage), which may turn out to hold more of them.
    fn snapshot_overhead(&self) -> u64 {
        0
    }

    /// The part of the [overhead](Costs::snapshot_overhead) that is compacted history.
    fn compacted_size(&self) -> u64 {
        0
    }

    /// Tells the snapshot in progress to write its [overhead](Costs::snapshot_overhead) first from now on, because
    /// memory is short. [`Service::restore`] must accept the resulting order of parts.
    fn reorder_snapshot(&mut self) {}

    /// Resource usage and quotas, for metrics and `ios doctor`.
    fn usage(&self) -> Usage {
        Usage { state: Utilization { used: self.size(), limit: 0 }, ..Usage::default() }
    }

    /// Counts for metrics.
    fn activity(&self) -> Activity {
        Activity::default()
    }

    /// Whether [`Costs::free_garbage`] has something to do.
    fn has_garbage(&self) -> bool {
        false
    }

    /// Frees a bounded amount of memory that the state no longer needs. This must not change the replicated state.
    fn free_garbage(&mut self) {}

    /// Starts to move the state to new allocations, so that the allocator can reuse pages that are mostly empty.
    /// [`Costs::free_garbage`] does that work in steps.
    fn defragment(&mut self) {}
}

/// Counters of a service's activity, for metrics. Members may have started counting at different times, so no reply and
/// no snapshot may depend on these counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Activity {
    pub granted_leases: u64,
    /// Element `n` counts the granted leases whose TTL is at most 2^n seconds, and too long for the elements before.
    pub granted_ttls: [u64; 24],
    /// The sum of the TTLs of all granted leases.
    pub granted_ttl_millis: u64,
    pub renewed_leases: u64,
    /// Leases that clients have revoked.
    pub revoked_leases: u64,
    pub expired_leases: u64,
    /// Bytes of the keys and values of successful puts.
    pub put_bytes: u64,
    /// Changes of keys that have left the history.
    pub compacted_changes: u64,
}

/// Log time and the time of day, for a state in which things expire.
pub trait Timed {
    /// The latest time of day in the state; [`UnixTime::UNKNOWN`] until one is set. `None` means that the service
    /// has no use for the time of day, so batches carry none.
    fn wall_clock_time(&self) -> Option<UnixTime> {
        None
    }

    /// Called before [`Timed::advance`] if the batch has a time of day. The time may be wrong, and may go back. If the
    /// clocks may have jumped, `stepped_after` is the log time since the previous batch.
    fn set_wall_clock_time(&mut self, _time: UnixTime, _stepped_after: Option<Nanos>) {}

    /// Called before a batch if the time of day has advanced by `lost` more than log time since the previous batch, as
    /// in an outage. Every expiry in log time is then late by that much. A lease needs this delay, because its holder
    /// could not refresh it. A lifetime that must not be exceeded has to be shortened here.
    fn on_time_lost(&mut self, _lost: Nanos) {}

    /// Called before each batch of requests, with its log time. A service expires its leases here, for example.
    /// `context.position` is 0, and `context.caller` is anonymous.
    fn advance(&mut self, _context: &ApplyContext) {}

    /// The earliest log time at which something could expire; `None` if nothing can. The leader proposes empty
    /// batches until log time reaches that value.
    fn next_expiry(&self) -> Option<Time> {
        None
    }

    /// The shortest time to live that a write may start or renew; `None` if it sets no expiry. The leader calls this
    /// when it proposes the write, and makes sure that the time to live counts from the commit. A service that cannot
    /// tell before the execution returns `assumed`. The request's bytes may be malformed.
    fn shortest_ttl(&self, _request: &[u8], _assumed: Nanos) -> Option<Nanos> {
        None
    }

    /// The earliest expiry later than `after` that an [urgent](Costs::is_urgent) write would postpone. The leader does
    /// not let log time reach that expiry while the write is queued.
    fn renewed_expiry(&self, _request: &[u8], _after: Time) -> Option<Time> {
        None
    }
}

/// Checks of the state in memory against its own hashes and indexes.
pub trait Integrity {
    /// Computes the fingerprint, the sizes and every lookup index from scratch, and compares them with the stored
    /// values. The simulator calls this method between batches. A server never calls it.
    fn audit(&self) -> AuditResult {
        Ok(())
    }

    /// Checks the next part of the state against its hashes, and subtracts that work from `budget`. This must not
    /// change the replicated state. The node stops if the result is [`ScrubResult::Corrupt`].
    fn scrub(&mut self, _budget: &mut Work) -> ScrubResult {
        ScrubResult::Intact
    }

    /// Whether the execution of a request or the creation of a snapshot has encountered data that does not match its
    /// hash. The node then stops without a reply, and keeps its log and its previous snapshot.
    fn is_corrupt(&self) -> bool {
        false
    }

    /// How often the members should compare [digests](StateDigest) of their states. `None` if the service has no
    /// digests, because its [fingerprint](Service::fingerprint) covers the whole state. Called at every step.
    fn digest_schedule(&self) -> Option<DigestSchedule> {
        None
    }

    /// Begins a digest of the current state, which is that after `index`. The work may continue on another thread.
    /// There is one digest at a time, except that the last one before a shutdown does not wait for its predecessor. The
    /// result may be taken from a [blank](Service::blank) copy of this service.
    fn begin_digest(&mut self, _index: Index) {}

    /// Returns the digest once it is finished.
    fn take_digest(&mut self) -> Option<StateDigest> {
        None
    }

    /// Called before the node stops because its digest differs from that of `peer`, so that the service can explain the
    /// difference. `other` may contain anything.
    fn report_difference(&mut self, _own: &StateDigest, _peer: NodeId, _other: &StateDigest) {}
}

/// When a service wants to compute a digest, and what that costs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestSchedule {
    /// The shortest time between two digests at which they are a small share of the work.
    pub interval: Nanos,
    /// An estimate of how long [`Integrity::begin_digest`] blocks the node.
    pub pause: Nanos,
    /// Whether the service needs a digest soon, for example because it measures the size of the state with it.
    pub is_urgent: bool,
}
