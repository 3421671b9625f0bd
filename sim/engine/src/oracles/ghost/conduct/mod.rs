//! Checks that a process has *received* what each of its steps requires, by the rules in `core/node/src/paxos/` and
//! `core/node/src/replica/`.
//!
//! The rest of the ghost compares members with the true state of the cluster. That rarely catches a member that acts
//! without evidence, because such a member is usually right by luck. These checks use only what the member itself can
//! know: its disk at startup, its inputs and its own clock. So they fire at the first step that breaks a rule. Every
//! input counts as evidence, even one that the member is allowed to ignore.

mod candidacy;
mod confirmation;
mod grants;
mod leading;
mod learning;
mod repair;
mod serving;

use super::{
    PropertyViolation,
    epochs::{EpochRange, Epochs},
};
use crate::oracle::Oracle;
use candidacy::CandidateChecks;
use confirmation::ConfirmationChecks;
use grants::LeaseGrantChecks;
use iosdb_core::{Index, Input, NodeEvent, NodeId, Output, Time, View, journal::Recovered, message::PeerMessage};
use leading::LeaderChecks;
use learning::LearnerChecks;
use repair::RepairChecks;
use serving::ServingChecks;
use std::collections::BTreeSet;

/// The checks of one process.
#[derive(Debug)]
pub(super) struct ProcessChecks {
    process: Process,
    /// The committed indexes above the commit index.
    committed: BTreeSet<Index>,
    candidacy: CandidateChecks,
    pub(super) confirmation: ConfirmationChecks,
    grants: LeaseGrantChecks,
    leading: LeaderChecks,
    learning: LearnerChecks,
    repair: RepairChecks,
    serving: ServingChecks,
}

/// The state of a process before the output that is being checked.
#[derive(Debug)]
struct Process {
    node: NodeId,
    /// The time of the current step, on the member's own clock.
    now: Time,
    promised: View,
    commit_index: Index,
    /// The highest view that is known to have a leader, because a message has shown it.
    led_view: View,
}

impl Process {
    fn require(&self, holds: bool, oracle: Oracle, mistake: impl FnOnce() -> String) -> Result<(), PropertyViolation> {
        if holds { Ok(()) } else { Err((oracle, format!("{} {}", self.node, mistake()))) }
    }

    fn epoch<'e>(&self, epochs: &'e Epochs) -> Result<&'e EpochRange, PropertyViolation> {
        epochs.range_of(self.promised.epoch())
    }
}

impl ProcessChecks {
    pub(super) fn new(now: Time, recovered: &Recovered) -> Self {
        let node = recovered.identity.node;
        let promised = recovered.identity.promised;
        let mut conduct = Self {
            process: Process { node, now, promised, commit_index: Index::ZERO, led_view: View::ZERO },
            committed: recovered.entries.iter().filter(|entry| entry.committed).map(|entry| entry.index).collect(),
            candidacy: CandidateChecks::default(),
            confirmation: ConfirmationChecks::default(),
            grants: LeaseGrantChecks::new(now),
            leading: LeaderChecks::default(),
            learning: LearnerChecks::new(recovered),
            repair: RepairChecks::new(recovered),
            serving: ServingChecks::default(),
        };
        conduct.commit_through(recovered.base.plus(recovered.evicted.len() as u64));
        conduct
    }

    pub(super) fn on_input(&mut self, now: Time, input: &Input, epochs: &Epochs) -> Result<(), PropertyViolation> {
        self.process.now = now;
        self.confirmation.on_input(input);
        match input {
            Input::Client { connection, request } => {
                self.leading.on_request(*connection, request);
                self.serving.on_request(*connection, request);
            }
            Input::Peer { from, message } => {
                use PeerMessage::{Accept, AcceptDigest, Chosen, Delegate, Heartbeat};
                if let Accept { .. } | AcceptDigest(_) | Chosen { .. } | Delegate { .. } | Heartbeat { .. } = message {
                    self.process.led_view = self.process.led_view.max(message.latest_view());
                }
                self.candidacy.on_message(&self.process, *from, message);
                self.grants.on_message(now, message);
                self.leading.on_message(now, *from, message);
                self.learning.on_message(&self.process, *from, message);
                self.serving.on_message(*from, message);
                self.repair.on_message(&self.process, message, epochs)?;
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn on_output(&mut self, output: &Output, epochs: &Epochs) -> Result<(), PropertyViolation> {
        let process = &self.process;
        let epoch = self.process.epoch(epochs)?;
        self.grants.on_output(process, output, epoch)?;
        self.candidacy.on_output(process, output, epoch)?;
        self.confirmation.on_output(process, output, epoch)?;
        self.leading.on_output(process, output, epoch)?;
        self.learning.on_output(process, output, epoch)?;
        self.repair.on_output(process, output, epoch)?;
        self.serving.on_output(process, output, (epoch, epochs))?;
        match *output {
            Output::Event(NodeEvent::Promised { view }) => self.process.promised = view,
            Output::Event(NodeEvent::Committed { index, .. }) if index > process.commit_index.next() => {
                self.committed.insert(index);
            }
            Output::Event(NodeEvent::Committed { index, .. } | NodeEvent::Installed { index, .. }) => {
                self.commit_through(index)
            }
            _ => {}
        }
        Ok(())
    }

    fn commit_through(&mut self, index: Index) {
        let commit_index = &mut self.process.commit_index;
        *commit_index = index.max(*commit_index);
        while self.committed.remove(&commit_index.next()) {
            *commit_index = commit_index.next();
        }
    }
}
