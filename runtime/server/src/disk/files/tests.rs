//! Tests of disk operations in every persistence mode, and of which errors are retried.

use super::*;
use rustix::io::Errno;
use std::{fs, os::unix::fs::MetadataExt, path::PathBuf};

const SEGMENT: FileId = FileId::Segment(1);

fn fixture() -> (tempfile::TempDir, Files) {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("log")).unwrap();
    let files = Files::new(root.path(), Persistence::Dsync).unwrap();
    (root, files)
}

fn path_of(root: &tempfile::TempDir, id: FileId) -> PathBuf {
    root.path().join(id.to_string())
}

fn content(root: &tempfile::TempDir) -> Vec<u8> {
    fs::read(path_of(root, SEGMENT)).unwrap()
}

#[test]
fn a_created_file_starts_with_its_head_and_is_padded_with_zeros() {
    let (root, files) = fixture();
    let size = (ZERO_CHUNK_SIZES.end() + 10) as u64;
    let create = |head: &'static [u8]| DiskAction::Create { file: SEGMENT, size, head: Bytes::from_static(head) };
    assert_eq!(files.perform(&create(b"first head")), DiskResult::Done);
    assert_eq!(files.perform(&create(b"head")), DiskResult::Done);
    let bytes = content(&root);
    assert_eq!((bytes.len() as u64, &bytes[..4]), (size, &b"head"[..]));
    assert!(bytes[4..].iter().all(|byte| *byte == 0), "nothing of the replaced file is left");
}

#[test]
fn a_reused_file_has_a_new_name_and_head_and_keeps_the_rest() {
    for (name, persistence) in Persistence::ALL {
        let (root, _) = fixture();
        let files = Files::new(root.path(), persistence).unwrap();
        let old = FileId::Segment(7);
        let write = |file, offset, text| {
            let writes = vec![(offset, Bytes::from_static(text))];
            assert_eq!(files.perform(&DiskAction::Write { file, writes }), DiskResult::Done, "{name}");
        };
        files.perform(&DiskAction::Create { file: old, size: 16, head: Bytes::from_static(b"old") });
        write(old, 4, b"written");
        let head = Bytes::from_static(b"new");
        assert_eq!(files.perform(&DiskAction::Reuse { file: SEGMENT, old, head }), DiskResult::Done);
        write(SEGMENT, 6, b"over");
        assert_eq!(content(&root), b"new\0wrovern\0\0\0\0\0", "{name}");
        assert!(!path_of(&root, old).exists());
    }
}

#[test]
fn an_unreadable_file_is_not_reused() {
    let (root, files) = fixture();
    let old = FileId::Segment(7);
    // The first page of a process's memory is not mapped, so reading it is an I/O error.
    std::os::unix::fs::symlink("/proc/self/mem", path_of(&root, old)).unwrap();
    let head = Bytes::from_static(b"new");
    assert_eq!(files.perform(&DiskAction::Reuse { file: SEGMENT, old, head }), DiskResult::Done);
    assert!(fs::symlink_metadata(path_of(&root, SEGMENT)).unwrap().is_file());
    assert_eq!(content(&root), b"new");
    assert!(fs::symlink_metadata(path_of(&root, old)).is_err());
}

#[test]
fn adjacent_and_separate_writes_reach_their_offsets() {
    for (_, persistence) in Persistence::ALL {
        let (root, _) = fixture();
        let files = Files::new(root.path(), persistence).unwrap();
        files.perform(&DiskAction::Create { file: SEGMENT, size: 16, head: Bytes::new() });
        let writes = [(12, "zz"), (1, "ab"), (3, ""), (3, "cde"), (8, "x")];
        let writes = writes.into_iter().map(|(offset, text)| (offset, Bytes::from_static(text.as_bytes()))).collect();
        assert_eq!(files.perform(&DiskAction::Write { file: SEGMENT, writes }), DiskResult::Done);
        assert_eq!(content(&root), b"\0abcde\0\0x\0\0\0zz\0\0");
    }
}

/// Imitates the journal's writes: appends records to one region of a file, and their id slots (copies of their headers)
/// to another. Two clones of `Files` alternate, standing in for two threads.
#[test]
fn writes_keep_the_data_around_them_in_every_mode() {
    for (name, persistence) in Persistence::ALL {
        let (root, _) = fixture();
        let files = Files::new(root.path(), persistence).unwrap();
        let files = [files.clone(), files];
        let size = 3 << 20;
        let create = DiskAction::Create { file: SEGMENT, size, head: Bytes::from_static(b"head") };
        files[0].perform(&create);
        let mut expected = content(&root);
        let mut slots_end = 8192;
        let mut records_end = 65536;
        // Some writes end at a block boundary, and some span several blocks.
        for (round, length) in [100, 3996, 4096, 1, 9000, 3287, 5 << 18, 17, 4000, 200].into_iter().enumerate() {
            let bytes = Bytes::from(vec![round as u8 + 1; length]);
            let half = length / 2;
            let front = bytes.slice(..half);
            let back = bytes.slice(half..);
            let writes = vec![(slots_end, bytes.slice(..1)), (records_end, front), (records_end + half as u64, back)];
            for (offset, bytes) in &writes {
                expected[*offset as usize..][..bytes.len()].copy_from_slice(bytes);
            }
            assert_eq!(files[round % 2].perform(&DiskAction::Write { file: SEGMENT, writes }), DiskResult::Done);
            slots_end += 128;
            records_end += length as u64;
            assert!(content(&root) == expected, "{name}, round {round}");
        }
        // A new file must not inherit cached state from an earlier file of the same name.
        files[1].perform(&create);
        let writes = vec![(records_end, Bytes::from_static(b"new"))];
        assert_eq!(files[0].perform(&DiskAction::Write { file: SEGMENT, writes }), DiskResult::Done);
        assert_eq!(content(&root).iter().filter(|byte| **byte != 0).count(), 7, "{name}");
    }
}

#[test]
fn a_write_beyond_the_end_makes_a_file_longer_and_part_of_it_can_be_read() {
    let (root, files) = fixture();
    files.perform(&DiskAction::Create { file: SEGMENT, size: 4, head: Bytes::from_static(b"head") });
    let writes = vec![(6, Bytes::from_static(b"tail"))];
    assert_eq!(files.perform(&DiskAction::Write { file: SEGMENT, writes }), DiskResult::Done);
    assert_eq!(content(&root), b"head\0\0tail");
    let read = |file, offset, length| {
        let [cached, direct] =
            [false, true].map(|from_device| files.perform(&DiskAction::Read { file, offset, length, from_device }));
        assert_eq!(cached, direct);
        cached
    };
    assert_eq!(read(SEGMENT, 2, 5), DiskResult::Read(Bytes::from_static(b"ad\0\0t")));
    assert_eq!(read(SEGMENT, 8, 5), DiskResult::Read(Bytes::from_static(b"il")));
    assert_eq!(read(FileId::Segment(2), 0, 5), DiskResult::Failed(DiskError::Io));
}

#[test]
fn a_full_disk_is_reported_and_keeps_no_incomplete_file() {
    let (root, files) = fixture();
    let path = path_of(&root, SEGMENT);
    // Writes to `/dev/full` always fail for lack of space.
    std::os::unix::fs::symlink("/dev/full", &path).unwrap();
    let create = DiskAction::Create { file: SEGMENT, size: 8, head: Bytes::from_static(b"head") };
    assert_eq!(files.perform(&create), DiskResult::Failed(DiskError::Full));
    assert!(fs::symlink_metadata(&path).is_err(), "nothing is left");
    assert_eq!(files.perform(&create), DiskResult::Done, "there is room again");
}

#[test]
fn transient_errors_are_retried() {
    let (root, files) = fixture();
    let write = DiskAction::Write { file: SEGMENT, writes: vec![(0, Bytes::from_static(b"x"))] };
    let health = || files.health().storage(Time::ZERO);
    assert!(matches!(files.attempt(&write), Err(Storage::Gone(_))), "the file does not exist");
    // `/dev/full` imitates a segment whose blocks are allocated, but whose writes still fail for lack of space.
    std::os::unix::fs::symlink("/dev/full", path_of(&root, SEGMENT)).unwrap();
    assert_eq!((files.attempt(&write), health()), (Err(Storage::Full), Storage::Full));
    files.perform(&DiskAction::Remove { file: SEGMENT });
    files.perform(&DiskAction::Create { file: SEGMENT, size: 4, head: Bytes::new() });
    assert_eq!((files.attempt(&write), health()), (Ok(DiskResult::Done), Storage::Writable));

    let classify = |errno: Errno| files.classify(&write, &errno.into());
    for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN, Errno::INTR] {
        assert!(matches!(classify(errno), Err(Storage::Shortage(_))), "{errno}");
    }
    assert_eq!((classify(Errno::DQUOT), classify(Errno::ROFS)), (Err(Storage::Full), Err(Storage::ReadOnly)));
    for errno in [Errno::ACCESS, Errno::PERM] {
        assert_eq!(classify(errno), Err(Storage::Denied(SEGMENT.to_string())));
    }
    assert_eq!(classify(Errno::FBIG), Ok(DiskResult::Failed(DiskError::TooLarge)));
    assert_eq!(classify(Errno::IO), Ok(DiskResult::Failed(DiskError::Io)), "old content may be damaged");
    let create = DiskAction::Create { file: SEGMENT, size: 4, head: Bytes::new() };
    assert_eq!(
        files.classify(&create, &Errno::NOSPC.into()),
        Ok(DiskResult::Failed(DiskError::Full)),
        "the journal continues without a new file"
    );
}

#[test]
fn writes_to_a_deleted_or_replaced_file_are_not_acknowledged() {
    for replaced in [false, true] {
        let (root, files) = fixture();
        let write = DiskAction::Write { file: SEGMENT, writes: vec![(0, Bytes::from_static(b"x"))] };
        files.perform(&DiskAction::Create { file: SEGMENT, size: 4, head: Bytes::new() });
        assert_eq!(files.attempt(&write), Ok(DiskResult::Done));
        fs::remove_file(path_of(&root, SEGMENT)).unwrap();
        if replaced {
            fs::write(path_of(&root, SEGMENT), b"other").unwrap();
        }
        assert!(matches!(files.attempt(&write), Err(Storage::Gone(_))));
    }
}

#[test]
fn a_leftover_file_is_overwritten_in_place() {
    let (root, files) = fixture();
    for length in [10, 3 << 20] {
        fs::write(path_of(&root, SEGMENT), vec![7; length]).unwrap();
        let before = fs::metadata(path_of(&root, SEGMENT)).unwrap();
        let create = DiskAction::Create { file: SEGMENT, size: 2 << 20, head: Bytes::from_static(b"head") };
        assert_eq!(files.perform(&create), DiskResult::Done);
        assert_eq!(fs::metadata(path_of(&root, SEGMENT)).unwrap().ino(), before.ino());
        let bytes = content(&root);
        assert!(bytes.len() == 2 << 20 && bytes.starts_with(b"head") && bytes[4..].iter().all(|byte| *byte == 0));
    }
}

#[test]
fn writing_to_a_missing_file_fails_and_removing_twice_succeeds() {
    let (root, files) = fixture();
    let write = DiskAction::Write { file: SEGMENT, writes: vec![(0, Bytes::from_static(b"x"))] };
    assert_eq!(files.perform(&write), DiskResult::Failed(DiskError::Io));
    files.perform(&DiskAction::Create { file: SEGMENT, size: 4, head: Bytes::new() });
    assert_eq!(files.perform(&write), DiskResult::Done);
    for _ in 0..2 {
        assert_eq!(files.perform(&DiskAction::Remove { file: SEGMENT }), DiskResult::Done);
    }
    assert!(!path_of(&root, SEGMENT).exists());
    assert_eq!(files.perform(&write), DiskResult::Failed(DiskError::Io), "no write goes to a file that is gone");
}

#[test]
fn old_content_is_zeroed_in_few_chunks_on_a_slow_disk() {
    let (root, files) = fixture();
    let path = path_of(&root, SEGMENT);
    for allocate in [allocate_zeros, |_: &File, _: &Range<u64>| Ok(false)] {
        fs::write(&path, vec![7; 3 << 20]).unwrap();
        let mut file = File::options().write(true).open(&path).unwrap();
        let can_allocate = allocate(&file, &(0..1)).unwrap();
        let mut clock_reads = 0;
        let slow_clock = || {
            clock_reads += 1;
            Time::ZERO + Nanos::millis(200 * clock_reads)
        };
        let head = vec![0; 1 << 20];
        files.write_in_chunks(&mut file, &head, 16 << 20, allocate, slow_clock).unwrap();
        assert!(fs::read(&path).unwrap() == vec![0; 16 << 20]);
        // The clock is read once at the start, and twice for each chunk. The timeout expires after 3 chunks. If the
        // file system cannot allocate zeros, the 15 MiB after the head follow in chunks of a sixteenth of the file.
        assert_eq!(clock_reads, if can_allocate { 1 + 2 * 3 + 1 } else { 2 * (3 + 15) });
    }
}

/// A file from `memfd_create` is on tmpfs, which supports plain allocation but not `FALLOC_FL_ZERO_RANGE`.
#[test]
#[cfg(target_os = "linux")]
fn plain_allocation_provides_zeros_only_beyond_the_end_of_the_file() {
    let mut file = File::from(rustix::fs::memfd_create("segment", rustix::fs::MemfdFlags::CLOEXEC).unwrap());
    file.write_all(b"old").unwrap();
    let is_allocated = allocate_zeros(&file, &(2..1 << 20)).unwrap();
    let mut last = [1];
    file.read_exact_at(&mut last, 2).unwrap();
    assert_eq!(&last, if is_allocated { b"\0" } else { b"d" });
    assert!(allocate_zeros(&file, &(3..1 << 20)).unwrap());
    let metadata = file.metadata().unwrap();
    assert!(metadata.len() == 1 << 20 && metadata.blocks() * 512 >= 1 << 20);
}

#[test]
#[cfg(target_os = "linux")]
fn a_file_system_that_cannot_sync_a_directory_is_synced_whole() {
    let directory = File::open("/proc").unwrap();
    assert_eq!(directory.sync_all().unwrap_err().kind(), io::ErrorKind::InvalidInput);
    Persistence::Dsync.sync_directory(&directory).unwrap();
}

#[test]
#[cfg(target_os = "linux")]
fn preallocation_reserves_space_and_keeps_the_content() {
    let (root, _) = fixture();
    let path = path_of(&root, SEGMENT);
    fs::write(&path, "left over").unwrap();
    preallocate(&File::options().write(true).open(&path).unwrap(), 1 << 20).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"left over");
    let probe = File::create(root.path().join("probe")).unwrap();
    // ZFS reports success, but reserves nothing.
    let can_allocate = rustix::fs::fallocate(&probe, rustix::fs::FallocateFlags::empty(), 0, 1 << 20).is_ok()
        && probe.metadata().unwrap().blocks() * 512 >= 1 << 20;
    assert_eq!(fs::metadata(&path).unwrap().blocks() * 512 >= 1 << 20, can_allocate);
}

#[test]
fn only_the_id_table_is_zeroed_while_group_commits_are_large() {
    const TABLE_END: u64 = 100 << 10;
    let (root, files) = fixture();
    assert_eq!(
        files.perform(&DiskAction::Create { file: SEGMENT, size: 1 << 20, head: Bytes::new() }),
        DiskResult::Done
    );
    let path = path_of(&root, FileId::Segment(2));
    for (commit_bytes, is_large) in [(2 * ZEROING_COMMIT_BYTES_MAX, true), (100, false)] {
        let commit = DiskAction::Write { file: SEGMENT, writes: vec![(0, vec![1; commit_bytes].into())] };
        (0..AVERAGED_COMMITS).for_each(|_| assert_eq!(files.perform(&commit), DiskResult::Done));
        fs::write(&path, vec![7; 1 << 20]).unwrap();
        let mut file = File::options().write(true).open(&path).unwrap();
        let can_allocate = allocate_zeros(&file, &(0..1)).unwrap();
        files.write_in_chunks(&mut file, &vec![0; TABLE_END as usize], 2 << 20, allocate_zeros, || Time::ZERO).unwrap();
        assert!(fs::read(&path).unwrap() == vec![0; 2 << 20]);
        assert_eq!(file.stream_position().unwrap(), if is_large && can_allocate { TABLE_END } else { 2 << 20 });
    }
}
