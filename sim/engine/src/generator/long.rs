//! The profile `long`: an hour of simulated time in a cluster with the default timeouts.
//!
//! Clients work in five bursts. The quiet period after each burst is longer than the lifetimes of sessions and tokens,
//! and than the retention of history. `n0` is never restarted, so that any memory leak accumulates there.

use super::{
    cluster::{generate_clock_drifts, generate_workload},
    combinations::add,
    sampler::Sampler,
};
use crate::scenario::{
    Action, ClientId, Cluster, Endpoint, EtcdWorkload, Liveness, LockRequestKind, Percent, Scenario, Target, Workload,
    faults::{
        BitRot, BitRotPart, Blocked, Corruption, Crash, CrashClient, CrashKind, Disconnect, FillDisk, Inspect, Isolate,
        Partition, PartitionGroups, Pause, PauseClient, Stop, Transfer,
    },
};
use iosdb_core::{Nanos, NodeId};

const BURSTS: u64 = 5;
const BURST: Nanos = Nanos::secs(20);
/// From the start of one burst to the start of the next.
const PERIOD: Nanos = Nanos::secs(12 * 60);
const CLIENTS: u8 = 4;
const ETCD_CLIENTS: u8 = 2;

pub(super) fn long_scenario(rng: &mut Sampler, seed: u64) -> Scenario {
    let mut cluster = Cluster { nodes: *rng.pick(&[3, 3, 3, 3, 5]), clients: CLIENTS, ..Cluster::default() };
    // Only sizes are lowered, so that the log and the history are compacted as those of a busy cluster are.
    cluster.options.snapshot_interval = rng.range(100, 300);
    cluster.retention.small_bytes = 1000;
    cluster.history_bytes = 32 << 10;
    let mut scenario = Scenario {
        seed,
        clocks: generate_clock_drifts(rng, cluster.nodes),
        workload: generate_long_workload(rng, &cluster),
        cluster,
        run: PERIOD.times(BURSTS),
        // Long enough for every session to expire.
        liveness: Liveness::StableMembers { nodes: Vec::new(), within: Nanos::secs(300) },
        ..Scenario::default()
    };
    for burst in 0..BURSTS {
        for within in [BURST, BURST, PERIOD] {
            let at = PERIOD.0 * burst + rng.uniform_nanos(Nanos::secs(1).0, within.0 * 3 / 4);
            let fault = generate_short_fault(rng, &scenario.cluster);
            add(&mut scenario, at, fault);
        }
    }
    outlast_lifetimes(rng, &mut scenario);
    scenario
}

fn generate_long_workload(rng: &mut Sampler, cluster: &Cluster) -> Workload {
    let ops = rng.range(1000, 2000);
    let think = Nanos::millis(BURST.0 * BURSTS * 2 * u64::from(CLIENTS) / ops / 1_000_000);
    Workload {
        burst: BURST,
        quiet: Nanos(PERIOD.0 - BURST.0),
        keys: rng.range(200, 400) as u32,
        reads: Percent(30),
        stale: Percent(30),
        think_time: (Nanos::ZERO, think),
        in_flight: 1,
        watches: 1,
        lockers: rng.range(0, 2) as u8,
        lock_kind: *rng.pick(&[LockRequestKind::Lock, LockRequestKind::Election, LockRequestKind::Contender]),
        // Some holders refresh their lease for the whole hour.
        lease: *rng.pick(&[Nanos::ZERO, Nanos::ZERO, Nanos::secs(60)]),
        users: rng.coin(),
        archive: if rng.one_in(4) { Nanos::secs(2) } else { Nanos::ZERO },
        etcd: EtcdWorkload {
            clients: ETCD_CLIENTS,
            calls: 200,
            watch_requests: 100,
            lease_calls: 200,
            rare_calls: 50,
            buffer_bytes: 256,
            ..EtcdWorkload::default()
        },
        ..generate_workload(rng, cluster, BURST, ops)
    }
}

fn generate_short_fault(rng: &mut Sampler, cluster: &Cluster) -> Action {
    let duration = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(100).0, Nanos::secs(10).0)));
    let node = Target::Node(NodeId(rng.range(1, u64::from(cluster.nodes) - 1) as u8));
    match rng.range(0, 7) {
        0 | 1 => Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: duration }.into(),
        2 => Stop { node, restart_after: duration }.into(),
        3 => BitRot { node, part: BitRotPart::Body, index: None, corruption: Corruption::Bit }.into(),
        4 => Isolate { node: rng.fault_target(cluster.nodes), fault_duration: duration.into() }.into(),
        5 => Pause { node: rng.fault_target(cluster.nodes), fault_duration: duration.into() }.into(),
        6 => Transfer { node: Target::Leader, to: None }.into(),
        _ => Disconnect { client: ClientId(rng.range(0, u64::from(CLIENTS) - 1) as u8) }.into(),
    }
}

/// Adds the faults without which some timeouts would never expire.
fn outlast_lifetimes(rng: &mut Sampler, scenario: &mut Scenario) {
    let in_a_burst =
        |rng: &mut Sampler| PERIOD.0 * rng.range(1, BURSTS - 1) + rng.uniform_nanos(BURST.0 / 4, BURST.0 / 2);
    // A client crashes, so that its session expires.
    add(scenario, in_a_burst(rng), CrashClient { client: ClientId(CLIENTS - 1) });
    // A client stops reading its watch stream, so that the stream times out.
    let fault_duration = Some(scenario.cluster.gateway_limits.stall_timeout + BURST.times(2)).into();
    add(scenario, in_a_burst(rng), PauseClient { client: ClientId(ETCD_CLIENTS - 1), fault_duration });
    // A member with a full disk keeps the snapshot for a backup in memory, and must free it later.
    let at = in_a_burst(rng);
    let node = Target::Node(NodeId(0));
    add(scenario, at, FillDisk { node, blocked: Blocked(true), fault_duration: Some(Nanos::secs(2)).into() });
    add(scenario, at + Nanos::millis(1).0, Inspect { node });
    // All members lose their leader for longer than they trust their local copy of the permissions. The longer of the
    // two outages begins while requests are in progress.
    let outage = if rng.one_in(4) { PERIOD } else { scenario.cluster.options.durations.local_rights + BURST };
    let alone = scenario.cluster.members().into_iter().map(|id| vec![Endpoint::Node(id)]).collect();
    let partition = Partition { sides: PartitionGroups::new(alone, false), fault_duration: Some(outage).into() };
    add(scenario, in_a_burst(rng) - outage.0, partition);
}
