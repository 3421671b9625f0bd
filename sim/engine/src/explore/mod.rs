//! A bounded exhaustive search over the real core. The search delivers messages in every order, and loses, delays or
//! repeats them. It starts elections at any time, and crashes members at any write. This is explicit-state model
//! checking, with the implementation as the model.
//!
//! ```text
//! setup      the cluster, and the bounds of the search
//! program    the service that members run, and the writes that clients send
//! member     a node and its disk as one value, and its possible states after an event
//! disk       the disk of a member
//! canonical  the canonical form of a node, which decides whether two states count as equal
//! compare    checks that states which count as equal behave alike
//! tables     stores each distinct member state, message and step once
//! search     the breadth-first search over all states of the cluster
//! oracles    the checked properties
//! trail      the steps to a violation, as text
//! replay     runs the steps of a trail, and records a trace of them
//! complete   a whole exploration of one setup
//! ```
//! Sent messages form a set that only grows: each can arrive at any time, any number of times, or never. So loss, delay
//! and repetition need no steps of their own. `docs/testing/simulator.md` says how to use the search, and what the
//! search does not cover.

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
