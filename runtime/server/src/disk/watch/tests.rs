//! Tests which changes to a data directory are reported as a loss, and which are harmless.

use super::*;
use crate::disk::{Files, Persistence};
use bytes::Bytes;
use iosdb_core::{DiskAction, DiskResult};

const FIRST: FileId = FileId::Segment(1);
const SECOND: FileId = FileId::Segment(2);

struct Fixture {
    root: tempfile::TempDir,
    path: PathBuf,
    directory_handle: DirectoryHandle,
    files: Files,
}

/// A directory `data/n0` with two segment files. The second file is open for writing.
fn fixture() -> Fixture {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("data/n0");
    fs::create_dir_all(path.join("log")).unwrap();
    let directory_handle = DirectoryHandle::open(&path).unwrap();
    let files = Files::in_directory(directory_handle.clone(), Persistence::Dsync, Default::default());
    let fixture = Fixture { root, path, directory_handle, files };
    for file in [FIRST, SECOND] {
        fixture.perform(DiskAction::Create { file, size: 8, head: Bytes::new() });
    }
    fixture.perform(DiskAction::Write { file: SECOND, writes: vec![(0, Bytes::from_static(b"x"))] });
    assert_eq!(fixture.problem(), None);
    fixture
}

impl Fixture {
    fn perform(&self, action: DiskAction) {
        assert_eq!(self.files.perform(&action), DiskResult::Done);
    }

    fn problem(&self) -> Option<String> {
        let missing = describe_lost_file(&self.directory_handle, self.files.health());
        missing.or_else(|| describe_lost_directory(&self.path, self.directory_handle.handle()))
    }

    fn parent_dir(&self) -> PathBuf {
        self.root.path().join("data")
    }
}

#[test]
fn a_deleted_or_replaced_directory_is_reported_as_lost() {
    let fixture = fixture();
    fs::remove_dir_all(&fixture.path).unwrap();
    assert_eq!(fixture.problem().unwrap(), "log/00000001.seg was deleted");
    assert_eq!(
        describe_lost_directory(&fixture.path, fixture.directory_handle.handle()).unwrap(),
        format!("nothing is at {}", fixture.path.display())
    );
    fs::create_dir(&fixture.path).unwrap();
    let found = describe_lost_directory(&fixture.path, fixture.directory_handle.handle()).unwrap();
    assert_eq!(found, format!("another directory is at {}", fixture.path.display()));
}

#[test]
fn deleted_and_replaced_files_are_noticed() {
    for name in ["00000001", "00000002"] {
        let fixture = fixture();
        let path = fixture.path.join(format!("log/{name}.seg"));
        let aside = fixture.path.join("aside");
        fs::rename(&path, &aside).unwrap();
        assert_eq!(fixture.problem().unwrap(), format!("log/{name}.seg was deleted"));
        fs::copy(&aside, &path).unwrap();
        // Replacing a file with a copy is noticed only if the file is open for writing.
        let expected = (name == "00000002").then(|| format!("log/{name}.seg was replaced by another file"));
        assert_eq!(fixture.problem(), expected);
        fs::rename(&aside, &path).unwrap();
        assert_eq!(fixture.problem(), None, "the original file is back");
    }
}

#[test]
fn files_removed_or_reused_by_the_journal_are_not_reported_as_missing() {
    let fixture = fixture();
    fixture.perform(DiskAction::Reuse { file: FileId::Segment(3), old: FIRST, head: Bytes::new() });
    assert_eq!(fixture.problem(), None);
    fixture.perform(DiskAction::Remove { file: SECOND });
    assert_eq!(fixture.problem(), None);
}

#[test]
fn a_renamed_directory_is_not_reported_as_lost() {
    let fixture = fixture();
    fs::rename(&fixture.path, fixture.parent_dir().join("n1")).unwrap();
    assert_eq!(fixture.problem(), None);
    fs::rename(fixture.parent_dir(), fixture.root.path().join("elsewhere")).unwrap();
    assert_eq!(fixture.problem(), None);
    fixture.perform(DiskAction::Create { file: FileId::Segment(3), size: 8, head: Bytes::new() });
    assert!(fixture.root.path().join("elsewhere/n1/log/00000003.seg").exists());
    // A new directory under the old name does not matter.
    fs::create_dir_all(&fixture.path).unwrap();
    assert_eq!(fixture.problem(), None);
}

#[test]
fn probes_write_only_once_in_ten_minutes() {
    let Fixture { root: _root, path, directory_handle, files } = fixture();
    let health = files.health().clone();
    let long_ago = std::time::UNIX_EPOCH;
    directory_handle.handle().set_modified(long_ago).unwrap();
    let mut watcher =
        Watcher { path, directory_handle, health, clock: Clock::default(), check_count: 0, missing: channel().0 };
    let first_write = (1..1000).find(|_| {
        watcher.check();
        fs::metadata(&watcher.path).unwrap().modified().unwrap() != long_ago
    });
    assert_eq!(first_write, Some(600));
}

#[test]
fn only_the_segment_that_is_written_cannot_be_replaced() {
    let Fixture { root: _root, path, directory_handle, files } = fixture();
    let health = files.health().clone();
    let (missing, reported) = channel();
    let mut watcher = Watcher { path, directory_handle, health, clock: Clock::default(), check_count: 0, missing };
    for (file, expected) in [(FIRST, (Some(FIRST), false)), (SECOND, (None, true))] {
        watcher.directory_handle.remove(file).unwrap();
        assert!(watcher.check());
        assert_eq!((reported.try_recv().ok(), watcher.health.is_blocked()), expected);
    }
}
