//! Checks that clients are served as long as their endpoints include a healthy quorum, whatever keeps the third member
//! from serving.

use crate::{
    etcdctl::{etcdctl_at, output_of},
    fixture::{Cluster, Process, assert_success, eventually, eventually_within, http},
};
use iosdb_harness::relay::{Delivery, LinkConditions, Relay};
use std::{
    io::{BufRead, BufReader},
    process::Command,
    thread,
    time::Duration,
};

/// Each client picks its first endpoint at random, so at least one of this many calls almost surely reaches the victim.
const CALL_COUNT: usize = 8;
/// Over this link, the backlog of [`ClusterWithVictim::write_backlog`] takes three minutes.
const SLOW_LINK: LinkConditions = LinkConditions {
    delivery: Delivery::Pass,
    delay: iosdb_core::Nanos::ZERO,
    jitter: iosdb_core::Nanos::ZERO,
    bytes_per_second: Some(20_000),
};

/// A cluster of three members. `victim` is the follower that the test makes unavailable.
struct ClusterWithVictim {
    cluster: Cluster,
    relay: Relay,
    victim: u8,
}

impl ClusterWithVictim {
    fn start() -> Self {
        let (cluster, relay) = Cluster::start_with_relay(3, "");
        cluster.ios(&["put", "first", "write"]);
        let victim = (cluster.leader() + 1) % 3;
        eventually("the follower is ready", || http::get(cluster.http_address(victim), "/readyz").0 == 200);
        Self { cluster, relay, victim }
    }

    fn set_links_of_victim(&self, conditions: LinkConditions) {
        for other in (0..3).filter(|id| *id != self.victim) {
            self.relay.set(other, self.victim, conditions);
            self.relay.set(self.victim, other, conditions);
        }
    }

    fn etcdctl(&self, members: &[u8], arguments: &[&str]) -> Command {
        let endpoints: Vec<String> = members.iter().map(|id| self.cluster.etcd_address(*id).to_string()).collect();
        etcdctl_at(&endpoints.join(","), arguments)
    }

    fn write_backlog(&self) {
        let healthy = (self.victim + 1) % 3;
        for number in 0..36 {
            let put = self.etcdctl(&[healthy], &["put", &format!("backlog/{number}")]);
            assert_eq!(output_of(put, &"v".repeat(100_000)), "OK\n");
        }
    }

    fn await_unready_victim(&self) {
        let address = self.cluster.http_address(self.victim);
        eventually("the member runs", || self.cluster.status(self.victim).is_some());
        eventually("the member is not ready", || http::get(address, "/readyz").0 == 503);
    }

    fn restart_victim_behind_slow_link(&mut self) {
        self.cluster.kill(self.victim);
        self.write_backlog();
        self.set_links_of_victim(SLOW_LINK);
        self.cluster.start_member(self.victim);
    }

    fn await_victim_that_knows_its_lag(&self) {
        let address = self.cluster.http_address(self.victim);
        eventually("the member knows that it is behind", || http::get(address, "/readyz/caught-up").0 == 503);
    }

    /// Waits until the member has been behind for so long that it must reject writes. It forwards them at first, even
    /// while it is not ready. Each value of the backlog takes 5 s to arrive, so the second one is late enough.
    fn await_far_behind_victim(&self) {
        let stale_read = ["get", "backlog/1", "--keys-only", "--consistency", "s"];
        eventually_within(Duration::from_secs(60), "the member has applied the second value of the backlog", || {
            thread::sleep(Duration::from_millis(200));
            !self.etcdctl(&[self.victim], &stale_read).output().unwrap().stdout.is_empty()
        });
    }

    /// Checks that every call succeeds although the victim is not ready, and that an operator can still query the
    /// victim.
    fn check_clients_are_served(&self) {
        self.await_unready_victim();
        // With the victim as the first of only two endpoints, a client is more likely to try it.
        let members = [self.victim, (self.victim + 1) % 3];
        let native_endpoint = self.cluster.client_address(self.victim).to_string();
        thread::scope(|scope| {
            for arguments in [&["put", "k", "v"][..], &["get", "first"], &["lease", "grant", "60"]] {
                scope.spawn(|| {
                    for _ in 0..CALL_COUNT {
                        assert_success(&self.etcdctl(&members, arguments).output().unwrap());
                    }
                });
            }
            for arguments in [&["put", "k", "v"][..], &["get", "first"]] {
                // The native client gets only the victim's address, and learns the other members from the victim.
                let mut command = Command::new(crate::fixture::IOS);
                assert_success(&command.args(arguments).args(["--endpoints", &native_endpoint]).output().unwrap());
            }
        });
        assert!(self.cluster.status(self.victim).is_some());
        assert_eq!(http::get(self.cluster.http_address(self.victim), "/readyz").0, 503, "the member has recovered");
    }

    fn has_etcd_status(&self) -> bool {
        self.etcdctl(&[self.victim], &["endpoint", "status"]).output().unwrap().status.success()
    }

    /// Checks that `etcdctl snapshot save` fails with an explanation, instead of retrying until its timeout. It
    /// succeeds while the slow link leaves the victim without a leader, so it may have to be repeated.
    fn check_snapshot_is_rejected(&self) {
        let file = self.cluster.root.path().join("outdated.db");
        let mut save = self.etcdctl(&[self.victim], &["snapshot", "save", "--command-timeout=20s"]);
        save.arg(file);
        eventually_within(Duration::from_secs(60), "the snapshot is rejected", || {
            let output = save.output().unwrap();
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success() || errors.contains("snapshot would lack recent writes"), "{errors}");
            !output.status.success()
        });
    }

    /// Checks that new watchers see a write that the victim does not have.
    fn check_watchers_are_served(&self) {
        self.cluster.ios(&["put", "watched", "value"]);
        let members = [self.victim, (self.victim + 1) % 3];
        for _ in 0..CALL_COUNT {
            let mut watch = Process::start(&mut self.etcdctl(&members, &["watch", "watched", "--rev", "1"]));
            let output = BufReader::new(watch.0.stdout.take().unwrap());
            let first_line = thread::spawn(move || output.lines().next());
            eventually("the watcher prints the event", || first_line.is_finished());
            assert_eq!(first_line.join().unwrap().unwrap().unwrap(), "PUT");
        }
    }
}

#[test]
fn clients_avoid_a_member_that_catches_up_after_a_restart() {
    let mut setup = ClusterWithVictim::start();
    setup.restart_victim_behind_slow_link();
    setup.check_clients_are_served();
    setup.check_watchers_are_served();
    assert!(!setup.has_etcd_status(), "the member cannot know yet what it has served before its restart");
}

#[test]
fn clients_avoid_a_member_that_falls_behind() {
    let setup = ClusterWithVictim::start();
    setup.set_links_of_victim(SLOW_LINK);
    setup.write_backlog();
    setup.await_victim_that_knows_its_lag();
    setup.check_watchers_are_served();
    setup.await_far_behind_victim();
    setup.check_clients_are_served();
    assert!(setup.has_etcd_status());
    setup.check_snapshot_is_rejected();
}

#[test]
fn clients_avoid_a_member_that_is_cut_off_but_operators_can_back_it_up() {
    let setup = ClusterWithVictim::start();
    setup.set_links_of_victim(LinkConditions { delivery: Delivery::Drop, ..LinkConditions::default() });
    setup.check_clients_are_served();
    assert!(setup.has_etcd_status());
    let file = setup.cluster.root.path().join("survivor.db");
    assert_success(&setup.etcdctl(&[setup.victim], &["snapshot", "save"]).arg(file).output().unwrap());
}
