//! Tests of when the journal writes records and slots, and when it creates or reuses segments.
//!
//! A *round* is one group commit. A record's *slot* is a second copy of its header, in the id table of the segment.
//! Slots are written later than their records, several at a time. That write is called a *seal*.

use super::*;
use crate::journal::{Fact, durable_extents, extents, facts};

/// For each pending disk operation, its file and the number of byte ranges that it writes. The number is 0 for an
/// operation that creates a file.
fn pending_writes(harness: &Harness) -> Vec<(FileId, usize)> {
    let summarize = |output: &Output| match output {
        Output::Disk { action: DiskAction::Write { file, writes }, .. } => (*file, writes.len()),
        Output::Disk { action: DiskAction::Create { file, .. }, .. } => (*file, 0),
        output => panic!("{output:?}"),
    };
    harness.pending.iter().map(summarize).collect()
}

#[test]
fn one_group_commit_runs_at_a_time_and_the_next_takes_all_waiting_records() {
    let options = options(32, 64 << 10);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append(accepted(1, 1));
    harness.flush();
    harness.append(accepted(1, 2));
    harness.append(accepted(1, 3));
    assert!(!harness.journal.wants_flush(), "a round is under way");
    harness.flush();
    assert_eq!(pending_writes(&harness), [(FileId::Segment(1), 1)]);
    assert!(
        harness.complete_next_operation() && harness.pending.is_empty(),
        "a completion does not start the next round"
    );
    assert!(harness.journal.wants_flush());
    harness.flush();
    assert_eq!(pending_writes(&harness), [(FileId::Segment(1), 1)], "both waiting records are written as one piece");
}

#[test]
fn waiting_slots_are_written_with_a_group_commit() {
    let options = options(512, 64 << 10);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    let mut slot_counts = Vec::new();
    for index in 1..=9 {
        harness.now = harness.now + Nanos(options.seal_delay_under_load().0 / 4);
        harness.append(accepted(1, index));
        harness.flush();
        let Some(Output::Disk { action, .. }) = harness.pending.front() else { panic!("expected a round") };
        let DiskAction::Write { file, writes } = action else { panic!("{action:?}") };
        slot_counts.push(facts(*file, writes).iter().filter(|fact| matches!(fact, Fact::Slot { .. })).count());
        harness.settle();
    }
    assert_eq!(slot_counts, [0, 0, 0, 0, 4, 0, 0, 0, 4], "slots are written once the oldest has waited the seal delay");
    for index in 10..=150 {
        harness.append(accepted(1, index));
    }
    harness.settle();
    harness.append(accepted(1, 151));
    harness.flush();
    assert_eq!(
        pending_writes(&harness),
        [(FileId::Segment(1), 2)],
        "many waiting slots are written without the seal delay"
    );
}

#[test]
fn idle_slots_and_commit_indexes_are_written_after_the_idle_time() {
    let options = options(32, 64 << 10);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    assert_eq!(harness.journal.deadline(), None);
    harness.append_in_group_commits([accepted(1, 1)]);
    let due = harness.now + options.seal_idle;
    assert_eq!(harness.journal.deadline(), Some(due));
    let mut out = Vec::new();
    harness.journal.wake(Time(due.0 - 1), &mut out);
    assert_eq!(out, []);

    let ticket = harness.journal.ticket();
    harness.append(commit_index(1));
    assert_eq!(harness.journal.ticket(), ticket, "nobody waits for a commit index");
    assert!(!harness.journal.wants_group_commit());
    harness.append(commit_index(2));
    harness.now = due;
    harness.journal.wake(due, &mut out);
    harness.pending.extend(out);
    assert_eq!(pending_writes(&harness), [(FileId::Segment(1), 2)]);
    harness.settle();
    harness.run_until_idle();
    assert_eq!(
        harness.journal.deadline(),
        None,
        "the commit index's own slot is written too, and then the journal is idle"
    );
    assert_eq!(harness.clone().reopen(&options).recovered.commit_index, Index(2));

    harness.now = harness.now + Nanos::secs(1);
    harness.append(commit_index(3));
    harness.settle();
    assert_eq!(
        harness.journal.deadline(),
        Some(harness.now + options.seal_idle),
        "a new record restarts the idle timer"
    );
}

#[test]
fn the_next_segment_is_created_when_the_current_one_is_half_full() {
    let options = options(8, 64 << 10);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits((1..4).map(|index| accepted(1, index)));
    assert!(!harness.disk.files.contains_key(&FileId::Segment(2)));
    harness.append_in_group_commits([accepted(1, 4)]);
    assert!(harness.disk.files.contains_key(&FileId::Segment(2)));
    // The next segment is also created when half of the bytes are used. No record waits for that creation.
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append(Record::Accepted { view: view(1), index: Index(1), batch: batch(1, 40_000) });
    harness.flush();
    harness.complete_next_operation();
    assert_eq!(pending_writes(&harness), [(FileId::Segment(2), 0)]);
    assert_eq!(harness.journal.waiting_since(), None);
}

/// Snapshots seldom align with segment boundaries, so no file is freed for a while, and then two are freed at once.
#[test]
fn a_compacted_log_reuses_its_old_segments() {
    // The number of indexes between two snapshots.
    for interval in 2..=8 {
        let mut harness = Harness::open_until_ready(Disk::formatted(), &options(8, 64 << 10));
        for index in 1..=300 {
            harness.append_in_group_commits([accepted(1, index)]);
            if index % interval == 0 {
                harness.snapshot(index);
            }
        }
        assert!(harness.segments_created <= 4, "{interval}: {} segments", harness.segments_created);
        assert!(harness.disk.files.len() <= 6, "{interval}: {:?}", harness.disk.files.keys());
    }
}

#[test]
fn an_oversized_segment_is_removed_instead_of_reused() {
    let options = options(4, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append(Record::Accepted { view: view(1), index: Index(1), batch: batch(1, 40_000) });
    harness.append_in_group_commits((2..=9).map(|index| accepted(1, index)));
    harness.snapshot(9);
    let mut segments = harness.disk.files.iter().filter(|(file, _)| matches!(file, FileId::Segment(_)));
    assert!(segments.all(|(_, bytes)| bytes.len() as u64 == options.segment_bytes));
}

#[test]
fn the_wait_for_a_new_segment_starts_when_the_segment_is_needed() {
    let options = options(4, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits((1..=4).map(|index| accepted(1, index)));
    harness.run_until_idle();
    // This record is larger than the segment created in advance, so that segment is created again, with a larger size.
    harness.append(Record::Accepted { view: view(1), index: Index(5), batch: batch(1, 40_000) });
    harness.now = Time(1_000_000_000);
    harness.flush();
    assert_eq!(pending_writes(&harness), [(FileId::Segment(2), 0)]);
    assert_eq!(harness.journal.waiting_since(), Some(harness.now));
    harness.settle();
    assert_eq!(harness.journal.waiting_since(), None);
    assert_eq!(harness.journal.backlog(), 0);
}

#[test]
fn a_start_syncs_records_before_their_slots_and_the_identity_last() {
    let options = options(32, 64 << 10);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits([accepted(1, 1)]);
    let mut harness = Harness::open(harness.disk, &options);
    harness.flush();
    let mut durable = Vec::new();
    while let Some(Output::Disk { action, .. }) = harness.pending.front() {
        durable.push(durable_extents(action).pop().map(|extent| extent.fact));
        harness.complete_next_operation();
    }
    use Fact::{Accepted, Identity, Slot};
    assert!(matches!(
        durable[..],
        [Some(Accepted { .. }), Some(Slot { .. }), Some(Identity(_)), None, Some(Identity(_))]
    ));
    harness.append(accepted(2, 1));
    harness.flush();
    let Some(Output::Disk { action, .. }) = harness.pending.front() else { panic!("expected a round") };
    let digest = batch(2001, 8).digest();
    assert!(
        durable_extents(action).iter().any(|extent| extent.fact == Accepted { view: view(2), index: Index(1), digest })
    );
    let DiskAction::Write { file, writes } = action else { panic!("expected a write") };
    for extent in extents(*file, writes) {
        let extent_bytes =
            |bytes: &Bytes, at: u64| bytes.slice((extent.offset - at) as usize..).slice(..extent.length as usize);
        let contains_extent = |(at, bytes): &&(u64, Bytes)| (*at..*at + bytes.len() as u64).contains(&extent.offset);
        let (at, bytes) = writes.iter().find(contains_extent).expect("an extent is part of a write");
        let reparsed = extents(*file, &[(extent.offset, extent_bytes(bytes, *at))]);
        assert_eq!(reparsed, [extent]);
    }
}

#[test]
fn the_scrubber_replaces_a_corrupted_next_segment() {
    let options = options(4, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits((1..=3).map(|index| accepted(1, index)));
    harness.disk.write(FileId::Segment(2), 0, &[0; 3 * 4096]);
    harness.journal.begin_scrub();
    let mut out = Vec::new();
    while harness.journal.scrub(&mut out).is_some() {
        let Some(Output::Disk { op, action: DiskAction::Read { file, offset, length, .. } }) = out.pop() else {
            panic!()
        };
        let read = DiskResult::Read(harness.disk.read(file, offset, length as usize).unwrap().into());
        harness.journal.complete(harness.now, op, read, &mut out).unwrap();
    }
    harness.pending.extend(out.into_iter().filter(|output| matches!(output, Output::Disk { .. })));
    harness.append_in_group_commits((4..=5).map(|index| accepted(1, index)));
    assert!(!harness.reopen(&options).recovered.has_loss());
}
