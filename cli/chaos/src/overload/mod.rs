//! `ios-chaos overload`: offers a cluster up to ten times the writes that its links or disks can carry.
//!
//! A temporary cluster runs behind a bottleneck ([`cluster`]). A few clients in a closed loop measure its capacity.
//! Then the load rises in steps. In each step, an open loop offers a multiple of that capacity ([`load`]), while
//! another client refreshes a lease. At the end the keys are read back, and compared with the outcomes of the writes.
//! [`report`] checks the results of the steps, and [`plot`] draws them.

mod cluster;
mod load;
mod report;
mod plot;

use clap::{Args, ValueEnum};
use cluster::ThrottledCluster;
use iosdb::{
    bench::local::TempDir,
    connection::client_options,
    exit::{CommandError, Exit},
    options::Global,
    output::notice,
};
use iosdb_client::{Store, StoreError};
use iosdb_core::{LeaseId, Span};
use iosdb_net::clock::Clock;
use load::Writers;
use report::{RefreshStats, Report, Step};
use std::{
    fs,
    path::PathBuf,
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    time::Duration,
};

/// The offered load of each step, as a multiple of the capacity.
const LOAD_FACTORS: [f64; 5] = [0.5, 1.0, 2.0, 5.0, 10.0];
const LEASE_TTL: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for an answer while nothing is throttled: at the start of the cluster, and after the last step.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args, Clone, Debug)]
pub struct OverloadOptions {
    /// The resource to throttle
    #[arg(long, value_name = "KIND", default_value = "link")]
    pub bottleneck: Bottleneck,
    /// Throughput of the bottleneck in Mbit/s
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub mbits: u64,
    /// Size of a value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 32_768)]
    #[arg(value_parser = iosdb::options::size::<1024, 1_000_000>)]
    pub value_size: u32,
    /// Seconds to measure each step. Before that, the queues fill during a warm-up that lasts as long as --timeout
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = iosdb::options::seconds::<600>)]
    pub seconds: u32,
    /// Draw goodput and latency into this SVG file
    #[arg(long, value_name = "FILE")]
    pub plot: Option<PathBuf>,
    /// Directory for the data of the temporary cluster; a subdirectory is created and removed
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub data: PathBuf,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bottleneck {
    /// The link between each pair of members, in each direction
    Link,
    /// The disk of each member; needs a C compiler
    Disk,
}

/// Runs the benchmark. The exit code is [`Exit::Unhealthy`] if the cluster did not withstand the load.
pub fn overload(global: &Global, bench: &OverloadOptions) -> Result<Exit, CommandError> {
    if !global.endpoints.is_empty() || global.config.is_some() {
        let message = "this benchmark starts a cluster of its own: leave out --endpoints and --config";
        return Err(CommandError::new(Exit::Usage, message));
    }
    let directory = TempDir::create(&bench.data)?;
    let mut cluster = ThrottledCluster::start(bench.bottleneck, directory.path())?;
    let report = measure(global, bench, &mut cluster).or_else(|error| cluster.check().and(Err(error)))?;
    report.print(global)?;
    if let Some(path) = &bench.plot {
        let svg = plot::draw(&report).map_err(|error| CommandError::system("draw the plot", error))?;
        fs::write(path, svg).map_err(|error| CommandError::system(&format!("write {}", path.display()), error))?;
    }
    match report.violations() {
        violations if violations.is_empty() => Ok(Exit::Ok),
        violations => Err(CommandError::new(Exit::Unhealthy, violations.join("; "))),
    }
}

fn measure(global: &Global, bench: &OverloadOptions, cluster: &mut ThrottledCluster) -> Result<Report, CommandError> {
    let endpoints = cluster.endpoints();
    let store =
        |timeout| Store::new(&endpoints, timeout).map_err(|error| CommandError::system("create a client", error));
    let (reader, refresher) = (store(ANSWER_TIMEOUT)?, store(LEASE_TTL)?);
    reader.put(b"begin", b"").map_err(no_answer_error)?;
    let mut writers = Writers::new(&endpoints, client_options(), bench.value_size as usize)?;
    let window = Span::secs(bench.seconds.into());
    cluster.limit(Some(bench.mbits * 1_000_000 / 8))?;
    let capacity = writers.measure_capacity(window)?;
    cluster.check_limit()?;
    let lease = refresher.grant(LEASE_TTL).map_err(no_answer_error)?;
    let mut steps = Vec::new();
    for load_factor in LOAD_FACTORS {
        let offered_per_second = (load_factor * capacity).ceil() as u64;
        notice(format_args!("{load_factor} times the capacity: {offered_per_second} writes per second"));
        let round_before = cluster.highest_round();
        let (stop, stopped) = channel();
        let (written, refreshes) = std::thread::scope(|scope| {
            let refresher = &refresher;
            let refreshing = scope.spawn(move || refresh(refresher, lease, &stopped));
            let written = writers.offer_load(offered_per_second, window, global.timeout);
            drop(stop);
            (written, refreshing.join().expect("refreshing does not panic"))
        });
        cluster.check()?;
        // If the leader has stepped down, count one election even if no candidate has begun a new view yet.
        let elections = cluster.highest_round().saturating_sub(round_before).max(u64::from(!cluster.has_leader()));
        steps.push(Step { load: load_factor, offered_per_second, writes: written?, refreshes, elections });
    }
    cluster.limit(None)?;
    // This put is a barrier: writes that are still queued take effect before it.
    reader.put(b"end", b"").map_err(no_answer_error)?;
    let audit = writers.audit(&reader.range(load::KEY_PREFIX).keys().map_err(no_answer_error)?);
    let resource = if bench.bottleneck == Bottleneck::Link { "links" } else { "disks" };
    let setup = format!("{resource} of {} Mbit/s, values of {} bytes", bench.mbits, bench.value_size);
    Ok(Report { setup: format!("{setup}, timeout {}", global.timeout), capacity, steps, audit })
}

/// Refreshes the lease until the sender of `stopped` is dropped.
fn refresh(store: &Store, lease: LeaseId, stopped: &Receiver<()>) -> RefreshStats {
    let (mut refreshes, mut clock) = (RefreshStats::default(), Clock::default());
    while stopped.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let started_at = clock.now();
        refreshes.failed += u64::from(!matches!(store.refresh(lease), Ok(true)));
        refreshes.latency_max = refreshes.latency_max.max(clock.now().since(started_at));
    }
    refreshes
}

fn no_answer_error(error: StoreError) -> CommandError {
    CommandError::new(Exit::Error, format!("the cluster does not answer, even though it is not under load: {error}"))
}
