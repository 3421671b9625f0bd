//! Counts the trace events of nodes for the report.

use super::World;
use crate::outcome::Counter;
use iosdb_core::{Ignored, Note, StepDown};

impl World {
    pub(super) fn count_note(&mut self, note: &Note) {
        if let Note::Chosen { index, .. } = note
            && *index > self.ghost().chosen_prefix()
        {
            self.outcome.counters.count(Counter::ChosenOutOfOrder);
        }
        if let Note::Opened { unknown, loss, .. } = note {
            self.outcome.counters.add(Counter::CorruptEntriesFound, *unknown);
            self.outcome.counters.add(Counter::IncompleteLogsFound, u64::from(*loss));
            return;
        }
        match note {
            Note::Proposed { recovered: true, .. } => self.outcome.counters.count(Counter::Recovered),
            Note::SteppedDown { why: StepDown::Transferred, .. } => self.outcome.counters.count(Counter::Transfers),
            Note::QuorumReadConfirmed { high, commit_index } if high > commit_index => {
                self.outcome.counters.count(Counter::QuorumReadsWaited);
            }
            _ => {}
        }
        if let Some(counter) = counter_of(note) {
            self.outcome.counters.count(counter);
        }
    }
}

pub(super) fn counter_of(note: &Note) -> Option<Counter> {
    Some(match note {
        Note::Opened { .. }
        | Note::Bootstrapped { .. }
        | Note::Quarantined(_)
        | Note::Verified { .. }
        | Note::Promised { .. }
        | Note::SnapshotBegun { .. }
        | Note::Slow { .. }
        | Note::LimitReached(_)
        | Note::BatchUnreadable { .. }
        | Note::Damaged { .. }
        | Note::Admin { .. }
        | Note::Audit { .. }
        | Note::AuditedRead { .. }
        | Note::Timed { .. }
        | Note::Resized { .. }
        | Note::Denied { .. }
        | Note::StateDiffers { .. } => {
            return None;
        }
        Note::Shed => Counter::Shed,
        Note::Whole => Counter::IncompleteLogsRepaired,
        Note::DiskFull { .. } => Counter::DiskFullErrors,
        Note::LinkRejected { .. } => Counter::LinksRefused,
        Note::Ignored(Ignored::Leased) => Counter::PromisesRefusedByLease,
        Note::Ignored(_) => Counter::Ignored,
        Note::PreVoteStarted { .. } => Counter::PreVotes,
        Note::Candidate { .. } => Counter::Candidacies,
        Note::Leading { .. } => Counter::ViewChanges,
        Note::WindowOpened { .. } => Counter::WindowsOpened,
        Note::SteppedDown { .. } => Counter::StepDowns,
        Note::Proposed { .. } => Counter::Proposed,
        Note::Accepted { .. } => Counter::Accepted,
        Note::Chosen { .. } => Counter::Chosen,
        Note::Committed { .. } => Counter::Committed,
        Note::Applied { .. } => Counter::Applied,
        Note::Executed { .. } => Counter::Executed,
        Note::Repeated { .. } => Counter::Repeated,
        Note::Expired { .. } => Counter::SessionsExpired,
        Note::ReadQueued { .. } => Counter::LeaderReads,
        Note::QuorumReadConfirmed { .. } => Counter::QuorumReads,
        Note::LeaseRead { .. } => Counter::LeaseReads,
        Note::ReadIndexServed { .. } => Counter::ReadIndexes,
        Note::LeaseExpired { .. } => Counter::ReadsAfterLeaseExpiry,
        Note::Repaired { .. } => Counter::EntriesRepaired,
        Note::Fetching { .. } => Counter::Fetches,
        Note::Retransmitted { .. } => Counter::Retransmissions,
        Note::ForwardQueued { .. } => Counter::Forwards,
        Note::ForwardProposed { .. } => Counter::ForwardIndexesReported,
        Note::HandingOver { .. } => Counter::Handovers,
        Note::Widened { .. } => Counter::ThriftyWidened,
        Note::Reassigned { .. } => Counter::DelegatesReplaced,
        Note::SnapshotTaken { .. } => Counter::SnapshotsTaken,
        Note::SnapshotLost { .. } => Counter::SnapshotsLost,
        Note::Restored { .. } => Counter::SnapshotsRestored,
        Note::Receiving { number: 0, .. } => Counter::SnapshotTransfers,
        Note::Receiving { .. } => Counter::SnapshotsResumed,
        Note::Installed { .. } => Counter::Installs,
        Note::Entered { .. } => Counter::EpochsEntered,
        Note::TransferAborted { .. } => Counter::SnapshotTransfersAbandoned,
    })
}
