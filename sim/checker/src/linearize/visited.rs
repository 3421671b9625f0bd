//! Stores visited search states in a hash table and recognises a state that is dominated by a visited one.
//!
//! The terms are those of the module `search`. An *event* is the beginning or end of an operation. An operation is
//! *taken* once it is in effect. A write *may end silently* if it might have taken effect unobserved, just before it
//! was overwritten.

use super::space::mix;

/// A lookup compares at most this many states of a hash chain.
const CHAIN_MAX: u32 = 64;
/// Marks the end of a hash chain, or an empty bucket.
const NONE: u32 = u32::MAX;

/// The visited search states.
pub struct VisitedStates {
    /// The size of a bit set in words.
    words_per_set: usize,
    /// For each search state: one word with the event and the state of the keys, then the bit sets of the operations in
    /// effect and of those that may end silently.
    pub words: Vec<u64>,
    /// For each state: the previous state in its hash chain, and the hash of the state itself.
    chain: Vec<(u32, u64)>,
    /// For each hash bucket: the newest state in its chain.
    table: Vec<u32>,
}

impl VisitedStates {
    /// Creates an empty table for bit sets of `words_per_set` words.
    pub fn new(words_per_set: usize) -> Self {
        Self { words_per_set, words: Vec::new(), chain: Vec::new(), table: vec![NONE; 64] }
    }

    /// Returns true if a visited state equals or dominates the given state. Otherwise stores the given state, and
    /// returns false. `sets` holds three bit sets: the operations in effect, those that may end silently, and those
    /// with a known outcome. `taken_hash` is a hash of the operations that are in effect and have a known outcome.
    pub fn check_and_insert(&mut self, event: usize, key_state: u32, taken_hash: u64, sets: [&[u64]; 3]) -> bool {
        let [taken, silent, known] = sets;
        let position = (event as u64) << 32 | u64::from(key_state);
        let hash = mix(taken_hash ^ mix(position));
        let mut at = self.table[hash as usize & (self.table.len() - 1)];
        for _ in 0..CHAIN_MAX {
            if at == NONE {
                break;
            }
            let (previous, stored_hash) = self.chain[at as usize];
            if stored_hash == hash && self.dominates(at, position, taken, silent, known) {
                return true;
            }
            at = previous;
        }
        self.add(hash, position, taken, silent);
        false
    }

    /// Whether the stored state number `at` dominates the new state. Both must have the same `position` (the event and
    /// the state of the keys), and all of these must hold:
    /// - Of the operations with a known outcome, the same ones are in effect in both states.
    /// - Every other operation that is in effect in the stored state is also in effect in the new state.
    /// - Every operation that may end silently in the new state may also do so in the stored state.
    fn dominates(&self, at: u32, position: u64, taken: &[u64], silent: &[u64], known: &[u64]) -> bool {
        let size = 1 + 2 * self.words_per_set;
        let words = &self.words[at as usize * size..][..size];
        let (stored_taken, stored_silent) = words[1..].split_at(self.words_per_set);
        words[0] == position
            && (0..self.words_per_set).all(|word| {
                (taken[word] ^ stored_taken[word]) & known[word] == 0
                    && stored_taken[word] & !taken[word] == 0
                    && silent[word] & !stored_silent[word] == 0
            })
    }

    fn add(&mut self, hash: u64, position: u64, taken: &[u64], silent: &[u64]) {
        if self.table.len() <= self.chain.len() {
            self.table = vec![NONE; self.table.len() * 4];
            for at in 0..self.chain.len() {
                let bucket = self.chain[at].1 as usize & (self.table.len() - 1);
                self.chain[at].0 = std::mem::replace(&mut self.table[bucket], at as u32);
            }
        }
        let bucket = hash as usize & (self.table.len() - 1);
        let previous = std::mem::replace(&mut self.table[bucket], self.chain.len() as u32);
        self.chain.push((previous, hash));
        self.words.push(position);
        self.words.extend_from_slice(taken);
        self.words.extend_from_slice(silent);
    }
}
