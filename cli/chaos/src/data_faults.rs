//! Data faults: flipped bits, a deleted log file, an old copy of the directory, an empty directory.
//!
//! A member is stopped gracefully before its data is damaged, and is repaired before the next member is damaged.
//! The cluster promises to survive only one damaged member at a time.

use crate::{
    files::{copy_directory, list_directory},
    outcome::{FaultOutcome, RunError, system_error},
    test_cluster::{RECOVERY_TIMEOUT, TestCluster, no_effect, took_effect},
};
use iosdb::{exit::Exit, problems};
use iosdb_core::Span;
use rand::{Rng, seq::SliceRandom};
use std::{fs, path::Path};

/// The maximum number of attempts to flip a bit that `ios fsck` detects.
const FLIP_ATTEMPTS: usize = 30;
/// How long a member may take to react to a bad directory: to exit if it is the wrong one, or to report damage in it.
const REACTION_TIMEOUT: Span = Span::secs(20);
/// What a member writes to its process log (its text output, not the replicated log) when its disk lacks records.
const LOST_RECORDS_MESSAGE: &str = "the disk lost records";

/// Flips bits in the log or in a snapshot of a stopped member, until `ios fsck` finds the damage.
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
        found_problems = problems(&data)?;
        if !found_problems.is_empty() {
            break;
        }
    }
    restart_damaged(cluster, id)?;
    match found_problems.first() {
        Some(problem) => took_effect(format!("n{id}, {flipped_bits} bits flipped: {problem}")),
        None => no_effect(format!("n{id}, {flipped_bits} bits flipped, none of them in data that is still needed")),
    }
}

/// Flips one bit of a random nonzero byte; returns false if the randomly chosen file has no such byte.
fn flip_one_bit(cluster: &mut TestCluster, data: &Path) -> Result<bool, RunError> {
    let mut files = list_directory(&data.join("log"))?;
    files.extend(list_directory(&data.join("snap"))?);
    let Some(path) = files.get(cluster.rng.random_range(0..files.len().max(1))) else { return Ok(false) };
    let mut bytes = fs::read(path).map_err(|error| system_error("read a file to be damaged", error))?;
    let nonzero_offsets: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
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
    let mut segments = list_directory(&data.join("log"))?;
    segments.shuffle(&mut cluster.rng);
    let mut proof = None;
    for segment in segments {
        let bytes = fs::read(&segment).map_err(|error| system_error("read a segment", error))?;
        fs::remove_file(&segment).map_err(|error| system_error("remove a segment", error))?;
        if let Some(problem) = problems(&data)?.into_iter().next() {
            let name = segment.file_name().unwrap_or_default().to_string_lossy().into_owned();
            proof = Some(format!("n{id}, {name} removed: {problem}"));
            break;
        }
        // The member does not need this segment, so restore it and try the next one.
        fs::write(&segment, bytes).map_err(|error| system_error("put a segment back", error))?;
    }
    restart_damaged(cluster, id)?;
    match proof {
        Some(proof) => took_effect(proof),
        None => no_effect(format!("no segment of n{id} held records that are still needed")),
    }
}

/// Starts a damaged member and checks that it answers a status request. If `ios fsck` finds damage in the replicated
/// log, the member must also report missing records in its process log.
fn restart_damaged(cluster: &mut TestCluster, id: u8) -> Result<(), RunError> {
    let is_log_damaged = problems(&cluster.members.get(id).data)?.iter().any(|problem| problem.starts_with("log: "));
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
    // Another thread writes the process log, so the member may answer before the message appears there.
    let has_reported = |cluster: &mut TestCluster| cluster.members.get(id).log().contains(LOST_RECORDS_MESSAGE);
    if is_log_damaged && !cluster.wait_until(REACTION_TIMEOUT, has_reported)? {
        return Err(RunError::Violation(format!("n{id} does not report its damaged directory")));
    }
    Ok(())
}

/// Replaces the directory of a member with an older copy, which the other members must refuse. Then restores the
/// original directory.
///
/// The copy starts with the incarnation that the others have seen last, so only its token gives it away.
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
    let reason = expect_refusal(cluster, id, "an old copy")?;
    remove(&data)?;
    rename(&original, &data)?;
    cluster.start(id)?;
    took_effect(format!("n{id}: {reason}"))
}

/// Starts a member three times: without its directory, with an empty one, and with a newly formatted one. The member
/// must exit with an error each time. Afterwards its directory is restored.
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
    let reason = expect_refusal(cluster, id, "empty or replaced")?;
    remove(&data)?;
    rename(&original, &data)?;
    cluster.start(id)?;
    took_effect(format!("n{id}: {reason}"))
}

/// Starts a member that has no data. The member must exit with a usage error.
fn expect_usage_error(cluster: &mut TestCluster, id: u8, expected_text: &str) -> Result<(), RunError> {
    expect_exit(cluster, id, Exit::Usage, expected_text).map(drop)
}

/// Starts a member, and expects it to exit because the others refuse its disk. Returns the last line of its process
/// log.
fn expect_refusal(cluster: &mut TestCluster, id: u8, expected_text: &str) -> Result<String, RunError> {
    expect_exit(cluster, id, Exit::Disk, expected_text)
}

fn expect_exit(cluster: &mut TestCluster, id: u8, exit: Exit, expected_text: &str) -> Result<String, RunError> {
    cluster.start(id)?;
    let mut exit_status = None;
    cluster.require(REACTION_TIMEOUT, &format!("n{id} refuses to serve from a wrong directory"), |cluster| {
        exit_status = cluster.members.get_mut(id).exit_status();
        exit_status.is_some()
    })?;
    let last_line = cluster.members.get(id).last_log_line();
    let code = exit_status.and_then(|status| status.code());
    if code == Some(exit as i32) && last_line.contains(expected_text) {
        return Ok(last_line);
    }
    Err(RunError::Violation(format!(
        "n{id} should exit with {} and report \"{expected_text}\", but exited with {code:?}: {last_line}",
        exit as i32
    )))
}

fn rename(from: &Path, to: &Path) -> Result<(), RunError> {
    fs::rename(from, to).map_err(|error| system_error(&format!("move {}", from.display()), error))
}

fn remove(path: &Path) -> Result<(), RunError> {
    fs::remove_dir_all(path).map_err(|error| system_error(&format!("remove {}", path.display()), error))
}
