//! Planted bugs (mutation testing): proves that the simulator finds known bugs.
//!
//! Each bug is a file `sim/planted/NAME.toml` ([`Spec`]): a description, its history in real systems, the source text
//! to replace, and the oracles that must find it. `core/` therefore contains no test code. If the text to replace no
//! longer exists, the spec fails with an error; it cannot silently pass. Some specs are *harmless*: they change the
//! code without breaking any property. No oracle may fire for them: an oracle that fires for every change would
//! prove nothing.
//!
//! One spec at a time is built in a copy of the source tree ([`Tree`]). The copy is kept between specs, so only changed
//! files are compiled again. Then [`Bench`] runs three campaigns on one processor core: each starts at a different seed
//! and runs seeds until it has found the bug.
//!
//! No bugs are planted in the simulator itself, because each oracle already has a test that makes it fire. This module
//! does not judge runs: the simulator is built with the bug, and reports the failing runs itself.

mod bench;
mod spec;
mod table;
mod tree;

pub use bench::{Bench, Trial};
pub use spec::{Spec, load, sample};
pub use table::{page, verdict};
pub use tree::Tree;
