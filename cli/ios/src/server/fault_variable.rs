//! The variable that makes a member inject [faults of calls](iosdb_gateway::faults).
//!
//! Real data must never get faults. So they also need a mark in the data directory, which is set only right after the
//! bootstrap of a cluster that is plainly one for tests. A crash before that leaves a directory that is refused.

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

/// Runs `prepare`, which makes `data` ready for the start, and adds the faults that the variable asks for.
/// `founds_test_cluster` says whether an empty directory becomes that of a single member, or of a member of `ios dev`.
pub fn guard<T>(
    data: &Path,
    founds_test_cluster: bool,
    prepare: impl FnOnce() -> Result<T, CommandError>,
) -> Result<(T, Option<Plan>), CommandError> {
    let Some(text) = value() else { return Ok((prepare()?, None)) };
    let reject = |why: String| CommandError::new(Exit::Usage, format!("{VARIABLE}: {why}"));
    let require = |holds: bool, why: &str| {
        let advice = "Faults need a new cluster of one member in an empty directory, or:  ios dev --faults -- COMMAND";
        if holds { Ok(()) } else { Err(reject(format!("{why}. {advice}"))) }
    };
    let unmarked = format!("{} was not created with faults, so it may hold real data", data.display());
    let failed = |error: DirectoryError| CommandError::server(error.into());
    let plan = Plan::parse(&text, random_seed()?).map_err(reject)?;
    let is_new = Directory::is_blank(data).map_err(failed)?;
    require(!is_new || founds_test_cluster, "this start is not the bootstrap of a single member")?;
    require(is_new || Directory::is_for_tests(data), &unmarked)?;
    let prepared = prepare()?;
    if is_new {
        Directory::open(data).and_then(|disk| disk.mark_for_tests()).map_err(failed)?;
    }
    // The preparation may have replaced a marked disk by one that joins a real cluster.
    require(Directory::is_for_tests(data), &unmarked)?;
    tracing::warn!("this member fails calls on purpose, to test its clients: {VARIABLE}='{plan}'");
    Ok((prepared, Some(plan)))
}
