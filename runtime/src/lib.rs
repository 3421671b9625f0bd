//! Drivers that run the core on real sockets, disks and clocks.
//!
//! No protocol decision is made here. A [`server::Server`] feeds events to a [`Node`](iosdb_core::Node) and performs its
//! outputs; a [`client::Pipeline`] does the same for the client state machine. The simulator does not run this crate,
//! so it is kept as small as possible.

pub mod server;
pub mod client;
mod event_loop;
mod timer;
pub mod http;
pub mod etcd;
mod local_client;
mod listen;
mod text_commands;
mod links;
pub mod names;
mod opening;
mod slab;
pub mod disk;
pub mod directory;
pub mod notes;
mod slow;
mod log_limiter;
pub mod host_info;
pub mod conditions;
pub mod clock;

pub use event_loop::End;
