//! Links that carry bulk data: bytes as a sign of life, and the question whether an answer is still under way (`Probe`,
//! `ProbeAck`).
//!
//! A timeout cannot tell a slow link from a lost message, and a repeated request makes a slow link slower. So while the
//! driver reports [`Input::Transferring`](crate::interface::Input::Transferring) for a link, a replica repeats no
//! request with a large answer. It sends a `Probe` instead. The `ProbeAck` travels in the bulk lane, behind every batch
//! and every answer that the peer has sent before. Only an answer that has not arrived by then is lost.
//!
//! A heartbeat overtakes batches, so a follower may hear that a batch is committed while it is on its way. The same
//! probe tells which batches to fetch.
//!
//! # Why it is safe
//! All of this only delays: a repetition, an election, a leader's resignation. It grants no lease and confirms no read,
//! because both need the acknowledgement of a numbered heartbeat. Bytes do not prove that their sender still leads or
//! follows, so they count only for [`GRACE`] election timeouts after the last message that did.

use super::{Replica, Role, turn::Turn};
use crate::{
    ids::{Index, NodeId, NodeSet},
    interface::Ignored,
    message::{PeerMessage, Probe},
    time::{Span, Time},
};
use alloc::collections::BTreeMap;

/// For how long bytes stand in for messages, in election timeouts.
const GRACE: u64 = 16;

/// The links on which bulk data has moved since they came up.
pub(super) type Transfers = BTreeMap<NodeId, Transfer>;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Transfer {
    /// When bulk data last moved.
    moved: Time,
    /// When the last probe was sent, until it is answered.
    probed: Option<Time>,
    /// Answers to requests before this time have arrived, or are lost.
    drained: Time,
    /// The same for the batches up to this index.
    delivered: Index,
}

impl Replica {
    /// Bulk data moves on the link to `peer`.
    pub fn transferring(&mut self, turn: &mut Turn, peer: NodeId) {
        if !self.is_peer(peer) || !self.links.is_known(peer) {
            return turn.ignore(Ignored::Unverified);
        }
        let (now, grace) = (turn.now, self.grace());
        self.transfers.entry(peer).or_default().moved = now;
        self.moved = Some(now);
        match &mut self.role {
            Role::Leader(leader) => {
                if let Some(ack) = leader.acks.get_mut(&peer).filter(|ack| now.since(ack.received) < grace) {
                    ack.at = now;
                }
            }
            Role::Follower if self.following == Some(peer) && now < self.trusted_until => {
                self.contact = now;
                self.put_off_election(turn);
            }
            Role::Candidate(candidate) if candidate.fetches_from(peer) || candidate.awaits(peer, now - grace) => {
                self.extend_candidacy(turn);
            }
            Role::Follower | Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    pub(super) fn grace(&self) -> Span {
        self.options.election_timeout.times(GRACE)
    }

    /// The state of the link to `peer`, if bulk data has moved on it within an election timeout.
    fn transfer(&self, now: Time, peer: NodeId) -> Option<&Transfer> {
        self.transfers.get(&peer).filter(|transfer| now.since(transfer.moved) < self.options.election_timeout)
    }

    /// Whether this replica lacks chosen batches, and a link was too slow for them before the leader fell silent.
    pub(super) fn is_far_behind(&self, now: Time) -> bool {
        let lately = self.options.election_timeout.times(3);
        self.lacks_batches() && self.moved.is_some_and(|at| now.since(at) < lately)
    }

    /// Whether the answer to a request sent at `asked` may be on its way. If so, a probe finds out.
    pub(super) fn may_be_under_way(&mut self, turn: &mut Turn, peer: NodeId, asked: Time) -> bool {
        let may_be = self.transfer(turn.now, peer).is_some_and(|transfer| transfer.drained <= asked);
        if may_be {
            self.probe(turn, peer);
        }
        may_be
    }

    /// The last chosen index whose batch is not on its way from the leader. If no missing batch is below it, a probe
    /// finds a later one.
    pub(super) fn fetchable(&mut self, turn: &mut Turn, chosen: Index) -> Index {
        let leader = self.following.filter(|_| self.links.votes());
        let Some((leader, transfer)) = leader.and_then(|leader| Some((leader, self.transfer(turn.now, leader)?)))
        else {
            return chosen;
        };
        let delivered = transfer.delivered.min(chosen);
        // Each answer leads here again, so a probe must have a later index to ask about.
        if delivered <= self.log.commit_index() && transfer.delivered < self.learner.chosen() {
            self.probe(turn, leader);
        }
        delivered
    }

    fn probe(&mut self, turn: &mut Turn, peer: NodeId) {
        let interval = self.retry_interval();
        let transfer = self.transfers.entry(peer).or_default();
        if transfer.probed.is_none_or(|at| turn.now.since(at) >= interval) {
            transfer.probed = Some(turn.now);
            let probe = Probe { incarnation: self.incarnation, sent: turn.now, chosen: self.learner.chosen() };
            turn.send(NodeSet::only(peer), PeerMessage::Probe(probe));
        }
    }

    pub(super) fn probe_acked(&mut self, turn: &mut Turn, from: NodeId, probe: Probe) {
        let transfer = self.transfers.get_mut(&from).filter(|_| probe.incarnation == self.incarnation);
        let Some(transfer) = transfer else { return turn.ignore(Ignored::Unasked) };
        transfer.probed.take_if(|at| *at <= probe.sent);
        transfer.drained = transfer.drained.max(probe.sent.min(turn.now));
        transfer.delivered = transfer.delivered.max(probe.chosen.min(self.learner.chosen()));
        if self.following == Some(from) {
            self.fetch_if_missing(turn, from);
        }
    }
}
