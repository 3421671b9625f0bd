//! `ios-chaos abuse`: measures the slowdown of ordinary clients while many badly behaved clients connect to the leader.
//!
//! The benchmark is repeated several times, and each repetition is called a *turn*. A turn measures the latency of an
//! open-loop load twice: first without the abusive clients, then with them. This way, other activity on the machine
//! affects both measurements alike. The benchmark passes if all of these hold:
//! - In the median turn, the abusive clients raise the 99th percentile of latency by at most the factor `--at-most`.
//! - Idle connections stay open, and connections that send garbage are closed.
//! - The leader's memory grows by no more than [`ClientLimits::memory_bound`] plus an allowance for etcd connections.

mod clients;

use clap::Args;
use clients::{AbuseStats, AbusiveClients, ClientCounts, LARGE_KEY, LARGE_VALUE_SIZE, Targets};
use iosdb::{
    bench::{
        cpu::Servers,
        load::{self, Plan},
        local::{self, TempDir},
        measurement::Measurement,
        memory,
        report::{times_json, times_table},
        workload::{Length, Workload},
    },
    connection::{self, client_options, resolve},
    exit::{CommandError, Exit},
    options::{Format, Global},
    output::{data, line},
};
use iosdb_client::driver::{ask_status, find_cluster};
use iosdb_core::Span;
use iosdb_harness::Addresses;
use iosdb_server::{ClientLimits, Persistence, raise_file_limit};
use serde_json::{Value, json};
use std::{net::SocketAddr, path::PathBuf};

/// The number of file descriptors that this process needs besides those of the abusive connections.
const EXTRA_FILE_DESCRIPTORS: usize = 256;
/// Timeout for a status request to a member.
const STATUS_TIMEOUT: Span = Span::millis(500);
/// Timeout for a new cluster to elect its first leader.
const BOOTSTRAP_TIMEOUT: Span = Span::secs(30);
/// Bytes of memory that a member may need for one etcd client connection, excluding unread replies.
const ETCD_CONNECTION_BYTES: usize = 64 << 10;
/// Bytes of memory for a reply that is never read. This exceeds the value's size, because the allocator rounds up and
/// part of the reply also waits to be written to the socket.
const UNREAD_REPLY_BYTES: usize = LARGE_VALUE_SIZE + LARGE_VALUE_SIZE / 2;
const WARM_UP: Span = Span::millis(500);

#[derive(Args, Clone, Debug)]
pub struct AbuseOptions {
    /// Number of connections that send one request and then stay silent
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub idle: u32,
    /// Number of connections that send garbage once per second, and reconnect when they are closed
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub garbage: u32,
    /// Number of connections that request 100 MiB per second and never read the answers
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=1000))]
    pub deaf: u32,
    /// Number of connections to the `etcd` address. One third send garbage, one third stall in the HTTP/2 handshake,
    /// and one third never read a reply. These connections are opened only if the benchmark starts its own temporary
    /// cluster
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(0..=1900))]
    pub etcd: u32,
    /// Requests per second of the ordinary clients, whose latency is measured
    #[arg(long, value_name = "PER_SECOND", default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub rate: u64,
    /// Number of turns. Each turn measures first without and then with the abusive connections
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub turns: u32,
    /// Seconds of each measurement
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = iosdb::options::seconds::<3600>)]
    pub seconds: u32,
    /// Highest accepted ratio of the p99 latency with the abusive connections to the p99 latency without them
    #[arg(long, value_name = "TIMES", default_value_t = 2.0)]
    pub at_most: f64,
    /// Number of members of the temporary cluster, which is started if no other cluster is named
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=10))]
    pub nodes: u8,
    /// Directory for the data of the temporary cluster; a subdirectory is created and removed
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub data: PathBuf,
}

/// Runs the benchmark. The exit code is [`Exit::Unhealthy`] if a limit was exceeded.
pub fn abuse(global: &Global, bench: &AbuseOptions) -> Result<Exit, CommandError> {
    let is_local = local::is_needed(global);
    let counts = ClientCounts {
        idle: bench.idle as usize,
        garbage: bench.garbage as usize,
        deaf: bench.deaf as usize,
        etcd: if is_local { bench.etcd as usize } else { 0 },
    };
    let needed = (counts.total() + EXTRA_FILE_DESCRIPTORS) as u64;
    if let Some(limit) = raise_file_limit(needed).filter(|limit| *limit < needed) {
        let message = format!(
            "{} connections need {needed} open files, but the system allows {limit}: use fewer connections, or raise \
             the hard limit (ulimit -Hn)",
            counts.total()
        );
        return Err(CommandError::new(Exit::Usage, message));
    }
    if !is_local {
        let endpoints = connection::endpoints(global)?;
        connection::check_ports(&endpoints)?;
        return run_on_cluster(global, bench, counts, &endpoints, &[], || Ok(()));
    }
    let directory = TempDir::create(&bench.data)?;
    let addresses = Addresses::with_free_ports(bench.nodes)?;
    let mut cluster = local::start(&addresses, Persistence::default(), &directory)?;
    let etcd: Vec<String> = addresses.iter().map(|member| member.etcd.to_string()).collect();
    run_on_cluster(global, bench, counts, &cluster.endpoints(), &etcd, || Ok(cluster.check()?))
}

/// Runs the benchmark on a running cluster. `etcd` lists the members' etcd addresses in the order of `endpoints`, or is
/// empty. `check` fails if a member of a temporary cluster has exited.
fn run_on_cluster(
    global: &Global,
    bench: &AbuseOptions,
    counts: ClientCounts,
    endpoints: &[String],
    etcd: &[String],
    mut check: impl FnMut() -> Result<(), CommandError>,
) -> Result<Exit, CommandError> {
    let global = Global { endpoints: endpoints.to_vec(), ..global.clone() };
    write_large_value(&global).or_else(|error| check().and(Err(error)))?;
    let leader_client = leader(endpoints)?;
    let position = endpoints.iter().position(|endpoint| *endpoint == leader_client.to_string());
    let leader_etcd =
        position.and_then(|position| etcd.get(position)).map_or(Ok(leader_client), |address| resolve(address))?;
    let targets = Targets { client: leader_client, etcd: leader_etcd };
    let servers = Servers::find(endpoints);
    let plan = plan(&global, bench);
    let mut memory_baseline = None;
    let (mut turns, mut stats) = (Vec::new(), Vec::new());
    for _ in 0..bench.turns {
        let undisturbed = load::run(&plan, &servers, None, &mut |_, _| {})?;
        memory_baseline.get_or_insert_with(|| memory::take_baseline(&servers.pids));
        let abusive = AbusiveClients::connect(targets, counts)
            .map_err(|error| CommandError::system("connect the abusive clients", error))?;
        let disturbed = load::run(&plan, &servers, None, &mut |_, _| {});
        stats.push(abusive.disconnect());
        check()?;
        turns.push((undisturbed, disturbed?));
    }
    let memory_growth = memory_baseline.map(|baseline| baseline.growth()).unwrap_or_default();
    let report = AbuseReport { counts, turns, stats, memory_growth, p99_ratio_max: bench.at_most };
    report.print(&global)?;
    match report.violations() {
        violations if violations.is_empty() => Ok(Exit::Ok),
        violations => Err(CommandError::new(Exit::Unhealthy, violations.join("; "))),
    }
}

/// Waits for a leader and writes the large value that the `deaf` connections request but never read.
fn write_large_value(global: &Global) -> Result<(), CommandError> {
    let global = Global { timeout: global.timeout.max(BOOTSTRAP_TIMEOUT), ..global.clone() };
    connection::with_store(&global, |store| Ok(store.put(LARGE_KEY, vec![b'x'; LARGE_VALUE_SIZE])?))?;
    Ok(())
}

fn leader(endpoints: &[String]) -> Result<SocketAddr, CommandError> {
    let addresses: Vec<SocketAddr> = endpoints.iter().map(|text| resolve(text)).collect::<Result<_, _>>()?;
    let cluster = find_cluster(endpoints, None, STATUS_TIMEOUT.times(endpoints.len() as u64));
    let cluster = cluster.map_err(|why| CommandError::new(Exit::Unreachable, why.to_string()))?;
    let is_leader = |address: &SocketAddr| {
        let status = ask_status(*address, STATUS_TIMEOUT);
        status.is_ok_and(|status| status.leader == Some(status.node) && status.cluster == Some(cluster))
    };
    let leader = addresses.into_iter().find(is_leader);
    leader.ok_or_else(|| {
        CommandError::new(Exit::Unreachable, "no endpoint belongs to the leader; pass the endpoints of all members")
    })
}

fn plan(global: &Global, bench: &AbuseOptions) -> Plan {
    let length = Length::Time(Span::secs(u64::from(bench.seconds)));
    Plan {
        clients: 256,
        connections: 4,
        workload: Workload { length, ..Workload::default() },
        rate: Some(bench.rate),
        warm_up: WARM_UP,
        read: global.read.unwrap_or_default(),
        timeout: global.timeout,
        endpoints: global.endpoints.clone(),
        client: client_options(),
    }
}

struct AbuseReport {
    counts: ClientCounts,
    /// For each turn, the measurements without and with the abusive clients.
    turns: Vec<(Measurement, Measurement)>,
    stats: Vec<AbuseStats>,
    /// The memory growth of each member in bytes, in ascending order.
    memory_growth: Vec<u64>,
    p99_ratio_max: f64,
}

impl AbuseReport {
    /// The p99 latency with the abusive clients divided by the p99 latency without them. Returns the median over all
    /// turns.
    fn p99_ratio(&self) -> f64 {
        let p99 = |measured: &Measurement| measured.puts.value_at_quantile(0.99).max(1) as f64;
        let mut ratios: Vec<f64> =
            self.turns.iter().map(|(undisturbed, disturbed)| p99(disturbed) / p99(undisturbed)).collect();
        ratios.sort_by(f64::total_cmp);
        ratios[ratios.len() / 2]
    }

    /// The memory growth in bytes that the abusive clients caused, if known. The ordinary load affects all members
    /// alike, so with several members this is the largest growth minus the smallest.
    fn abuse_memory_bytes(&self) -> Option<u64> {
        match &self.memory_growth[..] {
            [] => None,
            [only] => Some(*only),
            [lowest, .., highest] => Some(highest - lowest),
        }
    }

    fn memory_limit(&self) -> u64 {
        let ClientCounts { idle, garbage, deaf, etcd } = self.counts;
        let etcd_bytes = etcd * ETCD_CONNECTION_BYTES + etcd.div_ceil(3) * UNREAD_REPLY_BYTES;
        (ClientLimits::default().memory_bound(idle, garbage, deaf) + etcd_bytes) as u64
    }

    fn combined_stats(&self) -> AbuseStats {
        AbuseStats {
            idle_still_open: self.stats.iter().map(|stats| stats.idle_still_open).min().unwrap_or(0),
            garbage_closed: self.stats.iter().map(|stats| stats.garbage_closed).sum(),
            etcd_garbage_closed: self.stats.iter().map(|stats| stats.etcd_garbage_closed).sum(),
            handshakes_closed: self.stats.iter().map(|stats| stats.handshakes_closed).sum(),
        }
    }

    /// A sentence for each exceeded limit.
    fn violations(&self) -> Vec<String> {
        let (counts, stats) = (self.counts, self.combined_stats());
        let failed: u64 =
            self.turns.iter().map(|(_, disturbed)| disturbed.not_done.count + disturbed.unknown.count).sum();
        let rules = [
            (self.p99_ratio() <= self.p99_ratio_max, "abusive clients slow down other clients too much"),
            (failed == 0, "requests of other clients failed"),
            (stats.idle_still_open == counts.idle, "idle connections were closed"),
            (counts.garbage == 0 || stats.garbage_closed > 0, "no connection was closed for sending garbage"),
            (counts.etcd == 0 || stats.etcd_garbage_closed > 0, "no etcd connection was closed for sending garbage"),
            (self.abuse_memory_bytes().is_none_or(|used| used <= self.memory_limit()), "a member used too much memory"),
        ];
        rules.into_iter().filter(|(holds, _)| !holds).map(|(_, violation)| violation.to_owned()).collect()
    }

    fn print(&self, global: &Global) -> Result<(), CommandError> {
        if global.output == Some(Format::Json) {
            return line(self.json());
        }
        let rows = self.turns.iter().flat_map(|(undisturbed, disturbed)| {
            [("without", &undisturbed.puts), ("with abusive clients", &disturbed.puts)]
        });
        let mut text = times_table(&rows.collect::<Vec<_>>());
        let AbuseStats { idle_still_open, garbage_closed, etcd_garbage_closed, handshakes_closed } =
            self.combined_stats();
        let mib = |bytes: u64| bytes >> 20;
        let memory = self.abuse_memory_bytes().map_or("not known".to_owned(), |bytes| format!("{} MiB", mib(bytes)));
        text.push_str(&format!(
            "p99 with abusive clients: {:.2} times as long (limit: {} times)\n\
             idle connections still open: {idle_still_open} of {}\n\
             connections closed for sending garbage: {garbage_closed} native, {etcd_garbage_closed} etcd\n\
             connections closed because their handshake timed out: {handshakes_closed}\n\
             memory used by abusive clients: {memory} (limit: {} MiB)\n",
            self.p99_ratio(),
            self.p99_ratio_max,
            self.counts.idle,
            mib(self.memory_limit()),
        ));
        data(text.as_bytes())
    }

    fn json(&self) -> Value {
        let turn = |(undisturbed, disturbed): &(Measurement, Measurement)| {
            let [undisturbed, disturbed] = [undisturbed, disturbed].map(|measured| times_json("put", &measured.puts));
            json!({"without": undisturbed, "with": disturbed})
        };
        let stats = self.combined_stats();
        json!({
            "turns": self.turns.iter().map(turn).collect::<Vec<_>>(),
            "p99_times": self.p99_ratio(),
            "p99_times_at_most": self.p99_ratio_max,
            "idle_held": stats.idle_still_open,
            "garbage_closed": stats.garbage_closed,
            "etcd_garbage_closed": stats.etcd_garbage_closed,
            "handshakes_closed": stats.handshakes_closed,
            "memory_bytes": self.abuse_memory_bytes(),
            "memory_bytes_at_most": self.memory_limit(),
            "violations": self.violations(),
        })
    }
}
