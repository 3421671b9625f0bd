//! An open handle to a data directory. Files are accessed relative to the handle, not by path.
//!
//! A path can lead to a different directory later: after the directory is deleted and created again, or when another
//! file system is mounted there. A process that used paths would then write into the wrong directory. The handle always
//! leads to the locked directory, even if that directory is moved. Once the directory is deleted, operations fail.

use super::{DirectoryError, GuardedPath, Owner, retry_on_shortage, unusable};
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
    /// The data directory first, and this directory last. Whoever controls one of them controls this directory.
    chain: Vec<Arc<File>>,
    /// Only for messages.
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

    /// Looks up the owner each time, because `chown` may run while a member does.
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

/// The operations of a start. They wait while the system lacks resources, and their errors name the file.
impl DirectoryHandle {
    pub(super) fn attempt<T>(
        &self,
        operation: &'static str,
        name: &str,
        action: impl Fn(GuardedPath) -> io::Result<T>,
    ) -> Result<T, DirectoryError> {
        retry_on_shortage(|| action(self.locate(name)?)).map_err(unusable(&self.path.join(name), operation))
    }

    /// `None` if nothing has this name.
    pub(super) fn child(&self, name: &str) -> Result<Option<Self>, DirectoryError> {
        self.attempt("open", name, |place| match place.open_directory() {
            // A link that leads nowhere may stand for a disk that is not mounted.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !self.path.join(name).is_symlink() => Ok(None),
            opened => {
                Ok(Some(Self { chain: [&self.chain[..], &[Arc::new(opened?)]].concat(), path: self.path.join(name) }))
            }
        })
    }

    /// Creates a private directory unless it exists. It syncs in both cases, because an earlier process may not have.
    pub(super) fn create_child(&self, name: &str) -> Result<Self, DirectoryError> {
        let created = self.attempt("make", name, |place| place.create_directory(Mode::RWXU));
        let gone = || unusable(&self.path.join(name), "open")(io::ErrorKind::NotFound.into());
        let child = self.child(name)?.ok_or_else(|| created.err().unwrap_or_else(gone))?;
        self.sync().map(|()| child)
    }

    /// The entries of the directory `name`, sorted. There are none if it does not exist.
    pub(super) fn names_in(&self, name: &str) -> Result<Vec<String>, DirectoryError> {
        self.child(name)?
            .map_or(Ok(Vec::new()), |directory_handle| directory_handle.attempt("read", ".", |place| place.list()))
    }

    pub(super) fn has(&self, name: &str) -> Result<bool, DirectoryError> {
        Ok(self.names_in(".")?.iter().any(|found| found == name))
    }

    pub(super) fn sync(&self) -> Result<(), DirectoryError> {
        match retry_on_shortage(|| self.handle().sync_all()) {
            // Some file systems cannot sync a directory.
            Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                Ok(())
            }
            result => result.map_err(unusable(&self.path, "sync")),
        }
    }

    /// Gives a file this content, atomically and durably.
    pub(crate) fn replace(&self, name: &str, content: &[u8]) -> Result<(), DirectoryError> {
        let unfinished = format!("{name}.new");
        self.attempt("write", &unfinished, |place| {
            let mut file = place.open(OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
            file.write_all(content).and_then(|()| file.sync_all())
        })?;
        self.rename_durably(&unfinished, name)
    }

    pub(super) fn rename_durably(&self, old: &str, new: &str) -> Result<(), DirectoryError> {
        self.attempt("rename", old, |place| place.rename(&self.locate(new)?))?;
        self.sync()
    }

    /// Removes a directory with all that it holds, if it exists. No link is followed.
    pub(super) fn remove_tree(&self, name: &str) -> Result<(), DirectoryError> {
        let remove = |flags| self.attempt("remove", name, |place| place.remove(flags));
        // An empty directory cannot be opened if root was killed before it could hand that over.
        if remove(AtFlags::empty()).or_else(|_| remove(AtFlags::REMOVEDIR)).is_ok() {
            return Ok(());
        }
        let Some(directory_handle) = self.child(name)? else { return Ok(()) };
        directory_handle.names_in(".")?.iter().try_for_each(|entry| directory_handle.remove_tree(entry))?;
        remove(AtFlags::REMOVEDIR)
    }
}
