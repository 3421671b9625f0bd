//! What the server and the client of Ios share: sockets with buffers, frames, name resolution, clock and timers.

pub mod acceptor;
pub mod clock;
#[cfg_attr(
    not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))),
    path = "no_io_uring.rs"
)]
pub mod io_uring;
pub mod log_limiter;
pub mod names;
pub mod pipe;
pub mod read_buffer;
pub mod slab;
pub mod stream;
pub mod timer;
#[cfg(feature = "tls")]
pub mod tls;

use std::{
    fs::File,
    io::{self, Read},
};

/// 128 random bits from the operating system.
pub fn random() -> io::Result<u128> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u128::from_le_bytes(bytes))
}
