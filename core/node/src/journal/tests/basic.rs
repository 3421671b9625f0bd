//! Tests that written records are read back: after restarts, across segments, and by the parser in `facts`.

use super::*;
use crate::journal::{Fact, RecoveredEntry, facts};

fn index_of(entry: &RecoveredEntry) -> u64 {
    entry.index.0
}

#[test]
fn written_records_are_read_back() {
    let options = options(64, 64 << 10);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    assert_eq!(harness.recovered.entries, []);
    harness.append(accepted(1, 1));
    harness.append(accepted(1, 2));
    harness.append(Record::Committed { index: Index(3), batch: batch(9, 10_000) });
    let ticket = harness.journal.ticket();
    assert!(harness.journal.wants_flush() && !harness.journal.is_durable(ticket));
    harness.flush();
    assert!(!harness.journal.wants_flush() && harness.journal.backlog() > 10_000);
    harness.settle();
    assert!(harness.journal.is_durable(ticket));
    assert_eq!(harness.journal.backlog(), 0);
    harness.append(commit_index(1));
    harness.run_until_idle();

    for incarnation in 2..6 {
        harness = harness.reopen(&options);
        assert_eq!(harness.recovered.identity.incarnation.0, incarnation);
        assert_eq!(harness.recovered.entries.iter().map(index_of).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(harness.recovered.commit_index, Index(1));
        let [first, second, third] = &harness.recovered.entries[..] else { unreachable!() };
        assert!(first.committed && !second.committed && third.committed);
        assert!(first.certain && second.certain && third.certain);
        assert_eq!(first.accepted, Some((view(1), batch(1001, 8))));
        assert_eq!(second.accepted, Some((view(1), batch(1002, 8))));
        assert_eq!(third.accepted, Some((View::ZERO, batch(9, 10_000))));
        assert!(!harness.recovered.has_loss());
    }
}

#[test]
fn a_ticket_is_covered_only_when_its_promise_is_durable() {
    let options = options(64, 64 << 10);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.journal.promise(view(7));
    let first_ticket = harness.journal.ticket();
    harness.flush();
    harness.journal.promise(view(9));
    let second_ticket = harness.journal.ticket();
    harness.flush();
    // A promise is durable only after two writes, one for each half of the identity file.
    assert!(
        harness.complete_next_operation() && !harness.journal.is_durable(first_ticket),
        "only one half of the identity file is written"
    );
    assert!(
        harness.complete_next_operation()
            && harness.journal.is_durable(first_ticket)
            && !harness.journal.is_durable(second_ticket)
    );
    harness.settle();
    assert!(harness.journal.is_durable(second_ticket));
    assert_eq!(harness.reopen(&options).recovered.identity.promised, view(9));
}

#[test]
fn a_log_of_many_segments_is_read_back() {
    let options = options(4, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    for index in 1..100 {
        harness.append(accepted(1 + index / 10, index));
        if index % 3 == 0 {
            harness.settle();
        }
    }
    harness.append(Record::Accepted { view: view(20), index: Index(100), batch: batch(7, 50_000) });
    harness.append_in_group_commits([accepted(20, 101)]);
    assert!(harness.disk.files.len() > 25, "{} files", harness.disk.files.len());
    let harness = harness.reopen(&options).reopen(&options);
    assert_eq!(harness.recovered.entries.iter().map(index_of).collect::<Vec<_>>(), (1..=101).collect::<Vec<_>>());
    assert!(harness.recovered.entries.iter().all(|entry| entry.accepted.is_some() && entry.certain));
}

#[test]
fn facts_are_parsed_from_the_bytes_of_a_write() {
    let options = options(64, 64 << 10);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits([accepted(1, 1)]);
    harness.now = harness.now + options.seal_delay_under_load();
    let large = (4000..).map(|length| batch(5, length)).find(|batch| batch.bytes().len() == 4096).unwrap();
    harness.append(Record::Accepted { view: view(1), index: Index(2), batch: large.clone() });
    harness.append(commit_index(1));
    harness.append(Record::Committed { index: Index(3), batch: batch(6, 7) });
    harness.flush();
    let Some(Output::Disk { action: DiskAction::Write { file, writes }, .. }) = harness.pending.front() else {
        panic!("{:?}", harness.pending)
    };
    assert_eq!(
        facts(*file, writes),
        [
            Fact::Slot { ordinal: 0, view: view(1), index: Index(1), digest: batch(1001, 8).digest() },
            Fact::Accepted { view: view(1), index: Index(2), digest: large.digest() },
            Fact::CommitIndex { index: Index(1) },
            Fact::Committed { index: Index(3), digest: batch(6, 7).digest() },
        ]
    );
    let shares_payload = |(_, bytes): &(u64, Bytes)| bytes.as_ptr() == large.bytes().as_ptr();
    assert!(writes.iter().any(shares_payload), "large payloads are not copied");
}

/// If the hashes of the files change, the format has changed: increase `FORMAT_VERSION`.
#[test]
fn the_format_is_that_of_version_14() {
    let options = options(8, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.journal.promise(view(2));
    harness.append_in_group_commits([
        accepted(2, 1),
        commit_index(1),
        Record::Committed { index: Index(2), batch: batch(3, 9) },
    ]);
    harness.run_until_idle();
    harness.disk.write(FileId::Segment(1), crate::journal::segment::data_offset(8) + 100, b"rot");
    let harness = harness.reopen(&options);
    let hashes: Vec<u64> = harness.disk.files.values().map(|bytes| xxhash_rust::xxh3::xxh3_64(bytes)).collect();
    expect_test::expect!["[16106bf1c7fa86fb, d0730ee84e172c0]"].assert_eq(&alloc::format!("{hashes:x?}"));
}

#[test]
fn starts_take_no_space() {
    let options = options(1024, 128 << 10);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    let files = harness.disk.files();
    for start in 1..=200 {
        harness.append_in_group_commits([accepted(start, 1)]);
        if start % 2 == 0 {
            harness.close();
        }
        harness = harness.reopen(&options);
    }
    assert_eq!(harness.disk.files(), files);
}
