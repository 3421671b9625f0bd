//! The example programs of the Rust client as a library, so that the tests of `ios` can run them against real members.

#![allow(dead_code, reason = "only the binaries call `main`")]

pub mod jobs;
pub mod lock_and_watch;
pub mod lock_and_watch_tokio;
pub mod tickets;
