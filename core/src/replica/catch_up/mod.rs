//! The commit index: how a replica learns that batches are chosen, and fetches those it lacks.
//!
//! A replica marks index k committed if and only if
//! - it receives `Chosen{v, k}`, and its own accepted view at k is >= v: from v on, only the chosen batch is proposed
//!   at k. With an older acceptance, or none, it only knows that k is chosen, and fetches the batch (H2); or
//! - it receives a commit index >= k in a message of view v, and its own accepted view at k *equals* v: in one view an
//!   index has one batch. Otherwise it fetches k; or
//! - a peer sends k as committed, or in a snapshot. That overrides every acceptance and is never overwritten (H5).
//!
//! A leader advertises a commit index only for indexes known in its view to be committed. It advertises none before it
//! has committed the *recovered range*: the indexes whose batches phase 1 has determined.
//!
//! A leader may receive a committed batch for an index at which it has proposed a different batch, or no batch. Then a
//! later view has overtaken the leader, so the leader steps down before it stores the batch (H1). If the received batch
//! equals the leader's proposal, the leader's commit index stays correct no matter which view chose the batch: a
//! replica that accepted anything at that index in this leader's view accepted the same batch.
//!
//! # Fetching
//! An answer has the size of a [pipeline](crate::flow_control::pipeline). If it is overdue, the replica asks another
//! peer, and takes whichever answer comes. Committed batches are valid however late they arrive. The same peer is asked
//! again only once a [probe](probes) has shown that its answer is lost, so no link carries an answer twice.

pub mod eviction;
pub(crate) mod omitted;
pub(crate) mod probes;
pub(crate) mod retention;
pub mod snapshot;

use super::{Replica, Role, turn::Turn};
use crate::{
    batch::{Batch, LARGE_PAYLOAD_BYTES},
    flow_control::pipeline::{PIECES_MAX, next_depth},
    ids::{Digest, Incarnation, Index, NodeId, NodeSet, View},
    interface::{Ignored, Learned, Note, StepDown},
    journal::Record,
    limits::Limit,
    log::{Log, LogEntry},
    message::PeerMessage,
    time::{Span, Time},
};
use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};
use eviction::BatchRequest;

/// How long the ring skips a member that was slow to report that it has nothing, in election timeouts.
const SKIP_TIMEOUTS: u64 = 16;
/// The maximum fetch timeout, in election timeouts.
const FETCH_TIMEOUT_MAX: u64 = 4;

/// The indexes that this replica knows to be chosen, and its request for the missing batches.
#[derive(Clone, Debug)]
pub(crate) struct CommitTracker {
    /// Everything up to this index is chosen, whether or not this replica has the batches.
    commit_index: Index,
    /// The highest index known to be chosen.
    highest_chosen: Index,
    /// A view, and the highest commit index seen in messages of that view.
    view_commit_index: (View, Index),
    /// The unanswered request to each peer.
    fetches: BTreeMap<NodeId, Fetch>,
    /// The peer whose answer is not overdue yet.
    awaited: Option<NodeId>,
    /// The pieces of the next request; `None` unless the last answer had at least one full piece.
    pieces: Option<usize>,
    /// Whether a spilled batch was unreadable since the last retry.
    pub(crate) has_reload_failed: bool,
    /// The sequence number of the last `Fetch` sent.
    counter: u64,
    /// The [`ring_step`] of the last member that returned no entries. Reset to zero when a fetch advances the commit
    /// index. See [`Replica::next_in_ring`].
    ring_position: u8,
    /// Until when the ring skips each slow member. Otherwise the missing batches pile up during each wait for it, and
    /// the member that finally sends them all at once overloads its link.
    skipped: BTreeMap<NodeId, Time>,
    /// An answer is overdue after this time or after the retry interval, whichever is longer. The value is twice the
    /// time that the last answer took.
    pub(crate) fetch_timeout: Span,
}

#[derive(Clone, Debug)]
struct Fetch {
    /// The sequence number of this request.
    counter: u64,
    at: Time,
    /// The round trip of a probe that left just before the request.
    latency: Option<Span>,
}

/// The log is incomplete: recovery could not tell which records up to `lost_through` are lost. Repair ends when
/// everything up to `repair_target` is committed here. If the loss has no bound, the target is one window above a
/// leader's commit index. The leader must have reported it in answer to a request of this replica's incarnation.
#[derive(Clone, Debug)]
pub(crate) struct IncompleteLog {
    lost_through: Index,
    repair_target: Option<Index>,
}

impl IncompleteLog {
    /// `None` if nothing is lost. Extends `log` to the bound of the loss, so that a candidate decides up to there.
    pub(crate) fn new(lost_through: Index, log: &mut Log) -> Option<Self> {
        let repair_target = (lost_through < Index::MAX).then_some(lost_through);
        if repair_target > Some(log.last()) {
            log.restore(lost_through, LogEntry::default());
        }
        (lost_through > Index::ZERO).then_some(Self { lost_through, repair_target })
    }
}

impl CommitTracker {
    pub(crate) fn new(commit_index: Index) -> Self {
        Self {
            commit_index,
            highest_chosen: commit_index,
            view_commit_index: (View::ZERO, Index::ZERO),
            fetches: BTreeMap::new(),
            awaited: None,
            pieces: None,
            has_reload_failed: false,
            counter: 0,
            ring_position: 0,
            skipped: BTreeMap::new(),
            fetch_timeout: Span::ZERO,
        }
    }

    /// Raises the request counter to at least `number`.
    pub(crate) fn raise_counter_to(&mut self, number: u64) {
        self.counter = self.counter.max(number);
    }

    /// The highest index known to be chosen.
    pub(crate) fn highest_chosen(&self) -> Index {
        self.highest_chosen
    }

    /// Records that `index` is chosen.
    pub(crate) fn note_chosen(&mut self, index: Index) {
        self.highest_chosen = self.highest_chosen.max(index);
    }

    /// The highest commit index seen in messages of `view`.
    pub(crate) fn commit_index_of(&self, view: View) -> Index {
        let (last_view, commit_index) = self.view_commit_index;
        if last_view == view { commit_index } else { Index::ZERO }
    }

    /// Records that everything up to `commit_index` is chosen.
    pub(crate) fn note_commit_index(&mut self, commit_index: Index) {
        self.commit_index = self.commit_index.max(commit_index);
        self.note_chosen(commit_index);
    }

    /// Records the echo of a probe that was sent to `peer` at `sent`.
    pub(crate) fn note_latency(&mut self, peer: NodeId, sent: Time, now: Time) {
        if let Some(fetch) = self.fetches.get_mut(&peer).filter(|fetch| fetch.at == sent) {
            fetch.latency.get_or_insert(now.since(sent));
        }
    }

    /// Ends the pending fetch from `peer`. Returns when it was sent.
    pub(crate) fn forget_fetch_from(&mut self, peer: NodeId) -> Option<Time> {
        self.awaited.take_if(|awaited| *awaited == peer);
        self.fetches.remove(&peer).map(|fetch| fetch.at)
    }

    /// Everything up to this index is known to be chosen, whether or not this replica has the batches.
    pub(crate) fn known_commit_index(&self, log: &Log) -> Index {
        self.commit_index.max(log.commit_index())
    }
}

/// The next member of `peers` after `last`, wrapping around at the end.
pub(crate) fn next_after(peers: NodeSet, last: Option<NodeId>) -> Option<NodeId> {
    peers.iter().find(|node| last.is_none_or(|last| *node > last)).or_else(|| peers.iter().next())
}

impl Replica {
    // ---- Learning.

    /// Marks the batch accepted at `index` committed, and acts on the new commit index.
    pub(crate) fn commit(&mut self, turn: &mut Turn, index: Index, how: Learned) {
        self.mark_committed(turn, index, how);
        self.after_commit(turn);
    }

    fn mark_committed(&mut self, turn: &mut Turn, index: Index, how: Learned) {
        if self.holds_commit_index() && index == self.log.commit_index().next() {
            return;
        }
        let Some((batch, was_certain)) = self.log.commit(index) else { return };
        turn.note(Note::Committed { index, digest: batch.digest(), how });
        if !was_certain {
            // The log is incomplete, and a lost record may have belonged to this index. That record could come back
            // and hide this one, so the entry is journalled again.
            turn.journal.append(Record::Committed { index, batch: batch.clone() });
        }
    }

    /// Does the work that was waiting for the commit index to advance.
    pub(crate) fn after_commit(&mut self, turn: &mut Turn) {
        let commit_index = self.log.commit_index();
        if let Role::Leader(leader) = &mut self.role {
            if let Some(slot) = leader.window.at(commit_index) {
                leader.clock.committed(turn.now, slot.proposed_at);
            }
            leader.window.retire(commit_index);
            if !leader.recovery_plan.is_empty() {
                self.propose_recovered_range(turn);
            }
        }
        if self
            .incomplete_log
            .as_ref()
            .and_then(|incomplete| incomplete.repair_target)
            .is_some_and(|until| commit_index >= until)
        {
            self.incomplete_log = None;
            self.log.set_certain(true);
            self.record_commit_index(turn);
            turn.journal.bound_loss(commit_index);
            turn.note(Note::Whole);
        }
    }

    /// Appends a commit record that is synced at once.
    pub(crate) fn record_commit_index(&mut self, turn: &mut Turn) {
        self.recorded_commit_index = self.log.commit_index();
        turn.journal.append_commit_index(self.log.commit_index(), self.log.commit_hash());
    }

    pub(crate) fn chosen_received(&mut self, turn: &mut Turn, from: NodeId, view: View, index: Index, digest: Digest) {
        if index == Index::ZERO {
            return turn.ignore(Ignored::OutOfRange);
        }
        if view > self.promised && view.node == self.me {
            return turn.ignore(Ignored::Impostor);
        }
        if view >= self.promised {
            self.observe_view(turn, from, view);
        }
        if let Role::Leader(leader) = &mut self.role
            && leader.view == view
            && let Some(slot) = leader.window.at(index).filter(|slot| slot.digest == digest)
        {
            if slot.is_first_try() && !slot.chosen {
                leader.latency.chosen_within(turn.now.since(slot.sent));
            }
            leader.window.choose(index);
        }
        let entry = self.log.at(index);
        if entry.committed || index <= self.log.base() {
            return turn.ignore(Ignored::Duplicate);
        }
        self.commits.note_chosen(index);
        let acceptance = entry.accepted.as_ref().filter(|_| entry.unknown.is_none());
        match acceptance {
            Some((accepted, batch)) if *accepted >= view && batch.digest() == digest => {
                self.commit(turn, index, Learned::Chosen);
            }
            _ => self.fetch_if_missing(turn, from),
        }
    }

    /// Learns from the commit index in a message of `view`.
    pub(crate) fn learn_commit_index(&mut self, turn: &mut Turn, view: View, commit_index: Index) {
        let previous_commit_index = self.commits.commit_index_of(view);
        if commit_index <= previous_commit_index {
            return;
        }
        self.commits.view_commit_index = (view, commit_index);
        self.commits.commit_index = self.commits.commit_index.max(commit_index);
        self.commits.note_chosen(commit_index);
        let first = previous_commit_index.max(self.log.commit_index()).next();
        for at in first.0..=commit_index.0.min(self.log.last().0) {
            self.commit_if_accepted_in(turn, view, Index(at));
        }
        self.after_commit(turn);
        self.fetch_if_missing(turn, view.node);
    }

    /// Commits a batch that arrives late, if a commit index received earlier already covers it.
    pub(crate) fn commit_if_covered(&mut self, turn: &mut Turn, view: View, index: Index) {
        if self.commits.view_commit_index.0 == view && index <= self.commits.view_commit_index.1 {
            self.commit_if_accepted_in(turn, view, index);
        }
        self.after_commit(turn);
    }

    fn commit_if_accepted_in(&mut self, turn: &mut Turn, view: View, index: Index) {
        let entry = self.log.at(index);
        let in_view = entry.accepted.as_ref().is_some_and(|(accepted, _)| *accepted == view);
        if in_view && entry.unknown.is_none() {
            self.mark_committed(turn, index, Learned::CommitIndex);
        }
    }

    // ---- Fetching.

    /// Whether this replica lacks a batch that it knows to be chosen.
    pub fn lacks_batches(&self) -> bool {
        self.commits.highest_chosen > self.log.commit_index()
    }

    /// Asks `peer` for chosen batches that are missing here, unless a request is in progress. In thrifty mode, where
    /// the leader sends each proposal to only one quorum, another member may be asked: see [`Replica::next_in_ring`].
    pub(crate) fn fetch_if_missing(&mut self, turn: &mut Turn, peer: NodeId) {
        self.fetch_up_to(turn, peer, self.commits.highest_chosen);
    }

    /// `last` need not be chosen, because a peer sends only committed batches.
    pub(crate) fn fetch_up_to(&mut self, turn: &mut Turn, peer: NodeId, last: Index) {
        let needs_repair_target =
            self.incomplete_log.as_ref().is_some_and(|incomplete| incomplete.repair_target.is_none());
        let needs_fetch = last > self.log.commit_index() || needs_repair_target;
        // Fetched batches are journalled, so a replica postpones the fetch while its disk has a backlog.
        if self.commits.awaited.is_some() || !needs_fetch || self.is_snapshot_arriving() || self.is_backlogged(turn) {
            return;
        }
        if matches!(&self.role, Role::Candidate(candidate) if candidate.is_fetching()) || self.can_reload() {
            return;
        }
        let from = self.log.commit_index().next();
        let to = self.last_fetchable(turn, last.max(from));
        if to < from {
            return;
        }
        // The range ends before the first large batch that is already committed here, to avoid fetching it again.
        let has_large_batch = |at: &u64| match self.log.on_disk(Index(*at)) {
            Some(spilled) => {
                *at > from.0
                    && spilled.location.bytes() >= LARGE_PAYLOAD_BYTES as u64
                    && self.is_committed_on_disk(Index(*at))
            }
            None => self.log.committed(Index(*at)).is_some_and(Batch::is_large),
        };
        let pieces_max =
            self.transfer_bytes_max().min(self.room_for_gap(turn)).div_ceil(self.options.limits.fetch_bytes);
        let pieces = self.commits.pieces.unwrap_or(1).min(pieces_max) as u8;
        let to =
            (from.0..=to.0).take(self.answer_limits(pieces).0).find(has_large_batch).map_or(to, |at| Index(at - 1));
        // A learner does not use the ring, because the leader judges from the learner's fetch requests whether the
        // learner is up to date.
        let uses_ring = self.options.thrifty && !needs_repair_target && self.links.votes();
        let peer = if uses_ring { self.next_in_ring(turn.now).unwrap_or(peer) } else { peer };
        if peer == self.me || self.commits.fetches.contains_key(&peer) {
            return;
        }
        if self.commits.pieces.is_some() {
            // Shows how much of the answer's delay is distance. Only that part calls for more pieces.
            self.send_probe(turn, peer);
        }
        self.commits.counter += 1;
        self.commits.fetches.insert(peer, Fetch { counter: self.commits.counter, at: turn.now, latency: None });
        self.commits.awaited = Some(peer);
        turn.note(Note::Fetching { from, to });
        let nonce = (self.incarnation, self.commits.counter);
        turn.send(NodeSet::only(peer), PeerMessage::Fetch { nonce, from, to, pieces, prefix: self.log.prefix() });
    }

    /// The most bytes of a transfer that are in flight. Proposals may need the other half of the link's queue.
    pub(crate) fn transfer_bytes_max(&self) -> usize {
        self.options.link_bytes / 2
    }

    /// The entries and the bytes at which an answer ends.
    pub(crate) fn answer_limits(&self, pieces: u8) -> (usize, usize) {
        let (pieces, limits) = (usize::from(pieces).clamp(1, PIECES_MAX), &self.options.limits);
        (pieces * limits.fetch_entries, (pieces * limits.fetch_bytes).min(self.transfer_bytes_max()))
    }

    /// The peers to ask that owe no answer.
    fn idle_sources(&self) -> NodeSet {
        self.fetch_sources().difference(self.commits.fetches.keys().copied().collect())
    }

    /// The next member to ask. The reachable members form a ring, walked backwards from this member's predecessor.
    /// If a whole walk finds nothing, the next one includes the skipped members.
    ///
    /// In thrifty mode all members that the leader leaves out lack the same batches. If they all fetched from the
    /// leader, the leader would send every batch as often as without thrifty mode. Instead they ask each other: the
    /// leader sends a batch to one of them, and the batch travels on around the ring. A member that gets nothing from
    /// the others eventually asks the leader.
    fn next_in_ring(&mut self, now: Time) -> Option<NodeId> {
        let (sources, step) = (self.idle_sources(), |node: &NodeId| ring_step(self.me, *node));
        let CommitTracker { skipped, ring_position, .. } = &mut self.commits;
        skipped.retain(|_, until| now < *until);
        let ahead = sources.iter().filter(|node| step(node) > *ring_position && !skipped.contains_key(node));
        ahead.min_by_key(step).or_else(|| {
            skipped.clear();
            sources.iter().min_by_key(step)
        })
    }

    /// Called when `node` returned no entries, or did not answer. The next request goes to the next member in the ring.
    fn advance_ring(&mut self, node: NodeId) {
        self.commits.ring_position = ring_step(self.me, node);
    }

    /// Ends the fetch from `peer` if a probe has shown that its answer is lost. Returns whether it did.
    pub(crate) fn forget_lost_fetch(&mut self, peer: NodeId) -> bool {
        let is_lost = self.commits.fetches.get(&peer).is_some_and(|fetch| fetch.at < self.drained_before(peer));
        is_lost && self.commits.awaited != Some(peer) && self.commits.forget_fetch_from(peer).is_some()
    }

    /// Ends the fetch that `peer` has answered. Returns how long that took.
    pub(crate) fn fetch_answered(&mut self, now: Time, peer: NodeId) -> Option<Span> {
        let round_trip = now.since(self.commits.forget_fetch_from(peer)?);
        self.commits.fetch_timeout = round_trip.times(2).min(self.timeout().times(FETCH_TIMEOUT_MAX));
        Some(round_trip)
    }

    /// Asks another member if an answer is overdue, and probes the members that owe one.
    pub(crate) fn retry_fetch(&mut self, turn: &mut Turn) {
        if let Some(peer) = self.commits.awaited
            && let at = self.commits.fetches[&peer].at
            && turn.now.since(at) >= self.commits.fetch_timeout.max(self.retry_interval())
            && !self.may_be_in_flight(turn, peer, at)
        {
            (self.commits.awaited, self.commits.pieces) = (None, None);
            self.advance_ring(peer);
        }
        for peer in self.links.known().iter() {
            if self.commits.fetches.contains_key(&peer) && self.commits.awaited != Some(peer) {
                self.probe(turn, peer);
            }
        }
        // Only the leader can say when an incomplete log is repaired. Any member can send entries.
        let needs_repair_target =
            self.incomplete_log.as_ref().is_some_and(|incomplete| incomplete.repair_target.is_none());
        let leader = self
            .followed_leader
            .filter(|leader| *leader != self.me && (needs_repair_target || self.idle_sources().contains(*leader)));
        if self.commits.awaited.is_none()
            && let Some(peer) = leader.or_else(|| self.next_in_ring(turn.now))
        {
            self.fetch_if_missing(turn, peer);
        }
        self.commits.has_reload_failed = false;
        self.set_own_repair_target(turn);
    }

    pub(crate) fn fetch_received(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        nonce: (Incarnation, u64),
        (first, last): (Index, Index),
        pieces: u8,
    ) {
        if first == Index::ZERO || last < first {
            return turn.ignore(Ignored::OutOfRange);
        }
        if matches!(&self.role, Role::Leader(leader) if leader.committed_a_timeout_ago(first)) {
            self.links.record_lag(from, turn.now);
        }
        self.retention.batches_requested(turn.now, from, first, &self.log);
        if first <= self.log.base() {
            // This replica has compacted the first requested index away, so it can only offer a snapshot.
            return self.offer_snapshot(turn, from);
        }
        if pieces == 0 && first <= self.log.commit_index() && !turn.journal.lacks_storage() && !self.has_lost_state() {
            self.request_snapshot(first);
            return self.offer_snapshot(turn, from);
        }
        if self.log.on_disk(first).is_some() && self.log.at(first).committed {
            return self.read_evicted(turn, from, (first, last), BatchRequest::Fetch(nonce, pieces));
        }
        let mut entries: Vec<(Index, Batch)> = Vec::new();
        let mut bytes = 0;
        let (end, (entries_max, bytes_max)) = (last.0.min(self.log.last().0), self.answer_limits(pieces));
        for (position, at) in (first.0..=end).enumerate() {
            if turn.at_limit(Limit::FetchEntries, position >= entries_max)
                || turn.at_limit(Limit::FetchBytes, bytes >= bytes_max)
            {
                break;
            }
            if let Some(batch) = self.log.committed(Index(at)) {
                bytes += batch.bytes().len();
                entries.push((Index(at), batch.clone()));
            }
        }
        self.send_entries(turn, from, nonce, entries);
    }

    pub(crate) fn send_entries(
        &self,
        turn: &mut Turn,
        to: NodeId,
        nonce: (Incarnation, u64),
        entries: Vec<(Index, Batch)>,
    ) {
        let leading = match &self.role {
            Role::Leader(leader) if leader.is_window_open => Some(Box::new((leader.view, self.log.commit_index()))),
            _ => None,
        };
        turn.send(NodeSet::only(to), PeerMessage::Entries { nonce, leading, entries });
    }

    pub(crate) fn entries_received(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        nonce: (Incarnation, u64),
        leading: Option<Box<(View, Index)>>,
        entries: Vec<(Index, Batch)>,
    ) {
        if self.commits.fetches.get(&from).is_none_or(|fetch| nonce != (self.incarnation, fetch.counter)) {
            return turn.ignore(Ignored::Unasked);
        }
        let (was_awaited, expected) = (self.commits.awaited == Some(from), self.commits.fetch_timeout);
        let latency = self.commits.fetches[&from].latency.unwrap_or(Span::ZERO);
        let round_trip = self.fetch_answered(turn.now, from).expect("checked above");
        if let Role::Leader(leader) = &self.role
            && entries.iter().any(|(index, batch)| leader.is_overtaken_by(*index, batch))
        {
            self.become_follower(turn, StepDown::Overtaken);
        }
        let old_commit_index = self.log.commit_index();
        for (index, batch) in &entries {
            if self.log.is_within_gap(*index, self.options.limits.log_gap_entries) {
                self.learn_batch(turn, *index, batch, Learned::Fetched);
            }
        }
        if let Some((view, commit_index)) = leading.as_deref().copied()
            && view.node == from
            && view >= self.promised
        {
            self.set_repair_target(commit_index);
        }
        self.after_commit(turn);
        if self.log.commit_index() > old_commit_index {
            (self.commits.awaited, self.commits.ring_position) = (None, 0);
            self.adapt_fetch_size(&entries, round_trip, latency);
            self.catch_up(turn, from);
            self.fetch_if_missing(turn, from);
            self.conclude_promises(turn);
        } else {
            if was_awaited {
                self.advance_ring(from);
            }
            if round_trip > expected.max(self.options.heartbeat) {
                self.commits.skipped.insert(from, turn.now + self.timeout().times(SKIP_TIMEOUTS));
            }
        }
    }

    fn adapt_fetch_size(&mut self, entries: &[(Index, Batch)], round_trip: Span, latency: Span) {
        let bytes: usize = entries.iter().map(|(_, batch)| batch.bytes().len()).sum();
        let pieces = (entries.len() / self.options.limits.fetch_entries).max(bytes / self.options.limits.fetch_bytes);
        self.commits.pieces =
            (pieces > 0).then(|| next_depth(pieces, round_trip, latency, Span(self.options.heartbeat.0 / 2)));
    }

    // ---- Incomplete logs.

    /// See [`Recovered::lost_through`](crate::journal::Recovered::lost_through).
    pub(crate) fn lost_through(&self) -> Index {
        self.incomplete_log.as_ref().map_or(Index::ZERO, |incomplete| incomplete.lost_through)
    }

    /// Sets the index up to which an incomplete log must be committed to count as repaired. `commit_index` comes from a
    /// leader that has committed its recovered range, in answer to a request of this replica's current incarnation.
    ///
    /// One window above `commit_index` is enough, because each lost record was proposed in one of two ways:
    /// - By the answering leader. Its proposals are at most one window above `commit_index`.
    /// - In an earlier view. Such a record matters only within the answering leader's recovered range, because no
    ///   earlier view chooses a batch above that range.
    fn set_repair_target(&mut self, commit_index: Index) {
        let window = self.configuration.window();
        if let Some(incomplete) = &mut self.incomplete_log {
            incomplete.repair_target.get_or_insert(commit_index.plus(window));
        }
    }

    /// A leader has no other leader to ask, so it derives its repair target from its own commit index.
    fn set_own_repair_target(&mut self, turn: &mut Turn) {
        let commit_index = self.log.commit_index();
        if matches!(&self.role, Role::Leader(leader) if leader.is_window_open) {
            self.set_repair_target(commit_index);
            let until = self.incomplete_until();
            if let Role::Leader(leader) = &mut self.role {
                leader.fill_until(until);
            }
            self.after_commit(turn);
        }
    }

    /// The index up to which everything must be committed here to complete the repair of the log. It also covers every
    /// unreadable record: if the record's batch was never chosen, only a new batch at that index replaces the record.
    pub(crate) fn incomplete_until(&self) -> Option<Index> {
        self.incomplete_log.as_ref().and_then(|incomplete| incomplete.repair_target).max(self.log.last_unknown())
    }
}

/// The number of steps from `node` forward to `me` in the ring of ids.
pub(crate) fn ring_step(me: NodeId, node: NodeId) -> u8 {
    (me.0 + NodeId::LIMIT - node.0) % NodeId::LIMIT
}
