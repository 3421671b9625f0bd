//! Shortens the timeouts and retention periods that default to half a minute or more, so that they expire within a run.

use super::{combinations::add, sampler::Sampler};
use crate::choice::round_to_two_digits;
use crate::scenario::{
    Action, ClientId, Condition, Line, Scenario,
    faults::{Inspect, PauseClient},
};
use iosdb_core::Nanos;

/// Shortens each period with probability one third.
pub(super) fn shorten_durations(rng: &mut Sampler, Scenario { cluster, workload, .. }: &mut Scenario) {
    let mut shorten = |duration: &mut Nanos, millis_min| {
        if rng.one_in(3) {
            *duration = Nanos(rng.log_uniform_nanos(Nanos::millis(millis_min).0, Nanos::secs(1).0));
        }
    };
    let durations = &mut cluster.options.durations;
    shorten(&mut durations.clock_comparison, 700);
    shorten(&mut durations.idle_snapshot, 20);
    if workload.users {
        shorten(&mut durations.local_rights, 10);
    }
    if workload.etcd.clients > 0 {
        // The minimum exceeds the round trip of any client, because a healthy stream may need a round trip for each
        // step of its progress.
        shorten(&mut cluster.gateway_limits.stall_timeout, 200);
        shorten(&mut cluster.gateway_limits.wait_timeout, 20);
        match rng.range(0, 9) {
            0 => {
                cluster.retention.time = Nanos::millis(rng.range(500, 2000));
                cluster.retention.small_bytes = 1000;
            }
            1 => cluster.retention.store_bytes = rng.log_uniform(16_000, 64_000),
            _ => {}
        }
    }
}

/// Makes a client with a small window stop reading its watch stream, until after a shortened `stall_timeout`.
pub(super) fn stall_stream(rng: &mut Sampler, scenario: &mut Scenario) {
    let etcd = scenario.workload.etcd;
    let timeout = scenario.cluster.gateway_limits.stall_timeout;
    let run = scenario.run.0;
    if etcd.buffer_bytes > 0 && etcd.watch_requests > 0 && timeout.0 < run / 2 {
        let pause =
            PauseClient { client: ClientId(etcd.clients - 1), fault_duration: Some(Nanos(run / 4) + timeout).into() };
        add(scenario, rng.uniform_nanos(run / 4, run / 2), pause);
    }
}

/// Takes backups from members whose disks are full. Only such a member keeps a snapshot in memory.
pub(super) fn back_up_full_disks(rng: &mut Sampler, scenario: &mut Scenario) {
    for Line { condition, action } in scenario.plan.clone() {
        let (Condition::At(at), Action::FillDisk(fill)) = (condition, action) else { continue };
        let end = (at + fill.fault_duration.time.unwrap_or(scenario.run)).0.min(scenario.run.0);
        for _ in 0..rng.range(0, 3) {
            add(
                scenario,
                at.0 + round_to_two_digits(rng.range(0, end.saturating_sub(at.0))),
                Inspect { node: fill.node },
            );
        }
    }
}
