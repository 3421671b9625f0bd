//! Facts about a member's process, disk and machine, for operators: `ios status`, `ios doctor` and the metrics page.
//!
//! A separate thread samples disk space and memory every few seconds, because `statvfs` blocks while a network file
//! system hangs, and the event loop must not block. A value that cannot be determined is zero.

use crate::{
    disk::SyncTimes,
    metrics::{Counter, Registry, seconds},
};
use iosdb_core::{
    NodeEvent, NodeId, Output, Time, View,
    diagnosis::conditions::VERSION_FOR_TESTS,
    message::{Host, ListenerReport, PeerMessage, Storage, Utilization},
};
use iosdb_net::{
    child::{self, Purpose},
    clock::{process_cpu_time, unix_ns},
    names,
};
use prometheus_client::metrics::{counter::ConstCounter, gauge::ConstGauge};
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

/// At most this many recent elections are remembered. Beyond that, the exact count does not matter.
const REMEMBERED_ELECTIONS_MAX: usize = 64;

/// How often disk space and memory are read.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Samples disk space and memory on a background thread. The latest sample is at most a few seconds old.
pub(crate) struct UsageSampler {
    latest: Arc<Mutex<Usage>>,
    /// Dropping this sender stops the thread.
    _stop: Sender<()>,
}

#[derive(Clone, Copy, Default)]
struct Usage {
    disk: Utilization,
    memory: Utilization,
    resident_bytes: u64,
}

impl UsageSampler {
    /// Starts the thread. `data` is the data directory.
    pub(crate) fn start(data: &Path) -> io::Result<Self> {
        let latest = Arc::new(Mutex::new(Usage::default()));
        let (_stop, stop_receiver) = channel();
        let shared_usage = latest.clone();
        let data = data.to_owned();
        let sample_until_stopped = move || {
            loop {
                let sample =
                    Usage { disk: disk_usage(&data), memory: memory_usage(), resident_bytes: process_bytes("VmRSS:") };
                *shared_usage.lock().unwrap_or_else(PoisonError::into_inner) = sample;
                if stop_receiver.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };
        thread::Builder::new().name("host-info".to_owned()).spawn(sample_until_stopped)?;
        Ok(Self { latest, _stop })
    }

    pub(crate) fn resident_bytes(&self) -> u64 {
        self.latest().resident_bytes
    }

    fn latest(&self) -> Usage {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Facts about the machine and the configuration that a member reports to operators.
pub(crate) struct HostInfo {
    pub(crate) usage_sampler: UsageSampler,
    /// Whether records are synced to disk.
    pub(crate) is_durable: bool,
    pub(crate) configured_role: iosdb_core::ConfiguredRole,
    pub(crate) is_for_tests: bool,
    /// The peer address of every member, as `host:port`.
    pub(crate) peers: BTreeMap<NodeId, String>,
    pub(crate) listeners: Vec<ListenerReport>,
    /// How many open files the member needs when it has the maximum number of connections.
    pub(crate) open_files_needed: u64,
    /// When the node was started.
    pub(crate) started_at: Time,
    pub(crate) elections: ElectionCounter,
    /// Set if the member listens for peers on a loopback address although the peers are on other machines.
    pub(crate) loopback_address: Arc<OnceLock<SocketAddr>>,
}

/// Counts the unplanned elections that this member takes part in. They begin with an election timeout and a pre-vote.
/// A transfer of leadership, an orderly stop and a new configuration raise the view without a pre-vote, and do not
/// count. Changes of leader, whatever their cause, are counted separately.
pub(crate) struct ElectionCounter {
    /// Set when this member starts a pre-vote, or replies to a pre-vote while it too believes that the leader has
    /// failed. Cleared when the member leads or acknowledges a heartbeat.
    leader_timed_out: bool,
    /// The times of the most recent elections.
    times: VecDeque<Time>,
    total: Counter,
    /// The last view in which this member has led, or has acknowledged a heartbeat.
    last_leader_view: Option<View>,
    leader_changes: Counter,
}

impl ElectionCounter {
    pub(crate) fn new(registry: &Registry) -> Self {
        let help =
            "Elections that began with an election timeout. Leadership transfers and graceful shutdowns do not count";
        let total = registry.counter("ios_unplanned_elections_total", help);
        let help = "Leader changes that this member has seen, including the first leader and its own elections";
        let leader_changes = registry.counter("etcd_server_leader_changes_seen_total", help);
        Self { leader_timed_out: false, times: VecDeque::new(), total, last_leader_view: None, leader_changes }
    }

    /// Inspects one output of the node, to detect elections.
    #[inline]
    pub(crate) fn observe(&mut self, now: Time, output: &Output) {
        match output {
            Output::Event(NodeEvent::PreVoteStarted { .. })
            | Output::Send { message: PeerMessage::PreVoteReply { missing_leader: true, .. }, .. } => {
                self.leader_timed_out = true;
            }
            Output::Event(NodeEvent::Leading { view, .. })
            | Output::Send { message: PeerMessage::HeartbeatAck { view, .. }, .. } => {
                // A leader that moves to a higher view without an election timeout does not count as a leader change.
                let is_change = |old: View| old.node != view.node || (old != *view && self.leader_timed_out);
                if self.last_leader_view.is_none_or(is_change) {
                    self.leader_changes.inc();
                }
                self.last_leader_view = Some(*view);
                self.leader_timed_out = false;
            }
            Output::Event(NodeEvent::Promised { .. }) if self.leader_timed_out => self.record(now),
            _ => {}
        }
    }

    fn record(&mut self, now: Time) {
        if self.times.len() == REMEMBERED_ELECTIONS_MAX {
            self.times.pop_front();
        }
        self.times.push_back(now);
        self.total.inc();
    }
}

impl HostInfo {
    /// The current facts, for a report.
    pub(crate) fn report(&self, now: Time, sync_times: &SyncTimes, storage: Storage) -> Host {
        let Usage { disk, memory, .. } = self.usage_sampler.latest();
        let recent = self.elections.times.iter().filter(|time| now.since(**time) < Host::ELECTIONS_PERIOD);
        Host {
            version: crate::VERSION.to_owned() + if self.is_for_tests { VERSION_FOR_TESTS } else { "" },
            uptime: now.since(self.started_at),
            unix_ns: unix_ns(),
            recent_elections: recent.count() as u64,
            peer_addresses: self.peers.clone(),
            listeners: self.listeners.clone(),
            is_durable: self.is_durable,
            configured_role: self.configured_role,
            sync_p99: sync_times.p99(),
            sync_median: sync_times.recent.median(),
            disk,
            memory,
            file_descriptors: Utilization { used: self.open_files_needed, limit: open_files_max() },
            storage,
            loopback_peer_address: self.loopback_address.get().map(SocketAddr::to_string),
            ..Host::default()
        }
    }
}

/// Warns if this member's own name has resolved to a loopback `address`, which other machines cannot reach. Debian,
/// for example, maps a machine's own name to 127.0.1.1.
///
/// There is no warning if the whole cluster runs on one machine. To detect that, a background thread resolves the names
/// of the other members, which may take long. When that thread warns, it also stores `address` in `found` for the
/// report.
pub(crate) fn check_loopback(
    node: NodeId,
    address: SocketAddr,
    peers: &BTreeMap<NodeId, String>,
    found: Arc<OnceLock<SocketAddr>>,
) {
    let Some(own_address) = peers.get(&node).filter(|_| address.ip().is_loopback()).cloned() else { return };
    let others: Vec<String> = peers.values().filter(|peer| **peer != own_address).cloned().collect();
    let check = move || {
        let remote_peer = others.iter().find(|other| {
            names::resolve_all(other).is_ok_and(|addresses| addresses.iter().all(|address| !address.ip().is_loopback()))
        });
        if let Some(other) = remote_peer {
            let port = found.get_or_init(|| address).port();
            tracing::warn!(
                name = own_address, %address, other,
                "other members cannot reach this one: its name resolves to a loopback address on this machine. \
                 Correct /etc/hosts, or listen on all addresses: set listen_peer = \"0.0.0.0:{port}\" and \
                 listen_client likewise, or use 0.0.0.0 in --listen-peer-urls and --listen-client-urls"
            );
        }
    };
    let started = thread::Builder::new().name("lookup".to_owned()).spawn(check);
    if let Err(error) = started {
        tracing::debug!(%error, "the addresses of other members are not checked");
    }
}

/// Used and total bytes of the file system that holds the data directory.
fn disk_usage(data: &Path) -> Utilization {
    let Ok(stats) = rustix::fs::statvfs(data) else { return Utilization::default() };
    // Space reserved for root counts as used.
    let used = stats.f_blocks.saturating_sub(stats.f_bavail);
    Utilization { used: used.saturating_mul(stats.f_frsize), limit: stats.f_blocks.saturating_mul(stats.f_frsize) }
}

/// Declares the standard metrics of a process, which are read at each scrape.
pub(crate) fn declare_process_metrics(registry: &Registry) {
    let started = unix_ns() as f64 / 1e9;
    let gauge = |name, help, read: fn() -> u64| registry.declare_sampled(name, help, move || ConstGauge::new(read()));
    let help = "The Unix time at which the process started";
    registry.declare_sampled("process_start_time_seconds", help, move || ConstGauge::new(started));
    let cpu = || ConstCounter::new(seconds(process_cpu_time()));
    registry.declare_sampled("process_cpu_seconds_total", "CPU time that the process has used", cpu);
    gauge("process_resident_memory_bytes", "Resident memory of the process", || process_bytes("VmRSS:"));
    gauge("process_virtual_memory_bytes", "Virtual memory of the process", || process_bytes("VmSize:"));
    gauge("process_open_fds", "Open file descriptors", open_files);
    gauge("process_max_fds", "The limit of open file descriptors", open_files_max);
    gauge("os_fd_used", "The same as `process_open_fds`", open_files);
    gauge("os_fd_limit", "The same as `process_max_fds`", open_files_max);
    let help = "The limit of the virtual memory; 2^64 - 1 if there is none";
    gauge("process_virtual_memory_max_bytes", help, || getrlimit(Resource::As).current.unwrap_or(u64::MAX));
}

/// The value of the field `name` of `/proc/self/status`, converted from KiB to bytes.
fn process_bytes(name: &str) -> u64 {
    number_after(&fs::read_to_string("/proc/self/status").unwrap_or_default(), name).unwrap_or_default() << 10
}

/// The resident memory of this process that the system cannot reclaim. Zero if the system does not report it.
pub fn anonymous_bytes() -> u64 {
    process_bytes("RssAnon:")
}

/// The number of open files. Linux 6.2 and later report it as the size of the directory `/proc/self/fd`. The entries
/// are counted only on older kernels, because counting thousands of them delays the event loop.
fn open_files() -> u64 {
    let directory = "/proc/self/fd";
    match fs::metadata(directory).map_or(0, |directory| directory.len()) {
        0 => fs::read_dir(directory).map_or(0, |files| files.count() as u64),
        size => size,
    }
}

fn open_files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(0)
}

/// The memory that this process may use, in bytes: the limit of its control group, or the memory of the machine.
/// `u64::MAX` if neither can be read.
pub fn memory_limit() -> u64 {
    match memory_usage().limit {
        0 if cfg!(target_os = "macos") => macos_memory().unwrap_or(u64::MAX),
        0 => u64::MAX,
        limit => limit,
    }
}

/// The memory of a Mac, in bytes. This runs the program `sysctl` once, because the system call needs unsafe code.
fn macos_memory() -> Option<u64> {
    static BYTES: OnceLock<Option<u64>> = OnceLock::new();
    *BYTES.get_or_init(|| {
        let output = child::command("/usr/sbin/sysctl", Purpose::Helper).args(["-n", "hw.memsize"]).output().ok()?;
        String::from_utf8_lossy(&output.stdout).trim().parse().ok()
    })
}

/// Whether [`memory_limit`] is the limit of a control group, so that other programs have memory of their own.
pub fn has_container_memory_limit() -> bool {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    group_memory(Path::new("/sys/fs/cgroup"), &groups).is_some_and(|group| group.limit == memory_limit())
}

/// The memory in use and its limit, for the machine or for a control group of this process, whichever has the lowest
/// limit. Page cache does not count as used, because the system reclaims it on demand.
fn memory_usage() -> Utilization {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let text = read("/proc/meminfo");
    let machine = number_after(&text, "MemTotal:")
        .zip(number_after(&text, "MemAvailable:"))
        .map(|(total, available)| Utilization { used: total.saturating_sub(available) << 10, limit: total << 10 });
    let group = group_memory(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup"));
    machine.into_iter().chain(group).min_by_key(|memory| memory.limit).unwrap_or_default()
}

/// The memory of the control group with the lowest limit, among `groups` and their ancestors. `groups` has the format
/// of `/proc/self/cgroup`. `root` is the mount point of the cgroup file system. `root` itself is checked too, because a
/// container may see its own group there, regardless of the path in `groups`.
fn group_memory(root: &Path, groups: &str) -> Option<Utilization> {
    let memory_of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        // In cgroup v2 the list of controllers is empty. In cgroup v1 each controller has its own hierarchy.
        let (root, limit_file, used_field) = match controllers {
            "" => (root.to_owned(), "memory.max", "anon "),
            "memory" => (root.join("memory"), "memory.limit_in_bytes", "total_rss "),
            _ => return None,
        };
        let memory_of = |group: &Path| {
            let read = |name| fs::read_to_string(root.join(group).join(name)).ok();
            Some(Utilization {
                limit: read(limit_file)?.trim().parse().ok()?,
                used: number_after(&read("memory.stat")?, used_field)?,
            })
        };
        Path::new(group.trim_start_matches('/')).ancestors().filter_map(memory_of).min_by_key(|memory| memory.limit)
    };
    groups.lines().find_map(memory_of_line)
}

/// The number after `name` in a text such as `/proc/meminfo`, which has a name and a number in each line.
fn number_after(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::Nanos;

    #[test]
    fn reported_facts_are_plausible() {
        let mut host_info = HostInfo {
            listeners: Vec::new(),
            usage_sampler: UsageSampler::start(&std::env::temp_dir()).unwrap(),
            is_durable: true,
            configured_role: Default::default(),
            is_for_tests: false,
            peers: BTreeMap::new(),
            open_files_needed: 20,
            started_at: Time(5),
            elections: ElectionCounter::new(&Registry::default()),
            loopback_address: Arc::default(),
        };
        let late = Time::ZERO + Host::ELECTIONS_PERIOD;
        [Time(5), late, late].into_iter().for_each(|time| host_info.elections.record(time));
        let mut host = host_info.report(late + Nanos(5), &SyncTimes::default(), Storage::Writable);
        while host.memory.limit == 0 {
            thread::yield_now();
            host = host_info.report(late + Nanos(5), &SyncTimes::default(), Storage::Writable);
        }
        assert_eq!((host.recent_elections, host.uptime), (2, Host::ELECTIONS_PERIOD));
        assert!(host.is_durable);
        assert!(0 < host.memory.used && host.memory.used <= host.memory.limit, "{host:?}");
        (0..100).for_each(|_| host_info.elections.record(late));
        assert_eq!(host_info.elections.times.len(), REMEMBERED_ELECTIONS_MAX);
    }

    #[test]
    fn the_resources_of_a_process_are_read() {
        assert!(0 < process_bytes("VmRSS:") && process_bytes("VmRSS:") < process_bytes("VmSize:"));
        assert!(2 < open_files() && open_files() <= open_files_max());
    }

    #[test]
    fn the_lowest_limit_of_a_control_group_and_its_parents_applies_in_cgroup_v1_and_v2() {
        let root = tempfile::tempdir().unwrap();
        let write = |group: &str, name: &str, limit: &str, statistics: &str| {
            let group = root.path().join(group);
            fs::create_dir_all(&group).unwrap();
            fs::write(group.join(name), limit).unwrap();
            fs::write(group.join("memory.stat"), statistics).unwrap();
        };
        write("slice", "memory.max", "300\n", "anon 30\n");
        write("slice/unlimited", "memory.max", "max\n", "anon 1\n");
        write("slice/large", "memory.max", "400\n", "anon 1\n");
        write("slice/small", "memory.max", "200\n", "anon 20\n");
        write("memory", "memory.limit_in_bytes", "100\n", "rss 1\ntotal_rss 10\n");
        let memory = |groups| group_memory(root.path(), groups).map(|memory| (memory.used, memory.limit));
        assert_eq!(memory("0::/slice/small\n"), Some((20, 200)));
        assert_eq!(memory("0::/slice/large\n"), Some((30, 300)));
        assert_eq!(memory("0::/slice/unlimited\n"), Some((30, 300)));
        assert_eq!(memory("5:cpu:/slice\n4:memory:/docker/id\n0::/\n"), Some((10, 100)));
        assert_eq!(memory("0::/\n"), None);
    }

    #[test]
    fn numbers_are_found_by_name() {
        let text = "MemTotal:        8130568 kB\nMemAvailable:    12 kB\n";
        assert_eq!((number_after(text, "MemAvailable:"), number_after(text, "MemFree:")), (Some(12), None));
    }
}
