//! A drill in which all members of an idle cluster are damaged, which no run's fault budget allows.
//! - Any of their files rot or disappear. They must repair them, and then restart together with all data.
//! - Their new snapshots are not stored as written. They must keep their logs, and report the damage.
//! - A bit flips in any part of a store. That member must stop, and restart with all data.

use super::{Drill, configuration_of, draw_options};
use crate::{
    oracles::scrub::check_intact,
    subject::{AnyService, Random},
};
use iosdb_core::{
    DiskAction, Fault, FileId, Input, LeaseId, NodeConfig, NodeId, QuorumSpec, RamDisk, ReadDisk, Span,
    audit::{self, AuditResult},
    message::{Admin, ClientRequest},
};
use iosdb_store::{MemoryPart, Operation, auth::AuthRequest};

const PAUSE: Span = Span::millis(10);
/// The minute that is promised for a small store, in pauses of the default length.
const PAUSES_MAX: u64 = 600;

pub(super) fn run(random: &mut Random) -> AuditResult {
    let mut options = draw_options(random);
    options.scrub_pause = PAUSE;
    let mut drill = Drill::new(configuration_of(*random.pick(&[1, 1, 3]), QuorumSpec::Majority), options);
    drill.start_all()?;
    drill.write(&[Operation::Grant { lease: LeaseId(7), ttl: Span::secs(3600) }])?;
    drill.write(&[Operation::Auth(AuthRequest::AddUser { name: "ada", password: None })])?;
    for number in 0..10 + random.below(80) {
        drill.write(&[Operation::put(&[b'k', number as u8 % 5], &number.to_le_bytes().repeat(20))])?;
    }
    drill.cluster.run_for(PAUSE.times(20 + random.below(60)));
    let expected = contents(&drill);
    match random.below(5) {
        0 => spoil_snapshots(&mut drill)?,
        1..=2 => flip_bit(&mut drill, random)?,
        _ => rot(&mut drill, random)?,
    }
    for node in drill.cluster.ids().iter() {
        drill.cluster.stop(node);
        let (configuration, options) = (drill.cluster.configuration.clone(), drill.cluster.options.clone());
        check_intact(&NodeConfig { node, configuration, options }, &mut drill.cluster.member(node).disk)?;
    }
    drill.start_all()?;
    drill.leader()?;
    drill.run_for_timeouts(1);
    audit::require(contents(&drill) == expected, "the members restart with other data")?;
    drill.audit()
}

/// The keys and values of all members.
fn contents(drill: &Drill) -> Vec<Vec<u8>> {
    let stores = drill.cluster.nodes().filter_map(|node| node.service().store());
    stores.flat_map(|store| store.iter().map(|pair| [pair.key, pair.value].concat())).collect()
}

fn request_snapshot(drill: &mut Drill, id: NodeId) {
    let above = drill.cluster.node(id).expect("the member runs").applied();
    drill.cluster.request(id, ClientRequest::new(1, Admin::Snapshot { above }).by(drill.caller.clone()));
}

fn flip_bit(drill: &mut Drill, random: &mut Random) -> AuditResult {
    let (id, part) = (NodeId(random.below(drill.cluster.members.len() as u64) as u8), *random.pick(&MemoryPart::ALL));
    let node = drill.cluster.member(id).node.as_mut().expect("the member runs");
    let AnyService::Store(store) = node.service_to_damage() else { unreachable!("drills run the store") };
    let first = random.below(100) as usize;
    audit::require((first..first + 100).any(|choice| store.flip_bit(part, choice)), "there is nothing to damage")?;
    if random.below(2) == 0 {
        request_snapshot(drill, id);
    }
    drill.cluster.run_for(PAUSE.times(PAUSES_MAX));
    let name = format!("members that stop after a flipped bit in a {part:?}");
    audit::compare(&name, &drill.cluster.observer.faults[..], &[(id, Fault::Memory)])
}

fn rot(drill: &mut Drill, random: &mut Random) -> AuditResult {
    for id in drill.cluster.ids().iter() {
        let files = drill.cluster.member(id).disk.files().expect("a disk in memory can be listed");
        for &(file, length) in &files {
            let disk = &mut drill.cluster.member(id).disk;
            match random.below(4) {
                0 => {}
                1 if matches!(file, FileId::Snapshot(_)) => {
                    disk.perform(&DiskAction::Remove { file });
                    if random.below(2) == 0 {
                        drill.cluster.step(id, Input::FileMissing { file });
                    }
                }
                _ => {
                    let offset = random.below(length);
                    invert(disk, file, offset, *random.pick(&[1, 512, 20_000]));
                }
            }
        }
    }
    drill.cluster.run_for(PAUSE.times(PAUSES_MAX));
    audit::compare("members that stop", &drill.cluster.observer.faults[..], &[])?;
    audit::compare("unrepaired file", drill.cluster.nodes().find_map(|node| node.scrub_status().unrepaired), None)
}

fn spoil_snapshots(drill: &mut Drill) -> AuditResult {
    for id in drill.cluster.ids().iter() {
        drill.cluster.member(id).is_disk_paused = true;
        request_snapshot(drill, id);
        let mut spoiled = None;
        while let Some((_, action)) = drill.cluster.member(id).pending.front().cloned() {
            let completion = drill.cluster.perform_disk(id).expect("an operation is pending");
            if let DiskAction::Write { file: file @ FileId::Snapshot(_), writes } = action {
                invert(&mut drill.cluster.member(id).disk, *spoiled.insert(file), writes[0].0, 1);
            }
            drill.cluster.step(id, completion);
        }
        drill.cluster.member(id).is_disk_paused = false;
        audit::compare(
            "damaged file",
            drill.cluster.node(id).and_then(|node| node.scrub_status().unrepaired),
            spoiled.map(|file| file.to_string()),
        )?;
    }
    Ok(())
}

fn invert(disk: &mut RamDisk, file: FileId, offset: u64, length: usize) {
    let bytes = disk.read(file, offset, length).expect("the file exists").iter().map(|byte| !byte).collect();
    disk.perform(&DiskAction::Write { file, writes: vec![(offset, bytes)] });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::choice::Chooser;

    fn run_seeds(count: u64) {
        for seed in 0..count {
            assert_eq!(run(&mut Random::new(Chooser::new(seed), 0, 0)), Ok(()), "seed {seed}");
        }
    }

    #[test]
    fn damage_is_found_and_repaired() {
        run_seeds(20);
    }

    #[test]
    #[ignore = "nightly"]
    fn damage_is_found_and_repaired_in_many_seeds() {
        run_seeds(500);
    }
}
