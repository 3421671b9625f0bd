//! Checks of everything that leaves a node: messages to peers and replies to clients.

use super::{
    Finding, Ghost,
    member::{AskedRead, Held, Statement, Volatile, describe},
};
use crate::oracle::Oracle;
use iosdb_core::{
    Batch, ConnectionId, Epoch, Incarnation, Index, NodeId, NodeSet, REQUEST_OVERHEAD, View,
    journal::SnapshotSeal,
    message::{ClientResponse, Hello, PeerMessage, Promise, ReadMode, RequestKey},
};
use xxhash_rust::xxh3::xxh3_64;

/// Bytes before the commands of a client batch.
const BATCH_HEAD: usize = 13;

/// Higher than every view.
pub(super) const EVERY_VIEW: View = View { round: u64::MAX, node: NodeId(u8::MAX) };

/// The scope of a node's report about its log, after a restart or in a promise.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    pub(super) from: Index,
    /// The first index that is not covered.
    pub(super) to: Index,
    /// Only acceptances in views below this one must be reported.
    pub(super) below: View,
    /// Only commit records that were durable by this event must be reported.
    pub(super) until: u64,
    /// If true, entries that are missing or not marked as certain count as unknown.
    pub(super) loss: bool,
}

impl Ghost {
    pub(super) fn check_message(&mut self, node: NodeId, to: NodeSet, message: &PeerMessage) -> Result<(), Finding> {
        self.events += 1;
        if to.contains(node) {
            return Err((Oracle::Bounds, format!("{node} sends to itself")));
        }
        match message {
            PeerMessage::Hello(hello) => self.hello(node, hello),
            PeerMessage::PreVote { view } => self.owns(node, *view, "starts a pre-vote for"),
            PeerMessage::Transfer { view } | PeerMessage::Released { view } => self.owns(node, *view, "hands over"),
            PeerMessage::Prepare { view, .. } => {
                self.owns(node, *view, "prepares")?;
                self.vouch(node, *view, "Prepare")
            }
            PeerMessage::BatchesAsk { view, .. } => {
                self.owns(node, *view, "fetches batches for")?;
                self.vouch(node, *view, "BatchesAsk")
            }
            PeerMessage::Promise(promise) => self.promise(node, promise),
            PeerMessage::Accept { .. } | PeerMessage::AcceptDigest(_) | PeerMessage::Delegate { .. } => {
                self.check_proposal(node, message)
            }
            PeerMessage::Accepted { view, index, digest, incarnation } => {
                self.checks.count(Oracle::Proposal);
                self.log.see_proposal(*view, *index, *digest)?;
                self.holds(node, "acknowledges", *view, *index, *digest)?;
                self.check_incarnation(node, *incarnation)?;
                self.vouch(node, *view, "Accepted")
            }
            PeerMessage::Chosen { index, digest, .. } => self.chosen(node, "tells", *index, *digest),
            PeerMessage::Heartbeat { view, commit_index, .. } => {
                self.owns(node, *view, "sends heartbeats of")?;
                self.vouch(node, *view, "Heartbeat")?;
                self.check_commit_index(node, "Heartbeat", *commit_index)
            }
            PeerMessage::Entries { leading, entries, .. } => {
                entries.iter().try_for_each(|(index, batch)| self.chosen(node, "hands out", *index, batch.digest()))?;
                leading
                    .as_deref()
                    .map_or(Ok(()), |(_, commit_index)| self.check_commit_index(node, "Entries", *commit_index))
            }
            PeerMessage::Diverged { index, state_hash } => self.is_state(node, "vouches for", *index, *state_hash),
            PeerMessage::HeartbeatAck { view, checkpoint, .. } => {
                self.follows(node, *view, checkpoint.as_deref().copied())
            }
            PeerMessage::HighWater { high, commit_index, view, .. } => {
                self.check_reach(node, (to, view.epoch()), *high, *commit_index)
            }
            PeerMessage::ReadIndex { index: Some(index), .. } => self.refers(node, to, *index),
            // The promise named here only makes the receiver try a higher view, so it need not be durable.
            PeerMessage::PreVoteReply { .. } | PeerMessage::Reject { .. } => Ok(()),
            PeerMessage::Forward { nonce, batch, .. } => self.batch(node, batch).and(self.asks(node, nonce.1)),
            PeerMessage::ReadIndexAsk { nonce } | PeerMessage::HighWaterAsk { nonce } => self.asks(node, nonce.1),
            PeerMessage::ForwardChange(request) => self.asks(node, request.nonce.1),
            PeerMessage::ChangeAnswer { nonce, .. } => self.answers_change(node, to, *nonce),
            PeerMessage::Standing(standing) => self.check_commit_index(node, "Standing", standing.commit_index),
            PeerMessage::SnapshotOffer { seal } => self.offers(node, seal),
            PeerMessage::SnapshotChunk { seal, .. } => self.offers(node, seal),
            PeerMessage::Refused { .. }
            | PeerMessage::ReadIndex { index: None, .. }
            | PeerMessage::Fetch { .. }
            | PeerMessage::Forwarded { .. }
            | PeerMessage::SnapshotAsk { .. }
            | PeerMessage::SnapshotAck { .. }
            | PeerMessage::Missing { .. }
            | PeerMessage::Batches { .. }
            | PeerMessage::Probe(_)
            | PeerMessage::ProbeAck(_)
            | PeerMessage::Launched(_) => Ok(()),
        }
    }

    fn check_proposal(&mut self, node: NodeId, message: &PeerMessage) -> Result<(), Finding> {
        match message {
            PeerMessage::Accept { view, index, batch, commit_index, coordinator } => {
                if *coordinator != node {
                    return Err((Oracle::Leadership, format!("{node} sends an Accept that {coordinator} shall count")));
                }
                self.check_commit_index(node, "Accept", *commit_index)?;
                self.proposes(node, *view, *index, batch)?;
                if view.node == node { self.vouch(node, *view, "Accept") } else { Ok(()) }
            }
            PeerMessage::AcceptDigest(accept) => {
                self.check_commit_index(node, "AcceptDigest", accept.commit_index)?;
                self.checks.count(Oracle::Proposal);
                self.log.see_proposal(accept.view, accept.index, accept.digest)?;
                if accept.view.node == node { self.vouch(node, accept.view, "AcceptDigest") } else { Ok(()) }
            }
            PeerMessage::Delegate { view, index, batch, commit_index } => {
                self.owns(node, *view, "proposes in")?;
                self.check_commit_index(node, "Delegate", *commit_index)?;
                self.proposes(node, *view, *index, batch)?;
                self.vouch(node, *view, "Delegate")
            }
            other => unreachable!("{other} is no proposal"),
        }
    }

    fn asks(&mut self, node: NodeId, number: u64) -> Result<(), Finding> {
        self.checks.count(Oracle::Epoch);
        self.member(node).ask(number)
    }

    /// A node offers a snapshot or sends a part of it.
    fn offers(&mut self, node: NodeId, seal: &SnapshotSeal) -> Result<(), Finding> {
        self.compacted(node, "offers", seal.index)?;
        self.is_state(node, "offers", seal.index, seal.state_hash)
    }

    /// A node acknowledges a heartbeat.
    fn follows(&mut self, node: NodeId, view: View, checkpoint: Option<(Index, u64)>) -> Result<(), Finding> {
        let at = self.events;
        self.member(node).followed.insert(view.node, (view, at));
        if self.log.epochs().of(view.epoch())?.lease().is_some() {
            self.granted.insert((node, view.node), (view, self.now));
        }
        if let Some((index, state_hash)) = checkpoint {
            self.is_state(node, "reports", index, state_hash)?;
        }
        self.vouch(node, view, "HeartbeatAck")
    }

    /// A node sends a batch to be accepted.
    fn proposes(&mut self, node: NodeId, view: View, index: Index, batch: &Batch) -> Result<(), Finding> {
        self.batch(node, batch)?;
        self.checks.count(Oracle::Proposal);
        self.log.see_proposal(view, index, batch.digest())?;
        self.stamped(view, index, batch)?;
        self.carries(index, batch)
    }

    fn hello(&mut self, node: NodeId, hello: &Hello) -> Result<(), Finding> {
        self.check_incarnation(node, hello.incarnation)?;
        let nonce = *self.member(node).nonce.get_or_insert(hello.nonce);
        if nonce != hello.nonce {
            return Err((
                Oracle::Leadership,
                format!("{node} says it runs on disk {}, before on {nonce}", hello.nonce),
            ));
        }
        Ok(())
    }

    fn promise(&mut self, node: NodeId, promise: &Promise) -> Result<(), Finding> {
        self.vouch(node, promise.view, "Promise")?;
        self.check_commit_index(node, "Promise", promise.commit_index)?;
        self.checks.count(Oracle::Recovery);
        if !promise.loss {
            self.knows_itself(node, Oracle::Recovery, "promises that it tells everything")?;
        }
        let reported = promise.entries.iter().map(|entry| Statement {
            index: entry.index,
            accepted: entry.acceptance(),
            committed: entry.committed,
            unknown: entry.unknown,
            certain: entry.certain,
        });
        self.compacted(node, "promises", promise.compacted_below)?;
        // Entries up to the commit index are covered as a whole. Acceptances in the promised view or above were made
        // after the promise.
        let from = promise.from.max(promise.commit_index.max(promise.compacted_below).next());
        let until = self.member(node).volatile.promised_at(promise.view);
        let answer = Answer { from, to: promise.to, below: promise.view, until, loss: promise.loss };
        self.check_statements(node, answer, reported, "promises")?;
        for entry in &promise.entries {
            let Some((view, digest)) = entry.acceptance() else { continue };
            if entry.committed {
                self.chosen(node, "promises", entry.index, digest)?;
            } else {
                self.holds(node, "promises", view, entry.index, digest)?;
            }
        }
        Ok(())
    }

    /// Compares a node's report, in ascending order of index, with its durable records.
    pub(super) fn check_statements(
        &self,
        node: NodeId,
        answer: Answer,
        reported: impl Iterator<Item = Statement>,
        does: &str,
    ) -> Result<(), Finding> {
        let mut reported = reported.peekable();
        let end = answer.to.min(self.log.last().next());
        for index in (answer.from.max(self.log.first()).0..end.0).map(Index) {
            while reported.next_if(|entry| entry.index < index).is_some() {}
            let entry = reported.next_if(|entry| entry.index == index);
            let accepted = self.log.accepted(node, index, answer.below);
            let committed = self.members[usize::from(node.0)].committed_by(index, answer.until);
            let held = Held { accepted, committed };
            if !held.agrees_with(entry, answer.loss) {
                let reported = describe(entry);
                return Err((Oracle::Recovery, format!("{node} {does} {index} as {reported}; durable is {held}")));
            }
        }
        Ok(())
    }

    /// A node tells readers the last index of its log.
    fn check_reach(
        &mut self,
        node: NodeId,
        (to, epoch): (NodeSet, Epoch),
        high: Index,
        commit_index: Index,
    ) -> Result<(), Finding> {
        let at = self.events;
        self.member(node).reach_reported.extend(to.iter().map(|reader| ((reader, epoch), at)));
        if !self.votes(node, epoch)? {
            return Err((Oracle::Epoch, format!("{node} answers a quorum read, and has no vote in epoch {epoch}")));
        }
        self.knows_itself(node, Oracle::Read, "says how far its log goes")?;
        self.check_commit_index(node, "HighWater", commit_index)?;
        self.covers(node, high)
    }

    /// A node states that its log does not extend beyond `high`.
    fn covers(&mut self, node: NodeId, high: Index) -> Result<(), Finding> {
        self.checks.count(Oracle::Read);
        let mut above = (high.next().0..self.log.last().next().0).map(Index);
        match above.find(|index| self.log.accepted(node, *index, EVERY_VIEW).is_some()) {
            None => Ok(()),
            Some(index) => {
                Err((Oracle::Read, format!("{node} says that its log ends at {high}; it has accepted {index} durably")))
            }
        }
    }

    /// A forwarded change gets one answer in the whole cluster. Otherwise a refusal would not be final.
    fn answers_change(&mut self, node: NodeId, to: NodeSet, nonce: (Incarnation, u64)) -> Result<(), Finding> {
        self.checks.count(Oracle::Proposal);
        if to.difference(self.outcasts).iter().all(|follower| self.answered_changes.insert((follower, nonce))) {
            return Ok(());
        }
        Err((Oracle::Proposal, format!("{node} answers a change that {to} has forwarded for the second time")))
    }

    fn batch(&mut self, node: NodeId, batch: &Batch) -> Result<(), Finding> {
        let commands = batch.len();
        self.bounded(node, "batch", commands, self.options.max_batch)?;
        let bytes = batch.bytes().len().saturating_sub(commands.saturating_mul(REQUEST_OVERHEAD));
        // A single request above the limit gets a batch of its own.
        let limit = if commands > 1 { self.options.max_batch_bytes + BATCH_HEAD } else { usize::MAX };
        self.bounded(node, "batch bytes", bytes, limit)
    }

    fn carries(&mut self, index: Index, batch: &Batch) -> Result<(), Finding> {
        if batch.is_empty() || !self.log.epochs().deciding(index).draft.index_exclusivity {
            return Ok(());
        }
        self.checks.count(Oracle::Exclusivity);
        self.log.carry(index, batch.digest())
    }

    // ---- Replies to clients.

    pub(super) fn check_reply(
        &mut self,
        node: NodeId,
        connection: ConnectionId,
        response: &ClientResponse,
    ) -> Result<(), Finding> {
        match response {
            ClientResponse::Read { tag, .. } => self.read(node, connection, *tag),
            ClientResponse::Refused { request: RequestKey::Tag(tag), .. } => {
                self.member(node).volatile.refuse(connection, *tag);
                Ok(())
            }
            ClientResponse::Written { session, sequence, revision, payload } => {
                self.checks.count(Oracle::Once);
                let reply = (*revision, xxh3_64(payload));
                let Some(effect) = self.effects.get_mut(&(*session, *sequence)) else {
                    return Err((
                        Oracle::Once,
                        format!("{node} answers request {sequence} of {session}, which never took effect"),
                    ));
                };
                let first = *effect.reply.get_or_insert(reply);
                let index = effect.index;
                if first != reply {
                    return Err((
                        Oracle::Once,
                        format!(
                            "{node} answers request {sequence} of {session} differently than it was answered before"
                        ),
                    ));
                }
                self.answers(node, index)
            }
            ClientResponse::Registered { session, .. } => self.answers(node, self.stamps.registered(*session)),
            _ => Ok(()),
        }
    }

    /// A read is answered. The answer must be valid for one of the modes in which the read was requested.
    fn read(&mut self, node: NodeId, connection: ConnectionId, tag: u64) -> Result<(), Finding> {
        self.checks.count(Oracle::Read);
        self.has_state(node)?;
        let mut last = None;
        for asked in self.member(node).volatile.asked(connection, tag) {
            let found = match asked.mode {
                // Whether such a state ever existed is checked on the clients' history.
                ReadMode::Stale => Ok(()),
                ReadMode::Participant => {
                    let otherwise = || self.confirmed(node, asked).or_else(|_| self.referred(node, asked));
                    self.surveyed(node, asked).or_else(|why| otherwise().map_err(|_| why))
                }
                ReadMode::Leader => {
                    self.confirmed(node, asked).or_else(|why| self.referred(node, asked).map_err(|_| why))
                }
            };
            if found.is_ok() {
                self.member(node).volatile.answer(connection, tag, asked);
                return Ok(());
            }
            last = Some(found);
        }
        let unasked = || (Oracle::Read, format!("{node} answers read {tag} of {connection}, which nobody asked"));
        last.unwrap_or_else(|| Err(unasked()))
    }

    /// A node that answers a linearizable read must have executed everything that any member had executed when the read
    /// arrived.
    fn sees(&self, node: NodeId, asked: AskedRead) -> Result<(), Finding> {
        let (applied, executed) = (self.members[usize::from(node.0)].volatile.applied, asked.executed);
        if applied >= executed {
            return Ok(());
        }
        Err((
            Oracle::Read,
            format!("{node} answers a read from the state after {applied}; {executed} was executed when it arrived"),
        ))
    }

    /// After a participant read arrived, a phase 1 quorum told the reader the last index of their logs (a quorum read).
    /// All of them were in the same epoch. The read is also valid if a leader confirmed it like one of its own, or like
    /// one referred to it by a participant.
    fn surveyed(&self, node: NodeId, asked: AskedRead) -> Result<(), Finding> {
        self.sees(node, asked)?;
        let mut reported = NodeSet::EMPTY;
        for epoch in (asked.epoch.0..=self.promised(node).epoch().0).map(Epoch) {
            let stretch = self.log.epochs().of(epoch)?;
            // A reader that holds the last entry waits for the end of the epoch. The next one may be at work by then.
            if stretch.last.is_some_and(|last| asked.accepted >= last) {
                continue;
            }
            let has_reported = |id: &NodeId| {
                let at = self.members[usize::from(id.0)].reach_reported.get(&(node, epoch));
                *id == node && !self.losses.is_incomplete(node) || at.is_some_and(|at| *at > asked.at)
            };
            reported = self.everyone.iter().filter(has_reported).collect();
            if stretch.quorums.phase1(reported) {
                return Ok(());
            }
        }
        Err((Oracle::Read, format!("{node} answers a participant read; only {reported} told how far their logs go")))
    }

    /// A leader may have been replaced unnoticed since its last heartbeat. It was still the leader when the read
    /// arrived if a phase 2 quorum followed it after that, or if it held a lease.
    fn confirmed(&self, node: NodeId, asked: AskedRead) -> Result<(), Finding> {
        self.sees(node, asked)?;
        let Some(view) = self.members[usize::from(node.0)].volatile.led else {
            return Err((Oracle::Read, format!("{node} answers a read without ever having led")));
        };
        let Volatile { leased, confirmed, .. } = &self.members[usize::from(node.0)].volatile;
        if leased.is_some_and(|at| at >= asked.at) || asked.at < *confirmed {
            return Ok(());
        }
        let follows = |id: &NodeId| {
            let last = self.members[usize::from(id.0)].followed.get(&node);
            *id == node || last.is_some_and(|(followed, at)| *followed == view && *at > asked.at)
        };
        let followers: NodeSet = self.everyone.iter().filter(follows).collect();
        if self.log.epochs().of(view.epoch())?.quorums.phase2(followers) {
            return Ok(());
        }
        Err((Oracle::Read, format!("{node} answers a read in {view} that only {followers} followed since it arrived")))
    }

    /// The last event after which a phase 2 quorum followed a member in a view.
    pub(super) fn last_followed(&self, node: NodeId, view: View) -> Result<Option<u64>, Finding> {
        let followed = |id: &NodeId| match self.members[usize::from(id.0)].followed.get(&node) {
            _ if *id == node => Some(self.events),
            Some((followed, at)) if *followed == view => Some(*at),
            _ => None,
        };
        let quorums = &self.log.epochs().of(view.epoch())?.quorums;
        let everyone: Vec<(NodeId, u64)> = self.everyone.iter().filter_map(|id| Some((id, followed(&id)?))).collect();
        let since = |event: u64| everyone.iter().filter(|(_, at)| *at >= event).map(|(id, _)| *id).collect::<NodeSet>();
        Ok(everyone.iter().map(|(_, at)| *at).filter(|at| quorums.phase2(since(*at))).max())
    }

    /// A member is about to lead another view.
    pub(super) fn remember_confirmed(&mut self, node: NodeId) -> Result<(), Finding> {
        if let Some(view) = self.member(node).volatile.led
            && let Some(event) = self.last_followed(node, view)?
        {
            let volatile = &mut self.member(node).volatile;
            volatile.confirmed = volatile.confirmed.max(event);
        }
        Ok(())
    }

    /// A leader answers read index requests. The answer covers reads that had arrived before a phase 2 quorum last
    /// followed the leader, or before it last relied on its lease.
    fn refers(&mut self, node: NodeId, to: NodeSet, index: Index) -> Result<(), Finding> {
        self.checks.count(Oracle::Read);
        let Some(view) = self.member(node).volatile.led else {
            return Err((Oracle::Read, format!("{node} tells {to} to read up to {index} without ever having led")));
        };
        let by_lease = self.members[usize::from(node.0)].volatile.leased;
        let Some(event) = self.last_followed(node, view)?.max(by_lease) else {
            return Err((Oracle::Read, format!("{node} tells {to} to read up to {index}, and nobody follows it")));
        };
        for reader in to.iter() {
            let volatile = &mut self.member(reader).volatile;
            volatile.referred = volatile.referred.max(event);
        }
        Ok(())
    }

    /// After a read arrived at a participant, a confirmed leader sent the read index.
    fn referred(&self, node: NodeId, asked: AskedRead) -> Result<(), Finding> {
        self.sees(node, asked)?;
        if asked.at < self.members[usize::from(node.0)].volatile.referred {
            return Ok(());
        }
        Err((Oracle::Read, format!("{node} answers a read that no leader has confirmed since it arrived")))
    }

    /// A reply reports the effect of the log up to `index`.
    fn answers(&mut self, node: NodeId, index: Index) -> Result<(), Finding> {
        self.checks.count(Oracle::Commit);
        let (applied, prefix) = (self.member(node).volatile.applied, self.log.prefix());
        if index <= applied.min(prefix) {
            return Ok(());
        }
        Err((
            Oracle::Commit,
            format!("{node} answers what {index} did; it has executed up to {applied}, chosen is up to {prefix}"),
        ))
    }
}
