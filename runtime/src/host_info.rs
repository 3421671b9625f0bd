//! Facts about a member's process, disk and machine, for operators: `ios status`, `ios doctor` and the metrics page.
//!
//! A separate thread looks at disk space and memory every few seconds, because `statvfs` blocks while a network file
//! system hangs, and the event loop must not. A value that cannot be determined is zero.

use crate::{
    clock::{process_processor_time, unix_ns},
    disk::SyncTimes,
};
use ios_core::{
    ids::NodeId,
    interface::{Note, Output},
    message::{Filled, Host, PeerMessage, Storage},
    time::{Span, Time},
};
use rustix::process::{Resource, getrlimit};
use std::{
    collections::{BTreeMap, VecDeque},
    fs, io,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        mpsc::{RecvTimeoutError, Sender, channel},
    },
    thread,
    time::Duration,
};

/// Maximum number of elections that are remembered. Beyond that, the exact number does not matter.
const ELECTIONS_MAX: usize = 64;

/// How often disk space and memory are read.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Disk space and memory as read by a background thread, at most a few seconds ago.
pub(crate) struct Machine {
    latest: Arc<Mutex<Usage>>,
    /// Dropping it ends the thread.
    _watched: Sender<()>,
}

#[derive(Clone, Copy, Default)]
struct Usage {
    disk: Filled,
    memory: Filled,
}

impl Machine {
    /// Starts the thread. `data` is the data directory.
    pub(crate) fn watch(data: &Path) -> io::Result<Self> {
        let latest = Arc::new(Mutex::new(Usage::default()));
        let (_watched, ended) = channel();
        let (shown, data) = (latest.clone(), data.to_owned());
        let watch = move || {
            loop {
                let now = Usage { disk: disk(&data), memory: memory() };
                *shown.lock().unwrap_or_else(PoisonError::into_inner) = now;
                if ended.recv_timeout(LOOK_EVERY) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };
        thread::Builder::new().name("host-info".to_owned()).spawn(watch)?;
        Ok(Self { latest, _watched })
    }

    fn latest(&self) -> Usage {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Facts about the machine and the configuration that a member reports to operators.
pub(crate) struct HostInfo {
    pub(crate) machine: Machine,
    /// Whether records are synced to disk.
    pub(crate) durable: bool,
    /// The peer address of every member, as `host:port`.
    pub(crate) peers: BTreeMap<NodeId, String>,
    /// Limit of client connections.
    pub(crate) clients_max: usize,
    /// Open files that the member needs if all permitted connections exist.
    pub(crate) files_wanted: u64,
    /// When the node was started.
    pub(crate) started: Time,
    /// The same as wall-clock time, in nanoseconds since 1970.
    pub(crate) started_unix_ns: u64,
    pub(crate) elections: Elections,
    /// Set if it listens for peers on a loopback address although they are on other machines.
    pub(crate) loopback: Arc<OnceLock<SocketAddr>>,
}

/// Counts the elections that this member takes part in because it misses its leader. They begin with a pre-vote. A
/// transfer of leadership, an orderly stop and a new configuration raise the view without one, and do not count.
#[derive(Default)]
pub(crate) struct Elections {
    misses_leader: bool,
    /// When the last ones were.
    times: VecDeque<Time>,
    /// All since the start of the process.
    pub(crate) total: u64,
}

impl Elections {
    /// Follows the outputs of the node.
    #[inline]
    pub(crate) fn observe(&mut self, now: Time, output: &Output) {
        match output {
            Output::Note(Note::PreVoteStarted { .. })
            | Output::Send { message: PeerMessage::PreVoteReply { missing_leader: true, .. }, .. } => {
                self.misses_leader = true;
            }
            Output::Note(Note::Leading { .. }) | Output::Send { message: PeerMessage::HeartbeatAck { .. }, .. } => {
                self.misses_leader = false;
            }
            Output::Note(Note::Promised { .. }) if self.misses_leader => self.record(now),
            _ => {}
        }
    }

    fn record(&mut self, now: Time) {
        if self.times.len() == ELECTIONS_MAX {
            self.times.pop_front();
        }
        self.times.push_back(now);
        self.total += 1;
    }
}

impl HostInfo {
    /// The facts as they are now. `clients` is the number of client connections.
    pub(crate) fn report(&self, now: Time, clients: usize, sync_times: &SyncTimes, storage: Storage) -> Host {
        let Usage { disk, memory } = self.machine.latest();
        let lately = self.elections.times.iter().filter(|at| now.since(**at) < Host::UNREST_WITHIN);
        Host {
            version: crate::http::VERSION.to_owned(),
            uptime: now.since(self.started),
            unix_ns: unix_ns(),
            views_lately: lately.count() as u64,
            peer_addresses: self.peers.clone(),
            durable: self.durable,
            sync_p99: sync_times.p99(),
            disk,
            memory,
            clients: Filled { used: clients as u64, limit: self.clients_max as u64 },
            files: Filled { used: self.files_wanted, limit: getrlimit(Resource::Nofile).current.unwrap_or(0) },
            storage,
            loopback: self.loopback.get().map(SocketAddr::to_string),
            ..Host::default()
        }
    }
}

/// Used and total bytes of the file system that holds the data directory.
fn disk(data: &Path) -> Filled {
    let Ok(system) = rustix::fs::statvfs(data) else { return Filled::default() };
    // Space reserved for root counts as used.
    let used = system.f_blocks.saturating_sub(system.f_bavail);
    Filled { used: used.saturating_mul(system.f_frsize), limit: system.f_blocks.saturating_mul(system.f_frsize) }
}

/// Resources in use by this process.
pub(crate) struct Process {
    pub(crate) processor_time: Span,
    pub(crate) resident_bytes: u64,
    pub(crate) virtual_bytes: u64,
    pub(crate) open_files: u64,
    pub(crate) open_files_max: u64,
}

/// Reads the resources in use. Since Linux 6.2 the size of `/proc/self/fd` is the number of open files; counting
/// thousands of entries would delay the event loop.
pub(crate) fn process() -> Process {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bytes = |name| number(&status, name).unwrap_or_default() << 10;
    let directory = "/proc/self/fd";
    let size = fs::metadata(directory).map_or(0, |directory| directory.len());
    let counted = || fs::read_dir(directory).map_or(0, |files| files.count() as u64);
    Process {
        processor_time: process_processor_time(),
        resident_bytes: bytes("VmRSS:"),
        virtual_bytes: bytes("VmSize:"),
        open_files: if size > 0 { size } else { counted() },
        open_files_max: getrlimit(Resource::Nofile).current.unwrap_or(0),
    }
}

/// The memory that this process may use, in bytes: the limit of its control group, or the memory of the machine.
/// `u64::MAX` if neither can be read.
pub fn memory_limit() -> u64 {
    match memory().limit {
        0 => u64::MAX,
        limit => limit,
    }
}

/// Used memory and its limit: those of the process's control group if it has a limit, else of the machine. Page cache
/// does not count as used, because the system reclaims it on demand.
fn memory() -> Filled {
    let read = |path: String| fs::read_to_string(path).ok();
    let group = read("/proc/self/cgroup".to_owned());
    let group = group.iter().flat_map(|text| text.lines()).find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
    let file = |name: &str| read(format!("/sys/fs/cgroup{}/{name}", group.trim_end_matches('/')));
    if let Some(limit) = file("memory.max").and_then(|text| text.trim().parse().ok())
        && let Some(used) = file("memory.stat").and_then(|text| number(&text, "anon "))
    {
        return Filled { used, limit };
    }
    let machine = read("/proc/meminfo".to_owned()).unwrap_or_default();
    match (number(&machine, "MemTotal:"), number(&machine, "MemAvailable:")) {
        (Some(total), Some(available)) => Filled { used: total.saturating_sub(available) << 10, limit: total << 10 },
        _ => Filled::default(),
    }
}

/// The number after `name` in a text such as `/proc/meminfo`, which has a name and a number in each line.
fn number(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_facts_are_plausible() {
        let mut host_info = HostInfo {
            machine: Machine::watch(&std::env::temp_dir()).unwrap(),
            durable: true,
            peers: BTreeMap::new(),
            clients_max: 10,
            files_wanted: 20,
            started: Time(5),
            started_unix_ns: 0,
            elections: Elections::default(),
            loopback: Arc::default(),
        };
        let late = Time::ZERO + Host::UNREST_WITHIN;
        [Time(5), late, late].into_iter().for_each(|at| host_info.elections.record(at));
        let mut host = host_info.report(late + Span::nanos(5), 3, &SyncTimes::default(), Storage::Writable);
        while host.memory.limit == 0 {
            thread::yield_now();
            host = host_info.report(late + Span::nanos(5), 3, &SyncTimes::default(), Storage::Writable);
        }
        assert_eq!((host.views_lately, host.uptime), (2, Host::UNREST_WITHIN));
        assert_eq!((host.clients, host.durable), (Filled { used: 3, limit: 10 }, true));
        assert!(0 < host.memory.used && host.memory.used <= host.memory.limit, "{host:?}");
        (0..100).for_each(|_| host_info.elections.record(late));
        assert_eq!(host_info.elections.times.len(), ELECTIONS_MAX);
    }

    #[test]
    fn the_resources_of_a_process_are_read() {
        let Process { processor_time, resident_bytes, virtual_bytes, open_files, open_files_max } = process();
        assert!(processor_time > Span::ZERO && 0 < resident_bytes && resident_bytes < virtual_bytes);
        assert!(2 < open_files && open_files <= open_files_max, "{open_files} of {open_files_max}");
    }

    #[test]
    fn numbers_are_found_by_name() {
        let text = "MemTotal:        8130568 kB\nMemAvailable:    12 kB\n";
        assert_eq!((number(text, "MemAvailable:"), number(text, "MemFree:")), (Some(12), None));
    }
}
