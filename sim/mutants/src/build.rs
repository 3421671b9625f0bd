//! Builds the simulator and the tests with all mutants, in a scratch copy of the workspace.
//!
//! Each mutant is compiled in behind a numbered *switch*, which turns the mutant on at run time.

use crate::{
    mutant::{Mutant, find_all, insert_switches},
    read,
    tree::{SWITCH_MODULE, Tree},
    write,
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    process::Command,
};

const WORKER: &str = include_str!("../inserted/worker.rs");
/// This file in the scratch copy lists the mutants of the last build, and whether each compiles.
const LAST_BUILD_FILE: &str = "mutants.json";

pub struct Builder<'a> {
    root: &'a Path,
    tree: Tree,
    /// A mutant's position in this list is the number of its switch.
    mutants: Vec<Mutant>,
    /// The numbers of the mutants that do not compile.
    invalid: BTreeSet<usize>,
}

/// A program that cargo has built.
pub struct Executable {
    pub path: PathBuf,
    /// The folder of the program's package.
    pub folder: PathBuf,
}

impl<'a> Builder<'a> {
    /// Prepares to build the mutants with these ids. If the last build in `scratch` included all of them, the builder
    /// uses the same set of mutants as that build, so that a resumed run compiles nothing.
    pub fn new(root: &'a Path, scratch: &Path, ids: &BTreeSet<&str>) -> Result<Self, String> {
        let tree = Tree::new(root, scratch)?;
        let path = tree.scratch().join(LAST_BUILD_FILE);
        let text = if path.exists() { read(&path)? } else { "{}".into() };
        let mut compiles: BTreeMap<&str, bool> =
            serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
        let mut mutants = find_all(root)?;
        if mutants.iter().any(|mutant| ids.contains(&*mutant.id) && !compiles.contains_key(&*mutant.id)) {
            compiles = ids.iter().map(|id| (*id, true)).collect();
        }
        mutants.retain(|mutant| compiles.contains_key(&*mutant.id));
        mutants.sort_by(|one, other| one.id.cmp(&other.id));
        let invalid = (0..mutants.len()).filter(|number| !compiles[&*mutants[*number].id]).collect();
        Ok(Self { root, tree, mutants, invalid })
    }

    pub fn scratch(&self) -> &Path {
        self.tree.scratch()
    }

    /// Builds the simulator with this cargo profile, and returns the path of the program.
    pub fn simulator(&mut self, profile: &str) -> Result<PathBuf, String> {
        let built = self.build(&["build", "-p", "sim", "--bin", "sim", "--profile", profile])?;
        Ok(built.into_iter().next().ok_or("cargo built no simulator")?.path)
    }

    /// Builds the tests of a package without optimisation. Their speed matters little, because they run only for the
    /// few surviving mutants.
    pub fn tests(&mut self, package: &str) -> Result<Vec<Executable>, String> {
        self.build(&["test", "--no-run", "--tests", "-p", package, "--profile", "mutant-tests"])
    }

    /// Runs cargo until the build succeeds. After each failure, removes the mutants that caused the errors.
    fn build(&mut self, arguments: &[&str]) -> Result<Vec<Executable>, String> {
        loop {
            self.tree.update(&self.edited_files()?)?;
            let numbered = self.mutants.iter().enumerate();
            let compiles: Value =
                numbered.map(|(number, mutant)| (&*mutant.id, !self.invalid.contains(&number))).collect();
            write(&self.scratch().join(LAST_BUILD_FILE), &compiles.to_string())?;
            let output = cargo(&self.tree, arguments).args(["--message-format", "json"]).output();
            let output = output.map_err(|error| format!("cannot start cargo: {error}"))?;
            let stdout = String::from_utf8_lossy(&output.stdout);
            let messages: Vec<Value> = stdout.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
            if output.status.success() {
                return Ok(messages.iter().filter_map(executable).collect());
            }
            let errors = messages.iter().map(|line| &line["message"]).filter(|message| message["level"] == "error");
            let culprits: Vec<usize> = errors.clone().filter_map(|error| self.culprit(error)).collect();
            if culprits.is_empty() {
                let errors: String = errors.filter_map(|error| error["rendered"].as_str()).collect();
                return Err(format!("the copy does not compile:\n{errors}{}", String::from_utf8_lossy(&output.stderr)));
            }
            self.invalid.extend(culprits);
            eprintln!("{} mutants do not compile; building without them", self.invalid.len());
        }
    }

    /// The mutants that compile, with their numbers.
    pub fn valid(&self) -> impl Iterator<Item = (usize, &Mutant)> {
        self.mutants.iter().enumerate().filter(|(number, _)| !self.invalid.contains(number))
    }

    fn edited_files(&self) -> Result<BTreeMap<String, String>, String> {
        let mut edited = BTreeMap::from([("sim/src/main.rs".to_string(), WORKER.to_string())]);
        for file in self.valid().map(|(_, mutant)| &mutant.file).collect::<BTreeSet<_>>() {
            let mutants = self.valid().filter(|(_, mutant)| mutant.file == *file).collect();
            edited.insert(file.clone(), insert_switches(&read(&self.root.join(file))?, mutants));
        }
        let profile = "[profile.mutant-tests]\ninherits = \"dev\"\nincremental = false\n";
        for (file, addition) in [SWITCH_MODULE, ("Cargo.toml", profile)] {
            edited.insert(file.into(), read(&self.root.join(file))? + addition);
        }
        Ok(edited)
    }

    /// The mutant that most likely caused a compiler error, among those that begin at or before the error's line.
    /// Prefers a mutant that covers the line, then one whose kind of mutation can fail to compile, then the nearest.
    fn culprit(&self, error: &Value) -> Option<usize> {
        let span = error["spans"].as_array()?.iter().find(|span| span["is_primary"] == true)?;
        let (file, line) = (span["file_name"].as_str()?, span["line_start"].as_u64()? as usize);
        let suspects = self.valid().filter(|(_, mutant)| mutant.file == file && mutant.lines.start <= line);
        let rank = |mutant: &Mutant| {
            let is_on_the_line = mutant.lines.contains(&line);
            (is_on_the_line, !mutant.always_compiles(), mutant.lines.start)
        };
        suspects.max_by_key(|(_, mutant)| rank(mutant)).map(|(number, _)| number)
    }
}

/// A command that runs cargo in the scratch copy.
pub fn cargo(tree: &Tree, arguments: &[&str]) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(tree.scratch()).env("CARGO_TARGET_DIR", tree.scratch().join("target"));
    cargo.args(arguments).args(["--quiet", "--locked"]);
    cargo
}

fn executable(message: &Value) -> Option<Executable> {
    let folder = Path::new(message["manifest_path"].as_str()?).parent()?.into();
    Some(Executable { path: message["executable"].as_str()?.into(), folder })
}
