//! The options of `ios-chaos`.

use crate::plan::{Fault, Faults, parse_faults};
use clap::Args;
use iosdb::{
    exit::{CommandError, Exit},
    options::parse_positive_duration,
    own_path,
};
use iosdb_core::Nanos;
use rustix::fs::{Access, access};
use std::path::PathBuf;

/// The maximum duration of a run. The clients' history stays in memory until it is checked, so runs must be limited.
const DURATION_MAX: Nanos = Nanos::secs(4 * 3600);

#[derive(Args, Clone, Debug)]
pub struct ChaosOptions {
    /// Number of members
    #[arg(short, long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=9))]
    pub nodes: u8,
    /// Run the cluster as in production, with a separate host for each member, TLS, users, worker threads and a
    /// continuous backup. This also tests operating procedures and more faults. Requires root
    #[arg(long, default_value_if("soak", "true", "true"))]
    pub deployed: bool,
    /// Look for leaks: run as with --deployed for two hours, with default settings, few faults and a Kubernetes-like
    /// load. Member 0 is never restarted. Writes the plot soak.svg to --dir
    #[arg(long, requires = "dir", conflicts_with = "cycles")]
    pub soak: bool,
    /// Test a rolling upgrade from this older `ios` binary. It creates the cluster, and each restart of a member picks
    /// either that version or this one. At the end, all members are upgraded and the cluster version is raised
    #[arg(long, value_name = "BINARY", conflicts_with = "soak", value_parser = parse_binary)]
    pub previous: Option<PathBuf>,
    /// How long to inject faults. The run takes longer, because the last fault must end and the final checks follow
    #[arg(long = "for", value_name = "TIME", default_value = "3m", value_parser = parse_duration)]
    #[arg(default_value_if("soak", "true", "2h"))]
    pub length: Nanos,
    /// Inject every fault this many times, instead of running for a fixed time
    #[arg(long, value_name = "N", conflicts_with = "length", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub cycles: Option<u32>,
    /// Seed for the order, targets, times and strength of the faults [default: random, printed at the start]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Faults to inject: all, or some of the names in docs/testing/chaos.md
    #[arg(long, value_name = "NAME,...", default_value = "all", value_parser = parse_faults)]
    pub faults: Faults,
    /// Number of clients, each with one request at a time. About half of the clients use the protocol of etcd
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub clients: u8,
    /// Shortest time between two requests of a client. Raise it to save CPU time
    #[arg(long, value_name = "TIME", default_value = "8ms", value_parser = parse_positive_duration)]
    pub pace: Nanos,
    /// New or empty directory for data, logs and the history [default: a temporary one, removed after a successful run]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Fail if a fault never took effect, or cannot be injected here (strace, faketime or cc is missing, or mounting is
    /// not permitted)
    #[arg(long)]
    pub require_all: bool,
}

impl ChaosOptions {
    /// The binary that formats the data directories, and with which the members start for the first time.
    pub fn first_binary(&self) -> Result<PathBuf, CommandError> {
        self.previous.clone().map_or_else(own_path, Ok)
    }

    /// `all` leaves out the faults that do not fit the kind of run. Naming one of them is an error.
    pub fn with_possible_faults(mut self) -> Result<Self, CommandError> {
        let is_possible =
            |fault: &Fault| if self.soak { fault.suits_a_soak() } else { self.deployed || !fault.needs_deployment() };
        let problem = if self.soak { "does not work with --soak" } else { "needs --deployed" };
        if self.faults.0 == Fault::ALL {
            self.faults.0.retain(is_possible);
        }
        match self.faults.0.iter().find(|fault| !is_possible(fault)) {
            Some(fault) => Err(CommandError::new(Exit::Usage, format!("the fault {fault} {problem}"))),
            None => Ok(self),
        }
    }
}

/// Parses a duration that is greater than zero and at most [`DURATION_MAX`].
fn parse_duration(text: &str) -> Result<Nanos, String> {
    match parse_positive_duration(text)? {
        duration if duration > DURATION_MAX => Err(format!("must be at most {DURATION_MAX}; use several runs instead")),
        duration => Ok(duration),
    }
}

/// Returns an absolute path, because members run in other directories.
fn parse_binary(text: &str) -> Result<PathBuf, String> {
    let path = std::path::absolute(text).map_err(|error| error.to_string())?;
    access(&path, Access::EXEC_OK).map_err(|error| format!("cannot run that file: {error}"))?;
    if path.is_file() { Ok(path) } else { Err("that is not a file; name an `ios` binary".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_accept_minutes_and_are_bounded() {
        assert_eq!((parse_duration("3m"), parse_duration("90s")), (Ok(Nanos::secs(180)), Ok(Nanos::secs(90))));
        assert_eq!(parse_duration("4h"), Ok(DURATION_MAX));
        for invalid in ["241m", "0m", "0s", "m", "3 moments", "99999999999999999999m"] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
    }
}
