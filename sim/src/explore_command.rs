//! `sim explore`: searches all behaviours of a small cluster.

use crate::{EXIT_INCOMPLETE, EXIT_OK, EXIT_VIOLATION, print, run_command::duration};
use clap::Args;
use iosdb_sim::{
    Bounds, Trail,
    internals::{
        explore::{Explored, Limits, Program, Replayed, Setup, Verdict, explore, parse_scenario_lines},
        scenario::{Cluster, Expect},
    },
};
use std::{path::PathBuf, time::Duration};

/// Searches, step by step, every behaviour of a small cluster of real nodes: every order, loss, delay and repetition
/// of messages, elections at any time, and crashes at any write.
///
/// The search succeeds if no property is broken within the bounds. Otherwise it prints a shortest list of steps that
/// breaks a property, and saves the list as a file for --replay and `sim diagram`. See docs/testing/simulator.md.
#[derive(Args)]
pub struct ExploreArgs {
    /// Maximum number of elections in the whole cluster
    #[arg(long, value_name = "N", default_value_t = 2)]
    views: u8,
    /// Clients write up to this index of the log
    #[arg(long, value_name = "N", default_value_t = 1)]
    indexes: u8,
    /// Maximum number of crashes in the whole cluster: 0 or 1
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=1))]
    crashes: u8,
    /// Maximum number of linearizable reads: quorum reads with participant_read=on, otherwise leader reads
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=2))]
    reads: u8,
    /// Replace the last member: the window is 1, the change is at index 1, and --indexes counts the entries after it
    #[arg(long)]
    change: bool,
    /// Run the searches of the CI gate: 3 views; 2 views and a crash; 1 view and a membership change; 2 views and a
    /// read
    #[arg(long, conflicts_with_all = ["views", "indexes", "crashes", "reads", "change", "cluster"])]
    gate: bool,
    /// Settings of the cluster, as in a scenario file, for example "nodes=5 quorum=fixed:1 delegate=1"
    #[arg(long, value_name = "SETTINGS", default_value = "nodes=3")]
    cluster: String,
    /// Stop after this time (for example 90s, 10m, 2h), even if the search is incomplete
    #[arg(long = "for", value_name = "TIME", value_parser = duration)]
    limit: Option<Duration>,
    /// Stop after this many million states; a million states take about 60 MB
    #[arg(long, value_name = "MILLIONS", default_value_t = 100)]
    most: u64,
    /// Number of threads; the result does not depend on it [default: number of processors]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
    /// Where to save the steps that break a property
    #[arg(short, long, value_name = "FILE", default_value = "scenarios/failing/explored.steps")]
    output: PathBuf,
    /// Replay the steps in this file instead of searching, and print their trace
    #[arg(long, value_name = "FILE", exclusive = true)]
    replay: Option<PathBuf>,
}

/// The parameters of a search. The search is repeated for every order in which the members can start elections.
#[derive(Clone, Copy)]
struct Request<'a> {
    cluster: &'a str,
    bounds: Bounds,
    reads: u8,
    replaces_member: bool,
}

const fn request(cluster: &str, views: u8, indexes: u8, crashes: u8) -> Request<'_> {
    Request { cluster, bounds: Bounds { views, indexes, crashes }, reads: 0, replaces_member: false }
}

/// The searches that the CI gate completes.
const GATE: &[Request<'_>] = &[
    request("nodes=3", 3, 1, 0),
    request("nodes=3", 2, 1, 1),
    Request { replaces_member: true, ..request("nodes=3", 1, 1, 0) },
    Request { reads: 1, ..request("nodes=3", 2, 1, 0) },
];

/// Executes the command. Returns the exit code.
pub fn run(args: &ExploreArgs) -> Result<u8, String> {
    match &args.replay {
        Some(file) => replay(file),
        None => {
            let requested = request(&args.cluster, args.views, args.indexes, args.crashes);
            let requested = [Request { reads: args.reads, replaces_member: args.change, ..requested }];
            let requested = if args.gate { GATE } else { &requested };
            let setups = requested.iter().map(setups).collect::<Result<Vec<_>, _>>()?.concat();
            if setups.is_empty() {
                return Err("a membership change needs a leader; allow at least one election with --views".into());
            }
            let time_per_setup = args.limit.map(|limit| limit / setups.len() as u32);
            let mut code = EXIT_OK;
            for setup in setups {
                code = code.max(search(args, &setup, time_per_setup)?);
                if code == EXIT_VIOLATION {
                    break;
                }
            }
            Ok(code)
        }
    }
}

/// The setups that together cover the requested search. Replacing a member takes one more machine and one more index.
fn setups(&Request { cluster, mut bounds, reads, replaces_member }: &Request<'_>) -> Result<Vec<Setup>, String> {
    let mut cluster = parse_scenario_lines(&format!("cluster {cluster}"))?.cluster;
    if replaces_member {
        cluster = Cluster { nodes: cluster.nodes + 1, spares: 1, window: 1, ..cluster };
        bounds.indexes = bounds.indexes.saturating_add(1);
    }
    let setups = Setup::all(&cluster, &Program::default(), bounds);
    Ok(setups.into_iter().map(|setup| Setup { reads, ..setup }).collect())
}

fn search(args: &ExploreArgs, setup: &Setup, time: Option<Duration>) -> Result<u8, String> {
    let jobs = args.jobs.map(usize::from);
    let jobs = jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, std::num::NonZero::get));
    print(&format!("searching {setup}\n"));
    let Explored { report, verdict } = explore(setup, Limits { states: args.most * 1_000_000, time, jobs })?;
    print(&report.to_string());
    let (finding, trail) = match verdict {
        Verdict::Violated(finding, trail) => (finding, trail),
        Verdict::Holds { merged_pairs, pruned_messages, seconds } => {
            print(&format!(
                "  checked: {merged_pairs} merged pairs, {pruned_messages} forgotten messages; {seconds:.1} s\n"
            ));
            return Ok(if report.unexpanded_states == 0 { EXIT_OK } else { EXIT_INCOMPLETE });
        }
    };
    print(&format!("VIOLATION of {}: {}\n{trail}", finding.0, finding.1));
    let file = args.output.display();
    let save = || {
        std::fs::create_dir_all(args.output.parent().unwrap_or(&args.output))?;
        std::fs::write(&args.output, trail.to_string())
    };
    save().map_err(|error| format!("cannot write {file}: {error}"))?;
    print(&format!("saved as {file}; see `sim explore --replay {file}` and `sim diagram {file} -o steps.html`\n"));
    Ok(EXIT_VIOLATION)
}

fn replay(file: &PathBuf) -> Result<u8, String> {
    let name = file.display();
    let text = std::fs::read_to_string(file).map_err(|error| format!("cannot read {name}: {error}"))?;
    let trail: Trail = text.parse().map_err(|error| format!("{name}: {error}"))?;
    let Replayed { finding, trace } = trail.replay(&Program::default()).map_err(|error| format!("{name}: {error}"))?;
    for (time, event) in &trace {
        print(&format!("{time:>6} {event}\n"));
    }
    let oracle = finding.as_ref().map(|(_, (oracle, _))| *oracle);
    let as_expected = match trail.scenario.expect {
        Expect::Ok => oracle.is_none(),
        Expect::Violation(expected) => oracle == Some(expected),
    };
    print(&format!("{name}: {}\n", if as_expected { "as expected" } else { "not as expected" }));
    Ok(if as_expected { EXIT_OK } else { EXIT_VIOLATION })
}
