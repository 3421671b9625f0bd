//! TCP connections between members.

mod admission;
pub(crate) mod handshake_session;
pub(crate) mod joining;
pub(crate) mod markers;
mod peer_stream;
pub(crate) mod peers;
mod reachability;
#[cfg(test)]
mod tests;
mod traffic;
