//! Types that carry the evidence for a step of the protocol.
//!
//! The functions that count votes or commit batches take these types instead of bare views, indexes and digests. Their
//! fields are private, so a handler in [`crate::replica`] cannot make one up. A handler that commits a batch which it
//! has merely proposed does not compile. A handler that takes its own vote before the sync has completed panics.
//!
//! | type | what it proves | where it comes from | what needs it |
//! | --- | --- | --- | --- |
//! | [`Vote`] | this member has durably accepted this proposal | an `Accepted` message, or a completed sync ([`Acceptance::into_vote`]) | [`Paxos::count`] |
//! | [`Chosen`] | a phase 2 quorum has accepted this proposal | a finished tally ([`Paxos::count`]), or a `Chosen` message | [`Paxos::commit_chosen`] |
//! | [`LeaderCommit`] | the leader of this view has reached this commit index | a heartbeat or a proposal | [`Paxos::record_advertised_commit`] |
//! | [`FetchedBatch`] | a peer has committed this batch at this index | an `Entries` message | [`Paxos::commit_fetched`] |
//! | [`PromiseChunk`] | this member has promised this view, and reports these entries | a `Promise` message | [`Paxos::collect`] |
//! | [`DelegatedProposal`] | the sender has delegated this proposal to this member | a `Delegate` message | [`Paxos::count_as_delegate`] |
//!
//! Evidence from a message is taken out of a [`Received`], which only the holder of an [`Inbox`] can create. The node
//! holds the inbox and never passes it to the replica, and the test `tidy` checks that the replica does not create one.
//! So a handler cannot get evidence from a message that it has built itself.
//!
//! # What the types do not prove
//! - *That the sender is right.* Evidence from a message proves only that the driver delivered this message from this
//!   peer. Members are assumed not to lie, and a handler can still *send* a wrong message.
//! - *That the sender may vote.* The replica checks the sender's data directory and epoch before it opens a message.
//! - *That the evidence is fresh or relevant.* It may be late or repeated. The function that takes it compares the
//!   view, the index and the digest, and ignores evidence that does not match.
//! - *That the disk is honest.* A completed sync is what the disk has reported as complete.
//!
//! Four functions still trust their caller: [`Paxos::accept`] that the batch was proposed, [`Paxos::install`] that the
//! snapshot came from a peer, [`Paxos::observe_commit_index`] that some member has reached the index, and
//! [`Paxos::set_repair_target`] that the response is newer than the loss. `docs/internals/guards.md` lists how each
//! guard of the model is enforced.

#[cfg(doc)]
use super::Paxos;
use super::Proposal;
use crate::{
    batch::Batch,
    ids::{Digest, Incarnation, Index, NodeId, View},
    interface::Learned,
    journal::{Journal, Recovered, Ticket},
    message::{AcceptDigest, PeerMessage, Prefix, Promise},
};
use alloc::{boxed::Box, vec::Vec};

/// This member's own acceptance of a proposal. Its record may not be durable yet, so it is not a vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Acceptance {
    vote: Vote,
    ticket: Ticket,
}

impl Acceptance {
    /// `ticket` must cover the record of the acceptance, and the promise of its view.
    pub(super) fn new(voter: NodeId, proposal: Proposal, ticket: Ticket) -> Self {
        Self { vote: Vote { voter, proposal }, ticket }
    }

    pub fn proposal(&self) -> Proposal {
        self.vote.proposal
    }

    /// Turns an acceptance that has left the [`SyncQueue`](super::SyncQueue) into a vote.
    ///
    /// # Panics
    /// If the acceptance is not durable yet.
    #[inline]
    pub fn into_vote(self, journal: &Journal) -> Vote {
        assert!(journal.is_durable(self.ticket), "quorum_accepted: an acceptance counts only when it is durable");
        self.vote
    }
}

/// Evidence that one member has durably accepted a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Vote {
    voter: NodeId,
    proposal: Proposal,
}

impl Vote {
    pub fn voter(&self) -> NodeId {
        self.voter
    }

    pub fn proposal(&self) -> Proposal {
        self.proposal
    }
}

/// Evidence that this member or a peer has counted the votes of a phase 2 quorum for a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Chosen {
    proposal: Proposal,
    learned: Learned,
}

impl Chosen {
    /// The result of a tally that has just reached a phase 2 quorum.
    pub(super) fn counted(proposal: Proposal) -> Self {
        Self { proposal, learned: Learned::Counted }
    }

    pub fn proposal(&self) -> Proposal {
        self.proposal
    }

    /// Whether the votes were counted here or by a peer, for the trace.
    pub(super) fn learned(&self) -> Learned {
        self.learned
    }
}

/// Evidence that the leader of a view has [advertised](Paxos::advertised_commit_index) a commit index. The message
/// comes from that leader, or from a delegate that passes the index on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderCommit {
    view: View,
    commit_index: Index,
}

impl LeaderCommit {
    pub fn view(&self) -> View {
        self.view
    }

    pub fn commit_index(&self) -> Index {
        self.commit_index
    }
}

/// Evidence that a peer has committed a batch at an index.
#[derive(Clone, Debug)]
pub struct FetchedBatch {
    index: Index,
    batch: Batch,
}

impl FetchedBatch {
    pub fn index(&self) -> Index {
        self.index
    }

    pub fn batch(&self) -> &Batch {
        &self.batch
    }
}

/// Evidence that a peer has promised a view, with one chunk of the report of its log.
#[derive(Clone, Debug)]
pub struct PromiseChunk {
    sender: NodeId,
    promise: Box<Promise>,
}

impl PromiseChunk {
    pub fn sender(&self) -> NodeId {
        self.sender
    }

    pub fn promise(&self) -> &Promise {
        &self.promise
    }

    pub(super) fn into_promise(self) -> Promise {
        *self.promise
    }
}

/// Evidence that a peer has asked this member to count the votes for a proposal.
#[derive(Clone, Copy, Debug)]
pub struct DelegatedProposal(Proposal);

impl DelegatedProposal {
    pub fn proposal(&self) -> Proposal {
        self.0
    }
}

/// The permission to declare that a message has arrived from a peer. It belongs to the code that drives the replica.
#[derive(Clone, Debug)]
pub struct Inbox(());

impl Inbox {
    /// Creates the inbox of a member that is starting. The argument prevents a handler from doing that by accident,
    /// because the result of opening the journal is consumed when the replica is built.
    pub fn new(_starting_from: &Recovered) -> Self {
        Self(())
    }

    /// Wraps a message that the driver has decoded from its link to `sender`.
    #[inline(always)]
    pub fn receive(&self, sender: NodeId, message: PeerMessage) -> Received {
        Received { sender, message }
    }
}

/// A message that has arrived from a peer. Its sender and the evidence in it cannot be changed.
#[derive(Debug)]
pub struct Received {
    sender: NodeId,
    message: PeerMessage,
}

/// The content of a [`Received`]. Each message that carries evidence has a variant with the same name.
#[derive(Debug)]
pub enum ReceivedContent {
    Promise(PromiseChunk),
    Accept { commit: LeaderCommit, index: Index, batch: Batch, coordinator: NodeId },
    AcceptDigest { commit: LeaderCommit, index: Index, digest: Digest, attempt: u32 },
    Delegate { commit: LeaderCommit, delegated: DelegatedProposal, batch: Batch },
    Accepted { vote: Vote, incarnation: Incarnation },
    Chosen(Chosen),
    Heartbeat { commit: LeaderCommit, number: u64 },
    Entries { nonce: (Incarnation, u64), leading: Option<Box<(View, Index)>>, entries: Vec<FetchedBatch> },
    Other(PeerMessage),
}

impl Received {
    pub fn sender(&self) -> NodeId {
        self.sender
    }

    pub fn message(&self) -> &PeerMessage {
        &self.message
    }

    /// See [`PeerMessage::take_prefix`]. The prefix is not part of any evidence.
    #[inline]
    pub fn take_prefix(&mut self) -> Option<Prefix> {
        self.message.take_prefix()
    }

    /// Converts the fields of the message into the evidence that they represent.
    #[inline(always)]
    pub fn open(self) -> ReceivedContent {
        let Self { sender, message } = self;
        match message {
            PeerMessage::Promise(promise) => ReceivedContent::Promise(PromiseChunk { sender, promise }),
            PeerMessage::Accept { view, index, batch, commit_index, coordinator } => {
                ReceivedContent::Accept { commit: LeaderCommit { view, commit_index }, index, batch, coordinator }
            }
            PeerMessage::AcceptDigest(accept) => {
                let AcceptDigest { view, index, digest, commit_index, attempt } = *accept;
                ReceivedContent::AcceptDigest { commit: LeaderCommit { view, commit_index }, index, digest, attempt }
            }
            PeerMessage::Delegate { view, index, batch, commit_index } => {
                let delegated = DelegatedProposal(Proposal { view, index, digest: batch.digest() });
                ReceivedContent::Delegate { commit: LeaderCommit { view, commit_index }, delegated, batch }
            }
            PeerMessage::Accepted { view, index, digest, incarnation } => {
                let vote = Vote { voter: sender, proposal: Proposal { view, index, digest } };
                ReceivedContent::Accepted { vote, incarnation }
            }
            PeerMessage::Chosen { view, index, digest } => {
                ReceivedContent::Chosen(Chosen { proposal: Proposal { view, index, digest }, learned: Learned::Chosen })
            }
            PeerMessage::Heartbeat { view, number, commit_index, .. } => {
                ReceivedContent::Heartbeat { commit: LeaderCommit { view, commit_index }, number }
            }
            PeerMessage::Entries { nonce, leader_state: leading, entries } => {
                let entries = entries.into_iter().map(|(index, batch)| FetchedBatch { index, batch }).collect();
                ReceivedContent::Entries { nonce, leading, entries }
            }
            other => ReceivedContent::Other(other),
        }
    }
}
