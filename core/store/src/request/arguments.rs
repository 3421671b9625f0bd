//! The arguments of ranges and puts: intervals of keys, orders, filters and leases.

use crate::codec::{Codec, Cursor, push_bytes, push_words};
use alloc::vec::Vec;
use iosdb_core::{LeaseId, Revision, service::KeyRange};

/// A single key, or an interval of keys. Keys are ordered by their bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys<'a> {
    /// Exactly this key.
    One(&'a [u8]),
    /// The half-open interval from the first key (inclusive) to the second (exclusive).
    Between(&'a [u8], &'a [u8]),
    /// This key and all after it.
    From(&'a [u8]),
}

impl<'a> Keys<'a> {
    /// All keys.
    pub const ALL: Keys<'static> = Keys::From(b"");

    /// The keys that begin with `prefix` and are not below `from`. Pass an empty `from` to select all keys with the
    /// prefix. The computed upper bound is stored in the buffer `end`, whose previous content is overwritten.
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

    /// The lower bound of the interval.
    pub fn first(&self) -> &'a [u8] {
        match *self {
            Keys::One(key) | Keys::Between(key, _) | Keys::From(key) => key,
        }
    }

    /// The part of the interval that starts at `from`. A single key is returned unchanged.
    pub fn starting_at(&self, from: &'a [u8]) -> Self {
        match *self {
            Keys::One(key) => Keys::One(key),
            Keys::Between(first, end) => Keys::Between(first.max(from), end),
            Keys::From(first) => Keys::From(first.max(from)),
        }
    }

    /// Whether `key` is this key, or lies in this interval.
    pub fn contains(&self, key: &[u8]) -> bool {
        match *self {
            Keys::One(single_key) => single_key == key,
            Keys::Between(first, end) => first <= key && key < end,
            Keys::From(first) => first <= key,
        }
    }

    /// The longer of the interval's bounds, for checking size limits.
    pub(crate) fn longest_bound(&self) -> &'a [u8] {
        match *self {
            Keys::Between(first, end) if end.len() > first.len() => end,
            _ => self.first(),
        }
    }
}

impl crate::auth::Permission {
    pub fn keys(&self) -> Keys<'_> {
        match (&self.key[..], &self.end[..]) {
            // etcd's notation for all keys, because etcd has no empty key.
            (b"\0", b"\0") => Keys::ALL,
            (key, b"") => Keys::One(key),
            (key, b"\0") => Keys::From(key),
            (key, end) => Keys::Between(key, end),
        }
    }
}

impl From<Keys<'_>> for KeyRange {
    fn from(keys: Keys<'_>) -> Self {
        let end = match keys {
            Keys::One(key) => Some([key, b"\0"].concat()),
            Keys::Between(_, end) => Some(end.to_vec()),
            Keys::From(_) => None,
        };
        KeyRange { first: keys.first().to_vec(), end }
    }
}

impl<'a> From<&'a KeyRange> for Keys<'a> {
    fn from(KeyRange { first, end }: &'a KeyRange) -> Self {
        end.as_ref().map_or(Keys::From(first), |end| Keys::Between(first, end))
    }
}

impl<'a> Codec<'a> for Keys<'a> {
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
    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(match input.u8()? {
            0 => Keys::One(input.bytes()?),
            1 => Keys::Between(input.bytes()?, input.bytes()?),
            2 => Keys::From(input.bytes()?),
            _ => return None,
        })
    }
}

/// The parts of each entry that a range returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Part {
    /// Keys, values and metadata.
    #[default]
    Entries,
    /// Keys and metadata, without values.
    Keys,
    /// Only the number of keys.
    Count,
}

/// The order of a range's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Order {
    pub by: SortBy,
    pub descending: bool,
}

/// The field by which a range's result is sorted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SortBy {
    #[default]
    Key,
    Version,
    Created,
    Modified,
    Value,
}

/// A read of keys. If the result does not fit into one reply, the reply contains the key at which to continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range<'a> {
    pub keys: Keys<'a>,
    /// The revision at which to read. `Revision(0)` reads the current state.
    pub at: Revision,
    /// Maximum number of keys to return.
    pub limit: u32,
    pub order: Order,
    pub part: Part,
    /// Only keys whose last write is within these revisions, inclusive.
    pub modified: (Revision, Revision),
    /// Only keys that were created within these revisions, inclusive.
    pub created: (Revision, Revision),
    /// `Some(n)` if the range continues a paginated read at revision `at`. A read-only request then succeeds even if
    /// `at` is compacted, as long as that history is still in memory. The read also sees the first `n` changes of
    /// revision `at + 1`, so with `n > 0` it can return the state in the middle of a transaction.
    pub continuation: Option<u64>,
}

const ANY_REVISION: (Revision, Revision) = (Revision(0), Revision(u64::MAX));

impl<'a> Range<'a> {
    /// A value of `at` that stands for any negative revision in an etcd request. Such a read is rejected as compacted.
    pub const NEGATIVE_REVISION: Revision = Revision(1 << 63);

    /// All entries of these keys in the current state, in the order of their keys.
    pub const fn new(keys: Keys<'a>) -> Self {
        let order = Order { by: SortBy::Key, descending: false };
        Self {
            keys,
            at: Revision(0),
            limit: u32::MAX,
            order,
            part: Part::Entries,
            modified: ANY_REVISION,
            created: ANY_REVISION,
            continuation: None,
        }
    }

    pub(crate) fn is_filtered(&self) -> bool {
        (self.modified, self.created) != (ANY_REVISION, ANY_REVISION)
    }
}

/// A write of one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Put<'a> {
    pub key: &'a [u8],
    /// `None` keeps the current value, and fails if the key does not exist.
    pub value: Option<&'a [u8]>,
    pub lease: PutLease,
    /// Whether to return the entry as it was before the write.
    pub previous: bool,
}

/// The lease of a key after a write. The key is deleted when the lease expires or is revoked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PutLease {
    /// This lease. With [`LeaseId::NONE`], the key has no lease.
    To(LeaseId),
    /// The key's current lease. The put fails if the key does not exist.
    Keep,
}

/// The flags of a range. `KEYS` and `COUNT` encode the [`Part`]. The other flags say which optional fields follow.
mod range_flags {
    pub const AT: u8 = 1;
    pub const LIMIT: u8 = 2;
    pub const ORDER: u8 = 4;
    pub const MODIFIED: u8 = 8;
    pub const CREATED: u8 = 16;
    pub const KEYS: u8 = 32;
    pub const COUNT: u8 = 64;
    pub const CONTINUATION: u8 = 128;
}

mod put_flags {
    pub const VALUE: u8 = 1;
    pub const LEASE: u8 = 2;
    pub const KEEP_LEASE: u8 = 4;
    pub const PREVIOUS: u8 = 8;
    pub const ALL: u8 = 15;
}

/// Builds a byte of flags. Each flag is set if its condition is true.
pub(super) fn pack_flags<const N: usize>(conditions: [(u8, bool); N]) -> u8 {
    conditions.iter().filter(|(_, holds)| *holds).fold(0, |flags, (flag, _)| flags | flag)
}

impl<'a> Codec<'a> for Range<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        use range_flags::{AT, CONTINUATION, COUNT, CREATED, KEYS, LIMIT, MODIFIED, ORDER};
        let Range { keys, at, limit, order, part, modified, created, continuation } = *self;
        let flags = pack_flags([
            (AT, at != Revision(0)),
            (LIMIT, limit != u32::MAX),
            (ORDER, order != Order::default()),
            (MODIFIED, modified != ANY_REVISION),
            (CREATED, created != ANY_REVISION),
            (KEYS, part == Part::Keys),
            (COUNT, part == Part::Count),
            (CONTINUATION, continuation.is_some()),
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
        if let Some(changes) = continuation {
            push_words(out, [changes]);
        }
        for (flag, (first, last)) in [(MODIFIED, modified), (CREATED, created)] {
            if flags & flag != 0 {
                push_words(out, [first.0, last.0]);
            }
        }
    }

    #[inline]
    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        use range_flags::{AT, CONTINUATION, COUNT, CREATED, KEYS, LIMIT, MODIFIED, ORDER};
        let flags = input.u8()?;
        let mut range = Range::new(Keys::decode(input)?);
        if flags & AT != 0 {
            range.at = Revision(input.u64()?);
        }
        if flags & LIMIT != 0 {
            range.limit = input.u32()?;
        }
        if flags & ORDER != 0 {
            let order = input.u8()?;
            let sort_by = [SortBy::Key, SortBy::Version, SortBy::Created, SortBy::Modified, SortBy::Value]
                .get(usize::from(order / 2))?;
            range.order = Order { by: *sort_by, descending: order % 2 == 1 };
        }
        if flags & CONTINUATION != 0 {
            range.continuation = Some(input.u64()?);
        }
        if flags & MODIFIED != 0 {
            range.modified = (Revision(input.u64()?), Revision(input.u64()?));
        }
        if flags & CREATED != 0 {
            range.created = (Revision(input.u64()?), Revision(input.u64()?));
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

impl<'a> Codec<'a> for Put<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        use put_flags::{KEEP_LEASE, LEASE, PREVIOUS, VALUE};
        let Put { key, value, lease, previous } = *self;
        let keeps_lease = lease == PutLease::Keep;
        out.push(pack_flags([
            (VALUE, value.is_some()),
            (LEASE, !keeps_lease && lease != PutLease::To(LeaseId::NONE)),
            (KEEP_LEASE, keeps_lease),
            (PREVIOUS, previous),
        ]));
        push_bytes(out, key);
        if let Some(value) = value {
            push_bytes(out, value);
        }
        if let PutLease::To(lease) = lease
            && lease != LeaseId::NONE
        {
            push_words(out, [lease.0]);
        }
    }

    #[inline]
    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        use put_flags::{ALL, KEEP_LEASE, LEASE, PREVIOUS, VALUE};
        let flags = input.u8().filter(|flags| flags & !ALL == 0)?;
        let key = input.bytes()?;
        let value = if flags & VALUE != 0 { Some(input.bytes()?) } else { None };
        let lease = match flags & (LEASE | KEEP_LEASE) {
            0 => PutLease::To(LeaseId::NONE),
            LEASE => PutLease::To(LeaseId(input.u64()?)),
            KEEP_LEASE => PutLease::Keep,
            _ => return None,
        };
        Some(Put { key, value, lease, previous: flags & PREVIOUS != 0 })
    }
}
