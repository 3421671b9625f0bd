//! The directory `member/` of a data directory: what it holds, its lock, and how a new disk gets into it.
//! `docs/internals/lifecycle.md` has the layout, and says why a crash at any point does no harm.

use super::{
    DirectoryError, DirectoryHandle, GuardedPath, IDENTITY, LOCK, LOG, SNAPSHOTS, lock_file, parse_file_name,
    retry_on_shortage, unusable,
};
use iosdb_core::{journal::identity_of, lifecycle::Metadata};
use rustix::fs::{FlockOperation, Mode, OFlags};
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
/// The directories of etcd. An empty directory in place of its database keeps it from starting.
const ETCD_SNAP: &str = "snap";
const ETCD_WAL: &str = "wal";
const ETCD_DATABASE: &str = "db";

/// What a data directory holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Found {
    Nothing,
    /// The files of a member. They may be damaged.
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
    directory_handle: DirectoryHandle,
    lock: Option<File>,
}

impl MemberDirectory {
    /// `None` if there is no such directory.
    pub(super) fn find(data: &Path) -> Result<Option<Self>, DirectoryError> {
        let top = match retry_on_shortage(|| DirectoryHandle::open(data)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(unusable(data, "read data directory"))?,
        };
        // A neighbour may have any of these names, so only the files of a journal count.
        let has_identity = data.join(IDENTITY).is_file() && top.read(IDENTITY).is_ok_and(|it| identity_of(&it).is_ok());
        if has_identity || has_journal(&top).unwrap_or(false) {
            return Err(DirectoryError::OldLayout(data.to_owned()));
        }
        let member = top.child(MEMBER)?;
        if member.is_none() && top.has(BACKUP)? {
            return Err(DirectoryError::OldLayout(data.to_owned()));
        }
        Ok(member.map(|directory_handle| Self { data: data.to_owned(), directory_handle, lock: None }))
    }

    /// Creates what is missing of the way to the directory, and locks it.
    pub fn create(data: &Path) -> Result<Self, DirectoryError> {
        Self::find(data)?;
        // No directory can be created with a trailing `.`.
        let path: PathBuf = data.components().collect();
        for (directory, parent) in
            Vec::from_iter(path.ancestors().filter_map(|it| Some((it, it.parent()?)))).into_iter().rev()
        {
            let mode = Mode::from_raw_mode(if directory == path { 0o700 } else { 0o777 });
            let created = retry_on_shortage(|| GuardedPath::new(directory)?.create_directory(mode));
            if !directory.is_dir() {
                created.map_err(unusable(directory, "make"))?;
            }
            // An earlier attempt may have ended before this sync. A parent without read permission cannot be synced.
            retry_on_shortage(|| DirectoryHandle::open(&Path::new(".").join(parent)))
                .map_or(Ok(()), |parent| parent.sync())?;
        }
        let directory_handle =
            retry_on_shortage(|| DirectoryHandle::open(data)).map_err(unusable(data, "open"))?.create_child(MEMBER)?;
        Self { data: data.to_owned(), directory_handle, lock: None }.lock(super::LOCK_TIMEOUT)
    }

    /// Writes files into the directory at `path` in the data directory, beside `member/`. Each is replaced atomically.
    pub fn write_beside(&self, path: &[&str], files: &[(&str, &str)]) -> Result<(), DirectoryError> {
        let top = retry_on_shortage(|| DirectoryHandle::open(&self.data)).map_err(unusable(&self.data, "open"))?;
        let directory_handle =
            path.iter().try_fold(top, |directory_handle, name| directory_handle.create_child(name))?;
        files.iter().try_for_each(|(name, content)| directory_handle.replace(name, content.as_bytes()))
    }

    pub fn contents(&self) -> Result<Found, DirectoryError> {
        if self.directory_handle.has(COMMITTED)? {
            return Ok(Found::Disk);
        }
        let has_disk = match self.disk()? {
            Some(disk) => disk.has(IDENTITY)? || disk.has(super::metadata::COPIES[0])? || has_journal(&disk)?,
            None => false,
        };
        // A backup replaces the files of etcd, of which the WAL goes last.
        let other = if self.has_etcd_database()? {
            Found::Etcd
        } else if self.directory_handle.has(BACKUP)? {
            Found::Backup
        } else if !self.directory_handle.names_in(ETCD_WAL)?.is_empty() {
            Found::Etcd
        } else {
            Found::Nothing
        };
        match (has_disk, other) {
            (false, found) => Ok(found),
            (true, Found::Nothing) => Ok(Found::Disk),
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
            self.directory_handle.attempt("open", LOCK, |place| match place.open(OFlags::RDWR | OFlags::CREATE) {
                // On a read-only file system a member can still start, and waits until it can write.
                Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => place.open(OFlags::RDONLY),
                result => result,
            })?;
        lock_file(&self.data, &lock, FlockOperation::NonBlockingLockExclusive, timeout)?;
        // The pid is purely informational. The file is emptied first, so that a failed write leaves no stale pid.
        if lock.set_len(0).and_then(|()| writeln!(&lock, "{}", std::process::id())).is_err() {
            tracing::debug!("cannot write the pid to the lock file");
        }
        self.lock = Some(lock);
        // The last process may have been killed between a rename and its sync.
        self.directory_handle.sync()?;
        if self.directory_handle.has(COMMITTED)? {
            self.finish_installation()?;
        }
        Ok(self)
    }

    /// Keeps writers out, and changes nothing. Every writer creates the lock file first.
    pub(super) fn lock_to_read(mut self) -> Result<Self, DirectoryError> {
        if self.directory_handle.has(LOCK)? {
            let lock =
                self.lock.insert(self.directory_handle.attempt("open", LOCK, |place| place.open(OFlags::RDONLY))?);
            lock_file(&self.data, lock, FlockOperation::NonBlockingLockShared, super::LOCK_TIMEOUT)?;
        }
        Ok(self)
    }

    /// A new disk without a journal. It counts for nothing until [`MemberDirectory::commit`].
    pub(crate) fn begin_installation(&self, metadata: &Metadata) -> Result<DirectoryHandle, DirectoryError> {
        self.directory_handle.remove_tree(UNFINISHED)?;
        let disk = self.directory_handle.create_child(UNFINISHED)?;
        disk.store_metadata(metadata)?;
        disk.replace(super::GENESIS, &metadata.genesis)?;
        disk.create_child(LOG).and(disk.create_child(SNAPSHOTS)).and(Ok(disk))
    }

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

    /// Keeps the files of etcd under other names, and keeps etcd from starting. With its WAL, it does not start empty.
    pub fn set_etcd_aside(&self) -> Result<(), DirectoryError> {
        if self.has_etcd_database()? {
            self.set_aside(ETCD_SNAP, "etcd-snap")?;
        }
        self.keep_etcd_out()?;
        self.set_aside(ETCD_WAL, "etcd-wal")
    }

    pub(super) fn keep_etcd_out(&self) -> Result<(), DirectoryError> {
        self.directory_handle.create_child(ETCD_SNAP)?.create_child(ETCD_DATABASE).map(drop)
    }

    fn set_aside(&self, name: &str, label: &str) -> Result<(), DirectoryError> {
        let names = self.directory_handle.names_in(".")?;
        if names.iter().any(|found| found == name) {
            let kept = (1..).map(|number: u64| format!("{label}.old.{number}")).find(|kept| !names.contains(kept));
            self.directory_handle.rename_durably(name, &kept.expect("some number is free"))?;
        }
        Ok(())
    }
}

fn has_journal(directory_handle: &DirectoryHandle) -> Result<bool, DirectoryError> {
    let has_files =
        |name| Ok(directory_handle.names_in(name)?.iter().any(|file| parse_file_name(name, file).is_some()));
    Ok(has_files(LOG)? || has_files(SNAPSHOTS)?)
}
