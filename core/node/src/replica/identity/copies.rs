//! Copies of a disk: a directory that was rolled back, or a clone that runs beside its original (H12).
//!
//! # Old copies
//! Each start draws a token, which is durable before the first `Hello`. A member is a *witness* of the other voters: it
//! keeps a [`Sighting`] of each, from their `Hello`, `Accepted` and `Progress`. `Hello` carries the sender's tokens,
//! the votes that it found at its start, and its sightings. The receiver first judges the sender, and believes nothing
//! of a sender that it refuses. Then it judges itself. If a voter shows that it is superseded or an old copy, it
//! *retires* its disk, or else a restart might meet no witness.
//!
//! An honest disk is never accused, whatever the order or age of messages. Its starts form one chain. A sighting names
//! one of them, and votes that were durable by then. Neither a promise nor the last index of a log shrinks without a
//! reported loss, and the repair of a loss ends above every lost acceptance. A run without syncs is never sighted.
//! A disk that has lost an acknowledged record without a trace counts as an old copy. If it has dropped a torn
//! record, and lacks only acceptances, that record may have rotted before its seal. It then reports a loss instead.
//!
//! Nothing waits until a sighting is durable. After a crash the witness has an older one, which is still true.
//!
//! # Two live copies
//! The driver holds back a *newcomer*: a connection for a member that has a link. A newcomer that would be refused
//! never disturbs that link. For any other, the replica sends the newcomer's start over the link, in a `Challenge`. An
//! echo proves that two processes run at once, because a dead process cannot repeat a token that was drawn after its
//! death. Then the newcomer is turned away. Without an echo it gets the link. If it runs on the same disk, the earlier
//! process is superseded, so this witness never counts the votes of both.
//!
//! A newcomer that is turned away gets the witness's `Hello` first, because it believes only a voter that it has
//! accepted. Version 1.0.0-rc.3 sends none after a challenge. A clone that meets only such witnesses does not retire,
//! but it gets no link, and so cannot vote, for as long as its original responds.

use super::{PeerEvidence, links::reason_to_reject};
use crate::{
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

/// Election timeouts for which a newcomer waits for a silent link.
const CHALLENGE_TIMEOUTS: u64 = 6;
/// Election timeouts after which the votes of peers are stored. Each time costs two syncs.
const STORE_TIMEOUTS: u64 = 10;

#[derive(Clone, Debug)]
pub(crate) struct Copies {
    pub(super) recovered: RecoveredVotes,
    /// The highest index of a durable acceptance in this incarnation.
    pub(super) accepted: Index,
    /// The votes in the latest `Progress`, and the peers that it was sent to.
    reported: ((View, Index), NodeSet),
    /// Since when the sightings have differed from the stored ones.
    unstored_since: Option<Time>,
    /// For each link that owes an echo: the latest newcomer, and how long the link has been silent. The retry timer
    /// counts that time, so a pause of this process is not held against the peer.
    challenges: BTreeMap<NodeId, ((DataDirectoryId, Start), Nanos)>,
}

impl Copies {
    pub(super) fn new(recovered: RecoveredVotes) -> Self {
        let reported = ((View::ZERO, Index::ZERO), NodeSet::EMPTY);
        Self { recovered, accepted: Index::ZERO, reported, unstored_since: None, challenges: BTreeMap::new() }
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
    pub(super) fn judge_self(&self, context: &StepContext, member: &Member, hello: &Hello) -> Option<LinkRejection> {
        let seen = hello.lineage.sighting(member.id, member.links.nonce())?;
        context.journal.identity().lineage.conflict(member.incarnation, self.copies.recovered, seen).map(Into::into)
    }

    pub(super) fn observe_hello(&mut self, context: &mut StepContext, member: &Member, hello: &Hello) {
        if hello.has_syncs {
            let node = hello.node;
            let disk = hello.nonce;
            let start = hello.start();
            self.observe(context, member, Sighting { node, disk, start, promised: View::ZERO, accepted: Index::ZERO });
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
        // In an earlier epoch, another disk may have had the same id and incarnation.
        let disk = member.links.voter(from.0).filter(|_| view.epoch() == member.paxos.epoch());
        let seen = disk.and_then(|disk| context.journal.identity().lineage.sighting(from.0, disk));
        if let Some(&seen) = seen.filter(|seen| seen.start.incarnation == from.1) {
            self.record_sighting(context, member, Sighting { promised: view, accepted: index, ..seen });
        }
    }

    pub(crate) fn progress_received(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        from: NodeId,
        seen: Sighting,
    ) {
        // A disk reports only its own votes. A learner under a voter's id could otherwise make that voter an old copy.
        if seen.node != from || member.links.linked_start(from) != Some((seen.disk, seen.start)) {
            return context.ignore(Ignored::OtherIncarnation);
        }
        self.observe(context, member, seen);
    }

    /// Records a sighting of an admitted start. A disk that has never voted has nothing to forget.
    pub(super) fn observe(&mut self, context: &mut StepContext, member: &Member, seen: Sighting) {
        let known = context.journal.identity().lineage.sighting(seen.node, seen.disk).map(|known| known.start);
        if known.is_some() || member.links.voter(seen.node) == Some(seen.disk) {
            self.record_sighting(context, member, seen);
            // A new cluster stores its sightings with the bootstrap.
            if known != Some(seen.start) && member.is_running() {
                self.store_sightings(context);
            }
        }
    }

    fn record_sighting(&mut self, context: &mut StepContext, member: &Member, seen: Sighting) {
        // The rare ticks of an idle cluster are not worth a write.
        let is_tick = member.log().at(seen.accepted).accepted.as_ref().is_some_and(|(_, batch)| batch.is_empty())
            && context
                .journal
                .identity()
                .lineage
                .sightings
                .contains(&Sighting { accepted: seen.accepted.minus(1), ..seen });
        if context.journal.lineage_mut().record_sighting(seen, |it| member.links.voter(it.node) == Some(it.disk))
            && !is_tick
        {
            self.copies.unstored_since.get_or_insert(context.now);
        }
    }

    fn store_sightings(&mut self, context: &mut StepContext) {
        // On a copy-on-write file system that is full, the write would fail and stop the node.
        if context.journal.full_since().is_none() && self.copies.unstored_since.take().is_some() {
            context.journal.store_lineage(context.now, context.out);
        }
    }

    /// Called when the link to `peer` goes up or down.
    pub(super) fn link_reset(&mut self, context: &mut StepContext, member: &Member, peer: NodeId) {
        self.copies.challenges.remove(&peer);
        self.copies.reported.1.remove(peer);
        self.forks.remove(&peer);
        self.forked_voters.remove(peer);
        self.rejected_copies.remove(peer);
        self.unverified_forks.remove(peer);
        // The peer may come back with a copy of its disk. If it leads, the write would delay the next promise, which
        // stores the sightings too.
        if member.links.is_verified(peer) && member.followed_leader != Some(peer) {
            self.store_sightings(context);
        }
    }

    /// Reports new votes to the witnesses, and stores theirs when that is due. An idle member does neither.
    pub(crate) fn exchange_progress(&mut self, context: &mut StepContext, member: &Member) {
        // A slow disk needs its time for the log.
        let delay = || member.options.election_timeout.times(STORE_TIMEOUTS).max(member.timeout().times(4));
        if self.copies.unstored_since.is_some_and(|since| since + delay() <= context.now) {
            self.store_sightings(context);
        }
        if member.options.has_syncs && member.may_vote() && member.paxos.is_promise_durable(context.journal) {
            let promised = member.promised();
            let accepted = self.copies.accepted;
            let witnesses = member.links.verified();
            let (votes, informed) = core::mem::replace(&mut self.copies.reported, ((promised, accepted), witnesses));
            let to = if votes == (promised, accepted) { witnesses.difference(informed) } else { witnesses };
            let node = member.id;
            let disk = member.links.nonce();
            let start = own_start(context, member);
            context
                .send_with(to, || PeerMessage::Progress(Box::new(Sighting { node, disk, start, promised, accepted })));
        }
    }

    /// Handles each `Hello` of a newcomer, which repeats it until it gets an answer.
    pub fn newcomer(&mut self, context: &mut StepContext, member: &Member, hello: &Hello) {
        let peer = hello.node;
        let start = hello.start();
        let process = (hello.nonce, start);
        let admit = Output::Newcomer { peer, start, rejection: None };
        let Some(incumbent) = member.links.linked_start(peer) else { return context.out.push(admit) };
        // Only a challenge shows whether the id is still taken.
        if let Some(why) =
            reason_to_reject(context, member, peer, hello).filter(|why| !matches!(why, LinkRejection::Taken(_)))
        {
            return self.reject_newcomer(context, member, peer, process, why);
        }
        let outranks = !member.links.is_verified(peer) && member.links.voter(peer) == Some(hello.nonce);
        let silence = self.copies.challenges.get(&peer).map_or(Nanos::ZERO, |(_, silence)| *silence);
        if process == incumbent || outranks || silence >= member.options.election_timeout.times(CHALLENGE_TIMEOUTS) {
            return context.out.push(admit);
        }
        self.copies.challenges.insert(peer, (process, silence));
        context.send_to(peer, PeerMessage::Challenge(start));
    }

    pub(crate) fn retry_challenges(&mut self, context: &mut StepContext, member: &Member) {
        let interval = member.retry_interval();
        for (peer, ((_, start), silence)) in &mut self.copies.challenges {
            *silence = *silence + interval;
            context.send_to(*peer, PeerMessage::Challenge(*start));
        }
    }

    pub(crate) fn challenge_acked(&mut self, context: &mut StepContext, member: &Member, peer: NodeId, start: Start) {
        let Some((nonce, _)) = member.links.linked_start(peer).filter(|(_, linked)| *linked != start) else {
            return context.ignore(Ignored::Unverified);
        };
        let Some((process, _)) = self.copies.challenges.remove(&peer).filter(|((_, asked), _)| *asked == start) else {
            return context.ignore(Ignored::Unsolicited);
        };
        let why = if process.0 == nonce { LinkRejection::Clone } else { LinkRejection::Taken(member.paxos.epoch()) };
        self.reject_newcomer(context, member, peer, process, why);
    }

    /// The `Hello` identifies this member as a voter, and its sightings are the proof for which an old copy retires.
    fn reject_newcomer(
        &self,
        context: &mut StepContext,
        member: &Member,
        peer: NodeId,
        (nonce, start): (DataDirectoryId, Start),
        why: LinkRejection,
    ) {
        context.emit_event(NodeEvent::LinkRejected { peer, why });
        let hello = PeerMessage::Hello(self.hello(context, member, false));
        let rejection = PeerMessage::Refused { nonce, incarnation: start.incarnation, why };
        for message in [hello, rejection] {
            context.out.push(Output::Newcomer { peer, start, rejection: Some(Box::new(message)) });
        }
    }
}

impl Replica {
    pub(super) fn accused(&mut self, context: &mut StepContext, hello: &Hello, why: LinkRejection) {
        // If another start of the accuser had no objection, the accuser may be a clone that has met a clone of this
        // disk, in a copy of the whole cluster.
        let may_be_clone =
            self.member.links.latest_start(hello.node, hello.nonce).is_some_and(|it| it != hello.start());
        if may_be_clone || !self.member.is_disk_of_voter(hello.node, hello.nonce) {
            return context.emit_event(NodeEvent::LinkRejected { peer: hello.node, why });
        }
        let with_loss = RecoveredVotes { last: Index::MAX, ..self.peer_evidence.copies.recovered };
        let lineage = &context.journal.identity().lineage;
        let seen = hello.lineage.sighting(self.member.id, self.member.links.nonce());
        let lacks_more = seen.is_none_or(|seen| lineage.conflict(self.member.incarnation, with_loss, seen).is_some());
        if lacks_more || !context.journal.was_torn || self.member.is_leader_or_candidate() {
            self.retire(Quarantine::OldCopy);
        } else if context.journal.lose_tail(context.now, context.out) {
            // The next `Hello` reports the loss.
            self.peer_evidence.copies.recovered = with_loss;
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
                peer_evidence.newcomer(context, member, &hello);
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
            peer_evidence.copies.unstored_since = Some(context.now);
            // A pause at the start of the cluster would lengthen the delay.
            member.paces = Default::default();
            for (now, is_stored) in [(due - Nanos::nanos(1), false), (due, true)] {
                context.now = now;
                peer_evidence.exchange_progress(context, member);
                assert_eq!(context.out.iter().any(|output| matches!(output, Output::Disk { .. })), is_stored);
            }
        });
    }
}
