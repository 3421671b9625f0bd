//! The store's requests, and their encoding.
//!
//! A request is a list of operations, executed atomically and in order. [`Operation::If`] holds further operations, so
//! a request with one of it is a transaction. Decoding copies nothing.
//!
//! ```text
//! request    operation+
//! operation  01  flags u8  keys  [at u64] [limit u32] [order u8] [modified u64 u64] [created u64 u64]
//!                                                            range
//!            02  flags u8  key  [value]  [lease u64]         put
//!            03  flags u8  keys  [limit u32]                 delete
//!            04  key  by i64                                 increment
//!            05  prefix  value  lease u64                    put sequential
//!            06  compares  operations  operations            if, then, else: three lists
//!            07  lease u64  ttl u64                          grant a lease
//!            08  list of u64                                 refresh leases
//!            09  lease u64                                   revoke a lease
//!            0a  lease u64  keys u8                          show a lease
//!            0b  from u64                                    list leases
//!            0c  revision u64                                compact
//!            0d  revision u64                                raise the revision
//!            0e                                              allow rewrites
//!            0f  member u64  kind u8  active u8              raise or clear an alarm
//! keys       00 key | 01 from to | 02 from
//! compare    keys  relation u8  target u8  (value | u64)
//! ```
//! Keys, values and lists are encoded as a length (u32) and that many bytes. Integers are little-endian. `flags` say
//! which optional fields follow.

use super::{
    codec::{Cursor, Item, List, push_bytes, push_words},
    transaction::Compare,
};
use alloc::{collections::BTreeSet, vec::Vec};
use bytes::Bytes;
use core::fmt;
use iosdb_core::{
    ids::{LeaseId, Revision},
    message::{Alarm, AlarmKind},
    service::Access,
    time::Span,
};

/// Maximum number of operations in one request, those inside of [`Operation::If`] included. Etcd has no fixed limit;
/// its default is 128.
pub const OPERATIONS_MAX: usize = 1024;
/// The highest revision for [`Operation::Raise`]. It leaves more revisions than a store can ever use.
pub const RAISED_MAX: Revision = Revision(1 << 62);
/// How deep [`Operation::If`] may be nested. Clients of etcd nest transactions ten deep.
pub const DEPTH_MAX: usize = 16;

/// A key, or an interval of keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys<'a> {
    One(&'a [u8]),
    /// From the first key on and before the second one.
    Between(&'a [u8], &'a [u8]),
    /// This key and all after it.
    From(&'a [u8]),
}

impl<'a> Keys<'a> {
    pub const ALL: Keys<'static> = Keys::From(b"");

    /// The keys that start with `prefix` and are not before `from`. `end` is where the interval keeps its end.
    pub fn with_prefix(prefix: &'a [u8], from: &'a [u8], end: &'a mut Vec<u8>) -> Self {
        end.clear();
        end.extend_from_slice(prefix);
        while end.last() == Some(&u8::MAX) {
            end.pop();
        }
        let from = from.max(prefix);
        let Some(last) = end.last_mut() else { return Keys::From(from) };
        *last += 1;
        Keys::Between(from, end)
    }

    /// The first key that can be among them.
    pub fn first(&self) -> &'a [u8] {
        match *self {
            Keys::One(key) | Keys::Between(key, _) | Keys::From(key) => key,
        }
    }

    /// Those of the keys that are not before `from`.
    pub fn starting_at(&self, from: &'a [u8]) -> Self {
        match *self {
            Keys::One(key) => Keys::One(key),
            Keys::Between(first, end) => Keys::Between(first.max(from), end),
            Keys::From(first) => Keys::From(first.max(from)),
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match *self {
            Keys::One(one) => one == key,
            Keys::Between(first, end) => first <= key && key < end,
            Keys::From(first) => first <= key,
        }
    }

    /// The length of its longest bound, for size limits.
    pub(super) fn longest(&self) -> &'a [u8] {
        match *self {
            Keys::Between(first, end) if end.len() > first.len() => end,
            _ => self.first(),
        }
    }
}

impl<'a> Item<'a> for Keys<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Keys::One(key) => {
                out.push(0);
                push_bytes(out, key);
            }
            Keys::Between(first, end) => {
                out.push(1);
                push_bytes(out, first);
                push_bytes(out, end);
            }
            Keys::From(first) => {
                out.push(2);
                push_bytes(out, first);
            }
        }
    }

    #[inline]
    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        Some(match from.u8()? {
            0 => Keys::One(from.bytes()?),
            1 => Keys::Between(from.bytes()?, from.bytes()?),
            2 => Keys::From(from.bytes()?),
            _ => return None,
        })
    }
}

/// The parts of each entry that a range returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Part {
    #[default]
    Entries,
    Keys,
    /// Only the number of keys.
    Count,
}

/// The order of a range's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Order {
    pub by: By,
    pub descending: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum By {
    #[default]
    Key,
    Version,
    Created,
    Modified,
    Value,
}

/// A read of keys. It returns at most what fits into a reply; the reply then says where to go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range<'a> {
    pub keys: Keys<'a>,
    /// The state to read: as it was at this revision. `Revision(0)` reads the current state.
    pub at: Revision,
    /// Maximum number of keys to return.
    pub limit: u32,
    pub order: Order,
    pub part: Part,
    /// Only keys whose last write is within these revisions, both included.
    pub modified: (Revision, Revision),
    /// Only keys that were created within these revisions, both included.
    pub created: (Revision, Revision),
}

const ANY: (Revision, Revision) = (Revision(0), Revision(u64::MAX));

impl<'a> Range<'a> {
    /// A value of `at` that stands for the negative revisions of etcd. It is refused as compacted.
    pub const NEGATIVE: Revision = Revision(1 << 63);

    /// All entries of these keys in the current state, in the order of their keys.
    pub const fn new(keys: Keys<'a>) -> Self {
        let order = Order { by: By::Key, descending: false };
        Self { keys, at: Revision(0), limit: u32::MAX, order, part: Part::Entries, modified: ANY, created: ANY }
    }

    pub(super) fn is_filtered(&self) -> bool {
        (self.modified, self.created) != (ANY, ANY)
    }
}

/// A write of one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Put<'a> {
    pub key: &'a [u8],
    /// `None` keeps the current value, and fails without one.
    pub value: Option<&'a [u8]>,
    pub lease: Attach,
    /// Return the entry as it was before.
    pub previous: bool,
}

/// The lease of a key after a write. The key is deleted when the lease ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Attach {
    /// This one, or none.
    To(LeaseId),
    /// The one that the key has. Fails if there is no such key.
    Keep,
}

/// An operation of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation<'a> {
    Range(Range<'a>),
    Put(Put<'a>),
    /// Deletes keys that exist.
    Delete {
        keys: Keys<'a>,
        /// Maximum number of keys to delete, the first ones in order.
        limit: u32,
        /// Return the deleted entries.
        previous: bool,
    },
    /// Adds to a value that is a decimal number of 64 bits with a sign. An absent key counts as 0.
    Increment {
        key: &'a [u8],
        by: i64,
    },
    /// Creates a unique key: the prefix, the revision in 16 hexadecimal digits, and the number of the operation in 4.
    PutSequential {
        prefix: &'a [u8],
        value: &'a [u8],
        lease: LeaseId,
    },
    /// Executes `then` if all compares hold, `otherwise` if not. All compares of a request are evaluated on the state
    /// before it.
    If {
        compares: List<'a, Compare<'a>>,
        then: List<'a, Operation<'a>>,
        otherwise: List<'a, Operation<'a>>,
    },
    /// Creates a lease. With [`LeaseId::NONE`] the store chooses the id.
    Grant {
        lease: LeaseId,
        ttl: Span,
    },
    /// Starts the time of these leases again.
    Refresh {
        leases: List<'a, LeaseId>,
    },
    /// Ends a lease and deletes its keys.
    Revoke {
        lease: LeaseId,
    },
    /// Returns a lease's time to live, the rest of it, and its keys if `keys` is set.
    ShowLease {
        lease: LeaseId,
        keys: bool,
    },
    /// Returns the ids of all leases from this one on.
    Leases {
        from: LeaseId,
    },
    /// Forgets changes before this revision. Older states can no longer be read or watched.
    Compact {
        revision: Revision,
    },
    /// Lets the next change get a revision above this one. Used to continue the revisions of another store.
    Raise {
        revision: Revision,
    },
    /// Lets the operations after it change a key that this request has changed already. Each change is an event. Etcd
    /// accepts some transactions that put and delete the same key.
    AllowRewrites,
    /// Raises or clears an alarm. The revision stays.
    Alarm {
        alarm: Alarm,
        is_active: bool,
    },
}

impl<'a> Operation<'a> {
    pub const fn get(key: &'a [u8]) -> Self {
        Operation::Range(Range::new(Keys::One(key)))
    }

    pub const fn put(key: &'a [u8], value: &'a [u8]) -> Self {
        Operation::put_with_lease(key, value, LeaseId::NONE)
    }

    /// Writes a key that is deleted when the lease ends.
    pub const fn put_with_lease(key: &'a [u8], value: &'a [u8], lease: LeaseId) -> Self {
        Operation::Put(Put { key, value: Some(value), lease: Attach::To(lease), previous: false })
    }

    pub const fn delete(key: &'a [u8]) -> Self {
        Operation::Delete { keys: Keys::One(key), limit: u32::MAX, previous: false }
    }

    /// The number of keys.
    pub const fn count(keys: Keys<'a>) -> Self {
        Operation::Range(Range { part: Part::Count, ..Range::new(keys) })
    }

    /// Whether it can change the store.
    pub fn writes(&self) -> bool {
        match self {
            Operation::Range(_) | Operation::ShowLease { .. } | Operation::Leases { .. } => false,
            Operation::If { then, otherwise, .. } => {
                [then, otherwise].iter().any(|list| list.into_iter().flatten().any(|operation| operation.writes()))
            }
            _ => true,
        }
    }

    /// Its name, for error messages.
    pub fn name(&self) -> &'static str {
        match self {
            Operation::Range(_) => "range",
            Operation::Put(_) => "put",
            Operation::Delete { .. } => "delete",
            Operation::Increment { .. } => "increment",
            Operation::PutSequential { .. } => "sequential put",
            Operation::If { .. } => "transaction",
            Operation::Grant { .. } => "lease grant",
            Operation::Refresh { .. } => "lease refresh",
            Operation::Revoke { .. } => "lease revocation",
            Operation::ShowLease { .. } => "lease query",
            Operation::Leases { .. } => "lease list",
            Operation::Compact { .. } => "compaction",
            Operation::Raise { .. } => "raise of the revision",
            Operation::AllowRewrites => "permission to rewrite",
            Operation::Alarm { .. } => "change of an alarm",
        }
    }

    /// The first key that it changes or reads, if it has one.
    pub(super) fn key(&self) -> Option<&'a [u8]> {
        match *self {
            Operation::Range(Range { keys, .. }) | Operation::Delete { keys, .. } => Some(keys.longest()),
            Operation::Put(Put { key, .. }) | Operation::Increment { key, .. } => Some(key),
            Operation::PutSequential { prefix, .. } => Some(prefix),
            Operation::If { then, .. } => then.into_iter().next()??.key(),
            _ => None,
        }
    }

    /// The value that it would write.
    pub(super) fn value(&self) -> Option<&'a [u8]> {
        match *self {
            Operation::Put(Put { value, .. }) => value,
            Operation::PutSequential { value, .. } => Some(value),
            _ => None,
        }
    }

    /// Whether it must be the only operation of its request: it concerns the store and not its keys.
    fn is_alone(&self) -> bool {
        use Operation::{Alarm, Compact, Grant, Leases, Raise, Refresh, Revoke, ShowLease};
        matches!(
            self,
            Grant { .. }
                | Refresh { .. }
                | Revoke { .. }
                | ShowLease { .. }
                | Leases { .. }
                | Compact { .. }
                | Raise { .. }
                | Alarm { .. }
        )
    }
}

const RANGE: u8 = 1;
const PUT: u8 = 2;
const DELETE: u8 = 3;
const INCREMENT: u8 = 4;
const PUT_SEQUENTIAL: u8 = 5;
const IF: u8 = 6;
const GRANT: u8 = 7;
const REFRESH: u8 = 8;
const REVOKE: u8 = 9;
const SHOW_LEASE: u8 = 10;
const LEASES: u8 = 11;
const COMPACT: u8 = 12;
const RAISE: u8 = 13;
const ALLOW_REWRITES: u8 = 14;
const ALARM: u8 = 15;

/// The flags of a range: which optional fields follow. The last two are the [`Part`].
mod range_flags {
    pub const AT: u8 = 1;
    pub const LIMIT: u8 = 2;
    pub const ORDER: u8 = 4;
    pub const MODIFIED: u8 = 8;
    pub const CREATED: u8 = 16;
    pub const KEYS: u8 = 32;
    pub const COUNT: u8 = 64;
    pub const ALL: u8 = 127;
}

mod put_flags {
    pub const VALUE: u8 = 1;
    pub const LEASE: u8 = 2;
    pub const KEEP_LEASE: u8 = 4;
    pub const PREVIOUS: u8 = 8;
    pub const ALL: u8 = 15;
}

mod delete_flags {
    pub const LIMIT: u8 = 1;
    pub const PREVIOUS: u8 = 2;
    pub const ALL: u8 = 3;
}

/// The flags whose condition holds.
fn flags<const N: usize>(conditions: [(u8, bool); N]) -> u8 {
    conditions.iter().filter(|(_, holds)| *holds).fold(0, |flags, (flag, _)| flags | flag)
}

impl<'a> Item<'a> for Range<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        use range_flags::{AT, COUNT, CREATED, KEYS, LIMIT, MODIFIED, ORDER};
        let Range { keys, at, limit, order, part, modified, created } = *self;
        let flags = flags([
            (AT, at != Revision(0)),
            (LIMIT, limit != u32::MAX),
            (ORDER, order != Order::default()),
            (MODIFIED, modified != ANY),
            (CREATED, created != ANY),
            (KEYS, part == Part::Keys),
            (COUNT, part == Part::Count),
        ]);
        out.push(flags);
        keys.encode(out);
        if flags & AT != 0 {
            push_words(out, [at.0]);
        }
        if flags & LIMIT != 0 {
            out.extend_from_slice(&limit.to_le_bytes());
        }
        if flags & ORDER != 0 {
            out.push(order.by as u8 * 2 + u8::from(order.descending));
        }
        for (flag, (first, last)) in [(MODIFIED, modified), (CREATED, created)] {
            if flags & flag != 0 {
                push_words(out, [first.0, last.0]);
            }
        }
    }

    #[inline]
    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        use range_flags::{ALL, AT, COUNT, CREATED, KEYS, LIMIT, MODIFIED, ORDER};
        let flags = from.u8().filter(|flags| flags & !ALL == 0)?;
        let mut range = Range::new(Keys::decode(from)?);
        if flags & AT != 0 {
            range.at = Revision(from.u64()?);
        }
        if flags & LIMIT != 0 {
            range.limit = from.u32()?;
        }
        if flags & ORDER != 0 {
            let order = from.u8()?;
            let by = [By::Key, By::Version, By::Created, By::Modified, By::Value].get(usize::from(order / 2))?;
            range.order = Order { by: *by, descending: order % 2 == 1 };
        }
        if flags & MODIFIED != 0 {
            range.modified = (Revision(from.u64()?), Revision(from.u64()?));
        }
        if flags & CREATED != 0 {
            range.created = (Revision(from.u64()?), Revision(from.u64()?));
        }
        range.part = match flags & (KEYS | COUNT) {
            0 => Part::Entries,
            KEYS => Part::Keys,
            COUNT => Part::Count,
            _ => return None,
        };
        Some(range)
    }
}

impl<'a> Item<'a> for Put<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        use put_flags::{KEEP_LEASE, LEASE, PREVIOUS, VALUE};
        let Put { key, value, lease, previous } = *self;
        let keeps = lease == Attach::Keep;
        out.push(flags([
            (VALUE, value.is_some()),
            (LEASE, !keeps && lease != Attach::To(LeaseId::NONE)),
            (KEEP_LEASE, keeps),
            (PREVIOUS, previous),
        ]));
        push_bytes(out, key);
        if let Some(value) = value {
            push_bytes(out, value);
        }
        if let Attach::To(lease) = lease
            && lease != LeaseId::NONE
        {
            push_words(out, [lease.0]);
        }
    }

    #[inline]
    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        use put_flags::{ALL, KEEP_LEASE, LEASE, PREVIOUS, VALUE};
        let flags = from.u8().filter(|flags| flags & !ALL == 0)?;
        let key = from.bytes()?;
        let value = if flags & VALUE != 0 { Some(from.bytes()?) } else { None };
        let lease = match flags & (LEASE | KEEP_LEASE) {
            0 => Attach::To(LeaseId::NONE),
            LEASE => Attach::To(LeaseId(from.u64()?)),
            KEEP_LEASE => Attach::Keep,
            _ => return None,
        };
        Some(Put { key, value, lease, previous: flags & PREVIOUS != 0 })
    }
}

impl<'a> Item<'a> for Operation<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Operation::Range(range) => {
                out.push(RANGE);
                range.encode(out);
            }
            Operation::Put(put) => {
                out.push(PUT);
                put.encode(out);
            }
            Operation::Delete { keys, limit, previous } => {
                let is_limited = limit != u32::MAX;
                let flags = flags([(delete_flags::LIMIT, is_limited), (delete_flags::PREVIOUS, previous)]);
                out.extend_from_slice(&[DELETE, flags]);
                keys.encode(out);
                if is_limited {
                    out.extend_from_slice(&limit.to_le_bytes());
                }
            }
            Operation::Increment { key, by } => {
                out.push(INCREMENT);
                push_bytes(out, key);
                out.extend_from_slice(&by.to_le_bytes());
            }
            Operation::PutSequential { prefix, value, lease } => {
                out.push(PUT_SEQUENTIAL);
                push_bytes(out, prefix);
                push_bytes(out, value);
                push_words(out, [lease.0]);
            }
            Operation::If { compares, then, otherwise } => {
                out.push(IF);
                push_bytes(out, compares.bytes());
                push_bytes(out, then.bytes());
                push_bytes(out, otherwise.bytes());
            }
            Operation::Grant { lease, ttl } => push_numbers(out, GRANT, [lease.0, ttl.0]),
            Operation::Refresh { leases } => {
                out.push(REFRESH);
                push_bytes(out, leases.bytes());
            }
            Operation::Revoke { lease } => push_numbers(out, REVOKE, [lease.0]),
            Operation::ShowLease { lease, keys } => {
                push_numbers(out, SHOW_LEASE, [lease.0]);
                out.push(u8::from(keys));
            }
            Operation::Leases { from } => push_numbers(out, LEASES, [from.0]),
            Operation::Compact { revision } => push_numbers(out, COMPACT, [revision.0]),
            Operation::Raise { revision } => push_numbers(out, RAISE, [revision.0]),
            Operation::AllowRewrites => out.push(ALLOW_REWRITES),
            Operation::Alarm { alarm, is_active } => {
                out.push(ALARM);
                alarm.encode(out);
                out.push(u8::from(is_active));
            }
        }
    }

    #[inline]
    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        Some(match from.u8()? {
            RANGE => Operation::Range(Range::decode(from)?),
            PUT => Operation::Put(Put::decode(from)?),
            DELETE => {
                let flags = from.u8().filter(|flags| flags & !delete_flags::ALL == 0)?;
                let keys = Keys::decode(from)?;
                let limit = if flags & delete_flags::LIMIT != 0 { from.u32()? } else { u32::MAX };
                Operation::Delete { keys, limit, previous: flags & delete_flags::PREVIOUS != 0 }
            }
            INCREMENT => Operation::Increment { key: from.bytes()?, by: from.u64()?.cast_signed() },
            PUT_SEQUENTIAL => {
                Operation::PutSequential { prefix: from.bytes()?, value: from.bytes()?, lease: LeaseId(from.u64()?) }
            }
            IF => Operation::If {
                compares: List::new(from.bytes()?),
                then: List::new(from.bytes()?),
                otherwise: List::new(from.bytes()?),
            },
            GRANT => Operation::Grant { lease: LeaseId(from.u64()?), ttl: Span(from.u64()?) },
            REFRESH => Operation::Refresh { leases: List::new(from.bytes()?) },
            REVOKE => Operation::Revoke { lease: LeaseId(from.u64()?) },
            SHOW_LEASE => Operation::ShowLease { lease: LeaseId(from.u64()?), keys: from.flag()? },
            LEASES => Operation::Leases { from: LeaseId(from.u64()?) },
            COMPACT => Operation::Compact { revision: Revision(from.u64()?) },
            RAISE => Operation::Raise { revision: Revision(from.u64()?) },
            ALLOW_REWRITES => Operation::AllowRewrites,
            ALARM => Operation::Alarm { alarm: Alarm::decode(from)?, is_active: from.flag()? },
            _ => return None,
        })
    }
}

pub(super) fn push_numbers<const N: usize>(out: &mut Vec<u8>, tag: u8, numbers: [u64; N]) {
    out.push(tag);
    push_words(out, numbers);
}

impl<'a> Item<'a> for LeaseId {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.0]);
    }

    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        from.u64().map(LeaseId)
    }
}

impl<'a> Item<'a> for Alarm {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.member]);
        out.push(self.kind as u8);
    }

    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        let member = from.u64()?;
        Some(Alarm { member, kind: *[AlarmKind::NoSpace, AlarmKind::Corrupt].get(usize::from(from.u8()?))? })
    }
}

/// The error for bytes that are not a valid request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BadRequest {
    /// They are not the encoding of any request.
    Malformed,
    /// They contain no operation.
    Empty,
    /// They contain more than [`OPERATIONS_MAX`].
    TooMany,
    /// Transactions are nested deeper than [`DEPTH_MAX`].
    TooDeep,
    /// This operation must be the only one of its request.
    NotAlone(&'static str),
    /// The revision is to be raised above [`RAISED_MAX`].
    TooHigh,
}

impl fmt::Display for BadRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BadRequest::Malformed => f.write_str("the bytes are not a request of the store"),
            BadRequest::Empty => f.write_str("the request has no operation"),
            BadRequest::TooMany => write!(f, "the request has more than {OPERATIONS_MAX} operations"),
            BadRequest::TooDeep => write!(f, "transactions are nested deeper than {DEPTH_MAX}"),
            BadRequest::NotAlone(name) => write!(f, "a {name} must be the only operation of its request"),
            BadRequest::TooHigh => write!(f, "a revision can be raised to {RAISED_MAX} at most"),
        }
    }
}

impl core::error::Error for BadRequest {}

/// Encodes a request.
pub fn encode(operations: &[Operation<'_>]) -> Result<Bytes, BadRequest> {
    // Exactly the length of a put, so that most requests need one allocation.
    let length = |operation: &Operation<'_>| {
        10 + operation.key().map_or(0, <[u8]>::len) + operation.value().map_or(0, <[u8]>::len)
    };
    let mut bytes = Vec::with_capacity(operations.iter().map(length).sum());
    operations.iter().for_each(|operation| operation.encode(&mut bytes));
    check(&bytes)?;
    Ok(Bytes::from(bytes))
}

/// Splits a request before each operation that writes a key again, because the store refuses to write a key twice in
/// one request. Returns the parts in their order. Each takes effect as a whole, but not all of them together.
pub fn split_rewrites(request: &[u8]) -> Vec<Bytes> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let (mut written, mut deleted) = (BTreeSet::new(), Vec::new());
    for operation in List::<Operation<'_>>::new(request).into_iter().flatten() {
        let mut writes = Vec::new();
        collect_writes(&operation, &mut writes);
        let is_again = |write: &Written<'_>| match write {
            Written::Put(key) => written.contains(key) || deleted.iter().any(|keys: &Keys<'_>| keys.contains(key)),
            Written::Deleted(keys) => {
                written.range(keys.first()..).next().is_some_and(|key: &&[u8]| keys.contains(key))
            }
        };
        if writes.iter().any(is_again) {
            parts.push(Bytes::from(core::mem::take(&mut part)));
            written.clear();
            deleted.clear();
        }
        operation.encode(&mut part);
        for write in writes {
            match write {
                Written::Put(key) => _ = written.insert(key),
                Written::Deleted(keys) => deleted.push(keys),
            }
        }
    }
    parts.push(Bytes::from(part));
    parts
}

/// A write that an operation may make.
enum Written<'a> {
    Put(&'a [u8]),
    Deleted(Keys<'a>),
}

fn collect_writes<'a>(operation: &Operation<'a>, writes: &mut Vec<Written<'a>>) {
    match *operation {
        Operation::Put(Put { key, .. }) | Operation::Increment { key, .. } => writes.push(Written::Put(key)),
        Operation::Delete { keys, .. } => writes.push(Written::Deleted(keys)),
        Operation::If { then, otherwise, .. } => {
            let both = then.into_iter().chain(otherwise);
            both.flatten().for_each(|operation| collect_writes(&operation, writes));
        }
        // The keys of sequential puts are new. All other operations write no key, or stand alone.
        _ => {}
    }
}

/// Whether a request only refreshes leases.
#[inline]
pub fn is_refresh(request: &[u8]) -> bool {
    let refreshes = |operation| matches!(operation, Some(Operation::Refresh { .. }));
    request.first() == Some(&REFRESH) && List::new(request).into_iter().all(refreshes)
}

/// Checks a whole request, and tells whether it only reads.
pub fn check(request: &[u8]) -> Result<Access, BadRequest> {
    let operations = List::new(request);
    let count = check_list(operations, 0)?;
    if count == 0 {
        return Err(BadRequest::Empty);
    }
    if count > 1
        && let Some(operation) = find_alone(operations)
    {
        return Err(BadRequest::NotAlone(operation.name()));
    }
    let writes = operations.items().any(|operation| operation.writes());
    Ok(if writes { Access::Write } else { Access::Read })
}

/// Checks a list of operations at this depth, and returns how many there are, nested ones included.
fn check_list(operations: List<'_, Operation<'_>>, depth: usize) -> Result<usize, BadRequest> {
    let mut count = 0;
    for operation in operations {
        count += 1;
        match operation.ok_or(BadRequest::Malformed)? {
            Operation::If { compares, then, otherwise } => {
                if depth == DEPTH_MAX {
                    return Err(BadRequest::TooDeep);
                }
                if !compares.is_valid() {
                    return Err(BadRequest::Malformed);
                }
                count += compares.into_iter().count();
                count += check_list(then, depth + 1)? + check_list(otherwise, depth + 1)?;
            }
            Operation::Refresh { leases } if !leases.is_valid() => return Err(BadRequest::Malformed),
            Operation::Raise { revision } if revision > RAISED_MAX => return Err(BadRequest::TooHigh),
            _ => {}
        }
        if count > OPERATIONS_MAX {
            return Err(BadRequest::TooMany);
        }
    }
    Ok(count)
}

/// An operation anywhere in a valid list that must be alone.
fn find_alone<'a>(operations: List<'a, Operation<'a>>) -> Option<Operation<'a>> {
    operations.items().find_map(|operation| match operation {
        Operation::If { then, otherwise, .. } => find_alone(then).or_else(|| find_alone(otherwise)),
        other => other.is_alone().then_some(other),
    })
}
