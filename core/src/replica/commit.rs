//! The commit index: how a replica learns that batches are chosen, and fetches those it lacks.
//!
//! A replica marks index k committed if and only if
//! - it receives `Chosen{v, k}`, and its own accepted view at k is >= v: from v on, only the chosen batch is proposed
//!   at k. With an older acceptance, or none, it only knows that k is chosen, and fetches the batch (H2); or
//! - it receives a commit index >= k in a message of view v, and its own accepted view at k *equals* v: in one view an
//!   index has one batch. Otherwise it fetches k; or
//! - with *implicit commit*, it receives an `Accept` of index j in view v, k <= j - W (the window size), and its own
//!   accepted view at k equals v. Such an `Accept` carries no commit index. The leader of v proposed j only after
//!   everything up to j - W was committed, including the recovered range (H9); or
//! - a peer sends k as committed, or in a snapshot. That overrides every acceptance and is never overwritten (H5).
//!
//! A leader advertises a commit index only for indexes known in its view to be committed. It advertises none before it
//! has committed the *recovered range*: the indexes whose batches phase 1 has determined.
//!
//! A leader may receive a committed batch for an index at which it has proposed a different batch, or no batch. Then a
//! later view has overtaken the leader, so the leader steps down before it stores the batch (H1). If the received batch
//! equals the leader's proposal, the leader's commit index stays correct no matter which view chose the batch: a
//! replica that accepted anything at that index in this leader's view accepted the same batch.
//! With index exclusivity, the leader steps down in more cases: see [`super::proposing`].

use super::{
    Replica, Role,
    eviction::BatchRequest,
    log::{Log, LogEntry},
    turn::Turn,
};
use crate::{
    batch::Batch,
    ids::{Digest, Incarnation, Index, NodeId, NodeSet, View},
    interface::{Ignored, Learned, Note, StepDown},
    journal::Record,
    limits::Limit,
    message::PeerMessage,
    time::{Span, Time},
};
use alloc::{boxed::Box, vec::Vec};

/// How long fetches skip a silent member, in election timeouts.
const SILENT_TIMEOUTS: u64 = 16;
/// The maximum fetch timeout, in election timeouts.
const FETCH_TIMEOUT_MAX: u64 = 4;

/// The indexes that this replica knows to be chosen, and its request for the missing batches.
#[derive(Clone, Debug)]
pub(super) struct CommitTracker {
    /// Everything up to this index is chosen, whether or not this replica has the batches.
    commit_index: Index,
    /// The highest index known to be chosen.
    highest_chosen: Index,
    /// A view, and the highest commit index seen in messages of that view.
    view_commit_index: (View, Index),
    fetch: Option<Fetch>,
    /// The sequence number of the last `Fetch` sent.
    counter: u64,
    /// The [`ring_step`] of the last member that returned no entries. Reset to zero when a fetch advances the commit
    /// index. See [`Replica::next_in_ring`].
    ring_position: u8,
    /// Members that a fetch skips if possible: they did not answer, or were slow to report that they have nothing.
    silent: NodeSet,
    /// When the first member was added to `silent`.
    silent_since: Time,
    /// A fetch times out after this time or after the retry interval, whichever is longer. The value is twice the time
    /// that the last answer took, and doubles whenever an answer comes too late.
    ///
    /// The timeout adapts because answers may be large and links slow. If the timeout were shorter than a round trip,
    /// a replica would always ask another member before the answer arrives, and discard the late answer. The links
    /// would then carry the same data for ever.
    fetch_timeout: Span,
}

#[derive(Clone, Debug)]
struct Fetch {
    /// The sequence number of this request.
    counter: u64,
    peer: NodeId,
    at: Time,
}

/// The log is incomplete: recovery could not tell which records up to `lost_through` are lost. Repair ends when
/// everything up to `repair_target` is committed here. If the loss has no bound, the target is one window above a
/// leader's commit index. The leader must have reported it in answer to a request of this replica's incarnation.
#[derive(Clone, Debug)]
pub(super) struct IncompleteLog {
    lost_through: Index,
    repair_target: Option<Index>,
}

impl IncompleteLog {
    /// `None` if nothing is lost. Extends `log` to the bound of the loss, so that a candidate decides up to there.
    pub(super) fn new(lost_through: Index, log: &mut Log) -> Option<Self> {
        let repair_target = (lost_through < Index::MAX).then_some(lost_through);
        if repair_target > Some(log.last()) {
            log.restore(lost_through, LogEntry::default());
        }
        (lost_through > Index::ZERO).then_some(Self { lost_through, repair_target })
    }
}

impl CommitTracker {
    pub(super) fn new(commit_index: Index) -> Self {
        Self {
            commit_index,
            highest_chosen: commit_index,
            view_commit_index: (View::ZERO, Index::ZERO),
            fetch: None,
            counter: 0,
            ring_position: 0,
            silent: NodeSet::EMPTY,
            silent_since: Time::ZERO,
            fetch_timeout: Span::ZERO,
        }
    }

    /// Raises the request counter to at least `number`.
    pub(super) fn raise_counter_to(&mut self, number: u64) {
        self.counter = self.counter.max(number);
    }

    /// The highest index known to be chosen.
    pub(super) fn highest_chosen(&self) -> Index {
        self.highest_chosen
    }

    /// Records that `index` is chosen.
    pub(super) fn note_chosen(&mut self, index: Index) {
        self.highest_chosen = self.highest_chosen.max(index);
    }

    /// The highest commit index seen in messages of `view`.
    pub(super) fn commit_index_of(&self, view: View) -> Index {
        let (last_view, commit_index) = self.view_commit_index;
        if last_view == view { commit_index } else { Index::ZERO }
    }

    /// Records that everything up to `commit_index` is chosen.
    pub(super) fn note_commit_index(&mut self, commit_index: Index) {
        self.commit_index = self.commit_index.max(commit_index);
        self.note_chosen(commit_index);
    }

    /// Ends the pending fetch from `peer`, which has answered with a message other than `Entries`.
    pub(super) fn forget_fetch_from(&mut self, peer: NodeId) {
        self.fetch.take_if(|fetch| fetch.peer == peer);
    }

    /// The members that are skipped as silent. After a while they are tried again.
    fn silent_at(&mut self, now: Time, election_timeout: Span) -> NodeSet {
        if now.since(self.silent_since) >= election_timeout.times(SILENT_TIMEOUTS) {
            self.silent = NodeSet::EMPTY;
        }
        self.silent
    }

    /// Everything up to this index is known to be chosen, whether or not this replica has the batches.
    pub(super) fn known_commit_index(&self, log: &Log) -> Index {
        self.commit_index.max(log.commit_index())
    }
}

/// The next member of `peers` after `last`, wrapping around at the end.
pub(super) fn next_after(peers: NodeSet, last: Option<NodeId>) -> Option<NodeId> {
    peers.iter().find(|node| last.is_none_or(|last| *node > last)).or_else(|| peers.iter().next())
}

impl Replica {
    // ---- Learning.

    /// Marks the batch accepted at `index` committed, and acts on the new commit index.
    pub(super) fn commit(&mut self, turn: &mut Turn, index: Index, how: Learned) {
        self.mark_committed(turn, index, how);
        self.after_commit(turn);
    }

    fn mark_committed(&mut self, turn: &mut Turn, index: Index, how: Learned) {
        let Some((batch, was_certain)) = self.log.commit(index) else { return };
        turn.note(Note::Committed { index, digest: batch.digest(), how });
        if !was_certain {
            // The log is incomplete, and a lost record may have belonged to this index. That record could come back
            // and hide this one, so the entry is journalled again.
            turn.journal.append(Record::Committed { index, batch: batch.clone() });
        }
    }

    /// Does the work that was waiting for the commit index to advance.
    pub(super) fn after_commit(&mut self, turn: &mut Turn) {
        let commit_index = self.log.commit_index();
        if let Role::Leader(leader) = &mut self.role {
            if leader.window.at(commit_index).is_some() {
                leader.clock.advance(turn.now);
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
    pub(super) fn record_commit_index(&mut self, turn: &mut Turn) {
        self.recorded_commit_index = self.log.commit_index();
        turn.journal.append_commit_index(self.log.commit_index(), self.log.commit_hash());
    }

    pub(super) fn chosen_received(&mut self, turn: &mut Turn, from: NodeId, view: View, index: Index, digest: Digest) {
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

    /// Advances the commit index from an `Accept` or `Delegate`. The message carries `commit_index`. With implicit
    /// commit, it also implies that everything at least one window below `index` is committed.
    pub(super) fn learn_from_accept(&mut self, turn: &mut Turn, view: View, index: Index, commit_index: Index) {
        let implied = Index(index.0.saturating_sub(self.configuration.window()));
        if self.configuration.implicit_commit() && implied > commit_index {
            self.learn_commit_index_as(turn, view, implied, Learned::Implied);
        } else {
            self.learn_commit_index(turn, view, commit_index);
        }
    }

    /// Learns from the commit index in a message of `view`.
    pub(super) fn learn_commit_index(&mut self, turn: &mut Turn, view: View, commit_index: Index) {
        self.learn_commit_index_as(turn, view, commit_index, Learned::CommitIndex);
    }

    fn learn_commit_index_as(&mut self, turn: &mut Turn, view: View, commit_index: Index, how: Learned) {
        let previous_commit_index = self.commits.commit_index_of(view);
        if commit_index <= previous_commit_index {
            return;
        }
        self.commits.view_commit_index = (view, commit_index);
        self.commits.commit_index = self.commits.commit_index.max(commit_index);
        self.commits.note_chosen(commit_index);
        let first = previous_commit_index.max(self.log.commit_index()).next();
        for at in first.0..=commit_index.0.min(self.log.last().0) {
            self.commit_if_accepted_in(turn, view, Index(at), how);
        }
        self.after_commit(turn);
        self.fetch_if_missing(turn, view.node);
    }

    /// Commits a batch that arrives late, if a commit index received earlier already covers it.
    pub(super) fn commit_if_covered(&mut self, turn: &mut Turn, view: View, index: Index) {
        if self.commits.view_commit_index.0 == view && index <= self.commits.view_commit_index.1 {
            self.commit_if_accepted_in(turn, view, index, Learned::CommitIndex);
        }
        self.after_commit(turn);
    }

    fn commit_if_accepted_in(&mut self, turn: &mut Turn, view: View, index: Index, how: Learned) {
        let entry = self.log.at(index);
        let in_view = entry.accepted.as_ref().is_some_and(|(accepted, _)| *accepted == view);
        if in_view && entry.unknown.is_none() {
            self.mark_committed(turn, index, how);
        }
    }

    // ---- Fetching.

    /// Whether this replica lacks a batch that it knows to be chosen.
    pub fn lacks_batches(&self) -> bool {
        self.commits.highest_chosen > self.log.commit_index()
    }

    /// Asks `peer` for chosen batches that are missing here, unless a request is in progress. In thrifty mode, where
    /// the leader sends each proposal to only one quorum, another member may be asked: see [`Replica::next_in_ring`].
    pub(super) fn fetch_if_missing(&mut self, turn: &mut Turn, peer: NodeId) {
        self.fetch_up_to(turn, peer, self.commits.highest_chosen);
    }

    /// `last` need not be chosen, because a peer sends only committed batches.
    pub(super) fn fetch_up_to(&mut self, turn: &mut Turn, peer: NodeId, last: Index) {
        let needs_repair_target =
            self.incomplete_log.as_ref().is_some_and(|incomplete| incomplete.repair_target.is_none());
        let needs_fetch = last > self.log.commit_index() || needs_repair_target;
        // Fetched batches are journalled, so a replica postpones the fetch while its disk has a backlog.
        if self.commits.fetch.is_some() || !needs_fetch || self.is_snapshot_arriving() || self.is_backlogged(turn) {
            return;
        }
        if matches!(&self.role, Role::Candidate(candidate) if candidate.is_fetching()) {
            return;
        }
        let from = self.log.commit_index().next();
        let to = self.last_fetchable(turn, last.max(from));
        if to < from {
            return;
        }
        // The range ends before the first large batch that is already committed here, to avoid fetching it again.
        let has_large_batch = |at: &u64| self.log.committed(Index(*at)).is_some_and(Batch::is_large);
        let to = (from.0..=to.0)
            .take(self.options.limits.fetch_entries)
            .find(has_large_batch)
            .map_or(to, |at| Index(at - 1));
        // A learner does not use the ring, because the leader judges from the learner's fetch requests whether the
        // learner is up to date.
        let uses_ring = self.options.thrifty && !needs_repair_target && self.links.votes();
        let peer = if uses_ring { self.next_in_ring(turn.now).unwrap_or(peer) } else { peer };
        if peer == self.me {
            return;
        }
        self.commits.counter += 1;
        self.commits.fetch = Some(Fetch { counter: self.commits.counter, peer, at: turn.now });
        turn.note(Note::Fetching { from, to });
        let nonce = (self.incarnation, self.commits.counter);
        turn.send(NodeSet::only(peer), PeerMessage::Fetch { nonce, from, to, prefix: self.log.prefix() });
    }

    /// The next member to ask. The reachable members form a ring, walked backwards from this member's predecessor.
    /// Members that did not answer, or were slow to report that they have nothing, are skipped for a while. If a whole
    /// walk around the ring finds nothing, the next walk includes them again.
    ///
    /// In thrifty mode all members that the leader leaves out lack the same batches. If they all fetched from the
    /// leader, the leader would send every batch as often as without thrifty mode. Instead they ask each other: the
    /// leader sends a batch to one of them, and the batch travels on around the ring. A member that gets nothing from
    /// the others eventually asks the leader.
    fn next_in_ring(&mut self, now: Time) -> Option<NodeId> {
        let reachable = self.fetch_sources();
        let answering = reachable.difference(self.commits.silent_at(now, self.options.election_timeout));
        let step = |node: &NodeId| ring_step(self.me, *node);
        let next_member = answering.iter().filter(|node| step(node) > self.commits.ring_position).min_by_key(step);
        next_member.or_else(|| {
            (self.commits.silent, self.commits.ring_position) = (NodeSet::EMPTY, 0);
            reachable.iter().min_by_key(step)
        })
    }

    /// Called when `node` returned no entries, or did not answer. The next request goes to the next member in the ring.
    fn advance_ring(&mut self, node: NodeId) {
        self.commits.ring_position = ring_step(self.me, node);
    }

    /// Skips `node` for [`SILENT_TIMEOUTS`] election timeouts. Otherwise the missing batches pile up during each
    /// wait for `node`, and the member that finally sends them all at once overloads its link.
    fn mark_silent(&mut self, node: NodeId, now: Time) {
        if self.commits.silent == NodeSet::EMPTY {
            self.commits.silent_since = now;
        }
        self.commits.silent.insert(node);
    }

    /// Retries a fetch that has timed out, by asking another member.
    pub(super) fn retry_fetch(&mut self, turn: &mut Turn) {
        let last_asked = self.commits.fetch.as_ref().map(|fetch| fetch.peer);
        let fetch_timeout = self.commits.fetch_timeout.max(self.retry_interval());
        let timed_out_fetch = self.commits.fetch.as_ref().filter(|fetch| turn.now.since(fetch.at) >= fetch_timeout);
        if timed_out_fetch
            .map(|fetch| (fetch.peer, fetch.at))
            .is_some_and(|(peer, at)| !self.may_be_in_flight(turn, peer, at))
        {
            self.commits.fetch = None;
            if let Some(silent) = last_asked {
                self.mark_silent(silent, turn.now);
                self.advance_ring(silent);
            }
        }
        // Only the leader can say when an incomplete log is repaired. Any member can send entries.
        let needs_repair_target =
            self.incomplete_log.as_ref().is_some_and(|incomplete| incomplete.repair_target.is_none());
        let reachable = self.fetch_sources();
        let answering = reachable.difference(self.commits.silent_at(turn.now, self.options.election_timeout));
        let leader = self
            .followed_leader
            .filter(|leader| *leader != self.me && (needs_repair_target || answering.contains(*leader)));
        // After an empty answer another member is asked too, or a member that lags would be asked for ever.
        let has_answered_empty = |node: &NodeId| ring_step(self.me, *node) == self.commits.ring_position;
        let last_asked = last_asked.or_else(|| reachable.iter().find(has_answered_empty));
        let answering = last_asked.map_or(answering, |node| answering.without(node));
        let next = || next_after(answering, last_asked).or_else(|| next_after(reachable, last_asked));
        if let Some(peer) = leader.or_else(next) {
            self.fetch_if_missing(turn, peer);
        }
        self.set_own_repair_target(turn);
    }

    pub(super) fn fetch_received(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        nonce: (Incarnation, u64),
        first: Index,
        last: Index,
    ) {
        if first == Index::ZERO || last < first {
            return turn.ignore(Ignored::OutOfRange);
        }
        if matches!(&self.role, Role::Leader(leader) if leader.committed_a_timeout_ago(first)) {
            self.links.record_lag(from, turn.now);
        }
        if first <= self.log.base() {
            // This replica has compacted the first requested index away, so it can only offer a snapshot.
            return self.offer_snapshot(turn, from);
        }
        if first <= self.log.last_evicted() {
            return self.read_evicted(turn, from, (first, last), BatchRequest::Fetch(nonce));
        }
        let mut entries: Vec<(Index, Batch)> = Vec::new();
        let mut bytes = 0;
        let (end, limits) = (last.0.min(self.log.last().0), &self.options.limits);
        for (position, at) in (first.0..=end).enumerate() {
            if turn.at_limit(Limit::FetchEntries, position >= limits.fetch_entries)
                || turn.at_limit(Limit::FetchBytes, bytes >= limits.fetch_bytes)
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

    pub(super) fn send_entries(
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

    pub(super) fn entries_received(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        nonce: (Incarnation, u64),
        leading: Option<Box<(View, Index)>>,
        entries: Vec<(Index, Batch)>,
    ) {
        self.commits.silent = self.commits.silent.without(from);
        let timeout_max = self.options.election_timeout.times(FETCH_TIMEOUT_MAX);
        let fetch = self.commits.fetch.as_ref();
        let pending = fetch.filter(|fetch| nonce == (self.incarnation, fetch.counter) && fetch.peer == from);
        let Some(round_trip) = pending.map(|fetch| turn.now.since(fetch.at)) else {
            if nonce.0 == self.incarnation {
                self.commits.fetch_timeout =
                    self.commits.fetch_timeout.max(self.retry_interval()).times(2).min(timeout_max);
            }
            return turn.ignore(Ignored::Unasked);
        };
        self.commits.fetch = None;
        let was_slow = round_trip > self.commits.fetch_timeout.max(self.options.heartbeat);
        self.commits.fetch_timeout = round_trip.times(2).min(timeout_max);
        if let Role::Leader(leader) = &self.role
            && entries.iter().any(|(index, batch)| {
                leader.is_overtaken_by(*index, batch) || self.may_break_exclusivity(leader, *index)
            })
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
            self.commits.ring_position = 0;
            self.catch_up(turn, from);
            self.fetch_if_missing(turn, from);
            self.conclude_promises(turn);
        } else {
            self.advance_ring(from);
            if was_slow {
                self.mark_silent(from, turn.now);
            }
        }
    }

    // ---- Incomplete logs.

    /// See [`Recovered::lost_through`](crate::journal::Recovered::lost_through).
    pub(super) fn lost_through(&self) -> Index {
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
    pub(super) fn incomplete_until(&self) -> Option<Index> {
        self.incomplete_log.as_ref().and_then(|incomplete| incomplete.repair_target).max(self.log.last_unknown())
    }
}

/// The number of steps from `node` forward to `me` in the ring of ids.
pub(super) fn ring_step(me: NodeId, node: NodeId) -> u8 {
    (me.0 + NodeId::LIMIT - node.0) % NodeId::LIMIT
}
