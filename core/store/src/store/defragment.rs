//! Moves keys and values to new allocations, so that the allocator can reuse sparse pages.
//!
//! An allocator keeps blocks of similar size together in pages. If most values of one size are deleted, each of their
//! pages may still hold a few values, and is useless for other sizes. Repeating that with several sizes would exhaust
//! the memory although the data stays within its quota. New allocations fill one page after the other. So after one
//! pass, the old pages are empty.
//!
//! A pass changes nothing that a request, a snapshot or the state hash can observe.

use super::{Entry, Store, history::Position, key::Key};
use alloc::sync::Arc;

/// The bytes that one step copies. That takes about a millisecond.
const BYTES_PER_STEP: u64 = 1 << 20;

/// What a pass moves next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Defragmentation {
    /// The entry in this slot, and then those in lower slots. Removing an entry moves the last one into its slot, so in
    /// this direction no entry is missed.
    Entries(usize),
    /// The replaced value of this change, and then those of earlier changes.
    History(Position),
}

impl Store {
    pub(super) fn begin_defragmentation(&mut self) {
        self.defragmentation.get_or_insert(Defragmentation::Entries(self.entries.len()));
    }

    pub(super) fn continue_defragmentation(&mut self) {
        let mut moved_bytes = 0;
        while moved_bytes < BYTES_PER_STEP
            && let Some(position) = self.defragmentation
        {
            self.defragmentation = match position {
                Defragmentation::Entries(slot) => {
                    moved_bytes += self.move_entry(slot);
                    let lower_slot = slot.min(self.entries.len()).checked_sub(1);
                    let newest_change = self.history.end().0.checked_sub(1).map(Position);
                    lower_slot.map(Defragmentation::Entries).or(newest_change.map(Defragmentation::History))
                }
                Defragmentation::History(position) => self.history.in_memory_mut(position).and_then(|change| {
                    change.before.iter_mut().for_each(move_value);
                    moved_bytes += change.weight();
                    position.0.checked_sub(1).map(|earlier| Defragmentation::History(Position(earlier)))
                }),
            };
        }
    }

    /// Returns the weight of the entry, or zero if the slot is empty.
    fn move_entry(&mut self, slot: usize) -> u64 {
        let Some((key, entry)) = self.entries.slot_mut(slot) else { return 0 };
        move_value(entry);
        let weight = entry.weight(key);
        if key.is_on_heap() {
            let moved_key = Key::new(key.as_slice());
            self.leases.replace_key(entry.metadata.lease, &moved_key);
            self.entries.replace_key(slot, moved_key);
        }
        weight
    }
}

/// A value that several entries share stays where it is, because copies would need more memory.
fn move_value(entry: &mut Entry) {
    if Arc::strong_count(&entry.value) == 1 {
        entry.value = Arc::from(&*entry.value);
    }
}

#[cfg(test)]
mod tests {
    use crate::{Operation, Store, store::tests::Harness};
    use alloc::{format, vec::Vec};
    use iosdb_core::{
        LeaseId, Nanos,
        service::{Costs, Integrity, Service},
    };

    fn addresses(store: &Store) -> Vec<*const u8> {
        let live = store.iter().flat_map(|pair| [pair.key.as_ptr(), pair.value.as_ptr()]);
        let changes = store.history.range(store.history.first()..store.history.end());
        live.chain(changes.filter_map(|(_, change)| Some(change.before.as_ref()?.value.as_ptr()))).collect()
    }

    #[test]
    fn a_pass_moves_every_key_and_value_in_several_steps_and_changes_nothing() {
        let mut harness = Harness::default();
        let lease = LeaseId(7);
        harness.run(&[Operation::Grant { lease, ttl: Nanos::secs(60) }]);
        for number in (0..100).chain(0..50) {
            let key = format!("a key that is too long to be stored inline {number}");
            harness.run(&[Operation::put_with_lease(key.as_bytes(), &[1; 20_000], lease)]);
        }
        let store = &mut harness.store;
        let fingerprint = store.fingerprint();
        let old_addresses = addresses(store);
        store.defragment();
        let mut steps = 0;
        while store.has_garbage() {
            store.free_garbage();
            steps += 1;
        }
        assert!(steps >= 3, "{steps}");
        assert!(addresses(store).iter().zip(old_addresses).all(|(new, old)| *new != old));
        assert_eq!((store.fingerprint(), store.audit()), (fingerprint, Ok(())));
    }
}
