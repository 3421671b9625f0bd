//! The blocking client. Each of its methods runs the corresponding future of the async client on the calling thread, so
//! both clients behave the same.

mod locks;
mod range;
mod store;

pub use locks::{Election, Leaders, Leadership, Lease, Lock, LockGuard};
pub use range::{HistoryPages, Pages, Range, Watch};
pub use store::Store;

use iosdb_engine_client::{block_on, park_once_for};
