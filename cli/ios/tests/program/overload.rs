//! A request enters the log only once, even if it is retried while it waits for a quorum.

use crate::fixture::{Cluster, http::send_request};
use rustix::process::Signal;
use std::{fs, thread, time::Duration};

/// The gateway retries a request that gets no response. The leader must deduplicate the retries.
#[test]
fn puts_that_wait_for_a_quorum_enter_the_log_once() {
    const PUTS: u64 = 10;
    const VALUE_BYTES: u64 = 300_000;
    let mut cluster = Cluster::start(3, "[timing]\nelection_timeout = \"5s\"\n");
    let leader = cluster.leader();
    let address = cluster.etcd_address(leader);
    let followers = [1, 2].map(|offset| (leader + offset) % 3);
    let put = |value: &str| {
        let body = format!(r#"{{"key": "YQ==", "value": "{value}"}}"#);
        assert_eq!(send_request(address, "POST /v3/kv/put", "", body.as_bytes()).status, 200);
    };
    put("");
    followers.iter().for_each(|id| cluster.signal(*id, Signal::STOP));
    // "dnZ2" is "vvv" in base64.
    let value = "dnZ2".repeat(VALUE_BYTES as usize / 3);
    thread::scope(|scope| {
        (0..PUTS).for_each(|_| drop(scope.spawn(|| put(&value))));
        thread::sleep(Duration::from_millis(2500));
        followers.iter().for_each(|id| cluster.signal(*id, Signal::CONT));
    });
    put("");
    cluster.kill(leader);
    // Count the bytes 'v' in the leader's log to learn how many copies of the value the log holds.
    let files = fs::read_dir(cluster.files_directory(leader).join("log")).unwrap();
    let bytes = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap());
    assert_eq!(bytes.filter(|byte| *byte == b'v').count() as u64 / VALUE_BYTES, PUTS);
}
