//! Tests that a client's download keeps its snapshot, and what that may cost the member.

use crate::fixture::*;
use iosdb_core::{
    Configuration, ConfigurationSpec, ConnectionId, DiskAction, DiskError, DiskResult, FileId, Input, Limits, Nanos,
    NodeId, Options, ReadDisk,
    journal::{SnapshotMeta, checksum},
    message::{Admin, ClientRequest, ClientResponse},
};
use iosdb_store::{Operation, Store};

const N2: NodeId = NodeId(2);
const KEYS: u8 = 100;
const VALUE_BYTES: usize = 1000;

/// A client that copies a snapshot on a connection of its own.
struct Download {
    id: NodeId,
    connection: ConnectionId,
    meta: SnapshotMeta,
    next: u64,
    checksum: u64,
}

fn ask(cluster: &mut Cluster, id: NodeId, connection: ConnectionId, request: Admin) -> ClientResponse {
    cluster.observer.responses.clear();
    cluster.step(id, Input::Client { connection, request: ClientRequest::new(1, request) });
    // A paused disk still serves the client's read, and no other operation.
    let is_waiting = cluster.observer.responses.is_empty();
    if let Some((op, action)) = cluster.member(id).pending.pop_back_if(|_| is_waiting) {
        let result = cluster.member(id).disk.perform(&action);
        cluster.step(id, Input::Disk { op, result });
    }
    cluster.settle();
    let response = cluster.observer.responses.iter().find(|(recipient, _)| *recipient == connection);
    response.expect("the member responds").1.clone()
}

impl Download {
    /// Waits for a snapshot of the member's current state, and reads its first block.
    fn begin(cluster: &mut Cluster, id: NodeId, connection: u64) -> Self {
        let connection = ConnectionId(connection);
        let above = cluster.node(id).unwrap().applied();
        for _ in 0..100 {
            if let ClientResponse::Snapshot { snapshot: Some(offer), .. } =
                ask(cluster, id, connection, Admin::Snapshot { above })
            {
                let mut download = Self { id, connection, meta: offer.meta, next: 0, checksum: 0 };
                assert!(download.meta.blocks() > 2 && download.read_block(cluster));
                return download;
            }
            cluster.run_for(POLL_INTERVAL);
        }
        panic!("the member offers no snapshot");
    }

    /// Returns whether the member has sent the block.
    fn read_block(&mut self, cluster: &mut Cluster) -> bool {
        let request = Admin::SnapshotBlock { meta: self.meta, number: self.next };
        let ClientResponse::SnapshotBlock { payload, .. } = ask(cluster, self.id, self.connection, request) else {
            return false;
        };
        self.checksum = checksum(self.checksum, &payload);
        self.next += 1;
        true
    }

    /// Reads the remaining blocks. Returns whether the copy is complete and intact.
    fn finish(mut self, cluster: &mut Cluster) -> bool {
        (self.next..self.meta.blocks()).all(|_| self.read_block(cluster)) && self.checksum == self.meta.checksum
    }
}

fn frequent_snapshots() -> Options {
    Options { snapshot_block: 8192, snapshot_interval: 40, ..options() }
}

/// A cluster with all keys, whose store keeps almost no history.
fn filled(members: u8, options: Options) -> Cluster {
    let spec = ConfigurationSpec { members: (0..members).map(NodeId).collect(), ..Default::default() };
    let store = Store::new(iosdb_store::Limits { compacted_bytes_max: 0, ..Default::default() });
    let mut cluster = Cluster::formatted(Configuration::new(spec).unwrap(), options, store, Outputs::default());
    cluster.start_all();
    overwrite(&mut cluster);
    cluster
}

fn overwrite(cluster: &mut Cluster) {
    for key in 0..KEYS {
        let revision = write(cluster, Operation::put(&[key], &[key; VALUE_BYTES]));
        if key % 10 == 9 {
            write(cluster, Operation::Compact { revision });
        }
    }
    cluster.run_for(Nanos::secs(1));
}

/// Lets a long time pass, in which the writer's session expires.
fn pause(cluster: &mut Cluster) {
    cluster.run_for(Nanos::secs(100));
    cluster.observer.session = None;
}

fn snapshot_sizes(cluster: &mut Cluster, id: NodeId) -> Vec<u64> {
    let files = cluster.member(id).disk.files().unwrap();
    files.into_iter().filter(|(file, _)| matches!(file, FileId::Snapshot(_))).map(|(_, size)| size).collect()
}

#[test]
fn paused_downloads_keep_their_snapshots_until_they_end_and_delay_no_new_one() {
    let cluster = &mut filled(1, frequent_snapshots());
    let [first, second, abandoned] = [2, 3, 4].map(|connection| {
        let download = Download::begin(cluster, N0, connection);
        pause(cluster);
        overwrite(cluster);
        assert!(cluster.node(N0).unwrap().durable_snapshot().unwrap().meta.index > download.meta.index);
        download
    });
    assert_eq!(snapshot_sizes(cluster, N0).len(), 4);
    audit(cluster);
    assert!(second.finish(cluster) && first.finish(cluster));
    assert_eq!(snapshot_sizes(cluster, N0).len(), 2);
    cluster.step(N0, Input::ClientClosed { connection: abandoned.connection });
    cluster.settle();
    assert_eq!(snapshot_sizes(cluster, N0).len(), 1);
}

#[test]
fn a_snapshot_stays_until_the_last_of_its_downloads_ends() {
    let cluster = &mut filled(1, frequent_snapshots());
    let [first, second] = [2, 3].map(|connection| Download::begin(cluster, N0, connection));
    assert_eq!(first.meta, second.meta);
    overwrite(cluster);
    assert!(first.finish(cluster) && second.finish(cluster));
}

#[test]
fn a_restart_removes_the_snapshot_of_a_download() {
    let cluster = &mut filled(1, frequent_snapshots());
    Download::begin(cluster, N0, 2);
    overwrite(cluster);
    assert_eq!(snapshot_sizes(cluster, N0).len(), 2);
    cluster.stop(N0);
    cluster.start(N0).unwrap();
    cluster.run_for(Nanos::secs(2));
    assert_eq!(snapshot_sizes(cluster, N0).len(), 1);
}

#[test]
fn clients_that_never_read_lose_their_snapshots_before_one_that_reads() {
    const BUDGET_BYTES: u64 = 1 << 20;
    let mut budgeted = Options { snapshot_block: 1024, ..frequent_snapshots() };
    budgeted.fit_to_disk_space(BUDGET_BYTES);
    let unbudgeted = Options { snapshot_block: 1024, ..frequent_snapshots() };
    for (options, bytes_max) in [(budgeted, BUDGET_BYTES / 32 * 18), (unbudgeted, 9 * 150_000)] {
        let cluster = &mut filled(1, options);
        let mut reading = Download::begin(cluster, N0, 2);
        let mut silent = Vec::new();
        for connection in 3..15 {
            overwrite(cluster);
            silent.push(Download::begin(cluster, N0, connection));
            cluster.run_for(POLL_INTERVAL);
            assert!(reading.read_block(cluster));
            let sizes = snapshot_sizes(cluster, N0);
            assert!(sizes.iter().sum::<u64>() <= bytes_max, "{sizes:?}");
        }
        assert!(reading.finish(cluster));
        assert!(!silent.remove(0).finish(cluster));
        assert!(silent.pop().unwrap().finish(cluster));
        audit(cluster);
    }
}

#[test]
fn a_full_disk_gets_the_space_of_a_replaced_snapshot() {
    let cluster = &mut filled(1, frequent_snapshots());
    let download = Download::begin(cluster, N0, 2);
    overwrite(cluster);
    write(cluster, Operation::put(b"newer", b""));
    cluster.member(N0).is_disk_paused = true;
    let above = cluster.node(N0).unwrap().applied();
    cluster.request(N0, ClientRequest::new(1, Admin::Snapshot { above }));
    let pending = &mut cluster.member(N0).pending;
    let position = pending.iter().position(|(_, action)| matches!(action, DiskAction::Create { .. })).unwrap();
    let (op, _) = pending.remove(position).unwrap();
    cluster.member(N0).is_disk_paused = false;
    cluster.step(N0, Input::Disk { op, result: DiskResult::Failed(DiskError::Full) });
    cluster.run_for(Nanos::secs(2));
    assert_eq!(snapshot_sizes(cluster, N0).len(), 1);
    assert!(!download.finish(cluster));
}

#[test]
fn a_download_continues_while_the_member_loads_the_snapshot_of_a_peer() {
    // The memory holds only one state, so the member drops its own.
    let limits = Limits { snapshot_memory_bytes: 180_000, log_memory_bytes: 4000, ..Limits::DEFAULT };
    let cluster = &mut filled(3, Options { limits, ..frequent_snapshots() });
    cluster.stop(N2);
    (0..2).for_each(|_| overwrite(cluster));
    let others = [N0, NodeId(1)];
    others.into_iter().for_each(|id| cluster.stop(id));
    cluster.start(N2).unwrap();
    cluster.run_for(Nanos::secs(1));
    let mut download = Download::begin(cluster, N2, 2);

    others.into_iter().for_each(|id| cluster.start(id).unwrap());
    cluster.member(N2).is_disk_paused = true;
    let has_dropped_state = (0..1000).any(|_| {
        match cluster.perform_disk_operation(N2) {
            Some(input) => cluster.step(N2, input),
            None => cluster.run_for(POLL_INTERVAL),
        }
        !cluster.node(N2).unwrap().serves_stale_reads()
    });
    assert!(has_dropped_state && download.read_block(cluster));

    cluster.member(N2).is_disk_paused = false;
    cluster.finish_iteration(N2);
    cluster.run_for(Nanos::secs(3));
    assert_eq!(cluster.node(N2).unwrap().status().revision, leader(cluster).status().revision);
    assert!(download.finish(cluster));
}

#[test]
fn paused_downloads_keep_their_snapshots_in_memory_until_they_end() {
    let cluster = &mut filled(3, Options { snapshot_interval: 0, ..frequent_snapshots() });
    cluster.step(N2, Input::DiskBlocked { blocked: true });
    let downloads = [2, 3].map(|connection| {
        let download = Download::begin(cluster, N2, connection);
        pause(cluster);
        overwrite(cluster);
        download
    });
    assert!(snapshot_sizes(cluster, N2).is_empty());
    assert!(downloads.into_iter().all(|download| download.finish(cluster)));
    cluster.run_for(Nanos::secs(40));
    assert_eq!(cluster.node(N2).unwrap().data_bytes(), leader(cluster).data_bytes());
}
