//! Tests that snapshots need no memory for a second copy of the state. See `core/node/src/node/snapshot_memory.rs`.

use iosdb_core::{
    Capacity, Configuration, ConfigurationSpec, DiskAction, DiskError, DiskResult, FIRST_FEATURE_LEVEL, FileId, Input,
    Limits, NEWEST_FEATURE_LEVEL, Nanos, NodeEvent, NodeId, NodeStep, OpenError, Options, Output,
    PREVIOUS_FEATURE_LEVEL, RamCluster, StepObserver,
    message::{Admin, Body, ClientRequest, ClientResponse, DurableSnapshot, Hello, PeerMessage, ReadMode, Rejection},
    service::{Costs, Machine, Restorer},
};
use iosdb_store::{Operation, Store, encode_list};

const N0: NodeId = NodeId(0);
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

const KEYS: usize = 100;
const VALUE_BYTES: usize = 1000;
/// The state takes about 120,000 bytes, and the history the rest.
const SERVICE_BYTES: u64 = 130_000;
const MEMORY_BYTES: u64 = SERVICE_BYTES + 20_000;
const BLOCK_BYTES: u32 = 8192;

type Cluster = RamCluster<Store, Events>;

#[derive(Default)]
struct Events {
    dropped_states: usize,
    snapshots_of_n0: usize,
    hello_of_n2: Option<Hello>,
}

impl StepObserver for Events {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            match output {
                Output::Event(NodeEvent::StateDropped { .. }) => self.dropped_states += 1,
                Output::Event(NodeEvent::SnapshotTaken { .. }) if step.node == N0 => self.snapshots_of_n0 += 1,
                Output::Send { message: PeerMessage::Hello(hello), .. } if step.node == N2 => {
                    self.hello_of_n2 = Some(Hello::clone(hello));
                }
                _ => {}
            }
        }
    }
}

fn capacity(service_bytes: u64) -> Option<Capacity> {
    Some(Capacity { quota_bytes: service_bytes, service_bytes, ..Capacity::UNLIMITED })
}

fn options() -> Options {
    Options {
        capacity: capacity(SERVICE_BYTES / 2),
        upgraded_capacity: capacity(SERVICE_BYTES),
        limits: Limits { snapshot_memory_bytes: MEMORY_BYTES as usize, log_memory_bytes: 4000, ..Limits::DEFAULT },
        snapshot_block: BLOCK_BYTES,
        snapshot_interval: 0,
        max_batch: 1,
        scrub_pause: Nanos::ZERO,
        ..Options::default()
    }
}

/// Options with which a new cluster stays at the first feature level.
fn first_level_options() -> Options {
    Options { upgraded_capacity: None, ..options() }
}

fn formatted(options: Options) -> Cluster {
    let spec = ConfigurationSpec { members: (0..3).map(NodeId).collect(), ..Default::default() };
    let store = Store::new(iosdb_store::Limits { compacted_bytes_max: 0, ..Default::default() });
    Cluster::formatted(Configuration::new(spec).unwrap(), options, store, Events::default())
}

fn started(options: Options) -> Cluster {
    let mut cluster = formatted(options);
    cluster.start_all();
    cluster.run_for(Nanos::secs(2));
    cluster
}

fn put(cluster: &mut Cluster, key: usize, byte: u8) {
    let key = format!("{key:03}");
    cluster.write(N0, encode_list(&[Operation::put(key.as_bytes(), &[byte; VALUE_BYTES])]).into());
}

/// A full cluster. `N0` leads.
fn full(options: Options) -> Cluster {
    let mut cluster = started(options);
    (0..KEYS).for_each(|key| put(&mut cluster, key, 1));
    cluster.run_for(Nanos::secs(1));
    cluster
}

fn quotas(cluster: &Cluster) -> Vec<u64> {
    cluster.nodes().map(|node| node.report().usage.state.limit).collect()
}

fn request_snapshot(cluster: &mut Cluster, id: NodeId) -> Result<Option<DurableSnapshot>, Rejection> {
    let above = cluster.node(id).unwrap().applied();
    match cluster.request(id, ClientRequest::new(1, Admin::Snapshot { above })).unwrap() {
        ClientResponse::Snapshot { snapshot, .. } => Ok(snapshot.map(|snapshot| *snapshot)),
        ClientResponse::Rejected { rejection, .. } => Err(rejection),
        other => panic!("{other:?}"),
    }
}

/// Copies a snapshot as a backup does, and restores it.
fn download(cluster: &mut Cluster, id: NodeId, snapshot: DurableSnapshot) -> Store {
    let meta = snapshot.meta;
    let mut restorer = Restorer::begin_foreign(Machine::new(Store::default(), Nanos::secs(1)));
    for number in 0..meta.blocks() {
        let response = cluster.request(id, ClientRequest::new(1, Admin::SnapshotBlock { meta, number }));
        let Some(ClientResponse::SnapshotBlock { payload, .. }) = response else { panic!("{response:?}") };
        restorer.feed(&payload).unwrap();
        assert!(cluster.node(id).unwrap().data_bytes() <= MEMORY_BYTES);
    }
    restorer.finish(meta.index, meta.state_hash).unwrap().0.service().clone()
}

fn has_only_values_of(store: &Store, byte: u8) -> bool {
    store.len() == KEYS && store.iter().all(|pair| pair.value == [byte; VALUE_BYTES])
}

// ---- The larger capacity.

#[test]
fn a_new_cluster_starts_with_the_larger_capacity_and_locks_the_old_version_out() {
    let cluster = &mut started(options());
    assert_eq!(quotas(cluster), [SERVICE_BYTES; 3]);
    let membership = cluster.node(N2).unwrap().membership();
    assert_eq!((membership.level, membership.in_force.epoch.0), (NEWEST_FEATURE_LEVEL, 0));
    cluster.stop(N2);
    cluster.options.level = PREVIOUS_FEATURE_LEVEL;
    assert_eq!(cluster.start(N2), Err(OpenError::FeatureLevel(NEWEST_FEATURE_LEVEL)));
}

#[test]
fn a_new_cluster_starts_at_the_level_of_its_oldest_binary() {
    let cluster = &mut formatted(Options { level: PREVIOUS_FEATURE_LEVEL, ..options() });
    cluster.start(N2).unwrap();
    cluster.options = options();
    [N0, N1].into_iter().for_each(|id| cluster.start(id).unwrap());
    cluster.run_for(Nanos::secs(2));
    assert_eq!(quotas(cluster), [SERVICE_BYTES; 3]);
    assert!(cluster.nodes().all(|node| node.membership().level == PREVIOUS_FEATURE_LEVEL));

    cluster.stop(N0);
    cluster.options.level = PREVIOUS_FEATURE_LEVEL;
    assert_eq!(cluster.start(N0), Ok(()));
}

#[test]
fn a_binary_older_than_the_previous_release_gets_no_link_even_at_the_first_level() {
    let cluster = &mut started(first_level_options());
    assert_eq!(cluster.node(N0).unwrap().membership().level, FIRST_FEATURE_LEVEL);
    let hello = cluster.observer.hello_of_n2.clone().unwrap();
    // The real `Hello` of N2 must not arrive.
    cluster.queues_hellos = true;
    for (level, is_linked) in [(PREVIOUS_FEATURE_LEVEL, true), (PREVIOUS_FEATURE_LEVEL - 1, false)] {
        let hello = Hello { feature_levels: (FIRST_FEATURE_LEVEL, level), ..hello.clone() };
        cluster.step(N0, Input::Link { peer: N2, up: false });
        cluster.step(N0, Input::Link { peer: N2, up: true });
        cluster.step(N0, Input::Peer { from: N2, message: PeerMessage::Hello(Box::new(hello)) });
        assert_eq!(cluster.node(N0).unwrap().is_linked(N2), is_linked, "level {level}");
    }
}

#[test]
fn an_existing_cluster_gets_the_larger_capacity_only_when_its_level_is_raised() {
    let cluster = &mut started(first_level_options());
    cluster.options = options();
    for id in [N2, N1, N0] {
        cluster.stop(id);
        cluster.start(id).unwrap();
        cluster.run_for(Nanos::secs(3));
    }
    assert_eq!(quotas(cluster), [SERVICE_BYTES / 2; 3]);

    let leader = cluster.node(N0).unwrap().leader().unwrap();
    let edit = iosdb_core::Edit { level: NEWEST_FEATURE_LEVEL, ..Default::default() };
    let change = Box::new(cluster.node(leader).unwrap().membership().edited(&edit).unwrap().unwrap());
    cluster.request(leader, ClientRequest::new(1, Admin::ChangeMembers { change, force: false }));
    cluster.run_for(Nanos::secs(3));
    assert_eq!(quotas(cluster), [SERVICE_BYTES; 3]);
}

// ---- Taking a snapshot.

/// Starts a snapshot at `N0`, and overwrites all keys from the last to the first, so that the snapshot needs each old
/// value for as long as possible. The disk of `N0` writes one block of the snapshot for every `puts_per_block` puts.
/// Returns the number of puts that `N0` has executed while its snapshot was unfinished.
fn overwrite_during_snapshot(cluster: &mut Cluster, puts_per_block: usize) -> usize {
    let is_snapshot = |action: &DiskAction| matches!(action.file(), FileId::Snapshot(_));
    let session = cluster.register(N0);
    let revision_before = cluster.node(N0).unwrap().status().revision;
    let mut executed = 0;
    cluster.member(N0).is_disk_paused = true;
    assert_eq!(request_snapshot(cluster, N0), Ok(None));
    for (number, key) in (0..KEYS).rev().enumerate() {
        let payload = encode_list(&[Operation::put(format!("{key:03}").as_bytes(), &[2; VALUE_BYTES])]).into();
        let sequence = iosdb_core::Sequence(number as u64 + 1);
        let acked = iosdb_core::Sequence(number as u64);
        let body = Body::Write { session, sequence, acked, timeout: Nanos::secs(60), payload };
        let connection = iosdb_core::ConnectionId(1);
        cluster.step(N0, Input::Client { connection, request: ClientRequest::new(0, body) });
        cluster.settle();
        let mut may_write_block = number % puts_per_block == 0;
        while let Some(position) =
            cluster.member(N0).pending.iter().position(|(_, action)| may_write_block || !is_snapshot(action))
        {
            let (op, action) = cluster.member(N0).pending.remove(position).unwrap();
            may_write_block &= !is_snapshot(&action);
            let result = cluster.member(N0).disk.perform(&action);
            cluster.step(N0, Input::Disk { op, result });
            cluster.settle();
        }
        let node = cluster.node(N0).unwrap();
        // One batch may exceed the limit.
        assert!(node.data_bytes() <= MEMORY_BYTES + 2 * VALUE_BYTES as u64, "{} bytes", node.data_bytes());
        if cluster.observer.snapshots_of_n0 == 0 {
            executed = (node.status().revision.0 - revision_before.0) as usize;
        }
    }
    cluster.member(N0).is_disk_paused = false;
    cluster.finish_iteration(N0);
    cluster.run_for(Nanos::secs(1));
    executed
}

#[test]
fn overwritten_values_are_written_first_so_that_writes_do_not_wait() {
    let cluster = &mut full(options());
    // The snapshot has about 14 blocks. Without the reordering, the writes would wait after about 25 puts.
    let executed = overwrite_during_snapshot(cluster, 6);
    assert!(executed > 75, "{executed}");
    let snapshot = cluster.node(N0).unwrap().durable_snapshot().unwrap();
    assert!(has_only_values_of(&download(cluster, N0, snapshot), 1));

    cluster.stop(N0);
    cluster.start(N0).unwrap();
    cluster.run_for(Nanos::secs(3));
    assert!(cluster.nodes().all(|node| has_only_values_of(node.service(), 2)));
}

#[test]
fn writes_wait_for_a_snapshot_that_cannot_keep_up() {
    let cluster = &mut full(options());
    let executed = overwrite_during_snapshot(cluster, 50);
    assert!(executed < 60, "{executed}");
    assert_eq!(cluster.observer.snapshots_of_n0, 1);
    assert!(cluster.nodes().all(|node| has_only_values_of(node.service(), 2)));
}

#[test]
fn below_level_2_a_snapshot_stays_in_the_order_that_the_old_version_reads() {
    let snapshot_with = |puts_per_block: Option<usize>| {
        let cluster = &mut full(Options { capacity: capacity(SERVICE_BYTES), ..first_level_options() });
        if let Some(puts_per_block) = puts_per_block {
            overwrite_during_snapshot(cluster, puts_per_block);
        } else {
            cluster.register(N0);
            request_snapshot(cluster, N0).unwrap();
        }
        cluster.node(N0).unwrap().durable_snapshot().unwrap().meta
    };
    assert_eq!(snapshot_with(Some(6)), snapshot_with(None));
}

// ---- Receiving a snapshot.

/// A full cluster in which `N2` has missed an overwrite of every key, and the others have compacted their logs. `N2`
/// has just started, and its disk is paused.
fn with_lagging_member(options: Options) -> Cluster {
    let mut cluster = full(options);
    request_snapshot(&mut cluster, N2).unwrap();
    cluster.stop(N2);
    (0..KEYS).for_each(|key| put(&mut cluster, key, 2));
    cluster.run_for(Nanos::secs(1));
    [N0, N1].into_iter().for_each(|id| drop(request_snapshot(&mut cluster, id)));
    cluster.start(N2).unwrap();
    cluster.member(N2).is_disk_paused = true;
    cluster
}

/// Lets the disk of `N2` perform one operation, or lets some time pass if it has none.
fn advance(cluster: &mut Cluster) {
    match cluster.perform_disk_operation(N2) {
        Some(input) => cluster.step(N2, input),
        None => cluster.run_for(Nanos::millis(20)),
    }
    cluster.settle();
    let bytes = cluster.node(N2).unwrap().data_bytes();
    assert!(bytes <= cluster.options.limits.snapshot_memory_bytes as u64, "{bytes} bytes");
}

fn advance_until(cluster: &mut Cluster, is_reached: impl Fn(&Cluster) -> bool) -> usize {
    let steps = (0..1000).position(|_| {
        is_reached(cluster) || {
            advance(cluster);
            false
        }
    });
    steps.expect("the condition is reached")
}

fn has_dropped_state(cluster: &Cluster) -> bool {
    cluster.observer.dropped_states > 0
}

fn has_caught_up(cluster: &Cluster) -> bool {
    let node = cluster.node(N2).unwrap();
    node.serves_stale_reads() && has_only_values_of(node.service(), 2)
}

#[test]
fn a_member_with_enough_memory_keeps_its_state_while_it_receives_a_snapshot() {
    let limits = Limits { snapshot_memory_bytes: 2 * SERVICE_BYTES as usize, ..options().limits };
    let cluster = &mut with_lagging_member(Options { limits, ..options() });
    advance_until(cluster, has_caught_up);
    assert!(!has_dropped_state(cluster));
}

#[test]
fn a_member_without_a_state_serves_no_reads_and_needs_no_peer_to_load_the_snapshot() {
    let cluster = &mut with_lagging_member(options());
    advance_until(cluster, has_dropped_state);
    let payload = encode_list(&[Operation::get(b"000")]).into();
    let response = cluster.request(N2, ClientRequest::new(1, Body::Read { mode: ReadMode::Stale, payload }));
    assert!(matches!(response, Some(ClientResponse::Rejected { rejection: Rejection::NotReady, .. })), "{response:?}");

    [N0, N1].into_iter().for_each(|id| cluster.stop(id));
    advance_until(cluster, has_caught_up);
    assert_eq!(cluster.observer.dropped_states, 1);
}

#[test]
fn a_crash_after_any_disk_operation_leaves_the_old_state_or_the_new_one() {
    let start = with_lagging_member(options());
    let step_count = advance_until(&mut with_lagging_member(options()), has_caught_up);
    let mut running = start;
    let mut crashes_without_state = 0;
    for _ in 0..step_count {
        advance(&mut running);
        crashes_without_state += usize::from(has_dropped_state(&running) && !has_caught_up(&running));
        let crashed = &mut formatted(options());
        crashed.now = running.now;
        crashed.member(N2).disk = running.member(N2).disk.clone();
        crashed.start(N2).unwrap();
        let store = crashed.node(N2).unwrap().service();
        assert!(has_only_values_of(store, 1) || has_only_values_of(store, 2));
    }
    assert!(crashes_without_state > 10, "{crashes_without_state}");
}

#[test]
fn a_snapshot_that_cannot_be_read_back_is_fetched_again() {
    for failure in [DiskResult::Read(vec![0; 100].into()), DiskResult::Failed(DiskError::Io)] {
        let cluster = &mut with_lagging_member(options());
        advance_until(cluster, has_dropped_state);
        while let Some((op, action)) = cluster.member(N2).pending.pop_front() {
            let is_read = matches!(action, DiskAction::Read { .. });
            let result = if is_read { failure.clone() } else { cluster.member(N2).disk.perform(&action) };
            cluster.step(N2, Input::Disk { op, result });
        }
        assert!(!cluster.node(N2).unwrap().serves_stale_reads());
        advance_until(cluster, has_caught_up);
    }
}

// ---- A backup from a member that cannot write.

#[test]
fn a_member_with_a_blocked_disk_gives_a_backup_that_does_not_fit_into_its_memory() {
    let cluster = &mut full(options());
    cluster.member(N2).is_disk_paused = true;
    cluster.step(N2, Input::DiskBlocked { blocked: true });
    assert_eq!(request_snapshot(cluster, N2), Ok(None));
    let snapshot = request_snapshot(cluster, N2).unwrap().unwrap();
    assert!(snapshot.meta.length > MEMORY_BYTES - cluster.node(N2).unwrap().service().size());
    for _ in 0..2 {
        assert!(has_only_values_of(&download(cluster, N2, snapshot), 1));
    }
}

#[test]
fn a_backup_in_memory_is_rejected_before_it_holds_up_the_log() {
    let cluster = &mut full(options());
    cluster.step(N2, Input::DiskBlocked { blocked: true });
    assert_eq!(request_snapshot(cluster, N2), Ok(None));
    (0..KEYS).for_each(|key| put(cluster, key, 2));
    cluster.run_for(Nanos::millis(200));
    assert!(has_caught_up(cluster) && cluster.node(N2).unwrap().data_bytes() <= MEMORY_BYTES);
    let rejection = request_snapshot(cluster, N2).unwrap_err().to_string();
    assert!(rejection.contains("Take the backup from another member"), "{rejection}");
}
