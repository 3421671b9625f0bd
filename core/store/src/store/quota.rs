//! Admission of writes while the store is over its [quota](super::Limits::quota_bytes), or has an alarm.
//!
//! The quota blocks only growth. An operator who cleans up needs locks, and running programs must update their
//! counters, so three kinds of requests are still admitted:
//! - those that cause no net growth of the state;
//! - those that add at most [`SLACK_BYTES`] bytes, which is too little for a new key;
//! - those that add leases, or short keys with a lease, as long as all such leases and keys fit into a separate
//!   allowance, the reserve. The rest of the state does not count against the reserve, because concurrent writes can
//!   push the state far over the quota, and would then leave no room for locks.
//!
//! A request is checked against the state at admission, but may be executed on a different state. So the first two
//! kinds are admitted only while the state is below a ceiling. Above the ceiling, the growth of both branches of a
//! transaction is counted, and space freed by deletions is not subtracted.

use super::{ENTRY_OVERHEAD_BYTES, Entry, Key, Store, history::ReadView, leases::LEASE_BYTES};
use crate::{List, Operation, Put, PutLease, WorkLimits, reply::Writer};
use alloc::vec::Vec;
use iosdb_core::{LeaseId, message::AlarmKind, service::RequestError};

/// Bytes by which a request may lengthen existing values.
const SLACK_BYTES: u64 = 64;
/// An entry may use the reserve only if its key and value total at most this many bytes. A lock fits; a Kubernetes
/// event does not.
const RESERVED_ENTRY_BYTES_MAX: usize = 512;
/// The reserve is a sixteenth of the quota, and at least this many bytes.
const RESERVE_BYTES_MIN: u64 = 256 << 10;
/// The ceiling is above the quota by 25% or by this many bytes, whichever is more. The constant equals the default
/// size of a leader's queue of admitted requests.
const HEADROOM_BYTES_MIN: u64 = 64 << 20;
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
    /// Refuses a request that would grow the state too much. Must be called only while the store is over its quota.
    pub(super) fn check_growth(&self, operations: List<'_, Operation<'_>>) -> Result<(), RequestError> {
        let quota = self.limits.quota_bytes;
        let is_below_ceiling = self.bytes() - quota <= (quota / 4).max(HEADROOM_BYTES_MIN);
        let mut growth = Growth::default();
        // No fair queue has ordered this request yet, so it gets little work.
        let limits = WorkLimits { request_work: self.work_limits.request_work / 10, ..self.work_limits };
        self.metered(|meter| {
            self.estimate_growth(
                operations,
                is_below_ceiling,
                &mut growth,
                &mut Writer::new(&mut Vec::new(), &limits, meter),
            )
        });
        let allowance = if is_below_ceiling { growth.freed_bytes + SLACK_BYTES } else { 0 };
        let fits_reserve = self.reserve_used() + growth.reserved_bytes <= (quota / 16).max(RESERVE_BYTES_MIN);
        let added_bytes = growth.added_bytes + if fits_reserve { 0 } else { growth.reserved_bytes };
        if added_bytes > allowance { Err(RequestError::Full { limit: quota }) } else { Ok(()) }
    }

    /// Bytes of the reserve that are in use: all leases, and the short keys that have a lease.
    fn reserve_used(&self) -> u64 {
        self.leases.bytes() + self.reserved_bytes
    }

    /// Adds the effect of `operations` to `growth`. Below the ceiling, only the branch of a transaction that the
    /// current state selects is counted. Above the ceiling, both branches are counted. `writer` limits the number of
    /// keys that the transaction's conditions may visit.
    fn estimate_growth(
        &self,
        operations: List<'_, Operation<'_>>,
        is_below_ceiling: bool,
        growth: &mut Growth,
        writer: &mut Writer<'_>,
    ) {
        for operation in operations.items() {
            if !is_below_ceiling && let Operation::Put(Put { key, lease: PutLease::To(LeaseId::NONE), .. }) = operation
            {
                // Detaching a key from its lease counts as growth. Otherwise a client could grow the state endlessly,
                // by creating keys in the reserve and then detaching them to make room for more.
                growth.added_bytes += self.entries.get(key).map_or(0, |entry| entry.reserved_weight(&Key::new(key)));
            }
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
                    let succeeded = self.all_hold(compares, writer).ok().filter(|_| is_below_ceiling);
                    for (branch, condition) in [(then, true), (otherwise, false)] {
                        if succeeded.is_none_or(|succeeded| succeeded == condition) {
                            self.estimate_growth(branch, is_below_ceiling, growth, writer);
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

    /// Refuses operations that an active alarm forbids, by the rules of etcd.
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
