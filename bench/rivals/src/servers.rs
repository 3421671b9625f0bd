//! Starts server processes, measures their resource usage, and stops them.

use crate::BoxError;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        LazyLock,
        atomic::{AtomicU16, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

/// Timeout for the system under test to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a graceful exit. SIGTERM comes before SIGKILL, because a profiling build (see `deploy/build`) writes no
/// profile if it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Polling interval while waiting for a system to become ready or to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The clock tick of `/proc/PID/stat`: a hundredth of a second on all common architectures.
const TICK_US: u64 = 10_000;

/// The processes of one system and their data directory. Dropping this stops them and removes the directory.
pub struct Servers {
    processes: Vec<Child>,
    commands: Vec<Command>,
    /// The accumulated usage of killed processes. Without it, the totals would drop when a process restarts.
    usage_of_killed: Usage,
    dir: TempDir,
}

/// Cumulative resource usage of processes.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    /// CPU time in user and kernel mode, in microseconds.
    pub cpu_us: u64,
    /// `write_bytes` of `/proc/PID/io`, which may overcount: see [`crate::disk`].
    pub written_bytes: u64,
}

impl Usage {
    fn plus_process(self, process: &Child) -> Result<Self, BoxError> {
        Ok(Self {
            cpu_us: self.cpu_us + cpu_time_us(&process.id().to_string())?,
            written_bytes: self.written_bytes + proc_field(process, "io", "write_bytes:").unwrap_or(0),
        })
    }
}

#[derive(Clone, Copy)]
pub struct ResidentMemory {
    pub current_bytes: u64,
    pub peak_bytes: u64,
}

impl Servers {
    /// Creates an empty data directory inside the directory `data`. No process is started yet.
    pub fn new(data: &Path) -> Result<Self, BoxError> {
        let dir = tempfile::Builder::new().prefix("compare-").tempdir_in(data.canonicalize()?)?;
        Ok(Self { processes: Vec::new(), commands: Vec::new(), usage_of_killed: Usage::default(), dir })
    }

    /// A path in the data directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts a process. Its output goes to a file.
    pub fn start(&mut self, command: &[&str]) -> Result<(), BoxError> {
        let log = File::create(self.log_path(self.processes.len()))?;
        // `setpriv` makes the kernel kill the child if this program is killed.
        let mut child_command = Command::new("setpriv");
        child_command.args(["--pdeathsig", "KILL", "--"]).args(command).current_dir(self.dir.path());
        child_command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.processes.push(child_command.spawn().map_err(|error| format!("cannot start {}: {error}", command[0]))?);
        self.commands.push(child_command);
        Ok(())
    }

    /// Sends SIGKILL to a process. The process remains a zombie until its restart, so its counters can still be read.
    pub fn kill(&mut self, number: usize) -> Result<(), BoxError> {
        Ok(self.processes[number].kill()?)
    }

    /// Stops a process without closing its connections, as if its machine had lost power.
    pub fn freeze(&self, number: usize) -> Result<(), BoxError> {
        Ok(kill_process(Pid::from_child(&self.processes[number]), Signal::STOP)?)
    }

    /// Starts a killed process again, with the same command and data.
    pub fn restart(&mut self, number: usize) -> Result<(), BoxError> {
        self.usage_of_killed = self.usage_of_killed.plus_process(&self.processes[number])?;
        self.processes[number].wait()?;
        self.processes[number] = self.commands[number].spawn()?;
        Ok(())
    }

    /// The resident memory of a process. Zero while it is dead.
    pub fn memory(&self, number: usize) -> ResidentMemory {
        let bytes = |name| proc_field(&self.processes[number], "status", name).unwrap_or(0) * 1024;
        ResidentMemory { current_bytes: bytes("VmRSS:"), peak_bytes: bytes("VmHWM:") }
    }

    /// The last lines of the output of a process, newest first.
    pub fn last_log_lines(&self, number: usize) -> Vec<String> {
        let log = fs::read_to_string(self.log_path(number)).unwrap_or_default();
        log.lines().rev().take(5).map(str::to_owned).collect()
    }

    fn log_path(&self, number: usize) -> PathBuf {
        self.path(&format!("server-{number}.log"))
    }

    /// Retries `poll` until it returns a value. Fails if a server exits, or after [`START_TIMEOUT`].
    pub async fn wait_for<T>(&mut self, mut poll: impl AsyncFnMut() -> Option<T>) -> Result<T, BoxError> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(value) = poll().await {
                return Ok(value);
            }
            let mut exited = None;
            for (number, process) in self.processes.iter_mut().enumerate() {
                exited = exited.or(process.try_wait()?.map(|status| (number, status)));
            }
            if let Some((number, status)) = exited {
                let last_lines = self.last_log_lines(number);
                return Err(
                    format!("a server has exited ({status}); its log, newest lines first: {last_lines:#?}").into()
                );
            }
            if Instant::now() > deadline {
                return Err(format!("the system is not ready after {START_TIMEOUT:?}").into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The cumulative resource usage of all processes.
    pub fn usage(&self) -> Result<Usage, BoxError> {
        self.processes.iter().try_fold(self.usage_of_killed, Usage::plus_process)
    }
}

impl Drop for Servers {
    #[expect(clippy::disallowed_methods, reason = "nothing else runs when servers are dropped")]
    fn drop(&mut self) {
        // An error means that the process has already exited.
        for process in &self.processes {
            let _ = kill_process(Pid::from_child(process), Signal::TERM);
        }
        let deadline = Instant::now() + EXIT_TIMEOUT;
        let is_running = |process: &mut Child| matches!(process.try_wait(), Ok(None));
        while self.processes.iter_mut().any(is_running) && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
        }
        self.processes.iter_mut().for_each(|process| drop(process.kill()));
        self.processes.iter_mut().for_each(|process| drop(process.wait()));
    }
}

/// CPU time of one process in microseconds. `pid` is a number or `self`.
pub fn cpu_time_us(pid: &str) -> Result<u64, BoxError> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    Ok(parse_cpu_ticks(&stat).ok_or("/proc/PID/stat has an unexpected format")? * TICK_US)
}

/// The number after `name` in a file of `/proc/PID`.
fn proc_field(process: &Child, file: &str, name: &str) -> Option<u64> {
    number_after(&fs::read_to_string(format!("/proc/{}/{file}", process.id())).ok()?, name)
}

/// The number in the line of `text` whose first word is `name`.
pub fn number_after(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| words.next().filter(|word| *word == name).and(words.next()))?.parse().ok()
}

fn parse_cpu_ticks(stat: &str) -> Option<u64> {
    // The second field is a name in parentheses and may contain anything. `utime` and `stime` are fields 14 and 15.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    Some(fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?)
}

/// A free local address. Its port is below the ephemeral range, so that no outgoing connection takes the port before
/// the server binds it. Ports are handed out in order, so that two servers that have not started yet never get the same
/// port.
pub fn free_address() -> SocketAddr {
    static NEXT: LazyLock<AtomicU16> = LazyLock::new(|| fastrand::u16(..22_000).into());
    loop {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 10_000 + NEXT.fetch_add(1, Relaxed) % 22_000));
        if TcpListener::bind(address).is_ok() {
            return address;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_stops_processes_and_removes_data() {
        let parent = tempfile::tempdir().unwrap();
        let mut servers = Servers::new(parent.path()).unwrap();
        servers.start(&["sleep", "1000"]).unwrap();
        let pid = servers.processes[0].id();
        assert!(servers.usage().is_ok() && servers.path("server-0.log").exists());
        drop(servers);
        assert!(!Path::new(&format!("/proc/{pid}")).exists());
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }

    #[test]
    fn stat_parser_accepts_any_process_name() {
        let stat = "77 (a (strange) name) S 1 77 77 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 1 0 100 0 0";
        assert_eq!(parse_cpu_ticks(stat), Some(300));
    }
}
