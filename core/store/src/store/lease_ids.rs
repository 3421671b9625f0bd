//! Chooses the ids of new leases.
//!
//! Clients keep a lease id when their cluster is replaced: by a restore, by a takeover, or because it has restarted on
//! an empty directory. If the new cluster issued that id too, they would renew and revoke the lease of another client.
//! Two clusters share no state that could keep their ids apart, so ids are pseudorandom, with 61 bits from the
//! [seed](iosdb_core::service::Watchable::seed_ids) of the batch that grants them.
//!
//! Below feature level 3 there is no seed, and ids are consecutive. Those rules must never change, because they replay
//! existing logs.

use super::Store;
use iosdb_core::{
    LeaseId,
    service::{ApplyContext, hash_words},
    work,
};

/// The lowest pseudorandom id. Consecutive ids stay below it, and pseudorandom ones stay far below 2^63, from where
/// etcd's clients would see them as negative.
const PSEUDORANDOM_ID_MIN: u64 = 1 << 62;

/// The seed of the batch that is being executed. It is not part of the replicated state, so any two values compare as
/// equal.
#[derive(Clone, Copy, Eq, Debug, Default)]
pub(super) struct IdSeed(pub Option<u64>);

impl PartialEq for IdSeed {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The first id to try for the command at this position of its batch.
fn pseudorandom_id(seed: u64, position: u32) -> u64 {
    PSEUDORANDOM_ID_MIN | hash_words([seed, position.into()]) >> 3
}

impl Store {
    /// The id for a grant that names none.
    pub(super) fn new_lease_id(&mut self, context: &ApplyContext) -> LeaseId {
        match self.id_seed.0 {
            Some(seed) => self.first_unused_lease_id(pseudorandom_id(seed, context.position)),
            None if self.leases.id_counter > 0 => self.leases.next_from_counter(),
            // If a batch has more than 65536 grants, their ids run into the range of the next index.
            None => self.first_unused_lease_id(context.index.0 << 16 | u64::from(context.position & 0xffff)),
        }
    }

    /// The new id of the lease with this `number`, counted from 0, when a restored cluster starts.
    pub(super) fn restored_lease_id(&mut self, number: u64) -> LeaseId {
        match self.id_seed.0 {
            Some(seed) => self.first_unused_lease_id(pseudorandom_id(seed, 0) + number),
            None => self.leases.next_from_counter(),
        }
    }

    /// Skips ids that are in use: those of earlier grants in the same request, and those that clients have chosen.
    fn first_unused_lease_id(&self, first: u64) -> LeaseId {
        let used = self.leases.all_ids_from(LeaseId(first)).zip(first..).take_while(|(lease, id)| lease.0 == *id);
        LeaseId(first + used.inspect(|_| self.meter.charge(work::SKIP)).count() as u64)
    }
}
