//! Represents values as numbers, so that values which no operation can distinguish share one number.
//!
//! The observable values of a key are known beforehand: the results of reads, and the expected values of
//! compare-and-swap. All other values of the key share one number, called *junk*, unless appends can turn them into an
//! observable value. With appends, a value is represented by a range in the sorted list of observed values: the range
//! holds all observed values that start with this value.
//!
//! A *component* is a part of the history that shares no keys with the rest, and is checked on its own.

use super::space::mix;
use std::collections::BTreeMap;

/// Assigns numbers to byte strings in the order of their first occurrence.
#[derive(Default)]
pub struct Interner<'a> {
    table: Vec<u32>,
    entries: Vec<(u32, &'a [u8])>,
}

impl<'a> Interner<'a> {
    /// The number assigned to this byte string within `namespace`. Assigns a new one if needed.
    pub fn intern(&mut self, namespace: u32, bytes: &'a [u8]) -> u32 {
        if self.table.len() <= self.entries.len() * 2 {
            self.grow();
        }
        let at = self.position(namespace, bytes);
        if self.table[at] == u32::MAX {
            self.table[at] = self.entries.len() as u32;
            self.entries.push((namespace, bytes));
        }
        self.table[at]
    }

    /// The number assigned to this byte string, if any.
    pub fn find(&self, namespace: u32, bytes: &[u8]) -> Option<u32> {
        if self.table.is_empty() {
            return None;
        }
        Some(self.table[self.position(namespace, bytes)]).filter(|number| *number != u32::MAX)
    }

    /// All byte strings, indexed by number.
    pub fn entries(&self) -> &[(u32, &'a [u8])] {
        &self.entries
    }

    fn position(&self, namespace: u32, bytes: &[u8]) -> usize {
        let mask = self.table.len() - 1;
        let mut at = hash(namespace, bytes) as usize & mask;
        while self.table[at] != u32::MAX && self.entries[self.table[at] as usize] != (namespace, bytes) {
            at = (at + 1) & mask;
        }
        at
    }

    fn grow(&mut self) {
        self.table = vec![u32::MAX; (self.table.len() * 2).max(32)];
        for number in 0..self.entries.len() {
            let (namespace, bytes) = self.entries[number];
            let at = self.position(namespace, bytes);
            self.table[at] = number as u32;
        }
    }
}

/// Hashes a byte string. Most keys and values are short, so up to 8 bytes are simply folded into an integer.
fn hash(namespace: u32, bytes: &[u8]) -> u64 {
    let seed = u64::from(namespace) << 8 | bytes.len() as u64;
    match bytes.len() {
        0..=8 => mix(bytes.iter().fold(seed, |word, byte| word.rotate_left(8) ^ u64::from(*byte))),
        _ => mix(seed ^ xxhash_rust::xxh3::xxh3_64(bytes)),
    }
}

/// A prefix of `length` bytes. `from..to` is the range of the key's sorted observed values that start with this prefix.
#[derive(Clone, Copy)]
struct Node {
    key: u32,
    from: u32,
    to: u32,
    length: u32,
}

/// The observed values of `key` at the positions `from..to` of [`Values::observed_numbers`].
pub(super) struct ReachableRange {
    pub key: u32,
    pub from: u32,
    pub to: u32,
}

/// The possible values of the keys in a component. Each key has two special values, *missing* and *junk*. The special
/// values of all keys have the lowest numbers.
pub struct Values<'a> {
    key_count: u32,
    observed: Interner<'a>,
    /// The observed values of each key, sorted. Only used with appends.
    sorted: Vec<Vec<&'a [u8]>>,
    /// Values other than missing and junk, by number.
    nodes: Vec<Node>,
    /// The value number of each node, by its (key, from, length).
    numbers: BTreeMap<(u32, u32, u32), u32>,
    /// The numbers of the observed values, in the order of `sorted`.
    observed_numbers: Vec<Vec<u32>>,
    append_cache: BTreeMap<(u32, &'a [u8]), u32>,
    has_appends: bool,
}

impl<'a> Values<'a> {
    pub fn new(key_count: usize) -> Self {
        Self {
            key_count: key_count as u32,
            observed: Interner::default(),
            sorted: Vec::new(),
            nodes: Vec::new(),
            numbers: BTreeMap::new(),
            observed_numbers: Vec::new(),
            append_cache: BTreeMap::new(),
            has_appends: false,
        }
    }

    /// Adds a value that may be observed.
    pub fn observe(&mut self, key: u32, value: &'a [u8]) {
        self.observed.intern(key, value);
    }

    /// Sorts and numbers the observed values, once all are added. Only for a component with appends.
    pub fn sort(&mut self) {
        self.has_appends = true;
        self.sorted = vec![Vec::new(); self.key_count as usize];
        for (key, bytes) in self.observed.entries() {
            self.sorted[*key as usize].push(bytes);
        }
        self.sorted.iter_mut().for_each(|strings| strings.sort_unstable());
        for key in 0..self.key_count {
            let strings = self.sorted[key as usize].clone();
            let numbers = strings.into_iter().map(|string| self.number(key, string)).collect();
            self.observed_numbers.push(numbers);
        }
    }

    /// The observed values that appends to `value` can produce.
    pub fn reachable_range(&self, value: u32) -> ReachableRange {
        if value < 2 * self.key_count {
            let key = value / 2;
            let reachable_count = if self.is_unobserved(value) { 0 } else { self.sorted[key as usize].len() as u32 };
            return ReachableRange { key, from: 0, to: reachable_count };
        }
        let Node { key, from, to, .. } = self.nodes[(value - 2 * self.key_count) as usize];
        ReachableRange { key, from, to }
    }

    /// The numbers of a key's observed values, sorted by content. Only available with appends.
    pub fn observed_numbers(&self, key: u32) -> &[u32] {
        &self.observed_numbers[key as usize]
    }

    /// How many values exist so far; appends may add more.
    pub fn count(&self) -> usize {
        let other_values = if self.has_appends { self.nodes.len() } else { self.observed.entries().len() };
        2 * self.key_count as usize + other_values
    }

    /// Whether the component has appends.
    pub fn has_appends(&self) -> bool {
        self.has_appends
    }

    /// The number that stands for the absence of `key`.
    pub fn missing(key: u32) -> u32 {
        2 * key
    }

    /// The number that stands for all values of `key` that no operation observes, not even after appends.
    pub fn unobserved(key: u32) -> u32 {
        2 * key + 1
    }

    pub fn is_missing(&self, value: u32) -> bool {
        value < 2 * self.key_count && value.is_multiple_of(2)
    }

    pub fn is_unobserved(&self, value: u32) -> bool {
        value < 2 * self.key_count && value % 2 == 1
    }

    /// The key that a value belongs to.
    pub fn key(&self, value: u32) -> u32 {
        match value.checked_sub(2 * self.key_count) {
            None => value / 2,
            Some(position) if self.has_appends => self.nodes[position as usize].key,
            Some(position) => self.observed.entries()[position as usize].0,
        }
    }

    /// The number that represents a value.
    pub fn number(&mut self, key: u32, value: &'a [u8]) -> u32 {
        if self.has_appends {
            return self.node(key, 0, self.sorted[key as usize].len(), 0, value);
        }
        self.observed.find(key, value).map_or(Self::unobserved(key), |number| 2 * self.key_count + number)
    }

    /// The result of appending `suffix` to a value.
    pub fn append(&mut self, key: u32, value: u32, suffix: &'a [u8]) -> u32 {
        if value == Self::missing(key) {
            return self.number(key, suffix);
        }
        if self.is_unobserved(value) {
            return value;
        }
        if let Some(&result) = self.append_cache.get(&(value, suffix)) {
            return result;
        }
        let Node { from, to, length, .. } = self.nodes[(value - 2 * self.key_count) as usize];
        let result = self.node(key, from as usize, to as usize, length as usize, suffix);
        self.append_cache.insert((value, suffix), result);
        result
    }

    /// The number of the value that results from appending `suffix` to a prefix. That prefix is the first `length`
    /// bytes, which the key's sorted observed values at the positions `from..to` have in common.
    fn node(&mut self, key: u32, from: usize, to: usize, length: usize, suffix: &[u8]) -> u32 {
        let strings = &self.sorted[key as usize][from..to];
        let first = strings.partition_point(|string| string[length..] < *suffix);
        if !strings.get(first).is_some_and(|string| string[length..].starts_with(suffix)) {
            return Self::unobserved(key);
        }
        let match_count = strings[first..].partition_point(|string| string[length..].starts_with(suffix));
        let first = (from + first) as u32;
        let length = (length + suffix.len()) as u32;
        *self.numbers.entry((key, first, length)).or_insert_with(|| {
            self.nodes.push(Node { key, from: first, to: first + match_count as u32, length });
            2 * self.key_count + self.nodes.len() as u32 - 1
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indistinguishable_values_share_a_number() {
        let mut values = Values::new(1);
        for text in ["ab", "abc", "b"] {
            values.observe(0, text.as_bytes());
        }
        assert_eq!(values.number(0, b"x"), values.number(0, b"a"), "no operation observes either of them");
        values.sort();
        let [empty, a, ab, abc] = ["", "a", "ab", "abc"].map(|text| values.number(0, text.as_bytes()));
        assert_eq!(values.append(0, Values::missing(0), b"a"), a);
        assert_eq!(values.append(0, empty, b"a"), a);
        assert_eq!((values.append(0, a, b"b"), values.append(0, a, b"bc")), (ab, abc));
        let unseen = values.number(0, b"x");
        assert!(values.is_unobserved(unseen));
        let unobservable = values.append(0, abc, b"d");
        assert!(values.is_unobserved(unobservable) && values.append(0, unobservable, b"") == unobservable);
        assert_eq!(values.append(0, abc, b""), abc);
    }
}
