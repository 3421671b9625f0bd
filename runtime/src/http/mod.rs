//! The HTTP routes outside etcd's API: health checks and metrics, keys and values, and text commands.
//!
//! There is no compression and no authentication. Any program that can connect may use these routes;
//! [`iosdb_gateway::browsers`] restricts the requests that web pages make.

mod checks;
mod command;
mod keys;
mod pages;
mod probes;
mod response;
mod router;

pub(crate) use router::Router;
