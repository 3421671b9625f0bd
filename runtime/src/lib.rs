//! Drivers that run the core on real sockets, disks and clocks.
//!
//! No protocol decision is made here. A [`server::Server`] feeds events to a [`Node`](iosdb_core::Node) and performs its
//! outputs. The simulator does not run this crate,
//! so it is kept as small as possible.

pub mod server;
mod event_loop;
mod clients;
mod http;
mod links;
mod open_files;
mod opening;
mod seam;
mod source;
pub mod disk;
pub mod directory;
mod metrics;
mod notes;
mod slow;
pub mod host_info;
pub mod conditions;

pub use event_loop::End;

/// The version of this build.
const VERSION: &str = env!("CARGO_PKG_VERSION");
