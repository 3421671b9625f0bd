//! Builds the complete command that replaces a disk, for the error messages of `ios serve`. The core reports the fault,
//! but cannot build the command, because it knows neither paths nor addresses.

use crate::serve_command::{ServeCommand, systemctl};
use iosdb_config::{
    ClusterFile, Replace,
    shell_commands::{absolute_text, move_aside_command, program, quoted},
};
use iosdb_core::{Fault, Nanos, OpenError, journal::JournalError};
use iosdb_engine_client::{
    Tls,
    driver::{Target, query_status},
};
use iosdb_server::{DirectoryError, ServerError};

/// The timeout of each status request during the search for a running member.
const STATUS_TIMEOUT: Nanos = Nanos::millis(250);

/// What is still in the data directory of the member whose disk is to be replaced.
#[derive(Clone, Copy)]
enum LeftoverData {
    Nothing,
    /// The directory has files, but the member cannot vote with them. The suggested command moves them aside instead of
    /// deleting them, because they could help to find the cause.
    Files,
}

/// Lines to append to the error of a member that fails to start, if a new disk or a recovery would help.
pub fn for_start_error(
    error: &ServerError,
    file: &ClusterFile,
    command: &ServeCommand<'_>,
    tls: Option<Tls>,
) -> Option<String> {
    let leftovers = match error {
        ServerError::Directory(DirectoryError::Missing(_) | DirectoryError::Blank(_)) => LeftoverData::Nothing,
        ServerError::Open { error, .. } if is_beyond_repair(error) => LeftoverData::Files,
        _ => return None,
    };
    if let ServerError::Open { error: OpenError::Journal(JournalError::Sealed), .. } = error {
        let takeover = format!(
            "\nTo continue with only this disk:\n  {} recover takeover {}",
            quoted(&program()),
            quoted(&absolute_text(command.data)?)
        );
        return Some(takeover + &replacement_hint(leftovers, file, command, tls).unwrap_or_default());
    }
    if matches!(leftovers, LeftoverData::Files) && file.members.len() == 1 {
        let hint = "\nIf this is the only member, create a new cluster.\nIf `ios recover show` can read the disk, use \
            that disk: see `ios recover --help`.\nOtherwise use a backup: see `ios restore --help`";
        return Some(hint.to_owned());
    }
    replacement_hint(leftovers, file, command, tls)
}

/// Whether this error means corruption that cannot be repaired from the other members.
pub fn is_beyond_repair(error: &OpenError) -> bool {
    use JournalError::{
        ForeignSegment, IdentityMissing, IdentityOutdated, IdentityReadFailed, IdentityUnreadable, NotFormatted, Sealed,
    };
    match error {
        OpenError::Journal(error) => {
            matches!(
                error,
                ForeignSegment { .. }
                    | IdentityReadFailed(_)
                    | IdentityMissing
                    | IdentityOutdated
                    | IdentityUnreadable { .. }
                    | Sealed
                    | NotFormatted
            )
        }
        OpenError::Diverged(_) | OpenError::LogGap(_) | OpenError::Promise(_) | OpenError::Configuration => true,
        _ => false,
    }
}

/// Like [`for_start_error`], for a member that stopped itself because of a fault.
pub fn for_fault(fault: &Fault, file: &ClusterFile, command: &ServeCommand<'_>, tls: Option<Tls>) -> Option<String> {
    needs_new_disk(fault).then(|| replacement_hint(LeftoverData::Files, file, command, tls))?
}

pub fn needs_new_disk(fault: &Fault) -> bool {
    matches!(fault, Fault::Superseded { .. } | Fault::Disk { .. } | Fault::State { .. })
}

/// The hint on replacing the member's disk. `None` if there is no other member to join, or if a path cannot be printed.
fn replacement_hint(
    leftovers: LeftoverData,
    file: &ClusterFile,
    command: &ServeCommand<'_>,
    tls: Option<Tls>,
) -> Option<String> {
    let mut others = file.members.iter().filter(|member| member.id != command.id).map(|member| &member.client);
    let target = |address: &str| Target { address: address.into(), tls: tls.clone() };
    let running_address = others.clone().find(|address| query_status(target(address), STATUS_TIMEOUT).is_ok());
    let endpoint = quoted(running_address.or(others.next())?);
    if std::process::id() == 1 && file.replace == Replace::Auto {
        return Some("\nIf the data of this member is permanently lost, start it with an empty volume".to_owned());
    }
    let (condition, join_command) = match systemctl("restart") {
        Some(restart) => (service_condition(file.replace), restart),
        None => ("", format!("{} --join {endpoint} --replace", command.text()?)),
    };
    let data = absolute_text(command.data)?;
    let mut commands = Vec::new();
    if matches!(leftovers, LeftoverData::Files) {
        commands.extend(systemctl("stop"));
        commands.push(move_aside_command(&data));
    }
    commands.push(join_command);
    Some(format!(
        "\nIf the data of this member is permanently lost, it can rejoin with an empty directory{condition}:\n  {}",
        commands.join("\n  ")
    ))
}

/// The clause to add to the hint if the member runs as a systemd service. A restart of the service cannot pass
/// `--join`, so the member depends on automatic replacement.
fn service_condition(replace: Replace) -> &'static str {
    match replace {
        Replace::Auto => " (it becomes a voter after `replace_after`, or immediately if you run `ios member replace`)",
        Replace::Manual => ", after you have set `replace = \"auto\"` in [node]",
    }
}
