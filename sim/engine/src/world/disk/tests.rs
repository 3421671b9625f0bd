//! Tests of the effects that crashes, failures and corruption have on a simulated disk.

use super::*;

const SEGMENT: FileId = FileId::Segment(1);
const SIZE: u64 = 4096;

fn bytes(byte: u8, length: usize) -> Bytes {
    vec![byte; length].into()
}

fn disk_with_segment() -> SimDisk {
    let mut disk = SimDisk::default();
    disk.apply_now(DiskAction::Create { file: SEGMENT, size: SIZE, head: bytes(b'h', 16) });
    disk
}

fn write(disk: &mut SimDisk, op: u64, offset: u64, content: Bytes) {
    submit(disk, op, 1, DiskAction::Write { file: SEGMENT, writes: vec![(offset, content)] });
}

fn submit(disk: &mut SimDisk, op: u64, incarnation: u32, action: DiskAction) -> bool {
    disk.submit(OpId(op), incarnation, action, Nanos::millis(op))
}

fn read_byte(disk: &mut SimDisk, offset: u64) -> u8 {
    disk.read(SEGMENT, offset, 1).unwrap()[0]
}

#[test]
fn power_loss_affects_only_unsynced_writes() {
    for (effect, expected) in [(Persistence::Lost, 0), (Persistence::Kept, b'b')] {
        let mut disk = disk_with_segment();
        write(&mut disk, 1, 100, bytes(b'a', 10));
        assert_eq!(disk.complete(OpId(1)).1, None);
        write(&mut disk, 2, 200, bytes(b'b', 10));
        disk.simulate_power_loss(|_| effect);
        assert_eq!(
            (read_byte(&mut disk, 0), read_byte(&mut disk, 100), read_byte(&mut disk, 200)),
            (b'h', b'a', expected)
        );
    }
}

#[test]
fn process_crash_keeps_unsynced_writes_until_power_loss() {
    let mut disk = disk_with_segment();
    write(&mut disk, 1, 100, bytes(b'a', 10));
    disk.crash_process(|_, steps| steps);
    assert_eq!(read_byte(&mut disk, 100), b'a', "the write is still in the page cache");
    let crash_corruption = disk.simulate_power_loss(|_| Persistence::Lost);
    assert_eq!((read_byte(&mut disk, 100), crash_corruption.lost), (0, 1), "the unsynced write is lost");
}

#[test]
fn a_later_sync_of_the_file_covers_writes_of_an_earlier_incarnation() {
    let mut disk = disk_with_segment();
    write(&mut disk, 1, 100, bytes(b'a', 10));
    disk.crash_process(|_, steps| steps);
    write(&mut disk, 2, 200, bytes(b'b', 10));
    disk.complete(OpId(2));
    disk.simulate_power_loss(|_| Persistence::Lost);
    assert_eq!((read_byte(&mut disk, 100), read_byte(&mut disk, 200)), (b'a', b'b'));
}

#[test]
fn failed_sync_leaves_data_readable_but_not_durable() {
    let mut disk = disk_with_segment();
    write(&mut disk, 1, 100, bytes(b'a', 10));
    disk.fail(OpId(1));
    assert_eq!(read_byte(&mut disk, 100), b'a');
    write(&mut disk, 2, 200, bytes(b'b', 10));
    disk.complete(OpId(2));
    write(&mut disk, 3, 105, bytes(b'c', 1));
    disk.complete(OpId(3));
    assert_eq!((read_byte(&mut disk, 100), read_byte(&mut disk, 105)), (b'a', b'c'), "newer bytes replace older ones");
    write(&mut disk, 4, 300, bytes(b'd', 10));
    disk.fail(OpId(4));
    disk.simulate_power_loss(|_| Persistence::Lost);
    assert_eq!(read_byte(&mut disk, 300), 0);
}

#[test]
fn rewriting_an_unreadable_sector_repairs_it() {
    let mut disk = disk_with_segment();
    write(&mut disk, 1, 0, bytes(b'a', 3 * SECTOR_BYTES as usize));
    disk.complete(OpId(1));
    assert!(disk.make_unreadable(SEGMENT, 0, 2 * SECTOR_BYTES) && !disk.make_unreadable(SEGMENT, 0, 2 * SECTOR_BYTES));
    let read = |disk: &mut SimDisk, sector: u64| disk.read(SEGMENT, sector * SECTOR_BYTES, 10).map(|bytes| bytes[0]);
    assert_eq!([0, 1, 2].map(|sector| read(&mut disk, sector)), [Err(DiskError::Io), Err(DiskError::Io), Ok(b'a')]);
    write(&mut disk, 2, SECTOR_BYTES + 100, bytes(b'b', 1));
    disk.complete(OpId(2));
    assert_eq!([0, 1].map(|sector| read(&mut disk, sector)), [Err(DiskError::Io), Ok(b'a')]);
}

#[test]
fn a_torn_write_does_not_bring_back_an_unreadable_sector() {
    let mut disk = disk_with_segment();
    write(&mut disk, 1, 100, bytes(b'a', 10));
    disk.make_unreadable(SEGMENT, 0, SECTOR_BYTES);
    disk.simulate_power_loss(|_| Persistence::Torn(0));
    assert_eq!(disk.read(SEGMENT, 100, 1), Err(DiskError::Io));
}

#[test]
fn operations_on_one_file_are_serialised_and_crash_drops_queued_ones() {
    let mut disk = disk_with_segment();
    submit(&mut disk, 1, 1, DiskAction::Write { file: SEGMENT, writes: vec![(100, bytes(b'a', 1))] });
    let starts_now = submit(&mut disk, 2, 1, DiskAction::Write { file: SEGMENT, writes: vec![(200, bytes(b'b', 1))] });
    assert!(!starts_now);
    let starts_now = submit(&mut disk, 3, 1, DiskAction::Remove { file: FileId::Segment(9) });
    assert!(starts_now, "an operation on another file does not wait");
    disk.simulate_power_loss(|_| Persistence::Kept);
    assert_eq!((read_byte(&mut disk, 100), read_byte(&mut disk, 200)), (b'a', 0));
}

#[test]
fn power_loss_may_undo_unsynced_creation_or_removal() {
    let second = FileId::Segment(2);
    for (effect, expected) in
        [(Persistence::Lost, None), (Persistence::Torn(7), Some(7)), (Persistence::Kept, Some(SIZE))]
    {
        let mut disk = disk_with_segment();
        submit(&mut disk, 1, 1, DiskAction::Create { file: second, size: SIZE, head: bytes(b'x', 8) });
        disk.crash_process(|_, steps| steps);
        assert_eq!(disk.files().unwrap(), [(SEGMENT, SIZE), (second, SIZE)]);
        disk.simulate_power_loss(|unsynced| if unsynced.offset == u64::MAX { effect } else { Persistence::Kept });
        let found = disk.files().unwrap().into_iter().find(|file| file.0 == second).map(|file| file.1);
        assert_eq!(found, expected);
    }
    for (effect, file_exists) in [(Persistence::Lost, true), (Persistence::Kept, false)] {
        let mut disk = disk_with_segment();
        submit(&mut disk, 1, 1, DiskAction::Remove { file: SEGMENT });
        disk.crash_process(|_, steps| steps);
        assert_eq!(disk.files().unwrap(), []);
        disk.simulate_power_loss(|_| effect);
        assert_eq!(disk.files().unwrap().len() == 1, file_exists);
    }
}

#[test]
fn file_creation_syncs_the_directory() {
    let mut disk = disk_with_segment();
    submit(&mut disk, 1, 1, DiskAction::Create { file: FileId::Segment(2), size: SIZE, head: Bytes::new() });
    disk.crash_process(|_, _| 1);
    submit(&mut disk, 2, 2, DiskAction::Create { file: FileId::Segment(3), size: SIZE, head: Bytes::new() });
    disk.complete(OpId(2));
    disk.simulate_power_loss(|_| Persistence::Lost);
    assert_eq!(disk.files().unwrap().len(), 3);
}

#[test]
fn torn_write_keeps_a_prefix_or_whole_sectors() {
    let mut prefixes = 0;
    let mut sectors = 0;
    for bits in 0..512 {
        let mut disk = disk_with_segment();
        write(&mut disk, 1, 500, bytes(b'a', 2000));
        disk.simulate_power_loss(|_| Persistence::Torn(bits));
        let after = disk.read(SEGMENT, 0, SIZE as usize).unwrap();
        let mut outside = after[16..500].iter().chain(&after[2500..]);
        assert!(outside.all(|byte| *byte == 0), "no byte outside the write changes");
        let content = &after[500..2500];
        let prefix = content.iter().position(|byte| *byte == 0).unwrap_or(content.len());
        if content[prefix..].iter().all(|byte| *byte == 0) {
            prefixes += 1;
        } else {
            sectors += 1;
            for sector in after.chunks(SECTOR_BYTES as usize).skip(1).take(3) {
                assert!(sector.iter().all(|byte| *byte == sector[0]), "no sector is written only in part");
            }
        }
    }
    assert!(prefixes > 50 && sectors > 50, "{prefixes} prefixes, {sectors} sets of sectors");
}

#[test]
fn corruption_changes_durable_bytes_only() {
    let mut disk = disk_with_segment();
    assert!(disk.corrupt(SEGMENT, 3, b"x"));
    assert!(!disk.corrupt(SEGMENT, 3, b"x"), "nothing changed");
    assert_eq!(disk.read(SEGMENT, 2, 3).unwrap(), b"hxh");
    write(&mut disk, 1, 3, bytes(b'w', 1));
    disk.crash_process(|_, steps| steps);
    assert!(disk.corrupt(SEGMENT, 3, b"y"));
    assert_eq!(read_byte(&mut disk, 3), b'w', "the page cache hides the damage");
    assert!(!disk.corrupt(FileId::Segment(9), 0, b"x"), "no such file");
}

#[test]
fn only_a_power_loss_reveals_a_lying_disk() {
    for loses_power in [false, true] {
        let mut disk = disk_with_segment();
        write(&mut disk, 1, 0, bytes(1, 8));
        disk.complete(OpId(1));
        disk.start_lying();
        write(&mut disk, 2, 0, bytes(2, 8));
        disk.complete(OpId(2));
        assert_eq!((read_byte(&mut disk, 0), disk.is_lying()), (2, true));
        if loses_power {
            disk.simulate_power_loss(|_| Persistence::Kept);
        } else {
            disk.crash_process(|_, steps| steps);
            disk.stop_lying();
        }
        assert_eq!((read_byte(&mut disk, 0), disk.is_lying()), (if loses_power { 1 } else { 2 }, false));
        disk.simulate_power_loss(|_| Persistence::Lost);
        assert_eq!(read_byte(&mut disk, 0), if loses_power { 1 } else { 2 }, "the completed write is durable");
    }
}

#[test]
fn copy_holds_all_readable_data_and_restore_replaces_the_disk() {
    let mut disk = disk_with_segment();
    write(&mut disk, 1, 0, bytes(1, 8));
    disk.crash_process(|_, steps| steps);
    disk.save_copy();
    write(&mut disk, 2, 0, bytes(2, 8));
    disk.complete(OpId(2));
    disk.apply_now(DiskAction::Create { file: FileId::Segment(2), size: SIZE, head: bytes(b'n', 16) });
    disk.restore_copy();
    assert_eq!((read_byte(&mut disk, 0), disk.files().unwrap()), (1, vec![(SEGMENT, SIZE)]));
    disk.simulate_power_loss(|_| Persistence::Lost);
    assert_eq!(read_byte(&mut disk, 0), 1, "the restored copy is durable");
}
