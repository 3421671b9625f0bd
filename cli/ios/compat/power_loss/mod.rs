//! Tests the real disk layer against power loss, in the manner of ALICE and CrashMonkey.
//!
//! `strace` records the system calls of the unmodified `ios` binary, so no file operation can bypass the test. A
//! [model](file_system) replays each prefix of the calls, and drops changes that were not synced. The real code then
//! opens each resulting directory, and must find everything that was acknowledged. Some tests also simulate a kill at
//! each sync and then repeat the command, because the second process may mistake unsynced changes for durable ones.

mod file_system;
mod installation;
mod recording;
mod strace;

use crate::fixture::{Cluster, TIMEOUT, eventually};
use file_system::read_image;
use iosdb_client::driver::Driver;
use iosdb_core::{
    Configuration, ConfigurationSpec, DiskAction, Nanos, NodeId, Options, RamCluster, ReadDisk,
    client::{ClientOptions, Outcome},
    service::Access,
};
use iosdb_server::Directory;
use iosdb_store::{Operation, Store, encode};
use recording::{RecordedProcess, Recording};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

const N0: NodeId = NodeId(0);
/// The data directory. At first neither it nor its two ancestors exist.
const DATA_DIRECTORY: &str = "var/lib/ios";
/// With these settings, even a few writes fill a segment and cause a snapshot. Files get created, reused and removed.
const SMALL_JOURNAL_SETTINGS: &str =
    "node.snapshot_interval = 10\njournal.segment_records = 8\njournal.segment_bytes = 20480\n";
/// The fact that a command has exited successfully. In these tests, a *fact* is something that the user was told, and
/// that must therefore survive a power loss.
const COMMAND_SUCCEEDED: Option<&str> = Some("done");

/// A cluster, by default of one member, and a directory `root`. The test records all changes to the files below `root`.
struct Machine {
    cluster: Cluster,
    root: PathBuf,
}

impl Machine {
    fn new(settings: &str) -> (Self, Recording) {
        Self::with_cluster(Cluster::prepare(1, settings))
    }

    fn with_cluster(cluster: Cluster) -> (Self, Recording) {
        let root = cluster.root.path().canonicalize().unwrap().join("recorded");
        let recording = Recording::new(&root);
        (Self { cluster, root }, recording)
    }

    /// A machine on which `ios init` has run.
    fn formatted(settings: &str) -> (Self, Recording) {
        let (machine, mut recording) = Self::new(settings);
        recording.run(&machine.command(&["init"]), None);
        recording.skip_crash_points();
        (machine, recording)
    }

    /// An `ios` command that works on the recorded data directory.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.cluster.command(arguments);
        command.arg("--data").arg(self.root.join(DATA_DIRECTORY));
        command
    }

    fn start(&self) -> RecordedProcess {
        let member = RecordedProcess::start(&self.command(&["serve", "--until-eof"]));
        eventually("the member leads", || self.cluster.status(0).is_some_and(|status| status.leader.is_some()));
        member
    }

    /// Starts the member, writes `count` keys, and stops it. Records each key as acknowledged once its write returns.
    fn serve(&self, recording: &mut Recording, prefix: &str, count: usize) {
        let mut member = self.start();
        let mut client = self.client();
        for key in (0..count).map(|number| format!("{prefix}{number}")) {
            put(&mut client, &key, &value_of(&key));
            member.acknowledge(&key);
        }
        recording.finish(member);
    }

    fn client(&self) -> Driver {
        Driver::new(&self.cluster.client_addresses(), ClientOptions::default().into()).unwrap()
    }
}

fn put(client: &mut Driver, key: &str, value: &[u8]) {
    let request = encode(&[Operation::put(key.as_bytes(), value)]).unwrap();
    let outcome = client.call(Access::Write, request, Nanos::secs(TIMEOUT.as_secs())).unwrap();
    assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
}

/// A value that spans several sectors.
fn value_of(key: &str) -> Vec<u8> {
    key.repeat(400).into_bytes()
}

/// The genesis, which is the original configuration of the cluster of a [`Machine`].
fn genesis() -> Configuration {
    Configuration::new(ConfigurationSpec { members: vec![N0], ..Default::default() }).unwrap()
}

/// The configuration after an operator has edited `[cluster]`. A member can start with this configuration only if the
/// genesis is recorded on the member's disk.
fn edited_configuration() -> Configuration {
    Configuration::new(ConfigurationSpec { session_ttl: Nanos::secs(77), ..genesis().spec().clone() }).unwrap()
}

fn require(condition: bool, error: &str) -> Result<(), String> {
    if condition { Ok(()) } else { Err(error.to_owned()) }
}

/// Opens the data directory below `root`. Fails if `ios fsck` finds a problem. A torn copy in the identity file and
/// a torn last write to the log are tolerated, because the next start deals with them.
fn open_data_directory(root: &Path) -> Result<Directory, String> {
    let mut problems = iosdb::find_problems(&root.join(DATA_DIRECTORY)).map_err(|error| error.message)?;
    problems.retain(|problem| !problem.starts_with("identity: copies") && !problem.starts_with("last write: "));
    require(problems.is_empty(), &problems.join("; "))?;
    let directory = Directory::open(&root.join(DATA_DIRECTORY)).map_err(|error| error.to_string())?;
    require(!directory.is_copy(), "the directory looks like a copy").map(|()| directory)
}

/// Starts a node with the files below `root`, lets it recover, and checks that it has these keys.
fn require_keys(root: &Path, configured: &Configuration, keys: &[&str]) -> Result<(), String> {
    let mut directory = open_data_directory(root)?;
    let mut options = Options::default();
    options.journal.segment_bytes = 1 << 16;
    options.journal.segment_records = 64;
    let mut cluster: RamCluster<Store> =
        RamCluster::formatted(directory.genesis(configured), options, Store::default(), ());
    let files = directory.files().unwrap().into_iter().map(|(file, size)| DiskAction::Create {
        file,
        size,
        head: directory.read(file, 0, size as usize).unwrap().into(),
    });
    cluster.replace_disk(N0, files);
    cluster.start(N0).map_err(|error| error.to_string())?;
    require(cluster.elect(N0), "the member does not become the leader")?;
    let store = cluster.node(N0).unwrap().service();
    let is_lost = |key: &&&str| store.get(key.as_bytes()).is_none_or(|(value, _)| value != value_of(key));
    keys.iter().find(is_lost).map_or(Ok(()), |key| Err(format!("the key {key} is lost")))
}

/// Checks that the acknowledged keys survive. If there are such keys, the node starts with an edited configuration,
/// because an operator may edit `[cluster]` once the member has served a request.
fn verify_writes(root: &Path, keys: &[&str]) -> Result<(), String> {
    require_keys(root, &if keys.is_empty() { genesis() } else { edited_configuration() }, keys)
}

fn is_blank(root: &Path) -> bool {
    Directory::is_blank(&root.join(DATA_DIRECTORY)).unwrap()
}

#[track_caller]
fn assert_safe(recording: &Recording, verify: impl FnMut(&Path, &[&str]) -> Result<(), String>) {
    let violations = recording.violations(verify);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Checks that `run` is safe if the power fails at any crash point (just before each sync completes, and at the end).
/// Then, for each crash point, simulates a kill of the process there, repeats `run` and checks again.
fn assert_safe_with_kills(
    mut recording: Recording,
    run: impl Fn(&mut Recording),
    verify: impl Fn(&Path, &[&str]) -> Result<(), String>,
) {
    run(&mut recording);
    assert_safe(&recording, &verify);
    for mut killed in recording.killed_at_each_crash_point() {
        run(&mut killed);
        assert_safe(&killed, &verify);
    }
}

#[test]
fn acknowledged_writes_survive_a_power_loss() {
    let (machine, mut recording) = Machine::formatted(SMALL_JOURNAL_SETTINGS);
    machine.serve(&mut recording, "a", 36);
    machine.serve(&mut recording, "b", 4);
    assert_safe(&recording, verify_writes);
    assert!(recording.has_change("rename", ".seg") && recording.has_change("unlink", ".snap"));
    assert!(recording.has_change("rename", "marker"));
}

#[test]
fn a_member_without_syncs_loses_data_and_reports_completion_too_early() {
    let (machine, mut recording) =
        Machine::formatted(&format!("{SMALL_JOURNAL_SETTINGS}unsafe.persistence = \"none\"\n"));
    machine.serve(&mut recording, "a", 1);
    let violations = recording.violations(verify_writes);
    assert!(violations[0].starts_with("after a power loss") && violations[1].starts_with("completion before the sync"));
}

#[test]
fn acknowledged_writes_survive_after_a_kill_during_the_first_start() {
    let (machine, recording) = Machine::formatted(SMALL_JOURNAL_SETTINGS);
    assert_safe_with_kills(recording, |recording| machine.serve(recording, "a", 1), verify_writes);
}

#[test]
fn init_is_durable_or_can_be_repeated() {
    let (machine, recording) = Machine::new(SMALL_JOURNAL_SETTINGS);
    let verify = |root: &Path, facts: &[&str]| {
        if facts.is_empty() && is_blank(root) {
            iosdb_server::format(&root.join(DATA_DIRECTORY), N0, &genesis()).map_err(|error| error.to_string())?;
        }
        require_keys(root, &genesis(), &[])
    };
    assert_safe_with_kills(
        recording,
        |recording| recording.run(&machine.command(&["init"]), COMMAND_SUCCEEDED),
        verify,
    );
}

/// `ios recover seal` marks a data directory so that no member starts from it again.
#[test]
fn a_sealed_member_keeps_its_data_and_never_starts_again() {
    let (machine, mut recording) = Machine::formatted(SMALL_JOURNAL_SETTINGS);
    machine.serve(&mut recording, "a", 1);
    recording.skip_crash_points();
    let seal = machine.cluster.command(&["recover", "seal", machine.root.join(DATA_DIRECTORY).to_str().unwrap()]);
    let verify = |root: &Path, facts: &[&str]| match require_keys(root, &genesis(), &["a0"]) {
        Ok(()) => require(facts == ["a0"], "the seal is lost"),
        Err(error) => require(error.contains("the data directory is sealed"), &error),
    };
    assert_safe_with_kills(recording, |recording| recording.run(&seal, COMMAND_SUCCEEDED), verify);
}

#[test]
fn a_backup_replaces_the_old_backup_atomically() {
    let (mut machine, mut recording) = Machine::new(SMALL_JOURNAL_SETTINGS);
    machine.cluster.start_member(0);
    let mut client = machine.client();
    let file = machine.root.join("backup");
    let mut versions = vec![None];
    for key in ["a", "b"] {
        put(&mut client, key, &value_of(key));
        recording.run(&machine.cluster.command(&["backup", file.to_str().unwrap()]), COMMAND_SUCCEEDED);
        versions.push(Some(fs::read(&file).unwrap()));
    }
    assert_safe(&recording, |root, facts| {
        require(versions[facts.len()..].contains(&fs::read(root.join("backup")).ok()), "the backup is lost or torn")
    });
}

#[test]
fn the_first_backup_in_a_new_directory_is_durable() {
    let (mut machine, mut recording) = Machine::new(SMALL_JOURNAL_SETTINGS);
    machine.cluster.start_member(0);
    put(&mut machine.client(), "a", &value_of("a"));
    recording
        .run(&machine.cluster.command(&["backup", &format!("{}/backups/", machine.root.display())]), COMMAND_SUCCEEDED);
    let complete = read_image(&machine.root);
    assert_safe(&recording, |root, facts| {
        require(facts.is_empty() || read_image(root) == complete, "the backup is lost")
    });
}

/// Otherwise a certificate could survive a power loss without the record of its serial number, so that nobody could
/// revoke it.
#[test]
fn certificates_and_their_revocation_are_durable() {
    let (machine, mut recording) = Machine::new("");
    let directory = machine.root.join("etc/tls").display().to_string();
    for arguments in [&["init"][..], &["issue", "billing"], &["revoke", "billing"]] {
        recording.skip_crash_points();
        let command = machine.cluster.command(&[&["tls", "--dir", &directory], arguments].concat());
        recording.run(&command, Some(arguments[0]));
        let complete = read_image(&machine.root);
        assert_safe(&recording, |root, facts| {
            require(!facts.contains(&arguments[0]) || read_image(root) == complete, "a file is lost or torn")
        });
    }
}

#[test]
fn a_new_member_keeps_its_genesis_and_is_joining_until_it_votes() {
    let (mut machine, mut recording) = Machine::new(SMALL_JOURNAL_SETTINGS);
    machine.cluster.start_member(0);
    machine.cluster.leader();
    let id = machine.cluster.add_machine();
    let leader = machine.cluster.client_address(0).to_string();
    let mut member =
        RecordedProcess::start(&machine.command(&["serve", "--until-eof", "--id", "1", "--join", &leader]));
    eventually("the member has joined", || machine.cluster.status(id).is_some_and(|status| status.leader.is_some()));
    member.acknowledge("the new member may become a voter");
    machine.cluster.ios(&["member", "add", "1", "--force"]);
    eventually("the new member votes", || !Directory::is_joining(&machine.root.join(DATA_DIRECTORY)));
    recording.finish(member);
    assert_safe(&recording, |root, facts| {
        if facts.is_empty() && is_blank(root) {
            return Ok(());
        }
        require(open_data_directory(root)?.genesis(&edited_configuration()) == genesis(), "the genesis is lost")?;
        require(!facts.is_empty() || Directory::is_joining(&root.join(DATA_DIRECTORY)), "it votes too early")
    });
}

// ---- Syncs with a purpose other than durability.

/// If a large file were synced all at once, that long sync would stall the group commits on the same disk.
#[test]
fn new_segments_and_backups_are_synced_in_chunks() {
    let (machine, mut recording) =
        Machine::formatted("journal.segment_records = 8\njournal.segment_bytes = \"3MiB\"\n");
    machine.serve(&mut recording, "a", 1);
    assert!(recording.unsynced_bytes_max() < 2 << 20);

    let (mut machine, mut recording) = Machine::new("");
    machine.cluster.start_member(0);
    let mut client = machine.client();
    (0..22).for_each(|number| {
        put(&mut client, &number.to_string(), &crate::fixture::backups::incompressible_bytes(number, 1 << 19))
    });
    recording.run(&machine.cluster.command(&["backup", machine.root.join("backup").to_str().unwrap()]), None);
    assert!(recording.unsynced_bytes_max() < 10 << 20);
}

/// Only a sync waits for the device. Without syncs, an idle member would not notice that its disk hangs.
#[test]
fn an_idle_member_syncs_its_directory() {
    let (machine, mut recording) = Machine::formatted(SMALL_JOURNAL_SETTINGS);
    let member = machine.start();
    let data = Directory::disk_path(&machine.root.join(DATA_DIRECTORY));
    let syncs_at_start = member.sync_count(&data);
    eventually("the member syncs its directory again", || member.sync_count(&data) > syncs_at_start);
    recording.finish(member);
}
