//! The *disk* of a member: the directory `member/ios/` in its data directory. [`member`] manages the parent directory.
//!
//! ```text
//! identity                  which node, disk and cluster this is, in several copies
//! genesis                   the configuration that the cluster was bootstrapped with; its hash is in the identity
//! metadata, metadata.copy   the token, the addresses of the members, and a quarantine
//! space                     the most disk space that the member has measured at any startup
//! marker                    its own birth time, which differs in a copy; `marker.accepted` after `ios recover accept`
//! for-tests                 empty; only a member with this file may inject faults into calls
//! events                    the history of the member, for `ios events`
//! log/00000001.seg          segments of the journal
//! snap/000000000001.snap    snapshots
//! ```
//!
//! Directories and files are created with permissions for their owner only. If other users can read an existing
//! directory, the member uses it but logs a warning. Root may work in the directory of another user:
//! see [`GuardedPath`].

mod aside;
mod directory_handle;
mod marker;
mod member;
mod metadata;
mod guarded;
mod owner;
mod space;
#[cfg(test)]
mod tests;

pub(crate) use aside::AsideStore;
pub(crate) use directory_handle::DirectoryHandle;
pub use guarded::GuardedPath;
pub(crate) use marker::MarkerWriter;
pub use member::{DirectoryState, MemberDirectory};
pub(crate) use metadata::MetadataWriter;
pub use owner::Owner;

use iosdb_core::{
    ClusterId, Configuration, DiskError, FileId, ReadDisk, Revision, UnixTime,
    journal::{Identity, identity_of},
    lifecycle::Metadata,
    message::Quarantine,
    recover::identity_in,
};
use iosdb_net::clock::unix_ns;
use rustix::{
    fs::{Access, AtFlags, CWD, OFlags, accessat},
    io::Errno,
};
use std::{
    fs::{self, File, TryLockError},
    io::{self, Read},
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

const LOCK: &str = "LOCK";
const IDENTITY: &str = "identity";
const GENESIS: &str = "genesis";
const SPACE: &str = "space";
const FOR_TESTS: &str = "for-tests";
pub(crate) const EVENTS: &str = "events";
const LOG: &str = "log";
const SNAPSHOTS: &str = "snap";
/// How long to wait for a lock that another process holds. That process might be about to exit, as in
/// `kill PID && ios serve ...`.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay before retrying an operation that failed for lack of resources.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A data directory that this process has locked. Dropping it releases the lock.
#[derive(Debug)]
pub struct Directory {
    pub(crate) member: MemberDirectory,
    directory_handle: DirectoryHandle,
    /// The file that was read last. It stays open because the kernel tracks read-ahead for each open file.
    last_read: Option<(FileId, File)>,
}

#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("data directory {0} does not exist")]
    Missing(PathBuf),
    #[error("data directory {0} is empty")]
    Blank(PathBuf),
    #[error("data directory {0} holds a member's data already. Formatting would destroy that data")]
    Formatted(PathBuf),
    #[error("data directory {0} holds the data of etcd, or a state that was restored for `ios etcd`")]
    OfEtcd(PathBuf),
    #[error(
        "{0} holds the data of Ios in `ios`, and also the data of etcd or a restored backup. Move one of them away"
    )]
    Mixed(PathBuf),
    #[error(
        "data directory {0} has the layout of an earlier version of Ios, which this version cannot open. Save its keys \
         with `ios export` of that version, and load them into a new cluster with `ios import`"
    )]
    OldLayout(PathBuf),
    #[error(
        "data directory {path} is in use by another process{}, and two processes on one directory would corrupt it. \
         Stop the other process first{}",
        pid.map(|pid| format!(" (pid {pid})")).unwrap_or_default(),
        pid.map(|pid| format!(": kill {pid}")).unwrap_or_default()
    )]
    Locked {
        path: PathBuf,
        /// The process id from the lock file, if it has one.
        pid: Option<u32>,
    },

    /// A system call failed.
    #[error(
        "cannot {operation} {path}: {error}{}",
        hint_for(path, error).map(|advice| format!("; {advice}")).unwrap_or_default()
    )]
    Unusable {
        /// The file or directory concerned.
        path: PathBuf,
        /// The attempted action, as a verb for the message.
        operation: &'static str,
        error: io::Error,
    },
}

/// A hint on how to resolve an error at `path`, if there is one.
fn hint_for(path: &Path, error: &io::Error) -> Option<String> {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match error.kind() {
        StorageFull | QuotaExceeded => Some("free some space there, and try again".to_owned()),
        ReadOnlyFilesystem => Some("mount it writable, or choose another directory".to_owned()),
        NotFound | NotADirectory => Some("check the path".to_owned()),
        PermissionDenied if error.raw_os_error().is_some() => owner::explain_denial(path),
        _ => None,
    }
}

impl Directory {
    /// The directory with the files of the member, in the data directory `data`.
    pub fn disk_path(data: &Path) -> PathBuf {
        data.join(member::MEMBER).join(member::DISK)
    }

    /// Where `ios restore --for-etcd` leaves its backup.
    pub fn backup_path(data: &Path) -> PathBuf {
        data.join(member::MEMBER).join(member::BACKUP)
    }

    /// Determines what the data directory holds. This takes no lock, so the member may be running.
    pub fn inspect(data: &Path) -> Result<DirectoryState, DirectoryError> {
        MemberDirectory::find(data)?.map_or(Ok(DirectoryState::Nothing), |member| member.contents())
    }

    /// Opens and locks the disk in `data`.
    pub fn open(data: &Path) -> Result<Self, DirectoryError> {
        let directory =
            Self::open_checked(data, find_with_disk(data)?.lock(LOCK_TIMEOUT)?, Access::READ_OK | Access::WRITE_OK)?;
        // A copy of a data directory may lack its empty directories, so create them. This also syncs any rename that a
        // previous process made just before it was killed.
        directory.member.block_etcd_startup()?;
        directory
            .directory_handle
            .create_child(LOG)
            .and(directory.directory_handle.create_child(SNAPSHOTS))
            .and(Ok(directory))
    }

    /// Opens a disk without changing it, even on a read-only file system. The member cannot start while it is open.
    pub fn open_to_read(data: &Path) -> Result<Self, DirectoryError> {
        Self::open_checked(data, find_with_disk(data)?.lock_to_read(LOCK_TIMEOUT)?, Access::READ_OK)
    }

    /// Like [`Directory::open_to_read`], but fails at once if a member has the disk open.
    pub fn try_open_to_read(data: &Path) -> Result<Self, DirectoryError> {
        Self::open_checked(data, find_with_disk(data)?.lock_to_read(Duration::ZERO)?, Access::READ_OK)
    }

    /// Opens the disk in `member`. Permissions and links are checked up front, because the journal would treat a file
    /// that it is not allowed to open as corrupted.
    fn open_checked(data: &Path, member: MemberDirectory, access: Access) -> Result<Self, DirectoryError> {
        let directory_handle = member.disk()?.ok_or_else(|| DirectoryError::Blank(data.to_owned()))?;
        let check = |name: &str, access| {
            directory_handle.with_entry("open", name, |path| {
                match accessat(CWD, directory_handle.path.join(name), access, AtFlags::EACCESS) {
                    Err(error @ Errno::ACCESS) => Err(error.into()),
                    _ => path.check(),
                }
            })
        };
        [".", IDENTITY, LOG, SNAPSHOTS].iter().try_for_each(|name| check(name, access))?;
        metadata::COPIES.iter().chain(&[GENESIS]).try_for_each(|name| check(name, Access::READ_OK))?;
        [SPACE, EVENTS].iter().try_for_each(|name| check(name, Access::EXISTS))?;
        for directory in [LOG, SNAPSHOTS] {
            let mut files =
                directory_handle.names_in(directory)?.into_iter().filter_map(|name| parse_file_name(directory, &name));
            files.try_for_each(|file| check(&file.to_string(), access))?;
        }
        Ok(Self { member, directory_handle, last_read: None })
    }

    pub fn metadata(&self) -> Metadata {
        self.directory_handle.metadata()
    }

    /// Lifts a quarantine that is stored in the metadata, and returns it. The member may be running.
    pub fn resume(data: &Path) -> Result<Option<Quarantine>, DirectoryError> {
        Self::open_checked(data, find_with_disk(data)?, Access::READ_OK)?.directory_handle.request_resume()
    }

    /// Stores the operator's decision to [abandon](Metadata::abandon) `cluster`.
    pub fn abandon(&self, cluster: ClusterId, highest_known: Revision) -> Result<(), DirectoryError> {
        let mut metadata = self.metadata();
        metadata.abandon(cluster, highest_known, UnixTime::from_nanos(unix_ns()));
        self.directory_handle.store_metadata(&metadata)
    }

    /// The genesis configuration of this directory's cluster. `configured` is the configuration that the member was
    /// started with. After the bootstrap, the `genesis` file takes precedence over `configured`. So `configured` may
    /// list the current members and settings instead of the initial ones. Only the field `application` must be the
    /// same in both. If that field differs, `configured` is returned.
    pub fn genesis(&mut self, configured: &Configuration) -> Configuration {
        let identity = identity_in(self);
        let metadata = self.metadata();
        let is_made_from_survivor = metadata.is_made_from_survivor();
        let is_usable = |recorded: &Configuration| {
            let hash_matches = match &identity {
                Ok(identity) => {
                    (is_made_from_survivor || identity.bootstrapped.is_some())
                        && identity.has_genesis(recorded.genesis_hash())
                }
                Err(error) => error.is_identity_lost(),
            };
            hash_matches && recorded.spec().application == configured.spec().application
        };
        let copies = [self.recorded_genesis(), Configuration::decode(&metadata.genesis)];
        copies.into_iter().flatten().find(is_usable).unwrap_or_else(|| configured.clone())
    }

    /// Rewrites the file `genesis` if it is missing or corrupted.
    pub(crate) fn record_genesis(&self, genesis: &Configuration) -> Result<(), DirectoryError> {
        if self.recorded_genesis().as_ref() == Some(genesis) {
            Ok(())
        } else {
            self.directory_handle.replace(GENESIS, &genesis.encode())
        }
    }

    /// The corrupted files that are not part of the journal. The next startup rewrites them, as it does missing ones.
    pub fn corrupted_files(&self, identity: &Identity) -> Vec<&'static str> {
        let has_genesis = self.recorded_genesis().is_some_and(|recorded| identity.has_genesis(recorded.genesis_hash()));
        let copies =
            metadata::COPIES.into_iter().zip(self.directory_handle.metadata_copies().map(|copy| copy.is_some()));
        let corrupted = copies
            .chain([(GENESIS, has_genesis)])
            .filter(|(name, is_intact)| !is_intact && self.path().join(name).exists());
        corrupted.map(|(name, _)| name).collect()
    }

    fn recorded_genesis(&self) -> Option<Configuration> {
        Configuration::decode(&retry_on_shortage(|| self.directory_handle.read(GENESIS)).ok()?)
    }

    /// Reads the identity without the lock, so the member may be running.
    pub fn peek_identity(data: &Path) -> Option<Identity> {
        identity_of(&MemberDirectory::find(data).ok()??.disk().ok()??.read(IDENTITY).ok()?).ok()
    }

    /// Whether this replica has joined a running cluster, and has not been a voter yet.
    pub fn is_joining(data: &Path) -> bool {
        Self::peek_identity(data).is_some_and(|identity| identity.awaits_vote())
    }

    /// Permanently marks the disk as used for tests. A disk that replaces it, for example in a restore, is not marked.
    pub fn mark_for_tests(&self) -> Result<(), DirectoryError> {
        self.directory_handle.replace(FOR_TESTS, b"")
    }

    pub fn is_for_tests(data: &Path) -> bool {
        Self::disk_path(data).join(FOR_TESTS).is_file()
    }

    /// Whether the path does not exist, or holds no data.
    pub fn is_blank(data: &Path) -> Result<bool, DirectoryError> {
        Ok(Self::inspect(data)? == DirectoryState::Nothing)
    }

    /// Locks the directory regardless of its contents. Fails at once if another process uses it.
    pub fn lock_for_removal(data: &Path) -> Result<Option<MemberDirectory>, DirectoryError> {
        MemberDirectory::find(data)?.map(|member| member.lock(Duration::ZERO)).transpose()
    }

    /// Whether all users may access the directory. Group permissions do not count, because container orchestrators
    /// use them to give a container access to its volume.
    pub fn is_open_to_all(path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|directory| directory.mode() & 0o007 != 0)
    }

    pub fn path(&self) -> &Path {
        &self.directory_handle.path
    }

    /// When the journal was last written, according to the modification times of its segments.
    pub(crate) fn last_write(&self) -> UnixTime {
        let names = names_in(&self.directory_handle, LOG).unwrap_or_default();
        let files = names.iter().filter_map(|name| self.directory_handle.stat(parse_file_name(LOG, name)?).ok());
        let seconds = files.filter_map(|file| u64::try_from(file.st_mtime).ok()).max();
        UnixTime(seconds.unwrap_or(0).saturating_mul(1000))
    }

    /// The place for files that are set aside. They may take `budget_bytes` of disk space.
    pub(crate) fn aside_store(&self, budget_bytes: u64) -> AsideStore {
        AsideStore { member: self.member.directory_handle.clone(), disk: self.directory_handle.clone(), budget_bytes }
    }

    /// The handle through which the directory's files are opened.
    pub(crate) fn directory_handle(&self) -> &DirectoryHandle {
        &self.directory_handle
    }
}

/// Opens `member/` in `data`, and fails unless it holds a disk.
fn find_with_disk(data: &Path) -> Result<MemberDirectory, DirectoryError> {
    let path = data.to_owned();
    let member = MemberDirectory::find(data)?;
    match (member.as_ref().map(MemberDirectory::contents).transpose()?, member) {
        (Some(DirectoryState::Disk), Some(member)) => Ok(member),
        (Some(DirectoryState::Backup | DirectoryState::Etcd), _) => Err(DirectoryError::OfEtcd(path)),
        _ if data.exists() => Err(DirectoryError::Blank(path)),
        _ => Err(DirectoryError::Missing(path)),
    }
}

/// Retries an action while the system lacks memory or file handles. Such errors do not indicate a disk fault.
#[expect(clippy::disallowed_methods, reason = "at startup, sleeping delays no other work and no deadline")]
fn retry_on_shortage<T>(mut action: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for attempt in 0_u64.. {
        match action() {
            Err(error) if is_shortage(&error) => {
                if attempt.is_multiple_of(100) {
                    tracing::warn!(%error, "the system lacks resources to open the data directory; trying again");
                }
                thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
    unreachable!("the loop ends only by returning")
}

/// Whether the system lacks a resource that other processes may release.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    let shortages = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOBUFS, Errno::AGAIN, Errno::INTR];
    Errno::from_io_error(error).is_some_and(|error| shortages.contains(&error))
}

/// Locks `lock`, the lock file of the directory at `path`. If another process holds the lock, tries for at most
/// `timeout`.
#[expect(clippy::disallowed_methods, reason = "at startup, sleeping delays no other work and no deadline")]
fn lock_file(
    path: &Path,
    mut lock: &File,
    try_lock: fn(&File) -> Result<(), TryLockError>,
    timeout: Duration,
) -> Result<(), DirectoryError> {
    const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
    let mut remaining = timeout;
    loop {
        match try_lock(lock) {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) if !remaining.is_zero() => {
                thread::sleep(LOCK_POLL_INTERVAL);
                remaining = remaining.saturating_sub(LOCK_POLL_INTERVAL);
            }
            Err(TryLockError::WouldBlock) => break,
            Err(TryLockError::Error(error)) => return Err(unusable_error(path, "lock")(error)),
        }
    }
    let mut text = String::new();
    let pid = lock.read_to_string(&mut text).ok().and_then(|_| text.trim().parse().ok());
    Err(DirectoryError::Locked { path: path.to_owned(), pid })
}

/// Returns a function that turns an I/O error of `operation` on `path` into [`DirectoryError::Unusable`].
fn unusable_error(path: &Path, operation: &'static str) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_owned();
    move |error| DirectoryError::Unusable { path, operation, error }
}

fn names_in(directory_handle: &DirectoryHandle, directory: &str) -> io::Result<Vec<String>> {
    retry_on_shortage(|| directory_handle.locate(directory)?.list())
}

impl Directory {
    /// Closes the file that was read last. While a file is open, removing it frees no disk space.
    pub(crate) fn finish_reading(&mut self) {
        self.last_read = None;
    }

    fn open_for_reading(&mut self, id: FileId) -> io::Result<&File> {
        let file = match self.last_read.take().filter(|(last, _)| *last == id) {
            Some((_, file)) => file,
            None => retry_on_shortage(|| self.directory_handle.file(id, OFlags::RDONLY))?,
        };
        Ok(&self.last_read.insert((id, file)).1)
    }
}

impl ReadDisk for Directory {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        let mut files = Vec::new();
        if let Ok(stat) = retry_on_shortage(|| self.directory_handle.stat(FileId::Identity)) {
            files.push((FileId::Identity, stat.st_size as u64));
        }
        for directory in [LOG, SNAPSHOTS] {
            let names = match names_in(&self.directory_handle, directory) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                names => names.map_err(|error| disk_error(&error))?,
            };
            for file in names.iter().filter_map(|name| parse_file_name(directory, name)) {
                let stat =
                    retry_on_shortage(|| self.directory_handle.stat(file)).map_err(|error| disk_error(&error))?;
                files.push((file, stat.st_size as u64));
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let file = self.open_for_reading(file).map_err(|error| disk_error(&error))?;
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while filled < length {
            // A lack of memory must not be mistaken for corrupted data.
            match retry_on_shortage(|| file.read_at(&mut bytes[filled..], offset + filled as u64)) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) => return Err(disk_error(&error)),
            }
        }
        bytes.truncate(filled);
        Ok(bytes)
    }
}

/// Parses a file name as printed by [`FileId`].
fn parse_file_name(directory: &str, name: &str) -> Option<FileId> {
    let number: u64 = name.split_once('.')?.0.parse().ok()?;
    let files = [FileId::Segment(number), FileId::Snapshot(number)];
    files.into_iter().find(|file| file.to_string() == format!("{directory}/{name}"))
}

/// Maps a system error to the cases that the core distinguishes.
pub(crate) fn disk_error(error: &io::Error) -> DiskError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskError::Full,
        io::ErrorKind::ReadOnlyFilesystem => DiskError::ReadOnly,
        io::ErrorKind::FileTooLarge => DiskError::TooLarge,
        _ => DiskError::Io,
    }
}
