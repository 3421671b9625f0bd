//! The async Rust client against real members: its examples, its streams, and futures that are dropped.
//! `docs/recipes/rust-client.md` shows the examples. A test in the client's crate checks that the page matches their
//! source.

use crate::fixture::{Cluster, eventually};
use client_examples::{lock_and_watch, lock_and_watch_tokio};
use futures_core::Stream;
use iosdb_client::{Effect, asynchronous::Store};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::Poll,
    time::Duration,
};
use tokio::{
    runtime::{Builder, Runtime},
    time::{sleep, timeout},
};

const TIMEOUT: Duration = Duration::from_secs(30);

fn multi_thread_runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap()
}

/// Runs a test on Tokio's current-thread and multi-thread schedulers. The test is spawned, so it must be `Send`.
fn on_both_schedulers<F: Future<Output = ()> + Send + 'static>(test: impl Fn() -> F) {
    for runtime in [Builder::new_current_thread().enable_time().build().unwrap(), multi_thread_runtime()] {
        let task = runtime.spawn(test());
        runtime.block_on(async { timeout(4 * TIMEOUT, task).await }).expect("the test hangs").unwrap();
    }
}

fn start_one_member() -> (Cluster, Store) {
    let cluster = Cluster::start(1, "");
    let store = Store::new(cluster.client_addresses(), TIMEOUT).unwrap();
    (cluster, store)
}

async fn wait_for_count(store: &Store, prefix: &str, count: u64) {
    while store.range(prefix).count().await.unwrap() != count {
        sleep(Duration::from_millis(10)).await;
    }
}

async fn next_item<S: Stream + Unpin>(stream: &mut S) -> Option<S::Item> {
    poll_fn(|context| Pin::new(&mut *stream).poll_next(context)).await
}

#[test]
fn both_examples_write_their_fencing_token() {
    let cluster = Cluster::start(3, "");
    lock_and_watch::run(cluster.client_addresses()).unwrap();
    on_both_schedulers(|| {
        let addresses = cluster.client_addresses();
        async { lock_and_watch_tokio::run(addresses).await.unwrap() }
    });
    let owner = iosdb_client::Store::new(cluster.client_addresses(), TIMEOUT).unwrap().get("owner").unwrap().unwrap();
    assert_eq!((owner.version, owner.text().parse()), (3, Ok(owner.modified.0 - 1)));
}

#[test]
fn dropped_acquire_future_leaves_the_queue_and_dropped_guard_releases_the_lock() {
    async fn test(store: Store) {
        // No lease expires during the test.
        let lock = store.lock("job").ttl(Duration::from_secs(3600));
        let guard = lock.clone().acquire().await.unwrap();
        let waiter = tokio::spawn(lock.clone().acquire());
        wait_for_count(&store, "job/", 2).await;
        waiter.abort();
        wait_for_count(&store, "job/", 1).await;
        drop(guard);
        // These futures are dropped at various stages: before the lease is granted, in the queue, or just after they
        // acquire the lock.
        for millis in 0..20 {
            drop(timeout(Duration::from_millis(millis), lock.clone().acquire()).await);
        }
        let guard = lock.acquire().await.unwrap();
        wait_for_count(&store, "job/", 1).await;
        store.delete(guard.key()).await.unwrap();
        guard.wait_until_lost().await;
    }
    let (_cluster, store) = start_one_member();
    on_both_schedulers(|| test(store.clone()));
}

#[test]
fn dropped_proclaim_future_does_not_affect_the_next_proclamation() {
    async fn test(store: Store) {
        let election = store.election("scheduler");
        let leadership = election.campaign("first").await.unwrap();
        poll_once(leadership.proclaim("dropped")).await;
        let revision = leadership.proclaim("first").await.unwrap();
        let value = store.get(leadership.key()).await.unwrap().unwrap();
        assert_eq!((&*value.text(), value.modified, value.version), ("first", revision, 3));
        let mut leaders = election.observe().unwrap();
        assert_eq!(next_item(&mut leaders).await.unwrap().unwrap().unwrap().value, "first");
        assert!(leadership.resign().await);
        assert_eq!(next_item(&mut leaders).await.unwrap().unwrap(), None);
    }
    let (_cluster, store) = start_one_member();
    on_both_schedulers(|| test(store.clone()));
}

#[test]
fn slowly_read_watch_gets_every_change_and_ends_when_its_store_is_closed() {
    async fn test(store: Store) {
        let mut watch = store.watch("big/").await.unwrap();
        // Writes three times as many bytes as the watch's flow-control credit, while nobody reads the watch.
        let mut revisions = Vec::new();
        for key in 0..30 {
            revisions.push(store.put(format!("big/{key}"), vec![b'v'; 100_000]).await.unwrap());
        }
        for revision in revisions {
            assert_eq!(next_item(&mut watch).await.unwrap().unwrap().revision, revision);
        }
        assert!(poll_once(watch.next()).await.is_none());
        store.close().await;
        assert!(watch.next().await.unwrap().is_err() && watch.next().await.is_none());
    }
    let cluster = Cluster::start(1, "");
    on_both_schedulers(|| test(Store::new(cluster.client_addresses(), TIMEOUT).unwrap()));
}

/// Polls a future once, and drops it.
async fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    match poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// What the caller of a write has seen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum ObservedOutcome {
    Acknowledged,
    NotDone,
    Unknown,
    Dropped,
}

/// The state that the test shares with its writer tasks.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    acknowledged_writes: AtomicUsize,
}

/// Writes until the load is stopped, and drops some of the futures early. Each write increments a new key, so a write
/// that is executed twice leaves the value 2.
async fn write_and_drop(store: Store, seed: u64, load: Arc<Load>) -> Vec<(String, ObservedOutcome)> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut writes = Vec::new();
    while !load.stop.load(Ordering::Relaxed) {
        let key = format!("w/{seed}/{}", writes.len());
        let delay = Duration::from_micros(rng.random_range(0..20_000));
        let result = match rng.random_range(0..10) {
            0 => Some(store.increment(&key, 1).await),
            1..4 => Some(store.with_timeout(delay).increment(&key, 1).await),
            4..6 => poll_once(store.increment(&key, 1)).await,
            _ => timeout(delay, store.increment(&key, 1)).await.ok(),
        };
        let observed = match result.map(|result| result.map_err(|error| error.effect())) {
            Some(Ok(_) | Err(Effect::Done)) => ObservedOutcome::Acknowledged,
            Some(Err(Effect::NotDone)) => ObservedOutcome::NotDone,
            Some(Err(Effect::Unknown)) => ObservedOutcome::Unknown,
            None => ObservedOutcome::Dropped,
        };
        load.acknowledged_writes.fetch_add(usize::from(observed == ObservedOutcome::Acknowledged), Ordering::Relaxed);
        writes.push((key, observed));
        sleep(delay).await;
    }
    store.increment(format!("last/{seed}"), 1).await.expect("a write after the failovers succeeds");
    writes
}

#[test]
fn no_write_is_lost_or_repeated_when_futures_are_dropped_during_failovers() {
    let mut cluster = Cluster::start(3, "");
    let runtime = multi_thread_runtime();
    let load = Arc::new(Load::default());
    let store = Store::new(cluster.client_addresses(), TIMEOUT).unwrap();
    let tasks: Vec<_> = (0..32).map(|seed| runtime.spawn(write_and_drop(store.clone(), seed, load.clone()))).collect();
    let wait_for_writes = || {
        let target = load.acknowledged_writes.load(Ordering::Relaxed) + 100;
        eventually("more writes are acknowledged", || load.acknowledged_writes.load(Ordering::Relaxed) >= target);
    };
    wait_for_writes();
    for _ in 0..3 {
        let leader = cluster.leader();
        cluster.kill(leader);
        wait_for_writes();
        cluster.start_member(leader);
        wait_for_writes();
    }
    load.stop.store(true, Ordering::Relaxed);
    let writes: Vec<_> = tasks.into_iter().flat_map(|task| runtime.block_on(task).unwrap()).collect();
    // `close` waits for all outstanding writes, even if their futures were dropped.
    runtime.block_on(store.close());

    let reader = iosdb_client::Store::new(cluster.client_addresses(), TIMEOUT).unwrap();
    let stored: BTreeMap<_, _> = reader.range("w/").entries().unwrap().into_iter().collect();
    let mut counts: BTreeMap<(ObservedOutcome, u64), usize> = BTreeMap::new();
    for (key, observed) in writes {
        let executions = stored.get(key.as_bytes()).map_or(0, |value| value.text().parse().unwrap());
        let allowed = match observed {
            ObservedOutcome::Acknowledged => 1..=1,
            ObservedOutcome::NotDone => 0..=0,
            ObservedOutcome::Unknown | ObservedOutcome::Dropped => 0..=1,
        };
        assert!(allowed.contains(&executions), "{key} is {observed:?}, and was executed {executions} times");
        *counts.entry((observed, executions)).or_default() += 1;
    }
    println!("writes by outcome and number of executions: {counts:?}");
    for case in [(ObservedOutcome::NotDone, 0), (ObservedOutcome::Dropped, 0), (ObservedOutcome::Dropped, 1)] {
        assert!(counts.contains_key(&case), "the run never reached {case:?}: {counts:?}");
    }
}
