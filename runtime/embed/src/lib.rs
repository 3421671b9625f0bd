//! Replicates your own type. Implement [`StateMachine`], and start a [`Member`] in each of your processes. Ios provides
//! the journal, the network with TLS, sessions, snapshots and backups. Other processes use a [`Client`].
//!
//! ```
//! use iosdb_embed::{Config, Context, Member, Start, StateMachine};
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
//! # let temporary = tempfile::tempdir()?;
//! # let directory = temporary.path();
//! # let addresses = iosdb_harness::Addresses::on_host(iosdb_harness::unique_loopback_address());
//! # std::fs::write(directory.join("ios.toml"), iosdb_harness::configuration("", &[addresses]))?;
//! // This `ios.toml` lists a single member, with the id 0.
//! let config = Config::load(directory.join("ios.toml"))?;
//! # let config = Config { timeout: std::time::Duration::from_secs(60), ..config };
//! let member = Member::<Counter>::start(&config, 0, directory.join("data"), Start::Bootstrap)?;
//! assert_eq!(member.propose(5)?, 5);
//! assert_eq!(member.query(())?, 5);
//! member.stop()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `docs/recipes/your-own-service.md` builds a bank with this crate, and tests it with `iosdb-sim`.

#![warn(missing_docs)]

mod backup;
mod client;
mod config;
mod digests;
mod error;
mod member;

pub use client::Client;
pub use config::Config;
pub use error::Error;
pub use iosdb_config::ClusterFile;
pub use iosdb_core::Versions;
pub use iosdb_engine_client::{Edit, Effect, Membership, NodeId, Tls};
pub use iosdb_server::Leaders;
pub use iosdb_typed::{
    CodecError, Context, Index, Nanos, REPLY_MAX, REQUEST_MAX, ReplyError, Saved, StateMachine, Time, decode, encode,
};
pub use member::{Member, Start};
