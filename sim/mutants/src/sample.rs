//! A sample of mutants with their results, as a file of tab-separated values.

use crate::{mutant::Mutant, read, write};
use std::{fmt, fs, path::Path};

const COLUMNS: &str = "id\tfile\tline\tfunction\tmutation\tsimulator\truns\ttests\tsource";
const SOURCE_CHARACTERS_MAX: usize = 110;

/// The result of the simulator for one mutant.
#[derive(Clone, PartialEq, Debug)]
pub enum Verdict {
    Pending,
    /// The mutated code no longer exists, or the mutant no longer compiles.
    Gone,
    NotReached,
    /// The mutated expression always had the same value as the original expression.
    SameValues,
    /// The mutant changed a value in some runs, but the events of those runs stayed the same.
    SameDigests,
    /// The mutant changed the events of a run, but violated no oracle.
    OtherDigests,
    /// The mutant made a run fail. The text is `CAUSE in RUN`, where `CAUSE` is `timeout`, `crash`, or the name of the
    /// violated oracle.
    Caught(String),
}

const VERDICT_NAMES: [(Verdict, &str); 6] = [
    (Verdict::Pending, "pending"),
    (Verdict::Gone, "gone"),
    (Verdict::NotReached, "not reached"),
    (Verdict::SameValues, "same values"),
    (Verdict::SameDigests, "same digests"),
    (Verdict::OtherDigests, "other digests"),
];

impl Verdict {
    fn parse(text: &str) -> Option<Self> {
        let caught = text.strip_prefix("caught: ").map(|cause| Self::Caught(cause.into()));
        caught.or_else(|| VERDICT_NAMES.into_iter().find(|(_, name)| *name == text).map(|(verdict, _)| verdict))
    }

    pub fn is_survivor(&self) -> bool {
        !matches!(self, Self::Pending | Self::Gone | Self::Caught(_))
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caught(cause) => write!(f, "caught: {cause}"),
            _ => f.write_str(
                VERDICT_NAMES
                    .iter()
                    .find(|(verdict, _)| verdict == self)
                    .expect("VERDICT_NAMES lists every verdict except `Caught`")
                    .1,
            ),
        }
    }
}

/// The result of the tests of a mutant's own crate.
#[derive(Clone, PartialEq, Debug)]
pub enum TestVerdict {
    NotRun,
    Passed,
    /// The name of the test that failed.
    Caught(String),
}

#[derive(Clone, PartialEq, Debug)]
pub struct Row {
    pub id: String,
    pub file: String,
    pub line: usize,
    pub function: String,
    pub mutation: String,
    pub verdict: Verdict,
    /// The number of simulations that have been run with this mutant.
    pub runs: usize,
    pub tests: TestVerdict,
    pub source: String,
}

impl Row {
    pub fn new(mutant: &Mutant) -> Self {
        Self {
            id: mutant.id.clone(),
            file: mutant.file.clone(),
            line: mutant.lines.start,
            function: mutant.function.clone(),
            mutation: mutant.mutation.into(),
            verdict: Verdict::Pending,
            runs: 0,
            tests: TestVerdict::NotRun,
            source: mutant.source.chars().take(SOURCE_CHARACTERS_MAX).collect::<String>().trim_end().into(),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let cells: Vec<String> = text.split('\t').map(String::from).collect();
        let [id, file, line, function, mutation, verdict, runs, tests, source] = cells.try_into().ok()?;
        let tests = match tests.as_str() {
            "not run" => TestVerdict::NotRun,
            "passed" => TestVerdict::Passed,
            other => TestVerdict::Caught(other.strip_prefix("caught: ")?.into()),
        };
        let (line, verdict, runs) = (line.parse().ok()?, Verdict::parse(&verdict)?, runs.parse().ok()?);
        Some(Self { id, file, line, function, mutation, verdict, runs, tests, source })
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, file, line, function, mutation, verdict, runs, tests, source } = self;
        let tests = match tests {
            TestVerdict::NotRun => "not run".into(),
            TestVerdict::Passed => "passed".into(),
            TestVerdict::Caught(test) => format!("caught: {test}"),
        };
        write!(f, "{id}\t{file}\t{line}\t{function}\t{mutation}\t{verdict}\t{runs}\t{tests}\t{source}")
    }
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Sample {
    /// The target number of mutants. Until the first build, `rows` has spare mutants, because some will not compile.
    pub size: usize,
    /// The digest of the survey that the results belong to; empty before the first run. The survey is a baseline pass
    /// without mutants, which records the runs that each mutant could affect.
    pub survey_digest: String,
    /// The number of seeds in the survey.
    pub seeds: u64,
    /// The largest budget, in events per mutant, with which the whole sample has been run.
    pub budget_events: u64,
    pub rows: Vec<Row>,
}

impl Sample {
    pub fn load(path: &Path) -> Result<Self, String> {
        Self::parse(&read(path)?).ok_or_else(|| format!("{} is not a sample of mutants", path.display()))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut header = |key: &str| lines.next()?.strip_prefix("# ")?.strip_prefix(key)?.strip_prefix('=');
        let (size, survey_digest) = (header("size")?.parse().ok()?, header("survey")?.into());
        let (seeds, budget_events) = (header("seeds")?.parse().ok()?, header("events")?.parse().ok()?);
        let rows = lines.skip(1).map(Row::parse).collect::<Option<_>>()?;
        Some(Self { size, survey_digest, seeds, budget_events, rows })
    }

    /// Replaces the file atomically, so that an interrupted run can be resumed.
    pub fn save(&self, path: &Path) -> Result<(), String> {
        let Self { size, survey_digest, seeds, budget_events, rows } = self;
        let header = format!("# size={size}\n# survey={survey_digest}\n# seeds={seeds}\n# events={budget_events}");
        let rows: String = rows.iter().map(|row| format!("{row}\n")).collect();
        let temporary = path.with_extension("new");
        write(&temporary, &format!("{header}\n{COLUMNS}\n{rows}"))?;
        fs::rename(temporary, path).map_err(|error| format!("cannot replace {}: {error}", path.display()))
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A sample with one row for each pair of simulator verdict and test verdict. A row's id is its position.
    pub fn sample(results: &[(&str, &str)]) -> Sample {
        let row = |(id, (verdict, tests)): (usize, &(&str, &str))| {
            Row::parse(&format!("{id}\tcore/src/replica/a.rs\t7\tf\tdeleted\t{verdict}\t3\t{tests}\ta || b")).unwrap()
        };
        let rows = results.iter().enumerate().map(row).collect();
        Sample { size: results.len(), survey_digest: String::new(), seeds: 20, budget_events: 1000, rows }
    }

    #[test]
    fn saved_sample_loads_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.tsv");
        let sample = sample(&[("caught: commit in swarm:1", "not run"), ("same values", "caught: a::b")]);
        sample.save(&path).unwrap();
        assert_eq!(Sample::load(&path), Ok(sample));
    }
}
