//! Reads from a member's log how long the steps of its event loop took.

use iosdb_harness::MemberProcess;
use serde_json::Value;
use std::fs;

/// The highest CPU time of a step. The member must run with `--log steps=debug`, which logs the steps of 5 ms or more.
pub fn longest_step_us(member: &MemberProcess) -> Option<u64> {
    let log = fs::read_to_string(&member.log_file).ok()?;
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let (time, line) =
        lines.filter_map(|line| Some((line["fields"]["processor_us"].as_u64()?, line))).max_by_key(|entry| entry.0)?;
    tracing::info!(member = member.id, processor_us = time, at = line["timestamp"].as_str(), "longest step");
    Some(time)
}
