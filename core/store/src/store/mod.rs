//! The state of the store, and the execution of requests.
//!
//! The [`history`] holds all changes since the last compaction. Reads of old revisions and watches use it.

mod activity;
mod authors;
mod capacity;
mod changes;
mod conversion;
mod cost;
mod defragment;
mod deletions;
mod entries;
mod entry_capture;
mod events;
mod execute;
mod history;
mod key;
mod lease_ids;
mod leases;
mod lifetimes;
mod locks;
mod quota;
mod read;
mod restore;
mod scrub;
mod sizes;
mod skip;
mod snapshot;
mod timestamps;
mod stream;
mod table;
mod undo;
mod users;

pub use conversion::{Provenance, Record};
pub use leases::{TTL_MAX, TTL_MIN};
pub use scrub::MemoryPart;
pub(crate) use snapshot::{is_change, is_head};
pub(crate) use stream::stream_point_in;

use crate::{
    List, Metadata, Operation, Pair, Watch, WorkLimits,
    auth::ROOT,
    encode_list, is_refresh,
    limits::REQUEST_BYTES_HIGHEST,
    reply::{self, ReplyWriter},
    request,
};
use activity::LocalActivity;
use alloc::{collections::BTreeSet, string::ToString, sync::Arc, vec::Vec};
use core::{mem, num::NonZeroU64};
use entries::Entries;
use history::{History, Position};
use iosdb_core::{
    Caller, CallerRef, Capacity, Configuration, DEFAULT_HISTORY_BYTES, LeaseId, Nanos, Revision, Time, UnixTime,
    audit::{self, AuditResult},
    backup::RestoredLeases,
    message::{Alarm, Usage, Utilization},
    permissions::{Action, AuthStatus, Denial, UserLimits},
    service::{
        Access, Activity, ApplyContext, Captured, ChangeKind, Costs, EventCursor, Integrity, KeyRange, Permissions,
        RequestError, ScrubResult, Service, Timed, Watchable, hash_words,
    },
    work::{self, Meter, Work},
};
use key::Key;
use leases::Leases;
use timestamps::{PackedTimestamp, Timestamps};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Limits for client requests, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum length of a key, or of a bound of a key interval.
    pub key_bytes_max: usize,
    /// The maximum length of a value.
    pub value_bytes_max: usize,
    /// The maximum length of an encoded request with all its operations.
    pub request_bytes_max: usize,
    /// The quota for all keys, values and leases, including the store's memory overhead for each. Above this quota,
    /// requests that add data are rejected, except within a [reserve for locks](quota). Once the log has set the
    /// cluster's [`Capacity`], its quota replaces this one.
    pub quota_bytes: u64,
    /// How much compacted history stays in memory, for reads and watches that began before the compaction. Such a read
    /// fails only if more than this many bytes were written and compacted since the read began, or if it lasts for
    /// minutes after the compaction. If the cluster's setting `history_bytes` is lower, that setting applies instead.
    pub compacted_bytes_max: u64,
}

impl Limits {
    /// The highest configurable limits: 10 MiB for a key or a value, and 10.5 MiB for a request. Clients use these,
    /// because they do not know a member's actual limits.
    pub fn highest() -> Self {
        Self {
            key_bytes_max: 10 << 20,
            value_bytes_max: 10 << 20,
            request_bytes_max: REQUEST_BYTES_HIGHEST,
            ..Self::default()
        }
    }
}

/// By default, keys, values and requests may be as large as in etcd: 1.5 MiB for a key or a value, and 2 MiB for a
/// request.
impl Default for Limits {
    fn default() -> Self {
        Self {
            key_bytes_max: 3 << 19,
            value_bytes_max: 3 << 19,
            request_bytes_max: 2 << 20,
            quota_bytes: u64::MAX,
            compacted_bytes_max: 32 << 20,
        }
    }
}

/// Memory overhead of an entry in bytes, in addition to its key and value.
const ENTRY_OVERHEAD_BYTES: u64 = 200;
/// Additional memory, in bytes, for a key that is attached to a lease.
const LEASE_ATTACHMENT_BYTES: u64 = 50;
/// Maximum number of alarms: two kinds for each of 64 members.
const ALARMS_MAX: usize = 128;

/// The key-value store.
///
/// - `revision` never decreases, and no change in the history has a higher revision.
/// - `hash_sum` is the sum of the entries' hashes, and `bytes` is the sum of their weights (approximate memory use).
/// - A key is attached to a lease in `leases` if and only if its entry refers to that lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Store {
    limits: Limits,
    work_limits: WorkLimits,
    meter: Meter,
    /// The history is compacted when it exceeds this many bytes. All members have the same setting.
    history_bytes: u64,
    capacity: Option<Capacity>,
    revision: Revision,
    /// Log time of the last batch.
    log_time: Time,
    /// The revisions that were [skipped](skip) last.
    skipped: Option<core::ops::Range<Revision>>,
    entries: Entries,
    history: History,
    leases: Leases,
    id_seed: lease_ids::IdSeed,
    activity: LocalActivity,
    hash_sum: u64,
    bytes: u64,
    /// The part of `bytes` that counts against the [reserve](quota).
    reserved_bytes: u64,
    /// The alarms that operators have raised, at most [`ALARMS_MAX`].
    alarms: BTreeSet<Alarm>,
    users: users::Users,
    /// The time of day and the author of changes.
    timestamps: Timestamps,
    /// The state of the stream of changes that continuous backups read.
    stream: stream::Stream,
    snapshot_progress: Option<snapshot::SnapshotProgress>,
    defragmentation: Option<defragment::Defragmentation>,
    checks: scrub::ScrubState,
}

/// The value of a key, with its metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Entry {
    /// Shared, so that a put that keeps the value does not have to copy it.
    value: Arc<[u8]>,
    metadata: Metadata,
    /// The history position of the change that wrote this entry.
    change: Position,
    /// When and by whom this entry was written.
    timestamp: PackedTimestamp,
    /// Hash of the key and the whole entry.
    hash: u64,
}

impl Entry {
    fn new(key_hash: u64, value: Arc<[u8]>, metadata: Metadata, change: Position, timestamp: PackedTimestamp) -> Self {
        let hash = Self::hash_of(key_hash, &value, metadata, change, timestamp);
        Self { value, metadata, change, timestamp, hash }
    }

    #[inline]
    fn hash_of(key_hash: u64, value: &[u8], metadata: Metadata, change: Position, timestamp: PackedTimestamp) -> u64 {
        let Metadata { created, modified, version, lease } = metadata;
        let words = hash_words([key_hash, created.0, modified.0, version, lease.0, change.0]);
        xxh3_64_with_seed(value, words ^ timestamp.bits())
    }

    fn is_intact(&self, key: &[u8]) -> bool {
        self.hash == Self::hash_of(xxh3_64(key), &self.value, self.metadata, self.change, self.timestamp)
    }

    /// Approximate memory use of this entry and its key, in bytes.
    fn weight(&self, key: &Key) -> u64 {
        Store::entry_bytes(key.as_slice().len() + self.value.len(), self.metadata.lease != LeaseId::NONE)
    }

    fn pair<'a>(&'a self, key: &'a [u8]) -> Pair<'a> {
        Pair { key, value: &self.value, metadata: self.metadata }
    }
}

impl Default for Store {
    fn default() -> Self {
        Self::new(Limits::default())
    }
}

impl Store {
    /// An empty store.
    pub fn new(limits: Limits) -> Self {
        Self::with_work_limits(limits, WorkLimits::DEFAULT)
    }

    /// An empty store. All members of its cluster must have the same `work_limits`.
    pub fn with_work_limits(limits: Limits, work_limits: WorkLimits) -> Self {
        Self {
            limits,
            work_limits,
            meter: Meter::default(),
            history_bytes: DEFAULT_HISTORY_BYTES,
            capacity: None,
            revision: Revision(1),
            log_time: Time::ZERO,
            skipped: None,
            entries: Entries::default(),
            history: History::default(),
            leases: Leases::default(),
            id_seed: lease_ids::IdSeed::default(),
            activity: LocalActivity::default(),
            hash_sum: 0,
            bytes: 0,
            reserved_bytes: 0,
            alarms: BTreeSet::new(),
            users: users::Users::default(),
            timestamps: Timestamps::new(&work_limits),
            stream: stream::Stream::default(),
            snapshot_progress: None,
            defragmentation: None,
            checks: scrub::ScrubState::default(),
        }
    }

    /// Number of keys.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Approximate memory use of keys, values and leases, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes + self.leases.bytes()
    }

    /// Returns the value and metadata of a key.
    pub fn get(&self, key: &[u8]) -> Option<(&[u8], Metadata)> {
        self.entries.get(key).map(|entry| (&*entry.value, entry.metadata))
    }

    /// All keys in order.
    pub fn iter(&self) -> impl Iterator<Item = Pair<'_>> {
        self.entries.range(core::ops::Bound::Unbounded).map(|(key, entry)| entry.pair(key.as_slice()))
    }

    fn compacted_bytes_max(&self) -> u64 {
        self.limits.compacted_bytes_max.min(self.history_bytes)
    }

    /// Runs `measured` with a separate meter, and then adds its work to the store's meter.
    #[inline]
    fn metered<T>(&self, measured: impl FnOnce(&Meter) -> T) -> T {
        let meter = Meter::default();
        let result = measured(&meter);
        self.meter.charge(meter.reading());
        result
    }

    /// Whether a scan of the history should stop after its current revision. The scan has visited `changes` changes,
    /// and began when the meter read `start`.
    fn has_scanned_enough(&self, changes: usize, start: Work) -> bool {
        changes >= self.work_limits.scanned_changes
            || self.meter.reading().saturating_sub(start) > self.work_limits.request_work / 10
    }

    // ---- Changes of single keys. These functions do not record the change in the history; their callers do.

    /// Adds an entry for a key that must be absent.
    fn create(&mut self, key: Key, key_hash: u64, entry: Entry) {
        self.hash_sum = self.hash_sum.wrapping_add(entry.hash);
        self.bytes += entry.weight(&key);
        self.users.quotas.update_usage(key.as_slice(), entry.weight(&key), 0);
        self.reserved_bytes += entry.reserved_weight(&key);
        self.leases.move_key(&key, LeaseId::NONE, entry.metadata.lease);
        self.entries.insert(key, key_hash, entry);
    }

    /// Replaces the entry of a key, or creates it. Returns the previous entry.
    fn replace(&mut self, key: &Key, entry: Entry) -> Option<Entry> {
        let key_hash = xxh3_64(key.as_slice());
        let Some((_, found)) = self.entries.get_mut(key.as_slice(), key_hash) else {
            self.create(key.clone(), key_hash, entry);
            return None;
        };
        self.hash_sum = self.hash_sum.wrapping_add(entry.hash);
        self.bytes += entry.weight(key);
        self.users.quotas.update_usage(key.as_slice(), entry.weight(key), 0);
        self.reserved_bytes += entry.reserved_weight(key);
        let lease = entry.metadata.lease;
        let before = mem::replace(found, entry);
        self.subtract_entry(key, &before, lease);
        Some(before)
    }

    /// Removes a key. Returns its entry.
    fn remove(&mut self, key: &Key) -> Option<Entry> {
        let entry = self.entries.remove(key)?;
        self.subtract_entry(key, &entry, LeaseId::NONE);
        Some(entry)
    }

    /// Subtracts a replaced or removed entry from all sums, and moves its key from that entry's lease to `lease`.
    fn subtract_entry(&mut self, key: &Key, before: &Entry, lease: LeaseId) {
        self.hash_sum = self.hash_sum.wrapping_sub(before.hash);
        self.bytes -= before.weight(key);
        self.users.quotas.update_usage(key.as_slice(), 0, before.weight(key));
        self.reserved_bytes -= before.reserved_weight(key);
        self.leases.move_key(key, before.metadata.lease, lease);
    }
}

impl Service for Store {
    fn apply(&mut self, context: &ApplyContext, request: &[u8], reply: &mut Vec<u8>) {
        self.timestamps.set_author(context.caller);
        self.execute(context, request, reply);
    }

    fn write_reply_summary(&self, reply: &[u8], summary: &mut Vec<u8>) {
        reply::write_reply_summary(reply, summary);
    }

    fn query(&self, request: &[u8], reply: &mut Vec<u8>) {
        self.query_at(self.log_time, request, reply);
    }

    fn query_at(&self, leader_time: Time, request: &[u8], reply: &mut Vec<u8>) {
        self.metered(|meter| {
            meter.charge(work::cost_of_copying(request.len()));
            let mut writer = ReplyWriter::new(reply, &self.work_limits, meter).for_read();
            writer.idle_time = leader_time.since(self.log_time);
            if let Err(error) = self.read_all(List::new(request), &mut writer) {
                writer.reject(&error);
            }
        });
    }

    fn check(&self, access: Access, request: &[u8]) -> Result<(), RequestError> {
        check_length(self.limits.request_bytes_max, request)?;
        let required_access = request::check(request).map_err(|error| RequestError::Invalid(error.to_string()))?;
        if access == Access::Write && Operation::is_size_query(request) {
            return Err(RequestError::Invalid("a size query must be sent as a read".to_string()));
        }
        if access == Access::Read && required_access == Access::Write {
            return Err(RequestError::Invalid("a read cannot write".to_string()));
        }
        self.check_sizes(List::new(request))?;
        self.check_alarms(List::new(request))
    }

    fn fingerprint(&self) -> u64 {
        let history = self.history.fingerprint();
        let leases = self.leases.fingerprint();
        let state = hash_words([self.hash_sum, history, leases, self.log_time.0]);
        let state = self.users.combine_hash(state);
        let state = self.timestamps.combine_hash(state);
        let state = self.stream.combine_hash(state);
        let state = self.skipped.as_ref().map_or(state, |skipped| hash_words([state, skipped.start.0, skipped.end.0]));
        self.alarms.iter().fold(state, |hash, alarm| hash_words([hash, alarm.member, alarm.kind as u64]))
    }

    fn snapshot_begin(&mut self) {
        self.begin_snapshot();
    }

    fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Captured {
        self.next_part(part)
    }

    fn snapshot_end(&mut self) {
        self.end_snapshot();
    }

    fn blank(&self) -> Self {
        let Self { history_bytes, activity, .. } = *self;
        Self { history_bytes, activity, ..Self::with_work_limits(self.limits, self.work_limits) }
    }

    fn without_data(&self) -> Self {
        Self { users: self.users.without_usage(), ..self.blank() }
    }

    fn restore(&mut self, part: &[u8]) -> bool {
        self.restore_part(part).is_some()
    }
}

impl Watchable for Store {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn watched_keys(&self, watch: &[u8]) -> Result<KeyRange, RequestError> {
        let Some(Watch { keys, .. }) = Watch::from_bytes(watch) else {
            return Err(RequestError::Invalid("the bytes are not a watch of the store".to_string()));
        };
        check_length(self.limits.key_bytes_max, keys.longest_bound())?;
        Ok(keys.into())
    }

    fn is_watched_kind(&self, watch: &[u8], kind: ChangeKind) -> bool {
        Watch::from_bytes(watch).is_some_and(|watch| watch.wants(kind))
    }

    fn is_stale_watch(&self, watch: &[u8]) -> bool {
        Watch::from_bytes(watch).is_some_and(|watch| watch.stale)
    }

    fn oldest_revision(&self) -> Revision {
        self.history.compacted()
    }

    fn oldest_in_memory(&self) -> Revision {
        self.history.oldest_in_memory()
    }

    fn scan_changes(&self, from: Revision, visit: &mut dyn FnMut(Revision, ChangeKind, &[u8])) {
        for (_, change) in self.history.range(self.history.first_at(from)..self.history.end()) {
            self.meter.charge(work::SEARCH + work::cost_of_copying(change.key.as_slice().len()));
            visit(change.revision, change.kind(), change.key.as_slice());
        }
    }

    fn events(&mut self, watch: &[u8], from: EventCursor, bytes_max: usize, events: &mut Vec<u8>) -> EventCursor {
        let watch = Watch::from_bytes(watch).expect("`watched_keys` has validated the watch");
        self.collect_events(&watch, from, bytes_max, events)
    }

    fn seed_ids(&mut self, seed: Option<u64>) {
        self.id_seed = lease_ids::IdSeed(seed);
    }

    fn prepare_restore(&mut self, leases: RestoredLeases) -> u64 {
        self.forget_old_cluster(leases)
    }

    fn start_restored(&mut self, first: u64) {
        self.restart_counters_at(first);
    }

    fn skip_revisions(&mut self, first: Revision) {
        self.skip_to(first);
    }

    fn skipped_revisions(&self) -> Option<core::ops::Range<Revision>> {
        self.skipped.clone()
    }

    fn requests_to_skip_to(&self, revision: Revision) -> Option<(Caller, Vec<Vec<u8>>)> {
        // Only root may raise the revision. That user always exists while authentication is enabled.
        let root = Caller::ANONYMOUS.with_user(ROOT).expect("the name is valid").with_program("ios recover resume");
        let operations = [Operation::RaiseRevision { revision }, Operation::Compact { revision }];
        Some((root, operations.map(|operation| encode_list(&[operation])).into()))
    }
}

impl Permissions for Store {
    #[inline]
    fn authorize(&self, caller: CallerRef<'_>, action: Action<'_>) -> Result<(), Denial> {
        self.check_permissions(caller, action)
    }

    #[inline]
    fn identify(&self, caller: CallerRef<'_>) -> Result<Option<NonZeroU64>, Denial> {
        self.users.identify(caller)
    }

    #[inline]
    fn limits_of(&self, caller: CallerRef<'_>) -> UserLimits {
        self.users.limits_of(caller)
    }

    #[inline]
    fn auth_status(&self) -> AuthStatus {
        self.users.status
    }

    /// Describes a request for the audit log. A cluster that never had a user has no audit log.
    #[inline]
    fn describe(&self, request: &[u8], reply: &[u8]) -> Option<alloc::string::String> {
        if self.users.status.revision > 0 { users::describe(request, reply) } else { None }
    }

    fn summarize(&self, action: Action<'_>) -> alloc::string::String {
        users::summarize(action).unwrap_or_else(|| "a malformed request".to_string())
    }
}

impl Costs for Store {
    fn configure(&mut self, configuration: &Configuration) {
        self.history_bytes = configuration.history_bytes();
    }

    fn set_capacity(&mut self, capacity: Option<Capacity>) {
        self.capacity = capacity;
        self.users.limit_tokens(capacity.map(|_| self.table_bytes_max()));
    }

    fn prefetch<'r>(&self, requests: impl Iterator<Item = &'r [u8]>) {
        let first_key = |request| List::<Operation<'_>>::new(request).into_iter().next()??.key();
        self.entries.prefetch(requests.filter_map(first_key), |entry| self.history.prefetch(entry.change));
    }

    fn execution_time(&self, log_time: Time, requests: &mut dyn Iterator<Item = (CallerRef<'_>, &[u8])>) -> Nanos {
        // The leader sized the batch according to its own state. In this member's state, every dry run may be
        // expensive, so their total work is limited.
        let work_end = self.meter.reading() + cost::DRY_RUN_WORK_MAX;
        let requests = requests.take_while(|_| self.meter.reading() < work_end);
        let times = requests.map(|(caller, request)| self.request_time(caller, request).0);
        Nanos(self.expiry_time(log_time).0 + times.sum::<u64>())
    }

    #[inline]
    fn work(&self) -> Work {
        self.meter.reading()
    }

    #[inline]
    fn check_quota(&self, caller: CallerRef<'_>, request: &[u8]) -> Result<(), RequestError> {
        // `check_growth` evaluates the write's conditions, so its timing could leak values. That check is therefore
        // skipped for an unauthorized write, which is denied later anyway.
        if self.bytes() <= self.quota_bytes() || self.authorize(caller, Action::Request(request)).is_err() {
            return Ok(());
        }
        self.check_growth(List::new(request))
    }

    fn is_urgent(&self, request: &[u8]) -> bool {
        is_refresh(request)
    }

    fn size(&self) -> u64 {
        self.bytes()
    }

    fn history_size(&self) -> u64 {
        self.history.bytes()
    }

    #[inline]
    fn snapshot_overhead(&self) -> u64 {
        let saved_entries = self.snapshot_progress.as_ref().map_or(0, |progress| progress.entries.saved_bytes());
        saved_entries + self.leases.bytes_saved_for_snapshot() + self.compacted_size()
    }

    #[inline]
    fn compacted_size(&self) -> u64 {
        let garbage = self.history.compacted_bytes().saturating_sub(self.compacted_bytes_max());
        self.history.bytes_saved_for_snapshot() + garbage
    }

    fn reorder_snapshot(&mut self) {
        if let Some(snapshot_progress) = &mut self.snapshot_progress {
            snapshot_progress.writes_saved_first = true;
        }
    }

    fn usage(&self) -> Usage {
        let quota = if self.quota_bytes() == u64::MAX { 0 } else { self.quota_bytes() };
        Usage {
            state: Utilization { used: self.bytes(), limit: quota },
            history: Utilization { used: self.history.bytes(), limit: self.history_bytes_max() },
            keys: self.len() as u64,
            leases: self.leases.count() as u64,
            alarms: self.alarms.iter().copied().collect(),
            backup: self.stream.last_backup(self.calendar().shift()),
        }
    }

    fn activity(&self) -> Activity {
        Activity { compacted_changes: self.history.first().0, ..self.activity.0 }
    }

    fn has_garbage(&self) -> bool {
        self.history.can_free(self.compacted_bytes_max()) || self.defragmentation.is_some()
    }

    fn free_garbage(&mut self) {
        self.free_compacted(history::FREED_BYTES_PER_STEP);
        self.continue_defragmentation();
    }

    fn defragment(&mut self) {
        self.begin_defragmentation();
    }
}

impl Timed for Store {
    fn wall_clock_time(&self) -> Option<UnixTime> {
        Some(self.calendar().wall_clock_time(self.timestamps.now()))
    }

    fn set_wall_clock_time(&mut self, time: UnixTime, stepped_after: Option<Nanos>) {
        self.set_time(time, stepped_after);
    }

    fn on_time_lost(&mut self, lost: Nanos) {
        self.users.shorten_tokens(lost);
    }

    fn advance(&mut self, context: &ApplyContext) {
        self.log_time = context.log_time;
        self.history.expire_compacted(context.log_time);
        self.expire_leases();
        self.users.expire_tokens(context.log_time);
    }

    fn next_expiry(&self) -> Option<Time> {
        // A lease that has already expired may have to wait for the next batch, because one batch removes only a
        // limited number of leases.
        Time::earlier(self.leases.next_expiry(), self.users.next_expiry()).map(|end| end.max(self.log_time))
    }

    #[inline]
    fn shortest_ttl(&self, request: &[u8], assumed: Nanos) -> Option<Nanos> {
        self.ttl_of(request, assumed)
    }

    fn renewed_expiry(&self, request: &[u8], after: Time) -> Option<Time> {
        self.expiry_renewed_by(request, after)
    }
}

impl Integrity for Store {
    fn scrub(&mut self, budget: &mut Work) -> ScrubResult {
        self.scrub_next(budget)
    }

    #[inline]
    fn is_corrupt(&self) -> bool {
        self.checks.is_corrupt()
    }

    fn audit(&self) -> AuditResult {
        let entries = || self.entries.range(core::ops::Bound::Unbounded);
        let mut hash_sum = 0_u64;
        for (key, entry) in entries() {
            audit::require(entry.is_intact(key.as_slice()), "an entry does not match its hash")?;
            hash_sum = hash_sum.wrapping_add(entry.hash);
            audit::compare("entry of a key", self.entries.get(key.as_slice()), Some(entry))?;
        }
        audit::compare("hash of entries", self.hash_sum, hash_sum)?;
        audit::compare("bytes of entries", self.bytes, entries().map(|(key, entry)| entry.weight(key)).sum())?;
        let reserved_bytes = entries().map(|(key, entry)| entry.reserved_weight(key)).sum();
        audit::compare("reserved bytes", self.reserved_bytes, reserved_bytes)?;
        let has_snapshot = self.snapshot_progress.is_some();
        let attached = entries().map(|(key, entry)| (entry.metadata.lease, key));
        self.leases.audit(attached.filter(|(lease, _)| *lease != LeaseId::NONE).collect(), has_snapshot)?;
        self.users.audit(has_snapshot, |lease| self.leases.exists(lease))?;
        self.audit_quotas()?;
        self.stream.audit(has_snapshot)?;
        self.audit_timestamps(has_snapshot)?;
        self.history.audit(has_snapshot)
    }
}

impl Store {
    fn check_sizes(&self, operations: List<'_, Operation<'_>>) -> Result<(), RequestError> {
        for operation in operations.items() {
            check_length(self.limits.key_bytes_max, operation.key().unwrap_or_default())?;
            check_length(self.limits.value_bytes_max, operation.value().unwrap_or_default())?;
            if let Operation::If { compares, then, otherwise } = operation {
                for compare in compares.items() {
                    check_length(self.limits.key_bytes_max, compare.keys.longest_bound())?;
                }
                self.check_sizes(then)?;
                self.check_sizes(otherwise)?;
            }
        }
        Ok(())
    }
}

fn check_length(limit: usize, part: &[u8]) -> Result<(), RequestError> {
    if part.len() > limit {
        return Err(RequestError::TooLarge { limit: limit as u64, actual: part.len() as u64 });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
