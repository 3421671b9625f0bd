//! Tests that the advice of `ios doctor` works. Each test causes a problem, runs the commands that `ios doctor` prints
//! without changing them, and waits until the cluster is healthy.

use crate::fixture::{Cluster, advice::AdvisedCluster, eventually};
use rustix::process::Signal;
use std::{
    fs,
    net::{SocketAddr, TcpListener},
};

/// Follows advice of the form "write KEY = VALUE for member ID into FILE".
fn apply_config_advice(finding: &str) {
    let (setting, rest) = finding.split_once("write ").unwrap().1.split_once(" for member ").unwrap();
    let (id, rest) = rest.split_once(" into '").unwrap();
    let file = rest.split_once('\'').unwrap().0;
    let text = fs::read_to_string(file).unwrap();
    let (before, member) = text.split_once(&format!("id = {id}\n")).unwrap();
    let key = setting.split_once('=').unwrap().0;
    let old = member.lines().find(|line| line.starts_with(key)).unwrap();
    fs::write(file, format!("{before}id = {id}\n{}", member.replacen(old, setting, 1))).unwrap();
}

#[test]
fn doctor_advice_heals_the_cluster() {
    let mut advised = AdvisedCluster::new();

    advised.cluster.kill(0);
    let finding = advised.finding(0, "it does not answer (connection refused)");
    advised.follow(&finding);
    advised.wait_until_healthy("a killed member is back");

    // Another program uses the port of a stopped member.
    advised.cluster.kill(1);
    let occupant = TcpListener::bind(advised.cluster.client_address(1)).unwrap();
    let finding = advised.finding(1, "does not answer as a member");
    drop(occupant);
    advised.follow(&finding);
    advised.wait_until_healthy("the port is free again");

    // A member has lost its data.
    advised.cluster.kill(2);
    fs::remove_dir_all(advised.cluster.data(2)).unwrap();
    let finding = advised.finding(2, "let an empty directory take its place");
    advised.follow(&finding);
    advised.wait_until_healthy("a member with an empty directory has taken its place");

    for (key, address_of) in
        [("client", Cluster::client_address as fn(&Cluster, u8) -> SocketAddr), ("peer", Cluster::peer_address)]
    {
        let mut advised = AdvisedCluster::new();
        // All other members connect to the member with the lowest id, so a wrong port matters most at n0.
        advised.cluster.kill(0);
        let old_address = address_of(&advised.cluster, 0);
        advised.move_member(0, old_address, &format!("{}:7999", old_address.ip()));
        let finding = advised.finding(0, &format!("write {key} = \"{old_address}\" for member 0"));
        apply_config_advice(&finding);
        advised.follow(&finding);
        advised.wait_until_healthy("a member with a wrong port is back");
        assert_eq!(advised.cluster.ios(&["put", key, "1"]), "OK\n");
    }
}

#[test]
fn doctor_advice_heals_a_hung_member() {
    let mut advised = AdvisedCluster::new();
    let id = (advised.cluster.leader() + 1) % 3;
    advised.cluster.signal(id, Signal::STOP);
    // `ios health` must not spend its whole timeout on the hung member. The command would then have no time left for a
    // commit, and would report the other members as unhealthy.
    let health = || advised.cluster.command(&["health", "--timeout", "1s"]).output().unwrap().status.code();
    eventually("only one member is unhealthy", || (0..3).all(|_| health() == Some(8)));
    let finding = advised.finding(id, "it hangs or is overloaded");
    advised.follow(&finding);
    advised.wait_until_healthy("the member is back");
}
