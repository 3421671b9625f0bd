//! Read index at a follower: the follower serves linearizable reads by requesting an index from the leader
//! (`ReadIndexAsk`, `ReadIndex`).
//!
//! A follower also accepts reads that are meant for the leader, unless it is configured to redirect them. It always
//! accepts those of local clients ([`crate::ConnectionId::is_local`]). The follower asks the leader which index these
//! reads must see, executes the log up to that index, and evaluates the reads on its own state. So a client that can
//! reach only one member is served, and the leader sends an index instead of the result of the read.
//!
//! # Why this is linearizable
//! The leader treats the request like a read of its own ([`super`]). It picks an index, and responds once a phase 2
//! quorum has acknowledged a heartbeat that started after the request arrived, or at once while it holds a lease. So
//! that index covers every write that was acknowledged, or seen by any read, before the request arrived. All reads that
//! wait for the response arrived before the request was sent:
//! - reads that arrive while a request is in progress wait for the next one (H14);
//! - a response identifies its request and the requester's incarnation, so a response to an earlier request or to an
//!   earlier incarnation is ignored. A request may be sent several times; a response to any copy is valid, because all
//!   copies were sent after the reads had arrived.
//!
//! So the follower has executed everything that such a read must see before it evaluates the read. The follower
//! executes only chosen batches, no matter which node leads by then. So the index stays valid even if the follower
//! promises a higher view, or if the leader is deposed.
//!
//! # Without a heartbeat
//! The request carries the follower's promise. If that is the leader's view, and the two members are a phase 2 quorum,
//! the leader responds at once. That halves the latency in a cluster of three. A heartbeat would prove no more: each of
//! the two had promised no higher view at some time after the reads arrived, and every phase 1 quorum contains one of
//! them. So no later leader existed when the reads arrived. This is a fact about the past, so it holds however late or
//! often the request arrives. A crash does not matter either, because a promise counts for a candidate only once it is
//! durable. The request confirms no other reads, because the leader does not know when it was sent.
//!
//! # Why it is live
//! A leader that steps down tells every waiting follower. A node that gets a request but does not lead says so at once.
//! A request is repeated until its response arrives. After an election timeout, or when this replica learns of another
//! view, the request's reads are rejected with a referral to the leader; it is always safe to reject a read. Reads that
//! have their index are rejected too if that index is not applied within an election timeout, because with delegates
//! the index may belong to a proposal that is never chosen.
//!
//! # What it costs
//! The leader keeps only the newest request of each member. At the follower, the usual limit on waiting reads applies.
//! Without `explicit_commit`, a read that needs no heartbeat still waits at the follower until the next batch or
//! heartbeat tells the follower what is committed.

use super::{
    Reads,
    confirmation::{ConfirmedIndex, RecordedIndex, confirm_leader_read, confirm_lease_read, record_read_index},
    pending_reads::InFlight,
    request::{Read, is_read_queue_full, reject_read},
};
use crate::{
    copies::Trust,
    ids::{Incarnation, Index, NodeId, NodeSet, View},
    interface::{Ignored, NodeEvent},
    message::{PeerMessage, Prefix, Rejection},
    replica::{member::Member, step_context::StepContext},
    time::Time,
};
use alloc::collections::BTreeMap;

/// The newest request of each follower of this leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadIndexRequests {
    follower_requests: BTreeMap<NodeId, FollowerRequest>,
}

#[derive(Clone, Copy, Debug)]
struct FollowerRequest {
    nonce: (Incarnation, u64),
    /// The heartbeat that will confirm the request, and the read index assigned to it; `None` until that heartbeat
    /// starts.
    confirmation: Option<(u64, RecordedIndex)>,
}

impl ReadIndexRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.follower_requests.is_empty()
    }

    /// Tells every waiting follower that this node does not lead.
    pub(super) fn reject_followers(&mut self, context: &mut StepContext) {
        for (node, request) in core::mem::take(&mut self.follower_requests) {
            context.send_to(
                node,
                PeerMessage::ReadIndex {
                    nonce: request.nonce,
                    index: None,
                    time: Time::ZERO,
                    prefix: Default::default(),
                },
            );
        }
    }

    /// Moves all followers' requests to the next heartbeat, because the leader moves to a new view.
    pub(super) fn reconfirm_in_new_view(&mut self) {
        self.follower_requests.values_mut().for_each(|request| request.confirmation = None);
    }

    /// Whether a new heartbeat is needed: there are requests, and no heartbeat has started for any of them.
    pub(super) fn wants_heartbeat(&self) -> bool {
        !self.follower_requests.is_empty()
            && self.follower_requests.values().all(|request| request.confirmation.is_none())
    }

    /// Assigns a heartbeat that is starting, and its read index, to every request that has no heartbeat yet.
    pub(super) fn heartbeat_sent(&mut self, number: u64, index: RecordedIndex) {
        for request in self.follower_requests.values_mut() {
            request.confirmation.get_or_insert((number, index));
        }
    }

    /// Responds to the requests whose heartbeat a phase 2 quorum has acknowledged.
    pub(super) fn confirm(
        &mut self,
        context: &mut StepContext,
        time: Time,
        prefix: Prefix,
        confirm: impl Fn(u64, RecordedIndex) -> Option<ConfirmedIndex>,
    ) {
        self.follower_requests.retain(|node, request| {
            let confirmed = request.confirmation.and_then(|(number, index)| confirm(number, index));
            confirmed.inspect(|read_index| respond(context, *node, request.nonce, *read_index, time, prefix)).is_none()
        });
    }
}

fn respond(
    context: &mut StepContext,
    to: NodeId,
    nonce: (Incarnation, u64),
    confirmed: ConfirmedIndex,
    time: Time,
    prefix: Prefix,
) {
    let index = confirmed.index();
    context.emit_event(NodeEvent::ReadIndexServed { to, index });
    context.send_to(to, PeerMessage::ReadIndex { nonce, index: Some(index), time, prefix });
}

impl Reads {
    /// Rejects the reads that have no index yet, because the node to which the request was sent no longer leads.
    pub(crate) fn reject_outstanding(&mut self, context: &mut StepContext, leader: Option<NodeId>) {
        self.follower_reads
            .take_outstanding()
            .iter()
            .for_each(|read| reject_read(context, read, Rejection::NotLeader { leader }));
    }

    /// Accepts, on a follower, a read that is meant for the leader. Returns the read if this replica does not serve
    /// such reads.
    pub(super) fn read_at_follower(&mut self, context: &mut StepContext, member: &Member, read: Read) -> Option<Read> {
        if !member.forwards_for_client(read.connection) || member.forwarding_target().is_none() {
            return Some(read);
        }
        if is_read_queue_full(member, &read, self.follower_reads.len()) {
            reject_read(context, &read, Rejection::OVERLOADED);
        } else {
            self.follower_reads.push(read);
        }
        None
    }

    pub(crate) fn wants_read_index(&self, member: &Member) -> bool {
        self.follower_reads.wants_request() && !member.is_between_epochs()
    }

    /// Requests one read index from the leader for all reads that have arrived.
    pub(crate) fn request_read_index(&mut self, context: &mut StepContext, member: &Member) {
        if !self.follower_reads.has_outstanding() {
            return;
        }
        let Some(leader) = member.forwarding_target() else {
            return self.reject_outstanding(context, member.other_leader());
        };
        if self.wants_read_index(member) {
            let number = self.follower_reads.send_request(leader, context.now);
            context.send_to(leader, read_index_request(member, number));
        }
    }

    pub(crate) fn read_index_received(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        from: NodeId,
        nonce: (Incarnation, u64),
        index: Option<Index>,
        time: Time,
    ) {
        let incarnation = member.sender_incarnation();
        let matches_request =
            |in_flight: &InFlight<NodeId>| nonce == (incarnation, in_flight.number) && in_flight.request == from;
        if !self.follower_reads.in_flight().is_some_and(matches_request) {
            return context.ignore(Ignored::Unsolicited);
        }
        self.leader_time = time;
        match index {
            Some(index) => self.follower_reads.record_response(index),
            // The sender does not lead, and may not know the new leader. Clients are not referred back to the sender.
            None => {
                let leader = member.followed_leader.filter(|leader| *leader != member.id && *leader != from);
                let reads = self.follower_reads.cancel_request();
                reads.iter().for_each(|read| reject_read(context, read, Rejection::NotLeader { leader }));
            }
        }
    }

    /// Retries an outstanding request, and rejects reads that have timed out.
    pub(crate) fn retry_read_index(&mut self, context: &mut StepContext, member: &Member) {
        self.reject_timed_out_reads(context, member, read_timeout_cutoff(member, context.now));
        if let Some(InFlight { number, request: leader, since, .. }) = self.follower_reads.in_flight()
            && context.now.since(*since) >= member.response_time_max(*leader)
        {
            context.send_to(*leader, read_index_request(member, *number));
        }
    }

    /// Rejects the reads that have waited since before `time`. [`Time::NEVER`] rejects all.
    pub(crate) fn reject_timed_out_reads(&mut self, context: &mut StepContext, member: &Member, time: Time) {
        let late_reads = self.follower_reads.take_older_than(time);
        let leader = member.other_leader();
        late_reads.iter().for_each(|read| reject_read(context, read, Rejection::NotLeader { leader }));
    }

    pub(crate) fn read_index_requested(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        from: NodeId,
        nonce: (Incarnation, u64),
        promised: View,
    ) {
        let Some(leader) = member.paxos.leader() else {
            return context.send_to(
                from,
                PeerMessage::ReadIndex { nonce, index: None, time: Time::ZERO, prefix: Default::default() },
            );
        };
        let is_duplicate =
            self.index_requests.follower_requests.get(&from).is_some_and(|request| request.nonce >= nonce);
        if is_duplicate {
            return context.ignore(Ignored::Duplicate);
        }
        let follows = member.links.is_verified(from) && promised == leader.view;
        let index =
            (follows && member.paxos.has_recovered() && member.may_vote()).then(|| record_read_index(member, leader));
        let confirmed = index.and_then(|index| confirm_leader_read(member, index, NodeSet::only(from)));
        match confirmed.or_else(|| confirm_lease_read(context, member, leader, &self.lease)) {
            Some(confirmed) => {
                self.index_requests.follower_requests.remove(&from);
                respond(context, from, nonce, confirmed, leader.clock.read(context.now), member.log().prefix());
            }
            None => {
                _ = self.index_requests.follower_requests.insert(from, FollowerRequest { nonce, confirmation: None })
            }
        }
    }
}

/// Builds a `ReadIndexAsk`. A learner reports no promise, because it may have the member id of a voter, and the leader
/// would count the promise as that voter's.
fn read_index_request(member: &Member, number: u64) -> PeerMessage {
    let promised = if member.votes() && member.trust != Trust::Unconfirmed { member.promised() } else { View::ZERO };
    PeerMessage::ReadIndexAsk { nonce: (member.sender_incarnation(), number), promised, prefix: member.log().prefix() }
}

/// The cut-off for timeouts: reads whose request was sent before the returned time have timed out. Between two
/// epochs all reads time out at once, because no request is sent then, and a slow disk may delay the next epoch for
/// a long time.
pub(super) fn read_timeout_cutoff(member: &Member, now: Time) -> Time {
    if member.is_between_epochs() { Time::NEVER } else { now - member.timeout() }
}
