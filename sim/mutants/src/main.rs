//! `mutants`: measures which code the simulator reaches, in a changed copy of the workspace. See
//! `docs/testing/simulator.md`.
//!
//! The program does not link the simulator, so it can measure any commit.

mod sides;
#[path = "../../src/planted/tree.rs"]
mod tree;

use clap::{Parser, Subcommand};
use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

/// Measures which code the simulator reaches.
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
    /// Count how many seeds take each side of each condition in core, store and gateway
    Sides(sides::SidesArgs),
}

fn main() -> ExitCode {
    let Cli { root, command } = Cli::parse();
    let result = match command {
        Command::Sides(args) => sides::run(&root, &args),
    };
    result.inspect_err(|error| eprintln!("mutants: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}
