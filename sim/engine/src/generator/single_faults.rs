//! The faults that are generated one by one, independently of each other.

use super::{
    faults::RandomFaults,
    links::{clog, partition},
    sampler::Sampler,
};
use crate::scenario::{
    Action, ClientId, Cluster, FaultDuration, Flap, Target,
    faults::{
        Blocked, CloseClient, Component, Crash, CrashAll, CrashClient, Disconnect, FailDisk, FillDisk, Flip, Inspect,
        Jump, Miscount, Outbid, Pause, PauseClient, Power, Ppm, Round, Shift, Skew, SlowDown, Stop, Transfer,
    },
};
use iosdb_core::{Nanos, NodeId, Time};

/// Adds random faults of every kind. Add new kinds at the end, so that the other faults of each seed stay the same.
pub(super) fn single_faults(random: &mut RandomFaults<'_>) {
    crashes(random);
    pauses(random);
    partitions(random);
    clogs(random);
    slowdowns(random);
    disk_errors(random);
    full_disks(random);
    skews(random);
    client_faults(random);
    clock_jumps(random);
    inspections(random);
    wrong_hashes(random);
    high_views(random);
    flipped_bits(random);
}

fn crashes(random: &mut RandomFaults<'_>) {
    for (is_enabled, power) in [(random.kinds.processes, false), (random.kinds.power, true)] {
        random.add_several(is_enabled, 4, |rng, cluster, duration| crash(rng, cluster, Power(power), duration));
    }
}

/// A crash, a stop, or a leadership transfer. If only one node goes down, then with probability 1/16 no restart is
/// scheduled. The node then stays down permanently, unless it is a stable member (one that must work in the liveness
/// phase). A stable member stays down only until that phase begins.
fn crash(rng: &mut Sampler, cluster: &Cluster, power: Power, duration: Nanos) -> Action {
    let nodes = cluster.nodes;
    let duration = if rng.one_in(16) { None } else { Some(duration) };
    if rng.one_in(6) {
        CrashAll { power, restart_after: duration.or(Some(Nanos::millis(50))) }.into()
    } else if rng.one_in(4) {
        Stop { node: if rng.coin() { Target::Leader } else { rng.fault_target(nodes) }, restart_after: duration }.into()
    } else if rng.one_in(6) {
        let to = rng.coin().then(|| NodeId(rng.range(0, u64::from(nodes) - 1) as u8));
        Transfer { node: Target::Leader, to }.into()
    } else {
        Crash { node: rng.fault_target(nodes), power, restart_after: duration }.into()
    }
}

fn pauses(random: &mut RandomFaults<'_>) {
    random.add_several(random.kinds.pauses, 4, |rng, cluster, duration| {
        Pause { node: rng.fault_target(cluster.nodes), fault_duration: Some(duration).into() }.into()
    });
}

fn partitions(random: &mut RandomFaults<'_>) {
    let is_enabled = random.kinds.partitions && random.scenario.cluster.nodes > 1;
    random.add_several(is_enabled, 4, |rng, cluster, duration| partition(rng, cluster.nodes, duration));
}

fn clogs(random: &mut RandomFaults<'_>) {
    let is_enabled = random.kinds.clogs && random.scenario.cluster.nodes > 1;
    random.add_several(is_enabled, 4, clog);
}

fn slowdowns(random: &mut RandomFaults<'_>) {
    random.add_several(random.kinds.slow, 3, |rng, cluster, duration| {
        let node = rng.fault_target(cluster.nodes);
        let component = if rng.coin() { Component::Disk } else { Component::Links };
        let delay = Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, Nanos::millis(200).0));
        SlowDown { node, component, delay, fault_duration: Some(duration).into() }.into()
    });
}

fn disk_errors(random: &mut RandomFaults<'_>) {
    // At most two errors: three failed reads of one block would count as a corrupt snapshot and exceed the fault
    // budget.
    random.add_several(random.kinds.disk_errors, 2, |rng, cluster, duration| {
        FailDisk { node: rng.fault_target(cluster.nodes), restart_after: Some(duration) }.into()
    });
}

fn full_disks(random: &mut RandomFaults<'_>) {
    random.add_several(random.kinds.full_disks, 3, |rng, cluster, duration| {
        let node = rng.fault_target(cluster.nodes);
        FillDisk { node, blocked: Blocked(rng.coin()), fault_duration: Some(duration).into() }.into()
    });
}

fn skews(random: &mut RandomFaults<'_>) {
    random.add_several(random.kinds.clocks, 2, |rng, cluster, _| {
        let node = Target::Node(NodeId(rng.range(0, u64::from(cluster.nodes) - 1) as u8));
        Skew { node, ppm: Ppm(rng.range(0, 1000) as i32 - 500) }.into()
    });
}

/// Pauses, disconnects, closes or crashes clients.
fn client_faults(random: &mut RandomFaults<'_>) {
    random.add_several(random.kinds.clients, 4, |rng, cluster, duration| {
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
fn clock_jumps(random: &mut RandomFaults<'_>) {
    if !random.kinds.clock_jumps {
        return;
    }
    let run = random.scenario.run.0;
    let nodes = random.scenario.cluster.nodes;
    for _ in 0..random.rng.range(1, 3) {
        let rng = &mut *random.rng;
        let at = Time(rng.uniform_nanos(0, run * 9 / 10));
        let node = Target::Node(NodeId(rng.range(0, u64::from(nodes) - 1) as u8));
        let forward_shift =
            Shift { backward: false, distance: Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, Nanos::secs(20).0)) };
        let distance = Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, run / 2));
        let fault_time = Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, Nanos::millis(200).0));
        let backward =
            |distance, fault_duration| Jump { node, shift: Shift { backward: true, distance }, fault_duration };
        let jump = match rng.range(0, 5) {
            0..=1 => Jump { node, shift: forward_shift, fault_duration: FaultDuration::default() },
            2..=3 => backward(distance, rng.coin().then_some(fault_time).into()),
            4 => {
                let times = rng.log_uniform(2, 16) as u32;
                let flap = Flap { times, gap: Nanos(rng.log_uniform_nanos(Nanos::millis(1).0, fault_time.0)) };
                let fault_duration = FaultDuration { time: Some(fault_time), flap: Some(flap) };
                Jump { node, shift: Shift { backward: rng.coin(), distance }, fault_duration }
            }
            _ => {
                random.add(at, Pause { node, fault_duration: Some(fault_time).into() });
                Jump { node, shift: forward_shift, fault_duration: FaultDuration::default() }
            }
        };
        random.add(at, jump);
    }
}

fn inspections(random: &mut RandomFaults<'_>) {
    let is_enabled = random.rng.one_in(4);
    random.add_several(is_enabled, 3, |rng, cluster, _| Inspect { node: rng.fault_target(cluster.nodes) }.into());
}

/// Makes a member report wrong state hashes. Members compare their states only at every 64th index, so a short fault
/// could go unnoticed. The fault therefore lasts until the member heals.
fn wrong_hashes(random: &mut RandomFaults<'_>) {
    if random.rng.one_in(6) {
        let at = Time(random.rng.uniform_nanos(0, random.scenario.run.0 / 2));
        let node = random.rng.fault_target(random.scenario.cluster.nodes);
        random.add(at, Miscount { node, fault_duration: FaultDuration::default() });
    }
}

/// Raises the cluster's round (the number in a view) to just below a power of two, so that the next elections take the
/// round past that power of two.
fn high_views(random: &mut RandomFaults<'_>) {
    if random.rng.one_in(8) {
        let bits = *random.rng.pick(&[7, 8, 14, 16, 31, 32, 40]);
        let at = Time(random.rng.uniform_nanos(0, random.scenario.run.0 / 2));
        let round = Round((1 << bits) - random.rng.range(1, 3));
        random.add(at, Outbid { round });
    }
}

fn flipped_bits(random: &mut RandomFaults<'_>) {
    let is_enabled = random.kinds.processes && random.rng.one_in(3);
    random.add_several(is_enabled, 3, |rng, cluster, _| Flip { node: rng.fault_target(cluster.nodes) }.into());
}
