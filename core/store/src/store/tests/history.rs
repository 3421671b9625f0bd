//! Tests of reads at earlier revisions. In addition, the simulator checks the replies to random requests against the
//! model in `sim/engine/src/store_model/`.

use super::*;

/// All keys with their entries at this revision, as text.
fn state(store: &Store, revision: Revision) -> String {
    let mut reply = Vec::new();
    let range = Range { at: revision, ..Range::new(Keys::ALL) };
    store.query(&encode(&[Operation::Range(range)]).unwrap(), &mut reply);
    show(&reply)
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

#[test]
fn a_key_whose_last_change_was_freed_can_be_prefetched() {
    let mut harness = Harness::default();
    (0..300).for_each(|key| _ = harness.run(&[put(key.to_string().as_bytes(), b"")]));
    harness.run(&[Operation::Compact { revision: harness.store.revision() }]);
    let request = encode(&[put(b"200", b"")]).unwrap();
    harness.store.prefetch([&request[..]].into_iter());
    assert_eq!(show(&harness.run_encoded(&request)), "ok");
}

/// Other tests compare whole stores, so they rely on the equality of histories.
#[test]
fn histories_are_equal_only_with_the_same_changes_and_compaction() {
    let history = |key: &[u8], compacted| {
        let mut history = History::new(Position(0), Revision(compacted));
        history.push(Revision(2), Key::new(key), None, false);
        history
    };
    assert_eq!(history(b"a", 0), history(b"a", 0));
    assert_ne!(history(b"a", 0), history(b"b", 0));
    assert_ne!(history(b"a", 0), history(b"a", 1));
}

#[test]
fn a_backup_with_the_highest_history_position_leaves_a_store_that_can_be_snapshotted() {
    let (mut store, mut head) = (Store::default(), Vec::new());
    let position = Position(iosdb_core::service::SNAPSHOT_COUNTER_MAX);
    store.replace(&Key::new(b"k"), Entry::new(xxh3_64(b"k"), Box::default(), Metadata::default(), position));
    store.prepare_restore(RestoredLeases::Keep);
    store.snapshot_begin();
    assert_eq!(store.snapshot_next(&mut head), Captured::Taken);
    assert!(store.blank().restore(&head));
}
