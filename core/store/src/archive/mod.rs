//! The archive: backups of a cluster, and all changes between them, so that the state of any moment can be restored.
//!
//! The *stream* of a store lists all changes of keys, leases and users, in the order of execution. Each change has a
//! *position*, which counts up from change to change and is the same at all members. An archive has two kinds of
//! objects: a *base* is a backup, and a *segment* is a piece of the stream.
//!
//! - [`Follower`] reads the stream, and decides which objects to store or delete. It is a client, not a member.
//! - [`Catalog`] knows from the names of the objects which moments can be restored.
//! - [`Replay`] applies segments to a base.
//!
//! Objects never change, and there is no index file that a crash could leave out of date. Segments may overlap, so a
//! late write of a crashed follower does no harm, and neither does a second follower. A replay accepts only the change
//! at its next position, so it cannot cross a gap.

mod catalog;
mod follower;
mod replay;
#[cfg(test)]
mod tests;

pub use crate::stream::{BackupRequest, Page, Point};
pub use catalog::{Catalog, Object, Period, Plan, Uncovered, Until};
pub use follower::{Done, FollowError, FollowOptions, Follower, Task};
pub use replay::{DamagedSegment, Replay};
