//! Caches encoded events. When several watches receive the same events, those events are encoded only once.
//!
//! The events are the last field of a watch's response, so their encoding does not depend on the watch.

use bytes::Bytes;
use std::collections::VecDeque;

/// Maximum number of payloads in the cache.
const CACHE_CAPACITY: usize = 64;
/// Maximum total bytes of cached payloads and encodings. An entry that alone exceeds the limit is still cached.
const CACHE_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct EncodedEventCache {
    /// The event payloads that the node sent recently, each with its encoding for etcd clients, oldest first.
    cache: VecDeque<(Bytes, Bytes)>,
    bytes: usize,
}

impl EncodedEventCache {
    pub fn get_or_encode(&mut self, payload: &Bytes, encode: impl FnOnce(&Bytes) -> Bytes) -> Bytes {
        // A linear search is cheap: payloads begin with a revision and a key, so mismatches are found early.
        if let Some((_, encoded)) = self.cache.iter().rev().find(|(cached, _)| cached == payload) {
            return encoded.clone();
        }
        let encoded = encode(payload);
        self.bytes += payload.len() + encoded.len();
        while (self.cache.len() == CACHE_CAPACITY || self.bytes > CACHE_BYTES_MAX)
            && let Some((payload, encoded)) = self.cache.pop_front()
        {
            self.bytes -= payload.len() + encoded.len();
        }
        self.cache.push_back((payload.clone(), encoded.clone()));
        encoded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_events_are_encoded_once_in_a_bounded_cache() {
        for (length, capacity) in [(1, CACHE_CAPACITY), (CACHE_BYTES_MAX / 8, 4), (CACHE_BYTES_MAX, 1)] {
            let mut shared = EncodedEventCache::default();
            for byte in 0..=capacity as u8 {
                let encoded = shared.get_or_encode(&vec![byte; length].into(), Bytes::clone);
                let again = shared.get_or_encode(&vec![byte; length].into(), |_| panic!("a cache miss"));
                assert!(again.as_ptr() == encoded.as_ptr() && again[0] == byte);
            }
            assert_eq!(shared.cache.len(), capacity);
        }
    }
}
