//! A foreign cluster listens at the address of a dead member of our cluster. No client may confuse the two clusters,
//! even while a second member of ours is down.

use crate::fixture::{Cluster, IOS, assert_success, clean_environment, eventually};
use iosdb_client::driver::Driver;
use iosdb_core::{
    Nanos,
    client::{ClientOptions, Outcome},
    service::Access,
};
use iosdb_store::{Operation, OperationReply as StoreReply, Reply, encode};
use rustix::process::Signal;
use std::{
    process::{Command, Output, Stdio},
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
};

/// Minimum number of operations that the client in [`write_and_read_back`] performs.
const OPERATIONS_MIN: u32 = 1000;
/// Number of runs. Each run is one `ios put` followed by `ios get`.
const RUNS: u32 = 20;
/// The faults repeat after this many runs. In each cycle, our cluster briefly loses its quorum twice: first while a
/// member hangs, and then while that member restarts.
const FAULT_CYCLE: u32 = 10;

/// Starts our cluster of three and kills n0. Then starts a foreign one-member cluster at the client address of n0.
fn start_own_and_foreign_cluster() -> (Cluster, Cluster) {
    let mut own_cluster = Cluster::start(3, "");
    own_cluster.leader();
    own_cluster.ios(&["put", "whose", "ours"]);
    own_cluster.kill(0);
    // The foreign member gets a different peer address. At n0's peer address, our members would connect to it, and it
    // could yield to our older cluster.
    let peer = format!("{}:7101", own_cluster.addresses[0]);
    let client = own_cluster.client_address(0);
    let config = |_: &[_]| format!("[[member]]\nid = 0\npeer = \"{peer}\"\nclient = \"{client}\"\n");
    let mut foreign = Cluster::prepare_on_hosts(vec![own_cluster.addresses[0]], config);
    foreign.start_member(0);
    foreign.leader();
    (own_cluster, foreign)
}

/// A command that runs `ios` with the endpoints of our three members.
fn command(own_cluster: &Cluster, arguments: &[&str], timeout: &str) -> Command {
    let mut command = Command::new(IOS);
    clean_environment(&mut command);
    command.args(arguments).args(["--timeout", timeout, "--endpoints", &own_cluster.client_addresses().join(",")]);
    command
}

fn stdout_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

/// Sets a flag when dropped, even if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// Writes values and reads each back, until `stop` is set and at least [`OPERATIONS_MIN`] operations are done.
fn write_and_read_back(addresses: &[String], completed: &AtomicU32, stop: &AtomicBool) {
    let mut client = Driver::new(addresses, ClientOptions::default().into()).unwrap();
    let mut execute = |access, operation: Operation<'_>| {
        let outcome = client.call(access, encode(&[operation]).unwrap(), Nanos::secs(20)).unwrap();
        let Outcome::Done { reply, .. } = outcome else { panic!("{outcome:?}") };
        completed.fetch_add(1, Ordering::AcqRel);
        reply
    };
    while completed.load(Ordering::Acquire) < OPERATIONS_MIN || !stop.load(Ordering::Acquire) {
        let value = completed.load(Ordering::Acquire).to_string();
        execute(Access::Write, Operation::put(b"one", value.as_bytes()));
        let reply = execute(Access::Read, Operation::get(b"one"));
        let Reply::Outcomes(outcomes) = Reply::decode(&reply).unwrap() else { panic!("{reply:?}") };
        let [StoreReply::Found(found)] = &outcomes[..] else { panic!("{outcomes:?}") };
        let is_read_back = found.first().is_some_and(|pair| pair.value == value.as_bytes());
        assert!(is_read_back, "{value} was written, but the read returned {outcomes:?}");
    }
}

#[test]
fn no_client_mixes_two_clusters() {
    let (mut own_cluster, foreign) = start_own_and_foreign_cluster();
    let before = foreign.status(0).unwrap();
    let completed = AtomicU32::new(0);
    let stop = AtomicBool::new(false);
    let addresses = own_cluster.client_addresses();
    std::thread::scope(|scope| {
        scope.spawn(|| write_and_read_back(&addresses, &completed, &stop));
        let _stop_on_drop = StopOnDrop(&stop);
        for run in 0..RUNS {
            let key = format!("run{run}");
            let value = run.to_string();
            assert_success(&command(&own_cluster, &["put", &key, &value], "20s").output().unwrap());
            let victim = 1 + (run / FAULT_CYCLE % 2) as u8;
            if run % FAULT_CYCLE == 1 {
                // Now only the foreign cluster and one member of our cluster respond.
                own_cluster.signal(victim, Signal::STOP);
                let output = command(&own_cluster, &["get", &key], "300ms").output().unwrap();
                assert!(!output.status.success() && output.status.code() != Some(3), "{output:?}");
                own_cluster.signal(victim, Signal::CONT);
            }
            let mut get = command(&own_cluster, &["get", &key], "20s");
            let output = if run % FAULT_CYCLE == 2 {
                own_cluster.kill(victim);
                let get = get.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
                own_cluster.start_member(victim);
                get.wait_with_output().unwrap()
            } else {
                get.output().unwrap()
            };
            assert_success(&output);
            assert_eq!(stdout_text(&output), value, "run {run}");
        }
    });
    println!("{} operations of one client, {RUNS} runs of `ios put` and `ios get`", completed.load(Ordering::Acquire));
    let after = foreign.status(0).unwrap();
    assert_eq!(
        (after.revision, after.last_index, after.sessions),
        (before.revision, before.last_index, 0),
        "the foreign cluster was used"
    );
}

#[test]
fn client_reports_a_foreign_cluster() {
    let (mut own_cluster, foreign) = start_own_and_foreign_cluster();
    (1..3).for_each(|id| own_cluster.kill(id));
    let foreign_id = foreign.status(0).unwrap().cluster.unwrap();
    let expected = format!("{} belongs to cluster {foreign_id}, which has 1 member", own_cluster.client_address(0));
    for arguments in [&["get", "whose"][..], &["put", "whose", "theirs"], &["transfer"]] {
        let output = command(&own_cluster, arguments, "500ms").output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(6) && error.contains(&expected), "{output:?}");
        assert!(error.contains("Name endpoints of one cluster only"), "{error}");
    }
    // Restarting our own members is enough to recover.
    (1..3).for_each(|id| own_cluster.start_member(id));
    eventually("the cluster is back", || {
        stdout_text(&command(&own_cluster, &["get", "whose"], "5s").output().unwrap()) == "ours"
    });
    // A client that is given only the foreign cluster's endpoint uses that cluster.
    let foreign_endpoint = foreign.client_address(0).to_string();
    let mut get = Command::new(IOS);
    clean_environment(&mut get);
    let output = get.args(["get", "whose", "--endpoints", &foreign_endpoint]).output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{output:?}");
}
