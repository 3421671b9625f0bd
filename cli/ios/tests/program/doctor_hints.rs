//! Tests that the hints of `ios doctor` work. Each test causes a problem, runs the commands that `ios doctor` prints
//! without changing them, and waits until the cluster is healthy. These members are started from a shell.
//! `deploy/debian/findings` tests all diagnostics with members that the Debian package has installed.

use crate::fixture::{Cluster, eventually, exit_code_and_output, hints::OperatedCluster};
use iosdb_core::message::ReportedRole;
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

#[test]
fn the_doctor_corrects_the_files_that_have_missed_a_move() {
    // Like a restored cluster, a new one takes its addresses from the files. The members share one file here, and each
    // reads it when it starts.
    let mut cluster = Cluster::prepare(3, "");
    (0..2).for_each(|id| cluster.start_member(id));
    (0..2).for_each(|id| cluster.await_role(id, ReportedRole::Bootstrapping));
    let old = [cluster.peer_address(2), cluster.client_address(2)];
    let [peer, client] = old.map(|address| format!("{}:{}", address.ip(), address.port() + 1));
    cluster.edit_config(|text| text.replace(&old[0].to_string(), &peer).replace(&old[1].to_string(), &client));
    cluster.start_member(2);

    let doctor = |cluster: &Cluster| exit_code_and_output(&mut cluster.command(&["doctor", "--timeout", "1s"])).1;
    let hint = format!("write peer = \"{peer}\" for member 2, client = \"{client}\" for member 2");
    eventually("both outdated members get the new addresses", || doctor(&cluster).matches(&hint).count() == 2);
    assert_eq!(doctor(&cluster).matches("write peer").count(), 2);
    for id in 0..2 {
        cluster.kill(id);
        cluster.start_member(id);
    }
    eventually("the cluster runs, and the addresses agree", || {
        let printed = doctor(&cluster);
        printed.contains("leads, and a commit took") && !printed.contains("addresses differ")
    });
}
