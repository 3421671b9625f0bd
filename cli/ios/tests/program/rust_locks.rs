//! Locks, elections, semaphores and lease keep-alive of the Rust client, as described in `docs/recipes/rust-client.md`.

use crate::fixture::{Cluster, eventually};
use iosdb_client::{Leader, LeaseState, Operation, Store, StoreError, Transaction, WhyNotObtained};
use rustix::process::Signal;
use std::{thread, time::Duration};

fn start_one_member() -> (Cluster, Store) {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let store = Store::new([cluster.client_address(0)], Duration::from_secs(15)).unwrap();
    (cluster, store)
}

#[test]
fn a_lock_excludes_others_and_its_fence_fails_after_release() {
    let (_cluster, store) = start_one_member();
    let first = store.lock("job").acquire().unwrap();
    assert!(
        matches!(first.state(), LeaseState::Held(remaining) if remaining > Duration::from_secs(5)),
        "{:?}",
        first.state()
    );
    let error = store.lock("job").wait_timeout(Duration::from_millis(200)).acquire().unwrap_err();
    assert!(matches!(&error, StoreError::NotObtained(WhyNotObtained::Busy { .. })), "{error}");
    let key = first.key().to_vec();
    let token = first.token();
    let write = |value| Transaction::new().when(first.condition()).then(Operation::put("guarded", value));
    assert!(store.commit(&write("1")).unwrap().succeeded);
    let stale_fence = {
        let fence = iosdb_client::Fence { key: key.into(), token };
        thread::scope(|scope| {
            let waiter = scope.spawn(|| store.lock("job").acquire().unwrap());
            assert!(first.release());
            let second = waiter.join().unwrap();
            assert!(second.token() > token && second.is_held());
        });
        fence
    };
    let write = Transaction::new().when(stale_fence.compare()).then(Operation::put("guarded", "2"));
    assert!(!store.commit(&write).unwrap().succeeded);
    eventually("a dropped lock leaves no key behind", || store.range("job/").count().unwrap() == 0);
}

#[test]
fn an_attempt_with_zero_timeout_acquires_a_free_lock_and_does_not_stay_queued_for_a_held_lock() {
    let (_cluster, store) = start_one_member();
    let attempt = || store.lock("job").ttl(Duration::from_secs(600)).wait_timeout(Duration::ZERO).acquire();
    let _guard = attempt().unwrap();
    assert!(matches!(attempt(), Err(StoreError::NotObtained(WhyNotObtained::Busy { .. }))));
    eventually("only the holder is left", || store.range("job/").count().unwrap() == 1);
}

#[test]
fn a_key_without_a_lease_does_not_count_as_a_leader() {
    let (_cluster, store) = start_one_member();
    store.put("deploy/version", "7").unwrap();
    let leader = store.election("deploy").leader();
    assert!(
        matches!(&leader, Err(StoreError::NotObtained(reason)) if reason.to_string().contains("has no lease")),
        "{leader:?}"
    );
}

#[test]
fn an_election_ignores_the_candidates_of_nested_names() {
    let (_cluster, store) = start_one_member();
    // These keys fill more than one page.
    let lease = store.grant(Duration::from_secs(600)).unwrap();
    let keys =
        (0..1100).map(|number| Operation::put_with_lease(format!("scheduler/{number:x}/{lease}"), "nested", lease));
    store.commit(&keys.fold(Transaction::new(), Transaction::then)).unwrap();
    let election = store.election("scheduler").wait_timeout(Duration::ZERO);
    let value_of = |leader: Option<Leader>| leader.map(|leader| leader.value);
    assert_eq!(election.leader().unwrap(), None);
    let mut leaders = election.observe().unwrap();
    assert_eq!(leaders.next().unwrap().unwrap(), None);

    let _leadership = election.campaign("global").unwrap();
    assert_eq!(value_of(election.leader().unwrap()).unwrap(), "global");
    assert_eq!(value_of(leaders.next().unwrap().unwrap()).unwrap(), "global");
    assert!(matches!(election.campaign("second"), Err(StoreError::NotObtained(WhyNotObtained::Busy { .. }))));
}

#[test]
fn lock_is_first_at_risk_and_then_lost_when_the_cluster_does_not_respond() {
    let (mut cluster, store) = start_one_member();
    let lock = store.lock("job").ttl(Duration::from_secs(2)).acquire().unwrap();
    cluster.signal(0, Signal::STOP);
    let mut seen_states = Vec::new();
    while seen_states.last() != Some(&"lost") {
        let state = match lock.state() {
            LeaseState::Held(_) => "held",
            LeaseState::AtRisk(_) => "at risk",
            LeaseState::Lost => "lost",
        };
        if seen_states.last() != Some(&state) {
            seen_states.push(state);
        }
        thread::sleep(Duration::from_millis(5));
    }
    lock.wait_until_lost();
    cluster.signal(0, Signal::CONT);
    assert_eq!(seen_states, ["held", "at risk", "lost"]);
    assert!(!lock.release());

    let lock = store.lock("job").acquire().unwrap();
    assert!(store.delete(lock.key()).unwrap());
    lock.wait_until_lost();
    assert_eq!(lock.state(), LeaseState::Lost);
}

#[test]
fn a_semaphore_has_as_many_holders_as_permits() {
    let (_cluster, store) = start_one_member();
    let permit = || store.semaphore("pool", 2).wait_timeout(Duration::from_millis(500)).acquire();
    let first = permit().unwrap();
    let _second = permit().unwrap();
    assert!(matches!(permit(), Err(StoreError::NotObtained(_))));
    first.release();
    assert!(permit().is_ok());
}

#[test]
fn an_observer_of_an_election_sees_each_leader_in_turn() {
    let (cluster, store) = start_one_member();
    let election = store.election("scheduler").ttl(Duration::from_secs(1));
    let value = |leader: Option<Leader>| leader.map(|leader| String::from_utf8(leader.value.to_vec()).unwrap());
    let mut leaders = election.observe().unwrap().map(|leader| value(leader.unwrap()));
    assert_eq!((election.leader().unwrap(), leaders.next()), (None, Some(None)));
    let ada = election.campaign("ada").unwrap();
    assert_eq!(leaders.next().unwrap().as_deref(), Some("ada"));
    assert_eq!(ada.proclaim("ada").unwrap(), ada.token(), "nothing has changed");
    assert!(ada.proclaim("ada: ready").unwrap() > ada.token());
    assert_eq!(value(election.leader().unwrap()).as_deref(), Some("ada: ready"));
    assert_eq!(leaders.next().unwrap().as_deref(), Some("ada: ready"));
    assert_eq!(cluster.ios(&["leader", "scheduler"]), "ada: ready\n");
    let too_large = vec![b'a'; (3 << 19) + 1];
    assert!(matches!(ada.proclaim(&too_large), Err(StoreError::NotDone(_))));
    assert_eq!(value(election.leader().unwrap()).as_deref(), Some("ada: ready"), "a refused value changes nothing");
    let bob = thread::scope(|scope| {
        let bob_campaign = scope.spawn(|| election.campaign("bob").unwrap());
        assert!(ada.resign());
        bob_campaign.join().unwrap()
    });
    // Skips `None`, because there may have been no leader between Ada and Bob.
    assert_eq!(leaders.find(Option::is_some).unwrap().as_deref(), Some("bob"));
    store.delete(bob.key()).unwrap();
    bob.wait_until_lost();
    assert!(matches!(bob.proclaim("bob: ready"), Err(StoreError::LeadershipLost)));
    assert!(!bob.resign());
}

#[test]
fn keep_alive_renews_a_lease_until_the_lease_is_released_or_the_store_is_closed() {
    let (cluster, store) = start_one_member();
    let other_store = Store::new([cluster.client_address(0)], Duration::from_secs(15)).unwrap();
    let put = |store: &Store, key: &[u8], lease| {
        store.commit(&Transaction::new().then(Operation::put_with_lease(key, b"here", lease))).unwrap();
    };
    let lease = store.grant_with_keep_alive(Duration::from_millis(500)).unwrap();
    put(&store, b"a", lease.id());
    thread::sleep(Duration::from_millis(1500));
    assert!(lease.is_held() && store.get("a").unwrap().is_some());
    assert!(lease.release());
    assert_eq!(store.get("a").unwrap(), None);

    let lease = store.grant_with_keep_alive(Duration::from_secs(60)).unwrap();
    put(&store, b"b", lease.id());
    store.close();
    assert_eq!((lease.state(), other_store.get(b"b").unwrap()), (LeaseState::Lost, None));
}
