//! Conflicting decisions of operators, with etcd's flags and TLS. `sim/recovery/` searches their combinations.

use super::{
    Hosts,
    disasters::{ALL, FORCE},
};
use crate::fixture::{Process, eventually, exit_code_and_output};
use iosdb_core::lifecycle::Metadata;
use std::fs;

impl Hosts {
    fn take_over(&self, member: usize, options: &str) -> (i32, String) {
        exit_code_and_output(&mut self.command(&format!("recover takeover m{member}.etcd {options}")))
    }

    fn await_revision_above(&self, member: usize, revision: u64) {
        eventually("the revision is raised", || self.revision_of_write(member) > revision);
    }

    fn await_stored_removal(&self, member: usize) {
        let file = self.path(&format!("m{member}.etcd/member/ios/metadata"));
        let decisions = || Metadata::decode(&fs::read(&file).unwrap()).unwrap().decisions;
        eventually("the removal is stored", || !decisions().removed_disks.is_empty());
    }

    /// Restores the backup `saved` as a cluster of one, and starts it.
    fn restore_alone(&self, member: usize) -> Process {
        self.remove_directory(member);
        self.run(&format!("restore saved --data m{member}.etcd --for-etcd"));
        self.start(member, &[member], "")
    }

    /// Lets member 2 of a stopped cluster take over and serve, and puts the `returning` members in quarantine.
    fn take_over_before_return<const N: usize>(&self, returning: [usize; N]) -> (Process, [Process; N]) {
        let survivor = self.start(2, &ALL, FORCE);
        self.write(2);
        let old_members = returning.map(|member| self.start(member, &ALL, ""));
        returning.into_iter().for_each(|member| self.await_quarantine(member));
        (survivor, old_members)
    }
}

#[test]
fn a_takeover_claims_only_the_writes_of_its_own_cluster_and_a_resume_needs_acceptance() {
    let hosts = Hosts::new();
    let members = [0, 1].map(|member| hosts.start(member, &[0, 1], ""));
    [0, 1].into_iter().for_each(|member| hosts.write(member));
    drop(members);
    let (code, text) = hosts.take_over(0, "");
    assert!(code == 0 && text.contains("If another member has taken over before"), "{text}");
    let successor = hosts.start(0, &[0, 1], "");
    hosts.write(0);
    let old_member = hosts.start(1, &[0, 1], "");
    hosts.await_quarantine(1);
    drop((successor, old_member));

    hosts.run("recover resume m1.etcd");
    let (code, text) = hosts.take_over(1, "");
    assert!(code == 4 && text.contains("was given up") && text.contains("--accept-loss"), "{text}");
    assert_eq!(hosts.take_over(1, "--accept-loss").0, 0);
    // The takeover remembers the resume.
    let _kept = hosts.start(1, &[0, 1], "");
    hosts.write(1);
    let _abandoned = hosts.start(0, &[0, 1], "");
    hosts.await_quarantine(0);
    hosts.write(1);
}

#[test]
fn a_takeover_in_an_abandoned_cluster_does_not_stop_the_one_that_was_kept() {
    let hosts = Hosts::new();
    drop(hosts.start_cluster());
    let (survivor, old_members) = hosts.take_over_before_return([0, 1]);
    drop((hosts.add_voter(2, 3), survivor));
    [0, 1].into_iter().for_each(|member| drop(hosts.run(&format!("recover resume m{member}.etcd"))));
    hosts.write(0);
    let (code, text) = hosts.take_over(2, "--accept-loss");
    assert!(code == 4 && text.contains("which has a leader"), "{text}");

    drop(old_members);
    assert_eq!(hosts.take_over(2, "--accept-loss").0, 0);
    let _second_successor = hosts.start(2, &ALL, "");
    let abandoned_revision = hosts.revision_of_write(2);
    let _kept = [0, 1].map(|member| hosts.start(member, &ALL, ""));
    hosts.await_quarantine(2);
    hosts.await_revision_above(0, abandoned_revision);
}

#[test]
fn a_survivor_that_was_removed_yields_even_after_a_resume() {
    let hosts = Hosts::new();
    let [first, second, third] = hosts.start_cluster();
    drop(third);
    hosts.run_at(0, "member remove 2");
    [0, 1].into_iter().for_each(|member| hosts.await_stored_removal(member));
    drop((first, second));
    let _survivor = hosts.start(2, &ALL, FORCE);
    let successor_revision = hosts.revision_of_write(2);

    let _old_members = [0, 1].map(|member| hosts.start(member, &ALL, ""));
    hosts.await_log(2, "has removed the member that has taken over");
    hosts.await_revision_above(0, successor_revision);
    // The old cluster no longer dials this address, so it cannot be told.
    hosts.run("recover resume m2.etcd");
    hosts.await_log(2, "should have stopped, but has kept serving");
    hosts.write(0);
}

#[test]
fn members_that_return_yield_to_a_cluster_that_was_restored_at_one_of_their_addresses() {
    let hosts = Hosts::new();
    let members = hosts.start_cluster();
    hosts.run_at(0, "backup saved");
    drop(members);
    let restored = hosts.restore_alone(2);
    let restored_revision = hosts.revision_of_write(2);
    let _old_members = [0, 1].map(|member| hosts.start(member, &ALL, ""));
    [0, 1].into_iter().for_each(|member| hosts.await_quarantine(member));
    hosts.write(2);

    // The restored cluster can be abandoned like a takeover, and cannot come back.
    drop(restored);
    [0, 1].into_iter().for_each(|member| drop(hosts.run(&format!("recover resume m{member}.etcd"))));
    hosts.await_revision_above(0, restored_revision);
    let _restored = hosts.start(2, &[2], "");
    hosts.await_log(2, "an operator has abandoned");
    hosts.write(0);
}

#[test]
fn a_restore_beside_a_leader_waits_for_a_resume() {
    let hosts = Hosts::new();
    let [_first, _second, third] = hosts.start_cluster();
    hosts.run_at(0, "backup saved");
    drop(third);
    let revision = hosts.revision_of_write(0);
    let _restored = hosts.restore_alone(2);
    hosts.await_log(2, "was restored from a backup while that cluster was serving");
    assert_eq!(hosts.revision_of_write(0), revision + 1);

    hosts.run("recover resume m2.etcd");
    hosts.write(2);
    [0, 1].into_iter().for_each(|member| hosts.await_quarantine(member));
}

#[test]
fn of_two_resumed_clusters_only_the_later_one_serves() {
    let hosts = Hosts::new();
    drop(hosts.start_cluster());
    let (_survivor, _old_members) = hosts.take_over_before_return([0, 1]);
    [0, 1].into_iter().for_each(|member| drop(hosts.run(&format!("recover resume m{member}.etcd"))));
    hosts.await_log(2, "an operator has abandoned");
    let old_revision = hosts.revision_of_write(0);

    hosts.run("recover resume m2.etcd");
    hosts.await_revision_above(2, old_revision);
    [0, 1].into_iter().for_each(|member| hosts.await_log(member, "an operator has abandoned"));
}
