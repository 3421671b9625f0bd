//! The reply to a request that lists leases or locks: a page of leases, each with a key and with who granted it.

use super::Pair;
use crate::{
    ChangeTimestamp,
    codec::{Codec, Cursor, List, push_bytes, push_words},
    request::leases::LeaseCursor,
};
use alloc::vec::Vec;
use iosdb_core::{LeaseId, Nanos, UnixTime};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeasePage<'a> {
    /// May be empty even if more pages follow.
    pub rows: List<'a, LeaseRow<'a>>,
    pub next: Option<LeaseCursor<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRow<'a> {
    pub lease: LeaseId,
    pub ttl: Nanos,
    /// The time until the lease expires. A stale read or a quorum read may count from the time of the last batch.
    pub left: Nanos,
    /// How many keys the lease has. The count is 0 in a list of locks, because the reader of that list might not be
    /// allowed to read the lease's other keys.
    pub key_count: u64,
    /// Who has granted the lease, and when.
    pub granted: ChangeTimestamp<'a>,
    /// The key of this row, with the first bytes of its value. `None` for a lease without keys.
    pub pair: Option<Pair<'a>>,
    /// The time of the key's last write.
    pub written: UnixTime,
}

impl<'a> Codec<'a> for LeasePage<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, self.rows.bytes());
        self.next.encode(out);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { rows: List::new(input.bytes()?), next: Codec::decode(input)? }).filter(|page| page.rows.is_valid())
    }
}

impl<'a> Codec<'a> for LeaseRow<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_words(out, [self.lease.0, self.ttl.0, self.left.0, self.key_count, self.written.0]);
        self.granted.encode(out);
        self.pair.encode(out);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        let lease = LeaseId::decode(input)?;
        let ttl = Nanos::decode(input)?;
        let left = Nanos::decode(input)?;
        let key_count = input.u64()?;
        let written = UnixTime(input.u64()?);
        Some(Self { lease, ttl, left, key_count, written, granted: Codec::decode(input)?, pair: Codec::decode(input)? })
    }
}
