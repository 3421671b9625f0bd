//! Members are added, removed and moved while clients write.

use crate::fixture::{
    Cluster, eventually,
    members::{join_as_learner, voters},
};
use iosdb_client::Store;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

/// A client that increments one key with compare-and-set. The client is given only the addresses that the members have
/// at the start of the load.
pub struct Load {
    stop: Arc<AtomicBool>,
    client: JoinHandle<u64>,
}

impl Load {
    pub fn start(cluster: &Cluster) -> Self {
        let store = Store::new(cluster.client_addresses(), Duration::from_secs(30)).unwrap();
        store.put(b"count", b"0").unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let client_stop = Arc::clone(&stop);
        let client = thread::spawn(move || {
            let mut count = 0u64;
            while !client_stop.load(Ordering::Relaxed) {
                let old = count.to_string();
                let new = (count + 1).to_string();
                assert!(store.compare_and_set("count", old, new).unwrap(), "at {count}");
                count += 1;
            }
            count
        });
        Self { stop, client }
    }

    /// Checks that no operation has failed, and that each took effect once.
    pub fn finish(self, cluster: &Cluster) {
        self.stop.store(true, Ordering::Relaxed);
        let count = self.client.join().unwrap();
        assert!(count > 0);
        assert_eq!(cluster.ios(&["get", "count"]), format!("{count}\n"));
    }
}

/// The DISK column of the table that `ios member ls` prints.
pub fn disk_column(table: &str) -> Vec<String> {
    table.lines().skip(1).filter_map(|row| row.split_whitespace().nth(1)).map(str::to_owned).collect()
}

fn doctor(cluster: &Cluster) -> String {
    String::from_utf8(cluster.command(&["doctor"]).output().unwrap().stdout).unwrap()
}

/// The exit code and the message of a command that fails.
fn run_expecting_failure(cluster: &Cluster, arguments: &[&str]) -> (i32, String) {
    let output = cluster.command(arguments).args(["--timeout", "1500ms"]).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn a_cluster_grows_to_five_and_then_removes_its_leader_and_a_follower() {
    let mut cluster = Cluster::start_with_default_segments(3, "");
    let load = Load::start(&cluster);
    assert_eq!([join_as_learner(&mut cluster), join_as_learner(&mut cluster)], [3, 4]);
    eventually("doctor advises adding n3", || doctor(&cluster).contains("ios member add 3 --endpoints"));
    assert!(cluster.ios(&["member", "add", "3", "4"]).contains("n4 is a member now"));
    assert!(cluster.ios(&["member", "add", "3"]).contains("n3 is a member already"));
    assert_eq!(voters(&cluster), [0, 1, 2, 3, 4]);

    let leader = cluster.leader();
    let removed_members = [leader, (leader + 1) % 3];
    let printed = cluster.ios(&["member", "remove", &removed_members[0].to_string(), &removed_members[1].to_string()]);
    assert!(printed.contains(&format!("n{leader} has handed over the leadership and is removed")), "{printed}");
    for id in removed_members {
        assert_eq!(cluster.wait(id), Some(0));
        cluster.start_member(id);
        assert_eq!(cluster.wait(id), Some(0), "a removed member does not run again");
    }
    // The health check passes although the configuration file still lists the removed members.
    cluster.ios(&["health", "--wait"]);
    removed_members.into_iter().for_each(|id| cluster.remove_machine(id));
    let remaining = voters(&cluster);
    assert!(remaining.len() == 3 && removed_members.iter().all(|id| !remaining.contains(id)), "{remaining:?}");

    // A write succeeds while any one of the three members is down. The configuration file now lists only these three.
    for id in remaining {
        cluster.kill(id);
        cluster.ios(&["put", "a", "1"]);
        cluster.start_member(id);
    }
    load.finish(&cluster);

    // `ios recover` must notice a running member even if the configuration file does not list it.
    cluster.kill(3);
    cluster.remove_machine(4);
    let (code, stderr) = run_expecting_failure(&cluster, &["recover", "seal", cluster.data(3).to_str().unwrap()]);
    assert!(code == 2 && stderr.contains("has the members n4, which may still be running"), "{stderr}");
}

#[test]
fn client_discovers_new_members_when_its_only_endpoint_dies() {
    let mut cluster = Cluster::start(1, "");
    let load = Load::start(&cluster);
    assert_eq!([join_as_learner(&mut cluster), join_as_learner(&mut cluster)], [1, 2]);
    cluster.ios(&["member", "add", "1", "2", "--force"]);
    cluster.ios(&["put", "a", "1"]);
    cluster.kill(0);
    cluster.ios(&["put", "a", "1"]);
    load.finish(&cluster);
}

#[test]
fn every_member_moves_to_other_ports() {
    let mut cluster = Cluster::start(3, "");
    let load = Load::start(&cluster);
    // The leader moves last, so that a client can keep its first connection until the last move.
    let leader = cluster.leader();
    let idle_client = Store::new(cluster.client_addresses(), Duration::from_secs(10)).unwrap();
    idle_client.put(b"idle", b"before").unwrap();
    for id in [(leader + 1) % 3, (leader + 2) % 3, leader] {
        let old = [cluster.peer_address(id), cluster.client_address(id)];
        let [peer, client] = old.map(|address| format!("{}:{}", address.ip(), address.port() + 1));
        let printed = cluster.ios(&["member", "move", &id.to_string(), "--peer", &peer, "--client", &client]);
        assert!(printed.contains(&peer) && printed.contains(&client), "{printed}");
        cluster.kill(id);
        cluster.edit_config(|text| text.replace(&old[0].to_string(), &peer).replace(&old[1].to_string(), &client));
        cluster.start_member(id);
        eventually("the member has rejoined", || !cluster.ios(&["member", "ls"]).contains(" - "));
    }
    load.finish(&cluster);
    idle_client.put(b"idle", b"after").unwrap();

    // If a member's address changes without `ios member move`, `ios doctor` suggests running that command.
    let old = format!("{}:7201", cluster.addresses[2]);
    let new_address = cluster.client_address(2).to_string();
    cluster.kill(2);
    cluster.edit_config(|text| text.replace(&old, &new_address));
    cluster.start_member(2);
    let hint = format!("ios member move 2 --client {new_address}");
    eventually("doctor advises the move", || doctor(&cluster).contains(&hint));
    cluster.ios(&["member", "move", "2", "--client", &new_address]);
    eventually("doctor no longer complains", || !doctor(&cluster).contains("error    "));
}

#[test]
fn members_and_quorum_system_change_together() {
    let mut cluster = Cluster::start(1, "");
    cluster.leader();
    assert_eq!([join_as_learner(&mut cluster), join_as_learner(&mut cluster)], [1, 2]);
    cluster.ios(&["member", "add", "1", "2", "--force", "--quorum", "weighted:2,1,1/q2=3/q1=2"]);
    let settings = cluster.ios(&["cluster", "show"]);
    assert!(settings.contains("weighted:2,1,1"), "{settings}");
}

#[test]
fn adding_a_second_member_requires_force() {
    let mut cluster = Cluster::start(1, "");
    cluster.ios(&["put", "a", "1"]);
    join_as_learner(&mut cluster);
    let (code, stderr) = run_expecting_failure(&cluster, &["member", "add", "1"]);
    assert!(code == 4 && stderr.contains("--force"), "{stderr}");
    cluster.ios(&["member", "add", "1", "--force"]);
    cluster.ios(&["member", "remove", "0"]);
    assert_eq!(cluster.wait(0), Some(0));
    cluster.remove_machine(0);
    assert_eq!(cluster.ios(&["get", "a"]), "1\n");
}

#[test]
fn a_change_that_cannot_work_is_rejected_with_its_reason() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let dead_member = (leader + 1) % 3;
    let live_follower = ((leader + 2) % 3).to_string();
    let used_address = cluster.peer_address(1).to_string();
    cluster.ios(&["put", "a", "1"]);
    cluster.kill(dead_member);
    for (arguments, code, reason) in [
        (&["member", "add", "7"][..], 4, "ios serve --id 7 --config FILE --data DIR --join HOST:PORT"),
        (&["member", "move", "7", "--peer", "127.0.0.1:1"], 2, "n7 is not a member"),
        (&["member", "move", "0", "--peer", &used_address], 4, "would both have the address"),
        (&["member", "remove", "0", "1", "2"], 4, "not done"),
        // After this removal, every quorum would need the dead member.
        (&["member", "remove", &live_follower], 4, "quorum"),
    ] {
        let result = run_expecting_failure(&cluster, arguments);
        assert!(result.0 == code && result.1.contains(reason), "{arguments:?}: {result:?}");
    }
    assert_eq!(voters(&cluster), [0, 1, 2]);

    // A member that is removed while it is down learns of its removal when it comes back.
    cluster.ios(&["member", "remove", &dead_member.to_string()]);
    cluster.start_member(dead_member);
    assert_eq!(cluster.wait(dead_member), Some(0));
}
