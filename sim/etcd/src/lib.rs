//! The simulator's workloads for etcd's protocol:
//! - [`Etcd`] has a real gateway on each member, clients that call it, and the oracles that check its replies.
//! - [`LiveImport`] runs the real import from a model of etcd.
//!
//! They have a crate of their own because the gateway needs HTTP/2 and protobuf. Someone who simulates their own
//! service with `iosdb-sim` does not have to compile those.

mod driver;
mod import;
mod oracles;
mod settings;
#[cfg(test)]
mod tests;

pub use driver::Etcd;
pub use import::LiveImport;
