//! Maps linearizable reads to actions of the proved model.
//!
//! What the model calls a read is called a *round* here: either a leader's round of heartbeats, or the query by which a
//! quorum read learns where the members' logs end (their *high-water marks*). A client's read may rely on a round that
//! began after the read arrived, because such a round sees every write that completed before the read arrived.
//!
//! Single-letter variables are arguments of the model's actions: `r` is a round, `m` and `n` are members, `v` is a
//! view, and `h` and `c` are log indexes.

use super::{Action, CheckResult, Member, Model, RefinementMapping, view_value};
use crate::oracles::ghost::member::PendingRead;
use iosdb_core::{Epoch, Incarnation, Index, NodeId, View, message::ReadMode};
use iosdb_proof::eval::Value;
use std::{collections::BTreeMap, mem};

type Nonce = (Incarnation, u64);

#[derive(Debug)]
pub struct Round {
    node: NodeId,
    began_at: u64,
}

/// The reads of one incarnation. Each field that ends in `_at` holds the sequence number of an event.
#[derive(Debug, Default)]
pub struct Reader {
    pub applied: Index,
    /// When each leader last sent a read index to this member.
    read_index_at: BTreeMap<NodeId, u64>,
    /// This member's latest request for a read index, and the round that it began.
    index_request: Option<(Nonce, Value)>,
    quorum_read: Option<QuorumRead>,
    /// The last index that this member recovered in phase 1 of the last view that it led.
    recovered: Index,
    /// The unconfirmed rounds of that view.
    unconfirmed: Vec<Value>,
    last_round_at: u64,
}

#[derive(Clone, Copy, Debug)]
struct QuorumRead {
    round: Value,
    epoch: Epoch,
    /// `None` in a cluster of one member, which sends no query.
    nonce: Option<Nonce>,
}

impl Reader {
    pub fn begin_view(&mut self, recovered: Index) {
        self.recovered = recovered;
        self.unconfirmed = Vec::new();
        self.last_round_at = 0;
    }
}

impl RefinementMapping {
    pub fn on_read(&mut self, event: u64) {
        self.last_read_at = event;
    }

    fn begin_round(&mut self, node: NodeId) -> Result<Value, String> {
        let r = self.rounds.len() as Value;
        self.rounds.push(Round { node, began_at: self.event });
        self.model.step(Action::BeginRead, &[r]).map(|()| r)
    }

    /// Begins a round with `index` as its read index, and returns the round. This is the model's action of the same
    /// name.
    pub(super) fn note_read_index(&mut self, node: NodeId, index: Index) -> Result<Value, String> {
        let r = self.begin_round(node)?;
        let view = self.member(node).promised;
        self.model.step(Action::NoteReadIndex, &[r, view_value(view), index.0, index.0 + 1]).map(|()| r)
    }

    /// The leader begins a round for its own reads.
    pub(super) fn on_read_queued(&mut self, node: NodeId, index: Index) -> CheckResult {
        let r = self.note_read_index(node, index)?;
        let view = self.member(node).promised;
        self.await_acknowledgements(view, r)
    }

    /// Begins a round if a read has arrived since the last round, because any heartbeat may confirm reads of followers.
    /// No event shows the read index of the new round, so the round gets the lowest index that the guards allow.
    pub(super) fn on_heartbeat(&mut self, node: NodeId, view: View) -> CheckResult {
        let Member { commit_index, reader: Reader { recovered, last_round_at, .. }, .. } = *self.member(node);
        if self.last_read_at <= last_round_at {
            return Ok(());
        }
        let r = self.begin_round(node)?;
        let v = view_value(view);
        let lowest = commit_index.max(recovered).0;
        let highest = self.model.highest("proposed", &[v]).unwrap_or(0).max(lowest);
        if (lowest..=highest).any(|h| self.model.try_step(Action::NoteReadIndex, &[r, v, h, h + 1])) {
            self.await_acknowledgements(view, r)?;
        }
        Ok(())
    }

    fn await_acknowledgements(&mut self, view: View, round: Value) -> CheckResult {
        self.member(view.node).reader.last_round_at = self.event;
        self.member(view.node).reader.unconfirmed.push(round);
        self.acknowledge(view.node, view)
    }

    pub(super) fn acknowledge(&mut self, node: NodeId, view: View) -> CheckResult {
        let m = self.member(node).id;
        let v = view_value(view);
        for r in mem::take(&mut self.member(view.node).reader.unconfirmed) {
            if !self.model.holds("acknowledged", &[r, m, v]) {
                self.model.step(Action::Acknowledge, &[r, m, v])?;
                if self.model.try_step(Action::ConfirmLeaderRead, &[r, v]) {
                    continue;
                }
            }
            self.member(view.node).reader.unconfirmed.push(r);
        }
        Ok(())
    }

    /// A follower's request begins a round, which the follower acknowledges if it has a vote.
    pub(super) fn request_read_index(&mut self, node: NodeId, nonce: Nonce, promised: View) -> CheckResult {
        let r = match self.member(node).reader.index_request {
            Some((last, r)) if last == nonce => r,
            _ => self.begin_round(node)?,
        };
        self.member(node).reader.index_request = Some((nonce, r));
        self.last_read_at = self.event + 1;
        let arguments = [r, self.member(node).id, view_value(promised)];
        if promised > View::ZERO { self.model.step(Action::Acknowledge, &arguments) } else { Ok(()) }
    }

    /// Checks a read index. The model must confirm that index or a lower one, in the round of the follower's request
    /// or in a later round of the leader.
    pub(super) fn on_read_index(
        &mut self,
        leader: NodeId,
        follower: NodeId,
        nonce: Nonce,
        index: Index,
    ) -> CheckResult {
        let event = self.event;
        let reader = &mut self.member(follower).reader;
        // No read may rely on the reply to an earlier request.
        let Some((_, r)) = reader.index_request.filter(|(last, _)| *last == nonce) else { return Ok(()) };
        reader.read_index_at.insert(leader, event);
        let is_confirmed = |round| self.model.rows("confirmed", &[round]).iter().any(|[_, _, h, ..]| *h <= index.0);
        let mut later = (r..).zip(&self.rounds[r as usize..]);
        if later.any(|(position, round)| round.node == leader && is_confirmed(position)) {
            return Ok(());
        }
        let m = self.member(leader).id;
        let v = view_value(self.member(leader).promised);
        self.model.step(Action::NoteReadIndex, &[r, v, index.0, index.0 + 1])?;
        self.model.step(Action::Acknowledge, &[r, m, v])?;
        self.model.step(Action::ConfirmLeaderRead, &[r, v])
    }

    /// Begins a round for a quorum read, unless the member only repeats its query with the same nonce.
    pub(super) fn begin_quorum_read(&mut self, node: NodeId, nonce: Option<Nonce>) -> CheckResult {
        let Member { id: m, promised, commit_index, reader: Reader { quorum_read, .. }, .. } = *self.member(node);
        if quorum_read.is_none_or(|read| read.nonce != nonce) {
            let round = self.begin_round(node)?;
            self.member(node).reader.quorum_read = Some(QuorumRead { round, epoch: promised.epoch(), nonce });
            let high = self.model.highest("logged", &[m]).unwrap_or(0).max(commit_index.0);
            self.model.try_step(Action::ReportHighWater, &[round, m, high]);
        }
        Ok(())
    }

    pub(super) fn report_high_water(
        &mut self,
        node: NodeId,
        requester: NodeId,
        nonce: Nonce,
        high: Index,
    ) -> CheckResult {
        let m = self.member(node).id;
        let read = self.member(requester).reader.quorum_read.filter(|read| read.nonce == Some(nonce));
        read.map_or(Ok(()), |read| self.model.step(Action::ReportHighWater, &[read.round, m, high.0]))
    }

    pub(super) fn confirm_quorum_read(&mut self, node: NodeId, high: Index) -> CheckResult {
        let Member { id: n, promised, reader: Reader { quorum_read, .. }, .. } = *self.member(node);
        if quorum_read.is_none_or(|read| read.epoch != promised.epoch()) {
            self.begin_quorum_read(node, None)?;
        }
        let QuorumRead { round, epoch, .. } =
            self.member(node).reader.quorum_read.take().expect("a quorum read was begun above or earlier");
        for [_, m, ..] in self.model.rows("high_water", &[round]) {
            self.model.try_step(Action::RaiseHighWater, &[round, m, high.0]);
        }
        self.model.step(Action::ConfirmQuorumRead, &[round, n, epoch.0.into(), high.0])
    }

    /// Checks the response to a read. The response may belong to any of the `copies` of the read that the client has
    /// sent. `copies` is sorted from oldest to newest.
    pub fn on_read_served(&mut self, node: NodeId, copies: &[PendingRead]) -> CheckResult {
        if copies.iter().any(|read| read.mode == ReadMode::Stale) {
            self.count_outside_model("stale_reads");
            return Ok(());
        }
        let arrived_at = copies.first().map_or(self.event, |read| read.arrival_event);
        let Member { id: m, reader, .. } = &self.members[&node];
        // In the model, a read is served as soon as its read index is applied. The member may evaluate the read later,
        // even in the next epoch. The read then sees more of the log, never less.
        let arguments = |model: &Model, round: usize| {
            let confirmed = model.rows("confirmed", &[round as Value]);
            let c = confirmed.iter().map(|[_, _, h, ..]| *h).fold(reader.applied.0, Value::min);
            [round as Value, *m, c, c + 1]
        };
        // A member can use its own rounds, and the rounds that a leader began before sending it a read index.
        let is_usable =
            |round: &Round| round.node == node || reader.read_index_at.get(&round.node) >= Some(&round.began_at);
        let first = self.rounds.partition_point(|round| round.began_at < arrived_at);
        let mut usable = (first..self.rounds.len()).filter(|round| is_usable(&self.rounds[*round]));
        if usable.clone().any(|round| self.model.try_step(Action::AnswerRead, &arguments(&self.model, round))) {
            return Ok(());
        }
        // No round justifies the response. This step therefore fails, and its error names the broken guard.
        self.model.step(Action::AnswerRead, &arguments(&self.model, usable.next().unwrap_or(self.rounds.len())))
    }
}
