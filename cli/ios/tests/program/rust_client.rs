//! The Rust client and its example programs, against real members. `docs/recipes/rust-client.md` describes the client.

use crate::fixture::{Cluster, eventually};
use client_examples::{jobs, tickets};
use iosdb_client::{
    Compare, Effect, ExecutionError, Operation, OperationResult, Relation, Revision, Store, StoreError, Transaction,
    Watch, WhyNotDone,
};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(15);

fn assert_send_sync<T: Send + Sync>(value: T) -> T {
    value
}

#[test]
fn basic_calls_return_plain_values() {
    let cluster = Cluster::start(3, "");
    cluster.leader();
    // The client needs the address of only one member.
    let store = assert_send_sync(Store::new([cluster.client_address(2)], TIMEOUT).unwrap());
    assert_eq!(store.get("a").unwrap(), None);
    let first = store.put("a", "1").unwrap();
    let value = store.get("a").unwrap().unwrap();
    assert_eq!((value.bytes.as_slice(), value.modified), (&b"1"[..], first));
    assert!(store.put_if_absent("b", "2").unwrap() && !store.put_if_absent("b", "3").unwrap());
    assert!(store.compare_and_set("b", "2", "3").unwrap() && !store.compare_and_set("b", "2", "4").unwrap());
    let entries = store.range("").limit(10).entries().unwrap();
    assert_eq!(
        entries.iter().map(|(key, value)| (&key[..], &value.bytes[..])).collect::<Vec<_>>(),
        [(&b"a"[..], &b"1"[..]), (b"b", b"3")]
    );
    assert_eq!((store.delete("a").unwrap(), store.delete("a").unwrap()), (true, false));
    let too_many = (0..40_000).fold(Transaction::new(), |transaction, _| transaction.then(Operation::get("a")));
    assert!(matches!(store.commit(&too_many), Err(StoreError::Invalid(_))));
    let oversized_get = store.get(vec![0; 1_600_000]);
    assert!(matches!(oversized_get, Err(StoreError::NotDone(WhyNotDone::Refused(_)))), "{oversized_get:?}");
    // Together, these five values are too large for a single reply.
    let value = vec![b'v'; 1_000_000];
    (0..5).for_each(|key| _ = store.put(format!("big{key}"), &value).unwrap());
    let keys = |limit| {
        let entries = store.range("big").limit(limit).entries().unwrap();
        entries.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
    };
    assert_eq!(keys(u32::MAX), [b"big0", b"big1", b"big2", b"big3", b"big4"]);
    assert_eq!(keys(3), [b"big0", b"big1", b"big2"]);
    assert_eq!(store.range("big").keys().unwrap(), keys(5));
    assert_eq!((store.range("").count().unwrap(), store.range("").at(first).count().unwrap()), (6, 1));
    assert_eq!(store.between("big1", "big3").keys().unwrap(), [b"big1", b"big2"]);
    assert_eq!(store.range("big").limit(2).delete().unwrap(), 2);
    assert_eq!(keys(1), [b"big2"]);
    store.clone().close();
    assert!(matches!(store.get("b"), Err(StoreError::NotDone(WhyNotDone::Closed))));
}

#[test]
fn changes_arrive_in_order_without_a_gap_though_the_leader_dies() {
    let mut cluster = Cluster::start_with_default_segments(3, "");
    let store = Store::new(cluster.client_addresses(), TIMEOUT).unwrap();
    store.put("conf/a", "before").unwrap();
    let changes = store.watch("conf/").unwrap();
    let first = store.put("conf/a", "0").unwrap();
    let replay = store.watch_from("conf/a", first).unwrap();
    for number in 1..200 {
        if number % 50 == 0 {
            let leader = cluster.leader();
            cluster.kill(leader);
            cluster.start_member(leader);
        }
        let _ = store.put("conf/a", number.to_string());
        store.put("other", "x").unwrap();
    }
    let end_revision = store.put("conf/b", "end").unwrap();
    let values = |changes: Watch| {
        let changes = changes.map(Result::unwrap).take_while(|change| change.revision < end_revision);
        changes.map(|change| change.value.unwrap().bytes).collect::<Vec<_>>()
    };
    let seen_values = values(changes);
    assert!(
        seen_values.len() > 190
            && seen_values.is_sorted_by_key(|value| str::from_utf8(value).unwrap().parse::<u32>().unwrap())
    );
    drop(store.watch_from("conf/", first).unwrap());
    store.delete("conf/a").unwrap();
    // `replay` first repeats `seen_values`. Its next change is the deletion.
    let mut replay = replay.skip(seen_values.len());
    assert_eq!(replay.next().unwrap().unwrap().value, None);
}

#[test]
fn transactions_and_leases_are_typed() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let store = Store::new([cluster.client_address(0)], TIMEOUT).unwrap();
    let lease = store.grant(Duration::from_secs(60)).unwrap();
    let become_leader = Transaction::new()
        .when(Compare::absent("leader"))
        .then(Operation::put_with_lease("leader", "me", lease))
        .otherwise(Operation::get("leader"));
    let first = store.commit(&become_leader).unwrap();
    assert_eq!((first.succeeded, first.revision, first.entries()), (true, Revision(2), vec![]));
    let second = store.commit(&become_leader).unwrap();
    let (key, value) = second.entries()[0];
    assert_eq!((second.succeeded, &key[..], &value.bytes[..]), (false, &b"leader"[..], &b"me"[..]));
    assert_eq!((value.created, value.modified, value.version, value.lease), (Revision(2), Revision(2), 1, lease));

    let state = store.lease(lease).unwrap().unwrap();
    assert!(state.remaining <= state.ttl && state.ttl == Duration::from_secs(60), "{state:?}");
    assert_eq!(state.keys, [b"leader"]);
    assert!(store.refresh(lease).unwrap() && store.revoke(lease).unwrap());
    assert!(!store.refresh(lease).unwrap() && !store.revoke(lease).unwrap());
    assert_eq!((store.lease(lease).unwrap(), store.get("leader").unwrap()), (None, None));

    assert_eq!((store.increment("n", 5).unwrap(), store.increment("n", -7).unwrap()), (5, -2));
    store.compact(Revision(3)).unwrap();
    let compacted = store.range("").at(Revision(2)).keys();
    assert!(matches!(compacted, Err(StoreError::Refused(ExecutionError::Compacted(Revision(3))))), "{compacted:?}");
}

#[test]
fn transaction_returns_a_result_for_each_operation() {
    let cluster = Cluster::start(1, "");
    let store = Store::new([cluster.client_address(0)], TIMEOUT).unwrap();
    let revision = store.put("old/1", "x").unwrap();
    let transaction = Transaction::new()
        .when(Compare::modified("old/1", Relation::Equal, revision))
        .then(Operation::increment("n", 7))
        .then(Operation::delete_prefix("old/"))
        .then(Operation::put_sequential("queue/", "item"))
        .then(Operation::get_prefix("queue/"));
    let results = store.commit(&transaction).unwrap().results;
    use OperationResult::{Created, Deleted, Found, Number};
    let [Number(7), Deleted { count: 1, .. }, Created(key), Found(queue)] = &results[..] else { panic!("{results:?}") };
    assert_eq!((&queue[0].0, &*queue[0].1.text()), (key, "item"));
    assert!(!store.commit(&transaction).unwrap().succeeded);
}

#[test]
fn jobs_example_gives_each_job_to_one_worker_until_the_workers_lease_is_revoked() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let store = Store::new([cluster.client_address(0)], TIMEOUT).unwrap();
    let [ada, bob] = [(); 2].map(|()| store.grant(Duration::from_secs(60)).unwrap());
    store.put("jobs/1", "sweep").unwrap();
    store.put("jobs/2", "cook").unwrap();
    let take = |worker, lease| jobs::take(&store, worker, lease).unwrap().map(|(job, _)| job);
    assert_eq!(take("ada", ada), Some(b"jobs/1".to_vec()));
    assert_eq!(take("bob", bob), Some(b"jobs/2".to_vec()));
    assert_eq!(take("bob", bob), None);
    assert!(jobs::finish(&store, bob, b"jobs/2").unwrap());
    // Ada dies. Her job is free again, and she can no longer finish it.
    store.revoke(ada).unwrap();
    assert_eq!(take("bob", bob), Some(b"jobs/1".to_vec()));
    assert!(!jobs::finish(&store, ada, b"jobs/1").unwrap() && jobs::finish(&store, bob, b"jobs/1").unwrap());
    assert_eq!(store.range("").count().unwrap(), 0);
}

#[test]
fn without_a_quorum_a_call_times_out_and_reports_whether_it_may_have_taken_effect() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let store = Store::new(cluster.client_addresses(), Duration::from_secs(2)).unwrap();
    store.put("a", "1").unwrap();
    (0..3).filter(|id| *id != leader).for_each(|id| cluster.kill(id));
    let error = store.put("a", "2").unwrap_err();
    assert!(matches!(error, StoreError::Unknown(_) | StoreError::NotDone(_) | StoreError::Unreachable(_)), "{error}");
    assert_eq!(store.get("a").unwrap_err().effect(), Effect::NotDone, "a read never has an unknown effect");
}

#[test]
fn tickets_example_issues_each_ticket_once_across_a_failover() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let addresses = cluster.client_addresses();
    let ticket_thread = std::thread::spawn(move || tickets::run(&addresses, 200).map_err(|error| error.to_string()));
    eventually("tickets are drawn", || cluster.ios(&["count"]) == "1\n");
    cluster.kill(leader);
    assert_eq!(ticket_thread.join().unwrap().unwrap().len(), 800);
}

#[test]
fn a_transaction_returns_complete_results_or_fails() {
    let cluster = Cluster::start(1, "");
    let store = Store::new([cluster.client_address(0)], TIMEOUT).unwrap();
    [b"a", b"b", b"c"].iter().for_each(|key| _ = store.put(key, vec![b'v'; 1_000_000]).unwrap());
    let inner = Transaction::new().then(Operation::get("b"));
    let two_gets = Transaction::new().then(Operation::get("a")).then(inner);
    assert_eq!(store.commit(&two_gets).unwrap().entries().len(), 2);
    let three_gets = store.commit(&two_gets.then(Operation::get("c"))).map(|committed| committed.entries().len());
    assert!(matches!(three_gets, Err(StoreError::Refused(ExecutionError::TooLarge))), "{three_gets:?}");
    let output = cluster.command(&["txn", "get a; get b; get c", "-o", "json"]).output().unwrap();
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("do not fit"));
}
