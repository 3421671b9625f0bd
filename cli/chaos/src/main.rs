//! `ios-chaos`: injects faults into a cluster of real processes under load, and checks the history of its clients.
//!
//! ```text
//! clients --> n0, n1, n2, ...     ordinary `ios serve` processes
//!              |  |  |
//!              relay              two links between each pair of members, one per direction, each with its own faults
//! ```
//! Faults come one at a time. Within a timeout after each fault, clients must get responses again, and every member
//! must catch up and repair its data. Only then does the next fault begin. So there are never more failures at once
//! than the cluster promises to survive. A fault counts only if there is evidence that it really took effect.
//!
//! At the end:
//! - All acknowledged writes must exist, and all members must have the same state.
//! - The history of the clients must be linearizable.
//! - All watches must have received the same changes, each change exactly once.
//! - Locks and leases must have kept their guarantees.
//!
//! With `--deployed`, the cluster is a [`deployment`], and the operator's [`procedures`] are among the faults. A
//! [`soak`] is a deployed run that lasts for hours, with the load of [`kubernetes`] added. With `--previous`, the
//! members run two [`versions`] of Ios.
//!
//! The seed decides the faults and their targets. Everything else depends on real time, so a seed reproduces the
//! faults but not the run. Only the simulator reproduces a run exactly.
//!
//! Three subcommands inject no faults: [`costly`] sends the most costly requests, [`full`] loads members whose data is
//! at its quota, and [`slow`] delays all links or all disks.

mod arguments;
mod plan;
mod members;
mod slow_disk;
mod test_cluster;
mod access;
mod hosts;
mod deployment;
mod load;
mod gaps;
mod lock_rules;
mod locks;
mod watchers;
mod kubernetes;
mod soak;
mod process_faults;
mod network_faults;
mod data_faults;
mod lost_disk;
mod disk_faults;
mod etcd_client;
mod clock_faults;
mod overload_faults;
mod procedures;
mod backups;
mod files;
mod report;
mod outcome;
mod run;
mod cgroup;
mod costly;
mod costly_tls;
mod full;
mod slow;
mod steps;
mod upgrade;
mod versions;

use arguments::ChaosOptions;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use costly::CostlyOptions;
use iosdb::{
    exit::{CommandError, Exit},
    logging,
    options::{Format, GLOBAL_HEADING, Global, with_global_options_once, without_empty_variable},
    output,
};
use std::{path::Path, process::ExitCode};

const EXAMPLES: &str = "\
Examples:
  ios-chaos
  ios-chaos -n 5 --for 5m --seed 7
  ios-chaos --deployed --cycles 1
  ios-chaos --previous ./ios-previous --cycles 3
  ios-chaos --soak --dir ./soak
  ios-chaos --cycles 1 --faults kill,partition,disk-error --dir ./chaos";

/// Run a cluster of Ios on this machine, inject faults, and check that its clients got consistent replies.
#[derive(Parser, Debug)]
#[command(name = "ios-chaos", version, before_help = EXAMPLES, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(flatten)]
    chaos: ChaosOptions,
    #[command(flatten)]
    global: Global,
    /// Same as `--output json`
    #[arg(long, global = true, help_heading = GLOBAL_HEADING)]
    json: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Send the most costly requests of a limited user and an unauthenticated client to three members with limited
    /// memory
    ///
    /// Each member runs in a cgroup, which needs root. The exit code is 8 if a member is killed or does not restart, if
    /// there is an election, if another user loses a lease, or if a step takes too long.
    #[command(before_help = "Examples:\n  ios-chaos costly\n  \
                             ios-chaos costly --memory 2GiB --quota 40MiB --for 1m --ios target/release/ios")]
    Costly(CostlyOptions),
    /// Fill three members with limited memory to their quota, and then do everything that needs memory at once
    ///
    /// Every key is overwritten during snapshots and backups, a member catches up by snapshot, and clients read large
    /// ranges and watch slowly. Each member runs in a cgroup, which needs root. The exit code is not 0 if a member is
    /// killed, or if a write fails or is lost.
    #[command(before_help = "Examples:\n  ios-chaos full\n  ios-chaos full --memory 2GiB --value 1MB")]
    Full(full::FullOptions),
    /// Check that clusters of 3 and 5 start, take writes and fail over with round trips of 2 s, and with syncs of 5 s
    ///
    /// A minute after the delays have ended, a failover must be fast again. The exit code is 8 if a step fails.
    #[command(before_help = "Examples:\n  ios-chaos slow")]
    Slow,
}

fn main() -> ExitCode {
    // The members are started from this same binary, so they run the code under test, never an older build.
    let is_called_ios = std::env::args_os().next().is_some_and(|name| Path::new(&name).ends_with("ios"));
    if is_called_ios || std::env::args_os().nth(1).is_some_and(|argument| argument == "serve" || argument == "init") {
        return iosdb::main();
    }
    output::detect_terminals();
    let matches = with_global_options_once(Arguments::command().mut_args(without_empty_variable)).get_matches();
    let exit =
        run(Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())).unwrap_or_else(|error| {
            if !error.message.is_empty() {
                output::print_notice(format_args!("ios-chaos: {error}"));
            }
            error.exit
        });
    exit.into()
}

fn run(Arguments { chaos, mut global, json, command }: Arguments) -> Result<Exit, CommandError> {
    logging::start(global.log.as_deref().unwrap_or("error"))?;
    if json {
        global.output = Some(Format::Json);
    }
    if cfg!(debug_assertions) && command.is_some() {
        output::print_notice(iosdb::UNOPTIMISED_WARNING);
    }
    match command {
        None => run::run(&global, &chaos.with_possible_faults()?),
        Some(Command::Costly(options)) => costly::costly(&global, &options),
        Some(Command::Full(options)) => full::run(&global, &options),
        Some(Command::Slow) => slow::run(),
    }
}
