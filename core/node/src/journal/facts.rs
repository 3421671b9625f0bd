//! Derives, from the written bytes alone, which facts a disk write makes durable. The simulator uses this to check the
//! journal independently, and `ios inspect` uses it to show a log.

use super::{
    Identity, SnapshotMeta, identity,
    parity::{Trailer, padding_bytes},
    record::{HEADER_BYTES, Header, RECORD_MAGIC, RecordKind, SLOT_BYTES, SLOT_MAGIC, footprint},
    segment,
};
use crate::{
    batch::Batch,
    ids::{Digest, Index, View},
    interface::{DiskAction, FileId},
};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// An item of information that is stored on a disk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fact {
    /// An acceptance with its payload.
    Accepted { view: View, index: Index, digest: Digest },
    /// A committed batch with its payload.
    Committed { index: Index, digest: Digest },
    /// Everything up to `index` is committed.
    CommitIndex { index: Index },
    /// The id slot of a record: a second copy of its header. Fields that the record's kind does not use are zero.
    Slot {
        /// The number of the record within its segment, from 0.
        ordinal: u32,
        view: View,
        index: Index,
        digest: Digest,
    },
    /// The identity of the data directory, including the member's promise.
    Identity(Identity),
    /// A snapshot replaces everything up to its index.
    Snapshot(SnapshotMeta),
}

/// A fact, and the bytes of the file that store it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Extent {
    /// Offset of its first byte.
    pub offset: u64,
    /// Number of bytes.
    pub length: u64,
    pub fact: Fact,
}

/// The facts that a [`DiskAction::Write`] makes durable.
pub fn facts(file: FileId, writes: &[(u64, Bytes)]) -> Vec<Fact> {
    extents(file, writes).into_iter().map(|extent| extent.fact).collect()
}

/// Like [`facts`], but also tells which bytes of the file store each fact.
pub fn extents(file: FileId, writes: &[(u64, Bytes)]) -> Vec<Extent> {
    match file {
        FileId::Identity => identity::agreed_state(writes).map_or(Vec::new(), |stored| {
            let offset = writes.iter().map(|(offset, _)| *offset).min().unwrap_or(0);
            let length = writes.iter().map(|(_, bytes)| bytes.len() as u64).sum();
            let facts = [Fact::Identity(stored.identity)];
            let snapshot = stored.snapshot.map(Fact::Snapshot);
            facts.into_iter().chain(snapshot).map(|fact| Extent { offset, length, fact }).collect()
        }),
        FileId::Snapshot(_) => Vec::new(),
        FileId::Segment(_) => {
            let mut extents = Vec::new();
            for_each_run(writes, &mut |offset, run| {
                parse_records(offset, run, 0, &mut extents);
            });
            extents
        }
    }
}

/// The batches in the records of a write to a segment.
pub fn batches(writes: &[(u64, Bytes)]) -> Vec<Batch> {
    let mut batches = Vec::new();
    for_each_run(writes, &mut |_, run| {
        let mut extents = Vec::new();
        parse_records(0, run, 0, &mut extents);
        batches.extend(extents.iter().filter_map(|extent| {
            let record = &run[extent.offset as usize..];
            let length = Header::decode(RECORD_MAGIC, record)?.length as usize;
            Batch::decode(Bytes::copy_from_slice(&record[HEADER_BYTES..][..length])).ok()
        }));
    });
    batches
}

/// Whether `action` writes records together with their parity.
pub fn has_parity(action: &DiskAction) -> bool {
    let DiskAction::Write { file: FileId::Segment(_), writes } = action else { return false };
    let mut has_trailer = false;
    for_each_run(writes, &mut |offset, run| {
        let records_bytes = parse_records(offset, run, 0, &mut Vec::new());
        let trailer_offset = records_bytes + padding_bytes(offset + records_bytes as u64) as usize;
        has_trailer |= run.get(trailer_offset..).and_then(Trailer::decode).is_some();
    });
    has_trailer
}

/// Parses the facts in a whole segment file. Skips unreadable parts, and skips the old content of a reused file.
pub fn contents(bytes: &Bytes) -> Vec<Extent> {
    let segment = segment::segment_number_of(bytes);
    let mut extents = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let count_before = extents.len();
        let consumed = parse_records(at as u64, &bytes[at..], segment, &mut extents);
        // Records and slots start at multiples of eight bytes.
        at += if consumed == 0 { 8 } else { consumed };
        debug_assert!(consumed > 0 || extents.len() == count_before, "a recognized extent has a length");
    }
    extents
}

/// Joins contiguous writes into *runs*, and passes each run with its file offset to `visit`, in ascending order.
fn for_each_run(writes: &[(u64, Bytes)], visit: &mut dyn FnMut(u64, &[u8])) {
    if !writes.is_sorted_by_key(|(offset, _)| *offset) {
        let mut sorted = writes.to_vec();
        sorted.sort_by_key(|(offset, _)| *offset);
        return for_each_run(&sorted, visit);
    }
    for run in writes.chunk_by(|(start, bytes), (next, _)| *start + bytes.len() as u64 == *next) {
        match run {
            [(offset, bytes)] => visit(*offset, bytes),
            chunks => visit(chunks[0].0, &chunks.iter().map(|(_, bytes)| &**bytes).collect::<Vec<_>>().concat()),
        }
    }
}

/// Parses consecutive slots and records at the start of `run`, and returns their length in bytes. Slots and records of
/// segments older than `segment` are skipped. `run_offset` is where `run` begins in the file.
fn parse_records(run_offset: u64, run: &[u8], segment: u64, extents: &mut Vec<Extent>) -> usize {
    let mut at = 0;
    while let Some(rest) = run.get(at..) {
        let (length, fact) = if let Some(header) = Header::decode(RECORD_MAGIC, rest) {
            let payload = at + HEADER_BYTES..at + HEADER_BYTES + header.length as usize;
            let is_intact = payload.end <= run.len() && header.matches_payload(&run[payload]);
            (
                footprint(u64::from(header.length)) as usize,
                (is_intact && header.segment >= segment).then(|| fact_of(&header)),
            )
        } else if let Some(header) = Header::decode(SLOT_MAGIC, rest) {
            let Header { ordinal, view, index, .. } = header;
            let digest = if header.kind == RecordKind::CommitIndex { Digest(0) } else { header.digest };
            (SLOT_BYTES, (header.segment >= segment).then_some(Fact::Slot { ordinal, view, index, digest }))
        } else {
            break;
        };
        extents.extend(fact.map(|fact| Extent { offset: run_offset + at as u64, length: length as u64, fact }));
        at += length;
    }
    at.min(run.len())
}

fn fact_of(header: &Header) -> Fact {
    let Header { view, index, digest, .. } = *header;
    match header.kind {
        RecordKind::Accepted => Fact::Accepted { view, index, digest },
        RecordKind::Committed => Fact::Committed { index, digest },
        RecordKind::CommitIndex => Fact::CommitIndex { index },
    }
}

/// The facts that a crash can no longer undo once `action` is durable.
pub fn durable_extents(action: &DiskAction) -> Vec<Extent> {
    match action {
        DiskAction::Create { file: FileId::Identity, head, .. } => extents(FileId::Identity, &[(0, head.clone())]),
        // The identity is updated by two writes, and a crash may undo the first one.
        DiskAction::Write { file: FileId::Identity, writes } if !identity::ends_update(writes) => Vec::new(),
        DiskAction::Write { file, writes } => extents(*file, writes),
        _ => Vec::new(),
    }
}
