//! The connection layer of Ios: the sockets that carry links between members, the native client protocol, HTTP and
//! gRPC.
//!
//! A [`Listener`] accepts connections. Each is a [`Pipe`]: a non-blocking socket with a send queue. The feature `tls`
//! adds support for TLS. Pipes need no thread and no async runtime; their owner polls them with `mio`.
//!
//! ```
//! use iosdb_net::{Listener, clock::Clock};
//! use mio::{Events, Poll, Token};
//!
//! let mut poll = Poll::new()?;
//! let mut events = Events::with_capacity(8);
//! let mut listener = Listener::bind("127.0.0.1:0", "clients")?.listen(None)?;
//! let client = std::net::TcpStream::connect(listener.address()?)?;
//! let (mut pipe, _address) = listener.accept(Clock::default().now()).remove(0);
//! pipe.register(poll.registry(), Token(0))?;
//! pipe.push_chunks(&["hello".into()]);
//! poll.poll(&mut events, None)?;
//! events.iter().for_each(|event| pipe.record_readiness(event));
//! pipe.flush()?;
//! assert_eq!(client.peek(&mut [0; 8])?, 5);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//! [`Stream`] decodes the frames on a pipe.

pub mod child;
pub mod clock;
mod listener;
mod log_limiter;
pub mod names;
mod pipe;
mod read_buffer;
mod stream;
pub mod threads;
mod timer;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
pub mod tls;
mod tls_error;
mod work_list;

pub use iosdb_core::Slab;
pub use listener::{BoundSocket, ListenError, Listener, Port, Scheme};
pub use log_limiter::LogLimiter;
pub use pipe::{Pipe, PipeError};
pub use read_buffer::ReadBuffer;
pub use stream::{PROGRESS_INTERVAL, Stream, StreamError};
pub use timer::Timer;
pub use tls_error::TlsError;
pub use work_list::enqueue_once;

use std::io;

/// The name of the native protocol in a TLS handshake.
pub const NATIVE_ALPN: &[u8] = b"ios";

/// 128 random bits from the operating system.
pub fn random() -> io::Result<u128> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(u128::from_le_bytes(bytes))
}
