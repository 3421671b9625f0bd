//! Tests of formatting, opening and locking data directories, with an interruption after every step.

use super::{formatting::TEMPORARY_IDENTITY, *};
use crate::server;
use iosdb_core::{
    Configuration, ConfigurationDraft, DiskAction, DiskNonce, JournalOptions,
    backup::{RESTORE_GAP, RestoredLeases},
    journal::{self, Journal},
    service::Machine,
};
use iosdb_store::Store;
use std::collections::BTreeSet;

const N0: NodeId = NodeId(0);
const GENESIS_HASH: u64 = 7;

fn create_directory(path: &Path) -> Result<Directory, DirectoryError> {
    Directory::create(path, N0, GENESIS_HASH)
}

fn configuration() -> Configuration {
    Configuration::new(ConfigurationDraft { members: vec![N0], ..Default::default() }).unwrap()
}

/// The content of the identity file after formatting.
fn identity() -> Vec<u8> {
    let [DiskAction::Create { size, head, .. }] = &journal::format(N0, DiskNonce(1), &configuration())[..] else {
        panic!("formatting must create only the identity file")
    };
    assert_eq!(head.len() as u64, *size);
    head.to_vec()
}

fn refusal(result: Result<Directory, DirectoryError>) -> String {
    result.unwrap_err().to_string()
}

#[test]
fn only_blank_directories_are_formatted_and_only_formatted_ones_opened() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("n0");
    for reason in ["does not exist", "is empty"] {
        let message = refusal(Directory::open(&path));
        assert!(message.contains(reason) && message.contains("returns with an empty directory"), "{message}");
        drop(create_directory(&path).unwrap());
    }
    drop(create_directory(&path).expect("an interrupted init may be repeated"));
    create_directory(&path).unwrap().format(identity()).unwrap();
    let message = refusal(create_directory(&path));
    assert!(message.contains("Formatting would destroy that data"), "formatted for another cluster");
    let lock_holder = Directory::open(&path).unwrap();
    let second = refusal(Directory::open(&path));
    assert!(second.contains(&format!("in use by another process (pid {})", std::process::id())), "{second}");
    assert!(refusal(Directory::lock_for_removal(&path)).contains("Stop the other process first: kill "));
    drop(lock_holder);
    drop(Directory::lock_for_removal(&path).unwrap());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "another process holds the lock meanwhile")]
fn opening_waits_for_the_lock_of_an_exiting_process() {
    let parent = tempfile::tempdir().unwrap();
    let lock_holder = create_directory(parent.path()).unwrap();
    let exiting_thread = thread::spawn(move || {
        thread::sleep(LOCK_TIMEOUT / 15);
        drop(lock_holder);
    });
    create_directory(parent.path()).unwrap();
    exiting_thread.join().unwrap();
}

#[test]
fn foreign_directories_are_left_alone() {
    let parent = tempfile::tempdir().unwrap();
    fs::write(parent.path().join("thesis.tex"), b"precious").unwrap();
    assert!(refusal(create_directory(parent.path())).contains("\"thesis.tex\""));
    assert!(refusal(Directory::open(parent.path())).contains("\"thesis.tex\""));

    let orphan = tempfile::tempdir().unwrap();
    fs::create_dir(orphan.path().join(LOG)).unwrap();
    fs::write(orphan.path().join("log/00000001.seg"), b"").unwrap();
    assert!(refusal(create_directory(orphan.path())).contains("holds a member's data"));

    let file = parent.path().join("thesis.tex");
    assert!(refusal(Directory::open(&file)).contains("cannot read data directory"));
}

#[test]
fn files_are_listed_in_order_and_read_up_to_their_end() {
    let parent = tempfile::tempdir().unwrap();
    let mut directory = create_directory(&parent.path().join("n0")).unwrap();
    let names = ["log/00000002.seg", "log/00000010.seg", "log/2.seg", "log/00000003.tmp", "log/000000000003.snap"];
    for name in names.into_iter().chain(["snap/000000000007.snap", "snap/00000007.seg", "identity"]) {
        fs::write(directory.path().join(name), b"0123456789").unwrap();
    }
    assert_eq!(
        directory.files().unwrap(),
        [(FileId::Identity, 10), (FileId::Segment(2), 10), (FileId::Segment(10), 10), (FileId::Snapshot(7), 10)]
    );
    assert_eq!(directory.read(FileId::Segment(2), 8, 5).unwrap(), b"89");
    assert_eq!(directory.read(FileId::Segment(2), 20, 5).unwrap(), b"");
    assert_eq!(directory.read(FileId::Segment(3), 0, 1), Err(DiskError::Io));
}

/// Formats the directory if it is blank, as `ios serve --init` does. Then formats it unconditionally, as `ios init`
/// does. Checks that the directory opens after each step.
fn init_and_open(path: &Path, case: &str) {
    let init = || server::format(path, N0, &configuration()).unwrap_or_else(|error| panic!("{case}: {error}"));
    let open = || {
        let mut directory = Directory::open(path).unwrap_or_else(|error| panic!("{case}: {error}"));
        Journal::open(N0, configuration().genesis_hash(), JournalOptions::default(), &mut directory)
            .unwrap_or_else(|error| panic!("{case}: {error}"));
    };
    if Directory::is_blank(path).unwrap() {
        init();
    }
    open();
    init();
    open();
}

#[test]
fn formatting_continues_after_an_interruption_at_any_step() {
    let steps = |root: &Path| {
        let path = root.join("a/b/n0");
        [formatting::directories(&path), formatting::identity(&path, identity()).to_vec()].concat()
    };
    for steps_done in 0..=steps(Path::new("/")).len() {
        let root = tempfile::tempdir().unwrap();
        steps(root.path())[..steps_done].iter().for_each(|step| step.perform().unwrap());
        init_and_open(&root.path().join("a/b/n0"), &format!("{steps_done} steps"));
    }
}

#[test]
fn a_directory_with_a_truncated_identity_can_be_formatted_again() {
    for name in [TEMPORARY_IDENTITY, IDENTITY] {
        for length in [0, 1, 100, 4096, 4097, 3 * 4096, 6 * 4096 - 1] {
            let root = tempfile::tempdir().unwrap();
            drop(create_directory(root.path()).unwrap());
            fs::write(root.path().join(name), &identity()[..length]).unwrap();
            init_and_open(root.path(), &format!("{length} bytes of {name}"));
            fs::write(root.path().join(name), vec![0; length]).unwrap();
            init_and_open(root.path(), &format!("{length} zeros as {name}"));
        }
    }
    // Formatting never overwrites a corrupt identity file. It overwrites a truncated identity file only if no node has
    // run in the directory.
    let root = tempfile::tempdir().unwrap();
    drop(create_directory(root.path()).unwrap());
    fs::write(root.path().join(IDENTITY), [0x5a; 100]).unwrap();
    assert!(refusal(create_directory(root.path())).contains("Formatting would destroy that data"));
    fs::write(root.path().join(IDENTITY), b"").unwrap();
    fs::write(root.path().join("log/00000001.seg"), b"").unwrap();
    assert!(refusal(create_directory(root.path())).contains("Formatting would destroy that data"));
}

#[test]
fn the_parent_of_every_created_directory_is_synced() {
    for path in ["/x/a/b/c/n0", "x/a/n0", "n0", "./n0/.", "../n0"] {
        let data: PathBuf = Path::new(path).components().collect();
        let steps =
            [formatting::directories(Path::new(path)), formatting::identity(&data, Vec::new()).to_vec()].concat();
        let synced: BTreeSet<&Path> = steps
            .iter()
            .filter_map(|step| if let Step::Sync(path) = step { Some(path.as_path()) } else { None })
            .collect();
        for (index, step) in steps.iter().enumerate() {
            let (Step::CreateDirectory(directory, _) | Step::CreateSubdirectory(directory)) = step else { continue };
            let parent = directory.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            assert!(synced.contains(parent), "{path}: {steps:?}");
            assert!(steps[index..].contains(&Step::Sync(parent.to_owned())), "{path}: {steps:?}");
        }
    }
}

#[test]
fn data_directory_has_owner_only_permissions() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("above/n0");
    server::format(&path, N0, &configuration()).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
    for name in ["", LOG, SNAPSHOTS] {
        assert_eq!(mode(&path.join(name)), 0o700, "{name}");
    }
    for name in [LOCK, IDENTITY] {
        assert_eq!(mode(&path.join(name)), 0o600, "{name}");
    }
    assert!(!Directory::is_open_to_all(&path) && Directory::is_open_to_all(Path::new("/")));
}

#[test]
fn opening_to_read_changes_nothing_and_locks_out_writers() {
    let root = tempfile::tempdir().unwrap();
    server::format(root.path(), N0, &configuration()).unwrap();
    fs::remove_dir(root.path().join(SNAPSHOTS)).unwrap();
    fs::remove_file(root.path().join(LOCK)).unwrap();
    let names = || names_in(&Folder::open(root.path()).unwrap(), ".").unwrap();
    let before = (names(), fs::metadata(root.path()).unwrap().modified().unwrap());
    let mut reader = Directory::open_to_read(root.path()).unwrap();
    assert_eq!(reader.files().unwrap().len(), 1);
    assert_eq!((names(), fs::metadata(root.path()).unwrap().modified().unwrap()), before);

    let member = Directory::open(root.path()).unwrap();
    assert!(refusal(Directory::open_to_read(root.path())).contains("in use by another process (pid"));
    drop(member);
    let _two_readers = [(); 2].map(|()| Directory::open_to_read(root.path()).unwrap());
    assert!(refusal(Directory::open(root.path())).contains("in use by another process"));
}

#[test]
fn a_restore_can_be_repeated_after_an_interruption_but_never_overwrites_data() {
    let root = tempfile::tempdir().unwrap();
    let restore = || {
        let state = Machine::new(Store::default(), configuration().session_ttl());
        server::restore(root.path(), N0, &configuration(), state, RestoredLeases::Keep)
    };
    let interrupted = create_directory(root.path()).unwrap();
    interrupted.begin_format().unwrap();
    fs::write(root.path().join("snap/000000000007.snap"), b"half of it").unwrap();
    drop(interrupted);
    restore().unwrap();

    let mut directory = Directory::open(root.path()).unwrap();
    let genesis = configuration().genesis_hash();
    let (_, recovered) = Journal::open(N0, genesis, JournalOptions::default(), &mut directory).unwrap();
    assert_eq!((recovered.base.0, recovered.snapshot.is_some()), (RESTORE_GAP, true));
    assert!(Journal::open(N0, genesis + 1, JournalOptions::default(), &mut directory).is_err());
    drop(directory);
    assert!(restore().unwrap_err().to_string().contains("Formatting would destroy that data"));
}
