//! Learners: disks (data directories) that belong to the cluster but have no vote. A learner is either a new disk that
//! is waiting to become a voter, or a removed disk.
//!
//! Both ends of a link to a learner periodically report their [`PeerStatus`] in a `Standing` message. So any member
//! can tell a learner the latest epoch and commit index, even if the learner does not know the leader's address yet.
//! The reports also tell the leader which learners are up to date. A learner fetches only committed entries and
//! snapshots, and both are valid in every epoch.
//!
//! # Clients
//! A new disk [forwards](crate::replica::flow::forwarding) commands and requests [read
//! indexes](crate::replica::reads::read_index) as a follower does. Neither is a vote. But several disks may do so under
//! one member id in one epoch, and each counts its incarnations from the start. So a learner mixes the nonce of its
//! disk into the incarnation that identifies its requests.
//!
//! # Reservations
//! A [`Reservation`] is part of an epoch's configuration, so it is as durable as the log. It gives no vote. If it calls
//! for a promotion, the leader makes the change that an operator would request, with the same [checks](super::changes).
//! Every leader retries that while the reservation exists. The change names its epoch, so it has no effect after a
//! cancellation, or after another leader has made the same change.
//!
//! A learner with a [name](Addresses::name) stops when its reservation is cancelled, as in etcd. From then on it is
//! missing from the member list, so nobody promotes it. The learner does not record the cancellation, so it can start
//! again if an outdated leader has misled it.
//!
//! # Replacing a lost disk
//! A member has one link for each id, and gives it to a learner only while the voter with that id is silent. So a
//! learner that is admitted by both quorums, and rejected by nobody, knows that those members do not hear from the old
//! disk. After `replace_after` it requests the vote, and the leader treats that like a reservation. The change goes
//! through the log, so it is safe even if the old disk is still running. The wait only gives that disk time to come
//! back.
//!
//! # Leaving
//! A removed disk continues as a learner and serves its log. It stops when it knows that the first entry of the new
//! epoch is committed. By then a phase 2 quorum of the new voters has accepted that entry, so each member of that
//! quorum has entered the epoch and holds all earlier entries. Until then, the removed disks might be the only ones
//! that can finish the old epoch. Every leader of the new epoch proposes that first entry, even if no client writes.
//!
//! A disk that is about to stop must not become a voter again, because the cluster would then lack that voter. So a
//! leader promotes a disk only if the disk has asked, in the leader's epoch, to become a voter. A removed disk never
//! asks, because its identity file records the new epoch and the removal in the same update.
//!
//! # Why lost, late and repeated reports do no harm
//! An epoch and a commit index remain valid once reported. A report carries the nonce of its disk, so it is not
//! mistaken for a report of another disk with the same member id. A late report can only delay a configuration change,
//! or make a leader think that a learner has just responded.

use crate::{
    configuration::{
        Configuration, Reservation,
        membership::{Addresses, Edit, Membership, MembershipEntry},
    },
    ids::{Index, NodeId, NodeSet, View},
    interface::{Fault, Ignored},
    message::{PeerMessage, PeerStatus, VoteRequest},
    replica::{Replica, flow::forwarding::Forwards, member::Member, peers::lag::Standing, step_context::StepContext},
    time::{Nanos, Time},
};
use alloc::{boxed::Box, collections::BTreeMap};

impl Member {
    /// This member's own addresses, if they have a name.
    pub(crate) fn named_addresses(&self) -> Option<&Addresses> {
        self.options.addresses.get(&self.id).filter(|addresses| addresses.name.is_some())
    }

    pub(crate) fn reservations(&self) -> &BTreeMap<NodeId, Reservation> {
        self.log().history().reservations_in(self.paxos.epoch())
    }

    fn is_member_or_reserved(&self, id: NodeId) -> bool {
        self.members().contains(id) || self.reservations().contains_key(&id)
    }

    /// The addresses of the members in this epoch. Addresses in the configuration override those in the options.
    pub fn addresses(&self) -> BTreeMap<NodeId, Addresses> {
        let epoch_config = self.log().history().epoch_after(self.log().commit_index());
        let configured: BTreeMap<_, _> =
            epoch_config.configuration.members().iter().zip(&epoch_config.addresses).collect();
        let addresses = |id| {
            let local = self.options.addresses.get(&id).cloned().unwrap_or_default();
            let known = configured.get(&id).map(|configured| configured.or(&local)).unwrap_or(local);
            match if id == self.id { self.named_addresses() } else { self.links.addresses(id) } {
                Some(announced) => announced.self_published_values().or(&known).or(announced),
                None => known,
            }
        };
        self.members().iter().map(|id| (id, addresses(id))).collect()
    }

    /// Whether [`Member::addresses`] come from the log, and not only from the options.
    pub(crate) fn are_addresses_logged(&self) -> bool {
        !self.log().history().epoch_after(self.log().commit_index()).addresses.is_empty()
    }

    /// The members and the learners, as far as this replica knows them. `genesis` is the first configuration.
    pub fn membership(&self, now: Time, genesis: &Configuration) -> Membership {
        let voters = self.addresses().into_iter().zip(self.links.voting_disks()).map(|((id, addresses), nonce)| {
            (id, MembershipEntry { nonce, addresses, silent: self.time_since_contact(now, id), commit_index: None })
        });
        let learners = self.links.learners().filter_map(|(id, nonce)| {
            // A learner's addresses are unknown until its first report.
            let (status, reported_at) = self.links.status(id).filter(|(status, _)| status.wants_vote())?;
            if status.addresses.name.is_some() && !self.is_member_or_reserved(id) {
                return None;
            }
            let silent = Some(now.since(reported_at));
            let commit_index = Some(self.peers.commit_index(id));
            Some((id, MembershipEntry { nonce, addresses: status.addresses.clone(), silent, commit_index }))
        });
        Membership {
            node: self.id,
            leader: self.leader(),
            commit_index: self.log().commit_index(),
            in_force: self.in_force(),
            level: self.log().history().feature_level(),
            versions: self.versions(),
            voters: voters.collect(),
            learners: learners.collect(),
            reservations: self.reservations().clone(),
            bootstrapped: self.links.bootstrapped(),
            genesis: genesis.spec().clone(),
        }
    }

    /// The time since the last contact with the disk that votes for `id`. The last contact is known from that disk's
    /// heartbeat acknowledgements or, if there are none, from the state of the link to the disk.
    fn time_since_contact(&self, now: Time, id: NodeId) -> Option<Nanos> {
        let follower = self.peers.follower(id).filter(|_| self.paxos.is_leader());
        let last_linked_at = || if self.reachable().contains(id) { Some(now) } else { self.links.went_down_at(id) };
        follower.map(|follower| follower.heard_at).or_else(last_linked_at).map(|contact_at| now.since(contact_at))
    }
}

impl Replica {
    /// Follows the leader of `view` without a promise. Requests that wait for another leader are rejected.
    pub(super) fn follow_as_learner(&mut self, context: &mut StepContext, view: View) {
        self.member.followed_leader = Some(view.node);
        if core::mem::replace(&mut self.forwards.observed_view, view) != view {
            self.forwards.reject_all(context, &self.member.options, self.member.followed_leader);
            self.reads.reject_outstanding(context, self.member.followed_leader);
        }
    }

    /// Handles the status report of a peer. The peer is in this replica's epoch or in an earlier one.
    pub(crate) fn status_received(&mut self, context: &mut StepContext, from: NodeId, status: Box<PeerStatus>) {
        if !status.addresses.are_valid() || status.commit_index.0 >= u64::MAX / 2 {
            return context.ignore(Ignored::OutOfRange);
        }
        if !self.member.votes() {
            self.member.paxos.observe_commit_index(status.commit_index);
            // Fetch only from a peer that is ahead. Only one fetch is in flight, so fetches from a peer that lags too
            // could crowd out all useful ones.
            if status.commit_index > self.member.commit_index() {
                self.catch_up.fetch_if_missing(context, &self.member, from);
            }
        } else if self.member.leader().is_none()
            && status.commit_index > self.member.commit_index()
            && !(self.member.links.is_verified(from) && self.member.quorums().readers().contains(from))
        {
            // The election may be waiting for a batch that no reachable voter has, so fetch it from this peer. Readers
            // are excluded, because they report at every election and may be far away or slow. The regular fetch tries
            // them last.
            self.catch_up.fetch_up_to(context, &self.member, from, status.commit_index);
        }
        if self.member.links.linked_disk(from) != Some(status.disk) {
            // A late report from a disk that is no longer on this link.
            return;
        }
        // A learner may fetch from another member. The leader then sees only the learner's status, not its requests.
        let has_advanced = self.member.peers.commit_index(from) < status.commit_index;
        self.member.peers.record_commit_index(from, status.commit_index, context.now);
        if status.wants_vote() && has_advanced && self.member.standing_by_report(from) != Standing::Current {
            self.member.peers.record_catching_up(from, context.now);
        }
        self.member.links.record_status(from, status, context.now);
    }

    /// If this member was removed, stops it one election timeout after the new voters no longer need it. During that
    /// delay the member refers its clients to the leader, and replies to the client that requested the removal.
    pub(crate) fn leave_if_removed(&mut self, context: &StepContext) {
        let must_leave = self.member.epochs.is_removed || has_lost_reservation(&self.member, &self.forwards);
        if must_leave && self.member.paxos.known_commit_index() >= self.member.paxos.epoch_start() {
            let leaves_at = *self.member.epochs.leaves_at.get_or_insert(context.now + self.member.response_timeout());
            if context.now >= leaves_at && !self.member.epochs.is_entering {
                self.stop_with_fault(Fault::Removed { epoch: self.member.paxos.epoch() });
            }
        }
    }

    /// At the leader, promotes a learner that is ready, if the learner or its reservation requests that.
    pub(crate) fn promote_learner(&mut self, context: &mut StepContext) {
        let membership = self.member.membership(context.now, self.member.paxos.configuration());
        for (id, learner) in &membership.learners {
            let is_expected = |reservation: &Reservation| {
                reservation.promotes && reservation.addresses.shares_peer_with(&learner.addresses)
            };
            let edit = if membership.reservations.get(id).is_some_and(is_expected) {
                Edit { add: NodeSet::only(*id), ..Edit::default() }
            } else if self.member.links.status(*id).is_some_and(|(status, _)| status.request == VoteRequest::Replace) {
                Edit { replace: NodeSet::only(*id), ..Edit::default() }
            } else {
                continue;
            };
            // Force the change if there is only one voter: such a cluster can only grow through a cluster of two, which
            // tolerates no failure.
            if let Ok(Some(change)) = membership.edited(&edit)
                && self.queue_change(context, &change, membership.has_one_voter()).is_ok()
            {
                return;
            }
        }
    }

    /// At a learner, measures for how long the voter with its id has been silent.
    pub(crate) fn track_old_disk_silence(&mut self, now: Time) {
        let member = &self.member;
        let admits = |id: &NodeId| {
            member.links.status(*id).is_some_and(|(_, reported_at)| reported_at >= member.stale_report_cutoff(now))
        };
        let is_unopposed = !member.votes()
            && member.members().contains(member.id)
            && member.rejection(now).is_none()
            && member.quorums().has_both_quorums(member.links.verified().iter().filter(admits).collect());
        let since = &mut self.member.epochs.unopposed_since;
        *since = is_unopposed.then(|| since.unwrap_or(now));
    }
}

/// Reports this replica's status on all links at which one end has no vote.
pub(crate) fn report_on_learner_links(context: &mut StepContext, member: &Member) {
    report_status(
        context,
        member,
        if member.votes() { member.links.learner_ids() } else { member.links.peers_with_valid_hello() },
    );
}

pub(crate) fn report_status(context: &mut StepContext, member: &Member, to: NodeSet) {
    if to.is_empty() {
        return;
    }
    let status = PeerStatus {
        disk: member.links.directory_id(),
        epoch: member.paxos.epoch(),
        commit_index: if member.paxos.has_lost_state() { Index::ZERO } else { member.commit_index() },
        request: match (member.epochs.unopposed_since, member.options.replace_after) {
            _ if member.votes() || member.epochs.is_removed => VoteRequest::None,
            (Some(since), Some(wait)) if context.now.since(since) >= wait => VoteRequest::Replace,
            _ => VoteRequest::Waiting,
        },
        addresses: member.options.addresses.get(&member.id).cloned().unwrap_or_default(),
    };
    context.send(to, PeerMessage::Standing(Box::new(status)));
}

/// Whether this is a named learner whose reservation was cancelled. Only the leader's epoch counts, because a new
/// learner passes through the epochs before its reservation while it catches up.
fn has_lost_reservation(member: &Member, forwards: &Forwards) -> bool {
    let leader_view = forwards.observed_view;
    !member.is_member_or_reserved(member.id)
        && member.named_addresses().is_some()
        && (leader_view > View::ZERO && leader_view.epoch() == member.paxos.epoch())
        && member.commit_index() >= member.paxos.epoch_start()
        && member.paxos.epoch_boundary().is_none()
        && !member.paxos.has_lost_state()
}
