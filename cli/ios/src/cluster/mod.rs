//! `ios cluster`: shows and changes the configuration of a running cluster.

pub mod address_checks;
pub mod member;
mod placement;
pub mod quorum;
pub mod transfer;

use crate::{
    connection::with_store,
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::print_line,
};
use clap::Subcommand;
use iosdb_admin::{
    ClusterError,
    members::{leader, query_all},
};
use iosdb_client::{ChangeError, EditOutcome};
use iosdb_core::{Change, Edit, EditError, Membership, Setting, message::InForce};
use iosdb_store::{Operation, encode_list};

#[derive(Subcommand, Clone, Debug)]
pub enum Cluster {
    /// Show the current values of the `[cluster]` settings, such as the quorum system
    #[command(before_help = "Example:\n  ios cluster show")]
    Show,
    /// Change settings of the running cluster. The members' configuration files are not changed
    #[command(before_help = "Examples:\n  ios cluster set window=128 lease=300ms/500ppm\n  \
                             ios cluster set lease=off\n  ios cluster set quorum=majority")]
    Set {
        #[arg(required = true, value_name = "SETTING=VALUE", value_parser = iosdb_config::parse_change)]
        #[arg(help = format!("New values, written as in ios.toml. You can set: {}", iosdb_config::changeable_keys()))]
        settings: Vec<Setting>,
        /// Accept a quorum system that reduces the cluster's fault tolerance. `ios quorum` shows which failures a
        /// cluster survives
        #[arg(long)]
        force: bool,
    },
    /// Enable the new features of this version in the cluster. This cannot be undone
    ///
    /// First upgrade the binary on every member, and take a backup. After this command, older versions can no longer
    /// open the cluster's data directories.
    #[command(before_help = "Example:\n  ios cluster upgrade")]
    Upgrade,
    /// Clear the alarms that were raised through the etcd API
    #[command(before_help = "Example:\n  ios cluster disarm")]
    Disarm,
}

pub fn run(global: &Global, command: &Cluster) -> Result<Exit, CommandError> {
    match command {
        Cluster::Show => print_configuration(&global.cluster().in_force()?, global),
        Cluster::Set { settings, force } => {
            let changed = apply_edit(global, &Edit { settings: settings.clone(), ..Edit::default() }, *force)?;
            print_configuration(&changed.after.in_force, global)
        }
        Cluster::Upgrade => upgrade(global),
        Cluster::Disarm => disarm(global),
    }
}

fn disarm(global: &Global) -> Result<Exit, CommandError> {
    // The result is not needed. The call waits for a leader, and gives a clear error if access is denied.
    global.cluster().operator()?.membership()?;
    let members = query_all(&global.cluster())?;
    let report = leader(&members).and_then(|leader| leader.response.as_ref().ok());
    let no_leader = || CommandError::new(Exit::Unreachable, "no leader responds; run `ios doctor` to find the cause");
    let alarms = &report.ok_or_else(no_leader)?.usage.alarms;
    with_store(global, |store| {
        for &alarm in alarms {
            store.send(encode_list(&[Operation::Alarm { alarm, is_active: false }]))?.outcomes()?;
        }
        Ok(())
    })?;
    match global.output {
        Some(Format::Json) => print_line(serde_json::json!({ "cleared": alarms.len() }))?,
        _ => print_line(format_args!("alarms cleared: {}", alarms.len()))?,
    }
    Ok(Exit::Ok)
}

/// Changes the configuration, and waits until the new one is in force. A change after which the cluster survives fewer
/// failures is rejected unless `force` is set.
pub fn apply_edit(global: &Global, edit: &Edit, force: bool) -> Result<EditOutcome, CommandError> {
    Ok(global
        .cluster()
        .operator()?
        .change_if(edit, force, |membership, change| check_survival(membership, change, force))?)
}

/// Rejects a change that would reduce the cluster's fault tolerance, unless `force` is set.
fn check_survival(membership: &Membership, change: &Change, force: bool) -> Result<(), String> {
    match membership.fault_tolerance_loss(change) {
        Some(reason) if !force => Err(format!("{reason}; pass --force to continue anyway")),
        _ => Ok(()),
    }
}

impl From<ClusterError> for CommandError {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::Config(error) => error.into(),
            ClusterError::NoResponse(ref unreachable) => {
                Self::new(Exit::Unreachable, error.to_string()).caused_by(unreachable.errors())
            }
            ClusterError::Change(error) => error.into(),
        }
    }
}

impl From<ChangeError> for CommandError {
    fn from(error: ChangeError) -> Self {
        let exit = match &error {
            ChangeError::Unreachable(unreachable) => {
                return Self::new(Exit::Unreachable, error.to_string()).caused_by(unreachable.errors());
            }
            ChangeError::Edit(EditError::NotAMember(_)) | ChangeError::Invalid(_) => Exit::Usage,
            ChangeError::Edit(_)
            | ChangeError::CheckFailed(_)
            | ChangeError::Refused(_)
            | ChangeError::NotDelivered { .. }
            | ChangeError::Superseded(_) => Exit::NotDone,
            ChangeError::Unknown(_) => Exit::Unknown,
        };
        CommandError::new(exit, error.to_string())
    }
}

fn upgrade(global: &Global) -> Result<Exit, CommandError> {
    let upgraded =
        apply_edit(global, &Edit { level: iosdb_core::NEWEST_FEATURE_LEVEL, ..Edit::default() }, false)?.after;
    match global.output.unwrap_or(Format::Simple) {
        Format::Json => print_line(serde_json::json!({ "level": upgraded.level, "epoch": upgraded.in_force.epoch.0 }))?,
        Format::Simple | Format::Table | Format::Wide => {
            print_line(format_args!("the cluster has level {}", upgraded.level))?
        }
    }
    Ok(Exit::Ok)
}

fn print_configuration(in_force: &InForce, global: &Global) -> Result<Exit, CommandError> {
    let values = iosdb_config::cluster_values(&in_force.draft);
    match global.output.unwrap_or(Format::Simple) {
        Format::Json => {
            let epoch_fields = [("epoch", in_force.epoch.0.into()), ("first", in_force.first.0.into())];
            let values = values.iter().map(|(key, value)| (*key, iosdb_config::to_json(value)));
            print_line(serde_json::Value::from_iter(epoch_fields.into_iter().chain(values)))?;
        }
        Format::Simple | Format::Table | Format::Wide => {
            let pairs: Vec<_> =
                values.iter().map(|(key, value)| format!("{key}={}", value.trim_matches('"'))).collect();
            // The settings are split over two lines, to fit a terminal.
            let (first_line, second_line) = pairs.split_at(pairs.len() / 2);
            print_line(format_args!("{}\n{}", first_line.join(" "), second_line.join(" ")))?;
            print_epoch(in_force)?;
        }
    }
    Ok(Exit::Ok)
}

pub fn print_epoch(InForce { epoch, first, .. }: &InForce) -> Result<(), CommandError> {
    print_line(format_args!("epoch {epoch} is in force from index {first} on"))
}
