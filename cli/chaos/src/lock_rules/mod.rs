//! The rules for locks and leases. After a run, what the clients recorded is checked against the store's changes.
//!
//! Clients and watches use one clock. A client uses that clock to decide how long a lock or a lease is valid. This is
//! safe only while the members' clocks run at the same rate as that clock, so timing checks skip the locks and leases
//! that were in use during a clock fault. The rules for fencing tokens need no clock and always hold.

use iosdb_checker::history::{LeftOutChanges, store::change_count};
use iosdb_client::Change;
use iosdb_core::{Nanos, Revision, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The key prefix of the lock's queue.
pub const LOCK_PREFIX: &[u8] = b"lock/";
/// The key that only the holder of the lock may write. Its value is the fencing token.
pub const FENCED_KEY: &[u8] = b"guarded";
/// The prefix of the keys that are put with leases.
pub const LEASED_PREFIX: &[u8] = b"lease/";
/// The key to which bursts of large values are written.
pub const BURST_KEY: &[u8] = b"burst";
/// The prefix of all keys of Kubernetes' load.
pub const KUBERNETES_PREFIX: &[u8] = b"/registry/";
/// The longest allowed delay between the end of a lease's TTL and the deletion of its keys. Time during faults does not
/// count.
const EXPIRY_DELAY_MAX: Nanos = Nanos::secs(10);

/// An interval in which one client held the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockHold {
    pub token: Revision,
    /// The client relied on the lock from this time to [`LockHold::until`].
    pub from: Time,
    pub until: Time,
}

/// A client's record of how it used one lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseUse {
    pub keys: Vec<Vec<u8>>,
    pub ttl: Nanos,
    /// When the last successful refresh was sent. The lease must stay valid for a full TTL from then on.
    pub refresh_sent_at: Time,
    /// When the reply to the last refresh arrived. `None` if a refresh with an unknown outcome may still take effect.
    pub refresh_replied_at: Option<Time>,
    /// When the client requested the revocation.
    pub revoked_at: Option<Time>,
    /// When the client learned that the lease had expired.
    pub found_expired_at: Option<Time>,
}

/// What the clients recorded about their use of locks and leases.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LockAndLeaseRecords {
    pub lock_holds: Vec<LockHold>,
    pub leases: Vec<LeaseUse>,
    /// The number of writes that were rejected because their writer had already released the lock.
    pub rejected_writes: u64,
}

/// The changes that the watches received.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WatchedChanges {
    /// All changes, in order, with [abridged](crate::watchers::abridge) values.
    pub changes: Vec<Change>,
    /// For each change, when it first arrived at any watch.
    pub arrival_times: Vec<Time>,
}

/// The time from the start of a fault until the cluster had recovered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FaultWindow {
    pub from: Time,
    pub until: Time,
    pub is_clock_fault: bool,
}

/// Counts of lock holds, rejected writes and leases, for the report.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LockAndLeaseCounts {
    /// How many times a client got the lock.
    pub lock_holds: usize,
    pub rejected_writes: u64,
    pub leases: usize,
}

impl LockAndLeaseRecords {
    pub fn counts(&self) -> LockAndLeaseCounts {
        let LockAndLeaseRecords { lock_holds, leases, rejected_writes } = self;
        LockAndLeaseCounts { lock_holds: lock_holds.len(), leases: leases.len(), rejected_writes: *rejected_writes }
    }

    pub fn merge(&mut self, other: LockAndLeaseRecords) {
        self.lock_holds.extend(other.lock_holds);
        self.leases.extend(other.leases);
        self.rejected_writes += other.rejected_writes;
    }

    /// Checks all rules and returns the first violation.
    pub fn check(&self, watched: &WatchedChanges, fault_windows: &[FaultWindow]) -> Result<(), String> {
        check_tokens(&watched.changes)?;
        self.check_lock_holds(fault_windows)?;
        self.check_leases(watched, fault_windows)
    }

    /// Checks that the lock has one holder at a time, and that fencing tokens only grow.
    fn check_lock_holds(&self, fault_windows: &[FaultWindow]) -> Result<(), String> {
        let mut lock_holds = self.lock_holds.clone();
        lock_holds.sort_by_key(|hold| hold.token);
        for pair in lock_holds.windows(2) {
            let LockHold { token, until, .. } = pair[0];
            let next = pair[1];
            if token == next.token {
                return Err(format!("two clients got the lock with the token {token}"));
            }
            if next.from < until && !has_clock_fault(fault_windows, pair[0].from.min(next.from), until) {
                let overlap = until.since(next.from);
                let next_token = next.token;
                return Err(format!(
                    "the lock with the token {next_token} was held {overlap} before the one with {token} ended"
                ));
            }
        }
        Ok(())
    }

    fn check_leases(&self, watched: &WatchedChanges, fault_windows: &[FaultWindow]) -> Result<(), String> {
        let deletions = watched.changes.iter().zip(&watched.arrival_times).filter(|(change, _)| change.value.is_none());
        let deletions: BTreeMap<&[u8], (Revision, Time)> = deletions
            .map(|(change, deletion_seen_at)| (&change.key[..], (change.revision, *deletion_seen_at)))
            .collect();
        for lease in &self.leases {
            let name = lease.keys[0].escape_ascii();
            let key_deletions: Vec<_> = lease.keys.iter().filter_map(|key| deletions.get(&key[..]).copied()).collect();
            let [(revision, deletion_seen_at), ..] = key_deletions[..] else {
                return Err(format!("the lease of {name} has never ended"));
            };
            if key_deletions.len() < lease.keys.len() || key_deletions.iter().any(|(other, _)| *other != revision) {
                return Err(format!("the keys of one lease, such as {name}, were deleted at different revisions"));
            }
            if has_clock_fault(fault_windows, lease.refresh_sent_at, deletion_seen_at) {
                continue;
            }
            // Allow 1 % for clock drift.
            let earliest_end =
                (lease.refresh_sent_at + Nanos(lease.ttl.0 / 100 * 99)).min(lease.revoked_at.unwrap_or(Time::NEVER));
            let ended_by = deletion_seen_at.min(lease.found_expired_at.unwrap_or(Time::NEVER));
            if ended_by < earliest_end {
                return Err(format!("the lease of {name} ended {} too early", earliest_end.since(ended_by)));
            }
            let Some(last_refresh) = lease.refresh_replied_at else { continue };
            let overlapping =
                fault_windows.iter().filter(|fault| fault.from < deletion_seen_at && fault.until > last_refresh);
            let latest_end = overlapping.fold(last_refresh + lease.ttl + EXPIRY_DELAY_MAX, |deadline, fault| {
                deadline + fault.until.since(fault.from)
            });
            if deletion_seen_at > latest_end {
                return Err(format!("the lease of {name} ended {} too late", deletion_seen_at.since(latest_end)));
            }
        }
        Ok(())
    }
}

fn has_clock_fault(fault_windows: &[FaultWindow], from: Time, until: Time) -> bool {
    fault_windows.iter().any(|fault| fault.is_clock_fault && fault.from <= until && from <= fault.until)
}

/// Each write with a fencing token must take effect while its writer is first in the lock's queue.
fn check_tokens(changes: &[Change]) -> Result<(), String> {
    let mut queue: BTreeMap<&[u8], Revision> = BTreeMap::new();
    for change in changes {
        match &change.value {
            Some(value) if change.key.starts_with(LOCK_PREFIX) => _ = queue.insert(&change.key, value.created),
            None if change.key.starts_with(LOCK_PREFIX) => _ = queue.remove(&change.key[..]),
            Some(value) if change.key == FENCED_KEY => {
                let holder = queue.values().min().copied();
                let token = String::from_utf8_lossy(&value.bytes);
                if holder.map(|holder| holder.to_string()).as_deref() != Some(&*token) {
                    let holder = holder.map_or("nobody".to_owned(), |holder| format!("the client with token {holder}"));
                    let revision = change.revision;
                    return Err(format!(
                        "a write with the token {token} took effect at revision {revision}, when {holder} held the lock"
                    ));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Collects the changes to the keys of locks, leases, bursts and Kubernetes. The history that is recorded for the
/// linearizability check omits these changes.
pub fn changes_outside_history(start: Revision, changes: &[Change]) -> LeftOutChanges {
    let mut left_out = LeftOutChanges::first(change_count(start));
    let mut existing_keys = BTreeSet::new();
    let is_left_out = |change: &&Change| {
        [FENCED_KEY, BURST_KEY].contains(&&change.key[..])
            || [LOCK_PREFIX, LEASED_PREFIX, KUBERNETES_PREFIX].iter().any(|prefix| change.key.starts_with(prefix))
    };
    for change in changes.iter().filter(is_left_out) {
        let exists = change.value.is_some();
        let existed = if exists { !existing_keys.insert(&change.key) } else { existing_keys.remove(&change.key) };
        left_out.add(change_count(change.revision), existed, exists);
    }
    left_out
}

#[cfg(test)]
mod tests;
