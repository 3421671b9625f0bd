//! A read buffer that many connections share.

use iosdb_core::wire::PayloadArena;

/// Maximum bytes read with one system call.
const SCRATCH_BYTES: usize = 64 << 10;

/// The buffers with which a single thread reads its connections, one after another. Every read goes into `scratch`.
/// From there, short payloads are copied to `payloads`, and long ones get memory of their own. The buffer is shared
/// because a single buffer stays in the CPU cache, whereas separate buffers for all connections would not.
#[derive(Debug)]
pub struct ReadBuffer {
    pub scratch: Vec<u8>,
    pub payloads: PayloadArena,
}

impl Default for ReadBuffer {
    fn default() -> Self {
        Self { scratch: vec![0; SCRATCH_BYTES], payloads: PayloadArena::default() }
    }
}
