//! Bad input from operators or from the network causes a clear error or a closed connection. No member crashes.

use crate::fixture::{Cluster, IOS, clean_environment, eventually, unique_loopback_address};
use iosdb_core::{
    ClusterId, NodeId,
    message::{Admin, Body, ClientRequest, ClientResponse, ClusterInfo, PeerMessage},
    wire::{Encoder, FrameReader, Framed, PayloadArena},
};
use std::{
    collections::BTreeMap,
    fs,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
    time::Duration,
};

/// Checks that the binary exits with `code` and prints exactly one error. The error must contain all `expected_texts`.
fn assert_rejected(arguments: &[&str], code: i32, expected_texts: &[&str]) {
    let mut command = Command::new(IOS);
    clean_environment(&mut command);
    assert_command_rejected(command.args(arguments), code, expected_texts);
}

pub fn assert_command_rejected(command: &mut Command, code: i32, expected_texts: &[&str]) {
    let output = command.output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    let errors: Vec<&str> = stderr.lines().filter(|line| line.starts_with("ios: ")).collect();
    assert_eq!((output.status.code(), errors.len()), (Some(code), 1), "{command:?}: {stderr}");
    for text in expected_texts {
        assert!(errors[0].contains(text), "{command:?} does not say \"{text}\": {stderr}");
    }
    assert!(output.stdout.is_empty(), "a refused command must print nothing on stdout");
}

/// Writes a configuration with one member, on addresses that no other test uses.
fn write_config(directory: &Path, settings: &str) -> String {
    let peer = unique_loopback_address();
    let client = unique_loopback_address();
    let member = format!("[[member]]\nid = 0\npeer = \"{peer}:7100\"\nclient = \"{client}:7200\"\n");
    let path = directory.join("ios.toml");
    fs::write(&path, format!("{settings}\n{member}")).unwrap();
    path.display().to_string()
}

#[test]
fn a_local_cluster_of_too_many_members_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ios.toml");
    let member = |id| format!("[[member]]\nid = {id}\npeer = \"10.0.0.{id}:7100\"\nclient = \"10.0.0.{id}:7200\"\n");
    fs::write(&path, (1..=11).map(member).collect::<String>()).unwrap();
    assert_rejected(&["dev", "--config", &path.display().to_string()], 2, &["at most 10 members, not 11", "-n"]);
}

#[test]
fn a_local_cluster_rejects_an_integer_that_toml_cannot_hold() {
    let directory = tempfile::tempdir().unwrap();
    let config = write_config(directory.path(), &format!("[node]\nmemory = {}", u64::MAX));
    assert_rejected(&["dev", "--config", &config], 2, &["ios.toml:2", "too large"]);
}

#[test]
fn an_unknown_key_is_reported_with_its_line_and_a_suggestion() {
    let directory = tempfile::tempdir().unwrap();
    let config = write_config(directory.path(), "[cluster]\nwindw = 3");
    for command in ["serve", "init", "status"] {
        assert_rejected(
            &[command, "--config", &config],
            2,
            &["ios.toml:2", "unknown key \"windw\"", "did you mean \"window\"?"],
        );
    }
}

#[test]
fn commands_do_not_panic_if_no_thread_can_be_started() {
    let mut cluster = Cluster::start(1, "");
    cluster.ios(&["put", "key", "value"]);
    let run_without_threads = |mut command: Command| {
        // No stack of this size can be allocated.
        let output = command.env("RUST_MIN_STACK", (1_u64 << 60).to_string()).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    for arguments in [&["status"][..], &["member", "ls"]] {
        assert_eq!(run_without_threads(cluster.command(arguments)), (Some(0), String::new()), "{arguments:?}");
    }
    let data = cluster.data(0).display().to_string();
    cluster.kill(0);
    let (code, error) = run_without_threads(cluster.command(&["recover", "takeover", &data]));
    assert!(code == Some(1) && error.contains("cannot start a thread"), "{code:?}: {error}");
}

#[test]
fn unsafe_quorums_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ios.toml");
    for (quorum, reason) in [("fixed:0", "is unsafe"), ("fixed:-1", "is unsafe"), ("fixed:6", "is impossible")] {
        let members: String = (0..5)
            .map(|id| format!("[[member]]\nid = {id}\npeer = \"127.0.0.1:{id}1\"\nclient = \"127.0.0.1:{id}2\"\n"))
            .collect();
        fs::write(&path, format!("[cluster]\nquorum = \"{quorum}\"\n{members}")).unwrap();
        let expected_texts = &["ios.toml:2", quorum, reason, "K must be from 1 to 5"];
        assert_rejected(&["serve", "--config", path.to_str().unwrap()], 2, expected_texts);
    }
}

#[test]
fn a_quorum_system_is_explained_and_an_unsafe_one_is_rejected_with_two_disjoint_quorums() {
    let explain = |arguments: &[&str]| {
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        let output = command.arg("quorum").args(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let text = explain(&["grid:2x3", "-n", "6"]);
    assert!(text.starts_with("IF THIS FAILS ") && text.contains("\nany 1 member "), "{text}");
    let text = explain(&["strict majority", "-n", "5", "--output", "json"]);
    assert!(text.contains("\"quorum\":\"majority\"") && text.contains("\"failures_survived\":2"), "{text}");
    assert_rejected(&["quorum", "majority"], 2, &["ios quorum majority -n 3"]);
    for (spec, nodes, expected_texts) in [
        (
            "weighted:3,1,1,1/q2=3/q1=3",
            "4",
            &["is unsafe", "phase 2 quorum {n0} and the phase 1 quorum {n1 n2 n3}"][..],
        ),
        ("explicit:q2=0+1,2/q1=1+0", "3", &["is unsafe", "phase 2 quorum {n2} and the phase 1 quorum {n0 n1}"]),
        ("fixed:0", "3", &["is unsafe", "not even the set of all 3"]),
        ("fixed:4", "3", &["is impossible"]),
        ("grid:2x2", "5", &["needs 4 members, but there are 5"]),
        ("weighted:1,1", "2", &["such as weighted:3,1,1,1/q2=4/q1=3"]),
        ("most", "3", &["unknown quorum system \"most\""]),
        ("majority", "17", &["1 to 16 members, not 17"]),
    ] {
        assert_rejected(&["quorum", spec, "-n", nodes], 2, expected_texts);
    }
}

#[test]
fn a_data_directory_that_is_missing_blank_or_foreign_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let config = write_config(directory.path(), "");
    let data = |name: &str| directory.path().join(name).display().to_string();
    let serve = |data: &str, expected_texts: &[&str]| {
        assert_rejected(&["serve", "--config", &config, "--data", data], 2, expected_texts)
    };
    let hint = "returns with an empty directory. Use --init only for a member of a new cluster: ";
    serve(&data("missing"), &["does not exist", hint, "--init"]);
    fs::create_dir(data("blank")).unwrap();
    serve(&data("blank"), &["is empty", hint]);
    fs::create_dir(data("foreign")).unwrap();
    fs::write(directory.path().join("foreign/thesis.tex"), "precious").unwrap();
    serve(&data("foreign"), &["is empty", hint]);
    assert_eq!(fs::read_to_string(directory.path().join("foreign/thesis.tex")).unwrap(), "precious");
    serve(&format!("{config}/below"), &["cannot read data directory"]);
    assert_rejected(&["serve", "--config", &config, "--id", "7"], 2, &["there is no member 7"]);
}

#[test]
fn a_data_directory_of_another_node_or_cluster_is_rejected() {
    let cluster = Cluster::prepare(2, "");
    let serve = |config: &Path, id: &str, data_owner: u8| {
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        command.args(["serve", "--id", id]).arg("--config").arg(config).arg("--data").arg(cluster.data(data_owner));
        command
    };
    assert_command_rejected(&mut serve(&cluster.config(), "0", 1), 10, &["n1"]);
    let other_config = cluster.root.path().join("other.toml");
    fs::write(&other_config, format!("cluster.window = 3\n{}", fs::read_to_string(cluster.config()).unwrap())).unwrap();
    assert_command_rejected(&mut serve(&other_config, "0", 0), 10, &["configuration"]);
    assert_rejected(
        &[
            "init",
            "--id",
            "0",
            "--config",
            cluster.config().to_str().unwrap(),
            "--data",
            cluster.data(1).to_str().unwrap(),
        ],
        2,
        &["Formatting would destroy that data", "start the member without formatting: "],
    );
}

#[test]
fn an_unreadable_data_directory_is_rejected() {
    let cluster = Cluster::prepare(1, "");
    let serve = || {
        let mut command = cluster.command(&["serve"]);
        command.arg("--data").arg(cluster.data(0));
        command
    };
    fs::set_permissions(cluster.data(0), fs::Permissions::from_mode(0o000)).unwrap();
    // This check is skipped for root, which can read every directory.
    if fs::read_dir(cluster.data(0)).is_err() {
        assert_command_rejected(&mut serve(), 2, &["cannot read data directory", "permission"]);
    }
    fs::set_permissions(cluster.data(0), fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(cluster.files_directory(0).join("identity"), [0x5a; 100]).unwrap();
    assert_command_rejected(&mut serve(), 10, &["identity"]);
}

#[test]
fn a_second_process_on_one_directory_and_a_port_in_use_are_rejected() {
    let mut cluster = Cluster::start(1, "");
    cluster.leader();
    let data = cluster.data(0).display().to_string();
    let mut second = cluster.command(&["serve", "--data", &data]);
    assert_command_rejected(
        &mut second,
        2,
        &["in use by another process (pid ", "Stop the other process first: kill "],
    );
    assert_eq!(cluster.ios(&["put", "still", "here"]), "OK\n");

    cluster.kill(0);
    for address in [cluster.peer_address(0), cluster.client_address(0)] {
        let _occupant = TcpListener::bind(address).unwrap();
        let mut serve = cluster.command(&["serve", "--data", &data]);
        assert_command_rejected(&mut serve, 1, &["the address is in use", &address.to_string(), "ss -ltnp"]);
    }
    cluster.start_member(0);
    assert_eq!(cluster.ios(&["get", "still"]), "here\n");
}

/// A file size limit of zero bytes makes every further write fail, as on a broken disk.
#[cfg(target_os = "linux")]
#[test]
fn a_disk_that_fails_stops_its_node_and_not_the_cluster() {
    use rustix::process::{Resource, Rlimit, Signal, prlimit};
    let mut cluster = Cluster::start(3, "");
    let broken = cluster.leader();
    assert_eq!(cluster.ios(&["put", "still", "here"]), "OK\n");
    let limit = Rlimit { current: Some(0), maximum: Some(0) };
    prlimit(Some(cluster.pid(broken)), Resource::Fsize, limit).unwrap();
    assert_eq!(cluster.ios(&["put", "still", "there"]), "OK\n");
    assert_eq!(cluster.wait(broken), Some(10));
    cluster.start_member(broken);
    eventually("the member has rejoined", || cluster.status(broken).is_some_and(|status| status.leader.is_some()));
    assert_eq!(cluster.ios(&["get", "still"]), "there\n");
    cluster.signal(broken, Signal::TERM);
    assert_eq!(cluster.wait(broken), Some(0));
}

/// Pretends to be a member, and accepts two connections. Responds only to `Body::Members`. Returns the number of other
/// requests, which get no response.
fn respond_to_members_only(listener: &TcpListener, addresses: &[&str]) -> usize {
    let members: BTreeMap<NodeId, String> =
        (0..).map(NodeId).zip(addresses.iter().map(|address| address.to_string())).collect();
    let cluster = Some(ClusterInfo { id: ClusterId(1), members: 3, quorum: 2 });
    let mut other_requests = 0;
    for socket in listener.incoming().take(2) {
        let mut socket = socket.unwrap();
        let mut reader = FrameReader::<ClientRequest>::default();
        let mut scratch = [0; 4096];
        while let Ok(read @ 1..) = socket.read(&mut scratch) {
            let mut bytes = &scratch[..read];
            while let Some(request) = reader.read(&mut bytes, &mut PayloadArena::default()).unwrap() {
                let ClientRequest { tag, body: Body::Members, .. } = request else {
                    other_requests += 1;
                    continue;
                };
                let response =
                    ClientResponse::Members { tag, node: NodeId(1), cluster, members: members.clone(), offer: None };
                socket.write_all(&Encoder::default().encode(&response).unwrap().concat()).unwrap();
            }
        }
    }
    other_requests
}

#[test]
fn transfer_without_a_response_is_not_retried() {
    let silent_member = TcpListener::bind("127.0.0.1:0").unwrap();
    let other_member = TcpListener::bind("127.0.0.1:0").unwrap();
    let closed_address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let endpoints =
        format!("{closed_address},{},{}", silent_member.local_addr().unwrap(), other_member.local_addr().unwrap());
    let expected_texts = ["outcome unknown", &silent_member.local_addr().unwrap().to_string(), "ios status"];
    let addresses: Vec<&str> = endpoints.split(',').collect();
    std::thread::scope(|scope| {
        let fake_member = scope.spawn(|| respond_to_members_only(&silent_member, &addresses));
        assert_rejected(&["transfer", "--endpoints", &endpoints, "--timeout", "900ms"], 5, &expected_texts);
        assert_eq!(fake_member.join().unwrap(), 1);
    });
    other_member.set_nonblocking(true).unwrap();
    // On a busy machine, the client may also send `Body::Members` to the other member, because the first one is slow to
    // respond. It must not send the transfer there.
    while let Ok((mut socket, _)) = other_member.accept() {
        let mut sent = Vec::new();
        let mut reader = FrameReader::<ClientRequest>::default();
        socket.read_to_end(&mut sent).unwrap();
        let mut bytes = &sent[..];
        while let Some(request) = reader.read(&mut bytes, &mut PayloadArena::default()).unwrap() {
            assert_eq!(request.body, Body::Members, "the other member must get no command");
        }
    }
    assert_rejected(
        &["transfer", "--endpoints", &closed_address.to_string(), "--timeout", "300ms"],
        6,
        &["no leader was found"],
    );
}

#[test]
fn garbage_on_the_peer_or_client_port_closes_only_the_connection_that_sent_it() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    assert_eq!(cluster.ios(&["put", "still", "here"]), "OK\n");
    let noise: Vec<u8> = (0..100_000u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 11) as u8).collect();
    for id in 0..3 {
        for address in [cluster.peer_address(id), cluster.client_address(id)] {
            assert_connection_closes(address, &noise);
            assert_connection_closes(address, &noise[1..]);
            assert_connection_closes(
                address,
                &oversized_frame(&PeerMessage::PreVote {
                    view: iosdb_core::View::ZERO,
                    commit_index: Default::default(),
                }),
            );
            assert_connection_closes(address, &oversized_frame(&ClientRequest::new(1, Admin::Status)));
            assert_connection_closes(address, &[0xb5; 64]);
        }
        assert_connection_closes(cluster.peer_address(id), b"GET / HTTP/1.1\r\nHost: ios\r\n\r\n");
    }
    // An incomplete frame must not block other clients.
    let mut stalled = TcpStream::connect(cluster.client_address(0)).unwrap();
    stalled
        .write_all(&Encoder::default().encode(&ClientRequest::new(1, Admin::Status)).unwrap().concat()[..10])
        .unwrap();
    assert_eq!(cluster.ios(&["get", "still"]), "here\n");
    assert_eq!(cluster.ios(&["put", "still", "there"]), "OK\n");
    eventually("all members are connected, and none has restarted", || {
        let status = |id| cluster.status(id).unwrap();
        (0..3).all(|id| status(id).incarnation.0 == 1 && status(id).reachable.len() == 3 && status(id).leader.is_some())
    });
    (0..3).for_each(|id| cluster.signal(id, rustix::process::Signal::TERM));
    (0..3).for_each(|id| assert_eq!(cluster.wait(id), Some(0)));
}

/// A frame whose header has a valid checksum but claims a length of 100 MiB.
fn oversized_frame<M: Framed>(message: &M) -> Vec<u8> {
    let mut frame = Encoder::default().encode(message).unwrap().concat();
    frame[8..12].copy_from_slice(&(100u32 << 20).to_le_bytes());
    // Recompute the CRC-32 of the header, so that only the length is invalid.
    let crc = !frame[..16].iter().fold(!0u32, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| if crc & 1 == 1 { crc >> 1 ^ 0xedb8_8320 } else { crc >> 1 })
    });
    frame[16..20].copy_from_slice(&crc.to_le_bytes());
    frame
}

fn assert_connection_closes(address: SocketAddr, bytes: &[u8]) {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    // The member might close the connection before everything is written.
    let _ = socket.write_all(bytes);
    loop {
        match socket.read(&mut [0; 1024]) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if [ErrorKind::ConnectionReset, ErrorKind::BrokenPipe].contains(&error.kind()) => return,
            Err(error) => panic!("{address} does not close: {error}"),
        }
    }
}
