//! The rules for locks and leases. After a run, they compare the records of clients with the changes of the store.
//!
//! Clients and watches use one clock. A client relies on a lock or a lease by that clock, so these promises hold only
//! while the clocks of the members run at the same rate. What overlaps with a clock fault is not checked by time. The
//! rules for fencing tokens need no clock and always hold.

use iosdb_checker::history::LeftOut;
use iosdb_client::Change;
use iosdb_core::{Revision, Span, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The keys of the lock's queue.
pub const LOCK: &[u8] = b"lock/";
/// The key that only the holder of the lock may write. Its value is the fencing token.
pub const GUARDED: &[u8] = b"guarded";
/// The keys that are put with leases.
pub const LEASED: &[u8] = b"lease/";
/// The key that bursts of large values write.
pub const BURST: &[u8] = b"burst";
/// The longest time from the end of a lease's time to live to its deletion, not counting faults.
const LATE_MAX: Span = Span::secs(10);

/// One client's time with the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Turn {
    pub token: Revision,
    /// The client has relied on the lock from here to [`Turn::until`].
    pub from: Time,
    pub until: Time,
}

/// A lease as its client has used it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseUse {
    pub keys: Vec<Vec<u8>>,
    pub ttl: Span,
    /// When the last successful refresh was sent. The lease must last for its time to live from then on.
    pub sent: Time,
    /// When the last refresh was answered; `None` if one may still take effect.
    pub last: Option<Time>,
    /// When the client has asked to end it.
    pub revoked: Option<Time>,
    /// When the client learned that it had ended.
    pub gone: Option<Time>,
}

/// The records of the clients with locks and leases.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Records {
    pub turns: Vec<Turn>,
    pub leases: Vec<LeaseUse>,
    /// The number of writes that were sent after the lock was released, and refused.
    pub refused_writes: u64,
}

/// The changes that the watches have got.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Seen {
    /// All changes, in order.
    pub changes: Vec<Change>,
    /// When the first client got each of them.
    pub arrived: Vec<Time>,
}

/// A fault, from its beginning until the cluster had recovered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Disturbance {
    pub from: Time,
    pub until: Time,
    pub of_clocks: bool,
}

/// The numbers of records, for the report.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClaimCounts {
    /// How many times a client got the lock.
    pub turns: usize,
    pub refused_writes: u64,
    pub leases: usize,
}

impl Records {
    pub fn counts(&self) -> ClaimCounts {
        let Records { turns, leases, refused_writes } = self;
        ClaimCounts { turns: turns.len(), leases: leases.len(), refused_writes: *refused_writes }
    }

    pub fn add(&mut self, other: Records) {
        self.turns.extend(other.turns);
        self.leases.extend(other.leases);
        self.refused_writes += other.refused_writes;
    }

    /// Returns the first broken rule.
    pub fn check(&self, seen: &Seen, disturbances: &[Disturbance]) -> Result<(), String> {
        check_tokens(&seen.changes)?;
        self.check_turns(disturbances)?;
        self.check_leases(seen, disturbances)
    }

    /// One holder at a time, and tokens that only grow.
    fn check_turns(&self, disturbances: &[Disturbance]) -> Result<(), String> {
        let mut turns = self.turns.clone();
        turns.sort_by_key(|turn| turn.token);
        for pair in turns.windows(2) {
            let [Turn { token, until, .. }, next] = [pair[0], pair[1]];
            if token == next.token {
                return Err(format!("two clients got the lock with the token {token}"));
            }
            if next.from < until && !has_clock_fault(disturbances, pair[0].from.min(next.from), until) {
                let early = until.since(next.from);
                let next = next.token;
                return Err(format!(
                    "the lock with the token {next} was held {early} before the one with {token} ended"
                ));
            }
        }
        Ok(())
    }

    fn check_leases(&self, seen: &Seen, disturbances: &[Disturbance]) -> Result<(), String> {
        let deletions = seen.changes.iter().zip(&seen.arrived).filter(|(change, _)| change.value.is_none());
        let deletions: BTreeMap<&[u8], (Revision, Time)> =
            deletions.map(|(change, arrived)| (&change.key[..], (change.revision, *arrived))).collect();
        for lease in &self.leases {
            let name = lease.keys[0].escape_ascii();
            let ends: Vec<_> = lease.keys.iter().filter_map(|key| deletions.get(&key[..]).copied()).collect();
            let [(revision, arrived), ..] = ends[..] else {
                return Err(format!("the lease of {name} has never ended"));
            };
            if ends.len() < lease.keys.len() || ends.iter().any(|(other, _)| *other != revision) {
                return Err(format!("the keys of one lease, such as {name}, were deleted at different revisions"));
            }
            if has_clock_fault(disturbances, lease.sent, arrived) {
                continue;
            }
            // A hundredth for the rates of the clocks.
            let earliest = (lease.sent + Span(lease.ttl.0 / 100 * 99)).min(lease.revoked.unwrap_or(Time::NEVER));
            let ended_by = arrived.min(lease.gone.unwrap_or(Time::NEVER));
            if ended_by < earliest {
                return Err(format!("the lease of {name} ended {} too early", earliest.since(ended_by)));
            }
            let Some(last) = lease.last else { continue };
            let meanwhile = disturbances.iter().filter(|fault| fault.from < arrived && fault.until > last);
            let latest = meanwhile.fold(last + lease.ttl + LATE_MAX, |at, fault| at + fault.until.since(fault.from));
            if arrived > latest {
                return Err(format!("the lease of {name} ended {} too late", arrived.since(latest)));
            }
        }
        Ok(())
    }
}

fn has_clock_fault(disturbances: &[Disturbance], from: Time, until: Time) -> bool {
    disturbances.iter().any(|fault| fault.of_clocks && fault.from <= until && from <= fault.until)
}

/// Each write with a fencing token must take effect while its writer is the first in the queue.
fn check_tokens(changes: &[Change]) -> Result<(), String> {
    let mut queue: BTreeMap<&[u8], Revision> = BTreeMap::new();
    for change in changes {
        match &change.value {
            Some(value) if change.key.starts_with(LOCK) => _ = queue.insert(&change.key, value.created),
            None if change.key.starts_with(LOCK) => _ = queue.remove(&change.key[..]),
            Some(value) if change.key == GUARDED => {
                let (holder, token) = (queue.values().min().copied(), String::from_utf8_lossy(&value.bytes));
                if holder.map(|holder| holder.to_string()).as_deref() != Some(&*token) {
                    let holder = holder.map_or("nobody".to_owned(), |holder| format!("the client with {holder}"));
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

/// The changes of keys for locks, leases and bursts. The history of the other clients does not contain them.
pub fn left_out(changes: &[Change]) -> LeftOut {
    let (mut left_out, mut keys) = (LeftOut::default(), BTreeSet::new());
    let is_left_out = |change: &&Change| {
        [GUARDED, BURST].contains(&&change.key[..])
            || [LOCK, LEASED].iter().any(|prefix| change.key.starts_with(prefix))
    };
    for change in changes.iter().filter(is_left_out) {
        let exists = change.value.is_some();
        let existed = if exists { !keys.insert(&change.key) } else { keys.remove(&change.key) };
        // An empty store is at revision 1, and histories begin at 0.
        left_out.add(change.revision.0 - 1, existed, exists);
    }
    left_out
}

#[cfg(test)]
mod tests;
