//! `--previous`: the members run a mix of this version and the previous release, as during a rolling upgrade that is
//! interrupted by faults and rollbacks. The run ends with the rest of the [upgrade](crate::upgrade).

use iosdb::{exit::CommandError, output::print_notice, own_path};
use iosdb_harness::MemberProcess;
use rand::RngExt;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Version {
    Previous,
    Current,
}

/// Chooses the binary for each start of a member.
#[derive(Debug)]
pub struct Versions {
    pub previous: PathBuf,
    pub current: PathBuf,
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
