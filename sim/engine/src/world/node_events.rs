//! Counts the events that nodes report, for the outcome of a run.

use super::World;
use crate::outcome::Counter;
use iosdb_core::{Ignored, NodeEvent, NodeId, StepDown};

impl World {
    pub(super) fn count_node_event(&mut self, id: NodeId, node_event: &NodeEvent) {
        if let NodeEvent::Chosen { index, .. } = node_event
            && self.is_in_scenario_cluster(id)
            && *index > self.ghost().chosen_prefix()
        {
            self.outcome.counters.count(Counter::ChosenOutOfOrder);
        }
        if let NodeEvent::Opened { unknown, loss, .. } = node_event {
            self.outcome.counters.add(Counter::CorruptEntriesFound, *unknown);
            self.outcome.counters.add(Counter::IncompleteLogsFound, u64::from(*loss));
            return;
        }
        match node_event {
            NodeEvent::Proposed { recovered: true, .. } => self.outcome.counters.count(Counter::Recovered),
            NodeEvent::SteppedDown { reason: StepDown::Transferred, .. } => {
                self.outcome.counters.count(Counter::Transfers)
            }
            NodeEvent::QuorumReadConfirmed { high, commit_index } if high > commit_index => {
                self.outcome.counters.count(Counter::QuorumReadsWaited);
            }
            _ => {}
        }
        if let Some(counter) = counter_of(node_event) {
            self.outcome.counters.count(counter);
        }
    }
}

fn counter_of(node_event: &NodeEvent) -> Option<Counter> {
    Some(match node_event {
        NodeEvent::Opened { .. }
        | NodeEvent::LastRoundDamaged(_)
        | NodeEvent::Bootstrapped { .. }
        | NodeEvent::Quarantined(_)
        | NodeEvent::Verified { .. }
        | NodeEvent::Promised { .. }
        | NodeEvent::SnapshotBegun { .. }
        | NodeEvent::Slow { .. }
        | NodeEvent::LimitReached(_)
        | NodeEvent::LogIncomparable { .. }
        | NodeEvent::CopyConfirmed { .. }
        | NodeEvent::CopyResolved
        | NodeEvent::BatchUnreadable { .. }
        | NodeEvent::Corrupted { .. }
        | NodeEvent::Admin { .. }
        | NodeEvent::Audit { .. }
        | NodeEvent::AuditedRead { .. }
        | NodeEvent::TimeOfDayBatch { .. }
        | NodeEvent::CapacitiesBatch { .. }
        | NodeEvent::Denied { .. }
        | NodeEvent::StateDiffers { .. } => {
            return None;
        }
        NodeEvent::Shed => Counter::Shed,
        NodeEvent::LogRepaired => Counter::IncompleteLogsRepaired,
        NodeEvent::DiskFull { .. } => Counter::DiskFullErrors,
        NodeEvent::LinkRejected { .. } => Counter::LinksRejected,
        NodeEvent::Ignored(Ignored::Leased) => Counter::PromisesRejectedByLease,
        NodeEvent::Ignored(_) => Counter::Ignored,
        NodeEvent::PreVoteStarted { .. } => Counter::PreVotes,
        NodeEvent::Candidate { .. } => Counter::Candidacies,
        NodeEvent::Leading { .. } => Counter::ViewChanges,
        NodeEvent::WindowOpened { .. } => Counter::WindowsOpened,
        NodeEvent::SteppedDown { .. } => Counter::StepDowns,
        NodeEvent::Proposed { .. } => Counter::Proposed,
        NodeEvent::Accepted { .. } => Counter::Accepted,
        NodeEvent::Chosen { .. } => Counter::Chosen,
        NodeEvent::Committed { .. } => Counter::Committed,
        NodeEvent::Applied { .. } => Counter::Applied,
        NodeEvent::Executed { .. } => Counter::Executed,
        NodeEvent::Repeated { .. } => Counter::Repeated,
        NodeEvent::Expired { .. } => Counter::SessionsExpired,
        NodeEvent::ReadQueued { .. } => Counter::LeaderReads,
        NodeEvent::QuorumReadConfirmed { .. } => Counter::QuorumReads,
        NodeEvent::LeaseRead { .. } => Counter::LeaseReads,
        NodeEvent::ReadIndexServed { .. } => Counter::ReadIndexes,
        NodeEvent::LeaseExpired { .. } => Counter::ReadsAfterLeaseExpiry,
        NodeEvent::Repaired { .. } => Counter::EntriesRepaired,
        NodeEvent::Fetching { .. } => Counter::Fetches,
        NodeEvent::Retransmitted { .. } => Counter::Retransmissions,
        NodeEvent::ForwardQueued { .. } => Counter::Forwards,
        NodeEvent::ForwardProposed { .. } => Counter::ForwardIndexesReported,
        NodeEvent::HandingOver { .. } => Counter::Handovers,
        NodeEvent::Widened { .. } => Counter::ThriftyWidened,
        NodeEvent::Reassigned { .. } => Counter::DelegatesReplaced,
        NodeEvent::SnapshotTaken { .. } => Counter::SnapshotsTaken,
        NodeEvent::SnapshotLost { .. } => Counter::SnapshotsLost,
        NodeEvent::Restored { .. } => Counter::SnapshotsRestored,
        NodeEvent::Receiving { number: 0, .. } => Counter::SnapshotTransfers,
        NodeEvent::Receiving { .. } => Counter::SnapshotsResumed,
        NodeEvent::StateDropped { .. } => Counter::StatesDropped,
        NodeEvent::Installed { .. } => Counter::Installs,
        NodeEvent::Entered { .. } => Counter::EpochsEntered,
        NodeEvent::TransferAborted { .. } => Counter::SnapshotTransfersAbandoned,
    })
}
