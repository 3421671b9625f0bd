//! Tests of whole nodes in memory. They are one binary, so that the generic node is compiled and linked once.

mod callers;
mod forwarding;
mod golden;
mod levels;
