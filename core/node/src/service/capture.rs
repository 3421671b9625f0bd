//! Copy-on-write capture of an ordered map. A *capture* iterates over the map as it was at one point in time, while the
//! live map keeps changing.
//!
//! Keys are returned in order. If a key changes before it has been returned, its original value is saved here first.
//! There is no cost while no capture is running. During a capture, each change costs one look-up, and memory is needed
//! only for the values saved.

use alloc::collections::BTreeMap;
use core::ops::Bound;

/// A capture in progress.
///
/// - `originals` has only keys after `last_returned`. Each has its value at the start of the capture, or `None` if the
///   key did not exist then.
/// - The entries still to return are those of the live map after `last_returned`, overridden by `originals`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Capture<K, V> {
    /// The last key returned.
    last_returned: Option<K>,
    originals: BTreeMap<K, Option<V>>,
}

/// The result of one step of a capture or snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Captured {
    /// A key was returned.
    Returned,
    /// A key was skipped because it did not exist when the capture started.
    Skipped,
    /// All keys have been returned.
    End,
}

impl<K: Ord + Clone, V> Capture<K, V> {
    /// Starts a capture of a map as it is now.
    pub fn begin() -> Self {
        Self { last_returned: None, originals: BTreeMap::new() }
    }

    /// Must be called before `key` is inserted, changed or removed. Saves the key's original value if the capture still
    /// needs it. `value` returns the key's current value, and is called at most once for each key.
    pub fn save_original(&mut self, key: &K, value: impl FnOnce() -> Option<V>) {
        if self.last_returned.as_ref().is_none_or(|last_returned| key > last_returned)
            && !self.originals.contains_key(key)
        {
            self.originals.insert(key.clone(), value());
        }
    }

    /// The number of keys whose original value, or absence, is saved.
    pub fn saved_count(&self) -> usize {
        self.originals.len()
    }

    /// Passes the next key and its value to `take`. `first_after` finds the first key after a bound in the current map.
    pub fn step<'m>(
        &mut self,
        first_after: impl FnOnce(Bound<&K>) -> Option<(&'m K, &'m V)>,
        take: impl FnOnce(&K, &V),
    ) -> Captured
    where
        K: 'm,
        V: 'm,
    {
        let live = first_after(self.last_returned.as_ref().map_or(Bound::Unbounded, Bound::Excluded));
        let (key, value) = match (live, self.originals.first_key_value()) {
            (None, None) => return Captured::End,
            (Some((key, value)), original) if original.is_none_or(|(original_key, _)| key < original_key) => {
                take(key, value);
                self.last_returned = Some(key.clone());
                return Captured::Returned;
            }
            _ => self.originals.pop_first().expect("the arms above handle empty `originals`"),
        };
        if let Some(value) = &value {
            take(&key, value);
        }
        self.last_returned = Some(key);
        if value.is_some() { Captured::Returned } else { Captured::Skipped }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use rand_chacha::{
        ChaCha8Rng,
        rand_core::{Rng, SeedableRng},
    };

    #[test]
    fn capture_ignores_concurrent_changes() {
        for seed in 0..200 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut random = |limit: u64| rng.next_u64() % limit;
            let mut map: BTreeMap<u64, u64> = (0..random(20)).map(|_| (random(30), random(100))).collect();
            let expected: Vec<(u64, u64)> = map.iter().map(|(key, value)| (*key, *value)).collect();
            let mut capture = Capture::begin();
            let mut taken = Vec::new();
            loop {
                for _ in 0..random(4) {
                    let key = random(30);
                    capture.save_original(&key, || map.get(&key).copied());
                    match random(3) {
                        0 => drop(map.remove(&key)),
                        _ => drop(map.insert(key, random(100))),
                    }
                }
                let len_before = taken.len();
                match capture
                    .step(|from| map.range((from, Bound::Unbounded)).next(), |key, value| taken.push((*key, *value)))
                {
                    Captured::Returned => assert_eq!(taken.len(), len_before + 1),
                    Captured::Skipped => assert_eq!(taken.len(), len_before),
                    Captured::End => break,
                }
            }
            assert_eq!(taken, expected, "seed {seed}");
        }
    }
}
