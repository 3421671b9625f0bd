//! Tests of how files are read when a directory is opened: snapshots, unreadable sectors, and the amount that is read.

use super::{
    super::{block::BLOCK_BYTES, image::FileReader, segment::data_offset},
    *,
};

#[test]
fn a_snapshot_is_recovered_only_if_it_is_intact_and_its_state_is_restored() {
    let options = options(32, 4096);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.start_snapshot(1);
    for block in [&[7; 64][..], b"end"] {
        harness.settle();
        let mut out = Vec::new();
        harness.journal.add_block(block);
        harness.journal.write_blocks(Time::ZERO, &mut out);
        harness.pending.extend(out);
    }
    harness.settle();
    harness.journal.finalize_snapshot();
    harness.settle();
    let recover = |disk: &mut Disk, can_restore: bool| {
        let mut stream = Vec::new();
        let mut restore = |block: &[u8]| {
            stream.extend_from_slice(block);
            can_restore
        };
        let opened = Journal::open_with(NODE, configuration().genesis_hash(), options.clone(), disk, &mut restore);
        let (_, recovered) = opened.unwrap();
        assert_eq!(recovered.base, Index(1));
        recovered.snapshot.map(|_| stream)
    };
    assert_eq!(recover(&mut harness.disk, true), Some([&[7; 64][..], b"end"].concat()));
    assert_eq!(recover(&mut harness.disk, false), None);
    for offset in BLOCK_BYTES..harness.disk.files[&FileId::Snapshot(1)].len() {
        let mut disk = harness.disk.clone();
        disk.write(FileId::Snapshot(1), offset as u64, &[0xEE]);
        assert!(disk == harness.disk || recover(&mut disk, true).is_none(), "{offset}");
    }
}

#[test]
fn only_unreadable_sectors_and_missing_bytes_fail_a_read() {
    let file = FileId::Segment(1);
    let mut disk = Disk::default();
    let mut bytes = Vec::new();
    disk.files.insert(file, Rc::new(vec![7; 20_000]));
    disk.unreadable_ranges.push((file, 1100, 1101));
    // The file has 20,000 bytes, but the image is told that it has 30,000.
    let mut image = FileReader::new(&mut disk, file, 30_000);
    for (from, to, is_readable) in [
        (0, 1024, true),
        (0, 1025, false),
        (1535, 1536, false),
        (1536, 20_000, true),
        (19_999, 20_001, false),
        (30_000, 30_001, false),
    ] {
        assert_eq!(image.read(from, to - from, &mut bytes), is_readable, "{from}..{to}");
        assert!(!is_readable || bytes == vec![7; (to - from) as usize]);
    }
}

#[test]
fn a_segment_is_not_searched_for_a_record_whose_offset_is_known() {
    struct ByteCountingDisk(Disk, usize);
    impl ReadDisk for ByteCountingDisk {
        fn files(&mut self) -> Result<Vec<(FileId, u64)>, DiskError> {
            self.0.files()
        }

        fn read(&mut self, file: FileId, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
            self.1 += if file == FileId::Segment(1) { length } else { 0 };
            self.0.read(file, offset, length)
        }
    }
    let options = options(4, 1 << 20);
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options);
    harness.append_in_group_commits((1..=5).map(|index| accepted(1, index)));
    harness.disk.write(FileId::Segment(1), data_offset(4), b"rot");
    let mut disk = ByteCountingDisk(harness.disk, 0);
    let (_, recovered) = Journal::open(NODE, configuration().genesis_hash(), options, &mut disk).unwrap();
    assert!(recovered.entries[0].accepted.is_some() && disk.1 < 100 << 10, "{} bytes were read", disk.1);
}

#[test]
fn a_read_of_batches_stays_in_one_segment() {
    let mut harness = Harness::open_until_ready(Disk::formatted(), &options(4, 4096));
    // The second record of the second segment would fit right behind the first record of the first.
    harness.append_in_group_commits([1, 3, 4, 5, 6, 2].map(|index| accepted(1, index)));
    let locations = [&harness.written_batches[0], &harness.written_batches[5]]
        .map(|(index, batch)| harness.journal.take_location(*index, batch.digest()).unwrap());
    let mut out = Vec::new();
    harness.journal.read_batches(locations.into_iter(), 4096, &mut out);
    let [Output::Disk { action: DiskAction::Read { length, .. }, .. }] = out[..] else { panic!("{out:?}") };
    assert_eq!(length, locations[0].bytes());
}
