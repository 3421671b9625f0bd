//! Setups that random workloads and faults almost never produce, although each is common in practice.

use super::{
    combinations::add,
    rare::has_long_timeouts,
    sampler::{Sampler, Substream},
};
use crate::scenario::{
    Action, Cluster, Command, Percent, Scenario, Target, Workload,
    faults::{Change, Crash, CrashKind, Downgrade, Inspect, Settings, Stop},
};
use iosdb_core::{Limits, Nanos, SYNTHETIC_FEATURE_LEVEL};

/// In a few scenarios, one member has the old binary, and is down when an operator tries to raise the feature level.
pub(super) fn raise_level_without_old_member(scenario: &mut Scenario) {
    let rng = &mut Sampler::substream(scenario.seed, Substream::Setups);
    if rng.range(0, 39) != 2 || has_long_timeouts(scenario) || scenario.cluster.initial_members().len() < 3 {
        return;
    }
    let run = scenario.run.0;
    let node = Target::Node(*rng.pick(&scenario.cluster.initial_members()));
    let downgraded_at = rng.uniform_nanos(run / 20, run / 5);
    let crashed_at = downgraded_at + rng.uniform_nanos(run / 10, run / 4);
    add(scenario, downgraded_at, Downgrade { node });
    add(scenario, downgraded_at, Stop { node, restart_after: Some(Nanos::millis(5)) });
    let crash_kind = CrashKind::power_loss_if(rng.coin());
    add(scenario, crashed_at, Crash { node, crash_kind, restart_after: Some(Nanos(run / 2)) });
    for _ in 0..3 {
        let settings = Settings { level: Some(SYNTHETIC_FEATURE_LEVEL), ..Settings::default() };
        add(scenario, crashed_at + rng.uniform_nanos(0, run / 2), Change { node: Target::Leader, settings });
    }
}

/// If the table of ended sessions is small, a copy of the first write arrives after its session has left that table.
pub(super) fn repeat_write_of_forgotten_session(scenario: &mut Scenario) {
    if scenario.cluster.options.limits.ended_sessions < Limits::DEFAULT.ended_sessions {
        let rng = &mut Sampler::substream(scenario.seed, Substream::Setups);
        let at = rng.uniform_nanos(scenario.run.0 * 3 / 4, scenario.run.0);
        add(scenario, at, Inspect { node: Target::Leader });
    }
}

/// Clients read more often than the leader sends heartbeats, and write nothing. Meanwhile a lease is abandoned. Only
/// the leader's own timers can then advance log time, and the lease must expire nevertheless.
///
/// The leader is several seconds old and the TTL is long, because otherwise the leader's first ticks would be enough.
pub(super) fn polling_scenario(rng: &mut Sampler, seed: u64) -> Scenario {
    let nodes = *rng.pick(&[1, 3, 3]);
    let cluster = Cluster { nodes, clients: 1, session_ttl: Nanos::secs(60), ..Cluster::default() };
    let granted_at = Nanos::millis(rng.range(2000, 3000));
    let ttl = Nanos::millis(rng.range(3000, 4000));
    let run = granted_at + ttl + cluster.options.election_timeout.times(4);
    let think_time = Nanos::millis(cluster.options.heartbeat.0 / 1_000_000 * rng.range(4, 8) / 10);
    let workload = Workload {
        ops: (run.0 / think_time.0) as u32,
        reads: Percent(100),
        think_time: (think_time, think_time),
        in_flight: 1,
        ..Workload::default()
    };
    let mut scenario = Scenario { cluster, workload, seed, run, ..Scenario::default() };
    let command = Command::parse(&format!("lease grant {ttl}")).expect("the command is valid");
    add(&mut scenario, granted_at.0, Action::Client { client: 0, command, expect: None });
    scenario
}
