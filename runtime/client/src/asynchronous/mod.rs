//! The async client, for tokio. It has the same methods as the blocking [`Store`](crate::Store), and needs the Cargo
//! feature `tokio`.
//!
//! ```no_run
//! # #[cfg(feature = "tokio")]
//! # async fn run() -> Result<(), iosdb_client::StoreError> {
//! use iosdb_client::asynchronous::Store;
//! use std::time::Duration;
//!
//! let store = Store::new(["10.0.0.1:7200"], Duration::from_secs(5))?;
//! let mut watch = store.watch("config/").await?;
//! store.put("config/color", "blue").await?;
//! while let Some(change) = watch.next().await {
//!     println!("{:?}", change?);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A store and its clones share one background thread, which does all I/O. So the futures are `Send`, never block, and
//! run on both the current-thread and the multi-thread runtime. Leases stay alive even while the tokio runtime is busy.
//!
//! # Cancellation
//! Any future may be dropped at any time, for example by `select!` or `timeout`. A future that was never polled has
//! done nothing. Otherwise:
//!
//! | dropped future | effect |
//! | --- | --- |
//! | a write | [unknown](crate::Effect::Unknown): the write is executed at most once, perhaps after later writes |
//! | a read | none |
//! | [`Lock::acquire`], [`Election::campaign`] | the client leaves the queue, or releases a lock that it just won |
//! | [`Watch::next`], [`Leaders::next`] | none: the next call returns the item |
//! | `release`, `resign`, [`Store::close`] | the call completes in the background |
//!
//! Dropping a future does not affect other calls.

mod elections;
mod locks;
mod range;
mod store;
mod watch;

pub use elections::{Election, Leaders, Leadership};
pub use locks::{Lease, Lock, LockGuard};
pub use range::{HistoryPages, Pages, Range};
pub use store::Store;
pub use watch::Watch;
