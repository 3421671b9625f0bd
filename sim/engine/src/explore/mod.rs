//! A bounded exhaustive search over the real core: every order, loss, delay and repetition of messages, elections at
//! any time, and crashes at any write. This is explicit-state model checking, with the implementation as the model.
//!
//! ```text
//! setup     the cluster and the bounds              program: what members run, and what clients write
//! member    a node and its disk as one value, and its next states after an event    canonical: state equivalence
//! tables    each distinct member, message and step, computed once                   compare: tests the equivalence
//! search    breadth-first over all states of the cluster                            oracles: the checked properties
//! trail     the steps to a violation, as text       replay: runs and draws those steps
//! complete  a whole exploration of one setup
//! ```
//! Sent messages form a set that only grows: each can arrive at any time, any number of times, or never. So loss, delay
//! and repetition need no steps of their own. `docs/exploring.md` says how to use the search, and what the search
//! does not cover.

mod compare;
mod complete;
mod disk;
mod canonical;
mod oracles;
mod tables;
mod member;
mod program;
mod replay;
mod search;
mod setup;
#[cfg(test)]
mod tests;
mod trail;

pub use complete::{Explored, Limits, Verdict, explore};
pub use program::Program;
pub use replay::Replayed;
pub use setup::{Bounds, Setup};
pub use trail::{Trail, is_trail, parse_scenario_lines};
