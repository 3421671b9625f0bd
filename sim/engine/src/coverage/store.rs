//! Coverage of the store: which operations, conditions and options were used, and which kinds of replies occurred.
//!
//! The patterns here name every variant and field, so a new option is a compile error until it is listed.

use super::{Coverage, CoveragePoint};
use iosdb_core::{LeaseId, Revision};
use iosdb_store::{Compare, Keys, List, Operation, OperationReply, Order, Put, PutLease, Range, Reply, Watch};

/// The options that are set by fields of an operation or a watch. An option that is already a variant of one of the
/// store's enums needs no entry here, because it is counted as that variant.
#[derive(Clone, Copy)]
pub(super) enum StoreOption {
    RangeAtRevision,
    RangeAtNegativeRevision,
    RangeContinuation,
    RangeInsideTransaction,
    RangeLimit,
    RangeDescending,
    RangeModifiedFilter,
    RangeCreatedFilter,
    PutKeepsValue,
    PutWithLease,
    PutPrevious,
    DeleteLimit,
    DeletePrevious,
    SequentialWithLease,
    CompareInterval,
    NestedTransaction,
    GrantWithId,
    GrantWithoutId,
    ShowLeaseKeys,
    LeasesFrom,
    AlarmRaised,
    AlarmCleared,
    WatchPrevious,
    WatchNoPuts,
    WatchNoDeletes,
    WatchStale,
    ChangesNewestFirst,
    ChangesCursor,
}

impl Coverage {
    /// Records the operations of a request that a member has executed.
    pub fn record_operations(&mut self, operations: List<'_, Operation<'_>>) {
        operations.into_iter().flatten().for_each(|operation| self.record_operation(operation));
    }

    fn record_operation(&mut self, operation: Operation<'_>) {
        use StoreOption::{
            AlarmCleared, AlarmRaised, DeleteLimit, DeletePrevious, GrantWithId, GrantWithoutId, LeasesFrom,
            PutKeepsValue, PutPrevious, PutWithLease, SequentialWithLease, ShowLeaseKeys,
        };
        self.record_variant(&operation);
        match operation {
            Operation::Range(range) => self.record_range(range),
            Operation::Put(Put { key: _, value, lease, previous }) => {
                self.record_variant(&lease);
                let has_lease = matches!(lease, PutLease::To(lease) if lease != LeaseId::NONE);
                self.record_options([
                    (PutKeepsValue, value.is_none()),
                    (PutWithLease, has_lease),
                    (PutPrevious, previous),
                ]);
            }
            Operation::Delete { keys: _, limit, previous } => {
                self.record_options([(DeleteLimit, limit != u32::MAX), (DeletePrevious, previous)]);
            }
            Operation::PutSequential { prefix: _, value: _, lease } => {
                self.record_options([(SequentialWithLease, lease != LeaseId::NONE)]);
            }
            Operation::If { compares, then, otherwise } => {
                for Compare { keys, relation, target } in compares.into_iter().flatten() {
                    self.record_options([(StoreOption::CompareInterval, !matches!(keys, Keys::One(_)))]);
                    self.record_variant(&relation);
                    self.record_variant(&target);
                }
                for nested in then.into_iter().chain(otherwise).flatten() {
                    self.record_options([(StoreOption::NestedTransaction, matches!(nested, Operation::If { .. }))]);
                    self.record_operation(nested);
                }
            }
            Operation::Sizes(query) => self.record_variant(&query.measure),
            Operation::Grant { lease, ttl: _ } => {
                self.record_variant(if lease == LeaseId::NONE { &GrantWithoutId } else { &GrantWithId });
            }
            Operation::ShowLease { lease: _, keys } => self.record_options([(ShowLeaseKeys, keys)]),
            Operation::Leases { from } => self.record_options([(LeasesFrom, from != LeaseId::NONE)]),
            Operation::Alarm { alarm, is_active } => {
                self.record_variant(&alarm.kind);
                self.record_variant(if is_active { &AlarmRaised } else { &AlarmCleared });
            }
            Operation::Changes(query) => self.record_options([
                (StoreOption::ChangesNewestFirst, query.newest_first),
                (StoreOption::ChangesCursor, query.cursor.is_some()),
            ]),
            Operation::Increment { key: _, by: _ }
            | Operation::RevisionAt { time: _ }
            | Operation::Refresh { leases: _ }
            | Operation::DescribeLeases(_)
            | Operation::PlanUndo(_)
            | Operation::Revoke { lease: _ }
            | Operation::Compact { revision: _ }
            | Operation::RaiseRevision { revision: _ }
            | Operation::AllowLarge
            | Operation::AllowRewrites => {}
            Operation::Backup(request) => self.record_variant(&request),
            Operation::Auth(request) => self.record_variant(&request),
        }
    }

    fn record_range(&mut self, range: Range<'_>) {
        let Range { keys, at, limit, order: Order { by: sort_by, descending }, part, modified, created, continuation } =
            range;
        let default_range = Range::new(keys);
        self.record_variant(&keys);
        self.record_variant(&sort_by);
        self.record_variant(&part);
        self.record_options([
            (StoreOption::RangeAtRevision, at != Revision(0)),
            (StoreOption::RangeAtNegativeRevision, at == Range::NEGATIVE_REVISION),
            (StoreOption::RangeContinuation, continuation.is_some()),
            (StoreOption::RangeInsideTransaction, continuation.is_some_and(|changes| changes > 0)),
            (StoreOption::RangeLimit, limit != default_range.limit),
            (StoreOption::RangeDescending, descending),
            (StoreOption::RangeModifiedFilter, modified != default_range.modified),
            (StoreOption::RangeCreatedFilter, created != default_range.created),
        ]);
    }

    /// Records the options of a watch that has received events.
    pub fn record_watch(&mut self, Watch { keys: _, previous, no_puts, no_deletes, stale }: Watch<'_>) {
        use StoreOption::{WatchNoDeletes, WatchNoPuts, WatchPrevious, WatchStale};
        self.record_options([
            (WatchPrevious, previous),
            (WatchNoPuts, no_puts),
            (WatchNoDeletes, no_deletes),
            (WatchStale, stale),
        ]);
    }

    pub fn record_reply(&mut self, reply: &[u8]) {
        match Reply::decode(reply) {
            Ok(Reply::Outcomes(outcomes)) => {
                outcomes.iter().for_each(|outcome: &OperationReply<'_>| self.record_variant(outcome));
            }
            Ok(Reply::Rejected(error)) => self.record_variant(&error),
            Ok(Reply::Summary(_)) => self.insert(CoveragePoint::ReplySummary),
            Err(_) => {}
        }
    }

    fn record_options<const N: usize>(&mut self, options: [(StoreOption, bool); N]) {
        options.iter().filter(|(_, is_used)| *is_used).for_each(|(option, _)| self.record_variant(option));
    }
}
