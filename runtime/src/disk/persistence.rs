//! The persistence modes, and how each of them opens and syncs files.

use rustix::fs::OFlags;
use std::{fs::File, io};

/// How written data is made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Persistence {
    /// Calls `fdatasync` after the writes of a group commit. The call never has to sync a file's length, because
    /// journal files have their full length from the start.
    #[default]
    Dsync,
    /// Opens files with `O_DSYNC`, so that every write returns only when its data is durable. This saves a system
    /// call, but a group commit that writes in two places waits for the disk twice.
    Odsync,
    /// Writes whole blocks with `O_DIRECT`, bypassing the page cache, then calls `fdatasync` to flush the disk's own
    /// cache. Where the file system refuses `O_DIRECT`, this behaves like [`Persistence::Dsync`].
    Direct,
    /// Never syncs: a power loss may lose acknowledged writes. A crash of the process loses nothing.
    None,
}

impl Persistence {
    /// All modes with their names in the configuration.
    pub const ALL: [(&'static str, Persistence); 4] = [
        ("dsync", Persistence::Dsync),
        ("odsync", Persistence::Odsync),
        ("direct", Persistence::Direct),
        ("none", Persistence::None),
    ];

    pub fn name(self) -> &'static str {
        let named = Self::ALL.iter().find(|(_, persistence)| *persistence == self);
        named.expect("every mode has a name").0
    }

    /// The `open` flags for a file that is written through the page cache.
    pub(super) fn flags(self) -> OFlags {
        match self {
            Persistence::Odsync => OFlags::DSYNC,
            Persistence::Dsync | Persistence::Direct | Persistence::None => OFlags::empty(),
        }
    }

    /// Makes written data durable. The file must have been opened with the [flags](Persistence::flags) of this mode.
    pub(super) fn sync(self, file: &File) -> io::Result<()> {
        match self {
            Persistence::Dsync | Persistence::Direct => file.sync_data(),
            Persistence::Odsync | Persistence::None => Ok(()),
        }
    }

    /// Makes a new file or directory durable, including its length.
    pub(super) fn sync_with_length(self, file: &File) -> io::Result<()> {
        match self {
            Persistence::None => Ok(()),
            _ => file.sync_all(),
        }
    }
}
