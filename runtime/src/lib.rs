//! Drivers that run the core on real sockets, disks and clocks.
//!
//! No protocol decision is made here. A [`server::Server`] feeds events to a [`Node`](iosdb_core::Node) and performs its
//! outputs. The simulator does not run this crate,
//! so it is kept as small as possible.

pub mod server;
mod event_loop;
pub mod http;
pub mod etcd;
mod listen;
mod text_commands;
mod links;
mod opening;
pub mod disk;
pub mod directory;
mod metrics;
mod notes;
mod slow;
pub mod host_info;
pub mod conditions;

pub use event_loop::End;

use metrics::MemberStatus;
