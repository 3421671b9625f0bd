//! Congested links: bulk data counts as a liveness signal, and probes detect whether an answer is still in flight
//! (`Probe`, `ProbeAck`).
//!
//! A timeout cannot tell a slow link from a lost message, and a repeated request makes a slow link slower. So while the
//! driver reports [`Input::Transferring`](crate::interface::Input::Transferring) for a link, a replica repeats no
//! request with a large answer. It sends a `Probe` instead. The `ProbeAck` travels in the bulk lane, behind every batch
//! and every answer that the peer has sent before. An answer counts as lost only if it has not arrived by then.
//!
//! A heartbeat overtakes batches, so a follower may hear that a batch is committed while the batch is in flight. The
//! same probe shows which batches are lost and must be fetched.
//!
//! # Why it is safe
//! This file only delays a retry, an election, or a leader's step-down. It grants no lease and confirms no read,
//! because both need the acknowledgement of a numbered heartbeat. Bulk data does not prove that its sender still leads
//! or follows, so it counts as contact only for [`GRACE`] election timeouts after the last message that proved it.

use super::{Replica, Role, turn::Turn};
use crate::{
    ids::{Index, NodeId, NodeSet},
    interface::Ignored,
    message::{PeerMessage, Probe},
    time::{Span, Time},
};
use alloc::collections::BTreeMap;

/// How long bulk data counts as contact with a peer, in election timeouts.
const GRACE: u64 = 16;

/// The links on which bulk data has moved since they came up.
pub(super) type BulkTransfers = BTreeMap<NodeId, BulkTransfer>;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BulkTransfer {
    /// When bulk data last moved.
    moved: Time,
    /// When the last probe was sent; `None` once it is answered.
    probed: Option<Time>,
    /// Answers to requests that were sent before this time have either arrived or been lost.
    drained: Time,
    /// The batches up to this index have either arrived or been lost.
    delivered: Index,
}

impl Replica {
    /// Records that bulk data is moving on the link to `peer`.
    pub fn transferring(&mut self, turn: &mut Turn, peer: NodeId) {
        if !self.is_peer(peer) || !self.links.is_known(peer) {
            return turn.ignore(Ignored::Unverified);
        }
        let (now, grace) = (turn.now, self.grace());
        self.transfers.entry(peer).or_default().moved = now;
        self.bulk_activity_at = Some(now);
        match &mut self.role {
            Role::Leader(leader) => {
                if let Some(ack) = leader.acks.get_mut(&peer).filter(|ack| now.since(ack.received) < grace) {
                    ack.at = now;
                }
            }
            Role::Follower if self.following == Some(peer) && now < self.trusted_until => {
                self.contact = now;
                self.reset_election_timer(turn);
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
    fn transfer(&self, now: Time, peer: NodeId) -> Option<&BulkTransfer> {
        self.transfers.get(&peer).filter(|transfer| now.since(transfer.moved) < self.options.election_timeout)
    }

    /// Whether this replica lacks chosen batches, and bulk data was still moving shortly before the leader fell silent.
    pub(super) fn is_far_behind(&self, now: Time) -> bool {
        let recent = self.options.election_timeout.times(3);
        self.lacks_batches() && self.bulk_activity_at.is_some_and(|at| now.since(at) < recent)
    }

    /// Whether the answer to a request sent at `requested_at` may be in flight. If so, sends a probe to find out.
    pub(super) fn may_be_in_flight(&mut self, turn: &mut Turn, peer: NodeId, requested_at: Time) -> bool {
        let may_be = self.transfer(turn.now, peer).is_some_and(|transfer| transfer.drained <= requested_at);
        if may_be {
            self.probe(turn, peer);
        }
        may_be
    }

    /// The highest chosen index that may be fetched, because its batch is no longer in flight from the leader. If no
    /// batch up to that index is missing, sends a probe to raise this limit.
    pub(super) fn last_fetchable(&mut self, turn: &mut Turn, chosen: Index) -> Index {
        let leader = self.following.filter(|_| self.links.votes());
        let Some((leader, transfer)) = leader.and_then(|leader| Some((leader, self.transfer(turn.now, leader)?)))
        else {
            return chosen;
        };
        let delivered = transfer.delivered.min(chosen);
        // Each `ProbeAck` calls this function again, so a probe is sent only if there is a later index to ask about.
        if delivered <= self.log.commit_index() && transfer.delivered < self.commits.chosen() {
            self.probe(turn, leader);
        }
        delivered
    }

    fn probe(&mut self, turn: &mut Turn, peer: NodeId) {
        let interval = self.retry_interval();
        let transfer = self.transfers.entry(peer).or_default();
        if transfer.probed.is_none_or(|at| turn.now.since(at) >= interval) {
            transfer.probed = Some(turn.now);
            let probe = Probe { incarnation: self.incarnation, sent: turn.now, chosen: self.commits.chosen() };
            turn.send(NodeSet::only(peer), PeerMessage::Probe(probe));
        }
    }

    pub(super) fn probe_acked(&mut self, turn: &mut Turn, from: NodeId, probe: Probe) {
        let transfer = self.transfers.get_mut(&from).filter(|_| probe.incarnation == self.incarnation);
        let Some(transfer) = transfer else { return turn.ignore(Ignored::Unasked) };
        transfer.probed.take_if(|at| *at <= probe.sent);
        transfer.drained = transfer.drained.max(probe.sent.min(turn.now));
        transfer.delivered = transfer.delivered.max(probe.chosen.min(self.commits.chosen()));
        if self.following == Some(from) {
            self.fetch_if_missing(turn, from);
        }
    }
}
