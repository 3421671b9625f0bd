//! Disk corruption that moves from member to member, so that the cluster must rely on repaired copies.
//!
//! A single corrupted member hardly tests the repair: the others keep intact copies of everything, so nobody ever
//! requests the repaired copies. Here the members are corrupted one after another. The fault budget, which limits
//! corruption to what the cluster must survive, allows the next member to be corrupted as soon as the previous member
//! reports that its log is complete again. Meanwhile one intact member is cut off, so it has no copy of the new
//! batches.

use super::sampler::Sampler;
use crate::scenario::{
    Action, Condition, EventKind, Line, NodeSelector, Scenario, Target, Trigger,
    faults::{BitRot, BitRotPart, Corruption, Crash, CrashKind, Isolate},
};
use iosdb_core::{Index, Nanos, NodeId, Seal, Time};

/// Adds one of the faults of this module, if it makes sense in this cluster.
pub(super) fn add_repairs(rng: &mut Sampler, scenario: &mut Scenario) {
    if rng.one_in(4) {
        corrupt_after_acknowledgement(rng, scenario);
    } else if scenario.cluster.nodes > 2 {
        corrupt_members_in_turn(rng, scenario);
    }
}

/// One member after another loses records, two to eight times in total, while another member is cut off.
fn corrupt_members_in_turn(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let mut nodes = scenario.cluster.members();
    let mut add_line = |at: u64, action: Action| {
        scenario.plan.push(Line { condition: Condition::At(Time(at)), action });
    };
    let mut at = rng.uniform_nanos(run / 10, run / 3);
    let isolated = nodes.remove(rng.range(0, nodes.len() as u64 - 1) as usize);
    let fault_duration = Some(Nanos(rng.log_uniform_nanos(timeout * 2, run)));
    add_line(at, Isolate { node: Target::Node(isolated), fault_duration: fault_duration.into() }.into());
    for round in 0..rng.range(2, 8) as usize {
        at += rng.log_uniform_nanos(Nanos::millis(4).0, timeout * 4);
        if at >= run {
            break;
        }
        let node = Target::Node(nodes[round % nodes.len()]);
        if rng.one_in(3) {
            let corruption = *rng.pick(&[Corruption::RandomBytes, Corruption::Zero, Corruption::Unreadable]);
            add_line(at, BitRot { node, part: BitRotPart::Segment, index: None, corruption }.into());
        } else {
            for _ in 0..rng.range(1, 6) {
                let corruption = *rng.pick(&[Corruption::Bit, Corruption::RandomBytes, Corruption::Unreadable]);
                add_line(at, BitRot { node, part: BitRotPart::Body, index: None, corruption }.into());
            }
        }
        let restart_after = Some(Nanos(rng.log_uniform_nanos(50_000, Nanos::millis(20).0)));
        add_line(at + 1_000, Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after }.into());
    }
}

/// Corrupts a record as soon as the member has acknowledged it, and crashes the member right afterwards. The scenario
/// uses [`Seal::Eager`], with which the member can identify even its newest record if that record is corrupt.
fn corrupt_after_acknowledgement(rng: &mut Sampler, scenario: &mut Scenario) {
    scenario.cluster.options.journal.seal = Seal::Eager;
    let node = NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8);
    let mut index = 0;
    for _ in 0..rng.range(1, 6) {
        index += rng.log_uniform(1, 32);
        let mut add_line = |delay: u64, action: Action| {
            let selector = NodeSelector::Node(node);
            let event = EventKind::Accepts;
            let delay = Nanos(delay);
            let trigger =
                Trigger { selector, event, index: Some(index), view: None, peer: None, nth: 1, before: false, delay };
            scenario.plan.push(Line { condition: Condition::Event(trigger), action });
        };
        let corruption = *rng.pick(&[Corruption::Bit, Corruption::RandomBytes, Corruption::Zero]);
        add_line(
            0,
            BitRot { node: Target::TriggeringMember, part: BitRotPart::Body, index: Some(Index(index)), corruption }
                .into(),
        );
        let restart_after = Some(Nanos(rng.log_uniform_nanos(50_000, Nanos::millis(20).0)));
        add_line(
            rng.log_uniform_nanos(1_000, 100_000),
            Crash { node: Target::TriggeringMember, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after }
                .into(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{coverage::CoveragePoint, generator::tests::check_coverage_points};

    #[test]
    #[ignore = "nightly"]
    fn corruption_moves_on_to_other_members() {
        check_coverage_points(corrupt_members_in_turn, &[(CoveragePoint::ReliesOnRepairedCopy, 8)]);
    }

    #[test]
    #[ignore = "nightly"]
    fn records_are_corrupted_right_after_their_acknowledgement() {
        check_coverage_points(corrupt_after_acknowledgement, &[(CoveragePoint::NewestRecordCorrupted, 12)]);
    }
}
