//! Models restored clusters, and checks that a store from a backup or an archive has preserved the model's state.

use super::{Entries, Entry, Lease, State, StoreModel};
use iosdb_core::{
    Caller, Index, LeaseId, Revision, Time,
    backup::RestoredLeases,
    permissions::Action,
    service::{ApplyContext, Permissions, Service, Watchable},
};
use iosdb_store::{
    Operation, OperationReply, Reply, Store,
    auth::{AuthRequest, Subject},
    encode_list,
};
use std::{collections::BTreeMap, rc::Rc};

fn query(store: &Store, operation: Operation<'_>) -> Vec<u8> {
    let mut reply = Vec::new();
    store.query(&encode_list(&[operation]), &mut reply);
    reply
}

impl StoreModel {
    /// Removes what a restore leaves out: the alarms, and the expired or dropped leases with their keys.
    pub fn prepare_restore(&mut self, leases: RestoredLeases) {
        let State { log_time, entries, leases: kept_leases, alarms, .. } = &mut self.state;
        alarms.clear();
        kept_leases.retain(|_, lease| leases == RestoredLeases::Keep && lease.end > *log_time);
        let is_kept = |lease| lease == LeaseId::NONE || kept_leases.contains_key(&lease);
        for entry in entries.clone().iter().filter(|entry| !is_kept(entry.metadata.lease)) {
            entries.replace(&entry.key, None);
            // The key disappears without a change of its own, so its last change now counts as its deletion.
            let last_change = self.changes.iter_mut().rfind(|change| change.after.key == entry.key);
            last_change.expect("a change has written the key").deleted = true;
        }
    }

    /// Starts a restored cluster. Revisions continue at `first`. Every lease gets a new id, and its time starts again.
    pub fn start_restored(&mut self, first: u64) {
        let first_id = self.pseudorandom_lease_id(0).unwrap_or(first);
        let state = &mut self.state;
        let new_ids: BTreeMap<_, _> = state.leases.keys().copied().zip((first_id..).map(LeaseId)).collect();
        let renumber = |entry: &mut Rc<Entry>| {
            let lease = &mut Rc::make_mut(entry).metadata.lease;
            *lease = new_ids.get(lease).copied().unwrap_or(*lease);
        };
        for entry in state.entries.clone().iter() {
            let mut renumbered = entry.clone();
            renumber(&mut renumbered);
            state.entries.replace(&entry.key, Some(renumbered));
        }
        self.changes.iter_mut().for_each(|change| renumber(&mut change.after));
        let restart = |lease: &Lease| Lease { end: state.log_time + lease.ttl, ..*lease };
        state.leases = state.leases.iter().map(|(id, lease)| (new_ids[id], restart(lease))).collect();
        state.revision = Revision(first);
        state.oldest = Revision(first);
        state.next_lease_id = self.id_seed.is_none().then_some(first + new_ids.len() as u64);
        // Undoing the first revision compares it with the revision before, so that one needs a copy too.
        self.entries_by_revision.insert(Revision(first - 1), state.entries.clone());
        self.history.clear();
        self.history_bytes = 0;
    }

    pub fn has_keys_of(&self, revision: Revision, store: &Store) -> bool {
        store.iter().eq(self.entries_at_revision(revision).1.iter().map(|entry| entry.pair()))
    }

    /// Describes the first difference in the keys, leases, users, times or authors.
    pub fn archived_difference(&self, state: &State, store: &Store) -> Option<String> {
        let wrong_part = if store.revision() != state.revision || !self.has_keys_of(state.revision, store) {
            "keys"
        } else if !state.has_same_leases(store) {
            "leases"
        } else if !self.has_same_users(state, store) {
            "users, limits or quotas"
        } else if !state.has_same_owners(store) {
            "owners of leases"
        } else {
            return self.timestamp_difference(state, store);
        };
        Some(format!("its {wrong_part} at revision {} are not those of revision {}", store.revision(), state.revision))
    }

    fn has_same_users(&self, state: &State, store: &Store) -> bool {
        let users = state
            .users
            .users
            .keys()
            .flat_map(|name| [AuthRequest::ShowUser { name }, AuthRequest::PasswordOf { name }]);
        let roles = state.users.roles.keys().map(|name| AuthRequest::ShowRole { name });
        let subjects = state.users.users.keys().map(|name| (Subject::User, name));
        let subjects = subjects.chain(state.users.roles.keys().map(|name| (Subject::Role, name)));
        let limits = subjects.map(|(subject, name)| AuthRequest::ShowLimits { subject, name });
        let lists = [AuthRequest::Users, AuthRequest::Roles, AuthRequest::Quotas];
        let requests =
            users.chain(roles).chain(limits).chain(lists).chain([AuthRequest::Status, AuthRequest::TokenTtl]);
        requests
            .map(Operation::Auth)
            .all(|operation| query(store, operation) == self.read(state, &encode_list(&[operation])))
    }
}

impl State {
    /// The lease with the highest id.
    pub fn newest_lease(&self) -> Option<LeaseId> {
        self.leases.keys().next_back().copied()
    }

    fn has_same_leases(&self, store: &Store) -> bool {
        // A store removes only a few expired leases in each batch, and no longer lists the others. An archive has such
        // a lease until its removal, together with its keys. So only live leases are compared.
        let awaits_removal = |id: &LeaseId| self.leases.get(id).is_some_and(|lease| lease.end <= self.log_time);
        let mut live = self.leases.iter().filter(|(_, lease)| lease.end > self.log_time);
        store.leases().filter(|id| !awaits_removal(id)).eq(live.clone().map(|(id, _)| *id))
            && live.all(|(&lease, expected)| {
                let reply = query(store, Operation::ShowLease { lease, keys: false });
                let Ok(Reply::Outcomes(outcomes)) = Reply::decode(&reply) else { return false };
                matches!(outcomes[..], [OperationReply::Lease { ttl, .. }] if ttl == expected.ttl)
            })
    }

    /// Compares the owners of leases. The store does not report them, so this deletes all keys in a copy of the store,
    /// and compares who may revoke each lease. For a lease without keys, that depends only on its owner.
    fn has_same_owners(&self, store: &Store) -> bool {
        if !self.users.status.is_enabled {
            return true;
        }
        let emptied = State { entries: Entries::default(), ..self.clone() };
        let mut store = store.clone();
        let context =
            ApplyContext { index: Index::ZERO, position: 0, log_time: Time::ZERO, caller: Default::default() };
        // With a lowered limit on deletions, even one long key needs a large request.
        for entry in self.entries.iter() {
            store.apply(
                &context,
                &encode_list(&[Operation::AllowLarge, Operation::delete(&entry.key)]),
                &mut Vec::new(),
            );
        }
        let live = self.leases.iter().filter(|(_, lease)| lease.end > self.log_time);
        live.map(|(&lease, _)| encode_list(&[Operation::Revoke { lease }])).all(|request| {
            self.users.users.keys().all(|name| {
                let caller = Caller::ANONYMOUS.with_user(name).expect("the name is valid");
                let caller = caller.borrowed();
                let action = Action::Request(&request);
                store.authorize(caller, action).is_ok() == emptied.authorize(caller, action).is_ok()
            })
        })
    }
}
