//! The binary that the script `sim/proof/check` runs.

use iosdb_proof::{PROTOCOL, parser::parse, prover};
use std::{env, process::ExitCode};

const USAGE: &str = "usage: sim/proof/check [--counterexamples | --without ACTION.GUARD]
Proves the theorems of sim/proof/protocol.model, and shows that the proof needs each guard.
  --counterexamples       also print the counterexample for each guard
  --without ACTION.GUARD  try the proof without that guard";

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match check(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn check(arguments: &[&str]) -> Result<(), String> {
    let mut model = parse(PROTOCOL).map_err(|error| format!("sim/proof/protocol.model, {error}"))?;
    match arguments {
        [] | ["--counterexamples"] => {}
        ["--without", guard] => prover::remove_guard(&mut model, guard)?,
        _ => return Err(USAGE.to_owned()),
    }
    let obligations = prover::prove(&model)?;
    println!("proved for all sizes, with {} invariants and {obligations} obligations:", model.invariants.len());
    model.theorems.iter().for_each(|theorem| println!("  {}", theorem.name));
    println!("the axioms and invariants allow each of the {} actions", prover::show_actions_possible(&model)?);
    let counterexamples = prover::show_guards_needed(&model)?;
    if arguments == ["--counterexamples"] {
        println!("\n{}", counterexamples.join("\n"));
    }
    println!("the proof fails if any one of the {} guards is removed", counterexamples.len());
    Ok(())
}
