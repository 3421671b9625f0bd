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
//! 16 disk nonce                         32 segment          40 offset in the segment
//! 48 first ordinal of its group commit  52 last ordinal of its group commit (in a slot: first and last of its seal)
//! 56 number of valid records in the previous segment
//! 60 kind  61 view's node  62 promised view's node  63 known committed
//! 64 view's round   72 index   80 batch digest   88 promised view's round
//! ```
//! A header states its own position. So a misdirected write is never mistaken for a record, and neither is a payload
//! that imitates a record. The payload (a batch) needs no checksum of its own, because its digest is in the header.

use crate::{
    batch::Batch,
    ids::{Digest, DiskNonce, Index, NodeId, View},
    message::Unknown,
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
    /// Commits every index up to `index`, with the batches that were recorded before this record. This record needs no
    /// sync of its own. If an earlier record was lost, this record covers only the indexes that were recorded after the
    /// loss. So a recovered entry that is not [`super::RecoveredEntry::certain`] must be recorded again as
    /// [`Record::Committed`] once the entry is known to be committed.
    CommitIndex {
        index: Index,
    },
    /// The repair of the log is finished: everything lost by *earlier incarnations* is committed, and recorded
    /// again. A `CommitIndex` record that covers the repaired indexes precedes this record.
    Whole,
}

/// A record on disk: one that the replica appended, or the journal's marker for a lost one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum StoredRecord {
    Record(Record),
    /// An acceptance or a committed batch whose payload is lost.
    Unknown {
        index: Index,
        unknown: Unknown,
    },
    /// A lost record that cannot be identified.
    Loss,
    /// Limits `CommitIndex` records: those after the barrier do not commit the batches that were recorded before it.
    Barrier,
}

impl StoredRecord {
    /// The bytes after the header.
    pub(super) fn payload(&self) -> Option<&Bytes> {
        match self {
            StoredRecord::Record(Record::Accepted { batch, .. } | Record::Committed { batch, .. }) => {
                Some(batch.bytes())
            }
            StoredRecord::Record(Record::CommitIndex { .. } | Record::Whole)
            | StoredRecord::Unknown { .. }
            | StoredRecord::Loss
            | StoredRecord::Barrier => None,
        }
    }

    /// The index of the record, if its kind has one.
    pub(super) fn index(&self) -> Option<Index> {
        match self {
            StoredRecord::Record(
                Record::Accepted { index, .. } | Record::Committed { index, .. } | Record::CommitIndex { index },
            )
            | StoredRecord::Unknown { index, .. } => Some(*index),
            StoredRecord::Record(Record::Whole) | StoredRecord::Loss | StoredRecord::Barrier => None,
        }
    }

    /// The index and the digest of the record's batch, and whether the record says that the batch is committed.
    pub(super) fn batch_id(&self) -> Option<(Index, Digest, bool)> {
        match self {
            StoredRecord::Record(Record::Accepted { index, batch, .. }) => Some((*index, batch.digest(), false)),
            StoredRecord::Record(Record::Committed { index, batch }) => Some((*index, batch.digest(), true)),
            StoredRecord::Unknown { index, unknown } => Some((*index, unknown.digest, unknown.committed)),
            _ => None,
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
pub(super) enum Kind {
    Accepted = 1,
    Committed = 2,
    CommitIndex = 3,
    Unknown = 4,
    Loss = 5,
    Whole = 6,
    Barrier = 7,
}

impl Kind {
    const ALL: [Kind; 7] =
        [Kind::Accepted, Kind::Committed, Kind::CommitIndex, Kind::Unknown, Kind::Loss, Kind::Whole, Kind::Barrier];

    fn has_payload(self) -> bool {
        matches!(self, Kind::Accepted | Kind::Committed)
    }
}

/// The header of a record. Fields that its kind does not use are zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub(super) nonce: DiskNonce,
    pub(super) segment: u64,
    pub(super) offset: u64,
    /// The number of records before this one in its segment.
    pub(super) ordinal: u32,
    /// The ordinals of the first and the last record in this record's group commit. The journal calls a group commit a
    /// *round*, which is unrelated to the round of a view. In an id slot, these fields are instead the first and the
    /// last ordinal among the slots that were written in the same seal.
    pub(super) round_first: u32,
    pub(super) round_last: u32,
    /// Number of valid records in the previous segment.
    pub(super) previous_records: u32,
    /// Length of the payload in bytes.
    pub(super) length: u32,
    /// The promised view when the record was written.
    pub(super) promised: View,
    pub(super) kind: Kind,
    pub(super) view: View,
    pub(super) index: Index,
    pub(super) digest: Digest,
    /// For [`Kind::Unknown`]: whether the lost batch was known to be committed.
    pub(super) committed: bool,
}

impl Header {
    /// Fills in the fields that describe `item`. The caller sets the position.
    pub(super) fn describe(mut self, item: &StoredRecord) -> Self {
        self.length =
            item.payload().map_or(0, |payload| u32::try_from(payload.len()).expect("batches are below 4 GiB"));
        (self.view, self.index, self.digest, self.committed) = (View::ZERO, Index::ZERO, Digest(0), false);
        self.kind = match item {
            StoredRecord::Record(Record::Accepted { view, index, batch }) => {
                (self.view, self.index, self.digest) = (*view, *index, batch.digest());
                Kind::Accepted
            }
            StoredRecord::Record(Record::Committed { index, batch }) => {
                (self.index, self.digest) = (*index, batch.digest());
                Kind::Committed
            }
            StoredRecord::Record(Record::CommitIndex { index }) => {
                self.index = *index;
                Kind::CommitIndex
            }
            StoredRecord::Unknown { index, unknown } => {
                (self.view, self.index, self.digest) = (unknown.view, *index, unknown.digest);
                self.committed = unknown.committed;
                Kind::Unknown
            }
            StoredRecord::Loss => Kind::Loss,
            StoredRecord::Barrier => Kind::Barrier,
            StoredRecord::Record(Record::Whole) => Kind::Whole,
        };
        self
    }

    /// Appends the encoded header, [`HEADER_BYTES`] bytes, to `out`.
    pub(super) fn encode(&self, magic: [u8; 4], out: &mut Vec<u8>) {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(&magic);
        bytes[8..12].copy_from_slice(&self.length.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.ordinal.to_le_bytes());
        bytes[16..32].copy_from_slice(&self.nonce.0.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.segment.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.offset.to_le_bytes());
        bytes[48..52].copy_from_slice(&self.round_first.to_le_bytes());
        bytes[52..56].copy_from_slice(&self.round_last.to_le_bytes());
        bytes[56..60].copy_from_slice(&self.previous_records.to_le_bytes());
        bytes[60..64].copy_from_slice(&[
            self.kind as u8,
            self.view.node.0,
            self.promised.node.0,
            u8::from(self.committed),
        ]);
        bytes[64..72].copy_from_slice(&self.view.round.to_le_bytes());
        bytes[72..80].copy_from_slice(&self.index.0.to_le_bytes());
        bytes[80..88].copy_from_slice(&self.digest.0.to_le_bytes());
        bytes[88..96].copy_from_slice(&self.promised.round.to_le_bytes());
        let crc = crc32fast::hash(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&bytes);
    }

    /// Decodes the header at the start of `bytes`. The caller must check that the header's segment and offset match the
    /// place where the bytes were read.
    pub(super) fn decode(magic: [u8; 4], bytes: &[u8]) -> Option<Header> {
        let bytes: &[u8; HEADER_BYTES] = bytes.get(..HEADER_BYTES)?.try_into().ok()?;
        if bytes[..4] != magic || u32_at(bytes, 4) != crc32fast::hash(&bytes[8..]) {
            return None;
        }
        let header = Header {
            length: u32_at(bytes, 8),
            ordinal: u32_at(bytes, 12),
            nonce: DiskNonce(u128::from_le_bytes(bytes[16..32].try_into().expect("sixteen bytes"))),
            segment: u64_at(bytes, 32),
            offset: u64_at(bytes, 40),
            round_first: u32_at(bytes, 48),
            round_last: u32_at(bytes, 52),
            previous_records: u32_at(bytes, 56),
            kind: Kind::ALL.into_iter().find(|kind| *kind as u8 == bytes[60])?,
            view: View { round: u64_at(bytes, 64), node: NodeId::try_from(bytes[61]).ok()? },
            promised: View { round: u64_at(bytes, 88), node: NodeId::try_from(bytes[62]).ok()? },
            committed: bytes[63] == 1,
            index: Index(u64_at(bytes, 72)),
            digest: Digest(u64_at(bytes, 80)),
        };
        let is_within_round = header.round_first <= header.ordinal && header.ordinal <= header.round_last;
        let has_valid_length = header.kind.has_payload() || header.length == 0;
        (is_within_round && has_valid_length && header.has_valid_index()).then_some(header)
    }

    /// Whether the index is in the valid range.
    fn has_valid_index(&self) -> bool {
        match self.kind {
            Kind::Accepted | Kind::Committed | Kind::Unknown => (1..u64::MAX).contains(&self.index.0),
            Kind::CommitIndex => self.index.0 < u64::MAX,
            Kind::Loss | Kind::Whole | Kind::Barrier => true,
        }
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
    pub(super) fn with_payload(&self, payload: Bytes) -> Option<StoredRecord> {
        if !self.kind.has_payload() {
            return Some(self.without_payload());
        }
        let batch = Batch::decode(payload).ok().filter(|batch| batch.digest() == self.digest)?;
        Some(match self.kind {
            Kind::Accepted => StoredRecord::Record(Record::Accepted { view: self.view, index: self.index, batch }),
            _ => StoredRecord::Record(Record::Committed { index: self.index, batch }),
        })
    }

    /// Rebuilds the record from the header alone. A record that had a batch becomes [`StoredRecord::Unknown`]. The
    /// other kinds have no payload, so they are complete.
    pub(super) fn without_payload(&self) -> StoredRecord {
        let unknown = |committed| StoredRecord::Unknown {
            index: self.index,
            unknown: Unknown { view: self.view, digest: self.digest, committed },
        };
        match self.kind {
            Kind::Accepted => unknown(false),
            Kind::Committed => unknown(true),
            Kind::CommitIndex => StoredRecord::Record(Record::CommitIndex { index: self.index }),
            Kind::Unknown => unknown(self.committed),
            Kind::Barrier => StoredRecord::Barrier,
            Kind::Loss => StoredRecord::Loss,
            Kind::Whole => StoredRecord::Record(Record::Whole),
        }
    }
}

/// The content of an id slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Slot {
    /// Never written for this segment.
    Blank,
    /// Written and readable.
    Good(Header),
    /// Damaged or torn.
    Unreadable,
}

impl Slot {
    /// The slot's header, if readable.
    pub(super) fn header(&self) -> Option<Header> {
        if let Slot::Good(header) = self { Some(*header) } else { None }
    }

    /// Decodes the [`SLOT_BYTES`] bytes of an id slot that is not blank. The caller must check that the slot's ordinal
    /// and segment match the place where the bytes were read.
    pub(super) fn decode(bytes: &[u8]) -> Slot {
        Header::decode(SLOT_MAGIC, bytes).map_or(Slot::Unreadable, Slot::Good)
    }
}

fn u32_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
