//! Requests over HTTP that are no calls of etcd, for people, monitoring and load balancers: health and metrics pages,
//! keys and values, and text commands. The connections are those of [`crate::etcd`].
//!
//! *Not provided*: compression and authentication. Every program that can reach the port may use it;
//! [`iosdb_gateway::browsers`] restricts the requests that web pages make.

mod checks;
mod command;
mod keys;
mod pages;
mod probes;
mod response;

pub(crate) use command::{Form, answer};
pub(crate) use pages::{Page, page, while_opening};
pub(crate) use response::Response;

use iosdb_core::ids::NodeId;
use std::collections::BTreeMap;

/// The version of this build.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Addresses of the HTTP port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HttpConfig {
    /// The address where this member listens, as `host:port`.
    pub address: String,
    /// The HTTP addresses of all members that have one. Browsers may use the names in them for this member too.
    pub members: BTreeMap<NodeId, String>,
}
