//! A whole cluster with TLS: all commands and clients, captured network traffic, and changes to the TLS setup under
//! load.

use super::{ROOT_TLS_FILES, enable_tls, run_as_root, run_script, start_capturing_relay, start_secure};
use crate::fixture::{
    Cluster, TIMEOUT, assert_success,
    dev::Dev,
    doctor::{SLOW_ELECTIONS, run_with_json_output},
    eventually, eventually_within, exit_code_and_output,
};
use iosdb_client::{
    ClientOptions, Store, Tls, asynchronous,
    driver::{Driver, DriverOptions},
};
use iosdb_core::client::{ExecutionMode, Outcome};
use iosdb_store::Operation;
use rustix::process::Signal;
use std::{
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

#[test]
fn commands_and_rust_clients_keep_tls_when_redirected_to_the_leader() {
    // Slow elections, because a leadership transfer must finish within one election timeout.
    let mut cluster = start_secure(3, SLOW_ELECTIONS);
    let follower = format!("https://{}", cluster.client_address((cluster.leader() + 1) % 3));
    let store = Store::with_tls([&follower], TIMEOUT, ClientOptions::default(), cluster.tls()).unwrap();
    store.put("a", "1").unwrap();
    let store = asynchronous::Store::with_tls([&follower], TIMEOUT, ClientOptions::default(), cluster.tls()).unwrap();
    assert_eq!(tokio::runtime::Runtime::new().unwrap().block_on(store.increment("a", 1)).unwrap(), 2);
    let [ca, certificate, key] = ROOT_TLS_FILES;
    let options = format!("--endpoints {follower} --timeout 15s --cacert {ca} --cert {certificate} --cert-key {key}");
    for command in [
        "get a",
        "status",
        "health --wait",
        "member ls",
        // The transfer comes first, because a change of settings causes an election, and a leader rejects transfers
        // right after its election.
        "transfer",
        "cluster set window=32",
        "cluster show",
        "backup state.ios",
        "export >keys",
        "delete a",
        "import keys",
        "lock x -- true",
        "bench run --clients 2 --seconds 1 --warm-up 0",
    ] {
        run_script(&cluster, &format!("ios {options} {command}"));
    }
    cluster.kill(0);
    cluster.leader();
    let (code, text) = exit_code_and_output(cluster.command(&["recover", "seal"]).arg(cluster.data(0)));
    assert!(code != 0 && text.contains("leads"), "`recover seal` sees that the cluster is running: {text}");
    let mut without_tls = cluster.command(&["recover", "seal"]);
    ["IOS_CACERT", "IOS_CERT", "IOS_CERT_KEY"].into_iter().for_each(|name| _ = without_tls.env_remove(name));
    assert!(exit_code_and_output(without_tls.arg(cluster.data(0))).1.contains("a quorum may still run"));
}

#[test]
fn dev_prints_working_tls_environment_variables() {
    let dev = Dev::start(&["--tls", "-n", "2"]);
    let export = dev.printed.lines().find_map(|line| line.strip_prefix("before any ios command, run:  ")).unwrap();
    let put = format!("{} put a 1 --timeout 15s --endpoints 127.0.0.1:{}", crate::fixture::IOS, dev.port);
    assert_success(&Command::new("sh").args(["-c", &format!("{export}; {put}")]).output().unwrap());
    assert!(exit_code_and_output(Command::new("sh").args(["-c", &put])).1.contains("it speaks only TLS"));
    dev.stop();
}

/// Writes, reads and backs up a value while all traffic passes through relays that capture it. Returns whether the
/// value appeared in `[peer traffic, client traffic]`.
fn is_value_visible_in_traffic(has_tls: bool) -> [bool; 2] {
    const VALUE: &str = "the-crown-jewels";
    let mut cluster = Cluster::prepare_with_config(3, |hosts| {
        let table = |(id, host)| {
            format!(
                "[[member]]\nid = {id}\npeer = '{host}:7101'\nlisten_peer = '{host}:7100'\n\
                 client = '{host}:7201'\nlisten_client = '{host}:7200'\n"
            )
        };
        hosts.iter().enumerate().map(table).collect()
    });
    let captures = [7100, 7200].map(|port| {
        Vec::from_iter(
            cluster.addresses.iter().map(|host| start_capturing_relay((*host, port + 1).into(), (*host, port).into())),
        )
    });
    if has_tls {
        enable_tls(&mut cluster);
    }
    (0..3).for_each(|id| cluster.start_member(id));
    cluster.ios(&["put", "a", VALUE]);
    assert_eq!(cluster.ios(&["get", "a"]).trim(), VALUE);
    cluster.ios(&["backup", cluster.root.path().join("backup").to_str().unwrap()]);
    captures.map(|relays| {
        let bytes: Vec<u8> = relays.iter().flat_map(|capture| capture.lock().unwrap().concat()).collect();
        assert!(bytes.len() > 100, "the traffic passes the relays");
        bytes.windows(VALUE.len()).any(|window| window == VALUE.as_bytes())
    })
}

#[test]
fn tls_hides_values_from_a_traffic_capture() {
    assert_eq!((is_value_visible_in_traffic(false), is_value_visible_in_traffic(true)), ([true; 2], [false; 2]));
}

/// 256 clients that increment one key, each with its own session.
struct Load {
    done: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Load {
    const CLIENTS: usize = 256;
    /// The number of connections that all clients share. It is low because a single thread, in an unoptimized build,
    /// repeats all TLS handshakes after each restart of a member.
    const CONNECTIONS: usize = 32;
    const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

    fn start(cluster: &Cluster, tls: Option<Tls>) -> Self {
        let done = Arc::new(AtomicU64::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let addresses = cluster.client_addresses();
        let shared = (done.clone(), stop.clone());
        let thread = thread::spawn(move || {
            // A long attempt timeout, because the handshakes can take seconds on a busy machine.
            let client = ClientOptions { try_timeout: TIMEOUT.into(), ..ClientOptions::default() };
            let options = DriverOptions { sessions: Self::CLIENTS, connections: Self::CONNECTIONS, client };
            let mut driver = Driver::new(&addresses, options).unwrap().with_tls(tls);
            let (done, stop) = shared;
            let increment = iosdb_store::encode(&[Operation::Increment { key: b"count", by: 1 }]).unwrap();
            while !stop.load(Relaxed) {
                let deadline = driver.now() + Self::WRITE_TIMEOUT.into();
                let mut pending = Self::CLIENTS;
                (0..pending).for_each(|_| _ = driver.submit(ExecutionMode::Write, increment.clone(), deadline));
                while pending > 0 {
                    driver.run_iteration(None).unwrap();
                    for completion in driver.completions() {
                        assert!(matches!(completion.outcome, Outcome::Done { .. }), "{completion:?}");
                        pending -= 1;
                    }
                }
                done.fetch_add(Self::CLIENTS as u64, Relaxed);
                // Leave some CPU time for other tests.
                thread::sleep(Duration::from_millis(30));
            }
        });
        Self { done, stop, thread }
    }

    /// Waits until every client has completed a write that it began after this call.
    fn await_progress(&self) {
        let target = self.done.load(Relaxed) + 2 * Self::CLIENTS as u64;
        let is_over = || self.done.load(Relaxed) >= target || self.thread.is_finished();
        eventually_within(2 * Self::WRITE_TIMEOUT, "all clients write", is_over);
        assert!(!self.thread.is_finished(), "an operation has failed");
    }

    /// Stops the clients, and returns the number of completed writes.
    fn stop(self) -> u64 {
        self.await_progress();
        self.stop.store(true, Relaxed);
        self.thread.join().unwrap();
        self.done.load(Relaxed)
    }
}

/// Follows the steps in `docs/operations/security.md`.
#[test]
fn cluster_under_load_enables_tls_renews_certificates_and_rotates_cas() {
    let mut cluster = Cluster::start(3, "");
    let restart_with = |cluster: &mut Cluster, load: &Load, mode: &str| {
        for id in 0..3 {
            load.await_progress();
            cluster.signal(id, Signal::TERM);
            assert_eq!(cluster.wait(id), Some(0));
            cluster.start_member_with_setup(id, &format!("export IOS_TLS_CLIENTS={mode} IOS_TLS_PEERS={mode}"));
            eventually("the restarted member has rejoined", || {
                cluster.status(id).is_some_and(|status| status.leader.is_some() && status.reachable.len() == 3)
            });
        }
    };
    // All members must have read `ios.toml` before it is extended.
    cluster.leader();
    let plaintext_load = Load::start(&cluster, None);
    run_script(&cluster, "ios tls init --config ios.toml >> ios.toml");
    restart_with(&mut cluster, &plaintext_load, "accept");
    cluster.use_tls(ROOT_TLS_FILES);
    let load = Load::start(&cluster, cluster.tls());
    restart_with(&mut cluster, &load, "prefer");
    let plain_writes = plaintext_load.stop();
    restart_with(&mut cluster, &load, "require");

    let reloads = |id| cluster.log(id).matches("new connections use the renewed certificates").count();
    for step in [
        "ios tls renew --config ios.toml",
        "ios tls init --config ios.toml --dir new; cp -r tls/users/root.crt tls/users/root.key .
         cat new/trust/ca.crt >> tls/trust/ca.crt; cat new/trust/peer-ca.crt >> tls/trust/peer-ca.crt",
        "cp -r new/n* new/users tls/",
        "cp -r new/trust new/authority tls/",
    ] {
        let before = [0, 1, 2].map(reloads);
        run_script(&cluster, step);
        eventually("both ports of all members reload", || (0..3).all(|id| reloads(id) >= before[usize::from(id)] + 2));
        load.await_progress();
    }
    eventually("old connections are closed", || (0..3).any(|id| cluster.log(id).contains("closed the connection")));
    let writes = plain_writes + load.stop();
    assert_eq!(cluster.ios(&["get", "count"]), format!("{writes}\n"));
    cluster.ios(&["health", "--wait"]);
    let mut get_with_old_certificate =
        cluster.command(&["get", "count", "--cert", "root.crt", "--cert-key", "root.key"]);
    assert!(
        exit_code_and_output(get_with_old_certificate.current_dir(cluster.root.path()))
            .1
            .contains("rejects this client's certificate")
    );
}

#[test]
fn doctor_reports_insecure_settings() {
    let mut cluster = Cluster::prepare(1, "");
    enable_tls(&mut cluster);
    cluster.start_member(0);
    cluster.leader();
    let (checks, code) = run_with_json_output(&cluster, &["doctor", "--security"]);
    assert!(code == 8 && checks[0]["check"] == "authentication is on" && checks[0]["result"] == "error", "{checks:?}");
    run_as_root(&cluster, "ios user add root; ios auth enable");
    cluster.kill(0);
    // Returns the failed checks, each by its number in the CIS Kubernetes Benchmark.
    let mut failed_checks = |setup: &str| {
        cluster.start_member_with_setup(0, &format!("cd '{}'; {setup}", cluster.root.path().display()));
        // Without `client_ca`, clients can authenticate only by password.
        cluster.ios(&["health", "--wait", "--user", "root:marker"]);
        let (checks, code) = run_with_json_output(&cluster, &["doctor", "--security", "--user", "root:marker"]);
        cluster.kill(0);
        let failed = checks.iter().filter(|check| check["result"] != "ok").map(|check| check["cis"].as_str().unwrap());
        let mut failed: Vec<&str> = failed.collect();
        assert_eq!((checks.len() >= 8, code), (true, if failed.is_empty() { 0 } else { 8 }));
        // Check 1.1.12 fails exactly if the test runs as the operating system's root user.
        assert_eq!(failed.contains(&"1.1.12"), rustix::process::geteuid().is_root());
        failed.retain(|number| *number != "1.1.12");
        failed.join("; ")
    };
    assert_eq!(failed_checks(":"), "");
    assert_eq!(failed_checks("export IOS_TLS_CLIENTS=prefer IOS_TLS_PEERS=prefer"), "2.1; 2.2; 2.4, 2.5");
    let shared_ca_setup = "cat tls/trust/ca.crt >> tls/trust/peer-ca.crt; echo 'peer_names = [\"n0\"]' >> ios.toml";
    assert_eq!(failed_checks(shared_ca_setup), "2.7");
    let insecure_setup = "sed -i /client_ca/d ios.toml; chmod g+r n0 tls/n0/peer.key";
    assert_eq!(failed_checks(insecure_setup), "2.2; 1.1.11; 1.1.21");
    cluster.start_member(0);
    cluster.ios(&["health", "--wait", "--user", "root:marker"]);
    cluster.ios(&["member", "reserve", "3", "--peer", "host:1", "--user", "root:marker"]);
    let (checks, _) = run_with_json_output(&cluster, &["doctor", "--security", "--user", "root:marker"]);
    assert!(checks.iter().any(|check| check["why"].as_str().unwrap().ends_with("ios member remove 3")));
}
