//! Starts clusters of Ios on this machine, one process for each member.
//!
//! `ios dev`, `ios bench`, `ios-chaos` and the tests all use it.
//!
//! ```no_run
//! use iosdb_core::Nanos;
//! use iosdb_harness::{Addresses, LocalCluster};
//!
//! let addresses = Addresses::with_free_ports(3)?;
//! let mut cluster = LocalCluster::prepare("ios".as_ref(), "cluster".as_ref(), "", &addresses)?;
//! cluster.start()?;
//! let leader = cluster.await_leader(Nanos::secs(20))?;
//! cluster.get_mut(leader).kill();
//! cluster.await_leader(Nanos::secs(20))?;
//! cluster.stop()?;
//! # Ok::<(), iosdb_harness::LaunchError>(())
//! ```
//!
//! A member stops when its parent exits, even by a crash: the member's standard input is a pipe from the parent, and
//! `ios serve --until-eof` stops when the pipe closes.

mod addresses;
mod cluster;
mod error;
mod member;
pub mod relay;

pub use addresses::{Addresses, ReservedPorts, configuration, unique_loopback_address};
pub use cluster::LocalCluster;
pub use error::LaunchError;
pub use member::{MemberProcess, describe_exit};
