//! Saves failed runs: a scenario file that reproduces the failure, and a shrunk one that explains it.

use crate::{report::ViolationRecord, workloads};
use iosdb_sim::{
    FailedRun, Oracle,
    internals::{SHRINK_BUDGET_EVENTS, shrink},
};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// Maximum number of failures that a sweep shrinks. For each violated property, only the first failure is shrunk.
const SHRINKS_MAX: usize = 3;

/// Saves failures as scenario files.
pub struct FailureSaver {
    dir: PathBuf,
    /// The name of the profile or scenario file that is run with each seed.
    source_name: String,
    /// How many more failures may be shrunk.
    shrinks_left: usize,
    /// The violated properties for which a failure was already shrunk. A property is identified by its oracle together
    /// with the text of `Violation::property`.
    shrunk_properties: BTreeSet<(Oracle, String)>,
}

impl FailureSaver {
    /// Creates a saver that writes to `dir`, and also shrinks failures if `should_shrink` is set.
    pub fn new(dir: &Path, source_name: String, should_shrink: bool) -> Self {
        let shrinks_left = if should_shrink { SHRINKS_MAX } else { 0 };
        Self { dir: dir.to_path_buf(), source_name, shrinks_left, shrunk_properties: BTreeSet::new() }
    }

    /// Saves the scenario of a failed run, and a shrunk scenario if this is the first failure of its property.
    pub fn save(&mut self, failure: &FailedRun) -> Result<ViolationRecord, String> {
        let FailedRun { seed, scenario, violation } = failure;
        let found_by = format!("{} seed {seed}", self.source_name);
        let name = format!("{}-{seed}-{}", self.source_name, violation.oracle);
        let file = self.dir.join(format!("{name}.ios"));
        write(&file, &scenario.with_explanation(&format!("Found by {found_by}: {violation}")))?;
        let mut small = None;
        if self.shrinks_left > 0 && self.shrunk_properties.insert((violation.oracle, violation.property())) {
            self.shrinks_left -= 1;
            small = save_shrunk(&self.dir.join(format!("{name}.small.ios")), failure)?;
        }
        let scenario = file.display().to_string();
        let small = small.map(|small| small.display().to_string());
        Ok(ViolationRecord { seed: *seed, oracle: violation.oracle.to_string(), scenario, small })
    }
}

fn save_shrunk(file: &Path, failure: &FailedRun) -> Result<Option<PathBuf>, String> {
    // The failure may not happen again if it was caused by nondeterminism.
    let Some(shrunk) = shrink(&failure.scenario, SHRINK_BUDGET_EVENTS, &mut workloads::new_world()) else {
        return Ok(None);
    };
    write(file, &shrunk.scenario.with_explanation(&shrunk.explanation(&format!("seed {}", failure.seed))))?;
    Ok(Some(file.to_path_buf()))
}

/// Writes a file and creates its directory if needed.
pub fn write(file: &Path, text: &str) -> Result<(), String> {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    let written = dir.map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(file, text));
    written.map_err(|error| format!("cannot save {}: {error}", file.display()))
}
