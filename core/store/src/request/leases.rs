//! The read request that lists either leases or the keys of [locks](crate::locks).

use super::Keys;
use crate::codec::{Codec, Cursor, push_bytes};
use alloc::vec::Vec;
use iosdb_core::LeaseId;

/// A read of one page of leases, in the order of their ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseQuery<'a> {
    /// With `Some(keys)`, the page has a row for each key in `keys` that takes part in a lock. With `None`, the page
    /// has a row for each lease, with the lease's first key.
    pub locks: Option<Keys<'a>>,
    pub from: LeaseCursor<'a>,
}

/// The position at which a page starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LeaseCursor<'a> {
    pub lease: LeaseId,
    pub key: &'a [u8],
}

impl<'a> Codec<'a> for LeaseCursor<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.lease.encode(out);
        push_bytes(out, self.key);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { lease: LeaseId::decode(input)?, key: input.bytes()? })
    }
}

impl<'a> Codec<'a> for LeaseQuery<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.locks.encode(out);
        self.from.encode(out);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        Some(Self { locks: Codec::decode(input)?, from: Codec::decode(input)? })
    }
}
