//! An open handle to a data directory. Files are accessed relative to the handle, not by path.
//!
//! A path can lead to a different directory later: after the directory is deleted and created again, or when another
//! file system is mounted there. A process that used paths would then write into the wrong directory. The handle always
//! leads to the locked directory, even if that directory is moved. Once the directory is deleted, operations fail.

use super::{DirectoryError, GuardedPath, Owner, retry_on_shortage, unusable_error};
use iosdb_core::FileId;
use rustix::fs::{AtFlags, Mode, OFlags, Stat};
use std::{
    fs::File,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

/// A handle to a data directory, or to a directory in it. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct DirectoryHandle {
    /// The open directories from the data directory down to this one. All are kept because a user who controls any of
    /// them also controls this directory.
    chain: Vec<Arc<File>>,
    /// Used for messages. Files are not opened by this path.
    pub(super) path: PathBuf,
}

impl DirectoryHandle {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        GuardedPath::plain(None, path)
            .open_directory()
            .map(|directory| Self { chain: vec![Arc::new(directory)], path: path.to_owned() })
    }

    pub(crate) fn handle(&self) -> &File {
        self.chain.last().expect("a chain is not empty")
    }

    /// Resolves `name` relative to this directory. The owner is looked up on every call, because `chown` may run while
    /// the member is running.
    pub(super) fn locate(&self, name: impl AsRef<Path>) -> io::Result<GuardedPath> {
        GuardedPath::with_owner(&self.chain, name.as_ref(), Owner::of_data)
    }

    /// Opens a file. With [`OFlags::CREATE`] it is created if it does not exist.
    pub(crate) fn file(&self, id: FileId, flags: OFlags) -> io::Result<File> {
        self.named_file(&id.to_string(), flags)
    }

    pub(crate) fn named_file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        self.locate(name)?.open(flags)
    }

    pub(super) fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        self.named_file(name, OFlags::RDONLY)?.read_to_end(&mut content).map(|_| content)
    }

    pub(super) fn read_text(&self, name: &str) -> io::Result<String> {
        io::read_to_string(self.named_file(name, OFlags::RDONLY)?)
    }

    pub(crate) fn rename(&self, old: FileId, new: FileId) -> io::Result<()> {
        self.locate(old.to_string())?.rename(&self.locate(new.to_string())?)
    }

    pub(crate) fn remove(&self, id: FileId) -> io::Result<()> {
        self.locate(id.to_string())?.remove(AtFlags::empty())
    }

    /// The metadata of whichever file currently has this name.
    pub(crate) fn stat(&self, id: FileId) -> io::Result<Stat> {
        self.locate(id.to_string())?.stat()
    }

    /// The directory that contains a file: `log`, `snap`, or the data directory itself.
    pub(crate) fn parent_of(&self, id: FileId) -> io::Result<File> {
        let name = id.to_string();
        let parent = name.rsplit_once('/').map_or(".", |(parent, _)| parent);
        self.locate(parent)?.open_directory()
    }
}

/// The operations used at startup. They wait while the system lacks resources, and their errors name the file.
impl DirectoryHandle {
    /// Runs `action` on the entry `name`, and retries while the system lacks resources. `operation` is the verb for the
    /// error message.
    pub(super) fn with_entry<T>(
        &self,
        operation: &'static str,
        name: &str,
        action: impl Fn(GuardedPath) -> io::Result<T>,
    ) -> Result<T, DirectoryError> {
        retry_on_shortage(|| action(self.locate(name)?)).map_err(unusable_error(&self.path.join(name), operation))
    }

    /// Opens the subdirectory `name`. Returns `None` if it does not exist.
    pub(super) fn child(&self, name: &str) -> Result<Option<Self>, DirectoryError> {
        self.with_entry("open", name, |path| match path.open_directory() {
            // A dangling symbolic link is an error, because it may point to a disk that is not mounted.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !self.path.join(name).is_symlink() => Ok(None),
            opened => {
                Ok(Some(Self { chain: [&self.chain[..], &[Arc::new(opened?)]].concat(), path: self.path.join(name) }))
            }
        })
    }

    /// Creates a subdirectory with owner-only permissions, unless it exists. This directory is synced in both cases,
    /// because an earlier process may have exited before its sync.
    pub(super) fn create_child(&self, name: &str) -> Result<Self, DirectoryError> {
        let created = self.with_entry("make", name, |path| path.create_directory(Mode::RWXU));
        let not_found_error = || unusable_error(&self.path.join(name), "open")(io::ErrorKind::NotFound.into());
        let child = self.child(name)?.ok_or_else(|| created.err().unwrap_or_else(not_found_error))?;
        self.sync().map(|()| child)
    }

    /// The entries of the directory `name`, sorted. There are none if it does not exist.
    pub(super) fn names_in(&self, name: &str) -> Result<Vec<String>, DirectoryError> {
        self.child(name)?.map_or(Ok(Vec::new()), |child| child.with_entry("read", ".", |path| path.list()))
    }

    pub(super) fn contains(&self, name: &str) -> Result<bool, DirectoryError> {
        Ok(self.names_in(".")?.iter().any(|entry| entry == name))
    }

    pub(super) fn sync(&self) -> Result<(), DirectoryError> {
        match retry_on_shortage(|| self.handle().sync_all()) {
            // Some file systems cannot sync a directory.
            Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                Ok(())
            }
            result => result.map_err(unusable_error(&self.path, "sync")),
        }
    }

    /// Replaces the content of a file, atomically and durably.
    pub(crate) fn replace(&self, name: &str, content: &[u8]) -> Result<(), DirectoryError> {
        let temporary_name = format!("{name}.new");
        self.with_entry("write", &temporary_name, |path| {
            let mut file = path.open(OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
            file.write_all(content).and_then(|()| file.sync_all())
        })?;
        self.rename_durably(&temporary_name, name)
    }

    pub(super) fn rename_durably(&self, old: &str, new: &str) -> Result<(), DirectoryError> {
        self.with_entry("rename", old, |path| path.rename(&self.locate(new)?))?;
        self.sync()
    }

    /// Removes a directory recursively, if it exists. Symbolic links are not followed.
    pub(super) fn remove_tree(&self, name: &str) -> Result<(), DirectoryError> {
        let remove = |flags| self.with_entry("remove", name, |path| path.remove(flags));
        // Try to remove the entry without opening it first. If a root process was killed after it created a directory
        // but before it changed the owner, the directory is empty and this process cannot open it.
        if remove(AtFlags::empty()).or_else(|_| remove(AtFlags::REMOVEDIR)).is_ok() {
            return Ok(());
        }
        let Some(child) = self.child(name)? else { return Ok(()) };
        child.names_in(".")?.iter().try_for_each(|entry| child.remove_tree(entry))?;
        remove(AtFlags::REMOVEDIR)
    }
}
