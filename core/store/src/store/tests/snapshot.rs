//! Tests of snapshots: taking them in steps under load, restoring them, and rejecting invalid data.

use crate::{Operation, Store, request::encode};
use alloc::{vec, vec::Vec};
use iosdb_core::{
    Batch, BatchBuilder, Command, Configuration, ConfigurationHistory, ConfigurationSpec, Index, Nanos, NodeId,
    Sequence, SessionId, Time, Timestamp, View,
    service::{CommandResult, Machine, Service, *},
};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

fn timestamp(millis: u64) -> Timestamp {
    Timestamp {
        time: Time::ZERO + Nanos::millis(millis),
        view: View { round: 1, node: NodeId(1) },
        base_index: Index::ZERO,
        wall_clock_time: iosdb_core::UnixTime::UNKNOWN,
        has_clock_stepped: false,
    }
}

/// A state machine that is fed random batches.
struct Workload<S> {
    machine: Machine<S>,
    history: ConfigurationHistory,
    rng: ChaCha8Rng,
    sessions: Vec<(SessionId, u64)>,
    time_ms: u64,
}

impl<S: Service> Workload<S> {
    fn new(service: S, seed: u64) -> Self {
        let spec = ConfigurationSpec { session_ttl: Nanos::millis(500), ..ConfigurationSpec::default() };
        let configuration = Configuration::new(spec).unwrap();
        Self {
            machine: Machine::new(service, configuration.session_ttl()),
            history: ConfigurationHistory::new(configuration),
            rng: ChaCha8Rng::seed_from_u64(seed),
            sessions: vec![],
            time_ms: 0,
        }
    }

    fn random_below(&mut self, limit: u64) -> u64 {
        self.rng.next_u64() % limit
    }

    fn apply_random_batch(&mut self) {
        self.time_ms += self.random_below(40);
        let mut builder = BatchBuilder::default();
        for _ in 0..=self.random_below(3) {
            let command = self.random_command();
            builder.push(&command);
        }
        self.apply_batch(&builder.finish(timestamp(self.time_ms)));
    }

    fn random_command(&mut self) -> Command {
        if self.sessions.is_empty() || self.random_below(6) == 0 {
            return Command::Register;
        }
        let session_index = self.random_below(self.sessions.len() as u64) as usize;
        let (session, sequence) = self.sessions[session_index];
        if self.random_below(20) == 0 {
            return Command::Close { session };
        }
        self.sessions[session_index].1 += 1;
        let key = vec![b'k'; 1 + self.random_below(30) as usize];
        let value = vec![b'v'; self.random_below(90) as usize];
        let payload = match self.random_below(4) {
            0 => encode(&[Operation::delete(&key)]),
            1 => encode(&[Operation::get(&key)]),
            _ => encode(&[Operation::put(&key, &value)]),
        };
        // Sometimes the client acknowledges replies to requests that it has not even sent.
        let acked = Sequence(if self.random_below(50) == 0 { u64::MAX } else { self.random_below(sequence + 1) });
        Command::Request { session, sequence: Sequence(sequence + 1), acked, payload: payload.unwrap() }
    }

    fn apply_batch(&mut self, batch: &Batch) {
        let index = self.machine.applied().next();
        let mut results = vec![];
        self.machine.apply(index, batch, &mut vec![], &mut results);
        for result in results {
            if let CommandResult::Registered { session, .. } = result {
                self.sessions.push((session, 0));
            }
        }
    }

    /// Takes a snapshot in blocks of `size` bytes, and applies `batches_per_block` batches after each block.
    fn snapshot(&mut self, size: usize, batches_per_block: u64) -> Vec<Vec<u8>> {
        let mut snapshot = Snapshotter::begin(&mut self.machine, &self.history);
        let mut blocks = vec![];
        while !snapshot.is_finished() {
            blocks.extend(snapshot.block(&mut self.machine, size, <[u8]>::to_vec));
            (0..batches_per_block).for_each(|_| self.apply_random_batch());
        }
        assert!(blocks.iter().rev().skip(1).all(|block| block.len() == size));
        blocks
    }

    fn restore(&self, blocks: &[Vec<u8>]) -> Result<Restorer<S>, SnapshotError> {
        let mut restorer = Restorer::begin(&self.machine, self.history.latest());
        blocks.iter().try_for_each(|block| restorer.feed(block)).map(|()| restorer)
    }
}

#[test]
fn incremental_snapshot_under_load_equals_atomic_snapshot() {
    for seed in 0..60 {
        let mut workload = Workload::new(Store::default(), seed);
        (0..seed * 2).for_each(|_| workload.apply_random_batch());
        let index = workload.machine.applied();
        let state_hash = workload.machine.state_hash();
        let at_once = workload.snapshot(1 << 20, 0).concat();
        let original = workload.machine.clone();
        let size = 32 + workload.random_below(200) as usize;
        let batches_per_block = workload.random_below(4);
        let blocks = workload.snapshot(size, batches_per_block);
        assert_eq!(blocks.concat(), at_once, "seed {seed}");

        let (mut restored, history) = workload.restore(&blocks).unwrap().finish(index, state_hash).unwrap();
        assert_eq!(history, workload.history);
        assert_eq!(restored.state_hash(), original.state_hash(), "seed {seed}");
        // The restored machine has the same sessions, with the same replies and the same expiry.
        let mut original = original;
        let mut replay = Workload { sessions: workload.sessions.clone(), ..Workload::new(Store::default(), !seed) };
        replay.time_ms = workload.time_ms;
        for _ in 0..30 {
            let mut builder = BatchBuilder::default();
            (0..3).for_each(|_| builder.push(&replay.random_command()));
            replay.time_ms += replay.random_below(60);
            let batch = builder.finish(timestamp(replay.time_ms));
            let index = original.applied().next();
            let mut original_responses = vec![];
            let mut restored_responses = vec![];
            original.apply(index, &batch, &mut vec![], &mut original_responses);
            restored.apply(index, &batch, &mut vec![], &mut restored_responses);
            assert_eq!(original_responses, restored_responses, "seed {seed} at {index}");
            assert_eq!(original.state_hash(), restored.state_hash(), "seed {seed} at {index}");
        }
    }
}

#[test]
fn aborted_snapshot_leaves_the_machine_unchanged() {
    let mut workload = Workload::new(Store::default(), 7);
    (0..50).for_each(|_| workload.apply_random_batch());
    let before = workload.machine.clone();
    let mut snapshot = Snapshotter::begin(&mut workload.machine, &workload.history);
    assert!(snapshot.block(&mut workload.machine, 64, |_| ()).is_some());
    workload.machine.snapshot_end();
    assert_eq!(workload.machine, before);
}

#[test]
fn a_service_without_state_has_a_snapshot_too() {
    let mut workload = Workload::new((), 1);
    (0..10).for_each(|_| workload.apply_random_batch());
    let index = workload.machine.applied();
    let state_hash = workload.machine.state_hash();
    let blocks = workload.snapshot(100, 1);
    let (restored, _) = workload.restore(&blocks).unwrap().finish(index, state_hash).unwrap();
    assert_eq!(restored.state_hash(), state_hash);
}

#[test]
fn a_repeated_key_is_rejected() {
    let mut harness = super::Harness::default();
    harness.run(&[Operation::put(b"~", b"")]);
    let mut copy = harness.store.blank();
    let parts = super::timestamps::snapshot_parts(&mut harness.store);
    let entry = parts.iter().position(|part| part.contains(&b'~') && !crate::store::snapshot::is_change(part)).unwrap();
    assert!(parts[..=entry].iter().all(|part| copy.restore(part)));
    assert!(!copy.restore(&parts[entry]));
}

#[test]
#[ignore = "nightly"]
fn corrupt_snapshot_stream_is_rejected() {
    let mut workload = Workload::new(Store::default(), 3);
    (0..60).for_each(|_| workload.apply_random_batch());
    let index = workload.machine.applied();
    let state_hash = workload.machine.state_hash();
    let whole = workload.snapshot(1 << 20, 0).concat();
    let is_accepted = |bytes: &[u8]| {
        let restorer = workload.restore(&[bytes.to_vec()]);
        restorer.and_then(|restorer| restorer.finish(index, state_hash)).is_ok()
    };
    assert!(is_accepted(&whole));
    for offset in 0..whole.len() {
        assert!(!is_accepted(&whole[..offset]), "cut at {offset}");
        for bit in [0, 3, 7] {
            let mut corrupted = whole.clone();
            corrupted[offset] ^= 1 << bit;
            assert!(!is_accepted(&corrupted), "bit {bit} of byte {offset}");
        }
    }
    let mut longer = whole.clone();
    longer.push(0);
    assert!(!is_accepted(&longer));
}
