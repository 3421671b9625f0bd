//! Tests `ios inspect` and `ios fsck` on the data directory of a stopped member, and the repair of a corrupt record by
//! peers.

use crate::fixture::{Cluster, IOS, clean_environment, eventually};
use iosdb_client::driver::Driver;
use iosdb_core::{
    Nanos,
    client::{ClientOptions, Outcome},
    service::Access,
};
use iosdb_store::{Operation, encode};
use rustix::process::Signal;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Runs the binary on a directory. Returns the exit code and all output.
fn ios(arguments: &[&str], directory: &Path) -> (i32, String) {
    let mut command = Command::new(IOS);
    clean_environment(&mut command);
    let output = command.args(arguments).arg(directory).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.code().unwrap(), text)
}

fn stop(cluster: &mut Cluster, id: u8) {
    cluster.signal(id, Signal::TERM);
    assert_eq!(cluster.wait(id), Some(0));
}

/// The last file in `directory` that contains `text`, and the offset of `text` in that file.
pub fn find_text_in_files(directory: &Path, text: &[u8]) -> (PathBuf, usize) {
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let found = files.filter_map(|path| {
        let offset = fs::read(&path).unwrap().windows(text.len()).position(|window| window == text)?;
        Some((path, offset))
    });
    found.last().expect("one of the files contains the text")
}

/// Acknowledges a write of `value`, kills the only member, and passes the bytes of the value in its log to `damage`.
fn damage_last_write(value: &str, damage: fn(&mut [u8])) -> Cluster {
    // The long idle time keeps the member from sealing the record, however slow the machine is.
    let mut cluster = Cluster::start(1, "journal.seal_idle = \"60s\"\n");
    cluster.ios(&["put", "balance", "old"]);
    // `ios put` would close its session, which is another write.
    let mut client = Driver::new(&cluster.client_addresses(), ClientOptions::default().into()).unwrap();
    let put = encode(&[Operation::put(b"balance", value.as_bytes())]).unwrap();
    let outcome = client.call(Access::Write, put, Nanos::secs(15)).unwrap();
    assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
    cluster.kill(0);
    let (file, offset) = find_text_in_files(&cluster.files_directory(0).join("log"), value.as_bytes());
    let mut bytes = fs::read(&file).unwrap();
    damage(&mut bytes[offset..offset + value.len()]);
    fs::write(&file, bytes).unwrap();
    cluster
}

#[test]
fn a_flipped_bit_in_the_last_write_before_a_crash_loses_nothing() {
    let value = "acknowledged-".repeat(400);
    let mut cluster = damage_last_write(&value, |bytes| bytes[20] ^= 1);
    let (code, report) = ios(&["fsck"], &cluster.data(0));
    cluster.start_member(0);
    assert!(cluster.ios(&["get", "balance"]).trim_end() == value, "the write is lost");
    assert!(code == 8 && report.contains("last write: parity restores 1 damaged record"), "{code} {report}");
    cluster.await_log(0, "parity restores 1 damaged record");
    stop(&mut cluster, 0);
    assert_eq!(ios(&["fsck"], &cluster.data(0)).0, 0);
}

#[test]
fn a_torn_write_is_dropped_with_a_message_and_stops_no_member() {
    let mut cluster = damage_last_write(&"torn-".repeat(1000), |bytes| bytes[2000..].fill(0));
    let (code, report) = ios(&["fsck"], &cluster.data(0));
    assert!(code == 8 && report.contains("are dropped, because the write is incomplete"), "{code} {report}");
    cluster.start_member(0);
    assert_eq!(cluster.ios(&["get", "balance"]), "old\n");
    cluster.await_log(0, "are dropped, because the write is incomplete");
}

#[test]
fn a_corrupt_record_is_reported_until_a_peer_has_repaired_it() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "A", "first"]);
    cluster.ios(&["put", "B", "a-value-to-be-found"]);
    cluster.ios(&["put", "C", "last"]);
    let id = (cluster.leader() + 1) % 3;
    let data = cluster.data(id);
    let (code, text) = ios(&["inspect"], &data);
    assert!(code == 2 && text.contains("in use by another process"), "{code} {text}");
    stop(&mut cluster, id);

    assert_eq!(ios(&["fsck"], &data), (0, format!("{}: nothing is wrong\n", data.display())));
    let (code, text) = ios(&["inspect"], &data);
    assert_eq!(code, 0, "{text}");
    for part in [&format!("member    n{id} of cluster"), "snapshot  none", "log/00000001.seg", "identity", "1..="] {
        assert!(text.contains(part), "{part} is missing:\n{text}");
    }

    let (file, offset) = find_text_in_files(&cluster.files_directory(id).join("log"), b"a-value-to-be-found");
    let mut bytes = fs::read(&file).unwrap();
    // Corrupt redundant data first: the second copy of the segment's header is at offset 4096, and the first slot
    // at 8192.
    for redundant_offset in [4096, 8192] {
        bytes[redundant_offset] ^= 1;
        fs::write(&file, &bytes).unwrap();
        let (code, text) = ios(&["fsck"], &data);
        assert!(code == 8 && text.contains("a copy of a header is corrupted"), "{code} {text}");
        bytes[redundant_offset] ^= 1;
    }
    bytes[offset] ^= 1;
    fs::write(&file, bytes).unwrap();
    let (code, text) = ios(&["fsck"], &data);
    assert!(code == 8 && text.contains("log: 1 record is corrupt, indexes"), "{code} {text}");
    let (code, text) = ios(&["inspect", "-o", "json"], &data);
    let report: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!((code, &report["member"], report["problems"].as_array().unwrap().len()), (0, &id.into(), 1));
    let corrupt_records: u64 =
        report["files"].as_array().unwrap().iter().filter_map(|file| file["corrupt"].as_u64()).sum();
    assert_eq!(corrupt_records, 1);

    cluster.start_member(id);
    eventually("a peer repairs the record", || {
        cluster.status(id).is_some_and(|status| status.unreadable_entries == 0 && status.revision.0 == 4)
    });
    stop(&mut cluster, id);
    assert_eq!(ios(&["fsck"], &data), (0, format!("{}: nothing is wrong\n", data.display())));
}

#[test]
fn corrupted_files_beside_the_journal_are_reported_until_a_start_rewrites_them() {
    let mut cluster = Cluster::start(1, "");
    cluster.ios(&["put", "A", "first"]);
    stop(&mut cluster, 0);
    for name in ["genesis", "metadata", "metadata.copy"] {
        fs::write(cluster.files_directory(0).join(name), "nonsense").unwrap();
        let (code, text) = ios(&["fsck"], &cluster.data(0));
        assert!(code == 8 && text.contains(&format!("{name}: corrupted")), "{code} {text}");
        // The member starts with a different setting, so it cannot rebuild the genesis file from its configuration and
        // has to use a stored copy.
        cluster.start_member_with_setup(0, "export IOS_CLUSTER_WINDOW=3");
        assert_eq!(cluster.ios(&["get", "A"]), "first\n");
        stop(&mut cluster, 0);
        assert_eq!(ios(&["fsck"], &cluster.data(0)).0, 0);
    }
}

#[test]
fn a_directory_without_data_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let (code, text) = ios(&["fsck"], dir.path());
    assert!(code == 2 && text.contains("is empty"), "{code} {text}");
    let (code, text) = ios(&["inspect"], &dir.path().join("absent"));
    assert!(code == 2 && text.contains("does not exist"), "{code} {text}");
    let data = dir.path().join("data");
    let (code, text) = ios(&["init", "--data"], &data);
    assert_eq!(code, 0, "{text}");
    assert_eq!(ios(&["fsck"], &data).0, 0);
    // Corrupts five of the six copies of the identity, so that no two intact copies remain. Corruption of a single copy
    // would look like an interrupted update.
    let identity = iosdb_server::Directory::disk_path(&data).join("identity");
    let mut bytes = fs::read(&identity).unwrap();
    (0..5).for_each(|slot| bytes[slot * 4096 + 40] ^= 0xff);
    fs::write(&identity, bytes).unwrap();
    let (code, text) = ios(&["fsck"], &data);
    assert!(code == 10 && text.contains("identity"), "{code} {text}");
}

#[test]
fn shell_completions_are_generated() {
    for shell in ["bash", "zsh", "fish"] {
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        let output = command.args(["completion", shell]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && text.contains("inspect") && text.contains("endpoints"), "{shell}: {text}");
    }
}
