//! A read buffer that many connections share.

use iosdb_core::wire::SmallPayloads;

/// Maximum bytes read with one system call.
const SCRATCH_BYTES: usize = 64 << 10;

/// A single thread reads each connection in turn through `scratch`. Short payloads are copied to `payloads`, long
/// ones get memory of their own. One buffer for all connections stays in the processor's cache; a buffer for each
/// connection would not.
#[derive(Debug)]
pub struct ReadBuffer {
    pub scratch: Vec<u8>,
    pub payloads: SmallPayloads,
}

impl Default for ReadBuffer {
    fn default() -> Self {
        Self { scratch: vec![0; SCRATCH_BYTES], payloads: SmallPayloads::default() }
    }
}
