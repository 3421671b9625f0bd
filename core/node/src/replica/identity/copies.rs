//! Detects copies of a data directory: one that was rolled back, or a clone that runs beside its original (H12).
//! This module relies on what the peers have seen. A copy that [recognizes itself](super::confirmation) does not.
//!
//! # Old copies
//! Each start generates a random token, which is durable before the first `Hello`. Every member keeps evidence about
//! the other voters: a [`Sighting`] of each, taken from their `Hello`, `Accepted` and `Progress` messages. `Hello`
//! carries the sender's tokens, the votes that it found at its start, and its sightings. The receiver first checks the
//! sender against its own sightings, and believes nothing from a sender that it rejects. Then it checks itself against
//! the sender's sightings. If a voter shows that the receiver is superseded or an old copy, the receiver *retires* its
//! data directory, because after a restart it might not meet a peer that has the evidence.
//!
//! An intact data directory is never taken for a copy, whatever the order or age of messages. Its starts form one
//! chain. A sighting names one of them, and votes that were durable by then. Neither a promise nor the last index of a
//! log shrinks without a reported loss, and the repair of a loss ends above every lost acceptance. No sighting is
//! recorded of a process that runs without syncs. A data directory that has lost an acknowledged record without a trace
//! counts as an old copy. There is one exception: if it has dropped a torn record, and lacks only acceptances, that
//! record may have been corrupted before it was sealed. The member then reports a loss instead.
//!
//! Nothing waits for a sighting to become durable. After a crash the member has an older sighting, which is still true.
//! Nor does anything wait for `Progress`. A member sends it at once after a new promise and on a new link, but reports
//! new acceptances at most once per election timeout, because the member that counts them already knows of them.
//!
//! # Confirmed copies
//! A recognized copy that has been confirmed *replaces* its original: it has made up for the lost votes, or has given
//! them up. A voter that was away at that time still has a sighting of the original, which must not stop the copy. So
//! the copy stores a sighting of itself together with its new promise, and sightings of a lower promise are void. The
//! returning voter forgets its sighting, and goes into quarantine if [its log differs](super::forks).
//!
//! This cannot break agreement, because the proof of the confirmation uses no sighting of the copy. An original that
//! starts again lacks that record, and is rejected as before. The record is lost only together with the promise.
//!
//! The original may also have gone on into a later epoch, whose voters the copy does not know. So a copy believes the
//! sighting of a peer that is not one of its voters, once that peer has shown with a heartbeat that it leads a quorum.
//!
//! # Two live copies
//! A *newcomer* is a new connection for a member that already has a link. The driver holds it back until the replica
//! decides. A newcomer that would be rejected anyway never disturbs the existing link. For any other newcomer, the
//! replica sends the newcomer's start over the existing link, in a `Challenge`. An echo proves that two processes run
//! at once, because a dead process cannot repeat a token that was generated after its death. In that case the newcomer
//! is rejected. Without an echo, the newcomer gets the link. If it runs on the same data directory, the earlier process
//! is superseded, so this member never counts the votes of both.
//!
//! A rejected newcomer first gets this member's `Hello`, because it believes only a voter that it has accepted.

use super::{
    PeerEvidence,
    links::{is_confirmed_since_sighting, reason_to_reject},
};
use crate::{
    copies::Trust,
    ids::{DataDirectoryId, Incarnation, Index, NodeId, NodeSet, View},
    interface::{Ignored, NodeEvent, Output},
    message::{
        Hello, LinkRejection, PeerMessage, Quarantine,
        lineage::{Conflict, RecoveredVotes, Sighting, Start},
    },
    replica::{Replica, member::Member, step_context::StepContext},
    time::{Nanos, Time},
};
use alloc::{boxed::Box, collections::BTreeMap};

/// How many election timeouts a newcomer waits for the echo of a challenge before it gets the link.
const CHALLENGE_TIMEOUTS: u64 = 6;
/// After how many election timeouts changed sightings are written to disk. Each write costs two syncs.
const STORE_TIMEOUTS: u64 = 10;

/// The state for detecting copies of this member's data directory and of its peers'.
#[derive(Clone, Debug)]
pub(crate) struct CopyDetector {
    pub(super) recovered: RecoveredVotes,
    /// The highest index of a durable acceptance in this incarnation.
    accepted: Index,
    /// The view of that acceptance, and the member that has got it in an `Accepted` message.
    accepted_for: Option<(View, NodeId)>,
    reported: ReportedVotes,
    /// Since when the sightings have differed from the stored ones.
    unstored_since: Option<Time>,
    /// For each link with an outstanding challenge: the latest newcomer, and how long the link has been silent. The
    /// retry timer counts that time, so a pause of this process is not held against the peer.
    challenges: BTreeMap<NodeId, ((DataDirectoryId, Start), Nanos)>,
}

/// The votes in the latest `Progress` that went to all voters.
#[derive(Clone, Copy, Debug, Default)]
struct ReportedVotes {
    promised: View,
    accepted: Index,
    at: Time,
    /// The peers that have been told at least these votes on their current link.
    informed: NodeSet,
}

impl CopyDetector {
    pub(super) fn new(recovered: RecoveredVotes) -> Self {
        Self {
            recovered,
            accepted: Index::ZERO,
            accepted_for: None,
            reported: ReportedVotes::default(),
            unstored_since: None,
            challenges: BTreeMap::new(),
        }
    }

    /// The peers that are to be told of this member's votes now.
    fn take_progress_recipients(&mut self, member: &Member, now: Time) -> NodeSet {
        let promised = member.promised();
        let is_due = promised != self.reported.promised
            || self.accepted != self.reported.accepted
                && now.since(self.reported.at) >= member.options.election_timeout;
        let peers = member.links.verified();
        let informed = core::mem::replace(&mut self.reported.informed, peers);
        if !is_due {
            return peers.difference(informed);
        }
        self.reported = ReportedVotes { promised, accepted: self.accepted, at: now, informed: peers };
        match self.accepted_for {
            Some((view, coordinator)) if view == promised && informed.contains(coordinator) => {
                peers.without(coordinator)
            }
            _ => peers,
        }
    }
}

impl From<Conflict> for LinkRejection {
    fn from(conflict: Conflict) -> Self {
        match conflict {
            Conflict::Superseded => LinkRejection::Incarnation,
            Conflict::OldCopy => LinkRejection::OldCopy,
        }
    }
}

impl PeerEvidence {
    /// Checks this member against the sender's sighting of it. Returns the reason if that shows it to be superseded or
    /// an old copy.
    pub(super) fn check_own_lineage(
        &self,
        context: &StepContext,
        member: &Member,
        hello: &Hello,
    ) -> Option<LinkRejection> {
        let sighting = hello.lineage.sighting(member.id, member.links.directory_id())?;
        context
            .journal
            .identity()
            .lineage
            .conflict(member.incarnation, self.copy_detector.recovered, sighting)
            .map(Into::into)
    }

    pub(super) fn observe_hello(&mut self, context: &mut StepContext, member: &Member, hello: &Hello) {
        if is_confirmed_since_sighting(context, hello) {
            context.journal.lineage_mut().forget_sighting(hello.node);
        }
        if hello.has_syncs {
            let node = hello.node;
            let disk = hello.directory_id;
            let start = hello.start();
            self.observe(context, member, Sighting { node, disk, start, promised: View::ZERO, accepted: Index::ZERO });
        }
    }

    /// Records a durable acceptance, which is reported to `coordinator`.
    #[inline]
    pub(crate) fn record_own_acceptance(&mut self, view: View, index: Index, coordinator: NodeId) {
        if index >= self.copy_detector.accepted {
            self.copy_detector.accepted = index;
            self.copy_detector.accepted_for = Some((view, coordinator));
        }
    }

    #[inline]
    pub(crate) fn observe_acceptance(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        from: (NodeId, Incarnation),
        view: View,
        index: Index,
    ) {
        // In an earlier epoch, another data directory may have had the same id and incarnation.
        let disk = member.links.voting_disk(from.0).filter(|_| view.epoch() == member.paxos.epoch());
        let sighting = disk.and_then(|disk| context.journal.identity().lineage.sighting(from.0, disk));
        if let Some(&sighting) = sighting.filter(|sighting| sighting.start.incarnation == from.1) {
            self.record_sighting(context, member, Sighting { promised: view, accepted: index, ..sighting });
        }
    }

    pub(crate) fn progress_received(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        from: NodeId,
        sighting: Sighting,
    ) {
        // A member may report only its own votes. Otherwise a learner under a voter's id could make that voter look
        // like an old copy.
        if sighting.node != from || member.links.linked_start(from) != Some((sighting.disk, sighting.start)) {
            return context.ignore(Ignored::OtherIncarnation);
        }
        self.observe(context, member, sighting);
    }

    /// Records a sighting of an admitted start. A data directory that has never been a voter is skipped, because it has
    /// no votes to forget.
    pub(super) fn observe(&mut self, context: &mut StepContext, member: &Member, sighting: Sighting) {
        let known_start =
            context.journal.identity().lineage.sighting(sighting.node, sighting.disk).map(|known| known.start);
        if known_start.is_some() || member.links.voting_disk(sighting.node) == Some(sighting.disk) {
            self.record_sighting(context, member, sighting);
            // A new cluster stores its sightings with the bootstrap.
            if known_start != Some(sighting.start) && member.is_running() {
                self.store_sightings(context);
            }
        }
    }

    fn record_sighting(&mut self, context: &mut StepContext, member: &Member, sighting: Sighting) {
        // The rare ticks (empty batches) of an idle cluster are not worth a disk write.
        let is_tick = member.log().at(sighting.accepted).accepted.as_ref().is_some_and(|(_, batch)| batch.is_empty())
            && context
                .journal
                .identity()
                .lineage
                .sightings
                .contains(&Sighting { accepted: sighting.accepted.minus(1), ..sighting });
        if context
            .journal
            .lineage_mut()
            .record_sighting(sighting, |other| member.links.voting_disk(other.node) == Some(other.disk))
            && !is_tick
        {
            self.copy_detector.unstored_since.get_or_insert(context.now);
        }
    }

    fn store_sightings(&mut self, context: &mut StepContext) {
        // On a copy-on-write file system that is full, the write would fail and stop the node.
        if context.journal.disk_full_since().is_none() && self.copy_detector.unstored_since.take().is_some() {
            context.journal.store_lineage(context.now, context.out);
        }
    }

    /// Called when the link to `peer` goes up or down.
    pub(super) fn link_reset(&mut self, context: &mut StepContext, member: &Member, peer: NodeId) {
        self.copy_detector.challenges.remove(&peer);
        self.copy_detector.reported.informed.remove(peer);
        self.digests.forget(peer);
        self.forks.remove(&peer);
        self.forked_voters.remove(peer);
        self.rejected_copies.remove(peer);
        self.peers_of_original.remove(peer);
        self.unverified_forks.remove(peer);
        // Store the sightings now, because the peer may come back with a copy of its data directory. If the peer is the
        // leader, skip the write: it would delay the next promise, which stores the sightings too.
        if member.links.is_verified(peer) && member.followed_leader != Some(peer) {
            self.store_sightings(context);
        }
    }

    /// Reports this member's new votes to the other voters, and stores its sightings of them when that is due. An idle
    /// member does neither.
    pub(crate) fn exchange_progress(&mut self, context: &mut StepContext, member: &Member) {
        // On a slow disk, store less often, so that these writes do not delay the log.
        let delay = || member.options.election_timeout.times(STORE_TIMEOUTS).max(member.timeout().times(4));
        if self.copy_detector.unstored_since.is_some_and(|since| since + delay() <= context.now) {
            self.store_sightings(context);
        }
        if member.options.has_syncs && member.may_vote() && member.paxos.is_promise_durable(context.journal) {
            let promised = member.promised();
            let accepted = self.copy_detector.accepted;
            let to = self.copy_detector.take_progress_recipients(member, context.now);
            let node = member.id;
            let disk = member.links.directory_id();
            let start = own_start(context, member);
            context
                .send_with(to, || PeerMessage::Progress(Box::new(Sighting { node, disk, start, promised, accepted })));
        }
    }

    /// Handles a `Hello` of a newcomer. The newcomer repeats it until it gets a response.
    pub fn newcomer_hello_received(&mut self, context: &mut StepContext, member: &Member, hello: &Hello) {
        let peer = hello.node;
        let start = hello.start();
        let process = (hello.directory_id, start);
        let admit = Output::Newcomer { peer, start, rejection: None };
        let Some(incumbent) = member.links.linked_start(peer) else { return context.out.push(admit) };
        // `Taken` is not enough to reject the newcomer, because only a challenge shows whether the id is still in use.
        if let Some(reason) =
            reason_to_reject(context, member, peer, hello).filter(|reason| !matches!(reason, LinkRejection::Taken(_)))
        {
            return self.reject_newcomer(context, member, peer, process, reason);
        }
        let outranks = !member.links.is_verified(peer) && member.links.voting_disk(peer) == Some(hello.directory_id);
        let silence = self.copy_detector.challenges.get(&peer).map_or(Nanos::ZERO, |(_, silence)| *silence);
        if process == incumbent || outranks || silence >= member.options.election_timeout.times(CHALLENGE_TIMEOUTS) {
            return context.out.push(admit);
        }
        self.copy_detector.challenges.insert(peer, (process, silence));
        context.send_to(peer, PeerMessage::Challenge(start));
    }

    pub(crate) fn retry_challenges(&mut self, context: &mut StepContext, member: &Member) {
        let interval = member.retry_interval();
        for (peer, ((_, start), silence)) in &mut self.copy_detector.challenges {
            *silence = *silence + interval;
            context.send_to(*peer, PeerMessage::Challenge(*start));
        }
    }

    pub(crate) fn challenge_acked(&mut self, context: &mut StepContext, member: &Member, peer: NodeId, start: Start) {
        let Some((directory_id, _)) = member.links.linked_start(peer).filter(|(_, linked)| *linked != start) else {
            return context.ignore(Ignored::Unverified);
        };
        let Some((process, _)) =
            self.copy_detector.challenges.remove(&peer).filter(|((_, challenged), _)| *challenged == start)
        else {
            return context.ignore(Ignored::Unsolicited);
        };
        let reason =
            if process.0 == directory_id { LinkRejection::Clone } else { LinkRejection::Taken(member.paxos.epoch()) };
        self.reject_newcomer(context, member, peer, process, reason);
    }

    /// Rejects a newcomer. A `Hello` is sent first, because it identifies this member as a voter, and its sightings are
    /// the evidence on which an old copy retires.
    fn reject_newcomer(
        &self,
        context: &mut StepContext,
        member: &Member,
        peer: NodeId,
        (directory_id, start): (DataDirectoryId, Start),
        reason: LinkRejection,
    ) {
        context.emit_event(NodeEvent::LinkRejected { peer, reason });
        let hello = PeerMessage::Hello(self.hello(context, member, false));
        let rejection = PeerMessage::Refused { directory_id, incarnation: start.incarnation, reason };
        for message in [hello, rejection] {
            context.out.push(Output::Newcomer { peer, start, rejection: Some(Box::new(message)) });
        }
    }
}

impl Replica {
    /// Stores that this member, a recognized copy, replaces its original by promising `view`.
    pub(super) fn record_confirmation(&mut self, context: &mut StepContext, view: View) {
        let Member { id: node, ref links, .. } = self.member;
        let start = own_start(context, &self.member);
        let own = Sighting { node, disk: links.directory_id(), start, promised: view, accepted: Index::ZERO };
        context.journal.lineage_mut().record_sighting(own, |other| links.voting_disk(other.node) == Some(other.disk));
    }

    /// Whether this directory has ever been confirmed as a copy.
    pub(super) fn is_confirmed_copy(&self, context: &StepContext) -> bool {
        context.journal.identity().lineage.sighting(self.member.id, self.member.links.directory_id()).is_some()
    }

    /// Called for a `Hello` whose sighting contradicts this member's data directory.
    pub(super) fn note_peer_of_original(&mut self, context: &StepContext, hello: &Hello) {
        let is_copy = self.member.trust != Trust::Intact || self.is_confirmed_copy(context);
        if is_copy && !self.member.is_disk_of_voter(hello.node, hello.directory_id) {
            self.peer_evidence.peers_of_original.insert(hello.node);
        }
    }

    /// Retires a copy if a message on a link that is not admitted shows that its original's cluster still serves.
    pub(super) fn yield_to_cluster_of_original(&mut self, from: NodeId, message: &PeerMessage) {
        if matches!(message, PeerMessage::Heartbeat { .. }) && self.peer_evidence.peers_of_original.contains(from) {
            self.retire(Quarantine::OldCopy);
        }
    }

    /// Handles a `Hello` whose sighting contradicts this member's data directory. Retires the directory, or reports a
    /// loss if a torn record explains the difference.
    pub(super) fn handle_conflicting_sighting(
        &mut self,
        context: &mut StepContext,
        hello: &Hello,
        reason: LinkRejection,
    ) {
        // If another start of the same peer had no objection, the sender may be a clone that has met a clone of this
        // data directory, in a copy of the whole cluster.
        let may_be_clone = self
            .member
            .links
            .latest_start(hello.node, hello.directory_id)
            .is_some_and(|latest| latest != hello.start());
        if may_be_clone || !self.member.is_disk_of_voter(hello.node, hello.directory_id) {
            return context.emit_event(NodeEvent::LinkRejected { peer: hello.node, reason });
        }
        let with_loss = RecoveredVotes { last: Index::MAX, ..self.peer_evidence.copy_detector.recovered };
        let lineage = &context.journal.identity().lineage;
        let sighting = hello.lineage.sighting(self.member.id, self.member.links.directory_id());
        let lacks_more =
            sighting.is_none_or(|sighting| lineage.conflict(self.member.incarnation, with_loss, sighting).is_some());
        if lacks_more || context.journal.last_round().dropped == 0 || self.member.is_leader_or_candidate() {
            self.retire(Quarantine::OldCopy);
        } else if context.journal.mark_tail_lost(context.now, context.out) {
            // The next `Hello` reports the loss.
            self.peer_evidence.copy_detector.recovered = with_loss;
            self.member.paxos.restart_incomplete();
        }
    }
}

fn own_start(context: &StepContext, member: &Member) -> Start {
    context.journal.identity().lineage.start(member.incarnation)
}

pub(crate) fn challenge_received(context: &mut StepContext, member: &Member, from: NodeId, newcomer: Start) {
    if newcomer != own_start(context, member) {
        context.send_to(from, PeerMessage::ChallengeAck(newcomer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::cluster;

    #[test]
    fn a_newcomer_is_admitted_once_the_link_has_been_silent_for_long() {
        let original = cluster();
        let mut restarted = original.clone();
        restarted.stop(NodeId(1));
        restarted.start(NodeId(1)).unwrap();
        let hello = restarted
            .take(1)
            .with_test_context(|replica, context| replica.peer_evidence.hello(context, &replica.member, true));
        original.take(0).with_test_context(|Replica { peer_evidence, member, .. }, context| {
            let retries = member.options.election_timeout.times(CHALLENGE_TIMEOUTS).0 / member.retry_interval().0;
            for retry in 0..=retries {
                peer_evidence.newcomer_hello_received(context, member, &hello);
                let is_admitted = matches!(context.out.last(), Some(Output::Newcomer { rejection: None, .. }));
                assert_eq!(is_admitted, retry == retries, "retry {retry}");
                peer_evidence.retry_challenges(context, member);
            }
        });
    }

    #[test]
    fn sightings_are_stored_after_a_delay() {
        cluster().take(0).with_test_context(|Replica { peer_evidence, member, .. }, context| {
            let due = context.now + member.options.election_timeout.times(STORE_TIMEOUTS);
            peer_evidence.copy_detector.unstored_since = Some(context.now);
            // A pause at the start of the cluster would lengthen the delay.
            member.peers = Default::default();
            for (now, is_stored) in [(due - Nanos(1), false), (due, true)] {
                context.now = now;
                peer_evidence.exchange_progress(context, member);
                assert_eq!(context.out.iter().any(|output| matches!(output, Output::Disk { .. })), is_stored);
            }
        });
    }
}
