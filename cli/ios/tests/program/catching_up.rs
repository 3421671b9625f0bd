//! A member that is catching up is not ready, and sends native clients to the leader.

use crate::fixture::{Cluster, IOS, assert_success, eventually, http};
use std::process::Command;

#[test]
fn member_that_catches_up_is_not_ready_and_redirects_its_clients() {
    let (mut cluster, relay) = Cluster::start_with_relay(3, "");
    cluster.ios(&["put", "first", "write"]);
    let lagging_member = (cluster.leader() + 1) % 3;
    cluster.kill(lagging_member);
    let value = "v".repeat(100_000);
    for number in 0..20 {
        cluster.ios(&["put", &format!("backlog/{number}"), &value]);
    }
    // At this rate, the backlog takes more than a minute.
    relay.limit(Some(20_000));
    cluster.start_member(lagging_member);
    eventually("the member has a leader", || {
        cluster.status(lagging_member).is_some_and(|status| status.leader.is_some())
    });

    let (status, checks) = http::get(cluster.http_address(lagging_member), "/readyz?verbose");
    assert_eq!(status, 503, "{checks}");
    let endpoint = cluster.client_address(lagging_member).to_string();
    for arguments in [&["put", "k", "v"][..], &["get", "k"]] {
        let mut command = Command::new(IOS);
        command.args(arguments).args(["--endpoints", &endpoint, "--timeout", "10s"]);
        assert_success(&command.output().unwrap());
    }
}
