//! A sorted set in a deque, fast for changes at both ends.

use alloc::collections::VecDeque;

/// Distinct values in ascending order.
///
/// The client gives its requests ascending ids (*tags*). Its attempts to send a request time out in the order in which
/// they were made, and most responses arrive in that order too. So nearly every insertion or removal is at one end of
/// the deque, and costs almost nothing. Any other insertion or removal moves at most half of the values.
#[derive(Clone, Debug)]
pub(super) struct SortedSet<T>(VecDeque<T>);

impl<T> Default for SortedSet<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T: Ord + Copy> SortedSet<T> {
    pub fn insert(&mut self, value: T) {
        if self.0.back().is_none_or(|last| *last < value) {
            self.0.push_back(value);
        } else if let Err(position) = self.0.binary_search(&value) {
            self.0.insert(position, value);
        }
    }

    pub fn remove(&mut self, value: T) {
        if self.0.front() == Some(&value) {
            self.0.pop_front();
        } else if self.0.back() == Some(&value) {
            self.0.pop_back();
        } else if let Ok(position) = self.0.binary_search(&value) {
            self.0.remove(position);
        }
    }

    pub fn first(&self) -> Option<T> {
        self.0.front().copied()
    }

    pub fn first_above(&self, value: T) -> Option<T> {
        self.0.get(self.0.partition_point(|other| *other <= value)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{collections::BTreeSet, vec::Vec};

    #[test]
    fn behaves_like_a_btree_set_under_inserts_and_removals() {
        let mut sorted = SortedSet::default();
        let mut model = BTreeSet::new();
        let mut random = 1u32;
        for _ in 0..10_000 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let value = random >> 27;
            if random >> 16 & 1 == 0 {
                sorted.insert(value);
                model.insert(value);
            } else {
                sorted.remove(value);
                model.remove(&value);
            }
            assert_eq!(sorted.0.iter().collect::<Vec<_>>(), model.iter().collect::<Vec<_>>());
            assert_eq!(sorted.first(), model.first().copied());
            assert_eq!(sorted.first_above(value), model.range(value + 1..).next().copied());
        }
    }
}
