//! `ios cluster`: shows and changes the configuration of a running cluster.

use crate::{
    connection::endpoints,
    exit::{Exit, Failure},
    options::{Format, Global},
    output::line,
};
use clap::Subcommand;
use iosdb_client::{ChangeError, Changed, Operator, ask};
use iosdb_core::{
    configuration::ConfigurationDraft,
    level,
    membership::{Edit, EditError, Setting},
    message::{Admin, ClientRequest, ClientResponse, InForce},
    units::{duration, size},
};
use std::{fmt::Display, str::FromStr};

#[derive(Subcommand, Clone, Debug)]
pub enum Cluster {
    /// Show the configuration in force: quorum system, window and the other settings of `[cluster]`
    #[command(before_help = "Example:\n  ios cluster show")]
    Show,
    /// Change settings of the running cluster. The files of its members stay as they are
    #[command(before_help = "Examples:\n  ios cluster set quorum=all-in\n  \
                             ios cluster set window=128 lease=300ms/500ppm\n  ios cluster set lease=off")]
    Set {
        /// quorum=SYSTEM, window=N, lease=DURATION/ERROR or off, session_ttl=DURATION (only longer),
        /// history_bytes=SIZE, index_exclusivity=true|false or implicit_commit=true|false
        #[arg(required = true, value_name = "SETTING=VALUE", value_parser = setting)]
        settings: Vec<Setting>,
    },
    /// Let the cluster use what this version adds. Older programs cannot open its data directories any more
    ///
    /// Upgrade the program of every member first.
    #[command(before_help = "Example:\n  ios cluster upgrade")]
    Upgrade,
}

fn setting(text: &str) -> Result<Setting, String> {
    fn read<T: FromStr<Err: Display>>(value: &str) -> Result<T, String> {
        value.parse().map_err(|error: T::Err| error.to_string())
    }
    // `ios config show` prints settings with spaces and quotes.
    match text.split_once('=').map(|(key, value)| (key.trim(), value.trim().trim_matches('"'))) {
        Some(("quorum", value)) => read(value).map(Setting::Quorum),
        Some(("window", value)) => read(value).map(Setting::Window),
        Some(("lease", "off")) => Ok(Setting::Lease(None)),
        Some(("lease", value)) => read(value).map(|lease| Setting::Lease(Some(lease))),
        Some(("session_ttl", value)) => duration(value).map(Setting::SessionTtl).map_err(|error| error.to_string()),
        Some(("history_bytes", value)) => size(value).map(Setting::HistoryBytes).map_err(|error| error.to_string()),
        Some(("index_exclusivity", value)) => read(value).map(Setting::IndexExclusivity),
        Some(("implicit_commit", value)) => read(value).map(Setting::ImplicitCommit),
        Some((key, _)) => Err(format!(
            "{key} cannot be changed while the cluster runs; quorum, window, lease, session_ttl, history_bytes, \
             index_exclusivity and implicit_commit can"
        )),
        None => Err("expected SETTING=VALUE, such as window=128".to_owned()),
    }
}

pub fn run(global: &Global, command: &Cluster) -> Result<Exit, Failure> {
    match command {
        Cluster::Show => print(&in_force(global)?, global),
        Cluster::Set { settings } => {
            let changed = edit(global, &Edit { settings: settings.clone(), ..Edit::default() }, false)?;
            print(&changed.after.in_force, global)
        }
        Cluster::Upgrade => upgrade(global),
    }
}

/// The newest configuration under which any member votes.
pub fn in_force(global: &Global) -> Result<InForce, Failure> {
    let mut errors = Vec::new();
    let answers = endpoints(global)?.into_iter().filter_map(|endpoint| {
        let error = match ask(endpoint.as_str(), &ClientRequest::new(0, Admin::Roster), global.timeout) {
            Ok(ClientResponse::Roster { roster, .. }) => return Some(roster.in_force),
            Ok(ClientResponse::Refused { refusal, .. }) => refusal.to_string(),
            Ok(_) => "it gave an unexpected answer".to_owned(),
            Err(error) => std::io::Error::from(error).to_string(),
        };
        errors.push(format!("{endpoint}: {error}"));
        None
    });
    let newest = answers.max_by_key(|answer| answer.epoch);
    newest.ok_or_else(|| Failure::new(Exit::Unreachable, format!("no member answers; {}", errors.join("; "))))
}

/// A client for the configuration of the cluster that the command line names.
pub fn operator(global: &Global) -> Result<Operator, Failure> {
    Ok(Operator::connect(&endpoints(global)?, global.timeout)?)
}

/// Changes the configuration, and waits until the new one is in force.
pub fn edit(global: &Global, edit: &Edit, force: bool) -> Result<Changed, Failure> {
    Ok(operator(global)?.change(edit, force)?)
}

impl From<ChangeError> for Failure {
    fn from(error: ChangeError) -> Self {
        let exit = match error {
            ChangeError::Unreachable(_) => Exit::Unreachable,
            ChangeError::Edit(EditError::NoMember(_)) => Exit::Usage,
            ChangeError::Edit(_) | ChangeError::NotDone(_) => Exit::NotDone,
            ChangeError::Unknown(_) => Exit::Unknown,
        };
        Failure::new(exit, error.to_string())
    }
}

fn upgrade(global: &Global) -> Result<Exit, Failure> {
    let now = edit(global, &Edit { level: level::NEWEST, ..Edit::default() }, false)?.after;
    match global.output.unwrap_or(Format::Simple) {
        Format::Json => line(serde_json::json!({ "level": now.level, "epoch": now.in_force.epoch.0 }))?,
        Format::Simple | Format::Table | Format::Wide => line(format_args!("the cluster has level {}", now.level))?,
    }
    Ok(Exit::Ok)
}

fn print(in_force: &InForce, global: &Global) -> Result<Exit, Failure> {
    let ConfigurationDraft { quorum, window, lease, session_ttl, history_bytes, .. } = &in_force.draft;
    let ConfigurationDraft { index_exclusivity, implicit_commit, .. } = in_force.draft;
    let lease = lease.map_or("off".to_owned(), |lease| lease.to_string());
    match global.output.unwrap_or(Format::Simple) {
        Format::Json => line(serde_json::json!({
            "epoch": in_force.epoch.0, "first": in_force.first.0, "quorum": quorum.to_string(), "window": window,
            "lease": lease, "session_ttl": session_ttl.to_string(), "history_bytes": history_bytes,
            "index_exclusivity": index_exclusivity, "implicit_commit": implicit_commit,
        }))?,
        Format::Simple | Format::Table | Format::Wide => {
            line(format_args!("quorum={quorum} window={window} lease={lease}"))?;
            line(format_args!(
                "session_ttl={session_ttl} history_bytes={history_bytes} index_exclusivity={index_exclusivity} \
                 implicit_commit={implicit_commit}"
            ))?;
            print_epoch(in_force)?;
        }
    }
    Ok(Exit::Ok)
}

pub fn print_epoch(InForce { epoch, first, .. }: &InForce) -> Result<(), Failure> {
    line(format_args!("epoch {epoch} is in force from index {first} on"))
}
