//! Tests of the quota and of alarms.
//!
//! The *reserve* is a separate allowance for leases and for short keys with a lease. The *ceiling* is a size above the
//! quota (here by 2 MiB), beyond which execution fails. `core/store/src/store/quota.rs` has the rules.

use super::*;
use iosdb_core::{Capacity, message::AlarmKind};

const QUOTA: u64 = 1000;
const FULL: Result<(), RequestError> = Err(RequestError::Full { limit: QUOTA });
const LEASE: LeaseId = LeaseId(7);
const GRANT: Operation<'_> = Operation::Grant { lease: LeaseId::NONE, ttl: Nanos::secs(60) };

/// A store with the key `n`, a lease, and `megabytes` filler keys of 1 MiB each. Their names begin with `j`.
fn full_store(megabytes: u8) -> Harness {
    let mut store = Store::new(Limits { quota_bytes: QUOTA, ..Limits::default() });
    let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: Default::default() };
    let mut apply = |operation: Operation<'_>| store.apply(&context, &encode_list(&[operation]), &mut Vec::new());
    apply(put(b"n", b"9"));
    apply(Operation::Grant { lease: LEASE, ttl: Nanos::secs(60) });
    (0..megabytes).for_each(|number| apply(put(&[b'j', number], &vec![0; 1 << 20])));
    Harness { store, index: 1, ..Harness::default() }
}

fn admit(harness: &Harness, operations: &[Operation<'_>]) -> Result<(), RequestError> {
    let request = encode_list(operations);
    harness.store.check(Access::Write, &request)?;
    harness.store.check_quota(Default::default(), &request)
}

/// Whether the store admits a transaction with these branches. Its condition is always true.
fn admit_branches(harness: &Harness, then: Operation<'_>, otherwise: Operation<'_>) -> Result<(), RequestError> {
    let then = encode_list(&[then]);
    let otherwise = encode_list(&[otherwise]);
    admit(
        harness,
        &[Operation::If { compares: List::new(b""), then: List::new(&then), otherwise: List::new(&otherwise) }],
    )
}

#[test]
fn the_quota_blocks_only_growth() {
    let harness = full_store(2);
    let sequential = Operation::PutSequential { prefix: b"", value: b"", lease: LeaseId::NONE };
    let long_with_lease = Operation::put_with_lease(b"event", &[0; 600], LEASE);
    let new_counter = Operation::Increment { key: b"m", by: 1 };
    for growth in [put(b"new", b""), put(b"n", &[0; 100]), new_counter, sequential, long_with_lease] {
        assert_eq!(admit(&harness, &[growth]), FULL, "{growth:?}");
    }
    let lock = Operation::put_with_lease(b"lock/7", b"host", LEASE);
    let delete = Operation::delete(b"j\0");
    for allowed in [delete, put(b"n", b"10"), Operation::Increment { key: b"n", by: 1 }, GRANT, lock] {
        assert_eq!(admit(&harness, &[allowed]), Ok(()), "{allowed:?}");
    }
    assert_eq!(admit(&harness, &[delete, put(b"renamed", &[0; 1000])]), Ok(()));
    assert_eq!(admit_branches(&harness, delete, put(b"new", b"")), Ok(()));
    assert_eq!(admit_branches(&harness, put(b"new", b""), delete), FULL);
}

#[test]
fn reserve_is_bounded_and_reclaimed() {
    let mut harness = full_store(1);
    let context = ApplyContext { index: Index(2), position: 0, log_time: Time::ZERO, caller: Default::default() };
    let admitted = (0..10_000u32).take_while(|number| {
        let request = encode_list(&[Operation::put_with_lease(&number.to_be_bytes(), b"", LEASE)]);
        let admission = harness.store.check_quota(Default::default(), &request);
        admission.inspect(|()| harness.store.apply(&context, &request, &mut Vec::new())).is_ok()
    });
    assert_eq!(admitted.count(), 1031, "the reserve is 256 KiB");
    assert_eq!(admit(&harness, &[GRANT]), FULL);
    harness.run(&[Operation::delete(&[0; 4])]);
    let admit_value = |length| admit(&harness, &[Operation::put_with_lease(b"", &vec![0; length], LEASE)]);
    assert_eq!((admit_value(174), admit_value(175)), (Ok(()), FULL), "the last 374 bytes can be used");
    harness.run(&[Operation::Revoke { lease: LEASE }]);
    assert_eq!((admit(&harness, &[GRANT]), harness.store.reserved_bytes), (Ok(()), 0));
}

/// Executes a request without admission. Returns whether it fails at the ceiling.
fn hits_ceiling(store: &mut Store, operations: &[Operation<'_>]) -> bool {
    let context = ApplyContext { index: Index(2), position: 0, log_time: Time::ZERO, caller: Default::default() };
    let mut reply = Vec::new();
    let bytes = store.bytes();
    store.apply(&context, &encode_list(operations), &mut reply);
    let is_full = reply[1..] == encode_list(&[ExecutionError::Full(QUOTA)])[..];
    assert!(!is_full || store.bytes() == bytes);
    is_full
}

#[test]
fn above_the_ceiling_only_the_reserve_grows() {
    let store = &mut full_store(4).store;
    store.set_capacity(Some(Capacity { quota_bytes: QUOTA, ..Capacity::UNLIMITED }));
    let lock = Operation::put_with_lease(b"k", b"v", LEASE);
    let detach = put(b"k", b"v");
    for allowed in [Operation::delete(b"j\0"), put(b"n", b"8"), GRANT, lock] {
        assert!(!hits_ceiling(store, &[allowed]), "{allowed:?}");
    }
    for growth in [put(b"n", b"10"), put(b"new", b""), detach] {
        assert!(hits_ceiling(store, &[growth]), "{growth:?}");
    }
    let grant = |id| Operation::Grant { lease: LeaseId(id), ttl: Nanos::secs(60) };
    assert!((100..2000).any(|id| hits_ceiling(store, &[grant(id)])), "the reserve is bounded");
    assert!(!hits_ceiling(store, &[Operation::Revoke { lease: LEASE }]));
}

#[test]
fn an_alarm_blocks_writes_until_it_is_cleared_and_is_part_of_snapshots() {
    let mut harness = Harness::default();
    let set = |kind, is_active| Operation::Alarm { alarm: Alarm { member: 3, kind }, is_active };
    harness.check(&[set(AlarmKind::NoSpace, true)], 1, "done");
    assert_eq!(admit(&harness, &[put(b"k", b"")]), Err(RequestError::Alarm(AlarmKind::NoSpace)));
    assert_eq!((admit(&harness, &[DELETE]), admit(&harness, &[GET])), (Ok(()), Ok(())));
    harness.check(&[set(AlarmKind::Corrupt, true)], 1, "done");
    assert_eq!(admit(&harness, &[DELETE]), Err(RequestError::Alarm(AlarmKind::Corrupt)));
    assert_ne!(harness.store.fingerprint(), Store::default().fingerprint());

    let mut copy = harness.store.blank();
    let mut head = Vec::new();
    harness.store.snapshot_begin();
    assert_eq!(harness.store.snapshot_next(&mut head), Captured::Returned);
    assert!(is_head(&head) && copy.restore(&head));
    assert_eq!((copy.usage().alarms.len(), copy.fingerprint()), (2, harness.store.fingerprint()));
    copy.prepare_restore(RestoredLeases::Drop);
    assert_eq!(copy.usage().alarms, [], "a restored cluster has no alarms");

    for kind in [AlarmKind::NoSpace, AlarmKind::Corrupt] {
        assert_eq!(admit(&harness, &[set(kind, false)]), Ok(()));
        harness.run(&[set(kind, false)]);
    }
    assert_eq!(admit(&harness, &[put(b"k", b"")]), Ok(()));
}

#[test]
fn alarms_are_bounded() {
    let mut harness = Harness::default();
    for member in 0..=ALARMS_MAX as u64 {
        let alarm = Alarm { member, kind: AlarmKind::NoSpace };
        assert_eq!(harness.run_one(Operation::Alarm { alarm, is_active: true }) == "done", member < ALARMS_MAX as u64);
    }
}

#[test]
fn only_the_first_keys_of_a_deletion_count_as_freed_space() {
    let mut harness = full_store(0);
    (0..200).for_each(|number| _ = harness.run(&[put(&[b'j', number], b"")]));
    let delete = Operation::Delete { keys: Keys::ALL, limit: u32::MAX, previous: false };
    let admit_value = |length| admit(&harness, &[delete, put(b"new", &vec![0; length])]);
    assert_eq!([127 * 202, 129 * 202].map(admit_value), [Ok(()), FULL]);
}
