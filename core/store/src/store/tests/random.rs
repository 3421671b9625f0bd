//! Random requests, compared with a simple model that keeps a copy of every state.

use super::*;
use alloc::collections::BTreeMap;
use iosdb_core::service::Captured;
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{RngCore, SeedableRng},
};

struct Random(ChaCha8Rng);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0.next_u64() % limit
    }

    fn key(&mut self) -> Vec<u8> {
        format!("k{}", self.below(12)).into_bytes()
    }
}

/// All keys with their entries, as text.
fn state(store: &Store, revision: Revision) -> String {
    let mut reply = Vec::new();
    let range = Range { at: revision, ..Range::new(Keys::ALL) };
    store.query(&encode(&[Operation::Range(range)]).unwrap(), &mut reply);
    show(&reply)
}

fn random_request(random: &mut Random) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..=random.below(3) {
        let (key, other) = (random.key(), random.key());
        let value = random.below(100).to_string().into_bytes();
        let lease = LeaseId(random.below(4));
        let (compares, then) = (encode_list(&[Compare::value(&key, &value)]), encode_list(&[put(&other, &value)]));
        let operation = match random.below(12) {
            0..4 => put(&key, &value),
            4 => Operation::delete(&key),
            5 => Operation::Delete { keys: Keys::Between(&key, &other), limit: 2, previous: true },
            6 => Operation::Increment { key: &key, by: 1 },
            7 => Operation::Put(Put { key: &key, value: None, lease: PutLease::To(lease), previous: true }),
            8 => Operation::Put(Put { key: &key, value: Some(&value), lease: PutLease::To(lease), previous: false }),
            9 => Operation::If { compares: List::new(&compares), then: List::new(&then), otherwise: List::new(&then) },
            10 => Operation::PutSequential { prefix: b"k", value: &value, lease },
            _ => Operation::Range(Range::new(Keys::From(&key))),
        };
        Codec::encode(&operation, &mut bytes);
    }
    let standalone = match random.below(30) {
        0 | 1 => Operation::Grant { lease: LeaseId(1 + random.below(3)), ttl: Span::secs(1 + random.below(9)) },
        2 => Operation::Revoke { lease: LeaseId(1 + random.below(3)) },
        3 => Operation::RaiseRevision { revision: Revision(random.below(400)) },
        _ => return bytes,
    };
    encode_list(&[standalone])
}

/// Restores a snapshot that is taken while the store applies more requests.
fn snapshot_and_restore(harness: &mut Harness, random: &mut Random) -> Store {
    let expected = harness.store.clone();
    let mut copy = harness.store.blank();
    harness.store.snapshot_begin();
    loop {
        let mut part = Vec::new();
        match harness.store.snapshot_next(&mut part) {
            Captured::Taken => assert!(copy.restore(&part), "{part:?}"),
            Captured::Skipped => {}
            Captured::End => break,
        }
        if random.below(3) == 0 {
            harness.run_encoded(&random_request(random));
        }
        if random.below(9) == 0 {
            let revision = Revision(harness.store.revision().0.saturating_sub(random.below(20)));
            harness.run(&[Operation::Compact { revision }]);
        }
    }
    assert_eq!(copy.fingerprint(), expected.fingerprint());
    assert_eq!(copy, expected, "the copy is the state at the beginning of the snapshot");
    copy
}

#[test]
fn uncompacted_revisions_are_readable_in_store_and_snapshot() {
    for seed in 0..30 {
        let mut random = Random(ChaCha8Rng::seed_from_u64(seed));
        let mut harness = Harness::default();
        let mut states: BTreeMap<Revision, String> = BTreeMap::new();
        for step in 0..300 {
            harness.log_time = harness.log_time + Span::millis(random.below(400));
            states.insert(harness.store.revision(), state(&harness.store, Revision(0)));
            harness.run_encoded(&random_request(&mut random));
            if random.below(50) == 0 {
                let revision = Revision(harness.store.revision().0.saturating_sub(random.below(50)));
                harness.run(&[Operation::Compact { revision }]);
            }
            if step % 100 == 99 {
                let mut copy = snapshot_and_restore(&mut harness, &mut random);
                copy.snapshot_progress = None;
                let from = copy.history.compacted();
                let known: Vec<_> = states.range(from..copy.revision()).collect();
                assert!(step == 0 || !known.is_empty());
                for (revision, expected) in known {
                    assert_eq!(state(&copy, *revision), *expected, "seed {seed}, revision {revision}");
                }
                // The states reached during the snapshot were not recorded.
                states.clear();
            }
            let oldest = harness.store.history.compacted();
            for (revision, expected) in states.range(oldest..) {
                assert_eq!(state(&harness.store, *revision), *expected, "seed {seed}, revision {revision}");
            }
        }
    }
}

#[test]
fn old_revisions_of_a_hot_key_are_found_quickly_and_correctly() {
    let mut harness = Harness::default();
    let last = 5_000;
    for value in 0..last {
        let at = ApplyContext { index: Index(value), position: 0, log_time: Time::ZERO, caller: Default::default() };
        harness.store.apply(&at, &encode(&[put(b"k", value.to_string().as_bytes())]).unwrap(), &mut Vec::new());
    }
    for value in (0..last).step_by(37).chain([last - 1]) {
        let revision = value + 2;
        assert_eq!(state(&harness.store, Revision(revision)), format!("k={value}@2.{revision}.{}", value + 1));
    }
}

#[test]
fn a_count_at_a_revision_ignores_the_changes_of_its_own_request() {
    let mut harness = Harness::default();
    let count = Operation::Range(Range { at: Revision(1), part: Part::Count, ..Range::new(Keys::ALL) });
    let before = harness.run_one(count);
    assert!(show(&harness.run(&[put(b"k", b"v"), count])).ends_with(&format!("; {before}")));
}
