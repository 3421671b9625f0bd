//! `ios cluster` changes the settings of a running cluster, and all members remember them across restarts.

use crate::{
    bad_input::assert_command_rejected,
    fixture::{
        Cluster,
        doctor::{SLOW_ELECTIONS, doctor_diagnostics, doctor_report},
        eventually,
        http::get,
    },
};
use iosdb_client::{Edit, Operator, driver::send_request};
use iosdb_core::{
    Addresses, Epoch, Nanos, NodeId,
    message::{Admin, Body, ClientRequest, ClientResponse},
    wire::{FrameReader, PayloadArena},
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
    let set_arguments = [&["cluster", "set", "--force"][..], &settings].concat();
    let new_settings = cluster.ios(&set_arguments);
    assert!(
        new_settings.split_whitespace().take(3).eq(settings) && new_settings.contains("epoch 1 is in force"),
        "{new_settings}"
    );
    assert_eq!(cluster.ios(&set_arguments), new_settings, "a repeated command changes nothing");
    cluster.ios(&["put", "a", "2"]);
    (0..3).for_each(|id| cluster.kill(id));
    (0..3).for_each(|id| cluster.start_member(id));
    cluster.leader();
    assert_eq!(cluster.ios(&["cluster", "show"]), new_settings);
    assert_eq!(cluster.ios(&["get", "a"]).trim_end(), "2");
    let output = cluster.command(&["cluster", "set", "window=0"]).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code() == Some(4) && stderr.contains("window 0 is not within 1 to 4096"), "{stderr}");
}

#[test]
fn session_ttl_and_history_limit_apply_at_all_members() {
    let mut cluster = Cluster::start(3, "[cluster]\nsession_ttl = \"2s\"\n");
    cluster.leader();
    let new_settings = cluster.ios(&["cluster", "set", "session_ttl=3600s", "history_bytes=1"]);
    assert!(new_settings.contains("session_ttl=3600s history_bytes=1\n"), "{new_settings}");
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
    let output = cluster.command(&["cluster", "set", "session_ttl=60s"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("may only grow"), "{output:?}");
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
    let output = cluster.command(&["cluster", "set", "lease=100ms/0ppm"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("n0: option heartbeat"), "{output:?}");
}

#[test]
fn stale_identity_file_prevents_the_start() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "a", "1"]);
    let leader = cluster.leader();
    let data = cluster.data(leader);
    let id = leader.to_string();
    let old_identity = fs::read(cluster.files_directory(leader).join("identity")).unwrap();
    cluster.ios(&["cluster", "set", "window=8"]);
    cluster.ios(&["put", "a", "2"]);
    cluster.kill(leader);
    fs::write(cluster.files_directory(leader).join("identity"), old_identity).unwrap();
    let data = data.to_str().unwrap();
    let assert_rejected = |arguments: &[&str]| {
        let output = cluster.command(arguments).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && stderr.contains("the identity file is older than the log"), "{output:?}");
        stderr
    };
    assert_rejected(&["fsck", data]);
    let stderr = assert_rejected(&["serve", "--id", &id, "--data", data]);
    assert!(stderr.contains("--replace"), "{stderr}");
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
            while let Some(request) = reader.read(&mut bytes, &mut PayloadArena::default()).unwrap() {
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
    let new_addresses = Addresses { peer: Some("127.0.0.1:9".to_owned()), ..Addresses::default() };
    let edit = Edit { moves: [(NodeId(0), new_addresses)].into(), ..Edit::default() };
    let outcome = Operator::connect([proxy], Duration::from_secs(30)).unwrap().change(&edit, false).unwrap();
    assert_eq!(outcome.after.in_force.epoch, Epoch(1));
}

#[test]
fn membership_change_succeeds_after_a_short_pause_of_all_members() {
    let mut cluster = Cluster::start(1, "");
    let mut operator = Operator::connect([cluster.client_address(cluster.leader())], Duration::from_secs(30)).unwrap();
    cluster.signal(0, Signal::STOP);
    let change = thread::spawn(move || operator.change(&Edit::default(), false).unwrap());
    thread::sleep(Duration::from_millis(1500));
    cluster.signal(0, Signal::CONT);
    change.join().unwrap();
}

#[test]
fn reducing_fault_tolerance_needs_force_and_is_reported() {
    let mut cluster = Cluster::start(3, SLOW_ELECTIONS);
    cluster.ios(&["put", "a", "1"]);
    let assert_failures_survived = |cluster: &Cluster, failures: u8| {
        let metric = format!("\nios_failures_survived {failures}\n");
        eventually("the metric and `ios quorum` count the failures", || {
            let report: serde_json::Value = serde_json::from_str(&cluster.ios(&["quorum", "-o", "json"])).unwrap();
            let page = get(cluster.http_address(cluster.leader()), "/metrics").1;
            report["failures_survived"] == failures && page.contains(&metric)
        });
    };
    let doctor_reports_no_tolerance = |cluster: &Cluster| {
        doctor_diagnostics(cluster).iter().any(|(_, problem)| problem.contains("survives no failure"))
    };
    assert_failures_survived(&cluster, 1);
    eventually("round trips are measured", || {
        let report = cluster.ios(&["quorum"]);
        report.lines().any(|row| row.starts_with("nothing ") && row.matches(" ms").count() == 3)
    });
    for quorum in ["quorum=all-in", "quorum=one-in"] {
        assert_command_rejected(&mut cluster.command(&["cluster", "set", quorum]), 4, &["no failure", "--force"]);
    }
    assert_command_rejected(&mut cluster.command(&["member", "set", "n2=reader"]), 4, &["no failure", "--force"]);
    cluster.ios(&["member", "set", "n2=reader", "--force"]);
    assert_failures_survived(&cluster, 0);
    cluster.ios(&["member", "set", "n2=voter"]);
    // Changing the zone labels needs no `--force`, because it only describes where the machines already are.
    cluster.ios(&["member", "set", "n0", "n1", "--zone", "west"]);
    eventually("doctor has a note", || {
        doctor_report(&cluster).contains("note     the loss of west would stop the cluster")
    });
    assert!(!doctor_reports_no_tolerance(&cluster));
    cluster.ios(&["cluster", "set", "quorum=all-in", "--force"]);
    assert_failures_survived(&cluster, 0);
    assert!(doctor_reports_no_tolerance(&cluster));
    cluster.ios(&["cluster", "set", "quorum=majority"]);
    assert_failures_survived(&cluster, 1);

    let follower = (cluster.leader() + 1) % 3;
    cluster.kill(follower);
    assert_failures_survived(&cluster, 0);
    assert!(cluster.ios(&["quorum"]).contains(&format!("n{follower} counts as failed: it does not respond")));
    assert!(doctor_report(&cluster).contains("note     the cluster survives no further failure"));
    let removal_output = cluster.command(&["member", "remove", &follower.to_string()]).output().unwrap();
    assert!(String::from_utf8_lossy(&removal_output.stderr).contains("will survive no failure"), "{removal_output:?}");
}
