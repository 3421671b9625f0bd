//! Simulates the load of a Kubernetes cluster. Systems run one at a time, because each may need most of the memory.

mod objects;
mod client;
mod writes;
mod reads;
mod watches;
mod checker;
mod monitor;
mod report;
mod plot;

use crate::{
    BoxError,
    cluster::{Paths, start_etcd_api, wait_for_leader},
    disk::Disk,
    servers::Servers,
    systems::System,
};
use clap::{Args, value_parser};
use client::Client;
use monitor::Monitor;
use objects::{ObjectKind, Objects};
use report::{Stats, SystemResults};
use std::{
    fs,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{task::JoinSet, time::Instant};

/// The duration of a full run.
/// Shorter runs scale all intervals down proportionally, so that every periodic task still runs.
const FULL_DURATION: Duration = Duration::from_secs(600);

/// Options of the Kubernetes workload.
#[derive(Args, Clone)]
#[group(id = "kubernetes", requires = "nodes")]
#[command(next_help_heading = "Kubernetes workload")]
pub struct Options {
    /// Simulate a Kubernetes cluster with this many nodes, instead of sending puts and gets (ios-as-etcd and etcd only)
    #[arg(long = "kubernetes", required = false, value_parser = value_parser!(u64).range(1..))]
    #[arg(conflicts_with_all = ["clients", "leader_only", "rounds", "tsv", "json"])]
    nodes: u64,
    /// Number of pods [default: 10 for each node]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pods: Option<u64>,
    /// Do not create or update Node objects; the nodes still send their heartbeats
    #[arg(long)]
    no_node_objects: bool,
    /// Writes per second, or `max` for a closed loop [default: the rate at which each node sends one heartbeat every
    /// 10 s]
    #[arg(long, value_name = "N", value_parser = parse_rate)]
    rate: Option<Rate>,
    /// Percentage of the writes that are node heartbeats
    #[arg(long, value_name = "PERCENT", default_value_t = 75, value_parser = value_parser!(u8).range(1..=100))]
    heartbeats: u8,
    /// Kill the leader halfway through the run, and restart it 10 s later
    #[arg(long)]
    kill: bool,
    /// Write the plot to this file [default: kubernetes.svg in the directory for the data]
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

#[derive(Clone, Copy)]
enum Rate {
    PerSecond(f64),
    Highest,
}

fn parse_rate(text: &str) -> Result<Rate, &'static str> {
    match text.parse::<u32>() {
        Ok(rate @ 1..) => Ok(Rate::PerSecond(rate.into())),
        _ if text == "max" => Ok(Rate::Highest),
        _ => Err("expected a positive number, or max"),
    }
}

/// State shared by all tasks of one run.
struct Run {
    options: Options,
    duration: Duration,
    members: [SocketAddr; 3],
    /// The reference point for the timestamps embedded in values.
    created_at: Instant,
    client: Client,
    /// The client for lists, counts and compactions. It has its own connections, so that the small responses to
    /// `client` do not wait behind the large pages of a list.
    bulk_client: Client,
    objects: Objects,
    stats: Mutex<Stats>,
}

impl Run {
    fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock().expect("no thread panics while it holds this lock")
    }

    /// Scales an interval of a full-length run to the duration of this run.
    fn scaled_interval(&self, seconds: u32) -> Duration {
        self.duration.min(FULL_DURATION) * seconds / FULL_DURATION.as_secs() as u32
    }
}

/// Measures the systems, prints the table and writes the plot. Returns an error if a check fails.
pub async fn compare(
    options: &Options,
    duration: Duration,
    systems: &[(&str, System)],
    paths: &Paths,
) -> Result<(), BoxError> {
    let mut outcomes = Vec::new();
    let mut failures = Vec::new();
    for (name, system) in systems {
        eprintln!("starting {name}");
        match measure(options, duration, *system, paths).await {
            Ok(outcome) => {
                failures.extend(outcome.failures().map(|failure| format!("{name}: {failure}")));
                outcomes.push(outcome);
            }
            Err(error) => failures.push(format!("{name}: {error}")),
        }
    }
    if !outcomes.is_empty() {
        print!("{}", report::table(&outcomes));
        let path = options.plot.clone().unwrap_or_else(|| paths.data.join("kubernetes.svg"));
        fs::write(&path, plot::draw(&outcomes)?)?;
        eprintln!("the plot is in {}", path.display());
    } else if failures.is_empty() {
        return Err("only ios-as-etcd and etcd support the Kubernetes workload".into());
    }
    if failures.is_empty() { Ok(()) } else { Err(format!("failed:\n  {}", failures.join("\n  ")).into()) }
}

async fn measure(
    options: &Options,
    duration: Duration,
    system: System,
    paths: &Paths,
) -> Result<SystemResults, BoxError> {
    let mut servers = Servers::new(&paths.data)?;
    let (title, members) = start_etcd_api(system, &mut servers, paths).await?;
    wait_for_leader(&mut servers, &members).await?;
    let run = Arc::new(Run {
        options: options.clone(),
        duration,
        members,
        created_at: Instant::now(),
        // The API server's request timeout is one minute.
        client: Client::new(members, Duration::from_secs(60))?,
        bulk_client: Client::new(members, Duration::from_secs(300))?,
        objects: Objects::new(options),
        stats: Mutex::default(),
    });
    // These tasks are aborted when the set is dropped.
    let mut background = JoinSet::new();
    for member in 0..members.len() {
        background.spawn(monitor::poll_member(run.clone(), member, system != System::Etcd));
    }
    let mut monitor = Monitor { run: run.clone(), servers, disk: Disk::containing(&paths.data)? };
    let (preload, _) = monitor.run_phase(&format!("{title}, preload"), false, writes::preload(&run)).await?;

    let lease = writes::grant_lease(&run).await?;
    let revision = reads::current_revision(&run).await?;
    run.stats().begin_load(revision);
    for api_server in 0..checker::API_SERVERS {
        for kind in ObjectKind::ALL {
            background.spawn(watches::watch(run.clone(), api_server, kind, revision));
        }
    }
    let start = Instant::now();
    let mut readers = reads::spawn_periodic(&run, start);
    let (load, samples) = monitor.run_phase(&title, options.kill, writes::generate_load(&run, start, lease)).await?;
    while let Some(joined) = readers.join_next().await {
        joined?;
    }
    monitor::wait_for_restart(&run).await;
    let events = watches::drain(&run).await?;
    let stats = std::mem::take(&mut *run.stats());
    let retries = run.client.retries() + run.bulk_client.retries();
    let object_bytes = run.objects.bytes() + stats.leased_events * ObjectKind::Event.bytes();
    Ok(SystemResults { title, preload, load, samples, stats, events, retries, object_bytes })
}
