//! The key-value store: an ordered map of bytes to bytes, with one history of all changes.
//!
//! Every request that changes a key gets the next global *revision*, and all its changes carry it. An empty store is at
//! revision 1. A request changes each key at most once, unless it has [`Operation::AllowRewrites`], and either all of
//! it takes effect or nothing. For each key the store keeps its value, the revisions at which it was *created* and last
//! *modified*, its *version* (the number of writes since it was created), and its lease. This is the data model of etcd
//! v3.
//!
//! There are two kinds of limits. [`Limits`] may differ between nodes, and only the proposing node applies them. All
//! others are part of the replicated behaviour: with another [`REPLY_MAX`] at one member, replicas would diverge.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod recipes;
mod backup;
pub mod codec;
#[cfg(feature = "files")]
pub mod files;
pub mod request;
pub mod reply;
pub mod text;
pub mod paging;
mod store;
pub mod watch;

pub use backup::BackupFilter;
pub use codec::List;
pub use reply::{Brief, Found, Marks, Outcome, Pair, Problem, REPLY_MAX, Reply};
pub use request::{Attach, BadRequest, By, Keys, OPERATIONS_MAX, Operation, Order, Part, Put, Range, is_refresh};
pub use request::{Compare, Relation, Target, Transaction};
pub use store::{Limits, Store, TTL_MAX, TTL_MIN};
pub use watch::{Event, Watch};
