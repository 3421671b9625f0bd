//! The layout of a segment (one file of the journal), and its header. A *slot* in the id table holds a second copy of a
//! record's header. A record's *ordinal* is its position in the segment. The diagram gives sizes in bytes.
//!
//! ```text
//! header   the same header again   id table: one slot per record   data area: records
//! 4096     4096                    rounded up to 4096              the rest
//! ```
//! The segment's header is written once, when the file is created or reused. It is stored twice, in different disk
//! blocks. The records can be read without it.
//!
//! The same write fills the table with *blank* slots, each of which names its data directory, segment and ordinal.
//! Recovery drops a bad record as torn only if its slot is blank. So zeros, or a misdirected block, are never mistaken
//! for the end of the log. A crash cannot leave a table half filled in a segment that is read: the identity lists a
//! segment only after its creation is durable.

use super::{
    block::{self, BLOCK_BYTES, DecodedBlock},
    manifest::SegmentEntry,
    record::SLOT_BYTES,
};
use crate::{
    ids::{DataDirectoryId, NodeId},
    interface::{DiskAction, FileId},
    journal::JournalOptions,
};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const MAGIC: [u8; 4] = *b"ioSg";
const BLANK_MAGIC: [u8; 4] = *b"ioBl";
/// Number of copies of the header at the start of a segment.
pub(super) const HEADER_COPIES: usize = 2;
/// Offset of the id table.
pub(super) const TABLE_OFFSET: u64 = (HEADER_COPIES * BLOCK_BYTES) as u64;

/// The minimum size in bytes of a segment whose id table has `records` slots.
pub fn segment_bytes_min(records: u32) -> u64 {
    data_offset(records) + BLOCK_BYTES as u64
}

/// Offset of the data area in a segment whose id table has `records` slots.
pub(super) fn data_offset(records: u32) -> u64 {
    TABLE_OFFSET + (u64::from(records) * SLOT_BYTES as u64).next_multiple_of(BLOCK_BYTES as u64)
}

/// Offset of a record's id slot.
pub(super) fn slot_offset(ordinal: u32) -> u64 {
    TABLE_OFFSET + u64::from(ordinal) * SLOT_BYTES as u64
}

pub(super) fn blank_slot(directory_id: DataDirectoryId, entry: &SegmentEntry, ordinal: u32) -> [u8; SLOT_BYTES] {
    let mut slot = [0; SLOT_BYTES];
    slot[..4].copy_from_slice(&BLANK_MAGIC);
    slot[4..8].copy_from_slice(&ordinal.to_le_bytes());
    slot[8..16].copy_from_slice(&entry.number.to_le_bytes());
    slot[16..32].copy_from_slice(&directory_id.0.to_le_bytes());
    slot[32..40].copy_from_slice(&entry.id.to_le_bytes());
    slot
}

/// The segment number in the file's header, or 0 if neither copy of the header is readable.
pub(super) fn segment_number_of(bytes: &[u8]) -> u64 {
    let (blocks, _) = bytes.as_chunks::<BLOCK_BYTES>();
    let copies = blocks.iter().take(HEADER_COPIES).map(|block| SegmentHeader::decode(block));
    copies
        .filter_map(|copy| if let DecodedBlock::Valid(header) = copy { Some(header.entry.number) } else { None })
        .max()
        .unwrap_or(0)
}

/// The header at the start of a segment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct SegmentHeader {
    pub(super) node: NodeId,
    pub(super) directory_id: DataDirectoryId,
    /// The entry of this segment when it was empty.
    pub(super) entry: SegmentEntry,
    /// The final entries that the identity held when this segment was created.
    pub(super) earlier: Vec<SegmentEntry>,
}

impl SegmentHeader {
    /// The operation that creates the file, or reuses the file of segment `old`.
    pub(super) fn create(&self, old: Option<u64>) -> DiskAction {
        let mut head = block::encode(MAGIC, self).repeat(HEADER_COPIES);
        head.reserve_exact(self.entry.capacity as usize * SLOT_BYTES);
        (0..self.entry.capacity)
            .for_each(|ordinal| head.extend_from_slice(&blank_slot(self.directory_id, &self.entry, ordinal)));
        let head = Bytes::from(head);
        let file = self.entry.file();
        match old.map(FileId::Segment) {
            Some(old) => DiskAction::Reuse { file, old, head },
            None => DiskAction::Create { file, size: self.entry.size, head },
        }
    }

    /// Decodes one copy of the header.
    pub(super) fn decode(bytes: &[u8]) -> DecodedBlock<SegmentHeader> {
        block::decode(MAGIC, bytes)
    }
}

/// The size in bytes of a new segment that can hold a record of `bytes` bytes.
pub(super) fn segment_size_for(options: &JournalOptions, bytes: u64) -> u64 {
    options.segment_bytes.max(data_offset(options.segment_records) + bytes)
}
