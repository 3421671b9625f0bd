//! Clusters in which all links, disks or processors are slow, from the start or suddenly.

use super::{
    cluster::{generate_cluster, generate_workload},
    combinations::add,
    extend_timeouts,
    sampler::Sampler,
};
use crate::{
    choice::round_to_two_digits,
    oracles::availability::Tolerance,
    scenario::{
        Cluster, FaultDuration, Flap, Liveness, Scenario, Target,
        faults::{Component, Crash, CrashKind, Isolate, Pause, SlowDown, Stop, Transfer},
    },
};
use iosdb_core::Nanos;

/// A cluster that stays slow for longer than the promised bounds, and loses its leader meanwhile.
pub(super) fn slow_scenario(rng: &mut Sampler, seed: u64) -> Scenario {
    let mut cluster = generate_cluster(rng, seed);
    if rng.coin() {
        cluster = Cluster { nodes: *rng.pick(&[3, 5]), ..Cluster::default() };
    }
    let timeout = cluster.options.election_timeout;
    let mut scenario = Scenario { seed, cluster, run: Nanos::FOREVER, ..Scenario::default() };
    let start = if rng.coin() { 0 } else { rng.uniform_nanos(timeout.0, timeout.0 * 4) };
    for _ in 0..rng.range(1, 2) {
        if rng.one_in(4) {
            slow_down_processors(rng, &mut scenario, start);
            break;
        }
        slow_down_members(rng, &mut scenario, start, None);
    }
    let step = Tolerance::slow(&scenario).step;
    scenario.run = Nanos(start) + step.times(16);
    let at = start + rng.uniform_nanos(step.0 * 3, step.0 * 6);
    let node = Target::Leader;
    let after = rng.coin().then(|| Nanos(rng.uniform_nanos(timeout.0, step.0 * 2)));
    match rng.range(0, 4) {
        0 => add(&mut scenario, at, Transfer { node, to: None }),
        1 => add(&mut scenario, at, Stop { node, restart_after: after }),
        2 => add(&mut scenario, at, Isolate { node, fault_duration: after.into() }),
        _ => add(
            &mut scenario,
            at,
            Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: after },
        ),
    }
    let cluster = &mut scenario.cluster;
    cluster.client_retry = step;
    cluster.client_deadline = step.times(8);
    cluster.session_ttl = step.times(16);
    let ops = rng.log_uniform(16, 300);
    scenario.workload = generate_workload(rng, &scenario.cluster, scenario.run, ops);
    scenario.liveness = Liveness::StableMembers { nodes: Vec::new(), within: Nanos::secs(30) + step.times(8) };
    extend_timeouts(&mut scenario, true);
    scenario
}

/// Makes all members slow for a while, among the other faults and features of a scenario.
pub(super) fn add_slow_period(rng: &mut Sampler, scenario: &mut Scenario) {
    let half = scenario.run.0 / 2;
    let start = rng.uniform_nanos(half / 8, half);
    let duration = rng.uniform_nanos(half / 4, half * 3 / 4);
    slow_down_members(rng, scenario, start, Some(Nanos(duration)));
}

/// Slows the links or the disks of all members, up to the limits that Ios promises to tolerate: with default settings,
/// a round trip of 2 s and a sync of 5 s.
fn slow_down_members(rng: &mut Sampler, scenario: &mut Scenario, start: u64, duration: Option<Nanos>) {
    let timeout = scenario.cluster.options.election_timeout.0;
    // The delay of links applies four times per round trip: at each of the two members, once in each direction.
    let (component, longest) = *rng.pick(&[(Component::Links, timeout), (Component::Disk, timeout * 10)]);
    let slowest = rng.log_uniform_nanos(timeout / 6, longest).min(duration.map_or(u64::MAX, |duration| duration.0));
    let fastest = slowest / rng.pick(&[1, 1, 2, 20]);
    for node in scenario.cluster.members() {
        let delay = Nanos(round_to_two_digits(rng.range(fastest, slowest)));
        add(scenario, start, SlowDown { node: Target::Node(node), component, delay, fault_duration: duration.into() });
    }
}

/// Each process runs for only a part of each period, as in a container that has used up its quota.
fn slow_down_processors(rng: &mut Sampler, scenario: &mut Scenario, start: u64) {
    let timeout = scenario.cluster.options.election_timeout.0;
    let pause = rng.log_uniform_nanos(timeout / 6, timeout * 3 / 2);
    let flap = Flap { times: 200, gap: Nanos(rng.uniform_nanos(pause / 8, pause)) };
    let fault_duration = FaultDuration { time: Some(Nanos(pause)), flap: Some(flap) };
    let spread = rng.range(0, 1);
    for node in scenario.cluster.members() {
        let at = start + rng.uniform_nanos(1, pause) * spread;
        add(scenario, at, Pause { node: Target::Node(node), fault_duration });
    }
}
