//! Tests that a member rejects excess or misbehaving clients with a reason, and keeps serving all other clients.

use crate::fixture::{Cluster, clean_environment, eventually};
use iosdb_core::{
    message::{Body, ClientRequest},
    wire::Encoder,
};
use std::{
    fs::File,
    io::{Read, Write},
    net::TcpStream,
    process::{Command, Stdio},
};

/// A limit of 344 open files leaves 24 for clients. The member reserves 256 files for peers, the disk and operators. It
/// reserves another 64 for connections on which it tells excess clients why they are rejected.
#[test]
fn with_a_low_limit_of_open_files_clients_are_rejected_with_a_reason() {
    let cluster = Cluster::prepare(1, "");
    let address = cluster.client_address(0);
    let serve = cluster.command(&["serve", "--until-eof"]);
    let mut limited_shell = Command::new("sh");
    clean_environment(&mut limited_shell);
    limited_shell
        .args(["-c", "ulimit -Sn 300; ulimit -Hn 344; exec \"$0\" \"$@\""])
        .arg(serve.get_program())
        .args(serve.get_args());
    let log = File::create(cluster.root.path().join("n0.log")).unwrap();
    limited_shell.arg("--data").arg(cluster.data(0)).stdin(Stdio::piped()).stderr(log);
    let mut member = limited_shell.spawn().unwrap();
    eventually("the member accepts requests", || cluster.log(0).contains("taking requests"));

    let hello = Encoder::default().encode(&ClientRequest::new(1, Body::Hello)).unwrap().concat();
    let connections: Vec<TcpStream> = (0..24)
        .map(|_| {
            let mut socket = TcpStream::connect(address).unwrap();
            socket.write_all(&hello).unwrap();
            assert!(socket.read(&mut [0; 64]).unwrap() > 0);
            socket
        })
        .collect();
    let put = || cluster.command(&["put", "any", "thing", "--timeout", "1s"]).output().unwrap();
    let rejected_get = cluster.command(&["get", "any", "--timeout", "3s"]).output().unwrap();
    let stderr = String::from_utf8_lossy(&rejected_get.stderr);
    assert!(rejected_get.status.code() == Some(4) && stderr.contains("overloaded"), "{stderr}");
    let status = cluster.command(&["status"]).output().unwrap();
    let table = String::from_utf8_lossy(&status.stdout);
    assert!(table.contains("leader") && table.contains("it has rejected clients"), "operators are answered: {table}");
    assert_eq!(status.status.code(), Some(8));
    let log = cluster.log(0);
    assert!(log.contains("\"connections\":24") && log.contains("raise the hard limit"), "{log}");
    assert!(log.contains("too many client connections"), "{log}");
    drop(connections);
    eventually("new clients are accepted again", || put().status.success());
    drop(member.stdin.take());
    assert_eq!(member.wait().unwrap().code(), Some(0));
}
