//! Tests in which a client fills small volumes, while snapshots are slow, and members crash or fall behind.
//!
//! - No volume becomes full: the quota rejects growth first, and keys can be overwritten indefinitely.
//! - After a restart of all members a backup has the whole state, even if another process has taken all free space.
//! - Once the keys are deleted, writes work again on the same volumes.

use crate::fixture::*;
use iosdb_core::{
    ConnectionId, DiskAction, DiskError, DiskResult, FileId, Input, InstantDisk, Nanos, NodeId, Options, RamDisk,
    ReadDisk, Seal,
    message::{ClientRequest, ClientResponse, Rejection},
    service::{Machine, Restorer},
};
use iosdb_store::{Operation, Store};

const SMALL_VOLUME_BYTES: u64 = 1 << 20;
/// A write gives up after this many rounds, in each of which a disk writes at least one block of a snapshot.
const ROUNDS_MAX: u32 = 2000;

/// A disk of limited size.
#[derive(Default)]
struct Volume {
    disk: RamDisk,
    /// The size in bytes. It is `None`, and so unlimited, while the disk is being formatted.
    size: Option<u64>,
    /// The files and their sizes when the volume first became full.
    files_when_full: Option<Vec<(FileId, u64)>>,
}

impl ReadDisk for Volume {
    fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
        self.disk.files()
    }

    fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        self.disk.read(file, offset, length)
    }
}

impl InstantDisk for Volume {
    fn perform(&mut self, action: &DiskAction) -> DiskResult {
        let end = match action {
            DiskAction::Create { size, .. } => *size,
            DiskAction::Write { writes, .. } => {
                writes.iter().map(|(offset, bytes)| offset + bytes.len() as u64).max().unwrap_or(0)
            }
            _ => 0,
        };
        let files = self.files().expect("a disk in memory can be listed");
        let growth = end.saturating_sub(files.iter().find(|file| file.0 == action.file()).map_or(0, |file| file.1));
        if growth > 0 && self.size.is_some_and(|size| files.iter().map(|file| file.1).sum::<u64>() + growth > size) {
            self.files_when_full.get_or_insert(files);
            return DiskResult::Failed(DiskError::Full);
        }
        self.disk.perform(action)
    }
}

#[derive(Clone, Copy, Debug)]
struct Case {
    /// The size of each member's volume, as a multiple of `SMALL_VOLUME_BYTES`.
    volumes: &'static [u64],
    has_budget: bool,
    value_bytes: usize,
    snapshot_block: u32,
    seal: Seal,
    /// A member that is down for a while, and the number of writes that it misses.
    absent: (u8, u64),
    /// Whether the volumes have no free space while the backup is taken.
    is_space_taken: bool,
}

const CASE: Case = Case {
    volumes: &[1],
    has_budget: true,
    value_bytes: 12_000,
    snapshot_block: 4 << 10,
    seal: Seal::Lazy,
    absent: (0, 0),
    is_space_taken: false,
};

#[test]
fn a_single_member_at_its_quota_takes_a_backup_and_recovers() {
    check(Case { value_bytes: 5000, is_space_taken: true, ..CASE });
}

#[test]
fn a_small_volume_keeps_up_with_large_ones() {
    check(Case { volumes: &[1, 16, 16], absent: (1, 83), ..CASE });
}

#[test]
fn a_small_volume_has_space_to_catch_up() {
    let case = Case { volumes: &[1, 16, 1], absent: (2, 77), is_space_taken: true, ..CASE };
    check(Case { snapshot_block: 64 << 10, seal: Seal::Eager, ..case });
    check(Case { volumes: &[1; 3], absent: (0, 20), value_bytes: 24_000, ..case });
}

#[test]
#[should_panic = "a volume is full"]
fn a_member_without_a_disk_budget_fills_its_volume() {
    check(Case { has_budget: false, ..CASE });
}

fn check(case: Case) {
    let cluster = &mut formatted(case.volumes.len() as u8, options());
    let value = vec![7; case.value_bytes];
    let ids = cluster.ids();
    let absent = NodeId(case.absent.0);
    ids.iter().for_each(|id| start(cluster, id, case));
    let put = |cluster: &mut _, key: u64| try_write(cluster, Operation::put(&key.to_be_bytes(), &value));
    let keys = (0..).take_while(|key| put(cluster, *key)).count() as u64;
    let per_volume = SMALL_VOLUME_BYTES / value.len() as u64;
    assert!(keys >= per_volume / 6, "the quota leaves most of a volume unused");
    let overwrite = |cluster: &mut _, count| (0..count).for_each(|number| assert!(put(cluster, number % keys)));
    overwrite(cluster, per_volume / 2);
    cluster.stop(absent);
    overwrite(cluster, case.absent.1);
    start(cluster, absent, case);
    overwrite(cluster, per_volume);

    ids.iter().for_each(|id| cluster.stop(id));
    ids.iter().for_each(|id| start(cluster, id, case));
    overwrite(cluster, 1);
    check_backup(cluster, case);
    (0..keys).for_each(|key| assert!(try_write(cluster, Operation::delete(&key.to_be_bytes()))));
    (keys..keys + keys / 2).for_each(|key| assert!(put(cluster, key)));
    run_timeouts(cluster, 4);
    let revision = leader(cluster).status().revision;
    assert_eq!(cluster.nodes().filter(|node| node.status().revision == revision).count(), ids.len());
    audit(cluster);
}

fn start(cluster: &mut Cluster<Volume>, id: NodeId, case: Case) {
    let size = SMALL_VOLUME_BYTES * case.volumes[usize::from(id.0)];
    cluster.options = Options { snapshot_block: case.snapshot_block, max_batch_bytes: 24 << 10, ..options() };
    cluster.options.journal.seal = case.seal;
    if case.has_budget {
        cluster.options.fit_to_disk_space(size);
    }
    cluster.member(id).disk.size = Some(size);
    cluster.start(id).unwrap();
}

/// Returns false if the quota rejects the write. Snapshots hardly advance unless the write has to wait.
fn try_write(cluster: &mut Cluster<Volume>, operation: Operation<'_>) -> bool {
    let request = ClientRequest::new(1, next_write(cluster, operation));
    let mut must_send = true;
    for _ in 0..ROUNDS_MAX {
        let leader = leader(cluster).id();
        cluster.members.iter_mut().for_each(|member| member.is_disk_paused = true);
        if must_send {
            cluster.step(leader, Input::Client { connection: ConnectionId(1), request: request.clone() });
        }
        run_disks(cluster);
        cluster.members.iter_mut().for_each(|member| member.is_disk_paused = false);
        assert_eq!(
            cluster.members.iter().find_map(|member| member.disk.files_when_full.as_ref()),
            None,
            "a volume is full"
        );
        match cluster.last_response.take() {
            Some(ClientResponse::Written { .. }) => return true,
            Some(ClientResponse::Rejected { rejection: Rejection::Full { .. }, .. }) => return false,
            response => must_send = response.is_some(),
        }
    }
    panic!("a write waits for ever");
}

/// Advances time by 5 ms. Each disk performs at most one pending operation on a snapshot, and all other pending
/// operations.
fn run_disks(cluster: &mut Cluster<Volume>) {
    cluster.run_for(Nanos::millis(5));
    for id in cluster.ids().iter() {
        let mut may_touch_snapshot = true;
        while cluster.node(id).is_some() {
            let member = cluster.member(id);
            let is_snapshot = |action: &DiskAction| matches!(action.file(), FileId::Snapshot(_));
            let next = member.pending.iter().position(|(_, action)| may_touch_snapshot || !is_snapshot(action));
            let Some((op, action)) = next.and_then(|next| member.pending.remove(next)) else { break };
            may_touch_snapshot &= !is_snapshot(&action);
            let result = member.disk.perform(&action);
            cluster.step(id, Input::Disk { op, result });
        }
    }
    cluster.settle();
}

fn check_backup(cluster: &mut Cluster<Volume>, case: Case) {
    if case.is_space_taken {
        cluster.members.iter_mut().for_each(|member| member.disk.size = Some(0));
    }
    let state_hash = leader(cluster).status().state_hash;
    let (meta, snapshot) = copy_snapshot(cluster);
    let mut restorer = Restorer::begin_foreign(Machine::new(Store::default(), cluster.configuration.session_ttl()));
    restorer.feed(&snapshot).unwrap();
    assert!(restorer.finish(meta.index, state_hash).is_ok(), "a backup lacks the state");
    for (member, volumes) in cluster.members.iter_mut().zip(case.volumes) {
        member.disk.size = Some(SMALL_VOLUME_BYTES * volumes);
        member.disk.files_when_full.take_if(|_| case.is_space_taken);
    }
    run_timeouts(cluster, 4);
}
