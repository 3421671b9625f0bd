//! Damage in the last round (group commit) before a crash. Nothing on the disk shows whether that round was
//! acknowledged, so recovery restores it from the parity in its trailer.

use super::{
    super::{LastRound, parity::TRAILER_HEAD_BYTES, segment::data_offset},
    *,
};
use core::ops::Range;

const FILE: FileId = FileId::Segment(1);
const SECTOR_BYTES: u64 = 512;

fn options_with_parity() -> JournalOptions {
    JournalOptions { has_parity: true, ..options(32, 32 << 10) }
}

/// A crashed journal whose last round has a commit record, and acceptances at indexes 2 and 3.
struct Crashed {
    disk: Disk,
    /// The offsets of the last round.
    round: Range<u64>,
    batches: [Batch; 2],
}

impl Crashed {
    fn with_payloads_of(lengths: [usize; 2]) -> Self {
        let mut harness = Harness::open_until_ready(Disk::formatted(), &options_with_parity());
        harness.append_in_group_commits([accepted(1, 1)]);
        let batches = [batch(2, lengths[0]), batch(3, lengths[1])];
        harness.append(commit_index(1));
        for (batch, index) in batches.iter().zip(2..) {
            harness.append(Record::Accepted { view: view(1), index: Index(index), batch: batch.clone() });
        }
        harness.settle();
        let headers = &harness.journal.unsealed;
        let round = headers[headers.len() - 3].offset..headers[headers.len() - 1].end();
        Self { disk: harness.disk, round, batches }
    }

    fn with_flipped_bits(&self, offsets: &[u64]) -> Disk {
        let mut disk = self.disk.clone();
        for &offset in offsets {
            let byte = disk.files[&FILE][offset as usize];
            disk.write(FILE, offset, &[byte ^ 1 << (offset % 8)]);
        }
        disk
    }

    fn with_overwritten(&self, offsets: Range<u64>, byte: u8) -> Disk {
        let mut disk = self.disk.clone();
        disk.write(FILE, offsets.start, &vec![byte; (offsets.end - offsets.start) as usize]);
        disk
    }

    fn is_complete(&self, recovered: &Recovered) -> bool {
        let batches = recovered.entries.iter().skip(1).map(|entry| entry.accepted.as_ref().map(|(_, batch)| batch));
        batches.eq(self.batches.iter().map(Some)) && recovered.commit_index == Index(1) && !recovered.has_loss()
    }

    fn is_restored(&self, mut disk: Disk) -> bool {
        self.is_complete(&open(&mut disk, &options_with_parity()).unwrap().1)
    }
}

#[test]
fn a_flipped_bit_is_restored_wherever_it_is() {
    // The second payload is written from a buffer of its own.
    for (lengths, step) in [([8, 8], 1), ([700, 5001], 13)] {
        let crashed = Crashed::with_payloads_of(lengths);
        for offset in (crashed.round.start..crashed.round.end + SECTOR_BYTES).step_by(step) {
            assert!(crashed.is_restored(crashed.with_flipped_bits(&[offset])), "{lengths:?}, at offset {offset}");
        }
    }
}

#[test]
fn any_damage_within_one_sector_is_restored() {
    for lengths in [[8, 8], [30, 100], [700, 5001]] {
        let crashed = Crashed::with_payloads_of(lengths);
        let Range { start, end } = crashed.round;
        // The last two sectors are those of the trailer.
        for sector in start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) + 2 {
            let offsets = sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES;
            for byte in [0, 0xa5] {
                let damaged = crashed.with_overwritten(offsets.clone(), byte);
                assert!(crashed.is_restored(damaged), "{lengths:?}, at {offsets:?}");
            }
        }
    }
}

#[test]
fn a_few_bytes_of_damage_in_several_sectors_are_restored() {
    let crashed = Crashed::with_payloads_of([700, 5001]);
    let start = crashed.round.start;
    assert!(crashed.is_restored(crashed.with_flipped_bits(&[start + 5, start + 1000, start + 1100, start + 4000])));
    let same_column = [1000, 1000 + SECTOR_BYTES, 1001 + 2 * SECTOR_BYTES].map(|offset| start + offset);
    assert!(crashed.is_restored(crashed.with_flipped_bits(&same_column)));
    let boundary = start.next_multiple_of(SECTOR_BYTES) + 2 * SECTOR_BYTES;
    assert!(crashed.is_restored(crashed.with_overwritten(boundary - 50..boundary + 50, 0xa5)));
}

#[test]
fn a_restored_record_is_reported_and_written_again() {
    let crashed = Crashed::with_payloads_of([8, 8]);
    let damaged = crashed.with_flipped_bits(&[crashed.round.end - 20]);
    let first = Harness::open_until_ready(damaged, &options_with_parity());
    assert_eq!(first.journal.last_round(), LastRound { restored: 1, dropped: 0, dropped_indexes: None });
    // The next round overwrites the trailer.
    let mut second = first.reopen(&options_with_parity());
    assert!(crashed.is_complete(&second.recovered));
    second.append_in_group_commits([commit_index(1), accepted(1, 4)]);
    let third = second.reopen(&options_with_parity());
    assert_eq!(third.journal.last_round(), LastRound::default());
    assert!(third.recovered.entries.iter().all(|entry| entry.accepted.is_some()) && third.recovered.entries.len() == 4);
}

#[test]
fn a_round_that_cannot_be_restored_is_dropped_as_torn_and_reported() {
    let crashed = Crashed::with_payloads_of([3000, 3000]);
    let Range { start, end } = crashed.round;
    let both = LastRound { restored: 0, dropped: 2, dropped_indexes: Some((Index(2), Index(3))) };
    let last = LastRound { restored: 0, dropped: 1, dropped_indexes: Some((Index(3), Index(3))) };
    for (unwritten, expected) in [
        (start + 500..start + 2500, both),
        (end - 2000..end + 2000, last),
        // Only the trailer shows that these records have existed.
        (start + 100..end, LastRound { dropped_indexes: None, ..both }),
    ] {
        let harness = Harness::open_until_ready(crashed.with_overwritten(unwritten, 0), &options_with_parity());
        assert_eq!(harness.journal.last_round(), expected);
        let Recovered { entries, .. } = &harness.recovered;
        assert!(!harness.recovered.has_loss() && entries.iter().all(|entry| entry.unknown.is_none()));
    }
}

/// The first start cannot use the trailer, because a bit of it is flipped for a while.
#[test]
fn a_dropped_round_is_not_restored_by_a_later_start() {
    let crashed = Crashed::with_payloads_of([8, 8]);
    let in_trailer = crashed.round.end.next_multiple_of(SECTOR_BYTES) + 20;
    let damaged = crashed.with_flipped_bits(&[crashed.round.end - 20, in_trailer]);
    let mut harness = Harness::open_until_ready(damaged, &options_with_parity());
    assert_eq!(harness.recovered.entries.len(), 2);
    harness.disk.write(FILE, in_trailer, &[crashed.disk.files[&FILE][in_trailer as usize]]);
    assert_eq!(harness.reopen(&options_with_parity()).recovered.entries.len(), 2);
}

#[test]
fn a_trailer_proves_that_earlier_rounds_were_durable() {
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options_with_parity());
    for record in [accepted(1, 1), Record::Accepted { view: view(1), index: Index(2), batch: batch(2, 3000) }] {
        harness.append(record);
        harness.settle();
    }
    let [first, second] = harness.journal.unsealed[..] else { panic!("the rounds are not sealed yet") };
    harness.disk.write(FILE, first.end() - 20, b"rot");
    harness.disk.write(FILE, second.offset, &vec![0; (second.end() - second.offset) as usize]);
    let recovered = harness.reopen(&options_with_parity()).recovered;
    assert!(recovered.entries[0].unknown.is_some());
}

#[test]
fn the_trailer_has_a_fixed_encoding_and_fits_into_its_segment() {
    let record = accepted(1, 1);
    let record_bytes = record.footprint();
    // The record alone would fill the data area.
    let options = JournalOptions { has_parity: true, ..options(32, record_bytes) };
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits([record]);
    let segment = *harness.journal.segment();
    let file = &harness.disk.files[&segment.file()];
    assert_eq!(file.len() as u64, segment.size);
    let (round, trailer) = file[data_offset(32) as usize..].split_at(record_bytes as usize);
    let (padding, trailer) = trailer.split_at((SECTOR_BYTES - record_bytes) as usize);
    assert!(padding.iter().all(|byte| *byte == 0));
    let (head, body) = trailer.split_at(TRAILER_HEAD_BYTES);
    let offsets = [data_offset(32), data_offset(32) + record_bytes].map(u64::to_le_bytes);
    assert_eq!(head[..4], *b"ioPy");
    assert_eq!(head[40..], [offsets.as_flattened(), &[0, 0, 0, 0, 1, 0, 0, 0]].concat());
    assert_eq!(body[..8], u64::from(crc32fast::hash(round)).to_le_bytes());
    assert!(body[8..].iter().eq(round.iter().rev()));
}
