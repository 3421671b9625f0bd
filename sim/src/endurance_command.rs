//! `sim endurance`: command line arguments, and the resource usage of this process.

use crate::study::endurance::{self, Usage};
use clap::Args;
use iosdb_sim::internals::scenario::parse;

#[derive(Args)]
pub struct EnduranceArgs {
    /// Number of requests to commit, one per batch
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    commits: u64,
    /// Number of batches between two snapshots; 0 disables snapshots, so the log keeps growing
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    snapshot_interval: u64,
    /// Seed of all random choices
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse::seed)]
    seed: u64,
}

/// Runs the cluster. Returns the text to print, and whether the results are as expected.
pub fn endurance(args: &EnduranceArgs) -> (String, bool) {
    let setup = endurance::setup(args.snapshot_interval, args.seed);
    let intervals = endurance::run(&setup, args.commits, &usage);
    let findings = endurance::findings(&intervals);
    (endurance::text(&intervals, &findings), findings.iter().all(|finding| finding.holds))
}

/// The resource usage of this process; only available on Linux.
fn usage() -> Usage {
    let number_after = |file: &str, label: &str| -> Option<u64> {
        std::fs::read_to_string(file).ok()?.split_once(label)?.1.split_whitespace().next()?.parse().ok()
    };
    let peak_kib = number_after("/proc/self/status", "VmHWM:");
    Usage { cpu_nanos: number_after("/proc/self/schedstat", ""), memory: peak_kib.map(|kib| kib << 10) }
}
