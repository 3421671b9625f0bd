//! Copies that members recognize: files that are copied instead of whole disks, and directories that are moved.

use super::{
    combinations::add,
    operators::time_after_start,
    sampler::{Sampler, Substream},
};
use crate::scenario::{
    Action, Scenario, Target,
    faults::{CopiedFiles, CopyDisk, Crash, CrashKind, MoveDisk, RestoreDisk},
};
use iosdb_core::{Nanos, NodeId};

/// One seed out of this many of the profiles `protocol` and `service` has recognized copies.
const COPIES_ONE_IN: u64 = 16;

/// Members recognize copies only at the newest feature level, which needs these settings.
fn start_at_newest_level(scenario: &mut Scenario) {
    scenario.cluster.capacities = true;
    scenario.cluster.upgraded_capacities = true;
}

/// Makes the lines `restore` and `clone` copy files.
fn copy_files(scenario: &mut Scenario) {
    for line in &mut scenario.plan {
        match &mut line.action {
            Action::RestoreDisk(restore) => restore.files = CopiedFiles(true),
            Action::CloneMember(clone) if scenario.is_fleet => clone.files = CopiedFiles(true),
            _ => {}
        }
    }
}

fn any_member(rng: &mut Sampler, scenario: &Scenario) -> NodeId {
    *rng.pick(&scenario.cluster.initial_members())
}

/// For a scenario with one cluster. The fault budget drops the lines that the cluster need not survive.
pub(super) fn add_copies(scenario: &mut Scenario) {
    let rng = &mut Sampler::substream(scenario.seed, Substream::RecognizedCopies);
    let has_line = |is_wanted: fn(&Action) -> bool| scenario.plan.iter().any(|line| is_wanted(&line.action));
    let has_crashes = has_line(|action| matches!(action, Action::Crash(_)));
    let has_load = has_line(|action| matches!(action, Action::Load(_)));
    let has_rollback = has_line(|action| matches!(action, Action::CopyDisk(_) | Action::FakeSyncs(_)));
    if !rng.one_in(COPIES_ONE_IN) || !has_crashes || has_load || scenario.cluster.initial_members().len() < 2 {
        return;
    }
    start_at_newest_level(scenario);
    let timeout = scenario.cluster.options.election_timeout.0;
    if !has_rollback && rng.coin() {
        let node = Target::Node(any_member(rng, scenario));
        let copied_at = time_after_start(rng, scenario);
        let restored_at = copied_at + rng.log_uniform_nanos(timeout / 16, timeout * 2);
        add(scenario, copied_at, CopyDisk { node });
        add(scenario, restored_at, RestoreDisk { node, files: CopiedFiles(true) });
        // The next leader depends on what the copy has forgotten.
        let restart_after = Some(Nanos(rng.log_uniform_nanos(timeout / 2, timeout * 4)));
        let crash = Crash { node: Target::Leader, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after };
        add(scenario, restored_at + rng.log_uniform_nanos(1, timeout / 4), crash);
    }
    for _ in 0..rng.range(0, 2) {
        let node = rng.fault_target(scenario.cluster.nodes);
        let at = time_after_start(rng, scenario);
        add(scenario, at, MoveDisk { node });
    }
    copy_files(scenario);
}

/// For the profile `lifecycle`. Some seeds keep the first feature level, and some roll back whole disks.
pub(super) fn add_fleet_copies(scenario: &mut Scenario) {
    let rng = &mut Sampler::substream(scenario.seed, Substream::RecognizedCopies);
    if rng.one_in(5) {
        return;
    }
    start_at_newest_level(scenario);
    if !rng.one_in(4) {
        copy_files(scenario);
    }
    if rng.one_in(4) {
        let mut at = rng.uniform_nanos(Nanos::secs(3).0, scenario.run.0);
        let pause_max = *rng.pick(&[Nanos::millis(10), Nanos::millis(300), Nanos::secs(2)]);
        let moved = if rng.coin() { scenario.cluster.initial_members() } else { vec![any_member(rng, scenario)] };
        for node in moved {
            add(scenario, at, MoveDisk { node: Target::Node(node) });
            at += rng.uniform_nanos(0, pause_max.0);
        }
    }
}
