//! Linearizable reads: at the leader, at a follower ([`read_index`]), by a quorum ([`quorum_read`]) or by a [`lease`].
//!
//! [`Reads`] owns the waiting reads, the lease that this member holds and the lease that it has granted. It changes no
//! other state. Its rules are part of the proved model, and the table in [`crate::paxos`] lists them.
//!
//! # Reads at the leader (Raft's ReadIndex)
//! A leader picks an index when a read arrives. Then it waits until a heartbeat *started after the read arrived* is
//! acknowledged by a phase 2 quorum, and until everything up to that index is applied. Then the read is evaluated once.
//! Without delegates, the read's index is the commit index. With delegates, it is the highest proposed index, because a
//! delegate may learn that a write is chosen, and reply to the client, before the leader learns it.
//!
//! Why that is linearizable: no higher view had completed phase 1 when the read arrived. The phase 1 quorum of such a
//! view would share a member with the quorum that acknowledged the heartbeat. But that member acknowledged the
//! heartbeat after the read arrived, and had promised nothing higher by then. So every write that completed before the
//! read arrived was proposed in this view or recovered from an earlier view in phase 1. In both cases it is not above
//! the read's index.
//!
//! Reads may share a heartbeat that has not been sent yet, but a read never joins a heartbeat in progress (H14).
//! Heartbeats are numbered within a view, and a leader never leads the same view again after a restart. So an
//! acknowledgement meant for an earlier incarnation never counts.

mod confirmation;
pub(super) mod lease;
mod pending_reads;
pub(super) mod quorum_read;
pub(super) mod read_index;
mod request;

use super::{leader::Leader, member::Member, step_context::StepContext};
use crate::{
    ids::{ConnectionId, Index, NodeId},
    interface::NodeEvent,
    limits::Limit,
    message::Rejection,
    paxos::Leadership,
    time::{Nanos, Time},
};
use alloc::{collections::VecDeque, vec::Vec};
use confirmation::{
    ConfirmedIndex, RecordedIndex, confirm_leader_read, confirm_lease_read, is_quorum_with_leader, record_read_index,
};
use lease::{LeaderLease, LeaseGrants};
use pending_reads::PendingReads;
use quorum_read::QuorumReads;
use read_index::ReadIndexRequests;
use request::{is_read_queue_full, reject_read};

pub use request::{Read, ReadPurpose};

#[derive(Clone, Debug, Default)]
pub(crate) struct Reads {
    leader_reads: LeaderReads,
    /// The reads for which this follower requests a read index. The `NodeId` is the leader to which the request was
    /// sent.
    follower_reads: PendingReads<NodeId>,
    quorum_reads: QuorumReads,
    index_requests: ReadIndexRequests,
    lease: LeaderLease,
    grants: LeaseGrants,
    /// The leader's log time at the last linearizable read. It is kept here because an idle leader rarely writes it to
    /// the log.
    leader_time: Time,
}

/// Reads in progress at the leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderReads {
    /// Reads that wait for the next heartbeat.
    unsent: Vec<Read>,
    /// When the first read in `unsent` arrived.
    since: Time,
    /// Reads whose heartbeat is in progress.
    sent: VecDeque<SentReads>,
    /// Confirmed reads, each group with the index that must be applied first.
    confirmed: VecDeque<(ConfirmedIndex, Vec<Read>)>,
}

/// Reads that share a heartbeat.
#[derive(Clone, Debug)]
struct SentReads {
    number: u64,
    /// The index that must be applied first.
    index: RecordedIndex,
    /// When the first of the reads arrived.
    since: Time,
    /// When the heartbeat was sent.
    at: Time,
    reads: Vec<Read>,
}

impl LeaderReads {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Read> {
        let sent = self.sent.iter().flat_map(|sent| &sent.reads);
        self.confirmed.iter().flat_map(|(_, reads)| reads).chain(sent).chain(&self.unsent)
    }

    fn len(&self) -> usize {
        let sent = self.sent.iter().map(|sent| sent.reads.len());
        let confirmed = self.confirmed.iter().map(|(_, reads)| reads.len());
        self.unsent.len() + sent.chain(confirmed).sum::<usize>()
    }

    /// Defers all reads to the next heartbeat, because the leader moves to a new view. That includes confirmed reads,
    /// because the proposal that they wait for may never be committed.
    fn reconfirm_in_new_view(&mut self) {
        self.since = self.sent.front().map_or(self.since, |first| first.since);
        let sent = self.sent.drain(..).flat_map(|sent| sent.reads);
        let confirmed = self.confirmed.drain(..).flat_map(|(_, reads)| reads);
        self.unsent.extend(sent.chain(confirmed));
    }

    /// Drops the reads of a closed connection.
    pub(super) fn forget(&mut self, connection: ConnectionId) {
        let sent = self.sent.iter_mut().map(|sent| &mut sent.reads);
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| reads);
        for reads in sent.chain(confirmed).chain([&mut self.unsent]) {
            reads.retain(|read| read.connection != connection);
        }
    }
}

impl Reads {
    pub(super) fn new(now: Time) -> Self {
        Self { grants: LeaseGrants::new(now), ..Self::default() }
    }

    /// Discards the confirmations and the lease of the old view, because they are not valid in the new one.
    pub(super) fn view_changed(&mut self, context: &mut StepContext) {
        self.lease = LeaderLease::default();
        self.leader_time = Time::default();
        self.leader_reads.reconfirm_in_new_view();
        self.index_requests.reconfirm_in_new_view();
        self.reject_outstanding(context, None);
    }

    /// Discards all read indexes, because the epoch is over.
    pub(super) fn end_epoch(&mut self) {
        self.leader_reads.reconfirm_in_new_view();
        self.index_requests.reconfirm_in_new_view();
        self.follower_reads.request_again();
        self.quorum_reads.request_again();
    }

    /// Rejects the reads that depend on a leader. That includes confirmed reads, because their index may never be
    /// committed.
    pub(super) fn reject_all(&mut self, context: &mut StepContext, leader: Option<NodeId>) {
        self.leader_reads.reconfirm_in_new_view();
        self.leader_reads
            .unsent
            .drain(..)
            .for_each(|read| reject_read(context, &read, Rejection::NotLeader { leader }));
        self.reject_outstanding(context, leader);
        self.index_requests.reject_followers(context);
    }

    /// Drops the reads of a closed connection.
    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.leader_reads.forget(connection);
        self.follower_reads.forget(connection);
        self.quorum_reads.forget(connection);
    }

    /// Raises the request counters to at least `number`.
    pub(super) fn raise_counter_to(&mut self, number: u64) {
        self.follower_reads.raise_counter_to(number);
        self.quorum_reads.raise_counter_to(number);
    }

    pub(super) fn waiting_for_leader(&self) -> impl Iterator<Item = &Read> {
        self.leader_reads.iter().chain(self.follower_reads.iter())
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.waiting_for_leader().chain(self.quorum_reads.iter()).map(|read| read.connection)
    }

    /// Accepts a read request. It is served or rejected later.
    pub fn read(&mut self, context: &mut StepContext, member: &Member, read: Read) {
        let Some(leader) = member.paxos.leader() else {
            let rejection = if member.is_running() { member.not_leader_rejection() } else { Rejection::NotReady };
            return if let Some(read) = self.read_at_follower(context, member, read) {
                reject_read(context, &read, rejection)
            };
        };
        if is_read_queue_full(member, &read, self.leader_reads.len()) {
            return reject_read(context, &read, Rejection::OVERLOADED);
        }
        self.leader_time = leader.clock.read(context.now);
        match confirm_lease_read(context, member, leader, &self.lease) {
            Some(confirmed) => self.leader_reads.confirmed.push_back((confirmed, Vec::from([read]))),
            None => {
                if self.leader_reads.unsent.is_empty() {
                    self.leader_reads.since = context.now;
                }
                self.leader_reads.unsent.push(read);
            }
        }
    }

    /// The next reads that can be evaluated: they are confirmed, and their index is at most `applied`.
    pub fn take_confirmed(&mut self, member: &Member, applied: Index) -> Option<Vec<Read>> {
        let confirmed = self.leader_reads.confirmed.pop_front_if(|(read_index, _)| read_index.index() <= applied);
        let reads = confirmed.map(|(_, reads)| reads).or_else(|| self.quorum_reads.take_ready(applied));
        let reads = reads.or_else(|| self.follower_reads.take_ready(applied))?;
        assert!(!member.is_between_epochs(), "epoch_not_over: the next epoch may have chosen more");
        assert!(applied <= member.commit_index(), "is_applied: a read sees only committed entries");
        Some(reads)
    }

    /// Whether a read at this leader, or at one of its followers, has yet to be confirmed by a heartbeat.
    pub(super) fn awaits_confirmation(&self) -> bool {
        !self.leader_reads.unsent.is_empty() || !self.leader_reads.sent.is_empty() || !self.index_requests.is_empty()
    }

    /// Whether the leader should start a heartbeat now, to confirm waiting reads.
    pub(super) fn wants_confirming_heartbeat(&self, member: &Member) -> bool {
        // Reads that arrive during a heartbeat share the next one.
        let has_recovered = member.paxos.has_recovered();
        let has_waiting_reads = !self.leader_reads.unsent.is_empty() && self.leader_reads.sent.is_empty();
        has_recovered && (has_waiting_reads || self.index_requests.wants_heartbeat()) && member.may_vote()
    }

    /// Completes the heartbeats that a phase 2 quorum has acknowledged, and confirms their reads.
    pub(super) fn confirm_acknowledged(&mut self, context: &mut StepContext, member: &Member, leader: &Leader) {
        let Leader { acks, clock, .. } = leader;
        let followers = |number| acks.iter().filter(|(_, acked)| **acked >= number).map(|(node, _)| *node).collect();
        let confirm = |number, index| confirm_leader_read(member, index, followers(number));
        self.lease.renew(|number| is_quorum_with_leader(member, followers(number)));
        while let Some(confirmed) = self.leader_reads.sent.front().and_then(|sent| confirm(sent.number, sent.index))
            && let Some(sent) = self.leader_reads.sent.pop_front()
        {
            let SentReads { since, at: sent_at, reads, .. } = sent;
            let index = confirmed.index();
            assert!(
                reads.last().is_none_or(|read| read.at <= sent_at),
                "after_arrival: the heartbeat follows the read"
            );
            if member.options.is_slow(context.now.since(since)) {
                let requests = reads.len() as u32;
                let queue = sent_at.since(since);
                let consensus = context.now.since(sent_at);
                let first =
                    reads.first().map(|read| (read.caller.clone(), read.payload.to_vec())).unwrap_or_default().into();
                context.emit_event(NodeEvent::Slow { index, requests, first, queue, sync: Nanos::ZERO, consensus });
            }
            self.leader_reads.confirmed.push_back((confirmed, reads));
        }
        self.index_requests.confirm(context, clock.read(context.now), member.log().prefix(), confirm);
    }

    /// Called when heartbeat `number` is sent. Its acknowledgements will confirm all waiting reads, and renew the
    /// lease.
    pub(super) fn confirm_by_heartbeat(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        leader: &Leadership<Leader>,
        number: u64,
    ) {
        if !context.report_if_at_limit(
            Limit::LeaseHeartbeats,
            self.lease.unacknowledged() >= member.options.limits.lease_heartbeats,
        ) {
            self.lease.heartbeat_sent(number, context.now);
        }
        if !member.paxos.has_recovered() || !member.may_vote() {
            return;
        }
        let index = record_read_index(member, leader);
        if !self.leader_reads.unsent.is_empty() {
            context.emit_event(NodeEvent::ReadQueued { index: index.get() });
            let since = self.leader_reads.since;
            let reads = core::mem::take(&mut self.leader_reads.unsent);
            self.leader_reads.sent.push_back(SentReads { number, index, since, at: context.now, reads });
        }
        self.index_requests.heartbeat_sent(number, index);
    }

    pub fn leader_time(&self) -> Time {
        self.leader_time
    }
}
