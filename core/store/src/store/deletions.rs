//! The index of deleted keys: an ordered map from each key to the position of its deletion.
//!
//! A scan needs only the deletions after some position. It must not be charged work for skipping the others, because
//! members differ in how many compacted deletions they have in memory, and the charge must be the same on all members.
//! So the map is a B-tree that records the newest position in each subtree, and a scan never enters a subtree that has
//! no deletion new enough.

use super::{history::Position, key::Key};
use alloc::vec::Vec;

/// A node is split when it has this many items. Nodes are not merged, but removed when they are empty.
const FANOUT: usize = 32;
/// A node frees its spare capacity once its length falls below its capacity divided by this number.
const SHRINK_DIVISOR: usize = 4;

/// A node of the tree. Only the root may be empty.
#[derive(Clone, Debug, Default)]
pub(super) struct DeletionTree {
    /// In a leaf, the deletions. Otherwise, the first key and the newest position of each child.
    items: Vec<(Key, Position)>,
    children: Vec<DeletionTree>,
}

impl DeletionTree {
    pub fn get(&self, key: &Key) -> Option<Position> {
        let index = self.count_up_to(key).checked_sub(1)?;
        match self.children.get(index) {
            Some(child) => child.get(key),
            None => (self.items[index].0 == *key).then_some(self.items[index].1),
        }
    }

    pub fn insert(&mut self, key: Key, position: Position) {
        if let Some(right) = self.insert_below(key, position) {
            let left = core::mem::take(self);
            *self = Self { items: [left.parent_item(), right.parent_item()].into(), children: [left, right].into() };
        }
    }

    /// Returns the new right sibling, if this node was split.
    fn insert_below(&mut self, key: Key, position: Position) -> Option<Self> {
        let count = self.count_up_to(&key);
        let index = count.saturating_sub(1);
        if let Some(child) = self.children.get_mut(index) {
            let right = child.insert_below(key, position);
            self.items[index] = child.parent_item();
            if let Some(right) = right {
                self.items.insert(index + 1, right.parent_item());
                self.children.insert(index + 1, right);
            }
        } else if count > 0 && self.items[index].0 == key {
            self.items[index].1 = position;
        } else {
            self.items.insert(count, (key, position));
        }
        (self.items.len() == FANOUT).then(|| Self {
            items: self.items.split_off(FANOUT / 2),
            children: self.children.split_off(self.children.len() / 2),
        })
    }

    pub fn remove(&mut self, key: &Key) -> Option<Position> {
        let index = self.count_up_to(key).checked_sub(1)?;
        if self.items.len() * SHRINK_DIVISOR < self.items.capacity() {
            self.items.shrink_to_fit();
            self.children.shrink_to_fit();
        }
        let Some(child) = self.children.get_mut(index) else {
            return (self.items[index].0 == *key).then(|| self.items.remove(index).1);
        };
        let position = child.remove(key)?;
        if child.items.is_empty() {
            self.items.remove(index);
            self.children.remove(index);
        } else {
            self.items[index] = child.parent_item();
        }
        Some(position)
    }

    /// The deletions at `oldest` or later, in the order of their keys, starting at `from`.
    pub fn range<'d>(&'d self, from: &Key, oldest: Position) -> impl Iterator<Item = (&'d Key, Position)> + use<'d> {
        // The nodes from the root down, each with the index of its next item.
        let mut path = Vec::new();
        let mut node = Some(self);
        while let Some(parent) = node {
            let next = parent.items.partition_point(|(key, _)| key < from);
            path.push((parent, next));
            node = next.checked_sub(1).and_then(|index| parent.children.get(index));
        }
        core::iter::from_fn(move || {
            loop {
                let (node, next) = path.pop()?;
                let Some(index) = (next..node.items.len()).find(|index| node.items[*index].1 >= oldest) else {
                    continue;
                };
                path.push((node, index + 1));
                match node.children.get(index) {
                    Some(child) => path.push((child, 0)),
                    None => return Some((&node.items[index].0, node.items[index].1)),
                }
            }
        })
    }

    pub fn has_deletion_since(&self, oldest: Position) -> bool {
        self.items.iter().any(|(_, position)| *position >= oldest)
    }

    fn count_up_to(&self, key: &Key) -> usize {
        self.items.partition_point(|(other, _)| other <= key)
    }

    /// The item that represents this node in its parent.
    fn parent_item(&self) -> (Key, Position) {
        let newest = self.items.iter().fold(0, |newest, (_, position)| position.0.max(newest));
        (self.items[0].0.clone(), Position(newest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeMap;
    use iosdb_core::service::hash_words;

    #[test]
    fn deletions_are_found_as_in_an_ordered_map() {
        let mut tree = DeletionTree::default();
        let mut map = BTreeMap::new();
        for step in 0..10_000 {
            let random_below = |limit| hash_words([step, limit]) % limit;
            let key = Key::new(&random_below(3000).to_be_bytes());
            let position = Position(random_below(500));
            assert_eq!(tree.get(&key), map.get(&key).copied());
            if step % 50 == 0 {
                let expected = map
                    .range(&key..)
                    .map(|(key, deleted_at)| (key, *deleted_at))
                    .filter(|(_, deleted_at)| *deleted_at >= position);
                assert!(tree.range(&key, position).eq(expected));
            }
            if random_below(3) == 0 {
                assert_eq!(tree.remove(&key), map.remove(&key));
            } else {
                tree.insert(key.clone(), position);
                map.insert(key, position);
            }
        }
        assert!(!tree.children[0].children.is_empty(), "the tree has three levels");
        map.iter().for_each(|(key, position)| assert_eq!(tree.remove(key), Some(*position)));
        assert_eq!((tree.items.len(), tree.children.len()), (0, 0));
    }
}
