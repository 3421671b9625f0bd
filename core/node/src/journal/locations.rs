//! Where each batch is stored in the journal's segment files, and how a batch is read back after the log has
//! [evicted](crate::replica::catch_up::eviction) it from memory.
//!
//! The bytes read are checked against the digest in the [`Location`]. So a read returns either the right batch or none,
//! even if the segment is corrupt, or its file was reused meanwhile.

use super::{
    Journal,
    record::{HEADER_BYTES, Header, RecordKind},
};
use crate::{
    batch::Batch,
    ids::{Digest, Index, OpId, View},
    interface::{DiskAction, DiskResult, FileId, Output},
};
use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};

/// The position of a batch in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Location {
    segment: u64,
    /// The offset of the batch's first byte in the file.
    offset: u64,
    length: u32,
    digest: Digest,
}

impl Location {
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The length of the batch in bytes.
    pub fn bytes(&self) -> u64 {
        self.length.into()
    }

    fn end(&self) -> u64 {
        self.offset + self.bytes()
    }
}

/// A batch that is no longer in memory, only on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EvictedBatch {
    /// The view of the newest acceptance.
    pub view: View,
    pub location: Location,
}

/// For each index whose batch is not evicted: where the newest durable record of that index stores the batch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Locations(BTreeMap<Index, Location>);

impl Locations {
    pub(super) fn record(&mut self, header: &Header) {
        if let RecordKind::Accepted | RecordKind::Committed = header.kind {
            let Header { segment, offset, length, digest, .. } = *header;
            self.0.insert(header.index, Location { segment, offset: offset + HEADER_BYTES as u64, length, digest });
        }
    }

    /// Whether the newest record of `index` has this digest.
    pub(super) fn has(&self, index: Index, digest: Digest) -> bool {
        self.0.get(&index).is_some_and(|location| location.digest == digest)
    }

    /// Takes the location of `index`, if the record there has this digest.
    pub(super) fn take(&mut self, index: Index, digest: Digest) -> Option<Location> {
        if self.has(index, digest) { self.0.remove(&index) } else { None }
    }

    pub(super) fn forget_up_to(&mut self, index: Index) {
        while self.0.first_key_value().is_some_and(|(first, _)| *first <= index) {
            self.0.pop_first();
        }
    }
}

/// Reads of evicted batches.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct BatchReads {
    /// Each read in progress, with the locations that it covers, in file order.
    running: Vec<(OpId, Vec<Location>)>,
    finished: VecDeque<(OpId, Vec<Batch>)>,
}

impl BatchReads {
    pub(super) fn file_of_op(&self, op: OpId) -> Option<FileId> {
        let (_, locations) = self.running.iter().find(|(running, _)| *running == op)?;
        Some(FileId::Segment(locations[0].segment))
    }

    /// Handles a disk completion. Returns whether `op` was a batch read. A failed read never stops the node.
    pub(super) fn complete(&mut self, op: OpId, result: &DiskResult) -> bool {
        let Some((_, locations)) = self.running.extract_if(.., |(running, _)| *running == op).next() else {
            return false;
        };
        let decode = |location: &Location| {
            let DiskResult::Read(bytes) = result else { return None };
            let start = (location.offset - locations[0].offset) as usize;
            let bytes = bytes.slice_ref(bytes.get(start..start + location.length as usize)?);
            Batch::decode(bytes).ok().filter(|batch| batch.digest() == location.digest)
        };
        self.finished.push_back((op, locations.iter().map_while(decode).collect()));
        true
    }
}

impl Journal {
    /// Takes the location of the batch with this digest at `index`, if that batch is durable.
    pub fn take_location(&mut self, index: Index, digest: Digest) -> Option<Location> {
        self.locations.take(index, digest)
    }

    /// The locations of the durable batches from `first` on.
    pub fn locations_from(&self, first: Index) -> impl Iterator<Item = (Index, Location)> {
        self.locations.0.range(first..).map(|(index, location)| (*index, *location))
    }

    /// Starts one disk read. It covers the first batch, and the following batches as long as they are in the same
    /// segment and begin less than `bytes_max` bytes after the start of the read.
    /// Returns `None` if that segment has been discarded after a snapshot.
    pub fn read_batches(
        &mut self,
        mut batches: impl Iterator<Item = Location>,
        bytes_max: usize,
        out: &mut Vec<Output>,
    ) -> Option<OpId> {
        let first = batches.next().filter(|first| first.segment >= self.identity.stored.oldest_segment)?;
        let mut locations = Vec::from([first]);
        let mut end = first.end();
        for next in batches {
            if next.segment != first.segment || !(end..first.offset + bytes_max as u64).contains(&next.offset) {
                break;
            }
            end = next.end();
            locations.push(next);
        }
        let op = self.next_op();
        let file = FileId::Segment(first.segment);
        out.push(Output::Disk {
            op,
            action: DiskAction::Read { file, offset: first.offset, length: end - first.offset, from_device: false },
        });
        self.batch_reads.running.push((op, locations));
        Some(op)
    }

    /// Takes the next finished read, with its batches. The list ends before the first unreadable batch.
    pub fn take_read_batches(&mut self) -> Option<(OpId, Vec<Batch>)> {
        self.batch_reads.finished.pop_front()
    }
}
