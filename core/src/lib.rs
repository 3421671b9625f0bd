//! The core of Ios: consensus, journal, sessions, services and client protocol as plain synchronous state machines.
//!
//! A [`Node`] processes one [`interface::Input`] at a time and returns the actions to perform as
//! [`interface::Output`]s. It has no clock, no source of randomness and no I/O. The driver provides time, network and
//! disk: the simulator provides simulated ones, the server real ones, and [`RamCluster`] keeps all of them in memory.
//! Three nodes agree on a write to the key-value store:
//!
//! ```
//! use iosdb_core::{RamCluster, ids::NodeId, time::Span};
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
//! Not here, on purpose: threads, sockets, files, clocks and randomness of the operating system (`no_std` and the ban
//! on `unsafe` keep them out), and any knowledge of the replicated data. That is the business of a
//! [`service::Service`].
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod address;
pub mod backup;
pub mod batch;
pub mod caller;
pub mod client;
pub mod configuration;
pub mod histogram;
pub mod history;
pub mod ids;
pub mod interface;
pub mod journal;
pub mod level;
pub mod membership;
pub mod message;
pub mod node;
pub mod options;
pub mod quorum;
pub mod ram_cluster;
pub mod ram_disk;
pub mod recover;
pub mod replica;
pub mod send_window;
pub mod service;
pub mod spelling;
mod text;
pub mod time;
pub mod units;
pub mod wire;

pub use node::{Node, OpenError};
pub use options::NodeConfig;
pub use ram_cluster::RamCluster;
