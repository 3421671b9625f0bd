//! The simulator as a library: generates scenarios, runs them against the real node, checks them, and explains
//! failures.

pub mod choice;
pub mod coverage;
pub mod diagram;
pub mod explore;
pub mod generator;
pub mod ghost;
pub mod guard;
pub mod oracle;
pub mod outcome;
pub mod scenario;
pub mod shrink;
pub mod simulation;
pub mod story;
mod subject;
pub mod sweep;
pub mod world;
