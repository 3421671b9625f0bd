//! Mutants (mutation testing): proves that the simulator finds known bugs.
//!
//! Each mutant is a file `sim/mutants/NAME.toml` ([`Spec`]): a description, the bug's history in real systems, the
//! source text to replace, and the oracles that must find the bug. `core/` therefore needs no hooks for injecting bugs.
//! If the text to replace no longer exists, the spec fails with an error; it cannot silently pass. Some specs are
//! *harmless*: they change the code without breaking any property. No oracle may fire for them, because an oracle that
//! fires for every change would prove nothing.
//!
//! The specs are applied to a copy of the source tree ([`WorkspaceCopy`]), and [`MutantBuilder`] builds the simulator
//! there. Most mutants share one build ([`switches`]). Then each mutant gets three campaigns on one processor core.
//! Each campaign starts at a different seed, and tries one seed after another until it finds the bug. A mutant may also
//! have a [`regression`] scenario.
//!
//! There are no mutants of the simulator itself, because each oracle already has a test that makes it fire. This module
//! does not check runs: the simulator is built with the bug, and reports the failing runs itself.

mod bench;
mod search;
mod spec;
mod switches;
mod table;
mod tree;
mod regression;

pub use bench::MutantBuilder;
pub use regression::scenario_files;
pub use search::{MutantSimulator, Trial};
pub use spec::{Spec, load, sample};
pub use table::{table, verdict};
pub use tree::WorkspaceCopy;

fn read(file: &std::path::Path) -> Result<String, String> {
    std::fs::read_to_string(file).map_err(|error| format!("cannot read {}: {error}", file.display()))
}
