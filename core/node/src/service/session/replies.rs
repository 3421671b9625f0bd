//! The reply window of one session: the cached replies that its client has not acknowledged yet. The *acknowledged
//! mark* is the sequence number up to which the client needs no more replies. Each sequence number above the mark has
//! one *slot* for its reply. If the cache is too full for a long reply, the session keeps a *summary*, a short
//! substitute that the service provides.

use crate::{
    audit::{self, AuditResult},
    ids::{Revision, Sequence},
    service::{REPLY_SUMMARY_MAX, hash_words},
};
use alloc::{collections::VecDeque, vec::Vec};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Maximum number of requests in flight in one session: a sequence number may be at most this far above the
/// acknowledged mark.
pub const IN_FLIGHT_MAX: usize = 64;

/// The longest reply, in bytes, that is stored in its slot without an allocation. This limit equals the maximum size of
/// a reply's summary, so a summary always fits into a slot.
const INLINE_MAX: usize = REPLY_SUMMARY_MAX;

/// The replies above the acknowledged mark.
///
/// - `slots[i]` belongs to sequence number `mark + 1 + i`; the last slot is never empty.
/// - There are at most [`IN_FLIGHT_MAX`] slots; a client that waits for each reply uses only one slot.
/// - `hash_sum` is the sum of the replies' hashes.
/// - `shared_bytes` is the total length of the long replies, which are stored as [`Payload::Shared`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Replies {
    acked: Sequence,
    slots: VecDeque<Option<CachedReply>>,
    hash_sum: u64,
    shared_bytes: usize,
}

/// What a session knows about the request with a given sequence number.
pub(super) enum Lookup<'a> {
    /// At or below the mark.
    Stale,
    /// Executed, above the mark.
    Cached(&'a CachedReply),
    /// Not executed, within the reply window.
    New,
    /// Beyond the reply window, so it must not be executed.
    OutOfWindow,
}

/// The reply to the first execution of a request, or its summary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct CachedReply {
    revision: Revision,
    payload: Payload,
    hash: u64,
}

/// The stored form of a reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Payload {
    /// Stored in the slot.
    Inline(Inline),
    /// Stored in its own allocation, which clones of the payload share.
    Shared(Bytes),
}

/// A reply of at most [`INLINE_MAX`] bytes. The rest of the array is zero.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Inline {
    length: u8,
    bytes: [u8; INLINE_MAX],
}

impl Inline {
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

impl CachedReply {
    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn payload(&self) -> &Payload {
        &self.payload
    }
}

impl Payload {
    /// Copies a reply. Returns `None` if the reply fits neither into a slot nor into `free_bytes`.
    fn new(reply: &[u8], free_bytes: usize) -> Option<Self> {
        match u8::try_from(reply.len()) {
            Ok(length) if reply.len() <= INLINE_MAX => {
                let mut bytes = [0; INLINE_MAX];
                bytes[..reply.len()].copy_from_slice(reply);
                Some(Payload::Inline(Inline { length, bytes }))
            }
            _ => (reply.len() <= free_bytes).then(|| Payload::Shared(Bytes::copy_from_slice(reply))),
        }
    }

    fn hash(&self, seed: u64) -> u64 {
        match self {
            Payload::Inline(reply) => xxh3_64_with_seed(reply.as_slice(), seed),
            Payload::Shared(reply) => xxh3_64_with_seed(reply, seed),
        }
    }

    pub fn bytes(&self) -> &[u8] {
        match self {
            Payload::Inline(reply) => reply.as_slice(),
            Payload::Shared(reply) => reply,
        }
    }

    fn shared_bytes(&self) -> usize {
        match self {
            Payload::Shared(reply) => reply.len(),
            Payload::Inline(_) => 0,
        }
    }
}

impl Replies {
    pub fn new() -> Self {
        Self { acked: Sequence(0), slots: VecDeque::new(), hash_sum: 0, shared_bytes: 0 }
    }

    /// Raises the mark to `acked` if that is higher, and drops the replies up to it.
    #[inline]
    pub fn acknowledge(&mut self, acked: Sequence) {
        let raised_by = acked.0.saturating_sub(self.acked.0);
        let dropped = usize::try_from(raised_by).unwrap_or(usize::MAX).min(self.slots.len());
        for _ in 0..dropped {
            if let Some(cached) = self.slots.pop_front().flatten() {
                self.hash_sum = self.hash_sum.wrapping_sub(cached.hash);
                self.shared_bytes -= cached.payload.shared_bytes();
            }
        }
        self.acked = self.acked.max(acked);
    }

    pub fn look_up(&self, sequence: Sequence) -> Lookup<'_> {
        match self.slot(sequence) {
            None if sequence <= self.acked => Lookup::Stale,
            None => Lookup::OutOfWindow,
            Some(slot) => match self.slots.get(slot) {
                Some(Some(cached)) => Lookup::Cached(cached),
                Some(None) | None => Lookup::New,
            },
        }
    }

    /// Stores the reply to a request that is [`Lookup::New`]. If the reply fits neither into its slot nor into
    /// `free_bytes`, stores the summary that `write_reply_summary` appends to an empty buffer.
    pub fn insert(
        &mut self,
        sequence: Sequence,
        revision: Revision,
        reply: &[u8],
        free_bytes: usize,
        write_reply_summary: impl FnOnce(&mut Vec<u8>),
    ) {
        let slot = self.slot(sequence).expect("only requests within the window execute");
        let payload = Payload::new(reply, free_bytes).unwrap_or_else(|| {
            let mut summary = Vec::new();
            write_reply_summary(&mut summary);
            Payload::new(&summary, 0).expect("the summary of a reply has at most REPLY_SUMMARY_MAX bytes")
        });
        self.put(slot, sequence, revision, payload);
    }

    /// Restores a reply from a snapshot. Returns false if the reply is invalid: beyond the reply window, out of order,
    /// or longer than `free_bytes`.
    pub fn restore(&mut self, sequence: Sequence, revision: Revision, reply: &[u8], free_bytes: usize) -> bool {
        let Some(slot) = self.slot(sequence).filter(|slot| *slot >= self.slots.len()) else { return false };
        let Some(payload) = Payload::new(reply, free_bytes) else { return false };
        self.put(slot, sequence, revision, payload);
        true
    }

    /// The first cached reply with a sequence number above `after`.
    pub fn next_cached(&self, after: Sequence) -> Option<(Sequence, Revision, &Payload)> {
        let first = usize::try_from(after.0.saturating_sub(self.acked.0)).unwrap_or(usize::MAX);
        let (slot, cached) = (first..self.slots.len()).find_map(|slot| Some((slot, self.slots[slot].as_ref()?)))?;
        Some((Sequence(self.acked.0 + 1 + slot as u64), cached.revision, &cached.payload))
    }

    #[inline]
    fn put(&mut self, slot: usize, sequence: Sequence, revision: Revision, payload: Payload) {
        let hash = payload.hash(hash_words([sequence.0, revision.0]));
        self.hash_sum = self.hash_sum.wrapping_add(hash);
        self.shared_bytes += payload.shared_bytes();
        while self.slots.len() < slot {
            self.slots.push_back(None);
        }
        let cached = CachedReply { revision, payload, hash };
        match self.slots.get_mut(slot) {
            None => self.slots.extend(core::iter::once_with(|| Some(cached))),
            Some(Some(_)) => panic!("a request executed twice: slot {slot} above {}", self.acked),
            Some(empty) => *empty = Some(cached),
        }
    }

    /// The slot of `sequence`, if it is within the reply window.
    fn slot(&self, sequence: Sequence) -> Option<usize> {
        let offset = sequence.0.checked_sub(self.acked.0)?.checked_sub(1)?;
        (offset < IN_FLIGHT_MAX as u64).then_some(offset as usize)
    }

    pub fn acked(&self) -> Sequence {
        self.acked
    }

    pub fn fingerprint(&self) -> u64 {
        self.hash_sum
    }

    pub fn shared_bytes(&self) -> usize {
        self.shared_bytes
    }

    pub fn audit(&self) -> AuditResult {
        let mut hash_sum = 0_u64;
        let mut shared_bytes = 0;
        for (offset, cached) in (1..).zip(&self.slots) {
            if let Some(cached) = cached {
                let sequence = self.acked.0 + offset;
                hash_sum = hash_sum.wrapping_add(cached.payload.hash(hash_words([sequence, cached.revision.0])));
                shared_bytes += cached.payload.shared_bytes();
            }
        }
        audit::compare("bytes of a session's replies", self.shared_bytes, shared_bytes)?;
        audit::compare("hash of a session's replies", self.hash_sum, hash_sum)
    }
}
