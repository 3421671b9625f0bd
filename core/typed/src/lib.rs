//! A replicated service from an ordinary Rust type: implement [`StateMachine`], and [`Typed`] does the rest.
//!
//! `iosdb-embed` runs such a type in real processes, `iosdb-sim` simulates it, and `examples/own_loop.rs` drives it
//! without either. `docs/recipes/your-own-service.md` shows all three.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod admission;
mod codec;
mod machine;
mod message;
mod names;
mod nested_options;
mod service;

pub use codec::{CodecError, decode, encode};
pub use iosdb_core::{Index, Nanos, Time};
pub use machine::{Context, Saved, StateMachine};
pub use message::{REPLY_MAX, REQUEST_MAX, ReplyError, Request, decode_reply, encode_reply};
pub use service::Typed;
