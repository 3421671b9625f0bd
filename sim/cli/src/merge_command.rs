//! `sim merge`: combines the reports of the shards of a sweep, and gives the verdict on the whole sweep.

use crate::{print_report, report::Summary, run_command::duration};
use clap::Args;
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// How often `--wait` reads the reports again.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args)]
#[command(
    after_help = "Exit codes: 0 every seed has run and passed; 1 a seed has failed; 2 a file is not a report, or \
                        the reports belong to different sweeps; 3 seeds are missing or undecided."
)]
pub struct MergeArgs {
    /// The JSON reports to read. A directory stands for all its files that end in .json
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Wait for running shards, which write their reports with --resume. Give up once no seed was added for this long
    #[arg(long, value_name = "TIME", value_parser = duration)]
    wait: Option<Duration>,
}

/// Prints the merged report as JSON on standard output, and its verdict on standard error. Returns the exit code.
pub fn run(args: &MergeArgs) -> Result<u8, String> {
    let merged = match args.wait {
        Some(patience) => await_all_seeds(&args.files, patience)?,
        None => merge(&args.files)?,
    };
    let paths: Vec<String> = args.files.iter().map(|path| path.display().to_string()).collect();
    let merged = merged.ok_or_else(|| format!("there is no report in {}", paths.join(", ")))?;
    print_report(&merged.json())?;
    crate::print_diagnostic(&format!("{}{}", merged.heading(), merged.conclusion()));
    Ok(merged.verdict.exit_code())
}

#[expect(clippy::disallowed_methods, reason = "waits for other machines, in real time")]
fn await_all_seeds(paths: &[PathBuf], patience: Duration) -> Result<Option<Summary>, String> {
    let mut seed_count = 0;
    let mut idle_time = Duration::ZERO;
    loop {
        let existing: Vec<PathBuf> = paths.iter().filter(|path| path.exists()).cloned().collect();
        // On a network file system, a read can fail if a shard replaces its report at the same time.
        let merged = merge(&existing).or_else(|_| {
            std::thread::sleep(POLL_INTERVAL);
            merge(&existing)
        })?;
        if let Some(summary) = merged.as_ref().filter(|summary| summary.clusters > seed_count) {
            seed_count = summary.clusters;
            idle_time = Duration::ZERO;
        }
        if idle_time >= patience || merged.as_ref().is_some_and(|summary| summary.missing_seeds().is_empty()) {
            return Ok(merged);
        }
        std::thread::sleep(POLL_INTERVAL);
        idle_time += POLL_INTERVAL;
    }
}

/// Merges the reports at `paths`. Returns `None` if there are none.
fn merge(paths: &[PathBuf]) -> Result<Option<Summary>, String> {
    let mut files = Vec::new();
    for path in paths {
        if path.is_dir() {
            files.extend(reports_in(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?);
        } else {
            files.push(path.clone());
        }
    }
    let Some((first_file, other_files)) = files.split_first() else { return Ok(None) };
    let mut merged = Summary::read(first_file)?;
    for file in other_files {
        let part = Summary::read(file)?;
        let differences = merged.differences(&part).join("; ");
        if !differences.is_empty() {
            let first_file = first_file.display();
            return Err(format!("{first_file} and {} belong to different sweeps: {differences}", file.display()));
        }
        merged.add_shards(&part).map_err(|error| format!("{}: {error}", file.display()))?;
    }
    merged.finish_merge();
    Ok(Some(merged))
}

fn reports_in(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        files.push(entry?.path());
    }
    files.retain(|file| file.is_file() && file.extension().is_some_and(|extension| extension == "json"));
    files.sort();
    Ok(files)
}
