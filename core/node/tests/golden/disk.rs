//! A simulated disk with a page cache. Scripts can corrupt the disk's content.

use iosdb_core::{
    DiskAction, DiskError, DiskResult, FileId, Index, InstantDisk, RamDisk, ReadDisk,
    journal::{Extent, Fact, extents},
};

#[derive(Default)]
pub struct Disk {
    durable: RamDisk,
    /// The unsynced writes of a process that died. They are readable, but lost if the power fails.
    unsynced_writes: Vec<DiskAction>,
    /// What each durable write stored, such as a journal record, and where in which file.
    extents: Vec<(FileId, Extent)>,
    /// A copy of the data directory, which a script can make and later put back.
    copy: Option<RamDisk>,
}

const RECORD_HEADER_BYTES: u64 = 96;
const IDENTITY_SLOT_BYTES: u64 = 4096;

impl InstantDisk for Disk {
    /// Performs `action` and syncs its file. So earlier unsynced writes to the same file become durable too.
    fn perform(&mut self, action: &DiskAction) -> DiskResult {
        let (synced, rest): (Vec<_>, Vec<_>) =
            self.unsynced_writes.drain(..).partition(|write| write.file() == action.file());
        self.unsynced_writes = rest;
        for action in synced {
            self.make_durable(&action);
        }
        self.make_durable(action)
    }
}

impl ReadDisk for Disk {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        self.readable_content().files()
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        if self.unsynced_writes.is_empty() {
            self.durable.read(file, offset, length)
        } else {
            self.readable_content().read(file, offset, length)
        }
    }
}

impl Disk {
    fn make_durable(&mut self, action: &DiskAction) -> DiskResult {
        if let DiskAction::Write { file, writes } = action {
            self.extents.extend(extents(*file, writes).into_iter().map(|extent| (*file, extent)));
        }
        self.durable.perform(action)
    }

    /// Simulates the death of the process. Its unsynced writes stay readable.
    pub fn crash_process(&mut self, unsynced: impl IntoIterator<Item = DiskAction>) {
        self.unsynced_writes.extend(unsynced);
    }

    /// Simulates a power failure after the process has died. Unsynced writes are lost; with `torn`, the first half of
    /// each survives.
    pub fn lose_power(&mut self, torn: bool) {
        let lost = std::mem::take(&mut self.unsynced_writes);
        for action in lost.into_iter().filter(|_| torn) {
            if let DiskAction::Write { file, writes } = action {
                let half = writes.into_iter().map(|(offset, bytes)| (offset, bytes.slice(..bytes.len() / 2)));
                self.durable.perform(&DiskAction::Write { file, writes: half.collect() });
            }
        }
    }

    /// The content that a starting node reads.
    pub fn readable_content(&self) -> RamDisk {
        let mut disk = self.durable.clone();
        for action in &self.unsynced_writes {
            disk.perform(action);
        }
        disk
    }

    /// Makes a copy of the directory.
    pub fn copy(&mut self) {
        self.copy = Some(self.readable_content());
    }

    /// Replaces the directory by the copy. Returns false if there is none.
    pub fn restore_copy(&mut self) -> bool {
        let Some(copy) = self.copy.clone() else { return false };
        self.durable = copy;
        self.unsynced_writes.clear();
        self.extents.clear();
        true
    }

    /// Flips a bit in the newest record of `index`. `part` says where: in the record's body, its header, its id slot
    /// (the second copy of the header), or both the header and the id slot.
    pub fn corrupt_record(&mut self, index: Index, part: &str) -> Result<(), String> {
        let is_record = |fact: &Fact| match fact {
            Fact::Accepted { index: found, .. } | Fact::Committed { index: found, .. } => *found == index,
            _ => false,
        };
        // Skips slots with a zero digest: they belong to commit index records, which have no batch.
        let is_slot =
            |fact: &Fact| matches!(fact, Fact::Slot { index: found, digest, .. } if *found == index && digest.0 != 0);
        match part {
            "body" => self.flip_bit_in_newest(is_record, RECORD_HEADER_BYTES),
            "header" => self.flip_bit_in_newest(is_record, 20),
            "slot" => self.flip_bit_in_newest(is_slot, 20),
            "header+slot" => self.flip_bit_in_newest(is_record, 20).and_then(|()| self.flip_bit_in_newest(is_slot, 20)),
            _ => Err(format!("a record has a body, a header and a slot, but no `{part}`")),
        }
    }

    fn flip_bit_in_newest(&mut self, is_target: impl Fn(&Fact) -> bool, offset_in_extent: u64) -> Result<(), String> {
        let found = self.extents.iter().rev().find(|(_, extent)| is_target(&extent.fact));
        let Some((file, extent)) = found else { return Err("no such record is durable".to_string()) };
        let file = *file;
        let offset = extent.offset + offset_in_extent;
        self.flip_bit(file, offset)
    }

    /// Flips a bit in each of the first `count` slots of the identity file. These are not the id slots of records.
    pub fn corrupt_identity(&mut self, count: u64) -> Result<(), String> {
        (0..count).try_for_each(|slot| self.flip_bit(FileId::Identity, slot * IDENTITY_SLOT_BYTES + 20))
    }

    /// Flips a bit in the first block of the newest snapshot.
    pub fn corrupt_snapshot(&mut self) -> Result<(), String> {
        let files = self.durable.files().map_err(|error| error.to_string())?;
        let newest = files.iter().rev().find(|(file, _)| matches!(file, FileId::Snapshot(_)));
        let (file, _) = newest.ok_or("there is no snapshot")?;
        self.flip_bit(*file, IDENTITY_SLOT_BYTES + 40)
    }

    fn flip_bit(&mut self, file: FileId, offset: u64) -> Result<(), String> {
        let byte = self.durable.read(file, offset, 1).map_err(|error| error.to_string())?[0];
        let corruption = DiskAction::Write { file, writes: vec![(offset, vec![byte ^ 1].into())] };
        match self.durable.perform(&corruption) {
            DiskResult::Done | DiskResult::Read(_) => Ok(()),
            DiskResult::Failed(error) => Err(error.to_string()),
        }
    }
}
