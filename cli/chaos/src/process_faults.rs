//! Process faults: members are killed, paused or stopped.

use crate::{
    outcome::{FaultOutcome, RunError},
    test_cluster::{TestCluster, took_effect},
};
use iosdb_core::Nanos;
use rustix::process::Signal;
use std::os::unix::process::ExitStatusExt;

const SIGKILL: i32 = 9;
/// Shortest and longest time between a process's exit and its restart.
const DOWNTIME: (Nanos, Nanos) = (Nanos::millis(100), Nanos::millis(2500));
/// Shortest and longest pause: from less than one election timeout to several.
const PAUSE_DURATION: (Nanos, Nanos) = (Nanos::millis(300), Nanos::millis(3000));

/// Kills one member and restarts it.
pub fn kill(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let victim = cluster.describe_member(id);
    kill_member(cluster, id)?;
    let downtime = cluster.wait_between(DOWNTIME.0, DOWNTIME.1)?;
    cluster.start(id)?;
    took_effect(format!("{victim}, killed by SIGKILL, was down for {downtime}"))
}

/// Kills all members and restarts them.
pub fn kill_all(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    cluster.members.ids().try_for_each(|id| kill_member(cluster, id))?;
    let downtime = cluster.wait_between(DOWNTIME.0, DOWNTIME.1)?;
    cluster.members.ids().try_for_each(|id| cluster.start(id))?;
    took_effect(format!("all members, killed by SIGKILL, were down for {downtime}"))
}

/// Kills a member. It is a violation if the member had already exited.
pub fn kill_member(cluster: &mut TestCluster, id: u8) -> Result<(), RunError> {
    match cluster.members.get_mut(id).kill().and_then(|status| status.signal()) {
        Some(SIGKILL) => Ok(()),
        other => Err(RunError::Violation(format!("n{id} ended before it was killed (signal {other:?})"))),
    }
}

/// Pauses one member with SIGSTOP, and later resumes it.
pub fn pause(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let victim = cluster.describe_member(id);
    pause_member(cluster, id)?;
    let paused = cluster.wait_between(PAUSE_DURATION.0, PAUSE_DURATION.1);
    cluster.signal(id, Signal::CONT)?;
    took_effect(format!("{victim} was paused for {}", paused?))
}

pub fn pause_member(cluster: &mut TestCluster, id: u8) -> Result<(), RunError> {
    cluster.signal(id, Signal::STOP)?;
    cluster.require(Nanos::secs(5), &format!("n{id} is paused"), |cluster| process_state(cluster, id) == Some('T'))
}

/// The state of a process in `/proc`; `T` means paused.
fn process_state(cluster: &TestCluster, id: u8) -> Option<char> {
    let pid = cluster.members.get(id).pid()?.as_raw_nonzero();
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The field before the state is the process name in parentheses, which may contain any character.
    stat.rsplit_once(") ")?.1.chars().next()
}

/// Stops one member gracefully and restarts it.
pub fn stop(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let id = cluster.pick_member();
    let victim = cluster.describe_member(id);
    cluster.stop(id)?;
    let downtime = cluster.wait_between(DOWNTIME.0, DOWNTIME.1)?;
    cluster.start(id)?;
    took_effect(format!("{victim} stopped with exit code 0 and was down for {downtime}"))
}
