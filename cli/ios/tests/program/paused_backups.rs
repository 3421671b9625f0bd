//! A backup completes although its client pauses while the member replaces its snapshot.

use crate::fixture::{Cluster, Process, assert_success, backups::incompressible_bytes, connect, eventually};
use iosdb_client::driver::send_request;
use iosdb_core::{
    Nanos,
    message::{Admin, ClientRequest, ClientResponse},
};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    io::{Read, Write},
    process::Stdio,
    thread,
    time::Duration,
};

fn cluster_with_megabytes(megabytes: u64) -> Cluster {
    let cluster = Cluster::start(1, "");
    for number in 0..megabytes {
        let mut put = cluster.command(&["put", &number.to_string(), "--file", "-", "--timeout", "30s"]);
        let mut put = Process::start(put.stdin(Stdio::piped()).stdout(Stdio::null()));
        put.0.stdin.take().unwrap().write_all(&incompressible_bytes(number, 1 << 20)).unwrap();
        assert_eq!(put.wait_for_exit().0, Some(0));
    }
    cluster
}

/// Makes the member take a snapshot that is newer than all earlier ones.
fn replace_snapshot(cluster: &Cluster) {
    cluster.ios(&["put", "newer", "value"]);
    let mut status = None;
    eventually("the member responds", || {
        status = cluster.status(0);
        status.is_some()
    });
    let above = status.unwrap().applied;
    eventually("the member has a newer snapshot", || {
        let request = ClientRequest::new(0, Admin::Snapshot { above });
        let response = send_request(cluster.client_address(0), &request, Nanos::secs(10));
        matches!(response, Ok(ClientResponse::Snapshot { snapshot: Some(_), .. }))
    });
}

fn snapshot_count(cluster: &Cluster) -> usize {
    fs::read_dir(cluster.files_directory(0).join("snap")).unwrap().count()
}

#[test]
fn backup_into_a_stalled_pipe_completes() {
    let cluster = cluster_with_megabytes(4);
    let mut backup = Process::start(cluster.command(&["backup", "-", "--timeout", "30s"]).stdout(Stdio::piped()));
    let mut pipe = backup.0.stdout.take().unwrap();
    let mut content = vec![0; 1000];
    pipe.read_exact(&mut content).unwrap();
    replace_snapshot(&cluster);
    pipe.read_to_end(&mut content).unwrap();
    assert_eq!(backup.wait_for_exit().0, Some(0));
    eventually("the old snapshot is removed", || snapshot_count(&cluster) == 1);

    let file = cluster.root.path().join("piped.backup");
    fs::write(&file, content).unwrap();
    assert_success(&cluster.command(&["backup", "inspect"]).arg(file).output().unwrap());
}

/// Pauses a download through etcd's API, and checks that it completes.
fn pause_etcd_download(pause: Duration) {
    // This is more than the gateway and the sockets buffer.
    let cluster = cluster_with_megabytes(12);
    let mut socket = connect(cluster.etcd_address(0));
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let request = "POST /v3/maintenance/snapshot HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    write!(socket, "{request}Content-Length: 2\r\n\r\n{{}}").unwrap();
    socket.read_exact(&mut [0; 1000]).unwrap();
    replace_snapshot(&cluster);
    thread::sleep(pause);
    let mut rest = String::new();
    socket.read_to_string(&mut rest).unwrap();
    let end = &rest[rest.len() - 400..];
    assert!(rest.len() > 12 << 20 && end.ends_with("\r\n0\r\n\r\n") && !end.contains("\"error\""), "{end}");
    eventually("the old snapshot is removed", || snapshot_count(&cluster) == 1);
}

#[test]
fn etcd_download_outlasts_its_snapshot() {
    pause_etcd_download(Duration::ZERO);
}

#[test]
#[ignore = "nightly"]
fn etcd_download_outlasts_the_timeouts_for_clients_that_do_not_read() {
    pause_etcd_download(Duration::from_secs(150));
}

#[test]
fn time_in_which_a_backup_is_suspended_does_not_count_toward_its_timeout() {
    let mut cluster = cluster_with_megabytes(4);
    let mut backup = Process::start(cluster.command(&["backup", "-", "--timeout", "4s"]).stdout(Stdio::piped()));
    let mut pipe = backup.0.stdout.take().unwrap();
    pipe.read_exact(&mut [0; 1000]).unwrap();
    // While the member is stopped, the backup comes to wait for a response.
    cluster.signal(0, Signal::STOP);
    let reader = thread::spawn(move || pipe.read_to_end(&mut Vec::new()).unwrap());
    thread::sleep(Duration::from_secs(1));
    kill_process(Pid::from_child(&backup.0), Signal::STOP).unwrap();
    cluster.signal(0, Signal::CONT);
    thread::sleep(Duration::from_secs(4));
    kill_process(Pid::from_child(&backup.0), Signal::CONT).unwrap();
    assert!(reader.join().unwrap() > 3 << 20);
    assert_eq!(backup.wait_for_exit().0, Some(0));
}
