//! Tests of the timestamps of changes, which consist of the time and the author.
//!
//! The many kinds of history reads are not tested here, because the simulator checks them against its model.

use super::*;
use crate::store::history::Change;
use iosdb_core::Caller;

fn client(host: u8, program: &str) -> Caller {
    Caller::from_address(([10, 0, 0, host], 4000).into()).with_program(program)
}

/// Applies a batch whose time of day and log time are both `millis`.
fn run(store: &mut Store, millis: u64, caller: &Caller, operation: Operation<'_>) -> String {
    let log_time = Time::ZERO + Nanos::millis(millis);
    let context = ApplyContext { index: Index(1), position: 0, log_time, caller: caller.borrowed() };
    let mut reply = vec![];
    store.set_wall_clock_time(UnixTime(millis), None);
    store.advance(&context);
    store.apply(&context, &encode_list(&[operation]), &mut reply);
    assert_eq!(store.audit(), Ok(()));
    show(&reply)
}

fn read(store: &Store, operation: Operation<'_>) -> String {
    let mut reply = Vec::new();
    store.query(&encode_list(&[operation]), &mut reply);
    show(&reply)
}

/// The changes of `key`, newest first. An entry is shown as `key=value@created.modified.version^lease`.
fn history(store: &Store, key: &[u8]) -> String {
    read(store, Operation::Changes(ChangeQuery { newest_first: true, ..ChangeQuery::new(Keys::One(key)) }))
}

pub(super) fn snapshot_parts(store: &mut Store) -> Vec<Vec<u8>> {
    store.snapshot_begin();
    let next = || {
        let mut part = Vec::new();
        (store.snapshot_next(&mut part) != Captured::End).then_some(part)
    };
    core::iter::from_fn(next).filter(|part| !part.is_empty()).collect()
}

#[test]
fn changes_have_authors_and_monotonic_times() {
    let store = &mut Store::default();
    let ada = client(1, "ios").with_login("ada", 3).unwrap();
    run(store, 0, &ada, put(b"k", b"0"));
    run(store, 20, &client(2, "ada"), put(b"k", b"1"));
    run(store, 10, &ada, Operation::Grant { lease: LeaseId(7), ttl: TTL_MIN });
    run(store, 10, &ada, Operation::put_with_lease(b"k", b"2", LeaseId(7)));
    assert_eq!(
        store.lease_timestamp(LeaseId(7)),
        ChangeTimestamp { time: UnixTime(20), author: Author::of(ada.borrowed()) }
    );
    run(store, 500, &ada, GET);
    let expected = "k=@0.5.0 at 500 by (lease expired), k=2@2.4.3^7 at 20 by ada, \
                    k=1@2.3.2 at 20 by 10.0.0.2 \"ada\" (unverified), k=0@2.2.1 at 0 by (unknown)";
    assert_eq!(history(store, b"k"), expected);
    let revision_at = |millis| read(store, Operation::RevisionAt { time: UnixTime(millis) });
    assert_eq!([20, 499, 500].map(revision_at), ["4", "4", "5"]);
    assert!(revision_at(19).ends_with("the oldest time that can be read is 1970-01-01T00:00:00.020Z"));
}

#[test]
fn a_restore_keeps_timestamps_and_corrects_a_time_in_the_future() {
    let store = &mut Store::default();
    let ada = client(1, "").with_user("ada").unwrap();
    run(store, 10, &client(2, "replaced"), put(b"k", b"0"));
    run(store, 20, &ada, put(b"k", b"1"));
    run(store, 20, &client(3, "holder"), Operation::Grant { lease: LeaseId(7), ttl: TTL_MAX });
    run(store, 9000, &client(4, "writer"), Operation::put_with_lease(b"l", b"", LeaseId(7)));
    for (leases, authors, holder) in [(RestoredLeases::Keep, 3, Some("holder")), (RestoredLeases::Drop, 1, None)] {
        let restored = &mut store.blank();
        assert!(snapshot_parts(store).iter().filter(|part| !is_change(part)).all(|part| restored.restore(part)));
        restored.prepare_restore(leases);
        restored.start_restored(100);
        run(restored, 30, &ada, put(b"k", b"2"));
        assert_eq!(history(restored, b"k"), "k=2@2.101.3 at 30 by ada, k=1@2.3.2 at 20 by ada");
        assert_eq!(restored.lease_timestamp(LeaseId(100)).author.program(), holder);
        assert_eq!(restored.timestamps.authors.names.len(), authors);
        assert!(read(restored, Operation::RevisionAt { time: UnixTime(29) }).starts_with("refused"));
    }
}

#[test]
fn a_client_with_many_program_names_cannot_fill_the_author_table_and_unused_authors_are_freed() {
    let store = &mut Store::with_work_limits(Limits::default(), WorkLimits { authors: 16, ..WorkLimits::DEFAULT });
    let mut write = |host, name: &str| {
        run(store, 5, &client(host, name), put(name.as_bytes(), b""));
        (store.key_timestamp(name.as_bytes()).unwrap().author.to_string(), store.timestamps.authors.names.len())
    };
    (0..50).for_each(|number| _ = write(1, &number.to_string()));
    assert_eq!(write(1, "evil"), ("10.0.0.1 (unverified)".into(), 7));
    assert_eq!(write(2, "good"), ("10.0.0.2 \"good\" (unverified)".into(), 8));
    (3..50).for_each(|host| _ = write(host, "many"));
    assert_eq!(write(50, "many"), ("(unknown)".into(), 16));
    run(store, 5, &Caller::ANONYMOUS, Operation::Delete { keys: Keys::ALL, limit: u32::MAX, previous: false });
    run(store, 5, &Caller::ANONYMOUS, put(b"k", b""));
    let revision = store.revision;
    run(store, 5, &client(1, "last"), Operation::Compact { revision });
    assert_eq!(store.timestamps.authors.names.len(), 0);
}

#[test]
fn a_timestamp_adds_at_most_16_bytes_to_a_change() {
    type PlainEntry = (Arc<[u8]>, Metadata, Position, u64);
    type PlainChange = (Revision, Key, Option<PlainEntry>, bool);
    // A change that creates a key also adds an `Entry`, so the cost is 8 bytes in the change plus 8 in the entry.
    assert_eq!(size_of::<Option<Change>>() - size_of::<Option<PlainChange>>(), 8);
    assert_eq!(size_of::<Entry>() - size_of::<PlainEntry>(), 8);
    // In a snapshot, a change has its own timestamp and that of the previous entry.
    assert_eq!(2 * size_of::<PackedTimestamp>(), 14);
}

#[test]
fn corrupted_timestamps_of_a_snapshot_cause_no_panic() {
    let store = &mut Store::default();
    run(store, 5, &client(1, "a"), Operation::Grant { lease: LeaseId(7), ttl: TTL_MAX });
    (2..4).for_each(|host| _ = run(store, 5, &client(host, "b"), Operation::put_with_lease(b"k", b"", LeaseId(7))));
    let parts = snapshot_parts(store);
    for (number, offset) in (0..parts.len()).flat_map(|number| (0..parts[number].len()).map(move |at| (number, at))) {
        let mut corrupted = parts.clone();
        let mut copy = store.blank();
        corrupted[number][offset] ^= 1;
        if corrupted.iter().all(|part| copy.restore(part)) {
            assert_ne!((copy.revision, copy.fingerprint()), (store.revision, store.fingerprint()), "{number} {offset}");
            copy.prepare_restore(RestoredLeases::Drop);
        }
    }
}
