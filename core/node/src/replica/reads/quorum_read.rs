//! Quorum reads, which any replica can serve without involving a leader (Paxos quorum reads: Charapko, Ailijiang and
//! Demirbas 2019). Clients request them with [`ReadMode::Participant`]. The messages are `HighWaterAsk` and
//! `HighWater`.
//!
//! The replica that serves the read queries every member for its highest index (its high-water mark), and waits for
//! responses from a phase 1 quorum. Then the replica waits until it has executed everything up to the highest reported
//! index, and evaluates the read once, on its own state.
//!
//! # Why this is linearizable
//! Take any write that was acknowledged, or seen by any read, before this read arrived. Its batch was chosen by then: a
//! phase 2 quorum had durably accepted it. The phase 1 quorum that responds intersects that phase 2 quorum, so some
//! member of both had accepted the batch before it was queried. That member never responds with an index below the
//! batch's:
//! - Acceptances survive crashes. An acceptance still counts if disk corruption has left only its header. A member with
//!   an incomplete log does not respond, nor does it count itself in its own reads.
//! - A request (`HighWaterAsk`) serves only reads that arrived before it was first sent. Responses carry the request's
//!   number and the requester's incarnation, so no response to an earlier request is counted (H14). A request may be
//!   sent several times, and a response to any copy is valid.
//! - A response counts only if its sender is in the same epoch as the requester ([`crate::replica::membership`]).
//!
//! So everything that a quorum read must see is executed before the read is evaluated. Only chosen batches are
//! executed, so quorum reads agree with each other and with reads at the leader. A response is only an upper bound, so
//! a member may respond before its disk has synced. If a response includes an acceptance that is then lost in a crash,
//! the read only waits longer.
//!
//! # Why every read makes progress
//! Only chosen batches are executed, so a read may wait for a batch that was accepted but never chosen, until a later
//! leader has decided that index. Also, a phase 1 quorum may be unreachable while a phase 2 quorum is reachable. After
//! an election timeout the read becomes a leader read, which has neither problem. This node then treats it like any
//! leader read that arrives here.

use super::{
    Reads,
    pending_reads::{InFlight, PendingReads},
    read_index::read_timeout_cutoff,
    request::{Read, is_read_queue_full, reject_read},
};
use crate::{
    copies::Trust,
    ids::{Incarnation, Index, NodeId, NodeSet, View},
    interface::{Ignored, NodeEvent},
    message::{PeerMessage, ReadMode, Rejection},
    replica::{Replica, member::Member, step_context::StepContext},
    time::Time,
};

/// Quorum reads in progress at this replica.
pub(crate) type QuorumReads = PendingReads<HighWaterResponses>;

/// The responses received so far for the current request.
#[derive(Clone, Debug)]
pub(crate) struct HighWaterResponses {
    /// Members that have responded.
    responders: NodeSet,
    /// The highest index that any of those members reported.
    high: Index,
}

/// The content of a `HighWater` message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HighWaterReply {
    pub(crate) high: Index,
    pub(crate) commit_index: Index,
    pub(crate) view: View,
}

impl Reads {
    /// Accepts a quorum read ([`ReadMode::Participant`]). It is served or rejected later.
    pub fn accept_quorum_read(&mut self, context: &mut StepContext, member: &Member, read: Read) {
        if !member.options.participant_read {
            return reject_read(context, &read, Rejection::NotServed { mode: ReadMode::Participant });
        }
        if !member.is_running() || !member.votes() {
            return reject_read(context, &read, Rejection::NotReady);
        }
        if is_read_queue_full(member, &read, self.quorum_reads.len()) {
            return reject_read(context, &read, Rejection::OVERLOADED);
        }
        self.quorum_reads.push(read);
    }

    /// Whether reads are waiting for a new request to be sent. No request is sent while this replica is between two
    /// epochs.
    pub(crate) fn wants_high_water(&self, member: &Member) -> bool {
        self.quorum_reads.wants_request() && member.may_vote()
    }

    /// Queries all members for their highest index, in one request for all reads that have arrived.
    pub(crate) fn begin_quorum_reads(&mut self, context: &mut StepContext, member: &Member) {
        let responses = match own_high_water(member) {
            Some(high) => HighWaterResponses { responders: NodeSet::only(member.id), high },
            None => HighWaterResponses { responders: NodeSet::EMPTY, high: member.paxos.known_commit_index() },
        };
        let covers_earlier_epochs = responses.high >= member.paxos.epoch_start().minus(1);
        assert!(covers_earlier_epochs, "after_earlier_epochs: a read sees all entries of earlier epochs");
        let number = self.quorum_reads.send_request(responses, context.now);
        context.send(
            member.other_members(),
            PeerMessage::HighWaterAsk { nonce: (member.incarnation, number), prefix: member.log().prefix() },
        );
        self.confirm_quorum_read(context, member);
    }

    /// Counts a response. Returns whether it belongs to the request in flight.
    fn raise_high_water(
        &mut self,
        member: &Member,
        from: NodeId,
        nonce: (Incarnation, u64),
        reply: HighWaterReply,
    ) -> bool {
        let incarnation = member.incarnation;
        let epoch = member.paxos.epoch();
        let Some(in_flight) = self
            .quorum_reads
            .in_flight_mut()
            .filter(|in_flight| nonce == (incarnation, in_flight.number) && reply.view.epoch() == epoch)
        else {
            return false;
        };
        let responses = &mut in_flight.request;
        responses.responders.insert(from);
        responses.high = responses.high.max(reply.high);
        true
    }

    fn confirm_quorum_read(&mut self, context: &mut StepContext, member: &Member) {
        let Some(&InFlight { request: HighWaterResponses { responders, high }, .. }) = self.quorum_reads.in_flight()
        else {
            return;
        };
        if member.quorums().has_phase1_quorum(responders) {
            context.emit_event(NodeEvent::QuorumReadConfirmed { high, commit_index: member.commit_index() });
            self.quorum_reads.record_response(high);
        }
    }

    /// Retries the request to members that have not responded, and falls back to leader reads after a timeout.
    pub(crate) fn retry_quorum_reads(&mut self, context: &mut StepContext, member: &Member) {
        self.fall_back_to_leader_reads(context, member, read_timeout_cutoff(member, context.now));
        if let Some(InFlight { number, request, since, .. }) = self.quorum_reads.in_flight() {
            let silent = member.other_members().difference(request.responders);
            let is_overdue = |peer: &NodeId| context.now.since(*since) >= member.response_time_max(*peer);
            context.send(
                silent.iter().filter(is_overdue).collect(),
                PeerMessage::HighWaterAsk { nonce: (member.incarnation, *number), prefix: member.log().prefix() },
            );
        }
    }

    /// Falls back to leader reads for all reads that have waited since before `time`.
    pub(crate) fn fall_back_to_leader_reads(&mut self, context: &mut StepContext, member: &Member, time: Time) {
        for read in self.quorum_reads.take_older_than(time) {
            self.read(context, member, read);
        }
    }
}

impl Replica {
    pub(crate) fn high_water_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        nonce: (Incarnation, u64),
        reply: HighWaterReply,
    ) {
        if !self.reads.raise_high_water(&self.member, from, nonce, reply) {
            return context.ignore(Ignored::Unsolicited);
        }
        self.election.observe_view(reply.view);
        // A leader does not fetch, because it has proposals of its own at those indexes.
        if !self.member.paxos.is_leader() {
            self.member.paxos.record_chosen(reply.commit_index);
            self.catch_up.fetch_if_missing(context, &self.member, from);
        }
        self.reads.confirm_quorum_read(context, &self.member);
    }
}

pub(crate) fn high_water_requested(
    context: &mut StepContext,
    member: &Member,
    from: NodeId,
    nonce: (Incarnation, u64),
) {
    let Some(high) = own_high_water(member) else { return context.ignore(Ignored::Incomplete) };
    let commit_index = member.paxos.known_commit_index();
    let view = member.promised();
    context.send_to(
        from,
        PeerMessage::HighWater { nonce, highest_index: high, commit_index, view, prefix: member.log().prefix() },
    );
}

/// The index above which this member has accepted nothing; `None` if its log is incomplete, or a copy.
fn own_high_water(member: &Member) -> Option<Index> {
    let high = member.paxos.report_high_water().filter(|_| member.trust == Trust::Intact)?;
    assert!(high >= member.log().last(), "no_record, not_compacted: the high-water mark covers the log");
    assert!(!member.paxos.is_incomplete(), "nothing_lost: an incomplete log has no high-water mark");
    Some(high)
}
