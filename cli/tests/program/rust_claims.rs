//! Locks, elections, semaphores and kept leases of the Rust client, as described in `docs/rust-client.md`.

#[path = "../../../runtime/client/examples/report.rs"]
mod report;

use crate::fixture::{Cluster, eventually, pages::lines};
use iosdb_client::{Hold, Leader, Operation, Store, StoreError, Transaction};
use iosdb_core::time::Span;
use rustix::process::Signal;
use std::{thread, time::Duration};

fn one_member() -> (Cluster, Store) {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let store = Store::new(&[cluster.client_address(0)], Span::secs(15)).unwrap();
    (cluster, store)
}

#[test]
fn a_lock_excludes_others_and_its_condition_fails_after_it() {
    let (_cluster, store) = one_member();
    let first = store.lock(b"job").acquire().unwrap();
    assert!(matches!(first.state(), Hold::Held(left) if left > Span::secs(5)), "{:?}", first.state());
    let refused = store.lock(b"job").within(Span::millis(200)).acquire().unwrap_err();
    assert!(matches!(&refused, StoreError::NotObtained(why) if why.contains("is ahead")), "{refused}");
    let (key, token) = (first.key().to_vec(), first.token());
    let write = |value| Transaction::default().when(first.condition()).then(Operation::put(b"guarded", value));
    assert!(store.commit(&write(b"1")).unwrap().held);
    let late = {
        let condition = iosdb_client::Fence { key: key.into(), token };
        thread::scope(|scope| {
            let waiting = scope.spawn(|| store.lock(b"job").acquire().unwrap());
            assert!(first.release());
            let second = waiting.join().unwrap();
            assert!(second.token() > token && second.is_held());
        });
        condition
    };
    let write = Transaction::default().when(late.compare()).then(Operation::put(b"guarded", b"2"));
    assert!(!store.commit(&write).unwrap().held);
    eventually("a dropped lock leaves nothing", || store.range(b"job/").count().unwrap() == 0);
}

#[test]
fn a_short_limit_obtains_a_free_lock_and_leaves_the_queue_of_one_that_is_held() {
    let (_cluster, store) = one_member();
    let attempt = || store.lock(b"job").ttl(Span::secs(600)).within(Span::ZERO).acquire();
    let _held = attempt().unwrap();
    assert!(matches!(attempt(), Err(StoreError::NotObtained(why)) if why.contains("is ahead")));
    eventually("only the holder is left", || store.range(b"job/").count().unwrap() == 1);
}

#[test]
fn a_key_without_a_lease_is_no_leader() {
    let (_cluster, store) = one_member();
    store.put(b"deploy/version", b"7").unwrap();
    let leader = store.election(b"deploy").leader();
    assert!(matches!(&leader, Err(StoreError::NotObtained(why)) if why.contains("has no lease")), "{leader:?}");
}

#[test]
fn a_lock_is_first_in_doubt_and_then_lost_when_the_cluster_does_not_answer() {
    let (mut cluster, store) = one_member();
    let lock = store.lock(b"job").ttl(Span::secs(2)).acquire().unwrap();
    cluster.signal(0, Signal::STOP);
    let mut seen = Vec::new();
    while seen.last() != Some(&"lost") {
        let state = match lock.state() {
            Hold::Held(_) => "held",
            Hold::InDoubt(_) => "in doubt",
            Hold::Lost => "lost",
        };
        if seen.last() != Some(&state) {
            seen.push(state);
        }
        thread::sleep(Duration::from_millis(5));
    }
    lock.wait_until_lost();
    cluster.signal(0, Signal::CONT);
    assert_eq!(seen, ["held", "in doubt", "lost"]);
    assert!(!lock.release());

    let lock = store.lock(b"job").acquire().unwrap();
    assert!(store.delete(lock.key()).unwrap());
    lock.wait_until_lost();
    assert_eq!(lock.state(), Hold::Lost);
}

#[test]
fn a_semaphore_has_as_many_holders_as_permits() {
    let (_cluster, store) = one_member();
    let permit = || store.semaphore(b"pool", 2).within(Span::millis(500)).acquire();
    let (first, _second) = (permit().unwrap(), permit().unwrap());
    assert!(matches!(permit(), Err(StoreError::NotObtained(_))));
    first.release();
    permit().unwrap();
}

#[test]
fn an_election_shows_its_leaders_one_after_the_other() {
    let (cluster, store) = one_member();
    let election = store.election(b"scheduler").ttl(Span::secs(1));
    let value = |leader: Option<Leader>| leader.map(|leader| String::from_utf8(leader.value.to_vec()).unwrap());
    let mut leaders = election.observe().unwrap().map(|leader| value(leader.unwrap()));
    assert_eq!((election.leader().unwrap(), leaders.next()), (None, Some(None)));
    let ada = election.campaign(b"ada").unwrap();
    assert_eq!(leaders.next().unwrap().as_deref(), Some("ada"));
    assert_eq!(ada.proclaim(b"ada").unwrap(), ada.token(), "nothing has changed");
    assert!(ada.proclaim(b"ada: ready").unwrap() > ada.token());
    assert_eq!(value(election.leader().unwrap()).as_deref(), Some("ada: ready"));
    assert_eq!(leaders.next().unwrap().as_deref(), Some("ada: ready"));
    assert_eq!(cluster.ios(&["leader", "scheduler"]), "ada: ready\n");
    let too_large = vec![b'a'; (3 << 19) + 1];
    assert!(matches!(ada.proclaim(&too_large), Err(StoreError::NotDone(_))));
    assert_eq!(value(election.leader().unwrap()).as_deref(), Some("ada: ready"), "a refused value changes nothing");
    let bob = thread::scope(|scope| {
        let bob = scope.spawn(|| election.campaign(b"bob").unwrap());
        assert!(ada.resign());
        bob.join().unwrap()
    });
    // There may have been no leader for a moment.
    assert_eq!(leaders.find(Option::is_some).unwrap().as_deref(), Some("bob"));
    store.delete(bob.key()).unwrap();
    bob.wait_until_lost();
    assert!(matches!(bob.proclaim(b"bob: ready"), Err(StoreError::Lost)));
    assert!(!bob.resign());
}

#[test]
fn a_kept_lease_outlives_its_time_until_it_or_its_store_is_dropped() {
    let (cluster, store) = one_member();
    let other = Store::new(&[cluster.client_address(0)], Span::secs(15)).unwrap();
    let put = |store: &Store, key: &[u8], lease| {
        store.commit(&Transaction::default().then(Operation::put_with_lease(key, b"here", lease))).unwrap();
    };
    let lease = store.keep_lease(Span::millis(500)).unwrap();
    put(&store, b"a", lease.id());
    thread::sleep(Duration::from_millis(1500));
    assert!(lease.is_held() && store.get(b"a").unwrap().is_some());
    assert!(lease.release());
    assert_eq!(store.get(b"a").unwrap(), None);

    let lease = store.keep_lease(Span::secs(60)).unwrap();
    put(&store, b"b", lease.id());
    store.close();
    assert_eq!((lease.state(), other.get(b"b").unwrap()), (Hold::Lost, None));
}

#[test]
fn the_example_writes_its_report_under_a_lock() {
    let example = lines(include_str!("../../../docs/rust-client.md"), "rust").join("\n");
    let source = include_str!("../../../runtime/client/examples/report.rs");
    let function = &source[source.find("pub fn report").unwrap()..source.find("\n}\n").unwrap() + 2];
    assert!(example.contains(function), "the page shows another function than the example has");
    let (_cluster, store) = one_member();
    store.put(b"sold/apples", b"3").unwrap();
    store.put(b"sold/pears", b"4").unwrap();
    thread::scope(|scope| {
        let all = [(); 4].map(|()| scope.spawn(|| report::report(&store).unwrap()));
        assert_eq!(all.map(|one| one.join().unwrap()), [7; 4]);
    });
    let value = store.get(b"report").unwrap().unwrap();
    assert_eq!((&value.bytes[..], value.version), (&b"7 sold"[..], 4));
}
