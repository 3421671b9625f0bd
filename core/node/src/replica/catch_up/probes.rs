//! Probes detect whether a response is still in flight (`Probe`, `ProbeAck`).
//!
//! A timeout cannot distinguish a slow link from a lost message, and a repeated request makes a slow link slower. So
//! while the driver reports [`Input::Transferring`](crate::interface::Input::Transferring) for a link, a replica does
//! not repeat a request whose response is large. It sends a `Probe` instead. The `ProbeAck` travels in the link's queue
//! for bulk data, behind every batch and every response that the peer sent earlier. A response counts as lost only if
//! it has not arrived before the `ProbeAck`.
//!
//! A heartbeat can overtake batches, so a follower may learn that a batch is committed while the batch is still in
//! flight. A probe also shows which batches are lost and must be fetched. A probe only delays or allows a retry, so it
//! cannot affect safety.

use super::CatchUp;
use crate::{
    ids::{Index, NodeId},
    interface::Ignored,
    message::{PeerMessage, Probe},
    replica::{member::Member, step_context::StepContext},
    time::Time,
};
use alloc::collections::BTreeMap;

/// The state of each link that has carried bulk data or a probe since the link came up, by peer.
pub(crate) type BulkTransfers = BTreeMap<NodeId, BulkTransfer>;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BulkTransfer {
    /// When bulk data last moved.
    last_activity_at: Option<Time>,
    /// When the last probe was sent; `None` once it is acknowledged.
    probed_at: Option<Time>,
    /// Responses to requests that were sent before this time have either arrived or been lost.
    drained_before: Time,
    /// The batches up to this index have either arrived or been lost.
    drained_until: Index,
}

impl CatchUp {
    /// The state of the link to `peer`, if bulk data has moved on it within the response timeout.
    fn active_transfer(&self, member: &Member, now: Time, peer: NodeId) -> Option<&BulkTransfer> {
        self.bulk_transfers.get(&peer).filter(|transfer| {
            transfer.last_activity_at.is_some_and(|activity_at| now.since(activity_at) < member.response_timeout())
        })
    }

    /// Sends a probe if the response to a request sent at `requested_at` may still be in flight. Returns whether it
    /// may.
    pub(super) fn probe_if_in_flight(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        peer: NodeId,
        requested_at: Time,
    ) -> bool {
        let may_still_arrive = self
            .active_transfer(member, context.now, peer)
            .is_some_and(|transfer| transfer.drained_before <= requested_at);
        if may_still_arrive {
            self.probe_if_due(context, member, peer);
        }
        may_still_arrive
    }

    /// Returns the highest index that may be fetched, at most `chosen`. While bulk data moves on the link to the
    /// leader, a missing batch may still be in flight, and fetching it would transfer it twice. In that case the result
    /// is also limited to [`BulkTransfer::drained_until`]. If this replica has every batch up to that limit, and a
    /// later batch is chosen, this function sends a probe. The acknowledgement of the probe raises the limit.
    pub(super) fn last_fetchable_index(&mut self, context: &mut StepContext, member: &Member, chosen: Index) -> Index {
        let leader = member.followed_leader.filter(|_| member.votes());
        let Some((leader, transfer)) =
            leader.and_then(|leader| Some((leader, self.active_transfer(member, context.now, leader)?)))
        else {
            return chosen;
        };
        let drained_until = transfer.drained_until.min(chosen);
        // Each `ProbeAck` causes another call of this function. To avoid an endless exchange, a probe is sent only if a
        // later index is chosen.
        if drained_until <= member.commit_index() && transfer.drained_until < member.paxos.highest_chosen() {
            self.probe_if_due(context, member, leader);
        }
        drained_until
    }

    /// The responses of `peer` to requests from before the returned time have either arrived or been lost.
    pub(super) fn drained_before(&self, peer: NodeId) -> Time {
        self.bulk_transfers.get(&peer).map_or(Time::ZERO, |transfer| transfer.drained_before)
    }

    /// Sends a probe, unless an unacknowledged one was sent within the retry interval.
    pub(super) fn probe_if_due(&mut self, context: &mut StepContext, member: &Member, peer: NodeId) {
        let interval = member.retry_interval();
        let transfer = self.bulk_transfers.entry(peer).or_default();
        if transfer.probed_at.is_none_or(|probed_at| context.now.since(probed_at) >= interval) {
            self.send_probe(context, member, peer);
        }
    }

    pub(super) fn send_probe(&mut self, context: &mut StepContext, member: &Member, peer: NodeId) {
        self.bulk_transfers.entry(peer).or_default().probed_at = Some(context.now);
        let probe = Probe { incarnation: member.incarnation, sent: context.now, chosen: member.paxos.highest_chosen() };
        context.send_to(peer, PeerMessage::Probe(probe));
    }

    pub(crate) fn probe_received(&mut self, context: &mut StepContext, from: NodeId, probe: Probe) {
        self.retention.record_probe(context.now, from);
        // The acknowledgement must not overtake a response that is still being read from disk. The peer will probe
        // again.
        if !self.is_reading_blocks_for(from) && !self.is_reading_batches_for(from) {
            context.send_to(from, PeerMessage::ProbeAck(probe));
        }
    }

    pub(crate) fn probe_acked(&mut self, context: &mut StepContext, member: &Member, from: NodeId, probe: Probe) {
        let transfer = self.bulk_transfers.get_mut(&from).filter(|_| probe.incarnation == member.incarnation);
        let Some(transfer) = transfer else { return context.ignore(Ignored::Unsolicited) };
        transfer.probed_at.take_if(|probed_at| *probed_at <= probe.sent);
        transfer.drained_before = transfer.drained_before.max(probe.sent.min(context.now));
        transfer.drained_until = transfer.drained_until.max(probe.chosen.min(member.paxos.highest_chosen()));
        self.fetches.record_latency(from, probe.sent, context.now);
        if self.forget_lost_fetch(from) || member.followed_leader == Some(from) {
            self.fetch_if_missing(context, member, from);
        }
    }

    pub(crate) fn record_bulk_activity(&mut self, now: Time, peer: NodeId) {
        self.bulk_transfers.entry(peer).or_default().last_activity_at = Some(now);
    }
}
