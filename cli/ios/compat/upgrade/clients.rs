//! The native clients that run throughout an upgrade. Each version has a writer and a lock holder, and the old one also
//! has a watcher. None of their requests may fail.

use crate::{
    cluster::{Cluster, PASSWORD, ROOT_TLS_FILES},
    fixture::{IOS, Process, TIMEOUT, assert_success, connect, eventually, eventually_within, http},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use iosdb_client::{ClientOptions, Store, Tls};
use iosdb_net::tls;
use serde_json::{Value, json};
use std::{
    fs::{self, File},
    io::{Read, Write},
    path::Path,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// The locks are held for longer than this, so they are lost unless their refreshes work.
const LOCK_TTL: Duration = Duration::from_secs(20);
/// Each write of the old version starts a process, so this leaves CPU time for the members.
const OLD_WRITER_PAUSE: Duration = Duration::from_millis(50);

/// A thread that increments a counter, and checks that no increment is lost or repeated.
struct Writer {
    key: &'static str,
    acknowledged: Arc<AtomicU64>,
    is_stopping: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Writer {
    /// `increment` gets the value that the counter must have, and panics if anything fails.
    fn start(key: &'static str, mut increment: impl FnMut(u64) + Send + 'static) -> Self {
        let acknowledged = Arc::<AtomicU64>::default();
        let is_stopping = Arc::<AtomicBool>::default();
        let thread = thread::spawn({
            let acknowledged = acknowledged.clone();
            let is_stopping = is_stopping.clone();
            move || {
                while !is_stopping.load(Ordering::Relaxed) {
                    increment(acknowledged.load(Ordering::Relaxed));
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        Self { key, acknowledged, is_stopping, thread }
    }

    fn acknowledged_writes(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    fn await_writes(&self, more: u64) {
        let goal = self.acknowledged_writes() + more;
        eventually_within(3 * TIMEOUT, "the writer makes progress", || {
            assert!(!self.thread.is_finished(), "a write of {} has failed", self.key);
            self.acknowledged_writes() >= goal
        });
    }

    /// Checks that every member has exactly the acknowledged writes, and returns their number.
    fn finish(self, cluster: &Cluster) -> u64 {
        self.is_stopping.store(true, Ordering::Relaxed);
        assert!(self.thread.join().is_ok(), "a write of {} has failed", self.key);
        let writes = self.acknowledged.load(Ordering::Relaxed);
        for member in cluster.members.members() {
            let get = format!("get {} --read stale --endpoints {}", self.key, member.client);
            eventually("the member has every write", || cluster.ios(IOS.as_ref(), &get) == format!("{writes}\n"));
        }
        writes
    }
}

pub struct Clients {
    new_writer: Writer,
    old_writer: Writer,
    /// The name of each lock, and the process that holds it.
    locks: [(&'static str, Process); 2],
    locked_at: Instant,
    watch: Process,
}

impl Clients {
    pub fn start(cluster: &Cluster, old: &Path) -> Self {
        cluster.ios(old, "tls issue app");
        let [ca, certificate, key] =
            [ROOT_TLS_FILES[0], "tls/users/app.crt", "tls/users/app.key"].map(|name| cluster.path(name));
        let tls = Tls::with_certificate(ca, certificate, key).unwrap();
        let store = Store::with_tls(cluster.members.endpoints(), TIMEOUT, ClientOptions::default(), tls).unwrap();
        let first = store.put("app/count", "0").unwrap();

        let mut watch = cluster.command(old, &format!("watch --key app/count --from {} -o json", first.0));
        let watch = Process::start(watch.stdout(File::create(cluster.path("events")).unwrap()));
        let locks = [("app/old-job", old), ("app/new-job", IOS.as_ref())].map(|(name, binary)| {
            // `cat` runs until its input is closed.
            let mut lock = cluster.command(binary, &format!("lock {name} --ttl {}s -- cat", LOCK_TTL.as_secs()));
            let holder = Process::start(lock.stdin(Stdio::piped()));
            eventually("the lock is held", || cluster.ios(old, &format!("count {name}/")) == "1\n");
            (name, holder)
        });

        let new_writer = Writer::start("app/count", move |count| {
            let is_set = store.compare_and_set("app/count", count.to_string(), (count + 1).to_string()).unwrap();
            assert!(is_set, "a write before {count} was lost or repeated");
        });
        let mut increment = cluster.command(old, "incr app/old-count");
        let old_writer = Writer::start("app/old-count", move |count| {
            let output = increment.output().unwrap();
            assert_success(&output);
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{}\n", count + 1));
            thread::sleep(OLD_WRITER_PAUSE);
        });
        Self { new_writer, old_writer, locks, locked_at: Instant::now(), watch }
    }

    /// The number of acknowledged writes.
    pub fn acknowledged_writes(&self) -> u64 {
        self.new_writer.acknowledged_writes() + self.old_writer.acknowledged_writes()
    }

    /// Waits for `more` writes of the new version, and for one of the old version.
    pub fn await_writes(&self, more: u64) {
        self.new_writer.await_writes(more);
        self.old_writer.await_writes(1);
    }

    /// Checks that no write has failed, that the watch has seen each write once and in order, and that the locks were
    /// held all the time.
    pub fn finish(mut self, cluster: &Cluster) {
        thread::sleep((LOCK_TTL + Duration::from_secs(2)).saturating_sub(self.locked_at.elapsed()));
        let old_writes = self.old_writer.finish(cluster);
        let writes = self.new_writer.finish(cluster);

        let events = || fs::read_to_string(cluster.path("events")).unwrap();
        eventually("the watch has caught up", || events().matches('\n').count() as u64 > writes);
        for (line, expected_count) in events().lines().zip(0u64..) {
            let event: Value = serde_json::from_str(line).unwrap();
            assert!(
                expected_count <= writes && event["value"].as_str() == Some(&expected_count.to_string()),
                "{expected_count}: {line}"
            );
        }
        assert_eq!(self.watch.0.try_wait().unwrap(), None, "the watch has ended");

        for (name, mut holder) in self.locks {
            assert_eq!(cluster.try_ios(IOS.as_ref(), &format!("lock {name} --try -- true")).0, 9, "{name} is free");
            drop(holder.0.stdin.take());
            assert_eq!(holder.wait_for_exit().0, Some(0), "{name} was lost");
        }
        eprintln!("{writes} writes of the new client and {old_writes} of the old one, none failed, lost or repeated");
    }
}

/// Lets the clients of both versions grant, refresh and revoke leases, and take a lock one after the other. Also waits
/// until a lease expires. If members executed any of this differently, their states would diverge, and one of them
/// would halt.
pub fn use_leases_and_locks(cluster: &Cluster, binaries: [&Path; 2]) {
    for (owner, other) in [(binaries[0], binaries[1]), (binaries[1], binaries[0])] {
        // This lease expires during the next steps. On a busy machine, that may be before its refresh.
        let expiring = cluster.ios(owner, "lease grant 2s");
        cluster.try_ios(owner, &format!("lease refresh {expiring}"));

        let lease = cluster.ios(owner, "lease grant 1h");
        cluster.ios(owner, &format!("put app/leased value --lease {lease}"));
        cluster.ios(other, &format!("lease refresh {lease}"));
        cluster.ios(other, &format!("lease revoke {lease}"));
        assert_eq!(cluster.try_ios(owner, "exists app/leased").0, 3, "the key has outlived its lease");
        cluster.ios(owner, "lock app/turn --try -- true");
    }
    cluster.ios(binaries[0], "put app/expiring value --ttl 1s");
    eventually("the lease expires", || cluster.try_ios(binaries[1], "exists app/expiring").0 == 3);
}

/// Sends member `id` the etcd transaction that Kubernetes uses to update an object. The member translates the
/// transaction into a log entry, so that entry depends on the member's version. The value is so large that a link
/// between members sends it in several chunks.
pub fn send_etcd_transaction(cluster: &Cluster, id: u8) {
    let key = STANDARD.encode(format!("app/object-{id}"));
    let modified = call_kv_gateway(cluster, id, "range", &json!({ "key": key }))["kvs"][0]["mod_revision"].clone();
    let modified = modified.as_str().unwrap_or("0");
    let value = STANDARD.encode(format!("{modified:>10}").repeat(10_000));
    let request = json!({
        "compare": [{ "key": key, "target": "MOD", "result": "EQUAL", "mod_revision": modified }],
        "success": [{ "request_put": { "key": key, "value": value } }],
        "failure": [{ "request_range": { "key": key } }],
    });
    assert_eq!(call_kv_gateway(cluster, id, "txn", &request)["succeeded"], true);
    let repeated = call_kv_gateway(cluster, id, "txn", &request);
    assert!(repeated["responses"][0]["response_range"]["kvs"][0]["value"] == value, "the value was not written");
}

/// Calls a method of etcd's service `KV` in JSON, as the user `app`.
fn call_kv_gateway(cluster: &Cluster, id: u8, method: &str, body: &Value) -> Value {
    let address = cluster.members.get(id).client;
    let [ca, certificate, key] = ROOT_TLS_FILES.map(|name| cluster.path(name));
    let config = tls::client_config(&ca, Some((&certificate, &key)), b"http/1.1").unwrap();
    let session = tls::connect(config.into(), &address.to_string()).unwrap();
    let mut stream = rustls::StreamOwned::new(session, connect(address));
    let body = body.to_string();
    let login = STANDARD.encode(format!("app:{PASSWORD}"));
    let headers = format!("Host: {address}\r\nAuthorization: Basic {login}\r\nConnection: close");
    let request = format!("POST /v3/kv/{method} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (status, body) = http::status_and_body(&response);
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}
