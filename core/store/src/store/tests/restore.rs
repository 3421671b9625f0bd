//! Tests of restoring a store: the new values of its counters, what happens to leases, and what a backup contains.

use crate::{
    BackupFilter, Keys, Operation, Store,
    request::{RAISED_REVISION_MAX, encode},
};
use alloc::{collections::BTreeSet, vec, vec::Vec};
use core::slice;
use iosdb_core::{
    Batch, BatchBuilder, Command, Configuration, ConfigurationHistory, ConfigurationSpec, Index, LeaseId,
    NEWEST_FEATURE_LEVEL, Nanos, Node, NodeConfig, NodeId, Options, RamDisk, Revision, Sequence, SessionId, Time,
    Timestamp,
    backup::*,
    service::{CommandResult, Machine, Restorer, SNAPSHOT_COUNTER_MAX, Snapshotter, Timed, Watchable},
};

/// A Unix time in 2026.
const NOON_MICROS: u64 = 1_797_940_800_000_000;
/// The reading of the short clock at that time.
const NOON_REVISION: u64 = 4978971320320;
const TTL: Nanos = Nanos::secs(9);

fn configuration() -> Configuration {
    Configuration::new(ConfigurationSpec { members: (0..3).map(NodeId).collect(), ..Default::default() }).unwrap()
}

fn apply(machine: &mut Machine<Store>, batch: &Batch) -> Vec<CommandResult> {
    let mut results = Vec::new();
    machine.apply(machine.applied().next(), batch, &mut vec![], &mut results);
    results
}

/// Registers a session and executes each operation in it as a request of its own, one millisecond apart.
fn run(machine: &mut Machine<Store>, operations: &[Operation<'_>]) -> SessionId {
    let mut submit = |command: Command| {
        let mut batch = BatchBuilder::default();
        batch.push(&command);
        let timestamp = Timestamp::without_leader(machine.log_time() + Nanos::millis(1));
        apply(machine, &batch.finish(timestamp)).remove(0)
    };
    let CommandResult::Registered { session, .. } = submit(Command::Register) else { panic!("there is no session") };
    for (operation, sequence) in operations.iter().zip(1..) {
        let payload = encode(slice::from_ref(operation)).unwrap();
        submit(Command::Request { session, sequence: Sequence(sequence), acked: Sequence(0), payload });
    }
    session
}

/// A state with two keys, one of which has the given lease.
fn state(lease: LeaseId) -> Machine<Store> {
    let mut machine = Machine::new(Store::default(), Nanos::secs(60));
    let grant = Operation::Grant { lease, ttl: TTL };
    run(&mut machine, &[grant, Operation::put_with_lease(b"b", b"2", lease), Operation::put(b"a", b"1")]);
    machine
}

/// Restores `state`, and applies the batch that starts the restored cluster at the Unix time `micros`.
fn restart_from(state: &Machine<Store>, leases: RestoredLeases, micros: u64) -> Machine<Store> {
    let mut machine = state.clone().prepare_restore(leases);
    start(&mut machine, micros);
    machine
}

/// Applies the start entry of feature level 2 that a leader proposes at the Unix time `micros`.
fn start(machine: &mut Machine<Store>, micros: u64) {
    let highest = if let Origin::Waiting { highest } = machine.origin() { highest } else { 0 };
    apply(machine, &Batch::start(StartEntry::new(highest, micros * 1000, 2)));
}

fn lease_of(machine: &Machine<Store>, key: &[u8]) -> LeaseId {
    machine.service().get(key).unwrap().1.lease
}

/// The remaining bytes of a snapshot in progress.
fn finish_snapshot(mut snapshotter: Snapshotter, machine: &mut Machine<Store>) -> Vec<u8> {
    let mut stream = Vec::new();
    while !snapshotter.is_finished() {
        stream.extend(snapshotter.block(machine, 64, <[u8]>::to_vec).unwrap_or_default());
    }
    stream
}

#[test]
fn restored_members_have_equal_state_before_the_start_batch() {
    let configuration = configuration();
    let restoration = |node: NodeId, leases| {
        Restoration::new(node, &configuration, state(LeaseId(7)), leases, u64::from(node.0)).unwrap()
    };
    let genesis = |node, leases| restoration(node, leases).identity().unwrap().genesis;
    let mut hashes = BTreeSet::new();
    for &node in configuration.members() {
        let mut disk = RamDisk::default();
        for action in restoration(node, RestoredLeases::Keep) {
            disk.perform(&action);
        }
        let config = NodeConfig { node, configuration: configuration.clone(), options: Options::default() };
        let opened = Node::open(config, Store::default(), 1, Time::ZERO, &mut disk).unwrap();
        let status = opened.status();
        assert_eq!((status.applied, status.sessions), (Index(4 + RESTORE_GAP), 0));
        assert_eq!((opened.origin(), opened.service().len()), (Origin::Waiting { highest: 4 }, 2));
        assert_eq!(genesis(node, RestoredLeases::Keep), genesis(NodeId(0), RestoredLeases::Keep));
        assert_ne!(genesis(node, RestoredLeases::Keep), genesis(node, RestoredLeases::Drop));
        hashes.insert(status.state_hash);
    }
    assert_eq!(hashes.len(), 1);
}

#[test]
fn a_backup_can_be_restored_however_far_a_client_has_raised_the_revision() {
    let restore = |state| Restoration::new(NodeId(0), &configuration(), state, RestoredLeases::Keep, 1);
    let mut raised = state(LeaseId(7));
    run(&mut raised, &[Operation::RaiseRevision { revision: RAISED_REVISION_MAX }, Operation::put(b"c", b"3")]);
    assert!(restore(raised).is_some());

    let near_overflow = Store { revision: Revision(SNAPSHOT_COUNTER_MAX - 1), ..Store::default() };
    assert!(restore(Machine::new(near_overflow, Nanos::secs(60))).is_none());
}

#[test]
fn repeated_restores_never_reuse_revisions_or_lease_ids() {
    let mut backups = vec![state(LeaseId(7))];
    let mut last = (Revision(0), LeaseId::NONE, SessionId { index: Index::ZERO, position: 0 });
    for round in 0..40 {
        // Restores are 20 ticks of the clock apart. They use both the original backup and backups of restored clusters.
        let mut machine = restart_from(
            &backups[round * 7 % 5 % backups.len()],
            RestoredLeases::Keep,
            NOON_MICROS + 250 * round as u64,
        );
        let revision = machine.revision();
        let lease = lease_of(&machine, b"b");
        let session = run(&mut machine, &[Operation::put(b"a", b"2")]);
        assert!(revision > last.0 && lease > last.1 && session > last.2, "round {round}");
        let session = run(&mut machine, &[Operation::Grant { lease: LeaseId::NONE, ttl: TTL }]);
        let granted = machine.service().leases().max().unwrap();
        assert!(granted > lease && granted.0.max(machine.revision().0).max(session.index.0) < LONG_REVISION_MIN);
        last = (machine.revision(), granted, session);
        backups.push(machine);
    }
}

#[test]
fn start_batch_applies_only_once_and_only_after_a_restore() {
    let mut machine = restart_from(&state(LeaseId(7)), RestoredLeases::Keep, NOON_MICROS);
    assert_eq!(
        (machine.revision(), machine.service().oldest_revision()),
        (Revision(NOON_REVISION), Revision(NOON_REVISION))
    );
    for machine in [&mut machine, &mut state(LeaseId(7))] {
        let hash = machine.state_hash();
        start(machine, NOON_MICROS + 1_000_000);
        assert_eq!(machine.state_hash(), hash);
    }
}

const YEAR_MICROS: u64 = 31_557_600_000_000;

#[test]
fn revisions_have_at_most_14_digits_for_30_years_and_with_any_wrong_clock() {
    let mut previous = Revision(0);
    for year in 0..=35 {
        let revision =
            restart_from(&state(LeaseId(7)), RestoredLeases::Keep, NOON_MICROS + year * YEAR_MICROS).revision();
        assert!(revision > previous && revision.0 < LONG_REVISION_MIN, "{revision} after {year} years");
        previous = revision;
    }
    for micros in [0, NOON_MICROS - 3 * YEAR_MICROS, NOON_MICROS + 100 * YEAR_MICROS, u64::MAX / 1000] {
        let revision = restart_from(&state(LeaseId(7)), RestoredLeases::Keep, micros).revision();
        assert!(revision.0 < NOON_REVISION, "{revision} at {micros}");
    }
}

#[test]
fn start_entries_of_the_first_release_keep_their_meaning() {
    for (micros, revision) in
        [(NOON_MICROS, NOON_MICROS), (5, 4 + RESTORE_GAP + 5), ((1 << 40) + 9, 4 + RESTORE_GAP + 9)]
    {
        let bytes = [&[4][..], &(micros * 1000).to_le_bytes()].concat();
        let mut machine = state(LeaseId(7)).prepare_restore(RestoredLeases::Keep);
        apply(&mut machine, &Batch::decode(bytes.into()).unwrap());
        assert_eq!(machine.revision(), Revision(revision));
    }
}

#[test]
fn start_entry_with_a_number_has_a_fixed_encoding_and_needs_level_2() {
    let batch = Batch::start(StartEntry { unix_ns: 1, first: 2, level: 2 });
    assert_eq!(batch.bytes()[..], [6, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(batch.feature_level(), 2);
    let mut machine = state(LeaseId(7)).prepare_restore(RestoredLeases::Keep);
    apply(&mut machine, &batch);
    assert_eq!(machine.revision(), Revision(5), "the number is below the backup, so it must be ignored");
    let near_overflow = [&batch.bytes()[..9], &u64::MAX.to_le_bytes()].concat();
    assert!(Batch::decode(near_overflow.into()).is_err());
}

#[test]
fn data_with_long_revisions_keeps_them() {
    let mut backup = state(LeaseId(7));
    run(&mut backup, &[Operation::RaiseRevision { revision: Revision(NOON_MICROS - 1000) }]);
    for micros in [NOON_MICROS, NOON_MICROS + 20] {
        assert_eq!(restart_from(&backup, RestoredLeases::Keep, micros).revision(), Revision(micros));
    }
}

#[test]
fn start_entry_with_a_level_has_a_fixed_encoding() {
    let entry = StartEntry { unix_ns: 1, first: 2, level: 3 };
    let bytes = [7, 3, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(Batch::start(entry).bytes()[..], bytes);
    assert_eq!(Batch::decode(bytes.to_vec().into()).unwrap().as_start(), Some(entry));
    for level in [0, 1, 2, NEWEST_FEATURE_LEVEL as u8 + 1] {
        assert!(Batch::decode([&[7, level], &bytes[2..]].concat().into()).is_err(), "level {level}");
    }
}

#[test]
fn a_start_entry_has_the_level_that_its_leader_has_chosen() {
    for highest in [4, NOON_MICROS] {
        let level = |level| Batch::start(StartEntry::new(highest, NOON_MICROS * 1000, level)).feature_level();
        assert_eq!([1, 2, 3].map(level), [1, 2, 3]);
    }
}

#[test]
fn a_restore_does_not_issue_the_lease_ids_that_the_old_cluster_has_issued_after_the_backup() {
    // After 75 million entries, the ids of a cluster below level 3 have reached the reading of the clock.
    let issued_later = LeaseId(NOON_REVISION)..LeaseId(NOON_REVISION + (1 << 32));
    let mut ids = BTreeSet::new();
    // All of these times are within one tick of the clock.
    for unix_ns in NOON_MICROS * 1000 - 9..=NOON_MICROS * 1000 {
        let mut machine = state(LeaseId(7)).prepare_restore(RestoredLeases::Keep);
        apply(&mut machine, &Batch::start(StartEntry::new(4, unix_ns, NEWEST_FEATURE_LEVEL)));
        let lease = lease_of(&machine, b"b");
        assert!(machine.service().leases().eq([lease]));
        assert!(!issued_later.contains(&lease) && ids.insert(lease), "{lease} is issued twice");
    }
}

#[test]
fn revisions_continue_above_backup_despite_wrong_clock() {
    for highest in [1, NOON_REVISION, LONG_REVISION_MIN, NOON_MICROS, 1 << 52] {
        for unix_ns in [0, 60_000_000_000, (NOON_MICROS - 1) * 1000, NOON_MICROS * 1000, u64::MAX] {
            let first = first_restored_number(highest, unix_ns);
            assert!(first > highest && first < 1 << 53, "{highest} at {unix_ns}");
            assert!(first_number_from_clock(highest, unix_ns).is_some() || first >= highest + RESTORE_GAP);
        }
    }
    assert!(
        first_restored_number(1 << 52, (NOON_MICROS + 5) * 1000) > first_restored_number(1 << 52, NOON_MICROS * 1000)
    );
}

#[test]
fn restored_leases_get_new_ids_and_full_ttl_unless_dropped() {
    // `NOON_MICROS` is also the first value of the restored cluster's lease id counter.
    for old in [LeaseId(7), LeaseId(NOON_MICROS)] {
        let mut machine = restart_from(&state(old), RestoredLeases::Keep, NOON_MICROS);
        let new = lease_of(&machine, b"b");
        let end = machine.log_time() + TTL;
        assert!(new != old && machine.service().leases().eq([new]));
        assert_eq!(machine.service().next_expiry(), Some(end));
        run(&mut machine, &[Operation::Revoke { lease: old }]);
        assert_eq!(machine.service().get(b"b").unwrap().0, b"2");
        apply(&mut machine, &BatchBuilder::default().finish(Timestamp::without_leader(end)));
        assert_eq!((machine.service().get(b"b"), machine.service().len()), (None, 1));
    }
    let machine = restart_from(&state(LeaseId(7)), RestoredLeases::Drop, NOON_MICROS);
    assert_eq!((machine.service().len(), machine.service().next_expiry()), (1, None));
}

#[test]
fn snapshot_ignores_later_batches_whether_begun_before_or_after_the_start_batch() {
    let history = ConfigurationHistory::new(configuration());
    let mut machine = state(LeaseId(7)).prepare_restore(RestoredLeases::Keep);
    for _ in 0..2 {
        let before = machine.clone();
        let snapshotter = Snapshotter::begin(&mut machine, &history);
        start(&mut machine, NOON_MICROS);
        run(&mut machine, &[Operation::put(b"a", b"2")]);
        let mut restorer = Restorer::begin(&before, &configuration());
        restorer.feed(&finish_snapshot(snapshotter, &mut machine)).unwrap();
        let (restored, _) = restorer.finish(before.applied(), before.state_hash()).unwrap();
        assert_eq!((restored.origin(), restored.service()), (before.origin(), before.service()));
    }
}

#[test]
fn a_backup_has_only_the_current_state_and_restores_like_the_whole_snapshot() {
    let mut machine = state(LeaseId(7));
    let delete = Operation::Delete { keys: Keys::One(b"c"), limit: 1, previous: true };
    run(&mut machine, &[Operation::put(b"c", b"secret"), delete, Operation::put(b"a", b"now")]);
    let snapshotter = Snapshotter::begin(&mut machine, &ConfigurationHistory::new(configuration()));
    let whole = finish_snapshot(snapshotter, &mut machine);
    let secrets = |bytes: &[u8]| bytes.windows(6).filter(|window| window == b"secret").count();
    assert_eq!(secrets(&whole), 2, "in a reply and in the history");
    for size in [1, 7, whole.len()] {
        let mut filter = BackupFilter::default();
        let backup: Vec<u8> = whole.chunks(size).flat_map(|block| filter.feed(block).unwrap()).collect();
        assert_eq!((secrets(&backup), filter.finish()), (0, Ok([0; 4])));
        let mut restorer = Restorer::begin(&machine, &configuration());
        restorer.feed(&backup).unwrap();
        let restored = restorer.finish_backup(machine.applied()).unwrap();
        assert_eq!(
            restart_from(&restored, RestoredLeases::Keep, NOON_MICROS),
            restart_from(&machine, RestoredLeases::Keep, NOON_MICROS)
        );
    }
    let mut filter = BackupFilter::default();
    filter.feed(&whole[..whole.len() - 1]).unwrap();
    assert!(filter.finish().is_err() && BackupFilter::default().feed(&[0xff; 4]).is_err());
}
