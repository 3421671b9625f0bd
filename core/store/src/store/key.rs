//! The store's representation of keys, optimised for comparison, because most of the cost of a put is the search for
//! its key.
//!
//! Each key has a head of fixed size in the tree node itself, so the search needs no further memory access, and two
//! heads are compared as three numbers. A key of up to 23 bytes fits into its head. A longer key also has a full copy
//! on the heap, even if the key is created only for a lookup. The full copies are compared only if the heads are equal.

use alloc::{boxed::Box, sync::Arc};
use core::{cmp::Ordering, fmt};
use iosdb_core::work::{self, Work};

/// The size of a key's head in bytes. The last byte holds the key's length.
const HEAD_BYTES: usize = 24;

/// The work of writing or deleting a key in all indexes. Their searches compare the key many times, which dominates
/// once it is longer than a few cache lines.
pub(super) fn change_work(key: &[u8]) -> Work {
    550 + work::cost_of_copying(key.len()) + 14 * work::cost_of_comparing(key.len().saturating_sub(256))
}

/// The work of reaching a key in a scan, and of comparing it with the bounds.
pub(super) fn visit_work(key: &[u8]) -> Work {
    work::VISIT + work::cost_of_comparing(key.len())
}

/// An immutable key, ordered by its bytes.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Key {
    /// The first bytes of the key, zero padding, and the key's length (capped at [`HEAD_BYTES`]). Heads therefore sort
    /// like their keys, and a key sorts after its own prefixes.
    head: [u8; HEAD_BYTES],
    /// The whole key if it does not fit into the head, shared by all copies. `Arc<Box<..>>` is a thin pointer, whereas
    /// `Arc<[u8]>` would take twice the space here.
    long_key: Option<Arc<Box<[u8]>>>,
}

impl Key {
    pub fn new(key: &[u8]) -> Self {
        let mut head = [0; HEAD_BYTES];
        let inline_len = key.len().min(HEAD_BYTES - 1);
        head[..inline_len].copy_from_slice(&key[..inline_len]);
        head[HEAD_BYTES - 1] = key.len().min(HEAD_BYTES) as u8;
        Self { head, long_key: (key.len() >= HEAD_BYTES).then(|| Arc::new(Box::from(key))) }
    }

    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        match &self.long_key {
            Some(long_key) => long_key,
            None => &self.head[..usize::from(self.head[HEAD_BYTES - 1])],
        }
    }

    pub fn is_on_heap(&self) -> bool {
        self.long_key.is_some()
    }

    /// Eight bytes of the head, as a number that sorts like those bytes.
    #[inline]
    fn head_word(&self, index: usize) -> u64 {
        u64::from_be_bytes(self.head.as_chunks().0[index])
    }
}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        for index in 0..HEAD_BYTES / 8 {
            let own_word = self.head_word(index);
            let other_word = other.head_word(index);
            if own_word != other_word {
                return if own_word < other_word { Ordering::Less } else { Ordering::Greater };
            }
        }
        self.long_key.cmp(&other.long_key)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.as_slice().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn keys_round_trip_and_sort_like_their_bytes() {
        let mut keys: Vec<Vec<u8>> = Vec::new();
        for byte in [0, 1, b'a', 0x7f, 0x80, 0xff] {
            for length in [0, 1, 7, 8, 9, 16, 22, 23, 24, 25, 40] {
                keys.push([byte].repeat(length));
                keys.push([&b"a".repeat(length)[..], &[byte]].concat());
            }
        }
        for left in &keys {
            assert_eq!(Key::new(left).as_slice(), left);
            for right in &keys {
                assert_eq!(Key::new(left).cmp(&Key::new(right)), left.cmp(right), "{left:?} {right:?}");
                assert_eq!(Key::new(left) == Key::new(right), left == right);
            }
        }
    }
}
