//! Turns an ordinary Rust type into a replicated service. Implement [`StateMachine`], and [`Typed`] provides the
//! encoding, the snapshots and the version checks that a node needs.
//!
//! ```
//! use iosdb_typed::{Context, Index, StateMachine, Time, Typed};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     const NAME: &str = "counter";
//!     type Command = u64;
//!     type Reply = u64;
//!     type Query = ();
//!     type QueryReply = u64;
//!
//!     fn apply(&mut self, amount: u64, _: &Context) -> u64 {
//!         self.0 = self.0.saturating_add(amount);
//!         self.0
//!     }
//!
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! // A state machine does no I/O, so a unit test can call it directly.
//! let mut counter = Counter::default();
//! let context = Context { time: Time::ZERO, index: Index(1), version: 1 };
//! assert_eq!(counter.apply(5, &context), 5);
//!
//! // A driver passes this service to its node.
//! let service = Typed::new(counter);
//! assert_eq!(service.state().query(()), 5);
//! ```
//!
//! `iosdb-embed` runs such a type in real processes, `iosdb-sim` simulates it, and `examples/own_loop.rs` drives it
//! without either. `docs/recipes/your-own-service.md` shows all three.
#![no_std]
#![forbid(unsafe_code)]
#![warn(missing_docs)]

extern crate alloc;

mod admission;
mod codec;
mod digest;
mod machine;
mod message;
mod names;
mod nested_options;
mod service;
mod verification;

pub use codec::{CodecError, decode, encode};
pub use iosdb_core::{Index, Nanos, Time};
pub use machine::{Context, Saved, StateMachine, load_from_newer_binary};
pub use message::{REPLY_MAX, REQUEST_MAX, ReplyError, Request, decode_reply, encode_reply};
pub use service::Typed;
pub use verification::{Digest, DigestJob, DigestWorker};
