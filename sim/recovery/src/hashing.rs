//! Hash tables without a random seed, so that every run of the search is the same.

use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher};

pub type Map<K, V> = hashbrown::HashMap<K, V, BuildHasherDefault<WordHasher>>;
pub type Set<K> = hashbrown::HashSet<K, BuildHasherDefault<WordHasher>>;

/// Stands for a state in the set of visited states. With ten million states, the chance that any two of them share a
/// fingerprint is about three in a million.
pub fn fingerprint(value: &impl Hash) -> u64 {
    BuildHasherDefault::<WordHasher>::default().hash_one(value)
}

/// A state consists of hundreds of single bytes, for which a hasher that buffers its input is slow. This one mixes each
/// value in with one multiplication.
#[derive(Default)]
pub struct WordHasher(u64);

/// 2^64 divided by the golden ratio, and the fraction of pi. Any odd constants with mixed bits would do.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
const OFFSET: u64 = 0x243f_6a88_85a3_08d3;

impl Hasher for WordHasher {
    fn write_u64(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word ^ OFFSET).wrapping_mul(u128::from(MULTIPLIER));
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn write_u8(&mut self, byte: u8) {
        self.write_u64(byte.into());
    }

    fn write_u16(&mut self, word: u16) {
        self.write_u64(word.into());
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(word.into());
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u8(*byte));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
