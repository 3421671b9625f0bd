//! Disk operations of a node, and their results.

use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;
use serde::{Deserialize, Serialize};

/// A file in the data directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum FileId {
    /// The file `identity`: six copies of a record with the id of the data directory, the promised view, and the files
    /// in use.
    Identity,
    /// The file `log/<number>.seg`.
    Segment(u64),
    /// The file `snap/<index>.snap`.
    Snapshot(u64),
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileId::Identity => f.write_str("identity"),
            FileId::Segment(number) => write!(f, "log/{number:08}.seg"),
            FileId::Snapshot(index) => write!(f, "snap/{index:012}.snap"),
        }
    }
}

/// A disk operation. The driver reports exactly one result for each.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DiskAction {
    /// Create or replace a file of `size` bytes: `head`, followed by zeros. Sync the file *and its directory*.
    Create {
        file: FileId,
        /// The size in bytes.
        size: u64,
        /// The first bytes of the file.
        head: Bytes,
    },
    /// Rename an obsolete file, write `head` at its start, and sync it *and its directory*. The rest of the file keeps
    /// its content. A file that is partly unreadable is replaced by a new file of the same length: `head`, then zeros.
    /// After a crash, the old name, the new name, both or neither may exist.
    Reuse {
        /// The new name.
        file: FileId,
        /// The old name.
        old: FileId,
        /// The first bytes of the file.
        head: Bytes,
    },
    /// Perform all `writes`, then make them durable with one fdatasync. A crash may leave any subset of them, torn
    /// anywhere. Writing beyond the end extends the file.
    Write {
        file: FileId,
        /// Offsets and bytes.
        writes: Vec<(u64, Bytes)>,
    },
    /// Delete a file if it exists, and sync its directory.
    Remove { file: FileId },
    /// Read part of a file, and return the bytes in [`DiskResult::Read`]. An error affects only this range and does not
    /// stop the node.
    Read {
        file: FileId,
        offset: u64,
        /// The number of bytes to read. The result may be shorter only at the end of the file.
        length: u64,
        /// Whether the bytes must come from the device, not from a cache. Such a read need not keep its order with
        /// other operations, and should delay none.
        from_device: bool,
    },
}

impl DiskAction {
    /// The file that the operation changes or reads.
    pub fn file(&self) -> FileId {
        match self {
            DiskAction::Create { file, .. }
            | DiskAction::Reuse { file, .. }
            | DiskAction::Write { file, .. }
            | DiskAction::Remove { file }
            | DiskAction::Read { file, .. } => *file,
        }
    }
}

/// The result of a disk operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DiskResult {
    /// Success: the change is durable.
    Done,
    /// The operation failed. The content of the file is undefined.
    Failed(DiskError),
    /// The bytes read.
    Read(Bytes),
}

/// An error reported by the disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum DiskError {
    #[error("input/output error")]
    Io,
    #[error("no space left")]
    Full,
    #[error("the file system is read-only")]
    ReadOnly,
    /// A file would exceed the size limit of the process or of the file system.
    #[error("the file is larger than `ulimit -f` or the file system permits")]
    TooLarge,
}

/// Synchronous reads, used while a node opens.
pub trait ReadDisk {
    /// All files in the data directory that have a [`FileId`], in ascending order, with their lengths in bytes.
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError>;

    /// Reads up to `length` bytes at `offset`; fewer only at the end of the file. An error affects only this range:
    /// the caller may try smaller ones.
    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError>;
}
