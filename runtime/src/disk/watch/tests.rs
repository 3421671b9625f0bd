//! Tests of when a data directory counts as gone, and of harmless changes.

use super::*;
use crate::disk::{Files, Persistence};
use bytes::Bytes;
use iosdb_core::interface::{DiskAction, DiskResult};
use std::process::{Command, Stdio};

const FIRST: FileId = FileId::Segment(1);
const SECOND: FileId = FileId::Segment(2);

struct Fixture {
    root: tempfile::TempDir,
    path: PathBuf,
    folder: Folder,
    files: Files,
}

/// A directory `data/n0` with two segments, the second of them open.
fn fixture() -> Fixture {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("data/n0");
    fs::create_dir_all(path.join("log")).unwrap();
    let folder = Folder::open(&path).unwrap();
    let files = Files::in_folder(folder.clone(), Persistence::Dsync, Default::default());
    let fixture = Fixture { root, path, folder, files };
    for file in [FIRST, SECOND] {
        fixture.perform(DiskAction::Create { file, size: 8, head: Bytes::new() });
    }
    fixture.perform(DiskAction::Write { file: SECOND, writes: vec![(0, Bytes::from_static(b"x"))] });
    assert_eq!(fixture.finds(), None);
    fixture
}

impl Fixture {
    fn perform(&self, action: DiskAction) {
        assert_eq!(self.files.perform(&action), DiskResult::Done);
    }

    fn finds(&self) -> Option<String> {
        let missing = missing_file(&self.folder, self.files.condition());
        missing.or_else(|| find_replacement(&self.path, self.folder.handle()))
    }

    fn above(&self) -> PathBuf {
        self.root.path().join("data")
    }
}

#[test]
fn a_directory_that_is_deleted_or_replaced_is_gone() {
    let fixture = fixture();
    fs::remove_dir_all(&fixture.path).unwrap();
    assert_eq!(fixture.finds().unwrap(), "log/00000001.seg was deleted");
    assert_eq!(
        find_replacement(&fixture.path, fixture.folder.handle()).unwrap(),
        format!("nothing is at {}", fixture.path.display())
    );
    fs::create_dir(&fixture.path).unwrap();
    let found = find_replacement(&fixture.path, fixture.folder.handle()).unwrap();
    assert_eq!(found, format!("another directory is at {}", fixture.path.display()));
}

#[test]
fn deleted_and_replaced_files_are_noticed() {
    for name in ["00000001", "00000002"] {
        let fixture = fixture();
        let path = fixture.path.join(format!("log/{name}.seg"));
        let aside = fixture.path.join("aside");
        fs::rename(&path, &aside).unwrap();
        assert_eq!(fixture.finds().unwrap(), format!("log/{name}.seg was deleted"));
        fs::copy(&aside, &path).unwrap();
        // A copy can replace a file that is not open for writing.
        let expected = (name == "00000002").then(|| format!("log/{name}.seg was replaced by another file"));
        assert_eq!(fixture.finds(), expected);
        fs::rename(&aside, &path).unwrap();
        assert_eq!(fixture.finds(), None, "it is back");
    }
}

#[test]
fn files_removed_or_reused_by_the_journal_are_not_missed() {
    let fixture = fixture();
    fixture.perform(DiskAction::Reuse { file: FileId::Segment(3), old: FIRST, head: Bytes::new() });
    assert_eq!(fixture.finds(), None);
    fixture.perform(DiskAction::Remove { file: SECOND });
    assert_eq!(fixture.finds(), None);
}

#[test]
fn a_renamed_directory_is_not_gone() {
    let fixture = fixture();
    fs::rename(&fixture.path, fixture.above().join("n1")).unwrap();
    assert_eq!(fixture.finds(), None);
    fs::rename(fixture.above(), fixture.root.path().join("elsewhere")).unwrap();
    assert_eq!(fixture.finds(), None);
    fixture.perform(DiskAction::Create { file: FileId::Segment(3), size: 8, head: Bytes::new() });
    assert!(fixture.root.path().join("elsewhere/n1/log/00000003.seg").exists());
    // A new directory under the old name does not matter.
    fs::create_dir_all(&fixture.path).unwrap();
    assert_eq!(fixture.finds(), None);
}

/// A mount, undone when dropped. `None` if the test is not allowed to mount.
struct Mounted(PathBuf);

impl Mounted {
    fn new(arguments: &[&str], place: &Path) -> Option<Self> {
        let mut mount = Command::new("mount");
        let status = mount.args(arguments).arg(place).stderr(Stdio::null()).status();
        if !status.is_ok_and(|status| status.success()) {
            eprintln!("skipped: nothing can be mounted here");
            return None;
        }
        Some(Self(place.to_owned()))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // Lazily, because some files there are still open.
        let status = Command::new("umount").arg("-l").arg(&self.0).status();
        assert!(status.is_ok_and(|status| status.success()), "{} stays mounted", self.0.display());
    }
}

#[test]
fn a_directory_under_a_mount_is_gone() {
    for place in ["data", "data/n0"] {
        let fixture = fixture();
        let Some(mounted) = Mounted::new(&["-t", "tmpfs", "ios-test"], &fixture.root.path().join(place)) else {
            return;
        };
        let found = fixture.finds().unwrap();
        assert!(found.contains("is at"), "{place}: {found}");
        drop(mounted);
        assert_eq!(fixture.finds(), None, "it is back");
    }
}

#[test]
fn a_bind_mount_shows_the_same_directory_until_it_is_unmounted() {
    let fixture = fixture();
    let place = fixture.root.path().join("bound");
    fs::create_dir(&place).unwrap();
    let Some(mounted) = Mounted::new(&["--bind", fixture.above().to_str().unwrap()], &place) else { return };
    let bound = place.join("n0");
    let folder = Folder::open(&bound).unwrap();
    assert_eq!(find_replacement(&bound, folder.handle()), None);
    assert_eq!(find_replacement(&fixture.path, folder.handle()), None, "it has both paths");
    drop(mounted);
    assert_eq!(find_replacement(&bound, folder.handle()).unwrap(), format!("nothing is at {}", bound.display()));
}
