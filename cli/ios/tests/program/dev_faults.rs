//! Tests of `ios dev --faults`, which injects faults into client calls. Each fault has the effect that its log line
//! reports, the cluster keeps its guarantees, and faults are never injected into a cluster with real data.

use crate::{
    fixture::{
        Cluster, IOS, Process, TIMEOUT, clean_environment,
        dev::{Dev, dev_with_script},
        eventually, eventually_within, exit_code_and_output,
        http::send_request,
    },
    linearizability::{CLIENTS, Clients, assert_linearizable},
};
use client_examples::{jobs, lock_and_watch, lock_and_watch_tokio, tickets};
use iosdb::EtcdClient;
use iosdb_checker::history::{
    CommandReply, Data, History, LeftOutChanges, Metadata, Outcome, StoreCommand, store::change_count,
};
use iosdb_client::{ClientOptions, Credentials, Store, StoreError};
use iosdb_core::{Nanos, Revision};
use iosdb_gateway::{
    client::CallError,
    faults::Kind,
    messages::etcdserverpb::{
        AuthUserAddRequest, AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse, PutRequest,
        PutResponse, RangeRequest, RangeResponse,
    },
};
use iosdb_net::clock::Clock;
use prost::Message;
use std::{
    error::Error,
    fs,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

fn start(options: &str) -> Dev {
    Dev::start(&Vec::from_iter(options.split(' ')))
}

fn address(dev: &Dev, id: u16) -> String {
    format!("127.0.0.1:{}", dev.port + id)
}

/// An etcd client: the member's address, and an auth token, which is empty before a login. Each call opens a new
/// connection.
struct Etcd(String, String);

impl Etcd {
    fn at(address: &str) -> Self {
        Self(address.to_owned(), String::new())
    }

    fn call<R: Message + Default>(&self, method: &str, request: impl Message) -> Result<R, CallError> {
        let mut client = EtcdClient::connect(&format!("http://{}", self.0), &None, Nanos::secs(10))?;
        if !self.1.is_empty() {
            client.set_token(self.1.clone());
        }
        client.call(&format!("/etcdserverpb.{method}"), &request)
    }

    fn put(&self, key: &str, value: &str) -> Result<PutResponse, CallError> {
        let key = key.to_owned().into();
        let value = value.to_owned().into();
        self.call("KV/Put", PutRequest { key, value, ..Default::default() })
    }

    fn get(&self, key: &str, serializable: bool) -> Result<RangeResponse, CallError> {
        self.call("KV/Range", RangeRequest { key: key.to_owned().into(), serializable, ..Default::default() })
    }
}

#[test]
fn a_failed_write_takes_effect_at_once_or_later_or_never() {
    for (kind, immediate_count, final_count) in [("lost-reply", 1, 1), ("late-write", 0, 1), ("refusal", 0, 0)] {
        let dev = start(&format!("-n 1 --faults={kind} --seed 1 --prefix app/"));
        let member = Etcd::at(&address(&dev, 0));
        (0..30).for_each(|number| _ = member.put(&format!("other/{number}"), "").unwrap());
        let invalid_request =
            PutRequest { key: "app/".into(), value: "a".into(), ignore_value: true, ..Default::default() };
        let errors = (0..30).map(|_| member.call::<()>("KV/Put", invalid_request.clone()).unwrap_err());
        errors.for_each(|error| assert!(error.text.contains("value is provided"), "{kind}: {}", error.text));
        let key = (0..100).map(|number| format!("app/{number}")).find(|key| member.put(key, "").is_err()).unwrap();
        let count = || member.get(&key, true).unwrap().count;
        assert_eq!(count(), immediate_count, "{kind}");
        thread::sleep(Duration::from_secs(2));
        eventually(kind, || count() == final_count);
        let printed = dev.stop();
        assert!(printed.contains(&format!("s: n0 {kind}: Put {key}: ")), "{printed}");
        assert_eq!(
            printed.contains(&format!("the late write go on: Put {key}\n")),
            immediate_count != final_count,
            "{printed}"
        );
        assert!(printed.contains(&format!("faults (seed 1): 1 {kind}\n")), "{printed}");
    }
}

#[test]
fn a_stale_read_lags_but_never_goes_back() {
    let dev = start("-n 2 --faults=stale-read");
    let mut last_read_revision = 0;
    let mut stale_reads = 0;
    eventually("three reads are stale", || {
        let written_revision = Etcd::at(&address(&dev, 0)).put("a", "").unwrap().header.unwrap().revision;
        // Wait by polling the metrics, because a read would count as having shown n1's new revision to a client, and
        // the next read could then not be stale.
        let applied_metric = format!("\netcd_debugging_mvcc_current_revision {written_revision}\n");
        let metrics = || send_request(address(&dev, 1).parse().unwrap(), "GET /metrics", "", b"").body;
        eventually("n1 has the write", || String::from_utf8_lossy(&metrics()).contains(&applied_metric));
        let read = Etcd::at(&address(&dev, 1)).get("a", true).unwrap();
        let revision = read.header.unwrap().revision;
        assert!(
            revision >= last_read_revision && read.kvs[0].mod_revision == revision,
            "{read:?} after {last_read_revision}"
        );
        last_read_revision = revision;
        stale_reads += u8::from(revision < written_revision);
        stale_reads == 3
    });
    // The summary is taken from the log, and a member logs a fault only after it has responded.
    let log = dev.root().join("n1.log");
    eventually("n1 has logged the faults", || fs::read_to_string(&log).unwrap().matches("stale-read:").count() >= 3);
    assert!(dev.stop().contains("): 3 stale-read\n"));
}

#[test]
fn rust_client_observes_unknown_outcomes_compactions_and_lost_locks() {
    let dev = start("-n 1 --faults=lost-reply,compacted-watch,expired-lease");
    let store = Store::new([address(&dev, 0)], TIMEOUT).unwrap();
    let short_timeout_store = store.with_timeout(Duration::from_secs(2));
    let mut count = 0;
    eventually("an outcome is unknown", || {
        count += 1;
        matches!(short_timeout_store.increment("counter", 1), Err(StoreError::Unknown(_)))
    });
    assert_eq!(store.increment("counter", 0).unwrap(), count);
    let mut watch = store.watch("counter").unwrap();
    let watcher = thread::spawn(move || watch.find_map(Result::err).unwrap().to_string());
    eventually("the watch ends", || store.increment("counter", 1).is_ok() && watcher.is_finished());
    assert!(watcher.join().unwrap().contains("compacted"));
    let lock = store.lock("job").ttl(Duration::from_secs(2)).acquire().unwrap();
    eventually_within(3 * TIMEOUT, "the lock is lost", || !lock.is_held());
    assert!(dev.stop().contains("expired-lease: LeaseKeepAlive job/"));
}

#[test]
fn expired_lease_fault_spares_a_long_lease() {
    let dev = start("-n 1 --faults=expired-lease --seed 1");
    let store = Store::new([address(&dev, 0)], TIMEOUT).unwrap();
    let lease = store.grant(Duration::from_secs(61)).unwrap();
    store.put_with_lease("job", "", lease).unwrap();
    assert!((0..100).all(|_| store.refresh(lease).unwrap()));
    assert!(dev.stop().contains("): none"));
}

fn run_rust_examples(members: &[String]) -> Result<(), Box<dyn Error>> {
    lock_and_watch::run(members.to_vec())?;
    tokio::runtime::Builder::new_current_thread().build()?.block_on(lock_and_watch_tokio::run(members.to_vec()))?;
    assert_eq!(tickets::run(members, 5)?.len(), 20);
    let store = Store::new(members, TIMEOUT)?;
    let lease = store.grant_with_keep_alive(Duration::from_secs(30))?;
    store.put("jobs/1", "sweep")?;
    let (job, _) = jobs::take(&store, "ada", lease.id())?.ok_or("the job is not free")?;
    assert!(jobs::finish(&store, lease.id(), &job)?);
    Ok(())
}

#[test]
#[ignore = "nightly"]
fn the_rust_examples_pass_with_ten_seeds() {
    for seed in 1..=10 {
        let dev = start(&format!("--faults --seed {seed}"));
        let mut clock = Clock::default();
        // The examples repeat for 12 seconds, which is long enough for a fault to hit a member.
        let members = [0, 1, 2].map(|id| address(&dev, id));
        let end = clock.now() + Nanos::secs(12);
        let result = (0..).take_while(|_| clock.now() < end).try_for_each(|_| run_rust_examples(&members));
        let printed = dev.stop();
        assert!(result.is_ok() && !printed.contains("): none"), "{result:?}\n{printed}");
        println!("{}", fault_summary(&printed));
    }
}

fn fault_summary(printed: &str) -> &str {
    printed.lines().find(|line| line.starts_with("faults (seed")).expect(printed)
}

fn write_outcome(revision: Revision) -> Outcome {
    let revision = Some(change_count(revision));
    Outcome::Done { revision, answers: vec![CommandReply::Written { modified: revision }] }
}

fn read_outcome(mut response: RangeResponse) -> Outcome {
    let count = |revision: i64| change_count(Revision(revision.cast_unsigned()));
    let reply = response.kvs.pop().map_or(CommandReply::Missing, |key_value| {
        let created = count(key_value.create_revision);
        let modified = count(key_value.mod_revision);
        let metadata = Some(Metadata { created, modified, version: key_value.version.cast_unsigned() });
        CommandReply::Value { value: Data(key_value.value), metadata }
    });
    Outcome::Done { revision: Some(count(response.header.unwrap().revision)), answers: vec![reply] }
}

/// Records the history of one etcd client that reads and writes until `is_over` is set. A rejected request is recorded
/// as not done, so that the checker fails if the request takes effect anyway.
fn record_etcd_history(mut etcd: Etcd, client: u64, is_over: &AtomicBool) -> History {
    let mut history = History::new();
    let mut clock = Clock::default();
    for number in (client..).take_while(|_| !is_over.load(Ordering::Acquire)) {
        let login = AuthenticateRequest { name: "root".into(), password: "secret".into() };
        if etcd.1.is_empty() {
            etcd.1 = etcd
                .call("Auth/Authenticate", login)
                .map_or(String::new(), |response: AuthenticateResponse| response.token);
        }
        let key = format!("k{}", number % 5);
        let value = format!("e{client}-{number}");
        let is_write = number % 7 < 3;
        let is_stale = number % 7 > 4;
        let now = clock.now().0;
        let (id, result) = if is_write {
            let id = history.invoke(
                now,
                client,
                vec![StoreCommand::Put { key: key.as_str().into(), value: value.as_str().into() }],
            );
            (
                id,
                etcd.put(&key, &value)
                    .map(|response| write_outcome(Revision(response.header.unwrap().revision.cast_unsigned()))),
            )
        } else {
            let invoke = if is_stale { History::invoke_stale } else { History::invoke };
            let id = invoke(&mut history, now, client, vec![StoreCommand::Get { key: key.as_str().into() }]);
            (id, etcd.get(&key, is_stale).map(read_outcome))
        };
        let outcome = result.unwrap_or_else(|error| {
            let error_contains = |text: &str| error.text.contains(text);
            if error_contains("invalid auth token") {
                etcd.1.clear();
            }
            let is_rejection = ["too many requests", "no leader", "invalid auth token", "Connection refused"]
                .into_iter()
                .any(error_contains);
            if is_rejection || !is_write { Outcome::NotDone } else { Outcome::Unknown }
        });
        history.end(clock.now().0, id, outcome);
        thread::sleep(Duration::from_millis(20));
    }
    history
}

/// Records the history of a key that is attached to a lease, and refreshes the lease until it is lost or `is_over` is
/// set. The expiry is recorded as a deletion that is invoked one TTL after the last refresh began, so that the checker
/// fails if the lease expires early.
fn record_lease_history(store: &Store, key: &str, is_over: &AtomicBool) -> History {
    let mut history = History::new();
    let mut clock = Clock::default();
    let mut refreshed_at = clock.now();
    let Ok(lease) = store.grant(Duration::from_secs(1)) else { return history };
    let id = history.invoke(clock.now().0, 0, vec![StoreCommand::Put { key: key.into(), value: "".into() }]);
    let outcome = store.put_with_lease(key, "", lease).map_or(Outcome::Unknown, write_outcome);
    history.end(clock.now().0, id, outcome);
    while let now = clock.now()
        && !is_over.load(Ordering::Acquire)
        && store.refresh(lease).unwrap_or(false)
    {
        refreshed_at = now;
        thread::sleep(Duration::from_millis(100));
    }
    history.invoke((refreshed_at + Nanos::millis(990)).0, 0, vec![StoreCommand::Delete { key: key.into() }]);
    history
}

#[test]
fn a_history_under_all_faults_is_linearizable() {
    let dev = start("--faults");
    let members = [0, 1, 2].map(|id| address(&dev, id));
    let is_over = &AtomicBool::new(false);
    let etcd = Etcd::at(&members[0]);
    let root = || "root".to_owned();
    let secret = || "secret".to_owned();
    let user = AuthUserAddRequest { name: root(), password: secret(), ..Default::default() };
    etcd.call::<()>("Auth/UserAdd", user).unwrap();
    etcd.call::<()>("Auth/UserGrantRole", AuthUserGrantRoleRequest { user: root(), role: root() }).unwrap();
    etcd.call::<()>("Auth/AuthEnable", ()).unwrap();
    let credentials = Some(Credentials { user: root(), password: secret() });
    let native_clients = Clients::start(&members, credentials.clone());
    let store = Store::with_options(&members, TIMEOUT, ClientOptions { credentials, ..Default::default() }).unwrap();
    let watcher = store.clone();
    thread::spawn(move || while watcher.watch("k").is_ok_and(|mut watch| watch.any(|change| change.is_err())) {});
    let mut histories = thread::scope(|scope| {
        let etcd_threads = [0, 1, 2].map(|id| {
            let etcd = Etcd::at(&members[id]);
            scope.spawn(move || record_etcd_history(etcd, CLIENTS + id as u64, is_over))
        });
        let lease_thread = scope.spawn(|| {
            let numbers = (0..).take_while(|_| !is_over.load(Ordering::Acquire));
            Vec::from_iter(numbers.map(|number| record_lease_history(&store, &format!("held/{number}"), is_over)))
        });
        let log = |id| fs::read_to_string(dev.root().join(format!("n{id}.log"))).unwrap();
        let was_injected = |kind: Kind| (0..3).any(|id| log(id).contains(&format!("{}: ", kind.name())));
        let mut member_faults = ["crash leader", "pause leader", "partition leader | rest"].into_iter();
        for _ in 0..30 {
            thread::sleep(Duration::from_secs(2));
            match member_faults.next() {
                Some(fault) => _ = dev.inject_fault(&format!("{fault} for=1s")),
                None if Kind::all().all(was_injected) => break,
                None => {}
            }
        }
        is_over.store(true, Ordering::Release);
        Vec::from_iter(
            etcd_threads.map(|thread| thread.join().unwrap()).into_iter().chain(lease_thread.join().unwrap()),
        )
    });
    histories.extend(native_clients.stop().0);
    store.close();
    let printed = dev.stop();
    println!("{}", fault_summary(&printed));
    assert!(Kind::all().all(|kind| fault_summary(&printed).contains(kind.name())), "{printed}");
    assert!(["crashed for", "paused for", "partitioned"].iter().all(|text| printed.contains(text)), "{printed}");
    assert!(assert_linearizable(&History::merge(histories, &LeftOutChanges::default())) > 100);
}

#[test]
fn summary_shows_how_to_repeat_the_run_and_an_unknown_fault_lists_the_valid_ones() {
    let temporary = tempfile::tempdir().unwrap();
    let script = "pid() { cat $(dirname $IOS_CONFIG)/n0/member/LOCK; }; first=$(pid)
        while [ \"$(pid)\" = $first ]; do sleep 0.2; done; exit 7";
    let (code, printed) = exit_code_and_output(&mut dev_with_script(temporary.path(), "-n 1 --faults=crash", script));
    let seed = printed.split_once("faults (seed ").unwrap().1.split_once("): 1 crash\n").expect(&printed).0;
    assert!(code == 7 && printed.contains(&format!(" dev -n 1 '--faults=crash' --seed {seed} -- sh -ec")), "{printed}");
    let (code, printed) = exit_code_and_output(&mut dev_with_script(temporary.path(), "--faults=refusal,lost", ""));
    assert!(code == 2 && printed.contains("stale-read, expired-lease, expired-token, crash, pause"), "{printed}");
    let (code, printed) =
        exit_code_and_output(&mut dev_with_script(temporary.path(), "--faults=crash --data kept", ""));
    assert!(code == 2 && printed.contains("cannot be used with"), "{printed}");
}

#[test]
fn faults_variable_is_rejected_on_real_data_and_for_several_members() {
    let mut cluster = Cluster::start(1, "");
    cluster.ios(&["put", "real", "data"]);
    cluster.kill(0);
    let three_members = Cluster::prepare(3, "");
    fs::remove_dir_all(three_members.data(0)).unwrap();
    for (cluster, reason) in
        [(&cluster, "may hold real data"), (&three_members, "not starting a new single-member cluster")]
    {
        let mut serve = cluster.command(&["serve", "--init", "--id", "0"]);
        serve.arg("--data");
        let mut etcd = Command::new(IOS);
        etcd.args(["etcd", "--initial-cluster-state=existing", "--data-dir"]);
        for command in [&mut serve, &mut etcd] {
            let (code, printed) = exit_code_and_output(command.arg(cluster.data(0)).env("IOS_FAULTS", "all"));
            assert!(code == 2 && printed.contains(reason), "{printed}");
        }
        assert!(!cluster.files_directory(0).join("for-tests").exists());
    }
}

#[test]
fn faults_need_the_variable_and_the_test_marker_and_the_marker_persists() {
    let root = tempfile::tempdir().unwrap();
    let host = crate::fixture::unique_loopback_address();
    let member = format!("{host}:2379");
    let ios = |line: String| {
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        command.args(line.split_whitespace()).current_dir(&root).env("IOS_ENDPOINTS", &member);
        command
    };
    for variable in ["refusal seed=1", "", "refusal seed=1"] {
        let urls = format!("--listen-client-urls http://{member} --advertise-client-urls http://{member}");
        let mut etcd = ios(format!("etcd {urls} --listen-peer-urls http://{host}:2380"));
        let log = root.path().join("log");
        let _etcd = Process::start(etcd.env("IOS_FAULTS", variable).stderr(fs::File::create(&log).unwrap()));
        for text in ["ready to serve", "was created to test clients"] {
            eventually(text, || fs::read_to_string(&log).unwrap().contains(text));
        }
        assert_eq!((0..50).any(|_| Etcd::at(&member).put("a", "").is_err()), !variable.is_empty());
        for command in ["status", "doctor"] {
            assert!(
                exit_code_and_output(&mut ios(command.into())).1.contains("was created to test clients"),
                "{command}"
            );
        }
        let body = br#"{"peerURLs": ["http://127.0.0.1:1"], "isLearner": true}"#;
        let rejection = send_request(member.parse().unwrap(), "POST /v3/cluster/member/add", "", body).body;
        assert!(String::from_utf8_lossy(&rejection).contains("its members cannot be changed"), "{rejection:?}");
    }
}
