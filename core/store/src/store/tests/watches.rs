//! Tests that the work of many watches is proportional to their events, regardless of what else the history holds.

use super::*;

const KEYS: u16 = 4096;
const LEASE: LeaseId = LeaseId(1);

/// Applies a request without the harness, which is too slow here because it copies and audits the store for each
/// request.
fn apply(store: &mut Store, operations: &[Operation<'_>]) {
    let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: Default::default() };
    store.apply(&context, &encode(operations).unwrap(), &mut Vec::new());
}

/// A store in which each key was written once, in a scrambled order, and is attached to [`LEASE`].
fn filled_store(keys_per_revision: usize) -> Harness {
    let mut harness = Harness::default();
    harness.run(&[Operation::Grant { lease: LEASE, ttl: TTL_MIN }]);
    let keys: Vec<_> = (0..KEYS).map(|number| (number.wrapping_mul(1237) % KEYS).to_be_bytes()).collect();
    let puts: Vec<_> = keys.iter().map(|key| Operation::put_with_lease(key, b"", LEASE)).collect();
    puts.chunks(keys_per_revision).for_each(|puts| apply(&mut harness.store, puts));
    harness
}

/// The revision and the key of each event, and whether it is a deletion.
fn read_all(store: &mut Store, watch: Watch<'_>, from: Revision, bytes_max: usize) -> Vec<(Revision, Vec<u8>, bool)> {
    let mut cursor = EventCursor::from(from);
    let mut bytes = Vec::new();
    while cursor.revision <= store.revision() {
        cursor = store.events(&watch.to_bytes(), cursor, bytes_max, &mut bytes);
    }
    List::<Event<'_>>::new(&bytes)
        .items()
        .map(|event| (event.revision, event.pair.key.to_vec(), event.deleted))
        .collect()
}

/// Asserts that 1500 watches cost far less than as many scans. From revision `from` on, each key must have exactly one
/// change.
fn assert_cheap_watches(store: &mut Store, from: Revision, are_deletions: bool) {
    let before = store.work();
    for number in 0..500_u16 {
        let [first, end] = [8 * number, 8 * number + 3].map(u16::to_be_bytes);
        let filtered = Watch { no_puts: !are_deletions, no_deletes: are_deletions, ..Watch::new(Keys::From(&first)) };
        let watches = [Watch::new(Keys::One(&first)), Watch::new(Keys::Between(&first, &end)), filtered];
        assert_eq!(watches.map(|watch| read_all(store, watch, from, usize::MAX).len()), [1, 3, 0]);
    }
    let scans = (store.work() - before) / (Work::from(KEYS) * iosdb_core::work::SKIP);
    assert!(scans < 150, "1500 watches cost as much as {scans} scans");
}

#[test]
fn watches_do_not_scan_the_writes_of_other_keys() {
    for keys_per_revision in [1, 100, KEYS.into()] {
        assert_cheap_watches(&mut filled_store(keys_per_revision).store, Revision(2), false);
    }
}

#[test]
fn watches_do_not_scan_a_large_deletion_revocation_or_expiry() {
    let delete = Operation::Delete { keys: Keys::ALL, limit: u32::MAX, previous: false };
    for (operation, wait) in [(delete, Nanos::ZERO), (Operation::Revoke { lease: LEASE }, Nanos::ZERO), (GET, TTL_MIN)]
    {
        let mut harness = Harness { log_time: Time::ZERO + wait, ..filled_store(KEYS.into()) };
        harness.run(&[operation]);
        assert_cheap_watches(&mut harness.store, Revision(3), true);
    }
}

#[test]
fn the_index_finds_the_same_events_as_a_scan() {
    for scanned_changes in [1, 20, 200] {
        let limits = WorkLimits { scanned_changes, reply_bytes: 200, ..WorkLimits::DEFAULT };
        let mut store = Store { history_bytes: 100_000, ..Store::with_work_limits(Limits::default(), limits) };
        for step in 0..1000 {
            let random_below = |limit| hash_words([step, limit]) % limit;
            let [first, end, other] = [40, 41, 42].map(|limit| [random_below(limit) as u8]);
            let keys = [Keys::One(&first), Keys::Between(&first, &end), Keys::From(&first)][random_below(3) as usize];
            let delete = Operation::Delete { keys, limit: random_below(9) as u32, previous: false };
            apply(&mut store, &[Operation::AllowRewrites, put(&end, b""), delete, put(&other, b"")]);
            let watch = Watch { no_puts: random_below(4) == 0, no_deletes: random_below(5) == 0, ..Watch::new(keys) };
            let from = store.oldest_in_memory().max(Revision(step.saturating_sub(random_below(400))));
            let changes =
                store.history.range(store.history.first_at(from)..store.history.end()).map(|(_, change)| change);
            let expected: Vec<_> = changes
                .filter(|change| keys.contains(change.key.as_slice()))
                .filter(|change| if change.is_deletion { !watch.no_deletes } else { !watch.no_puts })
                .map(|change| (change.revision, change.key.as_slice().to_vec(), change.is_deletion))
                .collect();
            assert_eq!(read_all(&mut store, watch, from, 1 << random_below(14)), expected, "step {step}");
        }
        assert_eq!(store.audit(), Ok(()));
    }
}
