//! `ios cluster`: changes settings of a running cluster, which all members remember.

use crate::fixture::{Cluster, eventually};
use ios_core::{
    message::{ClientRequest, ClientResponse},
    time::Span,
};
use runtime::client::ask;

#[test]
fn settings_change_while_the_cluster_runs_and_outlast_a_crash_of_all_members() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    assert!(cluster.ios(&["cluster", "show"]).contains("epoch 0 is in force from index 1 on"));
    let settings = ["quorum=all-in", "window=7", "lease=300ms/500ppm"];
    let set = [&["cluster", "set"][..], &settings].concat();
    let changed = cluster.ios(&set);
    assert!(changed.starts_with(&settings.join(" ")) && changed.contains("epoch 1 is in force"), "{changed}");
    assert_eq!(cluster.ios(&set), changed, "a repeated command changes nothing");
    cluster.ios(&["put", "a", "2"]);
    (0..3).for_each(|id| cluster.kill(id));
    (0..3).for_each(|id| cluster.start_member(id));
    cluster.leader();
    assert_eq!(cluster.ios(&["cluster", "show"]), changed);
    assert_eq!(cluster.ios(&["get", "a"]).trim_end(), "2");
    let refused = cluster.command(&["cluster", "set", "window=0"]).output().unwrap();
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(refused.status.code() == Some(4) && why.contains("window 0 is not within 1 to 4096"), "{why}");
}

#[test]
fn a_longer_session_ttl_and_a_shorter_history_take_effect_at_all_members() {
    let mut cluster = Cluster::start(3, "[cluster]\nsession_ttl = \"2s\"\n");
    cluster.leader();
    let shown = cluster.ios(&["cluster", "set", "session_ttl=3600s", "history_bytes=1", "implicit_commit=true"]);
    assert!(
        shown.contains("session_ttl=3600s history_bytes=1 index_exclusivity=false implicit_commit=true"),
        "{shown}"
    );
    (0..3).for_each(|id| cluster.kill(id));
    (0..3).for_each(|id| cluster.start_member(id));
    let registered =
        || ask(cluster.client_address(cluster.leader()), &ClientRequest::Register { tag: 0 }, Span::secs(5));
    eventually(
        "a session has the new lifetime",
        || matches!(registered(), Ok(ClientResponse::Registered { ttl, .. }) if ttl == Span::secs(3600)),
    );
    ["1", "2", "3"].into_iter().for_each(|value| _ = cluster.ios(&["put", "a", value]));
    let old = cluster.command(&["get", "a", "--at", "1"]).output().unwrap();
    assert!(String::from_utf8_lossy(&old.stderr).contains("compacted"), "{old:?}");
    let shorter = cluster.command(&["cluster", "set", "session_ttl=60s"]).output().unwrap();
    assert!(String::from_utf8_lossy(&shorter.stderr).contains("may only grow"), "{shorter:?}");
}
