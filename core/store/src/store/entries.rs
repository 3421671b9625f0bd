//! The store's entries: an ordered map, and a hash table of hints that finds most keys faster.
//!
//! Most of the cost of a put is the search for its key in the ordered map. So entries are stored in a separate
//! array. The map holds each entry's *slot*, which is its index in that array. The *hints* record the slot where a key
//! was last seen. Every slot stores its key, so a stale hint is detected, and the search falls back to the ordered map.
//! Hints therefore affect only speed. Stale hints are never cleaned up, and some keys may have no hint. Even in the
//! worst case, a search costs only one look at a bucket of hints and one search in the map.

use super::{Entry, key::Key};
use crate::Keys;
use alloc::{collections::BTreeMap, vec::Vec};
use core::{hint, mem, ops::Bound};
use iosdb_core::service::PREFETCH_MAX;
use xxhash_rust::xxh3::xxh3_64;

/// Number of slots in one allocation. When the array grows, at most this many entries move.
const CHUNK_SIZE: usize = 1 << 10;
/// Number of hints in one bucket. A bucket fills half a cache line. On average, a bucket is at most half full,
/// so a key's hint is rarely pushed out by the hints of other keys.
const BUCKET_SIZE: usize = 4;
/// The table of hints is created when the number of keys exceeds `BUCKETS_MIN * BUCKET_SIZE / 2`. With fewer keys, the
/// map alone is just as fast. The table starts with `2 * BUCKETS_MIN` buckets.
const BUCKETS_MIN: usize = 16;
/// Maximum number of buckets. If there are more keys than the buckets can hold, the hints cover the frequently written
/// keys.
const BUCKETS_MAX: usize = 1 << 19;

/// An ordered map from keys to entries.
#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    slot_by_key: BTreeMap<Key, u32>,
    /// The slots, without gaps: when an entry is removed, the last entry moves into the freed slot.
    slots: Vec<Vec<(Key, Entry)>>,
    /// The buckets. Their number is zero or a power of two. The low bits of a key's hash select its bucket. Each bucket
    /// keeps its most recent hints.
    hints: Vec<[Hint; BUCKET_SIZE]>,
}

/// The slot in which a key was last found.
#[derive(Clone, Copy, Debug, Default)]
struct Hint {
    /// The high bits of the key's hash. They rule out most other keys without reading the slot.
    tag: u32,
    slot: u32,
}

/// The part of a hash that does not select the bucket.
fn tag(hash: u64) -> u32 {
    (hash >> 32) as u32
}

impl Entries {
    pub fn len(&self) -> usize {
        self.slot_by_key.len()
    }

    pub fn get(&self, key: &[u8]) -> Option<&Entry> {
        let slot = self.hinted_slot(key, xxh3_64(key)).or_else(|| self.search(&Key::new(key)))?;
        Some(&self.slots[slot / CHUNK_SIZE][slot % CHUNK_SIZE].1)
    }

    /// The stored key and its entry, if a hint points to them. `None` does not mean that the key is absent.
    pub fn get_hinted(&self, key: &[u8]) -> Option<&(Key, Entry)> {
        self.get_slot(self.hinted_slot(key, xxh3_64(key))?)
    }

    /// The stored key and its entry. `hash` is the hash of the key.
    pub fn get_mut(&mut self, key: &[u8], hash: u64) -> Option<(&Key, &mut Entry)> {
        let slot = match self.hinted_slot(key, hash) {
            Some(slot) => slot,
            None => self.search(&Key::new(key)).inspect(|slot| self.add_hint(hash, *slot))?,
        };
        let (key, entry) = &mut self.slots[slot / CHUNK_SIZE][slot % CHUNK_SIZE];
        Some((key, entry))
    }

    /// Prefetches the memory that changes of these keys will access. Otherwise each change would wait for several cache
    /// misses in sequence; here the accesses of all keys overlap. The results are not used, and `black_box` keeps the
    /// compiler from removing the reads. `prefetch_related` reads any other memory that a change of the entry needs.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, prefetch_related: impl Fn(&Entry) -> u32) {
        let mut hashes = [0; PREFETCH_MAX];
        let count = hashes.iter_mut().zip(keys).map(|(hash, key)| *hash = xxh3_64(key)).count();
        let hashes = hashes[..count].iter();
        let buckets = hashes.clone().filter_map(|hash| self.hints.get(self.bucket(*hash)));
        hint::black_box(buckets.fold(0, |sink, bucket| sink ^ bucket[0].slot));
        let entries = hashes.filter_map(|hash| Some(&self.get_slot(self.candidate_slots(*hash).next()?)?.1));
        hint::black_box(entries.clone().fold(0, |sink, entry| sink ^ entry.hash));
        let first_byte = |entry: &Entry| u32::from(entry.value.first().copied().unwrap_or(0));
        hint::black_box(entries.fold(0, |sink, entry| sink ^ first_byte(entry) ^ prefetch_related(entry)));
    }

    /// Adds an entry for a key that must be absent. `hash` is the hash of the key.
    pub fn insert(&mut self, key: Key, hash: u64, entry: Entry) {
        let slot = self.len();
        if slot >= self.hints.len().max(BUCKETS_MIN) * BUCKET_SIZE / 2 && self.hints.len() < BUCKETS_MAX {
            self.grow_hints();
        }
        self.add_hint(hash, slot);
        let before = self.slot_by_key.insert(key.clone(), slot as u32);
        assert!(before.is_none(), "the key to insert already has an entry");
        if slot.is_multiple_of(CHUNK_SIZE) {
            self.slots.push(Vec::new());
        }
        self.slots[slot / CHUNK_SIZE].push((key, entry));
    }

    pub fn remove(&mut self, key: &Key) -> Option<Entry> {
        let slot = self.slot_by_key.remove(key)? as usize;
        let chunk = self.slots.last_mut().expect("there is an entry");
        let mut removed = chunk.pop().expect("no chunk is empty");
        if chunk.is_empty() {
            self.slots.pop();
        }
        if slot != self.len() {
            *self.slot_by_key.get_mut(&removed.0).expect("every entry has its key") = slot as u32;
            mem::swap(&mut self.slots[slot / CHUNK_SIZE][slot % CHUNK_SIZE], &mut removed);
        }
        Some(removed.1)
    }

    /// All entries from `from` on, in order.
    pub fn range<'e>(&'e self, from: Bound<&Key>) -> impl Iterator<Item = (&'e Key, &'e Entry)> + use<'e> {
        let slots = self.slot_by_key.range((from, Bound::Unbounded)).map(|(_, slot)| *slot as usize);
        slots.map(|slot| {
            let (key, entry) = &self.slots[slot / CHUNK_SIZE][slot % CHUNK_SIZE];
            (key, entry)
        })
    }

    /// The number of keys within `keys`, but at most `limit`. Counting reads no entry, so it is much faster than
    /// visiting the keys.
    pub fn count(&self, keys: Keys<'_>, limit: usize) -> usize {
        let end = match keys {
            Keys::One(key) => Bound::Included(Key::new(key)),
            Keys::Between(first, end) => Bound::Excluded(Key::new(end.max(first))),
            Keys::From(_) => Bound::Unbounded,
        };
        self.slot_by_key.range((Bound::Included(Key::new(keys.first())), end)).take(limit).count()
    }

    /// The content of a slot, if the ordered map leads to it.
    pub fn indexed_at(&self, slot: usize) -> Option<&(Key, Entry)> {
        self.get_slot(slot).filter(|(key, _)| self.search(key) == Some(slot))
    }

    /// Mutable access to the slot `choice`, modulo the number of slots. It bypasses the hashes, so that
    /// [`super::Store::flip_bit`] can simulate memory corruption.
    pub fn item_to_corrupt(&mut self, choice: usize) -> Option<&mut (Key, Entry)> {
        let slot = choice.checked_rem(self.len())?;
        Some(&mut self.slots[slot / CHUNK_SIZE][slot % CHUNK_SIZE])
    }

    pub fn slot_mut(&mut self, slot: usize) -> Option<(&Key, &mut Entry)> {
        let (key, entry) = self.slots.get_mut(slot / CHUNK_SIZE)?.get_mut(slot % CHUNK_SIZE)?;
        Some((key, entry))
    }

    /// Replaces the stored copies of the key in `slot` with an equal key.
    pub fn replace_key(&mut self, slot: usize, key: Key) {
        self.slot_by_key.remove(&key);
        self.slot_by_key.insert(key.clone(), slot as u32);
        self.slots[slot / CHUNK_SIZE][slot % CHUNK_SIZE].0 = key;
    }

    pub fn last_key(&self) -> Option<&Key> {
        self.slot_by_key.last_key_value().map(|(key, _)| key)
    }

    fn search(&self, key: &Key) -> Option<usize> {
        self.slot_by_key.get(key).map(|slot| *slot as usize)
    }

    // ---- Hints.

    /// The slot of a key, if a hint still points to it.
    fn hinted_slot(&self, key: &[u8], hash: u64) -> Option<usize> {
        let holds_key = |slot: &usize| self.get_slot(*slot).is_some_and(|(found, _)| found.as_slice() == key);
        self.candidate_slots(hash).find(holds_key)
    }

    /// The slots that the hints suggest for keys with this hash.
    fn candidate_slots(&self, hash: u64) -> impl Iterator<Item = usize> {
        let hints = self.hints.get(self.bucket(hash)).into_iter().flatten();
        hints.filter(move |hint| hint.tag == tag(hash)).map(|hint| hint.slot as usize)
    }

    fn get_slot(&self, slot: usize) -> Option<&(Key, Entry)> {
        self.slots.get(slot / CHUNK_SIZE)?.get(slot % CHUNK_SIZE)
    }

    fn add_hint(&mut self, hash: u64, slot: usize) {
        let bucket = self.bucket(hash);
        if let Some(hints) = self.hints.get_mut(bucket) {
            hints.copy_within(..BUCKET_SIZE - 1, 1);
            hints[0] = Hint { tag: tag(hash), slot: slot as u32 };
        }
    }

    /// The index of the bucket for keys with this hash. It is out of range if there are no buckets.
    fn bucket(&self, hash: u64) -> usize {
        hash as usize & self.hints.len().wrapping_sub(1)
    }

    /// Doubles the number of buckets. One more bit of the hash now selects the bucket, so a hint's key may map to
    /// either of two buckets. The hint is copied to both.
    fn grow_hints(&mut self) {
        if self.hints.is_empty() {
            self.hints.resize(BUCKETS_MIN, Default::default());
        }
        self.hints.extend_from_within(..);
    }
}

/// Two maps are equal if they have the same entries, regardless of the slots.
impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.range(Bound::Unbounded).eq(other.range(Bound::Unbounded))
    }
}

impl Eq for Entries {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Metadata, store::Position};
    use alloc::{format, string::String};
    use iosdb_core::Revision;
    use rand_chacha::{
        ChaCha8Rng,
        rand_core::{Rng, SeedableRng},
    };

    fn entry(key: &str, version: u64) -> Entry {
        let metadata = Metadata { created: Revision(1), modified: Revision(1), version, ..Metadata::default() };
        Entry::new(xxh3_64(key.as_bytes()), version.to_le_bytes().into(), metadata, Position::NONE, Default::default())
    }

    /// Random insertions, changes and removals must have the same result as in a plain map.
    #[test]
    fn entries_are_found_as_in_an_ordered_map() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut entries = Entries::default();
        let mut map: BTreeMap<String, u64> = BTreeMap::new();
        let mut chunks_max = 0;
        for version in 0..200_000 {
            // First use few keys, then more than fit into two chunks, then fewer again.
            let key_count = [10, 5_000, 300][version as usize / 70_000];
            let key = format!("key-{}", rng.next_u32() % key_count);
            entries.prefetch([key.as_bytes(), b"never there"].into_iter().cycle().take(version as usize % 40), |_| 0);
            match (rng.next_u32() % 4, entries.get_mut(key.as_bytes(), xxh3_64(key.as_bytes()))) {
                (0, found) => {
                    assert_eq!(found.is_some(), map.remove(&key).is_some());
                    entries.remove(&Key::new(key.as_bytes()));
                }
                (_, Some((_, found))) => {
                    assert_eq!(found.metadata.version, map[&key]);
                    *found = entry(&key, version);
                    map.insert(key, version);
                }
                (_, None) => {
                    entries.insert(Key::new(key.as_bytes()), xxh3_64(key.as_bytes()), entry(&key, version));
                    assert!(map.insert(key, version).is_none());
                }
            }
            assert_eq!(entries.len(), map.len());
            chunks_max = chunks_max.max(entries.slots.len());
        }
        assert!(map.len() > 200 && chunks_max > 2);
        assert_eq!(
            entries.slots.iter().map(Vec::len).sum::<usize>(),
            map.len(),
            "removed entries leave nothing behind"
        );
        let key_and_version = |(key, entry): (&Key, &Entry)| (key.as_slice().to_vec(), entry.metadata.version);
        let expected: Vec<_> = map.iter().map(|(key, version)| (key.clone().into_bytes(), *version)).collect();
        assert_eq!(entries.range(Bound::Unbounded).map(key_and_version).collect::<Vec<_>>(), expected);
        assert!(expected.iter().all(|(key, version)| entries.get(key).unwrap().metadata.version == *version));
        assert_eq!(entries.last_key().unwrap().as_slice(), expected.last().unwrap().0);
    }

    #[test]
    fn keys_are_found_despite_hint_collisions() {
        let mut entries = Entries::default();
        let keys: Vec<String> = (0..1000).map(|key| format!("{key}")).collect();
        for key in &keys {
            entries.insert(Key::new(key.as_bytes()), xxh3_64(key.as_bytes()), entry(key, 7));
        }
        let count_hinted = |entries: &Entries| {
            keys.iter().filter(|key| entries.hinted_slot(key.as_bytes(), xxh3_64(key.as_bytes())).is_some()).count()
        };
        assert!(count_hinted(&entries) > 850, "most keys have a hint: {}", count_hinted(&entries));
        entries.hints.truncate(1);
        assert!(count_hinted(&entries) <= BUCKET_SIZE);
        for key in &keys {
            assert_eq!(entries.get_mut(key.as_bytes(), xxh3_64(key.as_bytes())).unwrap().1.metadata.version, 7);
            assert!(entries.hinted_slot(key.as_bytes(), xxh3_64(key.as_bytes())).is_some(), "the lookup added a hint");
        }
        assert_eq!(count_hinted(&entries), BUCKET_SIZE);
    }

    #[test]
    fn the_table_of_hints_stops_growing() {
        // Only the number of the other keys matters, so they get no entries.
        let count = BUCKETS_MAX * BUCKET_SIZE / 2;
        let mut entries = Entries {
            slot_by_key: (0..count as u32).map(|slot| (Key::new(&slot.to_be_bytes()), slot)).collect(),
            slots: alloc::vec![Vec::new(); count / CHUNK_SIZE],
            hints: alloc::vec![Default::default(); BUCKETS_MAX / 2],
        };
        for key in ["doubles the table", "finds it at its limit"] {
            entries.insert(Key::new(key.as_bytes()), xxh3_64(key.as_bytes()), entry(key, 1));
            assert!(entries.hints.len() == BUCKETS_MAX && entries.get_hinted(key.as_bytes()).is_some(), "{key}");
        }
    }
}
