//! Generates corrupted and random inputs for fuzzing on stable Rust, where coverage-guided fuzzing is not available. A
//! seed determines all inputs, so a failure can be reproduced.

use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

/// Generates variations of a corpus.
#[derive(Debug)]
pub struct Mutator {
    rng: ChaCha8Rng,
    corpus: Vec<Vec<u8>>,
}

/// Maximum length of a purely random input, in bytes.
const RANDOM_LEN_MAX: u64 = 300;
/// Maximum number of changes to one input.
const CHANGES_MAX: u64 = 6;
/// Values that often expose bugs in the handling of lengths, counts and indexes.
const BOUNDARY_VALUES: [u64; 8] = [0, 1, 0x7f, 0x80, 0xff, 0x7fff_ffff, 0xffff_ffff, u64::MAX];

impl Mutator {
    /// Creates a generator whose inputs depend only on `seed` and `corpus`.
    pub fn new(seed: u64, corpus: Vec<Vec<u8>>) -> Self {
        Self { rng: ChaCha8Rng::seed_from_u64(seed), corpus }
    }

    /// The next input: usually a corpus entry with a few changes, sometimes random bytes.
    pub fn next_input(&mut self) -> Vec<u8> {
        if self.corpus.is_empty() || self.random_below(16) == 0 {
            let mut noise = vec![0; self.random_below(RANDOM_LEN_MAX) as usize];
            self.rng.fill_bytes(&mut noise);
            return noise;
        }
        let mut input = self.corpus_entry();
        for _ in 0..=self.random_below(CHANGES_MAX) {
            self.mutate(&mut input);
        }
        input
    }

    fn mutate(&mut self, input: &mut Vec<u8>) {
        let offset = self.random_below(input.len() as u64 + 1) as usize;
        let rest_len = input.len() - offset;
        let range_len = self.random_below(rest_len.min(40) as u64 + 1) as usize;
        match self.random_below(7) {
            0 if rest_len > 0 => input[offset] ^= 1 << self.random_below(8),
            1 if rest_len > 0 => input[offset] = self.random_below(256) as u8,
            2 => input.truncate(offset),
            3 => drop(input.drain(offset..offset + range_len)),
            4 => input.extend_from_within(offset..offset + range_len),
            5 => {
                let boundary = BOUNDARY_VALUES[self.random_below(BOUNDARY_VALUES.len() as u64) as usize].to_le_bytes();
                let width = rest_len.min(1 << self.random_below(4));
                input[offset..offset + width].copy_from_slice(&boundary[..width]);
            }
            _ => {
                let other = self.corpus_entry();
                let from = self.random_below(other.len() as u64 + 1) as usize;
                input.truncate(offset);
                input.extend_from_slice(&other[from..]);
            }
        }
    }

    fn corpus_entry(&mut self) -> Vec<u8> {
        let index = self.random_below(self.corpus.len() as u64) as usize;
        self.corpus[index].clone()
    }

    fn random_below(&mut self, limit: u64) -> u64 {
        // Modulo bias does not matter for such small limits.
        self.rng.next_u64() % limit.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_are_deterministic_and_diverse() {
        let generate = |seed| {
            let mut mutator = Mutator::new(seed, vec![(0..100).collect(), (50..200).collect()]);
            (0..1000).map(|_| mutator.next_input()).collect::<Vec<_>>()
        };
        assert_eq!(generate(1), generate(1));
        assert_ne!(generate(1), generate(2));
        let mut distinct = generate(1);
        distinct.sort();
        distinct.dedup();
        assert!(distinct.len() > 900, "{}", distinct.len());
    }
}
