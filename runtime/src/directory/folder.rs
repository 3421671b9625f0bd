//! An open handle to a data directory. Files are accessed relative to the handle, not by path.
//!
//! A path can lead to a different directory later: after the directory is deleted and created again, or when another
//! file system is mounted there. A process that used paths would then write into the wrong directory. The handle always
//! leads to the locked directory, even if that directory is moved. Once the directory is deleted, operations fail.

use iosdb_core::FileId;
use rustix::{
    fs::{AtFlags, Mode, OFlags, Stat, openat, renameat, statat, unlinkat},
    io::retry_on_intr,
};
use std::{fs::File, io, path::Path, sync::Arc};

/// Only the owner may read and write files.
const OWNER_ONLY: Mode = Mode::RUSR.union(Mode::WUSR);

/// A handle to a data directory; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Folder(Arc<File>);

impl Folder {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        File::open(path).map(|directory| Self(Arc::new(directory)))
    }

    pub(crate) fn handle(&self) -> &File {
        &self.0
    }

    /// Opens a file. With [`OFlags::CREATE`] it is created if it does not exist.
    pub(crate) fn file(&self, id: FileId, flags: OFlags) -> io::Result<File> {
        self.named_file(&id.to_string(), flags)
    }

    pub(crate) fn named_file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let file = retry_on_intr(|| openat(&*self.0, name, flags | OFlags::CLOEXEC, OWNER_ONLY))?;
        Ok(File::from(file))
    }

    pub(crate) fn rename(&self, old: FileId, new: FileId) -> io::Result<()> {
        let (old, new) = (old.to_string(), new.to_string());
        Ok(retry_on_intr(|| renameat(&*self.0, &old, &*self.0, &new))?)
    }

    pub(crate) fn remove(&self, id: FileId) -> io::Result<()> {
        let name = id.to_string();
        Ok(retry_on_intr(|| unlinkat(&*self.0, &name, AtFlags::empty()))?)
    }

    /// The metadata of whichever file currently has this name.
    pub(crate) fn stat(&self, id: FileId) -> io::Result<Stat> {
        let name = id.to_string();
        Ok(retry_on_intr(|| statat(&*self.0, &name, AtFlags::empty()))?)
    }

    /// The directory that contains a file: `log`, `snap`, or the data directory itself.
    pub(crate) fn parent_of(&self, id: FileId) -> io::Result<File> {
        let name = id.to_string();
        let parent = name.rsplit_once('/').map_or(".", |(parent, _)| parent);
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(File::from(retry_on_intr(|| openat(&*self.0, parent, flags, Mode::empty()))?))
    }
}
