//! Runs a member of an Ios cluster on real sockets, disks and clocks.
//!
//! ```no_run
//! # use iosdb_server::{ClientPorts, Port, Server, ServerConfig, ServerError};
//! # fn run(config: ServerConfig) -> Result<(), ServerError> {
//! let clients = ClientPorts { client: vec![Port::tcp("127.0.0.1:8080")], ..ClientPorts::default() };
//! let config = ServerConfig { clients, ..config };
//! // Only once, to bootstrap a new cluster.
//! iosdb_server::format(&config.data, config.node, &config.configuration)?;
//! let server = Server::start(config, iosdb_store::Store::default())?;
//! server.stopper().stop();
//! let end = server.join().expect("the member does not panic");
//! # Ok(())
//! # }
//! ```
//! A [`Server`] has one thread, whose [event loop](event_loop) feeds a [`Node`](iosdb_core::Node) and performs its
//! outputs on the [disk], on the [links] to peers, and on the [client side](clients). This crate makes no protocol
//! decisions. It is kept small, because the simulator cannot test it.
//!
//! It runs any [`Service`](iosdb_core::service::Service), and speaks the native protocol. An [`Extension`] adds further
//! protocols, as `iosdb-store-server` adds HTTP and etcd for the store.

mod audit_log;
mod budget;
mod certificates;
mod clients;
mod condition_monitor;
mod directory;
mod disk;
mod event_loop;
mod events;
pub mod gateway;
pub mod health;
mod host_info;
mod leaders;
mod local_reads;
pub mod lifecycle;
mod links;
pub mod metrics;
mod event_logger;
mod observer;
mod open_files;
mod opening;
mod output_stats;
pub mod overview;
mod protobuf;
mod recent;
mod revisions;
mod seam;
mod server;
mod slow;
mod source;
mod cluster_query;
#[doc(hidden)]
pub mod testing;
mod usage;

pub use clients::{ClientLimits, THREADS_MAX};
pub use cluster_query::NoReplyReason;
pub use directory::{Directory, DirectoryError, DirectoryState, GuardedPath, MemberDirectory, Owner};
pub use disk::{Files, Persistence};
pub use event_loop::ExitReason;
pub use host_info::{anonymous_bytes, has_container_memory_limit, memory_limit};
pub use iosdb_core::member_id;
pub use iosdb_net::Port;
pub use leaders::Leaders;
pub use lifecycle::install::{format, restore, seal};
pub use links::joining::request_memberships;
pub use local_reads::LocalReads;
pub use observer::Observer;
pub use open_files::raise_file_limit;
pub use revisions::{clock_warning, describe_early_clock, early_clock_warning, long_revisions_warning};
pub use seam::{Diagnostics, MemberStatus, NodeStatus};
pub use server::{ClientPorts, ClientThread, Extension, NewGateway, Server, ServerConfig, ServerError, Stopper};
pub use usage::{PayloadDescriber, Summary};

/// The version of this build.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
