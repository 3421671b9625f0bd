//! `ios cluster` changes the settings of a running cluster, and all members remember them across restarts.

use crate::{
    bad_input::assert_command_rejected,
    fixture::{
        Cluster,
        doctor::{SLOW_ELECTIONS, diagnostics, doctor},
        eventually,
        http::get,
    },
};
use iosdb_client::{Edit, Operator, driver::send_request};
use iosdb_core::{
    Addresses, Epoch, Nanos, NodeId,
    message::{Admin, Body, ClientRequest, ClientResponse},
    wire::{FrameReader, SmallPayloads},
};
use rustix::process::Signal;
use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

#[test]
fn cluster_settings_change_online_and_survive_a_full_crash() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    assert!(cluster.ios(&["cluster", "show"]).contains("epoch 0 is in force from index 1 on"));
    let settings = ["quorum=all-in", "window=7", "lease=300ms/500ppm"];
    let set = [&["cluster", "set", "--force"][..], &settings].concat();
    let changed = cluster.ios(&set);
    assert!(changed.split_whitespace().take(3).eq(settings) && changed.contains("epoch 1 is in force"), "{changed}");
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
fn session_ttl_and_history_limit_apply_at_all_members() {
    let mut cluster = Cluster::start(3, "[cluster]\nsession_ttl = \"2s\"\n");
    cluster.leader();
    let shown = cluster.ios(&["cluster", "set", "session_ttl=3600s", "history_bytes=1"]);
    assert!(shown.contains("session_ttl=3600s history_bytes=1\n"), "{shown}");
    (0..3).for_each(|id| cluster.kill(id));
    (0..3).for_each(|id| cluster.start_member(id));
    let register = || {
        send_request(cluster.client_address(cluster.leader()), &ClientRequest::new(0, Body::Register), Nanos::secs(5))
    };
    eventually(
        "a session has the new TTL",
        || matches!(register(), Ok(ClientResponse::Registered { ttl, .. }) if ttl == Nanos::secs(3600)),
    );
    ["1", "2", "3"].into_iter().for_each(|value| _ = cluster.ios(&["put", "a", value]));
    let old_read = cluster.command(&["get", "a", "--at", "1"]).output().unwrap();
    assert!(String::from_utf8_lossy(&old_read.stderr).contains("compacted"), "{old_read:?}");
    let shorter = cluster.command(&["cluster", "set", "session_ttl=60s"]).output().unwrap();
    assert!(String::from_utf8_lossy(&shorter.stderr).contains("may only grow"), "{shorter:?}");
}

#[test]
fn heartbeat_is_shortened_to_fit_the_lease() {
    const LEASE: &str = "[cluster]\nlease = \"200ms/0ppm\"\n";
    const WARNING: &str = "`heartbeat` is too long for the lease of the cluster, so this member uses 100ms";
    let mut cluster = Cluster::start(1, LEASE);
    cluster.ios(&["put", "a", "1"]);
    cluster.kill(0);
    assert!(!cluster.log(0).contains(WARNING));
    cluster.edit_config(|text| text.replace(LEASE, "[timing]\nheartbeat = \"240ms\"\n"));
    cluster.start_member(0);
    cluster.leader();
    assert!(cluster.log(0).contains(WARNING), "{}", cluster.log(0));
    cluster.ios(&["cluster", "set", "window=32"]);
    let refused = cluster.command(&["cluster", "set", "lease=100ms/0ppm"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("n0: option heartbeat"), "{refused:?}");
}

#[test]
fn stale_identity_file_prevents_the_start() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "a", "1"]);
    let leader = cluster.leader();
    let data = cluster.data(leader);
    let id = leader.to_string();
    let old = fs::read(cluster.disk(leader).join("identity")).unwrap();
    cluster.ios(&["cluster", "set", "window=8"]);
    cluster.ios(&["put", "a", "2"]);
    cluster.kill(leader);
    fs::write(cluster.disk(leader).join("identity"), old).unwrap();
    let data = data.to_str().unwrap();
    let assert_rejected = |arguments: &[&str]| {
        let output = cluster.command(arguments).output().unwrap();
        let why = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && why.contains("the identity file is older than the log"), "{output:?}");
        why
    };
    assert_rejected(&["fsck", data]);
    let why = assert_rejected(&["serve", "--id", &id, "--data", data]);
    assert!(why.contains("--replace"), "{why}");
}

/// Runs a proxy in front of `member`. The proxy drops the first `ChangeMembers` request, and closes the connection
/// on which that request arrived.
fn run_proxy_that_drops_first_change(listener: &TcpListener, member: SocketAddr) {
    let mut has_dropped_change = false;
    for mut client in listener.incoming().map(Result::unwrap) {
        let mut server = TcpStream::connect(member).unwrap();
        let mut replies = (server.try_clone().unwrap(), client.try_clone().unwrap());
        thread::spawn(move || io::copy(&mut replies.0, &mut replies.1));
        let mut reader = FrameReader::<ClientRequest>::default();
        let mut scratch = [0; 4096];
        'connection: while let Ok(read @ 1..) = client.read(&mut scratch) {
            let mut bytes = &scratch[..read];
            while let Some(request) = reader.read(&mut bytes, &mut SmallPayloads::default()).unwrap() {
                if matches!(request.body, Body::Admin(Admin::ChangeMembers { .. })) && !has_dropped_change {
                    has_dropped_change = true;
                    break 'connection;
                }
            }
            server.write_all(&scratch[..read]).unwrap();
        }
        _ = server.shutdown(Shutdown::Both);
    }
}

#[test]
fn operator_resends_a_lost_membership_change() {
    let cluster = Cluster::start(1, "");
    cluster.ios(&["put", "a", "1"]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let member = cluster.client_address(0);
    let proxy = listener.local_addr().unwrap().to_string();
    thread::spawn(move || run_proxy_that_drops_first_change(&listener, member));
    let moved = Addresses { peer: Some("127.0.0.1:9".to_owned()), ..Addresses::default() };
    let edit = Edit { moves: [(NodeId(0), moved)].into(), ..Edit::default() };
    let outcome = Operator::connect([proxy], Duration::from_secs(30)).unwrap().change(&edit, false).unwrap();
    assert_eq!(outcome.after.in_force.epoch, Epoch(1));
}

#[test]
fn a_change_outlasts_a_short_silence_of_all_members() {
    let mut cluster = Cluster::start(1, "");
    let mut operator = Operator::connect([cluster.client_address(cluster.leader())], Duration::from_secs(30)).unwrap();
    cluster.signal(0, Signal::STOP);
    let change = thread::spawn(move || operator.change(&Edit::default(), false).unwrap());
    thread::sleep(Duration::from_millis(1500));
    cluster.signal(0, Signal::CONT);
    change.join().unwrap();
}

#[test]
fn to_survive_less_needs_force_and_is_reported() {
    let mut cluster = Cluster::start(3, SLOW_ELECTIONS);
    cluster.ios(&["put", "a", "1"]);
    let survives = |cluster: &Cluster, failures: u8| {
        let metric = format!("\nios_failures_survived {failures}\n");
        eventually("the metric and `ios quorum` count the failures", || {
            let answer: serde_json::Value = serde_json::from_str(&cluster.ios(&["quorum", "-o", "json"])).unwrap();
            let page = get(cluster.http_address(cluster.leader()), "/metrics").1;
            answer["failures_survived"] == failures && page.contains(&metric)
        });
    };
    let is_found =
        |cluster: &Cluster| diagnostics(cluster).iter().any(|(_, what)| what.contains("survives no failure"));
    survives(&cluster, 1);
    eventually("round trips are measured", || cluster.ios(&["quorum"]).matches(" ms at n").count() == 3);
    for quorum in ["quorum=all-in", "quorum=one-in"] {
        assert_command_rejected(&mut cluster.command(&["cluster", "set", quorum]), 4, &["no failure", "--force"]);
    }
    assert_command_rejected(&mut cluster.command(&["member", "set", "n2=reader"]), 4, &["no failure", "--force"]);
    cluster.ios(&["member", "set", "n2=reader", "--force"]);
    survives(&cluster, 0);
    cluster.ios(&["member", "set", "n2=voter"]);
    // A label moves no machine.
    cluster.ios(&["member", "set", "n0", "n1", "--zone", "west"]);
    eventually("doctor has a note", || doctor(&cluster).contains("note     the loss of west would stop the cluster"));
    assert!(!is_found(&cluster));
    cluster.ios(&["cluster", "set", "quorum=all-in", "--force"]);
    survives(&cluster, 0);
    assert!(is_found(&cluster));
    cluster.ios(&["cluster", "set", "quorum=majority"]);
    survives(&cluster, 1);

    let follower = (cluster.leader() + 1) % 3;
    cluster.kill(follower);
    survives(&cluster, 0);
    assert!(cluster.ios(&["quorum"]).contains(&format!("n{follower} counts as lost: it does not answer")));
    assert!(doctor(&cluster).contains("note     the cluster survives no further failure"));
    let removed = cluster.command(&["member", "remove", &follower.to_string()]).output().unwrap();
    assert!(String::from_utf8_lossy(&removed.stderr).contains("will survive no failure"), "{removed:?}");
}
