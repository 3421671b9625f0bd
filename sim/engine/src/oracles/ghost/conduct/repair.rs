//! Checks that a member with an incomplete log reports its loss until it has committed every index that it may have
//! lost.

use super::{EpochRange, Epochs, Process, PropertyViolation};
use crate::oracle::Oracle::Recovery;
use iosdb_core::{Incarnation, Index, NodeEvent, Output, journal::Recovered, message::PeerMessage};

#[derive(Debug)]
pub(super) struct RepairChecks {
    incarnation: Incarnation,
    /// The highest index that may be lost, as found by recovery at startup. Zero after the repair.
    lost_through: Index,
    /// The lowest commit index at which the repair may finish: `lost_through`, or one window above a leader's commit
    /// index if that is lower.
    target: Index,
}

impl RepairChecks {
    pub(super) fn new(&Recovered { ref identity, lost_through, .. }: &Recovered) -> Self {
        // Evidence from a peer may reveal a loss after startup. Such a loss has no known upper bound.
        let target = if lost_through == Index::ZERO { Index::MAX } else { lost_through };
        Self { incarnation: identity.incarnation, lost_through, target }
    }

    pub(super) fn on_message(
        &mut self,
        process: &Process,
        message: &PeerMessage,
        epochs: &Epochs,
    ) -> Result<(), PropertyViolation> {
        if let PeerMessage::Entries { nonce: (incarnation, _), leader_state: Some(leading), .. } = message
            && let (view, commit_index) = **leading
            && *incarnation == self.incarnation
            && view >= process.promised
        {
            self.lower_target(commit_index, process.epoch(epochs)?);
        }
        Ok(())
    }

    fn lower_target(&mut self, commit_index: Index, epoch: &EpochRange) {
        self.target = self.target.min(commit_index.plus(epoch.spec.window));
    }

    #[inline]
    pub(super) fn on_output(
        &mut self,
        process: &Process,
        output: &Output,
        epoch: &EpochRange,
    ) -> Result<(), PropertyViolation> {
        match output {
            Output::Event(NodeEvent::WindowOpened { commit_index, .. }) => self.lower_target(*commit_index, epoch),
            Output::Event(NodeEvent::CopyConfirmed { resumes: false, .. }) => self.target = Index::MAX,
            Output::Event(NodeEvent::LogRepaired) => {
                self.lost_through = Index::ZERO;
                process.require(process.commit_index >= self.target, Recovery, || match self.target {
                    Index::MAX => {
                        "finishes its repair before a current leader has responded to this incarnation".to_string()
                    }
                    target => {
                        format!("finishes its repair at {}, but must commit up to {target}", process.commit_index)
                    }
                })?;
            }
            Output::Send { message: PeerMessage::Promise(promise), .. } => {
                process.require(promise.lost_through >= self.lost_through, Recovery, || {
                    format!(
                        "admits a loss up to {}, but has found one up to {}",
                        promise.lost_through, self.lost_through
                    )
                })?;
            }
            _ => {}
        }
        Ok(())
    }
}
