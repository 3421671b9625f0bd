//! `--previous`: the members run a mix of this version and the previous release, as during a rolling upgrade that is
//! interrupted by faults and rollbacks. The run ends with the rest of the upgrade.

use crate::{
    outcome::{RunError, ensure, system_error, violation},
    process_faults,
    test_cluster::{RESPONSE_TIMEOUT, TestCluster},
};
use iosdb::{exit::CommandError, options::ios_variable_names, output::print_notice, own_path};
use iosdb_client::driver::send_request;
use iosdb_core::{
    NEWEST_FEATURE_LEVEL,
    message::{Admin, ClientRequest, ClientResponse},
};
use iosdb_harness::MemberProcess;
use rand::RngExt;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use serde_json::{Value, json};
use std::{
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Version {
    Previous,
    Current,
}

/// Chooses the binary for each start of a member.
#[derive(Debug)]
pub struct Versions {
    previous: PathBuf,
    current: PathBuf,
    /// Separate from the generator of the faults, which then takes the same samples as without `--previous`.
    rng: ChaCha8Rng,
    /// While this is set, every start uses this version.
    pub required: Option<Version>,
    pub summary: VersionSummary,
}

/// How well a run has mixed the versions, for the report.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VersionSummary {
    /// The restarts with each binary. They do not include the end of the upgrade.
    pub previous_starts: usize,
    pub current_starts: usize,
    /// How often members of both versions have served clients together, and caught up with each other.
    pub mixed_recoveries: usize,
    /// The cluster version during the faults.
    pub first_level: u32,
    /// The cluster version after the upgrade. `None` if the run has ended before that.
    pub last_level: Option<u32>,
}

impl Versions {
    pub fn new(previous: &Path, seed: u64) -> Result<Self, CommandError> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(1);
        let summary = VersionSummary::default();
        Ok(Self { previous: previous.to_owned(), current: own_path()?, rng, required: None, summary })
    }

    /// Sets the binary for the next start of `member`.
    pub fn choose_for(&mut self, member: &mut MemberProcess) {
        let random = if self.rng.random_bool(0.5) { Version::Previous } else { Version::Current };
        let (binary, starts, name) = match self.required.unwrap_or(random) {
            Version::Previous => (&self.previous, &mut self.summary.previous_starts, "previous"),
            Version::Current => (&self.current, &mut self.summary.current_starts, "current"),
        };
        *starts += 1;
        member.binary.clone_from(binary);
        print_notice(format_args!("{:8}  n{} starts with the {name} binary", "", member.id));
    }

    /// Records that the cluster has recovered with these members.
    pub fn record_recovery(&mut self, members: &[MemberProcess]) {
        let is_running = |binary: &PathBuf| members.iter().any(|member| member.binary == *binary);
        self.summary.mixed_recoveries += usize::from(is_running(&self.previous) && is_running(&self.current));
    }
}

impl VersionSummary {
    pub fn to_text(self) -> String {
        let Self { previous_starts, current_starts, mixed_recoveries, first_level, last_level } = self;
        let end = last_level.map_or("not raised".to_owned(), |level| format!("raised to {level} at the end"));
        format!(
            "restarts with the previous binary: {previous_starts}; with the current one: {current_starts}; \
             recoveries with both: {mixed_recoveries}\ncluster version: {first_level}, {end}\n"
        )
    }

    pub fn to_json(self) -> Value {
        json!({
            "previous_starts": self.previous_starts,
            "current_starts": self.current_starts,
            "mixed_recoveries": self.mixed_recoveries,
            "first_level": self.first_level,
            "last_level": self.last_level,
        })
    }
}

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
