//! A wrapper around the crate `slab`, which reuses its keys. Each key here also has a generation, so that a stale key
//! finds nothing instead of a newer value.

/// The low bits of a key are its slot index, and the next 32 its generation. The top bits stay free for callers' tags.
const SLOT_BITS: u32 = 24;

/// Values by key, with constant-time access.
#[derive(Debug)]
pub struct Slab<T> {
    /// Each value with its full key, including the generation.
    slots: slab::Slab<(u64, T)>,
    /// Counts removals. It wraps long after any stale key is gone.
    generation: u32,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { slots: slab::Slab::new(), generation: 0 }
    }
}

impl<T> Slab<T> {
    /// The key that the next inserted value will get.
    pub fn next_key(&self) -> u64 {
        u64::from(self.generation) << SLOT_BITS | self.slots.vacant_key() as u64
    }

    /// Inserts a value and returns its key.
    pub fn insert(&mut self, value: T) -> u64 {
        let key = self.next_key();
        let slot = self.slots.insert((key, value));
        assert!(slot < 1 << SLOT_BITS, "the connection limits keep a slab far below 2^24 slots");
        key
    }

    pub fn remove(&mut self, key: u64) -> Option<T> {
        self.get(key)?;
        self.generation = self.generation.wrapping_add(1);
        Some(self.slots.remove(slot_of(key)).1)
    }

    pub fn get(&self, key: u64) -> Option<&T> {
        self.slots.get(slot_of(key)).and_then(|(current, value)| (*current == key).then_some(value))
    }

    pub fn get_mut(&mut self, key: u64) -> Option<&mut T> {
        self.slots.get_mut(slot_of(key)).and_then(|(current, value)| (*current == key).then_some(value))
    }

    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.slots.iter().map(|(_, (key, value))| (*key, value))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut T)> {
        self.slots.iter_mut().map(|(_, (key, value))| (*key, value))
    }
}

#[inline]
fn slot_of(key: u64) -> usize {
    key as usize & ((1 << SLOT_BITS) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn keys_are_never_reused() {
        let mut slab = Slab::default();
        let keys: Vec<u64> = ["a", "b", "c"].into_iter().map(|value| slab.insert(value)).collect();
        assert_eq!(slab.remove(keys[1]), Some("b"));
        assert_eq!((slab.remove(keys[1]), slab.get(keys[1]), slab.len()), (None, None, 2));
        let next = slab.next_key();
        assert_eq!(slab.insert("d"), next);
        assert!(!keys.contains(&next));
        assert_eq!((slab.get(next), slab.get(keys[1]), slab.get(99)), (Some(&"d"), None, None));
        assert!(slab.get_mut(next).is_some() && slab.get_mut(keys[1]).is_none());
        assert_eq!(slab.iter().map(|(_, value)| *value).collect::<Vec<_>>(), ["a", "d", "c"]);
        assert_eq!(slot_of(slab.insert("e")), 3);
    }
}
