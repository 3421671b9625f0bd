//! `mutants sides`: counts how many simulated runs take each side of each condition, in an instrumented copy of the
//! workspace. See `docs/testing/simulator.md`.

mod corpus;
mod probes;
mod sources;

use crate::{read, tree::Tree, write};
use clap::Args;
use probes::{Kind, Side};
use sources::source_files;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

const CRATES: [(&str, &str); 3] =
    [("core", "core/src"), ("store", "core/store/src"), ("gateway", "runtime/gateway/src")];
/// A side is rare if fewer than one of this many seeds take it.
const RARE_ONE_IN: usize = 400;
/// The number of runs in one worker process, which bounds the length of its command line.
const BATCH_RUNS: usize = 500;

#[derive(Args)]
pub struct SidesArgs {
    /// Number of seeds to run, besides the corpus
    #[arg(long, value_name = "N", default_value_t = 2000)]
    seeds: u64,
    #[arg(long, value_name = "N", default_value_t = 0)]
    first_seed: u64,
    /// Replace the corpus by the runs that take the most rare sides
    #[arg(long)]
    collect: bool,
    /// Directory for the copy of the source tree, its build, and the list of all sides
    #[arg(long, value_name = "DIR", default_value = "target/sides")]
    scratch: PathBuf,
}

struct Run {
    scenario: String,
    events: u64,
    violation: Option<String>,
    /// `1` or `0` for each side.
    taken: String,
}

impl Run {
    fn takes(&self, side: usize) -> bool {
        self.taken.as_bytes()[side] == b'1'
    }
}

pub fn run(root: &Path, args: &SidesArgs) -> Result<(), String> {
    let tree = Tree::new(root, &args.scratch)?;
    let (sides, worker) = build(root, &tree)?;
    // Older commits have no corpus.
    let corpus_path = root.join(corpus::FILE);
    let corpus = if corpus_path.exists() { read(&corpus_path)? } else { String::new() };
    let mut inputs: Vec<String> = corpus.split_terminator("\n\n").map(String::from).collect();
    let corpus_len = inputs.len();
    inputs.extend((args.first_seed..args.first_seed + args.seeds).map(|seed| seed.to_string()));
    let runs = simulate(&worker, &inputs)?;
    println!("{} seeds, and {corpus_len} scenarios of the corpus", args.seeds);
    report(&sides, &runs, &tree.scratch().join("sides.tsv"))?;
    if args.collect {
        write(&corpus_path, &corpus::collect(&sides, &runs[..corpus_len], &runs[corpus_len..]))?;
    }
    let failure = |(input, run): (&String, &Run)| Some(format!("\n{input} violates {}", run.violation.as_ref()?));
    let failures: String = inputs.iter().zip(&runs).filter_map(failure).collect();
    if failures.is_empty() { Ok(()) } else { Err(format!("some runs fail:{failures}")) }
}

/// Returns all sides, and the program that counts them. The build is incremental, and omits the commands of `sim`.
fn build(root: &Path, tree: &Tree) -> Result<(Vec<Side>, PathBuf), String> {
    let mut edited =
        BTreeMap::from([("sim/src/main.rs".into(), include_str!("../../inserted/sides_worker.rs").into())]);
    let mut sides = Vec::new();
    for file in source_files(root, &CRATES.map(|(_, folder)| folder))? {
        edited.insert(file.clone(), probes::insert(&file, &read(&root.join(&file))?, &mut sides)?);
    }
    // A round size, so that one more condition does not compile every probe again.
    let size = format!("const SIDES: usize = {};", sides.len().next_power_of_two());
    let probes = include_str!("../../inserted/probes.rs");
    let library = edited.get_mut("core/src/lib.rs").ok_or("the core has no lib.rs")?;
    *library += &format!("extern crate self as iosdb_core;\npub mod probes {{\n{probes}{size}\n}}\n");
    for (_, text) in edited.iter_mut().filter(|(file, _)| file.ends_with("/lib.rs")) {
        text.insert_str(0, "#![allow(warnings)] ");
    }
    tree.update(&edited)?;
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(tree.scratch()).env("CARGO_TARGET_DIR", tree.scratch().join("target"));
    let status =
        cargo.args(["build", "--quiet", "--locked", "-p", "sim", "--bin", "sim", "--profile", "planted"]).status();
    if !status.map_err(|error| format!("cannot start cargo: {error}"))?.success() {
        return Err("the copy does not compile".into());
    }
    Ok((sides, tree.scratch().join("target/planted/sim")))
}

fn simulate(worker: &Path, inputs: &[String]) -> Result<Vec<Run>, String> {
    let mut runs = Vec::new();
    for batch in inputs.chunks(BATCH_RUNS) {
        let output = Command::new(worker).args(batch).stderr(Stdio::inherit()).output();
        let output = output.map_err(|error| format!("cannot run {}: {error}", worker.display()))?;
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            let (scenario, events, violation, taken) = serde_json::from_str(line).map_err(|error| error.to_string())?;
            runs.push(Run { scenario, events, violation, taken });
        }
        if !output.status.success() {
            return Err(format!("the simulator fails after {} runs: {}", runs.len(), output.status));
        }
    }
    Ok(runs)
}

/// For each side, the number of runs that take it.
fn count<'a>(sides: usize, runs: impl Iterator<Item = &'a Run>) -> Vec<usize> {
    let mut counts = vec![0; sides];
    for run in runs {
        (0..sides).for_each(|side| counts[side] += usize::from(run.takes(side)));
    }
    counts
}

/// Prints the sums, and writes every side to `path`.
fn report(sides: &[Side], runs: &[Run], path: &Path) -> Result<(), String> {
    let counted: Vec<(&Side, usize)> = sides.iter().zip(count(sides.len(), runs.iter())).collect();
    let of_crates = CRATES.map(|(name, folder)| (name, folder, Kind::Ordinary));
    let of_all = [("together", Kind::Ordinary), ("assertions", Kind::Assertion), ("forged input", Kind::Forged)];
    println!("{:12} {:>9} {:>9} {:>9} {:>9}", "", "sides", "unreached", "rare", "reached");
    for (name, folder, kind) in of_crates.into_iter().chain(of_all.map(|(name, kind)| (name, "", kind))) {
        let row = counted.iter().filter(|(side, _)| side.kind == kind && side.file.starts_with(folder));
        let (all, unreached) = (row.clone().count(), row.clone().filter(|(_, count)| *count == 0).count());
        let rare = row.filter(|(_, count)| *count > 0 && count * RARE_ONE_IN < runs.len()).count();
        let percent = 100.0 * (all - unreached) as f64 / all as f64;
        println!("{name:12} {all:9} {unreached:9} {rare:9} {percent:7.1} %");
    }
    let rows = counted.iter().map(|(Side { file, line, function, value, source, kind }, count)| {
        format!("{count}\t{kind:?}\t{file}:{line}\t{function}\t{value}\t{source}\n")
    });
    println!("{} lists every side", path.display());
    write(path, &format!("runs\tkind\tplace\tfunction\tside\tsource\n{}", rows.collect::<String>()))
}
