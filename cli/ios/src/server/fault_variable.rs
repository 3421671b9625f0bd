//! The variable that makes a member inject [faults of calls](iosdb_gateway::faults).
//!
//! Faults must never be injected into a cluster with real data. So they also require a marker in the data directory,
//! which is set only right after the bootstrap of a cluster that is clearly meant for tests. After a crash between the
//! bootstrap and that step, the directory has no marker and is rejected.

use crate::exit::{CommandError, Exit};
use iosdb_gateway::faults::Plan;
use iosdb_server::{Directory, DirectoryError};
use std::path::Path;

pub const VARIABLE: &str = "IOS_FAULTS";

pub fn value() -> Option<String> {
    std::env::var_os(VARIABLE).filter(|text| !text.is_empty()).map(|text| text.to_string_lossy().into_owned())
}

pub fn random_seed() -> Result<u64, CommandError> {
    let number = iosdb_net::random().map_err(|error| CommandError::system("generate a random number", error))?;
    Ok(number as u64 % 1_000_000)
}

/// Runs `prepare`, which makes `data` ready for the start, and returns its result with the faults that the variable
/// requests. `bootstraps_test_cluster` says whether an empty directory bootstraps a single-member cluster or a member
/// of `ios dev`.
pub fn prepare_with_faults<T>(
    data: &Path,
    bootstraps_test_cluster: bool,
    prepare: impl FnOnce() -> Result<T, CommandError>,
) -> Result<(T, Option<Plan>), CommandError> {
    let Some(text) = value() else { return Ok((prepare()?, None)) };
    let reject = |reason: String| CommandError::new(Exit::Usage, format!("{VARIABLE}: {reason}"));
    let require = |condition: bool, reason: &str| {
        let hint = "Faults need a new cluster of one member in an empty directory, or:  ios dev --faults -- COMMAND";
        if condition { Ok(()) } else { Err(reject(format!("{reason}. {hint}"))) }
    };
    let unmarked = format!("{} was not created with faults, so it may hold real data", data.display());
    let to_error = |error: DirectoryError| CommandError::server(error.into());
    let plan = Plan::parse(&text, random_seed()?).map_err(reject)?;
    let is_new = Directory::is_blank(data).map_err(to_error)?;
    require(!is_new || bootstraps_test_cluster, "this member is not starting a new single-member cluster")?;
    require(is_new || Directory::is_for_tests(data), &unmarked)?;
    let prepared = prepare()?;
    if is_new {
        Directory::open(data).and_then(|directory| directory.mark_for_tests()).map_err(to_error)?;
    }
    // Check again, because `prepare` may have replaced a marked data directory by one that joins a real cluster.
    require(Directory::is_for_tests(data), &unmarked)?;
    tracing::warn!("this member fails calls on purpose, to test its clients: {VARIABLE}='{plan}'");
    Ok((prepared, Some(plan)))
}
