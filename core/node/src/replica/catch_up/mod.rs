//! Catching up: a member fetches the batches or the snapshot that it lacks, and retains its own for peers that are
//! behind.
//!
//! [`CatchUp`] owns the transfers in progress, and decides when the log is evicted and compacted. The handlers pass to
//! [`crate::paxos`] only what a peer has committed. If that data overtakes this member as the leader, they make it step
//! down first.
//!
//! # Fetching (`Fetch`, `Entries`)
//! The size of a response is the current depth of a [pipeline](crate::flow_control::pipeline). If a response is
//! overdue, the replica sends a request to another peer, and uses whichever response arrives. Committed batches are
//! valid however late they arrive. The request to the first peer is repeated only once a [probe](probes) has shown that
//! its response is lost, so no link carries a response twice. A peer that responds slowly is [replaced](sources) by a
//! much faster one.

pub(super) mod compaction;
pub mod eviction;
mod fetch;
mod omitted;
pub(super) mod peers;
mod probes;
mod retention;
pub mod snapshot;
mod sources;

use super::{
    Replica,
    member::Member,
    peers::{avoidance::AvoidedPeers, lag::Standing, thresholds::AVOID_SOURCE_TIMEOUTS},
    step_context::{StepContext, is_backlogged},
};
use crate::{
    batch::{Batch, LARGE_PAYLOAD_BYTES},
    flow_control::pipeline::next_depth,
    ids::{Incarnation, Index, NodeId, NodeSet, View},
    interface::{Ignored, NodeEvent, StepDown},
    limits::Limit,
    message::{PeerMessage, Quarantine},
    paxos::{Diverged, FetchedBatch},
    time::{Nanos, Time},
};
use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};
use compaction::{Compaction, capacity_for_gap};
use eviction::{Aging, BatchRequest, PendingRead, is_committed_on_disk};
use fetch::{Fetch, response_limits, send_entries, transfer_bytes_max};
use omitted::OmittedBatches;
use peers::{fetch_sources, ring_rank};
use probes::BulkTransfers;
use retention::Retention;
use snapshot::{Snapshots, offer_snapshot};
use sources::FetchSearch;

/// The maximum fetch timeout, in election timeouts.
const FETCH_TIMEOUT_MAX: u64 = 4;

#[derive(Clone, Debug, Default)]
pub(crate) struct CatchUp {
    fetches: Fetches,
    snapshots: Snapshots,
    compaction: Compaction,
    retention: Retention,
    aging: Aging,
    /// Disk reads in progress for peers that have requested evicted batches.
    evicted_reads: Vec<PendingRead>,
    bulk_transfers: BulkTransfers,
    omitted: OmittedBatches,
    /// Batches that this node has fetched as a candidate, because promises carried only their digests.
    fetched_batches: BTreeMap<Index, Batch>,
}

/// The requests for missing batches.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fetches {
    /// The outstanding request to each peer.
    outstanding: BTreeMap<NodeId, Fetch>,
    /// The peer whose response is expected and not overdue yet.
    awaited_peer: Option<NodeId>,
    /// The number of chunks for the next request. `None` unless the last response had at least one full chunk.
    chunks: Option<usize>,
    /// Whether a spilled batch was unreadable since the last retry.
    has_reload_failed: bool,
    /// The sequence number of the last `Fetch` sent.
    counter: u64,
    /// The [`ring_distance`](peers::ring_distance) of the last member that returned no entries. Reset to zero when a
    /// fetch advances the commit index. See [`CatchUp::next_fetch_source`].
    ring_position: u8,
    /// The slow members that the ring skips. Without this, missing batches would pile up during each wait for such a
    /// member, and the member that finally sends them all at once would overload its link.
    slow_sources: AvoidedPeers,
    /// A response is overdue after this time or after [`Member::retry_timeout`], whichever is longer. The value is
    /// twice the time that the last response took.
    fetch_timeout: Nanos,
    search: FetchSearch,
}

impl Fetches {
    /// Records the echo of a probe that was sent to `peer` at `sent_at`.
    fn record_latency(&mut self, peer: NodeId, sent_at: Time, now: Time) {
        if let Some(fetch) = self.outstanding.get_mut(&peer).filter(|fetch| fetch.sent_at == sent_at) {
            fetch.latency.get_or_insert(now.since(sent_at));
        }
    }

    /// Forgets the outstanding fetch from `peer`. Returns when it was sent.
    fn forget_fetch_from(&mut self, peer: NodeId) -> Option<Time> {
        self.awaited_peer.take_if(|awaited| *awaited == peer);
        self.outstanding.remove(&peer).map(|fetch| fetch.sent_at)
    }
}

impl CatchUp {
    /// Raises the request counter to at least `number`.
    pub(super) fn raise_counter_to(&mut self, number: u64) {
        self.fetches.counter = self.fetches.counter.max(number);
    }

    /// Forgets the transfers from `peer`, because everything that was in flight on its link is lost.
    pub(super) fn link_reset(&mut self, peer: NodeId) {
        self.bulk_transfers.remove(&peer);
        self.fetches.forget_fetch_from(peer);
        self.fetches.search.faster_peer.take_if(|faster| *faster == peer);
        self.snapshots.forget_sample(peer);
    }

    /// Requests missing chosen batches from `peer`, unless a request is in progress. In thrifty mode, where the leader
    /// sends each proposal to only one quorum, the request may go to another member: see
    /// [`CatchUp::next_fetch_source`].
    pub(super) fn fetch_if_missing(&mut self, context: &mut StepContext, member: &Member, peer: NodeId) {
        self.fetch_up_to(context, member, peer, member.paxos.highest_chosen());
    }

    /// Like [`CatchUp::fetch_if_missing`], for the batches up to `last`. That index need not be chosen, because a peer
    /// sends only committed batches.
    pub(super) fn fetch_up_to(&mut self, context: &mut StepContext, member: &Member, peer: NodeId, last: Index) {
        let needs_repair_target = member.paxos.needs_repair_target();
        let needs_fetch = last > member.commit_index() || needs_repair_target;
        // Fetched batches are journalled, so a replica postpones the fetch while its disk has a backlog.
        if self.fetches.awaited_peer.is_some()
            || !needs_fetch
            || self.is_snapshot_arriving()
            || is_backlogged(context, member)
        {
            return;
        }
        if self.lacks_omitted_batches() || self.can_reload_spilled(member) {
            return;
        }
        let from = member.commit_index().next();
        let is_usable = |faster: &NodeId| !needs_repair_target && self.idle_sources(member).contains(*faster);
        let faster = self.fetches.search.faster_peer.filter(is_usable);
        // It is worth fetching from a much faster peer even those batches that may be in flight from the leader.
        let bypasses_leader = faster.is_some() && faster != member.followed_leader;
        let to =
            if bypasses_leader { last.max(from) } else { self.last_fetchable_index(context, member, last.max(from)) };
        if to < from {
            return;
        }
        // The range ends before the first large batch that is already committed here, to avoid fetching it again.
        let has_large_batch = |index: &u64| match member.log().on_disk(Index(*index)) {
            Some(spilled) => {
                *index > from.0
                    && spilled.location.bytes() >= LARGE_PAYLOAD_BYTES as u64
                    && is_committed_on_disk(member, Index(*index))
            }
            None => member.log().committed(Index(*index)).is_some_and(Batch::is_large),
        };
        let chunks_max = transfer_bytes_max(member)
            .min(capacity_for_gap(context, member))
            .div_ceil(member.options.limits.fetch_bytes);
        let chunks = self.fetches.chunks.unwrap_or(1).min(chunks_max) as u8;
        let to = (from.0..=to.0)
            .take(response_limits(member, chunks).0)
            .find(has_large_batch)
            .map_or(to, |index| Index(index - 1));
        // A learner does not use the ring, because the leader infers from the learner's fetch requests whether the
        // learner is up to date.
        let uses_ring = member.options.thrifty && !needs_repair_target && member.votes();
        let peer = match faster {
            Some(faster) => faster,
            None if uses_ring => self.next_fetch_source(member, context.now).unwrap_or(peer),
            None => peer,
        };
        if peer == member.id || self.fetches.outstanding.contains_key(&peer) {
            return;
        }
        if self.fetches.chunks.is_some() {
            // The probe shows how much of the response time is network latency. More chunks help only with that part.
            self.send_probe(context, member, peer);
        }
        self.fetches.awaited_peer = Some(peer);
        self.fetches.search.record_target_index(member, context.now, last);
        context.emit_event(NodeEvent::Fetching { from, to });
        self.send_fetch(context, member, peer, to, chunks, None);
    }

    /// Requests the batches from the commit index up to `to`. `source_time` is set for a sample.
    fn send_fetch(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        peer: NodeId,
        to: Index,
        chunks: u8,
        source_time: Option<Nanos>,
    ) {
        let message = self.new_fetch(member, to, chunks);
        let fetch =
            Fetch { counter: self.fetches.counter, sent_at: context.now, to, chunks, source_time, latency: None };
        self.fetches.outstanding.insert(peer, fetch);
        context.send_to(peer, message);
    }

    fn new_fetch(&mut self, member: &Member, to: Index, chunks: u8) -> PeerMessage {
        self.fetches.counter += 1;
        let nonce = (member.incarnation, self.fetches.counter);
        PeerMessage::Fetch { nonce, from: member.commit_index().next(), to, chunks, prefix: member.log().prefix() }
    }

    /// The possible sources that have no outstanding request.
    fn idle_sources(&self, member: &Member) -> NodeSet {
        fetch_sources(member).difference(self.fetches.outstanding.keys().copied().collect())
    }

    /// The next member to fetch from. The reachable members form a ring, which is traversed backwards from this
    /// member's predecessor. If a whole round finds nothing, the next round includes the skipped members.
    ///
    /// In thrifty mode, all members that the leader leaves out lack the same batches. If they all fetched from the
    /// leader, the leader would send every batch as often as without thrifty mode. Instead they fetch from each other:
    /// the leader sends a batch to one of them, and the batch travels on around the ring. A member that gets nothing
    /// from the others eventually fetches from the leader.
    fn next_fetch_source(&mut self, member: &Member, now: Time) -> Option<NodeId> {
        let sources = self.idle_sources(member);
        let step = |node: &NodeId| ring_rank(member, *node);
        let Fetches { slow_sources, ring_position, .. } = &mut self.fetches;
        let ahead = sources.iter().filter(|node| step(node) > *ring_position && !slow_sources.contains(*node, now));
        ahead.min_by_key(step).or_else(|| {
            slow_sources.clear();
            sources.iter().min_by_key(step)
        })
    }

    /// Called when `node` returned no entries, or did not respond. The next request goes to the next member in the
    /// ring.
    fn advance_ring(&mut self, member: &Member, node: NodeId) {
        self.fetches.ring_position = ring_rank(member, node);
        self.fetches.search.faster_peer.take_if(|faster| *faster == node);
    }

    /// Forgets the fetch from `peer` if a probe has shown that its response is lost. Returns whether it did.
    fn forget_lost_fetch(&mut self, peer: NodeId) -> bool {
        let is_lost =
            self.fetches.outstanding.get(&peer).is_some_and(|fetch| fetch.sent_at < self.drained_before(peer));
        is_lost && self.fetches.awaited_peer != Some(peer) && self.fetches.forget_fetch_from(peer).is_some()
    }

    /// Completes the fetch to which `peer` has responded. Returns the response time.
    fn on_fetch_response(&mut self, member: &Member, now: Time, peer: NodeId) -> Option<Nanos> {
        let round_trip = now.since(self.fetches.forget_fetch_from(peer)?);
        self.fetches.fetch_timeout = round_trip.times(2).min(member.timeout().times(FETCH_TIMEOUT_MAX));
        Some(round_trip)
    }

    /// Fetches from another member if a response is overdue, and probes the members whose responses are overdue.
    pub(super) fn retry_fetch(&mut self, context: &mut StepContext, member: &Member) {
        if let Some(peer) = self.fetches.awaited_peer
            && let sent_at = self.fetches.outstanding[&peer].sent_at
            && context.now.since(sent_at) >= self.fetches.fetch_timeout.max(member.retry_timeout(peer))
            && !self.probe_if_in_flight(context, member, peer, sent_at)
        {
            self.fetches.awaited_peer = None;
            self.fetches.chunks = None;
            self.advance_ring(member, peer);
        }
        for peer in member.links.peers_with_valid_hello().iter() {
            if self.fetches.outstanding.contains_key(&peer) && self.fetches.awaited_peer != Some(peer) {
                self.probe_if_due(context, member, peer);
            }
        }
        // Only the leader can say when an incomplete log is repaired. Any member can send entries.
        let needs_repair_target = member.paxos.needs_repair_target();
        let leader = member.followed_leader.filter(|leader| {
            *leader != member.id && (needs_repair_target || self.idle_sources(member).contains(*leader))
        });
        if self.fetches.awaited_peer.is_none()
            && let Some(peer) = leader.or_else(|| self.next_fetch_source(member, context.now))
        {
            self.fetch_if_missing(context, member, peer);
        }
        self.sample_batches(context, member);
        self.fetches.has_reload_failed = false;
    }

    /// Sets the number of chunks for the next request, from the size and the timing of this response.
    fn adapt_fetch_size(&mut self, member: &Member, entries: &[FetchedBatch], round_trip: Nanos, latency: Nanos) {
        let bytes: usize = entries.iter().map(|entry| entry.batch().bytes().len()).sum();
        let chunks =
            (entries.len() / member.options.limits.fetch_entries).max(bytes / member.options.limits.fetch_bytes);
        self.fetches.chunks =
            (chunks > 0).then(|| next_depth(chunks, round_trip, latency, Nanos(member.options.heartbeat.0 / 2)));
    }
}

impl Replica {
    pub(super) fn fetch_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        nonce: (Incarnation, u64),
        (first, last): (Index, Index),
        chunks: u8,
    ) {
        if first == Index::ZERO || last < first {
            return context.ignore(Ignored::OutOfRange);
        }
        if self.member.standing_at(from, first.minus(1), context.now) != Standing::Current {
            self.member.peers.record_catching_up(from, context.now);
        }
        self.catch_up.retention.batches_requested(context.now, from, first, self.member.log());
        if first <= self.member.log().base() {
            // This replica has compacted the first requested index away, so it can only offer a snapshot.
            return offer_snapshot(context, &self.member, from);
        }
        if chunks == 0
            && first <= self.member.commit_index()
            && !context.journal.is_storage_unavailable()
            && !self.member.paxos.has_lost_state()
        {
            self.catch_up.request_snapshot(first);
            return offer_snapshot(context, &self.member, from);
        }
        if self.member.log().on_disk(first).is_some() && self.member.log().at(first).committed {
            return self.catch_up.read_evicted_batches(
                context,
                &self.member,
                from,
                (first, last),
                BatchRequest::Fetch(nonce, chunks),
            );
        }
        let mut entries: Vec<(Index, Batch)> = Vec::new();
        let mut bytes = 0;
        let end = last.0.min(self.member.log().last().0);
        let (entries_max, bytes_max) = response_limits(&self.member, chunks);
        for (position, index) in (first.0..=end).enumerate() {
            if context.report_if_at_limit(Limit::FetchEntries, position >= entries_max)
                || context.report_if_at_limit(Limit::FetchBytes, bytes >= bytes_max)
            {
                break;
            }
            if let Some(batch) = self.member.log().committed(Index(index)) {
                bytes += batch.bytes().len();
                entries.push((Index(index), batch.clone()));
            }
        }
        send_entries(context, &self.member, from, nonce, entries);
    }

    pub(super) fn entries_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        nonce: (Incarnation, u64),
        leading: Option<Box<(View, Index)>>,
        entries: Vec<FetchedBatch>,
    ) {
        let Fetches { outstanding, awaited_peer: awaited, fetch_timeout, .. } = &self.catch_up.fetches;
        let Some(fetch) = outstanding.get(&from).filter(|fetch| nonce == (self.member.incarnation, fetch.counter))
        else {
            return context.ignore(Ignored::Unsolicited);
        };
        let was_awaited = *awaited == Some(from);
        let expected = *fetch_timeout;
        let latency = fetch.latency.unwrap_or(Nanos::ZERO);
        if self.catch_up.is_sampling_batches_of(from)
            && !self.catch_up.evaluate_sample(&self.member, context.now, from, !entries.is_empty())
        {
            return context.ignore(Ignored::Duplicate);
        }
        let round_trip = self.catch_up.on_fetch_response(&self.member, context.now, from).expect("checked above");
        if entries.iter().any(|entry| self.member.paxos.is_overtaken_by(entry.index(), entry.batch().digest())) {
            self.become_follower(context, StepDown::Overtaken);
        }
        let old_commit_index = self.member.commit_index();
        for entry in &entries {
            let index = entry.index();
            let was_committed = index <= old_commit_index || self.member.log().committed(index).is_some();
            if self.member.log().is_within_gap(index, self.member.options.limits.log_gap_entries)
                && let Err(Diverged) = self.member.paxos.commit_fetched(context, entry)
            {
                if self.member.is_accepted_voter(from) {
                    self.retire(Quarantine::Forked);
                }
                break;
            }
            if !was_committed && self.member.log().committed(index).is_some() {
                self.execution_delay.record_fetched(index);
            }
        }
        if let Some((view, commit_index)) = leading.as_deref().copied()
            && view.node == from
            && self.member.links.is_verified(from)
        {
            self.member.paxos.set_repair_target(view, commit_index);
        }
        self.after_commit(context);
        if self.member.commit_index() > old_commit_index {
            self.catch_up.fetches.awaited_peer = None;
            self.catch_up.fetches.ring_position = 0;
            self.catch_up.adapt_fetch_size(&self.member, &entries, round_trip, latency);
            self.fetch_rest_of_epoch(context, from);
            self.catch_up.fetch_if_missing(context, &self.member, from);
            self.try_become_leader(context);
        } else {
            if was_awaited {
                self.catch_up.advance_ring(&self.member, from);
            }
            if round_trip > expected.max(self.member.options.heartbeat) {
                let until = context.now + self.member.timeout().times(AVOID_SOURCE_TIMEOUTS);
                self.catch_up.fetches.slow_sources.avoid(from, until);
            }
        }
    }

    /// A leader has no other leader to query, so it derives its repair target from its own commit index.
    pub(super) fn set_own_repair_target(&mut self, context: &mut StepContext) {
        if let Some((view, commit_index)) = self.member.paxos.answer_repair() {
            self.member.paxos.set_repair_target(view, commit_index);
            if let Some(until) = self.member.paxos.incomplete_until()
                && let Some(leader) = self.member.paxos.leader_mut()
            {
                leader.control.fill_until(until);
            }
            self.after_commit(context);
        }
    }
}
