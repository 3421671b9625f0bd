//! Checks mutants with the tests of their own crate. First, a *survey* (a baseline pass) runs the tests with no mutant
//! active, and records which tests each mutant would *infect*. A mutant infects a test if the mutated code computes a
//! different value than the original code during that test.

use crate::{
    build::Executable,
    process::{self, SURVEY_SECONDS},
    read, write,
};
use std::{
    collections::BTreeSet,
    path::Path,
    process::{Command, ExitStatus},
};

struct Test<'a> {
    executable: &'a Executable,
    name: String,
    seconds: f64,
    infecting_mutants: BTreeSet<usize>,
}

/// The tests of one crate, the quickest first.
pub struct CrateTests<'a>(Vec<Test<'a>>);

impl<'a> CrateTests<'a> {
    /// Runs each test once without a mutant. `log` is a scratch file.
    pub fn survey(executables: &'a [Executable], log: &Path) -> Result<Self, String> {
        let mut tests = Vec::new();
        for executable in executables {
            let (_, list) = process::run(Command::new(&executable.path).arg("--list"))?;
            for name in list.lines().filter_map(|line| line.strip_suffix(": test")) {
                write(log, "")?;
                #[expect(clippy::disallowed_types, reason = "the duration of a test is real time")]
                let began = std::time::Instant::now();
                let mut command = process::command(&executable.path, None, SURVEY_SECONDS);
                if !run(command.env("IOS_MUTANT_LOG", log), executable, name)?.success() {
                    eprintln!("{name} is left out: it fails without a mutant");
                    continue;
                }
                let seconds = began.elapsed().as_secs_f64();
                let infecting_mutants = read(log)?.lines().filter_map(|line| line.parse().ok()).collect();
                tests.push(Test { executable, name: name.into(), seconds, infecting_mutants });
            }
        }
        tests.sort_by(|one, other| one.seconds.total_cmp(&other.seconds));
        Ok(Self(tests))
    }

    /// Runs the tests that the mutant infects, and returns the name of the first to fail. Starts no further test once
    /// `budget_seconds` is spent. The time counted for each test is its duration in the survey.
    pub fn test(&self, mutant: usize, budget_seconds: f64) -> Result<Option<String>, String> {
        let mut spent_seconds = 0.0;
        for test in self.0.iter().filter(|test| test.infecting_mutants.contains(&mutant)) {
            if spent_seconds >= budget_seconds {
                break;
            }
            spent_seconds += test.seconds;
            let mut command = process::command(&test.executable.path, Some(mutant), test.seconds);
            if !run(&mut command, test.executable, &test.name)?.success() {
                return Ok(Some(test.name.clone()));
            }
        }
        Ok(None)
    }
}

fn run(command: &mut Command, executable: &Executable, test: &str) -> Result<ExitStatus, String> {
    Ok(process::run(command.current_dir(&executable.folder).args(["--include-ignored", "--exact", test]))?.0)
}
