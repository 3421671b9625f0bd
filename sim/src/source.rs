//! The scenario that a command works on. It is read from a file, or generated from a seed. If both a file and `--seed`
//! are given, the file is read, and `--seed` replaces the seed in it.

use crate::{profile, read};
use clap::Args;
use iosdb_sim::{
    Scenario,
    internals::{
        Profile, generate, run_catching_panics,
        scenario::{Expect, parse},
        world,
    },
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

/// Runs a scenario, and returns its text with the `expect` line that a replay meets.
pub fn with_verdict(scenario: Scenario) -> String {
    let violation = run_catching_panics(&mut world::run, &scenario).violation;
    Scenario { expect: violation.map_or(Expect::Ok, |it| Expect::Violation(it.oracle)), ..scenario }.to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_text_of_a_failing_run_expects_its_violation() {
        let text = super::with_verdict("run 100ms\nliveness within=1ms".parse().unwrap());
        assert!(text.contains("\nexpect violation liveness\n"), "{text}");
    }
}
