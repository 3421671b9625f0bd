//! Simulates a power loss at each write of a first start, a join, a restore and a takeover. Running the same command
//! again must then succeed.
//!
//! Every resulting state is checked inside the test process. The real command is slower, so it runs again on only one
//! state of each [`startup_fingerprint`].

use super::{
    COMMAND_SUCCEEDED, DATA_DIRECTORY, Machine, SMALL_JOURNAL_SETTINGS, assert_safe, assert_safe_with_kills,
    file_system::{DirectoryImage, read_image, write_image},
    genesis, is_blank, open_data_directory, put,
    recording::{RecordedProcess, Recording},
    require, require_keys, value_of, verify_writes,
};
use crate::fixture::{Cluster, IOS, Process, assert_success, clean_environment, eventually};
use iosdb_core::journal::identity_of;
use iosdb_server::{Directory, DirectoryState};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    process::{Command, Stdio},
};

/// Reduces a directory tree to what determines the behavior of the next start: the file names, and the decoded identity
/// files. It leaves out the files of the journal, and everything in an unfinished `ios.tmp` except for the identity.
fn startup_fingerprint(image: &DirectoryImage) -> Vec<String> {
    let describe = |(path, content): (&std::path::PathBuf, &Option<Vec<u8>>)| match content {
        Some(bytes) if path.ends_with("identity") => Some(format!("{path:?} {:?}", identity_of(bytes))),
        _ if path.parent()?.iter().any(|name| name == "ios.tmp" || name == "log") => None,
        _ => Some(format!("{path:?}")),
    };
    image.iter().filter_map(describe).collect()
}

/// Verifies every state, and returns the last one of each outline.
fn verify_states(recording: &Recording, verify: impl Fn(&Path, &[&str]) -> Result<(), String>) -> Vec<DirectoryImage> {
    let mut distinct = BTreeMap::new();
    let mut count = 0;
    assert_safe(recording, |root, facts| {
        let image = read_image(root);
        distinct.insert(startup_fingerprint(&image), image);
        count += 1;
        verify(root, facts)
    });
    println!("{count} states with {} outlines", distinct.len());
    distinct.into_values().collect()
}

impl Machine {
    /// Writes `image` to the recorded directory, and starts a member on it. The log goes to `n0.log`, which a failing
    /// test prints.
    fn start_on(&self, image: &DirectoryImage, command: &mut Command) -> Process {
        write_image(&self.root, image);
        let log = fs::File::options().create(true).append(true).open(self.root.with_file_name("n0.log"));
        Process::start(command.stdin(Stdio::piped()).stderr(log.unwrap()))
    }

    /// Writes a backup with the key `a`, and returns its path.
    fn backup(&mut self) -> String {
        self.cluster.start_member(0);
        put(&mut self.client(), "a", &value_of("a"));
        let backup = self.root.with_file_name("backup").display().to_string();
        self.cluster.ios(&["backup", &backup]);
        self.cluster.kill(0);
        backup
    }
}

#[test]
fn a_first_start_can_be_repeated_after_a_power_loss() {
    let (machine, mut recording) = Machine::new(SMALL_JOURNAL_SETTINGS);
    let mut serve = machine.command(&["serve", "--init", "--until-eof"]);
    let mut member = RecordedProcess::start(&serve);
    put(&mut machine.client(), "a", &value_of("a"));
    member.acknowledge("a");
    recording.finish(member);
    for image in
        verify_states(
            &recording,
            |root, keys| if keys.is_empty() && is_blank(root) { Ok(()) } else { verify_writes(root, keys) },
        )
    {
        let _member = machine.start_on(&image, &mut serve);
        put(&mut machine.client(), "b", b"");
    }
}

#[test]
fn a_join_can_be_repeated_after_a_power_loss() {
    let (mut machine, mut recording) = Machine::new(SMALL_JOURNAL_SETTINGS);
    machine.cluster.start_member(0);
    put(&mut machine.client(), "a", &value_of("a"));
    let id = machine.cluster.add_machine();
    let leader = machine.cluster.client_address(0).to_string();
    let mut join = machine.command(&["serve", "--until-eof", "--id", "1", "--join", &leader]);
    let await_data = |cluster: &Cluster| {
        eventually("the member has the data", || cluster.status(id).is_some_and(|status| status.revision.0 == 2));
    };
    let member = RecordedProcess::start(&join);
    await_data(&machine.cluster);
    recording.finish(member);
    machine.cluster.kill(0);
    // Each attempt needs a cluster that has not added the member yet.
    let single_member_image = read_image(&machine.cluster.data(0));
    for image in
        verify_states(&recording, |root, _| if is_blank(root) { Ok(()) } else { open_data_directory(root).map(drop) })
    {
        write_image(&machine.cluster.data(0), &single_member_image);
        machine.cluster.start_member(0);
        let _member = machine.start_on(&image, &mut join);
        await_data(&machine.cluster);
        let mut add = machine.cluster.command(&["member", "add", "1", "--force"]);
        eventually("the member is added", || add.output().unwrap().status.success());
        machine.cluster.kill(0);
    }
}

#[test]
fn a_restore_can_be_repeated_after_a_power_loss() {
    let (mut machine, mut recording) = Machine::new(SMALL_JOURNAL_SETTINGS);
    let backup = machine.backup();
    let mut restore = machine.command(&["restore", &backup]);
    let verify = |root: &Path, facts: &[&str]| match facts.is_empty() && is_blank(root) {
        true => Ok(()),
        false => require_keys(root, &genesis(), &["a"]),
    };
    assert_safe_with_kills(recording.clone(), |recording| recording.run(&restore, COMMAND_SUCCEEDED), verify);
    write_image(&machine.root, &DirectoryImage::new());
    recording.run(&restore, COMMAND_SUCCEEDED);
    for image in verify_states(&recording, verify) {
        write_image(&machine.root, &image);
        assert_success(&restore.output().unwrap());
        require_keys(&machine.root, &genesis(), &["a"]).unwrap();
    }
}

#[test]
fn a_restore_for_ios_etcd_can_be_repeated_after_a_power_loss() {
    let (mut machine, mut recording) = Machine::new(SMALL_JOURNAL_SETTINGS);
    let backup = machine.backup();
    let data = machine.root.join(DATA_DIRECTORY);
    let mut restore = machine.command(&["restore", &backup, "--for-etcd"]);
    recording.run(&restore, COMMAND_SUCCEEDED);
    let staged = read_image(&machine.root);
    let complete = fs::read(Directory::backup_path(&data)).unwrap();
    let has_backup = |root: &Path| {
        fs::read(Directory::backup_path(&root.join(DATA_DIRECTORY))).is_ok_and(|content| content == complete)
    };
    let is_unstaged = |root: &Path, facts: &[&str]| facts.is_empty() && is_blank(root);
    for image in
        verify_states(&recording, |root, facts| require(has_backup(root) || is_unstaged(root, facts), "no backup"))
    {
        write_image(&machine.root, &image);
        assert_success(&restore.output().unwrap());
        assert_eq!(Directory::inspect(&data).unwrap(), DirectoryState::Backup);
    }

    write_image(&machine.root, &staged);
    recording.skip_crash_points();
    let client = machine.cluster.client_address(0);
    let peer = machine.cluster.peer_address(0);
    let mut etcd = Command::new("env");
    clean_environment(&mut etcd);
    etcd.args(["IOS_JOURNAL_SEGMENT_BYTES=20480", "IOS_JOURNAL_SEGMENT_RECORDS=8", IOS, "etcd", "--data-dir"])
        .arg(&data);
    etcd.args(["listen", "advertise"].map(|flag| format!("--{flag}-client-urls=http://{client}")));
    etcd.args(["listen", "initial-advertise"].map(|flag| format!("--{flag}-peer-urls=http://{peer}")));
    let assert_serves = || assert_eq!(machine.cluster.ios(&["get", "a"]).trim_end().as_bytes(), value_of("a"));
    let member = RecordedProcess::start(&etcd);
    assert_serves();
    let pid = fs::read_to_string(data.join("member/LOCK")).unwrap().trim().parse().unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
    recording.finish(member);
    let configuration = Directory::open(&data).unwrap().genesis(&genesis());
    for image in verify_states(&recording, |root, _| match Directory::inspect(&root.join(DATA_DIRECTORY)) {
        Ok(DirectoryState::Backup) => require(has_backup(root), "the backup is torn"),
        _ => require_keys(root, &configuration, &["a"]),
    }) {
        let _member = machine.start_on(&image, &mut etcd);
        assert_serves();
    }
}

/// Checks that the new data directory has the key, and that the old one still exists and is sealed. For the second
/// check, this moves the old directory back into place, which undoes the takeover.
fn require_taken_over(root: &Path) -> Result<(), String> {
    require_keys(root, &genesis(), &["a0"])?;
    let disk = Directory::disk_path(&root.join(DATA_DIRECTORY));
    fs::remove_dir_all(&disk).and_then(|()| fs::rename(disk.with_extension("old.1"), &disk)).unwrap();
    let started = require_keys(root, &genesis(), &[]);
    require(started.is_err_and(|error| error.contains("the data directory is sealed")), "both disks can vote")
}

#[test]
fn a_takeover_can_be_repeated_after_a_power_loss() {
    let (mut machine, mut recording) = Machine::with_cluster(Cluster::prepare(2, SMALL_JOURNAL_SETTINGS));
    machine.cluster.start_member(1);
    let member = RecordedProcess::start(&machine.command(&["serve", "--init", "--until-eof", "--id", "0"]));
    put(&mut machine.client(), "a0", &value_of("a0"));
    machine.cluster.kill(1);
    recording.finish(member);
    recording.skip_crash_points();
    let takeover =
        |root: &Path| machine.cluster.command(&["recover", "takeover", root.join(DATA_DIRECTORY).to_str().unwrap()]);
    recording.run(&takeover(&machine.root), COMMAND_SUCCEEDED);
    let images = verify_states(&recording, |root, facts| {
        let is_committed = !open_data_directory(root)?.metadata().ancestry.ancestors.is_empty();
        if is_committed { require_taken_over(root) } else { require(facts.is_empty(), "the takeover is lost") }
    });
    // Each command waits some seconds for the lost member, so the commands run in parallel. The test occupies the peer
    // port, so that they do not race for it.
    let _occupant = std::net::TcpListener::bind(machine.cluster.peer_address(0)).unwrap();
    let repeat = |image| {
        let root = tempfile::tempdir().unwrap();
        write_image(root.path(), image);
        (takeover(root.path()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap(), root)
    };
    for (process, root) in Vec::from_iter(images.iter().map(repeat)) {
        assert_success(&process.wait_with_output().unwrap());
        require_taken_over(root.path()).unwrap();
    }
}
