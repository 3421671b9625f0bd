//! `sim`: runs simulated clusters, from seeds or from scenario files, and reports violations.
//!
//! Exit codes:
//! - 0: the result is as expected
//! - 1: a property was violated, a scenario did not meet its expectation, or a line of a scenario had no effect
//! - 2: wrong usage or unreadable input
//! - 3: seeds are missing, for example after a time limit, or the checker could not decide whether a history is
//!   linearizable
//! - 130, 143: SIGINT or SIGTERM has interrupted a sweep

mod binary;
mod check_command;
mod compare;
mod costs_command;
mod diagram_command;
mod export_command;
mod failing;
mod floors;
mod exemptions;
mod experiment;
mod measuring;
mod merge_command;
mod overview;
mod options;
mod pairs;
mod mutants;
mod mutants_command;
mod play;
mod report;
mod run_command;
mod seed_set;
mod shrink_command;
mod source;
mod sweep;
mod workloads;

use check_command::CheckArgs;
use clap::{
    CommandFactory, FromArgMatches, Parser, Subcommand,
    builder::{PossibleValue, PossibleValuesParser, TypedValueParser},
};
use diagram_command::DiagramArgs;
use export_command::ExportArgs;
use indicatif::{ProgressBar, ProgressStyle};
use iosdb_sim::{
    Counter, Oracle, Outcome, Scenario,
    internals::{
        CounterKind, Profile, coverage, expectation_mismatch, first_ineffective_line, generate, narrate,
        run_catching_panics, scenario::parse,
    },
};
use merge_command::MergeArgs;
use mutants_command::MutantsArgs;
use overview::UNDECIDED;
use report::{Summary, Verdict};
use run_command::RunArgs;
use shrink_command::ShrinkArgs;
use source::{PeriodArgs, SeedArgs};
use std::{
    io::{IsTerminal, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Test Ios in simulated clusters: the real code runs on simulated networks, disks and clocks that fail.
///
/// A seed determines the cluster, the requests and the faults, so the same seed always gives the same run. Without a
/// command, `sim` runs one seed (--seed) or a range of seeds (--seeds), and checks every run.
#[derive(Parser)]
#[command(name = "sim", version, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Subcommand)]
enum Command {
    /// Run scenario files, and check that each has its expected outcome and that every line has an effect
    Replay {
        /// The scenario files to run. With --seed, a line that has no effect is reported but is not an error
        #[arg(required_unless_present = "seed")]
        files: Vec<PathBuf>,
        #[command(flatten)]
        seed: SeedArgs,
    },
    /// Run variants of a scenario with the same seeds and faults, and compare their latency, availability and costs
    Compare(compare::CompareArgs),
    /// Merge the JSON reports of the shards of a sweep, and check that every seed has run and passed
    Merge(MergeArgs),
    /// Check the coverage of sweeps, from their JSON reports
    ///
    /// Prints the percentage of seeds in which each oracle checked something. Also lists the coverage points, counters
    /// and pairs of features that no run reached, the options that never varied, and the time that the oracles
    /// excused. Fails if a percentage is beyond its limit, or if anything was never reached.
    Covers {
        /// The JSON reports to read
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Check that the scenarios in scenarios/costs have their recorded latencies, outages and numbers of messages
    Costs(costs_command::CostsArgs),
    /// Print the scenario that a seed generates, with its outcome, as a file for `sim replay`
    Show {
        /// The seed of the scenario
        #[arg(value_parser = parse::seed, required_unless_present = "named_seed")]
        seed: Option<u64>,
        /// The seed, given as an option instead of an argument
        #[arg(long = "seed", value_name = "N", value_parser = parse::seed, conflicts_with = "seed")]
        named_seed: Option<u64>,
        /// The kind of scenario
        #[arg(long, default_value = "mixed", value_parser = profile())]
        profile: Profile,
    },
    /// Reduce a failing scenario to the smallest one that fails in the same way
    Shrink(ShrinkArgs),
    /// Print a timeline of the faults, elections and outages in a run. For a failure, also list the lines that cause it
    Explain {
        /// The scenario file
        #[arg(required_unless_present = "seed")]
        file: Option<PathBuf>,
        #[command(flatten)]
        seed: SeedArgs,
        #[command(flatten)]
        period: PeriodArgs,
        /// Print every event, with its time in microseconds, instead of the timeline
        #[arg(long)]
        events: bool,
    },
    /// Check histories of any system for linearizability
    Check(CheckArgs),
    /// Draw the run of a scenario file or a seed as an HTML page
    Diagram(DiagramArgs),
    /// Open a run in the browser and edit it interactively: crash members, drop messages, shrink, save
    Play(play::PlayArgs),
    /// Insert known bugs (mutants) into a copy of the source tree, and check that the simulator finds each bug
    Mutants(MutantsArgs),
    /// Write the disks of crashed members as data directories that the previous release of `ios` must open
    Export(ExportArgs),
    /// List the oracles (the properties that runs are checked for), faults, counters and coverage points
    List,
    /// Run seeds for the sweep of another process
    #[command(name = sweep::worker::COMMAND, hide = true)]
    SweepWorker,
}

const EXIT_OK: u8 = 0;
const EXIT_VIOLATION: u8 = 1;
/// Wrong usage or unreadable input.
const EXIT_USAGE: u8 = 2;
/// A time limit or a search budget was used up.
const EXIT_INCOMPLETE: u8 = 3;
/// An interrupted sweep exits with this plus the number of the signal, as a shell would report it.
const EXIT_SIGNAL_BASE: u8 = 128;

fn main() -> ExitCode {
    let cli =
        Cli::from_arg_matches(&with_grouped_help(Cli::command()).get_matches()).unwrap_or_else(|error| error.exit());
    let result = match cli.command {
        Some(Command::Replay { files, seed }) => replay(&files, &seed),
        Some(Command::Merge(args)) => merge_command::run(&args),
        Some(Command::Covers { files }) => covers(&files),
        Some(Command::Compare(args)) => compare::run(&args),
        Some(Command::Costs(args)) => costs_command::run(&args),
        Some(Command::Show { seed, named_seed, profile }) => {
            print(&source::with_expected_outcome(generate(
                &workloads::registry(),
                profile,
                seed.or(named_seed).expect("clap requires one of the two"),
            )));
            Ok(EXIT_OK)
        }
        Some(Command::Shrink(args)) => shrink_command::run(&args, &print).map(|()| EXIT_OK),
        Some(Command::Explain { file, seed, period, events }) => explain(file.as_deref(), &seed, &period, events),
        Some(Command::Check(args)) => check(&args),
        Some(Command::Diagram(args)) => diagram_command::draw(&args).map(|text| {
            print(&text);
            EXIT_OK
        }),
        Some(Command::Play(args)) => play::run(&args).map(|()| EXIT_OK),
        Some(Command::Mutants(args)) => {
            let all_passed = mutants_command::mutants(&args, &print);
            all_passed.map(|all_passed| if all_passed { EXIT_OK } else { EXIT_VIOLATION })
        }
        Some(Command::Export(args)) => export_command::run(&args),
        Some(Command::List) => {
            print(&list());
            Ok(EXIT_OK)
        }
        Some(Command::SweepWorker) => sweep::worker::serve().map(|()| EXIT_OK).map_err(|error| error.to_string()),
        None => run_command::run(&cli.run),
    };
    ExitCode::from(result.unwrap_or_else(|error| {
        print_diagnostic(&format!("sim: {error}\n"));
        EXIT_USAGE
    }))
}

/// Lists the commands for maintainers under a heading of their own. This needs a custom help template, because `clap`
/// has only one heading for all commands.
fn with_grouped_help(root: clap::Command) -> clap::Command {
    const FOR_MAINTAINERS: [&str; 5] = ["merge", "covers", "costs", "mutants", "export"];
    let style = *root.get_styles().get_header();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, is_for_maintainers) in [("Commands", false), ("Commands for maintainers of Ios", true)] {
        let commands = root
            .get_subcommands()
            .filter(|command| FOR_MAINTAINERS.contains(&command.get_name()) == is_for_maintainers);
        let group = clap::Command::new("sim").subcommands(commands.cloned()).disable_help_subcommand(true);
        template +=
            &format!("\n{style}{heading}:{style:#}\n{}", group.help_template("{subcommands}").render_help().ansi());
    }
    root.help_template(format!("{template}\n{style}Options:{style:#}\n{{options}}{{after-help}}")).after_help(
        "Try `sim --seed 42`, `sim explain --seed 42`, or `sim play`.\n\
         In the source code of Ios, scenarios/gallery has examples, and docs/reference/scenarios.md explains how to \
         write a scenario.",
    )
}

fn warn_if_unoptimized() {
    if cfg!(debug_assertions) {
        print_diagnostic("sim: this may take a long time, because the build is not optimized.\n");
        print_diagnostic("     An optimized build runs about 15 times as fast: cargo run --release -p sim -- ...\n");
    }
}

/// Prints text and ignores errors: standard output might be a closed pipe, which is not a failure of the run.
fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// Prints a report. Unlike [`print()`], this fails on a full disk, because the report is often the only result.
fn print_report(text: &str) -> Result<(), String> {
    let mut stdout = std::io::stdout();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(format!("cannot print the report: {error}"))
        }
        _ => Ok(()),
    }
}

/// Prints text on standard error. Unlike `eprint!`, this does not panic on a full disk.
fn print_diagnostic(text: &str) {
    let _ = std::io::stderr().write_all(text.as_bytes());
}

fn progress_bar(total: u64) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{wide_bar} {pos}/{len} clusters, {per_sec}, {eta} left");
    ProgressBar::new(total).with_style(style.expect("the template is valid"))
}

/// The exit code of a run that does not contradict its scenario's `expect` line.
fn exit_code_of_expected_outcome(outcome: &Outcome) -> u8 {
    if outcome.is_undecided() { EXIT_INCOMPLETE } else { EXIT_OK }
}

fn replay(files: &[PathBuf], seed: &SeedArgs) -> Result<u8, String> {
    // All files are read first, so that a misspelt name is reported at once, not after minutes of running.
    let scenarios: Vec<(String, Scenario)> = match files {
        [] => vec![seed.load(None)?],
        files => files.iter().map(|file| seed.load(Some(file))).collect::<Result<_, _>>()?,
    };
    let is_single = scenarios.len() == 1;
    let mut code = EXIT_OK;
    for (name, scenario) in scenarios {
        let mut world = workloads::new_world();
        let outcome = run_catching_panics(&mut |scenario| world.run(scenario), &scenario);
        let ineffective_line = || first_ineffective_line(&scenario, &outcome).filter(|_| !seed.changes_the_file());
        let mismatch = expectation_mismatch(&scenario, &outcome).or_else(ineffective_line);
        let verdict = match &mismatch {
            Some(mismatch) => mismatch.clone(),
            None if outcome.is_undecided() => UNDECIDED.to_owned(),
            None => format!("as expected, {}", scenario.expect),
        };
        print(&format!("{name}: {verdict} ({} events, digest {:016x})\n", outcome.events, outcome.digest));
        let mut details = measuring::text::describe_stages(&world.stages());
        // The figures of many files would hide their verdicts.
        if is_single {
            details += &measuring::text::describe(&outcome.measurements, true);
        }
        details.lines().for_each(|line| print(&format!("  {line}\n")));
        if let (Some(violation), None) = (&outcome.violation, &mismatch) {
            print(&format!("  {}\n", violation.to_readable()));
        }
        if let Some(line) =
            first_ineffective_line(&scenario, &outcome).filter(|_| mismatch.is_none() && !files.is_empty())
        {
            print(&format!("  but with this seed, a line {line}\n"));
        }
        if mismatch.is_some() {
            print("  to see what happened, run `sim explain` with the same arguments\n");
            code = EXIT_VIOLATION;
        } else if code == EXIT_OK {
            code = exit_code_of_expected_outcome(&outcome);
        }
    }
    Ok(code)
}

fn check(args: &CheckArgs) -> Result<u8, String> {
    let counts = check_command::check(args, &print)?;
    Ok(match (counts.illegal, counts.undecided) {
        (1.., _) => EXIT_VIOLATION,
        (0, 1..) => EXIT_INCOMPLETE,
        (0, 0) => EXIT_OK,
    })
}

/// A printed event is truncated at this many characters, because an event can contain a whole segment of zeros.
const EVENT_WIDTH: usize = 300;

/// Prints a timeline of the run. With `events`, prints every event instead, followed by the run's report.
fn explain(file: Option<&Path>, seed: &SeedArgs, period: &PeriodArgs, events: bool) -> Result<u8, String> {
    let period = period.period()?;
    let (name, scenario) = seed.load(file)?;
    let outcome = if events {
        let ((), outcome) = workloads::new_world().run_with_listener(&scenario, (), move |(), time, event| {
            if period.as_ref().is_some_and(|period| !period.contains(&time.0)) {
                return;
            }
            let line = format!("{:>12} {event}", time.0 / 1000);
            let end = line.char_indices().nth(EVENT_WIDTH).map_or(line.len(), |(end, _)| end);
            print(&format!("{}\n", &line[..end]));
        });
        print(&report::run(&name, &scenario, &outcome));
        outcome
    } else {
        let explanation = narrate(&mut workloads::new_world(), &name, &scenario, period.clone());
        let end = explanation.outcome.end_time.0;
        if period.is_some_and(|period| period.start > end) {
            return Err(format!("--from is later than the end of the run, which is at {}ms", end / 1_000_000));
        }
        print(&explanation.text);
        if let Some(omitted_period) = explanation.suggested_period {
            let millis = [omitted_period.start / 1_000_000, omitted_period.end.div_ceil(1_000_000)];
            let [from, to] = millis.map(|millis| format!("{}.{:03}s", millis / 1000, millis % 1000));
            print(&format!(
                "\nTo see the events of a period: sim explain {} --from {from} --to {to}\n",
                seed.arguments(file)
            ));
        }
        explanation.outcome
    };
    let ineffective_line = || first_ineffective_line(&scenario, &outcome).filter(|_| !seed.changes_the_file());
    let Some(mismatch) = expectation_mismatch(&scenario, &outcome).or_else(ineffective_line) else {
        return Ok(exit_code_of_expected_outcome(&outcome));
    };
    if outcome.violation.is_none() {
        print(&format!("\nThe run does not match the scenario file: {mismatch}\n"));
    }
    Ok(EXIT_VIOLATION)
}

/// Prints why a sweep is no evidence, unless it has passed. Returns the exit code of its verdict.
fn require_passed(name: &str, report: &Summary) -> u8 {
    if report.verdict != Verdict::Ok {
        print(&format!("{name} has not passed: {}\n", report.describe_verdict()));
    } else if !report.is_whole_sweep() {
        print(&format!(
            "{name} is only shard {} of a sweep. Combine the shards with `sim merge` first\n",
            report.shard
        ));
        return EXIT_INCOMPLETE;
    }
    report.verdict.exit_code()
}

fn covers(files: &[PathBuf]) -> Result<u8, String> {
    let reports: Vec<Summary> = files.iter().map(|file| Summary::read(file)).collect::<Result<_, _>>()?;
    if let Some((file, report)) = files.iter().zip(&reports).find(|(_, report)| report.build != reports[0].build) {
        return Err(format!(
            "{} and {} come from different builds, {} and {}. Run all sweeps with one binary",
            files[0].display(),
            file.display(),
            reports[0].build,
            report.build
        ));
    }
    let tables = [floors::table, pairs::table, options::table, exemptions::table].map(|table| table(&reports));
    tables.iter().for_each(|(text, _)| print(text));
    let missed = report::unreached_goals(&reports);
    for (name, description) in &missed {
        print(&format!("never reached: {name:<23} {}\n", description.trim()));
    }
    if missed.is_empty() {
        print("every coverage point and every counter was reached\n");
    }
    let mut code =
        if missed.is_empty() && tables.iter().all(|(_, has_passed)| *has_passed) { EXIT_OK } else { EXIT_VIOLATION };
    for (file, report) in files.iter().zip(&reports) {
        let report_code = require_passed(&file.display().to_string(), report);
        if report_code != EXIT_OK && code != EXIT_VIOLATION {
            code = report_code;
        }
    }
    Ok(code)
}

fn list() -> String {
    let mut text = String::from("oracles\n");
    for oracle in Oracle::ALL {
        text += &format!("  {oracle:<22}{}\n", oracle.about());
    }
    let kinds = [
        (CounterKind::Fault, "faults injected"),
        (CounterKind::Protocol, "protocol events"),
        (CounterKind::Client, "client observations"),
    ];
    for (kind, title) in kinds {
        text += &format!("{title}\n");
        for counter in Counter::ALL.iter().filter(|counter| counter.kind() == kind) {
            text += &format!("  {:<22}{}\n", counter.name(), counter.about().trim());
        }
    }
    text += "coverage goals\n";
    for (name, description) in coverage::all() {
        text += &format!("  {name:<29} {}\n", description.trim());
    }
    text
}

fn profile() -> impl TypedValueParser<Value = Profile> {
    let values = Profile::ALL.iter().map(|(_, name, help)| PossibleValue::new(name).help(help));
    PossibleValuesParser::new(values).try_map(|name| name.parse::<Profile>())
}
