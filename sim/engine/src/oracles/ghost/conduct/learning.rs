//! Checks the evidence that a member needs before it counts a batch as chosen, and before it commits the batch.

use super::{EpochRange, Process, PropertyViolation};
use crate::oracle::Oracle::Commit;
use iosdb_core::{
    Digest, Index, Learned, NodeEvent, NodeId, NodeSet, Output, View, journal::Recovered, message::PeerMessage,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct LearnerChecks {
    /// The proposals that the member knows of, each with the members that have reported accepting it.
    proposals: BTreeMap<(Index, Digest, View), NodeSet>,
    /// The batches for which the member has counted a quorum, or that a peer has reported as chosen.
    chosen: BTreeSet<(Index, Digest)>,
    /// The highest commit index in the messages of each view.
    advertised_commit_indexes: BTreeMap<View, Index>,
}

impl LearnerChecks {
    pub(super) fn new(recovered: &Recovered) -> Self {
        let accepted = recovered.entries.iter().filter_map(|entry| {
            entry.accepted.as_ref().map(|(view, batch)| ((entry.index, batch.digest(), *view), NodeSet::EMPTY))
        });
        Self { proposals: accepted.collect(), ..Self::default() }
    }

    pub(super) fn on_message(&mut self, process: &Process, from: NodeId, message: &PeerMessage) {
        match *message {
            PeerMessage::Accept { view, index, ref batch, commit_index, .. }
            | PeerMessage::Delegate { view, index, ref batch, commit_index } => {
                self.acceptors(view, index, batch.digest());
                self.record_advertised_commit(view, commit_index);
            }
            PeerMessage::AcceptDigest(ref accept) => {
                self.acceptors(accept.view, accept.index, accept.digest);
                self.record_advertised_commit(accept.view, accept.commit_index);
            }
            PeerMessage::Heartbeat { view, commit_index, .. } => self.record_advertised_commit(view, commit_index),
            PeerMessage::Accepted { view, index, digest, .. } => _ = self.acceptors(view, index, digest).insert(from),
            PeerMessage::Chosen { index, digest, .. } if index > process.commit_index => {
                self.chosen.insert((index, digest));
            }
            PeerMessage::Entries { ref entries, .. } => {
                self.chosen.extend(entries.iter().map(|(index, batch)| (*index, batch.digest())));
            }
            _ => {}
        }
    }

    fn acceptors(&mut self, view: View, index: Index, digest: Digest) -> &mut NodeSet {
        self.proposals.entry((index, digest, view)).or_default()
    }

    fn record_advertised_commit(&mut self, view: View, commit_index: Index) {
        let highest = self.advertised_commit_indexes.entry(view).or_default();
        *highest = commit_index.max(*highest);
    }

    #[inline]
    pub(super) fn on_output(
        &mut self,
        process: &Process,
        output: &Output,
        epoch: &EpochRange,
    ) -> Result<(), PropertyViolation> {
        let Output::Event(node_event) = output else { return Ok(()) };
        match *node_event {
            NodeEvent::Chosen { index, .. } | NodeEvent::Committed { index, .. } if index <= process.commit_index => {}
            NodeEvent::Applied { .. } => {
                while self.proposals.first_key_value().is_some_and(|(key, _)| key.0 <= process.commit_index) {
                    self.proposals.pop_first();
                }
            }
            NodeEvent::Proposed { view, index, digest, .. } => _ = self.acceptors(view, index, digest),
            NodeEvent::Accepted { view, index, digest } => _ = self.acceptors(view, index, digest).insert(process.node),
            NodeEvent::Chosen { view, index, digest } => {
                let acceptors = *self.acceptors(view, index, digest);
                self.chosen.insert((index, digest));
                process.require(epoch.quorums.is_phase2_quorum(acceptors), Commit, || {
                    format!("counts {index} of {view} as chosen, but has acceptances only from {acceptors}")
                })?;
            }
            // Commits that come from the member's own disk or from promises are checked when the member reads those.
            NodeEvent::Committed { learned: Learned::Journal | Learned::Recovered, .. } => {}
            NodeEvent::Committed { index, digest, .. } => {
                let is_covered = |(view, commit_index): (&View, &Index)| {
                    index <= *commit_index && self.proposals.contains_key(&(index, digest, *view))
                };
                let is_known =
                    self.chosen.remove(&(index, digest)) || self.advertised_commit_indexes.iter().rev().any(is_covered);
                process
                    .require(is_known, Commit, || format!("commits {index}, but nothing shows that batch chosen"))?;
            }
            _ => {}
        }
        Ok(())
    }
}
