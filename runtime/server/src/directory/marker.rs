//! The marker, by which a member [recognizes a copy](iosdb_core::copies) of its data directory.
//!
//! A marker is complete and synced before it gets its name, and a rename keeps its birth time. So a crash never makes
//! a directory look like a copy. The marker is replaced while the member votes, so that an old copy is recognized even
//! if it is written over the existing files. The marker of a copy stays until the node has resolved it.

use super::{Directory, DirectoryError, DirectoryHandle, find_with_disk, retry_on_shortage};
use iosdb_core::copies::{is_marker_of_copy, marker_content};
use rustix::fs::{Access, AtFlags, OFlags};
use std::{
    fs::File,
    io::{self, Read, Write},
    path::Path,
    sync::mpsc::{SyncSender, sync_channel},
    thread::{self, JoinHandle},
    time::UNIX_EPOCH,
};

const MARKER: &str = "marker";
/// Records that an operator has accepted the copy. It is a marker too, so it means nothing in a further copy.
const ACCEPTED: &str = "marker.accepted";
const MARKER_BYTES_MAX: u64 = 64;

impl DirectoryHandle {
    /// Whether the marker `name` is that of a copy. `None` if it does not exist.
    fn check_marker(&self, name: &str) -> Option<bool> {
        let read = || {
            // Opening a named pipe would block.
            let file = self.named_file(name, OFlags::RDONLY | OFlags::NONBLOCK)?;
            let mut content = Vec::new();
            (&file).take(MARKER_BYTES_MAX).read_to_end(&mut content)?;
            Ok(is_marker_of_copy(&content, birth_time(&file)))
        };
        match retry_on_shortage(read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            result => Some(result.unwrap_or(true)),
        }
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.check_marker(MARKER) == Some(true)
    }

    pub(crate) fn is_copy_accepted(&self) -> bool {
        self.check_marker(ACCEPTED) == Some(false)
    }

    fn write_marker(&self, name: &str) -> Result<(), DirectoryError> {
        let temporary_name = format!("{name}.new");
        // A leftover file has the birth time of an earlier attempt, which a copy of the directory may share.
        self.remove_file(&temporary_name)?;
        self.with_entry("write", &temporary_name, |path| {
            let mut file = path.open(OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
            file.write_all(marker_content(birth_time(&file)).as_bytes())?;
            file.sync_all()?;
            make_birth_time_durable(&file)
        })?;
        self.rename_durably(&temporary_name, name)
    }

    /// Declares that this directory is the original. An acceptance must not outlive the copy that it was meant for.
    fn replace_marker(&self) -> Result<(), DirectoryError> {
        if self.check_marker(ACCEPTED).is_some() {
            self.remove_file(ACCEPTED)?;
            self.sync()?;
        }
        self.write_marker(MARKER)
    }

    /// A sealed original never votes again, so all its copies are as good as itself.
    pub(crate) fn remove_marker_of_original(&self) -> Result<(), DirectoryError> {
        if self.check_marker(MARKER) == Some(false) {
            self.remove_file(MARKER)?;
            self.sync()?;
        }
        Ok(())
    }

    fn remove_file(&self, name: &str) -> Result<(), DirectoryError> {
        self.with_entry("remove", name, |path| match path.remove(AtFlags::empty()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        })
    }
}

impl Directory {
    /// Whether the directory was copied or moved to another file system, and no member has resolved that since.
    pub fn is_copy(&self) -> bool {
        self.directory_handle.is_copy()
    }

    /// Records that an operator accepts the loss of writes that a copy lacks. The member may be running. Returns false
    /// if the directory is not a copy.
    pub fn accept_copy(data: &Path) -> Result<bool, DirectoryError> {
        let directory = Self::open_checked(data, find_with_disk(data)?, Access::READ_OK)?;
        let is_copy = directory.is_copy();
        if is_copy {
            directory.directory_handle.write_marker(ACCEPTED)?;
        }
        Ok(is_copy)
    }
}

/// Replaces the marker of a running member on a separate thread. Dropping the writer waits for the last write.
#[derive(Debug)]
pub(crate) struct MarkerWriter(Option<(SyncSender<()>, JoinHandle<()>)>);

impl MarkerWriter {
    pub(crate) fn start(directory_handle: DirectoryHandle) -> io::Result<Self> {
        let (sender, requests) = sync_channel(1);
        let write = move || {
            let mut has_failed = false;
            for () in requests {
                let result = directory_handle.replace_marker();
                if let Err(error) = &result
                    && !has_failed
                {
                    tracing::warn!("{error}");
                }
                has_failed = result.is_err();
            }
        };
        Ok(Self(Some((sender, thread::Builder::new().name("marker".to_owned()).spawn(write)?))))
    }

    pub(crate) fn replace_marker(&self) {
        let (sender, _) = self.0.as_ref().expect("set until the drop");
        // If the queue is full, a replacement is about to begin anyway.
        _ = sender.try_send(());
    }
}

impl Drop for MarkerWriter {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop(sender);
            _ = thread.join();
        }
    }
}

/// The birth time of a file in nanoseconds since 1970, if its file system is known to keep that time unchanged.
fn birth_time(file: &File) -> Option<u128> {
    let nanos = file.metadata().ok()?.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos();
    (nanos > 0 && file_system::has_stable_birth_times(file)).then_some(nanos)
}

/// Btrfs syncs a file through a separate log, whose replay after a crash may not restore the birth time.
fn make_birth_time_durable(file: &File) -> io::Result<()> {
    file_system::sync_if_btrfs(file)
}

#[cfg(target_os = "linux")]
mod file_system {
    use rustix::fs::{fstatfs, syncfs};
    use std::{fs::File, io};

    const BTRFS: u32 = 0x9123_683e;
    const EXT4: u32 = 0xef53;
    const F2FS: u32 = 0xf2f5_2010;
    const OVERLAYFS: u32 = 0x794c_7630;
    const TMPFS: u32 = 0x0102_1994;
    const XFS: u32 = 0x5846_5342;
    const ZFS: u32 = 0x2fc1_2fc1;

    fn kind(file: &File) -> Option<u32> {
        Some(fstatfs(file).ok()?.f_type as u32)
    }

    /// Network and FUSE file systems are left out, because they may round or invent birth times.
    pub(super) fn has_stable_birth_times(file: &File) -> bool {
        matches!(kind(file), Some(BTRFS | EXT4 | F2FS | OVERLAYFS | TMPFS | XFS | ZFS))
    }

    pub(super) fn sync_if_btrfs(file: &File) -> io::Result<()> {
        if kind(file) == Some(BTRFS) { Ok(syncfs(file)?) } else { Ok(()) }
    }
}

/// Other systems let tools set birth times, so a copy may keep them.
#[cfg(not(target_os = "linux"))]
mod file_system {
    use std::{fs::File, io};

    pub(super) fn has_stable_birth_times(_: &File) -> bool {
        false
    }

    pub(super) fn sync_if_btrfs(_: &File) -> io::Result<()> {
        Ok(())
    }
}
