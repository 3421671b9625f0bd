//! The HTTP routes outside etcd's API: health checks and metrics, keys and values, text commands, and the console.
//!
//! [`iosdb_gateway::browsers`] limits which requests a web page may send to a member.

mod command;
mod console;
mod keys;
mod overview;
mod pages;
mod probe_metrics;
mod probes;
mod response;
mod router;

pub use console::console_file;
pub(crate) use probe_metrics::ProbeMetrics;
pub(crate) use router::Router;
