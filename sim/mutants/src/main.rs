//! `mutants`: mutation testing. A mutant is a copy of the code with one automatically generated bug. This program
//! measures how many mutants the simulator and the tests catch. See `docs/testing/simulator.md`.
//!
//! The program does not link the simulator, so it can measure any commit.

mod build;
mod crate_tests;
mod mutant;
mod process;
mod report;
mod run_command;
mod sample;
mod sides;
mod simulations;
#[path = "../../src/planted/tree.rs"]
mod tree;

use clap::{Parser, Subcommand};
use run_command::RunArgs;
use sample::{Row, Sample, TestVerdict, Verdict};
use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Measures how many automatically generated bugs (mutants) the simulator and the tests catch.
#[derive(Parser)]
struct Cli {
    /// The workspace to measure
    #[arg(long, value_name = "DIR", default_value = ".", global = true)]
    root: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Draw a new sample of mutants
    Draw {
        /// The file for the sample
        file: PathBuf,
        /// The same seed draws the same mutants from the same code
        #[arg(long, value_name = "N")]
        seed: u64,
        /// The number of mutants
        #[arg(long, value_name = "N")]
        size: usize,
        /// Exclude the mutants of this earlier sample
        #[arg(long, value_name = "FILE")]
        except: Option<PathBuf>,
    },
    /// Copy a sample without its results, to measure the same mutants in another version of the code
    Repeat { from: PathBuf, to: PathBuf },
    /// Test each mutant of the samples with the simulator; if the mutant survives, run the tests of its crate
    Run(RunArgs),
    /// Write sim/MUTANTS.md from sim/mutants/sample.tsv, and its score into sim/PLANTED.md
    Report,
    /// Count how many seeds take each side of each condition in core, store and gateway
    Sides(sides::SidesArgs),
}

/// Some mutants do not compile, so a new sample gets one spare mutant for every `MUTANTS_PER_SPARE` mutants.
const MUTANTS_PER_SPARE: usize = 8;

fn main() -> ExitCode {
    let Cli { root, command } = Cli::parse();
    let result = match command {
        Command::Draw { file, seed, size, except } => draw(&root, seed, size, except.as_deref(), &file),
        Command::Repeat { from, to } => repeat(&from, &to),
        Command::Run(args) => run_command::run(&root, &args),
        Command::Report => report::write_pages(&root),
        Command::Sides(args) => sides::run(&root, &args),
    };
    result.inspect_err(|error| eprintln!("mutants: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn draw(root: &Path, seed: u64, size: usize, except: Option<&Path>, file: &Path) -> Result<(), String> {
    let excluded = except.map(Sample::load).transpose()?.unwrap_or_default().rows;
    let mut mutants = mutant::find_all(root)?;
    println!("there are {} possible mutants", mutants.len());
    mutants.retain(|mutant| excluded.iter().all(|row| row.id != mutant.id));
    mutants.sort_by_key(|mutant| xxh3_64_with_seed(mutant.id.as_bytes(), seed));
    let rows = mutants.iter().take(size + size.div_ceil(MUTANTS_PER_SPARE)).map(Row::new).collect();
    Sample { size, rows, ..Sample::default() }.save(file)
}

fn repeat(from: &Path, to: &Path) -> Result<(), String> {
    let Sample { size, rows, .. } = Sample::load(from)?;
    let reset = |row| Row { verdict: Verdict::Pending, runs: 0, tests: TestVerdict::NotRun, ..row };
    Sample { size, rows: rows.into_iter().map(reset).collect(), ..Sample::default() }.save(to)
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}
