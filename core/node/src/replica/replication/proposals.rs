//! Proposals in flight: to whom each was sent, and when. The leader and a delegate keep the same kind of record.

use super::lateness::{BatchLatency, Patience};
use crate::{
    batch::Batch,
    ids::{Index, NodeId, NodeSet, View},
    interface::NodeEvent,
    message::{AcceptDigest, PeerMessage},
    paxos::{Proposal, Tally},
    replica::{
        member::Member,
        peers::{avoidance::AvoidedPeers, thresholds::AVOID_ACCEPTOR_ELECTION_TIMEOUTS},
        step_context::StepContext,
    },
    time::Time,
};
use alloc::{boxed::Box, collections::VecDeque, vec::Vec};

/// The content of an `Accept` message.
pub(crate) struct Accept {
    pub(super) view: View,
    pub(super) index: Index,
    pub(super) batch: Batch,
    pub(super) commit_index: Index,
    pub(super) coordinator: NodeId,
}

impl Accept {
    pub(super) fn message(self) -> PeerMessage {
        let Accept { view, index, batch, commit_index, coordinator } = self;
        PeerMessage::Accept { view, index, batch, commit_index, coordinator }
    }

    /// The message to retransmit to receivers that may already have the batch. `attempt` is how often the proposal
    /// has been retransmitted; 0 if this message takes the place of the first `Accept`.
    pub(super) fn retransmission(self, attempt: u32) -> PeerMessage {
        if !self.batch.is_large() {
            return self.message();
        }
        let Accept { view, index, batch, commit_index, .. } = self;
        PeerMessage::AcceptDigest(Box::new(AcceptDigest { view, index, digest: batch.digest(), commit_index, attempt }))
    }
}

/// One proposal in flight. Its batch is in the log, because this member has accepted it.
#[derive(Clone, Debug)]
pub(crate) struct InFlightProposal {
    pub(super) tally: Tally,
    /// The replica that runs phase 2 now: the leader or a delegate.
    pub(super) coordinator: NodeId,
    /// The delegates that did not finish phase 2 for this proposal in time.
    pub(super) late_delegates: NodeSet,
    /// The members that got the proposal first, in thrifty mode; `None` if all did.
    initial_targets: Option<NodeSet>,
    proposed_at: Time,
    /// When the proposal was last sent.
    pub(super) sent: Time,
    /// How many times this member has retransmitted the proposal.
    retransmissions: u32,
    /// The members that have requested another copy of a large batch, each with the value of `retransmissions` at that
    /// time.
    copy_requests: Vec<(NodeId, u32)>,
}

impl InFlightProposal {
    pub(super) fn new(tally: Tally, now: Time, coordinator: NodeId, targets: Option<NodeSet>) -> Self {
        let late_delegates = NodeSet::EMPTY;
        let copies = Vec::new();
        Self {
            tally,
            coordinator,
            late_delegates,
            initial_targets: targets,
            proposed_at: now,
            sent: now,
            retransmissions: 0,
            copy_requests: copies,
        }
    }

    pub(super) fn index(&self) -> Index {
        self.tally.proposal().index
    }

    pub(super) fn is_first_attempt(&self) -> bool {
        self.retransmissions == 0 && self.late_delegates.is_empty()
    }

    /// Records the latency of a proposal that is chosen now, unless it is unclear which attempt has succeeded.
    pub(super) fn record_latency(&self, now: Time, latency: &mut BatchLatency, member: &Member) {
        if self.is_first_attempt() {
            latency.record(member, self.sent, now);
        }
    }

    /// Whether there are members that have not been sent the proposal, because so far it went only to a delegate or to
    /// one quorum.
    pub(super) fn has_unsent_acceptors(&self, me: NodeId) -> bool {
        self.retransmissions == 0 && (self.initial_targets.is_some() || self.coordinator != me)
    }

    /// When the proposal is to be sent again.
    pub(super) fn late_at(&self, me: NodeId, patience: &Patience) -> Time {
        if !self.has_unsent_acceptors(me) {
            self.sent + patience.after(self.retransmissions)
        } else if self.coordinator == me {
            self.sent + patience.thrifty
        } else {
            self.sent + patience.delegated
        }
    }

    /// Decides whether to send the batch to `peer`, which responded to the `attempt`-th retransmission with `Missing`,
    /// and records the copy. No new copy is sent if one was sent after that retransmission, because that copy may still
    /// arrive.
    pub(super) fn grant_batch_copy(&mut self, peer: NodeId, attempt: u32) -> bool {
        if self.copy_requests.iter().any(|(to, resent)| *to == peer && attempt <= *resent) {
            return false;
        }
        self.copy_requests.retain(|(to, _)| *to != peer);
        self.copy_requests.push((peer, self.retransmissions));
        true
    }

    /// Sends the proposal to every member that has not accepted it, and avoids those of them that got it first.
    pub(super) fn retransmit(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        latency: &mut BatchLatency,
        late_peers: &mut AvoidedPeers,
        commit_index: Index,
    ) {
        let Proposal { view, index, digest } = self.tally.proposal();
        let accepted = self.tally.accepted();
        let batch = member.log().find(index, digest).expect("a proposal in flight stays in the log").clone();
        if let Some(targets) = self.initial_targets.filter(|_| self.retransmissions == 0) {
            context.emit_event(NodeEvent::Widened { index });
            latency.record(member, self.sent, context.now);
            targets.difference(accepted).iter().for_each(|late| avoid_late_peer(late_peers, member, late, context.now));
        }
        self.sent = context.now;
        self.retransmissions = self.retransmissions.saturating_add(1);
        context.emit_event(NodeEvent::Retransmitted { index });
        let accept = Accept { view, index, batch, commit_index, coordinator: self.coordinator };
        context.send(member.other_members().difference(accepted), accept.retransmission(self.retransmissions));
    }
}

/// Ranks a peer last for a while. That covers delays which heartbeats do not show, such as a slow disk.
pub(super) fn avoid_late_peer(late_peers: &mut AvoidedPeers, member: &Member, peer: NodeId, now: Time) {
    late_peers.avoid(peer, now + member.options.election_timeout.times(AVOID_ACCEPTOR_ELECTION_TIMEOUTS));
}

/// The leader's proposals above its commit index, at consecutive indexes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proposals(VecDeque<InFlightProposal>);

impl Proposals {
    pub(super) fn push(&mut self, flight: InFlightProposal) {
        self.0.push_back(flight);
    }

    /// Removes everything up to the commit index. If that includes the commit index, returns when it was proposed.
    #[inline]
    pub(super) fn remove_committed(&mut self, commit_index: Index) -> Option<Time> {
        let mut proposed_at = None;
        while let Some(flight) = self.0.pop_front_if(|flight| flight.index() <= commit_index) {
            proposed_at = (flight.index() == commit_index).then_some(flight.proposed_at);
        }
        proposed_at
    }

    pub(super) fn get_mut(&mut self, index: Index) -> Option<&mut InFlightProposal> {
        self.0.get_mut(usize::try_from(index.0.checked_sub(self.0.front()?.index().0)?).ok()?)
    }

    pub(super) fn unchosen(&self) -> impl Iterator<Item = &InFlightProposal> {
        self.0.iter().filter(|flight| !flight.tally.is_chosen())
    }

    /// Whether the last proposal is still being synced to the leader's own disk, and not chosen without it. Requests
    /// are held back meanwhile, because proposing them would not make them durable any sooner.
    pub(crate) fn waits_for_own_sync(&self, me: NodeId) -> bool {
        self.0.back().is_some_and(|last| {
            last.coordinator == me && !last.tally.is_chosen() && !last.tally.accepted().contains(me)
        })
    }

    /// Whether the first unchosen proposal is at or below `index`, and had to be sent again.
    pub(crate) fn is_stalled_up_to(&self, index: Index) -> bool {
        self.unchosen().next().is_some_and(|first| first.index() <= index && !first.is_first_attempt())
    }
}
