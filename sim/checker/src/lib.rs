//! A linearizability checker. Given the replies that concurrent clients received, it decides whether a store could have
//! produced them by executing one request at a time.
//!
//! ```
//! use iosdb_checker::history::{CommandReply, History, Outcome, StoreCommand};
//!
//! let done = |reply| Outcome::Done { revision: None, answers: vec![reply] };
//! let mut history = History::new();
//! // Client 1 writes from time 0 to 10. Then client 2 reads, and misses the write.
//! let put = history.invoke(0, 1, vec![StoreCommand::Put { key: "k".into(), value: "v".into() }]);
//! history.end(10, put, done(CommandReply::Written { modified: None }));
//! let get = history.invoke(20, 2, vec![StoreCommand::Get { key: "k".into() }]);
//! history.end(30, get, done(CommandReply::Missing));
//! assert!(matches!(iosdb_checker::check(&history), iosdb_checker::Verdict::Illegal(_)));
//! ```
//!
//! [`history`] records and parses histories, including those of other systems. An [`Illegal`] verdict lists a few
//! operations that contradict each other, and [`picture`] draws them.

pub mod history;
mod linearize;

pub use linearize::{
    Illegal, Layer, Verdict, check, check_with_linearization_order, decide, picture, search, shrink_contradiction,
};

/// Internals that only the benchmark uses.
#[doc(hidden)]
pub mod internals {
    pub use crate::linearize::{blackbox, model::Store};
}
