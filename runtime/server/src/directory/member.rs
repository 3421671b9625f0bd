//! The directory `member/` of a data directory: its contents, its lock, and the installation of a new *disk* (the
//! subdirectory `ios/` with the member's files). `docs/internals/lifecycle.md` describes the layout, and explains why a
//! crash at any point is harmless.

use super::{
    DirectoryError, DirectoryHandle, GuardedPath, IDENTITY, LOCK, LOG, SNAPSHOTS, lock_file, parse_file_name,
    retry_on_shortage, unusable_error,
};
use iosdb_core::{journal::identity_of, lifecycle::Metadata};
use rustix::fs::{Mode, OFlags};
use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

pub(super) const MEMBER: &str = "member";
pub(super) const DISK: &str = "ios";
const UNFINISHED: &str = "ios.tmp";
const COMMITTED: &str = "ios.next";
pub(super) const BACKUP: &str = "restored.backup";
/// The names of etcd's directories and of its database. An empty directory in place of the database prevents etcd from
/// starting.
const ETCD_SNAP: &str = "snap";
const ETCD_WAL: &str = "wal";
const ETCD_DATABASE: &str = "db";

/// What a data directory holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DirectoryState {
    Nothing,
    /// The files of a member. They may be corrupted.
    Disk,
    /// The result of `ios restore --for-etcd`.
    Backup,
    /// Files of etcd, or of `etcdutl snapshot restore`.
    Etcd,
}

/// The directory `member/`, with its lock once that is taken.
#[derive(Debug)]
pub struct MemberDirectory {
    data: PathBuf,
    pub(super) directory_handle: DirectoryHandle,
    lock: Option<File>,
}

impl MemberDirectory {
    /// Opens `member/` in the data directory `data`, without locking it. Returns `None` if it does not exist.
    pub(super) fn find(data: &Path) -> Result<Option<Self>, DirectoryError> {
        let top = match retry_on_shortage(|| DirectoryHandle::open(data)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(unusable_error(data, "read data directory"))?,
        };
        // Data at the top level must not be mistaken for an empty directory. Another program that shares the directory
        // may use the same names, so only a valid identity or the files of a journal count.
        let has_identity =
            data.join(IDENTITY).is_file() && top.read(IDENTITY).is_ok_and(|bytes| identity_of(&bytes).is_ok());
        if has_identity || has_journal(&top).unwrap_or(false) {
            return Err(DirectoryError::OldLayout(data.to_owned()));
        }
        let member = top.child(MEMBER)?;
        if member.is_none() && top.contains(BACKUP)? {
            return Err(DirectoryError::OldLayout(data.to_owned()));
        }
        Ok(member.map(|directory_handle| Self { data: data.to_owned(), directory_handle, lock: None }))
    }

    /// Creates `member/` and any missing parent directories, and locks it.
    pub fn create(data: &Path) -> Result<Self, DirectoryError> {
        Self::find(data)?;
        // Normalize the path, because `mkdir` fails for a path that ends in `.`.
        let path: PathBuf = data.components().collect();
        for (directory, parent) in
            Vec::from_iter(path.ancestors().filter_map(|ancestor| Some((ancestor, ancestor.parent()?))))
                .into_iter()
                .rev()
        {
            let mode = Mode::from_raw_mode(if directory == path { 0o700 } else { 0o777 });
            let created = retry_on_shortage(|| GuardedPath::new(directory)?.create_directory(mode));
            if !directory.is_dir() {
                created.map_err(unusable_error(directory, "make"))?;
            }
            // Sync the parent even if the directory existed, because an earlier process may have exited before this
            // sync. A parent without read permission cannot be opened, and is skipped.
            retry_on_shortage(|| DirectoryHandle::open(&Path::new(".").join(parent)))
                .map_or(Ok(()), |parent| parent.sync())?;
        }
        let directory_handle = retry_on_shortage(|| DirectoryHandle::open(data))
            .map_err(unusable_error(data, "open"))?
            .create_child(MEMBER)?;
        Self { data: data.to_owned(), directory_handle, lock: None }.lock(super::LOCK_TIMEOUT)
    }

    /// Writes files into the directory at `path` in the data directory, beside `member/`. Each is replaced atomically.
    pub fn write_beside_member(&self, path: &[&str], files: &[(&str, &str)]) -> Result<(), DirectoryError> {
        let top =
            retry_on_shortage(|| DirectoryHandle::open(&self.data)).map_err(unusable_error(&self.data, "open"))?;
        let directory_handle =
            path.iter().try_fold(top, |directory_handle, name| directory_handle.create_child(name))?;
        files.iter().try_for_each(|(name, content)| directory_handle.replace(name, content.as_bytes()))
    }

    pub fn contents(&self) -> Result<DirectoryState, DirectoryError> {
        if self.directory_handle.contains(COMMITTED)? {
            return Ok(DirectoryState::Disk);
        }
        let has_disk = match self.disk()? {
            Some(disk) => disk.contains(IDENTITY)? || disk.contains(super::metadata::COPIES[0])? || has_journal(&disk)?,
            None => false,
        };
        // A restored backup replaces the files of etcd, whose WAL is moved away last. So a backup takes precedence over
        // a remaining WAL.
        let other = if self.has_etcd_database()? {
            DirectoryState::Etcd
        } else if self.directory_handle.contains(BACKUP)? {
            DirectoryState::Backup
        } else if !self.directory_handle.names_in(ETCD_WAL)?.is_empty() {
            DirectoryState::Etcd
        } else {
            DirectoryState::Nothing
        };
        match (has_disk, other) {
            (false, found) => Ok(found),
            (true, DirectoryState::Nothing) => Ok(DirectoryState::Disk),
            (true, _) => Err(DirectoryError::Mixed(self.directory_handle.path.clone())),
        }
    }

    fn has_etcd_database(&self) -> Result<bool, DirectoryError> {
        let is_of_etcd = |name: &String| {
            name.ends_with(".snap")
                || name == ETCD_DATABASE && !self.directory_handle.path.join(ETCD_SNAP).join(name).is_dir()
        };
        Ok(self.directory_handle.names_in(ETCD_SNAP)?.iter().any(is_of_etcd))
    }

    pub(super) fn disk(&self) -> Result<Option<DirectoryHandle>, DirectoryError> {
        self.directory_handle.child(COMMITTED)?.map_or_else(|| self.directory_handle.child(DISK), |disk| Ok(Some(disk)))
    }

    /// Takes the lock, and finishes an installation that was interrupted after its commit.
    pub(super) fn lock(mut self, timeout: Duration) -> Result<Self, DirectoryError> {
        let lock =
            self.directory_handle.with_entry("open", LOCK, |path| match path.open(OFlags::RDWR | OFlags::CREATE) {
                // On a read-only file system a member can still start, and waits until it can write.
                Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => path.open(OFlags::RDONLY),
                result => result,
            })?;
        lock_file(&self.data, &lock, File::try_lock, timeout)?;
        // The pid is purely informational. The file is emptied first, so that a failed write leaves no stale pid.
        if lock.set_len(0).and_then(|()| writeln!(&lock, "{}", std::process::id())).is_err() {
            tracing::debug!("cannot write the pid to the lock file");
        }
        self.lock = Some(lock);
        // The last process may have been killed between a rename and its sync.
        self.directory_handle.sync()?;
        if self.directory_handle.contains(COMMITTED)? {
            self.finish_installation()?;
        }
        Ok(self)
    }

    /// Takes a shared lock, which excludes writers, without modifying the directory. If there is no lock file, there is
    /// no writer either, because every writer creates that file first.
    pub(super) fn lock_to_read(mut self, timeout: Duration) -> Result<Self, DirectoryError> {
        if self.directory_handle.contains(LOCK)? {
            let lock =
                self.lock.insert(self.directory_handle.with_entry("open", LOCK, |path| path.open(OFlags::RDONLY))?);
            lock_file(&self.data, lock, File::try_lock_shared, timeout)?;
        }
        Ok(self)
    }

    /// Creates a new disk without a journal, under a temporary name. It is ignored until [`MemberDirectory::commit`].
    pub(crate) fn begin_installation(&self, metadata: &Metadata) -> Result<DirectoryHandle, DirectoryError> {
        self.directory_handle.remove_tree(UNFINISHED)?;
        let disk = self.directory_handle.create_child(UNFINISHED)?;
        disk.store_metadata(metadata)?;
        disk.replace(super::GENESIS, &metadata.genesis)?;
        disk.create_child(LOG).and(disk.create_child(SNAPSHOTS)).and(Ok(disk))
    }

    /// Commits the new disk with an atomic rename, and then replaces the previous contents with it.
    pub(crate) fn commit(&self) -> Result<(), DirectoryError> {
        self.directory_handle.rename_durably(UNFINISHED, COMMITTED)?;
        self.finish_installation()
    }

    fn finish_installation(&self) -> Result<(), DirectoryError> {
        self.set_etcd_aside()?;
        self.set_aside(DISK, "ios")?;
        self.directory_handle.remove_tree(BACKUP)?;
        self.directory_handle.sync()?;
        self.directory_handle.rename_durably(COMMITTED, DISK)
    }

    /// Renames the files of etcd, and prevents etcd from starting. The WAL is renamed last: as long as it exists, etcd
    /// does not start as a new, empty member.
    pub fn set_etcd_aside(&self) -> Result<(), DirectoryError> {
        if self.has_etcd_database()? {
            self.set_aside(ETCD_SNAP, "etcd-snap")?;
        }
        self.block_etcd_startup()?;
        self.set_aside(ETCD_WAL, "etcd-wal")
    }

    pub(super) fn block_etcd_startup(&self) -> Result<(), DirectoryError> {
        self.directory_handle.create_child(ETCD_SNAP)?.create_child(ETCD_DATABASE).map(drop)
    }

    /// Renames the entry `name`, if it exists, to the first unused name of the form `{label}.old.N`.
    fn set_aside(&self, name: &str, label: &str) -> Result<(), DirectoryError> {
        let names = self.directory_handle.names_in(".")?;
        if names.iter().any(|entry| entry == name) {
            let new_name =
                (1..).map(|number: u64| format!("{label}.old.{number}")).find(|new_name| !names.contains(new_name));
            self.directory_handle.rename_durably(name, &new_name.expect("some number is free"))?;
        }
        Ok(())
    }
}

fn has_journal(directory_handle: &DirectoryHandle) -> Result<bool, DirectoryError> {
    let has_files =
        |name| Ok(directory_handle.names_in(name)?.iter().any(|file| parse_file_name(name, file).is_some()));
    Ok(has_files(LOG)? || has_files(SNAPSHOTS)?)
}
