//! The clients that run throughout an upgrade. The writer uses the current version of Ios. The lock holder and the
//! watcher use the old version.

use crate::{
    cluster::{Cluster, PASSWORD, ROOT_FILES},
    fixture::{IOS, Process, TIMEOUT, connect, eventually, eventually_within, http},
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
};

pub struct Clients {
    writes: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    writer: JoinHandle<()>,
    lock: Process,
    watch: Process,
}

impl Clients {
    pub fn start(cluster: &Cluster, old: &Path) -> Self {
        cluster.ios(old, "tls issue app");
        let [ca, certificate, key] =
            [ROOT_FILES[0], "tls/users/app.crt", "tls/users/app.key"].map(|name| cluster.path(name));
        let tls = Tls::with_certificate(ca, certificate, key).unwrap();
        let store = Store::with_tls(cluster.members.endpoints(), TIMEOUT, ClientOptions::default(), tls).unwrap();
        let first = store.put("app/count", "0").unwrap();

        let mut watch = cluster.command(old, &format!("watch --key app/count --from {} -o json", first.0));
        let watch = Process::start(watch.stdout(File::create(cluster.path("events")).unwrap()));
        // `cat` runs until its input is closed.
        let mut lock = cluster.command(old, "lock app/job --ttl 20s -- cat");
        let lock = Process::start(lock.stdin(Stdio::piped()));
        eventually("the lock is held", || cluster.ios(old, "count app/job/") == "1\n");

        let (writes, stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (count, is_stopped) = (writes.clone(), stop.clone());
        let writer = thread::spawn(move || {
            // A lost or repeated write makes the next comparison fail.
            for n in (0u64..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                assert!(store.compare_and_set("app/count", n.to_string(), (n + 1).to_string()).unwrap(), "at {n}");
                count.store(n + 1, Ordering::Relaxed);
            }
        });
        Self { writes, stop, writer, lock, watch }
    }

    /// The number of acknowledged writes.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    pub fn await_writes(&self, more: u64) {
        let goal = self.writes() + more;
        eventually_within(3 * TIMEOUT, "the writer makes progress", || {
            assert!(!self.writer.is_finished(), "a write has failed");
            self.writes() >= goal
        });
    }

    /// Checks that no write has failed, that the watch has seen each write once and in order, and that the lock was
    /// held all the time.
    pub fn finish(mut self, cluster: &Cluster) {
        self.stop.store(true, Ordering::Relaxed);
        self.writer.join().unwrap();
        let writes = self.writes.load(Ordering::Relaxed);
        assert_eq!(cluster.ios(IOS.as_ref(), "get app/count"), format!("{writes}\n"));

        let events = || fs::read_to_string(cluster.path("events")).unwrap();
        eventually("the watch has caught up", || events().matches('\n').count() as u64 > writes);
        for (line, n) in events().lines().zip(0u64..) {
            let event: Value = serde_json::from_str(line).unwrap();
            assert!(n <= writes && event["value"].as_str() == Some(&n.to_string()), "{n}: {line}");
        }
        assert_eq!(self.watch.0.try_wait().unwrap(), None, "the watch has ended");

        assert_eq!(cluster.try_ios(IOS.as_ref(), "lock app/job --try -- true").0, 9);
        drop(self.lock.0.stdin.take());
        assert_eq!(self.lock.end().0, Some(0), "the lock was lost");
        eprintln!("{writes} writes, none lost or repeated");
    }
}

/// Sends member `id` the etcd transaction that Kubernetes uses to update an object. The member translates the
/// transaction into a log entry, so that entry depends on the member's version. The value is so large that a link
/// between members sends it in several pieces.
pub fn send_etcd_transaction(cluster: &Cluster, id: u8) {
    let key = STANDARD.encode(format!("app/object-{id}"));
    let modified = post(cluster, id, "range", &json!({ "key": key }))["kvs"][0]["mod_revision"].clone();
    let modified = modified.as_str().unwrap_or("0");
    let value = STANDARD.encode(format!("{modified:>10}").repeat(10_000));
    let request = json!({
        "compare": [{ "key": key, "target": "MOD", "result": "EQUAL", "mod_revision": modified }],
        "success": [{ "request_put": { "key": key, "value": value } }],
        "failure": [{ "request_range": { "key": key } }],
    });
    assert_eq!(post(cluster, id, "txn", &request)["succeeded"], true);
    let repeated = post(cluster, id, "txn", &request);
    assert!(repeated["responses"][0]["response_range"]["kvs"][0]["value"] == value, "the value was not written");
}

/// Calls a method of etcd's service `KV` in JSON, as the user `app`.
fn post(cluster: &Cluster, id: u8, method: &str, body: &Value) -> Value {
    let (address, [ca, certificate, key]) = (cluster.members.get(id).client, ROOT_FILES.map(|it| cluster.path(it)));
    let config = tls::client_config(&ca, Some((&certificate, &key)), b"http/1.1").unwrap();
    let session = tls::connect(config.into(), &address.to_string()).unwrap();
    let mut stream = rustls::StreamOwned::new(session, connect(address));
    let (body, login) = (body.to_string(), STANDARD.encode(format!("app:{PASSWORD}")));
    let headers = format!("Host: {address}\r\nAuthorization: Basic {login}\r\nConnection: close");
    let request = format!("POST /v3/kv/{method} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (status, body) = http::split(&response);
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}
