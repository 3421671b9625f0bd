//! The key-value store of Ios, and the recipes with which clients build locks, elections and semaphores on it.
#![no_std]
#![forbid(unsafe_code)]

pub use iosdb_core::{client::recipes, service::store::*};
