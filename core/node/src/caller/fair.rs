//! Fair shares of queues and limits, so that a flood from one [`Tenant`] delays that tenant and not the others.

use crate::{
    audit::{self, AuditResult},
    time::{Nanos, Time},
};
use alloc::collections::{BTreeMap, VecDeque, btree_map::Entry};
use core::net::IpAddr;
use xxhash_rust::xxh3::xxh3_64;

/// The bytes that a tenant may take from a [`FairQueue`] in one turn. The last item of a turn may go over this limit.
const QUANTUM_BYTES: isize = 4 << 10;
/// Once a limit is reached, tenants with little usage may still use a reserve of `limit / RESERVE_DIVISOR`. See
/// [`has_capacity`].
const RESERVE_DIVISOR: usize = 8;

/// The unit of fairness: a user, or the IP address of an unauthenticated caller. See [`crate::CallerRef::tenant`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Tenant(pub u64);

impl Tenant {
    pub fn of_user(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()))
    }

    #[inline]
    pub fn of_address(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V4(address) => address.to_bits().into(),
            IpAddr::V6(address) => xxh3_64(&address.octets()),
        })
    }
}

/// Whether a tenant may take more of a resource. `tenant_usage` is the amount that this tenant holds, and `total` is
/// the amount that all tenants hold together. The result is always true while `total` is below `limit`. Beyond that, a
/// reserve of `limit / 8` is open to any tenant whose usage is less than the remaining reserve. So one flooding tenant
/// gets `limit`, a second gets half of the reserve, and light users are still admitted.
#[inline]
pub fn has_capacity(tenant_usage: usize, total: usize, limit: usize) -> bool {
    total < limit || tenant_usage + total < limit.saturating_add(limit.div_ceil(RESERVE_DIVISOR))
}

/// Per-tenant usage of a resource.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Shares {
    /// Tenants with zero usage have no entry.
    by_tenant: BTreeMap<Tenant, usize>,
    total: usize,
}

impl Shares {
    pub fn total(&self) -> usize {
        self.total
    }

    pub fn of(&self, tenant: Tenant) -> usize {
        self.by_tenant.get(&tenant).copied().unwrap_or(0)
    }

    /// The tenant that holds the most, with its amount.
    pub fn largest(&self) -> Option<(Tenant, usize)> {
        self.by_tenant.iter().map(|(tenant, amount)| (*tenant, *amount)).max_by_key(|(_, amount)| *amount)
    }

    /// Whether `tenant` may take more, by the rule of [`has_capacity`].
    pub fn has_capacity(&self, tenant: Tenant, limit: usize) -> bool {
        self.total < limit || has_capacity(self.of(tenant), self.total, limit)
    }

    /// Adds `amount`, which must not be zero, to the tenant's usage.
    pub fn add(&mut self, tenant: Tenant, amount: usize) {
        *self.by_tenant.entry(tenant).or_default() += amount;
        self.total += amount;
    }

    pub fn subtract(&mut self, tenant: Tenant, amount: usize) {
        let Entry::Occupied(mut entry) = self.by_tenant.entry(tenant) else { unreachable!("the amount was added") };
        *entry.get_mut() -= amount;
        self.total -= amount;
        if *entry.get() == 0 {
            entry.remove();
        }
    }
}

impl FromIterator<(Tenant, usize)> for Shares {
    fn from_iter<I: IntoIterator<Item = (Tenant, usize)>>(amounts: I) -> Self {
        let mut shares = Self::default();
        amounts.into_iter().for_each(|(tenant, amount)| shares.add(tenant, amount));
        shares
    }
}

/// A token bucket for each tenant. A bucket is stored as the time at which it will be full again.
#[derive(Clone, Default, Debug)]
pub struct TokenBuckets(BTreeMap<Tenant, Time>);

impl TokenBuckets {
    /// Takes tokens from the tenant's bucket. Tokens are measured in time: `cost` is how long the bucket needs to
    /// regain them. `burst` is the bucket's capacity: the call fails if the bucket already needs longer than `burst` to
    /// become full. The error says how long the tenant has to wait.
    pub fn take(&mut self, now: Time, tenant: Tenant, cost: Nanos, burst: Nanos) -> Result<(), Nanos> {
        if !self.0.contains_key(&tenant) {
            // A full bucket needs no entry, so the map does not grow with tenants that have left.
            self.0.retain(|_, full_at| *full_at > now);
        }
        let full_at = self.0.entry(tenant).or_insert(now);
        if *full_at > now + burst {
            return Err(full_at.since(now + burst));
        }
        *full_at = now.max(*full_at) + cost;
        Ok(())
    }

    /// Returns tokens that the tenant has just taken.
    pub fn refund(&mut self, tenant: Tenant, cost: Nanos) {
        self.0.entry(tenant).and_modify(|full_at| *full_at = *full_at - cost);
    }
}

/// A queue in which tenants take turns, and get equal numbers of bytes (deficit round robin). The items of one tenant
/// keep their order. If the only tenant in the queue has just been served, its turn counts as over. So if a second
/// tenant arrives at that point, the second tenant is served first.
///
/// Each tenant with items has its own [`TenantQueue`]. Invariants: `turns` lists the tenant of each such queue exactly
/// once, the first tenant in `turns` has credit, and no tenant's queue is empty.
#[derive(Clone, Debug)]
pub struct FairQueue<T> {
    queues: BTreeMap<Tenant, TenantQueue<T>>,
    /// The tenants in the order in which they will be served.
    turns: VecDeque<Tenant>,
    /// Whether a new tenant may go ahead of the only existing tenant. True if the tenant that was served last still had
    /// items afterwards, and no tenant's queue has been created since.
    may_overtake: bool,
    len: usize,
    bytes: usize,
    /// An empty buffer, kept so that the next tenant's queue can reuse its allocation.
    spare: VecDeque<(usize, T)>,
}

/// The items of one tenant, each with its size in bytes.
#[derive(Clone, Debug)]
struct TenantQueue<T> {
    items: VecDeque<(usize, T)>,
    bytes: usize,
    /// The bytes that the tenant may still take in its turn. A negative credit is a debt that shortens later turns.
    credit: isize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            turns: VecDeque::new(),
            may_overtake: false,
            len: 0,
            bytes: 0,
            spare: VecDeque::new(),
        }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of a tenant's items, and their total size in bytes.
    pub fn usage(&self, tenant: Tenant) -> (usize, usize) {
        self.queues.get(&tenant).map_or((0, 0), |queue| (queue.items.len(), queue.bytes))
    }

    /// Suppose that `tenant` adds an item of `item_bytes`, and nothing else arrives. Returns a conservative estimate of
    /// the bytes that will be dequeued up to and including that item.
    pub fn bytes_until_dequeued(&self, tenant: Tenant, item_bytes: usize) -> usize {
        let tenants = self.queues.len() + usize::from(!self.queues.contains_key(&tenant));
        (self.usage(tenant).1 + item_bytes).saturating_mul(tenants).min(self.bytes + item_bytes)
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.queues.values().flat_map(|queue| queue.items.iter().map(|(_, item)| item))
    }

    /// The next item to be dequeued.
    #[inline]
    pub fn front(&self) -> Option<&T> {
        self.front_of(*self.turns.front()?)
    }

    #[inline]
    pub fn front_of(&self, tenant: Tenant) -> Option<&T> {
        self.queues.get(&tenant)?.items.front().map(|(_, item)| item)
    }

    /// The first item of each tenant.
    pub fn fronts(&self) -> impl Iterator<Item = &T> {
        self.queues.values().map(|queue| &queue.items[0].1)
    }

    /// The last item of the tenant whose turn comes last.
    pub fn back(&self) -> Option<&T> {
        self.queues[self.turns.back()?].items.back().map(|(_, item)| item)
    }

    /// Finds an item by binary search. Each tenant's items must be sorted by `key_of`.
    pub fn find_mut<K: Ord>(&mut self, key: &K, key_of: impl Fn(&T) -> K) -> Option<&mut T> {
        self.queues.values_mut().find_map(|queue| {
            let position = queue.items.binary_search_by_key(key, |(_, item)| key_of(item)).ok()?;
            Some(&mut queue.items[position].1)
        })
    }

    #[inline]
    pub fn push_back(&mut self, tenant: Tenant, bytes: usize, item: T) {
        self.account_for_item(tenant, bytes).push_back((bytes, item));
    }

    /// Adds an item before the other items of its tenant.
    pub fn push_front(&mut self, tenant: Tenant, bytes: usize, item: T) {
        self.account_for_item(tenant, bytes).push_front((bytes, item));
    }

    /// Adds one item of `bytes` to the totals, and creates the tenant's queue if necessary. Returns the tenant's items,
    /// into which the caller must insert the new item.
    #[inline]
    fn account_for_item(&mut self, tenant: Tenant, bytes: usize) -> &mut VecDeque<(usize, T)> {
        let queue = self.queues.entry(tenant).or_insert_with(|| {
            if core::mem::take(&mut self.may_overtake) && self.turns.len() == 1 {
                self.turns.push_front(tenant);
            } else {
                self.turns.push_back(tenant);
            }
            TenantQueue { items: core::mem::take(&mut self.spare), bytes: 0, credit: QUANTUM_BYTES }
        });
        self.len += 1;
        self.bytes += bytes;
        queue.bytes += bytes;
        &mut queue.items
    }

    pub fn pop_front(&mut self) -> Option<T> {
        self.pop_front_if(|_| true)
    }

    #[inline]
    pub fn pop_front_if(&mut self, predicate: impl FnOnce(&T) -> bool) -> Option<T> {
        let tenant = *self.turns.front()?;
        let queue = self.queues.get_mut(&tenant)?;
        let (bytes, item) = queue.items.pop_front_if(|(_, item)| predicate(item))?;
        self.len -= 1;
        self.bytes -= bytes;
        queue.bytes -= bytes;
        queue.credit -= bytes.cast_signed();
        self.may_overtake = !queue.items.is_empty();
        if queue.items.is_empty() {
            self.spare = core::mem::take(&mut queue.items);
            self.queues.remove(&tenant);
            self.turns.pop_front();
        } else if queue.credit > 0 {
            return Some(item);
        }
        self.rotate_to_next_turn();
        Some(item)
    }

    /// Charges a tenant for extra work on a dequeued item, which reduces the tenant's credit for later turns.
    pub fn charge(&mut self, tenant: Tenant, bytes: usize) {
        if let Some(queue) = self.queues.get_mut(&tenant) {
            queue.credit -= bytes.cast_signed();
            self.rotate_to_next_turn();
        }
    }

    /// Rotates `turns` until the first tenant has credit. Each tenant that is passed over gets a new quantum. A
    /// tenant's debt is forgiven if no other tenant is waiting.
    fn rotate_to_next_turn(&mut self) {
        let is_alone = self.turns.len() == 1;
        while let Some(queue) = self.turns.front().and_then(|first| self.queues.get_mut(first))
            && queue.credit <= 0
        {
            queue.credit = QUANTUM_BYTES + if is_alone { 0 } else { queue.credit };
            self.turns.rotate_left(1);
        }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.queues.retain(|_, queue| {
            queue.items.retain(|(bytes, item)| {
                let is_kept = keep(item);
                if !is_kept {
                    self.len -= 1;
                    self.bytes -= bytes;
                    queue.bytes -= bytes;
                }
                is_kept
            });
            !queue.items.is_empty()
        });
        self.turns.retain(|tenant| self.queues.contains_key(tenant));
        self.rotate_to_next_turn();
    }

    /// Checks the cached totals, and that each item's recorded size matches `bytes_of`.
    pub fn audit(&self, bytes_of: impl Fn(&T) -> usize) -> AuditResult {
        for queue in self.queues.values() {
            let bytes = queue.items.iter().map(|(_, item)| bytes_of(item)).sum();
            audit::compare("queued bytes of a tenant", queue.bytes, bytes)?;
        }
        let bytes = self.queues.values().map(|queue| queue.bytes).sum();
        audit::compare("sums of a fair queue", (self.len, self.bytes), (self.iter().count(), bytes))?;
        audit::compare("turns of a fair queue", self.turns.len(), self.queues.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    const FLOOD: Tenant = Tenant(1);
    const OTHER: Tenant = Tenant(2);

    #[test]
    fn tenants_get_equal_bytes_whatever_the_size_of_their_items() {
        let mut queue = FairQueue::default();
        (0..100).for_each(|number| queue.push_back(FLOOD, 1 << 16, (FLOOD, number)));
        (0..1000).for_each(|number| queue.push_back(OTHER, 1 << 10, (OTHER, number)));
        assert_eq!(queue.bytes_until_dequeued(Tenant(3), 10), 30);
        let dequeued: Vec<_> = (0..650).filter_map(|_| queue.pop_front()).collect();
        let numbers = |tenant| dequeued.iter().filter(move |item| item.0 == tenant).map(|item| item.1);
        assert!(numbers(FLOOD).eq(0..10) && numbers(OTHER).eq(0..640));
        queue.retain(|(tenant, _)| *tenant == FLOOD);
        queue.audit(|_| 1 << 16).unwrap();
        assert_eq!((queue.len(), queue.pop_front()), (90, Some((FLOOD, 10))));
    }

    #[test]
    fn a_new_tenant_overtakes_a_flood_and_does_not_starve_it() {
        let mut queue = FairQueue::default();
        (0..9).for_each(|_| queue.push_back(FLOOD, 1 << 20, FLOOD));
        queue.pop_front();
        for expected in [OTHER, FLOOD] {
            queue.push_back(OTHER, 100, OTHER);
            assert_eq!(queue.pop_front(), Some(expected));
        }
    }

    #[test]
    fn a_charge_delays_only_its_tenant() {
        let mut queue = FairQueue::default();
        [FLOOD, OTHER].into_iter().for_each(|tenant| (0..100).for_each(|_| queue.push_back(tenant, 100, tenant)));
        queue.charge(FLOOD, 1 << 20);
        assert!(core::iter::from_fn(|| queue.pop_front()).eq([[OTHER; 100], [FLOOD; 100]].concat()));
    }

    #[test]
    fn flooding_tenants_leave_capacity_for_others_within_a_bounded_total() {
        let mut shares = Shares::default();
        let mut fill = |tenant| {
            while shares.has_capacity(Tenant(tenant), 1024) {
                shares.add(Tenant(tenant), 1);
            }
            shares.of(Tenant(tenant))
        };
        assert_eq!([1, 2, 3, 4, 5, 6, 7, 8, 9, 10].map(&mut fill), [1024, 64, 32, 16, 8, 4, 2, 1, 1, 0]);
    }
}
