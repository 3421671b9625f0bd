//! The protocol of etcd v3, so that programs which speak it use the store of Ios unchanged.
//!
//! There are three layers:
//! - *Transport*: a [connection] turns bytes into calls, and replies into bytes. There is gRPC over
//!   [HTTP/2](http2), and [JSON](exchange) over that and [HTTP/1.1](http1). The libraries behind them, `h2` and
//!   `hyper`, need no socket and no async runtime either.
//! - *Calls*: each call is a future over its own inbox ([`calls`]). It has a method, messages of the client, replies,
//!   and an error at its end. Nothing in this layer depends on the transport.
//! - *Services*: one function for each method translates between the messages of etcd and the requests of the store
//!   ([`services`]). Revisions, transactions, leases and watches are the store's business.
//!
//! The [`Gateway`] joins them. It is a value: its driver gives it received bytes, the node's responses, a
//! [`MemberStatus`] and the time, and takes bytes to send and requests for the node. Futures are only a way to write
//! state machines here. The gateway polls a call when something has arrived for it, with a waker that does nothing.
//!
//! [`client`] is the other side, with which `ios import --etcd` reads from a server of etcd.

pub mod messages;
mod authority;
pub mod browsers;
mod calls;
mod code;
pub mod client;
mod connection;
mod error;
mod exchange;
mod gateway;
mod grpc;
mod http1;
mod http2;
mod ids;
mod json;
mod services;
mod sessions;
mod shared_replies;
mod status;
mod transport;
mod version;
#[cfg(test)]
mod tests;

pub use code::Code;
pub use connection::Scope;
pub use gateway::{Gateway, HttpRequest, Limits};
pub use grpc::percent_decoded;
pub use ids::HttpRequestId;
pub use status::MemberStatus;
pub use version::Version;
