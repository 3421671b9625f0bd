//! `mutants run`: builds all mutants of the given samples into one program, and tests each mutant.
//!
//! A *sample* is a file that lists mutants and their results. A *survey* is a baseline pass with no mutant active,
//! which records the runs or tests that each mutant would affect. A *survivor* is a mutant that no simulation caught.

use crate::{
    build::Builder,
    crate_tests::CrateTests,
    mutant::Mutant,
    sample::{Row, Sample, TestVerdict, Verdict},
    simulations::Simulations,
};
use clap::Args;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Mutex,
};

#[derive(Args)]
pub struct RunArgs {
    /// The sample files. Each result is saved at once, so the same command resumes an interrupted run
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Number of seeds whose runs may be used to catch mutants, besides the committed scenarios
    #[arg(long, value_name = "N", default_value_t = 2400)]
    seeds: u64,
    /// Leave out this scenario, for example because any change of timing can make it fail
    #[arg(long, value_name = "scenarios/FOLDER/NAME.ios")]
    skip: Vec<String>,
    /// Simulate this many events for each mutant. A later run with a larger budget continues with the survivors
    #[arg(long, value_name = "N", default_value_t = 500_000)]
    events: u64,
    /// Time budget for running a crate's tests on one surviving mutant. Once the budget is spent, no further test
    /// starts. With 0, no tests are built
    #[arg(long, value_name = "SECONDS", default_value_t = 10.0)]
    test_seconds: f64,
    /// The cargo profile of the simulator. `nightly` builds faster, and runs slower
    #[arg(long, default_value = "release")]
    profile: String,
    /// Number of mutants that are tested at the same time
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// Directory for the copy of the source tree and its build
    #[arg(long, value_name = "DIR", default_value = "target/mutants")]
    scratch: PathBuf,
}

pub fn run(root: &Path, args: &RunArgs) -> Result<(), String> {
    let mut samples: Vec<Sample> = args.files.iter().map(|file| Sample::load(file)).collect::<Result<_, _>>()?;
    let ids = samples.iter().flat_map(|sample| &sample.rows).map(|row| row.id.as_str()).collect();
    let mut builder = Builder::new(root, &args.scratch, &ids)?;
    eprintln!("building the simulator");
    let worker = builder.simulator(&args.profile)?;
    eprintln!("surveying {} seeds", args.seeds);
    let simulations = Simulations::survey(root, worker, args.seeds, &args.skip)?;
    let mutants: Vec<(usize, Mutant)> = builder.valid().map(|(number, mutant)| (number, mutant.clone())).collect();
    let find = |row: &Row| mutants.iter().find(|(_, mutant)| mutant.id == row.id);
    for (sample, file) in samples.iter_mut().zip(&args.files) {
        if sample.survey_digest.is_empty() {
            prepare_new_sample(sample, |row| find(row).map(|(_, mutant)| mutant));
            (sample.survey_digest, sample.seeds) = (simulations.digest(), args.seeds);
        } else if sample.survey_digest != simulations.digest() {
            return Err(format!("{} has results for other code or seeds; see `mutants repeat`", file.display()));
        }
        update_rows(sample, file, args.jobs, |row| match find(row) {
            Some((number, _)) if row.verdict == Verdict::Pending || row.verdict.is_survivor() => {
                simulations.test(*number, args.events, row)
            }
            _ => Ok(()),
        })?;
        sample.budget_events = sample.budget_events.max(args.events);
        sample.save(file)?;
    }
    let untested_survivor =
        |row: &Row| find(row).filter(|_| row.verdict.is_survivor() && row.tests == TestVerdict::NotRun);
    let rows = samples.iter().flat_map(|sample| &sample.rows).filter(|_| args.test_seconds > 0.0);
    for package in rows.filter_map(untested_survivor).map(|(_, mutant)| mutant.package()).collect::<BTreeSet<_>>() {
        eprintln!("building and surveying the tests of {package}");
        let executables = builder.tests(package)?;
        let tests = CrateTests::survey(&executables, &builder.scratch().join("infections"))?;
        for (sample, file) in samples.iter_mut().zip(&args.files) {
            update_rows(sample, file, args.jobs, |row| {
                if let Some((number, _)) = untested_survivor(row).filter(|(_, mutant)| mutant.package() == package) {
                    if builder.valid().all(|(other, _)| other != *number) {
                        // The mutant compiled in the simulator, but not in the build of the tests.
                        row.verdict = Verdict::Gone;
                        return Ok(());
                    }
                    row.tests =
                        tests.test(*number, args.test_seconds)?.map_or(TestVerdict::Passed, TestVerdict::Caught);
                }
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Cuts a new sample down to its size, and updates the line numbers. A new sample has spare rows, because some mutants
/// do not compile. `find` returns the mutant of a row if that mutant exists and compiles.
fn prepare_new_sample<'a>(sample: &mut Sample, find: impl Fn(&Row) -> Option<&'a Mutant>) {
    if sample.rows.len() > sample.size {
        sample.rows.retain(|row| find(row).is_some());
        sample.rows.truncate(sample.size);
    }
    for row in &mut sample.rows {
        *row = find(row).map_or_else(|| Row { verdict: Verdict::Gone, ..row.clone() }, Row::new);
    }
}

/// Applies `update` to each row, on `jobs` threads. Prints and saves every change.
fn update_rows(
    sample: &mut Sample,
    file: &Path,
    jobs: u16,
    update: impl Fn(&mut Row) -> Result<(), String> + Sync,
) -> Result<(), String> {
    let (queue, sample) = (Mutex::new(sample.rows.clone().into_iter().enumerate()), Mutex::new(sample));
    let next = || queue.lock().expect("no thread panics").next();
    let work = || {
        while let Some((position, mut row)) = next() {
            update(&mut row)?;
            let mut sample = sample.lock().expect("no thread panics");
            if sample.rows[position] != row {
                println!("{}/{}\t{row}", position + 1, sample.rows.len());
                sample.rows[position] = row;
                sample.save(file)?;
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("no thread panics"))
    })
}
