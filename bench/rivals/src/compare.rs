//! The comparison. All systems stay up throughout and take turns being measured, so that other activity on the machine
//! affects them equally. Only one of them is under load at a time.

use crate::{
    BoxError,
    cluster::{Cluster, Paths},
    disk::Disk,
    everyday, kubernetes,
    load::{Load, RequestKind},
    report::{self, Run},
    small,
    systems::{self, System},
};
use clap::{Args, builder::ArgPredicate};
use std::{path::PathBuf, time::Duration};
use tokio::process::Command;

/// Options of the comparison.
#[derive(Args)]
pub struct Options {
    /// Systems to measure, by name or by a prefix of the name, as in `ios,etcd`. The names are ios-simple,
    /// ios-delegated, ios-fpaxos, ios-as-etcd, etcd, zookeeper, redis, floor
    #[arg(long, value_name = "SYSTEM,...", value_delimiter = ',', value_parser = systems::parse_name_prefix)]
    only: Vec<&'static str>,
    /// Loads to measure. `256` means 256 clients that send puts, each over its own connection; `256/4` means that they
    /// share 4 connections; `get:256/4` means that they send gets instead of puts
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,64,256/4,256,get:256/4")]
    clients: Vec<Load>,
    /// Connect the clients of etcd's and ZooKeeper's protocols to the leader, not to all members
    #[arg(long)]
    leader_only: bool,
    /// Seconds to measure in each run, after a warm-up of one second. With --kubernetes, the default is 600, and
    /// with --small it is 25
    #[arg(long, value_name = "S", default_value = "4", value_parser = clap::value_parser!(u64).range(1..=3600))]
    #[arg(default_value_if("nodes", ArgPredicate::IsPresent, "600"))]
    #[arg(default_value_if("small", "true", "25"))]
    seconds: u64,
    /// Number of runs of each load; the table shows medians. With --everyday, the default is 5
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    #[arg(default_value_if("everyday", "true", "5"))]
    rounds: u32,
    /// Write every run to this file, as tab-separated values
    #[arg(long, value_name = "FILE")]
    tsv: Option<PathBuf>,
    /// Write every run to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Directory for the servers' data, on the disk to be measured; the data is removed at the end
    #[arg(long, value_name = "DIR", default_value = ".", overrides_with = "data")]
    data: PathBuf,
    /// Path of the `ios` binary [default: the output of `deploy/build`]
    #[arg(long, value_name = "PROGRAM", overrides_with = "ios")]
    ios: PathBuf,
    /// Compare the memory and the disk writes of one lightly loaded member of Ios and of etcd
    #[arg(long, conflicts_with_all = ["clients", "leader_only", "rounds", "tsv", "json", "everyday", "nodes"])]
    small: bool,
    /// Only print which Debian packages are missing
    #[arg(long)]
    missing: bool,
    #[command(flatten)]
    everyday: Option<everyday::Options>,
    #[command(flatten)]
    kubernetes: Option<kubernetes::Options>,
}

/// Runs the comparison.
pub async fn run(options: Options) -> Result<(), BoxError> {
    let is_selected = |name: &str| options.only.is_empty() || options.only.iter().any(|only| name.starts_with(only));
    let mut systems: Vec<(&str, System)> = systems::ALL.into_iter().filter(|(name, _)| is_selected(name)).collect();
    if options.kubernetes.is_some() || options.everyday.is_some() || options.small {
        systems.retain(|(_, system)| matches!(system, System::IosAsEtcd | System::Etcd));
    }
    if options.missing {
        systems.iter().filter_map(|(_, system)| system.missing_package()).for_each(|package| println!("{package}"));
        return Ok(());
    }
    let paths = Paths { ios: options.ios.clone(), data: options.data.clone() };
    if let Some(everyday_options) = &options.everyday {
        return everyday::compare(everyday_options, options.rounds, &paths).await;
    }
    if let Some(kubernetes_options) = &options.kubernetes {
        return kubernetes::compare(kubernetes_options, Duration::from_secs(options.seconds), &systems, &paths).await;
    }
    if options.small {
        return small::compare(Duration::from_secs(options.seconds), &systems, &paths).await;
    }
    let mut clusters = Vec::new();
    for (name, system) in systems {
        match system.missing_package() {
            Some(package) => eprintln!("skipped: {name} is not installed (on Debian: apt-get install {package})"),
            None => {
                eprintln!("starting {name}");
                let cluster = Cluster::start(system, &paths, options.leader_only).await;
                clusters.push((system, cluster.map_err(|error| format!("{name}: {error}"))?));
            }
        }
    }
    let (runs, failed_runs) = measure(&options, &clusters).await?;
    let titles: Vec<&str> = clusters.iter().map(|(_, cluster)| cluster.title.as_str()).collect();
    print!("{}", report::table(&options.clients, &titles, &runs));
    println!("\n{}", report::legend(options.rounds, options.seconds, titles.first().unwrap_or(&"")));
    if let Some(path) = &options.tsv {
        std::fs::write(path, report::tsv(&runs))?;
    }
    if let Some(path) = &options.json {
        std::fs::write(path, report::json(&runs))?;
    }
    if failed_runs > 0 { Err(format!("{failed_runs} runs failed (see above) and do not count").into()) } else { Ok(()) }
}

/// Measures each load on each system that supports it. Returns the successful runs and the number of failed ones.
async fn measure(options: &Options, clusters: &[(System, Cluster)]) -> Result<(Vec<Run>, u32), BoxError> {
    let disk = Disk::containing(&options.data)?;
    let mut runs = Vec::new();
    let mut failed_runs = 0;
    for load in &options.clients {
        for round in 1..=options.rounds {
            let mut run_order: Vec<_> = clusters.iter().filter(|(system, _)| system.supports(*load)).collect();
            // Alternate the order, so that a system does not always run after the same other system. The order matters
            // because the last writes of the previous run may still be in progress and affect the measurement.
            if round % 2 == 0 {
                run_order.reverse();
            }
            for (_, cluster) in run_order {
                Command::new("sync").arg("--file-system").arg(&options.data).status().await?;
                let title = cluster.title.clone();
                let duration = Duration::from_secs(options.seconds);
                let (metrics, bytes_per_second) =
                    tokio::join!(cluster.measure(*load, duration), disk.bytes_written_per_second(duration));
                match metrics {
                    Ok(metrics) => {
                        eprintln!("{load}, round {round}: {title}: {:.0} operations/s", metrics.per_second);
                        // Disk writes during a read load are not caused by the reads, so they are not reported.
                        let written_bytes = bytes_per_second
                            .filter(|_| load.kind == RequestKind::Put)
                            .map(|bytes| bytes / metrics.per_second);
                        runs.push(Run { load: *load, round, system: title, metrics, written_bytes });
                    }
                    Err(error) => {
                        eprintln!("{load}, round {round}: {title}: failed: {error}");
                        failed_runs += 1;
                    }
                }
            }
        }
    }
    Ok((runs, failed_runs))
}
