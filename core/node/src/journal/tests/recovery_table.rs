//! Tests of recovery's decision table. Each combination of its inputs is produced by corrupting a real log.
//!
//! A *round* is one group commit. A record's *slot* is a second copy of the record's header, elsewhere in the segment.
//! `accepted(v, i)` is the record of an acceptance in view `v` at index `i`.

use super::{
    super::segment::{blank_slot, data_offset, slot_offset},
    *,
};
use crate::journal::record::HEADER_BYTES;
use alloc::{format, string::String};
use expect_test::expect;

#[derive(Clone, Copy, Debug)]
enum RecordCorruption {
    Good,
    Payload,
    Header,
}

#[derive(Clone, Copy, Debug)]
enum SlotCorruption {
    Good,
    Blank,
    Unreadable,
}

const RECORDS: u32 = 32;

/// Size in bytes of each record in these tests.
fn record_bytes() -> u64 {
    footprint(batch(1001, 8).bytes().len() as u64)
}

/// Writes three rounds of one record each. Then corrupts the second record as `body` says, and its slot as `slot` says,
/// and recovers the journal. With `has_later_round`, the third round remains, which proves that the second round was
/// durable. Otherwise the third round is removed.
fn recover_corrupted(body: RecordCorruption, slot: SlotCorruption, has_later_round: bool) -> Recovered {
    let options = options(RECORDS, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits([accepted(1, 1), accepted(1, 2), accepted(1, 3)]);
    harness.run_until_idle();
    let mut disk = harness.disk;
    let file = FileId::Segment(1);
    let record_at = data_offset(RECORDS) + record_bytes();
    let slot_at = slot_offset(1);
    match body {
        RecordCorruption::Good => {}
        RecordCorruption::Payload => disk.write(file, record_at + HEADER_BYTES as u64 + 3, b"rot"),
        RecordCorruption::Header => disk.write(file, record_at + 70, b"rot"),
    }
    match slot {
        SlotCorruption::Good => {}
        SlotCorruption::Blank => disk.write(file, slot_at, &blank_slot(DIRECTORY_ID, harness.journal.segment(), 1)),
        SlotCorruption::Unreadable => disk.write(file, slot_at + 70, b"rot"),
    }
    if !has_later_round {
        disk.write(file, record_at + record_bytes(), &vec![0; record_bytes() as usize]);
        disk.write(file, slot_offset(2), &blank_slot(DIRECTORY_ID, harness.journal.segment(), 2));
    }
    Harness::open_until_ready(disk, &options).recovered
}

fn describe(recovered: &Recovered, index: u64) -> &'static str {
    match recovered.entries.iter().find(|entry| entry.index == Index(index)) {
        None => "-",
        Some(entry) if entry.unknown.is_some() => "unknown",
        Some(_) => "kept",
    }
}

/// The columns `second` and `third` show what recovery finds of these records: `unknown` means that the record is
/// identified but its payload is lost. The column `loss` shows whether a record is lost that cannot be identified.
#[test]
fn recovery_table_covers_all_combinations() {
    let mut table = String::from("body    slot       later  second   third  loss\n");
    for body in [RecordCorruption::Good, RecordCorruption::Payload, RecordCorruption::Header] {
        for slot in [SlotCorruption::Good, SlotCorruption::Blank, SlotCorruption::Unreadable] {
            for later in [false, true] {
                let recovered = recover_corrupted(body, slot, later);
                assert_eq!(describe(&recovered, 1), "kept");
                let second = describe(&recovered, 2);
                let third = describe(&recovered, 3);
                let body = format!("{body:?}");
                let slot = format!("{slot:?}");
                let row = format!("{body:7} {slot:10} {later:5}  {second:8} {third:6} {}\n", recovered.has_loss());
                table.push_str(&row);
            }
        }
    }
    expect![[r#"
        body    slot       later  second   third  loss
        Good    Good       false  kept     -      false
        Good    Good       true   kept     kept   false
        Good    Blank      false  kept     -      false
        Good    Blank      true   kept     kept   false
        Good    Unreadable false  kept     -      false
        Good    Unreadable true   kept     kept   false
        Payload Good       false  unknown  -      false
        Payload Good       true   unknown  kept   false
        Payload Blank      false  -        -      false
        Payload Blank      true   unknown  kept   false
        Payload Unreadable false  unknown  -      false
        Payload Unreadable true   unknown  kept   false
        Header  Good       false  kept     -      false
        Header  Good       true   kept     kept   false
        Header  Blank      false  -        -      false
        Header  Blank      true   -        kept   true
        Header  Unreadable false  -        -      true
        Header  Unreadable true   -        kept   true
    "#]]
    .assert_eq(&table);
}

/// A round of three records, of which the middle one did not reach the disk.
#[test]
fn a_torn_group_commit_is_dropped_from_its_first_missing_record_on() {
    let options = options(RECORDS, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits([accepted(1, 1)]);
    for record in [accepted(1, 2), accepted(2, 1), commit_index(1)] {
        harness.append(record);
    }
    harness.settle();
    let mut disk = harness.disk;
    let middle_offset = data_offset(RECORDS) + 2 * record_bytes();
    disk.write(FileId::Segment(1), middle_offset, &vec![0; record_bytes() as usize]);
    let recovered = Harness::open_until_ready(disk, &options).recovered;
    assert_eq!(recovered.commit_index, Index(0), "the commit index record after the torn one is dropped");
    assert_eq!(recovered.entries.len(), 2);
    assert!(recovered.entries.iter().all(|entry| !entry.committed && entry.unknown.is_none()));
    assert!(!recovered.has_loss());
}

/// A torn record is followed by an intact one, so recovery drops both. The next record fills the hole exactly.
#[test]
fn a_record_behind_a_torn_one_never_comes_back() {
    let options = options(RECORDS, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append(accepted(1, 1));
    harness.append(accepted(1, 2));
    harness.settle();
    harness.disk.write(FileId::Segment(1), data_offset(RECORDS), &[0; 8]);
    let mut harness = harness.reopen(&options);
    harness.append_in_group_commits([accepted(2, 1)]);
    let recovered = harness.reopen(&options).recovered;
    assert_eq!((describe(&recovered, 1), describe(&recovered, 2), recovered.has_loss()), ("kept", "-", false));
}

/// The id table is unreadable, so only a later round can prove that a record is durable. The third record has none. If
/// the first record is lost too, the manifest cannot list the third record either.
#[test]
fn two_starts_recover_the_same_records_without_an_id_table() {
    for (is_first_record_lost, expected) in [(false, ["kept", "kept", "kept"]), (true, ["-", "kept", "-"])] {
        let options = options(RECORDS, 4096);
        let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
        harness.append_in_group_commits([accepted(1, 1), accepted(1, 2), accepted(1, 3)]);
        let file = FileId::Segment(1);
        harness.disk.unreadable_ranges.push((file, slot_offset(0), slot_offset(RECORDS)));
        if is_first_record_lost {
            harness.disk.write(file, data_offset(RECORDS), &[0; 8]);
        }
        for start in 1..=2 {
            harness = harness.reopen(&options);
            assert_eq!([1, 2, 3].map(|index| describe(&harness.recovered, index)), expected, "start {start}");
            assert!(harness.recovered.has_loss());
        }
    }
}
