//! The comparison. All systems stay up throughout and take turns being measured, so that other activity on the machine
//! affects them equally. Only one of them is under load at a time.

use crate::{
    BoxError,
    cluster::{Cluster, Paths},
    disk::Disk,
    load::{Load, RequestKind},
    report::{self, Run},
    systems::{self, System},
};
use clap::Args;
use std::{path::PathBuf, time::Duration};
use tokio::process::Command;

/// Options of the comparison.
#[derive(Args)]
pub struct Options {
    /// Only these, as in ios,etcd or ios-simple,floor; all: ios-simple, ios-delegated, ios-fpaxos, ios-as-etcd,
    /// etcd, zookeeper, redis, floor
    #[arg(long, value_name = "SYSTEM,...", value_delimiter = ',', value_parser = systems::named)]
    only: Vec<&'static str>,
    /// Loads: 256 for as many clients that put, each over its own connection; 256/4 for clients over 4 connections;
    /// get:256/4 for gets
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,64,256/4,256,get:256/4")]
    clients: Vec<Load>,
    /// Seconds to measure in each run, after a warm-up of one second
    #[arg(long, value_name = "S", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Number of runs of each load; the table shows medians
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Write every run to this file, as a table with tabs
    #[arg(long, value_name = "FILE")]
    tsv: Option<PathBuf>,
    /// Write every run to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Where the servers' data goes, and with it the disk that is measured; it is removed in the end
    #[arg(long, value_name = "DIR", default_value = ".", overrides_with = "data")]
    data: PathBuf,
    /// The binary of Ios [default: the one that `deploy/build` makes]
    #[arg(long, value_name = "PROGRAM", overrides_with = "ios")]
    ios: PathBuf,
    /// Only print which Debian packages are missing
    #[arg(long)]
    missing: bool,
}

/// Runs the comparison.
pub async fn run(options: Options) -> Result<(), BoxError> {
    let is_selected = |name: &str| options.only.is_empty() || options.only.iter().any(|only| name.starts_with(only));
    let systems: Vec<(&str, System)> = systems::ALL.into_iter().filter(|(name, _)| is_selected(name)).collect();
    if options.missing {
        systems.iter().filter_map(|(_, system)| system.missing()).for_each(|package| println!("{package}"));
        return Ok(());
    }
    let paths = Paths { ios: options.ios.clone(), data: options.data.clone() };
    let mut clusters = Vec::new();
    for (name, system) in systems {
        match system.missing() {
            Some(package) => eprintln!("skipped: {name} is not installed (on Debian: apt-get install {package})"),
            None => {
                eprintln!("starting {name}");
                let cluster = Cluster::start(system, &paths).await;
                clusters.push((system, cluster.map_err(|error| format!("{name}: {error}"))?));
            }
        }
    }
    let (runs, failed) = measure(&options, &clusters).await?;
    let titles: Vec<&str> = clusters.iter().map(|(_, cluster)| cluster.title.as_str()).collect();
    print!("{}", report::table(&options.clients, &titles, &runs));
    println!("\n{}", report::legend(options.rounds, options.seconds, titles.first().unwrap_or(&"")));
    if let Some(path) = &options.tsv {
        std::fs::write(path, report::tsv(&runs))?;
    }
    if let Some(path) = &options.json {
        std::fs::write(path, report::json(&runs))?;
    }
    if failed > 0 { Err(format!("{failed} runs failed (see above) and do not count").into()) } else { Ok(()) }
}

/// Measures each load on each system that supports it. Returns the successful runs and the number of failed ones.
async fn measure(options: &Options, clusters: &[(System, Cluster)]) -> Result<(Vec<Run>, u32), BoxError> {
    let disk = Disk::under(&options.data)?;
    let (mut runs, mut failed) = (Vec::new(), 0);
    for load in &options.clients {
        for round in 1..=options.rounds {
            let mut run_order: Vec<_> = clusters.iter().filter(|(system, _)| system.supports(*load)).collect();
            // Alternate the order, so that no system always runs after the same other system, whose last writes may
            // still be in progress.
            if round % 2 == 0 {
                run_order.reverse();
            }
            for (_, cluster) in run_order {
                Command::new("sync").arg("--file-system").arg(&options.data).status().await?;
                let title = cluster.title.clone();
                let length = Duration::from_secs(options.seconds);
                let (metrics, written) = tokio::join!(cluster.measure(*load, length), disk.written_per_second(length));
                match metrics {
                    Ok(metrics) => {
                        eprintln!("{load}, round {round}: {title}: {:.0} a second", metrics.per_second);
                        // Disk writes during a read load are not caused by the reads, so they are not reported.
                        let written =
                            written.filter(|_| load.kind == RequestKind::Put).map(|bytes| bytes / metrics.per_second);
                        runs.push(Run { load: *load, round, system: title, metrics, written });
                    }
                    Err(error) => {
                        eprintln!("{load}, round {round}: {title}: failed: {error}");
                        failed += 1;
                    }
                }
            }
        }
    }
    Ok((runs, failed))
}
