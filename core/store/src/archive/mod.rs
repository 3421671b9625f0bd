//! The archive: backups of a cluster, and all changes between them, for point-in-time recovery.
//!
//! The *stream* of a store lists all changes of keys, leases and users, in the order of execution. Each change has a
//! *position*, a sequence number that is the same at all members. An archive has two kinds of objects: a *base* is a
//! full backup, and a *segment* is a contiguous part of the stream.
//!
//! - [`ArchiveWriter`] reads the stream, and decides which objects to store, verify or delete. It is a client.
//! - [`Catalog`] uses the names of the objects to determine which points in time can be restored.
//! - [`Replay`] applies segments to a base.
//!
//! Objects never change, and there is no index file that a crash could leave out of date. Segments may overlap, so it
//! is harmless if an object arrives late from a writer that has crashed, or if two writers run at once. A replay
//! accepts a change only if the change has the next expected position, so a replay cannot skip missing changes.

mod catalog;
mod writer;
mod replay;
#[cfg(test)]
mod tests;
mod verifier;

pub use crate::stream::{BackupRequest, Page, Point};
pub use catalog::{Catalog, NotRestorable, Object, Period, Plan, ReplayLimit};
pub use replay::{CorruptedSegment, Replay};
pub use verifier::Verdict;
pub use writer::{ArchiveOptions, ArchiveWriter, ArchiveWriterError, Task, TaskResult};
