//! A slab with generational keys: keys are never reused, so a stale key finds nothing.

/// The low bits of a key are its slot index; the bits above count how often the slot was reused.
const SLOT_BITS: u32 = 24;
/// The bits that a key uses. The top bits stay free for callers' tags. A slot's use count wraps after 2^32 uses, long
/// after any stale key is gone.
const KEY_MASK: u64 = (1 << (SLOT_BITS + 32)) - 1;

/// Values by key, with constant-time access.
#[derive(Debug)]
pub struct Slab<T> {
    slots: Vec<Slot<T>>,
    free: Vec<u32>,
    occupied: usize,
}

#[derive(Debug)]
struct Slot<T> {
    /// The key of the present value, or of the last one if the slot is free.
    key: u64,
    value: Option<T>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new(), occupied: 0 }
    }
}

impl<T> Slab<T> {
    /// The key that the next inserted value will get.
    pub fn next_key(&self) -> u64 {
        match self.free.last() {
            Some(slot) => (self.slots[*slot as usize].key + (1 << SLOT_BITS)) & KEY_MASK,
            None => self.slots.len() as u64,
        }
    }

    /// Inserts a value and returns its key.
    pub fn insert(&mut self, value: T) -> u64 {
        let key = self.next_key();
        match self.free.pop() {
            Some(slot) => self.slots[slot as usize] = Slot { key, value: Some(value) },
            None => {
                assert!(self.slots.len() < 1 << SLOT_BITS, "the connection limits keep a slab far below 2^24 slots");
                self.slots.push(Slot { key, value: Some(value) });
            }
        }
        self.occupied += 1;
        key
    }

    pub fn remove(&mut self, key: u64) -> Option<T> {
        let value = self.slot(key)?.value.take()?;
        self.free.push(slot_of(key) as u32);
        self.occupied -= 1;
        Some(value)
    }

    pub fn get(&self, key: u64) -> Option<&T> {
        self.slots.get(slot_of(key)).filter(|slot| slot.key == key)?.value.as_ref()
    }

    pub fn get_mut(&mut self, key: u64) -> Option<&mut T> {
        self.slot(key)?.value.as_mut()
    }

    pub fn len(&self) -> usize {
        self.occupied
    }

    pub fn is_empty(&self) -> bool {
        self.occupied == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.slots.iter().filter_map(|slot| Some((slot.key, slot.value.as_ref()?)))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut T)> {
        self.slots.iter_mut().filter_map(|slot| Some((slot.key, slot.value.as_mut()?)))
    }

    fn slot(&mut self, key: u64) -> Option<&mut Slot<T>> {
        self.slots.get_mut(slot_of(key)).filter(|slot| slot.key == key)
    }
}

/// Appends `key` to a work list, unless it is listed already. The caller keeps one `is_listed` flag for each
/// combination of key and list.
pub fn enqueue_once(list: &mut Vec<u64>, is_listed: &mut bool, key: u64) {
    if !std::mem::replace(is_listed, true) {
        list.push(key);
    }
}

fn slot_of(key: u64) -> usize {
    key as usize & ((1 << SLOT_BITS) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(slab.insert("e"), 3);
    }
}
