//! Watches: the changes to a set of keys, read from the history.
//!
//! ```text
//! watch   keys  flags u8                                  1: previous entries, 2: no writes, 4: no deletions, 8: stale
//! events  event*                                          in the order of their revisions
//! event   revision u64  entry  deleted u8  entry*         `entry*` holds the previous entry, if any
//! ```
//! A watch is a position in the history, not a queue. A member queries the store for the events from some revision on,
//! and the store returns them with the revision at which to continue. So a watch survives a snapshot restore, and a
//! slow watcher needs no buffer.

use crate::{
    Keys,
    codec::{Codec, Cursor, encode_list},
    reply::PAIR_OVERHEAD_BYTES,
};
use alloc::vec::Vec;
use bytes::Bytes;
use iosdb_core::service::ChangeKind;

/// The encoded size of a deletion event in bytes, without the previous entry: the revision (8), the entry, the flag
/// `deleted` (1), and the length of the empty list of previous entries (4).
pub(super) fn deletion_bytes(key: &[u8]) -> usize {
    8 + PAIR_OVERHEAD_BYTES + key.len() + 1 + 4
}

/// The changes that a client wants to see.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watch<'a> {
    pub keys: Keys<'a>,
    /// With each change, also return the entry as it was before.
    pub previous: bool,
    /// Leave out writes.
    pub no_puts: bool,
    /// Leave out deletions.
    pub no_deletes: bool,
    /// Keep the watch on a member even if that member is partitioned from the leader. Events may then lag.
    pub stale: bool,
}

impl<'a> Watch<'a> {
    /// A watch for all changes to these keys.
    pub const fn new(keys: Keys<'a>) -> Self {
        Self { keys, previous: false, no_puts: false, no_deletes: false, stale: false }
    }

    pub(crate) fn wants(&self, kind: ChangeKind) -> bool {
        match kind {
            ChangeKind::Write => !self.no_puts,
            ChangeKind::Deletion => !self.no_deletes,
        }
    }

    /// Encodes the watch as a request.
    pub fn to_bytes(&self) -> Bytes {
        encode_list(&[*self]).into()
    }

    /// Decodes a request. Returns `None` if it is invalid.
    pub fn from_bytes(bytes: &'a [u8]) -> Option<Self> {
        let mut cursor = Cursor::new(bytes);
        Self::decode(&mut cursor).filter(|_| cursor.is_empty())
    }
}

impl<'a> Codec<'a> for Watch<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.keys.encode(out);
        let [previous, no_puts, no_deletes, stale] =
            [self.previous, self.no_puts, self.no_deletes, self.stale].map(u8::from);
        out.push(previous | no_puts << 1 | no_deletes << 2 | stale << 3);
    }

    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        let keys = Keys::decode(input)?;
        let flags = input.u8().filter(|flags| *flags < 16)?;
        Some(Self {
            keys,
            previous: flags & 1 != 0,
            no_puts: flags & 2 != 0,
            no_deletes: flags & 4 != 0,
            stale: flags & 8 != 0,
        })
    }
}
