//! The search for a successor, which a member makes when it returns from an absence. Its node confirms nothing
//! meanwhile, so the search must be short.
//!
//! The search probes every address at which a takeover can have happened, all at the same time. It opens new
//! connections, because a link may look alive long after its other end is gone. The [`Gate`] judges the responses, and
//! puts the node in quarantine if one comes from a successor. The search only decides when enough is known.
//!
//! A takeover that is in progress may still be rejected, and a successor has no cluster id until it has read its disk.
//! Such a response decides nothing, so the search goes on and probes that member again.

use super::{Attempt, Context, DialTarget, LinkOutput, Links, policy::LISTENING_TIME};
use crate::{
    ids::ClusterId,
    interface::Input,
    lifecycle::{Gate, NodeState},
    limits::ABSENCE_MIN,
    message::{Handshake, MemberState, PeerAddress},
    time::{Nanos, Time},
};
use alloc::{collections::BTreeMap, vec, vec::Vec};
use core::net::SocketAddr;

/// How long a search waits for an address that does not respond.
const RESPONSE_TIMEOUT: Nanos = Nanos::secs(1);
/// The longest search. It lasts that long only if a takeover stays in progress.
const DURATION_MAX: Nanos = Nanos::secs(5);
/// The pause before a member is probed again, if its takeover is in progress.
const RETRY_INTERVAL: Nanos = Nanos::millis(100);

// A member whose absence is too short for a search must be heard by the query of a takeover.
const _: () = assert!(ABSENCE_MIN.0 < LISTENING_TIME.0);

/// What the links need to know for the [pending search](crate::Node::pending_search) of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SearchRequest {
    pub number: u64,
    /// `None` before the bootstrap. Such a member has no cluster that could have been taken over.
    pub cluster: Option<ClusterId>,
    /// The addresses of the learners, because a learner can take over too.
    pub learners: Vec<PeerAddress>,
}

impl SearchRequest {
    pub fn of(number: u64, gate: &Gate, node: &impl NodeState) -> Self {
        let learners = gate.metadata.learners.values().map(|learner| learner.peer.clone()).collect();
        Self { number, cluster: node.status().cluster, learners }
    }
}

#[derive(Default)]
pub(super) struct Search {
    /// The number of the latest request.
    number: u64,
    cluster: Option<ClusterId>,
    /// `None` once the search has ended.
    ends_by: Option<Time>,
    /// The processes that the search still waits for, by the number in their [`DialTarget`].
    candidates: BTreeMap<u64, Candidate>,
    next_candidate_number: u64,
}

/// A process that may have taken over.
struct Candidate {
    addresses: Vec<PeerAddress>,
    /// When to dial all addresses. `None` while that is in progress.
    dial_at: Option<Time>,
    /// The number of lookups and attempts in progress.
    attempts: usize,
    is_taking_over: bool,
    expires_at: Time,
}

impl Search {
    pub(super) fn deadline(&self) -> Option<Time> {
        let ends_by = self.ends_by?;
        let deadlines =
            self.candidates.values().flat_map(|candidate| candidate.dial_at.into_iter().chain([candidate.expires_at]));
        Some(deadlines.min().unwrap_or(Time::ZERO).min(ends_by))
    }

    /// Dials the candidates that are due, and ends the search if none is left.
    pub(super) fn wake(&mut self, cx: &mut Context<'_>) {
        let Some(ends_by) = self.ends_by else { return };
        self.candidates.retain(|_, candidate| cx.now < candidate.expires_at.min(ends_by));
        for (number, candidate) in &mut self.candidates {
            if candidate.dial_at.take_if(|dial_at| *dial_at <= cx.now).is_some() {
                candidate.attempts = candidate.addresses.len();
                let target = DialTarget::Search(*number);
                cx.out.extend(candidate.addresses.iter().map(|peer| target.dial_or_resolve(peer.clone())));
            }
        }
        if self.candidates.is_empty() {
            self.ends_by = None;
            cx.out.push(LinkOutput::Node(Input::SuccessorSearchEnded { number: self.number }));
        }
    }

    /// Dials all addresses of a name. They are empty if the lookup has failed.
    pub(super) fn dial_resolved(&mut self, cx: &mut Context<'_>, number: u64, name: &str, resolved: &[SocketAddr]) {
        let Some(candidate) = self.candidates.get_mut(&number) else { return };
        let Some(peer) = candidate.addresses.iter().find(|peer| peer.address == name) else { return };
        let target = DialTarget::Search(number);
        cx.out.extend(resolved.iter().map(|&remote| LinkOutput::Dial(Attempt { target, peer: peer.clone(), remote })));
        candidate.attempts += resolved.len();
        self.end_attempt(cx.now, number);
    }

    pub(super) fn record_response(&mut self, now: Time, number: u64, response: &Handshake) {
        let Some(candidate) = self.candidates.get_mut(&number) else { return };
        let is_of_cluster = response.cluster == self.cluster;
        candidate.is_taking_over = is_of_cluster && response.state == MemberState::TakingOver
            || response.cluster.is_none() && response.ancestry.descends_from(self.cluster);
        if candidate.is_taking_over {
            candidate.expires_at = now + RESPONSE_TIMEOUT;
        } else if is_of_cluster {
            // Its other addresses lead to the same process, or nowhere.
            self.candidates.remove(&number);
        }
    }

    /// Records the end of a lookup or of an attempt, with or without a response.
    pub(super) fn end_attempt(&mut self, now: Time, number: u64) {
        let Some(candidate) = self.candidates.get_mut(&number) else { return };
        candidate.attempts = candidate.attempts.saturating_sub(1);
        if candidate.attempts > 0 {
            return;
        }
        // The port of a member that takes over is closed for a moment before its successor starts.
        if candidate.is_taking_over {
            candidate.dial_at = Some(now + RETRY_INTERVAL);
        } else {
            self.candidates.remove(&number);
        }
    }
}

impl Links {
    /// Whether the links have got the [`SearchRequest`] with this number.
    #[inline]
    pub fn has_begun_search(&self, number: u64) -> bool {
        self.search.number == number
    }

    /// Replaces any earlier search. Its connections stay open until they have exchanged their handshakes, but no longer
    /// count, because their responses may be older than the absence.
    pub(super) fn begin_search(&mut self, now: Time, request: SearchRequest) {
        let has_work = request.cluster.is_some() && !self.topology.is_isolated;
        let candidates = if has_work { self.addresses_to_search(request.learners) } else { Vec::new() };
        let search = &mut self.search;
        search.number = request.number;
        search.cluster = request.cluster;
        search.ends_by = Some(now + DURATION_MAX);
        search.candidates.clear();
        for addresses in candidates {
            let expires_at = now + RESPONSE_TIMEOUT;
            let candidate = Candidate { addresses, dial_at: Some(now), attempts: 0, is_taking_over: false, expires_at };
            search.candidates.insert(search.next_candidate_number, candidate);
            search.next_candidate_number += 1;
        }
    }

    /// The addresses of each member and learner, and those at which a competing successor is likely. An address that is
    /// probed only occasionally may be unused for ever, and would make every search wait.
    fn addresses_to_search(&self, learners: Vec<PeerAddress>) -> Vec<Vec<PeerAddress>> {
        let members = self.dialer.targets().filter(|(target, _)| target.member().is_some());
        let mut all: Vec<Vec<PeerAddress>> = members.map(|(_, addresses)| addresses.to_vec()).collect();
        let probes = self.topology.probes.iter().filter(|probe| probe.is_frequent).map(|probe| probe.peer.clone());
        for peer in learners.into_iter().chain(probes) {
            if all.iter().flatten().all(|known| known.address != peer.address) {
                all.push(vec![peer]);
            }
        }
        all
    }
}
