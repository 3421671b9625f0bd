//! A naive model of the store: which reply each request must get, and which changes it must make.
//!
//! The model keeps a full copy of all keys for every revision, and never forgets one. It has no index, no rollback and
//! no snapshot: a request works on a copy, which is dropped if the request fails. The model shares only the request
//! types with the store, and none of the code that executes them.

mod admission;
mod entries;
mod execution;
mod key_groups;
mod limits;
mod random_requests;
mod reads;
mod restored;
mod timestamps;
mod sizes;
#[cfg(test)]
mod tests;
mod undo;
mod users;

pub use key_groups::KeyGroup;
pub use random_requests::{ALARM_MEMBERS, QUOTA_PREFIXES, RandomRequests, is_random_key, random_key};
pub use users::Users;

use entries::Entries;
use execution::Execution;
use iosdb_core::{
    CallerRef, Capacity, Digest, Index, LeaseId, Nanos, NodeId, Revision, Time, UnixTime,
    message::Alarm,
    service::{Costs, Permissions, Timed, Watchable},
};
use iosdb_store::{Author, Event, ExecutionError, List, Metadata, Operation, Pair, Store, WorkLimits, encode_list};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
};
use timestamps::ModelTimestamp;

/// The fixed overhead of one change in the history, in bytes. A change's size is this overhead plus the lengths of its
/// key and of the replaced value.
const CHANGE_BYTES: u64 = 160;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub metadata: Metadata,
}

/// A change of one key, as a watch reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub revision: Revision,
    pub deleted: bool,
    pub after: Rc<Entry>,
    pub before: Option<Rc<Entry>>,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    ttl: Nanos,
    /// The log time at which the lease expires.
    end: Time,
    /// The index of the batch with the grant or the latest refresh.
    renewed_at: Index,
    owner: Option<u64>,
    timestamp: ModelTimestamp,
}

/// The store at one point of the log.
#[derive(Clone, Default, Debug)]
pub struct State {
    pub revision: Revision,
    /// The oldest revision that can be read and watched.
    pub oldest: Revision,
    pub log_time: Time,
    /// A read computes the remaining TTL of a lease from this time, unless `log_time` is later.
    leader_time: Time,
    /// The timestamp (steady time and author) for the next change.
    timestamp: ModelTimestamp,
    /// Converts between steady time and the time of day. The model shares this type with the store, because
    /// `core/node/tests/clocks/` checks it against the true time.
    calendar: iosdb_store::Calendar,
    /// The first steady time that the store learned, and the store's revision at that time.
    first_time: (UnixTime, Revision),
    /// The steady time of the last backup that was reported.
    last_backup: UnixTime,
    entries: Entries,
    leases: BTreeMap<LeaseId, Lease>,
    /// The next lease id of a restored cluster below feature level 3.
    next_lease_id: Option<u64>,
    pub alarms: BTreeSet<Alarm>,
    pub users: Rc<Users>,
    capacities: Rc<BTreeMap<NodeId, Capacity>>,
}

/// The lease ids that a cluster chooses from feature level 3 on.
const PSEUDORANDOM_LEASE_IDS: std::ops::Range<u64> = 1 << 62..3 << 61;

#[derive(Clone, Debug)]
pub struct StoreModel {
    limits: WorkLimits,
    /// The names of the limits that requests have reached, for coverage. The set is in a `RefCell`, because reads add
    /// to it too.
    pub reached_limits: RefCell<BTreeSet<&'static str>>,
    quota_bytes: u64,
    state: State,
    /// A copy of all entries for each revision that changed a key.
    entries_by_revision: BTreeMap<Revision, Entries>,
    /// All changes, including the compacted ones.
    changes: Vec<Change>,
    /// The timestamp of each revision that changed a key.
    timestamps: BTreeMap<Revision, ModelTimestamp>,
    /// The encoding of every author seen so far. Authors are never removed.
    authors: Vec<Vec<u8>>,
    /// The revision and the size in bytes of each change that is not compacted.
    history: VecDeque<(Revision, u64)>,
    history_bytes: u64,
    history_bytes_max: u64,
    /// The digest of the current batch, if lease ids are derived from it.
    id_seed: Option<Digest>,
}

impl Entry {
    fn of(pair: Pair<'_>) -> Rc<Self> {
        Rc::new(Self { key: pair.key.to_vec(), value: pair.value.to_vec(), metadata: pair.metadata })
    }

    fn pair(&self) -> Pair<'_> {
        Pair { key: &self.key, value: &self.value, metadata: self.metadata }
    }
}

impl Change {
    pub fn of(event: Event<'_>) -> Self {
        let after = Entry::of(event.pair);
        let before = event.previous.map(Entry::of);
        Self { revision: event.revision, deleted: event.deleted, after, before }
    }

    pub fn history_bytes(&self) -> u64 {
        CHANGE_BYTES + (self.after.key.len() + self.before.as_ref().map_or(0, |entry| entry.value.len())) as u64
    }

    pub fn event(&self) -> Event<'_> {
        let previous = self.before.as_deref().map(Entry::pair);
        Event { revision: self.revision, pair: self.after.pair(), deleted: self.deleted, previous }
    }
}

impl State {
    /// A copy of this state for a read at a member whose estimate of the leader's time is `leader_time`.
    pub fn with_leader_time(&self, leader_time: Time) -> Self {
        Self { leader_time, ..self.clone() }
    }

    /// All entries, in the order of their keys.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().map(Rc::as_ref)
    }

    /// The steady time: the time of day without the steps of the clock, so that it never goes back.
    pub fn steady_time(&self) -> UnixTime {
        self.timestamp.time
    }

    /// The log time of the lease's grant or latest refresh; `None` if the lease does not exist.
    pub fn refreshed_at(&self, lease: LeaseId) -> Option<Time> {
        self.leases.get(&lease).map(|lease| lease.end - lease.ttl)
    }

    /// The leases that expire if log time advances to `log_time`, each with its TTL and the index of its last renewal.
    pub fn leases_expiring_by(&self, log_time: Time) -> impl Iterator<Item = (LeaseId, Nanos, Index)> {
        let expiring = self.leases.iter().filter(move |(_, lease)| self.log_time < lease.end && lease.end <= log_time);
        expiring.map(|(id, lease)| (*id, lease.ttl, lease.renewed_at))
    }

    fn time_until(&self, end: Time) -> Nanos {
        end.since(self.log_time.max(self.leader_time))
    }

    /// Describes the first difference between a store and this state, if there is one.
    pub fn difference(&self, store: &Store) -> Option<String> {
        let lease_ends = self.leases.values().map(|lease| lease.end.max(self.log_time));
        let next_expiry = lease_ends.chain(self.users.next_expiry(self.log_time)).min();
        let alarms: Vec<Alarm> = self.alarms.iter().copied().collect();
        let expected = (self.revision, self.oldest, self.bytes(), next_expiry, alarms);
        let actual =
            (store.revision(), store.oldest_revision(), store.bytes(), store.next_expiry(), store.usage().alarms);
        if actual != expected {
            return Some(format!(
                "its revision, oldest revision, size, next expiry and alarms are {actual:?}, not {expected:?}"
            ));
        }
        let last_backup = store.usage().backup.map_or(UnixTime::UNKNOWN, |backup| backup.time);
        if last_backup != self.last_backup.shifted(self.calendar.shift()) {
            return Some(format!("its last backup is of {last_backup}, not of the steady time {}", self.last_backup));
        }
        if store.auth_status() != self.users.status {
            return Some(format!("its auth status is {:?}, not {:?}", store.auth_status(), self.users.status));
        }
        let expected = || self.entries.iter().map(|entry| entry.pair());
        let text = |pairs: Vec<Pair<'_>>| format!("{pairs:?}");
        (!store.iter().eq(expected()))
            .then(|| format!("its entries are {}, not {}", text(store.iter().collect()), text(expected().collect())))
    }
}

impl Default for StoreModel {
    fn default() -> Self {
        Self::new(WorkLimits::DEFAULT, u64::MAX)
    }
}

impl StoreModel {
    pub fn new(limits: WorkLimits, quota_bytes: u64) -> Self {
        Self {
            limits,
            reached_limits: RefCell::default(),
            quota_bytes,
            state: State { revision: Revision(1), ..State::default() },
            entries_by_revision: BTreeMap::from([(Revision(0), Entries::default())]),
            changes: Vec::new(),
            timestamps: BTreeMap::new(),
            authors: vec![encode_list(&[Author::Unknown])],
            history: VecDeque::new(),
            history_bytes: 0,
            history_bytes_max: u64::MAX,
            id_seed: None,
        }
    }

    /// Records that a limit is reached. Returns the error for that limit, which the caller ignores if it can give a
    /// partial result.
    fn record_limit_reached(&self, limit: &'static str) -> ExecutionError {
        self.reached_limits.borrow_mut().insert(limit);
        ExecutionError::TooLarge
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// The number of keys and of changes that are not compacted.
    pub fn size(&self) -> usize {
        self.state.entries.count() + self.history.len()
    }

    /// The changes at the revisions `from..end`.
    pub fn changes_in(&self, from: Revision, end: Revision) -> &[Change] {
        let below = |revision| self.changes.partition_point(|change| change.revision < revision);
        &self.changes[below(from)..below(end.max(from))]
    }

    /// The last revision up to `at` that changed a key, and the entries of that revision.
    fn entries_at_revision(&self, at: Revision) -> (Revision, &Entries) {
        let (revision, entries) = self.entries_by_revision.range(..=at).next_back().expect("revision 0 has a copy");
        (*revision, entries)
    }

    pub fn set_capacities(&mut self, capacities: BTreeMap<NodeId, Capacity>) {
        self.state.capacities = Rc::new(capacities);
    }

    /// Begins a batch that has a log time. Expired leases are removed, the earliest first, each at a revision of its
    /// own.
    pub fn begin_batch(&mut self, log_time: Time, history_bytes_max: u64) {
        self.state.log_time = log_time;
        self.history_bytes_max = history_bytes_max;
        let ends = self.state.leases.iter().map(|(id, lease)| (lease.end, *id));
        let expired: BTreeSet<(Time, LeaseId)> = ends.filter(|(end, _)| *end <= log_time).collect();
        let mut work = 0;
        for (_, lease) in expired {
            if work >= self.limits.expired_keys {
                self.record_limit_reached("expired_keys");
                break;
            }
            self.set_author(Author::LeaseExpiry);
            let mut execution = Execution::new(self, &self.state);
            execution.remove_lease(lease);
            work += 1 + execution.changes.len();
            self.commit(execution.finish());
        }
    }

    /// Announces the batch that is executed next. From feature level 3 on, lease ids are derived from its digest.
    pub fn begin_ids(&mut self, level: u32, digest: Digest) {
        self.id_seed = (level >= 3).then_some(digest);
        if self.id_seed.is_some() {
            self.state.next_lease_id = None;
        }
    }

    fn pseudorandom_lease_id(&self, position: u32) -> Option<u64> {
        Some(PSEUDORANDOM_LEASE_IDS.start + iosdb_core::service::hash_words([self.id_seed?.0, position.into()]) / 8)
    }

    pub fn has_pseudorandom_lease_id(&self) -> bool {
        let ids = LeaseId(PSEUDORANDOM_LEASE_IDS.start)..LeaseId(PSEUDORANDOM_LEASE_IDS.end);
        self.id_seed.is_some() && self.state.leases.range(ids).next().is_some()
    }

    /// Executes the request at this position of the batch at `index`, and returns the reply.
    pub fn write(&mut self, index: Index, position: u32, request: &[u8]) -> Vec<u8> {
        self.write_as(CallerRef::default(), index, position, request)
    }

    /// Like [`StoreModel::write`], for a caller whose permissions have already been checked.
    pub fn write_as(&mut self, caller: CallerRef<'_>, index: Index, position: u32, request: &[u8]) -> Vec<u8> {
        let mut execution = Execution::new(self, &self.state);
        let from_position = index.0 << 16 | u64::from(position);
        execution.first_lease_id = Some(self.pseudorandom_lease_id(position).unwrap_or(from_position));
        execution.index = index;
        execution.user = self.state.user_id(caller);
        execution.leases_max = self.state.limits_of(caller).leases.map(|limit| limit.get().into());
        let (reply, takes_effect) = execution.respond(request);
        if takes_effect {
            self.commit(execution.finish());
        }
        reply
    }

    /// The reply to a read in `state`, which is the current state or an earlier one.
    pub fn read(&self, state: &State, request: &[u8]) -> Vec<u8> {
        Execution::new(self, state).respond(request).0
    }

    /// Returns a second valid reply for a range read that continues an earlier page at a compacted revision, and `None`
    /// for any other request. A member that has freed the history of that revision replies as if the range had no
    /// continuation. `may_be_freed` says for which revisions that is allowed.
    pub fn read_without_compacted_history(
        &self,
        state: &State,
        request: &[u8],
        may_be_freed: impl Fn(Revision) -> bool,
    ) -> Option<Vec<u8>> {
        let mut operations = List::new(request).items().collect::<Vec<_>>();
        let mut is_compacted = false;
        for operation in &mut operations {
            if let Operation::Range(range) = operation
                && range.at < state.oldest
                && may_be_freed(range.at)
            {
                is_compacted |= range.continuation.take().is_some();
            }
        }
        is_compacted.then(|| self.read(state, &encode_list(&operations)))
    }

    fn commit(&mut self, (state, changes): (State, Vec<Change>)) {
        let before = std::mem::replace(&mut self.state, state);
        let has_changes = !changes.is_empty();
        for mut change in changes {
            let bytes = change.history_bytes();
            self.history.push_back((change.revision, bytes));
            self.history_bytes += bytes;
            // The previous entry in a watch event is the entry from before the request, never one that the same request
            // wrote.
            change.before = change.before.and(before.entries.get(&change.after.key).cloned());
            self.changes.push(change);
        }
        if has_changes {
            self.state.revision = before.revision.next();
            self.timestamps.insert(self.state.revision, self.state.timestamp);
            self.entries_by_revision.insert(self.state.revision, self.state.entries.clone());
        }
        let history_bytes_max = self.history_bytes_max.min(self.state.history_capacity());
        while let Some(&(revision, bytes)) = self.history.front() {
            let is_history_full = has_changes && self.history_bytes > history_bytes_max;
            if revision >= self.state.oldest && !(is_history_full && revision < self.state.revision) {
                break;
            }
            self.state.oldest = self.state.oldest.max(revision.next());
            self.history_bytes -= bytes;
            self.history.pop_front();
        }
    }
}
