//! Reads of the store: ranges of keys at the current or an earlier revision, and conditions on keys.

use super::{
    Entry, Store,
    history::{Position, ReadView},
    key::{Key, visit_work},
};
use crate::{
    Compare, ExecutionError, Keys, List, Metadata, Operation, Order, Part, Range, Relation, SortBy, Target, WorkLimits,
    reply::{PairsWriter, ReplyWriter},
    stream::BackupRequest,
};
use alloc::vec::Vec;
use core::{cmp::Ordering, ops::Bound};
use iosdb_core::{
    Revision,
    work::{self, Meter, Work},
};

/// Scanning this many changes takes about as long as visiting one key.
const CHANGES_PER_VISIT: u64 = 8;
/// The work of examining an entry in a scan that cannot be paginated: for a condition, or in a request that writes.
/// Such scans can be long, so they miss the CPU caches.
const EXAMINE_WORK: Work = 2 * work::VISIT;

/// Whether a result may be paginated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pagination {
    /// The result may be partial: the client then requests the next page.
    Allowed,
    /// The result must be complete. The request also writes, so a later page could not be read from the same state.
    Forbidden,
}

impl Store {
    /// Evaluates a read-only request.
    pub(super) fn read_all(
        &self,
        operations: List<'_, Operation<'_>>,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        for operation in operations {
            match operation.ok_or(ExecutionError::Malformed)? {
                Operation::If { compares, then, otherwise } => {
                    let succeeded = self.all_compares_hold(compares, writer)?;
                    writer.write_branch(succeeded, |writer| {
                        self.read_all(if succeeded { then } else { otherwise }, writer)
                    })?;
                }
                operation => self.read(operation, Pagination::Allowed, writer)?,
            }
        }
        Ok(())
    }

    /// Evaluates one read-only operation other than a transaction.
    pub(super) fn read(
        &self,
        operation: Operation<'_>,
        pagination: Pagination,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        match operation {
            Operation::Range(range) => self.read_range(&range, pagination, writer),
            Operation::ShowLease { lease, keys } => {
                let expiry = self.leases.expiry(lease, self.log_time).ok_or(ExecutionError::LeaseNotFound(lease))?;
                let time_left = expiry.end.since(self.log_time + writer.idle_time);
                let attached_keys = keys.then(|| self.leases.keys(lease)).into_iter().flatten().map(Key::as_slice);
                let is_whole = writer.write_lease([lease.0, expiry.ttl.0, time_left.0], attached_keys)?;
                if is_whole || pagination == Pagination::Allowed { Ok(()) } else { Err(ExecutionError::TooLarge) }
            }
            Operation::Sizes(query) if pagination == Pagination::Allowed => {
                self.read_sizes(query, writer);
                Ok(())
            }
            Operation::DescribeLeases(query) => {
                self.describe_leases(query, writer);
                Ok(())
            }
            Operation::PlanUndo(query) => self.plan_undo(query, writer),
            Operation::Leases { from } => {
                writer.write_leases(self.leases.ids_from(from, self.log_time, writer.meter));
                Ok(())
            }
            Operation::Backup(BackupRequest::Read { position, time }) => self.read_stream(position, time, writer),
            Operation::Backup(BackupRequest::IsAncestor(cluster)) => {
                writer.write_number(self.ancestors().any(|ancestor| ancestor == cluster).into());
                Ok(())
            }
            Operation::Auth(request) => {
                writer.write_auth_result(self.users.query(request, self.log_time));
                Ok(())
            }
            Operation::Changes(query) => self.read_changes(&query, writer),
            Operation::RevisionAt { time } => {
                self.revision_at(time).map(|revision| writer.write_number(revision.0.cast_signed()))
            }
            _ => Err(ExecutionError::Malformed),
        }
    }

    /// Whether all these conditions hold in the state as it was before the current request.
    pub(super) fn all_compares_hold(
        &self,
        compares: List<'_, Compare<'_>>,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<bool, ExecutionError> {
        for compare in compares {
            if !self.compare_holds(&compare.ok_or(ExecutionError::Malformed)?, writer)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn compare_holds(
        &self,
        compare: &Compare<'_>,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<bool, ExecutionError> {
        let mut is_empty = true;
        let condition_work = if let Keys::One(_) = compare.keys { 0 } else { EXAMINE_WORK };
        for (key, entry) in self.entries_at(compare.keys, ReadView::at(self.revision), writer.meter) {
            writer.charge_visit()?;
            let Some(entry) = entry else { continue };
            is_empty = false;
            writer.meter.charge(condition_work);
            if let Target::Value(expected) = compare.target {
                writer.meter.charge(work::cost_of_comparing(expected.len().min(entry.value.len())));
                self.verify_entry(key.as_slice(), entry, expected.len());
            }
            if !meets_condition(compare, &entry.metadata, Some(&entry.value)) {
                return Ok(false);
            }
        }
        if is_empty
            && let (Keys::One(key), Target::Changed(_)) = (compare.keys, compare.target)
            && let Some(modified) = self.absent_since(key)
        {
            return Ok(meets_condition(compare, &Metadata { modified, ..Metadata::default() }, None));
        }
        Ok(!is_empty || meets_condition(compare, &Metadata::default(), None))
    }

    /// The state of the store that `range` must see.
    fn view_of(&self, range: &Range<'_>, pagination: Pagination) -> Result<ReadView, ExecutionError> {
        let history = &self.history;
        let compacted = self.history.compacted();
        // Members differ in how many compacted changes they still have in memory. So a request that writes, which every
        // member executes, must not read compacted changes.
        let oldest = if pagination == Pagination::Allowed { history.oldest_in_memory() } else { compacted };
        self.check_not_skipped(range.at)?;
        match (range.at, range.continuation) {
            (Revision(0), _) => Ok(ReadView::CURRENT),
            (Range::NEGATIVE_REVISION, _) => Err(ExecutionError::Compacted(compacted)),
            (at, _) if at > self.revision => Err(ExecutionError::FutureRevision(self.revision)),
            (at, None) if at >= compacted => Ok(ReadView::at(at)),
            (at, Some(changes)) if at >= oldest => {
                let until = Position(history.first_at(at.next()).0.saturating_add(changes));
                Ok(ReadView { revision: at, until: until.min(history.first_at(at.next().next())) })
            }
            _ => Err(ExecutionError::Compacted(compacted)),
        }
    }

    fn read_range(
        &self,
        range: &Range<'_>,
        pagination: Pagination,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        let view = self.view_of(range, pagination)?;
        if range.order != Order::default() {
            return self.read_sorted_range(range, view, writer);
        }
        let is_plain_count = range.part == Part::Count && !range.is_filtered();
        let may_use_index = is_plain_count && range.limit == u32::MAX && writer.take_index_count();
        let meter = writer.meter;
        let work_max = writer.work_max;
        let mut found = writer.begin_range();
        // Compare with the latest change, not with the store's revision, which excludes the changes of this request.
        let is_current = view.revision >= self.history.latest();
        if is_plain_count && range.keys == Keys::ALL && is_current {
            found.add_to_count((self.len() as u64).min(u64::from(range.limit)));
            return found.end(self.len() as u64 > u64::from(range.limit), b"");
        }
        if may_use_index && let Some(count) = self.count_by_index(range.keys, view, meter, work_max / 2) {
            found.add_to_count(count);
            return found.end(false, b"");
        }
        let WorkLimits { request_keys, range_keys, .. } = self.work_limits;
        let visited_max = if range.part == Part::Count { request_keys } else { range_keys };
        for (visited, (key, entry)) in self.entries_at(range.keys, view, meter).enumerate() {
            let entry = entry.filter(|entry| passes_filters(range, &entry.metadata));
            meter.charge(if pagination == Pagination::Forbidden && visited > 0 { EXAMINE_WORK } else { 0 });
            let is_at_limit = entry.is_some() && found.count() == u64::from(range.limit);
            let may_visit = !is_at_limit && visited < visited_max && found.charge_visit().is_ok();
            let is_processed = may_visit
                && match (entry, range.part) {
                    (None, _) => true,
                    (Some(_), Part::Count) => {
                        found.add_to_count(1);
                        true
                    }
                    (Some(entry), part) => self.push_part(&mut found, key, entry, part).is_ok(),
                };
            if !is_processed {
                if !is_at_limit && pagination == Pagination::Forbidden {
                    return Err(ExecutionError::TooLarge);
                }
                return found.end(true, key.as_slice());
            }
        }
        found.end(false, b"")
    }

    /// Counts the keys in `view` without visiting them. It takes the current count from the key index, and corrects it
    /// for the changes after `view`. Returns `None` if there are so many such changes that visiting the keys is faster,
    /// or if `meter` reaches `work_max`.
    fn count_by_index(&self, keys: Keys<'_>, view: ReadView, meter: &Meter, work_max: Work) -> Option<u64> {
        let count_max = work_max / work::COUNT;
        let history = &self.history;
        let mut count = self.entries.count(keys, count_max as usize) as u64;
        meter.charge(work::SEARCH + count * work::COUNT);
        if count == count_max {
            return None;
        }
        if view.revision >= history.latest() {
            return Some(count);
        }
        let first = history.first_at(view.revision.next()).max(view.until);
        if history.end().0 - first.0 > count * CHANGES_PER_VISIT {
            return None;
        }
        // Each key that was deleted since `view` is added back, and each key that was created since is subtracted.
        let mut created = 0;
        for (_, change) in history.range(first..history.end()) {
            meter.charge(change.comparing_work());
            if meter.reading() > work_max {
                return None;
            }
            if (change.is_deletion || change.before.is_none()) && keys.contains(change.key.as_slice()) {
                *if change.is_deletion { &mut count } else { &mut created } += 1;
            }
        }
        Some(count - created)
    }

    /// Reads a range in any order other than ascending by key. The result cannot be paginated.
    fn read_sorted_range(
        &self,
        range: &Range<'_>,
        view: ReadView,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        let mut entries: Vec<(&Key, &Entry)> = Vec::new();
        let mut pass_work = 0;
        for (key, entry) in self.entries_at(range.keys, view, writer.meter) {
            let compared_bytes = match (range.order.by, entry) {
                (SortBy::Value, Some(entry)) => entry.value.len(),
                (SortBy::Key, _) => key.as_slice().len(),
                _ => 0,
            };
            pass_work += work::SKIP + work::cost_of_comparing(compared_bytes);
            writer.charge_visit()?;
            entries.extend(entry.filter(|entry| passes_filters(range, &entry.metadata)).map(|entry| (key, entry)));
        }
        writer.meter.charge(pass_work * Work::from(entries.len().max(1).ilog2()));
        writer.check_work()?;
        // Verify the hashes of the compared values. A single value is not compared with anything, so no work was
        // charged that would cover its verification.
        if range.order.by == SortBy::Value && entries.len() > 1 {
            entries.iter().for_each(|(key, entry)| self.verify_entry(key.as_slice(), entry, usize::MAX));
        }
        // The sort is stable, so ties stay in ascending order of their keys, even in a descending sort.
        let Order { by: sort_by, descending } = range.order;
        entries.sort_by(
            |left, right| if descending { compare_by(sort_by, right, left) } else { compare_by(sort_by, left, right) },
        );
        let mut found = writer.begin_range();
        for (key, entry) in entries.iter().take(range.limit as usize) {
            if range.part == Part::Count {
                found.add_to_count(1);
            } else {
                self.push_part(&mut found, key, entry, range.part)?;
            }
        }
        found.end(entries.len() > range.limit as usize, b"")
    }

    fn push_part(
        &self,
        found: &mut PairsWriter<'_, '_>,
        key: &Key,
        entry: &Entry,
        part: Part,
    ) -> Result<(), ExecutionError> {
        let value: &[u8] = if part == Part::Keys { b"" } else { &entry.value };
        found.push(crate::Pair { value, ..entry.pair(key.as_slice()) })?;
        // Verify the value's hash only now, because work is charged only for a value that fits into the reply.
        self.verify_entry(key.as_slice(), entry, value.len());
        Ok(())
    }

    /// Iterates over `keys` in order, with their entries in `view`. All changes after `view` must still be in memory.
    /// The entry is `None` if the key did not exist in `view`.
    pub(super) fn entries_at<'s>(
        &'s self,
        keys: Keys<'s>,
        view: ReadView,
        meter: &'s Meter,
    ) -> impl Iterator<Item = (&'s Key, Option<&'s Entry>)> {
        meter.charge(work::SEARCH + work::cost_of_copying(keys.first().len()));
        // Most reads and conditions are about the current entry of one key, which needs no search in the ordered map.
        let hinted = if let Keys::One(key) = keys { self.entries.get_hinted(key) } else { None };
        let mut hinted = hinted.filter(|(_, entry)| view.includes(entry.metadata.modified, entry.change));
        let mut scan = hinted.is_none().then(|| self.scan(keys, view, meter));
        core::iter::from_fn(move || match &mut scan {
            Some(scan) => scan.next(),
            None => hinted.take().map(|(key, entry)| (key, Some(entry))),
        })
        .inspect(|(key, _)| meter.charge(visit_work(key.as_slice())))
    }

    /// The general case of [`Store::entries_at`]: merges the current keys with the deleted keys of the history.
    fn scan<'s>(
        &'s self,
        keys: Keys<'s>,
        view: ReadView,
        meter: &'s Meter,
    ) -> impl Iterator<Item = (&'s Key, Option<&'s Entry>)> {
        let history = &self.history;
        let from = Key::new(keys.first());
        let mut current = self.entries.range(Bound::Included(&from)).peekable();
        // A key that was deleted before the view is absent in it, so only later deletions matter.
        let first_deletion = (view.revision < history.latest()).then(|| history.first_at(view.revision.next()));
        let mut deleted_keys = first_deletion.map(|first| history.deleted_keys(&from, first).peekable());
        let entry_in_view = move |latest| {
            meter.charge(work::SEARCH);
            history.first_after(view, latest).map(|change| change.before.as_ref())
        };
        core::iter::from_fn(move || {
            let is_current_key_next = match (current.peek(), deleted_keys.as_mut().and_then(|keys| keys.peek())) {
                (Some((current_key, _)), Some((deleted_key, _))) => current_key < deleted_key,
                (current_head, _) => current_head.is_some(),
            };
            if !is_current_key_next {
                let (key, latest) = deleted_keys.as_mut()?.next().filter(|(key, _)| keys.contains(key.as_slice()))?;
                return Some((key, entry_in_view(latest).flatten()));
            }
            let (key, entry) = current.next().filter(|(key, _)| keys.contains(key.as_slice()))?;
            let is_included = view.includes(entry.metadata.modified, entry.change);
            Some((key, if is_included { Some(entry) } else { entry_in_view(entry.change).flatten() }))
        })
    }
}

fn passes_filters(range: &Range<'_>, metadata: &Metadata) -> bool {
    let within = |(first, last): (Revision, Revision), revision| first <= revision && revision <= last;
    within(range.modified, metadata.modified) && within(range.created, metadata.created)
}

fn compare_by(sort_by: SortBy, (left_key, left): &(&Key, &Entry), (right_key, right): &(&Key, &Entry)) -> Ordering {
    let left_metadata = &left.metadata;
    let right_metadata = &right.metadata;
    match sort_by {
        SortBy::Key => left_key.cmp(right_key),
        SortBy::Version => left_metadata.version.cmp(&right_metadata.version),
        SortBy::Created => left_metadata.created.cmp(&right_metadata.created),
        SortBy::Modified => left_metadata.modified.cmp(&right_metadata.modified),
        SortBy::Value => left.value.cmp(&right.value),
    }
}

/// Whether a key with this metadata and value meets a condition. `value` is `None` for an absent key.
fn meets_condition(compare: &Compare<'_>, metadata: &Metadata, value: Option<&[u8]>) -> bool {
    let order = match compare.target {
        Target::Value(expected) => match value {
            Some(value) => value.cmp(expected),
            None => return false,
        },
        Target::Version(version) => metadata.version.cmp(&version),
        Target::Created(revision) => metadata.created.cmp(&revision),
        Target::Modified(revision) | Target::Changed(revision) => metadata.modified.cmp(&revision),
        // Lease ids are compared as signed numbers, because clients of etcd may choose negative ids.
        Target::Lease(lease) => metadata.lease.0.cast_signed().cmp(&lease.0.cast_signed()),
    };
    match compare.relation {
        Relation::Equal => order == Ordering::Equal,
        Relation::NotEqual => order != Ordering::Equal,
        Relation::Less => order == Ordering::Less,
        Relation::Greater => order == Ordering::Greater,
    }
}
