//! The key-value store of Ios as a pure state machine, with the data model of etcd v3: revisions, transactions,
//! watches and leases. A server replicates a [`Store`]; a client uses this crate to encode requests and decode replies.
//!
//! ```
//! use iosdb_core::{NodeId, RamCluster};
//! use iosdb_store::{Operation, OperationReply, Reply, Store, encode};
//!
//! let mut cluster = RamCluster::new(3, Store::default());
//! let request = encode(&[Operation::put(b"greeting", b"hello"), Operation::get(b"greeting")])?;
//! let reply = cluster.write(NodeId(0), request);
//! let Reply::Outcomes(replies) = Reply::decode(&reply)? else { panic!("rejected") };
//! let OperationReply::Found(found) = &replies[1] else { panic!("a get finds keys") };
//! assert_eq!(found.first().map(|pair| (pair.value, pair.metadata.version)), Some((&b"hello"[..], 1)));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Programs that talk to a running cluster should use `iosdb-client` instead. [`text`] parses the commands that
//! people type, and [`recipes`] builds locks, elections and semaphores from requests.
//!
//! # Data model
//! Every request that changes a key gets the next global *revision*, and all its changes carry it. An empty store is at
//! revision 1. A request changes each key at most once, unless the request has [`Operation::AllowRewrites`]. A request
//! takes effect entirely or not at all. For each key the store keeps its value, the revisions at which it was *created*
//! and last *modified*, its *version* (the number of writes since it was created), and its lease. This is the data
//! model of etcd v3.
//!
//! There are two kinds of limits. [`Limits`] may differ between nodes, and only the proposing node enforces them. All
//! other limits, such as [`WorkLimits`], are part of the replicated behaviour, so they must be the same on every node.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod archive;
pub mod auth;
#[cfg(feature = "files")]
pub mod files;
pub mod locks;
pub mod recipes;
pub mod text;
pub mod undo;
mod author;
mod backup;
mod calendar;
mod codec;
mod limits;
mod paging;
mod reply;
mod request;
mod sizes;
mod store;
mod summary;
mod stream;
mod watch;

pub use author::{Author, ChangeTimestamp, ProgramName};
pub use backup::{BackupFilter, StateParts};
pub use calendar::Calendar;
pub use codec::{Codec, Cursor, List, ListIter, encode_list};
pub use limits::{REPLY_MAX, WorkLimits};
pub use paging::{is_truncated, next_page};
pub use reply::{
    ChangePage, DecodeReplyError, Event, ExecutionError, Metadata, OperationReply, Pair, RangeResult, Reply,
    ReplyError, ReplySummary, TimestampedEvent,
};
pub use request::{
    BadRequest, ChangeQuery, Compare, Keys, OPERATIONS_MAX, Operation, Order, Part, Put, PutLease, RAISED_REVISION_MAX,
    Range, Relation, SortBy, Target, Transaction, check, encode, is_refresh, split_rewrites,
};
pub use sizes::{LARGEST_KEYS_MAX, Measure, SEARCH_BYTES_MAX, SizePage, SizeQuery, SizeRow, level_prefixes};
pub use store::{Limits, MemoryPart, Provenance, Record, Store, TTL_MAX, TTL_MIN};
pub use summary::Summary;
pub use watch::Watch;
