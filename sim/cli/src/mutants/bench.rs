//! Builds simulators that contain the mutants, and runs a search for each mutant.

use super::{MutantSimulator, Spec, WorkspaceCopy, switches};
use std::{
    collections::BTreeMap,
    iter,
    num::NonZero,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
};

/// The cargo profile for a build with one bug. It is optimized for fast rebuilds.
const SINGLE_PROFILE: &str = "mutants";
/// The cargo profile for a build with many bugs, whose searches take longer than the build.
const SHARED_PROFILE: &str = "release";

pub struct MutantBuilder<'a> {
    root: &'a Path,
    tree: WorkspaceCopy,
    cargo: PathBuf,
}

impl<'a> MutantBuilder<'a> {
    /// `scratch` is the directory for the copy of the workspace `root`.
    pub fn new(root: &'a Path, scratch: &Path, cargo: PathBuf) -> Result<Self, String> {
        Ok(Self { root, tree: WorkspaceCopy::new(root, scratch)?, cargo })
    }

    /// Calls `search` for each spec, with a simulator in which only that bug is active, and passes the result to
    /// `record`. Searches that share a build run in parallel. If the shared build fails, this returns at once. After
    /// any other error, the remaining mutants still run, and all errors are returned at the end.
    pub fn for_each<T: Send>(
        &self,
        specs: &[Spec],
        search: impl Fn(&MutantSimulator) -> Result<T, String> + Sync,
        mut record: impl FnMut(&Spec, T) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut shared = Vec::new();
        let mut single = Vec::new();
        for spec in specs {
            let group = if switches::is_switchable(self.root, spec)? { &mut shared } else { &mut single };
            group.push(spec);
        }
        let mut errors = Vec::new();
        let mut finish = |spec: &Spec, result: Result<T, String>| {
            if let Err(error) = result.and_then(|found| record(spec, found)) {
                crate::print_diagnostic(&format!("{}: {error}\n", spec.name));
                errors.push(format!("{}: {}", spec.name, error.lines().next().unwrap_or_default()));
            }
        };
        if shared.len() > 1 {
            let binary = self.build(&switches::combine(self.root, &shared)?, SHARED_PROFILE)?;
            let search = |switch: usize| search(&self.simulator(shared[switch], &binary));
            in_parallel(shared.len(), search, |switch, result| finish(shared[switch], result));
        } else {
            single.append(&mut shared);
        }
        for spec in single {
            let binary = spec.edited_files(self.root).and_then(|edited| self.build(&edited, SINGLE_PROFILE));
            finish(spec, binary.and_then(|binary| search(&self.simulator(spec, &binary))));
        }
        if errors.is_empty() { Ok(()) } else { Err(errors.join("\n     ")) }
    }

    /// Removes the bugs from the copy of the source tree.
    pub fn remove_mutants(&self) -> Result<(), String> {
        self.tree.sync_with_workspace(&BTreeMap::new())
    }

    fn simulator<'s>(&self, spec: &'s Spec, binary: &'s Path) -> MutantSimulator<'s> {
        MutantSimulator { spec, binary, out_dir: self.tree.scratch().join("found").join(&spec.name) }
    }

    /// Builds the simulator from the workspace with these edited files, and returns the path of the binary.
    fn build(&self, edited: &BTreeMap<String, String>, profile: &str) -> Result<PathBuf, String> {
        self.tree.sync_with_workspace(edited)?;
        let target = self.tree.scratch().join("target");
        let mut cargo = Command::new(&self.cargo);
        cargo.current_dir(self.tree.scratch()).env("CARGO_TARGET_DIR", &target);
        let output = cargo.args(["build", "--quiet", "--locked", "-p", "sim", "--profile", profile]).output();
        let output = output.map_err(|error| format!("cannot start {}: {error}", self.cargo.display()))?;
        if !output.status.success() {
            return Err(format!("the code does not compile:\n{}", String::from_utf8_lossy(&output.stderr).trim_end()));
        }
        Ok(target.join(profile).join("sim"))
    }
}

/// Calls `work` with each number below `count`, on one thread for each processor core. The calling thread passes each
/// number and its result to `finish`.
fn in_parallel<T: Send>(count: usize, work: impl Fn(usize) -> T + Sync, mut finish: impl FnMut(usize, T)) {
    let next = &AtomicUsize::new(0);
    let work = &work;
    let take_next = move || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|number| *number < count);
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for sender in iter::repeat_n(sender, thread::available_parallelism().map_or(1, NonZero::get)) {
            scope.spawn(move || iter::from_fn(take_next).try_for_each(|number| sender.send((number, work(number)))));
        }
        results.into_iter().for_each(|(number, result)| finish(number, result));
    });
}
