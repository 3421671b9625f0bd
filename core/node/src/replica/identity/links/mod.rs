//! The handshake of every link (`Hello`), and the bootstrap of the cluster.
//!
//! In this module, a *disk* is a data directory. It is identified by its random id ([`DataDirectoryId`]), not by the
//! node id written on it. An emptied or replaced directory with a known id has forgotten its promises and must not vote
//! (H12). So every link starts with `Hello`, and all other messages are ignored until the peer's disk and incarnation
//! have been verified. [`super::copies`] distinguishes a disk from its copies.
//!
//! # Bootstrapping
//! The cluster id is a hash of the first configuration and of the disk ids of its members, the *first members*.
//! Bootstrapping takes two steps, so that two sets of disks can never start under the same node ids:
//! 1. A member that has a link to every member, or receives the full list, persists the list and the cluster id.
//! 2. A member becomes *complete* once *every* member has reported that it has persisted the same list and id. A
//!    `Hello` from a member that is already complete is also enough. A complete member starts the protocol.
//!
//! A listed disk may be lost before it reports. An empty disk that connects under its id then counts instead, if the
//! members that have reported form both quorums. The empty disk gets no vote.
//!
//! A bootstrapped disk never joins another cluster. Completeness need not be stored. Only a complete node makes a
//! promise above [`View::ZERO`], so such a promise proves completeness after a restart. A node without such a promise
//! has not voted yet, and can safely repeat step 2.
//!
//! # Disks without a vote
//! In each epoch one disk votes for each member: at first the disk that took part in the bootstrap, later the disk that
//! a configuration change names. A disk of the same cluster without a vote is a *learner*: either a disk that was
//! removed, or a new disk that has joined. A new disk may join under any id, even that of a lost disk. Unlike an
//! emptied directory, a disk that has joined knows the cluster id and the bootstrap's list of disk ids. A learner
//! follows the log and serves log entries to peers ([`crate::replica::membership::learners`]). A link belongs to the
//! disk that last sent `Hello` on it, and votes that arrive on the link count only if that disk has a vote.
//!
//! # Why a vote is never attributed to the wrong disk
//! - *Within an epoch* a member id maps to one disk. Other disks send no votes in that epoch, because each knows the
//!   configuration of its own epoch, and enters an epoch only with the configuration recorded in the log.
//! - *Across epochs* promises, acceptances and acknowledgements carry their view, and so the epoch. Responses without a
//!   view carry their request's number. That number includes the epoch, so no late response to the old disk matches a
//!   request of the new disk ([`Replica::rebase_request_numbers`]).
//! - *Each end* of a link decides by its own epoch which disks vote. If the epochs differ, the end that is behind
//!   learns of a later view, and catches up before it votes again.
//! - *A late `Hello`* of the old disk may make a link appear to belong to that disk. Then votes of the new disk are
//!   ignored until the next handshake, but every vote that is counted was really sent.

pub(crate) mod table;

use super::PeerEvidence;
use crate::{
    configuration::feature_level,
    ids::{ClusterId, DataDirectoryId, Incarnation, NodeId, NodeSet, View},
    interface::{Fault, Ignored, NodeEvent},
    message::{Hello, LinkRejection, PeerMessage, Quarantine, StartupOptions},
    paxos::AfterSync,
    replica::{
        Replica,
        election::timer::ElectionEvent,
        member::Member,
        step_context::{Effect, StepContext},
    },
    time::Time,
};
use alloc::{boxed::Box, vec::Vec};
use table::Links;

/// The reason to reject a peer's `Hello`, if there is one.
pub(super) fn reason_to_reject(
    context: &StepContext,
    member: &Member,
    from: NodeId,
    hello: &Hello,
) -> Option<LinkRejection> {
    // The journal records the feature level of a configuration change as soon as this member accepts that change.
    let cluster_level = context.journal.feature_level().max(member.log().history().feature_level());
    let level_min = cluster_level.max(feature_level::PREVIOUS_FEATURE_LEVEL);
    let requirements = (level_min, member.paxos.epoch(), context.now - member.options.heartbeat);
    let is_replacement = is_confirmed_since_sighting(context, hello);
    member
        .links
        .link_rejection(from, hello, requirements, is_replacement)
        .or_else(|| check_sender_lineage(context, hello))
}

/// Whether the sender of `hello` has replaced the directory of which this member has a sighting.
pub(super) fn is_confirmed_since_sighting(context: &StepContext, hello: &Hello) -> bool {
    let sighting = context.journal.identity().lineage.sighting(hello.node, hello.directory_id);
    sighting.is_some_and(|sighting| hello.lineage.has_replaced(sighting))
}

/// Checks the sender of `hello` against this member's sighting of it. Returns the reason if the sender is superseded or
/// an old copy.
fn check_sender_lineage(context: &StepContext, hello: &Hello) -> Option<LinkRejection> {
    let sighting = context.journal.identity().lineage.sighting(hello.node, hello.directory_id)?;
    hello.lineage.conflict(hello.incarnation, hello.recovered_votes, sighting).map(Into::into)
}

impl Member {
    /// Peers repeat their rejections and status reports. So one that arrived before the returned time is out of date.
    pub(crate) fn stale_report_cutoff(&self, now: Time) -> Time {
        now - self.timeout().max(self.retry_interval()).times(3)
    }

    /// A member that currently rejects this member's `Hello`, and its reason.
    pub(crate) fn rejection(&self, now: Time) -> Option<(NodeId, LinkRejection)> {
        let (peer, reason, rejected_at) = self.links.rejection?;
        let is_admitted_since = self.links.status(peer).is_some_and(|(_, reported_at)| reported_at > rejected_at);
        (rejected_at >= self.stale_report_cutoff(now) && !is_admitted_since).then_some((peer, reason))
    }
}

impl PeerEvidence {
    /// Repeats `Hello` on links whose peer has not responded.
    pub(crate) fn retry_hello(&mut self, context: &mut StepContext, member: &Member) {
        let silent = member.links.connected.difference(member.links.peers_with_valid_hello());
        // A peer may have mistaken a delayed `Hello` of the old disk for a current one. If this disk votes, its votes
        // reveal that mistake to the peer. A learner sends no votes, so it repeats its `Hello` on every link.
        let targets = if member.is_running() && member.votes() { silent } else { member.links.connected };
        if !targets.is_empty() {
            self.send_hello(context, member, targets, true);
        }
    }

    /// Sends the `Hello` again on all links, because its content has changed.
    pub(crate) fn repeat_hello(&mut self, context: &mut StepContext, member: &Member) {
        if !member.links.connected.is_empty() {
            self.send_hello(context, member, member.links.connected, false);
        }
    }

    fn send_hello(&mut self, context: &mut StepContext, member: &Member, to: NodeSet, wants_response: bool) {
        let hello = self.hello(context, member, wants_response);
        context.send(to, PeerMessage::Hello(hello));
    }

    pub(super) fn hello(&self, context: &StepContext, member: &Member, wants_response: bool) -> Box<Hello> {
        Box::new(Hello {
            feature_levels: (feature_level::FIRST_FEATURE_LEVEL, member.links.feature_level),
            node: member.id,
            directory_id: member.links.directory_id,
            incarnation: member.incarnation,
            bootstrapped: member.links.bootstrap.clone().filter(|_| member.links.is_bootstrap_durable),
            is_bootstrap_complete: member.links.is_bootstrap_complete,
            genesis_hash: member.links.genesis,
            wants_reply: wants_response,
            capacity: member.options.capacity,
            lineage: context.journal.identity().lineage.clone(),
            recovered_votes: self.copy_detector.recovered,
            has_syncs: member.options.has_syncs,
            prefix: member.log().prefix(),
            addresses: member.named_addresses().cloned().map(Box::new),
            binary: member.links.binary.clone(),
        })
    }
}

impl Replica {
    /// Starts the protocol. Called once the journal has made this incarnation durable.
    pub fn start(&mut self, context: &mut StepContext) {
        self.bootstrap(context, None);
        self.complete_bootstrap(context, false);
        self.peer_evidence.send_hello(context, &self.member, self.member.links.connected, true);
        self.await_leader(context);
    }

    /// Sets the election timer, so that an existing leader or candidate has time to make contact. The only voter
    /// campaigns at once. So does the first member with the best role in a new cluster. If there is a leader after all,
    /// the pre-vote fails.
    pub(super) fn await_leader(&mut self, context: &mut StepContext) {
        self.election.observe(context, ElectionEvent::WaitBegan);
        let first = self.member.members().iter().min_by_key(|id| self.member.role_of(*id));
        let is_first = self.member.promised() == View::ZERO && first == Some(self.member.id);
        if self.member.voters().without(self.member.id).is_empty() || is_first && self.member.options.elect_at_bootstrap
        {
            self.election.observe(context, ElectionEvent::NoLeader);
        }
    }

    /// Records that a link came up or went down. `sends_hello` is false until [`Replica::start`], which sends `Hello`
    /// itself.
    pub fn on_link_change(&mut self, context: &mut StepContext, peer: NodeId, up: bool, sends_hello: bool) {
        if !self.member.is_peer(peer) {
            return context.ignore(Ignored::NotAMember);
        }
        // The peer may have restarted, so forget what is known about the link.
        self.peer_evidence.link_reset(context, &self.member, peer);
        self.member.links.reset_link(peer, context.now);
        self.member.peers.forget_speed(peer);
        self.catch_up.link_reset(peer);
        self.confirmation.link_reset(peer);

        if up {
            self.member.links.connected.insert(peer);
            if sends_hello {
                self.peer_evidence.send_hello(context, &self.member, NodeSet::only(peer), true);
            }
        } else {
            self.member.links.connected.remove(peer);
            if self.member.followed_leader == Some(peer) {
                self.election.observe(context, ElectionEvent::LinkBroke);
            }
        }
    }

    pub(crate) fn hello_received(&mut self, context: &mut StepContext, from: NodeId, hello: &Hello) {
        if let Some(reason) = reason_to_reject(context, &self.member, from, hello) {
            if reason == LinkRejection::Disk {
                self.member.links.emptied_members.insert(from);
                self.complete_bootstrap(context, false);
            }
            if matches!(reason, LinkRejection::OldCopy | LinkRejection::Incarnation)
                && self.member.links.voting_disk(from) == Some(hello.directory_id)
            {
                self.peer_evidence.rejected_copies.insert(from);
            }
            context.emit_event(NodeEvent::LinkRejected { peer: from, reason });
            let directory_id = hello.directory_id;
            let incarnation = hello.incarnation;
            return context.send_to(from, PeerMessage::Refused { directory_id, incarnation, reason });
        }
        if self.member.links.bootstrap.is_none() && !self.member.members().contains(from) {
            // Only the first members take part in the bootstrap. The sender is a learner, and will repeat its `Hello`.
            return context.ignore(Ignored::NotRunning);
        }
        if let Some((_, directory_ids)) = &hello.bootstrapped
            && self.member.links.bootstrap.is_none()
            && directory_ids.get(self.member.links.members.rank(self.member.id))
                != Some(&self.member.links.directory_id)
        {
            // The cluster was bootstrapped with another disk under this node's id.
            self.member.links.mark_unverified(from);
            return self.member.links.rejection = Some((from, LinkRejection::Disk, context.now));
        }
        let conflict = self.peer_evidence.check_own_lineage(context, &self.member, hello);
        if conflict.is_some() {
            self.note_peer_of_original(context, hello);
        }
        if self.detect_fork(context, from, Some(hello.directory_id), hello.prefix) {
            return;
        }
        if let Some(reason) = conflict {
            return self.handle_conflicting_sighting(context, hello, reason);
        }
        self.peer_evidence.known_forks.remove(from);
        let is_learner = self.member.links.is_learner(from, hello);
        let is_newly_bound = self.member.links.record_hello(from, hello);
        self.member.peers.record_commit_index(from, hello.prefix.index, context.now);
        if is_newly_bound {
            self.member.peers.record_catching_up(from, context.now);
            context.emit_event(NodeEvent::Verified { peer: from, incarnation: hello.incarnation });
        }
        if is_learner {
            // Nothing to record: a learner's `Hello` does not count towards the bootstrap.
        } else if hello.bootstrapped.is_some() {
            self.bootstrap(context, hello.bootstrapped.clone());
            self.member.links.bootstrapped_members.insert(from);
        } else {
            self.bootstrap(context, None);
        }
        self.peer_evidence.observe_hello(context, &self.member, hello);
        self.complete_bootstrap(context, hello.is_bootstrap_complete);
        if self.member.paxos.has_recovered() {
            self.update_capacities();
        }
        if hello.wants_reply {
            self.peer_evidence.send_hello(context, &self.member, NodeSet::only(from), false);
        }
        // The startup options must follow this node's `Hello`. That `Hello` has been sent by now: either before the
        // peer's `Hello` arrived, or just now in reply.
        if is_newly_bound && let Some(startup_options) = &self.member.options.startup_options {
            context.send_to(from, PeerMessage::Launched(startup_options.clone()));
        }
        self.offer_outline(context, from, hello.prefix);
        self.query_voters(context, NodeSet::only(from));
    }

    /// Stores a peer's startup options. The protocol does not depend on them, so a lost message only means that
    /// operators miss some hints.
    pub(crate) fn startup_options_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        startup_options: Box<StartupOptions>,
    ) {
        if !startup_options.is_printable() {
            return context.ignore(Ignored::OutOfRange);
        }
        self.member.links.peer_mut(from).startup_options = Some(startup_options);
    }

    /// Step 1 of the bootstrap: persists the list of disk ids and the cluster id. Does nothing unless all members are
    /// connected, or a bootstrapped member has sent the list (`received`).
    fn bootstrap(&mut self, context: &mut StepContext, received: Option<(ClusterId, Vec<DataDirectoryId>)>) {
        if self.member.links.bootstrap.is_some() {
            return;
        }
        let seen_disks = (self.member.reachable() == self.member.members()).then(|| self.member.links.voting_disks());
        let Some(directory_ids) = received.as_ref().map(|(_, directory_ids)| directory_ids.clone()).or(seen_disks)
        else {
            return;
        };
        if directory_ids.len() != self.member.members().len() {
            return context.ignore(Ignored::OutOfRange);
        }
        let cluster = self.member.paxos.configuration().cluster_id(&directory_ids);
        if let Some((claimed, _)) = received
            && claimed != cluster
        {
            return context.ignore(Ignored::NotAMember);
        }
        self.member.links.enter(self.member.members(), &directory_ids);
        self.member.links.bootstrap = Some((cluster, directory_ids.clone()));
        context.journal.record_bootstrap(cluster, directory_ids);
        self.withheld_effects.push(context.journal, AfterSync::new(Effect::Bootstrapped));
    }

    pub(crate) fn on_bootstrap_durable(&mut self, context: &mut StepContext) {
        self.member.links.is_bootstrap_durable = true;
        self.member.links.bootstrapped_members.insert(self.member.id);
        self.complete_bootstrap(context, false);
        self.peer_evidence.send_hello(context, &self.member, self.member.links.connected, true);
    }

    /// Step 2 of the bootstrap: starts the protocol once all members have persisted the list, or a peer is already
    /// complete.
    fn complete_bootstrap(&mut self, context: &mut StepContext, peer_is_complete: bool) {
        if self.member.links.is_bootstrap_complete || !self.member.links.is_bootstrap_durable {
            return;
        }
        self.member.links.bootstrapped_members.insert(self.member.id);
        let Links { bootstrapped_members: stored, emptied_members, votes, .. } = self.member.links;
        let are_all_known = stored.union(emptied_members) == self.member.members();
        if peer_is_complete || votes && are_all_known && self.member.quorums().has_both_quorums(stored) {
            self.member.links.is_bootstrap_complete = true;
            let cluster = self.member.links.cluster().expect("the bootstrap is durable here");
            context.emit_event(NodeEvent::Bootstrapped { cluster });
            self.await_leader(context);
            self.peer_evidence.send_hello(context, &self.member, self.member.links.connected, false);
        }
    }

    pub(crate) fn link_rejection_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        directory_id: DataDirectoryId,
        incarnation: Incarnation,
        reason: LinkRejection,
    ) {
        if (directory_id, incarnation) != (self.member.links.directory_id, self.member.incarnation) {
            return context.ignore(Ignored::OtherIncarnation);
        }
        // Operators act on a reported rejection. Only a learner expects one from an id that it does not know, because
        // its list of members may be outdated.
        if self.member.votes() && !self.member.members().contains(from) && !self.member.links.has_valid_hello(from) {
            return context.ignore(Ignored::NotAMember);
        }
        let is_from_voter = self.member.is_accepted_voter(from);
        let lacks_version = |version| self.member.links.binary.as_ref().is_some_and(|binary| binary.version < version);
        match reason {
            LinkRejection::Clone if is_from_voter => self.retire(Quarantine::OldCopy),
            LinkRejection::Outdated(version) if is_from_voter && lacks_version(version) => {
                self.stop_with_fault(Fault::Outdated { version })
            }
            LinkRejection::Incarnation if is_from_voter => self.stop_with_fault(Fault::Superseded { peer: from }),
            // Any other rejection proves nothing, and is harmless, because the peer counts no vote of this process.
            // This member keeps repeating its `Hello`.
            _ => {
                self.member.links.rejection = Some((from, reason, context.now));
                context.emit_event(NodeEvent::LinkRejected { peer: from, reason });
            }
        }
    }
}

#[cfg(test)]
mod tests;
