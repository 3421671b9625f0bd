//! Tests of the state that recovery finds for each index after corruption. They cover commit indexes, corrupt records,
//! and the repair of an incomplete log. A corrupt record is *unknown* if it can still be identified, and a *loss* if
//! not.

use super::{
    super::{
        fold::LogReplayer,
        record::{Header, RecordKind},
        segment::{data_offset, slot_offset},
    },
    *,
};
use crate::{ids::Digest, journal::Identity};
use alloc::{format, string::String};
use expect_test::{Expect, expect};

fn identity() -> Identity {
    Harness::open(Disk::formatted(), &options(32, 4096)).recovered.identity
}

/// A record, and whether its payload is readable.
type StoredRecord = (Record, bool);

fn intact(record: Record) -> StoredRecord {
    (record, true)
}

/// What remains of `accepted(view_round, index)` when its payload is lost.
fn unknown(view_round: u64, index: u64, committed: bool) -> StoredRecord {
    unknown_of(view_round, index, batch(view_round * 1000 + index, 8), committed)
}

fn unknown_of(view_round: u64, index: u64, batch: Batch, committed: bool) -> StoredRecord {
    (if committed { self::committed(index, batch) } else { accepted_with(view_round, index, batch) }, false)
}

fn accepted_with(view_round: u64, index: u64, batch: Batch) -> Record {
    Record::Accepted { view: view(view_round), index: Index(index), batch }
}

fn committed(index: u64, batch: Batch) -> Record {
    Record::Committed { index: Index(index), batch }
}

/// The tag with which the batch was built. For [`accepted`], that is 1000 times the view's round, plus the index.
fn batch_tag(batch: &Batch) -> u64 {
    batch.timestamp().map_or(0, |timestamp| timestamp.time.0)
}

/// A summary line, and one line per index. `1: 2001 in 2.n2` means that index 1 holds the batch with tag 2001, accepted
/// in view 2.n2.
fn describe(recovered: &Recovered) -> String {
    let loss = match recovered.lost_through {
        Index::ZERO => String::new(),
        Index::MAX => ", loss".into(),
        bound => format!(", loss through {bound}"),
    };
    let mut text = format!("commit index {}{}", recovered.commit_index, loss);
    if let Some(index) = recovered.divergence {
        text += &format!(", divergence at {index}");
    }
    for entry in &recovered.entries {
        text += &format!("\n{}:", entry.index);
        if let Some((view, batch)) = &entry.accepted {
            text += &format!(" {} in {view}{}", batch_tag(batch), if entry.committed { " committed" } else { "" });
        }
        if let Some(unknown) = &entry.unknown {
            text += &format!(" unknown in {}{}", unknown.view, if unknown.committed { " committed" } else { "" });
        }
        if !entry.certain {
            text += " uncertain";
        }
    }
    text
}

/// Replays these records, all of one incarnation, and compares the recovered state with `expected`.
fn check(items: impl IntoIterator<Item = StoredRecord>, expected: Expect) {
    let replay = &mut |_: &[u8]| true;
    let mut fold = LogReplayer::new((Index::ZERO, 0), View::ZERO, replay);
    let mut written = Vec::new();
    let blank = Header {
        tag: 0,
        segment: 1,
        offset: 0,
        ordinal: 0,
        round_first: 0,
        generation: 0,
        length: 0,
        promised: View::ZERO,
        kind: RecordKind::Accepted,
        view: View::ZERO,
        index: Index::ZERO,
        digest: Digest(0),
        state: None,
    };
    for (record, is_intact) in items {
        if let Record::Accepted { index, batch, .. } | Record::Committed { index, batch } = &record {
            written.push((*index, batch.clone()));
        }
        let record = with_hash(record, &written);
        fold.replay(&blank.describe(&record), is_intact.then_some(record));
    }
    expected.assert_eq(&describe(&fold.finish(identity(), None).0));
}

#[test]
fn the_newer_acceptance_wins_and_a_committed_batch_is_never_replaced() {
    check(
        [accepted(1, 1), accepted(2, 1), accepted(1, 2)].map(intact),
        expect![[r#"
            commit index 0
            1: 2001 in 2.n2
            2: 1002 in 1.n1"#]],
    );
    check(
        [accepted(1, 1), committed(1, batch(7, 8)), accepted(3, 1)].map(intact),
        expect![[r#"
            commit index 0
            1: 7 in 0.n0 committed"#]],
    );
    check(
        [committed(1, batch(7, 8)), committed(1, batch(8, 8))].map(intact),
        expect![[r#"
            commit index 0, divergence at 1
            1: 7 in 0.n0 committed"#]],
    );
    check(
        [accepted(1, 1), commit_index(1), committed(1, batch(8, 8)), commit_index(1)].map(intact),
        expect![[r#"
            commit index 1, divergence at 1
            1: 1001 in 1.n1 committed"#]],
    );
}

#[test]
fn a_commit_index_record_commits_the_records_before_it() {
    check(
        [accepted(1, 1), accepted(1, 2), commit_index(1), accepted(2, 1)].map(intact),
        expect![[r#"
            commit index 1
            1: 1001 in 1.n1 committed
            2: 1002 in 1.n1"#]],
    );
    check(
        [commit_index(2), accepted(1, 1)].map(intact),
        expect![[r#"
            commit index 2
            1: 1001 in 1.n1"#]],
    );
    check(
        [intact(accepted(1, 1)), unknown(2, 1, false), intact(commit_index(1))],
        expect![[r#"
            commit index 1
            1: 1001 in 1.n1 unknown in 2.n2 committed"#]],
    );
    // The record of the batch that was committed at index 1 is gone.
    let chosen = [(Index(1), batch(7, 8)), (Index(2), batch(1002, 8))];
    check(
        [accepted(1, 1), commit_index(1), accepted(1, 2), commit_index(2)]
            .map(|record| intact(with_hash(record, &chosen))),
        expect![[r#"
            commit index 2
            1: 1001 in 1.n1
            2: 1002 in 1.n1 committed"#]],
    );
}

#[test]
fn unknown_record_hides_older_records_unless_digest_matches() {
    check(
        [intact(accepted(1, 1)), unknown(2, 1, false)],
        expect![[r#"
            commit index 0
            1: 1001 in 1.n1 unknown in 2.n2"#]],
    );
    check(
        [intact(accepted(1, 1)), unknown_of(2, 1, batch(1001, 8), false)],
        expect![[r#"
            commit index 0
            1: 1001 in 2.n2"#]],
    );
    check(
        [intact(accepted(1, 1)), unknown_of(2, 1, batch(1001, 8), true)],
        expect![[r#"
            commit index 0
            1: 1001 in 1.n1 committed"#]],
    );
    let another_batch_in_between =
        [intact(accepted(1, 1)), intact(accepted(2, 1)), unknown_of(3, 1, batch(1001, 8), false)];
    check(
        another_batch_in_between,
        expect![[r#"
            commit index 0
            1: 1001 in 3.n0"#]],
    );
    check(
        [unknown(2, 1, false), intact(accepted(3, 1))],
        expect![[r#"
            commit index 0
            1: 3001 in 3.n0"#]],
    );
    check(
        [unknown(2, 1, true), intact(accepted(3, 1))],
        expect![[r#"
            commit index 0
            1: unknown in 0.n0 committed"#]],
    );
    check(
        [unknown(2, 1, true), intact(accepted_with(3, 1, batch(2001, 8)))],
        expect![[r#"
            commit index 0
            1: 2001 in 3.n0 committed"#]],
    );
    check(
        [unknown(2, 1, true), intact(committed(1, batch(2001, 8)))],
        expect![[r#"
            commit index 0
            1: 2001 in 0.n0 committed"#]],
    );
    check(
        [unknown(2, 1, true), intact(committed(1, batch(5, 8)))],
        expect![[r#"
            commit index 0, divergence at 1
            1: unknown in 0.n0 committed"#]],
    );
    check(
        [unknown(2, 1, true), unknown(3, 1, false)],
        expect![[r#"
            commit index 0
            1: unknown in 0.n0 committed"#]],
    );
    check(
        [intact(committed(1, batch(5, 8))), unknown(2, 1, true)],
        expect![[r#"
            commit index 0, divergence at 1
            1: 5 in 0.n0 committed"#]],
    );
}

/// Corrupts both the header of a record and the copy of that header in its id slot, so that the record cannot be
/// identified. The slot must already be on the disk.
fn destroy_record(disk: &mut Disk, segment: u64, segment_records: u32, ordinal: u32) {
    let file = FileId::Segment(segment);
    let record_bytes = footprint(batch(1001, 8).bytes().len() as u64);
    disk.write(file, data_offset(segment_records) + u64::from(ordinal) * record_bytes + 70, b"rot");
    disk.write(file, slot_offset(ordinal) + 70, b"rot");
}

#[test]
fn a_lost_tail_needs_a_bound_and_the_commits_up_to_it() {
    let options = options(32, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits((1..=3).map(|index| accepted(1, index)));
    harness.run_until_idle();
    destroy_record(&mut harness.disk, 1, 32, 1);
    let mut harness = harness.reopen(&options);
    harness.append_in_group_commits([accepted(2, 2)]);
    let mut harness = harness.reopen(&options);
    expect![[r#"
        commit index 0, loss
        1: 1001 in 1.n1 uncertain
        2: 2002 in 2.n2
        3: 1003 in 1.n1 uncertain"#]]
    .assert_eq(&describe(&harness.recovered));
    let lost_through = |harness: &Harness| harness.clone().reopen(&options).recovered.lost_through;
    harness.journal.set_loss_bound(Index(3));
    harness.settle();
    assert_eq!(lost_through(&harness), Index(3));
    harness.append_in_group_commits([commit_index(3), accepted(2, 4)]);
    assert_eq!(lost_through(&harness), Index::ZERO);
    destroy_record(&mut harness.disk, 1, 32, 2);
    assert_eq!(lost_through(&harness), Index(3), "new damage to the old file");
    harness.snapshot(2);
    assert!(harness.disk.files.contains_key(&FileId::Segment(1)));
    let mut second_loss = harness.clone();
    second_loss.disk.files.remove(&FileId::Segment(2));
    assert_eq!(lost_through(&second_loss), Index::MAX, "another lost tail needs a new bound");
    harness.snapshot(3);
    assert!(lost_through(&harness) == Index::ZERO && !harness.disk.files.contains_key(&FileId::Segment(1)));
}

#[test]
fn a_loss_among_the_newest_records_is_remembered_across_restarts() {
    let options = options(32, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits([accepted(1, 1), accepted(1, 2), accepted(1, 3)]);
    harness.run_until_idle();
    destroy_record(&mut harness.disk, 1, 32, 2);
    for _ in 0..3 {
        harness = harness.reopen(&options);
        assert_eq!(
            describe(&harness.recovered),
            "commit index 0, loss\n1: 1001 in 1.n1 uncertain\n2: 1002 in 1.n1 uncertain"
        );
    }
}

/// A segment with a lost tail stays open, so the manifest has no final record count that would exclude the torn write.
#[test]
fn a_record_behind_a_torn_one_stays_dropped_in_a_segment_with_a_lost_tail() {
    let options = options(32, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits([accepted(1, 1)]);
    harness.run_until_idle();
    harness.append(accepted(1, 2));
    harness.append(accepted(1, 3));
    harness.settle();
    destroy_record(&mut harness.disk, 1, 32, 0);
    let second_record = data_offset(32) + footprint(batch(1001, 8).bytes().len() as u64);
    harness.disk.write(FileId::Segment(1), second_record, &[0; 8]);
    for loses_successor in [false, false, true] {
        if loses_successor {
            harness.disk.files.remove(&FileId::Segment(2)).expect("the log continues in a new segment");
        }
        harness = harness.reopen(&options);
        assert_eq!(describe(&harness.recovered), "commit index 0, loss");
    }
}

#[test]
fn missing_segments_are_a_bounded_loss_until_they_come_back() {
    let options = options(2, 4096);
    let mut stopped = Harness::open_until_ready(Disk::formatted(), &options);
    stopped.append_in_group_commits((1..=120).map(|index| accepted(1, index)));
    stopped.close();
    for missing in [1..=1, 30..=30, 60..=60, 5..=40, 1..=60] {
        let mut harness = stopped.clone();
        let is_missing = |file: &FileId| matches!(file, FileId::Segment(number) if missing.contains(number));
        harness.disk.files.retain(|file, _| !is_missing(file));
        for _ in 0..2 {
            harness = harness.reopen(&options);
            let Recovered { lost_through, entries, .. } = &harness.recovered;
            assert_eq!((lost_through.0, entries.len()), (2 * missing.end(), 120 - 2 * missing.clone().count()));
            assert!(entries.iter().all(|entry| entry.certain == (entry.index > *lost_through)));
        }
        harness.disk.files.extend(stopped.disk.files.clone().into_iter().filter(|(file, _)| is_missing(file)));
        let recovered = harness.reopen(&options).recovered;
        assert_eq!((recovered.has_loss(), recovered.entries.len()), (false, 120));
    }
}

#[test]
fn an_open_segment_from_before_the_last_start_has_lost_its_tail() {
    let options = options(32, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    let old = harness.disk.files[&FileId::Segment(1)].clone();
    harness.append_in_group_commits([accepted(1, 1)]);
    harness = harness.reopen(&options);
    harness.append_in_group_commits([accepted(1, 9)]);
    harness.disk.files.insert(FileId::Segment(1), old);
    assert_eq!(harness.reopen(&options).recovered.lost_through, Index::MAX);
}

/// The file of the next segment, created in advance, is missing during one start, so the next incarnation creates and
/// fills a new file of that name. Then the old, empty file reappears.
#[test]
fn an_old_spare_in_place_of_the_newest_segment_is_a_loss() {
    let options = options(4, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits((1..=3).map(|index| accepted(1, index)));
    harness.run_until_idle();
    let spare = harness.disk.files.remove(&FileId::Segment(2)).expect("the next segment is prepared");
    harness = harness.reopen(&options);
    harness.append_in_group_commits([accepted(1, 4), accepted(1, 5)]);
    harness.run_until_idle();
    assert!(!harness.recovered.has_loss() && harness.journal.identity.stored.newest_segment() == 2);
    harness.disk.files.insert(FileId::Segment(2), spare);
    for _ in 0..3 {
        harness = harness.reopen(&options);
        assert!(harness.recovered.has_loss() && harness.recovered.entries.iter().all(|entry| !entry.certain));
    }
}

/// The clone's file has the same id and as many intact records. Only the hash in the manifest tells the two apart.
#[test]
fn the_segment_of_a_clone_is_a_loss() {
    let options = options(32, 4096);
    let common = Harness::open_until_ready(Disk::formatted(), &options);
    let [clone, mut harness] = [1, 2].map(|round| {
        let mut harness = common.clone();
        harness.append_in_group_commits([accepted(round, 1)]);
        harness.close();
        harness
    });
    harness.disk.files.insert(FileId::Segment(1), clone.disk.files[&FileId::Segment(1)].clone());
    assert_eq!(
        describe(&harness.reopen(&options).recovered),
        "commit index 0, loss through 1\n1: 1001 in 1.n1 uncertain"
    );
}

/// With the old identity, the member would mistake its newest segment for a leftover, and overwrite it.
#[test]
fn an_identity_from_before_the_newest_used_segment_is_rejected() {
    for restarts in [false, true] {
        let options = options(4, 4096);
        let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
        let old_identity = harness.disk.files[&FileId::Identity].clone();
        for index in 1..=6 {
            if restarts && index == 2 {
                harness = harness.reopen(&options);
            }
            harness.append_in_group_commits([accepted(1, index)]);
            harness.run_until_idle();
        }
        harness.disk.files.insert(FileId::Identity, old_identity);
        assert_eq!(open(&mut harness.disk, &options).err(), Some(JournalError::IdentityOutdated));
    }
}

/// No record follows the promise, so only the header of the unused segment shows that the identity has changed.
#[test]
fn an_identity_from_before_the_creation_of_an_unused_segment_is_rejected() {
    let options = options(4, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    let old_identity = harness.disk.files[&FileId::Identity].clone();
    harness.journal.promise(view(7));
    harness.settle();
    // This record needs a larger segment. The member crashes as soon as that segment exists.
    harness.append(Record::Accepted { view: view(7), index: Index(1), batch: batch(1, 64 << 10) });
    harness.flush();
    assert!(harness.complete_next_operation() && harness.disk.files.contains_key(&FileId::Segment(2)));
    harness.disk.files.insert(FileId::Identity, old_identity);
    assert_eq!(open(&mut harness.disk, &options).err(), Some(JournalError::IdentityOutdated));
}

#[test]
fn only_the_used_slots_of_a_closed_segment_can_be_corrupted() {
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options(32, 4096));
    harness.append_in_group_commits([accepted(1, 1)]);
    harness.close();
    for (slot, corrupted) in [(1, vec![]), (0, vec![FileId::Segment(1)])] {
        harness.disk.write(FileId::Segment(1), slot_offset(slot), &[0x55; 8]);
        assert_eq!(harness.journal.segments_with_corrupted_copies(&mut harness.disk), corrupted);
    }
}

/// An eager seal writes a record's id slot before the record is acknowledged. Here the record is overwritten with zeros
/// right after the acknowledgement, and then the power fails.
#[test]
fn eager_seal_identifies_corrupt_record_once_acknowledged() {
    let eager = JournalOptions { seal: Seal::Eager, ..options(32, 4096) };
    let mut harness = Harness::open_until_ready(Disk::formatted(), &eager);
    harness.append(accepted(1, 1));
    let ticket = harness.journal.ticket();
    harness.flush();
    assert!(harness.complete_next_operation() && !harness.journal.is_durable(ticket) && harness.journal.backlog() > 0);
    assert!(harness.journal.wants_flush(), "the slots do not wait for more records");
    harness.flush();
    assert!(harness.complete_next_operation() && harness.journal.is_durable(ticket) && harness.journal.backlog() == 0);
    harness.disk.write(FileId::Segment(1), data_offset(32), &[0; 4096]);
    let harness = harness.reopen(&eager);
    assert_eq!(describe(&harness.recovered), "commit index 0\n1: unknown in 1.n1");
    assert_eq!(describe(&harness.reopen(&eager).recovered), "commit index 0\n1: unknown in 1.n1");
}

/// With lazy sealing, recovery can identify a corrupt record only if the journal was idle long enough to write the
/// record's id slot. Otherwise a single corrupt record counts as a torn write.
#[test]
fn lazy_seal_identifies_corrupt_record_after_idle_time() {
    let options = options(32, 4096);
    for idle in [false, true] {
        let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
        harness.append_in_group_commits([accepted(1, 1)]);
        if idle {
            harness.run_until_idle();
        }
        harness.disk.write(FileId::Segment(1), data_offset(32), &[0; 4096]);
        let expected = if idle { "commit index 0\n1: unknown in 1.n1" } else { "commit index 0" };
        assert_eq!(describe(&harness.reopen(&options).recovered), expected);
    }
}
