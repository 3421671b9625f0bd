//! Changes of the configuration: how an epoch ends, and how a replica enters the next one.
//!
//! [`Epochs`](epochs::Epochs) owns the progress from one epoch to the next. The handlers call [`crate::paxos`] to enter
//! an epoch, and tell the other parts of the replica that the old one is over. The checks in [`changes`] only read the
//! state. In these modules, a member's data directory is also called its *disk*.
//!
//! A change is an entry of the log that holds the next configuration
//! ([`ConfigurationHistory`](crate::history::ConfigurationHistory)). The old configuration governs one more
//! window of entries. The index of the last of these entries is the *boundary* b. Then a new epoch begins. It has views
//! of its own, so its voters first elect a leader. Each epoch runs the ordinary protocol on its own range of the log.
//! Quorums of different epochs need not intersect.
//!
//! # The rules
//! 1. *The boundary.* If the change is at index i and the window size is W, then b = i + W - 1. A leader proposes
//!    nothing beyond its window, and nothing above a boundary that it knows. The window reaches b + 1 only once the
//!    leader knows that i is committed, and then the leader also knows b. Therefore no leader of the old epoch, however
//!    outdated, proposes anything above b.
//! 2. *Entering* takes three writes, each durable before the next one begins. The first stores all entries up to b, or
//!    a snapshot of them. The second records that those entries are committed. The third updates the disk's identity
//!    file with the new epoch and with a promise of a view of that epoch.
//!    The replica takes part in the old epoch until the third write begins, and in no epoch during that write. After
//!    the third write, the replica rejects the old epoch. So a replica that rejects an epoch can serve all entries of
//!    that epoch as committed.
//! 3. *Messages of other epochs.* Views are ordered by epoch first, so a message of an earlier epoch is rejected like
//!    any message of an old view. A message of a later epoch is not processed. Such a message only proves that
//!    everything up to b is committed, and the receiver fetches those entries. The receiver keeps the latest `Prepare`
//!    of a later epoch until it has entered that epoch, because the candidate waits for the receiver's promise.
//! 4. *The leader* broadcasts the commit index as soon as that index reaches b, so that all members enter together. The
//!    leader enters with a promise of its own first view, and requests promises at once, without a pre-vote. It does so
//!    even if it has become a reader, and then [hands over](super::election::transfer).
//! 5. *Reads.* When the commit index of a replica reaches a boundary, all read confirmations become void, and all reads
//!    that still wait for their index are confirmed again in the next epoch. When a replica leaves an epoch, both the
//!    lease that it holds and the lease that it has granted end.
//! 6. *Disks.* An epoch lists its members and the one disk that votes for each, and a disk votes only in an epoch that
//!    lists it. A change can give a vote to a new disk, either to add a member or to replace a lost disk. The new disk
//!    enters by rule 2 like every other disk, so it holds all entries before the epoch. [`super::identity::links`] says
//!    why the new disk's votes are not mistaken for those of an earlier disk with the same member id. A leader without
//!    a vote in the next epoch steps down.
//! 7. *Leaving.* A disk that has lost its vote stops when the new voters no longer need it: see [`learners`].
//!
//! # Why it is safe
//! - *Agreement*: all members agree which entries an epoch decides, because they agree on the log, which holds the
//!   changes. Only voters that have entered the epoch vote on the epoch's entries, and these voters hold all earlier
//!   entries. So a candidate never decides an index of an earlier epoch: it starts above its commit index, and a
//!   replica that has lost an older entry fetches that entry before it campaigns.
//! - *A new disk* knows nothing of the lost disk's acceptances and promises. Those matter only in the old epoch, in
//!   which the new disk does not vote. In that epoch, the lost disk counts as a voter that never responds, and quorums
//!   tolerate such a voter.
//! - *Crashes*: the identity alone determines in which epoch a disk votes. After a crash before the identity is
//!   durable, the disk is still in the old epoch, and the replica repeats the writes of rule 2: nothing was promised in
//!   the new epoch. If power fails everywhere after the identity is durable, the record of the second write shows that
//!   b is committed, although no member may vote on b any more.
//! - *Late, repeated and reordered messages* either belong to an earlier epoch and are rejected (rule 3), or belong to
//!   the current epoch, where the ordinary protocol handles them.
//! - *Concurrent views*: a leader of the old epoch continues until it learns of the new one. It proposes nothing
//!   above b. All indexes up to b are committed already, so it can only propose the committed batches again.
//! - *Reads at the old leader*: without delegates, the old leader is the first to know that b is committed, and stops
//!   serving reads. With delegates, a read waits for the last proposed index. If the new epoch is active, that index is
//!   b, and rule 5 applies when b is committed. A quorum read queries a phase 1 quorum of the epoch of the member that
//!   serves it. If the next epoch is active, one of the members that respond has accepted b, so the quorum read waits
//!   for b as well.
//!
//! # Why it is live
//! If a member that has entered can be reached, the others fetch the end of the old epoch from it. They learn of the
//! new epoch, because a member without a leader never stays silent: it sends pre-votes or, if it cannot lead, its
//! status. The status matters when a change moves all votes to other members. Then a member that has entered may now be
//! a reader, and a member that has not entered may still be one, so neither can send a pre-vote.
//!
//! If no member has entered, none rejects the old epoch, so the voters of the old epoch can finish it. There is one
//! exception, which needs two conditions. First, disk corruption destroys the same entry of the old epoch at every
//! member that has entered. Second, the remaining members contain no phase 2 quorum of the old epoch.
//!
//! Then nobody can serve that entry as committed, and nobody can commit it again. With `all-in` quorums, phase 2 needs
//! every member. So one corrupted member is enough to cause this, if that member fails before it has told the others
//! that the epoch is over. The cluster serves no wrong data, but it is unavailable.

mod capacities;
pub(super) mod changes;
pub(super) mod epochs;
pub(super) mod learners;
mod binaries;
pub(super) mod sender_incarnation;

use super::{
    Replica,
    election::timer::ElectionEvent,
    member::{Member, Role},
    step_context::{Effect, StepContext},
};
use crate::{
    copies::Trust,
    ids::{NodeId, View},
    interface::{Ignored, NodeEvent, StepDown},
    message::{InForce, PeerMessage, Quarantine},
    paxos::AfterSync,
    time::Time,
};

/// Width of the counter in a request number, in bits. The bits above it hold the epoch.
const REQUEST_NUMBER_BITS: u32 = 40;

impl Member {
    /// The configuration under which this replica votes, with its epoch and first index.
    pub fn in_force(&self) -> InForce {
        InForce {
            epoch: self.paxos.epoch(),
            first: self.paxos.epoch_start(),
            draft: self.paxos.configuration().spec().clone(),
        }
    }

    /// Whether everything that this epoch decides is committed here, so that the replica can leave the epoch.
    #[inline]
    fn is_epoch_over(&self) -> bool {
        self.paxos.epoch_boundary().is_some_and(|boundary| self.log().commit_index() >= boundary)
            && !self.paxos.has_lost_state()
    }

    /// Whether this replica may vote and request votes: its disk has a vote and is no unconfirmed copy, and it is not
    /// between two epochs.
    #[inline]
    pub(super) fn may_vote(&self) -> bool {
        self.votes() && self.trust != Trust::Unconfirmed && !self.epochs.is_entering && !self.is_epoch_over()
    }

    pub(super) fn is_between_epochs(&self) -> bool {
        self.epochs.is_entering || self.is_epoch_over()
    }
}

impl Replica {
    // ---- Entering the next epoch.

    /// Starts to record the end of the epoch, once everything in it is committed. Returns whether it started. Called
    /// whenever the commit index may have risen, before any read is served.
    pub(crate) fn end_epoch(&mut self, context: &mut StepContext) -> bool {
        if self.member.epochs.recording_end.is_some() || !self.member.is_epoch_over() || !self.member.is_running() {
            return false;
        }
        self.reads.end_epoch();
        if self.member.paxos.is_leader() {
            self.send_heartbeat(context);
        }
        self.member.epochs.recording_end = Some(self.member.commit_index());
        self.member.paxos.sync_commit_index(context.journal);
        self.withheld_effects.push(context.journal, AfterSync::new(Effect::EpochEnded));
        true
    }

    /// Enters the epoch that governs the next index. Called once the end of the old epoch is durably recorded.
    pub(super) fn enter_epoch(&mut self, context: &mut StepContext) {
        let recorded_end = self.member.epochs.recording_end.take().expect("the end was being recorded");
        let next = self.member.paxos.log().history().epoch_after(self.member.commit_index());
        if next.first > recorded_end.next() {
            // A further epoch has ended during the write. The end of that epoch must be recorded before entering.
            return;
        }
        if next.epoch <= self.member.paxos.epoch() {
            // A snapshot was installed during the write, and its log lacks the change that is committed here.
            return self.retire(Quarantine::Forked);
        }
        let had_vote = self.member.votes() || self.member.epochs.is_removed;
        self.member.links.enter(next.configuration.quorums().members(), &next.disks);
        let is_removed = had_vote && !self.member.votes();
        self.member.epochs.is_removed = is_removed;
        self.member.epochs.leaves_at = None;
        let initial_view = View::first_of(next.epoch);
        self.confirm_copy_again();
        let is_intact = self.member.trust == Trust::Intact;
        // The last leader of the old epoch campaigns at once. If another member has already campaigned in the new
        // epoch, this member was not that last leader, even if it still believes that it leads.
        let campaigns = self.member.paxos.is_leader()
            && self.member.votes()
            && is_intact
            && self.member.epochs.latest_view <= initial_view;
        let view = if campaigns { View { round: initial_view.round + 1, node: self.member.id } } else { initial_view };
        let ended_role = self.member.paxos.enter(context, view, is_removed);
        self.member.epochs.is_entering = true;
        // The original of a copy may have granted a lease in the new epoch.
        if is_intact {
            self.reads.enter_epoch();
        }
        self.election.enter_epoch(&self.member.options);
        self.withheld_effects.push(context.journal, AfterSync::new(Effect::EpochEntered));
        if let Role::Leader(leader) = &ended_role
            && campaigns
        {
            context.emit_event(NodeEvent::SteppedDown { view: leader.view, reason: StepDown::Renewed });
            self.election.abort_requested_transfer(context);
            // Waiting requests stay queued, and are not rejected.
            self.campaign(context, view);
        } else {
            // `Paxos::enter` has already made this member a follower, so `promise` returns no role to clean up.
            _ = self.member.paxos.promise(context, view);
            self.view_changed(context);
            self.clean_up_role(context, ended_role, StepDown::HigherView);
        }
    }

    /// Puts the epoch into the high bits of this replica's request numbers. In an earlier epoch another disk may have
    /// sent requests under the same member id and incarnation, and a late response to that disk must not be mistaken
    /// for a response to this one.
    pub(super) fn rebase_request_numbers(&mut self) {
        let first = u64::from(self.member.paxos.epoch().0) << REQUEST_NUMBER_BITS;
        self.catch_up.raise_counter_to(first);
        self.reads.raise_counter_to(first);
        self.forwards.raise_counter_to(first);
    }

    /// Called once the new epoch is durable. This replica votes in it from now on.
    pub(super) fn on_epoch_entered(&mut self, context: &mut StepContext) {
        self.member.epochs.is_entering = false;
        self.rebase_request_numbers();
        let epoch = self.member.paxos.epoch();
        let first = self.member.paxos.epoch_start();
        context.emit_event(NodeEvent::Entered { epoch, first });
        if !self.member.votes() {
            // No peer responds to the quorum reads of a learner, so refer the clients to the leader.
            self.reads.fall_back_to_leader_reads(context, &self.member, Time::NEVER);
        }
        if let Some((from, view, first)) =
            self.member.epochs.deferred_prepare.take_if(|(_, view, _)| view.epoch() <= epoch)
            && view.epoch() == epoch
            && self.member.votes()
            && self.member.links.is_verified(from)
        {
            self.prepare_received(context, from, view, first);
        }
    }

    // ---- Messages of later epochs.

    /// Handles a message of a later epoch, or a message whose sender or receiver has no vote. Either kind may raise the
    /// commit index.
    #[cold]
    pub(super) fn handle_non_voting(&mut self, context: &mut StepContext, from: NodeId, message: &PeerMessage) {
        if is_from_later_epoch(&self.member, message) {
            self.observe_later_epoch(context, from, message);
        } else {
            self.observe_without_vote(context, from, message);
        }
    }

    fn observe_later_epoch(&mut self, context: &mut StepContext, from: NodeId, message: &PeerMessage) {
        if let PeerMessage::Prepare { view, from: first, .. } = message
            && self.member.epochs.deferred_prepare.is_none_or(|(_, deferred_view, _)| deferred_view < *view)
        {
            self.member.epochs.deferred_prepare = Some((from, *view, *first));
        }
        self.member.epochs.latest_view = self.member.epochs.latest_view.max(message.latest_view());
        self.fetch_rest_of_epoch(context, from);
        context.ignore(Ignored::NotRunning);
    }

    /// Fetches the rest of this epoch from `peer`, if a later epoch is known to exist.
    pub(super) fn fetch_rest_of_epoch(&mut self, context: &mut StepContext, peer: NodeId) {
        if self.member.epochs.latest_view.epoch() <= self.member.paxos.epoch()
            || self.member.is_epoch_over()
            || self.member.paxos.has_lost_state()
        {
            return;
        }
        // If the change is not committed here yet, it lies above the commit index. So the epoch ends at least one
        // window above the commit index.
        let earliest_boundary = self.member.commit_index().plus(self.member.paxos.configuration().window());
        self.member.paxos.observe_commit_index(self.member.paxos.epoch_boundary().unwrap_or(earliest_boundary));
        self.catch_up.fetch_if_missing(context, &self.member, peer);
    }

    /// Handles a message whose sender or receiver has no vote. A replica without a vote learns the commit index from
    /// the leader's messages.
    fn observe_without_vote(&mut self, context: &mut StepContext, from: NodeId, message: &PeerMessage) {
        let view = message.latest_view();
        if self.member.votes() && view > View::ZERO && view.epoch() == self.member.paxos.epoch() {
            // Only a disk with a vote sends a message with a view of this epoch, so this replica is wrong about which
            // disk is at the other end of the link.
            self.member.links.mark_unverified(from);
        }
        let commit_index = match message {
            PeerMessage::Heartbeat { view, commit_index, .. } | PeerMessage::Accept { view, commit_index, .. }
                if view.node == from && self.member.links.is_verified(from) && !self.member.votes() =>
            {
                *commit_index
            }
            PeerMessage::Chosen { index, .. } if self.member.links.is_verified(from) && !self.member.votes() => {
                self.member.paxos.record_chosen(*index);
                return self.catch_up.fetch_if_missing(context, &self.member, from);
            }
            _ => return context.ignore(Ignored::Unverified),
        };
        self.election.observe(context, ElectionEvent::WaitBegan);
        self.follow_as_learner(context, view);
        self.member.paxos.observe_commit_index(commit_index);
        self.catch_up.fetch_if_missing(context, &self.member, from);
    }
}

/// Whether a message must wait, because this replica has not entered the message's epoch yet.
#[inline]
pub(super) fn is_from_later_epoch(member: &Member, message: &PeerMessage) -> bool {
    // Committed entries are valid in every epoch.
    let latest = || message.latest_view();
    !matches!(message, PeerMessage::Entries { .. })
        && (latest().epoch() > member.paxos.epoch() || member.epochs.is_entering && latest() > View::ZERO)
}

/// Whether a message may be processed: either both ends of the link vote in this epoch, or the message is one that
/// disks without a vote may exchange.
#[inline]
pub(super) fn may_process(member: &Member, from: NodeId, message: &PeerMessage) -> bool {
    member.votes() && member.links.is_verified(from) || message.is_allowed_for_learners()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        history::EpochConfiguration,
        ids::{Epoch, Index},
        options::{NodeConfig, Options},
        paxos::tests::{Voter, view},
        replica::{CommitTimes, Epochs, Links, OwnStanding},
        time::Time,
    };

    fn member() -> Member {
        let Voter { paxos, journal, .. } = Voter::new(0);
        let id = NodeId(0);
        let configuration = paxos.configuration().clone();
        let identity = journal.identity();
        let config = NodeConfig { node: id, configuration: configuration.clone(), options: Options::default() };
        let links = Links::new(&config, identity, &EpochConfiguration::genesis(configuration));
        let incarnation = identity.incarnation;
        let options = config.options;
        let epochs = Epochs::new(false);
        Member {
            id,
            incarnation,
            options,
            paxos,
            followed_leader: None,
            links,
            epochs,
            peers: Default::default(),
            commit_times: CommitTimes::new(Index::ZERO),
            own_standing: OwnStanding::starting(Time::ZERO),
            trust: Trust::Intact,
        }
    }

    #[test]
    fn only_committed_entries_pass_before_their_epoch_is_entered() {
        let mut member = member();
        let later = View::first_of(Epoch(1));
        let entries = PeerMessage::Entries {
            nonce: (member.incarnation, 1),
            leader_state: Some((later, Index(1)).into()),
            entries: [].into(),
        };
        let messages = [PeerMessage::Transfer { view: view(1, 1) }, PeerMessage::Transfer { view: later }, entries];
        for (is_entering, must_wait) in [(false, [false, true, false]), (true, [true, true, false])] {
            member.epochs.is_entering = is_entering;
            assert_eq!(messages.each_ref().map(|message| is_from_later_epoch(&member, message)), must_wait);
            assert_eq!(member.may_vote(), !is_entering);
        }
    }
}
