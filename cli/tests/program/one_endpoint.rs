//! One endpoint is enough: a client that knows a single follower finds the leader. The client keeps working when that
//! follower or the leader dies.

use crate::fixture::{Cluster, IOS, assert_success, clean, eventually};
use iosdb_client::driver::Driver;
use iosdb_core::{
    Span,
    client::{ClientOptions, Outcome},
    service::Access,
};
use iosdb_store::{Operation, encode};
use std::process::{Command, Output};

/// The ids of a follower and of the leader.
fn follower_and_leader(cluster: &Cluster) -> (u8, u8) {
    let leader = cluster.leader();
    ((leader + 1) % 3, leader)
}

/// Runs the binary with the address of one member as its only endpoint.
fn run_with_endpoint(cluster: &Cluster, id: u8, arguments: &[&str]) -> Output {
    let mut command = Command::new(IOS);
    clean(&mut command);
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
        let outcome = client.call(Access::Write, encode(&[operation]).unwrap(), Span::secs(15)).unwrap();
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
