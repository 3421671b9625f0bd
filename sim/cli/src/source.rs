//! The scenario that a command works on. It is read from a file, or generated from a seed. If both a file and `--seed`
//! are given, the file is read, and `--seed` replaces the seed in it.

use crate::{profile, read, workloads};
use clap::Args;
use iosdb_sim::{
    Scenario,
    internals::{
        Profile, generate, run_catching_panics,
        scenario::{Expect, parse},
    },
};
use std::{ops::Range, path::Path};

/// The options that select a seed instead of a file.
#[derive(Args)]
pub struct SeedArgs {
    /// Generate the scenario from this seed. If a file is given too, only replace the seed of that file
    #[arg(long, value_name = "N", value_parser = parse::seed)]
    pub seed: Option<u64>,
    /// The kind of scenario to generate from the seed [default: mixed]
    #[arg(long, value_parser = profile(), requires = "seed")]
    profile: Option<Profile>,
}

/// The options that select a part of a run.
#[derive(Args)]
pub struct PeriodArgs {
    /// Show the events from this point in simulated time, for example 600ms or 1.5s
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Option<u64>,
    /// Show the events up to this point in simulated time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to: Option<u64>,
}

impl PeriodArgs {
    /// The selected period in nanoseconds, or `None` if neither option is given.
    pub fn period(&self) -> Result<Option<Range<u64>>, String> {
        let period = self.from.unwrap_or(0)..self.to.unwrap_or(u64::MAX).saturating_add(1);
        if period.is_empty() {
            return Err("--from is later than --to".into());
        }
        Ok(self.from.or(self.to).map(|_| period))
    }
}

fn parse_time(text: &str) -> Result<u64, String> {
    iosdb_core::units::duration(text).map(|nanos| nanos.0).map_err(|error| error.to_string())
}

impl SeedArgs {
    /// The arguments that select the same scenario again.
    pub fn arguments(&self, file: Option<&Path>) -> String {
        let parts = [
            file.map(|file| file.display().to_string()),
            self.seed.map(|seed| format!("--seed {seed}")),
            self.profile.map(|profile| format!("--profile {}", profile.name())),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    /// The scenario, and its name for reports.
    pub fn load(&self, file: Option<&Path>) -> Result<(String, Scenario), String> {
        match (file, self.seed) {
            (Some(_), _) if self.profile.is_some() => Err("--profile applies to a seed, not to a file".into()),
            (Some(file), seed) => {
                let scenario = read(file)?;
                Ok((file.display().to_string(), Scenario { seed: seed.unwrap_or(scenario.seed), ..scenario }))
            }
            (None, Some(seed)) => Ok(generated(self.profile.unwrap_or_default(), seed)),
            (None, None) => Err("specify a scenario file, or --seed N".into()),
        }
    }
}

/// The scenario of a seed, and its name for reports.
pub fn generated(profile: Profile, seed: u64) -> (String, Scenario) {
    (format!("{} seed {seed}", profile.of_seed(seed).name()), generate(&workloads::registry(), profile, seed))
}

/// Runs a scenario, and returns its text with an `expect` line that matches the outcome, so that a replay succeeds.
pub fn with_expected_outcome(scenario: Scenario) -> String {
    let violation = run_catching_panics(&mut workloads::run, &scenario).violation;
    Scenario { expect: violation.map_or(Expect::Ok, |violation| Expect::Violation(violation.oracle)), ..scenario }
        .to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_text_of_a_failing_run_expects_its_violation() {
        let text = super::with_expected_outcome("run 100ms\nliveness within=1ms".parse().unwrap());
        assert!(text.contains("\nexpect violation liveness\n"), "{text}");
    }
}
