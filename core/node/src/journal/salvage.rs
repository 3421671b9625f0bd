//! Salvages what is intact in a data directory whose snapshot or identity is lost. Each function gives the journal's
//! ordinary recovery code a substitute for the corrupt file, and writes nothing.
//!
//! # Why it is safe
//! The identity holds the snapshot's checksum and its [log hash](crate::Digest::chain). Blocks with that checksum, or
//! batches with that hash, are the right ones wherever they come from. A guessed identity may miss the newest files,
//! and contains no promise. So it is used only for a [recovery](crate::recover) that accepts data loss.

use super::{
    Identity, Journal, JournalOptions, Recovered, Replay, SnapshotMeta, UnsealedDisk,
    block::{self, BLOCK_BYTES, DecodedBlock},
    identity::{self, FILE_BYTES, StoredIdentity},
    segment::{HEADER_COPIES, SegmentHeader},
    snapshot,
};
use crate::{
    batch::Batch,
    ids::Index,
    interface::{DiskAction, DiskError, FileId, ReadDisk},
};
use alloc::vec::Vec;

/// Passes the committed prefix of the log to a function, which says whether a batch may be dropped.
struct Prefix<F>(F);

impl<F: FnMut(Index, &Batch) -> bool> Replay for Prefix<F> {
    fn block(&mut self, _block: &[u8]) -> bool {
        false
    }

    fn spill(&mut self, index: Index, batch: &Batch, _held_bytes: usize) -> bool {
        self.0(index, batch)
    }

    fn may_vote(&self) -> bool {
        false
    }
}

fn stored_identity(disk: &mut dyn ReadDisk) -> Option<StoredIdentity> {
    Some(identity::choose_valid_state(&identity::read(disk).ok()?).ok()?.stored)
}

/// Whether the snapshot that the identity names is gone, and a later one exists. The identity is then outdated.
pub(crate) fn is_snapshot_superseded(disk: &mut dyn ReadDisk) -> bool {
    let (Some(stored), Ok(files)) = (stored_identity(disk), disk.files()) else { return false };
    let base = stored.snapshot.as_ref().map_or(FileId::Segment(1), snapshot::file_of);
    let is_later_snapshot = |&(file, bytes): &(FileId, u64)| {
        file > base.max(FileId::Snapshot(0))
            && snapshot::describe(disk, file, bytes).is_some_and(|(_, meta)| is_snapshot_finished(&meta))
    };
    files.iter().all(|(file, _)| *file != base) && files.iter().any(is_later_snapshot)
}

/// Whether the snapshot ends with a short block. Only the last block can be short, so the snapshot is then complete.
fn is_snapshot_finished(meta: &SnapshotMeta) -> bool {
    !meta.length.is_multiple_of(meta.block.into())
}

/// Reads the log as if there were no snapshot.
fn read_whole_log(disk: &mut dyn ReadDisk, spill: impl FnMut(Index, &Batch) -> bool) -> Option<Recovered> {
    let mut stored = stored_identity(disk)?;
    stored.snapshot = None;
    let image = block::encode(identity::MAGIC, &stored).repeat(FILE_BYTES as usize / BLOCK_BYTES);
    let disk = &mut UnsealedDisk::with_identity(disk, image);
    let identity = stored.identity;
    Some(
        Journal::open_with(identity.node, identity.genesis, JournalOptions::default(), disk, &mut Prefix(spill))
            .ok()?
            .1,
    )
}

/// Passes the batches from index 1 to the snapshot's index to `execute`. Returns the snapshot's metadata if the log has
/// all of them.
pub fn replay_from_start(disk: &mut dyn ReadDisk, mut execute: impl FnMut(Index, &Batch)) -> Option<SnapshotMeta> {
    let meta = stored_identity(disk).filter(|stored| stored.oldest_segment == 1)?.snapshot?;
    let mut hash = 0;
    let log = read_whole_log(disk, |index, batch| {
        if index <= meta.index {
            hash = batch.digest().chain(hash);
            execute(index, batch);
        }
        true
    })?;
    // The last of these batches may lack a commit record.
    let rest = log.entries.iter().take_while(|entry| entry.index <= meta.index);
    let rest: Vec<_> = rest.filter_map(|entry| Some((entry.index, &entry.accepted.as_ref()?.1))).collect();
    let hash = rest.iter().fold(hash, |hash, (_, batch)| batch.digest().chain(hash));
    if hash != meta.log_hash || ((log.evicted.len() + rest.len()) as u64) < meta.index.0 {
        return None;
    }
    rest.into_iter().for_each(|(index, batch)| execute(index, batch));
    Some(meta)
}

/// The committed batches that the log has, including those that the snapshot covers.
pub(crate) fn committed_batches(disk: &mut dyn ReadDisk) -> impl Iterator<Item = (Index, Batch)> {
    let entries = read_whole_log(disk, |_, _| false).into_iter().flat_map(|log| log.entries);
    entries.filter(|entry| entry.committed).filter_map(|entry| Some((entry.index, entry.accepted?.1)))
}

/// Reads `disks[own]`, and replaces a corrupt block of a snapshot with the same block from another member's disk. That
/// works because snapshots at the same index are equal on all members.
pub struct PooledSnapshots<'d, D> {
    pub disks: &'d mut [D],
    pub own: usize,
}

impl<D: ReadDisk> ReadDisk for PooledSnapshots<'_, D> {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        self.disks[self.own].files()
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let own_read = self.disks[self.own].read(file, offset, length);
        let is_intact = |read: &Result<Vec<u8>, _>| {
            read.as_ref().is_ok_and(|bytes| bytes.len() == length && snapshot::is_intact_frame(bytes))
        };
        if !matches!(file, FileId::Snapshot(_)) || offset == 0 || is_intact(&own_read) {
            return own_read;
        }
        self.disks.iter_mut().map(|disk| disk.read(file, offset, length)).find(is_intact).unwrap_or(own_read)
    }
}

/// Reads a disk with an identity that is guessed from the headers of its other files. `None` if none has a header.
pub fn guess_identity(disk: &mut dyn ReadDisk, genesis: u64) -> Option<(Identity, UnsealedDisk<'_>)> {
    let mut owner = None;
    let mut newest = None;
    for (file, bytes) in disk.files().ok()? {
        match file {
            FileId::Identity => {}
            FileId::Segment(_) => {
                for copy in 0..HEADER_COPIES {
                    let read = disk.read(file, (copy * BLOCK_BYTES) as u64, BLOCK_BYTES);
                    if let Ok(DecodedBlock::Valid(header)) = read.map(|bytes| SegmentHeader::decode(&bytes)) {
                        owner = Some((header.node, header.directory_id));
                    }
                }
            }
            FileId::Snapshot(_) => {
                let Some((writer, meta)) = snapshot::describe(disk, file, bytes) else { continue };
                if *owner.get_or_insert(writer) == writer && (is_snapshot_finished(&meta) || newest.is_none()) {
                    newest = Some(meta);
                }
            }
        }
    }
    let (node, directory_id) = owner?;
    let identity = Identity::blank(node, directory_id, genesis);
    let DiskAction::Create { head, .. } = identity::create(identity.clone(), newest) else {
        unreachable!("it creates a file")
    };
    Some((identity, UnsealedDisk::with_identity(disk, head.into())))
}
