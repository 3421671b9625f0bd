//! Generates the actions of operators, both intended ones and mistakes. Each action is generated for any kind of
//! scenario, and independently of the other actions.

use super::{
    combinations::add,
    rare::has_long_timeouts,
    sampler::{Sampler, Substream},
};
use crate::scenario::{
    Action, Condition, Override, Scenario, Target, Trigger,
    faults::{AutoReplace, BitRot, ClockShift, CloneMember, CopiedFiles, SetDate},
};
use iosdb_core::{Index, Nanos, NodeSet, backup::RESTORE_GAP};

pub(super) fn add_operators(scenario: &mut Scenario) {
    let rng = &mut Sampler::substream(scenario.seed, Substream::Operators);
    if rng.coin() && !has_long_timeouts(scenario) {
        lose_disk(rng, scenario);
    }
    if rng.one_in(4) {
        let at = time_after_start(rng, scenario);
        let node = rng.fault_target(scenario.cluster.nodes);
        add(scenario, at, CloneMember { node, files: CopiedFiles(false) });
    }
    if rng.one_in(4) {
        (0..rng.range(1, 2)).for_each(|_| set_wrong_wall_clocks(rng, scenario));
    }
    if rng.one_in(4) {
        scenario.cluster.wall_clocks = true;
        scenario.workload.archive = Nanos::millis((scenario.run.0 / Nanos::millis(30).0).clamp(20, 150));
        scenario.workload.archive_faults = !rng.one_in(3);
    }
    scenario.workload.undo = rng.coin();
    scenario.workload.revert = scenario.workload.undo && rng.coin();
    let rng = &mut Sampler::substream(scenario.seed, Substream::RestoredBackup);
    if rng.one_in(6) {
        start_from_backup(rng, scenario);
    }
}

/// Usually lets the seed choose the arguments of tools and calls, and the gateway's limits on those arguments.
pub(super) fn vary_arguments(scenario: &mut Scenario) {
    let rng = &mut Sampler::substream(scenario.seed, Substream::Arguments);
    scenario.workload.varies_arguments = !rng.one_in(4);
    if scenario.workload.varies_arguments && scenario.workload.etcd.clients > 0 && rng.one_in(3) {
        let limits = &mut scenario.cluster.gateway_limits;
        // Random transactions, with their nested ones, stay below the lowest of these limits.
        limits.transaction_operations_max = rng.log_uniform(32, 256) as usize;
        limits.lease_ttl_min = Nanos::secs(rng.range(1, 2));
    }
}

/// A time at which a cluster usually has had its first leader.
pub(super) fn time_after_start(rng: &mut Sampler, scenario: &Scenario) -> u64 {
    let run = scenario.run.0;
    rng.uniform_nanos((2 * scenario.cluster.options.election_timeout.0).min(run / 2), run * 8 / 10)
}

fn lose_disk(rng: &mut Sampler, scenario: &mut Scenario) {
    let at = time_after_start(rng, scenario);
    let timeout = scenario.cluster.options.election_timeout.0;
    let stable = scenario.stable_members();
    let configurations = scenario.configurations().expect("the changes are valid");
    let mut expendable = scenario.cluster.initial_members();
    expendable.retain(|id| {
        let has_quorums_without = |quorums: &iosdb_core::QuorumSystem| {
            quorums.has_phase1_quorum(quorums.members().without(*id))
                && quorums.has_phase2_quorum(quorums.members().without(*id))
        };
        (stable.len() == usize::from(scenario.cluster.nodes) || !stable.contains(id))
            && configurations.iter().all(|configuration| has_quorums_without(configuration.quorums()))
    });
    if expendable.is_empty() {
        return;
    }
    let node = *rng.pick(&expendable);
    add(
        scenario,
        at,
        AutoReplace { node: Target::Node(node), after: Nanos(rng.log_uniform_nanos(timeout / 8, timeout * 4)) },
    );
}

/// Sets the time of day wrong on all machines, as a bad time server does, or on some.
fn set_wrong_wall_clocks(rng: &mut Sampler, scenario: &mut Scenario) {
    scenario.cluster.wall_clocks = true;
    let at = time_after_start(rng, scenario);
    let members = scenario.cluster.members();
    let hits_all = rng.coin();
    let nodes =
        members.iter().copied().filter(|_| hits_all || rng.coin()).collect::<NodeSet>().with(*rng.pick(&members));
    let shift = ClockShift { backward: rng.coin(), distance: Nanos::secs(rng.log_uniform(1, 3600)) };
    let fault_duration = Some(Nanos(rng.log_uniform_nanos(scenario.run.0 / 16, scenario.run.0))).into();
    add(scenario, at, SetDate { shift, nodes, fault_duration });
}

/// Starts the cluster from a backup. The log of a restored cluster begins at a high index, so the indexes that faults
/// refer to are shifted by the same amount.
fn start_from_backup(rng: &mut Sampler, scenario: &mut Scenario) {
    scenario.cluster.restored = true;
    scenario.workload.backup_keys = rng.coin();
    scenario.workload.backup_requests = if rng.one_in(4) { 0 } else { rng.log_uniform(4, 64) as u32 };
    scenario.cluster.drops_leases = rng.one_in(3);
    for line in &mut scenario.plan {
        if let Condition::Event(Trigger { index: Some(index), .. }) = &mut line.condition {
            *index += RESTORE_GAP;
        }
        if let Action::BitRot(BitRot { index: Some(Index(index)), .. }) = &mut line.action {
            *index += RESTORE_GAP;
        }
    }
    for entry in &mut scenario.overrides {
        if let Override::Message { index: Some(index), .. } = entry {
            *index += RESTORE_GAP;
        }
    }
}
