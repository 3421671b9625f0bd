//! Tests of the history, which records who changed a key and when. They cover `ios history`, `ios diff`, commands that
//! take a time in place of a revision, and access through HTTP and the Rust client.

use crate::fixture::{
    Cluster, assert_success, backups::restore_cluster, eventually, exit_code_and_output, http::send_request,
};
use iosdb_client::{Operation, Revision, Store, Transaction};
use serde_json::{Value, json};
use std::time::Duration;

fn history(cluster: &Cluster, arguments: &[&str]) -> Vec<Value> {
    let lines = cluster.ios(&[&["history", "-o", "json"], arguments].concat());
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn authors_are_recorded_for_every_protocol_and_survive_compaction_and_restore() {
    let cluster = Cluster::start(3, "");
    let follower = cluster.client_address((cluster.leader() + 1) % 3);
    assert_success(&cluster.command(&["put", "k", "1"]).env("SUDO_USER", "ada").output().unwrap());
    assert_eq!(send_request(follower, "PUT /keys/k", "User-Agent: curl/8\r\n", b"2").status, 200);
    assert_eq!(
        send_request(follower, "POST /v3/kv/put", "User-Agent: root\r\n", br#"{"key": "aw==", "value": "Mw=="}"#)
            .status,
        200
    );
    let changes = history(&cluster, &["k"]);
    let own_name = format!("ios ada@{}", rustix::system::uname().nodename().to_string_lossy());
    let names: Vec<&str> = changes.iter().map(|change| change["author"]["program"].as_str().unwrap()).collect();
    assert_eq!(names, ["root", "curl/8", &own_name[..own_name.len().min(64)]]);
    assert_eq!(changes[0]["previous"]["value"], "2");
    let table = cluster.ios(&["history", "k", "--limit", "1"]);
    assert!(table.ends_with("\"root\" (unverified)  update  k    3\n"), "{table}");

    cluster.ios(&["put", "leased", "1", "--ttl", "2s"]);
    eventually("the lease expires", || history(&cluster, &["leased"])[0]["author"] == json!({"lease_expiry": true}));
    cluster.ios(&["compact", "6"]);
    let (code, text) = exit_code_and_output(&mut cluster.command(&["get", "k", "--at", "1h"]));
    assert!(code == 4 && text.contains("the oldest time that can be read is 20"), "{text}");
    let file = cluster.config().with_file_name("history.backup");
    cluster.ios(&["backup", file.to_str().unwrap()]);
    for cluster in [&cluster, &restore_cluster(1, &file, &[])] {
        let [last] = &history(cluster, &["k"])[..] else { panic!("only the last write is left") };
        assert_eq!((&last["time"], &last["author"]), (&changes[0]["time"], &changes[0]["author"]));
    }
}

#[test]
fn commands_take_revisions_times_and_ages() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster.ios(&["put", "c/file", "a\nb\nc"]);
    cluster.ios(&["txn", "put c/gone 1; put c/same 1"]);
    let last = history(&cluster, &["c/same"]).remove(0);
    let time = last["time"].as_str().unwrap();
    cluster.ios(&["txn", "delete c/gone; put c/same 2; put c/new 1; put c/brief 1; put other 1"]);
    cluster.ios(&["txn", "put c/same 1; delete c/brief"]);
    cluster.ios(&["put", "c/file", "a\nB\nc"]);
    for at in ["3", time] {
        assert_eq!(cluster.ios(&["get", "c/gone", "--at", at]), "1\n");
        assert_eq!(cluster.ios(&["ls", "--keys-only", "--at", at]), "c/file\nc/gone\nc/same\n");
        assert!(cluster.ios(&["export", "--at", at]).contains("c/gone"));
        assert_eq!(history(&cluster, &["--prefix", "c/", "--to", at]).len(), 3);
        let diff = cluster.ios(&["diff", "c/", "--from", at]);
        let lines: Vec<&str> = diff.lines().filter_map(|line| line.split("  ").next()).collect();
        assert_eq!(lines, ["updated c/file", "- b", "+ B", "deleted c/gone", "- 1", "created c/new", "+ 1"]);
    }
    assert_eq!(history(&cluster, &["--prefix", "--from", time]).len(), 8);
    assert_eq!(["1h", "0s"].map(|age| cluster.ios(&["count", "--at", age])), ["0\n", "4\n"]);
    for (line, code) in [("history none", 3), ("diff --from 99", 4), ("diff --from 3 --to 2", 2), ("ls --at noon", 2)] {
        assert_eq!(exit_code_and_output(&mut cluster.command(&Vec::from_iter(line.split(' ')))).0, code, "{line}");
    }
}

#[test]
fn history_of_several_pages_is_read_completely() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let store = Store::new(cluster.client_addresses(), Duration::from_secs(30)).unwrap();
    for byte in b'a'..=b'c' {
        let put = |key| Operation::put(key, vec![byte; 600_000]);
        store.commit(&Transaction::new().then(put("k")).then(put("l"))).unwrap();
    }
    let changes = store.range("").history().unwrap();
    assert_eq!(Vec::from_iter(changes.iter().map(|entry| entry.change.revision.0)), [4, 4, 3, 3, 2, 2]);
    assert!(store.history("k", 2).unwrap().iter().eq([&changes[1], &changes[3]]));
    assert_eq!(store.revision_at(changes[0].time.unwrap()).unwrap(), Revision(4));
    let diff = cluster.ios(&["diff", "--from", "2"]);
    assert_eq!((diff.matches("\n- a").count(), diff.matches("\n+ c").count()), (2, 2));
}

#[test]
fn http_pages_through_the_history_newest_first() {
    let cluster = Cluster::start(1, "");
    let address = cluster.client_address(cluster.leader());
    ["put k abc", "put k xyz", "delete k"].iter().for_each(|line| _ = cluster.ios(&["txn", line]));
    let post = |name: &str, body: Value| -> Value {
        serde_json::from_slice(
            &send_request(address, &format!("POST /v3/ios/{name}"), "", body.to_string().as_bytes()).body,
        )
        .unwrap()
    };
    let page = post("history", json!({"prefix": true, "limit": 2, "value_bytes": 1}));
    let [deletion, update] = &page["changes"].as_array().unwrap()[..] else { panic!("{page}") };
    assert_eq!(
        json!([deletion["deleted"], update["value"], update["prev_value"], update["size"]]),
        json!([true, "eA==", "YQ==", 3])
    );
    assert!(update["author"]["program"].as_str().unwrap().starts_with("ios "));
    let second_page = post("history", json!({"prefix": true, "cursor": page["cursor"]}));
    assert_eq!(
        json!([page["more"], second_page["more"], second_page["changes"][0]["created"]]),
        json!([true, null, true])
    );
    assert_eq!(post("history", json!({"key": "aw==", "before_revision": 3})), second_page);
    assert_eq!(post("revision", json!({"time_ms": deletion["time_ms"]}))["revision"], "4");
}
