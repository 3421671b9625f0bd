//! The faults that are generated one by one, independently of each other.

use super::{
    faults::RandomFaults,
    links::{generate_clog, generate_partition},
    sampler::Sampler,
};
use crate::scenario::{
    Action, ClientId, Cluster, FaultDuration, Flap, Target,
    faults::{
        Blocked, ClockShift, CloseClient, Component, Crash, CrashAll, CrashClient, CrashKind, Disconnect, FailDisk,
        FillDisk, FlipBit, Inspect, Jump, Outbid, Pause, PauseClient, Ppm, ReportWrongHashes, Round, Skew, SlowDown,
        Stop, Transfer,
    },
};
use iosdb_core::{Nanos, NodeId, Time};

/// Adds random faults of every kind. Add new kinds at the end, so that the other faults of each seed stay the same.
pub(super) fn add_single_faults(random_faults: &mut RandomFaults<'_>) {
    add_crashes(random_faults);
    add_pauses(random_faults);
    add_partitions(random_faults);
    add_clogs(random_faults);
    add_slowdowns(random_faults);
    add_disk_errors(random_faults);
    add_full_disks(random_faults);
    add_clock_skews(random_faults);
    add_client_faults(random_faults);
    add_clock_jumps(random_faults);
    add_inspections(random_faults);
    add_wrong_hashes(random_faults);
    add_high_views(random_faults);
    add_bit_flips(random_faults);
}

fn add_crashes(random_faults: &mut RandomFaults<'_>) {
    for (is_enabled, is_power_loss) in
        [(random_faults.kinds.process_crashes, false), (random_faults.kinds.power_losses, true)]
    {
        random_faults.add_several(is_enabled, 4, |rng, cluster, duration| {
            generate_crash(rng, cluster, CrashKind::power_loss_if(is_power_loss), duration)
        });
    }
}

/// A crash, a stop, or a leadership transfer. If only one node goes down, then with probability 1/16 no restart is
/// scheduled. The node then stays down permanently, unless it is a stable member (one that must work in the liveness
/// phase). A stable member stays down only until that phase begins.
fn generate_crash(rng: &mut Sampler, cluster: &Cluster, crash_kind: CrashKind, duration: Nanos) -> Action {
    let nodes = cluster.nodes;
    let duration = if rng.one_in(16) { None } else { Some(duration) };
    if rng.one_in(6) {
        CrashAll { crash_kind, restart_after: duration.or(Some(Nanos::millis(50))) }.into()
    } else if rng.one_in(4) {
        Stop { node: if rng.coin() { Target::Leader } else { rng.fault_target(nodes) }, restart_after: duration }.into()
    } else if rng.one_in(6) {
        let to = rng.coin().then(|| NodeId(rng.range(0, u64::from(nodes) - 1) as u8));
        Transfer { node: Target::Leader, to }.into()
    } else {
        Crash { node: rng.fault_target(nodes), crash_kind, restart_after: duration }.into()
    }
}

fn add_pauses(random_faults: &mut RandomFaults<'_>) {
    random_faults.add_several(random_faults.kinds.pauses, 4, |rng, cluster, duration| {
        Pause { node: rng.fault_target(cluster.nodes), fault_duration: Some(duration).into() }.into()
    });
}

fn add_partitions(random_faults: &mut RandomFaults<'_>) {
    let is_enabled = random_faults.kinds.partitions && random_faults.scenario.cluster.nodes > 1;
    random_faults.add_several(is_enabled, 4, |rng, cluster, duration| generate_partition(rng, cluster.nodes, duration));
}

fn add_clogs(random_faults: &mut RandomFaults<'_>) {
    let is_enabled = random_faults.kinds.clogs && random_faults.scenario.cluster.nodes > 1;
    random_faults.add_several(is_enabled, 4, generate_clog);
}

fn add_slowdowns(random_faults: &mut RandomFaults<'_>) {
    random_faults.add_several(random_faults.kinds.slow, 3, |rng, cluster, duration| {
        let node = rng.fault_target(cluster.nodes);
        let component = if rng.coin() { Component::Disk } else { Component::Links };
        let delay = Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, Nanos::millis(200).0));
        SlowDown { node, component, delay, fault_duration: Some(duration).into() }.into()
    });
}

fn add_disk_errors(random_faults: &mut RandomFaults<'_>) {
    // At most two errors: three failed reads of one block would count as a corrupt snapshot and exceed the fault
    // budget.
    random_faults.add_several(random_faults.kinds.disk_errors, 2, |rng, cluster, duration| {
        FailDisk { node: rng.fault_target(cluster.nodes), restart_after: Some(duration) }.into()
    });
}

fn add_full_disks(random_faults: &mut RandomFaults<'_>) {
    random_faults.add_several(random_faults.kinds.full_disks, 3, |rng, cluster, duration| {
        let node = rng.fault_target(cluster.nodes);
        FillDisk { node, blocked: Blocked(rng.coin()), fault_duration: Some(duration).into() }.into()
    });
}

fn add_clock_skews(random_faults: &mut RandomFaults<'_>) {
    random_faults.add_several(random_faults.kinds.clocks, 2, |rng, cluster, _| {
        let node = Target::Node(NodeId(rng.range(0, u64::from(cluster.nodes) - 1) as u8));
        Skew { node, ppm: Ppm(rng.range(0, 1000) as i32 - 500) }.into()
    });
}

/// Pauses, disconnects, closes or crashes clients.
fn add_client_faults(random_faults: &mut RandomFaults<'_>) {
    random_faults.add_several(random_faults.kinds.clients, 4, |rng, cluster, duration| {
        let client = ClientId(rng.range(0, u64::from(cluster.clients) - 1) as u8);
        match rng.range(0, 3) {
            0 => PauseClient { client, fault_duration: Some(duration).into() }.into(),
            1 => Disconnect { client }.into(),
            2 => CloseClient { client }.into(),
            _ => CrashClient { client }.into(),
        }
    });
}

/// Adds clock faults: forward jumps, backward jumps (the node's time then stands still), recurring jumps, and pauses
/// after which the clock has advanced much further than the pause took.
fn add_clock_jumps(random_faults: &mut RandomFaults<'_>) {
    if !random_faults.kinds.clock_jumps {
        return;
    }
    let run = random_faults.scenario.run.0;
    let nodes = random_faults.scenario.cluster.nodes;
    for _ in 0..random_faults.rng.range(1, 3) {
        let rng = &mut *random_faults.rng;
        let at = Time(rng.uniform_nanos(0, run * 9 / 10));
        let node = Target::Node(NodeId(rng.range(0, u64::from(nodes) - 1) as u8));
        let forward_shift = ClockShift {
            backward: false,
            distance: Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, Nanos::secs(20).0)),
        };
        let distance = Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, run / 2));
        let fault_time = Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, Nanos::millis(200).0));
        let backward =
            |distance, fault_duration| Jump { node, shift: ClockShift { backward: true, distance }, fault_duration };
        let jump = match rng.range(0, 5) {
            0..=1 => Jump { node, shift: forward_shift, fault_duration: FaultDuration::default() },
            2..=3 => backward(distance, rng.coin().then_some(fault_time).into()),
            4 => {
                let times = rng.log_uniform(2, 16) as u32;
                let flap = Flap { times, gap: Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, fault_time.0)) };
                let fault_duration = FaultDuration { time: Some(fault_time), flap: Some(flap) };
                Jump { node, shift: ClockShift { backward: rng.coin(), distance }, fault_duration }
            }
            _ => {
                random_faults.add(at, Pause { node, fault_duration: Some(fault_time).into() });
                Jump { node, shift: forward_shift, fault_duration: FaultDuration::default() }
            }
        };
        random_faults.add(at, jump);
    }
}

fn add_inspections(random_faults: &mut RandomFaults<'_>) {
    let is_enabled = random_faults.rng.one_in(4);
    random_faults
        .add_several(is_enabled, 3, |rng, cluster, _| Inspect { node: rng.fault_target(cluster.nodes) }.into());
}

/// Makes a member report wrong state hashes. Members compare their states only at every 64th index, so a short fault
/// could go unnoticed. The fault therefore lasts until the member heals.
fn add_wrong_hashes(random_faults: &mut RandomFaults<'_>) {
    if random_faults.rng.one_in(6) {
        let at = Time(random_faults.rng.uniform_nanos(0, random_faults.scenario.run.0 / 2));
        let node = random_faults.rng.fault_target(random_faults.scenario.cluster.nodes);
        random_faults.add(at, ReportWrongHashes { node, fault_duration: FaultDuration::default() });
    }
}

/// Raises the cluster's round (the number in a view) to just below a power of two, so that the next elections take the
/// round past that power of two.
fn add_high_views(random_faults: &mut RandomFaults<'_>) {
    if random_faults.rng.one_in(8) {
        let bits = *random_faults.rng.pick(&[7, 8, 14, 16, 31, 32, 40]);
        let at = Time(random_faults.rng.uniform_nanos(0, random_faults.scenario.run.0 / 2));
        let round = Round((1 << bits) - random_faults.rng.range(1, 3));
        random_faults.add(at, Outbid { round });
    }
}

fn add_bit_flips(random_faults: &mut RandomFaults<'_>) {
    let is_enabled = random_faults.kinds.process_crashes && random_faults.rng.one_in(3);
    random_faults
        .add_several(is_enabled, 3, |rng, cluster, _| FlipBit { node: rng.fault_target(cluster.nodes) }.into());
}
