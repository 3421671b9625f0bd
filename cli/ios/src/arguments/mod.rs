//! The command line of `ios`: every command, its options, and its help.

pub mod manual;
mod groups;
#[cfg(test)]
mod reference;
pub mod spellings;

use crate::{
    backup::{
        arguments::{Backup, Restore},
        recover::arguments::Recover,
    },
    bench::arguments::Bench,
    children::InternalCommand,
    cluster::{Cluster, member::MemberCommand, quorum::Quorum},
    kv_commands::arguments::KvCommand,
    locking::arguments::LockingCommand,
    monitoring::usage::UsageCommand,
    options::{
        ENV_PREFIX, Format, GLOBAL_HEADING, Global, MemberArguments, Serve, ios_variable_names, parse_node_id,
        parse_positive_duration, with_global_options_once, without_empty_variable,
    },
    preflight::Preflight,
    process::output,
    security::{certificates::Certificates, users::UsersCommand},
    server::{config::Config, dev::Dev},
};
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand, error::ErrorKind, parser::ValueSource};
use clap_complete::Shell;
use iosdb_config::closest_name;
use iosdb_core::{Nanos, NodeId};
use std::{ffi::OsString, path::PathBuf};

/// The help is wrapped at this column, even on a wider terminal.
const HELP_WIDTH: usize = 110;

const EXAMPLES: &str = "\
Examples:
  ios dev -n 3                                    run a cluster of three members on this machine
  ios                                             open the interactive client (same as `ios repl`)
  ios put greeting hello && ios get greeting      write and read a key
  ios status                                      show the state of every member
  ios doctor                                      find problems and print how to solve them

  Run one member of a cluster of several machines:
  ios init --id 0 --config ios.toml --data /var/lib/ios
  ios serve --id 0 --config ios.toml --data /var/lib/ios";

const EXIT_CODES: &str = "\
Exit codes:
   0  success
   1  error
   2  wrong usage or configuration
   3  key not found, or condition false
   4  not done: the operation has not taken effect and never will
   5  outcome unknown: the operation may have taken effect
   6  no member answers, or there is no quorum
   8  unhealthy
  `ios lock`, `ios elect`, `ios semaphore` and `ios register` exit with the code of their command, or with:
   9  the lock was not obtained, because others hold it
  10  the command was interrupted, because the lock could not be kept
  13  a process of the command cannot be killed
 126  the command cannot be run
 127  the command was not found
  `ios serve` also exits with:
  10  disk failure
  11  internal error
  12  the member's state differs from that of other members";

/// A replicated key-value store that keeps small, important data consistent on several machines.
#[derive(Parser, Debug)]
#[command(name = "ios", version, before_help = EXAMPLES, after_help = EXIT_CODES, max_term_width = HELP_WIDTH)]
pub struct Arguments {
    #[command(flatten)]
    pub global: Global,
    /// Same as `--output json`
    #[arg(long, global = true, help_heading = GLOBAL_HEADING)]
    json: bool,
    /// Without a command, the interactive client starts.
    #[command(subcommand)]
    pub command: Option<Command>,
}

impl Arguments {
    /// Parses the command line of this process. On an error, prints it and exits.
    pub fn read() -> Self {
        let line: Vec<OsString> = std::env::args_os().collect();
        Self::parse_from(&line, &ios_variable_names()).unwrap_or_else(|error| {
            // The error may quote a key or a value, which `clap` would print without escaping it.
            if error.use_stderr()
                && line.iter().any(|argument| argument.to_string_lossy().contains(output::is_unprintable))
            {
                output::print_notice(error.to_string().trim_end());
                std::process::exit(error.exit_code())
            }
            // Even `--help` fails if its output cannot be written, for example because the disk is full.
            let code = if error.print().is_ok() { error.exit_code() } else { error.exit_code().max(1) };
            std::process::exit(code)
        })
    }

    /// Parses a command line, including the program name. `variables` names the `IOS_` environment variables that are
    /// set.
    pub fn parse_from(line: &[OsString], variables: &[String]) -> Result<Self, clap::Error> {
        let mut command = Self::command().mut_args(without_empty_variable);
        if let Some(message) = misspelt_variable(variables, &command) {
            return Err(command.error(ErrorKind::UnknownArgument, message));
        }
        let line = &spellings::translate(&command, line)
            .map_err(|hint| clap::Error::raw(ErrorKind::InvalidSubcommand, format!("{hint}\n")))?;
        let matches = command.try_get_matches_from_mut(line);
        let matches = matches.map_err(|error| match error.kind() {
            // Laying out the help takes time, so it is done only when help is shown.
            ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                let root = groups::with_grouped_help(Self::command().mut_args(without_empty_variable));
                with_global_options_once(root).try_get_matches_from(line).err().unwrap_or(error)
            }
            _ => spellings::with_translation_hint(&Self::command(), line, error),
        })?;
        let mut arguments = Self::from_arg_matches(&matches)?;
        // Endpoints take precedence over the configuration file, but `IOS_ENDPOINTS` must not override `--config`.
        let source = |option| matches.value_source(option);
        if source("config") == Some(ValueSource::CommandLine) && source("endpoints") == Some(ValueSource::EnvVariable) {
            arguments.global.endpoints.clear();
        }
        if arguments.global.show_revision
            && !matches!(&arguments.command, Some(Command::Kv(kv_command)) if kv_command.changes_keys())
        {
            let message = "--show-revision applies only to commands that change keys; for others, try --output json";
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        let Some(format) = explicit_format(line, &matches) else { return Ok(arguments) };
        arguments.global.output = Some(format);
        let message = match &arguments.command {
            Some(Command::Kv(KvCommand::Get { raw: true, .. })) => "--raw prints only the bytes of the value",
            Some(Command::Kv(KvCommand::Export { .. })) if format == Format::Json => return Ok(arguments),
            Some(command) if command.accepts_output_format() => return Ok(arguments),
            None | Some(Command::Repl) => {
                "the interactive client has one format; use a single command, such as: ios get KEY --output json"
            }
            Some(_) => "this command has only one output format",
        };
        Err(command.error(ErrorKind::ArgumentConflict, format!("--output and --json do not apply here: {message}")))
    }
}

/// The format that the last `--output` or `--json` option selects. `clap` does not report the order of two options
/// if one comes before a subcommand and one after it, so this function scans the raw arguments up to `--`. Every
/// argument that starts with an option's name counts as that option.
fn explicit_format(line: &[OsString], matches: &ArgMatches) -> Option<Format> {
    let is_explicit = |option| matches.value_source(option) == Some(ValueSource::CommandLine);
    let output = matches.get_one::<Format>("output").copied().filter(|_| is_explicit("output"));
    let arguments = line.iter().take_while(|argument| *argument != "--").map(|argument| argument.as_encoded_bytes());
    let names = ["--json", "--output", "-o", "--write-out", "-w"];
    let last_option =
        arguments.filter(|argument| names.iter().any(|name| argument.starts_with(name.as_bytes()))).last();
    let is_json = is_explicit("json") && (output.is_none() || last_option == Some(b"--json"));
    if is_json { Some(Format::Json) } else { output }
}

/// An error message for the first environment variable that looks like a misspelling of a known one. Ignoring a
/// misspelt `IOS_ENDPOINTS`, for example, would send the command to another cluster.
fn misspelt_variable(variables: &[String], command: &clap::Command) -> Option<String> {
    let variables_of = |command: &clap::Command| {
        let names =
            command.get_arguments().filter_map(|argument| argument.get_env()?.to_str()?.strip_prefix(ENV_PREFIX));
        names.map(str::to_owned).collect::<Vec<_>>()
    };
    let known: Vec<String> = command.get_subcommands().flat_map(variables_of).chain(variables_of(command)).collect();
    variables.iter().find_map(|variable| {
        let name = variable.strip_prefix(ENV_PREFIX)?;
        let closest = closest_name(name, known.iter().map(String::as_str)).filter(|closest| *closest != name)?;
        Some(format!("unknown environment variable {variable}; did you mean {ENV_PREFIX}{closest}?"))
    })
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Format a data directory for one member of a new cluster
    #[command(before_help = "Example:\n  ios init --id 0 --config ios.toml --data /var/lib/ios")]
    Init(MemberArguments),
    /// Run one member
    #[command(before_help = "Examples:\n  ios serve --id 0 --config ios.toml --data /var/lib/ios\n  \
                             ios serve --id 0 --init        a cluster of one, data in ./ios-data-0")]
    Serve(Serve),
    /// Run one member with the flags, variables or configuration file of etcd
    ///
    /// Under the name `etcd`, this program does the same. `ios etcd --help` lists the flags.
    #[command(before_help = "Example:\n  ios etcd --name a --data-dir /var/lib/etcd")]
    Etcd {
        /// The flags of etcd
        #[arg(allow_hyphen_values = true)]
        flags: Vec<OsString>,
    },
    /// Run a whole cluster on this machine, alone or for one command
    #[command(before_help = "Examples:\n  ios dev -n 3\n  ios dev -n 5 --base-port 9000 --data ./cluster\n  \
                             ios dev --faults -- pytest")]
    Dev(Dev),
    /// Open the interactive client
    ///
    /// On a terminal, `help` lists the commands, and Tab completes commands and keys. In a pipe, each line is one
    /// command and gets one answer. A line that fails does not stop the rest; the exit code is that of the worst line.
    #[command(before_help = "Examples:\n  ios repl\n  printf 'update A 1\\nget A\\n' | ios repl")]
    Repl,
    #[command(flatten)]
    Kv(KvCommand),
    #[command(flatten)]
    Locking(LockingCommand),
    #[command(flatten)]
    Internal(InternalCommand),
    /// Show the state and the first problem of every member
    #[command(before_help = "Examples:\n  ios status\n  ios status -o wide\n  \
                             ios status --endpoints 10.0.0.1:7200    one member is enough")]
    Status,
    #[command(flatten)]
    Usage(UsageCommand),
    /// Open the web console, with the certificate and the user of this command
    ///
    /// The console is served on 127.0.0.1 until Ctrl-C, and only to browsers that have opened a printed link. If a
    /// member fails, it moves to another one.
    #[command(before_help = "Examples:\n  ios ui\n  ios ui --no-open --port 7300")]
    Ui(crate::ui::Ui),
    /// Check that every member is healthy and that the cluster commits writes
    ///
    /// The exit code is 0 if all is well, 8 if a member is unhealthy, and 6 if the cluster does not commit.
    #[command(before_help = "Examples:\n  ios health\n  ios health --timeout 2s -o json    for a monitor\n  \
                             systemctl restart ios && ios health --wait")]
    Health {
        /// Check again until all is well, for at most this long [default: 60s]
        #[arg(
            long,
            value_name = "TIME",
            num_args = 0..=1,
            default_missing_value = "60s",
            value_parser = parse_positive_duration
        )]
        wait: Option<Nanos>,
        /// Only ask whether the member with this `metrics` address is ready, as /readyz does. This needs no
        /// certificate and commits nothing, so it suits the health check of a container
        #[arg(long, value_name = "HOST:PORT", value_parser = crate::options::parse_address, conflicts_with = "wait")]
        probe: Option<String>,
    },
    /// Find current and imminent problems, and print how to solve each
    ///
    /// The exit code is 0 if there are none, 8 if there are some, and 6 if the cluster does not commit.
    #[command(before_help = "Examples:\n  ios doctor\n  ios doctor -o simple | grep ^error")]
    Doctor {
        /// Instead, check who can access the data: TLS at every port, and file permissions on this machine
        #[arg(long)]
        security: bool,
    },
    /// Save the state of a running cluster to a file or to S3, once or continuously
    ///
    /// The file holds every write that was acknowledged before the command began. A truncated or damaged file is
    /// always rejected.
    #[command(before_help = "Examples:\n  ios backup ios.backup\n  \
                             ios backup --every 1h --keep 24 /backups/ios.backup\n  \
                             ios backup --follow s3://bucket/ios --keep-for 7d\n  \
                             ios backup inspect ios.backup")]
    Backup(Backup),
    /// Format a data directory from a backup, for one member of a new cluster
    ///
    /// Run this for every member, with the same file, then start them. Revisions and fencing tokens continue at a
    /// number derived from the wall clock, so none is issued twice if the clocks are correct. Leases keep their keys
    /// and get new ids, and their TTLs restart.
    #[command(before_help = "Examples:\n  ios restore ios.backup --id 0 --config ios.toml --data /var/lib/ios\n  \
                             ios restore s3://bucket/ios --at 2026-12-28T11:40Z --id 0")]
    Restore(Restore),
    /// Check whether Ios can take over from an etcd, before a migration
    ///
    /// Shows the memory and the disk space that each member needs, and every limit or unsupported feature that applies.
    /// Nothing is changed, and the data need not fit into the memory of this machine. A running etcd sends one
    /// snapshot, as for a backup, for which TMPDIR or /var/tmp needs room. The exit code is 0 if Ios can take over, and
    /// 8 if something has to be changed first.
    #[command(before_help = "Examples:\n  ios preflight --etcd http://10.0.0.7:2379\n  \
                             ios preflight etcd.db --memory 2GiB --disk 20GiB\n  \
                             ios preflight etcd.db -- --config-file /etc/etcd/etcd.yaml")]
    Preflight(Preflight),
    /// Make a new cluster from the disks that are left when a quorum is lost for good
    ///
    /// It also saves the writes of a member in quarantine, while the others run. Stop it, run `build` on its
    /// directory, and follow that until the file is written. Do not restore the file, but compare
    /// `ios export --archive recovered.ios` with `ios export`, and write what is missing. Then move the old
    /// directory aside, and start its member: as a service, or with `--join HOST:PORT --replace`.
    #[command(subcommand)]
    #[command(before_help = "On the member with the newest data, which `ios doctor` names:\n  \
                             ios recover takeover /var/lib/ios\n\
                             To combine several disks, seal each on its machine. Each step prints the next one:\n  \
                             ios recover seal /var/lib/ios\n  \
                             ios recover build DIRECTORIES --to recovered.ios\n  \
                             ios restore recovered.ios")]
    Recover(Recover),
    /// Transfer leadership to another member
    #[command(before_help = "Examples:\n  ios transfer           to the follower that responds fastest\n  \
                             ios transfer --to n2")]
    Transfer {
        /// Id of the new leader
        #[arg(long, value_name = "ID", value_parser = parse_node_id)]
        to: Option<NodeId>,
    },
    /// Show or change the configuration of the running cluster
    #[command(subcommand)]
    Cluster(Cluster),
    /// List, add, remove or move members, set their roles, or replace a lost disk
    #[command(subcommand)]
    Member(MemberCommand),
    #[command(flatten)]
    Users(UsersCommand),
    /// Show which losses the cluster survives, and how long a write takes in each zone
    ///
    /// The members of a running cluster measure their round trips and syncs. Those that are down or behind count as
    /// lost. For a file, give the delays.
    #[command(before_help = "Examples:\n  ios quorum\n  ios quorum ios.toml --round-trip east/west=60ms\n  \
                             ios quorum --scenario > rehearsal.ios\n  ios quorum grid:2x3 -n 6")]
    Quorum(Quorum),
    /// Show, check, create or convert a configuration file
    #[command(subcommand)]
    Config(Config),
    /// Make, list, renew and revoke certificates for members and clients
    Tls(Certificates),
    /// Show the contents of a stopped member's data directory
    #[command(before_help = "Examples:\n  ios inspect /var/lib/ios\n  ios inspect ios-data-0 -o json")]
    Inspect {
        /// The data directory
        data: PathBuf,
    },
    /// Check a stopped member's data directory for damage; exit with 8 if there is any
    #[command(before_help = "Example:\n  ios fsck /var/lib/ios")]
    Fsck {
        /// The data directory
        data: PathBuf,
    },
    /// Print a completion script for a shell
    #[command(before_help = "Examples:\n  source <(ios completion bash)\n  \
                             ios completion fish > ~/.config/fish/completions/ios.fish")]
    Completion {
        /// The shell to complete for
        shell: Shell,
    },
    /// Write the man pages into a directory, for packages
    #[command(hide = true)]
    Manual { directory: PathBuf },
    /// Measure disks, writes, and a cluster under load
    #[command(subcommand)]
    Bench(Bench),
    /// Print the version
    Version,
}

impl Command {
    /// Whether the command accepts `--read`.
    pub fn accepts_read_mode(&self) -> bool {
        match self {
            Command::Kv(command) => command.sends_reads(),
            Command::Usage(command) => matches!(command, UsageCommand::Du { .. }),
            _ => matches!(self, Command::Repl | Command::Bench(Bench::Run(_) | Bench::Sweep(_))),
        }
    }

    /// Whether the command may connect to a cluster, and so needs the password of `--user`.
    pub fn may_connect(&self) -> bool {
        use Command::{Completion, Config, Dev, Fsck, Init, Inspect, Internal, Restore, Version};
        !matches!(
            self,
            Init(_)
                | Dev(_)
                | Command::Tls(_)
                | Internal(_)
                | Restore(_)
                | Command::Preflight(_)
                | Config(_)
                | Inspect { .. }
                | Fsck { .. }
                | Completion { .. }
                | Version
        )
    }

    /// Whether the command accepts `--output`.
    fn accepts_output_format(&self) -> bool {
        use Command::{Completion, Dev, Init, Kv, Locking, Repl, Restore, Serve};
        match self {
            Locking(command) => matches!(command, LockingCommand::Leader { .. } | LockingCommand::Locks { .. }),
            Command::Ui(_) => false,
            Command::Quorum(command) => !command.scenario,
            Command::Tls(command) => command.is_list(),
            Command::Config(Config::Convert { .. } | Config::Example(_)) | Kv(KvCommand::Export { .. }) => false,
            _ => !matches!(self, Init(_) | Restore(_) | Serve(_) | Dev(_) | Repl | Completion { .. }),
        }
    }
}

#[cfg(test)]
mod tests;
