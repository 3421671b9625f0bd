//! Random requests with every operation, condition and option of the store, all on the same few keys and leases.
//!
//! Revisions, versions and values are sampled near those of the model's current state, because bugs are most likely at
//! such boundaries. The requests may read any key, but change only those of a [`KeyGroup`].

use super::{KeyGroup, State};
use crate::system_under_test::Random;
use iosdb_core::{
    LeaseId, Nanos, Revision,
    backup::RESTORE_GAP,
    message::{Alarm, AlarmKind},
};
use iosdb_store::{
    ChangeQuery, Codec, Compare, Keys, List, Measure, Metadata, Operation, Order, Part, Put, PutLease, Range, Relation,
    SizeQuery, SortBy, Target, auth::AuthRequest, encode_list,
};

/// Prefixes of the keys of random requests. The first contains the others.
pub const QUOTA_PREFIXES: [&[u8]; 3] = [b"~", b"~a", b"~b"];
const SEQUENTIAL_PREFIX: &[u8] = b"~a/";
/// The last value is longer than `SLACK_BYTES`: a store that is above its quota still admits writes that add at most
/// that many bytes.
const VALUES: [&[u8]; 8] = [b"", b"0", b"1", b"2", b"-7", b"9223372036854775807", b"text", &[b'v'; 70]];
/// The lease ids that clients choose. As a signed number, the last one is negative.
const LEASES: [LeaseId; 3] = [LeaseId(1 << 59), LeaseId((1 << 59) + 1), LeaseId(u64::MAX - (1 << 59))];
/// The longest time to live of a lease.
const TTL_MAX_MS: u64 = 1000;
/// Alarms name member ids below this number.
pub const ALARM_MEMBERS: u64 = 2;
/// How deeply `If` operations may be nested.
const DEPTH_MAX: u32 = 2;

pub fn is_random_key(key: &[u8]) -> bool {
    key.starts_with(b"~")
}

pub fn random_key(number: u64) -> &'static [u8] {
    KeyGroup::RANDOM.keys[number as usize % KeyGroup::RANDOM.keys.len()]
}

pub struct RandomRequests<'a> {
    pub random: Random,
    pub state: &'a State,
    pub group: KeyGroup,
    /// The last lease granted to this client. Requests use only this lease and those in `LEASES`, because any other
    /// lease may belong to another client.
    pub granted_lease: LeaseId,
    pub raises_alarms: bool,
    /// Whether all leases get the same time to live and are refreshed together, so that they expire in one batch.
    pub aligns_leases: bool,
}

impl RandomRequests<'_> {
    pub fn request(&mut self) -> Vec<u8> {
        match self.random.below(12) {
            0..3 => self.exclusive_operation(),
            5 if self.one_in(2) => self.size_query(),
            4 => self.next_page_after_compaction().unwrap_or_else(|| self.operations(1, 0, false)),
            3..6 => self.operations(1, 0, false),
            6 => [encode_list(&[Operation::AllowRewrites]), self.operations(2, 0, true)].concat(),
            7 => [encode_list(&[Operation::AllowLarge]), self.operations(1, 0, true)].concat(),
            _ => self.operations(1, 0, true),
        }
    }

    /// Grants one of the leases, or refreshes those that exist, in any order. Some leases are left to expire.
    pub fn grant_or_refresh(&mut self) -> Vec<u8> {
        let lease = *self.random.pick(&LEASES);
        if !self.state.leases.contains_key(&lease) {
            let ttl = Nanos::millis(*self.random.pick(&[TTL_MAX_MS / 10, TTL_MAX_MS / 8, TTL_MAX_MS]));
            return encode_list(&[Operation::Grant { lease, ttl }]);
        }
        if self.one_in(2) {
            return self.operations(1, 0, true);
        }
        let others = LEASES.into_iter().filter(|other| *other != lease && self.state.leases.contains_key(other));
        let leases = encode_list(&Vec::from_iter([lease].into_iter().chain(others)));
        encode_list(&[Operation::Refresh { leases: List::new(&leases) }])
    }

    /// Sets a quota that the next writes may or may not exceed, or writes several keys.
    pub fn set_quota_or_write(&mut self) -> Vec<u8> {
        if !self.one_in(6) {
            return self.operations(2, DEPTH_MAX, true);
        }
        let prefix = *self.random.pick(&QUOTA_PREFIXES);
        let limit = (self.state.bytes_below(prefix) + self.random.below(400)).saturating_sub(200);
        AuthRequest::SetQuota { prefix, limit: (!self.one_in(8)).then_some(limit) }.to_bytes().into()
    }

    /// A request in which only one operation needs permissions. That operation may be nested in `If` operations, at any
    /// depth and in either branch. In a longer request, the denial of one operation could hide a missing permission
    /// check for another operation.
    pub fn single_operation(&mut self) -> Vec<u8> {
        let leases: Vec<LeaseId> = LEASES.into_iter().filter(|lease| self.state.leases.contains_key(lease)).collect();
        match self.random.below(6) {
            0 if leases.is_empty() => {
                return encode_list(&[Operation::Grant { lease: LEASES[0], ttl: Nanos::millis(TTL_MAX_MS) }]);
            }
            0 => return encode_list(&[Operation::ShowLease { lease: *self.random.pick(&leases), keys: true }]),
            _ => {}
        }
        let operations = self.operations(1, DEPTH_MAX, true);
        let mut request = encode_list(&Vec::from_iter(List::<Operation<'_>>::new(&operations).items().next()));
        for _ in 0..self.random.below(u64::from(DEPTH_MAX) + 1) {
            let inner = List::new(&request);
            let empty = List::new(&[]);
            let (then, otherwise) = if self.one_in(2) { (inner, empty) } else { (empty, inner) };
            request = encode_list(&[Operation::If { compares: List::new(&[]), then, otherwise }]);
        }
        request
    }

    /// A read of the history: either the changes of some keys, or the revision that was current at some time.
    pub fn history_request(&mut self) -> Vec<u8> {
        if self.one_in(3) {
            let age_max = *self.random.pick(&[2, 50, 2000]);
            let time = self.state.timestamp.time - Nanos::millis(self.random.below(age_max));
            return encode_list(&[Operation::RevisionAt { time }]);
        }
        // The cursor counts changes, and the cluster has made about one change per revision since its start.
        // The remainder leaves out the jump that the revision makes at a simulated restore.
        let cursor = 1 + self.random.below(2 * (self.state.revision.0 % RESTORE_GAP) + 1);
        encode_list(&[Operation::Changes(ChangeQuery {
            keys: self.keys(),
            first: if self.one_in(3) { self.revision() } else { Revision(0) },
            last: if self.one_in(3) { self.revision() } else { Revision(u64::MAX) },
            newest_first: !self.one_in(3),
            cursor: self.one_in(3).then_some(cursor),
            // A longer page would add noticeably to the load on the cluster.
            limit: self.limit().min(8),
            value_bytes: self.limit(),
            previous: self.one_in(2),
        })])
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    /// An operation that must be the only one of its request.
    fn exclusive_operation(&mut self) -> Vec<u8> {
        let leases = if self.aligns_leases { encode_list(&LEASES) } else { encode_list(&[self.lease(), self.lease()]) };
        let operation = match self.random.below(if self.raises_alarms { 19 } else { 16 }) {
            0..6 => {
                let lease = if self.one_in(3) { LeaseId::NONE } else { *self.random.pick(&LEASES) };
                let ttl_ms = if self.aligns_leases { TTL_MAX_MS / 3 } else { self.random.below(TTL_MAX_MS) };
                Operation::Grant { lease, ttl: Nanos::millis(ttl_ms) }
            }
            6..8 => Operation::Refresh { leases: List::new(&leases) },
            8 => Operation::Revoke { lease: self.lease() },
            9..11 => Operation::ShowLease { lease: self.lease(), keys: !self.one_in(3) },
            11 => Operation::Leases { from: self.lease() },
            12..15 => Operation::Compact { revision: self.revision() },
            15 => Operation::RaiseRevision { revision: Revision(self.state.revision.0 + self.random.below(5) - 1) },
            _ => match self.state.alarms.first().filter(|_| !self.one_in(4)) {
                Some(alarm) => Operation::Alarm { alarm: *alarm, is_active: false },
                None => {
                    let kind = *self.random.pick(&[AlarmKind::NoSpace, AlarmKind::Corrupt]);
                    Operation::Alarm {
                        alarm: Alarm { member: self.random.below(ALARM_MEMBERS), kind },
                        is_active: self.one_in(2),
                    }
                }
            },
        };
        encode_list(&[operation])
    }

    fn operations(&mut self, count_min: u64, depth: u32, may_write: bool) -> Vec<u8> {
        let mut bytes = Vec::new();
        for _ in 0..count_min + self.random.below(3) {
            let operation = match self.random.below(if may_write { 16 } else { 4 }) {
                0 | 4 if depth < DEPTH_MAX && !self.one_in(4) => {
                    let compares: Vec<Compare<'_>> = (0..self.random.below(3)).map(|_| self.compare()).collect();
                    let compares = encode_list(&compares);
                    let [then, otherwise] = [(); 2].map(|()| self.operations(0, depth + 1, may_write));
                    let then = List::new(&then);
                    let otherwise = List::new(&otherwise);
                    Operation::If { compares: List::new(&compares), then, otherwise }.encode(&mut bytes);
                    continue;
                }
                0..5 => Operation::Range(self.range()),
                5..7 => Operation::Delete { keys: self.keys(), limit: self.limit(), previous: self.one_in(2) },
                7 => Operation::Increment { key: self.key(), by: *self.random.pick(&[1, 1, -3, i64::MAX]) },
                8 => Operation::PutSequential { prefix: SEQUENTIAL_PREFIX, value: self.value(), lease: self.lease() },
                _ => {
                    let value = self.value();
                    let value = (!self.one_in(8)).then_some(value);
                    let lease = if self.one_in(8) { PutLease::Keep } else { PutLease::To(self.lease()) };
                    Operation::Put(Put { key: self.key(), value, lease, previous: self.one_in(2) })
                }
            };
            operation.encode(&mut bytes);
        }
        bytes
    }

    fn range(&mut self) -> Range<'static> {
        let part = *self.random.pick(&[Part::Entries, Part::Entries, Part::Keys, Part::Count]);
        // A read of all keys omits the values: large values of other workloads would add noticeably to the load.
        let keys = if part != Part::Entries && self.one_in(3) { Keys::ALL } else { self.keys() };
        let mut range = Range { part, limit: self.limit(), ..Range::new(keys) };
        if self.one_in(2) {
            range.at = if self.one_in(32) { Range::NEGATIVE_REVISION } else { self.revision() };
        }
        if self.one_in(3) {
            let fields = [SortBy::Key, SortBy::Version, SortBy::Created, SortBy::Modified, SortBy::Value];
            range.order = Order { by: *self.random.pick(&fields), descending: self.one_in(2) };
        }
        for filter in [&mut range.modified, &mut range.created] {
            let Metadata { created, modified, .. } = self.metadata(None);
            let bound = *self.random.pick(&[created, modified]);
            match self.random.below(12) {
                0 => filter.0 = bound,
                1 => filter.1 = bound,
                _ => {}
            }
        }
        range
    }

    /// Sometimes reads a revision that has just been compacted, as the next page of a long read does. Real pages follow
    /// each other so quickly that a compaction hardly ever falls between two of them.
    fn next_page_after_compaction(&mut self) -> Option<Vec<u8>> {
        let is_compacted = self.state.oldest > Revision(2);
        if !is_compacted || self.one_in(2) {
            return None;
        }
        let at = Revision(self.state.oldest.0 - 1 - self.random.below(2));
        let range = Range { at, continuation: Some(0), ..Range::new(self.keys()) };
        Some(encode_list(&[Operation::Range(range)]))
    }

    fn size_query(&mut self) -> Vec<u8> {
        let prefix = *self.random.pick(&["", "~", "~", "~a", "~a/", "~b/a"].map(str::as_bytes));
        let text = *self.random.pick(&["", "A", "a/", "~b", "Bytes", "000"].map(str::as_bytes));
        let depth = self.random.below(4) as u8;
        let measures = [Measure::Keys { depth }, Measure::History { depth }, Measure::Children, Measure::Matches(text)];
        let measure = *self.random.pick(&measures);
        let cursor = match measure {
            _ if self.one_in(2) => Vec::new(),
            Measure::History { .. } if !self.one_in(8) => {
                [self.revision().0, self.random.below(3)].map(u64::to_le_bytes).concat()
            }
            _ => self.key().to_vec(),
        };
        encode_list(&[Operation::Sizes(SizeQuery { prefix, measure, cursor: &cursor, limit: self.limit() })])
    }

    fn compare(&mut self) -> Compare<'static> {
        let keys = self.keys();
        let Metadata { created, modified, version, .. } = self.metadata(Some(keys));
        let mut near = |number: u64| (number + self.random.below(3)).saturating_sub(1);
        let created = Revision(near(created.0));
        let modified = Revision(near(modified.0));
        let version = near(version);
        let targets = [
            Target::Value(self.value()),
            Target::Version(version),
            Target::Created(created),
            Target::Modified(modified),
            Target::Lease(self.lease()),
        ];
        let relation = *self.random.pick(&[Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater]);
        Compare { keys, relation, target: *self.random.pick(&targets) }
    }

    /// The metadata of a random existing key within `keys`. `None` stands for all keys of the group.
    fn metadata(&mut self, keys: Option<Keys<'_>>) -> Metadata {
        match &self.state.entries.within(keys.unwrap_or(self.group.starting_at(self.group.keys[0])))[..] {
            [] => Metadata::default(),
            entries => self.random.pick(entries).metadata,
        }
    }

    fn key(&mut self) -> &'static [u8] {
        self.group.keys[self.random.below(self.group.keys.len() as u64) as usize]
    }

    fn value(&mut self) -> &'static [u8] {
        VALUES[self.random.below(VALUES.len() as u64) as usize]
    }

    /// A random key or interval. A few intervals are empty, or end before they begin.
    fn keys(&mut self) -> Keys<'static> {
        let first = self.key();
        let second = self.key();
        match self.random.below(8) {
            0..3 => Keys::One(first),
            3..5 => self.group.starting_at(first.min(second)),
            5..7 => Keys::Between(first.min(second), first.max(second)),
            _ => Keys::Between(first, second),
        }
    }

    fn limit(&mut self) -> u32 {
        if self.one_in(2) { u32::MAX } else { self.random.below(4) as u32 }
    }

    /// A revision that is near the current revision, near the oldest retained revision, or anywhere between the two.
    fn revision(&mut self) -> Revision {
        let oldest = self.state.oldest.0;
        let current = self.state.revision.0;
        Revision(match self.random.below(8) {
            0..2 => current,
            2..4 => (current + 1).saturating_sub(self.random.below(6)),
            4 => (oldest + 1).saturating_sub(self.random.below(3)),
            _ => oldest + self.random.below(current - oldest + 1),
        })
    }

    /// Either `LeaseId::NONE`, or the id of a lease that most likely exists.
    fn lease(&mut self) -> LeaseId {
        let lease = if self.one_in(4) { self.granted_lease } else { *self.random.pick(&LEASES) };
        let is_wanted = if self.state.leases.contains_key(&lease) { !self.one_in(4) } else { self.one_in(12) };
        if is_wanted { lease } else { LeaseId::NONE }
    }
}
