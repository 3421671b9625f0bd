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

pub(crate) mod lease;
pub(crate) mod pending_reads;
pub(crate) mod quorum_read;
pub(crate) mod read_index;

use super::{Replica, leader::Leader, member::Role, turn::Turn};
use crate::{
    caller::{Caller, fair::Tenant},
    ids::{ConnectionId, Index, NodeId, NodeSet},
    interface::{Note, Output},
    limits::Limit,
    message::{ClientResponse, Refusal, RequestKey},
    options::Delegate,
    time::{Span, Time},
};
use alloc::{collections::VecDeque, vec::Vec};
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
        if !self.member.paxos.is_leader() {
            let refusal = if self.member.is_running() { self.member.not_leader() } else { Refusal::NotReady };
            return if let Some(read) = self.read_at_follower(turn, read) {
                refuse_read(turn, &read, refusal)
            };
        }
        if self.is_read_queue_full(&read, self.reads.len()) {
            return refuse_read(turn, &read, Refusal::OVERLOADED);
        }
        self.leader_time = self.member.role.leader().clock.read(turn.now);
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
        waiting >= (self.member.options.reads_max / (1 + read.payload.len() / 256)).max(1)
    }

    /// The next reads that can be evaluated: they are confirmed, and their index is at most `applied`.
    pub fn take_confirmed(&mut self, applied: Index) -> Option<Vec<Read>> {
        let confirmed = self.reads.confirmed.pop_front_if(|(index, _)| *index <= applied);
        let reads = confirmed.map(|(_, reads)| reads).or_else(|| self.quorum_reads.take_ready(applied));
        reads.or_else(|| self.index_requests.take_ready(applied))
    }

    /// The index that a read arriving now must see.
    pub(crate) fn read_index(&self) -> Index {
        match self.member.options.delegate {
            Delegate::None => self.member.log().commit_index(),
            Delegate::Rotate(_) | Delegate::Forwarder => self.member.paxos.next_index().minus(1),
        }
    }

    /// Whether the leader should start a heartbeat now, to confirm waiting reads.
    pub(crate) fn wants_confirm(&self) -> bool {
        // Reads that arrive during a heartbeat share the next one.
        let has_recovered = self.member.paxos.has_recovered();
        let has_waiting_reads = !self.reads.unsent.is_empty() && self.reads.sent.is_empty();
        has_recovered && (has_waiting_reads || self.index_requests.wants_heartbeat()) && self.member.may_vote()
    }

    pub(crate) fn confirm_reads(&mut self, turn: &mut Turn) {
        if self.wants_confirm() {
            self.send_heartbeat(turn);
        }
    }

    // ---- Heartbeats.

    /// Completes the heartbeats that a phase 2 quorum has acknowledged, and confirms their reads.
    pub(crate) fn confirm_acknowledged(&mut self, turn: &mut Turn) {
        let quorums = self.member.paxos.configuration().quorums();
        let Role::Leader(leader) = &mut self.member.role else { return };
        let Leader { lease, acks, clock, .. } = &mut **leader;
        let by_quorum = |number| {
            let acked: NodeSet = acks.iter().filter(|(_, ack)| ack.number >= number).map(|(node, _)| *node).collect();
            quorums.has_phase2_quorum(acked.with(self.member.id))
        };
        lease.renew(by_quorum);
        while let Some(sent) = self.reads.sent.pop_front_if(|sent| by_quorum(sent.number)) {
            let SentReads { index, since, at, reads, .. } = sent;
            if self.member.options.is_slow(turn.now.since(since)) {
                let (requests, queue, consensus) = (reads.len() as u32, at.since(since), turn.now.since(at));
                let first = reads.first().map(|it| (it.caller.clone(), it.payload.to_vec())).unwrap_or_default().into();
                turn.note(Note::Slow { index, requests, first, queue, sync: Span::ZERO, consensus });
            }
            self.reads.confirmed.push_back((index, reads));
        }
        self.index_requests.confirm(turn, clock.read(turn.now), self.member.paxos.log().prefix(), by_quorum);
    }

    /// The heartbeat that leaves now will confirm all waiting reads, and renew the lease.
    pub(crate) fn confirm_by_heartbeat(&mut self, turn: &mut Turn, number: u64) {
        let (index, confirms_reads) = (self.read_index(), self.member.paxos.has_recovered() && self.member.may_vote());
        let leader = self.member.role.leader_mut();
        if !turn.at_limit(
            Limit::LeaseHeartbeats,
            leader.lease.unacknowledged() >= self.member.options.limits.lease_heartbeats,
        ) {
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
    }
}
