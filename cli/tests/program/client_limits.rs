//! Too many or misbehaving clients: a member refuses them with a reason and serves all others.

use crate::fixture::{Cluster, IOS, assert_success, clean, eventually};
use iosdb_core::{message::ClientRequest, wire::Encoder};
use serde_json::Value;
use std::{
    fs::File,
    io::{Read, Write},
    net::TcpStream,
    process::{Command, Stdio},
};

#[test]
fn abusive_clients_barely_slow_down_others_and_the_report_says_how_much() {
    let root = tempfile::tempdir().unwrap();
    let abuse = |crowd: &[&str]| {
        let mut command = Command::new(IOS);
        clean(&mut command);
        command.args(["bench", "abuse", "--turns", "1", "--seconds", "3"]).args(crowd);
        command
    };
    // Generous limits, because the machine may be busy with other tests.
    let mut command = abuse(&["--idle", "300", "--garbage", "40", "--etcd", "60"]);
    command.args(["--rate", "200", "--at-most", "1000", "--timeout", "20s", "-o", "json", "--data"]).arg(root.path());
    let output = command.output().unwrap();
    assert_success(&output);
    let found: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&found["idle_held"], &found["objections"]), (&300.into(), &Value::Array(Vec::new())), "{found}");
    let number = |name: &str| found[name].as_u64().unwrap();
    assert!(number("garbage_closed") >= 10 && number("etcd_garbage_closed") >= 10, "{found}");
    assert!((1..number("memory_bytes_at_most")).contains(&number("memory_bytes")), "{found}");
    assert!(found["turns"][0]["with"]["count"].as_u64() > Some(500), "{found}");
    assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0, "nothing is left behind");

    // A slowdown above the limit is an error with its own exit code.
    let mut command =
        abuse(&["--idle", "0", "--garbage", "0", "--deaf", "0", "--etcd", "0", "--at-most", "0", "--timeout", "20s"]);
    let output = command.arg("--data").arg(root.path()).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(8) && stderr.contains("slow down other clients too much"), "{stderr}");
}

/// Of 600 open files, 24 are left for clients: 256 are reserved for members, disk and operators, 256 for HTTP, and 64
/// for connections that are refused with a reason.
#[test]
fn with_a_low_limit_of_open_files_clients_are_refused_with_a_reason() {
    let cluster = Cluster::prepare(1, "");
    let address = cluster.client_address(0);
    let serve = cluster.command(&["serve", "--until-eof"]);
    let mut limited = Command::new("sh");
    clean(&mut limited);
    limited
        .args(["-c", "ulimit -Sn 500; ulimit -Hn 600; exec \"$0\" \"$@\""])
        .arg(serve.get_program())
        .args(serve.get_args());
    let log = File::create(cluster.root.path().join("n0.log")).unwrap();
    limited.arg("--data").arg(cluster.data(0)).stdin(Stdio::piped()).stderr(log);
    let mut member = limited.spawn().unwrap();
    eventually("it takes requests", || cluster.log(0).contains("taking requests"));

    let hello = Encoder::default().encode(&ClientRequest::Hello { tag: 1 }).unwrap().concat();
    let crowd: Vec<TcpStream> = (0..24)
        .map(|_| {
            let mut socket = TcpStream::connect(address).unwrap();
            socket.write_all(&hello).unwrap();
            assert!(socket.read(&mut [0; 64]).unwrap() > 0);
            socket
        })
        .collect();
    let put = || cluster.command(&["put", "any", "thing", "--timeout", "1s"]).output().unwrap();
    let refused = cluster.command(&["get", "any", "--timeout", "3s"]).output().unwrap();
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(4) && stderr.contains("overloaded"), "{stderr}");
    let status = cluster.command(&["status"]).output().unwrap();
    let table = String::from_utf8_lossy(&status.stdout);
    assert!(table.contains("leader") && table.contains("it has refused clients"), "operators are answered: {table}");
    assert_eq!(status.status.code(), Some(8));
    let log = cluster.log(0);
    assert!(log.contains("\"connections\":24") && log.contains("raise the hard limit"), "{log}");
    assert!(log.contains("too many client connections"), "{log}");
    drop(crowd);
    eventually("there is room again", || put().status.success());
    drop(member.stdin.take());
    assert_eq!(member.wait().unwrap().code(), Some(0));
}
