//! The only member of a cluster loses its identity file, or gets an old version of it. No run's fault budget allows
//! that. The drill checks these guarantees of `docs/reference/faults.md` and `docs/operations/recovery.md`:
//!
//! - `ios fsck` finds nothing on an intact disk, and finds a damaged copy of a header.
//! - The member refuses to start, even if only an empty segment is newer than the identity.
//! - A recovery does not call itself complete, but saves every key, because all records are intact.

use super::{Drill, Observer, configuration_of, draw_options};
use crate::{
    subject::{AnyService, Random},
    world::users,
};
use iosdb_core::{
    DiskAction, DiskError, DiskResult, FileId, InstantDisk, NodeId, QuorumSpec, RamCluster, RamDisk, ReadDisk,
    audit::{self, AuditResult, Inconsistency},
    journal::{self, Journal, JournalError},
    recover::{Recovery, SurvivingDisk},
};
use iosdb_store::Operation;
use std::fmt::Display;

const MEMBER: NodeId = NodeId(0);

#[derive(Default)]
struct VersionedDisk {
    now: RamDisk,
    /// The identity file after each whole update.
    identities: Vec<Vec<u8>>,
    /// The disk after each creation of a segment, but with the identity from before the last update.
    outdated: Vec<RamDisk>,
}

impl ReadDisk for VersionedDisk {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        self.now.files()
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        self.now.read(file, offset, length)
    }
}

impl InstantDisk for VersionedDisk {
    fn perform(&mut self, action: &DiskAction) -> DiskResult {
        let result = self.now.perform(action);
        match (action, &self.identities[..]) {
            (DiskAction::Write { file: FileId::Identity, .. }, _) => {
                let image = identity_of(&mut self.now);
                let (first, second) = image.split_at(image.len() / 2);
                self.identities.extend((first == second).then_some(image));
            }
            (DiskAction::Create { file: FileId::Segment(_), .. }, [.., old, _]) => {
                self.outdated.push(with_identity(&self.now, old))
            }
            _ => {}
        }
        result
    }
}

fn identity_of(disk: &mut RamDisk) -> Vec<u8> {
    disk.read(FileId::Identity, 0, usize::MAX).expect("the disk is formatted")
}

fn with_identity(disk: &RamDisk, image: &[u8]) -> RamDisk {
    let mut disk = disk.clone();
    disk.perform(&DiskAction::Create { file: FileId::Identity, size: image.len() as u64, head: image.to_vec().into() });
    disk
}

fn failure(error: impl Display) -> Inconsistency {
    Inconsistency(format!("a disk with intact records cannot be read: {error}"))
}

fn run(random: &mut Random) -> AuditResult {
    let mut options = draw_options(random);
    options.snapshot_interval = *random.pick(&[0, 3, 8]);
    let cluster = RamCluster::formatted(
        configuration_of(1, QuorumSpec::Majority),
        options,
        AnyService::default(),
        Observer::default(),
    );
    let drill = &mut Drill::<VersionedDisk> { cluster, caller: users::certified(0), session: None, unix_ns: 0 };
    drill.start_all()?;
    let mut old_identities = Vec::new();
    for number in 0..2 + random.below(12) as u8 {
        if number == 1 || random.one_in(8) {
            old_identities.push(identity_of(&mut drill.cluster.member(MEMBER).disk.now));
            drill.start_all()?;
        }
        drill.write(&[Operation::put(&[b'k', number % 5], &vec![number; *random.pick(&[1, 500, 40_000])])])?;
        drill.run_for_timeouts(random.below(2));
    }
    let VersionedDisk { now: mut disk, outdated, .. } = std::mem::take(&mut drill.cluster.member(MEMBER).disk);
    check_fsck(drill, &mut disk.clone(), random)?;
    match random.below(4) {
        0 => _ = disk.perform(&DiskAction::Remove { file: FileId::Identity }),
        1 => disk = with_identity(&disk, &vec![*random.pick(&[0, 0x55]); old_identities[0].len()]),
        _ => disk = with_identity(&disk, &random.pick(&old_identities)[..]),
    }
    let starts = outdated.into_iter().chain([disk.clone()]).any(|mut disk| open(drill, &mut disk).is_ok());
    audit::require(!starts, "a member starts without its current identity")?;
    check_recovery(drill, &mut disk)
}

fn open(Drill { cluster, .. }: &Drill<VersionedDisk>, disk: &mut RamDisk) -> Result<Journal, JournalError> {
    Ok(Journal::open(MEMBER, cluster.configuration.genesis_hash(), cluster.options.journal.clone(), disk)?.0)
}

fn check_fsck(drill: &Drill<VersionedDisk>, disk: &mut RamDisk, random: &mut Random) -> AuditResult {
    let damage = |disk: &mut RamDisk| {
        let segments = open(drill, disk).map_err(failure)?.segments_with_damaged_copies(disk);
        Ok((journal::damaged_slots(&identity_of(disk)).len(), !segments.is_empty()))
    };
    audit::compare("damage on an intact disk", damage(disk)?, (0, false))?;
    let files = disk.files().map_err(failure)?.into_iter().map(|(file, _)| file);
    let segments = files.filter(|file| matches!(file, FileId::Segment(_))).map(|file| (file, 16));
    let half = identity_of(disk).len() as u64 / 2;
    for (file, offset) in segments.chain([(FileId::Identity, 16), (FileId::Identity, half + 16)]) {
        let writes = vec![(offset, random.below(u64::MAX).to_le_bytes().to_vec().into())];
        disk.perform(&DiskAction::Write { file, writes });
    }
    audit::compare("damaged copies of headers", damage(disk)?, (2, true))
}

fn check_recovery(Drill { cluster, .. }: &Drill<VersionedDisk>, disk: &mut RamDisk) -> AuditResult {
    journal::seal(disk).map_err(failure)?.iter().for_each(|action| _ = disk.perform(action));
    let survivor = SurvivingDisk::read(&cluster.configuration, &cluster.options, AnyService::default(), disk);
    let mut recovery = Recovery::default();
    recovery.add(survivor.map_err(failure)?).map_err(failure)?;
    while recovery.execute_next().is_some() {}
    audit::require(!recovery.is_complete(), "a recovery without the current identity is reported as complete")?;
    recovery.declare_lost(recovery.missing());
    while recovery.execute_next().is_some() {}
    let (state, _) = recovery.finish().map_err(failure)?;
    let services = [state.service(), cluster.node(MEMBER).expect("the member runs").service()];
    let [recovered, original] = services.map(|service| service.store().expect("drills run the store"));
    audit::require(recovered.iter().eq(original.iter()), "a recovery loses writes whose records are intact")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::choice::Chooser;

    /// In some of these seeds the last write is not sealed, and an empty segment follows it.
    #[test]
    fn a_disk_without_its_identity_yields_every_write() {
        for seed in 0..10 {
            assert_eq!(run(&mut Random::new(Chooser::new(seed), 0, 0)), Ok(()), "seed {seed}");
        }
    }
}
