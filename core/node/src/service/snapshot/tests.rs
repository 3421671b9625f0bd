//! Tests of the head of a snapshot. Whole snapshots, taken under load, are covered by the store's tests.

use super::*;
use crate::{
    batch::Batch,
    ids::{DataDirectoryId, Epoch},
    service::tape::RecordingService,
    time::Time,
};
use alloc::vec;

struct Fixture {
    machine: Machine<RecordingService>,
    history: ConfigurationHistory,
}

impl Fixture {
    fn new() -> Self {
        let configuration = Configuration::new(ConfigurationSpec::default()).unwrap();
        let machine = Machine::new(RecordingService::default(), configuration.session_ttl());
        Self { machine, history: ConfigurationHistory::new(configuration) }
    }

    fn apply(&mut self) {
        self.machine.apply(self.machine.applied().next(), &Batch::noop(), &mut vec![], &mut vec![]);
    }

    fn snapshot(&mut self) -> Vec<Vec<u8>> {
        let mut snapshot = Snapshotter::begin(&mut self.machine, &self.history);
        core::iter::from_fn(|| {
            (!snapshot.is_finished()).then(|| snapshot.block(&mut self.machine, 1 << 20, <[u8]>::to_vec))
        })
        .flatten()
        .collect()
    }
}

#[test]
fn a_snapshot_holds_the_current_and_the_next_configuration() {
    let mut fixture = Fixture::new();
    fixture.apply();
    let index = fixture.machine.applied();
    let state_hash = fixture.machine.state_hash();
    let genesis = fixture.history.latest().clone();
    // `case` selects what a configuration change contains. Case 0 has only settings. Case 1 adds disks. Case 2 adds
    // disks, addresses and a higher feature level.
    for (change_index, epoch, case) in [(1, 1, 0), (70, 2, 1), (140, 3, 0), (210, 4, 2), (280, 5, 0)] {
        let spec = ConfigurationSpec { window: 60, ..genesis.spec().clone() };
        let disks = vec![DataDirectoryId(1); case.min(1)];
        let addresses = vec![Default::default(); case / 2];
        let change = Change { level: case.max(1) as u32, disks, addresses, ..Change::of_settings(Epoch(epoch), spec) };
        fixture.history.observe(Index(change_index), &Batch::change(&change));
        let blocks = fixture.snapshot();
        let mut restorer = Restorer::begin(&fixture.machine, &genesis);
        let restored = restorer.feed(&blocks[0]).and_then(|()| restorer.finish(index, state_hash));
        assert_eq!(restored.map(|(_, history)| history), Ok(fixture.history.clone()), "{epoch}");
    }
    assert_eq!(fixture.history.snapshot_parts().len(), 2);
    let blocks = fixture.snapshot();
    let other = Configuration::new(ConfigurationSpec { application: "counter".into(), ..Default::default() }).unwrap();
    assert_eq!(Restorer::begin(&fixture.machine, &other).feed(&blocks[0]), Err(SnapshotError), "a foreign snapshot");
}

#[test]
fn snapshot_with_overflowing_counter_is_rejected() {
    let fixture = Fixture::new();
    let configurations = fixture.history.snapshot_parts();
    let restore = |head: Head, parts: &[Vec<u8>]| {
        let mut stream = vec![];
        for part in [postcard::to_vec(&head).unwrap()].iter().chain(parts) {
            stream.extend((part.len() as u32).to_le_bytes());
            stream.extend(part);
        }
        Restorer::begin(&fixture.machine, fixture.history.latest()).feed(&stream)
    };
    let head = |index, time| {
        let index = Index(index);
        let log_time = Time(time);
        Head { index, log_time, configurations: configurations.clone(), timestamp_filter: TimestampFilter::ZERO }
    };
    assert_eq!(restore(head(SNAPSHOT_COUNTER_MAX, SNAPSHOT_COUNTER_MAX), &[]), Ok(()));
    for [index, time] in [[SNAPSHOT_COUNTER_MAX + 1, 0], [0, SNAPSHOT_COUNTER_MAX + 1]] {
        assert_eq!(restore(head(index, time), &[]), Err(SnapshotError));
    }
    let part = |tag: u8, words: &[u64]| {
        let words = words.iter().flat_map(|word| word.to_le_bytes());
        [tag].into_iter().chain(words).collect::<Vec<u8>>()
    };
    let session = |index, acked_sequence| part(1, &[index, 0, 0, acked_sequence, 0]);
    assert_eq!(restore(head(7, 0), &[session(7, u64::MAX)]), Ok(()), "a client may acknowledge any number");
    assert_eq!(restore(head(7, 0), &[session(8, 0)]), Err(SnapshotError), "registered after the snapshot");
    for (index, number, is_valid) in [
        (0, RESTORED_COUNTER_LIMIT - 1, true),
        (0, RESTORED_COUNTER_LIMIT, false),
        (7, SNAPSHOT_COUNTER_MAX, true),
        (7, SNAPSHOT_COUNTER_MAX + 1, false),
        (8, 1, false),
    ] {
        assert_eq!(restore(head(7, 0), &[part(4, &[index, number])]).is_ok(), is_valid, "origin {index}, {number}");
    }
}

#[test]
fn an_oversized_part_is_rejected_by_its_length() {
    let fixture = Fixture::new();
    let feed = |length: usize| {
        Restorer::begin(&fixture.machine, fixture.history.latest()).feed(&(length as u32).to_le_bytes())
    };
    assert_eq!([SNAPSHOT_PART_MAX, SNAPSHOT_PART_MAX + 1].map(feed), [Ok(()), Err(SnapshotError)]);
}
