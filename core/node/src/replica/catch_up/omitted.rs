//! A candidate fetches the batches that the `Promise` messages have omitted (`BatchesAsk`, `Batches`).
//!
//! A promise carries only the digest of a large batch. From the digests, [`crate::paxos::choice`] decides which batch
//! to propose at each index. The candidate fetches only those decided batches that it lacks, each from one member.
//! Meanwhile the candidate's requests stop the other members from starting another election. The fetched batches are
//! kept until there is a leader, so the next candidacy need not fetch them again.
//!
//! # Why it is safe
//! A fetched batch is not a vote and changes no decision: it only supplies the bytes for a digest that was decided from
//! the promises of the current candidacy. So the batch may come from any member, view or time. If the members that hold
//! the batch fail, the candidate does not become the leader, and the next candidacy decides from other promises. If the
//! candidate crashes, it loses only the fetched batches.
//!
//! # Why it is live
//! The cluster has no leader during the transfer, so the candidate tries each holder once and then uses the fastest. A
//! holder that has crashed, or has compacted its log since its promise, does not respond and counts as the slowest. A
//! response causes at most one new request, and only if it contains a missing batch.

use super::{CatchUp, eviction::BatchRequest, peers::next_peer_after};
use crate::{
    batch::Batch,
    ids::{Digest, Index, NodeId, View},
    interface::Ignored,
    limits::Limit,
    message::PeerMessage,
    paxos::Wanted,
    replica::{Replica, election::timer::ElectionEvent, member::Member, step_context::StepContext},
    time::{Nanos, Time},
};
use alloc::{collections::BTreeMap, vec::Vec};

/// The batches that a candidate lacks.
#[derive(Clone, Debug, Default)]
pub(crate) struct OmittedBatches {
    wanted: Wanted,
    /// The member that was sent the last request, and when. `None` once a missing batch has arrived.
    pending: Option<(NodeId, Time)>,
    last_requests: BTreeMap<NodeId, RequestState>,
}

/// The state of the last request to a peer.
#[derive(Clone, Copy, Debug)]
enum RequestState {
    SentAt(Time),
    RespondedIn(Nanos),
}

impl OmittedBatches {
    /// The sort key for choosing a holder: the lowest is tried first. A reader comes after the voters that respond, so
    /// that a slow reader delays no election.
    fn holder_rank(&self, member: &Member, peer: NodeId) -> (bool, bool, Nanos) {
        let latency = self.expected_latency(peer);
        (latency == Nanos::FOREVER, member.quorums().readers().contains(peer), latency)
    }

    /// The response time to expect from `peer`. It is zero before the first request, so that each peer is tried once.
    fn expected_latency(&self, peer: NodeId) -> Nanos {
        match self.last_requests.get(&peer) {
            None => Nanos::ZERO,
            Some(RequestState::RespondedIn(latency)) => *latency,
            Some(RequestState::SentAt(_)) => Nanos::FOREVER,
        }
    }
}

impl CatchUp {
    pub(crate) fn candidacy_ended(&mut self) {
        self.omitted = OmittedBatches::default();
    }

    #[inline]
    pub(crate) fn election_ended(&mut self) {
        if !self.fetched_batches.is_empty() {
            self.fetched_batches.clear();
        }
    }

    pub(crate) fn fetched_batches(&self) -> &BTreeMap<Index, Batch> {
        &self.fetched_batches
    }

    pub(super) fn lacks_omitted_batches(&self) -> bool {
        !self.omitted.wanted.is_empty()
    }

    pub(crate) fn fetches_omitted_from(&self, peer: NodeId) -> bool {
        self.omitted.pending.is_some_and(|(source, _)| source == peer)
    }

    /// Fetches the decided batches that this candidate lacks.
    pub(crate) fn fetch_omitted_batches(&mut self, context: &mut StepContext, member: &Member, wanted: Wanted) {
        self.omitted.wanted = wanted;
        if self.omitted.pending.is_none() {
            self.request_omitted_batches(context, member);
        }
    }

    /// Sends a request to the fastest holder of the first missing batch, or to the next holder if a request has timed
    /// out. Of the first `promise_entries` missing batches, the request lists those that this peer holds.
    fn request_omitted_batches(&mut self, context: &mut StepContext, member: &Member) {
        let view = member.promised();
        let omitted = &mut self.omitted;
        let Some(peer) = omitted.wanted.values().next().and_then(|(_, holders)| match omitted.pending {
            Some((silent, _)) => next_peer_after(*holders, Some(silent)),
            None => holders.iter().min_by_key(|peer| omitted.holder_rank(member, *peer)),
        }) else {
            return;
        };
        let first_wanted = omitted.wanted.iter().take(member.options.limits.promise_entries);
        let held_by_peer = first_wanted.filter(|(_, (_, holders))| holders.contains(peer));
        let wanted: Vec<_> = held_by_peer.map(|(index, (digest, _))| (*index, *digest)).collect();
        omitted.pending = Some((peer, context.now));
        omitted.last_requests.insert(peer, RequestState::SentAt(context.now));
        if peer == member.id {
            // This member holds the batch itself, but has spilled it to disk.
            return self.read_evicted_batches(
                context,
                member,
                peer,
                (wanted[0].0, wanted[wanted.len() - 1].0),
                BatchRequest::Omitted,
            );
        }
        context.send_to(peer, PeerMessage::BatchesAsk { view, wanted });
    }

    /// Retries a request whose response is lost. Until the retry is due, the candidate sends all members an empty
    /// request, to show that it is alive.
    pub(crate) fn retry_omitted_batches(&mut self, context: &mut StepContext, member: &Member) {
        let Some((peer, sent_at)) = self.omitted.pending else { return };
        if context.now.since(sent_at) >= member.retry_timeout(peer)
            && !self.probe_if_in_flight(context, member, peer, sent_at)
        {
            return self.request_omitted_batches(context, member);
        }
        context.send(member.other_members(), PeerMessage::BatchesAsk { view: member.promised(), wanted: Vec::new() });
    }
}

impl Replica {
    // ---- The candidate.

    pub(crate) fn batches_received(&mut self, context: &mut StepContext, from: NodeId, batches: Vec<(Index, Batch)>) {
        if !self.member.paxos.is_candidate() {
            return context.ignore(Ignored::Unsolicited);
        }
        let omitted = &mut self.catch_up.omitted;
        if let Some(&RequestState::SentAt(sent_at)) = omitted.last_requests.get(&from) {
            omitted.last_requests.insert(from, RequestState::RespondedIn(context.now.since(sent_at)));
        }
        let wanted_before = omitted.wanted.len();
        for (index, batch) in batches {
            if omitted.wanted.get(&index).is_some_and(|(digest, _)| *digest == batch.digest()) {
                omitted.wanted.remove(&index);
                self.catch_up.fetched_batches.insert(index, batch);
            }
        }
        if omitted.wanted.len() == wanted_before {
            return context.ignore(Ignored::Duplicate);
        }
        let is_complete = omitted.wanted.is_empty();
        // A late response also ends the wait, because the peer that was tried in the meantime may never respond.
        omitted.pending = None;
        self.election.observe(context, ElectionEvent::CandidacyAdvanced);
        if is_complete {
            self.try_become_leader(context);
        } else {
            self.catch_up.request_omitted_batches(context, &self.member);
        }
    }

    // ---- The acceptor.

    pub(crate) fn batches_requested(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        view: View,
        wanted: &[(Index, Digest)],
    ) {
        if view.node != from {
            return context.ignore(Ignored::Impostor);
        }
        if view != self.member.promised() {
            return context.ignore(Ignored::OldView);
        }
        self.election.observe(context, ElectionEvent::CandidacyAdvanced);
        if let (Some(&(first, _)), Some(&(last, _))) = (wanted.first(), wanted.last())
            && self.member.log().on_disk(first).is_some()
        {
            return self.catch_up.read_evicted_batches(
                context,
                &self.member,
                from,
                (first, last),
                BatchRequest::Omitted,
            );
        }
        let mut batches = Vec::new();
        let mut bytes = 0;
        for &(index, digest) in wanted.iter().take(self.member.options.limits.promise_entries) {
            if context.report_if_at_limit(Limit::OmittedBytes, bytes >= self.member.options.limits.omitted_bytes) {
                break;
            }
            if let Some(batch) = self.member.log().find(index, digest) {
                bytes += batch.bytes().len();
                batches.push((index, batch.clone()));
            }
        }
        if !batches.is_empty() {
            context.send_to(from, PeerMessage::Batches { batches });
        }
    }
}
