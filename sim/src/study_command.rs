//! `sim study`: command line arguments and output files.

use crate::study::{
    Part, Plan,
    findings::findings,
    page,
    setup::{Conditions, MODES, Mode, Setup},
    table,
};
use clap::Args;
use indicatif::ProgressBar;
use iosdb_core::Span;
use iosdb_sim::internals::scenario::parse;
use std::{
    fs,
    path::{Path, PathBuf},
};

#[derive(Args)]
pub struct StudyArgs {
    /// Write a CSV file with one line per run
    #[arg(long, value_name = "FILE")]
    csv: Option<PathBuf>,
    /// Write an HTML page with plots and tables
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// The parts to run: grid (cost of a commit), outages (leader faults), followers (a dead or slow follower)
    #[arg(long, value_name = "PART,...", value_delimiter = ',', value_parser = parse_part,
        default_value = "grid,outages,followers")]
    parts: Vec<Part>,
    /// Cluster sizes for the `grid` part [default: 3 to 10]
    #[arg(long, value_name = "N,...", value_delimiter = ',',
        value_parser = clap::value_parser!(u8).range(1..=i64::from(Setup::NODES_MAX)))]
    nodes: Vec<u8>,
    /// Replication modes [default: all]
    #[arg(long, value_name = "MODE,...", value_delimiter = ',', value_parser = parse_mode)]
    modes: Vec<Mode>,
    /// Number of runs for each outage [default: 10]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
    tries: Option<u16>,
    /// Bandwidth of each machine's uplink and downlink in kbit/s
    #[arg(long, value_name = "KBIT", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// One-way latency between a machine and the switch
    #[arg(long, value_name = "TIME", default_value = "5ms", value_parser = iosdb_core::units::duration)]
    hop: Span,
    /// Typical duration of a disk operation
    #[arg(long, value_name = "TIME", default_value = "500us", value_parser = iosdb_core::units::duration)]
    sync: Span,
    /// Number of clients, each with one request at a time
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=200))]
    outstanding: u8,
    /// Size in bytes of the value in each request
    #[arg(long, value_name = "BYTES", default_value_t = 464, value_parser = clap::value_parser!(u32).range(..=1 << 20))]
    payload: u32,
    /// Maximum number of requests in a batch
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    batch: u32,
    /// Simulated time for which each run is measured
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = iosdb_core::units::duration)]
    measure: Span,
    /// Seed of all random choices
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse::seed)]
    seed: u64,
    /// Number of threads [default: number of processors]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
}

/// Runs the study and writes the requested files. Returns the text to print, and whether the results are as expected.
pub fn study(args: &StudyArgs, new_bar: &dyn Fn(u64) -> ProgressBar) -> Result<(String, bool), String> {
    let jobs = args.jobs.map(usize::from);
    let jobs = jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, std::num::NonZero::get));
    let plan = plan(args)?;
    let bar = new_bar(plan.setups().len() as u64);
    let study = plan.run(jobs, &|| bar.inc(1));
    bar.finish_and_clear();
    let findings = findings(&study);
    if let Some(file) = &args.csv {
        write(file, &table::csv(&study))?;
    }
    if let Some(file) = &args.html {
        write(file, &page::html(&study, &findings))?;
    }
    Ok((table::text(&study, &findings), findings.iter().all(|finding| finding.holds)))
}

fn plan(args: &StudyArgs) -> Result<Plan, String> {
    if args.measure < Span::millis(100) {
        return Err("--measure must be at least 100ms: a request takes several round trips".into());
    }
    if !args.nodes.is_empty() && !args.parts.contains(&Part::Grid) {
        return Err("--nodes only applies to the `grid` part".into());
    }
    if args.tries.is_some() && !args.parts.contains(&Part::Outages) {
        return Err("--tries only applies to the `outages` part".into());
    }
    let tries = args.tries.unwrap_or(10);
    if args.seed > u64::MAX - u64::from(tries) {
        return Err("--seed is too large: adding --tries to it overflows".into());
    }
    Ok(Plan {
        parts: args.parts.clone(),
        nodes: if args.nodes.is_empty() { (3..=10).collect() } else { args.nodes.clone() },
        modes: if args.modes.is_empty() { MODES.to_vec() } else { args.modes.clone() },
        tries,
        conditions: Conditions {
            bits_per_second: u64::from(args.rate) * 1000,
            hop_latency: args.hop,
            sync: args.sync,
            clients: args.outstanding,
            payload: args.payload as usize,
            batch: args.batch as usize,
            duration: args.measure,
            ..Conditions::default()
        },
        seed: args.seed,
    })
}

fn write(file: &Path, text: &str) -> Result<(), String> {
    fs::write(file, text).map_err(|error| format!("cannot write {}: {error}", file.display()))
}

fn parse_part(text: &str) -> Result<Part, String> {
    let found = Part::NAMES.iter().find(|(_, name)| *name == text);
    found.map(|(part, _)| *part).ok_or_else(|| "parts are grid, outages, followers".to_string())
}

fn parse_mode(text: &str) -> Result<Mode, String> {
    MODES.into_iter().find(|mode| mode.name == text).ok_or_else(|| {
        let names: Vec<&str> = MODES.iter().map(|mode| mode.name).collect();
        format!("modes are {}", names.join(", "))
    })
}
