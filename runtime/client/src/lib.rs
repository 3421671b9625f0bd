//! The Rust client of Ios: keys, transactions, watches, leases, locks and elections.
//!
//! ```
//! use iosdb_client::{Operation, Store, StoreError, Transaction};
//! use std::time::Duration;
//!
//! pub fn publish_report(endpoint: &str) -> Result<(), StoreError> {
//!     let store = Store::new([endpoint], Duration::from_secs(10))?;
//!     store.put("greeting", "hello")?;
//!
//!     // The write takes effect only if this client still holds the lock.
//!     let lock = store.lock("report-lock").acquire()?;
//!     let write = Transaction::new().when(lock.condition()).then(Operation::put("report", "42 sold"));
//!     assert!(store.commit(&write)?.succeeded, "the lock was lost, so nothing was written");
//!     Ok(())
//! }
//! ```
//!
//! | type | use |
//! | --- | --- |
//! | [`Store`] | the key-value store; each call blocks its thread |
//! | [`asynchronous::Store`] | the same methods for tokio; needs the feature `tokio` |
//! | [`Operator`] | changes the members and settings of a cluster |
//! | [`Tls`] | the certificates for [`Store::with_tls`]; needs the feature `tls` |
//!
//! The address of one member is enough. The client finds the leader and retries after a failover, and its session
//! prevents a write from being executed twice.
//!
//! # Errors
//! After an error, [`StoreError::effect`] gives the outcome of the write: done, not done, or unknown. Repeat a write
//! that is not idempotent only if it was not done:
//!
//! ```
//! use iosdb_client::{Effect, Store};
//! use std::time::Duration;
//!
//! // No member listens on this port, so the request is never sent.
//! let store = Store::new(["127.0.0.1:1"], Duration::from_millis(100))?;
//! let error = store.increment("visits", 1).unwrap_err();
//! assert_eq!(error.effect(), Effect::NotDone);
//! # Ok::<(), iosdb_client::StoreError>(())
//! ```
//!
//! # Benchmarks
//! The lower-level module [`driver`] is for benchmarks. It comes from `iosdb-engine-client`, which works with any
//! service.

#![warn(missing_docs)]

mod reply;
#[cfg(any(feature = "tokio", doc))]
pub mod asynchronous;
// The blocking store runs the futures of `asynchronous`, so that module is compiled even without the feature `tokio`.
#[cfg(not(any(feature = "tokio", doc)))]
#[allow(dead_code, unused_imports, reason = "the blocking guards do not use every async method")]
mod asynchronous;
mod blocking;
mod entry;
mod error;
mod history;
mod recipes;
mod transaction;

pub use blocking::{Election, HistoryPages, Leaders, Leadership, Lease, Lock, LockGuard, Pages, Range, Store, Watch};
pub use entry::{Change, Entry, LeaseInfo, LeaseState, Page, Value};
pub use error::{StoreError, WhyNotObtained};
pub use history::{Author, HistoryPage, PastChange};
pub use iosdb_core::{
    Addresses, Credentials, Edit, EditError, LeaseId, Membership, NodeId, Revision, Setting,
    client::{ClientOptions, WhyNotDone, WhyUnknown},
    message::{ReadMode, Rejection},
    permissions::Denial,
};
pub use iosdb_engine_client::{
    ChangeError, EditOutcome, Effect, MemberError, MemberErrors, Operator, Unreachable, WrongPort,
    driver::{self, allow_plaintext_passwords, set_default_credentials},
};
#[cfg(feature = "tls")]
pub use iosdb_net::tls::TlsFileError;
pub use iosdb_net::{TlsError, tls::ClientTls as Tls};
pub use iosdb_store::{
    ChangeQuery, ExecutionError, Keys, Metadata, Part, Relation, ReplySummary,
    recipes::{Fence, Leader},
};
pub use reply::EncodedReply;
pub use transaction::{Committed, Compare, Executed, Operation, OperationResult, Transaction};
