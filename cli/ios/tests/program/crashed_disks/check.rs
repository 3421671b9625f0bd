//! Opens the data directories that `sim export` has written with a real binary, and compares what that binary finds
//! with their `expected.json`. `cli/ios/compat/upgrade/` uses this file too.

use crate::fixture::{TIMEOUT, assert_success, clean_environment, unique_loopback_address};
use iosdb_core::{Index, NodeId, View, message::Status};
use iosdb_harness::{Addresses, MemberProcess, configuration};
use serde::Deserialize;
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// A member fills each new segment with zeros, which takes long at the default size.
const SETTINGS: &str = "[journal]\nsegment_bytes = \"256KiB\"\nsegment_records = 256\n";
/// A check mostly waits for processes, so several run at once.
const THREADS: usize = 4;

/// The file `expected.json`. `docs/testing/simulator.md` describes its fields.
#[derive(Deserialize)]
struct Expected {
    member: u8,
    machines: u8,
    promised: Promise,
    committed: Bounds,
    last: Bounds,
    has_predictable_tail: bool,
    states: Vec<State>,
}

#[derive(Deserialize)]
struct Promise {
    round: u64,
    member: u8,
}

#[derive(Deserialize)]
struct Bounds {
    min: u64,
    max: u64,
}

#[derive(Deserialize)]
struct State {
    index: u64,
    revision: u64,
    state_hash: u64,
    keys: Vec<Key>,
}

#[derive(Deserialize, PartialEq, Debug)]
struct Key {
    key: String,
    value: String,
    lease: u64,
    created: u64,
    modified: u64,
    version: u64,
}

/// Checks every data directory in `exported`, without changing it. Returns a line for each that `binary` misreads.
pub fn misread_disks(binary: &Path, exported: &Path) -> Vec<String> {
    let mut disks: Vec<PathBuf> = fs::read_dir(exported).unwrap().map(|entry| entry.unwrap().path()).collect();
    disks.sort();
    assert!(!disks.is_empty(), "{} has no data directories", exported.display());
    eprintln!("{} opens {} data directories", binary.display(), disks.len());
    let describe_problem = |disk: &PathBuf| {
        let problem = Opener::new(binary, disk).check().err()?;
        Some(format!("{} is misread: {problem}", disk.file_name().unwrap().display()))
    };
    thread::scope(|scope| {
        let mut workers = Vec::new();
        for share in disks.chunks(disks.len().div_ceil(THREADS)) {
            workers.push(scope.spawn(move || Vec::from_iter(share.iter().filter_map(describe_problem))));
        }
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    })
}

/// Runs a binary on copies of one data directory. All other members are down.
struct Opener<'a> {
    binary: &'a Path,
    disk: &'a Path,
    expected: Expected,
    addresses: Vec<Addresses>,
    root: tempfile::TempDir,
}

impl<'a> Opener<'a> {
    fn new(binary: &'a Path, disk: &'a Path) -> Self {
        let expected: Expected = serde_json::from_slice(&fs::read(disk.join("expected.json")).unwrap()).unwrap();
        let addresses: Vec<_> = (0..expected.machines).map(|_| Addresses::on_host(unique_loopback_address())).collect();
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("ios.toml"), configuration(SETTINGS, &addresses)).unwrap();
        Self { binary, disk, expected, addresses, root }
    }

    fn check(&self) -> Result<(), String> {
        let id = self.expected.member;
        let mut member = MemberProcess::new(self.binary, self.root.path(), id, self.addresses[usize::from(id)].client);
        self.copy_disk_to(&member.data);
        self.check_start(&mut member)?;
        // A start writes to the log. The result must survive another crash.
        member.kill();
        self.check_start(&mut member).map_err(|problem| format!("at the second start, {problem}"))?;
        member.kill();
        if self.expected.has_predictable_tail { self.check_tail() } else { Ok(()) }
    }

    /// A member without a quorum executes the committed part of its log, and then stays as it is.
    fn check_start(&self, member: &mut MemberProcess) -> Result<(), String> {
        let mut serve = member.serve_command();
        clean_environment(&mut serve);
        member.spawn(&mut serve).unwrap();
        let status = await_replay(member)?;
        let Expected { promised, committed, last, .. } = &self.expected;
        if status.log_incomplete || status.unreadable_entries > 0 {
            return Err("the member reports that its log is corrupted".to_owned());
        }
        let promised = View { round: promised.round, node: NodeId(promised.member) };
        if status.view < promised {
            return Err(format!("the member has promised view {promised}, but remembers only view {}", status.view));
        }
        committed.check("the committed log", status.applied)?;
        last.check("the log", status.last_index)?;

        let state = self.state_at(status.applied);
        let pages = self.ios(&format!("ls --read stale --endpoints {}", member.client))?;
        let keys: Vec<Key> = pages.iter().flat_map(|page| page["pairs"].as_array().unwrap()).map(Key::of).collect();
        compare("the keys", &keys, &state.keys)?;
        compare(
            "the revision and state hash",
            (status.revision.0, status.state_hash),
            (state.revision, state.state_hash),
        )
    }

    /// A recovery from this disk alone also executes the batches that the member has only accepted.
    fn check_tail(&self) -> Result<(), String> {
        self.copy_disk_to(&self.root.path().join("survivor"));
        self.ios("recover seal survivor")?;
        let dead: Vec<String> = (0..self.expected.machines).map(|id| format!("n{id}")).collect();
        let report =
            self.ios(&format!("recover build survivor --to backup --accept-loss --dead {}", dead.join(",")))?;
        let index = Index(report[0]["file"]["index"].as_u64().unwrap());
        self.expected.last.check("the recovered log", index)?;

        let state = self.state_at(index);
        let lines = self.ios("export --archive backup")?;
        // An export has no revisions of keys.
        let keys: Vec<Key> = lines[1..lines.len() - 1].iter().map(Key::of).collect();
        let content =
            |keys: &[Key]| Vec::from_iter(keys.iter().map(|key| (key.key.clone(), key.value.clone(), key.lease)));
        compare("the recovered keys", content(&keys), content(&state.keys))?;
        compare("the recovered revision", lines[0]["revision"].as_u64(), Some(state.revision))
    }

    fn state_at(&self, index: Index) -> &State {
        self.expected.states.iter().find(|state| state.index == index.0).expect("each legal index has a state")
    }

    fn copy_disk_to(&self, target: &Path) {
        assert_success(&Command::new("cp").arg("-R").args([self.disk, target]).output().unwrap());
    }

    /// Runs a command, and returns the JSON values that it prints.
    fn ios(&self, line: &str) -> Result<Vec<Value>, String> {
        let mut command = Command::new(self.binary);
        clean_environment(&mut command);
        command.args(line.split(' ')).current_dir(&self.root);
        command.envs([("IOS_CONFIG", "ios.toml"), ("IOS_TIMEOUT", "20s"), ("IOS_OUTPUT", "json")]);
        let output = command.output().unwrap();
        if !output.status.success() {
            return Err(format!("`ios {line}` fails: {}", String::from_utf8_lossy(&output.stderr).trim()));
        }
        Ok(serde_json::Deserializer::from_slice(&output.stdout).into_iter().map(Result::unwrap).collect())
    }
}

/// Waits until the member has executed all that it knows to be committed.
fn await_replay(member: &mut MemberProcess) -> Result<Status, String> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline && member.exit_status().is_none() {
        if let Some(status) = member.status().filter(|status| status.applied >= status.commit_index) {
            return Ok(status);
        }
        thread::sleep(Duration::from_millis(5));
    }
    Err(format!("the member does not start: {}", member.last_log_line()))
}

impl Bounds {
    fn check(&self, subject: &str, index: Index) -> Result<(), String> {
        if index.0 < self.min {
            Err(format!("{subject} ends at index {index}, but was synced up to {}", self.min))
        } else if index.0 > self.max {
            Err(format!("{subject} ends at index {index}, but was written only up to {}", self.max))
        } else {
            Ok(())
        }
    }
}

impl Key {
    /// Converts a key as `ios` prints it. Missing numbers become zero.
    fn of(pair: &Value) -> Self {
        let bytes = |field: &str| match pair[field].as_str() {
            Some(text) => hex::encode(text),
            None => pair[format!("{field}_hex")].as_str().unwrap().to_owned(),
        };
        let number = |field: &str| pair[field].as_u64().unwrap_or(0);
        Self {
            key: bytes("key"),
            value: bytes("value"),
            lease: pair["lease"].as_str().map_or(0, |lease| u64::from_str_radix(lease, 16).unwrap()),
            created: number("created"),
            modified: number("modified"),
            version: number("version"),
        }
    }
}

fn compare<T: PartialEq + std::fmt::Debug>(subject: &str, found: T, expected: T) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{subject}: {found:?} instead of {expected:?}")) }
}
