//! Execution of requests that write. A request takes effect as a whole: if one of its operations fails, the earlier
//! operations are rolled back using the history.

use super::{
    ALARMS_MAX, Entry, Store,
    capacity::Footprint,
    history::{FREED_BYTES_PER_REQUEST, Position, ReadView},
    key::{Key, change_work},
    leases::{Expiry, LEASE_BYTES, TTL_MAX, TTL_MIN},
    read::Pagination,
};
use crate::{
    Author, ChangeTimestamp, ExecutionError, Keys, List, Metadata, Operation, Put, PutLease, reply::ReplyWriter,
    request::RAISED_REVISION_MAX, stream::StreamChange, watch::deletion_bytes,
};
use alloc::{boxed::Box, format, string::ToString, sync::Arc, vec::Vec};
use core::mem;
use iosdb_core::{
    LeaseId, Nanos, Revision,
    message::Alarm,
    service::ApplyContext,
    work::{self, Meter},
};
use xxhash_rust::xxh3::xxh3_64;

/// A request that is being executed.
struct Execution<'a> {
    context: &'a ApplyContext<'a>,
    meter: &'a Meter,
    /// The revision that the request's changes get.
    revision: Revision,
    /// Number of operations executed so far.
    operation_count: u32,
    /// Whether [`Operation::AllowRewrites`] has been executed, so that a key may change more than once.
    may_rewrite: bool,
    /// Whether [`Operation::AllowLarge`] has been executed, which lifts the limits on the keys of this request.
    is_large: bool,
    /// Bytes of the keys and values of the puts so far.
    put_bytes: u64,
}

impl Store {
    pub(super) fn execute(&mut self, context: &ApplyContext, request: &[u8], reply: &mut Vec<u8>) {
        let start = self.history.end();
        let bytes = self.bytes + self.history.bytes();
        let meter = &Meter::default();
        let mut execution = Execution {
            context,
            meter,
            revision: Revision(self.revision.0 + 1),
            operation_count: 0,
            may_rewrite: false,
            is_large: false,
            put_bytes: 0,
        };
        let mut writer = ReplyWriter::new(reply, &self.work_limits, meter);
        let before = self.footprint();
        let result = self.run(&mut execution, List::new(request), &mut writer);
        let result = result.and_then(|()| self.check_ceiling(before, self.footprint()));
        if let Err(error) = result.and_then(|()| self.check_prefix_quotas(start)) {
            self.roll_back(start);
            writer.reject(&error);
        } else {
            self.activity.0.put_bytes += execution.put_bytes;
        }
        self.meter.charge(meter.reading());
        self.finish_changes(start, execution.revision, (self.bytes + self.history.bytes()).saturating_sub(bytes));
    }

    /// If any key has changed since `start`, advances the store to `revision` and trims the history. The store
    /// and its history have grown by `added_bytes`.
    pub(super) fn finish_changes(&mut self, start: Position, revision: Revision, added_bytes: u64) {
        if self.history.end() != start {
            self.revision = revision;
            self.count_authors(start);
            self.history.trim(self.history_bytes_max(), revision);
        }
        self.timestamps.authors.remove_unreferenced(self.history.compacted());
        self.free_compacted(added_bytes + FREED_BYTES_PER_REQUEST);
    }

    pub(super) fn free_compacted(&mut self, bytes: u64) {
        self.history.free(self.compacted_bytes_max(), bytes, |change| {
            if let Some(snapshot_progress) = &mut self.snapshot_progress {
                snapshot_progress.entries.change_freed(change);
            }
        });
        self.timestamps.authors.free_retired(self.history.oldest_in_memory());
    }

    fn run(
        &mut self,
        execution: &mut Execution<'_>,
        operations: List<'_, Operation<'_>>,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        for operation in operations {
            writer.check_work()?;
            execution.operation_count += 1;
            let operation = operation.ok_or(ExecutionError::Malformed)?;
            // A rollback restores only keys, so an operation that changes anything else must be alone in its request.
            // `check` rejects other requests, but `apply` must cope with arbitrary bytes.
            if operation.must_be_alone() && (execution.operation_count > 1 || operations.into_iter().nth(1).is_some()) {
                return Err(ExecutionError::Malformed);
            }
            match operation {
                Operation::Put(put) => {
                    execution.put_bytes += (put.key.len() + put.value.map_or(0, <[u8]>::len)) as u64;
                    self.put(execution, put, writer)?;
                }
                Operation::If { compares, then, otherwise } => {
                    let succeeded = self.all_compares_hold(compares, writer)?;
                    let branch = if succeeded { then } else { otherwise };
                    writer.write_branch(succeeded, |writer| self.run(execution, branch, writer))?;
                }
                Operation::Delete { keys, limit, previous } => {
                    self.delete(execution, keys, limit, previous, writer)?;
                }
                Operation::Increment { key, by } => self.increment(execution, key, by, writer)?,
                Operation::PutSequential { prefix, value, lease } => {
                    let name = format!("{:016x}{:04x}", execution.revision.0, execution.operation_count);
                    let key = [prefix, name.as_bytes()].concat();
                    self.write(execution, &key, value.into(), PutLease::To(lease))?;
                    writer.write_created_key(&key);
                }
                Operation::Grant { lease, ttl } => self.grant(execution, lease, ttl, writer)?,
                Operation::Refresh { leases } => {
                    let log_time = self.log_time;
                    let charge = |_: &_| execution.meter.charge(2 * work::SEARCH);
                    let refresh = |lease| {
                        let ttl = self.leases.refresh(lease, log_time);
                        self.activity.0.renewed_leases += u64::from(ttl.is_some());
                        ttl.unwrap_or(Nanos::ZERO)
                    };
                    writer.write_refreshed(leases.into_iter().flatten().inspect(charge).map(refresh));
                }
                Operation::Revoke { lease } => {
                    self.leases.expiry(lease, self.log_time).ok_or(ExecutionError::LeaseNotFound(lease))?;
                    self.remove_lease(lease, execution.revision);
                    self.activity.0.revoked_leases += 1;
                    writer.write_done();
                }
                Operation::Compact { revision } => {
                    if revision > self.revision {
                        return Err(ExecutionError::FutureRevision(self.revision));
                    }
                    if revision <= self.history.compacted() {
                        return Err(ExecutionError::Compacted(self.history.compacted()));
                    }
                    self.history.compact(revision);
                    writer.write_done();
                }
                Operation::RaiseRevision { revision } => self.raise_revision(revision).map(|()| writer.write_done())?,
                Operation::AllowRewrites => {
                    execution.may_rewrite = true;
                    writer.write_done();
                }
                Operation::AllowLarge => {
                    execution.is_large = true;
                    writer.allow_large();
                    writer.write_done();
                }
                Operation::Alarm { alarm, is_active } => {
                    self.set_alarm(alarm, is_active).ok_or(ExecutionError::TooLarge)?;
                    writer.write_done();
                }
                Operation::Backup(request) => self.execute_backup(request, writer)?,
                Operation::Auth(request) => self.manage_users(execution.context, request, writer),
                read => self.read(read, Pagination::Forbidden, writer)?,
            }
        }
        Ok(())
    }

    fn raise_revision(&mut self, revision: Revision) -> Result<(), ExecutionError> {
        if revision > RAISED_REVISION_MAX {
            return Err(ExecutionError::Malformed);
        }
        if revision > self.revision {
            self.record_in_stream(StreamChange::RaiseRevision, revision);
            self.revision = revision;
        }
        Ok(())
    }

    fn put(
        &mut self,
        execution: &Execution<'_>,
        put: Put<'_>,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        let Put { key, value, lease, previous } = put;
        if let Some(value) = value
            && !previous
        {
            self.write(execution, key, value.into(), lease)?;
            return writer.write_put_result(None);
        }
        let before = self.entries.get(key).cloned();
        let new_value = match (value, &before) {
            (Some(value), _) => value.into(),
            (None, Some(entry)) => {
                writer.reserve_bytes(entry.value.len())?;
                self.verify_entry(key, entry, usize::MAX);
                entry.value.clone()
            }
            (None, None) => return Err(ExecutionError::KeyNotFound(Box::from(key))),
        };
        self.write(execution, key, new_value, lease)?;
        writer.write_put_result(
            before.as_ref().filter(|_| previous).map(|entry| self.checked_pair(key, entry, usize::MAX)),
        )
    }

    /// Writes the value of a key, and records the change.
    fn write(
        &mut self,
        execution: &Execution<'_>,
        key: &[u8],
        value: Arc<[u8]>,
        lease: PutLease,
    ) -> Result<(), ExecutionError> {
        execution.meter.charge(change_work(key) + work::cost_of_copying(value.len()));
        let modified = execution.revision;
        let change = self.history.end();
        let timestamp = self.timestamps.current();
        if let PutLease::To(lease) = lease
            && lease != LeaseId::NONE
        {
            self.leases.expiry(lease, self.log_time).ok_or(ExecutionError::LeaseNotFound(lease))?;
            let bytes_max = if execution.is_large { usize::MAX } else { self.work_limits.deletion_bytes };
            // The expiry of a lease cannot be rejected, so its work is bounded here, when a key is attached.
            if !self.leases.can_attach(lease, key, bytes_max, self.work_limits.request_work) {
                return Err(ExecutionError::TooLarge);
            }
        }
        let key_hash = xxh3_64(key);
        let Some((stored_key, entry)) = self.entries.get_mut(key, key_hash) else {
            let key = Key::new(key);
            if self.history.deleted_at(&key) == Some(modified) && !execution.may_rewrite {
                return Err(ExecutionError::DuplicateKey(Box::from(key.as_slice())));
            }
            let PutLease::To(lease) = lease else { return Err(ExecutionError::KeyNotFound(Box::from(key.as_slice()))) };
            let metadata = Metadata { created: modified, modified, version: 1, lease };
            self.create(key.clone(), key_hash, Entry::new(key_hash, value, metadata, change, timestamp));
            self.history.push(modified, key, None, false, timestamp);
            return Ok(());
        };
        if entry.metadata.modified == modified && !execution.may_rewrite {
            return Err(ExecutionError::DuplicateKey(Box::from(key)));
        }
        // The rest does the same as `Store::replace`, without another search for the key.
        let key = stored_key.clone();
        let lease = if let PutLease::To(lease) = lease { lease } else { entry.metadata.lease };
        let metadata = Metadata { modified, version: entry.metadata.version + 1, lease, ..entry.metadata };
        let before = mem::replace(entry, Entry::new(key_hash, value, metadata, change, timestamp));
        self.hash_sum = self.hash_sum.wrapping_add(entry.hash);
        self.bytes += entry.weight(&key);
        self.users.quotas.update_usage(key.as_slice(), entry.weight(&key), 0);
        self.reserved_bytes += entry.reserved_weight(&key);
        self.subtract_entry(&key, &before, lease);
        self.history.push(modified, key, Some(before), false, timestamp);
        Ok(())
    }

    fn delete(
        &mut self,
        execution: &Execution<'_>,
        keys: Keys<'_>,
        limit: u32,
        previous: bool,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        let mut deleted = Vec::new();
        let mut next = None;
        for (key, entry) in self.entries_at(keys, ReadView::CURRENT, execution.meter) {
            if deleted.len() == limit as usize {
                next = Some(key.clone());
                break;
            }
            if entry.is_some_and(|entry| entry.metadata.modified == execution.revision) && !execution.may_rewrite {
                return Err(ExecutionError::DuplicateKey(Box::from(key.as_slice())));
            }
            // Charge the work in advance, so that a deletion above the limit has nothing to roll back.
            execution.meter.charge(change_work(key.as_slice()));
            writer.charge_visit()?;
            writer.charge_deletion(deletion_bytes(key.as_slice()))?;
            deleted.push(key.clone());
        }
        let mut pairs = writer.begin_deletion();
        for key in deleted {
            let entry = self.remove(&key).expect("it was found above");
            let mut push_result = Ok(());
            if previous {
                push_result = pairs.push(self.checked_pair(key.as_slice(), &entry, usize::MAX));
            } else {
                pairs.add_to_count(1);
            }
            self.history.push(execution.revision, key, Some(entry), true, self.timestamps.current());
            push_result?;
        }
        pairs.end(next.is_some(), next.as_ref().map_or(b"", Key::as_slice))
    }

    fn increment(
        &mut self,
        execution: &Execution<'_>,
        key: &[u8],
        delta: i64,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        let (number, lease) = match self.entries.get(key) {
            None => (0, PutLease::To(LeaseId::NONE)),
            Some(entry) => {
                execution.meter.charge(2 * work::cost_of_copying(entry.value.len()));
                self.verify_entry(key, entry, usize::MAX);
                let text = str::from_utf8(&entry.value).ok();
                let number = text.and_then(|text| text.parse::<i64>().ok());
                (number.ok_or_else(|| ExecutionError::NotANumber(Box::from(key)))?, PutLease::Keep)
            }
        };
        let sum = number.checked_add(delta).ok_or_else(|| ExecutionError::Overflow(Box::from(key)))?;
        self.write(execution, key, sum.to_string().as_bytes().into(), lease)?;
        writer.write_number(sum);
        Ok(())
    }

    /// Rolls back all changes that the history has recorded since `start`.
    fn roll_back(&mut self, start: Position) {
        while self.history.end() != start {
            let change = self.history.pop();
            self.meter.charge(change_work(change.key.as_slice()));
            match change.before {
                Some(entry) => drop(self.replace(&change.key, entry)),
                None => drop(self.remove(&change.key)),
            }
        }
    }

    /// Raises or clears an alarm. Returns `None` if raising it would exceed [`ALARMS_MAX`].
    pub(super) fn set_alarm(&mut self, alarm: Alarm, is_active: bool) -> Option<()> {
        self.alarms.remove(&alarm);
        if is_active {
            (self.alarms.len() < ALARMS_MAX).then(|| self.alarms.insert(alarm))?;
        }
        Some(())
    }

    fn manage_users(
        &mut self,
        context: &ApplyContext,
        request: crate::auth::AuthRequest<'_>,
        writer: &mut ReplyWriter<'_>,
    ) {
        let before = self.users.status;
        writer.write_auth_result(self.users.execute(request, context));
        if self.users.status != before {
            self.record_in_stream(StreamChange::Auth(request), self.revision);
        }
        self.count_new_quotas();
    }

    // ---- Leases.

    fn grant(
        &mut self,
        execution: &Execution<'_>,
        lease: LeaseId,
        ttl: Nanos,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        if self.leases.exists(lease) {
            return Err(ExecutionError::LeaseExists(lease));
        }
        self.users.check_lease_limit(execution.context.caller, self.lease_share())?;
        // Check the ceiling before the grant, because a rollback would not remove the lease.
        let before = self.footprint();
        self.check_ceiling(before, Footprint { reserved: before.reserved + LEASE_BYTES, ..before })?;
        let ttl = ttl.clamp(TTL_MIN, TTL_MAX);
        let lease = if lease == LeaseId::NONE { self.new_lease_id(execution.context) } else { lease };
        self.leases.grant(lease, Expiry { ttl, end: self.log_time + ttl });
        self.users.record_owner(lease, execution.context.caller);
        self.timestamps.set_grant(lease, Some(self.timestamps.current()));
        let owner = self.users.identify(execution.context.caller).ok().flatten();
        let id_counter = self.leases.id_counter;
        self.record_in_stream(StreamChange::Grant { lease, ttl, owner, id_counter }, self.revision);
        self.activity.record_grant(ttl);
        writer.write_granted(lease, ttl);
        Ok(())
    }

    /// Revokes expired leases.
    pub(super) fn expire_leases(&mut self) {
        let mut deleted_count = 0;
        let work_end = self.meter.reading() + self.work_limits.request_work / 10;
        while deleted_count < self.work_limits.expired_keys
            && self.meter.reading() <= work_end
            && let Some(lease) = self.leases.next_expired(self.log_time)
        {
            let start = self.history.end();
            let revision = Revision(self.revision.0 + 1);
            self.timestamps.set_current(ChangeTimestamp { time: self.timestamps.now(), author: Author::LeaseExpiry });
            deleted_count += 1 + self.remove_lease(lease, revision);
            self.activity.0.expired_leases += 1;
            self.finish_changes(start, revision, 0);
        }
    }

    /// Removes a lease and deletes its keys. Returns the number of keys.
    fn remove_lease(&mut self, lease: LeaseId, revision: Revision) -> usize {
        self.meter.charge(work::SEARCH + self.leases.deletion_work(lease));
        let keys = self.leases.remove(lease).unwrap_or_default();
        self.users.set_owner(lease, None);
        self.timestamps.set_grant(lease, None);
        let count = keys.len();
        self.record_in_stream(StreamChange::EndLease { lease }, if count == 0 { self.revision } else { revision });
        for key in keys {
            let entry = self.remove(&key).expect("a key of a lease exists");
            self.history.push(revision, key, Some(entry), true, self.timestamps.current());
        }
        count
    }
}
