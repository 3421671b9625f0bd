//! Leader election: a pre-vote (`PreVote`), phase 1 of Paxos (`Prepare`, `Promise`), and the reaction to a higher
//! promise elsewhere (`Reject`).
//!
//! # Why it is safe
//! Each view belongs to one node. A node opens only views above everything it has promised, and the promise of
//! its own view is durable before `Prepare` leaves. So no view is led twice, not even after a crash. A promise binds in
//! memory at once: from then on `Accept`s of lower views are refused. `Promise` is sent only when the promise and every
//! acceptance journalled before it are durable (H4), so a concurrent `Accept` is either in the answer or refused.
//!
//! `Prepare` is answered in chunks, and each chunk states the range that it covers. No matter when a chunk is built, it
//! is complete for all views below the promised one, because nothing can be accepted in those views any more.
//! [`crate::paxos::choice`] alone decides what the new leader proposes, and [`super::catch_up::omitted`] fetches the
//! batches for which promises carry only a digest.
//!
//! # Why it is live
//! A member counts its leader as *missing* if it believes that the leader has failed. A pre-vote changes no state. It
//! results in a candidacy only if two conditions hold. First, the repliers that also count their leader as missing
//! contain a phase 1 quorum, so a partly connected node cannot depose a healthy leader. Second, the repliers as a whole
//! contain a phase 2 quorum, so a node that could not commit anything does not become the leader.
//!
//! If a leader learns of a higher promise while a phase 2 quorum still follows it, it moves to a view above that
//! promise, at most once per election timeout. So a stale `Prepare` never deposes a leader, and a replica that is stuck
//! on a high promise can rejoin (H16). If a member also rejects the new view, the leader stops counting that member as
//! a follower. So if two leaders keep deposing each other, one of them soon lacks its quorum and steps down.
//!
//! # When a link breaks
//! A process that dies closes its links, and every peer notices at once. So a follower whose link to the leader breaks
//! waits only for the reconnect timeout: two heartbeats or a quarter of the election timeout, whichever is longer. That
//! is enough for a reconnect if only the link failed. Then the follower counts the leader as missing and starts a
//! pre-vote. Like an election timeout, a broken link does not prove that the leader has failed: the leader remains
//! in place until a phase 1 quorum counts it as missing. If the leader is heard again, the follower resumes following.
//!
//! # When a member is far behind
//! Unlike in Raft, a member with a short log can collect promises. But it must catch up before it leads, and that time
//! grows with the data. So a pre-vote carries the commit index. A member that is far ahead and can lead says so, and
//! starts its own pre-vote. The asker yields, but only once until there is a leader, because the other may fail.
//!
//! # When a leader cannot commit
//! A leader keeps leading while a phase 2 quorum answers its heartbeats, even if some disks of that quorum accept no
//! writes. Another leader could perhaps commit, but followers that receive heartbeats have no reason to count this
//! leader as missing. So a follower also counts its leader as missing once a batch that it has accepted stays
//! uncommitted for two vote timeouts. Such a leader is called *stalled*. A stall has no effect until
//! another member starts a pre-vote. Until then, the leader continues to answer reads. If the lease that the follower
//! has granted to the leader keeps the follower from supporting the pre-vote, the follower stops renewing the lease.
//!
//! In an asymmetric partition, a follower receives the leader's messages but its replies are lost. If such a follower
//! still gets retransmissions of the batch that stays uncommitted, the leader lacks its acceptance. So that follower
//! starts the pre-vote itself. The follower answers no heartbeat until the batch is committed or the retransmissions
//! end. With leases, such a pre-vote makes the other followers stop renewing as well. So the pre-vote can stop a leader
//! from answering reads even if no other member can be elected.

pub(crate) mod pace;
pub(crate) mod timer;
pub(crate) mod transfer;

use super::{
    Replica, Role,
    catch_up::omitted::Omitted,
    leader::Leader,
    replication::proposals::Flight,
    turn::{Effect, Turn},
};
use crate::{
    ids::{Index, NodeId, NodeSet, View},
    interface::{Fault, Ignored, Note, StepDown},
    limits::{Limit, Limits},
    message::{PeerMessage, Promise},
    paxos::{Campaign, Diverged, Outcome, Paxos, RecoveredBatch},
    time::Time,
};
use alloc::{boxed::Box, vec::Vec};
use core::mem;

/// Maximum number of recovered batches in flight while the leader does not yet know that a phase 2 quorum follows it.
const UNFOLLOWED_WINDOW: u64 = 16;

/// A pre-vote: the node asks its peers whether they would promise `view`.
#[derive(Clone, Debug)]
pub(crate) struct PreCandidate {
    view: View,
    /// Members that count their leader as missing, including this node.
    missing: NodeSet,
    /// Members that replied, including this node.
    replied: NodeSet,
}

/// Tracks whether the batches of this follower's leader become committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderProgress {
    /// The leader's view, and the first index that is not committed.
    next: (View, Index),
    /// When this follower began to wait for the commit of the batch that `next` identifies. If the follower has not
    /// accepted such a batch, this is the time of the last heartbeat.
    since: Time,
    /// Whether this follower has stopped acknowledging heartbeats. It then no longer renews the leader's lease.
    has_stopped_renewing: bool,
    /// Whether the stalled leader has retransmitted the batch of `next` after this follower reported its acceptance.
    was_retransmitted: bool,
    /// Until this time the follower ignores its leader. Otherwise the leader's messages would end the pre-vote and
    /// renew the lease.
    ignores_leader_until: Time,
}

impl LeaderProgress {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            next: (View::ZERO, Index::ZERO),
            since: now,
            has_stopped_renewing: false,
            was_retransmitted: false,
            ignores_leader_until: Time::ZERO,
        }
    }
}

/// Phase 1 in progress: the node collects promises for its own view.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) view: View,
    pub(crate) omitted: Omitted,
    pub(crate) since: Time,
}

impl Replica {
    // ---- Pre-vote.

    /// Handles the election timer: the leader seems to be gone, or the last attempt has failed.
    pub(crate) fn election_due(&mut self, turn: &mut Turn) {
        if let Role::Candidate(_) = self.role {
            self.count_failed_candidacy(turn.now);
            self.become_follower(turn, StepDown::TimedOut);
        }
        self.election.restart(turn);
        // Clients must not be referred to a leader that has gone silent.
        self.followed_leader = None;
        let blocked_until = self.promise_blocked_until(self.me);
        if turn.now < blocked_until {
            return self.election.blocked_by_lease(turn, blocked_until);
        }
        if self.can_lead(turn) {
            self.start_pre_vote(turn);
        }
    }

    /// The link to `peer` broke. If `peer` is the leader, its process may have ended.
    pub(crate) fn link_lost(&mut self, turn: &mut Turn, peer: NodeId) {
        if matches!(self.role, Role::Follower) && self.followed_leader == Some(peer) {
            self.election.link_broke(turn);
        }
    }

    /// A candidate needs a working disk to make its view durable, and the state to execute batches.
    pub(crate) fn can_lead(&self, turn: &Turn) -> bool {
        !self.is_disk_stalled(turn) && self.paxos.may_campaign() && self.may_vote()
    }

    /// Whether a member with this commit index needs a snapshot, or more than one promise carries, to catch up.
    pub(crate) fn is_far_ahead_of(&self, commit_index: Index) -> bool {
        let (Limits { promise_entries, promise_bytes, .. }, own) =
            (self.options.limits, self.paxos.log().commit_index());
        let bytes = |index| Some(self.paxos.log().committed(Index(index).next())?.bytes().len());
        commit_index < own.minus(promise_entries as u64).max(self.paxos.log().base())
            || (commit_index.0..own.0).map(bytes).sum::<Option<usize>>().is_none_or(|bytes| bytes > promise_bytes)
    }

    fn start_pre_vote(&mut self, turn: &mut Turn) {
        let view = View { round: self.highest_round + 1, node: self.me };
        let me = NodeSet::only(self.me);
        self.role = Role::PreCandidate(PreCandidate { view, missing: me, replied: me });
        turn.note(Note::PreVoteStarted { view });
        turn.send(self.others(), PeerMessage::PreVote { view, commit_index: self.paxos.log().commit_index() });
        self.conclude_pre_vote(turn);
    }

    pub(crate) fn pre_vote_received(&mut self, turn: &mut Turn, from: NodeId, view: View, commit_index: Index) {
        if view.node != from {
            return turn.ignore(Ignored::Impostor);
        }
        if self.followed_leader == Some(from) {
            // The sender no longer leads, so bulk data from it no longer counts as contact with a leader.
            self.election.leader_resigned();
        }
        let missing_leader = self.misses_leader(turn.now) && turn.now >= self.promise_blocked_until(from);
        let is_far_ahead = missing_leader && self.can_lead(turn) && self.is_far_ahead_of(commit_index);
        if is_far_ahead
            && self.followed_leader.is_none_or(|_| self.election.is_leader_silent(turn.now))
            && !self.is_leader_or_candidate()
        {
            self.election.expire(turn.now);
        }
        let reply = PeerMessage::PreVoteReply { view, missing_leader, is_far_ahead, promised: self.paxos.promised() };
        turn.send(NodeSet::only(from), reply);
        let is_blocked_by_lease = turn.now < self.promise_blocked_until(from);
        self.progress.has_stopped_renewing |=
            is_blocked_by_lease && matches!(self.role, Role::Follower) && self.is_leader_stalled(turn.now);
    }

    /// Called for each heartbeat: records whether the leader makes progress. Returns whether this follower has stopped
    /// acknowledging that leader's heartbeats.
    pub(crate) fn has_given_up_leader(&mut self, turn: &Turn) -> bool {
        let next = (self.paxos.promised(), self.paxos.log().commit_index().next());
        let is_uncommitted =
            self.paxos.log().at(next.1).accepted.as_ref().is_some_and(|(view, _)| *view == self.paxos.promised());
        // A member whose own disk stalls never gives up its leader, because it cannot support another one.
        if next != self.progress.next || !is_uncommitted || self.is_disk_stalled(turn) {
            self.progress = LeaderProgress { next, ..LeaderProgress::new(turn.now) };
        }
        self.progress.has_stopped_renewing
    }

    /// Called before a proposal is stored. The wait for the next commit begins when the batch first arrives, which may
    /// be long after the last heartbeat.
    #[inline]
    pub(crate) fn start_stall_timer(&mut self, now: Time, view: View, index: Index) {
        let is_new = || self.paxos.log().at(index).accepted.as_ref().is_none_or(|(accepted, _)| *accepted != view);
        if (view, index) == self.progress.next && is_new() {
            self.progress.since = now;
        }
    }

    /// Called before the batch of an `Accept` is stored. Triggers an election if the message shows that the leader is
    /// stalled and does not hear this follower. Two retransmissions are needed as evidence, because the first may have
    /// crossed the acceptance in transit. A repeated `Delegate` is no evidence: the acceptance went to another
    /// delegate, not to the leader.
    #[inline]
    pub(crate) fn detect_unheard_acceptance(&mut self, turn: &Turn, from: NodeId, view: View, index: Index) {
        let is_stalled = (view, index) == self.progress.next && self.is_leader_stalled(turn.now);
        if is_stalled
            && from == view.node
            && index > self.paxos.log().commit_index()
            && !self.withheld.holds_acceptance(index)
            && mem::replace(&mut self.progress.was_retransmitted, true)
        {
            // Retransmissions are about one election timeout apart. So each one extends this deadline before it passes,
            // and the leader stays ignored until the retransmissions stop.
            self.progress.ignores_leader_until = turn.now + self.options.election_timeout.times(2);
            self.election.expire(turn.now);
        }
    }

    /// Whether the leader of `view` is ignored: its messages do not count as contact, and its heartbeats get no answer.
    #[inline]
    pub(crate) fn ignores_leader(&self, view: View, now: Time) -> bool {
        now < self.progress.ignores_leader_until && self.progress.next == (view, self.paxos.log().commit_index().next())
    }

    /// Whether the leader's next batch has stayed uncommitted for too long.
    fn is_leader_stalled(&self, now: Time) -> bool {
        self.election.is_leader_stalled(now, self.progress.since)
    }

    pub(crate) fn pre_vote_reply_received(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        view: View,
        (missing_leader, is_far_ahead): (bool, bool),
        promised: View,
    ) {
        self.highest_round = self.highest_round.max(promised.round);
        let Role::PreCandidate(pre_vote) = &mut self.role else {
            return turn.ignore(Ignored::Unasked);
        };
        if pre_vote.view != view {
            return turn.ignore(Ignored::Unasked);
        }
        if is_far_ahead && self.election.yields() {
            return self.become_follower(turn, StepDown::Overtaken);
        }
        if promised > view {
            // The peer has promised a higher view, so ask again with a view above it. The round grows each time, so
            // this terminates.
            return self.start_pre_vote(turn);
        }
        pre_vote.replied.insert(from);
        if missing_leader {
            pre_vote.missing.insert(from);
        }
        self.conclude_pre_vote(turn);
    }

    fn conclude_pre_vote(&mut self, turn: &mut Turn) {
        let Role::PreCandidate(pre_vote) = &self.role else { return };
        let quorums = self.paxos.configuration().quorums();
        if quorums.has_phase1_quorum(pre_vote.missing) && quorums.has_phase2_quorum(pre_vote.replied) {
            self.campaign(turn, pre_vote.view);
        }
    }

    /// Whether this node counts the leader as missing. A leader counts itself as missing when no phase 2 quorum
    /// answers it.
    pub(crate) fn misses_leader(&self, now: Time) -> bool {
        match &self.role {
            Role::Leader(leader) => !self.has_followers(leader, now),
            Role::Candidate(_) | Role::PreCandidate(_) => true,
            Role::Follower => {
                self.followed_leader.is_none() || self.election.is_leader_silent(now) || self.is_leader_stalled(now)
            }
        }
    }

    // ---- Phase 1, the candidate.

    /// Promises `view`, which this node owns, and asks peers for promises once its own promise is durable.
    pub(crate) fn campaign(&mut self, turn: &mut Turn, view: View) {
        assert!(
            turn.now >= self.promise_blocked_until(self.me),
            "no candidacy begins while another leader may hold a lease"
        );
        let campaign = self.paxos.campaign(turn, view);
        self.view_changed(turn);
        self.reads.confirm_again();
        self.index_requests.confirm_again();
        self.role = Role::Candidate(Candidate { view, omitted: Omitted::default(), since: turn.now });
        self.extend_candidacy(turn);
        self.withheld.push(turn.journal, campaign.map(Effect::Candidacy));
    }

    /// Restarts the timeout of a candidacy: this node's own, or the one to which it has promised.
    pub(crate) fn extend_candidacy(&mut self, turn: &mut Turn) {
        self.election.candidacy_advanced(turn);
    }

    /// Called when this node's candidacy, if it has one, times out or is preempted.
    pub(crate) fn count_failed_candidacy(&mut self, now: Time) {
        if let Role::Candidate(candidate) = &self.role {
            self.election.candidacy_failed(now.since(candidate.since));
        }
    }

    pub(crate) fn candidacy_durable(&mut self, turn: &mut Turn, campaign: Campaign) {
        let Some(from) = self.paxos.prepare(turn, campaign) else { return };
        self.election.promise_synced(turn.now);
        turn.send(self.others(), prepare(&self.paxos, from));
        self.conclude_promises(turn);
    }

    /// Retransmits `Prepare` to peers whose answer is not complete.
    pub(crate) fn retry_promises(&mut self, turn: &mut Turn) {
        for peer in self.others().iter() {
            if let Some(from) = self.paxos.unreported(peer) {
                turn.send(NodeSet::only(peer), prepare(&self.paxos, from));
            }
        }
        self.retry_omitted(turn);
    }

    pub(crate) fn promise_received(&mut self, turn: &mut Turn, from: NodeId, promise: Promise) {
        let storable_until = self.paxos.log().last().plus(self.options.limits.log_gap_entries as u64);
        let view = promise.view;
        if !self.paxos.collects(view) {
            return turn.ignore(Ignored::Unasked);
        }
        if turn.at_limit(Limit::LogGapEntries, promise.end > storable_until) {
            // This node is too far behind to lead. If it stayed a candidate, each repeated `Prepare` would keep the
            // others from campaigning.
            if promise.commit_index > self.paxos.log().commit_index() {
                self.paxos.note_chosen(promise.commit_index);
                self.become_follower(turn, StepDown::Overtaken);
                self.fetch_if_missing(turn, from);
            }
            return turn.ignore(Ignored::OutOfRange);
        }
        if let Err(why) = self.paxos.collect(from, promise) {
            return turn.ignore(why);
        }
        let Some(next) = self.paxos.unreported(from) else { return self.conclude_promises(turn) };
        turn.send(NodeSet::only(from), prepare(&self.paxos, next));
        // A long promise may take more round trips than fit into an election timeout. Send an empty request as a
        // keep-alive to the members whose promises are complete, so that they do not start an election.
        let finished = self.others().iter().filter(|peer| self.paxos.unreported(*peer).is_none());
        turn.send_with(finished.collect(), || PeerMessage::BatchesAsk { view, wanted: Vec::new() });
        self.extend_candidacy(turn);
    }

    /// Becomes the leader if the answers so far decide every index.
    pub(crate) fn conclude_promises(&mut self, turn: &mut Turn) {
        match self.paxos.lead(turn, &self.fetched_batches) {
            Outcome::Wait => {}
            Outcome::Install(node) => self.fetch_if_missing(turn, node),
            Outcome::Fetch(wanted) => self.fetch_omitted(turn, wanted),
            Outcome::Elected(voters) => {
                let is_followed = self.paxos.configuration().quorums().has_phase2_quorum(voters);
                self.role = Role::Leader(Box::new(Leader::new(self.paxos.promised(), is_followed, turn.now)));
                self.followed_leader = Some(self.me);
                self.end_election();
                self.reset_comparisons();
                self.propose_recovered_range(turn);
                self.heartbeat_due(turn);
            }
        }
    }

    /// Proposes more of the recovered range, within the window of W indexes. So a leader that proposes index j knows
    /// every batch up to j - W (H9).
    pub(crate) fn propose_recovered_range(&mut self, turn: &mut Turn) {
        while let Some(RecoveredBatch { batch, is_chosen }) = self.paxos.next_recovered()
            && self.paxos.may_propose()
            && !self.awaits_followers(turn.now)
        {
            if !is_chosen {
                self.propose(turn, batch.clone(), None);
                continue;
            }
            // Followers that lack the batch fetch it once the commit index has passed its index.
            match self.paxos.commit_recovered(turn) {
                Ok(tally) => self.role.leader_mut().proposals.push(Flight::new(tally, turn.now, self.me, None)),
                Err(Diverged(index)) => {
                    self.become_follower(turn, StepDown::Overtaken);
                    return self.stop_with_fault(Fault::Divergence { index });
                }
            }
        }
    }

    /// Whether the leader must delay the rest of the recovered range, because [`UNFOLLOWED_WINDOW`] batches are in
    /// flight and no phase 2 quorum is known to follow it.
    ///
    /// If the phase 1 quorum that elected a leader contains no phase 2 quorum, the leader may step down before the
    /// promises of a phase 2 quorum are durable. Without this limit, the promise to the next leader would then queue
    /// behind this leader's proposals on every disk. That could repeat forever (livelock).
    fn awaits_followers(&self, now: Time) -> bool {
        let leader = self.role.leader();
        self.paxos.next_index() > self.paxos.log().commit_index().plus(UNFOLLOWED_WINDOW)
            && !leader.was_elected_by_phase2_quorum
            && !self.is_acknowledged(leader, now)
    }

    // ---- Phase 1, the acceptor.

    pub(crate) fn prepare_received(&mut self, turn: &mut Turn, from: NodeId, view: View, first: Index) {
        if view.node != from {
            return turn.ignore(Ignored::Impostor);
        }
        if first == Index::ZERO {
            return turn.ignore(Ignored::OutOfRange);
        }
        if view < self.paxos.promised() {
            let promised = self.paxos.promised();
            return turn.send(NodeSet::only(from), PeerMessage::Reject { view, promised });
        }
        if view > self.paxos.promised() && turn.now < self.promise_blocked_until(from) {
            return turn.ignore(Ignored::Leased);
        }
        if let Role::Leader(leader) = &self.role
            && view > self.paxos.promised()
            && self.has_followers(leader, turn.now)
        {
            // The sender's pre-vote is outdated: it ran long ago, or before the members had heard from this leader. If
            // this leader promised, it would depose itself although it is healthy.
            return self.higher_promise_seen(turn, view);
        }
        self.adopt_view(turn, view, None);
        if self.is_withheld_queue_full(turn) {
            return turn.ignore(Ignored::NotRunning);
        }
        let (Limits { promise_entries, promise_bytes, .. }, mut bytes) = (self.options.limits, 0);
        let (promise, has_more) = self.paxos.report(view, first, promise_entries, |batch| {
            let omits = batch.is_large() || bytes >= promise_bytes;
            bytes += if omits { 0 } else { batch.bytes().len() };
            omits
        });
        turn.at_limit(Limit::PromiseBytes, bytes >= promise_bytes);
        if turn.at_limit(Limit::PromiseEntries, has_more) {
            // The candidate is alive and will ask for the next chunk, so do not start an election meanwhile.
            self.extend_candidacy(turn);
        }
        let send = |promise| Effect::Send { to: from, message: Box::new(PeerMessage::Promise(Box::new(promise))) };
        self.withheld.push(turn.journal, promise.map(send));
    }

    pub(crate) fn reject_received(&mut self, turn: &mut Turn, from: NodeId, view: View, promised: View) {
        self.highest_round = self.highest_round.max(promised.round);
        if view != self.paxos.promised() || promised <= view {
            return turn.ignore(Ignored::OldView);
        }
        match &self.role {
            Role::Leader(_) => {
                self.higher_promise_seen(turn, promised);
                if let Role::Leader(leader) = &mut self.role {
                    // The leader has not moved to a higher view, so stop counting the sender as a follower.
                    leader.acks.remove(&from);
                }
            }
            Role::Candidate(_) => {
                self.count_failed_candidacy(turn.now);
                self.become_follower(turn, StepDown::HigherPromise);
                // The holder of the higher promise may be about to lead.
                self.extend_candidacy(turn);
            }
            Role::Follower | Role::PreCandidate(_) => turn.ignore(Ignored::Unasked),
        }
    }

    /// A leader that learns of a higher promise moves to a view above it, by a full phase 1, at most once per election
    /// timeout. It does so only if a phase 2 quorum has recently acknowledged its heartbeats. A leader that was elected
    /// by delayed promises may already have lost its followers, and then must not move. Without this condition two
    /// leaders would depose each other for ever.
    pub(crate) fn higher_promise_seen(&mut self, turn: &mut Turn, promised: View) {
        self.highest_round = self.highest_round.max(promised.round);
        let Role::Leader(leader) = &self.role else { return };
        let renewed_recently = self.renewed_at.is_some_and(|at| turn.now.since(at) < self.timeout());
        // With a stalled disk the leader cannot make a new view durable. If it tried, it would only stop leading.
        if renewed_recently || !self.is_acknowledged(leader, turn.now) || self.is_disk_stalled(turn) || !self.may_vote()
        {
            return turn.ignore(Ignored::Duplicate);
        }
        self.renewed_at = Some(turn.now);
        turn.note(Note::SteppedDown { view: leader.view, why: StepDown::Renewed });
        self.abort_requested_transfer(turn);
        let view = View { round: self.highest_round + 1, node: self.me };
        // Requests already proposed keep their indexes and their clients: recovery proposes them again.
        self.campaign(turn, view);
    }
}

fn prepare(paxos: &Paxos, from: Index) -> PeerMessage {
    PeerMessage::Prepare { view: paxos.promised(), from, prefix: paxos.log().prefix() }
}
