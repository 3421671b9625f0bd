//! One endpoint is enough: a client that knows a single follower finds the leader. The client keeps working when that
//! follower or the leader dies. It also works if that endpoint is the only address that it can reach.

use crate::fixture::{Cluster, IOS, assert_success, clean_environment, eventually, members::join_as_learner};
use iosdb_client::driver::Driver;
use iosdb_core::{
    Nanos,
    client::{ClientOptions, Outcome},
    service::Access,
};
use iosdb_store::{Operation, encode};
use std::{
    io,
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    process::{Command, Output},
    thread,
};

/// The ids of a follower and of the leader.
fn follower_and_leader(cluster: &Cluster) -> (u8, u8) {
    let leader = cluster.leader();
    ((leader + 1) % 3, leader)
}

/// Runs the binary with the address of one member as its only endpoint.
fn run_with_endpoint(cluster: &Cluster, id: u8, arguments: &[&str]) -> Output {
    let mut command = Command::new(IOS);
    clean_environment(&mut command);
    let address = cluster.client_address(id).to_string();
    command.args(arguments).args(["--timeout", "15s", "--endpoints", &address]).output().unwrap()
}

#[test]
fn one_shot_commands_at_a_follower_reach_the_leader() {
    let cluster = Cluster::start(3, "");
    let (follower, _) = follower_and_leader(&cluster);
    assert_success(&run_with_endpoint(&cluster, follower, &["put", "A", "1"]));
    let output = run_with_endpoint(&cluster, follower, &["get", "A"]);
    assert_success(&output);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "1\n");
}

#[test]
fn client_survives_a_failover_and_the_loss_of_its_only_endpoint() {
    let mut cluster = Cluster::start(3, "");
    let (follower, leader) = follower_and_leader(&cluster);
    let address = cluster.client_address(follower).to_string();
    let mut client = Driver::new(&[address], ClientOptions::default().into()).unwrap();
    let mut put = |stage: &str| {
        let operation = Operation::put(b"A", stage.as_bytes());
        let outcome = client.call(Access::Write, encode(&[operation]).unwrap(), Nanos::secs(15)).unwrap();
        assert!(matches!(outcome, Outcome::Done { .. }), "{stage}: {outcome:?}");
    };
    put("before any failure");
    cluster.kill(leader);
    put("without the first leader");
    cluster.start_member(leader);
    eventually("the first leader is back", || cluster.status(leader).is_some_and(|status| status.leader.is_some()));
    cluster.kill(follower);
    put("without the only configured endpoint");
}

/// Starts a round-robin TCP load balancer, and returns its address. It forwards each connection to the next of
/// `targets`, and closes the connection if that target is down.
fn start_load_balancer(targets: Vec<SocketAddr>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for (client, target) in listener.incoming().flatten().zip(targets.iter().cycle()) {
            let Ok(server) = TcpStream::connect(target) else { continue };
            for (mut from, mut to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
            }
        }
    });
    address
}

#[test]
fn commands_work_through_a_load_balancer_when_no_advertised_address_is_reachable() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    let learner = join_as_learner(&mut cluster);
    let [learner_endpoint, voters_endpoint] = [&[learner][..], &[0, 1, 2]]
        .map(|ids| start_load_balancer(ids.iter().map(|id| cluster.client_address(*id)).collect()));
    let dir = cluster.root.path().to_owned();
    let run = |endpoint: &str, line: &str| {
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        command.current_dir(&dir).args(["--timeout", "15s", "--endpoints", endpoint]);
        let output = command.args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(run(&voters_endpoint, "health --wait").matches(" healthy").count(), 4);
    let silent_listener = TcpListener::bind("127.0.0.1:0").unwrap();
    for (id, address) in
        [&silent_listener.local_addr().unwrap().to_string(), "127.0.0.1:1", "127.0.0.1:2"].iter().enumerate()
    {
        run(&voters_endpoint, &format!("member move {id} --client {address} --force"));
    }
    for endpoint in [&learner_endpoint, &voters_endpoint] {
        for line in ["incr n", "get n", "lock l -- true", "backup .", "export", "top --once", "member ls", "transfer"] {
            run(endpoint, line);
        }
    }
    run(&learner_endpoint, &format!("member add {learner}"));
    cluster.kill(cluster.leader());
    assert_eq!(run(&voters_endpoint, "incr n"), "3\n");
    run(&voters_endpoint, "cluster set window=7");
}
