//! Estimates the CPU time that requests take on the node's thread, in deterministic units of *work*.
//!
//! Code charges a [`Meter`] where it visits, searches, copies or sends something. The core has no clock, so each of
//! these operations has a fixed cost. The readings of the meter bound three things:
//! - **A request.** At its limit, a read ends its page, and a write is rejected as a whole.
//! - **A batch.** Each request has an allowance of work that depends on its size, and further work is a *debt* of its
//!   tenant. Once a tenant has too much debt, its further requests in the batch are rejected as overload.
//! - **A step.** Batches, reads and watches beyond [`work_per_step`](crate::Limits::work_per_step) wait for the next
//!   step. The gateway uses the same costs to limit the work of its own iterations.
//!
//! The first two limits decide the results of writes. So the costs are part of the replicated behaviour, and what a
//! write is charged must depend only on the replicated state, never on a cache or on the shape of a tree.

use crate::{
    caller::fair::{Shares, Tenant},
    limits::Limits,
};
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// An amount of work. One unit takes about a nanosecond.
pub type Work = u64;

/// Stepping over an item of an index without reading it.
pub const COUNT: Work = 5;
/// Reading the next item of a list.
pub const SKIP: Work = 20;
/// Following a pointer to an item.
pub const VISIT: Work = 100;
/// A search in a tree.
pub const SEARCH: Work = 400;
/// A response to a client, without its payload.
pub const RESPONSE: Work = 512;
/// A byte of a response. The driver renders, encrypts and writes it on the same thread.
const SENT_BYTE: Work = 8;

/// The allowance of work for each byte of a request. Queues and batches are limited in bytes, which bounds that work.
const ALLOWANCE_PER_BYTE: Work = 32;
/// The allowance of work that each request has regardless of its size.
const ALLOWANCE_PER_REQUEST: Work = 4000;

/// The work of comparing this many bytes.
#[inline]
pub const fn cost_of_comparing(bytes: usize) -> Work {
    bytes as Work / 4
}

/// The work of copying, hashing or parsing this many bytes.
#[inline]
pub const fn cost_of_copying(bytes: usize) -> Work {
    bytes as Work
}

/// The work of sending this many bytes to a client.
#[inline]
pub const fn cost_of_sending(bytes: usize) -> Work {
    bytes as Work * SENT_BYTE
}

/// The part of `work` that exceeds the allowance of its request.
#[inline]
pub const fn excess_over_allowance(request: &[u8], work: Work) -> Work {
    work.saturating_sub(ALLOWANCE_PER_REQUEST + ALLOWANCE_PER_BYTE * request.len() as Work)
}

/// The bytes that a [fair queue](crate::caller::fair) charges for `work`.
#[inline]
pub const fn as_bytes(work: Work) -> usize {
    (work / SENT_BYTE) as usize
}

/// Adds up the work of one thread. Its reading is not part of the replicated state, so all meters compare as equal.
#[derive(Debug, Default)]
pub struct Meter(
    /// Atomic only so that its owner stays `Sync`.
    AtomicU64,
);

impl Meter {
    #[inline]
    pub fn charge(&self, work: Work) {
        self.0.store(self.reading() + work, Relaxed);
    }

    #[inline]
    pub fn reading(&self) -> Work {
        self.0.load(Relaxed)
    }
}

impl Clone for Meter {
    fn clone(&self) -> Self {
        Self(self.reading().into())
    }
}

impl PartialEq for Meter {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Meter {}

/// The work that each tenant has caused beyond the allowance of its requests, within a sequence of requests that cannot
/// be interrupted, such as a batch.
#[derive(Clone, Debug)]
pub(crate) struct Debts {
    limit: usize,
    shares: Shares,
    largest_debt: usize,
}

impl Debts {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self { limit: limits.debt_work, shares: Shares::default(), largest_debt: 0 }
    }

    #[inline]
    pub(crate) fn charge(&mut self, tenant: impl FnOnce() -> Tenant, request: &[u8], work: Work) {
        // If the simulator has lowered the limit, the allowance of a request is lowered too. Otherwise small requests
        // could never reach the limit.
        let debt = excess_over_allowance(request, work + ALLOWANCE_PER_REQUEST.saturating_sub(self.limit as Work));
        if debt > 0 {
            let tenant = tenant();
            self.shares.add(tenant, debt.min(self.limit as Work) as usize);
            self.largest_debt = self.largest_debt.max(self.shares.of(tenant));
        }
    }

    /// Whether the tenant's next request must be rejected: either its own debt has reached the limit, or the total debt
    /// has, not counting the largest debtor. So a single tenant cannot block the others.
    #[inline]
    pub(crate) fn is_blocked(&self, tenant: impl FnOnce() -> Tenant) -> bool {
        let total = self.shares.total();
        total >= self.limit && self.shares.of(tenant()).max(total - self.largest_debt) >= self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_debtor_blocks_only_itself_and_two_block_everybody() {
        let mut debts = Debts::new(&Limits::DEFAULT);
        let mut charge = |tenant, request: &[u8]| {
            debts.charge(|| Tenant(tenant), request, 30_000_000);
            [1, 2, 3].map(|tenant| debts.is_blocked(|| Tenant(tenant)))
        };
        assert_eq!(charge(1, &[0].repeat(1 << 20)), [false; 3]);
        assert_eq!(charge(1, b""), [true, false, false]);
        assert_eq!(charge(2, b""), [true; 3]);
    }
}
