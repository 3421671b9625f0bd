//! The leader's window: proposals above the commit index, and the members that accepted each.

use crate::{
    ids::{Digest, Index, NodeId, NodeSet},
    time::Time,
};
use alloc::{collections::VecDeque, vec::Vec};

/// The leader's state for one proposal in flight, at one index of the window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Identifies the batch. The batch itself is in the log, because the leader has accepted it.
    pub digest: Digest,
    /// Members whose acceptance is durable.
    pub accepted: NodeSet,
    /// Whether a phase 2 quorum has accepted the batch.
    pub chosen: bool,
    /// The replica that runs phase 2 now: the leader itself or a delegate.
    pub coordinator: NodeId,
    /// The delegates that did not finish phase 2 for this proposal in time.
    pub late_delegates: NodeSet,
    /// The members to which the leader first sent the proposal, if it chose a subset (thrifty mode); otherwise `None`.
    pub targets: Option<NodeSet>,
    pub proposed_at: Time,
    /// When the proposal was last sent.
    pub sent: Time,
    /// How many times the leader has retransmitted the proposal.
    pub resent: u32,
    pub copies: ResentCopies,
}

/// The members that were sent another copy of a large batch. A retransmission of such a batch carries only the digest,
/// and a member that lacks the batch asks for a copy by answering `Missing`. Each member is stored with the value that
/// [`Slot::resent`] had when its copy was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResentCopies(Vec<(NodeId, u32)>);

impl ResentCopies {
    /// Whether to send the batch to `peer`, which answered the `attempt`-th retransmission with `Missing`. Returns
    /// false if a copy of the batch was sent after that retransmission, because the copy may still arrive. Otherwise
    /// records the new copy. `resent` counts the retransmissions so far.
    pub fn grant(&mut self, peer: NodeId, attempt: u32, resent: u32) -> bool {
        if self.0.iter().any(|(to, resent_at_copy)| *to == peer && attempt <= *resent_at_copy) {
            return false;
        }
        self.0.retain(|(to, _)| *to != peer);
        self.0.push((peer, resent));
        true
    }
}

impl Slot {
    /// Whether the proposal was sent only once: it was not retransmitted, and no delegate took too long.
    pub fn is_first_try(&self) -> bool {
        self.resent == 0 && self.late_delegates == NodeSet::EMPTY
    }
}

/// Proposals at consecutive indexes, starting at `base`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    base: Index,
    slots: VecDeque<Slot>,
}

impl Window {
    /// An empty window. The first proposal will be at `base`.
    pub fn new(base: Index) -> Self {
        Self { base, slots: VecDeque::new() }
    }

    /// The index of the next proposal.
    pub fn next(&self) -> Index {
        self.base.plus(self.slots.len() as u64)
    }

    /// The index of the last proposal, or the index before `base` if there is none.
    pub fn last(&self) -> Index {
        Index(self.next().0 - 1)
    }

    /// Adds a proposal at [`Window::next`].
    pub fn push(&mut self, digest: Digest, now: Time, coordinator: NodeId, targets: Option<NodeSet>) {
        self.slots.push_back(Slot {
            digest,
            accepted: NodeSet::EMPTY,
            chosen: false,
            coordinator,
            late_delegates: NodeSet::EMPTY,
            targets,
            proposed_at: now,
            sent: now,
            resent: 0,
            copies: ResentCopies::default(),
        });
    }

    /// Marks the proposal at `index` as chosen.
    pub fn choose(&mut self, index: Index) {
        self.get_mut(index).expect("a chosen proposal is in the window").chosen = true;
    }

    /// Removes everything up to the commit index.
    pub fn retire(&mut self, commit_index: Index) {
        while self.base <= commit_index && self.slots.pop_front().is_some() {
            self.base = self.base.next();
        }
    }

    pub fn at(&self, index: Index) -> Option<&Slot> {
        let offset = usize::try_from(index.0.checked_sub(self.base.0)?).ok()?;
        self.slots.get(offset)
    }

    pub fn digest(&self, index: Index) -> Option<Digest> {
        self.at(index).map(|slot| slot.digest)
    }

    /// Records that `delegate` took too long at `index`. Returns all delegates that took too long there.
    pub fn mark_delegate_late(&mut self, index: Index, delegate: NodeId, now: Time) -> NodeSet {
        let slot = self.get_mut(index).expect("a late batch is in flight");
        (slot.late_delegates, slot.sent) = (slot.late_delegates.with(delegate), now);
        slot.late_delegates
    }

    /// Proposals that are not chosen yet, with their indexes.
    pub fn unchosen(&self) -> impl Iterator<Item = (Index, &Slot)> {
        let base = self.base;
        self.slots
            .iter()
            .enumerate()
            .map(move |(offset, slot)| (base.plus(offset as u64), slot))
            .filter(|(_, slot)| !slot.chosen)
    }

    pub fn get_mut(&mut self, index: Index) -> Option<&mut Slot> {
        let offset = index.0.checked_sub(self.base.0)?;
        self.slots.get_mut(usize::try_from(offset).ok()?)
    }
}
