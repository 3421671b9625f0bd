//! Data faults: flipped bits, zeros, a deleted log file, copies of the directory, an empty directory.
//!
//! One member is repaired before the next member is corrupted, because the cluster only promises to survive one
//! corrupted member at a time.

use crate::{
    deployment::{CLIENT_PORT, PEER_PORT},
    files::{copy_directory, list_directory, read, remove_directory, write},
    outcome::{FaultOutcome, RunError, ensure, system_error},
    process_faults::pause_member,
    test_cluster::{RECOVERY_TIMEOUT, TestCluster, no_effect, took_effect},
};
use iosdb::{exit::Exit, find_problems};
use iosdb_client::driver::query_report;
use iosdb_core::{
    Nanos,
    diagnosis::conditions::{QUARANTINED, REFUSED},
};
use iosdb_server::Directory;
use rand::{RngExt, seq::SliceRandom};
use rustix::process::Signal;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

/// The maximum number of attempts to flip a bit that `ios fsck` detects.
const FLIP_ATTEMPTS: usize = 30;
/// A snapshot may replace a corrupted file before anything reads it. The fault is then repeated, at most this often.
const CORRUPTION_ATTEMPTS: usize = 12;
/// How long a member may take to react to a bad data directory: to reject a wrong one, or to report corruption in it.
const REACTION_TIMEOUT: Nanos = Nanos::secs(20);
/// What a member writes to its process log (its text output, not the replicated log) when its disk lacks records.
const LOST_RECORDS_MESSAGE: &str = "the disk lost records";

/// Flips bits in the log or in a snapshot of a stopped member, until `ios fsck` finds the corruption.
pub fn flip_bits(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    cluster.stop(id)?;
    let data = cluster.members.get(id).data.clone();
    let mut flipped_bits = 0;
    let mut found_problems = Vec::new();
    for _ in 0..FLIP_ATTEMPTS {
        for _ in 0..cluster.rng.random_range(1..4) {
            flipped_bits += usize::from(flip_one_bit(cluster, &data)?);
        }
        found_problems = find_problems(&data)?;
        if !found_problems.is_empty() {
            break;
        }
    }
    restart_corrupted(cluster, id)?;
    match found_problems.first() {
        Some(problem) => took_effect(format!("n{id}, {flipped_bits} bits flipped: {problem}")),
        None => no_effect(format!("n{id}, {flipped_bits} bits flipped, none of them in data that is still needed")),
    }
}

/// Flips one bit of a random nonzero byte; returns false if the randomly chosen file has no such byte.
fn flip_one_bit(cluster: &mut TestCluster, data: &Path) -> Result<bool, RunError> {
    let mut files = list_directory(&Directory::disk_path(data).join("log"))?;
    files.extend(list_directory(&Directory::disk_path(data).join("snap"))?);
    let Some(path) = files.get(cluster.rng.random_range(0..files.len().max(1))) else { return Ok(false) };
    let mut bytes = fs::read(path).map_err(|error| system_error("read a file to be damaged", error))?;
    let nonzero_offsets: Vec<usize> = (0..bytes.len()).filter(|offset| bytes[*offset] != 0).collect();
    if nonzero_offsets.is_empty() {
        return Ok(false);
    }
    let position = nonzero_offsets[cluster.rng.random_range(0..nonzero_offsets.len())];
    bytes[position] ^= 1 << cluster.rng.random_range(0..8);
    fs::write(path, bytes).map_err(|error| system_error("damage a file", error))?;
    Ok(true)
}

/// Deletes a log segment whose records the member still needs.
pub fn lost_segment(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    cluster.stop(id)?;
    let data = cluster.members.get(id).data.clone();
    let mut segments = list_directory(&Directory::disk_path(&data).join("log"))?;
    segments.shuffle(&mut cluster.rng);
    let mut proof = None;
    for segment in segments {
        let bytes = fs::read(&segment).map_err(|error| system_error("read a segment", error))?;
        fs::remove_file(&segment).map_err(|error| system_error("remove a segment", error))?;
        if let Some(problem) = find_problems(&data)?.into_iter().next() {
            let name = segment.file_name().unwrap_or_default().to_string_lossy().into_owned();
            proof = Some(format!("n{id}, {name} removed: {problem}"));
            break;
        }
        // The member does not need this segment, so restore it and try the next one.
        fs::write(&segment, bytes).map_err(|error| system_error("put a segment back", error))?;
    }
    restart_corrupted(cluster, id)?;
    match proof {
        Some(proof) => took_effect(proof),
        None => no_effect(format!("no segment of n{id} held records that are still needed")),
    }
}

/// Stops a member, and overwrites its most recent writes to the log with zeros: both the records and their id slots.
pub fn zero_log_tail(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let data = cluster.members.get(id).data.clone();
    for _ in 0..CORRUPTION_ATTEMPTS {
        let earlier = read_files(&Directory::disk_path(&data).join("log"))?;
        cluster.await_recovery()?;
        cluster.stop(id)?;
        let mut zeros = 0;
        for (path, offsets) in changed_bytes(earlier) {
            let mut bytes = read(&path)?;
            offsets.iter().for_each(|offset| bytes[*offset] = 0);
            write(&path, bytes)?;
            zeros += offsets.len();
        }
        let problem = find_problems(&data)?.into_iter().next();
        restart_corrupted(cluster, id)?;
        if let Some(problem) = problem {
            return took_effect(format!("n{id}, {zeros} bytes zeroed: {problem}"));
        }
    }
    no_effect(format!("n{id} needed none of the zeroed records"))
}

/// Flips a bit in the snapshot or in a new record of a running member. Its scrubber must find and replace the file.
pub fn bit_rot(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let victim = cluster.describe_member(id);
    let data = cluster.members.get(id).data.clone();
    let count_reports = |cluster: &TestCluster| cluster.members.get(id).log().matches("a file is corrupted").count();
    let reports_before = count_reports(cluster);
    for _ in 0..CORRUPTION_ATTEMPTS {
        let earlier = read_files(&Directory::disk_path(&data).join("log"))?;
        cluster.await_recovery()?;
        let target = match cluster.rng.random_bool(0.5) {
            true => read_files(&Directory::disk_path(&data).join("snap"))?
                .pop_last()
                .map(|(path, bytes)| (path, bytes.len() / 2)),
            false => changed_bytes(earlier).next().map(|(path, offsets)| (path, offsets[offsets.len() / 2])),
        };
        let Some((path, offset)) = target else { continue };
        // The member may remove the file at any time.
        let Ok(file) = File::options().read(true).write(true).open(&path) else { continue };
        let mut byte = [0];
        let Ok(()) = file.read_exact_at(&mut byte, offset as u64) else { continue };
        let corrupted_byte = [byte[0] ^ 1];
        file.write_all_at(&corrupted_byte, offset as u64).map_err(|error| system_error("damage a file", error))?;
        cluster.require(
            RECOVERY_TIMEOUT,
            &format!("n{id} replaces {}, damaged at {offset}", path.display()),
            |_| {
                File::open(&path).and_then(|file| file.read_exact_at(&mut byte, offset as u64)).is_err()
                    || byte != corrupted_byte
            },
        )?;
        if count_reports(cluster) > reports_before {
            let name = path.file_name().unwrap_or_default().display();
            return took_effect(format!("{victim} found the damage at byte {offset} of {name}, and replaced the file"));
        }
    }
    no_effect(format!("{victim} removed each damaged file without a report"))
}

/// The files in a directory of a running member, without those that it removes meanwhile.
fn read_files(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>, RunError> {
    Ok(list_directory(dir)?.into_iter().filter_map(|path| fs::read(&path).ok().map(|bytes| (path, bytes))).collect())
}

/// The files that differ from their earlier content, with the offsets of the differences.
fn changed_bytes(earlier: BTreeMap<PathBuf, Vec<u8>>) -> impl Iterator<Item = (PathBuf, Vec<usize>)> {
    earlier.into_iter().filter_map(|(path, old)| {
        let new = fs::read(&path).ok().filter(|new| *new != old && new.len() == old.len())?;
        Some((path, (0..new.len()).filter(|offset| new[*offset] != old[*offset]).collect()))
    })
}

/// Starts a copy of a running member, with its certificates, on the spare host. The copy must go into quarantine, and
/// the original must keep running.
pub fn cloned_machine(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let victim = cluster.describe_member(id);
    let mut clone = cluster.deployment().member_on_spare_host(id);
    pause_member(cluster, id)?;
    // Wait briefly, because one of the member's threads may still be in a system call that renames a file.
    cluster.wait(Nanos::millis(100))?;
    copy_directory(&cluster.members.get(id).data, &clone.data)?;
    cluster.signal(id, Signal::CONT)?;
    let [peer, client] = [PEER_PORT, CLIENT_PORT].map(|port| format!("0.0.0.0:{port}"));
    cluster.start_spare(&mut clone, &["--listen-peer", &peer, "--listen-client", &client])?;
    // The clone's certificate is not valid for the spare host, so its status cannot be queried. Read its log instead.
    let reason = "in quarantine: its data directory is an old copy or a clone";
    cluster
        .require(REACTION_TIMEOUT, &format!("the clone of {victim} is {reason}"), |_| clone.log().contains(reason))?;
    ensure(clone.stop().is_some_and(|status| status.success()), format!("the clone of {victim} did not stay up"))?;
    remove_directory(&clone.data)?;
    took_effect(format!("the clone of {victim}: {reason}"))
}

/// Starts a corrupted member and checks that it responds to a status request. If `ios fsck` finds corruption in the
/// replicated log, the member must also report missing records in its process log.
fn restart_corrupted(cluster: &mut TestCluster, id: u8) -> Result<(), RunError> {
    let is_log_corrupted =
        find_problems(&cluster.members.get(id).data)?.iter().any(|problem| problem.starts_with("log: "));
    cluster.start(id)?;
    cluster.require(RECOVERY_TIMEOUT, &format!("n{id} opens its damaged directory"), |cluster| {
        cluster.members.get_mut(id).exit_status().is_some() || cluster.members.get(id).status().is_some()
    })?;
    if cluster.members.get(id).status().is_none() {
        let last_line = cluster.members.get(id).last_log_line();
        return Err(RunError::Violation(format!(
            "n{id} does not start, although its peers can repair its data: {last_line}"
        )));
    }
    // Another thread writes the process log, so the member may respond before the message appears there.
    let has_reported = |cluster: &mut TestCluster| cluster.members.get(id).log().contains(LOST_RECORDS_MESSAGE);
    if is_log_corrupted && !cluster.wait_until(REACTION_TIMEOUT, has_reported)? {
        return Err(RunError::Violation(format!("n{id} does not report its damaged directory")));
    }
    Ok(())
}

/// Replaces the directory of a member with an older copy, which the other members must reject. Then restores the
/// original directory.
///
/// The copy starts with the incarnation number that the other members have seen last, so only its token reveals that it
/// is a copy.
pub fn old_copy(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let data = cluster.members.get(id).data.clone();
    let [copy, original] = ["old", "own"].map(|name| cluster.members.root().join(format!("n{id}-{name}")));
    cluster.stop(id)?;
    copy_directory(&data, &copy)?;
    cluster.start(id)?;
    cluster.await_recovery()?;
    cluster.stop(id)?;
    rename(&data, &original)?;
    rename(&copy, &data)?;
    let reason = expect_rejection(cluster, id, &["an old copy or a clone"])?;
    remove_directory(&data)?;
    rename(&original, &data)?;
    cluster.start(id)?;
    took_effect(format!("n{id}: {reason}"))
}

/// Starts a member three times: without its directory, with an empty one, and with a newly formatted one. The member
/// must never serve. Afterwards its directory is restored.
pub fn empty_directory(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let data = cluster.members.get(id).data.clone();
    let original = cluster.members.root().join(format!("n{id}-own"));
    cluster.stop(id)?;
    rename(&data, &original)?;
    expect_usage_error(cluster, id, "does not exist")?;
    fs::create_dir(&data).map_err(|error| system_error("make a directory", error))?;
    expect_usage_error(cluster, id, "is empty")?;
    cluster.members.get(id).format()?;
    // Because of the relay, the other members may know this member by another address. They then reject its
    // connections, but it does not go into quarantine. So several reasons are accepted.
    let reason = expect_rejection(cluster, id, &["it began empty", "empty or replaced", "from the same backup"])?;
    remove_directory(&data)?;
    rename(&original, &data)?;
    cluster.start(id)?;
    took_effect(format!("n{id}: {reason}"))
}

/// Starts a member, waits until it is in quarantine or rejected by its peers for one of the `expected` reasons, and
/// stops it. Returns the reason.
fn expect_rejection(cluster: &mut TestCluster, id: u8, expected: &[&str]) -> Result<String, RunError> {
    cluster.start(id)?;
    let mut reason = String::new();
    cluster.require(REACTION_TIMEOUT, &format!("n{id} is kept out: {expected:?}"), |cluster| {
        let Ok(report) = query_report(cluster.members.get(id).target(), Nanos::millis(500)) else { return false };
        reason = QUARANTINED.describe(&report).or_else(|| REFUSED.describe(&report)).unwrap_or_default();
        expected.iter().any(|text| reason.contains(text))
    })?;
    cluster.stop(id).map(|_| reason)
}

/// Starts a member that has no data. The member must exit with a usage error.
fn expect_usage_error(cluster: &mut TestCluster, id: u8, expected_text: &str) -> Result<(), RunError> {
    cluster.start(id)?;
    let mut exit_status = None;
    cluster.require(REACTION_TIMEOUT, &format!("n{id} refuses to serve from a wrong directory"), |cluster| {
        exit_status = cluster.members.get_mut(id).exit_status();
        exit_status.is_some()
    })?;
    let last_line = cluster.members.get(id).last_log_line();
    let code = exit_status.and_then(|status| status.code());
    if code == Some(Exit::Usage as i32) && last_line.contains(expected_text) {
        return Ok(());
    }
    Err(RunError::Violation(format!(
        "n{id} should exit with {} and report \"{expected_text}\", but exited with {code:?}: {last_line}",
        Exit::Usage as i32
    )))
}

fn rename(from: &Path, to: &Path) -> Result<(), RunError> {
    fs::rename(from, to).map_err(|error| system_error(&format!("move {}", from.display()), error))
}
