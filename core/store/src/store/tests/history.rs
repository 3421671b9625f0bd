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
        let context =
            ApplyContext { index: Index(value), position: 0, log_time: Time::ZERO, caller: Default::default() };
        harness.store.apply(&context, &encode(&[put(b"k", value.to_string().as_bytes())]).unwrap(), &mut Vec::new());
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
    let mut harness = Harness { store: Store { history_bytes: 1, ..Store::default() }, ..Harness::default() };
    (0..300).for_each(|key| _ = harness.run(&[put(key.to_string().as_bytes(), b"")]));
    assert!(harness.store.history.oldest_in_memory() > Revision(290), "the chunk of the change is freed");
    let request = encode(&[put(b"200", b"")]).unwrap();
    harness.store.prefetch([&request[..]].into_iter());
    assert_eq!(show(&harness.run_encoded(&request)), "ok");
}

/// Other tests compare whole stores, so they rely on a correct `==` for histories.
#[test]
fn histories_are_equal_only_with_the_same_changes_and_compaction() {
    let history = |key: &[u8], compacted| {
        let mut history = History::new(Position(0), Revision(compacted));
        history.push(Revision(2), Key::new(key), None, false, Default::default());
        history
    };
    assert_eq!(history(b"a", 0), history(b"a", 0));
    assert_ne!(history(b"a", 0), history(b"b", 0));
    assert_ne!(history(b"a", 0), history(b"a", 1));
}

#[test]
fn a_backup_with_the_highest_history_position_leaves_a_store_that_can_be_snapshotted() {
    let mut store = Store::default();
    let mut head = Vec::new();
    let position = Position(iosdb_core::service::SNAPSHOT_COUNTER_MAX);
    store.replace(
        &Key::new(b"k"),
        Entry::new(xxh3_64(b"k"), Arc::default(), Metadata::default(), position, Default::default()),
    );
    store.prepare_restore(RestoredLeases::Keep);
    store.snapshot_begin();
    assert_eq!(store.snapshot_next(&mut head), Captured::Returned);
    assert!(store.blank().restore(&head));
}

/// A range that continues a paged read at revision `at`. It also sees the first `changes` changes of the next revision.
fn continuation(at: u64, changes: u64) -> Operation<'static> {
    Operation::Range(Range { at: Revision(at), continuation: Some(changes), ..Range::new(Keys::ALL) })
}

fn query(store: &Store, operation: Operation<'_>) -> String {
    let mut reply = Vec::new();
    store.query(&encode(&[operation]).unwrap(), &mut reply);
    show(&reply)
}

#[test]
fn a_read_continues_after_a_compaction_until_its_history_is_freed() {
    let store = Store::new(Limits { compacted_bytes_max: 500, ..Limits::default() });
    let mut harness = Harness { store, ..Harness::default() };
    harness.run(&[put(b"a", b"1"), put(b"b", b"1")]);
    let at_start = state(&harness.store, Revision(2));
    harness.run(&[Operation::Delete { keys: Keys::One(b"a"), limit: 1, previous: false }]);
    for revision in 4..=7 {
        harness.run(&[put(b"b", b"2")]);
        harness.run(&[Operation::Compact { revision: Revision(revision) }]);
        assert!(state(&harness.store, Revision(2)).contains("compacted"), "a new read is refused at once");
        // The continued read needs all changes from revision 2 on, including those of revision 2 itself. Each change
        // takes about 160 bytes, so the compacted changes fit into the 500 bytes only after the first compaction.
        assert_eq!(query(&harness.store, continuation(2, 0)) == at_start, revision == 4, "at revision {revision}");
        harness.store.audit().unwrap();
    }
}

#[test]
fn a_continuation_can_see_part_of_a_transaction_and_a_write_cannot_use_one_after_compaction() {
    let mut harness = Harness::default();
    harness.run(&[put(b"a", b"1")]);
    harness.run(&[put(b"b", b"2"), Operation::Delete { keys: Keys::One(b"a"), limit: 1, previous: false }]);
    harness.run(&[put(b"c", b"3")]);
    let keys = |changes| query(&harness.store, continuation(2, changes)).matches('=').count();
    assert_eq!([0, 1, 2, 3].map(keys), [1, 2, 1, 1]);
    harness.run(&[Operation::Compact { revision: Revision(4) }]);
    assert_eq!(query(&harness.store, continuation(2, 0)), "a=1@2.2.1");
    let mut reply = Vec::new();
    let context = ApplyContext { index: Index(9), position: 0, log_time: Time::ZERO, caller: Default::default() };
    harness.store.apply(&context, &encode(&[continuation(2, 0), put(b"d", b"")]).unwrap(), &mut reply);
    assert_eq!(Reply::decode(&reply), Ok(Reply::Rejected(ExecutionError::Compacted(Revision(4)))));
}

#[test]
fn compacted_changes_are_freed_after_a_few_minutes() {
    let mut harness = Harness::default();
    let mut oldest_in_memory_after = |seconds, operation| {
        harness.log_time = Time::ZERO + Nanos::secs(seconds);
        harness.run(&[operation]);
        while harness.store.has_garbage() {
            harness.store.free_garbage();
        }
        harness.store.oldest_in_memory().0
    };
    let value = vec![0; 1 << 20];
    let compact = |revision| Operation::Compact { revision: Revision(revision) };
    (0..10).for_each(|_| _ = oldest_in_memory_after(0, put(b"k", &value)));
    assert_eq!(oldest_in_memory_after(110, compact(6)), 0);
    assert_eq!(oldest_in_memory_after(120, put(b"other", b"")), 0);
    assert_eq!(oldest_in_memory_after(230, compact(11)), 0);
    assert_eq!(oldest_in_memory_after(240, put(b"other", b"")), 6);
    assert_eq!(oldest_in_memory_after(360, put(b"other", b"")), 11);
}

#[test]
fn a_large_compaction_is_freed_in_steps() {
    let mut store = Store::new(Limits { compacted_bytes_max: 0, ..Limits::default() });
    let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: Default::default() };
    let mut apply = |operation| store.apply(&context, &encode(&[operation]).unwrap(), &mut Vec::new());
    (0..10_000).for_each(|_| apply(put(b"k", b"v")));
    apply(Operation::Compact { revision: Revision(9_000) });
    let mut steps = 1;
    while store.has_garbage() {
        store.audit().unwrap();
        store.free_garbage();
        steps += 1;
    }
    assert_eq!((steps, store.oldest_revision(), store.oldest_in_memory()), (6, Revision(9_000), Revision(9_000)));
}

#[test]
fn a_slow_snapshot_keeps_only_the_changes_that_it_writes() {
    let store = Store::new(Limits { compacted_bytes_max: 0, ..Limits::default() });
    let mut harness = Harness { store, ..Harness::default() };
    (0..10).for_each(|_| _ = harness.run(&[put(b"k", b"old")]));
    let write_snapshot = |store: &mut Store| {
        let mut parts = Vec::new();
        while store.snapshot_next(&mut parts) != Captured::End {
            store.audit().unwrap();
        }
        parts
    };
    harness.store.snapshot_begin();
    let at_once = write_snapshot(&mut harness.store.clone());
    (0..1000).for_each(|_| _ = harness.run(&[put(b"k", b"new")]));
    harness.run(&[Operation::Compact { revision: Revision(1000) }]);
    harness.store.free_garbage();
    assert_eq!(harness.store.oldest_in_memory(), Revision(1000));
    assert_eq!(write_snapshot(&mut harness.store), at_once);
}

#[test]
fn a_snapshot_notices_a_flipped_bit_in_a_current_or_past_value() {
    let is_corrupt = |(value, is_replaced): (&[u8], bool)| {
        let mut harness = Harness::default();
        harness.run(&[put(b"k", b"1000")]);
        harness.store.entries.get_mut(b"k", xxh3_64(b"k")).unwrap().1.value = value.into();
        if is_replaced {
            let context =
                ApplyContext { index: Index(9), position: 0, log_time: Time::ZERO, caller: Default::default() };
            harness.store.apply(&context, &encode_list(&[put(b"k", b"new")]), &mut Vec::new());
        }
        harness.store.snapshot_begin();
        while harness.store.snapshot_next(&mut Vec::new()) != Captured::End {}
        harness.store.is_corrupt()
    };
    assert_eq!([(&b"1000"[..], true), (b"9000", false), (b"9000", true)].map(is_corrupt), [false, true, true]);
}
