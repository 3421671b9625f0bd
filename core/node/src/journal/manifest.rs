//! The manifest: a list of what each segment must contain. A file that does not match its entry is corrupt, so recovery
//! can check each file independently of the others.
//!
//! The identity file holds only the newest [`LISTED_SEGMENTS`] entries. An entry is final once a later segment is in
//! use, and the headers of the following segments repeat it. So a log may have any number of segments, and an entry is
//! lost only if 11 consecutive files are lost.

use super::{record::Header, segment::SegmentHeader};
use crate::{
    ids::{DataDirectoryId, Index},
    interface::FileId,
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use serde::{Deserialize, Serialize};

const LISTED_SEGMENTS: usize = 12;

/// What the manifest says about one segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct SegmentEntry {
    pub(super) number: u64,
    /// The generation in which the file was created.
    pub(super) created: u64,
    /// A random number that is never revealed outside the data directory. It distinguishes the file from other files of
    /// the same name, and real records from payloads that imitate records.
    pub(super) id: u64,
    /// The number of slots in the id table.
    pub(super) capacity: u32,
    /// The size of the file in bytes.
    pub(super) size: u64,
    /// The number of sealed records. Later ones are the segment's *tail*.
    pub(super) records: u32,
    /// [`Header::chain`] over the sealed records.
    pub(super) hash: u64,
    /// The highest index among the sealed records of this and all earlier segments.
    pub(super) highest_index: Index,
    /// The first generation of the last incarnation that wrote to this segment. Records in the tail that have an older
    /// generation are leftovers of a torn write.
    pub(super) generation: u64,
    /// Whether the segment has no tail. An open segment is either the newest one, or its tail was lost.
    pub(super) is_closed: bool,
}

impl SegmentEntry {
    pub(super) fn file(&self) -> FileId {
        FileId::Segment(self.number)
    }

    /// The tag in the header of each record, which shows that the record belongs to this file in this data directory.
    pub(super) fn tag(&self, directory_id: DataDirectoryId) -> u128 {
        directory_id.0 ^ u128::from(self.id)
    }

    /// Adds the next record, whose slot must be durable before this entry is.
    pub(super) fn push(&mut self, header: &Header) {
        self.records += 1;
        self.hash = header.chain(self.hash);
        self.highest_index = self.highest_index.max(header.index);
    }
}

/// The latest tail in which records were lost. Nothing on the disk says which indexes they had.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct LostTail {
    pub(super) segment: u64,
    /// No lost record above this index matters. [`Index::MAX`] until a repair has established an upper bound.
    pub(super) through: Index,
}

/// The entries that the identity holds.
pub(super) fn listed_segments(manifest: &[SegmentEntry]) -> &[SegmentEntry] {
    &manifest[manifest.len().saturating_sub(LISTED_SEGMENTS)..]
}

/// Builds the whole manifest, from segment `oldest` to the last of `listed`, out of the entries in the identity file
/// and those that the segment `headers` repeat. A lost entry is replaced by a placeholder that no file matches. One
/// placeholder stands for any number of missing files before it.
pub(super) fn assemble_manifest(
    oldest: u64,
    listed: &[SegmentEntry],
    headers: &BTreeMap<u64, Option<SegmentHeader>>,
) -> Vec<SegmentEntry> {
    let Some(newest) = listed.last() else { return Vec::new() };
    let repeated = headers.values().flatten().flat_map(|header| &header.earlier);
    let known: BTreeMap<u64, SegmentEntry> = repeated.chain(listed).map(|entry| (entry.number, *entry)).collect();
    let with_predecessors = known.keys().flat_map(|number| [number.saturating_sub(1), *number]);
    let numbers: BTreeSet<u64> = with_predecessors.chain(headers.keys().copied()).collect();
    let entry = |number: &u64| {
        let (_, next) = known.range(number..).next().expect("the newest entry is known");
        if next.number == *number {
            return *next;
        }
        let created = headers.get(number).and_then(Option::as_ref).map(|header| header.entry).unwrap_or_default();
        SegmentEntry { number: *number, records: 0, hash: 1, highest_index: next.highest_index, ..created }
    };
    numbers.range(oldest..=newest.number).map(entry).collect()
}
