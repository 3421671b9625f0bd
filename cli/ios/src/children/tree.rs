//! Finds and kills the descendants of this process, whatever process group or session they are in.
//!
//! A subreaper (`PR_SET_CHILD_SUBREAPER` on Linux) adopts each of its descendants whose parent exits. So even a daemon
//! remains a descendant of the subreaper.

use crate::exit::CommandError;
use iosdb_core::Nanos;
use iosdb_net::clock::Clock;
use rustix::process::{Pid, Signal, kill_process};
use std::{collections::BTreeMap, fs, thread, time::Duration};

/// If a process still exists this long after the first SIGKILL, it is reported as a survivor.
const KILL_TIMEOUT: Nanos = Nanos::secs(2);
/// The pause between two rounds of SIGKILL.
const KILL_INTERVAL: Duration = Duration::from_millis(2);
/// The longer pause that is used once [`KILL_TIMEOUT`] has passed.
const SURVIVOR_INTERVAL: Duration = Duration::from_millis(200);
/// A message lists at most this many processes.
const LISTED_PROCESSES_MAX: usize = 5;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Process {
    pub pid: Pid,
    parent: i32,
    name: String,
}

impl Process {
    /// Parses `/proc/PID/stat`. The name may contain any byte, including parentheses.
    fn parse(stat: &[u8]) -> Option<Self> {
        let stat = String::from_utf8_lossy(stat);
        let (pid, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let parent = rest.split(' ').nth(1)?.parse().ok()?;
        Some(Self { pid: Pid::from_raw(pid.parse().ok()?)?, parent, name: name.to_owned() })
    }
}

/// Fails unless `/proc` belongs to the PID namespace of this process. Descendants are looked up in `/proc`, and that of
/// another namespace would list the wrong processes.
pub fn check_proc_namespace() -> Result<(), CommandError> {
    let shows_self = fs::read_link("/proc/self").is_ok_and(|pid| pid.as_os_str() == &*std::process::id().to_string());
    if cfg!(target_os = "linux") && !shows_self {
        let reason = "/proc does not show this process; mount it with: mount -t proc proc /proc";
        return Err(CommandError::system("supervise a command", reason));
    }
    Ok(())
}

/// Makes this process a subreaper, if the operating system supports that.
pub fn adopt_orphans() -> Result<(), CommandError> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(|error| CommandError::system("become a subreaper", error))?;
    Ok(())
}

/// All descendants of this process, including zombies. Parents come before their children. The `spared` processes and
/// their descendants are left out.
pub fn descendants(spared: &[Process]) -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let entries = entries.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    let processes = entries.filter_map(|entry| Process::parse(&fs::read(entry.path().join("stat")).ok()?));
    let mut children_by_parent: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
    for process in processes.filter(|process| spared.iter().all(|spared| spared.pid != process.pid)) {
        children_by_parent.entry(process.parent).or_default().push(process);
    }
    let mut descendants = children_by_parent.remove(&std::process::id().cast_signed()).unwrap_or_default();
    let mut next = 0;
    while let Some(parent) = descendants.get(next).map(|process| process.pid.as_raw_pid()) {
        descendants.extend(children_by_parent.remove(&parent).unwrap_or_default());
        next += 1;
    }
    descendants
}

/// Kills descendants in rounds, until `reap` returns true. `reap` receives the processes of the latest round. After
/// [`KILL_TIMEOUT`], `report` is called once with the survivors: processes of another user, or ones that hang in the
/// kernel.
pub fn kill_descendants(spared: &[Process], mut reap: impl FnMut(&[Process]) -> bool, report: impl FnOnce(String)) {
    let mut clock = Clock::default();
    let report_at = clock.now() + KILL_TIMEOUT;
    let mut report = Some(report);
    loop {
        let processes = descendants(spared);
        processes.iter().for_each(|process| _ = kill_process(process.pid, Signal::KILL));
        if reap(&processes) {
            return;
        }
        if let Some(report) = report.take_if(|_| report_at <= clock.now()) {
            report(describe_processes(&processes));
        }
        #[expect(clippy::disallowed_methods, reason = "SIGCHLD covers only children, so descendants are polled")]
        thread::sleep(if report.is_some() { KILL_INTERVAL } else { SURVIVOR_INTERVAL });
    }
}

/// Lists processes for a message, such as `sleep (pid 17), ssh (pid 18)`.
pub fn describe_processes(processes: &[Process]) -> String {
    let name = |process: &Process| format!("{} (pid {})", process.name.escape_debug(), process.pid.as_raw_pid());
    let names = processes.iter().take(LISTED_PROCESSES_MAX).map(name).collect::<Vec<_>>().join(", ");
    match processes.len() {
        0 => "a process that /proc does not show".to_owned(),
        1..=LISTED_PROCESSES_MAX => names,
        count => format!("{names} and {} more", count - LISTED_PROCESSES_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_despite_parentheses_in_the_name() {
        let process = Process::parse(b"17 (a) S 1 (\xff\n) S 16 17 17 0").unwrap();
        assert_eq!((process.pid.as_raw_pid(), process.parent), (17, 16));
    }
}
