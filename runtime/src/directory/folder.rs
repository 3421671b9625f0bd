//! An open handle to a data directory. Files are accessed relative to the handle, not by path.
//!
//! A path can lead to a different directory later: after the directory is deleted and created again, or when another
//! file system is mounted there. A process that used paths would then write into the wrong directory. The handle always
//! leads to the locked directory, even if that directory is moved. Once the directory is deleted, operations fail.

use super::{GuardedPath, Owner};
use iosdb_core::FileId;
use rustix::fs::{AtFlags, OFlags, Stat};
use std::{
    fs::File,
    io::{self, Read},
    path::Path,
    sync::Arc,
};

/// A handle to a data directory; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Folder(Arc<File>);

impl Folder {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        GuardedPath::plain(None, path).open_directory().map(|directory| Self(Arc::new(directory)))
    }

    pub(crate) fn handle(&self) -> &File {
        &self.0
    }

    /// Looks up the owner each time, because `chown` may run while a member does.
    pub(super) fn locate(&self, name: impl AsRef<Path>) -> io::Result<GuardedPath> {
        GuardedPath::with_owner(self.0.clone(), name.as_ref(), Owner::of_data)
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
