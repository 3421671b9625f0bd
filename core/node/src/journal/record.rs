//! The binary format of a journal record.
//!
//! A segment file has an id table and a data area. A record in the data area is a header and a payload, padded to a
//! multiple of 8 bytes. The record's *id slot* in the table is a second copy of the header, with another magic number.
//! The slots of several group commits are written later, in one write, which is called a *seal*.
//!
//! These are the fields of a header, each after its byte offset. All integers are little-endian:
//!
//! ```text
//!  0 magic       4 crc of what follows   8 payload length   12 ordinal in the segment
//! 16 tag of the file                    32 segment          40 offset in the segment
//! 48 generation                         56 first ordinal of its group commit
//! 60 kind  61 view's node  62 promised view's node  63 lag of the state
//! 64 view's round   72 index   80 batch digest or log hash   88 promised view's round
//! ```
//! A commit record has no view. If it has a [`StateHash`], the hash is at offset 64, and the lag is 1 plus the distance
//! between the commit index and the index of the state. All other records have a lag of 0.
//!
//! A header states its own position. So a misdirected write is never mistaken for a record, and neither is a payload
//! that imitates a record. The payload (a batch) needs no checksum of its own, because its digest is in the header.

use crate::{
    batch::Batch,
    ids::{Digest, Index, NodeId, View},
    service::hash_words,
};
use alloc::vec::Vec;
use bytes::Bytes;

/// Size of a record's header in bytes.
pub(super) const HEADER_BYTES: usize = 96;
/// Size of an id slot in bytes: a header padded with zeros, so that no slot crosses a disk block.
pub(super) const SLOT_BYTES: usize = 128;
/// Records start at multiples of this many bytes.
pub(super) const ALIGN: u64 = 8;

/// First bytes of a record in the data area.
pub(super) const RECORD_MAGIC: [u8; 4] = *b"ioRc";
/// First bytes of an id slot.
pub(super) const SLOT_MAGIC: [u8; 4] = *b"ioId";

/// A record to make durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    Accepted {
        view: View,
        index: Index,
        batch: Batch,
    },
    /// A committed batch learned from a peer. It overrides every acceptance at its index.
    Committed {
        index: Index,
        batch: Batch,
    },
    /// Commits every index up to `index`, with the batches that give this [log hash](Digest::chain) and no others. This
    /// record needs no sync of its own.
    CommitIndex {
        index: Index,
        hash: u64,
        /// The state that the member had reached, at most 254 indexes before `index`.
        state: Option<StateHash>,
    },
}

/// The hash of the state after applying an index. A [replay](crate::node::replay) of the log must produce the same
/// hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StateHash {
    pub index: Index,
    pub hash: u64,
}

impl StateHash {
    /// The value of the header field *lag* in a commit record for `commit_index`, or `None` if it does not fit into a
    /// byte.
    pub(super) fn lag(self, commit_index: Index) -> Option<u8> {
        u8::try_from(commit_index.0.checked_sub(self.index.0)? + 1).ok()
    }
}

impl Record {
    /// The bytes after the header.
    pub(super) fn payload(&self) -> Option<&Bytes> {
        match self {
            Record::Accepted { batch, .. } | Record::Committed { batch, .. } => Some(batch.bytes()),
            Record::CommitIndex { .. } => None,
        }
    }

    /// The number of bytes that the record occupies in the data area.
    pub(super) fn footprint(&self) -> u64 {
        footprint(self.payload().map_or(0, Bytes::len) as u64)
    }
}

/// The number of bytes that a record with `payload` bytes of payload occupies in the data area.
pub(super) fn footprint(payload: u64) -> u64 {
    (HEADER_BYTES as u64 + payload).next_multiple_of(ALIGN)
}

/// The kind of a record, as stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RecordKind {
    Accepted = 1,
    Committed = 2,
    CommitIndex = 3,
}

impl RecordKind {
    const ALL: [RecordKind; 3] = [RecordKind::Accepted, RecordKind::Committed, RecordKind::CommitIndex];

    pub(super) fn has_payload(self) -> bool {
        matches!(self, RecordKind::Accepted | RecordKind::Committed)
    }
}

/// The header of a record. Fields that its kind does not use are zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub(super) tag: u128,
    pub(super) segment: u64,
    pub(super) offset: u64,
    /// The number of records before this one in its segment.
    pub(super) ordinal: u32,
    /// The ordinal of the first record in this record's group commit.
    pub(super) round_first: u32,
    /// The identity's durable generation when the record was written.
    pub(super) generation: u64,
    /// Length of the payload in bytes.
    pub(super) length: u32,
    /// The promised view when the record was written.
    pub(super) promised: View,
    pub(super) kind: RecordKind,
    pub(super) view: View,
    pub(super) index: Index,
    /// The digest of the batch, or the log hash of a commit record.
    pub(super) digest: Digest,
    pub(super) state: Option<StateHash>,
}

impl Header {
    /// Fills in the fields that describe `record`. The caller sets the position.
    pub(super) fn describe(self, record: &Record) -> Self {
        let length = record.payload().map_or(0, |bytes| u32::try_from(bytes.len()).expect("batches are below 4 GiB"));
        let (kind, view, index, digest, state) = match *record {
            Record::Accepted { view, index, ref batch } => (RecordKind::Accepted, view, index, batch.digest(), None),
            Record::Committed { index, ref batch } => (RecordKind::Committed, View::ZERO, index, batch.digest(), None),
            Record::CommitIndex { index, hash, state } => {
                (RecordKind::CommitIndex, View::ZERO, index, Digest(hash), state)
            }
        };
        Self { length, kind, view, index, digest, state, ..self }
    }

    /// The hash of a segment's records up to this one, given the hash of those before it: 0 if there are none.
    pub(super) fn chain(&self, hash: u64) -> u64 {
        let Self { generation, kind, view, index, digest, .. } = *self;
        hash_words([hash, generation, kind as u64, view.round, view.node.0.into(), index.0, digest.0])
    }

    /// Appends the encoded header, [`HEADER_BYTES`] bytes, to `out`.
    pub(super) fn encode(&self, magic: [u8; 4], out: &mut Vec<u8>) {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(&magic);
        bytes[8..12].copy_from_slice(&self.length.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.ordinal.to_le_bytes());
        bytes[16..32].copy_from_slice(&self.tag.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.segment.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.offset.to_le_bytes());
        bytes[48..56].copy_from_slice(&self.generation.to_le_bytes());
        bytes[56..60].copy_from_slice(&self.round_first.to_le_bytes());
        bytes[60..63].copy_from_slice(&[self.kind as u8, self.view.node.0, self.promised.node.0]);
        bytes[63] = self.state.and_then(|state| state.lag(self.index)).unwrap_or(0);
        bytes[64..72].copy_from_slice(&self.state.map_or(self.view.round, |state| state.hash).to_le_bytes());
        bytes[72..80].copy_from_slice(&self.index.0.to_le_bytes());
        bytes[80..88].copy_from_slice(&self.digest.0.to_le_bytes());
        bytes[88..96].copy_from_slice(&self.promised.round.to_le_bytes());
        let crc = crc32fast::hash(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&bytes);
    }

    /// Decodes the header at the start of `bytes`. The caller must check that the header's segment and offset match the
    /// position from which the bytes were read.
    pub(super) fn decode(magic: [u8; 4], bytes: &[u8]) -> Option<Header> {
        let bytes: &[u8; HEADER_BYTES] = bytes.get(..HEADER_BYTES)?.try_into().ok()?;
        if bytes[..4] != magic || u32_at(bytes, 4) != crc32fast::hash(&bytes[8..]) {
            return None;
        }
        let kind = RecordKind::ALL.into_iter().find(|kind| *kind as u8 == bytes[60])?;
        let index = u64_at(bytes, 72);
        let (round, state) = match (kind, u64::from(bytes[63]), u64_at(bytes, 64)) {
            (RecordKind::CommitIndex, lag @ 1.., hash) => {
                (0, Some(StateHash { index: Index(index.checked_sub(lag - 1)?), hash }))
            }
            (_, _, round) => (round, None),
        };
        let header = Header {
            length: u32_at(bytes, 8),
            ordinal: u32_at(bytes, 12),
            tag: u128::from_le_bytes(bytes[16..32].try_into().expect("sixteen bytes")),
            segment: u64_at(bytes, 32),
            offset: u64_at(bytes, 40),
            generation: u64_at(bytes, 48),
            round_first: u32_at(bytes, 56),
            kind,
            view: View { round, node: NodeId::try_from(bytes[61]).ok()? },
            promised: View { round: u64_at(bytes, 88), node: NodeId::try_from(bytes[62]).ok()? },
            index: Index(index),
            digest: Digest(u64_at(bytes, 80)),
            state,
        };
        let fits_kind = if header.kind.has_payload() { header.index > Index::ZERO } else { header.length == 0 };
        (fits_kind && header.round_first <= header.ordinal && header.index < Index::MAX).then_some(header)
    }

    /// Offset of the next record.
    pub(super) fn end(&self) -> u64 {
        self.offset.saturating_add(footprint(u64::from(self.length)))
    }

    /// Whether `payload` belongs to this header.
    pub(super) fn matches_payload(&self, payload: &[u8]) -> bool {
        !self.kind.has_payload() || Batch::matches_digest(payload, self.digest)
    }

    /// The record, if `payload` belongs to this header.
    pub(super) fn with_payload(&self, payload: Bytes) -> Option<Record> {
        let Self { view, index, digest, state, .. } = *self;
        let batch = || Batch::decode(payload).ok().filter(|batch| batch.digest() == digest);
        Some(match self.kind {
            RecordKind::Accepted => Record::Accepted { view, index, batch: batch()? },
            RecordKind::Committed => Record::Committed { index, batch: batch()? },
            RecordKind::CommitIndex => Record::CommitIndex { index, hash: digest.0, state },
        })
    }
}

fn u32_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
