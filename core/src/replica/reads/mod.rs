//! Heartbeats, and linearizable reads at the leader (Raft's ReadIndex), which the heartbeats confirm.
//!
//! A leader picks an index when a read arrives. Then it waits until a heartbeat *started after the read arrived*
//! is acknowledged by a phase 2 quorum, and until everything up to that index is applied. Then the read is evaluated
//! once. Without delegates, the read's index is the commit index. With delegates, it is the highest proposed index,
//! because a delegate may learn that a write is chosen, and answer the client, before the leader learns it.
//!
//! Why that is linearizable: no higher view had completed phase 1 when the read arrived. The phase 1 quorum of such a
//! view would share a member with the quorum that acknowledged the heartbeat. But that member acknowledged the
//! heartbeat after the read arrived, and had promised nothing higher by then. So every write answered before the read
//! arrived was proposed in this view or recovered from an earlier view in phase 1. In both cases it is not above the
//! read's index.
//!
//! Reads may share a heartbeat that has not been sent yet, but a read never joins a heartbeat in progress (H14).
//! Heartbeats are numbered within a view, and a leader never leads the same view again after a restart. So an
//! acknowledgement meant for an earlier incarnation never counts.
//!
//! # A leader whose disk stalls
//! The leader steps down if the others can commit without it. A committed entry that is not yet durable here proves
//! that they can. If nothing is in flight, the leader proposes an empty batch to find out. If the others cannot commit,
//! because their disks are full or gone too, no other member could lead either. So the leader stays: it refuses writes
//! and answers reads. Reads need no disk. The leader's view was durable before it led, and so were the promises of the
//! members that acknowledge its heartbeats. A member that restarts after losing its disk does not vote (H12), so every
//! phase 1 quorum still includes a member that remembers its promise.
//!
//! A slow disk must not count as stalled. So the time allowed for a write grows with its size, and with the
//! [pace](super::election::pace) of the quickest quorum. Within that time, the leader steps down only if its own disk
//! lags a vote timeout behind the disks of the other members.

pub(crate) mod lease;
pub(crate) mod pending_reads;
pub(crate) mod quorum_read;
pub(crate) mod read_index;

use super::{
    Replica, Role,
    leader::Leader,
    timers::Timer,
    turn::{Effect, Turn},
};
use crate::{
    caller::{Caller, fair::Tenant},
    ids::{ConnectionId, Index, NodeId, NodeSet, View},
    interface::{Ignored, Note, Output, StepDown},
    limits::Limit,
    message::{ClientResponse, PeerMessage, Refusal, RequestKey},
    options::Delegate,
    paxos::AfterSync,
    time::{Span, Time},
};
use alloc::{boxed::Box, collections::VecDeque, vec::Vec};
use bytes::Bytes;

/// A client's read request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    pub connection: ConnectionId,
    pub purpose: Purpose,
    pub caller: Caller,
    /// The query, as the service encodes it.
    pub payload: Bytes,
    /// When the read arrived.
    pub at: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A query, with the client's number for it.
    Query(u64),
    /// A command that a follower would refuse. The follower's state may be stale, so it checks the command again when
    /// it could answer a linearizable read. The payload is that of the command.
    Recheck(RequestKey),
}

impl Read {
    pub fn key(&self) -> RequestKey {
        match self.purpose {
            Purpose::Query(tag) => RequestKey::Tag(tag),
            Purpose::Recheck(key) => key,
        }
    }

    pub fn tenant(&self) -> Tenant {
        self.caller.borrowed().tenant()
    }
}

/// Reads in progress at the leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reads {
    /// Reads that wait for the next heartbeat.
    unsent: Vec<Read>,
    /// When the first read in `unsent` arrived.
    since: Time,
    /// Reads whose heartbeat is in progress.
    sent: VecDeque<SentReads>,
    /// Confirmed reads, each group with the index that must be applied first.
    confirmed: VecDeque<(Index, Vec<Read>)>,
}

/// Reads that share a heartbeat.
#[derive(Clone, Debug)]
struct SentReads {
    number: u64,
    /// The index that must be applied first.
    index: Index,
    /// When the first of the reads arrived.
    since: Time,
    /// When the heartbeat was sent.
    at: Time,
    reads: Vec<Read>,
}

impl Reads {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Read> {
        let sent = self.sent.iter().flat_map(|sent| &sent.reads);
        self.confirmed.iter().flat_map(|(_, reads)| reads).chain(sent).chain(&self.unsent)
    }

    fn len(&self) -> usize {
        let sent = self.sent.iter().map(|sent| sent.reads.len());
        let confirmed = self.confirmed.iter().map(|(_, reads)| reads.len());
        self.unsent.len() + sent.chain(confirmed).sum::<usize>()
    }

    /// Defers all reads to the next heartbeat, because the leader moves to a new view. That includes confirmed reads:
    /// the proposal that they wait for may never be committed.
    pub(crate) fn confirm_again(&mut self) {
        self.since = self.sent.front().map_or(self.since, |first| first.since);
        let sent = self.sent.drain(..).flat_map(|sent| sent.reads);
        let confirmed = self.confirmed.drain(..).flat_map(|(_, reads)| reads);
        self.unsent.extend(sent.chain(confirmed));
    }

    /// Refuses every read, because this node no longer leads. That includes confirmed reads: they no longer need a
    /// leader, but the index they wait for may never be committed.
    pub(crate) fn refuse_all(&mut self, turn: &mut Turn, leader: Option<NodeId>) {
        self.confirm_again();
        for read in self.unsent.drain(..) {
            refuse_read(turn, &read, Refusal::NotLeader { leader });
        }
    }

    /// Drops the reads of a closed connection.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        let sent = self.sent.iter_mut().map(|sent| &mut sent.reads);
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| reads);
        for reads in sent.chain(confirmed).chain([&mut self.unsent]) {
            reads.retain(|read| read.connection != connection);
        }
    }
}

pub(crate) fn refuse_read(turn: &mut Turn, read: &Read, refusal: Refusal) {
    let response = ClientResponse::Refused { request: read.key(), refusal };
    turn.out.push(Output::Reply { connection: read.connection, response });
}

impl Replica {
    // ---- Reads.

    /// Accepts a read request. It is answered or refused later.
    pub fn read(&mut self, turn: &mut Turn, read: Read) {
        if !matches!(self.role, Role::Leader(_)) {
            let refusal = if self.is_running() { self.not_leader() } else { Refusal::NotReady };
            return if let Some(read) = self.read_at_follower(turn, read) {
                refuse_read(turn, &read, refusal)
            };
        }
        if self.is_read_queue_full(&read, self.reads.len()) {
            return refuse_read(turn, &read, Refusal::OVERLOADED);
        }
        self.leader_time = self.role.leader().clock.read(turn.now);
        match self.lease_read_index(turn) {
            Some(index) => {
                turn.note(Note::LeaseRead { index });
                self.reads.confirmed.push_back((index, Vec::from([read])));
            }
            None => {
                if self.reads.unsent.is_empty() {
                    self.reads.since = turn.now;
                }
                self.reads.unsent.push(read);
            }
        }
    }

    /// Whether a queue that holds `waiting` reads has no room for `read`. The longer the query of `read`, the lower
    /// the limit on the number of waiting reads. This bounds the queue's memory, to 160 MiB with the default
    /// `reads_max`.
    pub(crate) fn is_read_queue_full(&self, read: &Read, waiting: usize) -> bool {
        waiting >= (self.options.reads_max / (1 + read.payload.len() / 256)).max(1)
    }

    /// The next reads that can be evaluated: they are confirmed, and their index is at most `applied`.
    pub fn take_confirmed(&mut self, applied: Index) -> Option<Vec<Read>> {
        let confirmed = self.reads.confirmed.pop_front_if(|(index, _)| *index <= applied);
        let reads = confirmed.map(|(_, reads)| reads).or_else(|| self.quorum_reads.take_ready(applied));
        reads.or_else(|| self.index_requests.take_ready(applied))
    }

    /// The index that a read arriving now must see.
    pub(crate) fn read_index(&self) -> Index {
        match self.options.delegate {
            Delegate::None => self.paxos.log().commit_index(),
            Delegate::Rotate(_) | Delegate::Forwarder => self.paxos.next_index().minus(1),
        }
    }

    /// Whether the leader should start a heartbeat now, to confirm waiting reads.
    pub(crate) fn wants_confirm(&self) -> bool {
        // Reads that arrive during a heartbeat share the next one.
        let has_recovered = self.paxos.has_recovered();
        let has_waiting_reads = !self.reads.unsent.is_empty() && self.reads.sent.is_empty();
        has_recovered && (has_waiting_reads || self.index_requests.wants_heartbeat()) && self.may_vote()
    }

    pub(crate) fn confirm_reads(&mut self, turn: &mut Turn) {
        if self.wants_confirm() {
            self.send_heartbeat(turn);
        }
    }

    // ---- Heartbeats.

    /// Sends the regular heartbeat. A leader with a stalled disk, or without a phase 2 quorum of followers, steps down
    /// instead. Heartbeats that are started for reads do not postpone the regular heartbeat. Otherwise a steady
    /// stream of reads would prevent these checks.
    pub(crate) fn heartbeat_due(&mut self, turn: &mut Turn) {
        let is_stalled = self.is_disk_stalled(turn);
        if is_stalled && self.withheld.holds_acceptance(self.paxos.log().commit_index()) || self.is_disk_lagging(turn) {
            return self.become_follower(turn, StepDown::DiskStalled);
        }
        let is_alone = self.others().is_empty();
        let Role::Leader(leader) = &mut self.role else { return };
        self.timers[Timer::Heartbeat] = turn.now + self.options.heartbeat_for(self.paxos.configuration());
        leader.sample(self.paxos.log().commit_index(), turn.now, self.election.vote_timeout());
        leader.is_disk_stalled = is_stalled;
        let is_idle = self.paxos.has_recovered() && self.paxos.next_index().minus(1) <= self.paxos.log().commit_index();
        if is_idle && !is_stalled {
            leader.clock.advance(turn.now);
        }
        if is_idle && is_stalled && !is_alone {
            leader.fill_until(Some(self.paxos.next_index()));
        }
        // A learner cannot tell an empty log from one whose commit index it has not learned yet. So it serves no data
        // until it has applied an entry.
        leader.fill_until((!self.links.learner_ids().is_empty()).then_some(Index(1)));
        let Role::Leader(leader) = &self.role else { return };
        if !self.has_followers(leader, turn.now) {
            return self.become_follower(turn, StepDown::NoQuorum);
        }
        self.send_heartbeat(turn);
    }

    /// Starts a heartbeat, which also confirms every read that has arrived by now.
    pub(crate) fn send_heartbeat(&mut self, turn: &mut Turn) {
        let commit_index = self.paxos.advertised_commit_index();
        let others = self.others();
        let index = self.read_index();
        let confirms_reads = self.paxos.has_recovered() && self.may_vote();
        let leader = self.role.leader_mut();
        leader.last_heartbeat += 1;
        let (view, number) = (leader.view, leader.last_heartbeat);
        if self.options.selects_members_by_latency() {
            leader.latency.heartbeat_sent(others, number, turn.now);
        }
        if !turn.at_limit(Limit::LeaseHeartbeats, leader.lease.unacknowledged() >= self.options.limits.lease_heartbeats)
        {
            leader.lease.heartbeat_sent(number, turn.now);
        }
        if confirms_reads && !self.reads.unsent.is_empty() {
            turn.note(Note::ReadQueued { index });
            let (since, reads) = (self.reads.since, core::mem::take(&mut self.reads.unsent));
            self.reads.sent.push_back(SentReads { number, index, since, at: turn.now, reads });
        }
        if confirms_reads {
            self.index_requests.heartbeat_sent(number, index);
        }
        turn.send(
            others.union(self.links.learner_ids()),
            PeerMessage::Heartbeat { view, number, commit_index, prefix: self.paxos.log().prefix() },
        );
        self.confirm_acknowledged(turn);
    }

    /// Completes the heartbeats that a phase 2 quorum has acknowledged, and confirms their reads.
    fn confirm_acknowledged(&mut self, turn: &mut Turn) {
        let quorums = self.paxos.configuration().quorums();
        let Role::Leader(leader) = &mut self.role else { return };
        let Leader { lease, acks, clock, .. } = &mut **leader;
        let by_quorum = |number| {
            let acked: NodeSet = acks.iter().filter(|(_, ack)| ack.number >= number).map(|(node, _)| *node).collect();
            quorums.has_phase2_quorum(acked.with(self.me))
        };
        lease.renew(by_quorum);
        while let Some(sent) = self.reads.sent.pop_front_if(|sent| by_quorum(sent.number)) {
            let SentReads { index, since, at, reads, .. } = sent;
            if self.options.is_slow(turn.now.since(since)) {
                let (requests, queue, consensus) = (reads.len() as u32, at.since(since), turn.now.since(at));
                let first = reads.first().map(|it| (it.caller.clone(), it.payload.to_vec())).unwrap_or_default().into();
                turn.note(Note::Slow { index, requests, first, queue, sync: Span::ZERO, consensus });
            }
            self.reads.confirmed.push_back((index, reads));
        }
        self.index_requests.confirm(turn, clock.read(turn.now), self.paxos.log().prefix(), by_quorum);
    }

    pub(crate) fn heartbeat_received(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        view: View,
        number: u64,
        commit_index: Index,
    ) {
        if view.node != from {
            return turn.ignore(Ignored::Impostor);
        }
        if view < self.paxos.promised() {
            let promised = self.paxos.promised();
            return turn.send(NodeSet::only(from), PeerMessage::Reject { view, promised });
        }
        if self.ignores_leader(view, turn.now) {
            return self.learn_commit_index(turn, view, commit_index);
        }
        self.follow_leader(turn, view);
        if self.has_given_up_leader(turn) {
            return self.learn_commit_index(turn, view, commit_index);
        }
        self.grants.grant(from, turn.now);
        self.learn_commit_index(turn, view, commit_index);
        let incomplete_until = if self.lacks_state() { Some(Index::ZERO) } else { self.paxos.incomplete_until() };
        let checkpoint = self.checkpoint().map(Box::new);
        let message =
            PeerMessage::HeartbeatAck { view, number, incomplete_until, checkpoint, prefix: self.paxos.log().prefix() };
        if self.paxos.is_promise_durable(turn.journal) {
            turn.send(NodeSet::only(from), message);
        } else if !self.is_withheld_queue_full(turn) {
            self.withheld.push(turn.journal, AfterSync::new(Effect::Send { to: from, message: Box::new(message) }));
        }
    }

    pub(crate) fn heartbeat_acked(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        view: View,
        number: u64,
        incomplete_until: Option<Index>,
        checkpoint: Option<(Index, u64)>,
    ) {
        let commit_index = self.paxos.log().commit_index();
        let window_end = commit_index.plus(self.paxos.configuration().window());
        let Role::Leader(leader) = &mut self.role else {
            return turn.ignore(Ignored::OldView);
        };
        if leader.view != view {
            return turn.ignore(Ignored::OldView);
        }
        if number > leader.last_heartbeat {
            return turn.ignore(Ignored::Unasked);
        }
        let ack = leader.acks.entry(from).or_default();
        ack.number = ack.number.max(number);
        ack.received_at = turn.now;
        (ack.heard_at, ack.lacks_state) = (turn.now, incomplete_until == Some(Index::ZERO));
        leader.latency.heartbeat_acked(from, number, turn.now);
        leader.fill_until(incomplete_until.map(|until| until.min(window_end)));
        self.compare_state(turn, from, checkpoint);
        self.confirm_acknowledged(turn);
    }

    /// Whether a phase 2 quorum follows this leader, as far as it can tell.
    pub(crate) fn has_followers(&self, leader: &Leader, now: Time) -> bool {
        self.election.excuses_followers(now, leader.elected_at) || self.is_acknowledged(leader, now)
    }

    /// Whether a phase 2 quorum has acknowledged a heartbeat of this leader within the answer timeout.
    pub(crate) fn is_acknowledged(&self, leader: &Leader, now: Time) -> bool {
        let recent = leader.acks.iter().filter(|(_, ack)| now.since(ack.heard_at) < self.election.answer_timeout());
        let acked: NodeSet = recent.map(|(node, _)| *node).collect();
        self.paxos.configuration().quorums().has_phase2_quorum(acked.with(self.me))
    }

    /// Called when the disk stops or resumes accepting writes, so that a leader reacts at once.
    pub fn disk_changed(&mut self, turn: &mut Turn) {
        self.heartbeat_due(turn);
    }

    /// Whether the disk is stalled, which means one of the following:
    /// - It accepts no writes.
    /// - A write has taken a vote timeout longer than expected for its size.
    /// - The log is full, and for a vote timeout the disk has had no room for a snapshot.
    pub fn is_disk_stalled(&self, turn: &Turn) -> bool {
        if turn.journal.is_blocked() {
            return true;
        }
        let full_since = turn.journal.full_since().filter(|_| self.is_log_full());
        let write_expected_at = turn
            .journal
            .waiting_since()
            .map(|since| since + turn.journal.transfer_time().min(self.bulk_grace_period()));
        Time::earlier(write_expected_at, full_since)
            .is_some_and(|since| turn.now.since(since) >= self.election.vote_timeout())
    }

    /// Whether this leader's disk has not answered for a vote timeout, and every entry of the pending disk write
    /// (group commit) was already committed a vote timeout ago. Then the other members'
    /// disks are faster, whatever the size of the write. It is not enough that some of those entries were committed,
    /// because members group their records into writes differently.
    fn is_disk_lagging(&self, turn: &Turn) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        // A withheld acceptance alone does not prove that the index is unsynced. A proposal that was reassigned from
        // its delegate is accepted a second time, and that acceptance waits for the disk although the proposal is
        // already durable.
        let is_unsynced = |index| index > self.requests.durable() && self.withheld.holds_acceptance(index);
        turn.journal.waiting_since().is_some_and(|since| turn.now.since(since) >= self.election.vote_timeout())
            && leader
                .earlier_commit_index()
                .is_some_and(|index| is_unsynced(index) && index >= turn.journal.last_index_in_group_commit())
    }
}
