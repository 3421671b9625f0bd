//! An exhaustive search of the rules for starts, takeovers and restores. `docs/testing/recovery-search.md` has the
//! guarantees, their limits and the figures.
//!
//! The search runs the product's own gate, startup, takeover and diagnosis code over an abstract log.
//!
//! | module | contents |
//! | --- | --- |
//! | `action` | what an operator can do, and what can fail |
//! | `world`, `member` | the machines, the network and the abstract log, and the effect of each action |
//! | `rules` | the calls into the core, and the only code that depends on the mechanism |
//! | `ghost` | what has really happened |
//! | `world::guarantees`, `way_out` | the invariants, which never read the metadata of the mechanism |
//! | `search` | the breadth-first search and its symmetry reduction |
//! | `tier` | the searches of CI and of the night, and the limits that they are expected to find |

mod action;
mod ghost;
mod hashing;
mod ids;
mod member;
mod rules;
mod search;
mod tier;
mod violation;
mod way_out;
mod world;

pub use action::Topic;
pub use ids::MACHINES_MAX;
pub use search::{Bounds, Outcome, search};
pub use tier::Tier;
pub use violation::Violation;
