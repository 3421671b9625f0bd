//! What operators do to a cluster, by design or by mistake. Each part is drawn for any kind of scenario, and
//! independently of the other parts.

use super::{
    combinations::add,
    draw::{Draw, Substream},
    rare::has_long_timeouts,
};
use crate::scenario::{
    Action, Condition, Override, Scenario, Target, Trigger,
    faults::{AutoReplace, CloneMember, Rot, SetDate, Shift},
};
use iosdb_core::{Index, NodeSet, Nanos, backup::RESTORE_GAP};

pub(super) fn add_operators(scenario: &mut Scenario) {
    let draw = &mut Draw::substream(scenario.seed, Substream::Operators);
    if draw.coin() && !has_long_timeouts(scenario) {
        lose_disk(draw, scenario);
    }
    if draw.one_in(4) {
        let (at, node) = (time_after_start(draw, scenario), draw.fault_target(scenario.cluster.nodes));
        add(scenario, at, CloneMember { node });
    }
    if draw.one_in(4) {
        (0..draw.range(1, 2)).for_each(|_| set_date(draw, scenario));
    }
    if draw.one_in(4) {
        scenario.cluster.wall_clocks = true;
        scenario.workload.archive = Nanos::millis((scenario.run.0 / Nanos::millis(30).0).clamp(20, 150));
        scenario.workload.archive_faults = !draw.one_in(3);
    }
    scenario.workload.undo = draw.coin();
    let draw = &mut Draw::substream(scenario.seed, Substream::RestoredBackup);
    if draw.one_in(6) {
        start_from_backup(draw, scenario);
    }
}

/// A time at which a cluster usually has had its first leader.
fn time_after_start(draw: &mut Draw, scenario: &Scenario) -> u64 {
    let run = scenario.run.0;
    draw.uniform_nanos((2 * scenario.cluster.options.election_timeout.0).min(run / 2), run * 8 / 10)
}

fn lose_disk(draw: &mut Draw, scenario: &mut Scenario) {
    let (at, timeout) = (time_after_start(draw, scenario), scenario.cluster.options.election_timeout.0);
    let (stable, configurations) =
        (scenario.stable_members(), scenario.configurations().expect("the changes are valid"));
    let mut expendable = scenario.cluster.initial_members();
    expendable.retain(|id| {
        let has_quorums_without = |it: &iosdb_core::QuorumSystem| {
            it.has_phase1_quorum(it.members().without(*id)) && it.has_phase2_quorum(it.members().without(*id))
        };
        (stable.len() == usize::from(scenario.cluster.nodes) || !stable.contains(id))
            && configurations.iter().all(|it| has_quorums_without(it.quorums()))
    });
    if expendable.is_empty() {
        return;
    }
    let node = *draw.pick(&expendable);
    add(
        scenario,
        at,
        AutoReplace { node: Target::Node(node), after: Nanos(draw.log_uniform_nanos(timeout / 8, timeout * 4)) },
    );
}

/// Sets the time of day wrong on all machines, as a bad time server does, or on some.
fn set_date(draw: &mut Draw, scenario: &mut Scenario) {
    scenario.cluster.wall_clocks = true;
    let (at, members, hits_all) = (time_after_start(draw, scenario), scenario.cluster.members(), draw.coin());
    let nodes =
        members.iter().copied().filter(|_| hits_all || draw.coin()).collect::<NodeSet>().with(*draw.pick(&members));
    let by = Shift { backward: draw.coin(), by: Nanos::secs(draw.log_uniform(1, 3600)) };
    let fault_duration = Some(Nanos(draw.log_uniform_nanos(scenario.run.0 / 16, scenario.run.0))).into();
    add(scenario, at, SetDate { by, nodes, fault_duration });
}

/// The log of a restored cluster begins at a high index, so the faults that name an index move with it.
fn start_from_backup(draw: &mut Draw, scenario: &mut Scenario) {
    (scenario.cluster.restored, scenario.workload.backup_keys) = (true, !draw.one_in(4));
    for line in &mut scenario.plan {
        if let Condition::Event(Trigger { index: Some(index), .. }) = &mut line.condition {
            *index += RESTORE_GAP;
        }
        if let Action::Rot(Rot { index: Some(Index(index)), .. }) = &mut line.action {
            *index += RESTORE_GAP;
        }
    }
    for entry in &mut scenario.overrides {
        if let Override::Message { index: Some(index), .. } = entry {
            *index += RESTORE_GAP;
        }
    }
}
