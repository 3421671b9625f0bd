//! The core of Ios: consensus, journal, sessions, services and client protocol as plain synchronous state machines.
//!
//! A [`Node`] processes one [`interface::Input`] at a time and returns the actions to perform as
//! [`interface::Output`]s. It has no clock, no source of randomness and no I/O. The driver provides time, network and
//! disk. There are three drivers: the simulator, the server, and [`RamCluster`], which runs a whole cluster in memory.
//! In this example, three nodes agree on a write to the key-value store:
//!
//! ```
//! use iosdb_core::{NodeId, RamCluster, Nanos};
//! use iosdb_store::{Operation, Store, encode};
//!
//! let mut cluster = RamCluster::new(3, Store::default());
//! cluster.write(NodeId(0), encode(&[Operation::put(b"greeting", b"hello")]).unwrap());
//! cluster.run_for(Nanos::secs(1));
//! for node in cluster.nodes() {
//!     assert_eq!(node.service().get(b"greeting").unwrap().0, b"hello");
//! }
//! ```
//! To write a driver, read [`RamCluster::feed`] and [`RamCluster::finish_iteration`].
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

pub mod audit;
mod batch;
mod caller;
pub mod client;
mod configuration;
pub mod connections;
pub mod copies;
pub mod diagnosis;
mod flow_control;
mod history;
mod ids;
mod interface;
pub mod journal;
pub mod lifecycle;
mod limits;
pub mod links;
mod log;
pub mod message;
mod node;
mod options;
mod outline;
mod paxos;
mod quorum;
mod ram;
pub mod recover;
mod replica;
pub mod service;
mod slab;
mod text;
mod time;
pub mod wire;

pub use batch::{Batch, BatchBuilder, BatchError, Command, LARGE_PAYLOAD_BYTES, REQUEST_OVERHEAD, Timestamp};
pub use caller::{Caller, CallerRef, Credentials, Principal, UserNameError, fair, permissions};
pub use configuration::{
    Change, Configuration, ConfigurationError, ConfigurationSpec, DEFAULT_HISTORY_BYTES, Lease, LeaseConfigError,
    Reservation, WINDOW_MAX,
    address::{ZONE_MAX, check_zone},
    binary::{BinaryInfo, MemberBinaries, Versions},
    capacity::{Capacities, Capacity},
    feature_level::{
        COPIES_FEATURE_LEVEL, FIRST_FEATURE_LEVEL, NEWEST_FEATURE_LEVEL, PREVIOUS_FEATURE_LEVEL,
        SYNTHETIC_FEATURE_LEVEL,
    },
    layout::{Delays, Layout, LossImpact, Progress, Survival},
    membership::{Addresses, ChangeProgress, Edit, EditError, Membership, MembershipEntry, Setting},
    role::{ConfiguredRole, Placement},
    units,
};
pub use history::{ConfigurationHistory, EpochConfiguration};
pub use ids::{
    ClusterId, ConnectionId, DataDirectoryId, Digest, Epoch, Incarnation, Index, LeaseId, NodeId, NodeSet, OpId,
    ParseNodeIdError, Revision, Sequence, SessionId, View, member_id,
};
pub use interface::{
    CloseReason, DiskAction, DiskError, DiskResult, Fault, FileId, Ignored, Input, Learned, NodeEvent, Output,
    ReadDisk, StepDown, Timer,
};
pub use limits::{Durations, Limit, Limits};
pub use message::lineage::{CopyReply, Lineage, RecoveredVotes, Sighting, Start};
pub use node::{
    Node, OpenError, Unavailability, Unavailable, WatchStatus, backup,
    histogram::{Histogram, Latencies},
};
pub use options::{Delegate, JournalOptions, NodeConfig, OptionError, Options, Participant, Seal};
pub use paxos::{Inbox, Received};
pub use quorum::{MEMBERS_MAX, QuorumError, QuorumSpec, QuorumSystem};
pub use ram::{
    cluster::{Envelope, NodeStep, RamCluster, RamMember, StepObserver},
    disk::{InstantDisk, RamDisk},
};
pub use replica::Replica;
pub use replica::flow::admission::Request;
pub use replica::flow::log_clock::{TIMESTAMP_STEP_MAX, tick_interval};
pub use replica::flow::waiter::Waiter;
pub use replica::step_context::StepContext;
pub use service::work;
pub use slab::Slab;
pub use time::{
    Nanos, ParseNanosError, Time,
    unix_time::{ParseTimeError, UnixTime},
};
