//! An index of key intervals: finds the watches that a change affects.
//!
//! It is an implicit interval tree. The intervals are sorted by their first key, and each subtree is a slice of them,
//! with the middle interval as its root. Each root stores which interval in its subtree ends last, so a search skips
//! the subtrees whose intervals all end before the key. New intervals wait in a short unsorted list, because each
//! rebuild takes time proportional to the size of the whole index.

use crate::{
    audit::{self, AuditResult},
    service::KeyRange,
};
use alloc::{collections::BTreeSet, vec::Vec};

/// Bounds are truncated to this many bytes, because the index compares them with each other at every change.
const BOUND_BYTES_MAX: usize = 1 << 10;
/// An insertion does not rebuild the index while there are at most this many recent intervals.
const RECENT_MIN: usize = 8;
/// A rebuild costs as much as this many visits for each interval.
const REBUILD_VISITS: usize = 8;

/// An interval that contains `keys`, with bounds of at most [`BOUND_BYTES_MAX`] bytes. A wider interval is harmless,
/// because a watch that is woken unnecessarily just finds no events.
pub(super) fn widened_range(keys: &KeyRange) -> KeyRange {
    let cut = |bound: &[u8]| bound[..bound.len().min(BOUND_BYTES_MAX)].to_vec();
    let end = match &keys.end {
        Some(end) if end.len() > BOUND_BYTES_MAX => {
            let last = end[..BOUND_BYTES_MAX].iter().rposition(|byte| *byte < u8::MAX);
            last.map(|last| [&end[..last], &[end[last] + 1]].concat())
        }
        end => end.clone(),
    };
    KeyRange { first: cut(&keys.first), end }
}

/// An interval of keys and its watchers. Equal intervals share one entry.
#[derive(Clone, Debug)]
struct Interval<W> {
    keys: KeyRange,
    /// May be empty: an interval that has lost all its watchers stays until the next rebuild.
    watchers: BTreeSet<W>,
    /// The position in `sorted` of the interval that ends last in this interval's subtree.
    last_ending: usize,
    /// The number of the last search that found this interval.
    last_found_by: u64,
    /// The number of the last search that found an interval in this subtree, and the position of the interval that ends
    /// last among those in the subtree that the search has not found yet.
    last_ending_unfound: (u64, Option<usize>),
}

impl<W: Copy> Interval<W> {
    fn ends_after(&self, key: &[u8]) -> bool {
        self.keys.end.as_deref().is_none_or(|end| key < end)
    }

    fn visit_if_new_match(&mut self, search_number: u64, key: &[u8], visit: &mut impl FnMut(W)) -> bool {
        let is_new_match = self.last_found_by < search_number && *self.keys.first <= *key && self.ends_after(key);
        if is_new_match {
            self.last_found_by = search_number;
            self.watchers.iter().for_each(|watcher| visit(*watcher));
        }
        is_new_match
    }
}

/// Maps key intervals to their watchers. Invariants:
/// - `sorted` is ordered by interval and has no duplicates.
/// - No interval is in both `recent` and `sorted`.
#[derive(Clone, Debug)]
pub(super) struct KeyIndex<W> {
    /// The interval tree.
    sorted: Vec<Interval<W>>,
    /// The intervals added since the last rebuild, in no order.
    recent: Vec<Interval<W>>,
    /// Number of intervals in `sorted` without watchers.
    empty_intervals: usize,
    /// How often searches have visited recent or empty intervals since the last rebuild.
    avoidable_visits: usize,
    /// Number of searches so far.
    search_count: u64,
}

impl<W> Default for KeyIndex<W> {
    fn default() -> Self {
        Self { sorted: Vec::new(), recent: Vec::new(), empty_intervals: 0, avoidable_visits: 0, search_count: 0 }
    }
}

impl<W: Ord + Copy> KeyIndex<W> {
    pub fn insert(&mut self, keys: KeyRange, watcher: W) {
        if let Ok(position) = self.sorted.binary_search_by(|interval| interval.keys.cmp(&keys)) {
            let watchers = &mut self.sorted[position].watchers;
            self.empty_intervals -= usize::from(watchers.is_empty());
            watchers.insert(watcher);
        } else if let Some(interval) = self.recent.iter_mut().find(|interval| interval.keys == keys) {
            interval.watchers.insert(watcher);
        } else {
            let watchers = [watcher].into();
            let last_ending_unfound = (0, None);
            self.recent.push(Interval { keys, watchers, last_ending: 0, last_found_by: 0, last_ending_unfound });
            // Rebuild once the length of `recent` exceeds four square roots of the index size. That threshold keeps
            // both the linear search of `recent` cheap and rebuilds rare.
            if self.recent.len() > RECENT_MIN && self.recent.len().pow(2) > 16 * self.sorted.len() {
                self.rebuild();
            }
        }
    }

    pub fn remove(&mut self, keys: &KeyRange, watcher: W) {
        if let Ok(position) = self.sorted.binary_search_by(|interval| interval.keys.cmp(keys)) {
            let watchers = &mut self.sorted[position].watchers;
            if watchers.remove(&watcher) && watchers.is_empty() {
                self.empty_intervals += 1;
            }
            if 2 * self.empty_intervals > self.sorted.len() {
                self.rebuild();
            }
        } else if let Some(position) = self.recent.iter().position(|interval| interval.keys == *keys) {
            self.recent[position].watchers.remove(&watcher);
            if self.recent[position].watchers.is_empty() {
                self.recent.swap_remove(position);
            }
        }
    }

    /// Each watcher with its interval.
    pub fn entries(&self) -> impl Iterator<Item = (W, &KeyRange)> {
        let intervals = self.sorted.iter().chain(&self.recent);
        intervals.flat_map(|interval| interval.watchers.iter().map(|watcher| (*watcher, &interval.keys)))
    }

    pub fn audit(&self) -> AuditResult {
        let intervals = self.sorted.iter().chain(&self.recent);
        audit::compare(
            "empty intervals",
            self.empty_intervals,
            intervals.filter(|interval| interval.watchers.is_empty()).count(),
        )
    }

    /// Starts a search for several keys.
    pub fn search(&mut self) -> Search<'_, W> {
        self.search_count += 1;
        Search { index: self }
    }

    fn rebuild(&mut self) {
        self.sorted.append(&mut self.recent);
        self.sorted.retain(|interval| !interval.watchers.is_empty());
        // The old part is already sorted, which makes this sort fast.
        self.sorted.sort_by(|left, right| left.keys.cmp(&right.keys));
        self.empty_intervals = 0;
        self.avoidable_visits = 0;
        self.compute_last_ending(0, self.sorted.len());
    }

    /// Sets `last_ending` for the subtree `sorted[begin..end]`, and for every subtree within it.
    fn compute_last_ending(&mut self, begin: usize, end: usize) -> Option<usize> {
        if begin == end {
            return None;
        }
        let middle = begin.midpoint(end);
        let candidates =
            [Some(middle), self.compute_last_ending(begin, middle), self.compute_last_ending(middle + 1, end)];
        let last_ending = self.last_ending_of(candidates).expect("the middle is always a candidate");
        self.sorted[middle].last_ending = last_ending;
        self.update_unfound(begin, end);
        Some(last_ending)
    }

    /// Sets `last_ending_unfound` for the subtree `sorted[begin..end]`, from its root and its two halves.
    fn update_unfound(&mut self, begin: usize, end: usize) {
        let middle = begin.midpoint(end);
        let root = (self.sorted[middle].last_found_by < self.search_count).then_some(middle);
        let candidates = [root, self.last_ending_unfound(begin, middle), self.last_ending_unfound(middle + 1, end)];
        self.sorted[middle].last_ending_unfound = (self.search_count, self.last_ending_of(candidates));
    }

    fn last_ending_of(&self, candidates: [Option<usize>; 3]) -> Option<usize> {
        let end_of = |position: &usize| self.sorted[*position].keys.end.as_ref();
        candidates.into_iter().flatten().max_by(|left, right| match (end_of(left), end_of(right)) {
            (Some(left), Some(right)) => left.cmp(right),
            (left, right) => left.is_none().cmp(&right.is_none()),
        })
    }

    /// The position of the last-ending interval in `sorted[begin..end]` that the current search has not found yet.
    fn last_ending_unfound(&self, begin: usize, end: usize) -> Option<usize> {
        let root = self.sorted[..end].get(begin.midpoint(end))?;
        let (search_number, unfound) = root.last_ending_unfound;
        if search_number == self.search_count { unfound } else { Some(root.last_ending) }
    }
}

/// A search that reports each interval only once. Many keys may change at one revision, and many watchers may share an
/// interval, so reporting every pair of key and watcher could exhaust memory. Reported intervals are also skipped in
/// later lookups, which avoids O(keys * intervals) time.
pub(super) struct Search<'i, W> {
    index: &'i mut KeyIndex<W>,
}

impl<W: Ord + Copy> Search<'_, W> {
    /// Calls `visit` for each watcher whose interval contains `key`. Skips intervals that this search has found before.
    pub fn find(&mut self, key: &[u8], visit: &mut impl FnMut(W)) {
        // A rebuild is due once the visits that it would have saved have cost as much as the rebuild itself.
        self.index.avoidable_visits += self.index.recent.len();
        if self.index.avoidable_visits > REBUILD_VISITS * self.index.sorted.len() {
            self.index.rebuild();
        }
        self.find_in(0, self.index.sorted.len(), key, visit);
        let search_number = self.index.search_count;
        self.index.recent.iter_mut().for_each(|interval| _ = interval.visit_if_new_match(search_number, key, visit));
    }

    /// Looks `key` up in the subtree `sorted[begin..end]`. Returns whether a new interval was found.
    fn find_in(&mut self, begin: usize, end: usize, key: &[u8], visit: &mut impl FnMut(W)) -> bool {
        if !self.index.last_ending_unfound(begin, end).is_some_and(|last| self.index.sorted[last].ends_after(key)) {
            return false;
        }
        let middle = begin.midpoint(end);
        let search_number = self.index.search_count;
        let mut has_found = self.find_in(begin, middle, key, visit);
        let root = &mut self.index.sorted[middle];
        if *root.keys.first <= *key {
            let is_match = root.visit_if_new_match(search_number, key, visit);
            self.index.avoidable_visits += usize::from(is_match && root.watchers.is_empty());
            has_found |= is_match;
            has_found |= self.find_in(middle + 1, end, key, visit);
        }
        if has_found {
            self.index.update_unfound(begin, end);
        }
        has_found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use rand_chacha::{
        ChaCha8Rng,
        rand_core::{Rng, SeedableRng},
    };

    #[test]
    fn long_bounds_are_rounded_outward() {
        let bound = |head: &[u8], fill| [head, &[fill; 5000]].concat();
        let widen = |end| widened_range(&KeyRange { first: bound(&[], 1), end: Some(end) });
        assert_eq!(widen(bound(&[2], 255)), KeyRange { first: vec![1; BOUND_BYTES_MAX], end: Some(vec![3]) });
        assert_eq!([bound(&[], 255), vec![2]].map(|end| widen(end).end), [None, Some(vec![2])]);
    }

    #[test]
    fn a_search_skips_the_intervals_that_it_has_found() {
        let mut index = KeyIndex::default();
        (0..200).for_each(|first| {
            index.insert(KeyRange { first: vec![first], end: (first % 2 == 0).then(|| vec![201]) }, first)
        });
        index.rebuild();
        index.search().find(&[255], &mut drop);
        assert!(!index.sorted[index.last_ending_unfound(0, 200).unwrap()].ends_after(&[201]));
    }

    #[test]
    fn many_short_searches_get_rid_of_recent_and_empty_intervals() {
        let mut index = KeyIndex::default();
        let keys = |first| KeyRange { first: vec![first], end: None };
        (0..200).for_each(|first| index.insert(keys(first), first));
        for removed in [0, 90] {
            (0..removed).for_each(|first| index.remove(&keys(first), first));
            assert!(index.recent.len() + index.empty_intervals > 0);
            (0..200).for_each(|_| index.search().find(&[99], &mut drop));
            assert_eq!(index.recent.len() + index.empty_intervals, 0);
        }
    }

    #[test]
    fn search_finds_exactly_the_matching_intervals() {
        let mut rng = ChaCha8Rng::seed_from_u64(7);
        let mut random_below = |limit: u64| (rng.next_u64() % limit) as u8;
        let mut index = KeyIndex::default();
        let mut model = Vec::new();
        for step in 0..5000u32 {
            let first = random_below(60);
            let length = random_below(20);
            let end = match length {
                0 => None,
                // Some intervals are empty.
                _ => Some(vec![first + length - 1]),
            };
            if random_below(100) < if step < 2500 { 60 } else { 30 } {
                let keys = KeyRange { first: vec![first], end };
                index.insert(keys.clone(), step);
                model.push((keys, step));
            } else if !model.is_empty() {
                let (keys, watcher) = model.swap_remove(usize::from(random_below(250)) % model.len());
                index.remove(&keys, watcher);
            }
            let wanted = [[random_below(82)], [random_below(82)], [random_below(82)]];
            let mut found = Vec::new();
            let mut search = index.search();
            wanted.iter().for_each(|key| search.find(key, &mut |watcher| found.push(watcher)));
            search.find(&wanted[0], &mut |watcher| panic!("watcher {watcher} is found twice"));
            found.sort_unstable();
            let contains_key = |keys: &KeyRange| {
                wanted
                    .iter()
                    .any(|key| keys.first[..] <= key[..] && keys.end.as_ref().is_none_or(|end| key[..] < end[..]))
            };
            let mut expected: Vec<u32> =
                model.iter().filter(|(keys, _)| contains_key(keys)).map(|(_, watcher)| *watcher).collect();
            expected.sort_unstable();
            assert_eq!(found, expected, "step {step}");
        }
        model.iter().for_each(|(keys, watcher)| index.remove(keys, *watcher));
        assert_eq!((index.sorted.len(), index.recent.len(), index.empty_intervals), (0, 0, 0));
    }
}
