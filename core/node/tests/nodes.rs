//! Tests of whole nodes in memory. They share one binary, so that the generic node is compiled and linked only once.

mod absences;
mod availability;
mod backups;
mod callers;
mod capacities;
mod changes;
mod clocks;
mod divergence;
mod downloads;
mod false_peers;
mod fixture;
mod forwarding;
mod golden;
mod guards;
mod levels;
mod lifecycle;
mod rare_orders;
mod replays;
mod requests;
mod restores;
mod salvage;
mod scrub;
mod snapshot_memory;
mod space;
mod transfers;
mod users;
