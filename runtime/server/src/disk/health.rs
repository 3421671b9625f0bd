//! The state of a data directory, shared by the threads that write to it and the thread that watches it.

use super::{files::OpenFile, watch::has_stalled};
use iosdb_core::{FileId, Nanos, Time, message::Storage};
use iosdb_net::LogLimiter;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};

/// How long a disk is reported as full after an operation failed for lack of space. This is longer than the interval
/// at which blocked operations are retried.
const FULL_REPORT_DURATION: Nanos = Nanos::secs(5);

/// Whether the directory accepts writes, and which files belong to it. Shared by all disk threads of a member.
#[derive(Debug, Default)]
pub(super) struct DiskHealth {
    state: Mutex<HealthState>,
    /// Whether `HealthState::block_reason` is set. Checked before every write, without taking the lock.
    is_blocked: AtomicBool,
}

#[derive(Debug, Default)]
pub(super) struct HealthState {
    /// Files open for writing, most recently used last.
    pub(super) open_files: Vec<(FileId, OpenFile)>,
    /// The moving average of the bytes written per group commit.
    pub(super) average_commit_bytes: usize,
    /// The segment that was written last.
    pub(super) written_segment: u64,
    /// All files that must exist.
    pub(super) expected_files: BTreeSet<FileId>,
    /// The reason for which the watcher thread has blocked all writes. `None` if writes are not blocked.
    pub(super) block_reason: Option<Storage>,
    /// For each file whose operation is being retried, the reason why the operation failed.
    pub(super) retry_causes: BTreeMap<FileId, Storage>,
    /// When an operation last failed for lack of space.
    pub(super) full_at: Option<Time>,
    /// When a part of a new file was last synced. That is progress, although no operation has completed.
    pub(super) chunk_synced_at: Time,
    /// When the watcher thread last checked the directory.
    checked_at: Time,
    /// Limits how often failed reads are logged.
    pub(super) failed_reads: LogLimiter,
}

impl DiskHealth {
    /// Creates the state for a directory that holds these files.
    pub(super) fn new(expected_files: BTreeSet<FileId>) -> Self {
        Self {
            state: Mutex::new(HealthState { expected_files, ..HealthState::default() }),
            is_blocked: AtomicBool::new(false),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, HealthState> {
        self.state.lock().expect("nothing that holds this lock panics")
    }

    /// All files that must exist. For a file that is open and not in use by a thread, the result includes the device
    /// and inode numbers.
    pub(super) fn files(&self) -> Vec<(FileId, Option<(u64, u64)>)> {
        let state = self.state();
        let inode = |id| state.open_files.iter().find(|(open, _)| *open == id).map(|(_, file)| file.inode);
        state.expected_files.iter().map(|id| (*id, inode(*id))).collect()
    }

    /// Whether the node can replace this file: it is a snapshot, or a segment that is never written again.
    pub(super) fn is_replaceable(&self, id: FileId) -> bool {
        let state = self.state();
        match id {
            FileId::Identity => false,
            FileId::Snapshot(_) => true,
            // At most one segment exists after the one that is being written. So if segment `number + 2` exists, this
            // segment is finished.
            FileId::Segment(number) => {
                number < state.written_segment
                    || state.expected_files.contains(&FileId::Segment(number.saturating_add(2)))
            }
        }
    }

    /// Whether this file is among those that must exist.
    pub(super) fn expects_file(&self, id: FileId) -> bool {
        self.state().expected_files.contains(&id)
    }

    /// Records the result of a check by the watcher thread. Returns whether writes became blocked or unblocked.
    pub(super) fn record_check(&self, now: Time, block_reason: Option<Storage>) -> bool {
        let was_blocked = self.is_blocked.swap(block_reason.is_some(), Ordering::AcqRel);
        let mut state = self.state();
        state.checked_at = now;
        state.block_reason = block_reason;
        was_blocked != state.block_reason.is_some()
    }

    /// Whether all writes are blocked.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Acquire)
    }

    /// Whether the directory accepts writes, or why not.
    pub(super) fn storage(&self, now: Time) -> Storage {
        let state = self.state();
        let stalled = state.checked_at > Time::ZERO && has_stalled(now, state.checked_at);
        if stalled { Storage::Silent } else { state.storage(now) }
    }
}

impl HealthState {
    fn storage(&self, now: Time) -> Storage {
        let full = self.full_at.filter(|full_at| now.since(*full_at) < FULL_REPORT_DURATION).map(|_| Storage::Full);
        self.block_reason.as_ref().or(self.retry_causes.values().next()).cloned().or(full).unwrap_or_default()
    }
}
