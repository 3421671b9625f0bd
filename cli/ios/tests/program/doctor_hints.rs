//! Tests that the advice of `ios doctor` works. Each test causes a problem, runs the commands that `ios doctor` prints
//! without changing them, and waits until the cluster is healthy. These members are started from a shell;
//! `deploy/debian/findings` has all findings, for the package.

use crate::fixture::{eventually, hints::AdvisedCluster};
use rustix::process::Signal;
use std::fs;

#[test]
fn doctor_hint_heals_the_cluster() {
    let mut advised = AdvisedCluster::new();

    advised.cluster.kill(0);
    let diagnostic = advised.diagnostic(0, "it does not answer (connection refused)");
    advised.follow(&diagnostic);
    advised.wait_until_healthy("a killed member is back");

    // A member has lost its data.
    advised.cluster.kill(2);
    fs::remove_dir_all(advised.cluster.data(2)).unwrap();
    let diagnostic = advised.diagnostic(2, "let an empty directory take its place");
    advised.follow(&diagnostic);
    advised.wait_until_healthy("a member with an empty directory has taken its place");
}

#[test]
fn doctor_hint_heals_a_hung_member() {
    let mut advised = AdvisedCluster::new();
    let id = (advised.cluster.leader() + 1) % 3;
    advised.cluster.signal(id, Signal::STOP);
    // `ios health` must not spend its whole timeout on the hung member. The command would then have no time left for a
    // commit, and would report the other members as unhealthy.
    let health = || advised.cluster.command(&["health", "--timeout", "1s"]).output().unwrap().status.code();
    eventually("only one member is unhealthy", || (0..3).all(|_| health() == Some(8)));
    let diagnostic = advised.diagnostic(id, "it hangs or is overloaded");
    advised.follow(&diagnostic);
    advised.wait_until_healthy("the member is back");
}
