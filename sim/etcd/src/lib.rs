//! The simulator's workload for etcd's protocol: a real gateway on each member, clients that call it, and the oracles
//! that check its replies.
//!
//! It is a crate of its own because the gateway needs HTTP/2 and protobuf. Someone who simulates their own service
//! with `iosdb-sim` does not have to compile those.

mod driver;
mod oracles;
mod settings;
#[cfg(test)]
mod tests;

pub use driver::Etcd;
