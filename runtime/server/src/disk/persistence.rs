//! The persistence modes, and how each of them syncs files.

use std::{fs::File, io};

/// How written data is made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Persistence {
    /// Calls `fdatasync` after the writes of a group commit. The call never has to sync a file's length, because
    /// journal files have their full length from the start.
    #[default]
    Dsync,
    /// Never syncs: a power loss may lose acknowledged writes. A crash of the process loses nothing.
    None,
}

impl Persistence {
    /// All modes with their names on the command line.
    pub const ALL: [(&'static str, Persistence); 2] = [("dsync", Persistence::Dsync), ("none", Persistence::None)];

    /// Makes written data durable.
    pub(super) fn sync(self, file: &File) -> io::Result<()> {
        match self {
            Persistence::Dsync => file.sync_data(),
            Persistence::None => Ok(()),
        }
    }

    /// Makes a new file durable, including its length.
    pub(super) fn sync_with_length(self, file: &File) -> io::Result<()> {
        match self {
            Persistence::None => Ok(()),
            Persistence::Dsync => file.sync_all(),
        }
    }

    /// Makes the entries of a directory durable. If the file system cannot sync a directory, the whole file system is
    /// synced instead.
    pub(super) fn sync_directory(self, directory: &File) -> io::Result<()> {
        match self.sync_with_length(directory) {
            #[cfg(target_os = "linux")]
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(rustix::fs::syncfs(directory)?),
            result => result,
        }
    }
}
