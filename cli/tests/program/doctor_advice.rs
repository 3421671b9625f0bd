//! Following the advice of `ios doctor` solves the problem: the tests run the commands that it prints, unchanged.

use crate::fixture::{Cluster, IOS, Shell, SmallDisk, eventually, shell};
use rustix::process::Signal;
use std::{
    fs,
    net::{SocketAddr, TcpListener},
};

/// Small segments, of which several fit the small disk.
const SMALL: &str = "[journal]\nsegment_bytes = 2097152\nsegment_records = 1024\n";

/// A cluster whose operator follows the advice of `ios doctor`.
struct AdvisedCluster {
    cluster: Cluster,
    /// Members that were started by printed commands, or with configurations of their own.
    started: Vec<Shell>,
}

impl AdvisedCluster {
    fn new() -> Self {
        let mut advised = Self { cluster: Cluster::start(3, SMALL), started: Vec::new() };
        advised.recover("the cluster begins");
        advised
    }

    fn doctor(&self) -> String {
        let output = self.cluster.command(&["doctor", "--timeout", "1s"]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    /// Waits until the only present problem is one of this member that contains `words`, and returns its paragraph.
    fn finding(&self, id: u8, words: &str) -> String {
        let mut finding = String::new();
        eventually(&format!("the doctor says \"{words}\" of n{id}"), || {
            let said = self.doctor();
            let wrong: Vec<&str> = said.split("wrong  ").skip(1).collect();
            finding = wrong.first().map(|one| one.split("soon   ").next().unwrap().to_owned()).unwrap_or_default();
            wrong.len() == 1 && finding.starts_with(&format!("n{id} at ")) && finding.contains(words)
        });
        finding
    }

    /// Runs the commands of a finding in order.
    fn follow(&mut self, finding: &str) {
        let commands = commands(finding);
        assert!(!commands.is_empty(), "{finding}");
        self.started.extend(commands.into_iter().map(shell));
    }

    fn recover(&mut self, what: &str) {
        eventually(what, || self.cluster.command(&["health", "--timeout", "1s"]).output().unwrap().status.success());
    }

    /// Starts a member with a configuration of its own, in which the address `from` is replaced by `to`.
    fn move_member(&mut self, id: u8, from: SocketAddr, to: &str) -> String {
        let config = self.cluster.root.path().join(format!("n{id} alone.toml"));
        let text = fs::read_to_string(self.cluster.config()).unwrap();
        fs::write(&config, text.replace(&from.to_string(), to)).unwrap();
        let data = self.cluster.data(id);
        self.started.push(shell(&format!(
            "{IOS} serve --id {id} --config '{}' --data {}",
            config.display(),
            data.display()
        )));
        config.display().to_string()
    }
}

/// The commands of a finding. They are indented further than its sentences.
pub fn commands(finding: &str) -> Vec<&str> {
    finding.lines().filter_map(|line| line.strip_prefix("         ")).collect()
}

/// Follows an advice of the form "write KEY = VALUE for member ID into FILE".
fn write_as_told(finding: &str) {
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
fn the_advice_about_a_full_disk_ends_with_a_healthy_cluster() {
    // Declared first, so that it is dropped after the member that uses it.
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(&folder.path().join("disk"), 9 << 20) else { return };
    let mut advised = AdvisedCluster::new();
    advised.cluster.kill(0);
    disk.take_data(&advised.cluster, 0);
    advised.cluster.start_member(0);
    advised.recover("a member is on a disk of its own");
    let filler = disk.fill();
    advised.cluster.kill(0);
    let finding = advised.finding(0, "it does not answer (connection refused)");
    advised.follow(&finding);
    let finding = advised.finding(0, "its disk is full");
    assert!(finding.contains("delete other files on the disk"), "{finding}");
    fs::remove_file(filler).unwrap();
    advised.recover("there is room again");
}

#[test]
fn the_advice_of_the_doctor_ends_with_a_healthy_cluster() {
    let mut advised = AdvisedCluster::new();

    advised.cluster.kill(0);
    let finding = advised.finding(0, "it does not answer (connection refused)");
    advised.follow(&finding);
    advised.recover("a killed member is back");

    // Another program uses the port of a stopped member.
    advised.cluster.kill(1);
    let occupant = TcpListener::bind(advised.cluster.client_address(1)).unwrap();
    let finding = advised.finding(1, "does not answer as a member");
    drop(occupant);
    advised.follow(&finding);
    advised.recover("the port is free again");

    // A member has lost its data.
    advised.cluster.kill(2);
    fs::remove_dir_all(advised.cluster.data(2)).unwrap();
    let finding = advised.finding(2, "let an empty directory take its place");
    advised.follow(&finding);
    advised.recover("a member with an empty directory has taken its place");

    for (key, moves) in
        [("client", Cluster::client_address as fn(&Cluster, u8) -> SocketAddr), ("peer", Cluster::peer_address)]
    {
        let mut advised = AdvisedCluster::new();
        // All others connect to the member with the lowest id, so its port matters most.
        advised.cluster.kill(0);
        let from = moves(&advised.cluster, 0);
        advised.move_member(0, from, &format!("{}:7999", from.ip()));
        let finding = advised.finding(0, &format!("write {key} = \"{from}\" for member 0"));
        write_as_told(&finding);
        advised.follow(&finding);
        advised.recover("a member with a wrong port is back");
        assert_eq!(advised.cluster.ios(&["put", key, "1"]), "OK\n");
    }
}

#[test]
fn the_advice_about_a_member_that_hangs_ends_with_a_healthy_cluster() {
    let mut advised = AdvisedCluster::new();
    let id = (advised.cluster.leader() + 1) % 3;
    advised.cluster.signal(id, Signal::STOP);
    // The wait for its report leaves time for a commit, so the others are not blamed.
    let health = || advised.cluster.command(&["health", "--timeout", "1s"]).output().unwrap().status.code();
    eventually("only one member is unhealthy", || (0..3).all(|_| health() == Some(8)));
    let finding = advised.finding(id, "it hangs or is overloaded");
    advised.follow(&finding);
    advised.recover("the member is back");
}
