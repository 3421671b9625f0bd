//! The command line of `ios`: every command, its options, and its help.

pub mod spellings;

use crate::{
    backup::arguments::{Backup, Restore},
    bench::{
        abuse::BenchAbuse,
        arguments::{BenchRun, BenchSweep},
        overload::BenchOverload,
    },
    chaos::arguments::Chaos,
    children::InternalCommand,
    claims::arguments::ClaimCommand,
    cluster::Cluster,
    config::{check_address, command::Config},
    kv_commands::arguments::KvCommand,
    member::MemberCommand,
    output,
    recover::arguments::Recover,
};
use clap::{
    Arg, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum, error::ErrorKind,
    parser::ValueSource,
};
use clap_complete::Shell;
use iosdb_core::{ids::NodeId, message::ReadMode, spelling::nearest, time::Span, units};
use iosdb_server::disk::Persistence;
use iosdb_store::{TTL_MAX, TTL_MIN};
use std::{ffi::OsString, path::PathBuf};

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
  `ios lock`, `ios elect`, `ios semaphore` and `ios register` exit like their command, or also with:
   9  not obtained, because others hold it
  10  the command was interrupted, because the lock could not be kept
  13  a process of the command cannot be killed
 126  the command cannot be run
 127  the command was not found
  `ios serve` also exits with:
  10  disk failure
  11  internal error
  12  the member's state differs from that of other members";

/// Heading in the help of every command, so that its own options come first.
const GLOBAL: &str = "Global options";

/// A replicated key-value store that keeps small, important data consistent on several machines.
#[derive(Parser, Debug)]
#[command(name = "ios", version, before_help = EXAMPLES, after_help = EXIT_CODES, max_term_width = 110)]
pub struct Arguments {
    #[command(flatten)]
    pub global: Global,
    /// Same as `--output json`
    #[arg(long, global = true, help_heading = GLOBAL)]
    json: bool,
    /// None starts the interactive client.
    #[command(subcommand)]
    pub command: Option<Command>,
}

impl Arguments {
    /// Parses the command line of this process. On an error, prints it and exits.
    pub fn read() -> Self {
        let line: Vec<OsString> = std::env::args_os().collect();
        Self::parse_from(&line, &variables()).unwrap_or_else(|error| {
            // The error may quote a key or a value, which `clap` would print as it is.
            if error.use_stderr() && line.iter().any(|word| word.to_string_lossy().contains(output::is_unprintable)) {
                output::notice(error.to_string().trim_end());
                std::process::exit(error.exit_code())
            }
            // Help that could not be written, for example to a full disk, is an error.
            let code = if error.print().is_ok() { error.exit_code() } else { error.exit_code().max(1) };
            std::process::exit(code)
        })
    }

    /// Parses a line whose first word is the program. `variables` are the names of ours in the environment.
    pub fn parse_from(line: &[OsString], variables: &[String]) -> Result<Self, clap::Error> {
        let mut command = Self::command().mut_args(without_empty_variable);
        if let Some(why) = misspelt(variables, &command) {
            return Err(command.error(ErrorKind::UnknownArgument, why));
        }
        let line = &spellings::translate(&command, line)
            .map_err(|advice| clap::Error::raw(ErrorKind::InvalidSubcommand, format!("{advice}\n")))?;
        let matches = command.try_get_matches_from_mut(line);
        let matches = matches.map_err(|error| spellings::with_advice(&Self::command(), line, error))?;
        let mut arguments = Self::from_arg_matches(&matches)?;
        // Endpoints take precedence over the file, but a variable must not override an option.
        let source = |option| matches.value_source(option);
        if source("config") == Some(ValueSource::CommandLine) && source("endpoints") == Some(ValueSource::EnvVariable) {
            arguments.global.endpoints.clear();
        }
        let Some(format) = named_format(line, &matches) else { return Ok(arguments) };
        arguments.global.output = Some(format);
        let why = match &arguments.command {
            Some(Command::Kv(KvCommand::Get { raw: true, .. })) => "--raw prints the bytes of the value only",
            Some(Command::Kv(KvCommand::Export { .. })) if format == Format::Json => return Ok(arguments),
            Some(command) if command.has_formats() => return Ok(arguments),
            None | Some(Command::Repl) => {
                "the interactive client has one format; use a single command, such as: ios get KEY --output json"
            }
            Some(_) => "this command has only one output format",
        };
        Err(command.error(ErrorKind::ArgumentConflict, format!("--output and --json do not apply here: {why}")))
    }
}

/// The last format on the command line, by `--output` or `--json`. `clap` does not report the order of options before
/// and after a subcommand, so this searches the words. Before `--`, every word that begins like an option is one.
fn named_format(line: &[OsString], matches: &ArgMatches) -> Option<Format> {
    let is_named = |option| matches.value_source(option) == Some(ValueSource::CommandLine);
    let output = matches.get_one::<Format>("output").copied().filter(|_| is_named("output"));
    let words = line.iter().take_while(|word| *word != "--").map(|word| word.as_encoded_bytes());
    let names = ["--json", "--output", "-o", "--write-out", "-w"];
    let last = words.filter(|word| names.iter().any(|name| word.starts_with(name.as_bytes()))).last();
    let is_json = is_named("json") && (output.is_none() || last == Some(b"--json"));
    if is_json { Some(Format::Json) } else { output }
}

/// Names of all non-empty environment variables that begin with [`PREFIX`].
fn variables() -> Vec<String> {
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    set.filter_map(|(name, _)| name.into_string().ok()).filter(|name| name.starts_with(PREFIX)).collect()
}

const PREFIX: &str = "IOS_";

/// An error for the first variable whose name is almost that of an option's variable. Ignoring a misspelt
/// `IOS_ENDPOINTS`, for example, would send the command to another cluster.
fn misspelt(variables: &[String], command: &clap::Command) -> Option<String> {
    let of = |command: &clap::Command| {
        let names = command.get_arguments().filter_map(|argument| argument.get_env()?.to_str()?.strip_prefix(PREFIX));
        names.map(str::to_owned).collect::<Vec<_>>()
    };
    let known: Vec<String> = command.get_subcommands().flat_map(of).chain(of(command)).collect();
    variables.iter().find_map(|variable| {
        let name = variable.strip_prefix(PREFIX)?;
        let near = nearest(name, known.iter().map(String::as_str)).filter(|near| *near != name)?;
        Some(format!("unknown environment variable {variable}; did you mean {PREFIX}{near}?"))
    })
}

/// Treats an empty environment variable as unset: scripts often pass on variables that may be missing.
fn without_empty_variable(argument: Arg) -> Arg {
    let is_empty = |name| std::env::var_os(name).is_some_and(|value| value.is_empty());
    if argument.get_env().is_some_and(is_empty) { argument.env(None) } else { argument }
}

/// Options that every command accepts.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = GLOBAL)]
pub struct Global {
    /// Read the cluster's members and settings from this file. Without it, commands connect to the members on the
    /// default ports of this machine. On the command line, it overrides IOS_ENDPOINTS
    #[arg(long, global = true, value_name = "FILE", env = "IOS_CONFIG")]
    pub config: Option<PathBuf>,
    /// Connect to these members instead of those in the configuration file. One is enough: it knows the others
    #[arg(long, global = true, value_name = "HOST:PORT,...", value_delimiter = ',', env = "IOS_ENDPOINTS")]
    #[arg(value_parser = address)]
    pub endpoints: Vec<String>,
    /// Print answers in this format
    #[arg(short, long, global = true, value_name = "FORMAT", env = "IOS_OUTPUT")]
    #[arg(alias = "write-out", short_alias = 'w')]
    pub output: Option<Format>,
    /// Wait at most this long for an outcome, such as 500ms, 30s or 5m
    #[arg(long, global = true, value_name = "TIME", default_value = "5s", value_parser = span, env = "IOS_TIMEOUT")]
    #[arg(alias = "command-timeout")]
    pub timeout: Span,
    /// Choose the members that may answer a read: leader, participant (any member with `participant_read = true`), or
    /// stale (any member, at once, perhaps with old data)
    #[arg(long, global = true, value_name = "MODE", value_parser = read_mode)]
    pub read: Option<ReadMode>,
    /// Suggest a new election after this many failed attempts; 0 for never [default: 4]
    #[arg(long, global = true, value_name = "N", env = "IOS_BEFORE_FORCE")]
    pub before_force: Option<u32>,
    /// Log at this level: error, warn, info, debug, trace, or a filter such as iosdb_server=debug
    #[arg(long, global = true, value_name = "LEVEL", env = "IOS_LOG")]
    pub log: Option<String>,
}

impl Global {
    /// The variables for a user's command. If the environment names a cluster, an option may have overridden that, and
    /// an `ios` in the command must not use another cluster than this process. An empty variable counts as unset.
    pub fn cluster_variables(&self) -> Vec<(&'static str, OsString)> {
        let config = self.config.as_ref().map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()));
        let all =
            [("IOS_CONFIG", config.unwrap_or_default().into()), ("IOS_ENDPOINTS", self.endpoints.join(",").into())];
        let set = variables();
        if all.iter().any(|(name, _)| set.iter().any(|it| it == name)) { all.into() } else { Vec::new() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Format {
    /// Columns with a heading
    Table,
    /// A table with more columns, for `ios status`
    Wide,
    /// One JSON value
    Json,
    /// Plain lines, as in the interactive client
    Simple,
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
    /// Run a whole cluster on this machine
    #[command(before_help = "Examples:\n  ios dev -n 3\n  ios dev -n 5 --base-port 9000 --data ./cluster")]
    Dev(Dev),
    /// Run a cluster on this machine, inject faults, and check that its clients saw consistent answers
    #[command(before_help = "Examples:\n  ios chaos\n  ios chaos -n 5 --for 5m --seed 7\n  \
                             ios chaos --cycles 1 --faults kill,partition,disk-error --dir ./chaos")]
    Chaos(Chaos),
    /// Open the interactive client
    ///
    /// On a terminal, `help` lists the commands, and Tab completes commands and keys. In a pipe, each line is one
    /// command and gets one answer. A line that fails does not stop the rest; the exit code is that of the worst line.
    #[command(before_help = "Examples:\n  ios repl\n  printf 'update A 1\\nget A\\n' | ios repl")]
    Repl,
    #[command(flatten)]
    Kv(KvCommand),
    #[command(flatten)]
    Claim(ClaimCommand),
    #[command(flatten)]
    Internal(InternalCommand),
    /// Show the state and the first problem of every member
    #[command(before_help = "Examples:\n  ios status\n  ios status -o wide\n  \
                             ios status --endpoints 10.0.0.1:7200    one member is enough")]
    Status,
    /// Check that every member is healthy and that the cluster commits writes
    ///
    /// The exit code is 0 if all is well, 8 if a member is unhealthy, and 6 if the cluster does not commit.
    #[command(before_help = "Examples:\n  ios health\n  ios health --timeout 2s -o json    for a monitor\n  \
                             systemctl restart ios && ios health --wait")]
    Health {
        /// Check again until all is well, for at most this long [default: 60s]
        #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "60s", value_parser = span)]
        wait: Option<Span>,
    },
    /// Find present and coming problems, and print how to solve each
    ///
    /// The exit code is 0 if there are none, 8 if there are some, and 6 if the cluster does not commit.
    #[command(before_help = "Examples:\n  ios doctor\n  ios doctor -o simple | grep ^wrong")]
    Doctor,
    /// Save the state of a running cluster to a file
    ///
    /// The file holds every write that was acknowledged before the command began. A file that is cut off or damaged is
    /// never taken for a backup.
    #[command(before_help = "Examples:\n  ios backup ios.backup\n  \
                             ios backup --every 1h --keep 24 /backups/ios.backup\n  \
                             ios backup - | gzip > ios.backup.gz\n  \
                             ios backup inspect ios.backup")]
    Backup(Backup),
    /// Format a data directory for one member of a new cluster with the state of a backup
    ///
    /// Run this for every member, with the same file, then start them. Revisions and fencing tokens continue at a
    /// number made of the time of day, so none is given out twice if the clocks are right. Leases keep their keys, get
    /// new ids, and their time starts again.
    #[command(before_help = "Example:\n  ios restore ios.backup --id 0 --config ios.toml --data /var/lib/ios")]
    Restore(Restore),
    /// Make a new cluster from the disks that are left when a quorum is lost for good
    #[command(subcommand)]
    #[command(before_help = "In this order, the first one on every machine whose disk is left:\n  \
                             ios recover seal /var/lib/ios --config ios.toml\n  \
                             ios recover build DIRECTORIES --to recovered.ios --config ios.toml\n  \
                             ios restore recovered.ios --id 0 --config ios.toml --data DIRECTORY")]
    Recover(Recover),
    /// Transfer leadership to another member
    #[command(before_help = "Examples:\n  ios transfer           to the follower that responds fastest\n  \
                             ios transfer --to n2")]
    Transfer {
        /// Id of the new leader
        #[arg(long, value_name = "ID", value_parser = node)]
        to: Option<NodeId>,
    },
    /// Show or change the configuration of the running cluster
    #[command(subcommand)]
    Cluster(Cluster),
    /// List the members, or replace a lost disk
    #[command(subcommand)]
    Member(MemberCommand),
    /// Explain a quorum system: quorum sizes, tolerated failures, load; or why it is unsafe
    #[command(before_help = "Examples:\n  ios quorum majority -n 3\n  ios quorum fixed:2 -n 5\n  \
                             ios quorum weighted:3,1,1,1/q2=4/q1=3 -n 4\n  ios quorum grid:2x3 -n 6\n  \
                             ios quorum explicit:q2=0+1,1+2/q1=1,0+2 -n 3")]
    Quorum(Quorum),
    /// Show, check, create or convert a configuration file
    #[command(subcommand)]
    Config(Config),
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
    /// Measure disks, writes, and a cluster under load
    #[command(subcommand)]
    Bench(Bench),
    /// Print the version
    Version,
}

impl Command {
    /// Whether `--read` applies to it.
    pub fn reads(&self) -> bool {
        match self {
            Command::Kv(command) => command.reads(),
            _ => matches!(self, Command::Repl | Command::Bench(Bench::Run(_) | Bench::Sweep(_))),
        }
    }

    /// Whether `--output` applies to it.
    fn has_formats(&self) -> bool {
        use Command::{Claim, Completion, Dev, Init, Kv, Repl, Restore, Serve};
        match self {
            Claim(command) => matches!(command, ClaimCommand::Leader { .. }),
            Command::Config(Config::Convert { .. } | Config::Example(_)) | Kv(KvCommand::Export { .. }) => false,
            _ => !matches!(self, Init(_) | Restore(_) | Serve(_) | Dev(_) | Repl | Completion { .. }),
        }
    }
}

/// Options that select a member and its data directory.
#[derive(Args, Clone, Debug)]
pub struct MemberArguments {
    /// Id of the member. Required if the configuration lists several
    #[arg(long, value_name = "N", value_parser = node)]
    pub id: Option<NodeId>,
    /// Data directory of the member [default: ./ios-data-N]
    #[arg(long, value_name = "DIR", env = "IOS_DATA")]
    pub data: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub struct Serve {
    #[command(flatten)]
    pub member: MemberArguments,
    /// Format the data directory first if it is missing or empty. Only for members of a new cluster, and not with
    /// `replace = "auto"`
    #[arg(long)]
    pub init: bool,
    /// Join the running cluster of the member with this client address, as a new member or in place of a lost disk.
    /// This formats the data directory if it is missing or empty
    #[arg(long, value_name = "HOST:PORT", value_parser = address, conflicts_with = "init")]
    pub join: Option<String>,
    /// Give the vote of the lost disk to this one as soon as it is up to date
    #[arg(long, requires = "join")]
    pub replace: bool,
    /// Listen for other members on this address. They still connect to the one in the configuration
    #[arg(long, value_name = "HOST:PORT", env = "IOS_LISTEN_PEER", value_parser = address)]
    pub listen_peer: Option<String>,
    /// Listen for clients on this address. They still learn the one in the configuration
    #[arg(long, value_name = "HOST:PORT", env = "IOS_LISTEN_CLIENT", value_parser = address)]
    pub listen_client: Option<String>,
    /// Serve HTTP on this address: metrics, health, keys and values
    #[arg(long, visible_alias = "listen-http", value_name = "HOST:PORT", env = "IOS_HTTP", value_parser = address)]
    pub http: Option<String>,
    /// Serve clients of etcd v3 on this address
    #[arg(long, visible_alias = "listen-etcd", value_name = "HOST:PORT", env = "IOS_ETCD", value_parser = address)]
    pub etcd: Option<String>,
    /// Stop cleanly when standard input ends, for example when the parent process dies
    #[arg(long)]
    pub until_eof: bool,
}

#[derive(Args, Clone, Debug)]
pub struct Dev {
    /// Number of members [default: 3, or as many as the --config file has; its other settings apply too]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=10))]
    pub nodes: Option<u8>,
    /// Client port of the first member. Ports between members begin 10 above it, HTTP ports 4265 above
    #[arg(long, value_name = "PORT", default_value_t = crate::config::CLIENT_PORT)]
    pub base_port: u16,
    /// Keep the data in this directory. Without it, data is temporary and removed at the end
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub struct Quorum {
    /// Quorum system, as in the configuration file: majority, non-strict-majority, all-in, one-in, fixed:K,
    /// weighted:..., grid:..., explicit:...
    #[arg(value_name = "SPEC")]
    pub spec: String,
    /// Number of members
    #[arg(short, long, value_name = "N")]
    pub nodes: u8,
}

#[derive(Subcommand, Clone, Debug)]
pub enum Bench {
    /// Measure how long a disk takes for one synced write
    #[command(before_help = "Examples:\n  ios bench disk --data /var/lib --size 4096 --count 2000\n  \
                             ios bench disk --persistence dsync,odsync,direct")]
    Disk(BenchDisk),
    /// Measure how long a put takes, compared with a synced write on the same disk
    #[command(before_help = "Examples:\n  ios bench put\n  ios bench put --nodes 1 --count 5000\n  \
                             ios bench put --endpoints 10.0.0.1:8080,10.0.0.2:8080")]
    Put(BenchPut),
    /// Measure throughput, latency and processor time with many clients, in a closed or an open loop
    #[command(before_help = "Examples:\n  ios bench run --clients 256\n  \
                             ios bench run --clients 256 --reads 90 --read stale --seconds 10\n  \
                             ios bench run --rate 5000 --clients 500\n  \
                             ios bench run --workload workload.conf --csv . --config ios.toml")]
    Run(BenchRun),
    /// Repeat `ios bench run` for a range of client counts
    #[command(before_help = "Examples:\n  ios bench sweep --clients-min 1 --clients-max 201 --clients-step 50\n  \
                             ios bench sweep --seconds 3 --csv results --endpoints 10.0.0.1:8080")]
    Sweep(BenchSweep),
    /// Measure how much misbehaving clients of one member slow down all others
    ///
    /// They hold idle connections, send garbage, or do not read their answers. The exit code is 8 if the slowdown is
    /// too high.
    #[command(before_help = "Examples:\n  ios bench abuse\n  ios bench abuse --idle 1000 --garbage 100 --turns 1\n  \
                             ios bench abuse --deaf 0 --rate 5000 --endpoints 10.0.0.1:8080,10.0.0.2:8080")]
    Abuse(BenchAbuse),
    /// Measure a temporary cluster at 0.5 to 10 times the capacity of a narrow link or a slow disk
    ///
    /// Each write has the deadline of --timeout. The exit code is 8 if goodput falls, refreshes of a lease are slow,
    /// the load causes an election, or outcomes are unknown or wrong.
    #[command(before_help = "Examples:\n  ios bench overload --plot overload.svg\n  \
                             ios bench overload --bottleneck disk --mbits 40 --timeout 2s")]
    Overload(BenchOverload),
}

#[derive(Args, Clone, Debug)]
pub struct Measure {
    /// Measure the disk of this directory, in a temporary directory that is removed afterwards
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub data: PathBuf,
    /// Number of writes
    #[arg(long, value_name = "N", default_value_t = 2000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub count: u64,
    /// Bytes per write
    #[arg(long, value_name = "BYTES", default_value_t = 64, value_parser = size::<1, 1_000_000>)]
    pub size: u32,
}

#[derive(Args, Clone, Debug)]
pub struct BenchDisk {
    #[command(flatten)]
    pub measure: Measure,
    /// Make writes durable in this way: dsync, odsync, direct or none. Several are measured one after the other
    #[arg(long, value_name = "MODE,...", value_delimiter = ',', default_value = "dsync", value_parser = persistence)]
    pub persistence: Vec<Persistence>,
}

#[derive(Args, Clone, Debug)]
pub struct BenchPut {
    #[command(flatten)]
    pub measure: Measure,
    /// Make writes durable in this way, on the disk and in the members started for the measurement
    #[arg(long, value_name = "MODE", default_value = "dsync", value_parser = persistence)]
    pub persistence: Persistence,
    /// Number of members to start for the measurement, unless --endpoints names a cluster
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=10))]
    pub nodes: u8,
}

pub fn address(text: &str) -> Result<String, String> {
    check_address(text).map(|()| text.to_owned())
}

/// Parses a member's id, or its name as all commands print it: `3` or `n3`.
pub fn node(text: &str) -> Result<NodeId, String> {
    match text.strip_prefix('n').unwrap_or(text).parse() {
        Ok(id) if id < NodeId::LIMIT => Ok(NodeId(id)),
        _ => Err(format!("a member id is a number from 0 to {}, or a name such as n2", NodeId::LIMIT - 1)),
    }
}

fn persistence(text: &str) -> Result<Persistence, String> {
    let named = Persistence::ALL.into_iter().find(|(name, _)| *name == text);
    named.map(|(_, persistence)| persistence).ok_or_else(|| match Persistence::in_place_of(text) {
        Some(mode) => format!("use {mode} instead"),
        None => format!("choose one of {}", Persistence::ALL.map(|(name, _)| name).join(", ")),
    })
}

fn read_mode(text: &str) -> Result<ReadMode, String> {
    // The letters are those of `etcdctl get --consistency`: linearizable and serializable.
    match text {
        "leader" | "l" => Ok(ReadMode::Leader),
        "participant" => Ok(ReadMode::Participant),
        "stale" | "s" => Ok(ReadMode::Stale),
        _ => Err("choose leader, participant or stale".to_owned()),
    }
}

/// Parses a duration, which may be zero. A number alone counts seconds.
pub fn span_or_zero(text: &str) -> Result<Span, String> {
    units::duration_or_seconds(text).map_err(|error| error.to_string())
}

/// Like [`span_or_zero`], but zero is an error.
pub fn span(text: &str) -> Result<Span, String> {
    match span_or_zero(text)? {
        Span::ZERO => Err("must be longer than zero".to_owned()),
        span => Ok(span),
    }
}

/// Parses the time to live of a lease. The store would change one that is out of its bounds in silence.
pub fn ttl(text: &str) -> Result<Span, String> {
    Some(span(text)?)
        .filter(|ttl| (TTL_MIN..=TTL_MAX).contains(ttl))
        .ok_or(format!("must be from {TTL_MIN} to 100 years"))
}

/// Parses an option that counts whole units of time, such as `--seconds`. It takes a duration too.
pub fn count_of<const MIN: u32, const MAX: u32>(unit: Span, text: &str) -> Result<u32, String> {
    let span = text.parse().map(|count| unit.times(count)).or_else(|_| units::duration(text));
    let span = span.map_err(|error| error.to_string())?;
    let count = u32::try_from(span.0 / unit.0).ok().filter(|count| (MIN..=MAX).contains(count));
    let (min, max) = (unit.times(MIN.into()), unit.times(MAX.into()));
    count.filter(|_| span.0.is_multiple_of(unit.0)).ok_or(format!("must be from {min} to {max}, in steps of {unit}"))
}

pub fn seconds<const MAX: u32>(text: &str) -> Result<u32, String> {
    count_of::<1, MAX>(Span::secs(1), text)
}

/// Parses a size, such as `4096` or `4KiB`.
pub fn size<const MIN: u32, const MAX: u32>(text: &str) -> Result<u32, String> {
    let bytes = units::size(text).map_err(|error| error.to_string())?;
    let bytes = u32::try_from(bytes).ok().filter(|bytes| (MIN..=MAX).contains(bytes));
    bytes.ok_or_else(|| format!("must be from {MIN} to {MAX} bytes"))
}

#[cfg(test)]
mod tests;
