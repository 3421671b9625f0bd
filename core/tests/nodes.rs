//! Tests of whole nodes in memory. They share one binary, so that the generic node is compiled and linked only once.

mod backups;
mod callers;
mod capacities;
mod false_peers;
mod forwarding;
mod golden;
mod levels;
mod lifecycle;
mod rare_orders;
mod users;
