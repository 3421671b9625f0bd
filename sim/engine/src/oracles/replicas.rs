//! The oracle `replicas`: everything that is replicated is the same on all members.
//!
//! The oracle `application` compares the members' state hashes, and so it trusts the code that computes them. This one
//! compares the data itself, whenever a member is audited:
//! - The snapshots of two stores at one index are equal byte by byte.
//! - A store that is restored from that snapshot agrees with the model, so the snapshot omits nothing.
//! - The store's hash changes if one part of the snapshot is lost or altered, so the hash omits nothing either.
//! - Members agree on the replicated values outside the state machine, which no hash covers.

use super::{Event, Kind, Verdict, availability::has_lost_state};
use crate::{
    oracle::Oracle,
    system_under_test::{AnyService, Random},
};
use iosdb_core::{
    DataDirectoryId, Epoch, Index, Membership, Node,
    audit::{self, AuditResult, Inconsistency},
    service::{Captured, Service, Watchable},
};
use iosdb_store::Store;
use std::collections::BTreeMap;

/// Keeps the random choices independent of those of any client.
const RANDOM_STREAM: u8 = u8::MAX - 6;
/// The snapshot of a larger store is not checked, because that would take a large share of the run's time.
const STORE_BYTES_MAX: u64 = 256 << 10;

type Parts = Vec<Vec<u8>>;

#[derive(Default)]
pub struct Replicas {
    /// The first snapshot of the store at each applied index.
    snapshots: BTreeMap<Index, Parts>,
    /// The first report of the feature level at each commit index.
    levels: BTreeMap<Index, u32>,
    /// The first membership that was reported in each epoch. A member may enter an epoch after its commit index has, so
    /// the key also has the first index of the epoch that follows the commit index, or the commit index itself if that
    /// is an earlier epoch.
    memberships: BTreeMap<(Epoch, Index), Membership>,
    /// The first report of the voters' data directories in each epoch.
    disks: BTreeMap<Epoch, Vec<DataDirectoryId>>,
}

impl Replicas {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Verdict {
        let Kind::AuditDue { id, .. } = event.kind else { return Ok(()) };
        let Some(node) = event.cluster.node(id).filter(|node| !has_lost_state(&node.status())) else { return Ok(()) };
        event.count_check(Oracle::Replicas);
        let membership = node.membership();
        let epoch_start = event.ghost.epochs().range_at_index(membership.commit_index.next()).first;
        self.check_membership(&membership, epoch_start, event.scenario.is_fleet)
            .and_then(|()| self.check_store(event, node))
            .or_else(|problem| event.violation(Oracle::Replicas, format!("{id}: {problem}")))
    }

    fn check_membership(&mut self, membership: &Membership, epoch_start: Index, is_fleet: bool) -> AuditResult {
        let level = *self.levels.entry(membership.commit_index).or_insert(membership.level);
        audit::compare("feature level", membership.level, level)?;
        // Before the bootstrap, a member does not know the data directories of the voters.
        if membership.voters.is_empty() {
            return Ok(());
        }
        let epoch = membership.in_force.epoch;
        let disks: Vec<_> = membership.voters.values().map(|entry| entry.nonce).collect();
        audit::compare("disks of the voters", &disks, &*self.disks.entry(epoch).or_insert_with(|| disks.clone()))?;
        if membership.bootstrapped.is_none() {
            return Ok(());
        }
        // A member whose log ends before its epoch reports what that part of the log says, so its commit index matters.
        let is_log_behind = epoch_start < membership.in_force.first;
        let position = if is_log_behind { membership.commit_index } else { epoch_start };
        let first = self.memberships.entry((epoch, position)).or_insert_with(|| membership.clone());
        audit::compare("reservations", &membership.reservations, &first.reservations)?;
        audit::compare("bootstrap information", &membership.bootstrapped, &first.bootstrapped)?;
        audit::compare("first configuration", &membership.genesis, &first.genesis)?;
        // Until the first change, each member takes the addresses from its own command line. In a fleet, those differ.
        if is_fleet && epoch_start <= Index(1) {
            return Ok(());
        }
        audit::compare("peer addresses and zones", logged_addresses(membership), logged_addresses(first))
    }

    #[inline(never)]
    fn check_store(&mut self, event: &Event<'_>, node: &Node<AnyService>) -> AuditResult {
        let applied = node.applied();
        let Some(store) = node.service().store() else { return Ok(()) };
        // The model has no state for a restored cluster that has not started.
        if applied == Index::ZERO || node.origin().is_waiting() || store.bytes() > STORE_BYTES_MAX {
            return Ok(());
        }
        let parts = snapshot_of(store.clone());
        if let Some(first) = self.snapshots.get(&applied) {
            return audit::require(parts == *first, "its store differs from that of another member at the same index");
        }
        let restored = restore(store, &parts).ok_or_else(|| Inconsistency("its snapshot cannot be restored".into()))?;
        let model = event.model();
        let state = model.states_during((applied, applied)).next().expect("a member has a state");
        if let Some(difference) =
            state.difference(&restored).or_else(|| model.model.archived_difference(state, &restored))
        {
            return Err(Inconsistency(format!("after a restart from its snapshot, {difference}")));
        }
        check_hash_covers_change(store, &parts, &mut Random::new(event.choose(), RANDOM_STREAM, applied.0 as u32))?;
        self.snapshots.insert(applied, parts);
        Ok(())
    }
}

/// The parts of the voters' addresses that come from the log. Each member publishes the other parts itself.
fn logged_addresses(membership: &Membership) -> Vec<(Option<&str>, &str)> {
    membership.voters.values().map(|entry| (entry.addresses.peer.as_deref(), entry.addresses.zone.as_str())).collect()
}

fn snapshot_of(mut store: Store) -> Parts {
    let mut parts = Vec::new();
    store.snapshot_begin();
    loop {
        let mut part = Vec::new();
        match store.snapshot_next(&mut part) {
            Captured::Returned => parts.push(part),
            Captured::Skipped => {}
            Captured::End => return parts,
        }
    }
}

/// A store with the settings of `original`, and the contents in `parts`. `None` if a part is rejected.
fn restore(original: &Store, parts: &Parts) -> Option<Store> {
    let mut store = original.blank();
    parts.iter().all(|part| store.restore(part)).then_some(store)
}

/// Drops one part of a snapshot, or flips one of its bits. If that yields another store, its hash must differ too.
fn check_hash_covers_change(original: &Store, parts: &Parts, random: &mut Random) -> AuditResult {
    // Each kind of part is equally likely, because most parts are keys and changes.
    let mut tags: Vec<u8> = parts.iter().map(|part| part[0]).collect();
    tags.dedup();
    let tag = *random.pick(&tags);
    let position = *random.pick(&Vec::from_iter((0..parts.len()).filter(|position| parts[*position][0] == tag)));
    let mut altered = parts.clone();
    if random.one_in(4) {
        altered.remove(position);
    } else {
        let offset = random.below(parts[position].len() as u64) as usize;
        altered[position][offset] ^= 1 << random.below(8);
    }
    let hash_of = |store: &Store| (store.fingerprint(), store.revision());
    let same_hash = restore(original, &altered).filter(|store| hash_of(store) == hash_of(original));
    if same_hash.is_some_and(|store| snapshot_of(store) != *parts) {
        return Err(Inconsistency(format!("its state hash does not cover a snapshot part with the tag {tag:#x}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixture::Fixture;
    use iosdb_core::{Addresses, ClusterId, MembershipEntry, NodeId, message::BootstrapInfo};

    #[test]
    fn members_agree_on_the_feature_level_the_voting_data_directories_and_the_zones() {
        let membership = |level, nonce, zone: &str| {
            let addresses = Addresses { zone: zone.into(), ..Addresses::default() };
            let entry = MembershipEntry { nonce: DataDirectoryId(nonce), addresses, silent: None, commit_index: None };
            let bootstrapped = Some(BootstrapInfo { cluster: ClusterId(1), disks: Vec::new(), genesis: 0 });
            Membership {
                level,
                voters: [(NodeId(0), entry)].into(),
                bootstrapped,
                ..Fixture::new("").nodes[0].membership()
            }
        };
        let mut oracle = Replicas::default();
        let cases = [(1, 1, "a", true), (1, 1, "a", true), (2, 1, "a", false), (1, 2, "a", false), (1, 1, "b", false)];
        for (level, nonce, zone, agrees) in cases {
            assert_eq!(oracle.check_membership(&membership(level, nonce, zone), Index(1), false).is_ok(), agrees);
        }
    }
}
