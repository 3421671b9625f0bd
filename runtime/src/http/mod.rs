//! The HTTP routes outside etcd's API: health checks and metrics, keys and values, text commands, and the console.
//!
//! [`iosdb_gateway::browsers`] restricts the requests that web pages make.

mod checks;
mod command;
mod console;
mod keys;
mod overview;
mod pages;
mod probes;
mod response;
mod router;

pub(crate) use router::Router;
