//! What an operator does with a running cluster: poll its [`members`], check its [`health`], find its problems
//! ([`doctor`]), replace a lost disk ([`new_disk`]), and copy its state ([`backup`]). Start at [`Cluster`].
//!
//! Calls block, and print nothing. The hints in diagnostics and errors refer to the commands of `ios`.

pub mod access;
pub mod backup;
mod cluster;
pub mod dev;
pub mod diagnosis;
pub mod doctor;
pub mod durable;
pub mod edits;
pub mod health;
pub mod members;
pub mod new_disk;
pub mod package;
// Public for the tests of `ios status`.
#[doc(hidden)]
pub mod sample;
pub mod security;
pub mod serve_command;

pub use cluster::{Cluster, ClusterError};
