//! The only member of a cluster loses its identity file, or gets an old version of it. The simulator's fault budget
//! does not allow that. See `docs/reference/faults.md` and `docs/operations/disasters.md`.

use crate::fixture::*;
use iosdb_core::{
    DiskAction, DiskError, DiskResult, FileId, InstantDisk, Options, RamDisk, ReadDisk, Seal,
    journal::{self, Journal, JournalError},
    recover::{Recovery, SurvivingDisk},
};
use iosdb_store::{Operation, Store};

/// A disk that remembers earlier versions of its identity file.
#[derive(Default)]
struct VersionedDisk {
    current: RamDisk,
    /// The identity file after each whole update.
    identities: Vec<Vec<u8>>,
    /// The disk after each creation of a segment, but with the identity from before the last update.
    with_outdated_identity: Vec<RamDisk>,
}

impl ReadDisk for VersionedDisk {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        self.current.files()
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        self.current.read(file, offset, length)
    }
}

impl InstantDisk for VersionedDisk {
    fn perform(&mut self, action: &DiskAction) -> DiskResult {
        let result = self.current.perform(action);
        match (action, &self.identities[..]) {
            (DiskAction::Write { file: FileId::Identity, .. }, _) => {
                let image = identity_of(&mut self.current);
                let (first, second) = image.split_at(image.len() / 2);
                self.identities.extend((first == second).then_some(image));
            }
            (DiskAction::Create { file: FileId::Segment(_), .. }, [.., old, _]) => {
                self.with_outdated_identity.push(with_identity(&self.current, old))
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

/// Runs a single member that writes values of these `sizes`. Returns the cluster, and its identity file from before a
/// restart. If the last write is large, it is not sealed, and an empty segment follows it.
fn cluster_with_writes(seal: Seal, snapshot_interval: u64, sizes: &[usize]) -> (Cluster<VersionedDisk>, Vec<u8>) {
    let mut cluster: Cluster<VersionedDisk> = formatted(1, Options { snapshot_interval, ..options() });
    cluster.options.journal.seal = seal;
    cluster.start_all();
    write(&mut cluster, Operation::put(b"first", b""));
    let old_identity = identity_of(&mut cluster.member(N0).disk.current);
    cluster.start_all();
    for (number, size) in (0..).zip(sizes) {
        run_timeouts(&mut cluster, u64::from(number % 2));
        write(&mut cluster, Operation::put(&[b'k', number % 5], &vec![number; *size]));
    }
    (cluster, old_identity)
}

fn open(cluster: &Cluster<VersionedDisk>, disk: &mut RamDisk) -> Result<Journal, JournalError> {
    Ok(Journal::open(N0, cluster.configuration.genesis_hash(), cluster.options.journal.clone(), disk)?.0)
}

#[test]
fn fsck_finds_corrupted_copies_of_headers_and_nothing_on_an_intact_disk() {
    let (mut cluster, _) = cluster_with_writes(Seal::Lazy, 0, &[500, 40_000, 40_000]);
    let disk = &mut cluster.member(N0).disk.current.clone();
    let corruption = |disk: &mut RamDisk| {
        let segments = open(&cluster, disk).unwrap().segments_with_corrupted_copies(disk);
        (journal::corrupted_slots(&identity_of(disk)).len(), !segments.is_empty())
    };
    assert_eq!(corruption(disk), (0, false));
    let files = disk.files().unwrap().into_iter().map(|(file, _)| file);
    let segments = files.filter(|file| matches!(file, FileId::Segment(_))).map(|file| (file, 16));
    let half = identity_of(disk).len() as u64 / 2;
    for (file, offset) in segments.chain([(FileId::Identity, 16), (FileId::Identity, half + 16)]) {
        disk.perform(&DiskAction::Write { file, writes: vec![(offset, offset.to_le_bytes().to_vec().into())] });
    }
    assert_eq!(corruption(disk), (2, true));
}

#[test]
fn a_disk_without_its_current_identity_does_not_start_but_yields_every_write() {
    for (seal, snapshot_interval, sizes) in [
        (Seal::Lazy, 0, &[1][..]),
        (Seal::Lazy, 0, &[500, 40_000]),
        (Seal::Lazy, 3, &[40_000, 1, 40_000, 500, 40_000]),
        (Seal::Eager, 8, &[500, 40_000, 40_000, 1, 1, 500, 40_000, 1]),
    ] {
        let (mut cluster, old) = cluster_with_writes(seal, snapshot_interval, sizes);
        let VersionedDisk { current: now, with_outdated_identity: outdated, .. } =
            std::mem::take(&mut cluster.member(N0).disk);
        assert!(outdated.into_iter().all(|mut disk| open(&cluster, &mut disk).is_err()));
        let mut removed = now.clone();
        removed.perform(&DiskAction::Remove { file: FileId::Identity });
        let replaced = [vec![0; old.len()], vec![0x55; old.len()], old].map(|image| with_identity(&now, &image));
        for mut disk in replaced.into_iter().chain([removed]) {
            assert!(open(&cluster, &mut disk.clone()).is_err());
            journal::seal(&mut disk).unwrap().iter().for_each(|action| _ = disk.perform(action));
            let survivor = SurvivingDisk::read(&cluster.configuration, &cluster.options, Store::default(), &mut disk);
            let mut recovery = Recovery::default();
            recovery.add(survivor.unwrap()).unwrap();
            while recovery.execute_next().is_some() {}
            assert!(!recovery.is_complete());
            recovery.declare_lost(recovery.missing_voters());
            while recovery.execute_next().is_some() {}
            let (state, _) = recovery.finish().unwrap();
            assert!(state.service().iter().eq(cluster.node(N0).unwrap().service().iter()), "{sizes:?}");
        }
    }
}
