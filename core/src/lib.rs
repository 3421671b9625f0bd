//! The core of Ios: consensus, journal, sessions, services and client protocol as plain synchronous state machines.
//!
//! A [`Node`] processes one [`interface::Input`] at a time and returns the actions to perform as
//! [`interface::Output`]s. It has no clock, no source of randomness and no I/O. The driver provides time, network and
//! disk. There are three drivers: the simulator, the server, and [`RamCluster`], which runs a whole cluster in memory.
//! In this example, three nodes agree on a write to the key-value store:
//!
//! ```
//! use iosdb_core::{NodeId, RamCluster, Span};
//! use iosdb_store::{Operation, Store, encode};
//!
//! let mut cluster = RamCluster::new(3, Store::default());
//! cluster.write(NodeId(0), encode(&[Operation::put(b"greeting", b"hello")]).unwrap());
//! cluster.run_for(Span::secs(1));
//! for node in cluster.nodes() {
//!     assert_eq!(node.service().get(b"greeting").unwrap().0, b"hello");
//! }
//! ```
//! To write a driver, read [`RamCluster::feed`] and [`RamCluster::finish_turn`].
//!
//! This crate deliberately uses no threads, sockets, files, clocks or randomness of the operating system: `no_std` and
//! the ban on `unsafe` keep them out. The crate also knows nothing about the replicated data, which belongs to a
//! [`service::Service`].
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod address;
pub mod audit;
pub mod backup;
mod batch;
mod caller;
mod capacity;
pub mod client;
mod configuration;
mod disk_budget;
pub mod fair;
mod histogram;
mod history;
mod ids;
mod interface;
pub mod journal;
mod level;
mod limits;
mod lineage;
mod membership;
pub mod message;
mod node;
mod options;
mod quorum;
mod ram_cluster;
mod ram_disk;
pub mod recover;
mod replica;
pub mod rights;
mod send_window;
pub mod service;
pub mod silence;
mod text;
mod time;
mod transfer_window;
pub mod units;
mod unix_time;
pub mod wire;
pub mod work;

pub use batch::{Batch, BatchBuilder, BatchError, Command, LARGE_PAYLOAD_BYTES, REQUEST_OVERHEAD, Stamp};
pub use caller::{Caller, CallerRef, Credentials, Principal, UserNameError};
pub use capacity::{Capacities, Capacity};
pub use configuration::{
    Change, Configuration, ConfigurationDraft, ConfigurationError, DEFAULT_HISTORY_BYTES, Lease, LeaseConfigError,
    Reservation, WINDOW_MAX,
};
pub use histogram::{Histogram, Latencies};
pub use history::{ConfigurationHistory, EpochConfiguration};
pub use ids::{
    ClusterId, ConnectionId, Digest, DiskNonce, Epoch, Incarnation, Index, LeaseId, NodeId, NodeSet, OpId,
    ParseNodeIdError, Revision, Sequence, SessionId, View,
};
pub use interface::{
    CloseReason, DiskAction, DiskError, DiskResult, Fault, FileId, Ignored, Input, Learned, Note, Output, ReadDisk,
    StepDown, Timer,
};
pub use level::{FIRST_LEVEL, NEWEST_LEVEL, SYNTHETIC_LEVEL};
pub use limits::{Durations, Limit, Limits};
pub use lineage::{Lineage, RecoveredVotes, Sighting, Start};
pub use membership::{Addresses, ChangeProgress, Edit, EditError, Roster, RosterDisk, Setting};
pub use node::{Node, OpenError, WatchStatus};
pub use options::{Delegate, JournalOptions, NodeConfig, OptionError, Options, Participant, Seal};
pub use quorum::{MEMBERS_MAX, QuorumError, QuorumSpec, QuorumSystem};
pub use ram_cluster::{Envelope, NodeStep, RamCluster, RamMember, StepObserver};
pub use ram_disk::{InstantDisk, RamDisk};
pub use replica::Replica;
pub use replica::admission::{Request, Waiter};
pub use replica::log_clock::{STAMP_STEP_MAX, tick_interval};
pub use replica::turn::Turn;
pub use time::{ParseSpanError, Span, Time};
pub use unix_time::{ParseTimeError, UnixTime};
