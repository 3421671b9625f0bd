//! Tests that the hints of `ios doctor` work. Each test causes a problem, runs the commands that `ios doctor` prints
//! without changing them, and waits until the cluster is healthy. These members are started from a shell.
//! `deploy/debian/findings` tests all diagnostics with members that the Debian package has installed.

use crate::fixture::{eventually, hints::OperatedCluster};
use rustix::process::Signal;
use std::fs;

#[test]
fn doctor_hint_heals_the_cluster() {
    let mut operator = OperatedCluster::new();

    operator.cluster.kill(0);
    let diagnostic = operator.await_diagnostic(0, "it does not respond (connection refused)");
    operator.follow(&diagnostic);
    operator.wait_until_healthy("a killed member is back");

    // A member has lost its data.
    operator.cluster.kill(2);
    fs::remove_dir_all(operator.cluster.data(2)).unwrap();
    let diagnostic = operator.await_diagnostic(2, "let it rejoin with an empty directory");
    operator.follow(&diagnostic);
    operator.wait_until_healthy("a member with an empty directory has taken its place");
}

#[test]
fn doctor_hint_heals_a_hung_member() {
    let mut operator = OperatedCluster::new();
    let id = (operator.cluster.leader() + 1) % 3;
    operator.cluster.signal(id, Signal::STOP);
    // `ios health` must not spend its whole timeout on the hung member. The command would then have no time left for a
    // commit, and would report the other members as unhealthy.
    let health = || operator.cluster.command(&["health", "--timeout", "1s"]).output().unwrap().status.code();
    eventually("only one member is unhealthy", || (0..3).all(|_| health() == Some(8)));
    let diagnostic = operator.await_diagnostic(id, "it hangs or is overloaded");
    operator.follow(&diagnostic);
    operator.wait_until_healthy("the member is back");
}
