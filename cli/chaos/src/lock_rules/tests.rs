//! Tests that a violation of each rule for locks and leases is detected.

use super::*;
use iosdb_client::Value;
use iosdb_core::LeaseId;

fn at_millis(millis: u64) -> Time {
    Time::ZERO + Nanos::millis(millis)
}

fn put(revision: u64, created: u64, key: &str, value: &str) -> Change {
    let created = Revision(created);
    let modified = Revision(revision);
    let value = Value { bytes: value.into(), created, modified, version: 1, lease: LeaseId::NONE };
    Change { revision: modified, key: key.into(), value: Some(value), previous: None }
}

fn delete(revision: u64, key: &str) -> Change {
    Change { revision: Revision(revision), key: key.into(), value: None, previous: None }
}

fn watched_changes(changes: Vec<Change>) -> WatchedChanges {
    let arrival_times = changes.iter().map(|change| at_millis(change.revision.0 * 100)).collect();
    WatchedChanges { changes, arrival_times }
}

fn clock_fault(from: u64, until: u64) -> FaultWindow {
    FaultWindow { from: at_millis(from), until: at_millis(until), is_clock_fault: true }
}

#[test]
fn write_with_stale_fencing_token_is_detected() {
    let mut changes = vec![
        put(2, 2, "lock/a", ""),
        put(3, 3, "lock/b", ""),
        put(4, 4, "guarded", "2"),
        delete(5, "lock/a"),
        put(6, 4, "guarded", "3"),
    ];
    assert_eq!(check_tokens(&changes), Ok(()));
    changes.push(put(7, 4, "guarded", "2"));
    let error = check_tokens(&changes).unwrap_err();
    assert_eq!(error, "a write with the token 2 took effect at revision 7, when the client with token 3 held the lock");
    changes[5] = delete(7, "lock/b");
    changes.push(put(8, 4, "guarded", "3"));
    assert!(check_tokens(&changes).unwrap_err().contains("when nobody held"));
}

#[test]
fn overlapping_holders_are_detected_unless_a_clock_jumped() {
    let hold = |token, from, until| LockHold { token: Revision(token), from: at_millis(from), until: at_millis(until) };
    let check = |lock_holds: &[LockHold], faults: &[FaultWindow]| {
        LockAndLeaseRecords { lock_holds: lock_holds.to_vec(), ..LockAndLeaseRecords::default() }
            .check(&WatchedChanges::default(), faults)
    };
    assert_eq!(check(&[hold(7, 30, 40), hold(5, 10, 30)], &[]), Ok(()));
    let overlapping = [hold(5, 10, 31), hold(7, 30, 40)];
    assert!(check(&overlapping, &[]).unwrap_err().contains("the token 7 was held 1ms before"));
    assert!(check(&overlapping, &[clock_fault(41, 50)]).is_err());
    assert_eq!(check(&overlapping, &[clock_fault(5, 11)]), Ok(()));
    assert!(check(&[hold(5, 10, 20), hold(5, 30, 40)], &[]).unwrap_err().contains("two clients"));
    assert!(check(&[hold(5, 30, 40), hold(7, 10, 20)], &[]).is_err(), "a later holder has a lower token");
}

#[test]
fn early_late_partial_or_missing_lease_expiry_is_detected() {
    let lease = |refresh_sent_at, refresh_replied_at, revoked_at: Option<u64>| LeaseUse {
        keys: vec![b"lease/a".to_vec(), b"lease/b".to_vec()],
        ttl: Nanos::millis(1000),
        refresh_sent_at: at_millis(refresh_sent_at),
        refresh_replied_at: Some(at_millis(refresh_replied_at)),
        revoked_at: revoked_at.map(at_millis),
        found_expired_at: None,
    };
    let check = |lease: LeaseUse, deleted_at: [u64; 2], faults: &[FaultWindow]| {
        let watched = watched_changes(vec![delete(deleted_at[0], "lease/a"), delete(deleted_at[1], "lease/b")]);
        LockAndLeaseRecords { leases: vec![lease], ..LockAndLeaseRecords::default() }.check(&watched, faults)
    };
    // `watched` delivers revision N at N * 100 ms, so a deletion at revision 50 arrives at 5000 ms.
    assert_eq!(check(lease(4000, 4010, None), [50, 50], &[]), Ok(()));
    assert!(check(lease(4020, 4030, None), [50, 50], &[]).unwrap_err().contains("10ms too early"));
    assert!(
        check(LeaseUse { found_expired_at: Some(at_millis(4500)), ..lease(4000, 4010, None) }, [50, 50], &[]).is_err()
    );
    assert_eq!(check(lease(4020, 4030, Some(4500)), [50, 50], &[]), Ok(()));
    assert_eq!(check(lease(4020, 4030, None), [50, 50], &[clock_fault(4500, 4600)]), Ok(()));
    assert!(check(lease(4000, 4010, None), [50, 51], &[]).unwrap_err().contains("different revisions"));
    assert!(check(lease(4000, 4010, None), [200, 200], &[]).unwrap_err().contains("4990ms too late"));
    let outage = FaultWindow { from: at_millis(4100), until: at_millis(9100), is_clock_fault: false };
    assert_eq!(check(lease(4000, 4010, None), [200, 200], &[outage]), Ok(()));
    assert_eq!(check(LeaseUse { refresh_replied_at: None, ..lease(4000, 4010, None) }, [200, 200], &[]), Ok(()));
    let never_ended = LockAndLeaseRecords { leases: vec![lease(4000, 4010, None)], ..LockAndLeaseRecords::default() };
    assert!(never_ended.check(&WatchedChanges::default(), &[]).unwrap_err().contains("never ended"));
}
