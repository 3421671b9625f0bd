//! Clock jumps, injected with `faketime`, a library that changes the clocks that a process reads.
//!
//! The leader determines log time, so the member whose clock will jump is first made the leader.
//! After a jump forward, either log time jumps too, or the leader steps down at once. The leader steps down if the
//! jump makes its disk or the other members seem silent for too long. After a jump back, log time stops for a while,
//! because a node never lets its own time go back.

use crate::{
    outcome::{FaultOutcome, RunError, ensure, system_error},
    procedures::{await_no_diagnostics, doctor_diagnostics},
    test_cluster::{TestCluster, no_effect, skipped, took_effect},
};
use iosdb_client::driver::send_request;
use iosdb_core::{
    Nanos, NodeId, Time,
    message::{Admin, ClientRequest, ReportedRole},
};
use rand::{RngExt, seq::IndexedRandom};
use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

/// The directories where packages install the library. The `*` stands for the name of the architecture.
const FAKETIME_DIRS: [&str; 4] =
    ["/usr/lib/*/faketime", "/usr/lib/faketime", "/usr/lib64/faketime", "/usr/local/lib/faketime"];
const FAKETIME_LIBRARY: &str = "libfaketimeMT.so.1";
/// Smallest and largest jump in seconds. The smallest is far shorter than a client session's lifetime, and the largest
/// is longer than that lifetime.
const JUMP_SECONDS: (i64, i64) = (1, 120);
/// The minimum and maximum number of jumps. About a third of all jumps have no visible effect, so the jumps continue
/// until one does.
const JUMP_COUNT: (usize, usize) = (3, 12);
/// Timeout for a transfer of leadership.
const TRANSFER_TIMEOUT: Nanos = Nanos::secs(5);
/// The reasons that a leader logs when it steps down after a jump forward.
const STEP_DOWN_REASONS: [&str; 2] = ["NoQuorum", "DiskStalled"];
/// Shortest and longest time between two jumps.
const JUMP_INTERVAL: (Nanos, Nanos) = (Nanos::millis(500), Nanos::millis(1500));
const SECONDS_PER_DAY: i64 = 86_400;
/// Offsets of the time of day, in seconds. With the first and the last offset, all certificates appear invalid.
const DATE_ERRORS: [i64; 5] = [-30 * SECONDS_PER_DAY, -120, 45, 30 * SECONDS_PER_DAY, 400 * SECONDS_PER_DAY];

/// Makes the clock of one member jump several times, forward and back.
pub fn clock_jump(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let Some(library) = find_faketime_library() else {
        return skipped(format!("there is no {FAKETIME_LIBRARY}: install faketime"));
    };
    let id = cluster.pick_member();
    let file = restart_with_fake_clock(cluster, id, library, &[("FAKETIME_NO_CACHE", "1")])?;
    let mut offset = 0;
    let mut jumps = Vec::new();
    let mut observed_jumps = 0;
    while jumps.len() < if observed_jumps == 0 { JUMP_COUNT.1 } else { JUMP_COUNT.0 } {
        // After the previous jump the member may have stepped down.
        let is_leader = make_leader(cluster, id)?;
        let before = (cluster.now(), log_time(cluster, id));
        let step_downs_before = count_step_downs(cluster, id);
        let jump = cluster.rng.random_range(JUMP_SECONDS.0..=JUMP_SECONDS.1);
        let jump = if cluster.rng.random_bool(0.3) { -jump } else { jump };
        offset += jump;
        cluster.clock_jumps.push(before.0);
        set_clock_offset(&file, offset)?;
        jumps.push(format!("{jump:+} s"));
        cluster.wait_between(JUMP_INTERVAL.0, JUMP_INTERVAL.1)?;
        let after = (cluster.now(), log_time(cluster, id));
        observed_jumps += u64::from(
            is_leader && (shows_clock_jump(before, after, jump) || count_step_downs(cluster, id) > step_downs_before),
        );
    }
    cluster.await_recovery()?;
    cluster.stop(id)?;
    cluster.start(id)?;
    let jumps = jumps.join(", ");
    if observed_jumps == 0 {
        return no_effect(format!("n{id}: {jumps}; log time did not jump, and the member did not step down"));
    }
    took_effect(format!("n{id}, the leader: {jumps}; {observed_jumps} of them affected log time or caused a step-down"))
}

/// Gives the leader a wrong time of day, and corrects it without a restart. The check of the archive later shows that
/// the other members' clocks have outvoted the wrong one.
pub fn wrong_date(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let Some(library) = find_faketime_library() else {
        return skipped(format!("there is no {FAKETIME_LIBRARY}: install faketime"));
    };
    let id = cluster.pick_member();
    let settings = [("FAKETIME_DONT_FAKE_MONOTONIC", "1"), ("FAKETIME_CACHE_DURATION", "1"), ("NO_FAKE_STAT", "1")];
    let file = restart_with_fake_clock(cluster, id, library, &settings)?;
    make_leader(cluster, id)?;
    let victim = cluster.describe_member(id);
    let error = *DATE_ERRORS.choose(&mut cluster.rng).expect("the list is not empty");
    set_clock_offset(&file, error)?;
    cluster.retry(|cluster| {
        let is_reported = cluster.members.get(id).log().contains("certificate-invalid")
            || doctor_diagnostics(cluster)?
                .iter()
                .any(|diagnostic| diagnostic["name"] == "clock-off" && diagnostic["node"] == id);
        ensure(is_reported, format!("nothing reports that the clock of n{id} is wrong by {error} s"))
    })?;
    cluster.wait_between(Nanos::secs(1), Nanos::secs(4))?;
    cluster.await_responses()?;
    set_clock_offset(&file, 0)?;
    cluster.await_recovery()?;
    await_no_diagnostics(cluster)?;
    cluster.stop(id)?;
    cluster.start(id)?;
    took_effect(format!("{victim}: an error of {error:+} s was reported"))
}

/// Restarts a member under `faketime`, and returns the file for [`set_clock_offset`]. `settings` are environment
/// variables for that library.
fn restart_with_fake_clock(
    cluster: &mut TestCluster,
    id: u8,
    library: PathBuf,
    settings: &[(&'static str, &str)],
) -> Result<PathBuf, RunError> {
    let file = cluster.members.root().join(format!("n{id}.clock"));
    set_clock_offset(&file, 0)?;
    let mut environment = vec![("LD_PRELOAD", library.into()), ("FAKETIME_TIMESTAMP_FILE", file.clone().into())];
    environment.extend(settings.iter().map(|(name, value)| (*name, OsString::from(value))));
    cluster.stop(id)?;
    cluster.start_with(id, &[], &environment)?;
    cluster.await_recovery().map(|()| file)
}

/// Whether log time shows a jump of `jump` seconds between `before` and `after`. Each of the two is a pair: real time
/// and log time.
fn shows_clock_jump(before: (Time, Option<Time>), after: (Time, Option<Time>), jump: i64) -> bool {
    let (Some(from), Some(to)) = (before.1, after.1) else { return false };
    let log_elapsed = to.since(from);
    let real_elapsed = after.0.since(before.0);
    match jump {
        0.. => log_elapsed > real_elapsed + Nanos::millis(jump as u64 * 900),
        // Log time stops until the clock has reached its old value again.
        _ => log_elapsed.0 < real_elapsed.0 / 2,
    }
}

/// The number of times that the member stepped down because its disk or other members seemed silent for too long.
fn count_step_downs(cluster: &TestCluster, id: u8) -> usize {
    let log = cluster.members.get(id).log();
    let is_step_down =
        |line: &&str| line.contains("stepped down") && STEP_DOWN_REASONS.iter().any(|reason| line.contains(reason));
    log.lines().filter(is_step_down).count()
}

fn log_time(cluster: &TestCluster, id: u8) -> Option<Time> {
    cluster.members.get(id).status().filter(|status| status.role == ReportedRole::Leader).map(|status| status.log_time)
}

/// Transfers the leadership to a member; returns false if the transfer does not succeed in time.
fn make_leader(cluster: &mut TestCluster, id: u8) -> Result<bool, RunError> {
    cluster.wait_until(TRANSFER_TIMEOUT.times(2), |cluster| match cluster.members.leader() {
        Some(leader) if leader == id => true,
        Some(leader) => {
            let request = ClientRequest::new(0, Admin::Transfer { to: Some(NodeId(id)) });
            // The response is ignored, because the next poll shows whether the transfer succeeded.
            let _ = send_request(cluster.members.get(leader).target(), &request, TRANSFER_TIMEOUT);
            false
        }
        None => false,
    })
}

/// Writes the clock offset in seconds. The library reads the file whenever the process reads a clock, so the file is
/// replaced atomically.
fn set_clock_offset(file: &Path, offset: i64) -> Result<(), RunError> {
    let temporary = file.with_extension("new");
    let written = fs::write(&temporary, format!("{offset:+}\n")).and_then(|()| fs::rename(&temporary, file));
    written.map_err(|error| system_error("set a clock", error))
}

fn find_faketime_library() -> Option<PathBuf> {
    let directories = FAKETIME_DIRS.iter().flat_map(|dir| match dir.split_once('*') {
        Some((parent, subdirectory)) => {
            let architectures = fs::read_dir(parent).into_iter().flatten().flatten();
            let library_directory =
                |architecture: fs::DirEntry| architecture.path().join(subdirectory.trim_start_matches('/'));
            architectures.map(library_directory).collect()
        }
        None => vec![PathBuf::from(dir)],
    });
    directories.map(|dir| dir.join(FAKETIME_LIBRARY)).find(|path| path.exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_is_told_apart_from_normally_elapsed_time() {
        let at = |real: u64, log: u64| (Time(real * 1_000_000_000), Some(Time(log * 1_000_000_000)));
        assert!(shows_clock_jump(at(10, 5), at(11, 66), 60));
        assert!(!shows_clock_jump(at(10, 5), at(11, 6), 60), "an ordinary second");
        assert!(shows_clock_jump(at(10, 5), at(12, 5), -60));
        assert!(!shows_clock_jump(at(10, 5), at(12, 7), -60), "log time did not stop");
        assert!(!shows_clock_jump((Time(1), None), at(12, 7), 1), "the member is not the leader");
    }
}
