//! Checks of everything that leaves a node: messages to peers and replies to clients.

use super::{
    Ghost, PropertyViolation,
    member::{DurableEntry, PendingRead, ReportedEntry, VolatileState, describe},
};
use crate::oracle::Oracle;
use iosdb_core::{
    Batch, Command, ConnectionId, Epoch, Incarnation, Index, NodeId, NodeSet, REQUEST_OVERHEAD, View,
    journal::SnapshotMeta,
    message::{ClientResponse, Hello, PeerMessage, Promise, ReadMode, RequestKey},
};
use iosdb_store::Reply;
use xxhash_rust::xxh3::xxh3_64;

/// The size in bytes of the header before the commands of a client batch.
const BATCH_HEADER_BYTES: usize = 13;

/// Higher than every view.
pub(super) const VIEW_MAX: View = View { round: u64::MAX, node: NodeId(u8::MAX) };

/// What a node's report about its log must cover. A node makes such a report after a restart, and in a promise.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReportScope {
    pub(super) from: Index,
    /// The first index that is not covered.
    pub(super) to: Index,
    /// The report may omit acceptances in this view and in higher views.
    pub(super) below_view: View,
    /// The report may omit commit records that became durable after this event number.
    pub(super) until_event: u64,
    /// Up to this index, entries that are missing or not marked as certain count as unknown.
    pub(super) lost_through: Index,
}

impl Ghost {
    pub(super) fn check_message(
        &mut self,
        node: NodeId,
        to: NodeSet,
        message: &PeerMessage,
    ) -> Result<(), PropertyViolation> {
        self.event_count += 1;
        if to.contains(node) {
            return Err((Oracle::Bounds, format!("{node} sends to itself")));
        }
        match message {
            PeerMessage::Hello(hello) => self.check_hello(node, hello),
            PeerMessage::PreVote { view, .. } => self.check_view_owner(node, *view, "starts a pre-vote for"),
            PeerMessage::Transfer { view } | PeerMessage::Released { view } => {
                self.check_view_owner(node, *view, "hands over")
            }
            PeerMessage::Prepare { view, .. } => {
                self.check_view_owner(node, *view, "prepares")?;
                self.check_promise_durable(node, *view, "Prepare")
            }
            PeerMessage::BatchesAsk { view, .. } => {
                self.check_view_owner(node, *view, "fetches batches for")?;
                self.check_promise_durable(node, *view, "BatchesAsk")
            }
            PeerMessage::Promise(promise) => self.check_promise(node, promise),
            PeerMessage::Accept { .. } | PeerMessage::AcceptDigest(_) | PeerMessage::Delegate { .. } => {
                self.check_proposal(node, message)
            }
            PeerMessage::Accepted { view, index, digest, incarnation } => {
                self.checks.count(Oracle::Proposal);
                self.log.record_proposal(*view, *index, *digest)?;
                self.check_acceptance_durable(node, "acknowledges", *view, *index, *digest)?;
                self.check_incarnation(node, *incarnation)?;
                self.check_promise_durable(node, *view, "Accepted")
            }
            PeerMessage::Chosen { index, digest, .. } => self.check_chosen(node, "announces", *index, *digest),
            PeerMessage::Heartbeat { view, commit_index, .. } => {
                self.record_heartbeat(*view);
                self.check_view_owner(node, *view, "sends heartbeats of")?;
                self.check_promise_durable(node, *view, "Heartbeat")?;
                self.check_commit_index(node, "Heartbeat", *commit_index)
            }
            PeerMessage::Entries { leader_state: leading, entries, .. } => {
                entries
                    .iter()
                    .try_for_each(|(index, batch)| self.check_chosen(node, "sends", *index, batch.digest()))?;
                leading
                    .as_deref()
                    .map_or(Ok(()), |(_, commit_index)| self.check_commit_index(node, "Entries", *commit_index))
            }
            PeerMessage::Diverged { index, state_hash } => self.check_state_hash(node, "claims", *index, *state_hash),
            PeerMessage::HeartbeatAck { view, checkpoint, incomplete_until, .. } => {
                self.check_lost_state_reported(node, *incomplete_until)?;
                self.check_heartbeat_ack(node, *view, checkpoint.as_deref().copied())
            }
            PeerMessage::HighWater { highest_index: high, commit_index, view, .. } => {
                self.check_high_water(node, (to, view.epoch()), *high, *commit_index)
            }
            PeerMessage::ReadIndex { nonce, index: Some(index), .. } => self.check_read_index(node, to, *nonce, *index),
            // The promise in these messages need not be durable: it only makes the receiver try a higher view.
            PeerMessage::PreVoteReply { .. } | PeerMessage::Reject { .. } => Ok(()),
            PeerMessage::Forward { nonce, batch, .. } => {
                self.check_batch_size(node, batch).and(self.check_request_number(node, *nonce))
            }
            PeerMessage::HighWaterAsk { nonce, .. } => self.check_request_number(node, *nonce),
            PeerMessage::ReadIndexAsk { nonce, promised, .. } => {
                self.record_index_request(node, *nonce, *promised);
                self.check_request_number(node, *nonce)
            }
            PeerMessage::ForwardChange(request) => self.check_request_number(node, request.nonce),
            PeerMessage::ChangeReply { nonce, .. } => self.check_change_response(node, to, *nonce),
            PeerMessage::Forked(prefix) => {
                Err((Oracle::Agreement, format!("{node} reports a fork at {}", prefix.index)))
            }
            PeerMessage::Progress(progress) => self.check_incarnation(node, progress.start.incarnation),
            PeerMessage::Standing(standing) => self.check_commit_index(node, "Standing", standing.commit_index),
            PeerMessage::SnapshotOffer { meta } => self.check_snapshot_offer(node, meta),
            PeerMessage::SnapshotChunk { meta, .. } => self.check_snapshot_offer(node, meta),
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
            | PeerMessage::Challenge(_)
            | PeerMessage::ChallengeAck(_)
            | PeerMessage::ClusterQuery(_)
            | PeerMessage::Clock(_)
            | PeerMessage::Ping(_)
            | PeerMessage::Pong { .. }
            | PeerMessage::StateDigest(_)
            | PeerMessage::DigestDiffers(_)
            | PeerMessage::CopyQuery(_)
            | PeerMessage::CopyReply(_)
            | PeerMessage::Outline(_)
            | PeerMessage::Launched(_) => Ok(()),
        }
    }

    fn record_index_request(&mut self, node: NodeId, nonce: (Incarnation, u64), promised: View) {
        let request = &mut self.members[usize::from(node.0)].volatile.index_request;
        // A retransmitted request keeps the index of its first transmission.
        if request.is_none_or(|(last, _)| last != nonce) {
            *request = Some((nonce, self.highest_executed));
        }
        if promised > View::ZERO && promised >= self.promised(node) {
            let event = self.event_count;
            self.member(node).heartbeat_acks.insert(promised, event);
        }
    }

    fn check_proposal(&mut self, node: NodeId, message: &PeerMessage) -> Result<(), PropertyViolation> {
        match message {
            PeerMessage::Accept { view, index, batch, commit_index, coordinator } => {
                if *coordinator != node {
                    return Err((
                        Oracle::Leadership,
                        format!("{node} sends an Accept whose coordinator is {coordinator}"),
                    ));
                }
                self.check_commit_index(node, "Accept", *commit_index)?;
                self.check_proposed_batch(node, *view, *index, batch)?;
                if view.node == node { self.check_promise_durable(node, *view, "Accept") } else { Ok(()) }
            }
            PeerMessage::AcceptDigest(accept) => {
                self.check_commit_index(node, "AcceptDigest", accept.commit_index)?;
                self.checks.count(Oracle::Proposal);
                self.log.record_proposal(accept.view, accept.index, accept.digest)?;
                if accept.view.node == node {
                    self.check_promise_durable(node, accept.view, "AcceptDigest")
                } else {
                    Ok(())
                }
            }
            PeerMessage::Delegate { view, index, batch, commit_index } => {
                self.check_view_owner(node, *view, "proposes in")?;
                self.check_commit_index(node, "Delegate", *commit_index)?;
                self.check_proposed_batch(node, *view, *index, batch)?;
                self.check_promise_durable(node, *view, "Delegate")
            }
            other => unreachable!("{other} is not a proposal"),
        }
    }

    fn check_request_number(&mut self, node: NodeId, nonce: (Incarnation, u64)) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Epoch);
        self.member(node).record_request_number(nonce)
    }

    /// Checks a snapshot when a node offers it or sends a chunk of it.
    fn check_snapshot_offer(&mut self, node: NodeId, meta: &SnapshotMeta) -> Result<(), PropertyViolation> {
        self.check_snapshot_durable(node, "offers", meta.index)?;
        self.check_state_hash(node, "offers", meta.index, meta.state_hash)
    }

    /// Checks and records a node's acknowledgement of a heartbeat.
    fn check_heartbeat_ack(
        &mut self,
        node: NodeId,
        view: View,
        checkpoint: Option<(Index, u64)>,
    ) -> Result<(), PropertyViolation> {
        let event = self.event_count;
        self.member(node).heartbeat_acks.insert(view, event);
        if self.log.epochs().range_of(view.epoch())?.lease().is_some() {
            self.lease_grants.insert((node, view.node), (view, self.now));
        }
        if let Some((index, state_hash)) = checkpoint {
            self.check_state_hash(node, "reports", index, state_hash)?;
        }
        self.check_promise_durable(node, view, "HeartbeatAck")
    }

    /// Checks and records a batch that a node sends for acceptance.
    fn check_proposed_batch(
        &mut self,
        node: NodeId,
        view: View,
        index: Index,
        batch: &Batch,
    ) -> Result<(), PropertyViolation> {
        self.check_batch_size(node, batch)?;
        self.checks.count(Oracle::Proposal);
        self.log.record_proposal(view, index, batch.digest())?;
        self.check_timestamp(view, index, batch)
    }

    fn check_hello(&mut self, node: NodeId, hello: &Hello) -> Result<(), PropertyViolation> {
        self.check_incarnation(node, hello.incarnation)?;
        if hello.bootstrapped.is_some() && !self.member(node).is_bootstrapped {
            return Err((Oracle::Promise, format!("{node} announces a bootstrap that is not durable")));
        }
        let known_id = *self.member(node).directory_id.get_or_insert(hello.directory_id);
        if known_id != hello.directory_id {
            return Err((
                Oracle::Leadership,
                format!("{node} reports disk {}, but earlier reported {known_id}", hello.directory_id),
            ));
        }
        Ok(())
    }

    fn check_promise(&mut self, node: NodeId, promise: &Promise) -> Result<(), PropertyViolation> {
        self.check_promise_durable(node, promise.view, "Promise")?;
        self.check_commit_index(node, "Promise", promise.commit_index)?;
        self.checks.count(Oracle::Recovery);
        if promise.lost_through == Index::ZERO {
            self.check_log_complete(node, Oracle::Recovery, "promises with a complete log")?;
        }
        let reported = promise.entries.iter().map(|entry| ReportedEntry {
            index: entry.index,
            accepted: entry.acceptance(),
            committed: entry.committed,
            unknown: entry.unknown,
            certain: entry.certain,
        });
        self.check_snapshot_durable(node, "promises", promise.compacted_through)?;
        // Entries up to the commit index need not be reported one by one. Acceptances in the promised view or above
        // need not be reported at all, because they were made after the promise.
        let from = promise.from.max(promise.commit_index.max(promise.compacted_through).next());
        let until_event = self.member(node).volatile.promised_at(promise.view);
        let scope = ReportScope {
            from,
            to: promise.to,
            below_view: promise.view,
            until_event,
            lost_through: promise.lost_through,
        };
        self.check_reported_entries(node, scope, reported, "promises")?;
        for entry in &promise.entries {
            let Some((view, digest)) = entry.acceptance() else { continue };
            // Corruption can hide the record of an interrupted write from one start, but not from the next (seed
            // 270104106337 of the profile `protocol`). The ghost never saw that record become durable. This is allowed,
            // because the member does not mark the entry as certain, and phase 1 only needs it to be a real proposal.
            let is_uncertain = entry.index <= promise.lost_through && !entry.certain;
            if entry.committed {
                self.check_chosen(node, "promises", entry.index, digest)?;
            } else if !(is_uncertain && self.log.was_proposed_in(view, entry.index, digest)) {
                self.check_acceptance_durable(node, "promises", view, entry.index, digest)?;
            }
        }
        Ok(())
    }

    /// Compares a node's report, in ascending order of index, with its durable records.
    pub(super) fn check_reported_entries(
        &self,
        node: NodeId,
        scope: ReportScope,
        reported: impl Iterator<Item = ReportedEntry>,
        action: &str,
    ) -> Result<(), PropertyViolation> {
        let mut reported = reported.peekable();
        let end = scope.to.min(self.log.last().next());
        for index in (scope.from.max(self.log.first_index()).0..end.0).map(Index) {
            while reported.next_if(|entry| entry.index < index).is_some() {}
            let entry = reported.next_if(|entry| entry.index == index);
            let accepted = self.log.highest_acceptance(node, index, scope.below_view);
            let committed = self.members[usize::from(node.0)].committed_as_of(index, scope.until_event);
            let durable = DurableEntry { accepted, committed };
            if !durable.agrees_with(entry, index <= scope.lost_through) {
                let reported = describe(entry);
                return Err((
                    Oracle::Recovery,
                    format!("{node} {action} {index} as {reported}; its disk has {durable}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks the last log index that a node reports for a quorum read.
    fn check_high_water(
        &mut self,
        node: NodeId,
        (to, epoch): (NodeSet, Epoch),
        high: Index,
        commit_index: Index,
    ) -> Result<(), PropertyViolation> {
        let event = self.event_count;
        self.member(node).high_water_sent.extend(to.iter().map(|reader| ((reader, epoch), event)));
        if !self.is_voter(node, epoch)? {
            return Err((Oracle::Epoch, format!("{node} responds to a quorum read, and has no vote in epoch {epoch}")));
        }
        self.check_log_complete(node, Oracle::Read, "reports its last log index")?;
        self.check_commit_index(node, "HighWater", commit_index)?;
        self.check_last_index(node, high)
    }

    /// Checks a node's statement that its log does not extend beyond `high`.
    fn check_last_index(&mut self, node: NodeId, high: Index) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Read);
        let mut above = (high.next().0..self.log.last().next().0).map(Index);
        match above.find(|index| self.log.highest_acceptance(node, *index, VIEW_MAX).is_some()) {
            None => Ok(()),
            Some(index) => {
                Err((Oracle::Read, format!("{node} says that its log ends at {high}; it has accepted {index} durably")))
            }
        }
    }

    /// Checks that a forwarded configuration change gets only one reply in the whole cluster. Otherwise a rejection
    /// would not be final.
    fn check_change_response(
        &mut self,
        node: NodeId,
        to: NodeSet,
        nonce: (Incarnation, u64),
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Proposal);
        if to.difference(self.rejected_members).iter().all(|follower| self.replied_changes.insert((follower, nonce))) {
            return Ok(());
        }
        Err((Oracle::Proposal, format!("{node} responds to a change for the second time; {to} forwarded it")))
    }

    fn check_batch_size(&mut self, node: NodeId, batch: &Batch) -> Result<(), PropertyViolation> {
        let commands = batch.len();
        // The limits apply to the commands of clients. For a request of its own, a leader opens and closes a session.
        if commands == 3
            && let [Command::Register, Command::Request { session, .. }, Command::Close { session: closed }] =
                batch.commands().collect::<Vec<_>>()[..]
            && session == closed
        {
            return Ok(());
        }
        self.check_bound(node, "batch", commands, self.options.max_batch)?;
        let bytes = batch.bytes().len().saturating_sub(commands.saturating_mul(REQUEST_OVERHEAD));
        // A single request above the limit gets a batch of its own.
        let limit = if commands > 1 { self.options.max_batch_bytes + BATCH_HEADER_BYTES } else { usize::MAX };
        self.check_bound(node, "batch bytes", bytes, limit)
    }

    // ---- Replies to clients.

    pub(super) fn check_reply(
        &mut self,
        node: NodeId,
        connection: ConnectionId,
        response: &ClientResponse,
    ) -> Result<(), PropertyViolation> {
        match response {
            ClientResponse::Read { tag, .. } => self.check_read(node, connection, *tag),
            ClientResponse::Rejected { request: RequestKey::Tag(tag), .. } => {
                self.member(node).volatile.reject_read(connection, *tag);
                self.member(node).volatile.closing_sessions.remove(&(connection, *tag));
                Ok(())
            }
            ClientResponse::Done { tag } => {
                let volatile = &mut self.members[usize::from(node.0)].volatile;
                if let Some(session) = volatile.closing_sessions.remove(&(connection, *tag)) {
                    self.closed_sessions.entry(session).or_insert(volatile.applied);
                }
                Ok(())
            }
            ClientResponse::Written { session, sequence, revision, payload } => {
                self.checks.count(Oracle::Once);
                // Once the session table has no capacity left to cache long replies, a repeated request gets only a
                // summary of its reply, which is not compared.
                let reply_hash = (!matches!(Reply::decode(payload), Ok(Reply::Summary(_)))).then(|| xxh3_64(payload));
                let Some(effect) = self.effects.get_mut(&(*session, *sequence)) else {
                    return Err((
                        Oracle::Once,
                        format!("{node} replies to request {sequence} of {session}, which never took effect"),
                    ));
                };
                let index = effect.index;
                if *effect.revision.get_or_insert(*revision) != *revision
                    || reply_hash.is_some_and(|hash| *effect.reply_hash.get_or_insert(hash) != hash)
                {
                    return Err((
                        Oracle::Once,
                        format!(
                            "{node} replies to request {sequence} of {session} with a result that differs from an \
                             earlier reply"
                        ),
                    ));
                }
                self.check_reply_executed(node, index)
            }
            ClientResponse::Registered { session, .. } => {
                self.check_reply_executed(node, self.timestamps.registration_index(*session))
            }
            _ => Ok(()),
        }
    }

    /// Checks the response to a read. A client may send the same read several times, so the response must be valid for
    /// at least one of the pending copies, in the read mode of that copy.
    fn check_read(&mut self, node: NodeId, connection: ConnectionId, tag: u64) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Read);
        self.check_state_present(node, Oracle::Read, "responds to a read")?;
        let mut last_failure = None;
        for read in self.member(node).volatile.pending_reads(connection, tag) {
            let result = match read.mode {
                // A stale read may return any earlier state. The check of the clients' history verifies that this state
                // existed.
                ReadMode::Stale => Ok(()),
                ReadMode::Participant => {
                    let fallback =
                        || self.check_leader_read(node, read).or_else(|_| self.check_read_index_read(node, read));
                    self.check_quorum_read(node, read).or_else(|error| fallback().map_err(|_| error))
                }
                ReadMode::Leader => self
                    .check_leader_read(node, read)
                    .or_else(|error| self.check_read_index_read(node, read).map_err(|_| error)),
            };
            if result.is_ok() {
                self.member(node).volatile.complete_read(connection, tag, read);
                return Ok(());
            }
            last_failure = Some(result);
        }
        let unrequested =
            || (Oracle::Read, format!("{node} responds to read {tag} of {connection}, which nobody sent"));
        last_failure.unwrap_or_else(|| Err(unrequested()))
    }

    /// A node that serves a linearizable read must have executed everything that any member had executed when the read
    /// arrived.
    fn check_read_is_current(&self, node: NodeId, read: PendingRead) -> Result<(), PropertyViolation> {
        let applied = self.members[usize::from(node.0)].volatile.applied;
        let executed = read.executed;
        if applied >= executed {
            return Ok(());
        }
        Err((
            Oracle::Read,
            format!(
                "{node} serves a read from the state after index {applied}, but index {executed} was executed before \
                 the read"
            ),
        ))
    }

    /// Checks a quorum read: after the read arrived, the members of a phase 1 quorum must have sent `node` the last
    /// index of their logs, all in the same epoch. If this check fails, `check_read` still accepts the read if it is
    /// valid as a leader read or as a read with a read index.
    fn check_quorum_read(&self, node: NodeId, read: PendingRead) -> Result<(), PropertyViolation> {
        self.check_read_is_current(node, read)?;
        let mut reported = NodeSet::EMPTY;
        for epoch in (read.epoch.0..=self.promised(node).epoch().0).map(Epoch) {
            let epoch_range = self.log.epochs().range_of(epoch)?;
            // If `node` had already accepted the last entry of an epoch, the read waits until that epoch has ended. The
            // next epoch may be active by then, so a quorum of the old epoch proves nothing.
            if epoch_range.last.is_some_and(|last| read.accepted >= last) {
                continue;
            }
            let has_reported = |id: &NodeId| {
                let sent_at = self.members[usize::from(id.0)].high_water_sent.get(&(node, epoch));
                *id == node && !self.losses.is_incomplete(node)
                    || sent_at.is_some_and(|sent_at| *sent_at > read.arrival_event)
            };
            reported = self.machines.iter().filter(has_reported).collect();
            if epoch_range.quorums.is_phase1_quorum(reported) {
                return Ok(());
            }
        }
        Err((Oracle::Read, format!("{node} responds to a participant read; only {reported} reported their last index")))
    }

    /// Checks a leader read. A leader may have been replaced unnoticed since its last heartbeat. Either of two facts
    /// proves that it still led when the read arrived: a phase 2 quorum acknowledged the leader after the read arrived,
    /// or the leader held a lease.
    fn check_leader_read(&self, node: NodeId, read: PendingRead) -> Result<(), PropertyViolation> {
        self.check_read_is_current(node, read)?;
        let Some(view) = self.members[usize::from(node.0)].volatile.last_led_view else {
            return Err((Oracle::Read, format!("{node} serves a read without ever having led")));
        };
        let VolatileState { lease_used_at, reads_confirmed_before, .. } = &self.members[usize::from(node.0)].volatile;
        if lease_used_at.is_some_and(|used_at| used_at >= read.arrival_event)
            || read.arrival_event < *reads_confirmed_before
        {
            return Ok(());
        }
        let follows = |id: &NodeId| {
            let last = self.members[usize::from(id.0)].heartbeat_acks.get(&view);
            *id == node || last.is_some_and(|acked_at| *acked_at > read.arrival_event)
        };
        let followers: NodeSet = self.machines.iter().filter(follows).collect();
        if self.log.epochs().range_of(view.epoch())?.quorums.is_phase2_quorum(followers) {
            return Ok(());
        }
        let text = format!(
            "{node} serves a read in view {view}, but only {followers} followed that view after the read arrived"
        );
        Err((Oracle::Read, text))
    }

    /// The highest event number such that every member of some phase 2 quorum has acknowledged `node` in `view` at that
    /// event or later.
    pub(super) fn last_quorum_ack(&self, node: NodeId, view: View) -> Result<Option<u64>, PropertyViolation> {
        let acked_at = |id: &NodeId| match self.members[usize::from(id.0)].heartbeat_acks.get(&view) {
            _ if *id == node => Some(self.event_count),
            ack_event => ack_event.copied(),
        };
        let quorums = &self.log.epochs().range_of(view.epoch())?.quorums;
        let acks: Vec<(NodeId, u64)> = self.machines.iter().filter_map(|id| Some((id, acked_at(&id)?))).collect();
        let acked_since = |event: u64| {
            acks.iter().filter(|(_, ack_event)| *ack_event >= event).map(|(id, _)| *id).collect::<NodeSet>()
        };
        Ok(acks
            .iter()
            .map(|(_, ack_event)| *ack_event)
            .filter(|ack_event| quorums.is_phase2_quorum(acked_since(*ack_event)))
            .max())
    }

    /// Before a member leads another view, records which reads were confirmed in its previous view.
    pub(super) fn record_confirmed_reads(&mut self, node: NodeId) -> Result<(), PropertyViolation> {
        if let Some(view) = self.member(node).volatile.last_led_view
            && let Some(event) = self.last_quorum_ack(node, view)?
        {
            let volatile = &mut self.member(node).volatile;
            volatile.reads_confirmed_before = volatile.reads_confirmed_before.max(event);
        }
        Ok(())
    }

    /// Checks and records a leader's reply to read index requests. The reply covers reads that had arrived before a
    /// phase 2 quorum last acknowledged the leader, or before the leader last relied on its lease.
    fn check_read_index(
        &mut self,
        node: NodeId,
        to: NodeSet,
        nonce: (Incarnation, u64),
        index: Index,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Read);
        let Some(view) = self.member(node).volatile.last_led_view else {
            return Err((Oracle::Read, format!("{node} sends {to} read index {index} without ever having led")));
        };
        // The read index must cover the entries that the leader recovered, because they may hold writes that another
        // leader acknowledged to a client before the read arrived.
        let opened_at = self.member(node).volatile.window_opened_at;
        if index < opened_at {
            return Err((Oracle::Read, format!("{node} sends {to} read index {index}; {view} began at {opened_at}")));
        }
        let leased_at = self.members[usize::from(node.0)].volatile.lease_used_at;
        let Some(event) = self.last_quorum_ack(node, view)?.max(leased_at) else {
            return Err((Oracle::Read, format!("{node} sends {to} read index {index} without a quorum of followers")));
        };
        for reader in to.iter() {
            let volatile = &mut self.member(reader).volatile;
            volatile.read_index_covers_before = volatile.read_index_covers_before.max(event);
            if let Some((_, executed)) = volatile.index_request.filter(|(last, _)| *last == nonce) {
                self.check_index_is_current(node, index, executed)?;
            }
        }
        Ok(())
    }

    /// Checks that a confirmed read index is at least `executed`, the highest index that any member had executed before
    /// the read. The last index of the leader's epoch is enough too, because a read that waits for that index is
    /// confirmed again in the next epoch.
    pub(super) fn check_index_is_current(
        &self,
        node: NodeId,
        index: Index,
        executed: Index,
    ) -> Result<(), PropertyViolation> {
        let last = self.log.epochs().range_of(self.promised(node).epoch())?.last;
        if index >= executed || Some(index) == last {
            return Ok(());
        }
        Err((Oracle::Read, format!("{node} confirms read index {index}; {executed} was executed before the read")))
    }

    /// Checks a read that uses a read index: a confirmed leader must have sent the index after the read arrived at the
    /// member.
    fn check_read_index_read(&self, node: NodeId, read: PendingRead) -> Result<(), PropertyViolation> {
        self.check_read_is_current(node, read)?;
        if read.arrival_event < self.members[usize::from(node.0)].volatile.read_index_covers_before {
            return Ok(());
        }
        Err((Oracle::Read, format!("{node} serves a read that no leader has confirmed since it arrived")))
    }

    /// Checks a reply that reports the effect of `index`. The log up to that index must be chosen, and `node` must have
    /// executed it.
    fn check_reply_executed(&mut self, node: NodeId, index: Index) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Commit);
        let applied = self.member(node).volatile.applied;
        let prefix = self.log.prefix();
        if index <= applied.min(prefix) {
            return Ok(());
        }
        Err((
            Oracle::Commit,
            format!("{node} replies for {index}; it has executed up to {applied}, the chosen prefix is {prefix}"),
        ))
    }
}
