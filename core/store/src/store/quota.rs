//! Admission of writes while the store is over its [quota](super::Limits::quota_bytes), or has an alarm.
//!
//! The quota blocks only growth. An operator who cleans up needs locks, and running programs must update their
//! counters, so three kinds of requests are still admitted:
//! - those that cause no net growth of the state;
//! - those that add at most [`SLACK_BYTES`] bytes, which is too little for a new key;
//! - those that add leases, or short keys with a lease, as long as all such leases and keys fit into a separate
//!   allowance, the reserve. The rest of the state does not count against the reserve, because concurrent writes can
//!   push the state far over the quota, and would then leave no capacity for locks.
//!
//! A request is checked against the state at admission, but may be executed on a different state. The
//! [ceiling](super::capacity) bounds the growth that results.

use super::{ENTRY_OVERHEAD_BYTES, Entry, Key, Store, history::ReadView, leases::LEASE_BYTES};
use crate::{List, Operation, Put, PutLease, WorkLimits, reply::ReplyWriter};
use alloc::vec::Vec;
use iosdb_core::{Capacity, LeaseId, message::AlarmKind, service::RequestError};

/// Bytes by which a request may lengthen existing values.
const SLACK_BYTES: u64 = 64;
/// An entry may use the reserve only if its key and value total at most this many bytes. A lock fits; a Kubernetes
/// event does not.
const RESERVED_ENTRY_BYTES_MAX: usize = 512;
/// Only this many keys of a deletion are counted toward the space that it frees. This keeps the admission check fast.
const DELETED_KEYS_MAX: usize = 128;

/// The effect of a request on the size of the state.
#[derive(Clone, Copy, Default)]
struct Growth {
    added_bytes: u64,
    freed_bytes: u64,
    /// Bytes of new leases, and of new short keys with a lease.
    reserved_bytes: u64,
}

impl Store {
    /// Rejects a request that would grow the state too much. Must be called only while the store is over its quota.
    pub(super) fn check_growth(&self, operations: List<'_, Operation<'_>>) -> Result<(), RequestError> {
        let quota = self.quota_bytes();
        let mut growth = Growth::default();
        // This request has not passed a fair queue yet, so the estimate may use only a tenth of the usual work.
        let limits = WorkLimits { request_work: self.work_limits.request_work / 10, ..self.work_limits };
        self.metered(|meter| {
            self.estimate_growth(operations, &mut growth, &mut ReplyWriter::new(&mut Vec::new(), &limits, meter))
        });
        let allowance = growth.freed_bytes + SLACK_BYTES;
        let fits_reserve = self.footprint().reserved + growth.reserved_bytes <= Capacity::reserve(quota);
        let added_bytes = growth.added_bytes + if fits_reserve { 0 } else { growth.reserved_bytes };
        if added_bytes > allowance { Err(RequestError::Full { limit: quota }) } else { Ok(()) }
    }

    /// Adds the effect of `operations` to `growth`. Only the branch of a transaction that the current state selects is
    /// counted. `writer` limits the number of keys that the transaction's conditions may visit.
    fn estimate_growth(&self, operations: List<'_, Operation<'_>>, growth: &mut Growth, writer: &mut ReplyWriter<'_>) {
        for operation in operations.items() {
            match operation {
                Operation::Put(Put { key, value: Some(value), lease, .. }) => match self.entries.get(key) {
                    Some(entry) => growth.resize(entry.value.len(), value.len()),
                    None => growth.create(key.len() + value.len(), lease != PutLease::To(LeaseId::NONE)),
                },
                Operation::PutSequential { prefix, value, lease } => {
                    growth.create(prefix.len() + value.len(), lease != LeaseId::NONE);
                }
                Operation::Put(Put { value: None, .. }) => {}
                Operation::Grant { .. } => growth.reserved_bytes += LEASE_BYTES,
                Operation::Delete { keys, limit, .. } => {
                    let deleted = self
                        .entries_at(keys, ReadView::CURRENT, writer.meter)
                        .take(DELETED_KEYS_MAX.min(limit as usize))
                        .take_while(|_| writer.check_work().is_ok());
                    growth.freed_bytes += deleted.filter_map(|(key, entry)| Some(entry?.weight(key))).sum::<u64>();
                }
                Operation::If { compares, then, otherwise } => {
                    let succeeded = self.all_compares_hold(compares, writer).ok();
                    for (branch, condition) in [(then, true), (otherwise, false)] {
                        if succeeded.is_none_or(|succeeded| succeeded == condition) {
                            self.estimate_growth(branch, growth, writer);
                        }
                    }
                }
                other => {
                    let length = other.value().map_or(0, <[u8]>::len);
                    match other.written_key() {
                        Some(key) if self.entries.get(key).is_none() => growth.create(key.len() + length, false),
                        _ => growth.added_bytes += length as u64,
                    }
                }
            }
        }
    }

    /// Rejects operations that an active alarm forbids, by the rules of etcd.
    pub(super) fn check_alarms(&self, operations: List<'_, Operation<'_>>) -> Result<(), RequestError> {
        let mut kinds = self.alarms.iter().map(|alarm| alarm.kind);
        kinds.find(|kind| forbids(*kind, operations)).map_or(Ok(()), |kind| Err(RequestError::Alarm(kind)))
    }
}

impl Entry {
    /// The bytes that this entry uses of the reserve: its whole size if it is short and has a lease, otherwise 0.
    pub(super) fn reserved_weight(&self, key: &Key) -> u64 {
        let is_short = key.as_slice().len() + self.value.len() <= RESERVED_ENTRY_BYTES_MAX;
        if self.metadata.lease != LeaseId::NONE && is_short { self.weight(key) } else { 0 }
    }
}

impl Growth {
    fn create(&mut self, length: usize, has_lease: bool) {
        let sum = if has_lease && length <= RESERVED_ENTRY_BYTES_MAX {
            &mut self.reserved_bytes
        } else {
            &mut self.added_bytes
        };
        *sum += ENTRY_OVERHEAD_BYTES + length as u64;
    }

    fn resize(&mut self, before: usize, after: usize) {
        self.added_bytes += after.saturating_sub(before) as u64;
        self.freed_bytes += before.saturating_sub(after) as u64;
    }
}

fn forbids(kind: AlarmKind, operations: List<'_, Operation<'_>>) -> bool {
    operations.items().any(|operation| match operation {
        Operation::If { then, otherwise, .. } => forbids(kind, then) || forbids(kind, otherwise),
        Operation::PutSequential { .. } | Operation::Grant { .. } => true,
        // Allow auth operations, because clearing the alarm may require a login.
        Operation::Alarm { .. } | Operation::Refresh { .. } | Operation::Auth(_) => false,
        other => other.written_key().is_some() || kind == AlarmKind::Corrupt && other.writes(),
    })
}
