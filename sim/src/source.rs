//! The scenario that a command works on. It is read from a file, or generated from a seed. If both a file and `--seed`
//! are given, the file is read, and `--seed` replaces the seed in it.

use crate::{profile, read};
use clap::Args;
use iosdb_sim::{
    Scenario,
    internals::{Profile, generate, scenario::parse},
};
use std::path::Path;

/// The options that select a seed instead of a file.
#[derive(Args)]
pub struct SeedArgs {
    /// Generate the scenario from this seed. If a file is given too, only replace the seed of that file
    #[arg(long, value_name = "N", value_parser = parse::seed)]
    pub seed: Option<u64>,
    /// The kind of scenario to generate from the seed: swarm, beyond, calm, perf or overload [default: swarm]
    #[arg(long, value_parser = profile, requires = "seed")]
    profile: Option<Profile>,
}

impl SeedArgs {
    /// The scenario, and its name for reports.
    pub fn load(&self, file: Option<&Path>) -> Result<(String, Scenario), String> {
        match (file, self.seed) {
            (Some(_), _) if self.profile.is_some() => Err("--profile applies to a seed, not to a file".into()),
            (Some(file), seed) => {
                let scenario = read(file)?;
                Ok((file.display().to_string(), Scenario { seed: seed.unwrap_or(scenario.seed), ..scenario }))
            }
            (None, Some(seed)) => Ok(generated(self.profile.unwrap_or(Profile::Swarm), seed)),
            (None, None) => Err("specify a scenario file, or --seed N".into()),
        }
    }
}

/// The scenario of a seed, and its name for reports.
pub fn generated(profile: Profile, seed: u64) -> (String, Scenario) {
    (format!("{} seed {seed}", profile.name()), generate(profile, seed))
}
