//! The first and the last step of a run with `--previous`: the operator's two calls of `ios cluster upgrade`.

use crate::{
    outcome::{RunError, ensure, system_error, violation},
    process_faults,
    test_cluster::{RESPONSE_TIMEOUT, TestCluster},
    versions::{Version, VersionSummary},
};
use iosdb::{options::ios_variable_names, output::print_notice};
use iosdb_client::driver::send_request;
use iosdb_core::{
    NEWEST_FEATURE_LEVEL,
    message::{Admin, ClientRequest, ClientResponse},
};
use iosdb_harness::MemberProcess;
use serde_json::Value;
use std::{os::unix::process::CommandExt, path::Path, process::Command};

/// Gives the new cluster, whose members all run the previous binary, the highest cluster version of that binary.
pub fn begin_at_previous_version(cluster: &mut TestCluster) -> Result<(), RunError> {
    let previous = cluster.versions().previous.clone();
    cluster.versions().summary.first_level = raise_level(cluster, &previous)?;
    Ok(())
}

/// Upgrades the remaining members and raises the cluster version, under load. Then all members crash, so that each
/// replays a log that both versions have written.
pub fn finish_upgrade(cluster: &mut TestCluster) -> Result<(), RunError> {
    print_notice(format_args!("{:8}  finishing the upgrade", ""));
    let summary = cluster.versions().summary;
    await_level(cluster, summary.first_level)?;
    cluster.versions().required = Some(Version::Current);
    let current = cluster.versions().current.clone();
    for id in cluster.members.ids() {
        if cluster.members.get(id).binary != current {
            cluster.stop(id)?;
            cluster.start(id)?;
            cluster.await_recovery()?;
        }
    }
    raise_level(cluster, &current)?;
    cluster.await_recovery()?;
    process_faults::kill_all(cluster)?;
    cluster.await_recovery()?;
    await_level(cluster, NEWEST_FEATURE_LEVEL)?;
    // These last restarts must not make a run count as mixed.
    cluster.versions().summary = VersionSummary { last_level: Some(NEWEST_FEATURE_LEVEL), ..summary };
    Ok(())
}

/// Runs `ios cluster upgrade` of `binary`, and returns the cluster version that it reports.
fn raise_level(cluster: &mut TestCluster, binary: &Path) -> Result<u32, RunError> {
    let mut command = Command::new(binary);
    // Under this name, `ios-chaos` has all commands of `ios`.
    command.arg0("ios").args(["cluster", "upgrade", "--output", "json"]);
    command.args(["--timeout", &RESPONSE_TIMEOUT.to_string(), "--endpoints", &cluster.members.endpoints().join(",")]);
    for name in ios_variable_names() {
        command.env_remove(name);
    }
    if let Some(deployment) = &cluster.deployment {
        command.envs(deployment.tls_environment("root"));
    }
    let output = command.output().map_err(|error| system_error(&format!("run {}", binary.display()), error))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure(output.status.success(), format_args!("`{} cluster upgrade` has failed: {errors}", binary.display()))?;
    let reply: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let level = reply["level"].as_u64().and_then(|level| u32::try_from(level).ok());
    level.ok_or_else(|| violation(format_args!("`{} cluster upgrade` reports no cluster version", binary.display())))
}

fn await_level(cluster: &mut TestCluster, level: u32) -> Result<(), RunError> {
    cluster.require(RESPONSE_TIMEOUT, &format!("every member reports the cluster version {level}"), |cluster| {
        cluster.members.members().iter().all(|member| query_level(member) == Some(level))
    })
}

fn query_level(member: &MemberProcess) -> Option<u32> {
    match send_request(member.target(), &ClientRequest::new(0, Admin::Membership), RESPONSE_TIMEOUT).ok()? {
        ClientResponse::Membership { membership, .. } => Some(membership.level),
        _ => None,
    }
}
