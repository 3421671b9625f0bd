//! The layout of a segment (one file of the journal), and its header. A *slot* in the id table holds a second copy of a
//! record's header. A record's *ordinal* is its position in the segment. The diagram gives sizes in bytes.
//!
//! ```text
//! header   the same header again   id table: one slot per record   data area: records
//! 4096     4096                    rounded up to 4096              the rest
//! ```
//! The segment's header is written once, when the file is created or reused. It is stored twice, in different disk
//! blocks, so that one flipped bit does not lose every record of the segment.
//!
//! The same write fills the table with *blank* slots, each of which names its disk, segment and ordinal. Recovery drops
//! a damaged record only under its blank slot. Zeros, or a block from elsewhere, therefore never pass for the end of
//! the log. A crash cannot leave a table half filled in a segment that is read: the identity lists a segment only after
//! its creation is durable.

use super::{
    block::{self, BLOCK_BYTES, Block},
    record::SLOT_BYTES,
};
use crate::{
    ids::{DiskNonce, Incarnation, NodeId, View},
    interface::{DiskAction, FileId},
    journal::JournalOptions,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const MAGIC: [u8; 4] = *b"ioSg";
const BLANK_MAGIC: [u8; 4] = *b"ioBl";
/// Number of copies of the header at the start of a segment.
pub(super) const HEADER_COPIES: usize = 2;
/// Offset of the id table.
pub(super) const TABLE_OFFSET: u64 = (HEADER_COPIES * BLOCK_BYTES) as u64;

/// The minimum size in bytes of a segment whose id table has room for `records` records.
pub fn segment_bytes_min(records: u32) -> u64 {
    data_offset(records) + BLOCK_BYTES as u64
}

/// Offset of the data area in a segment with room for `records` records.
pub(super) fn data_offset(records: u32) -> u64 {
    TABLE_OFFSET + (u64::from(records) * SLOT_BYTES as u64).next_multiple_of(BLOCK_BYTES as u64)
}

/// Offset of a record's id slot.
pub(super) fn slot_offset(ordinal: u32) -> u64 {
    TABLE_OFFSET + u64::from(ordinal) * SLOT_BYTES as u64
}

pub(super) fn blank_slot(nonce: DiskNonce, segment: u64, ordinal: u32) -> [u8; SLOT_BYTES] {
    let mut slot = [0; SLOT_BYTES];
    slot[..4].copy_from_slice(&BLANK_MAGIC);
    slot[4..8].copy_from_slice(&ordinal.to_le_bytes());
    slot[8..16].copy_from_slice(&segment.to_le_bytes());
    slot[16..32].copy_from_slice(&nonce.0.to_le_bytes());
    slot
}

/// The segment number in the file's header, or 0 if neither copy of the header is readable.
pub(super) fn number_of(bytes: &[u8]) -> u64 {
    let copies = bytes.chunks_exact(BLOCK_BYTES).take(HEADER_COPIES).map(SegmentHeader::decode);
    copies
        .filter_map(|copy| if let Block::Good(header) = copy { Some(header.segment) } else { None })
        .max()
        .unwrap_or(0)
}

/// The header at the start of a segment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct SegmentHeader {
    pub(super) segment: u64,
    pub(super) node: NodeId,
    pub(super) nonce: DiskNonce,
    /// The incarnation that created the segment.
    pub(super) incarnation: Incarnation,
    /// The promised view when the segment was created.
    pub(super) promised: View,
    /// Maximum number of records.
    pub(super) records: u32,
    /// Size of the file in bytes.
    pub(super) size: u64,
    /// `Some` only in the first segment of an incarnation.
    pub(super) begin: Option<IncarnationStart>,
}

/// How the first segment of an incarnation continues the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct IncarnationStart {
    /// An ordinal in the previous segment. The records from that ordinal on are superseded by their copies in this
    /// segment.
    pub(super) cut: u32,
    /// Number of records in segment N - 2, where N is this segment. Each record of segment N - 1 states that number
    /// too, so this field is needed only if none of those records is readable.
    pub(super) previous_records: Option<u32>,
    /// Number of records that were copied into this segment, with their slots, when the journal was opened. They were
    /// copied before this segment was added to the identity file.
    pub(super) copies: u32,
}

impl SegmentHeader {
    /// The operation that creates the file, or reuses the file of segment `old`.
    pub(super) fn create(&self, old: Option<u64>) -> DiskAction {
        let mut head = block::encode(MAGIC, self).repeat(HEADER_COPIES);
        head.reserve_exact(self.records as usize * SLOT_BYTES);
        (0..self.records).for_each(|ordinal| head.extend_from_slice(&blank_slot(self.nonce, self.segment, ordinal)));
        let head = Bytes::from(head);
        let file = FileId::Segment(self.segment);
        match old.map(FileId::Segment) {
            Some(old) => DiskAction::Reuse { file, old, head },
            None => DiskAction::Create { file, size: self.size, head },
        }
    }

    /// Decodes one copy of the header.
    pub(super) fn decode(bytes: &[u8]) -> Block<SegmentHeader> {
        block::decode(MAGIC, bytes)
    }

    /// Offset of the segment's data area.
    pub(super) fn data_offset(&self) -> u64 {
        data_offset(self.records)
    }
}

/// Capacity in records, and size in bytes, of a segment that must hold `records` records with a total of `bytes` bytes.
/// The results are at least `options.segment_records` and `options.segment_bytes`.
pub(super) fn geometry(options: &JournalOptions, records: u32, bytes: u64) -> (u32, u64) {
    let capacity = records.max(options.segment_records);
    (capacity, options.segment_bytes.max(data_offset(capacity) + bytes))
}
