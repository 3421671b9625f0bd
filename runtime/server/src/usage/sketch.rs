//! Finds the heavy hitters of a stream: the items with the most weight. Memory and the time per item are fixed.
//!
//! The hash of an item selects a bucket, and each bucket runs the Space-Saving algorithm: a new item replaces the
//! lightest one, and inherits its weight. So an item with more than an eighth of the weight of its bucket is always
//! present. With evenly spread hashes, that threshold is about a thousandth of the stream.
//!
//! Each item also has a *value*, in which the caller keeps its own counters. A new item does not inherit the value of
//! the item that it replaces, so no item is blamed for the traffic of another.

const BUCKETS: usize = 128;
const BUCKET_SIZE: usize = 8;

#[derive(Clone, Debug)]
pub(super) struct HeavyHitters<V> {
    /// Stored apart from weights and values, so that a search reads little memory.
    hashes: Vec<u64>,
    weights: Vec<u64>,
    values: Vec<Option<V>>,
}

impl<V: Clone> Default for HeavyHitters<V> {
    fn default() -> Self {
        let slots = BUCKETS * BUCKET_SIZE;
        Self { hashes: vec![0; slots], weights: vec![0; slots], values: vec![None; slots] }
    }
}

fn bucket(hash: u64) -> std::ops::Range<usize> {
    let first = hash as usize % BUCKETS * BUCKET_SIZE;
    first..first + BUCKET_SIZE
}

impl<V> HeavyHitters<V> {
    /// Adds `weight` to the item with this hash, and returns the item's value. If the item is not present yet, `new`
    /// creates its value.
    #[inline]
    pub(super) fn add(&mut self, hash: u64, weight: u64, new: impl FnOnce() -> V) -> &mut V {
        let slot = self.find(hash).unwrap_or_else(|| {
            let lightest = bucket(hash).min_by_key(|slot| self.weights[*slot]).expect("a bucket has slots");
            self.hashes[lightest] = hash;
            self.values[lightest] = None;
            lightest
        });
        self.weights[slot] += weight;
        self.values[slot].get_or_insert_with(new)
    }

    pub(super) fn get_mut(&mut self, hash: u64) -> Option<&mut V> {
        self.find(hash).and_then(|slot| self.values[slot].as_mut())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &V)> {
        self.hashes.iter().zip(&self.values).filter_map(|(hash, value)| Some((*hash, value.as_ref()?)))
    }

    #[inline]
    fn find(&self, hash: u64) -> Option<usize> {
        bucket(hash).find(|slot| self.hashes[*slot] == hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::service::hash_words;

    fn counted(stream: impl Iterator<Item = u64>) -> HeavyHitters<u64> {
        let mut sketch = HeavyHitters::default();
        stream.for_each(|hash| *sketch.add(hash, 1, || 0) += 1);
        sketch
    }

    #[test]
    fn few_items_are_counted_exactly() {
        let sketch = counted((0..700).map(|number| hash_words([number % 100])));
        assert_eq!(Vec::from_iter(sketch.iter().map(|(_, count)| *count)), [7; 100]);
    }

    #[test]
    fn a_late_heavy_hitter_is_found_among_many_items_and_no_count_is_too_high() {
        let item = |number: u64| if number >= 50_000 && number.is_multiple_of(100) { 0 } else { number + 1 };
        let sketch = counted((0..100_000).map(|number| hash_words([item(number)])));
        assert_eq!(sketch.iter().count(), BUCKETS * BUCKET_SIZE);
        let repeated: Vec<_> = sketch.iter().filter(|(_, count)| **count > 1).collect();
        assert!(matches!(repeated[..], [(hash, 490..=500)] if hash == hash_words([0])), "{repeated:?}");
    }

    #[test]
    fn a_heavy_hitter_displaces_earlier_items_even_if_all_items_share_one_bucket() {
        let earlier = (0..800).map(|number| 1 + number % 8);
        let later = (1000..5000).map(|number| if number % 4 == 0 { 9 } else { number });
        let mut sketch = counted(earlier.chain(later).map(|item| item * BUCKETS as u64));
        assert_eq!(sketch.get_mut(9 * BUCKETS as u64), Some(&mut 1000));
    }
}
