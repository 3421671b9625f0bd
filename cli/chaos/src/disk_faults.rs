//! Disk faults of a running member: the disk is full, returns errors, or takes very long to sync.
//!
//! The full disk is a small file system in memory (`mount -t tmpfs`, which needs the permission to mount). Errors and
//! slow syncs are injected with `strace`, which makes system calls of a running process fail or wait.

use crate::{
    files::{copy_directory, directory_size},
    outcome::{FaultOutcome, RunError, system_error},
    test_cluster::{RESPONSE_TIMEOUT, TestCluster, no_effect, skipped, took_effect},
};
use iosdb::exit::Exit;
use iosdb_core::Nanos;
use rand::seq::IndexedRandom;
use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// Free space in bytes on the small disk after the data of the member has been copied to it.
const FREE_BYTES: u64 = 6 << 20;
/// Sizes of the writes that fill the disk. The last ones are small, so that no free byte remains.
const CHUNK_SIZES: [usize; 3] = [1 << 20, 4096, 1];
/// How long to wait for the member to run out of disk space and report it.
const FULL_DISK_TIMEOUT: Nanos = Nanos::secs(30);
/// Shortest and longest time that the disk stays full after the member has reported it.
const FULL_DURATION: (Nanos, Nanos) = (Nanos::millis(200), Nanos::millis(3000));
/// The log message of a member with a full disk.
const DISK_FULL_MESSAGE: &str = "disk is full";
/// The delay added to each sync while a disk is stuck, that is, very slow.
const SYNC_DELAY: Nanos = Nanos::millis(1200);
/// Shortest and longest time that a disk is stuck.
const STUCK_DURATION: (Nanos, Nanos) = (Nanos::millis(2500), Nanos::millis(4000));
/// How long to wait for a member under load to hit the injected error and exit.
const EXIT_TIMEOUT: Nanos = Nanos::secs(20);

/// A mounted file system of limited size, unmounted when dropped.
struct SmallDisk {
    mount_point: PathBuf,
}

impl SmallDisk {
    fn mount(mount_point: &Path, bytes: u64) -> Result<Self, String> {
        fs::create_dir_all(mount_point).map_err(|error| error.to_string())?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={bytes},mode=0700"), "ios-chaos"]).arg(mount_point);
        match mount.stdin(Stdio::null()).output() {
            Ok(output) if output.status.success() => Ok(Self { mount_point: mount_point.to_owned() }),
            Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
            Err(error) => Err(format!("mount: {error}")),
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily (-l), because after a failed run a member may still be using the disk.
        let unmounted = Command::new("umount").arg("-l").arg(&self.mount_point).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            tracing::error!(mount_point = %self.mount_point.display(), "the small disk stays mounted");
        }
    }
}

/// Moves the data of a member to a small disk, fills the disk, and frees the space again.
pub fn full_disk(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let original = cluster.members.get(id).data.clone();
    let mount_point = cluster.members.root().join(format!("n{id}-small"));
    // Twice `FREE_BYTES`, because the member's log keeps growing until the member has stopped.
    let disk = match SmallDisk::mount(&mount_point, directory_size(&original)? + 2 * FREE_BYTES) {
        Ok(disk) => disk,
        Err(reason) => return skipped(format!("a small disk cannot be mounted: {reason}")),
    };
    cluster.stop(id)?;
    let data = mount_point.join("data");
    copy_directory(&original, &data)?;
    cluster.members.get_mut(id).data = data.clone();
    cluster.start(id)?;
    let outcome = fill_and_free(cluster, id, &mount_point.join("filler"));
    if outcome.is_err() {
        // The small disk will be unmounted, so copy its data elsewhere for later analysis.
        let saved_copy = cluster.members.root().join(format!("n{id}-full"));
        copy_directory(&data, &saved_copy)?;
    }
    let full_for = outcome?;
    cluster.stop(id)?;
    fs::remove_dir_all(&original).map_err(|error| system_error("remove an old directory", error))?;
    copy_directory(&data, &original)?;
    cluster.members.get_mut(id).data = original;
    drop(disk);
    cluster.start(id)?;
    match full_for {
        Some(duration) => {
            took_effect(format!("n{id} reported the full disk, and continued when space was free after {duration}"))
        }
        None => no_effect(format!("n{id} needed no new disk space within {FULL_DISK_TIMEOUT}")),
    }
}

/// Fills the disk, waits until the member reports it, and frees the space again. Returns how long the disk stayed full
/// after the report; `None` if there was no report.
fn fill_and_free(cluster: &mut TestCluster, id: u8, filler: &Path) -> Result<Option<Nanos>, RunError> {
    cluster.await_recovery()?;
    let mut file = File::create(filler).map_err(|error| system_error("fill a disk", error))?;
    for size in CHUNK_SIZES {
        // Write until a write fails because the disk is full.
        while file.write_all(&vec![b'x'; size]).is_ok() {}
    }
    let is_logged =
        cluster.wait_until(FULL_DISK_TIMEOUT, |cluster| cluster.members.get(id).log().contains(DISK_FULL_MESSAGE))?;
    let duration = if is_logged { Some(cluster.wait_between(FULL_DURATION.0, FULL_DURATION.1)?) } else { None };
    drop(file);
    fs::remove_file(filler).map_err(|error| system_error("free space on a disk", error))?;
    cluster.await_recovery()?;
    Ok(duration)
}

/// A `strace` process that injects faults into a running member.
struct Strace {
    child: Child,
    trace: PathBuf,
}

impl Strace {
    /// Attaches to all threads of a member. The inner error is the reason why `strace` does not work here.
    fn attach(cluster: &mut TestCluster, id: u8, call: &str, fault: &str) -> Result<Result<Self, String>, RunError> {
        let Some(pid) = cluster.members.get(id).pid() else {
            return Err(RunError::Violation(format!("n{id} is not running")));
        };
        let trace = cluster.members.root().join(format!("n{id}.strace"));
        let inject = format!("inject={call}:{fault}");
        let mut command = Command::new("strace");
        command.args(["-f", "-p", &pid.as_raw_nonzero().to_string(), "-e", &format!("trace={call}"), "-e", &inject]);
        command.arg("-o").arg(&trace).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let child = match command.spawn() {
            Ok(child) => child,
            Err(error) => return Ok(Err(format!("strace cannot be run: {error}"))),
        };
        let mut strace = Self { child, trace };
        // The member is under load, so strace soon sees system calls. If strace cannot attach, it exits.
        let has_exited_or_injected =
            cluster.wait_until(RESPONSE_TIMEOUT, |_| strace.has_exited() || strace.injection_count() > 0)?;
        if strace.injection_count() > 0 || !has_exited_or_injected {
            return Ok(Ok(strace));
        }
        let errors = strace.child.stderr.take().and_then(|mut stderr| std::io::read_to_string(&mut stderr).ok());
        let last_line = errors.as_deref().and_then(|text| text.trim().lines().last()).unwrap_or("no message");
        Ok(Err(format!("strace cannot trace a member: {last_line}")))
    }

    fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// The number of system calls that failed or waited because of the fault.
    fn injection_count(&self) -> usize {
        let trace = fs::read_to_string(&self.trace).unwrap_or_default();
        trace.lines().filter(|line| line.contains("(INJECTED)") || line.contains("(DELAYED)")).count()
    }

    /// Ends the fault; the member continues.
    fn detach(mut self) {
        self.terminate();
    }

    fn terminate(&mut self) {
        if !self.has_exited() {
            let pid = rustix::process::Pid::from_child(&self.child);
            // SIGTERM makes strace detach cleanly. An error means that strace has already exited.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
            let _ = self.child.wait();
        }
    }
}

impl Drop for Strace {
    fn drop(&mut self) {
        self.terminate();
    }
}

/// Each entry is a system call, the error injected into it, and the log message that is expected if the error is fatal.
/// After a fatal error, the member must log that message and exit. The other errors may be temporary, so the member
/// must keep running.
const INJECTED_ERRORS: [(&str, &str, Option<&str>); 4] = [
    ("fdatasync", "EIO", Some("input/output error")),
    ("pwrite64", "EIO", Some("input/output error")),
    ("pwrite64", "ENOSPC", None),
    ("pwrite64", "EROFS", None),
];
/// Shortest and longest duration of a temporary error.
const TRANSIENT_ERROR_DURATION: (Nanos, Nanos) = (Nanos::millis(200), Nanos::millis(2000));

/// Makes system calls of a member fail. After an input/output error the member must exit, and must work again after a
/// restart. It must survive all other errors.
pub fn disk_error(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let victim = cluster.describe_member(id);
    let (call, error, message) = *INJECTED_ERRORS.choose(&mut cluster.rng).expect("the list is not empty");
    let strace = match Strace::attach(cluster, id, call, &format!("error={error}"))? {
        Ok(strace) => strace,
        Err(reason) => return skipped(reason),
    };
    let Some(message) = message else {
        cluster.wait_between(TRANSIENT_ERROR_DURATION.0, TRANSIENT_ERROR_DURATION.1)?;
        let injections = strace.injection_count();
        strace.detach();
        if let Some(status) = cluster.members.get_mut(id).exit_status() {
            return Err(RunError::Violation(format!(
                "{victim}: {call} failed with {error}, and the member exited with {status}"
            )));
        }
        cluster.await_recovery()?;
        return took_effect(format!(
            "{victim}: {injections} calls of {call} failed with {error}, and the member kept running"
        ));
    };
    let mut exit_status = None;
    let condition = format!("{victim} stops after {call} failed with {error}");
    cluster.require(EXIT_TIMEOUT, &condition, |cluster| {
        exit_status = cluster.members.get_mut(id).exit_status();
        exit_status.is_some()
    })?;
    let code = exit_status.and_then(|status| status.code());
    let last_line = cluster.members.get(id).last_log_line();
    let injections = strace.injection_count();
    strace.detach();
    if code != Some(Exit::Disk as i32) || !last_line.contains(message) {
        let expected_code = Exit::Disk as i32;
        return Err(RunError::Violation(format!(
            "{victim}: {call} failed, and the member exited with {code:?}, not {expected_code}: {last_line}"
        )));
    }
    cluster.wait_between(Nanos::millis(100), Nanos::millis(1500))?;
    cluster.start(id)?;
    took_effect(format!(
        "{victim}: {injections} calls of {call} failed with {error}, exit code {}: {last_line}",
        Exit::Disk as i32
    ))
}

/// Makes every sync of a member take [`SYNC_DELAY`] longer for a while.
pub fn stuck_sync(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let victim = cluster.describe_member(id);
    let delay = format!("delay_enter={}", SYNC_DELAY.0 / 1000);
    let strace = match Strace::attach(cluster, id, "fdatasync", &delay)? {
        Ok(strace) => strace,
        Err(reason) => return skipped(reason),
    };
    cluster.wait_between(STUCK_DURATION.0, STUCK_DURATION.1)?;
    let injections = strace.injection_count();
    strace.detach();
    match injections {
        0 => no_effect(format!("{victim} did not sync")),
        _ => took_effect(format!("{victim}: {injections} syncs took {SYNC_DELAY} longer")),
    }
}
