//! Predicts the execution time of a batch by a short dry run on the work meter. The leader closes a batch after an
//! expensive request, and members use the prediction to anticipate that their peers will pause. No bound depends on the
//! prediction, because execution has its own limits.

use super::{Store, history::ReadView, key::change_work, read::Pagination};
use crate::{ExecutionError, Keys, List, Operation, Put, Range, WorkLimits, reply::ReplyWriter};
use alloc::vec::Vec;
use iosdb_core::{
    CallerRef, Nanos, Time,
    permissions::Action,
    work::{self, Work},
};

/// The time of one unit of work, with a margin for slow machines, and for the case that members execute the batch one
/// after another.
const UNIT_TIME: Nanos = Nanos(12);
/// If the dry run of a request needs more work than this, the request is expected to use its full work limit.
pub(super) const DRY_RUN_WORK_MAX: Work = 4_000_000;

impl Store {
    /// How long it takes to delete the keys of the leases that have expired by `log_time`. Only the largest lease
    /// counts, because the limit `expired_keys` bounds the work for the other leases.
    pub(super) fn expiry_time(&self, log_time: Time) -> Nanos {
        let leases = self
            .leases
            .expired(log_time)
            .take(self.work_limits.expired_keys)
            .inspect(|_| self.meter.charge(work::VISIT));
        UNIT_TIME.times(leases.map(|lease| self.leases.deletion_work(lease)).max().unwrap_or(0))
    }

    /// Predicts the execution time of a request. Counts both branches of a transaction, and ignores most operations on
    /// single keys.
    pub(super) fn request_time(&self, caller: CallerRef<'_>, request: &[u8]) -> Nanos {
        if List::new(request).into_iter().all(|operation| operation.is_some_and(is_fast)) {
            return Nanos::ZERO;
        }
        let before = self.meter.reading();
        let permission_check = self.check_permissions(caller, Action::Request(request));
        let check_time = UNIT_TIME.times(work::excess_over_allowance(request, self.meter.reading() - before));
        // A forbidden request gets no dry run, because the delay would reveal how many keys exist.
        if permission_check.is_err() {
            return check_time;
        }
        check_time
            + self.metered(|meter| {
                let limits = WorkLimits { request_work: DRY_RUN_WORK_MAX, ..self.work_limits };
                let mut reply = Vec::new();
                let predicted_work =
                    self.dry_run(List::new(request), &mut ReplyWriter::new(&mut reply, &limits, meter));
                UNIT_TIME.times(
                    predicted_work.map_or(Work::MAX, |work| work + meter.reading()).min(self.work_limits.request_work),
                )
            })
    }

    /// Performs the scans of `operations`, and returns the work of the changes that would follow them. Fails only if
    /// the dry run exceeds its work limit. Other errors are ignored, because a scan that fails now may succeed in the
    /// state in which the request is actually executed.
    fn dry_run(
        &self,
        operations: List<'_, Operation<'_>>,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<Work, ExecutionError> {
        let mut total_work = 0;
        // The bytes come from a peer, so they may be malformed.
        for operation in
            operations.into_iter().map_while(|operation| operation).filter(|operation| !is_fast(*operation))
        {
            match operation {
                Operation::Put(put) => {
                    total_work += self.get(put.key).map_or(0, |(value, _)| work::cost_of_copying(value.len()))
                }
                Operation::Revoke { lease } => total_work += self.leases.deletion_work(lease),
                Operation::Delete { keys, limit, .. } => {
                    for (key, _) in self.entries_at(keys, ReadView::CURRENT, writer.meter).take(limit as usize) {
                        writer.check_work()?;
                        total_work += change_work(key.as_slice());
                    }
                }
                Operation::If { compares, then, otherwise } => {
                    for compare in compares
                        .into_iter()
                        .map_while(|compare| compare)
                        .filter(|compare| !matches!(compare.keys, Keys::One(_)))
                    {
                        _ = self.compare_holds(&compare, writer);
                        writer.check_work()?;
                    }
                    total_work += self.dry_run(then, writer)? + self.dry_run(otherwise, writer)?;
                }
                read => _ = self.read(read, Pagination::Forbidden, writer),
            }
            writer.check_work()?;
        }
        Ok(total_work)
    }
}

/// Whether the dry run may skip an operation, because it involves no scan and copies no stored value.
fn is_fast(operation: Operation<'_>) -> bool {
    match operation {
        Operation::Put(Put { value, .. }) => value.is_some(),
        Operation::Range(Range { keys, .. }) | Operation::Delete { keys, .. } => matches!(keys, Keys::One(_)),
        Operation::If { .. } | Operation::Revoke { .. } => false,
        other => other.writes(),
    }
}
