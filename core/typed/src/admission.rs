//! The leader's check that every member can execute a write. `core/node/src/configuration/binary.rs` says how it
//! knows.

use crate::{
    machine::StateMachine,
    message::{Request, split_command},
    names::find_name,
};
use alloc::{format, string::String};
use iosdb_core::{BinaryInfo, MemberBinaries, NodeSet};

const UPGRADE_FIRST: &str = "Run the new program at all members and learners first, or remove those that are gone";

/// `version` is that of the cluster.
pub(crate) fn admit<M: StateMachine>(request: &[u8], version: u32, binaries: &MemberBinaries) -> Result<(), String> {
    if let Some((required, command)) = split_command::<M>(request) {
        check_version(required, version)?;
        check_names(command, version, binaries)?;
    }
    match decode_checked::<M>(request)? {
        // The program of the client may be older, and know of no such need.
        Request::Command(command) => check_version(M::required_version(&command), version),
        Request::Raise(wanted) if wanted > version => {
            let old = members(binaries, |program| program.is_none_or(|it| it.version < wanted));
            if old.is_empty() { Ok(()) } else { Err(format!("version {wanted} is missing at {old}. {UPGRADE_FIRST}")) }
        }
        _ => Ok(()),
    }
}

pub(crate) fn decode_checked<M: StateMachine>(request: &[u8]) -> Result<Request<M>, String> {
    Request::decode(request).map_err(|why| match split_command::<M>(request) {
        Some((..=1, _)) => format!("{why}. Is the command new? {UPGRADE_FIRST}"),
        _ => why.0,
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

/// A member that was never heard blocks nothing, because it would block everything. Nor does one that the others
/// refuse for its version.
fn check_names(command: &[u8], version: u32, binaries: &MemberBinaries) -> Result<(), String> {
    let known = || binaries.values().flatten();
    let lacking =
        |name| members(binaries, |it| it.is_some_and(|it| it.version >= version && !it.names.contains(&name)));
    if known().zip(known().skip(1)).all(|(one, next)| one == next) {
        return Ok(());
    }
    match find_name(command, |name| known().any(|it| it.names.contains(&name)) && !lacking(name).is_empty()) {
        Some((text, name)) => {
            Err(format!("`{}` is missing at {}. {UPGRADE_FIRST}", String::from_utf8_lossy(text), lacking(name)))
        }
        None => Ok(()),
    }
}

fn members(binaries: &MemberBinaries, matches: impl Fn(Option<&BinaryInfo>) -> bool) -> NodeSet {
    binaries.iter().filter(|(_, program)| matches(**program)).map(|(id, _)| *id).collect()
}
