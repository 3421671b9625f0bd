//! The true log: everything proposed, accepted and chosen at every index, computed from messages and durable disk
//! contents.
//!
//! A batch is *chosen* at an index once all members of some phase 2 quorum have durably accepted it in the same view.
//! This is a fact about the past, so later corruption of a disk does not undo it. What the nodes themselves believe
//! plays no part here.

use super::{PropertyViolation, epochs::Epochs};
use crate::oracle::Oracle;
use iosdb_core::{Configuration, Digest, Index, NodeId, NodeSet, Time, View, WINDOW_MAX};

#[derive(Clone, Debug)]
pub struct Log {
    epochs: Epochs,
    /// The last index covered by the cluster's initial state. Zero if that state is empty.
    base: Index,
    /// The result of executing the log up to `base`; `None` if `base` is zero.
    base_outcome: Option<Outcome>,
    /// One slot per index above `base`.
    slots: Vec<Slot>,
    /// Everything up to this index is chosen.
    prefix: Index,
}

/// The state of one index.
#[derive(Clone, Debug, Default)]
struct Slot {
    /// The lowest view in which a batch was chosen, and that batch.
    chosen: Option<(View, Digest)>,
    /// One entry for each view that proposed something; there are few.
    proposals: Vec<Proposal>,
    /// Batches that leaders proposed here, each with the time of its first proposal.
    first_proposed: Vec<(Digest, Time)>,
    /// The result of executing the batch, as computed by the first member that executed it.
    outcome: Option<Outcome>,
}

/// A proposal of one view at one index.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    view: View,
    digest: Digest,
    /// Members that accepted it durably.
    accepted: NodeSet,
    /// Members that accepted it, but have since lost the acceptance in a way that they cannot detect.
    forgotten: NodeSet,
}

impl Proposal {
    /// Whether `node` still holds an acceptance.
    fn is_held_by(&self, node: NodeId) -> bool {
        self.accepted.contains(node) && !self.forgotten.contains(node)
    }
}

/// The result of executing a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Outcome {
    pub digest: Digest,
    /// Log time after the batch.
    pub log_time: Time,
    /// Hash of the state after the batch.
    pub state_hash: u64,
}

impl Log {
    pub fn new(genesis: &Configuration) -> Self {
        let epochs = Epochs::new(genesis);
        Self { epochs, base: Index::ZERO, base_outcome: None, slots: Vec::new(), prefix: Index::ZERO }
    }

    /// Records that the cluster starts from a backup, as if everything up to `base` were chosen and executed.
    pub fn begin(&mut self, base: Index, outcome: Outcome) {
        self.base = base;
        self.base_outcome = Some(outcome);
        self.prefix = base;
    }

    /// The epochs that the log determines so far.
    pub fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    pub fn epochs_mut(&mut self) -> &mut Epochs {
        &mut self.epochs
    }

    /// Everything up to this index is chosen.
    pub fn prefix(&self) -> Index {
        self.prefix
    }

    /// The batch chosen at `index`.
    pub fn chosen(&self, index: Index) -> Option<Digest> {
        self.slot(index)?.chosen.map(|(_, digest)| digest)
    }

    /// The time at which a leader first proposed this batch at `index`.
    pub fn proposed_at(&self, index: Index, digest: Digest) -> Option<Time> {
        self.slot(index)?.first_proposed.iter().find(|(batch, _)| *batch == digest).map(|(_, proposed_at)| *proposed_at)
    }

    /// Whether any view has proposed this batch at `index`.
    pub fn was_proposed(&self, index: Index, digest: Digest) -> bool {
        self.slot(index).is_some_and(|slot| slot.proposals.iter().any(|proposal| proposal.digest == digest))
    }

    pub fn was_proposed_in(&self, view: View, index: Index, digest: Digest) -> bool {
        self.slot(index).is_some_and(|slot| {
            slot.proposals.iter().any(|proposal| proposal.view == view && proposal.digest == digest)
        })
    }

    /// The result of executing `index`.
    pub fn outcome(&self, index: Index) -> Option<Outcome> {
        if index == self.base { self.base_outcome } else { self.slot(index)?.outcome }
    }

    /// Whether `node` holds a durable acceptance of this batch in this view.
    pub fn has_accepted_in_view(&self, node: NodeId, view: View, index: Index, digest: Digest) -> bool {
        self.slot(index).is_some_and(|slot| {
            slot.proposals
                .iter()
                .any(|proposal| proposal.view == view && proposal.digest == digest && proposal.is_held_by(node))
        })
    }

    /// Whether `node` holds a durable acceptance of this batch in any view.
    pub fn holds_batch(&self, node: NodeId, index: Index, digest: Digest) -> bool {
        self.slot(index).is_some_and(|slot| {
            slot.proposals.iter().any(|proposal| proposal.digest == digest && proposal.is_held_by(node))
        })
    }

    /// Among the durable acceptances of `node` at `index` in views below `below`, the one with the highest view.
    pub fn highest_acceptance(&self, node: NodeId, index: Index, below: View) -> Option<(View, Digest)> {
        let acceptances =
            self.slot(index)?.proposals.iter().filter(|proposal| proposal.view < below && proposal.is_held_by(node));
        acceptances.map(|proposal| (proposal.view, proposal.digest)).max()
    }

    /// The views in which any member has accepted something durably at `index`.
    pub fn accepted_views(&self, index: Index) -> impl Iterator<Item = View> + Clone {
        let proposals = self.slot(index).into_iter().flat_map(|slot| &slot.proposals);
        proposals.filter(|proposal| !proposal.accepted.is_empty()).map(|proposal| proposal.view)
    }

    /// The first index that this cluster decides itself: the one after the restored state, if any.
    pub fn first_index(&self) -> Index {
        self.base.next()
    }

    /// The highest index at which anything is recorded, or `base` if there is none.
    pub fn last(&self) -> Index {
        self.base.plus(self.slots.len() as u64)
    }

    /// Checks and records a leader's proposal of a batch at an index. `may_accept_in(v)` returns the members whose
    /// durable promises still allow them to accept in view `v`.
    pub fn propose(
        &mut self,
        now: Time,
        view: View,
        index: Index,
        digest: Digest,
        may_accept_in: impl Fn(View) -> NodeSet,
    ) -> Result<(), PropertyViolation> {
        let epoch_range = self.epochs.checked_range(view.epoch(), index)?;
        let limit = self.prefix.plus(epoch_range.spec.window);
        if index > limit {
            let prefix = self.prefix;
            return Err((
                Oracle::Window,
                format!(
                    "the leader of view {view} proposes index {index}, but the log is chosen only up to {prefix}, so \
                     the window ends at {limit}"
                ),
            ));
        }
        self.record_proposal(view, index, digest)?;
        let position = self.position(index);
        let quorums = &self.epochs.range_of(view.epoch())?.quorums;
        let slot = &mut self.slots[position];
        if slot.first_proposed.iter().all(|(batch, _)| *batch != digest) {
            slot.first_proposed.push((digest, now));
        }
        // A proposal is safe if no other batch can be chosen in a lower view, now or later. Lamport calls this
        // "safe at" a ballot.
        let conflicts = slot.proposals.iter().filter(|proposal| proposal.view < view && proposal.digest != digest);
        for Proposal { view: below, digest: conflicting, accepted, .. } in conflicts.copied() {
            let acceptors = accepted.union(may_accept_in(below));
            if quorums.is_phase2_quorum(acceptors) {
                return Err((
                    Oracle::Agreement,
                    format!(
                        "the leader of view {view} proposes batch {digest} at index {index}, but batch {conflicting} \
                         may be chosen there in view {below}, by {acceptors}"
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Records that `view` proposed this batch at this index, as shown by a message.
    pub fn record_proposal(&mut self, view: View, index: Index, digest: Digest) -> Result<(), PropertyViolation> {
        self.proposal(view, index, digest).map(|_| ())
    }

    /// Records that `node` holds this acceptance durably. Returns whether the acceptance is new.
    pub fn accept(
        &mut self,
        node: NodeId,
        view: View,
        index: Index,
        digest: Digest,
    ) -> Result<bool, PropertyViolation> {
        self.epochs.checked_range(view.epoch(), index)?;
        let proposal = self.proposal(view, index, digest)?;
        if proposal.is_held_by(node) {
            return Ok(false);
        }
        proposal.forgotten.remove(node);
        proposal.accepted.insert(node);
        let accepted = proposal.accepted;
        if self.epochs.range_of(view.epoch())?.quorums.is_phase2_quorum(accepted) {
            self.choose(view, index, digest)?;
        }
        Ok(true)
    }

    /// Records that `node` has lost its recent acceptances. It keeps only those that it held in `before`, an earlier
    /// copy of this log. Chosen batches stay chosen.
    pub fn forget(&mut self, node: NodeId, before: &Log) {
        for (slot, index) in self.slots.iter_mut().zip(self.base.0 + 1..) {
            let index = Index(index);
            for proposal in slot.proposals.iter_mut().filter(|proposal| proposal.is_held_by(node)) {
                if !before.has_accepted_in_view(node, proposal.view, index, proposal.digest) {
                    proposal.forgotten.insert(node);
                }
            }
        }
    }

    /// Records that `node` has lost every acceptance. Chosen batches stay chosen.
    pub fn forget_all_acceptances(&mut self, node: NodeId) {
        for proposal in self.slots.iter_mut().flat_map(|slot| &mut slot.proposals) {
            if proposal.accepted.contains(node) {
                proposal.forgotten.insert(node);
            }
        }
    }

    /// Compares a member's result of executing `index` with the others' results. Returns true for the first execution.
    pub fn execute(&mut self, node: NodeId, index: Index, outcome: Outcome) -> Result<bool, PropertyViolation> {
        let slot = self.slot_mut(index)?;
        match slot.outcome {
            None => {
                slot.outcome = Some(outcome);
                Ok(true)
            }
            Some(first) if first == outcome => Ok(false),
            Some(first) => Err((
                Oracle::Application,
                format!(
                    "{node} executes index {index} with batch {}, log time {} and state {:016x}, but an earlier \
                     execution had batch {}, log time {} and state {:016x}",
                    outcome.digest,
                    outcome.log_time,
                    outcome.state_hash,
                    first.digest,
                    first.log_time,
                    first.state_hash
                ),
            )),
        }
    }

    fn choose(&mut self, view: View, index: Index, digest: Digest) -> Result<(), PropertyViolation> {
        let position = self.position(index);
        let slot = &mut self.slots[position];
        let lowest = match slot.chosen {
            Some((_, other)) if other != digest => {
                let text = format!(
                    "batch {digest} is chosen at index {index} in view {view}, but batch {other} was chosen there \
                     before"
                );
                return Err((Oracle::Agreement, text));
            }
            Some((lowest, _)) => lowest.min(view),
            None => view,
        };
        slot.chosen = Some((lowest, digest));
        if let Some(other) = slot.proposals.iter().find(|proposal| proposal.view > lowest && proposal.digest != digest)
        {
            return Err((
                Oracle::Agreement,
                format!(
                    "batch {digest} is chosen at index {index} in view {lowest}, but the leader of view {} had \
                     proposed batch {} there",
                    other.view, other.digest
                ),
            ));
        }
        while let Some((_, digest)) = self.slot(self.prefix.next()).and_then(|slot| slot.chosen) {
            self.prefix = self.prefix.next();
            self.epochs.on_chosen(self.prefix, digest);
        }
        Ok(())
    }

    /// Returns the proposal of `view` at `index`, and records it first if it is new. Fails if `view` has already
    /// proposed another batch there, or if the proposal is new and another batch is chosen in a lower view.
    fn proposal(&mut self, view: View, index: Index, digest: Digest) -> Result<&mut Proposal, PropertyViolation> {
        let slot = self.slot_mut(index)?;
        if let Some(position) = slot.proposals.iter().position(|proposal| proposal.view == view) {
            let proposal = &mut slot.proposals[position];
            if proposal.digest != digest {
                return Err((
                    Oracle::Proposal,
                    format!(
                        "the leader of view {view} proposes both batch {digest} and batch {} at index {index}",
                        proposal.digest
                    ),
                ));
            }
            return Ok(proposal);
        }
        if let Some((lower, chosen)) = slot.chosen.filter(|(lower, chosen)| view > *lower && *chosen != digest) {
            return Err((
                Oracle::Agreement,
                format!(
                    "the leader of view {view} proposes batch {digest} at index {index}, but batch {chosen} was \
                     already chosen there in view {lower}"
                ),
            ));
        }
        slot.proposals.push(Proposal { view, digest, accepted: NodeSet::EMPTY, forgotten: NodeSet::EMPTY });
        Ok(slot.proposals.last_mut().expect("a proposal was just added"))
    }

    fn slot(&self, index: Index) -> Option<&Slot> {
        self.slots.get(self.position(index))
    }

    /// The slot of an index. Creates the slot if needed. An index beyond any possible window is reported as a
    /// violation, so that a huge index cannot cause a huge allocation.
    fn slot_mut(&mut self, index: Index) -> Result<&mut Slot, PropertyViolation> {
        if index <= self.base || index > self.prefix.plus(WINDOW_MAX) {
            let prefix = self.prefix;
            return Err((Oracle::Window, format!("{index} is used while the chosen prefix ends at {prefix}")));
        }
        let position = self.position(index);
        if self.slots.len() <= position {
            self.slots.resize_with(position + 1, Slot::default);
        }
        Ok(&mut self.slots[position])
    }

    /// The position of an index in `slots`. Indexes up to the base map to an out-of-range position.
    fn position(&self, index: Index) -> usize {
        usize::try_from(index.0.wrapping_sub(self.base.0 + 1)).unwrap_or(usize::MAX)
    }
}
