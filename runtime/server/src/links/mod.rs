//! TCP connections between members. [`iosdb_core::links`] makes the decisions, and this module does the I/O.

pub(crate) mod handshake_session;
pub(crate) mod joining;
pub(crate) mod markers;
mod peer_stream;
pub(crate) mod peers;
mod reachability;
#[cfg(test)]
mod tests;
mod traffic;
