//! `sim --seed N` and `sim --seeds A..B`: runs one seed and reports on it, or runs a sweep of many seeds.

use crate::{
    EXIT_INCOMPLETE, EXIT_OK, EXIT_VIOLATION,
    failing::FailureSaver,
    json,
    overview::overview,
    print, profile, progress_bar, read,
    report::{self, Summary},
    source::generated,
    workloads,
};
use clap::Args;
use indicatif::ProgressBar;
use iosdb_sim::{
    Scenario,
    internals::{
        Profile, expectation_mismatch, first_ineffective_line, run_catching_panics,
        scenario::{Refinement, parse},
        sweep::{self, Campaign, ScenarioSource, Shard, Sweep},
    },
};
use std::{
    fs,
    hash::{BuildHasher, RandomState},
    io::Write,
    ops::Range,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};
use xxhash_rust::xxh3::xxh3_64;

/// Maximum number of failures printed on standard error. The report contains all of them.
const PRINTED_FAILURES_MAX: usize = 20;
/// Number of seeds in a chunk. A chunk takes about five seconds on one core, and gets one line in a `--resume` file.
const CHUNK_SEEDS: u64 = 1000;
/// A sweep of more seeds takes long in an unoptimized build: a hundred seeds of the default profile need about half a
/// minute of CPU time.
const UNOPTIMIZED_SEEDS_MAX: u64 = 100;
/// The upper bound of a randomly chosen seed. It is small, so that the seed is easy to type.
const RANDOM_SEEDS: u64 = 1_000_000;

#[derive(Args)]
pub struct RunArgs {
    /// Simulate the cluster that this seed generates, and summarise the run [default: a random seed]
    #[arg(long, value_name = "N", value_parser = parse::seed, conflicts_with = "seeds")]
    seed: Option<Option<u64>>,
    /// List every counter, and with --seed every fault
    #[arg(short, long, conflicts_with = "json")]
    verbose: bool,
    /// Run this scenario file, with --seed or --seeds replacing the seed in the file. A sweep reports every violation,
    /// even one that the file expects
    #[arg(long, value_name = "FILE", conflicts_with = "profile")]
    scenario: Option<PathBuf>,
    /// Run a sweep: simulate one cluster for each seed from A to B, excluding B
    #[arg(long, value_name = "A..B", value_parser = seeds)]
    seeds: Option<Range<u64>>,
    /// The kind of scenario to generate
    #[arg(long, default_value = "mixed", value_parser = profile())]
    profile: Profile,
    /// Check that the proved model of the protocol allows each run: off, on, or only (turns all other oracles off)
    #[arg(long, value_name = "SETTING", value_parser = parse::refinement)]
    refinement: Option<Refinement>,
    /// Number of threads [default: number of processors]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
    /// Run only every M-th seed, starting with the K-th (from 0)
    #[arg(long, value_name = "K/M", value_parser = shard)]
    shard: Option<Shard>,
    /// Stop after this time even if seeds are left, for example 90s, 10m, 2h
    #[arg(long = "for", value_name = "TIME", value_parser = duration)]
    limit: Option<Duration>,
    /// Stop at the first seed that fails
    #[arg(long)]
    first: bool,
    /// Record progress in this file, and continue from it if it exists
    #[arg(long, value_name = "FILE", conflicts_with = "seed", requires = "seeds")]
    resume: Option<PathBuf>,
    /// Print one JSON object on standard output
    #[arg(long)]
    json: bool,
    /// Directory for the scenario files of failing seeds [default: scenarios/failing]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Do not shrink failing scenarios
    #[arg(long)]
    no_shrink: bool,
}

/// Executes the command. Returns the exit code.
pub fn run(args: &RunArgs) -> Result<u8, String> {
    if let Some(seeds) = &args.seeds {
        if args.shard.unwrap_or(Shard::ALL_SEEDS).count(seeds) > UNOPTIMIZED_SEEDS_MAX {
            crate::warn_if_unoptimized();
        }
        return run_many_seeds(args, seeds.clone());
    }
    if args.jobs.is_some() || args.shard.is_some() || args.limit.is_some() || args.first {
        return Err("--jobs, --shard, --for and --first only apply to a sweep (--seeds A..B)".into());
    }
    let seed = args.seed.flatten().unwrap_or_else(generate_seed);
    match args.json {
        true => run_many_seeds(args, seed..seed.checked_add(1).ok_or("--json does not support the largest seed")?),
        false => run_one_seed(args, seed),
    }
}

/// Chooses a random seed. Prints the seed before the run starts, so that even a run that hangs can be repeated.
fn generate_seed() -> u64 {
    let seed = RandomState::new().hash_one(0) % RANDOM_SEEDS;
    eprintln!("sim: drew --seed {seed}");
    seed
}

impl RunArgs {
    fn scenario_source(&self) -> Result<ScenarioSource, String> {
        Ok(match &self.scenario {
            Some(file) => ScenarioSource::Fixed(Box::new(self.with_refinement(read(file)?))),
            None => ScenarioSource::Generated(self.profile, self.refinement.unwrap_or(Refinement::Off)),
        })
    }

    fn with_refinement(&self, scenario: Scenario) -> Scenario {
        Scenario { refinement: self.refinement.unwrap_or(scenario.refinement), ..scenario }
    }

    fn failure_saver(&self) -> FailureSaver {
        let file_stem = self.scenario.as_deref().and_then(Path::file_stem);
        let name = file_stem.map_or_else(|| self.profile.name().into(), |stem| stem.to_string_lossy().into_owned());
        FailureSaver::new(self.out.as_deref().unwrap_or(Path::new("scenarios/failing")), name, !self.no_shrink)
    }
}

fn run_one_seed(args: &RunArgs, seed: u64) -> Result<u8, String> {
    if args.scenario.is_some() && (args.out.is_some() || args.no_shrink) {
        return Err("--out and --no-shrink do not apply: a single run of a scenario file saves nothing".into());
    }
    let (name, scenario) = match &args.scenario {
        Some(file) => (file.display().to_string(), Scenario { seed, ..read(file)? }),
        None => generated(args.profile, seed),
    };
    let scenario = args.with_refinement(scenario);
    let outcome = run_catching_panics(&mut workloads::run, &scenario);
    // The arguments that select this run again: first for a subcommand such as `sim explain`, then for plain `sim`.
    let (arguments, run_arguments) = match (&args.scenario, args.profile) {
        (Some(_), _) => (format!("{name} --seed {seed}"), format!("--scenario {name} --seed {seed}")),
        (None, Profile::Mixed) => (format!("--seed {seed}"), format!("--seed {seed}")),
        (None, profile) => {
            let arguments = format!("--seed {seed} --profile {}", profile.name());
            (arguments.clone(), arguments)
        }
    };
    print(&match args.verbose {
        true => report::run(&name, &scenario, &outcome),
        false => overview(&name, &scenario, &outcome, &arguments, &run_arguments),
    });
    if args.scenario.is_some() {
        let error = expectation_mismatch(&scenario, &outcome).or_else(|| first_ineffective_line(&scenario, &outcome));
        if let Some(error) = &error {
            print(&format!("{error}\n"));
        }
        return Ok(if error.is_none() { EXIT_OK } else { EXIT_VIOLATION });
    }
    let Some(violation) = outcome.violation else { return Ok(EXIT_OK) };
    let failure = sweep::failure(seed, scenario, violation);
    print(&format!("saved as {}\n", args.failure_saver().save(&failure)?));
    Ok(EXIT_VIOLATION)
}

fn run_many_seeds(args: &RunArgs, seeds: Range<u64>) -> Result<u8, String> {
    let shard = args.shard.unwrap_or(Shard::ALL_SEEDS);
    let jobs = args.jobs.map(usize::from);
    let jobs = jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, std::num::NonZero::get));
    let sweep = Sweep { source: args.scenario_source()?, seeds, shard, jobs };
    let progress = SweepProgress::start(args, shard.count(&sweep.seeds));
    let (summary, is_complete) = match &args.resume {
        Some(file) => run_resumable(&sweep, &progress, &mut args.failure_saver(), file)?,
        None => run_sweep(&sweep, &progress, &mut args.failure_saver())?,
    };
    progress.bar.finish_and_clear();
    print(&if args.json { json(&summary) } else { summary.text(args.verbose) });
    let idle_runs = args.scenario.as_ref().map_or(0, |_| summary.count(report::IDLE_RUNS));
    if idle_runs > 0 {
        eprintln!(
            "but in {idle_runs} of {} runs a line had no effect; `sim explain FILE --seed N` names it",
            summary.clusters
        );
        if idle_runs == summary.clusters {
            return Ok(EXIT_VIOLATION);
        }
    }
    Ok(match (summary.violations.is_empty(), is_complete) {
        (false, _) => EXIT_VIOLATION,
        (true, false) => EXIT_INCOMPLETE,
        (true, true) => EXIT_OK,
    })
}

/// Tracks the wall-clock duration of a sweep, and the limits that stop it.
struct SweepProgress {
    began: Instant,
    limit: Option<Duration>,
    stops_at_first_failure: bool,
    failed: AtomicBool,
    bar: ProgressBar,
}

#[expect(clippy::disallowed_types, reason = "a sweep's time limit and duration are real time; no run depends on it")]
type Instant = std::time::Instant;

impl SweepProgress {
    fn start(args: &RunArgs, seed_count: u64) -> Self {
        let bar = progress_bar(seed_count);
        let failed = AtomicBool::new(false);
        Self { began: Instant::now(), limit: args.limit, stops_at_first_failure: args.first, failed, bar }
    }

    fn should_stop(&self) -> bool {
        self.stops_at_first_failure && self.failed.load(Ordering::Relaxed)
            || self.limit.is_some_and(|limit| self.began.elapsed() >= limit)
    }
}

/// Runs a sweep with a progress bar, within its time limit, and saves the failures. Returns the report, and whether all
/// seeds were run.
fn run_sweep(sweep: &Sweep, progress: &SweepProgress, saver: &mut FailureSaver) -> Result<(Summary, bool), String> {
    let elapsed_before = progress.began.elapsed();
    let campaign = sweep.run(&workloads::new_world, &|| progress.should_stop(), &|failed| {
        progress.bar.inc(1);
        if failed {
            progress.failed.store(true, Ordering::Relaxed);
            progress.bar.println("a seed failed; it is saved when the sweep ends");
        }
    });
    let seconds = (progress.began.elapsed() - elapsed_before).as_secs_f64();
    for failure in campaign.failures.iter().take(PRINTED_FAILURES_MAX) {
        eprintln!("seed {}: {}", failure.seed, failure.violation);
    }
    let saved = campaign.failures.iter().map(|failure| saver.save(failure)).collect::<Result<_, _>>()?;
    Ok((Summary::new(&campaign, &sweep.seeds, sweep.shard, seconds, saved), campaign.is_complete))
}

/// Runs a sweep chunk by chunk. Each finished chunk is a line in the file, so an interrupted sweep loses at most one
/// chunk. An incomplete last line is ignored.
fn run_resumable(
    sweep: &Sweep,
    progress: &SweepProgress,
    saver: &mut FailureSaver,
    file: &Path,
) -> Result<(Summary, bool), String> {
    let io_error = |error: std::io::Error| format!("cannot read or write {}: {error}", file.display());
    let contents = match fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(io_error(error)),
    };
    let complete_lines = &contents[..contents.rfind('\n').map_or(0, |end| end + 1)];
    let header = resume_header(sweep);
    let mut lines = complete_lines.lines().enumerate();
    if let Some((_, line)) = lines.next().filter(|(_, line)| *line != header) {
        return Err(format!("{}: written by another sweep or build: found {line}, expected {header}", file.display()));
    }
    let mut saved_chunks = Vec::new();
    for (number, line) in lines {
        let chunk: Summary = serde_json::from_str(line)
            .map_err(|error| format!("{}: line {}: not a valid chunk report: {error}", file.display(), number + 1))?;
        saved_chunks.push(chunk);
    }
    let mut log = fs::OpenOptions::new().create(true).append(true).open(file).map_err(io_error)?;
    log.set_len(complete_lines.len() as u64).map_err(io_error)?;
    if complete_lines.is_empty() {
        log.write_all(format!("{header}\n").as_bytes()).map_err(io_error)?;
    }
    let mut sum = Summary::new(&Campaign::default(), &sweep.seeds, sweep.shard, 0.0, Vec::new());
    for chunk in sweep.chunks(CHUNK_SEEDS) {
        let empty_report = Summary::new(&Campaign::default(), &chunk.seeds, chunk.shard, 0.0, Vec::new());
        if let Some(saved) =
            saved_chunks.iter().find(|report| report.seeds == empty_report.seeds && report.shard == empty_report.shard)
        {
            progress.bar.inc(saved.clusters);
            sum.append(saved)?;
            continue;
        }
        let (part, is_complete) = run_sweep(&chunk, progress, saver)?;
        sum.append(&part)?;
        if !is_complete {
            return Ok((sum, false));
        }
        log.write_all(json(&part).as_bytes()).and_then(|()| log.sync_data()).map_err(io_error)?;
    }
    Ok((sum, true))
}

/// The first line of a `--resume` file. The line identifies the sweep, and also the version of the code: it includes
/// the digest of the run of the sweep's first seed.
fn resume_header(sweep: &Sweep) -> String {
    let Sweep { source, seeds, shard, .. } = sweep;
    let first_run =
        run_catching_panics(&mut workloads::run, &source.scenario(&workloads::registry(), shard.seed(seeds, 0)));
    let source = match source {
        ScenarioSource::Generated(profile, Refinement::Off) => profile.name().to_string(),
        ScenarioSource::Generated(profile, setting) => format!("{}, refinement {}", profile.name(), setting.name()),
        ScenarioSource::Service { version, .. } => format!("a service of version {version}"),
        ScenarioSource::Fixed(scenario) => format!("scenario {:016x}", xxh3_64(scenario.to_string().as_bytes())),
    };
    serde_json::json!({
        "source": source,
        "seeds": format!("{}..{}", seeds.start, seeds.end),
        "shard": format!("{}/{}", shard.index, shard.of),
        "first": format!("{:016x}", first_run.digest),
    })
    .to_string()
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected a range of seeds such as 0..2000")?;
    let range = parse::seed(from)?..parse::seed(to)?;
    if range.is_empty() { Err(format!("there is no seed in {text}")) } else { Ok(range) }
}

fn shard(text: &str) -> Result<Shard, String> {
    let parts = text.split_once('/').and_then(|(index, of)| Some((index.parse().ok()?, of.parse().ok()?)));
    let (index, of) = parts.ok_or("expected a shard as K/M, for example 0/4 for the first of four")?;
    if index < of { Ok(Shard { index, of }) } else { Err(format!("there is no shard {index} of {of}; the first is 0")) }
}

pub fn duration(text: &str) -> Result<Duration, String> {
    iosdb_core::units::duration(text).map(|nanos| Duration::from_nanos(nanos.0)).map_err(|error| error.to_string())
}
