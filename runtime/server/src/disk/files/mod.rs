//! Performs disk operations on the files of a data directory, as specified by [`DiskAction`].

use super::{
    direct,
    health::DiskHealth,
    persistence::Persistence,
    watch::{inode_of, is_linked, is_not_found},
};
use crate::directory::{DirectoryHandle, disk_error, is_shortage};
use bytes::Bytes;
use iosdb_core::{DiskAction, DiskError, DiskResult, FileId, Nanos, Time, message::Storage};
use iosdb_net::clock::Clock;
use rustix::fs::{OFlags, fstat};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, IoSlice, Read, Seek, SeekFrom, Write},
    ops::{Range, RangeInclusive},
    os::unix::fs::FileExt,
    path::Path,
    sync::Arc,
};

/// Minimum and maximum size of the chunks in which a new file is zeroed. The file is synced after each chunk, so that
/// the sync of another file waits for one chunk at most. The size doubles as long as a chunk takes less than
/// [`FAST_CHUNK_TIME`].
const ZERO_CHUNK_SIZES: RangeInclusive<usize> = 64 << 10..=1 << 20;
const FAST_CHUNK_TIME: Nanos = Nanos::millis(25);
/// The time limit for filling a file with zeros. After this time the rest of the file is only allocated. Writing zeros
/// makes later syncs faster, because those syncs need not change the file's extents. But if a disk is too slow to
/// finish in time, the remaining zeros would gain little, and would keep the log waiting for its next segment.
const ZEROING_TIMEOUT: Nanos = Nanos::secs(1);
/// If the file system cannot allocate zeros, they have to be written even after [`ZEROING_TIMEOUT`]. That takes at most
/// this many more chunks, because on a network file system a sync takes about equally long for any small chunk.
const LATE_CHUNKS_MAX: u64 = 16;
/// If the average group commit is larger than this, the data area of a new segment is allocated but not zeroed. Zeroing
/// doubles the bytes written for the log. In return, zeroing saves only one metadata update per sync, and such an
/// update writes about 4 KiB.
const ZEROING_COMMIT_BYTES_MAX: usize = 4 << 10;
/// The moving average of the group commit size covers about this many group commits.
const AVERAGED_COMMITS: usize = 64;

/// The number of zero bytes per write call. The page cache keeps the data of one call in one folio (a group of pages).
/// On every later write into a folio, the kernel checks all blocks of that folio. With larger folios, those checks took
/// 2.5% of the time of a single put.
const FOLIO_BYTES: usize = 16 << 10;

/// Maximum number of files kept open: the current segment, the identity file, a snapshot and one more.
const OPEN_FILES_MAX: usize = 4;

/// The files of a data directory, opened for writing. Clones share one list of open files. A thread takes a file out of
/// that list while it uses the file, so several threads can work on different files.
#[derive(Clone, Debug)]
pub struct Files {
    directory_handle: DirectoryHandle,
    persistence: Persistence,
    health: Arc<DiskHealth>,
}

/// A file open for writing.
#[derive(Debug)]
pub(super) struct OpenFile {
    file: File,
    /// Device and inode.
    pub(super) inode: (u64, u64),
}

impl Files {
    /// The files of the directory at `root`.
    pub fn new(root: &Path, persistence: Persistence) -> io::Result<Self> {
        DirectoryHandle::open(root)
            .map(|directory_handle| Self::in_directory(directory_handle, persistence, BTreeSet::new()))
    }

    /// The files of a data directory. `expected_files` lists the files that already exist.
    pub(crate) fn in_directory(
        directory_handle: DirectoryHandle,
        persistence: Persistence,
        expected_files: BTreeSet<FileId>,
    ) -> Self {
        Self { directory_handle, persistence, health: Arc::new(DiskHealth::new(expected_files)) }
    }

    pub(super) fn health(&self) -> &Arc<DiskHealth> {
        &self.health
    }

    /// Performs an operation once, without retries. Every error is returned as a `DiskResult` for the core to handle.
    #[cfg(test)]
    pub(super) fn perform(&self, action: &DiskAction) -> DiskResult {
        self.attempt(action).unwrap_or_else(|cause| {
            DiskResult::Failed(match cause {
                Storage::Full => DiskError::Full,
                Storage::ReadOnly => DiskError::ReadOnly,
                _ => DiskError::Io,
            })
        })
    }

    /// Performs an operation once. Meant for CLI commands: the error describes the cause of a failure, so that the
    /// command can show it to the user.
    pub fn try_perform(&self, action: &DiskAction) -> io::Result<()> {
        match self.attempt(action) {
            Ok(DiskResult::Failed(error)) => Err(io::Error::other(error.to_string())),
            Ok(_) => Ok(()),
            Err(cause) => Err(io::Error::other(cause.to_string())),
        }
    }

    /// Performs an operation. `Err` means a transient error: the caller should retry the same operation until it
    /// succeeds. To the core this looks like a slow disk.
    ///
    /// *Why a retry is safe.* An operation is retried as a whole: all its data is written and synced again. So a
    /// successful sync covers all data of the operation, including the pages that a failed sync dropped from the page
    /// cache. All data that the journal relies on was synced before, and a file has only one operation at a time. An
    /// I/O error is different: it may have corrupted existing data, so the operation is never retried.
    pub(super) fn attempt(&self, action: &DiskAction) -> Result<DiskResult, Storage> {
        if let DiskAction::Read { file, offset, length, from_device } = *action {
            return self.read(file, offset, length, from_device);
        }
        let block_reason = if self.health.is_blocked() { self.health.state().block_reason.clone() } else { None };
        let result = match block_reason {
            Some(cause) => Err(cause),
            None => self.execute(action).map_or_else(|error| self.classify(action, &error), |()| Ok(DiskResult::Done)),
        };
        let retry_causes = &mut self.health.state().retry_causes;
        if let Err(cause) = &result {
            retry_causes.insert(action.file(), cause.clone());
        } else if !retry_causes.is_empty() {
            retry_causes.remove(&action.file());
        }
        result
    }

    fn execute(&self, action: &DiskAction) -> io::Result<()> {
        match action {
            DiskAction::Create { file, size, head } => self.create(*file, *size, head),
            DiskAction::Reuse { file, old, head } => self.reuse(*file, *old, head),
            DiskAction::Write { file, writes } => self.write(*file, writes),
            DiskAction::Remove { file } => self.remove(*file),
            DiskAction::Read { .. } => unreachable!("reads are handled by the caller"),
        }
    }

    /// Decides whether an error is transient (`Err`, to be retried) or is reported to the core as a failure (`Ok`).
    fn classify(&self, action: &DiskAction, error: &io::Error) -> Result<DiskResult, Storage> {
        let file = action.file();
        if is_shortage(error) {
            return Err(Storage::Shortage(error.to_string()));
        }
        if error.kind() == io::ErrorKind::PermissionDenied {
            return Err(Storage::Denied(file.to_string()));
        }
        if is_not_found(error) {
            return Err(Storage::Gone(format!("{file} cannot be written: {error}")));
        }
        let error_for_core = disk_error(error);
        match (error_for_core, action) {
            (DiskError::ReadOnly, _) => Err(Storage::ReadOnly),
            // A file in use has its space allocated, but a copy-on-write file system might still need more space to
            // overwrite the file.
            (DiskError::Full, DiskAction::Write { file: FileId::Identity | FileId::Segment(_), .. }) => {
                Err(Storage::Full)
            }
            (DiskError::Full, _) => {
                self.health.state().full_at = Some(Clock::default().now());
                Ok(DiskResult::Failed(DiskError::Full))
            }
            (DiskError::Io | DiskError::TooLarge, _) => {
                tracing::error!(%file, %error, "a disk operation failed");
                Ok(DiskResult::Failed(error_for_core))
            }
        }
    }

    /// Counts a failed read. If the failure should be logged, returns the number of suppressed log lines. Logging is
    /// rate-limited, because peers repeat such reads often.
    fn record_failed_read(&self) -> Option<u64> {
        self.health.state().failed_reads.record(Clock::default().now())
    }

    /// Creates a file. If that fails, for example on a full disk, removes the incomplete file so that it takes no
    /// space.
    fn create(&self, id: FileId, size: u64, head: &[u8]) -> io::Result<()> {
        self.evict(id);
        if self.size_if_shared(id).is_some() {
            self.directory_handle.remove(id)?;
        }
        self.write_new_file(id, size, head).inspect_err(|_| self.discard(id))?;
        self.health.state().expected_files.insert(id);
        Ok(())
    }

    /// The size of a file that has another name too, for example because it was set aside. It must not be overwritten.
    fn size_if_shared(&self, id: FileId) -> Option<u64> {
        self.directory_handle.stat(id).ok().filter(|stat| stat.st_nlink > 1).map(|stat| stat.st_size as u64)
    }

    fn discard(&self, id: FileId) {
        match self.directory_handle.remove(id) {
            Err(error) if !is_not_found(&error) => {
                tracing::debug!(file = %id, %error, "cannot remove an incomplete file");
            }
            _ => {}
        }
    }

    fn write_new_file(&self, id: FileId, size: u64, head: &[u8]) -> io::Result<()> {
        // A file left by an earlier process under this name is overwritten in place. The file's space is not released
        // first, because another program might take that space, and then the node could not start again on a full disk.
        let mut file = self.directory_handle.file(id, OFlags::WRONLY | OFlags::CREATE)?;
        match file.metadata()?.len() {
            0 => preallocate(&file, size)?,
            length if length > size => file.set_len(size)?,
            _ => {}
        }
        let mut clock = Clock::default();
        self.write_in_chunks(&mut file, head, size, allocate_zeros, || clock.now())?;
        self.sync_directory(id)
    }

    /// Writes `head` and then zeros, up to `size`, into a file that was just opened. Syncs the file.
    fn write_in_chunks(
        &self,
        file: &mut File,
        head: &[u8],
        size: u64,
        allocate_zeros: fn(&File, &Range<u64>) -> io::Result<bool>,
        mut clock: impl FnMut() -> Time,
    ) -> io::Result<()> {
        let mut zero_range = head.len() as u64..size;
        let mut head = head;
        let start = clock();
        let mut chunk_max = *ZERO_CHUNK_SIZES.start();
        let has_large_commits = self.health.state().average_commit_bytes > ZEROING_COMMIT_BYTES_MAX;
        loop {
            let chunk_start = clock();
            let is_late = chunk_start.since(start) > ZEROING_TIMEOUT;
            let head_chunk;
            (head_chunk, head) = head.split_at(if is_late { head.len() } else { head.len().min(chunk_max) });
            // A small file, such as the identity, is written with a single call, so that killing the process cannot
            // tear it.
            let bytes_per_write = if size <= chunk_max as u64 { chunk_max } else { FOLIO_BYTES };
            head_chunk.chunks(bytes_per_write).try_for_each(|chunk| file.write_all(chunk))?;
            if head.is_empty() && !zero_range.is_empty() {
                if (is_late || has_large_commits) && allocate_zeros(file, &zero_range)? {
                    return self.sync_chunk(file);
                }
                let length_min = if is_late { size.div_ceil(LATE_CHUNKS_MAX) } else { 0 };
                let length = length_min.max(chunk_max as u64).min(zero_range.end - zero_range.start);
                write_zeros(file, length as usize)?;
                zero_range.start += length;
            }
            self.sync_chunk(file)?;
            if head.is_empty() && zero_range.is_empty() {
                return Ok(());
            }
            if clock().since(chunk_start) < FAST_CHUNK_TIME {
                chunk_max = (2 * chunk_max).min(*ZERO_CHUNK_SIZES.end());
            }
        }
    }

    fn sync_chunk(&self, file: &File) -> io::Result<()> {
        self.persistence.sync_with_length(file)?;
        self.health.state().chunk_synced_at = Clock::default().now();
        Ok(())
    }

    /// Reuses a file under a new name, and overwrites its first bytes with `head`. The file's blocks are already
    /// allocated and its pages are cached, so this is much cheaper than creating a file, although the whole file is
    /// read once as a check. If the operation fails, the file gets its old name back and the operation can be repeated.
    ///
    /// A write that ends within a block has to read the rest of that block in order to preserve it. So a file with
    /// an unreadable part is not reused, but replaced by a new one.
    fn reuse(&self, id: FileId, old: FileId, head: &[u8]) -> io::Result<()> {
        self.evict(id);
        self.evict(old);
        if let Err(error) = self.check_readable(old) {
            let size = self.directory_handle.stat(old)?.st_size as u64;
            if is_shortage(&error) {
                return Err(error);
            }
            tracing::warn!(file = %old, %error, "cannot read a file that was to be reused; replacing it");
            self.remove(old)?;
            return self.create(id, size, head);
        }
        self.directory_handle.rename(old, id)?;
        // Checked after the rename, because another thread may link the file under its old name until then.
        if let Some(size) = self.size_if_shared(id) {
            return self.create(id, size, head);
        }
        let write_head = || {
            let mut file = self.directory_handle.file(id, OFlags::WRONLY)?;
            let mut clock = Clock::default();
            self.write_in_chunks(&mut file, head, head.len() as u64, allocate_zeros, || clock.now())?;
            self.sync_directory(id)
        };
        if let Err(error) = write_head() {
            self.directory_handle.rename(id, old)?;
            return Err(error);
        }
        self.health.state().expected_files.insert(id);
        Ok(())
    }

    fn write(&self, id: FileId, writes: &[(u64, Bytes)]) -> io::Result<()> {
        let mut file = self.take(id)?;
        for run in writes.chunk_by(|(offset, bytes), (next, _)| offset + bytes.len() as u64 == *next) {
            write_run(&mut file.file, run)?;
        }
        self.persistence.sync(&file.file)?;
        if !is_linked(&self.directory_handle, id, &file.file)? {
            return Err(io::ErrorKind::NotFound.into());
        }
        let mut state = self.health.state();
        if let FileId::Segment(number) = id {
            state.written_segment = number;
            let bytes: usize = writes.iter().map(|(_, bytes)| bytes.len()).sum();
            state.average_commit_bytes =
                (state.average_commit_bytes * (AVERAGED_COMMITS - 1) + bytes) / AVERAGED_COMMITS;
        }
        // Only a successful write gets here, so a file whose write failed is not kept open.
        let files = &mut state.open_files;
        if files.len() == OPEN_FILES_MAX {
            files.remove(0);
        }
        files.push((id, file));
        Ok(())
    }

    fn remove(&self, id: FileId) -> io::Result<()> {
        self.evict(id);
        match self.directory_handle.remove(id) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => self.sync_directory(id),
        }
    }

    fn read(&self, id: FileId, offset: u64, length: u64, from_device: bool) -> Result<DiskResult, Storage> {
        let read = || {
            let mut bytes = Vec::new();
            let mut file = self.directory_handle.file(id, OFlags::RDONLY)?;
            if from_device {
                return direct::read(&file, offset, length as usize);
            }
            file.seek(SeekFrom::Start(offset))?;
            file.take(length).read_to_end(&mut bytes).map(|_| bytes.into())
        };
        match read() {
            Ok(bytes) => Ok(DiskResult::Read(bytes)),
            // Retry after a shortage of resources, because the scrubber would mistake a failed read for corruption.
            Err(error) if from_device && is_shortage(&error) => Err(Storage::Shortage(error.to_string())),
            Err(error) => {
                if let Some(suppressed) = self.record_failed_read() {
                    tracing::warn!(file = %id, %error, suppressed, "cannot read part of a file");
                }
                Ok(DiskResult::Failed(disk_error(&error)))
            }
        }
    }

    /// Reads a whole file, to check that it is readable. On Linux `io::copy` to `/dev/null` copies nothing to user
    /// space, which leaves more CPU time for serving clients.
    fn check_readable(&self, id: FileId) -> io::Result<()> {
        let mut null = File::options().write(true).open("/dev/null")?;
        io::copy(&mut self.directory_handle.file(id, OFlags::RDONLY)?, &mut null).map(drop)
    }

    fn sync_directory(&self, id: FileId) -> io::Result<()> {
        self.persistence.sync_directory(&self.directory_handle.parent_of(id)?)
    }

    /// Takes the open file out of the shared list, or opens it.
    fn take(&self, id: FileId) -> io::Result<OpenFile> {
        let mut state = self.health.state();
        if let Some(index) = state.open_files.iter().position(|(open, _)| *open == id) {
            return Ok(state.open_files.remove(index).1);
        }
        drop(state);
        let file = self.directory_handle.file(id, OFlags::RDWR)?;
        let inode = inode_of(&fstat(&file)?);
        Ok(OpenFile { file, inode })
    }

    /// Closes a file that is about to be created, renamed or removed, and stops expecting it to exist.
    fn evict(&self, id: FileId) {
        let mut state = self.health.state();
        state.open_files.retain(|(open, _)| *open != id);
        state.expected_files.remove(&id);
    }
}

/// Writes adjacent buffers, with one system call where possible.
fn write_run(file: &mut File, run: &[(u64, Bytes)]) -> io::Result<()> {
    if let [(offset, bytes)] = run {
        return file.write_all_at(bytes, *offset);
    }
    file.seek(SeekFrom::Start(run[0].0))?;
    let mut slices: Vec<IoSlice<'_>> = run.iter().map(|(_, bytes)| IoSlice::new(bytes)).collect();
    let mut rest = &mut slices[..];
    // Skip empty buffers at the start, because writing only those would return 0 and look like a failure.
    IoSlice::advance_slices(&mut rest, 0);
    while !rest.is_empty() {
        match file.write_vectored(rest) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => IoSlice::advance_slices(&mut rest, written),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn write_zeros(file: &mut File, length: usize) -> io::Result<()> {
    static ZEROS: [u8; FOLIO_BYTES] = [0; FOLIO_BYTES];
    (0..length).step_by(FOLIO_BYTES).try_for_each(|start| file.write_all(&ZEROS[..FOLIO_BYTES.min(length - start)]))
}

/// Reserves `size` bytes in one call, without changing the file's length or content. Otherwise each synced chunk of
/// zeros can become an extent of its own. An ext4 inode holds four extents. If a file has more, each later sync also
/// writes an extent block.
#[cfg(target_os = "linux")]
fn preallocate(file: &File, size: u64) -> io::Result<()> {
    use rustix::{fs::FallocateFlags, io::Errno};
    match rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, 0, size) {
        // The failed call has taken all free space. The caller must remove the file at once, so that other programs get
        // that space back.
        Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
        // Other errors only affect the file's layout. If the disk is broken, the writes that follow will fail.
        _ => Ok(()),
    }
}

#[cfg(not(target_os = "linux"))]
fn preallocate(_: &File, _: u64) -> io::Result<()> {
    Ok(())
}

/// Allocates `range` so that it reads as zeros, without writing it. Returns false if the file system cannot do that.
#[cfg(target_os = "linux")]
fn allocate_zeros(file: &File, range: &Range<u64>) -> io::Result<bool> {
    use rustix::{fs::FallocateFlags, io::Errno};
    let allocate = |flags| match rustix::fs::fallocate(file, flags, range.start, range.end - range.start) {
        Ok(()) => Ok(true),
        // The range is valid, so `EINVAL` is about the flags.
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(false),
        Err(error) => Err(io::Error::from(error)),
    };
    // NFS 4.2 and tmpfs support only plain allocation. That preserves existing content, so it produces zeros only
    // beyond the end of the file.
    Ok(allocate(FallocateFlags::ZERO_RANGE)?
        || file.metadata()?.len() <= range.start && allocate(FallocateFlags::empty())?)
}

#[cfg(not(target_os = "linux"))]
fn allocate_zeros(_: &File, _: &Range<u64>) -> io::Result<bool> {
    Ok(false)
}

#[cfg(test)]
mod tests;
