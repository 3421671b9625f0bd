//! Tests of the fault budget, which decides what disk corruption the simulator may inject. The parent module defines
//! the terms *stable member*, *clean disk*, *id slot*, *identity slot* and *eager seals*.

use super::*;
use crate::scenario::Liveness;
use iosdb_core::{
    Batch, ConfigurationSpec, DataDirectoryId, DiskResult, JournalOptions, Nanos, OpId, Output, QuorumSpec, Time,
    journal::{self, Journal, Record},
};

const N0: NodeId = NodeId(0);

fn configuration(quorum: QuorumSpec) -> Configuration {
    let members = (0..3).map(NodeId).collect();
    Configuration::new(ConfigurationSpec { members, quorum, ..ConfigurationSpec::default() }).unwrap()
}

/// A fault budget in which every disk is formatted and holds one record: a no-op accepted at index 1. The record's id
/// slot (the second copy of its header) is written too.
/// `core` lists the stable members; if it is empty, all members are stable.
fn budget(quorum: QuorumSpec, core: &[u8]) -> FaultBudget {
    let configuration = configuration(quorum.clone());
    let mut budget = FaultBudget::default();
    let mut scenario: Scenario = "ios-scenario 1\nat 1ms rot n0 body index=1 whole".parse().unwrap();
    scenario.cluster.quorum = quorum;
    scenario.liveness =
        Liveness::StableMembers { nodes: core.iter().copied().map(NodeId).collect(), within: Nanos::secs(1) };
    budget.reset(&scenario);
    for id in configuration.members().to_vec() {
        let mut disk = crate::world::disk::SimDisk::default();
        for action in journal::format(id, DataDirectoryId(u128::from(id.0) + 1), &configuration) {
            budget.record_durable(id, &action);
            disk.apply_now(action);
        }
        let genesis = configuration.genesis_hash();
        let (mut journal, _) = Journal::open(id, genesis, JournalOptions::default(), &mut disk).unwrap();
        let view = View { round: 1, node: N0 };
        run_journal(&mut journal, &mut budget, id);
        journal.append(Record::Accepted { view, index: Index(1), batch: Batch::noop() });
        run_journal(&mut journal, &mut budget, id);
    }
    budget
}

/// Runs a journal until it has written everything, including the id slots that it writes only when idle.
fn run_journal(journal: &mut Journal, budget: &mut FaultBudget, id: NodeId) {
    let mut out = Vec::new();
    let mut now = Time::ZERO;
    for _ in 0..20 {
        now.0 += 1_000_000_000;
        journal.flush(now, &mut out);
        journal.wake(now, &mut out);
        let operations: Vec<(OpId, DiskAction)> = out
            .drain(..)
            .filter_map(|output| match output {
                Output::Disk { op, action } => Some((op, action)),
                _ => None,
            })
            .collect();
        for (op, action) in operations {
            budget.record_durable(id, &action);
            journal.complete(now, op, DiskResult::Done, &mut out).unwrap();
        }
    }
}

/// Tries to corrupt the disk of `node`. Returns "done" if the corruption is recorded, "forbidden" if the budget does
/// not allow it, and "nothing" if the disk has no suitable target.
fn try_to_corrupt(budget: &mut FaultBudget, node: u8, part: BitRotPart, corruption: Corruption) -> &'static str {
    let index = (part != BitRotPart::Identity).then_some(1);
    match budget.choose_bit_rot_target(Chooser::new(1), NodeId(node), part, index, corruption) {
        BitRotTarget::Nothing => "nothing",
        BitRotTarget::Forbidden => "forbidden",
        BitRotTarget::Snapshot(_) | BitRotTarget::Segment(_) => {
            budget.record_bit_rot(NodeId(node), None, part, (FileId::Identity, 0, 1));
            "done"
        }
        BitRotTarget::Bytes(record, file, (offset, length)) => {
            budget.record_bit_rot(NodeId(node), record, part, (file, offset, length));
            "done"
        }
    }
}

#[test]
fn with_configuration_changes_clean_disks_must_contain_a_phase2_quorum() {
    for (may_reconfigure, expected) in [(false, "done"), (true, "forbidden")] {
        let mut budget = budget(QuorumSpec::AllIn, &[]);
        if may_reconfigure {
            budget.configurations.push(configuration(QuorumSpec::Majority));
            budget.may_reconfigure = true;
        }
        assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Bit), expected);
    }
}

#[test]
fn stable_members_keep_a_clean_phase1_quorum() {
    use {BitRotPart::Body, Corruption::Bit, QuorumSpec::*};
    for (quorum, core, allowed_rots) in
        [(Majority, &[0, 1, 2][..], 1), (AllIn, &[], 2), (OneIn, &[], 0), (Majority, &[1, 2], 1), (Fixed(1), &[], 0)]
    {
        let mut budget = budget(quorum.clone(), core);
        let done = (0..3).filter(|node| try_to_corrupt(&mut budget, *node, Body, Bit) == "done").count();
        assert_eq!(done, allowed_rots, "{quorum} with core {core:?}");
    }
}

#[test]
fn corruption_outside_the_stable_members_is_allowed() {
    let mut budget = budget(QuorumSpec::Majority, &[1, 2]);
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Bit), "done");
    assert_eq!(try_to_corrupt(&mut budget, 1, BitRotPart::Body, Corruption::Bit), "forbidden");
}

#[test]
fn wipe_is_allowed_only_outside_the_stable_members_after_bootstrap() {
    let mut budget = budget(QuorumSpec::Majority, &[1, 2]);
    assert!(budget.may_wipe(N0, true));
    assert!(!budget.may_wipe(N0, false) && !budget.may_wipe(NodeId(1), true));
    budget.record_wipe(N0);
    assert!(budget.may_refuse_to_start(N0) && !budget.may_refuse_to_start(NodeId(1)));
    assert_eq!(
        try_to_corrupt(&mut budget, 1, BitRotPart::Body, Corruption::Bit),
        "forbidden",
        "stable members must stay clean"
    );
}

#[test]
fn no_sector_becomes_unreadable_in_a_file_with_a_missing_slot() {
    let mut budget = budget(QuorumSpec::Majority, &[]);
    let last = *budget.disks[0].records.last().expect("n0 has accepted something");
    budget.disks[0].records.push(RecordLocation { index: Index(2), slot: None, ..last });
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Unreadable), "nothing");
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Bit), "done");
    budget.disks[0].records.pop();
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Unreadable), "done");
}

#[test]
fn one_identity_slot_is_corrupted_at_a_time_until_it_is_written_again() {
    let mut budget = budget(QuorumSpec::OneIn, &[]);
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Identity, Corruption::Zero), "done");
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Identity, Corruption::Zero), "forbidden");
    assert_eq!(try_to_corrupt(&mut budget, 1, BitRotPart::Identity, Corruption::Zero), "done", "the limit is per disk");
    let writes = vec![(0, vec![0; (IDENTITY_SLOT_BYTES * IDENTITY_SLOTS) as usize].into())];
    budget.record_durable(N0, &DiskAction::Write { file: FileId::Identity, writes });
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Identity, Corruption::Bit), "done");
}

/// The recovery result of n0 on a newly formatted disk. If `loss` is set, the result says that records were lost and
/// that recovery cannot tell which.
fn recovered_state(loss: bool) -> Recovered {
    let mut disk = crate::world::disk::SimDisk::default();
    let configuration = configuration(QuorumSpec::Majority);
    journal::format(N0, DataDirectoryId(1), &configuration).into_iter().for_each(|action| disk.apply_now(action));
    let genesis = configuration.genesis_hash();
    let (_, recovered) = Journal::open(N0, genesis, JournalOptions::default(), &mut disk).unwrap();
    Recovered { lost_through: if loss { Index::MAX } else { Index::ZERO }, ..recovered }
}

#[test]
fn complete_recovery_marks_the_disk_clean() {
    let mut budget = budget(QuorumSpec::Majority, &[]);
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Slot, Corruption::Bit), "done");
    assert_eq!(try_to_corrupt(&mut budget, 1, BitRotPart::Body, Corruption::Bit), "forbidden");
    assert!(budget.record_recovery(N0, &recovered_state(true), false));
    assert_eq!(
        try_to_corrupt(&mut budget, 1, BitRotPart::Body, Corruption::Bit),
        "forbidden",
        "n0 knows that it lost something"
    );
    assert!(budget.record_recovery(N0, &recovered_state(false), false));
    assert_eq!(try_to_corrupt(&mut budget, 1, BitRotPart::Body, Corruption::Bit), "done");
}

#[test]
fn reported_repair_marks_the_disk_clean() {
    let mut budget = budget(QuorumSpec::Majority, &[]);
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Bit), "done");
    budget.record_repair(N0);
    assert_eq!(
        try_to_corrupt(&mut budget, 1, BitRotPart::Body, Corruption::Bit),
        "forbidden",
        "n0 has not noticed the damage yet"
    );
    assert!(budget.record_recovery(N0, &recovered_state(true), false) && budget.is_repairing(N0));
    budget.record_repair(N0);
    assert!(!budget.is_repairing(N0) && !budget.relies_on_repairs());
    assert_eq!(try_to_corrupt(&mut budget, 1, BitRotPart::Body, Corruption::Bit), "done");
    assert!(budget.relies_on_repairs(), "n2 alone is not a quorum");
    assert!(
        !budget.record_recovery(N0, &recovered_state(true), false),
        "recovery must not find damage on a clean disk"
    );
}

#[test]
fn a_record_that_only_parity_protects_may_be_corrupted_once() {
    let mut budget = budget(QuorumSpec::Majority, &[]);
    budget.disks[0].records[0].slot = None;
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Unreadable), "nothing");
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Bit), "done");
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Bit), "nothing");
}

#[test]
fn with_eager_seals_a_record_may_be_corrupted_once_it_is_acknowledged() {
    let mut budget = budget(QuorumSpec::Majority, &[]);
    budget.disks[0].records[0].slot = None;
    budget.disks[0].records[0].has_parity = false;
    let RecordLocation { view, index, .. } = budget.disks[0].records[0];
    budget.record_acknowledgement(N0, view, index);
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Bit), "nothing", "eager seals are off");
    budget.has_eager_seals = true;
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Bit), "nothing");
    budget.record_acknowledgement(N0, view, index);
    assert_eq!(
        try_to_corrupt(&mut budget, 0, BitRotPart::Slot, Corruption::Bit),
        "nothing",
        "the record has no id slot yet"
    );
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Bit), "done");
}

#[test]
fn a_disk_may_lie_only_if_intersecting_quorums_share_an_honest_member() {
    let is_safe = |nodes: u8, quorum, lying_disks: &[u8]| {
        let members = (0..nodes).map(NodeId).collect();
        let spec = ConfigurationSpec { members, quorum, ..ConfigurationSpec::default() };
        quorums_share_reliable_disk(
            &Configuration::new(spec).unwrap(),
            lying_disks.iter().copied().map(NodeId).collect(),
        )
    };
    for (nodes, quorum, lying_disks, expected) in [
        (3, QuorumSpec::Majority, &[0][..], false),
        (4, QuorumSpec::Majority, &[3], true),
        (4, QuorumSpec::Majority, &[0, 3], false),
        (5, QuorumSpec::Majority, &[1], false),
        (6, QuorumSpec::Majority, &[5], true),
        (6, QuorumSpec::Majority, &[], true),
        (1, QuorumSpec::Majority, &[0], false),
    ] {
        assert_eq!(is_safe(nodes, quorum.clone(), lying_disks), expected, "{nodes} {quorum:?} {lying_disks:?}");
    }
}

#[test]
fn lying_disk_gets_no_bit_rot_and_does_not_count_as_clean() {
    let mut budget = budget(QuorumSpec::Majority, &[0, 1, 2]);
    budget.record_lie_start(N0);
    assert_eq!(try_to_corrupt(&mut budget, 0, BitRotPart::Body, Corruption::Bit), "forbidden");
    budget.record_lie_end(N0, true);
    assert_eq!(
        try_to_corrupt(&mut budget, 1, BitRotPart::Body, Corruption::Bit),
        "forbidden",
        "n2 alone is not a quorum"
    );
}

/// Seeds 170397943045 and 170397951395 of the profile `beyond` once destroyed every copy of a chosen batch: one copy by
/// a lying disk, the other by bit rot.
#[test]
fn excess_corruption_and_a_lying_disk_exclude_each_other() {
    let quorum = QuorumSpec::Weighted { weights: vec![1; 3], phase2: 3, phase1: 2 };
    let unlimited = || FaultBudget { allows_excess_corruption: true, ..budget(quorum.clone(), &[]) };
    let mut budget = unlimited();
    assert!(budget.may_lose_data_undetected(N0));
    assert_ne!(try_to_corrupt(&mut budget, 1, BitRotPart::Body, Corruption::Bit), "forbidden");
    assert_ne!(try_to_corrupt(&mut budget, 2, BitRotPart::Body, Corruption::Bit), "forbidden");
    assert!(!budget.may_lose_data_undetected(N0));

    let mut budget = unlimited();
    budget.record_lie_start(N0);
    budget.record_lie_end(N0, true);
    assert_eq!(try_to_corrupt(&mut budget, 1, BitRotPart::Body, Corruption::Bit), "forbidden");
}
