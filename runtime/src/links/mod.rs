//! TCP connections between members.

mod admission;
pub(crate) mod joining;
mod peer_stream;
pub(crate) mod peers;
mod reachability;
#[cfg(test)]
mod tests;
mod traffic;
