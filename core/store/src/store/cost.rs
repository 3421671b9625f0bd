//! Estimates the execution time of batches that touch many keys.

use super::Store;
use crate::{Keys, List, Operation, Order};
use iosdb_core::{CallerRef, Revision, Span, Time, rights::Action};

/// The estimated times to delete one key and to visit one key. Both include a margin for slow machines, and for the
/// case that members execute the batch one after another instead of at the same time.
const DELETION_TIME: Span = Span(8_000);
const VISIT_TIME: Span = Span(500);

/// Limits how many keys an estimate may visit. The execution of a request has the same limit.
struct Budget {
    keys_left: usize,
    /// The number of extra keys that the request may visit after its first [`Operation::AllowLarge`].
    large_visits: usize,
}

impl Store {
    /// An estimate of how long it takes to delete the keys of the leases that have expired by `log_time`. Only the
    /// largest lease counts, because the limit `expired_keys` bounds the work for the other leases.
    pub(super) fn expiry_time(&self, log_time: Time) -> Span {
        let keys = self.leases.key_counts_of_expired(log_time).take(self.work_limits.expired_keys).max().unwrap_or(0);
        DELETION_TIME.times(keys as u64)
    }

    /// An upper bound on the execution time of a request. It counts both branches of a transaction, and ignores
    /// operations on single keys.
    pub(super) fn request_time(&self, caller: CallerRef<'_>, request: &[u8]) -> Span {
        // A forbidden request gets no estimate: computing one visits keys, so the delay would reveal how many exist.
        // A request with only puts has an estimate of zero anyway, so its rights need no check here.
        let is_put = |operation| matches!(operation, Some(Operation::Put(_)));
        if self.users.status.is_enabled
            && (List::new(request).into_iter().all(is_put)
                || self.check_rights(caller, Action::Request(request)).is_err())
        {
            return Span::ZERO;
        }
        let budget = &mut Budget { keys_left: self.work_limits.request_keys, large_visits: self.large_visits() };
        self.operations_time(List::new(request), budget)
    }

    fn operations_time(&self, operations: List<'_, Operation<'_>>, budget: &mut Budget) -> Span {
        let mut time = Span::ZERO;
        // The bytes come from a peer, so they may be malformed.
        for operation in operations.into_iter().map_while(|operation| operation) {
            time.0 += match operation {
                Operation::Delete { keys, limit, .. } => DELETION_TIME.times(self.count(keys, limit, budget)),
                Operation::Revoke { lease } => DELETION_TIME.times(self.leases.keys(lease).len() as u64),
                Operation::Range(range) => {
                    let stops_at_limit = range.order == Order::default() && !range.is_filtered();
                    VISIT_TIME.times(self.count(
                        range.keys,
                        if stops_at_limit { range.limit } else { u32::MAX },
                        budget,
                    ))
                }
                Operation::If { compares, then, otherwise } => {
                    let compares = compares.into_iter().map_while(|compare| compare);
                    let compared_keys = compares.map(|compare| self.count(compare.keys, u32::MAX, budget)).sum();
                    let branches = [then, otherwise].map(|branch| self.operations_time(branch, budget).0);
                    Span(VISIT_TIME.times(compared_keys).0 + branches[0] + branches[1])
                }
                Operation::AllowLarge => {
                    budget.keys_left = budget.keys_left.saturating_add(core::mem::take(&mut budget.large_visits));
                    Span::ZERO
                }
                other => VISIT_TIME.times(self.scan_visits(other).unwrap_or(0) as u64),
            }
            .0;
        }
        time
    }

    /// An upper bound on the number of items that a read visits when it scans changes or leases. The number of keys is
    /// not such a bound, because even a store without keys may have many changes and leases. Reads need an estimate
    /// because a client may submit a read as a write, and then every member executes the read.
    pub(super) fn scan_visits(&self, operation: Operation<'_>) -> Option<usize> {
        let changes = || (self.history.end().0 - self.history.first_at(Revision(0)).0) as usize;
        let page = |items: usize| items.min(self.work_limits.range_keys);
        match operation {
            Operation::Changes(_) => Some(changes().min(self.page_visits())),
            // Planning an undo walks through the changes of each key. It also visits the deletions that are compacted
            // but still in memory.
            Operation::PlanUndo(_) => Some(page(self.len()) + changes()),
            Operation::DescribeLeases(_) => Some(page(self.len() + self.leases.count())),
            Operation::Leases { .. } => Some(self.leases.count()),
            Operation::ShowLease { lease, keys: true } => Some(self.leases.keys(lease).len()),
            _ => None,
        }
    }

    /// Counts the keys in `keys`, up to `limit` and up to the remaining budget, and charges them to `budget`. A single
    /// key counts as zero.
    fn count(&self, keys: Keys<'_>, limit: u32, budget: &mut Budget) -> u64 {
        if let Keys::One(_) = keys {
            return 0;
        }
        let count = self.entries.count(keys, budget.keys_left.min(limit as usize));
        budget.keys_left -= count;
        count as u64
    }
}
