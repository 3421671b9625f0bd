//! Seals disks and rebuilds a state from them, as `ios recover` does.

use super::{backup::Backup, cluster::Cluster, commands::parse_node};
use iosdb_core::{
    Index, InstantDisk, NodeId, NodeSet, journal,
    recover::{Recovery, SurvivingDisk},
};
use iosdb_store::Store;

pub fn seal(cluster: &mut Cluster, id: NodeId) -> Result<(), String> {
    if cluster.is_up(id) {
        return Err(format!("{id} is up"));
    }
    let disk = &mut cluster.member(id)?.disk;
    let sealed = journal::seal(&mut disk.readable_content());
    let line = match sealed {
        Ok(Some(action)) => {
            disk.perform(&action);
            format!("{id} is sealed")
        }
        Ok(None) => format!("{id} was sealed before"),
        Err(error) => format!("{id} cannot be sealed: {error}"),
    };
    cluster.show(line);
    Ok(())
}

/// Rebuilds the state from the disks of the nodes named in `arguments`. `lost=n1` declares that the disk of n1 is lost.
/// `accept-loss` accepts a loss although no disk is missing.
pub fn recover(cluster: &mut Cluster, arguments: &[&str]) -> Result<(), String> {
    let mut recovery = Recovery::default();
    let mut lost = NodeSet::EMPTY;
    for argument in arguments.iter().filter(|argument| **argument != "accept-loss") {
        if let Some(node) = argument.strip_prefix("lost=") {
            lost.insert(parse_node(node)?);
            continue;
        }
        let id = parse_node(argument)?;
        let service = Store::default();
        let disk = &mut cluster.member(id)?.disk.readable_content();
        let survivor = SurvivingDisk::read(&cluster.configuration, &cluster.options, service, disk);
        if let Err(reason) = recovery.add(survivor.map_err(|error| error.to_string())?) {
            cluster.show(format!("{id} does not count: {reason}"));
        }
    }
    execute_and_show(cluster, &mut recovery);
    let missing = recovery.missing_voters();
    if !lost.is_empty() || arguments.contains(&"accept-loss") {
        recovery.declare_lost(lost);
        cluster.show(format!("without {lost}:"));
        execute_and_show(cluster, &mut recovery);
    }
    match recovery.finish() {
        Ok((state, history)) => cluster.backup = Some(Backup::from_state(state, &history)),
        Err(reason) => cluster.show(format!("no state: {reason}")),
    }
    if !missing.is_empty() {
        cluster.show(format!("missing: {missing}"));
    }
    Ok(())
}

fn execute_and_show(cluster: &mut Cluster, recovery: &mut Recovery<Store>) {
    while let Some((index, digest)) = recovery.execute_next() {
        let text = cluster.observer.batch_registry.replace_digests(&format!("{index} {digest}"));
        cluster.show(text);
    }
    let last = recovery.state().map_or(Index::ZERO, |state| state.applied());
    let verdict = if recovery.is_complete() { "nothing acknowledged is missing" } else { "more may be missing" };
    cluster.show(format!("up to {last}: {verdict}"));
}
