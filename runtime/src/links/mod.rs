//! TCP connections between members.

mod admission;
mod peer_stream;
pub(crate) mod peers;
mod reachability;
#[cfg(test)]
mod tests;
mod traffic;
