//! `ios top`, `ios clients`, `ios du`, their HTTP endpoints, and the log line for a slow request.

use crate::fixture::{
    Cluster, Process, TIMEOUT, connect, eventually, exit_code_and_output,
    http::send_request,
    usage::{fetch_all_pages, has_row, post, start_cluster_with_keys},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use expect_test::expect;
use iosdb_client::Store;
use iosdb_core::{
    Revision,
    message::{Body, ClientRequest},
    wire::Encoder,
};
use iosdb_store::{Keys, Watch};
use rustix::{process::Signal, pty};
use serde_json::{Value, json};
use std::{
    fs::File,
    io::{BufRead, BufReader, Write},
};

/// Runs a command and parses its JSON output. The exit code is ignored, because on a busy machine a member may respond
/// too late, which makes the code non-zero.
fn ios_json(cluster: &Cluster, command: &str) -> Value {
    serde_json::from_slice(&cluster.command(&[command, "--json", "--timeout=20s"]).output().unwrap().stdout).unwrap()
}

#[test]
fn top_covers_all_members_protocols_and_workers_and_reports_a_silent_member() {
    let mut cluster = Cluster::start(3, "[node]\nthreads = 2\n");
    let store = Store::new(cluster.client_addresses(), TIMEOUT).unwrap();
    eventually("all clients are listed", || {
        (0..20).for_each(|number| _ = store.put(format!("flood/{number}"), "v").unwrap());
        send_request(cluster.http_address(1), "GET /keys/web/page", "User-Agent: browser\r\n", b"");
        send_request(
            cluster.etcd_address(2),
            "POST /v3/kv/put",
            "User-Agent: etcd\r\n",
            br#"{"key": "aw==", "lease": 9}"#,
        );
        let top = ios_json(&cluster, "top");
        (top["clients"][0]["key"] == "flood/19" && top["prefixes"][0]["prefix"] == "flood/")
            && has_row(&top["clients"], json!({"program": "browser", "members": ["n1"], "key": "web/page"}))
            && has_row(&top["clients"], json!({"program": "etcd", "members": ["n2"], "operation": "put"}))
            && !has_row(&top["clients"], json!({"program": "etcd", "errors_per_second": 0.0}))
            && has_row(&post(&cluster, "/v3/ios/top", &json!({}))["clients"], json!({"program": "browser"}))
    });
    drop(store);
    cluster.signal(2, Signal::STOP);
    let (code, text) = exit_code_and_output(&mut cluster.command(&["top", "--timeout=20s"]));
    assert!(code == 8 && text.contains("REQ/S") && text.contains("the clients of n2 are missing"), "{code} {text}");
}

#[test]
fn top_on_a_terminal_escapes_keys_and_continues_with_another_member_after_a_crash() {
    let mut cluster = Cluster::start(2, "");
    cluster.leader();
    let terminal = pty::openpt(pty::OpenptFlags::RDWR | pty::OpenptFlags::NOCTTY | pty::OpenptFlags::CLOEXEC).unwrap();
    pty::unlockpt(&terminal).unwrap();
    let stdout = File::create(pty::ptsname(&terminal, Vec::new()).unwrap().to_str().unwrap()).unwrap();
    let first = cluster.client_address(0).to_string();
    let _top = Process::start(cluster.command(&["top", "--every=200ms", "--endpoints", &first]).stdout(stdout));
    let mut lines = BufReader::new(File::from(terminal)).lines().map(Result::unwrap);
    eventually("the key is shown", || {
        send_request(cluster.http_address(1), "GET /keys/%1b%5b2J%0a", "", b"");
        lines.by_ref().take(8).any(|line| line.contains(r"range \x1b[2J\n"))
    });
    cluster.kill(0);
    eventually("the other member answers", || lines.by_ref().take(8).any(|line| line.contains("n0 are missing")));
}

#[test]
fn clients_lists_sessions_and_how_far_each_watch_is_behind() {
    let cluster = Cluster::start(2, "[node]\nthreads = 2\n");
    let store = Store::new(cluster.client_addresses(), TIMEOUT).unwrap();
    (0..7).for_each(|_| _ = store.put("k", "v").unwrap());
    let mut stalled_watcher = connect(cluster.client_address(0));
    let mut current_watcher = connect(cluster.etcd_address(1));
    let payload = Watch { stale: true, ..Watch::new(Keys::One(b"k")) }.to_bytes();
    let watch = ClientRequest::new(1, Body::Watch { from: Revision(2), credit: 0, payload });
    stalled_watcher.write_all(&Encoder::default().encode(&watch).unwrap().concat()).unwrap();
    let body = r#"{"create_request": {"key": "YQ==", "range_end": "eg==", "start_revision": 1}}"#;
    let head = "POST /v3/watch HTTP/1.1\r\nHost: h\r\nUser-Agent: cache";
    write!(current_watcher, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let address = stalled_watcher.local_addr().unwrap().to_string();
    eventually("all are listed", || {
        let clients = ios_json(&cluster, "clients");
        has_row(&clients["watches"], json!({"member": "n0", "address": address, "key": "k", "behind": 7}))
            && has_row(&clients["watches"], json!({"member": "n1", "key": "a", "is_range": true, "behind": 0}))
            && has_row(&clients["connections"], json!({"program": "cache", "protocol": "http", "watches": 1}))
            && clients["connections"].as_array().unwrap().iter().any(|connection| connection["sessions"][0].is_string())
    });
    drop(stalled_watcher);
    eventually("one watch is left", || post(&cluster, "/v3/ios/clients", &json!({}))["watch_count"] == "1");
}

#[test]
fn a_slow_request_is_logged_with_client_operation_and_key() {
    let cluster = Cluster::start(1, "[node]\nslow_request = \"1ms\"\n");
    eventually("the line is logged", || {
        send_request(cluster.http_address(0), "PUT /keys/a/b", "User-Agent: billing\r\n", &vec![0; 1 << 20]);
        cluster.log(0).contains(r#"(billing)","operation":"put","key":"a/b""#)
    });
}

#[test]
fn du_and_the_key_tree_add_up_keys_and_history() {
    let cluster = Cluster::start(1, "");
    let store = Store::new(cluster.client_addresses(), TIMEOUT).unwrap();
    for (key, length) in [("/a/x/1", 94), ("/a/x/1", 4), ("/a/2", 2044), ("/a/", 0), ("gone/1", 494), ("top", 1)] {
        store.put(key, "v".repeat(length)).unwrap();
    }
    store.delete("gone/1").unwrap();
    expect![[r#"
        KEYS  BYTES   CHANGES  HISTORY  PREFIX
        4     2.0KiB  7        622B     (total)
        3     2.0KiB  4        113B     /a/
        0     0B      2        506B     gone/
        1     10B     2        106B     /a/x/

        BYTES   LARGEST KEYS
        2.0KiB  /a/2
        10B     /a/x/1
        4B      top
        3B      /a/
    "#]]
    .assert_eq(&cluster.ios(&["du", "--depth", "2"]));
    let rows = |path, request| fetch_all_pages(&cluster, path, request).0;
    assert_eq!(rows("/v3/ios/du", json!({"limit": 1})), json!({"/a/": 3, "top": 1}));
    assert_eq!(rows("/v3/ios/du", json!({"prefix": "L2Ev", "limit": 2})), json!({"/a/": 1, "/a/2": 1, "/a/x/": 1}));
    assert_eq!(rows("/v3/ios/du", json!({"history": true, "limit": 1})), json!({"/a/": 4, "gone/": 2, "": 1}));
    assert_eq!(rows("/v3/ios/search", json!({"text": BASE64_STANDARD.encode("X/")})), json!({"/a/x/1": 1}));
}

#[test]
fn du_of_long_keys_takes_several_pages() {
    let cluster = start_cluster_with_keys(4000, &"p".repeat(1000));
    assert_eq!(post(&cluster, "/v3/ios/du", &json!({}))["more"], true);
    assert!(has_row(&ios_json(&cluster, "du")["prefixes"], json!({"prefix": "pods/", "keys": 4000, "changes": 4000})));
}
