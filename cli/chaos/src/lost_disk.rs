//! A member loses its data permanently, and an empty directory replaces it.

use crate::{
    files::remove_directory,
    outcome::{FaultOutcome, RunError},
    procedures::await_learner,
    process_faults::kill_member,
    test_cluster::{RECOVERY_TIMEOUT, TestCluster, took_effect},
};
use iosdb_client::driver::send_request;
use iosdb_core::{
    DataDirectoryId, Nanos, NodeId,
    message::{Admin, ClientRequest, ClientResponse},
};
use iosdb_harness::MemberProcess;
use iosdb_server::Directory;

/// Shortest and longest time that the member is down. The member cannot return at once, because the other members
/// reject its new data directory until their links to the member have been down for one heartbeat interval.
const DOWNTIME: (Nanos, Nanos) = (Nanos::millis(200), Nanos::millis(1000));

/// Kills a member, deletes its data directory, and starts it with `--join` and `--replace`. All members must then agree
/// that the member votes with its new data directory.
pub fn lost_disk(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    lose_and_replace(cluster, |cluster, id| {
        let join_address = cluster.members.get(u8::from(id == 0)).client;
        cluster.start_with(id, &["--join", &join_address.to_string(), "--replace"], &[])
    })
}

/// The procedure for the Debian package: the member joins automatically as a learner, and `ios member replace` makes it
/// a voter.
pub fn replace_disk(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    lose_and_replace(cluster, |cluster, id| {
        cluster.start_with(id, &[], &[("IOS_NODE_REPLACE", "auto".into())])?;
        await_learner(cluster)?;
        cluster.ios(&format!("member replace {id} --timeout {RECOVERY_TIMEOUT}"))?;
        cluster.ios("health --wait").map(drop)
    })
}

fn lose_and_replace(
    cluster: &mut TestCluster,
    replace: fn(&mut TestCluster, u8) -> Result<(), RunError>,
) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let victim = cluster.describe_member(id);
    let old_directory = await_voter(cluster, id, None)?;
    kill_member(cluster, id)?;
    remove_directory(&cluster.members.get(id).data)?;
    let others: Vec<u8> = cluster.members.ids().filter(|other| *other != id).collect();
    cluster.require(RECOVERY_TIMEOUT, &format!("the others notice that n{id} is gone"), |cluster| {
        let has_noticed = |other: &u8| {
            cluster.members.get(*other).status().is_some_and(|status| !status.reachable.contains(&NodeId(id)))
        };
        others.iter().all(has_noticed)
    })?;
    cluster.wait_between(DOWNTIME.0, DOWNTIME.1)?;
    replace(cluster, id)?;
    let new_directory = await_voter(cluster, id, Some(old_directory))?;
    took_effect(format!("{victim} lost disk {old_directory}, and disk {new_directory} votes instead"))
}

/// Waits until member `id` is a voter, and all members agree on which data directory it votes with. That directory must
/// differ from `lost_directory`. Returns the directory's id.
fn await_voter(
    cluster: &mut TestCluster,
    id: u8,
    lost_directory: Option<DataDirectoryId>,
) -> Result<DataDirectoryId, RunError> {
    let mut agreed_directory = None;
    let mut exit_error = None;
    let description = if lost_directory.is_some() { "a new disk" } else { "one disk" };
    cluster.require(RECOVERY_TIMEOUT, &format!("all members agree that {description} votes for n{id}"), |cluster| {
        let members = &mut cluster.members;
        let is_voter = !Directory::is_joining(&members.get(id).data);
        let own_directory = query_voting_directory(members.get(id), id)
            .filter(|directory| is_voter && Some(*directory) != lost_directory);
        agreed_directory = own_directory
            .filter(|_| members.ids().all(|other| query_voting_directory(members.get(other), id) == own_directory));
        exit_error = members.check().err();
        agreed_directory.is_some() || exit_error.is_some()
    })?;
    agreed_directory.ok_or_else(|| {
        RunError::Violation(exit_error.expect("without an agreement, only an exit ends the wait").to_string())
    })
}

/// Queries `observer` for the data directory that member `id` votes with. Returns `None` if `observer` does not
/// respond.
fn query_voting_directory(observer: &MemberProcess, id: u8) -> Option<DataDirectoryId> {
    match send_request(observer.target(), &ClientRequest::new(0, Admin::Membership), Nanos::millis(500)).ok()? {
        ClientResponse::Membership { membership, .. } => membership.voters.get(&NodeId(id)).map(|entry| entry.nonce),
        _ => None,
    }
}
