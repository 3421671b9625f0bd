//! Who holds which lock: the read that describes leases, and the queues that their keys form.

#[cfg(feature = "files")]
mod queues;

#[cfg(feature = "files")]
pub use queues::{LockListing, Participant, Queue};

use crate::{
    Codec, Cursor, Keys, List, Pair, Stamp,
    codec::{push_bytes, push_words},
};
use alloc::vec::Vec;
use iosdb_core::{LeaseId, Span, UnixTime};

/// A row has this many bytes of its key's value.
pub const SHOWN_VALUE_BYTES_MAX: usize = 1024;
/// Separates the lease id from the number of permits in the key of a semaphore.
pub(crate) const PERMITS_SEPARATOR: &str = "-of-";
/// The longest end of a participant's key: a slash, a signed lease id, and the number of permits.
const SUFFIX_BYTES_MAX: usize = 32;
/// The Python clients `etcd3` and `etcd3gw` hold a lock by creating one key below this prefix, with a lease.
const PYTHON_PREFIX: &[u8] = b"/locks/";

/// The name and the number of permits of the lock, election or semaphore in which a key with this lease takes part.
pub fn claim_of(key: &[u8], lease: LeaseId) -> Option<(&[u8], u32)> {
    let in_queue = || {
        let length = key.iter().rev().take(SUFFIX_BYTES_MAX).position(|byte| *byte == b'/')?;
        let (name, suffix) = key.split_at(key.len() - length - 1);
        let suffix = str::from_utf8(&suffix[1..]).ok()?;
        let (id, permits) = suffix.split_once(PERMITS_SEPARATOR).unwrap_or((suffix, "1"));
        // The Go client writes a sign, and the JavaScript client writes decimal digits.
        let is_lease = |radix| i128::from_str_radix(id, radix).is_ok_and(|id| id as u64 == lease.0);
        Some((name, permits.parse().ok()?)).filter(|_| is_lease(16) || is_lease(10))
    };
    in_queue().or(key.starts_with(PYTHON_PREFIX).then_some((key, 1)))
}

/// A read of one page of leases, in the order of their ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseQuery<'a> {
    /// With `Some`, there is a row for each of these keys that [takes part in a lock](claim_of). With `None`, there is
    /// one for each lease, with its first key.
    pub locks: Option<Keys<'a>>,
    pub from: LeaseCursor<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LeaseCursor<'a> {
    pub lease: LeaseId,
    pub key: &'a [u8],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeasePage<'a> {
    /// May be empty even if more pages follow.
    pub rows: List<'a, LeaseRow<'a>>,
    pub next: Option<LeaseCursor<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRow<'a> {
    pub lease: LeaseId,
    pub ttl: Span,
    /// Measured from the log time of the last batch.
    pub left: Span,
    /// 0 in a list of locks, whose reader may have no right to the other keys.
    pub key_count: u64,
    pub granted: Stamp<'a>,
    pub pair: Option<Pair<'a>>,
    /// The time of the key's last write.
    pub written: UnixTime,
}

impl<'a> Codec<'a> for LeaseCursor<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.lease.encode(out);
        push_bytes(out, self.key);
    }

    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { lease: LeaseId::decode(from)?, key: from.bytes()? })
    }
}

impl<'a> Codec<'a> for LeaseQuery<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.locks.encode(out);
        self.from.encode(out);
    }

    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { locks: Codec::decode(from)?, from: Codec::decode(from)? })
    }
}

impl<'a> Codec<'a> for LeasePage<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.rows.bytes());
        self.next.encode(out);
    }

    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { rows: List::new(from.bytes()?), next: Codec::decode(from)? }).filter(|it| it.rows.is_valid())
    }
}

impl<'a> Codec<'a> for LeaseRow<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.lease.0, self.ttl.0, self.left.0, self.key_count, self.written.0]);
        self.granted.encode(out);
        self.pair.encode(out);
    }

    fn decode(from: &mut Cursor<'a>) -> Option<Self> {
        let (lease, ttl, left) = (LeaseId::decode(from)?, Span::decode(from)?, Span::decode(from)?);
        let (key_count, written) = (from.u64()?, UnixTime(from.u64()?));
        Some(Self { lease, ttl, left, key_count, written, granted: Codec::decode(from)?, pair: Codec::decode(from)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_locks_are_recognized_by_their_lease() {
        let claim = |key: &'static str, lease: i64| {
            let claim = claim_of(key.as_bytes(), LeaseId(lease.cast_unsigned()));
            claim.map(|(name, permits)| (str::from_utf8(name).unwrap(), permits))
        };
        assert_eq!(claim("a/b/1f", 31), Some(("a/b", 1)));
        assert_eq!(claim("a/1f-of-3", 31), Some(("a", 3)));
        assert_eq!([claim("a/-1f", -31), claim("a/ffffffffffffffe1", -31), claim("a/31", 31)], [Some(("a", 1)); 3]);
        assert_eq!(claim("/locks/a", 31), Some(("/locks/a", 1)));
        assert_eq!(["a/1e", "1f", "a/1f-of-", "a/", ""].map(|key| claim(key, 31)), [None; 5]);
    }
}
