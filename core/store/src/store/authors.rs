//! The table of authors. An author is the client that made a change or was granted a lease. Entries, changes and leases
//! refer to a row of the table by its id.
//!
//! A row exists exactly while a current entry, a lease or a retained change refers to it, and a new row takes the
//! lowest free id. So a snapshot needs only the ids and names of the rows. A member that restores the snapshot counts
//! the references again.
//!
//! Clients choose their own program names, so the size of the table must be limited. *Detailed* rows, which include the
//! program's name, may fill three quarters of the table. A tenant (a user, or the address of a client without a user)
//! gets another detailed row only if the tenant has fewer rows than are still free in those three quarters. Otherwise
//! the tenant gets one *short* row with just its user or address. So a client that invents many names can still be
//! identified, and does not crowd out other clients.

use super::table::Table;
use crate::Author;
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use iosdb_core::{
    Revision,
    audit::{self, AuditResult},
    fair::{Shares, Tenant},
};

/// The tag of a row in a snapshot.
pub(super) const AUTHOR: u8 = 33;

pub(super) type AuthorId = u16;
/// The number of bits that a stored timestamp has for the id of its author.
pub(super) const ID_BITS: u32 = 14;
pub(super) const UNKNOWN: AuthorId = 0;
pub(super) const LEASE_EXPIRY: AuthorId = 1;
const FIRST_ROW: AuthorId = 2;

/// The references that keep a row in the table.
#[derive(Clone, Copy, Debug, Default)]
struct References {
    /// The number of *holders*: current entries and leases that refer to the row.
    holders: u64,
    /// The revision of the last change that refers to the row, either as the change's author or as the author of the
    /// replaced entry.
    last_change: Revision,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Authors {
    /// The encoded authors. Each name starts with the lengths of the address and of the user, one byte each. The
    /// address, the user and the program name follow, as [`Author::from_parts`] takes them.
    pub names: Table<AuthorId, Vec<u8>, AUTHOR>,
    ids: BTreeMap<Vec<u8>, AuthorId>,
    /// Indexed by the id minus [`FIRST_ROW`].
    references: Vec<References>,
    /// The unused ids below [`Authors::next_new_id`].
    free_ids: BTreeSet<AuthorId>,
    /// The rows without holders, ordered by their last change.
    rows_without_holders: BTreeSet<(Revision, AuthorId)>,
    rows_by_tenant: Shares,
    /// Rows that were removed from the table, by their id and the revision of their last change. They are kept while
    /// compacted changes that refer to them are still in memory. Not replicated.
    retired: BTreeMap<(AuthorId, Revision), Vec<u8>>,
    /// The keys of `retired`, ordered by the revision.
    retired_by_age: BTreeSet<(Revision, AuthorId)>,
    /// A cache of the name that was looked up last, with its id if it has a row. The cache helps because consecutive
    /// requests often come from the same client.
    last_lookup: (Vec<u8>, Option<AuthorId>),
}

impl PartialEq for Authors {
    fn eq(&self, other: &Self) -> bool {
        self.names == other.names
    }
}

impl Eq for Authors {}

/// Splits an encoded name into the address, the user and the program name.
#[inline]
fn split_name(name: &[u8]) -> Option<[&[u8]; 3]> {
    let ([address_len, user_len], rest) = name.split_first_chunk()?;
    let (address, rest) = rest.split_at_checked(usize::from(*address_len))?;
    let (user, program) = rest.split_at_checked(usize::from(*user_len))?;
    Some([address, user, program])
}

fn author_of(name: &[u8]) -> Author<'_> {
    split_name(name).map_or(Author::Unknown, Author::from_parts)
}

fn tenant_of(name: &[u8]) -> Tenant {
    let author = author_of(name);
    author.user().map(Tenant::of_user).or(author.address().map(Tenant::of_address)).unwrap_or_default()
}

impl Authors {
    pub fn get(&self, id: AuthorId) -> Author<'_> {
        match id {
            LEASE_EXPIRY => Author::LeaseExpiry,
            _ => self.names.get(&id).map_or(Author::Unknown, |name| author_of(name)),
        }
    }

    /// Identifies the row that `id` referred to at `revision`, for [`Authors::get_row`]. The id alone is not enough: if
    /// that revision is compacted, the row may have been removed, and its id reused.
    #[inline]
    pub fn row_at(&self, id: AuthorId, revision: Revision) -> (AuthorId, Revision) {
        let current = (id, Revision(u64::MAX));
        self.retired.range((id, revision)..current).next().map_or(current, |(row, _)| *row)
    }

    pub fn get_row(&self, row: (AuthorId, Revision)) -> Author<'_> {
        self.retired.get(&row).map_or_else(|| self.get(row.0), |name| author_of(name))
    }

    /// Drops the retired rows that no change in memory refers to.
    #[inline]
    pub fn free_retired(&mut self, oldest_in_memory: Revision) {
        // Some changes of the revision just before `oldest_in_memory` may still be in memory.
        while let Some(&(last_change, id)) = self.retired_by_age.first()
            && last_change.next() < oldest_in_memory
        {
            self.retired_by_age.pop_first();
            self.retired.remove(&(id, last_change));
        }
    }

    pub fn exists(&self, id: AuthorId) -> bool {
        id < FIRST_ROW || self.names.contains_key(&id)
    }

    /// Finds or adds the row of an author. A new row is removed again by the next [`Authors::remove_unreferenced`],
    /// unless something refers to the row by then.
    #[inline]
    pub fn intern(&mut self, parts: [&[u8]; 3], rows_max: usize) -> AuthorId {
        match &self.last_lookup {
            (name, Some(id)) if split_name(name) == Some(parts) => *id,
            _ => self.find(parts).unwrap_or_else(|| self.add(parts, rows_max)),
        }
    }

    fn find(&mut self, parts @ [address, user, program]: [&[u8]; 3]) -> Option<AuthorId> {
        // The name of a real caller never exceeds 255 bytes, but an archive may contain anything.
        if !(1..=usize::from(u8::MAX)).contains(&(address.len() + user.len() + program.len())) {
            return Some(UNKNOWN);
        }
        let (name, id) = &mut self.last_lookup;
        name.clear();
        name.extend_from_slice(&[address.len() as u8, user.len() as u8]);
        parts.iter().for_each(|part| name.extend_from_slice(part));
        *id = self.ids.get(name).copied();
        *id
    }

    /// Adds the name that [`Authors::find`] has just failed to find and has left in `last_lookup`. If the tenant may
    /// not have another detailed row, finds or adds the tenant's short row instead.
    #[cold]
    fn add(&mut self, [address, user, _]: [&[u8]; 3], rows_max: usize) -> AuthorId {
        let rows_max = rows_max.min((1 << ID_BITS) - usize::from(FIRST_ROW));
        if self.names.len() + self.rows_by_tenant.of(tenant_of(&self.last_lookup.0)) >= rows_max * 3 / 4 {
            if let Some(id) = self.find([if user.is_empty() { address } else { &[] }, user, &[]]) {
                return id;
            }
            if self.names.len() >= rows_max {
                return UNKNOWN;
            }
        }
        let id = self.free_ids.pop_first().unwrap_or(self.next_new_id());
        self.insert(id, self.last_lookup.0.clone());
        id
    }

    fn next_new_id(&self) -> AuthorId {
        FIRST_ROW + self.references.len() as AuthorId
    }

    fn insert(&mut self, id: AuthorId, name: Vec<u8>) {
        let index = usize::from(id - FIRST_ROW);
        self.free_ids.extend(self.next_new_id()..id);
        self.references.resize(self.references.len().max(index + 1), References::default());
        self.references[index] = References::default();
        self.rows_without_holders.insert((Revision(0), id));
        self.rows_by_tenant.add(tenant_of(&name), 1);
        self.ids.insert(name.clone(), id);
        self.names.set(id, Some(name));
    }

    /// Changes a row's count of holders by `holders_delta`. `change` is the revision of a change that refers to the
    /// row, or 0 if there is no such change.
    #[inline]
    pub fn adjust_references(&mut self, id: AuthorId, holders_delta: i64, change: Revision) {
        let Some(index) = id.checked_sub(FIRST_ROW) else { return };
        let References { holders, last_change } = &mut self.references[usize::from(index)];
        if *holders == 0 {
            self.rows_without_holders.remove(&(*last_change, id));
        }
        *holders = holders.checked_add_signed(holders_delta).expect("each holder was counted");
        *last_change = change.max(*last_change);
        if *holders == 0 {
            self.rows_without_holders.insert((*last_change, id));
        }
    }

    /// Removes the rows that nothing refers to. References from changes before `compacted` are ignored.
    #[inline]
    pub fn remove_unreferenced(&mut self, compacted: Revision) {
        while let Some(&(last_change, id)) = self.rows_without_holders.first()
            && last_change < compacted.max(Revision(1))
        {
            self.rows_without_holders.pop_first();
            let name = self.names.set(id, None).expect("an idle row exists");
            self.rows_by_tenant.subtract(tenant_of(&name), 1);
            self.ids.remove(&name);
            self.free_ids.insert(id);
            self.retired.insert((id, last_change), name);
            self.retired_by_age.insert((last_change, id));
            self.last_lookup.1 = None;
        }
    }

    /// Restores a row of a snapshot. Returns `None` if it is invalid.
    pub fn restore(&mut self, row: &[u8]) -> Option<()> {
        let (id, name) = self.names.decode(row)?;
        ((self.next_new_id()..1 << ID_BITS).contains(&id) && !self.ids.contains_key(&name))
            .then(|| self.insert(id, name))
    }

    /// `references` lists every reference to an author: the id, and whether the reference comes from a holder.
    pub fn audit(&self, references: impl Iterator<Item = (AuthorId, bool)>, has_snapshot: bool) -> AuditResult {
        let mut holders = BTreeMap::new();
        for (id, is_holder) in references.filter(|(id, _)| *id >= FIRST_ROW) {
            *holders.entry(id).or_insert(0) += u64::from(is_holder);
        }
        let stored_counts = self.names.keys().map(|id| (*id, self.references[usize::from(id - FIRST_ROW)].holders));
        audit::compare("authors and their holders", stored_counts.collect(), holders)?;
        audit::compare("ids of authors", self.ids.len() + self.free_ids.len(), self.references.len())?;
        let tenants = self.names.values().map(|name| (tenant_of(name), 1));
        audit::compare("authors of each tenant", &self.rows_by_tenant, &tenants.collect())?;
        self.names.audit(has_snapshot)
    }
}
