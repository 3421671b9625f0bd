//! Tests that written records are read back: after restarts, across segments, and by the parser in `facts`.

use super::*;
use crate::{
    ids::Epoch,
    journal::{Entered, Fact, RecoveredEntry, facts},
};

fn index_of(entry: &RecoveredEntry) -> u64 {
    entry.index.0
}

#[test]
fn written_records_are_read_back() {
    let options = options(64, 64 << 10);
    let mut bench = Bench::running(Disk::formatted(), &options);
    assert_eq!(bench.recovered.entries, []);
    bench.append(accepted(1, 1));
    bench.append(accepted(1, 2));
    bench.append(Record::Committed { index: Index(3), batch: batch(9, 10_000) });
    let ticket = bench.journal.ticket();
    assert!(bench.journal.wants_flush() && !bench.journal.covers(ticket));
    bench.flush();
    assert!(!bench.journal.wants_flush() && bench.journal.backlog() > 10_000);
    bench.settle();
    assert!(bench.journal.covers(ticket));
    assert_eq!(bench.journal.backlog(), 0);
    bench.append(commit_index(1));
    bench.idle();

    for life in 2..6 {
        bench = bench.reopen(&options);
        assert_eq!(bench.recovered.identity.incarnation.0, life);
        assert_eq!(bench.recovered.entries.iter().map(index_of).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(bench.recovered.commit_index, Index(1));
        let [one, two, three] = &bench.recovered.entries[..] else { unreachable!() };
        assert!(one.committed && !two.committed && three.committed);
        assert!(one.certain && two.certain && three.certain);
        assert_eq!(one.accepted, Some((view(1), batch(1001, 8))));
        assert_eq!(two.accepted, Some((view(1), batch(1002, 8))));
        assert_eq!(three.accepted, Some((View::ZERO, batch(9, 10_000))));
        assert!(!bench.recovered.loss);
    }
}

#[test]
fn promises_are_durable_when_their_ticket_is() {
    let options = options(64, 64 << 10);
    let mut bench = Bench::running(Disk::formatted(), &options);
    bench.journal.promise(view(7));
    let first = bench.journal.ticket();
    bench.flush();
    bench.journal.promise(view(9));
    let second = bench.journal.ticket();
    bench.flush();
    assert!(bench.step() && !bench.journal.covers(first), "a promise needs both halves");
    assert!(bench.step() && bench.journal.covers(first) && !bench.journal.covers(second));
    bench.settle();
    assert!(bench.journal.covers(second));
    assert_eq!(bench.reopen(&options).recovered.identity.promised, view(9));
}

#[test]
fn a_log_of_many_segments_is_read_back() {
    let options = options(4, 4096);
    let mut bench = Bench::running(Disk::formatted(), &options);
    for index in 1..100 {
        bench.append(accepted(1 + index / 10, index));
        if index % 3 == 0 {
            bench.settle();
        }
    }
    bench.append(Record::Accepted { view: view(20), index: Index(100), batch: batch(7, 50_000) });
    bench.rounds([accepted(20, 101)]);
    assert!(bench.disk.files.len() > 25, "{} files", bench.disk.files.len());
    let bench = bench.reopen(&options).reopen(&options);
    assert_eq!(bench.recovered.entries.iter().map(index_of).collect::<Vec<_>>(), (1..=101).collect::<Vec<_>>());
    assert!(bench.recovered.entries.iter().all(|entry| entry.accepted.is_some() && entry.certain));
}

#[test]
fn facts_are_parsed_from_the_bytes_of_a_write() {
    let options = options(64, 64 << 10);
    let mut bench = Bench::running(Disk::formatted(), &options);
    bench.rounds([accepted(1, 1)]);
    bench.now = bench.now + options.seal_busy();
    let large = batch(5, 5000);
    bench.append(Record::Accepted { view: view(1), index: Index(2), batch: large.clone() });
    bench.append(commit_index(1));
    bench.append(Record::Committed { index: Index(3), batch: batch(6, 7) });
    bench.flush();
    let Some(Output::Disk { action: DiskAction::Write { file, writes }, .. }) = bench.pending.front() else {
        panic!("{:?}", bench.pending)
    };
    assert_eq!(
        facts(*file, writes),
        [
            Fact::Slot { ordinal: 0, view: view(1), index: Index(1), digest: batch(1001, 8).digest() },
            Fact::Accepted { view: view(1), index: Index(2), digest: batch(5, 5000).digest() },
            Fact::CommitIndex { index: Index(1) },
            Fact::Committed { index: Index(3), digest: batch(6, 7).digest() },
        ]
    );
    let same = |(_, bytes): &(u64, Bytes)| bytes.as_ptr() == large.bytes().as_ptr();
    assert!(writes.iter().any(same), "large payloads are not copied");
}

#[test]
fn without_persistence_nothing_is_written_and_everything_counts_as_durable() {
    let options = JournalOptions { persistence: Persistence::None, ..options(64, 64 << 10) };
    let mut bench = Bench::open(Disk::formatted(), &options);
    bench.append(accepted(1, 1));
    bench.journal.promise(view(3));
    assert!(bench.journal.ready() && bench.journal.covers(bench.journal.ticket()));
    assert!(!bench.journal.wants_flush());
    bench.flush();
    assert!(bench.pending.is_empty() && bench.journal.deadline().is_none());
    assert_eq!(bench.journal.identity().promised, view(3));
    let entered =
        Entered { first: Index(9), draft: ConfigurationDraft::default(), disks: vec![DiskNonce(1)], is_removed: false };
    bench.journal.enter(View::first_of(Epoch(1)), entered);
    assert!(bench.journal.covers(bench.journal.ticket()));
    assert_eq!(Bench::open(bench.disk, &options).recovered.entries, []);
}

/// If these numbers change, the format has changed: that needs a new version.
#[test]
fn the_format_is_that_of_version_8() {
    let options = options(8, 4096);
    let mut bench = Bench::running(Disk::formatted(), &options);
    bench.journal.promise(view(2));
    bench.rounds([
        accepted(2, 1),
        commit_index(1),
        Record::Committed { index: Index(2), batch: batch(3, 9) },
        Record::Whole,
    ]);
    bench.idle();
    bench.disk.write(FileId::Segment(1), crate::journal::segment::data_offset(8) + 100, b"rot");
    let bench = bench.reopen(&options);
    let hashes: Vec<u64> = bench.disk.files.values().map(|bytes| xxhash_rust::xxh3::xxh3_64(bytes)).collect();
    let expected = [0xe6a7_2408_8284_a73f, 0x9a59_90e2_995a_4005, 0x5586_a4d3_38a2_7fde];
    assert_eq!(hashes, expected, "identity and two segments: {hashes:x?}");
}
