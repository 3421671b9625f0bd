//! One simulated file: durable bytes, unsynced writes, and the effect of a power loss on them.

use super::{CrashCorruption, Persistence, SECTOR_BYTES, UnsyncedWrite};
use crate::world::extents::Extents;
use bytes::Bytes;
use iosdb_core::FileId;

/// A write that no sync has covered yet.
#[derive(Clone, Debug)]
pub(super) struct CachedWrite {
    /// The number of the disk operation that made the write, counted over the whole run from 1.
    pub(super) nth: u32,
    pub(super) incarnation: u32,
    pub(super) offset: u64,
    pub(super) bytes: Bytes,
    /// Whether a sync of this write failed. The page cache then marks the write as clean, so no later sync stores it.
    pub(super) has_failed_sync: bool,
}

/// The state of a file's directory entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DirEntry {
    /// The entry is durable.
    Durable,
    /// Created in the page cache only: a power loss may remove the file.
    Created { nth: u32, incarnation: u32 },
    /// Removed in the page cache only: a power loss may restore the file.
    Removed { nth: u32, incarnation: u32 },
}

/// The state of one file on disk.
#[derive(Clone, Debug)]
pub(super) struct File {
    pub(super) id: FileId,
    pub(super) entry: DirEntry,
    pub(super) size: u64,
    /// Durable bytes, all below `size`.
    pub(super) durable_bytes: Extents,
    /// An earlier version of `durable_bytes`, and the number of syncs so far. The version is saved whenever that number
    /// reaches a power of two.
    pub(super) earlier_version: (Extents, u32),
    pub(super) unsynced: Vec<CachedWrite>,
    /// Unreadable ranges, as start and end offsets.
    pub(super) unreadable: Vec<(u64, u64)>,
}

impl Persistence {
    /// A torn write that lacks its first sector. [`File::write_torn`] defines the meaning of the bits.
    pub const FIRST_SECTOR_LOST: Self = Self::Torn(!0b100);
}

impl File {
    /// Makes the cached writes durable. A cached write whose sync has failed stays unsynced, unless one of `writes`
    /// overlaps it. `writes` are the new writes, which the caller stores afterwards.
    pub(super) fn sync(&mut self, writes: &[(u64, Bytes)]) {
        self.earlier_version.1 += 1;
        if self.earlier_version.1.is_power_of_two() {
            self.earlier_version.0 = self.durable_bytes.clone();
        }
        for write in std::mem::take(&mut self.unsynced) {
            let end = write.offset + write.bytes.len() as u64;
            let overlaps = |(offset, bytes): &(u64, Bytes)| *offset < end && write.offset < offset + bytes.len() as u64;
            if write.has_failed_sync && !writes.iter().any(overlaps) {
                self.unsynced.push(write);
            } else {
                self.write_durable(write.offset, write.bytes);
            }
        }
    }

    /// Applies a power loss. `effect` decides the fate of each unsynced write, and of an unsynced directory entry.
    pub(super) fn lose_power(
        &mut self,
        effect: &mut impl FnMut(UnsyncedWrite) -> Persistence,
        crash_corruption: &mut CrashCorruption,
    ) {
        let mut lost_earlier = false;
        for write in std::mem::take(&mut self.unsynced) {
            let unsynced =
                UnsyncedWrite { nth: write.nth, incarnation: write.incarnation, file: self.id, offset: write.offset };
            match effect(unsynced) {
                Persistence::Lost => {
                    crash_corruption.lost += 1;
                    lost_earlier = true;
                }
                Persistence::Kept => {
                    crash_corruption.reordered |= lost_earlier;
                    crash_corruption.kept += 1;
                    self.write_durable(write.offset, write.bytes);
                }
                Persistence::Torn(bits) => {
                    crash_corruption.torn += 1;
                    // Otherwise a tear could bring back the old content of a sector that was unreadable.
                    let unreadable = std::mem::take(&mut self.unreadable);
                    self.write_torn(write.offset, &write.bytes, bits);
                    self.unreadable = unreadable;
                }
            }
        }
        let (nth, incarnation) = match self.entry {
            DirEntry::Durable => return,
            DirEntry::Created { nth, incarnation } | DirEntry::Removed { nth, incarnation } => (nth, incarnation),
        };
        let entry_effect = effect(UnsyncedWrite { nth, incarnation, file: self.id, offset: u64::MAX });
        match self.entry {
            DirEntry::Created { .. } => match entry_effect {
                Persistence::Lost => {
                    crash_corruption.directory_entries += 1;
                    return;
                }
                // The directory entry survived but the file size did not, because the size is synced only together with
                // the content.
                Persistence::Torn(bits) => self.truncate(bits % (self.size + 1)),
                Persistence::Kept => {}
            },
            // The removal is lost, so the file comes back.
            _ if entry_effect == Persistence::Lost => crash_corruption.directory_entries += 1,
            _ => return,
        }
        self.entry = DirEntry::Durable;
    }

    /// Keeps part of a write: a prefix of its bytes, or any subset of its sectors. The random `bits` select the part.
    fn write_torn(&mut self, offset: u64, bytes: &Bytes, bits: u64) {
        if bits & 1 == 0 {
            let length = (bits >> 1) % (bytes.len() as u64 + 1);
            return self.write_durable(offset, bytes.slice(..length as usize));
        }
        let end = offset + bytes.len() as u64;
        let mut position = offset;
        let mut nth_sector = 1;
        while position < end {
            let next = ((position / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
            if bits >> (nth_sector % 63 + 1) & 1 == 1 {
                self.write_durable(position, bytes.slice((position - offset) as usize..(next - offset) as usize));
            }
            position = next;
            nth_sector += 1;
        }
    }

    fn truncate(&mut self, size: u64) {
        self.size = size;
        self.durable_bytes.erase(size, u64::MAX);
    }

    /// Makes bytes durable. A write beyond the end extends the file, as `pwrite` does.
    pub(super) fn write_durable(&mut self, offset: u64, bytes: Bytes) {
        let end = offset + bytes.len() as u64;
        self.size = self.size.max(end);
        self.durable_bytes.write(offset, bytes);
        if !self.unreadable.is_empty() {
            // Writing any part of a sector makes the whole sector readable again, because the page cache supplies the
            // rest.
            let first = offset / SECTOR_BYTES * SECTOR_BYTES;
            let last = end.next_multiple_of(SECTOR_BYTES);
            let outside_write = |(from, to): (u64, u64)| [(from, to.min(first)), (from.max(last), to)];
            let unreadable = self.unreadable.drain(..).flat_map(outside_write).filter(|(from, to)| from < to).collect();
            self.unreadable = unreadable;
        }
    }

    pub(super) fn read_durable(&self, offset: u64, length: usize) -> Vec<u8> {
        let end = (offset + length as u64).min(self.size);
        self.durable_bytes.read(offset, end.saturating_sub(offset) as usize)
    }

    /// The file size that a reader sees.
    pub(super) fn length(&self) -> u64 {
        self.unsynced.iter().map(|write| write.offset + write.bytes.len() as u64).fold(self.size, u64::max)
    }

    pub(super) fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let end = (offset + length as u64).min(self.length());
        let mut bytes = self.durable_bytes.read(offset, end.saturating_sub(offset) as usize);
        for write in &self.unsynced {
            let from = write.offset.max(offset);
            let to = (write.offset + write.bytes.len() as u64).min(end);
            if from < to {
                let source = &write.bytes[(from - write.offset) as usize..(to - write.offset) as usize];
                bytes[(from - offset) as usize..(to - offset) as usize].copy_from_slice(source);
            }
        }
        bytes
    }
}
