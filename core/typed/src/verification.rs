//! Verifies the state of a type without any code from its author.
//!
//! The node [decides](iosdb_core::service::Integrity::digest_schedule) when a state gets a digest, and compares the
//! digests of the members. A digest needs a clone of the state, which a [`DigestWorker`] hashes while the member goes
//! on. The driver may store the newest [`Digest`]. A later run that reaches the same state, by loading a snapshot or by
//! executing the log again, must then get the same hash.

use crate::{
    codec::{CodecError, decode_nested, encode},
    digest::Summary,
    machine::StateMachine,
};
use alloc::vec::Vec;
use iosdb_core::{Index, Nanos, Revision, message::StateDigest, service::DigestSchedule};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The shortest time between two digests. The node rounds it up to 268 ms.
const INTERVAL_MIN: Nanos = Nanos::millis(250);
/// The time between two digests, for each byte of the state. Cloning, hashing and dropping a byte takes about 2 ns.
const INTERVAL_NANOS_PER_BYTE: u64 = 256;
/// A generous estimate of the time for cloning a byte.
const CLONE_NANOS_PER_BYTE: u64 = 4;
/// The nesting of an encoded [`Digest`], with some reserve.
const NESTING_MAX: usize = 8;

/// Hashes clones of the state outside the member's thread.
pub trait DigestWorker<M>: Send + Sync {
    /// Begins to [run](DigestJob::run) `job`. There is one job at a time, except at a shutdown. Then the last job may
    /// arrive early, and should run after the one in progress.
    fn begin(&self, job: DigestJob<M>);

    /// Returns the result of the job once it is finished. Must not block.
    fn take_result(&self) -> Option<Result<Digest, CodecError>>;
}

/// A clone of a state that waits to be hashed.
pub struct DigestJob<M> {
    pub(crate) state: M,
    pub(crate) position: Position,
}

impl<M: StateMachine> DigestJob<M> {
    /// Hashes the state, and drops it.
    ///
    /// # Errors
    /// Fails if the state's `Serialize` fails.
    pub fn run(self) -> Result<Digest, CodecError> {
        Digest::of(&self.state, self.position)
    }
}

/// Identifies a state by how it was reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    pub index: Index,
    pub revision: Revision,
    /// The hash of all commands and replies so far.
    pub history: u64,
}

/// The hash of one state, with its position in the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Digest {
    pub(crate) position: Position,
    /// The [`StateMachine::VERSION`] of the binary that has computed the digest.
    version: u32,
    pub(crate) summary: Summary,
}

impl Digest {
    pub(crate) fn of<M: StateMachine>(state: &M, position: Position) -> Result<Self, CodecError> {
        Ok(Self { position, version: M::VERSION, summary: Summary::of(state)? })
    }

    /// The revision of the state.
    pub fn revision(&self) -> Revision {
        self.position.revision
    }

    /// Encodes the digest, with a checksum.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(self, &mut bytes).expect("plain values encode");
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        bytes
    }

    /// The inverse of [`Digest::to_bytes`]. Returns `None` for any other bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (encoded, checksum) = bytes.split_last_chunk()?;
        if xxh3_64(encoded) != u64::from_le_bytes(*checksum) {
            return None;
        }
        decode_nested(encoded, NESTING_MAX).ok()
    }

    pub(crate) fn to_message(&self) -> StateDigest {
        let Position { index, revision, .. } = self.position;
        StateDigest {
            revision,
            index,
            hash: self.summary.hash,
            details: self.to_bytes().into(),
            interval: Nanos::ZERO,
            version: self.version,
            parts: self.summary.parts.clone(),
        }
    }
}

/// The schedule that keeps the digests of a state of `size` bytes below 1 % of one CPU.
pub(crate) fn schedule(size: u64, is_urgent: bool) -> DigestSchedule {
    let interval = Nanos(size.saturating_mul(INTERVAL_NANOS_PER_BYTE)).max(INTERVAL_MIN);
    DigestSchedule { interval, pause: Nanos(size.saturating_mul(CLONE_NANOS_PER_BYTE)), is_urgent }
}
