//! Leases. A lease has a time to live (TTL). When the lease expires or is revoked, the keys attached to it are deleted.
//!
//! All times are log time, which advances only by log entries. So replicas agree on when a lease expires, and leader
//! elections do not count against a TTL. However long the leader is paused, log time then advances by only a bounded
//! step. So the leases do not all expire at once when the leader resumes.

use super::{
    key::{Key, change_work, visit_work},
    scrub::{HashSummed, SumCheck},
};
use crate::watch::deletion_bytes;
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::ops::{Bound, RangeBounds};
use iosdb_core::{
    LeaseId, Nanos, Time,
    audit::{self, AuditResult},
    service::{Capture, Captured, ScrubResult, hash_words},
    work::{self, Meter, Work},
};

/// The shortest time to live. A client needs some time to refresh a lease.
pub const TTL_MIN: Nanos = Nanos::millis(100);
/// The longest time to live, a hundred years. This limit keeps sums of times within 64 bits.
pub const TTL_MAX: Nanos = Nanos::secs(100 * 365 * 24 * 3600);

/// Approximate memory use of a lease without keys, in bytes.
pub(super) const LEASE_BYTES: u64 = 150;

/// The TTL and expiry time of a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Expiry {
    pub ttl: Nanos,
    /// The lease expires when log time reaches this.
    pub end: Time,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Lease {
    expiry: Expiry,
    /// The number of keys that are attached.
    key_count: usize,
    /// The size of the watch events for the deletion of all these keys. When the lease expires or is revoked, the keys
    /// are deleted at a single revision.
    deletion_bytes: usize,
    deletion_work: Work,
}

pub(super) fn deletion_work(key: &[u8]) -> Work {
    visit_work(key) + change_work(key)
}

/// All leases.
///
/// - `by_expiry` holds one entry per lease, ordered by expiry time.
/// - `keys` holds the keys of all leases. A set for each lease would take several times the memory, because most leases
///   have only one key.
/// - `fingerprint` is the sum of the leases' hashes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Leases {
    leases: BTreeMap<LeaseId, Lease>,
    by_expiry: BTreeSet<(Time, LeaseId)>,
    keys: BTreeSet<(LeaseId, Key)>,
    fingerprint: u64,
    /// The next [consecutive id](super::lease_ids) in a restored cluster. It is 0 in a cluster that was never restored.
    pub id_counter: u64,
    capture: Option<Capture<LeaseId, Expiry>>,
    check: SumCheck<LeaseId>,
}

/// The part of [`Leases::keys`] that holds the keys of `lease` from `first` on.
fn key_range(lease: LeaseId, first: Key) -> impl RangeBounds<(LeaseId, Key)> {
    let next_lease = lease.0.checked_add(1).map(|id| (LeaseId(id), Key::new(b"")));
    (Bound::Included((lease, first)), next_lease.map_or(Bound::Unbounded, Bound::Excluded))
}

impl Expiry {
    fn hash(self, lease: LeaseId) -> u64 {
        hash_words([lease.0, self.ttl.0, self.end.0])
    }
}

impl Leases {
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint.wrapping_add(self.id_counter)
    }

    /// Takes the next id from the counter. Skips ids that are in use, which clients may have chosen themselves.
    pub fn next_from_counter(&mut self) -> LeaseId {
        let lease = (self.id_counter..).map(LeaseId).find(|lease| !self.exists(*lease));
        let lease = lease.expect("there are fewer leases than numbers");
        self.id_counter = lease.0 + 1;
        lease
    }

    /// The log time at which the next lease expires.
    pub fn next_expiry(&self) -> Option<Time> {
        self.by_expiry.first().map(|(end, _)| *end)
    }

    /// The lease that expires first, if it has expired at `log_time`.
    pub fn next_expired(&self, log_time: Time) -> Option<LeaseId> {
        self.by_expiry.first().filter(|(end, _)| *end <= log_time).map(|(_, lease)| *lease)
    }

    pub fn exists(&self, lease: LeaseId) -> bool {
        self.leases.contains_key(&lease)
    }

    /// The [`Expiry`] of a lease that has not expired.
    pub fn expiry(&self, lease: LeaseId, log_time: Time) -> Option<Expiry> {
        self.leases.get(&lease).map(|lease| lease.expiry).filter(|expiry| expiry.end > log_time)
    }

    /// The keys of a lease, in order.
    pub fn keys(&self, lease: LeaseId) -> impl DoubleEndedIterator<Item = &Key> {
        self.keys.range(key_range(lease, Key::new(b""))).map(|(_, key)| key)
    }

    pub fn key_count(&self, lease: LeaseId) -> usize {
        self.leases.get(&lease).map_or(0, |lease| lease.key_count)
    }

    /// The lease's first key at or after `from`.
    pub fn first_key_from(&self, lease: LeaseId, from: &[u8]) -> Option<&Key> {
        self.keys_from(lease, &Key::new(from)).next()
    }

    pub fn keys_from<'l>(&'l self, lease: LeaseId, from: &Key) -> impl Iterator<Item = &'l Key> + use<'l> {
        self.keys.range(key_range(lease, from.clone())).map(|(_, key)| key)
    }

    /// Like [`Leases::ids_from`], but includes the leases that have expired and are not removed yet.
    pub fn all_ids_from(&self, lease: LeaseId) -> impl Iterator<Item = LeaseId> {
        self.leases.range(lease..).map(|(id, _)| *id)
    }

    /// The work of deleting all keys of a lease.
    pub fn deletion_work(&self, lease: LeaseId) -> Work {
        self.leases.get(&lease).map_or(0, |lease| lease.deletion_work)
    }

    /// The leases that have expired by `log_time`, in order of expiry.
    pub fn expired(&self, log_time: Time) -> impl Iterator<Item = LeaseId> {
        self.by_expiry.iter().take_while(move |(end, _)| *end <= log_time).map(|(_, lease)| *lease)
    }

    /// Whether the lease already holds this key, or can add it and still be deleted within the limits.
    pub fn can_attach(&self, id: LeaseId, key: &[u8], bytes_max: usize, work_max: Work) -> bool {
        let Some(lease) = self.leases.get(&id) else { return false };
        lease.deletion_bytes + deletion_bytes(key) <= bytes_max && lease.deletion_work + deletion_work(key) <= work_max
            || self.keys.contains(&(id, Key::new(key)))
    }

    pub fn count(&self) -> usize {
        self.leases.len()
    }

    /// Approximate memory of all leases, without their keys.
    pub fn bytes(&self) -> u64 {
        LEASE_BYTES * self.leases.len() as u64
    }

    /// The unexpired leases, in the order of their ids, starting at `lease`.
    pub fn ids_from(&self, lease: LeaseId, log_time: Time, meter: &Meter) -> impl Iterator<Item = LeaseId> {
        let is_alive = move |(_, lease): &(&LeaseId, &Lease)| lease.expiry.end > log_time;
        self.leases.range(lease..).inspect(|_| meter.charge(work::SKIP)).filter(is_alive).map(|(id, _)| *id)
    }

    /// Creates a lease with an id that is not in use.
    pub fn grant(&mut self, lease: LeaseId, expiry: Expiry) {
        self.save_for_snapshot(lease);
        self.replace_hash(lease, 0, expiry.hash(lease));
        self.by_expiry.insert((expiry.end, lease));
        let before = self.leases.insert(lease, Lease { expiry, key_count: 0, deletion_bytes: 0, deletion_work: 0 });
        assert!(before.is_none(), "lease {lease} is granted twice");
    }

    /// Gives a lease its full TTL again. Returns the TTL, or `None` if the lease has expired or does not exist.
    pub fn refresh(&mut self, lease: LeaseId, log_time: Time) -> Option<Nanos> {
        let before = self.expiry(lease, log_time)?;
        self.save_for_snapshot(lease);
        let expiry = Expiry { end: log_time + before.ttl, ..before };
        self.replace_hash(lease, before.hash(lease), expiry.hash(lease));
        self.by_expiry.remove(&(before.end, lease));
        self.by_expiry.insert((expiry.end, lease));
        self.leases.get_mut(&lease).expect("the lease was found above").expiry = expiry;
        Some(expiry.ttl)
    }

    /// Removes a lease, and returns its keys.
    pub fn remove(&mut self, lease: LeaseId) -> Option<Vec<Key>> {
        self.save_for_snapshot(lease);
        let Lease { expiry, .. } = self.leases.remove(&lease)?;
        self.replace_hash(lease, expiry.hash(lease), 0);
        self.by_expiry.remove(&(expiry.end, lease));
        Some(self.keys.extract_if(key_range(lease, Key::new(b"")), |_| true).map(|(_, key)| key).collect())
    }

    fn replace_hash(&mut self, lease: LeaseId, before: u64, after: u64) {
        self.fingerprint = self.fingerprint.wrapping_sub(before).wrapping_add(after);
        self.check.replace(&lease, before, after);
    }

    /// Mutable access to the expiry of lease number `choice`, modulo the number of leases. It bypasses the hashes, so
    /// that [`super::Store::flip_bit`] can simulate memory corruption.
    pub fn item_to_corrupt(&mut self, choice: usize) -> Option<&mut Expiry> {
        let position = choice.checked_rem(self.count())?;
        self.leases.values_mut().nth(position).map(|lease| &mut lease.expiry)
    }

    /// Moves a key from one lease to another, after the key was written or deleted. Either lease may be
    /// [`LeaseId::NONE`], or may have been removed.
    pub fn move_key(&mut self, key: &Key, from: LeaseId, to: LeaseId) {
        if from == to {
            return;
        }
        let bytes = deletion_bytes(key.as_slice());
        if let Some(lease) = self.leases.get_mut(&from)
            && self.keys.remove(&(from, key.clone()))
        {
            lease.key_count -= 1;
            lease.deletion_bytes -= bytes;
            lease.deletion_work -= deletion_work(key.as_slice());
        }
        if let Some(lease) = self.leases.get_mut(&to)
            && self.keys.insert((to, key.clone()))
        {
            lease.key_count += 1;
            lease.deletion_bytes += bytes;
            lease.deletion_work += deletion_work(key.as_slice());
        }
    }

    /// Replaces the stored copy of a key of `lease`, which may be [`LeaseId::NONE`], with an equal key.
    pub fn replace_key(&mut self, lease: LeaseId, key: &Key) {
        if self.exists(lease) {
            self.keys.replace((lease, key.clone()));
        }
    }

    /// Checks the keys, expiries and hash of the leases. `attached` holds a pair (lease, key) for every key in the
    /// store that is attached to a lease.
    pub fn audit(&self, attached: BTreeSet<(LeaseId, &Key)>, has_snapshot: bool) -> AuditResult {
        let leases = || self.leases.iter();
        audit::compare("keys of leases", self.keys.iter().map(|(id, key)| (*id, key)).collect(), attached)?;
        for (id, lease) in leases() {
            audit::compare("number of keys of a lease", lease.key_count, self.keys(*id).count())?;
            let bytes = self.keys(*id).map(|key| deletion_bytes(key.as_slice())).sum();
            audit::compare("deletion bytes of a lease", lease.deletion_bytes, bytes)?;
            let work = self.keys(*id).map(|key| deletion_work(key.as_slice())).sum();
            audit::compare("deletion work of a lease", lease.deletion_work, work)?;
        }
        let by_expiry = leases().map(|(id, lease)| (lease.expiry.end, *id)).collect();
        audit::compare("expiry queue of leases", &self.by_expiry, &by_expiry)?;
        audit::require(has_snapshot || self.capture.is_none(), "leases are saved for a snapshot that has ended")?;
        let hashes = leases().map(|(id, lease)| lease.expiry.hash(*id));
        audit::compare("hash of leases", self.fingerprint, hashes.fold(0, u64::wrapping_add))
    }

    // ---- Snapshots.

    /// Saves a lease's [`Expiry`] for the snapshot in progress. Called before the lease changes.
    fn save_for_snapshot(&mut self, lease: LeaseId) {
        if let Some(capture) = &mut self.capture {
            capture.save_original(&lease, || self.leases.get(&lease).map(|lease| lease.expiry));
        }
    }

    /// The approximate memory use of the leases that are saved for the snapshot in progress, in bytes.
    pub fn bytes_saved_for_snapshot(&self) -> u64 {
        self.capture.as_ref().map_or(0, |capture| LEASE_BYTES * capture.saved_count() as u64)
    }

    pub fn snapshot_begin(&mut self) {
        self.capture = Some(Capture::begin());
        self.check.unwritten = self.fingerprint;
    }

    /// Passes the next lease of the snapshot to `take`.
    pub fn snapshot_next(&mut self, take: impl FnOnce(LeaseId, Expiry)) -> Captured {
        let Some(capture) = &mut self.capture else { return Captured::End };
        let first = |from: Bound<&LeaseId>| {
            self.leases.range((from, Bound::Unbounded)).next().map(|(id, lease)| (id, &lease.expiry))
        };
        let captured = capture.step(first, |lease, expiry| {
            self.check.unwritten = self.check.unwritten.wrapping_sub(expiry.hash(*lease));
            take(*lease, *expiry);
        });
        if captured == Captured::End {
            self.capture = None;
        }
        captured
    }

    pub fn snapshot_end(&mut self) {
        self.capture = None;
    }

    /// Whether this lease id is valid as the next one in a snapshot: ids must be nonzero and ascending.
    pub fn is_valid_next_id(&self, lease: LeaseId) -> bool {
        lease != LeaseId::NONE && self.leases.last_key_value().is_none_or(|(last, _)| *last < lease)
    }
}

impl HashSummed for Leases {
    fn scrub(&mut self, budget: &mut Work) -> ScrubResult {
        self.check.step(&self.leases, self.fingerprint, budget, |id, Lease { expiry, .. }| {
            self.by_expiry.contains(&(expiry.end, *id)).then(|| (expiry.hash(*id), 0))
        })
    }

    fn unwritten_sum(&self) -> u64 {
        self.check.unwritten
    }
}
