//! The workloads of the store. Each module has the clients of one [`Workload`](crate::world::workload::Workload), and
//! the oracles that check them. To add one, write a module and list it in the default [`Registry`] below.
//!
//! | module | clients |
//! | --- | --- |
//! | [`watches`] | watch keys |
//! | [`locks`] | compete for a lock, leadership or the permits of a semaphore |
//! | [`requests`] | send all kinds of requests, undo changes, and administer users |
//! | [`backups`] | copy snapshots, and keep an archive |
//! | [`commands`] | run the commands of the plan that the history cannot express |
//!
//! The plain reads and writes of the history belong to the world itself, because the liveness phase needs them too.

pub mod backups;
pub mod locks;
mod commands;
pub mod requests;
mod watches;

use crate::world::workload::Registry;
use std::ops::Range;

// The workloads share the native clients, and recognize their own operations and watches by the id. Lower ids are
// those of the history, of commands, and of the workload `watches`.
const LOCK_CLIENT_IDS: Range<u64> = 1 << 40..1 << 60;
const REQUEST_IDS: Range<u64> = 1 << 60..1 << 62;
const ARCHIVE_IDS: Range<u64> = 1 << 62..u64::MAX;

impl Default for Registry {
    /// The order of the workloads decides which of two simultaneous steps runs first, so changing it changes the
    /// digests.
    fn default() -> Self {
        Self(vec![&watches::Watches, &locks::Locks, &requests::Requests, &backups::Backups, &commands::Commands])
    }
}
