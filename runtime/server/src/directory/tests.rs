//! Tests of formatting, opening and locking data directories. `cli/ios/compat/power_loss/` interrupts every step.

use super::*;
use iosdb_core::{
    ConfigurationSpec, NodeId,
    backup::RestoredLeases,
    service::{Machine, backup_file::Head},
};
use iosdb_store::Store;
use tempfile::TempDir;

const N0: NodeId = NodeId(0);

fn configuration() -> Configuration {
    Configuration::new(ConfigurationSpec::default()).unwrap()
}

fn rejection<T: std::fmt::Debug>(result: Result<T, impl ToString>) -> String {
    result.unwrap_err().to_string()
}

fn with_files(names: &[&str]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for path in names.iter().map(|name| root.path().join(name)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, b"0123456789").unwrap();
    }
    root
}

fn format(data: &Path) -> Result<(), crate::ServerError> {
    crate::format(data, N0, &configuration())
}

#[test]
fn only_empty_directories_are_formatted_and_only_formatted_ones_opened() {
    let root = with_files(&["identity", "log/messages", "snap", "member/ios.tmp/snap/000000000007.snap"]);
    assert!(rejection(Directory::open(&root.path().join("n0"))).contains("does not exist"));
    assert!(rejection(Directory::open(&root.path().join("snap"))).contains("cannot read data directory"));
    assert!(rejection(Directory::open(root.path())).contains("is empty"));
    format(root.path()).unwrap();
    let identity = Directory::peek_identity(root.path());
    format(root.path()).expect("the command may have died before it could report its success");
    assert_eq!(Directory::peek_identity(root.path()), identity);
    let state = Machine::new(Store::default(), configuration().session_ttl());
    let head = Head::new(ClusterId(1), N0, 0, state.revision(), state.applied());
    assert!(
        rejection(crate::restore(root.path(), N0, &configuration(), &head, state, RestoredLeases::Keep))
            .contains("would destroy that data")
    );

    let mut lock_holder = Directory::open(root.path()).unwrap();
    assert_eq!(lock_holder.files().unwrap().len(), 1);
    assert!(
        rejection(Directory::lock_for_removal(root.path())).contains(&format!("first: kill {}", std::process::id()))
    );
}

#[test]
fn a_directory_with_data_is_never_mistaken_for_an_empty_one() {
    for (files, reason) in [
        (&["member/ios/log/00000001.seg"][..], "holds a member's data"),
        (&["member/ios/identity"], "holds a member's data"),
        (&["member/snap/db"], "the data of etcd"),
        (&["member/wal/0.wal"], "the data of etcd"),
        (&["member/restored.backup"], "restored for `ios etcd`"),
        (&["member/ios/identity", "member/wal/0.wal"], "Move one of them away"),
        (&["log/00000001.seg"], "an earlier version"),
        (&["restored.backup"], "an earlier version"),
    ] {
        assert!(rejection(format(with_files(files).path())).contains(reason), "{files:?}");
    }
}

#[test]
fn the_first_configuration_survives_the_corruption_of_any_file() {
    let edited = Configuration::new(ConfigurationSpec { window: 7, ..Default::default() }).unwrap();
    let mut metadata = Metadata::default().of_cluster(&configuration(), [].into());
    metadata.ancestry.ancestors.push((ClusterId(1), iosdb_core::DataDirectoryId(1)));
    for name in metadata::COPIES.into_iter().chain([GENESIS]) {
        let root = with_files(&[]);
        format(root.path()).unwrap();
        let mut directory = Directory::open(root.path()).unwrap();
        directory.directory_handle.store_metadata(&metadata).unwrap();
        fs::write(directory.path().join(name), "nonsense").unwrap();
        assert_eq!((directory.genesis(&edited), &directory.metadata()), (configuration(), &metadata));
        assert_eq!(directory.corrupted_files(&Directory::peek_identity(root.path()).unwrap()), [name]);
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "another process holds the lock meanwhile")]
fn opening_waits_for_the_lock_of_an_exiting_process() {
    let root = with_files(&[]);
    let lock_holder = MemberDirectory::create(root.path()).unwrap();
    let exiting_thread = thread::spawn(move || {
        thread::sleep(LOCK_TIMEOUT / 15);
        drop(lock_holder);
    });
    format(root.path()).unwrap();
    exiting_thread.join().unwrap();
}

#[test]
fn files_are_listed_in_order_and_read_up_to_their_end() {
    let root = with_files(&["member/ios/identity"]);
    let mut directory = Directory::open(root.path()).unwrap();
    let names = ["log/00000002.seg", "log/00000010.seg", "log/2.seg", "log/00000003.tmp", "log/000000000003.snap"];
    for name in names.into_iter().chain(["snap/000000000007.snap", "snap/00000007.seg"]) {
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

#[test]
fn data_directory_has_owner_only_permissions() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("above/n0");
    crate::format(&path, N0, &configuration()).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
    for name in ["", "member", "member/ios", "member/ios/log", "member/ios/snap"] {
        assert_eq!(mode(&path.join(name)), 0o700, "{name}");
    }
    for name in ["member/LOCK", "member/ios/identity", "member/ios/metadata"] {
        assert_eq!(mode(&path.join(name)), 0o600, "{name}");
    }
    assert!(!Directory::is_open_to_all(&path) && Directory::is_open_to_all(Path::new("/")));
}

#[test]
fn opening_to_read_changes_nothing_and_locks_out_writers() {
    let root = tempfile::tempdir().unwrap();
    crate::format(root.path(), N0, &configuration()).unwrap();
    fs::remove_dir(root.path().join("member/ios/snap")).unwrap();
    fs::remove_file(root.path().join("member/LOCK")).unwrap();
    let names =
        || ["member", "member/ios"].map(|name| DirectoryHandle::open(root.path()).unwrap().names_in(name).unwrap());
    let before = (names(), fs::metadata(root.path()).unwrap().modified().unwrap());
    let mut reader = Directory::open_to_read(root.path()).unwrap();
    assert_eq!(reader.files().unwrap().len(), 1);
    assert_eq!((names(), fs::metadata(root.path()).unwrap().modified().unwrap()), before);

    let member = Directory::open(root.path()).unwrap();
    assert!(rejection(Directory::open_to_read(root.path())).contains("in use by another process (pid"));
    drop(member);
    let _two_readers = [(); 2].map(|()| Directory::open_to_read(root.path()).unwrap());
    assert!(rejection(Directory::open(root.path())).contains("in use by another process"));
}
