//! Tests what a restored cluster shows to the clients of the old one (`docs/operations/backup.md`). The store's tests
//! and the golden scripts cover the revisions after repeated restores, with wrong clocks and with different backups.

use crate::fixture::*;
use iosdb_core::{
    Caller, Capacity, Input, LeaseId, Nanos, Options, Revision, UnixTime,
    backup::{Restoration, RestoredLeases, first_number_from_clock},
    message::{Alarm, AlarmKind, Body, ClientRequest, ClientResponse, Rejection},
    permissions::Action,
    service::{Machine, Permissions, Restorer, TimestampFilter, Watchable},
};
use iosdb_store::{
    BackupFilter, ExecutionError, Keys, Operation, Range, Reply, Store, Watch,
    auth::{AuthRequest, ROOT},
};

const TTL: Nanos = Nanos::secs(10);
const UNIX_NS: u64 = 1_900_000_000_000_000_000;
/// A plausible time, but a day before [`UNIX_NS`].
const EARLY_UNIX_NS: u64 = UNIX_NS - Nanos::secs(24 * 3600).0;

fn user(name: &str) -> Caller {
    Caller::ANONYMOUS.with_user(name).unwrap()
}

/// A cluster with users, a key with a lease, a lease of `ada` without keys, history and an alarm.
fn old_cluster() -> Cluster {
    let mut cluster = started(1, options());
    let users = [ROOT, "ada", "bob"].map(|name| AuthRequest::AddUser { name, password: Some(name) });
    for request in users.into_iter().chain([AuthRequest::GrantRole { user: ROOT, role: ROOT }, AuthRequest::Enable]) {
        write(&mut cluster, Operation::Auth(request));
    }
    cluster.request(N0, ClientRequest::new(1, Body::Register).with_caller(user("ada")));
    let grant = next_write(&mut cluster, Operation::Grant { lease: LeaseId(8), ttl: TTL });
    cluster.request(N0, ClientRequest::new(1, grant).with_caller(user("ada")));
    cluster.observer.session = None;
    write(&mut cluster, Operation::Grant { lease: LeaseId(7), ttl: TTL });
    write(&mut cluster, Operation::put_with_lease(b"lock", b"holder", LeaseId(7)));
    (0..2).for_each(|value| _ = write(&mut cluster, Operation::put(b"key", &[value])));
    cluster.run_for(Nanos::secs(5));
    write(&mut cluster, Operation::Alarm { alarm: Alarm { member: 0, kind: AlarmKind::NoSpace }, is_active: true });
    cluster
}

fn restore_cluster(old: &mut Cluster) -> Cluster {
    let mut cluster = start_restored(old, options(), [UNIX_NS; 3]);
    leader(&mut cluster);
    run_timeouts(&mut cluster, 1);
    cluster
}

/// Starts three members from a backup of `old`, each with its time of day.
fn start_restored(old: &mut Cluster, options: Options, clocks: [u64; 3]) -> Cluster {
    let (meta, snapshot) = copy_snapshot(old);
    let mut restorer = Restorer::begin_foreign(Machine::new(Store::default(), old.configuration.session_ttl()));
    restorer.feed(&BackupFilter::default().feed(&snapshot).unwrap()).unwrap();
    let backup = restorer.finish_backup(meta.index).unwrap();
    let mut cluster = formatted(3, options);
    for (id, unix_ns) in cluster.ids().iter().zip(clocks) {
        let disk = Restoration::new(id, &cluster.configuration, backup.clone(), RestoredLeases::Keep, id.0.into());
        // The timestamp filter must be reset. If it kept a view of the old cluster, log time would stop in the rare
        // case that the new cluster has the same view.
        assert_eq!(disk.as_ref().unwrap().state().timestamp_filter(), TimestampFilter::ZERO);
        cluster.replace_disk(id, disk.unwrap());
        cluster.start(id).unwrap();
        cluster.step(id, Input::TimeOfDay { unix_ns });
    }
    cluster
}

#[test]
fn keys_users_and_the_owners_of_leases_are_restored_but_no_alarm() {
    let old = &mut old_cluster();
    let new = &mut restore_cluster(old);
    let contents = |store: &Store| {
        let keys = store
            .iter()
            .map(|pair| (pair.value.to_vec(), pair.metadata.created, pair.metadata.modified, pair.metadata.version));
        let may_revoke = |lease, name| {
            store.authorize(user(name).borrowed(), Action::Request(&payload(Operation::Revoke { lease }))).is_ok()
        };
        (
            Vec::from_iter(keys),
            Vec::from_iter(store.leases().map(|lease| ["ada", "bob"].map(|name| may_revoke(lease, name)))),
        )
    };
    let expected = contents(leader(old).service());
    assert_eq!(expected.1, [[false, false], [true, false]]);
    assert_eq!(contents(leader(new).service()), expected);

    // The alarm would reject this write. The leases restart with their full time to live, and still expire.
    write(new, Operation::put(b"key", b"new"));
    new.run_for(Nanos::secs(8));
    assert_eq!(leader(new).service().leases().count(), 2);
    new.run_for(Nanos::secs(3));
    assert_eq!((leader(new).service().leases().count(), leader(new).service().len()), (0, 1));
    audit(new);
}

#[test]
fn a_restored_cluster_rejects_old_sessions_and_revisions() {
    let old = &mut old_cluster();
    let new = &mut restore_cluster(old);
    let status = leader(old).status();
    let (session, _) = old.observer.session.unwrap();
    assert!(leader(new).status().cluster.is_some_and(|id| Some(id) != status.cluster));
    // 80,000 ticks for each second since the beginning of 2025.
    assert_eq!(leader(new).service().revision().0, 13_143_707_320_320);
    // Open a new session first, so that the test would notice if it reused the id of the old one.
    let read = next_write(new, Operation::Range(Range { at: status.revision, ..Range::new(Keys::ALL) }));
    let ClientResponse::Written { payload, .. } = send_request(new, read) else { panic!("a read is rejected") };
    assert!(matches!(Reply::decode(&payload), Ok(Reply::Rejected(ExecutionError::Compacted(_)))));
    assert!(matches!(
        send_request(new, Body::KeepAlive { session }),
        ClientResponse::Rejected { rejection: Rejection::Expired, .. }
    ));
    let watch = Body::Watch { from: status.revision.next(), credit: 1000, payload: Watch::new(Keys::ALL).to_bytes() };
    assert!(matches!(
        send_request(new, watch),
        ClientResponse::Rejected { rejection: Rejection::Compacted { .. }, .. }
    ));
}

/// A cluster of one whose data was written at [`UNIX_NS`].
fn dated_cluster() -> Cluster {
    let mut cluster = started(1, options());
    set_clocks(&mut cluster, &[UNIX_NS]);
    write(&mut cluster, Operation::put(b"key", b"value"));
    cluster
}

fn set_clocks(cluster: &mut Cluster, clocks: &[u64]) {
    for (id, unix_ns) in cluster.ids().iter().zip(clocks) {
        cluster.step(id, Input::TimeOfDay { unix_ns: *unix_ns });
    }
}

fn revision_at(unix_ns: u64) -> Revision {
    Revision(first_number_from_clock(0, unix_ns).unwrap())
}

#[test]
fn a_restored_cluster_waits_while_its_clocks_precede_the_data() {
    let new = &mut start_restored(&mut dated_cluster(), options(), [EARLY_UNIX_NS; 3]);
    run_timeouts(new, 10);
    for node in new.nodes() {
        assert!(node.origin().is_waiting());
        assert_eq!(node.awaited_time_of_day(), Some(UnixTime::from_nanos(UNIX_NS)));
    }
    set_clocks(new, &[UNIX_NS; 3]);
    assert!(write(new, Operation::put(b"key", b"new")) > revision_at(UNIX_NS));
    assert!(new.nodes().all(|node| node.awaited_time_of_day().is_none()));
}

#[test]
fn the_clocks_of_a_majority_replace_an_early_clock_of_the_first_leader() {
    let clocks = [EARLY_UNIX_NS, UNIX_NS, UNIX_NS];
    let new = &mut start_restored(&mut dated_cluster(), options(), clocks);
    run_timeouts(new, 1);
    set_clocks(new, &clocks);
    assert_eq!(leader(new).id(), N0);
    assert!(write(new, Operation::put(b"key", b"new")) > revision_at(UNIX_NS));
}

#[test]
fn an_operator_can_let_a_restored_cluster_start_with_early_clocks() {
    let new =
        &mut start_restored(&mut dated_cluster(), Options { ignore_clock: true, ..options() }, [EARLY_UNIX_NS; 3]);
    assert_eq!(write(new, Operation::put(b"key", b"new")), revision_at(EARLY_UNIX_NS).next());
}

#[test]
fn a_copy_waits_while_its_clock_precedes_the_data() {
    let capacity = Some(Capacity::UNLIMITED);
    let cluster = &mut started(2, Options { capacity, upgraded_capacity: capacity, ..options() });
    set_clocks(cluster, &[UNIX_NS; 2]);
    let revision = write(cluster, Operation::put(b"key", b"value"));
    cluster.ids().iter().for_each(|id| cluster.stop(id));
    cluster.options.is_copy = true;
    cluster.ids().iter().for_each(|id| cluster.start(id).unwrap());
    set_clocks(cluster, &[EARLY_UNIX_NS; 2]);
    run_timeouts(cluster, 10);
    assert!(cluster.nodes().all(|node| node.status().revision <= revision));
    assert!(cluster.nodes().any(|node| node.report().awaited_time_of_day == Some(UnixTime::from_nanos(UNIX_NS))));
    set_clocks(cluster, &[UNIX_NS; 2]);
    run_timeouts(cluster, 1);
    assert_eq!(leader(cluster).status().revision, revision_at(UNIX_NS));
}

#[test]
fn a_raise_after_an_abandonment_waits_while_the_clock_precedes_the_data() {
    let cluster = &mut dated_cluster();
    let revision = leader(cluster).status().revision;
    set_clocks(cluster, &[EARLY_UNIX_NS]);
    cluster.step(N0, Input::RevisionFloor(revision_at(EARLY_UNIX_NS)));
    run_timeouts(cluster, 10);
    assert_eq!(leader(cluster).status().revision, revision);
    set_clocks(cluster, &[UNIX_NS]);
    run_timeouts(cluster, 1);
    assert_eq!(leader(cluster).status().revision, revision_at(UNIX_NS));
}
