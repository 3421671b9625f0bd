//! The bank as a library, for the tests of `iosdb-embed`. The whole example is in `main.rs`, as the guide shows it.

#[path = "main.rs"]
mod program;

pub use program::{Bank, Order, main};
