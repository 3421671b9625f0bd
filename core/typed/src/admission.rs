//! The leader's check that every member can execute a write. `core/node/src/configuration/binary.rs` explains how the
//! leader learns what each member's binary supports.

use crate::{
    machine::StateMachine,
    message::{Request, split_command},
    names::find_name,
};
use alloc::{format, string::String};
use iosdb_core::{BinaryInfo, MemberBinaries, NodeSet};

const UPGRADE_FIRST_HINT: &str = "Run the new program at all members and learners first, or remove those that are gone";

/// Fails if some member could not execute `request`. `version` is the version of the cluster.
pub(crate) fn admit<M: StateMachine>(request: &[u8], version: u32, binaries: &MemberBinaries) -> Result<(), String> {
    if let Some((required, command)) = split_command::<M>(request) {
        check_version(required, version)?;
        check_names(command, version, binaries)?;
    }
    match decode_checked::<M>(request)? {
        // Check the version again, because an older client may not know which version the command needs.
        Request::Command(command) => check_version(M::required_version(&command), version),
        Request::Raise(wanted) if wanted > version => {
            let old = members_matching(binaries, |binary| binary.is_none_or(|info| info.version < wanted));
            if old.is_empty() {
                Ok(())
            } else {
                Err(format!("version {wanted} is missing at {old}. {UPGRADE_FIRST_HINT}"))
            }
        }
        _ => Ok(()),
    }
}

/// Decodes a request. If a command without a required version does not decode, the error suggests an upgrade.
pub(crate) fn decode_checked<M: StateMachine>(request: &[u8]) -> Result<Request<M>, String> {
    Request::decode(request).map_err(|error| match split_command::<M>(request) {
        Some((..=1, _)) => format!("{error}. Is the command new? {UPGRADE_FIRST_HINT}"),
        _ => error.0,
    })
}

fn check_version(required: u32, version: u32) -> Result<(), String> {
    if required <= version {
        return Ok(());
    }
    Err(format!(
        "the command needs version {required}, and the cluster has version {version}. Upgrade all members, then call \
         `raise_version({required})`"
    ))
}

/// Fails if `command` uses a variant or field that some members know and others lack.
///
/// A member whose binary is unknown is ignored, because it would otherwise block every command. So is a member whose
/// binary is older than the cluster's version, because the others reject it anyway.
fn check_names(command: &[u8], version: u32, binaries: &MemberBinaries) -> Result<(), String> {
    let known_binaries = || binaries.values().flatten();
    let members_lacking = |name| {
        members_matching(binaries, |binary| {
            binary.is_some_and(|info| info.version >= version && !info.names.contains(&name))
        })
    };
    if known_binaries().zip(known_binaries().skip(1)).all(|(info, next)| info == next) {
        return Ok(());
    }
    match find_name(command, |name| {
        known_binaries().any(|info| info.names.contains(&name)) && !members_lacking(name).is_empty()
    }) {
        Some((text, name)) => Err(format!(
            "`{}` is missing at {}. {UPGRADE_FIRST_HINT}",
            String::from_utf8_lossy(text),
            members_lacking(name)
        )),
        None => Ok(()),
    }
}

fn members_matching(binaries: &MemberBinaries, matches: impl Fn(Option<&BinaryInfo>) -> bool) -> NodeSet {
    binaries.iter().filter(|(_, binary)| matches(**binary)).map(|(id, _)| *id).collect()
}
