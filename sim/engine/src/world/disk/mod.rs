//! A simulated disk: durable bytes, page cache, and the effect of crashes on unsynced data.
//!
//! ```text
//!  submit          operations are queued per file; the first in each queue is *running*
//!    complete      the operation's writes, and all earlier writes to the same file, are durable
//!    fail          the operation's writes stay readable, but no later sync covers them, so a power loss may lose them
//!    process crash the writes made so far stay readable and *unsynced*; the remaining writes never happen
//!    power loss    each unsynced write is lost, kept or torn independently, in any order
//! ```
//!
//! A file consists of its durable bytes and, separately, its unsynced writes in order. A reader sees the unsynced
//! writes applied over the durable bytes. A process crash makes nothing durable, so data that the next incarnation has
//! merely read can still be lost in a later power loss. Directory entries become durable separately: a file whose
//! creation was never completed may vanish, and one whose removal was never completed may come back. Completing any
//! creation or removal syncs its directory.
//!
//! Bytes that were never written read as zeros and are not stored: files are created full of zeros.
//!
//! An unreadable sector stays unreadable until any part of it is overwritten by a write that is not torn.
//!
//! A disk that *lies* reports syncs that it does not perform. The next power loss resets the disk to its state at the
//! beginning of the lie. If the process ends without a power loss first, the lie ends and no data is lost.
//!
//! A *copy* is a backup taken by reading all files at one point in time.

mod file;

use super::extents::Extents;
use bytes::Bytes;
use file::{CachedWrite, DirEntry, File};
use iosdb_core::{DiskAction, DiskError, FileId, Nanos, OpId, ReadDisk};

/// A disk writes whole sectors, so writes tear at sector boundaries.
pub const SECTOR_BYTES: u64 = 512;

/// The effect of a power loss on one unsynced write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Persistence {
    /// No part of the write reached the disk.
    Lost,
    /// The whole write reached the disk.
    Kept,
    /// Part of the write reached the disk; the random bits select which part.
    Torn(u64),
}

/// Counts the effects of a crash, for the report.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CrashCorruption {
    /// Writes that were lost completely.
    pub lost: u64,
    /// Writes that reached the disk although their sync was never reported.
    pub kept: u64,
    /// Writes that reached the disk in part.
    pub torn: u64,
    /// Directory entries that were lost or came back.
    pub directory_entries: u64,
    /// Whether a write was kept although an earlier write to the same file was lost.
    pub reordered: bool,
}

/// Identifies an unsynced write or directory entry. A crash decides whether it survives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnsyncedWrite {
    /// The number of the disk operation that made the write or entry, counted over the whole run from 1.
    pub nth: u32,
    /// The incarnation of the node that submitted it.
    pub incarnation: u32,
    pub file: FileId,
    /// The offset in the file; `u64::MAX` stands for the file's directory entry.
    pub offset: u64,
}

/// An operation that was submitted and has not completed yet.
#[derive(Clone, Debug)]
struct PendingOp {
    op: OpId,
    nth: u32,
    incarnation: u32,
    action: DiskAction,
    latency: Nanos,
}

/// One node's disk.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    /// Sorted by id; there are only a few.
    files: Vec<File>,
    /// In order of submission.
    pending: Vec<PendingOp>,
    /// The number of operations so far in this run.
    operation_count: u32,
    /// While the disk lies: its contents when the lie began.
    before_lie: Option<Vec<File>>,
    /// The latest copy of the disk's contents, taken by `copy`.
    copy: Option<Vec<File>>,
}

impl SimDisk {
    /// Empties the disk and keeps its allocations for the next run.
    pub fn clear(&mut self) {
        self.wipe();
        self.copy = None;
        self.operation_count = 0;
    }

    /// Erases the whole disk. The node must be down.
    pub fn wipe(&mut self) {
        self.files.clear();
        self.pending.clear();
        self.before_lie = None;
    }

    /// From now on the disk reports syncs as complete, but does not perform them.
    pub fn start_lying(&mut self) {
        self.before_lie = Some(self.files.clone());
    }

    /// Whether a file has writes that a power loss may undo.
    pub fn has_unsynced_writes(&self) -> bool {
        self.files.iter().any(|file| !file.unsynced.is_empty())
    }

    pub fn is_lying(&self) -> bool {
        self.before_lie.is_some()
    }

    /// Ends a lie: everything reported as durable becomes durable.
    pub fn stop_lying(&mut self) {
        self.before_lie = None;
    }

    /// Copies everything that a reader sees, including unsynced writes.
    pub fn save_copy(&mut self) {
        let mut files = self.files.clone();
        files.retain(|file| !matches!(file.entry, DirEntry::Removed { .. }));
        for file in &mut files {
            file.entry = DirEntry::Durable;
            for write in std::mem::take(&mut file.unsynced) {
                file.write_durable(write.offset, write.bytes);
            }
        }
        self.copy = Some(files);
    }

    /// Replaces the contents with the copy. The node must be down.
    pub fn restore_copy(&mut self) {
        assert!(self.pending.is_empty(), "a disk must be idle when it is restored");
        self.files = self.copy.take().expect("there is a copy to restore");
    }

    /// Performs `action` at once and durably. Used to format a data directory before the run.
    pub fn apply_now(&mut self, action: DiskAction) {
        self.operation_count += 1;
        self.perform(&PendingOp {
            op: OpId(0),
            nth: self.operation_count,
            incarnation: 0,
            action,
            latency: Nanos::ZERO,
        });
    }

    /// Deletes a file, as a careless operator does. Returns false if the file does not exist, or if the disk has writes
    /// that are not durable.
    pub fn delete(&mut self, id: FileId) -> bool {
        let count = self.files.len();
        if !self.has_unsynced_writes() && self.in_flight().next().is_none() {
            self.files.retain(|file| file.id != id);
        }
        self.files.len() < count
    }

    /// The number that will be assigned to the next operation.
    pub fn next_operation_number(&self) -> u32 {
        self.operation_count + 1
    }

    /// Whether `op` is in flight and is a read.
    pub fn is_read(&self, op: OpId) -> bool {
        self.in_flight().any(|(in_flight, action)| in_flight == op && matches!(action, DiskAction::Read { .. }))
    }

    /// Operations that are running or queued.
    pub fn in_flight(&self) -> impl Iterator<Item = (OpId, &DiskAction)> {
        self.pending.iter().map(|operation| (operation.op, &operation.action))
    }

    /// Submits an operation with the given latency. Returns whether it runs at once; otherwise it waits for another
    /// operation on the same file.
    pub fn submit(&mut self, op: OpId, incarnation: u32, action: DiskAction, latency: Nanos) -> bool {
        self.operation_count += 1;
        let runs_now = !self.pending.iter().any(|operation| operation.action.file() == action.file());
        self.pending.push(PendingOp { op, nth: self.operation_count, incarnation, action, latency });
        runs_now
    }

    /// Completes an operation successfully: its writes are durable. Returns its action, and the id and latency of the
    /// next operation on the same file.
    pub fn complete(&mut self, op: OpId) -> (DiskAction, Option<(OpId, Nanos)>) {
        let operation = self.take_pending(op);
        self.perform(&operation);
        let next = self.next_operation_on(operation.action.file());
        (operation.action, next)
    }

    /// Fails an operation: its writes are readable, but no later sync makes them durable.
    pub fn fail(&mut self, op: OpId) -> (DiskAction, Option<(OpId, Nanos)>) {
        let operation = self.take_pending(op);
        self.write_to_cache(&operation, usize::MAX);
        let is_write = !matches!(operation.action, DiskAction::Read { .. });
        if let Some(file) = self.find(operation.action.file()).filter(|_| is_write) {
            file.unsynced.iter_mut().for_each(|write| write.has_failed_sync = true);
        }
        let next = self.next_operation_on(operation.action.file());
        (operation.action, next)
    }

    /// Simulates a process crash. `progress` decides how many steps of each running operation were performed. Queued
    /// operations are dropped.
    pub fn crash_process(&mut self, mut progress: impl FnMut(UnsyncedWrite, usize) -> usize) {
        let pending = std::mem::take(&mut self.pending);
        for (position, operation) in pending.iter().enumerate() {
            let file = operation.action.file();
            if pending[..position].iter().any(|earlier| earlier.action.file() == file) {
                continue;
            }
            let steps = operation.step_count();
            let unsynced =
                UnsyncedWrite { nth: operation.nth, incarnation: operation.incarnation, file, offset: u64::MAX };
            let steps_done = progress(unsynced, steps).min(steps);
            if steps_done > 0 {
                self.write_to_cache(operation, steps_done);
            }
        }
    }

    /// Simulates a power loss. Running operations count as fully written but unsynced; then `effect` decides the
    /// outcome of every unsynced write and directory entry. A lying disk first goes back to its state at the beginning
    /// of the lie.
    pub fn simulate_power_loss(&mut self, mut effect: impl FnMut(UnsyncedWrite) -> Persistence) -> CrashCorruption {
        self.crash_process(|_, steps| steps);
        if let Some(files) = self.before_lie.take() {
            self.files = files;
        }
        let mut crash_corruption = CrashCorruption::default();
        for file in &mut self.files {
            file.lose_power(&mut effect, &mut crash_corruption);
        }
        self.files.retain(|file| file.entry == DirEntry::Durable);
        crash_corruption
    }

    /// Reads durable bytes of a file, so that the caller can corrupt them. The result is shorter than `length` if the
    /// file ends first.
    pub fn read_durable(&self, id: FileId, offset: u64, length: usize) -> Vec<u8> {
        match self.files.iter().find(|file| file.id == id) {
            Some(file) => file.read_durable(offset, length),
            None => Vec::new(),
        }
    }

    /// Reads an earlier version of a file's durable bytes.
    pub fn read_earlier_version(&mut self, id: FileId, offset: u64, length: usize) -> Vec<u8> {
        self.find(id).map_or(Vec::new(), |file| file.earlier_version.0.read(offset, length))
    }

    /// The total size of all files in bytes.
    pub fn size(&self) -> u64 {
        self.files.iter().map(|file| file.size).sum()
    }

    /// The size of a file's durable image in bytes.
    pub fn durable_length(&self, id: FileId) -> u64 {
        self.files.iter().find(|file| file.id == id).map_or(0, |file| file.size)
    }

    /// Bit rot: overwrites part of a file's durable image. Unreadable sectors stay unreadable, because only a real
    /// write repairs a sector. Returns whether anything changed.
    pub fn corrupt(&mut self, id: FileId, offset: u64, bytes: &[u8]) -> bool {
        if self.read_durable(id, offset, bytes.len()) == bytes {
            return false;
        }
        let Some(file) = self.find(id) else { return false };
        let unreadable = std::mem::take(&mut file.unreadable);
        file.write_durable(offset, Bytes::copy_from_slice(bytes));
        file.unreadable = unreadable;
        true
    }

    /// Makes durable bytes unreadable. Returns whether anything changed.
    pub fn make_unreadable(&mut self, id: FileId, offset: u64, length: u64) -> bool {
        let Some(file) = self.find(id) else { return false };
        let end = (offset + length).min(file.size);
        let is_new = offset < end && !file.unreadable.contains(&(offset, end));
        if is_new {
            file.unreadable.push((offset, end));
        }
        is_new
    }

    /// Makes all bytes readable again. Returns whether anything changed.
    pub fn make_readable(&mut self) -> bool {
        self.files.iter_mut().map(|file| file.unreadable.drain(..).count()).sum::<usize>() > 0
    }

    /// Whether an operation needs free space. Creating or growing a file always does. Reusing or removing a file needs
    /// space only if `directory_entries_need_space` is set.
    pub fn needs_space(&self, op: OpId, directory_entries_need_space: bool) -> bool {
        let Some(operation) = self.pending.iter().find(|operation| operation.op == op) else { return false };
        let id = operation.action.file();
        let size = self.files.iter().find(|file| file.id == id).map_or(0, File::length);
        match &operation.action {
            DiskAction::Create { .. } => true,
            DiskAction::Write { writes, .. } => writes.iter().any(|(offset, bytes)| offset + bytes.len() as u64 > size),
            DiskAction::Reuse { .. } | DiskAction::Remove { .. } => directory_entries_need_space,
            DiskAction::Read { .. } => false,
        }
    }

    /// Fails an operation for lack of space. `progress` decides how many of the operation's steps were performed before
    /// the failure. None of these steps is synced.
    pub fn fail_out_of_space(
        &mut self,
        op: OpId,
        progress: impl FnOnce(UnsyncedWrite, usize) -> usize,
    ) -> (DiskAction, Option<(OpId, Nanos)>) {
        let operation = self.take_pending(op);
        let file = operation.action.file();
        let steps = operation.step_count();
        let unsynced = UnsyncedWrite { nth: operation.nth, incarnation: operation.incarnation, file, offset: u64::MAX };
        // The last step is the one that found no space.
        let steps_done = progress(unsynced, steps.saturating_sub(1));
        if steps_done > 0 {
            self.write_to_cache(&operation, steps_done);
        }
        let next = self.next_operation_on(file);
        (operation.action, next)
    }

    fn take_pending(&mut self, op: OpId) -> PendingOp {
        let position =
            self.pending.iter().position(|operation| operation.op == op).expect("only a submitted operation completes");
        let operation = self.pending.remove(position);
        let file = operation.action.file();
        assert!(
            !self.pending[..position].iter().any(|earlier| earlier.action.file() == file),
            "operations on one file end in the order they began"
        );
        operation
    }

    fn next_operation_on(&self, file: FileId) -> Option<(OpId, Nanos)> {
        self.pending
            .iter()
            .find(|operation| operation.action.file() == file)
            .map(|operation| (operation.op, operation.latency))
    }

    fn find(&mut self, id: FileId) -> Option<&mut File> {
        self.files.iter_mut().find(|file| file.id == id)
    }

    /// Performs an operation completely: writes, sync and directory entry.
    fn perform(&mut self, operation: &PendingOp) {
        match &operation.action {
            DiskAction::Create { file, size, head } => {
                self.create_empty_file(*file, *size, DirEntry::Durable).write_durable(0, head.clone());
                self.sync_directory(*file);
            }
            DiskAction::Reuse { file, old, head } => {
                self.reuse_file(*file, *old, DirEntry::Durable).write_durable(0, head.clone());
                self.remove_file(*old);
                self.sync_directory(*file);
            }
            DiskAction::Write { file, writes } => {
                let file = self.find(*file).expect("only files that were created are written");
                file.sync(writes);
                for (offset, bytes) in writes {
                    file.write_durable(*offset, bytes.clone());
                }
            }
            DiskAction::Remove { file } => {
                self.remove_file(*file);
                self.sync_directory(*file);
            }
            DiskAction::Read { .. } => {}
        }
    }

    /// Performs the first `steps_done` steps of an operation in the page cache only.
    fn write_to_cache(&mut self, operation: &PendingOp, steps_done: usize) {
        let nth = operation.nth;
        let incarnation = operation.incarnation;
        match &operation.action {
            DiskAction::Create { file, size, head } => {
                let file = self.create_empty_file(*file, *size, DirEntry::Created { nth, incarnation });
                if steps_done > 1 {
                    file.unsynced.push(CachedWrite {
                        nth,
                        incarnation,
                        offset: 0,
                        bytes: head.clone(),
                        has_failed_sync: false,
                    });
                }
            }
            DiskAction::Reuse { file, old, head } => {
                let file = self.reuse_file(*file, *old, DirEntry::Created { nth, incarnation });
                if steps_done > 1 {
                    file.unsynced.push(CachedWrite {
                        nth,
                        incarnation,
                        offset: 0,
                        bytes: head.clone(),
                        has_failed_sync: false,
                    });
                }
                self.remove_unsynced(*old, (nth, incarnation));
            }
            DiskAction::Write { file, writes } => {
                let Some(file) = self.find(*file) else { return };
                for (offset, bytes) in writes.iter().take(steps_done) {
                    let write =
                        CachedWrite { nth, incarnation, offset: *offset, bytes: bytes.clone(), has_failed_sync: false };
                    file.unsynced.push(write);
                }
            }
            DiskAction::Remove { file } => self.remove_unsynced(*file, (nth, incarnation)),
            DiskAction::Read { .. } => {}
        }
    }

    /// Creates an empty file, replacing any of the same name.
    fn create_empty_file(&mut self, id: FileId, size: u64, entry: DirEntry) -> &mut File {
        self.insert_file(File {
            id,
            entry,
            size,
            durable_bytes: Extents::default(),
            earlier_version: Default::default(),
            unsynced: Vec::new(),
            unreadable: Vec::new(),
        })
    }

    /// Creates the file `id` with the contents of `old`. The two files share their blocks, so syncing the new file also
    /// syncs the unsynced writes of `old`. If part of `old` is unreadable, the new file starts empty.
    fn reuse_file(&mut self, id: FileId, old: FileId, entry: DirEntry) -> &mut File {
        let mut file = self.find(old).expect("only files that were created are reused").clone();
        if !file.unreadable.is_empty() {
            return self.create_empty_file(id, file.size, entry);
        }
        for write in std::mem::take(&mut file.unsynced) {
            file.write_durable(write.offset, write.bytes);
        }
        self.insert_file(File { id, entry, ..file })
    }

    fn insert_file(&mut self, file: File) -> &mut File {
        self.remove_file(file.id);
        let position = self.files.partition_point(|other| other.id < file.id);
        self.files.insert(position, file);
        &mut self.files[position]
    }

    /// Removes a file without syncing its directory, so a power loss may undo the removal.
    fn remove_unsynced(&mut self, id: FileId, (nth, incarnation): (u32, u32)) {
        let Some(file) = self.find(id) else { return };
        match file.entry {
            DirEntry::Durable | DirEntry::Removed { .. } => file.entry = DirEntry::Removed { nth, incarnation },
            DirEntry::Created { .. } => self.remove_file(id),
        }
    }

    fn remove_file(&mut self, id: FileId) {
        self.files.retain(|file| file.id != id);
    }

    /// Syncs the directory that holds `file_id`: all its entries become durable.
    fn sync_directory(&mut self, file_id: FileId) {
        let in_same_directory = |id: FileId| std::mem::discriminant(&id) == std::mem::discriminant(&file_id);
        self.files.retain(|file| !(in_same_directory(file.id) && matches!(file.entry, DirEntry::Removed { .. })));
        for file in self.files.iter_mut().filter(|file| in_same_directory(file.id)) {
            file.entry = DirEntry::Durable;
        }
    }
}

impl PendingOp {
    /// The number of steps of the operation. A process may crash between any two of them.
    fn step_count(&self) -> usize {
        match &self.action {
            DiskAction::Create { .. } | DiskAction::Reuse { .. } => 2,
            DiskAction::Write { writes, .. } => writes.len(),
            DiskAction::Remove { .. } => 1,
            DiskAction::Read { .. } => 0,
        }
    }
}

impl ReadDisk for SimDisk {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        <&SimDisk>::files(&mut &*self)
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        <&SimDisk>::read(&mut &*self, file, offset, length)
    }
}

impl ReadDisk for &SimDisk {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        let visible = self.files.iter().filter(|file| !matches!(file.entry, DirEntry::Removed { .. }));
        Ok(visible.map(|file| (file.id, file.length())).collect())
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        match self.files.iter().find(|candidate| candidate.id == file) {
            Some(found) if !matches!(found.entry, DirEntry::Removed { .. }) => {
                let end = offset + length as u64;
                let is_unreadable = found.unreadable.iter().any(|(from, to)| *from < end && offset < *to);
                if is_unreadable { Err(DiskError::Io) } else { Ok(found.read(offset, length)) }
            }
            _ => Err(DiskError::Io),
        }
    }
}

#[cfg(test)]
mod tests;
