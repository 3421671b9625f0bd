//! Bounds on the work that the store does for one request, for one batch, or for one read of a watch's events.

use iosdb_core::work::Work;

/// Maximum bytes of entries in one reply. A range that does not fit returns the key at which to continue.
pub const REPLY_MAX: usize = 2 << 20;

/// The highest limit on the length of a request that a member can be configured with: 10.5 MiB.
pub const REQUEST_BYTES_HIGHEST: usize = 21 << 19;

/// Limits that are part of the replicated behaviour: if one member had different values, replicas would diverge. Every
/// server uses the defaults. The simulator lowers them, because its data never reaches the defaults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WorkLimits {
    /// Bytes of entries in one reply. A revision whose events exceed this size is sent to a watch in fragments.
    pub reply_bytes: usize,
    /// Keys that one page of a range visits. This keeps other requests from waiting behind a long read. A reply that
    /// hits the limit includes the key at which to continue. The limit does not apply to a count or to a sorted range.
    pub range_keys: usize,
    /// Keys that one request visits, with all its ranges, conditions and deletions, unless it has
    /// [`AllowLarge`](crate::Operation::AllowLarge).
    pub request_keys: usize,
    /// The limit on the [work](iosdb_core::work) of one write, and of deleting the keys of one lease. The default is
    /// enough to delete 150,000 short keys. A read may use half of this limit. The expiry of leases before a batch
    /// stops once it has used a tenth.
    pub request_work: Work,
    /// Bytes of watch events that the deletions of one request, or the expiry or revocation of one lease, may cause. A
    /// request with `AllowLarge` has no such limit.
    pub deletion_bytes: usize,
    /// Before each batch, expired leases are revoked until this many keys are deleted; a lease itself counts as one
    /// key. The lease that reaches the limit is still revoked in full. Leaving the remaining leases to later batches
    /// bounds the latency of a batch.
    pub expired_keys: usize,
    /// Changes that are visited in one read of a watch's events. The last revision is read in full, even beyond the
    /// limit. A page of the history scans ten times as many changes.
    pub scanned_changes: usize,
    /// Distinct authors of all keys, leases and retained changes. An author identifies the client that made a change.
    /// Near this limit, a new author is recorded with only its user or address. An author's id has 14 bits, so the
    /// limit cannot be much higher than the default.
    pub authors: usize,
}

impl WorkLimits {
    pub const DEFAULT: WorkLimits = WorkLimits {
        reply_bytes: REPLY_MAX,
        range_keys: 10_000,
        request_keys: 100_000,
        request_work: 100_000_000,
        deletion_bytes: 16 << 20,
        expired_keys: 10_000,
        scanned_changes: 10_000,
        authors: 16_000,
    };
}
