//! Tests the scrubber. All members of an idle cluster are corrupted at once, which the simulator's fault budget does
//! not allow. Afterwards each disk must be intact, and the members must restart together with all data.

use crate::fixture::*;
use iosdb_core::{
    DiskAction, Fault, FileId, Index, Input, LeaseId, Nanos, NodeId, Options, RamDisk, ReadDisk, Seal,
    journal::Journal,
    message::{Admin, ClientRequest},
};
use iosdb_store::{MemoryPart, Operation, auth::AuthRequest};

const PAUSE: Nanos = Nanos::millis(10);
/// The scrubber must check a small store within a minute, which is this many pauses of the default length.
const PAUSES_MAX: u64 = 600;

/// Runs `corruption` on a cluster with data. Then asserts that every disk is intact, and that a restart loses nothing.
fn assert_survives(members: u8, seal: Seal, corruption: impl FnOnce(&mut Cluster)) {
    let mut options = Options { scrub_pause: PAUSE, snapshot_interval: 32, snapshot_block: 512, ..options() };
    options.journal.seal = seal;
    let cluster = &mut started(members, options);
    write(cluster, Operation::Grant { lease: LeaseId(7), ttl: Nanos::secs(3600) });
    write(cluster, Operation::Auth(AuthRequest::AddUser { name: "ada", password: None }));
    (0..40).for_each(|number| _ = write(cluster, Operation::put(&[b'k', number % 5], &[number; 160])));
    cluster.run_for(PAUSE.times(50));
    let expected = contents(cluster);
    corruption(cluster);
    for id in cluster.ids().iter() {
        cluster.stop(id);
        let genesis = cluster.configuration.genesis_hash();
        let options = cluster.options.journal.clone();
        let (_, found) = Journal::open(id, genesis, options, &mut cluster.member(id).disk).unwrap();
        assert!((found.base == Index::ZERO || found.snapshot.is_some()) && !found.has_loss());
        assert!(found.entries.iter().all(|entry| entry.unknown.is_none()));
    }
    cluster.start_all();
    leader(cluster);
    run_timeouts(cluster, 1);
    assert!(contents(cluster) == expected, "the members restart with other data");
    audit(cluster);
}

fn contents(cluster: &Cluster) -> Vec<Vec<u8>> {
    cluster.nodes().flat_map(|node| node.service().iter().map(|pair| [pair.key, pair.value].concat())).collect()
}

fn request_snapshot(cluster: &mut Cluster, id: NodeId) {
    let above = cluster.node(id).unwrap().applied();
    cluster.request(id, ClientRequest::new(1, Admin::Snapshot { above }));
}

fn invert_bytes(disk: &mut RamDisk, file: FileId, offset: u64, length: usize) {
    let bytes = disk.read(file, offset, length).unwrap().iter().map(|byte| !byte).collect();
    disk.perform(&DiskAction::Write { file, writes: vec![(offset, bytes)] });
}

/// Calls `corruption` for each file of each member, with the file's length. Asserts that the scrubber repairs it all.
fn assert_repairs(members: u8, seal: Seal, corruption: impl Fn(&mut Cluster, NodeId, FileId, u64)) {
    assert_survives(members, seal, |cluster| {
        for id in cluster.ids().iter() {
            let files = cluster.member(id).disk.files().unwrap();
            files.into_iter().for_each(|(file, length)| corruption(cluster, id, file, length));
        }
        cluster.run_for(PAUSE.times(PAUSES_MAX));
        assert_eq!(cluster.observer.faults, []);
        assert_eq!(cluster.nodes().find_map(|node| node.scrub_status().unrepaired), None);
    });
}

#[test]
fn members_repair_bit_rot_in_all_their_files() {
    for (members, seal, percent, bytes) in
        [(1, Seal::Lazy, 0, 20_000), (1, Seal::Eager, 15, 512), (1, Seal::Lazy, 35, 1), (3, Seal::Lazy, 30, 20_000)]
    {
        assert_repairs(members, seal, |cluster, id, file, length| {
            invert_bytes(&mut cluster.member(id).disk, file, length * percent / 100, bytes);
        });
    }
}

#[test]
fn members_replace_a_missing_snapshot_whether_or_not_their_driver_reports_it() {
    assert_repairs(3, Seal::Lazy, |cluster, id, file, _| {
        if let FileId::Snapshot(_) = file {
            cluster.member(id).disk.perform(&DiskAction::Remove { file });
            if id == N0 {
                cluster.step(id, Input::FileMissing { file });
            }
        }
    });
}

#[test]
fn a_member_stops_after_a_flipped_bit_in_any_part_of_its_store() {
    for (part, takes_snapshot) in MemoryPart::ALL.into_iter().flat_map(|part| [(part, false), (part, true)]) {
        assert_survives(1, Seal::Lazy, |cluster| {
            let store = cluster.member(N0).node.as_mut().unwrap().service_to_corrupt();
            assert!((0..100).any(|choice| store.flip_bit(part, choice)), "there is no {part:?}");
            if takes_snapshot {
                request_snapshot(cluster, N0);
            }
            cluster.run_for(PAUSE.times(PAUSES_MAX));
            assert_eq!(cluster.observer.faults, [(N0, Fault::Memory)], "{part:?}");
        });
    }
}

#[test]
fn members_keep_their_logs_if_new_snapshots_are_not_stored_as_written() {
    assert_survives(3, Seal::Lazy, |cluster| {
        for id in cluster.ids().iter() {
            cluster.member(id).is_disk_paused = true;
            request_snapshot(cluster, id);
            let mut corrupted_file = None;
            while let Some((_, action)) = cluster.member(id).pending.front().cloned() {
                let completion = cluster.perform_disk_operation(id).unwrap();
                if let DiskAction::Write { file: file @ FileId::Snapshot(_), writes } = action {
                    invert_bytes(&mut cluster.member(id).disk, *corrupted_file.insert(file), writes[0].0, 1);
                }
                cluster.step(id, completion);
            }
            cluster.member(id).is_disk_paused = false;
            assert_eq!(cluster.node(id).unwrap().scrub_status().unrepaired, Some(corrupted_file.unwrap().to_string()));
        }
    });
}
