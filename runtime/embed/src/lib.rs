//! Replicates your own type. Implement [`StateMachine`], and start a [`Member`] in each of your processes. Ios brings
//! the journal, the network with TLS, sessions, snapshots and backups. Other processes use a [`Client`].
//!
//! `docs/recipes/your-own-service.md` builds a bank with this crate, and tests it with `iosdb-sim`.

mod backup;
mod client;
mod config;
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
