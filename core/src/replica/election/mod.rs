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
    turn::{Effect, Turn},
};
use crate::{
    ids::{Index, NodeId, NodeSet, View},
    interface::{Ignored, Learned, Note, StepDown},
    journal::Record,
    limits::{Limit, Limits},
    message::{PeerMessage, Promise},
    paxos::choice::{Answer, Decision, RequiredReports, decide, rules_out_later_entries},
    time::Time,
};
use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};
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
    /// Whether this node's own promise of the view is durable. `Prepare` is sent only then.
    is_durable: bool,
    /// First index that `Prepare` asks about.
    from: Index,
    /// Every index up to this one was known to be chosen before `Prepare` was sent.
    known_chosen: Index,
    answers: BTreeMap<NodeId, Answer>,
    pub(crate) omitted: Omitted,
    since: Time,
}

impl Candidate {
    /// Whether `peer` has not promised yet, and the candidacy began no earlier than `after`. Such a promise may take
    /// long, because in a new epoch a member promises only once it has fetched all entries of the old epoch.
    pub(crate) fn awaits(&self, peer: NodeId, after: Time) -> bool {
        self.since >= after && !self.answers.contains_key(&peer)
    }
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
        !self.is_disk_stalled(turn) && self.may_campaign()
    }

    /// Whether a member with this commit index needs a snapshot, or more than one promise carries, to catch up.
    pub(crate) fn is_far_ahead_of(&self, commit_index: Index) -> bool {
        let (Limits { promise_entries, promise_bytes, .. }, own) = (self.options.limits, self.log.commit_index());
        let bytes = |index| Some(self.log.committed(Index(index).next())?.bytes().len());
        commit_index < own.minus(promise_entries as u64).max(self.log.base())
            || (commit_index.0..own.0).map(bytes).sum::<Option<usize>>().is_none_or(|bytes| bytes > promise_bytes)
    }

    fn start_pre_vote(&mut self, turn: &mut Turn) {
        let view = View { round: self.highest_round + 1, node: self.me };
        let me = NodeSet::only(self.me);
        self.become_pre_candidate(PreCandidate { view, missing: me, replied: me });
        turn.note(Note::PreVoteStarted { view });
        turn.send(self.others(), PeerMessage::PreVote { view, commit_index: self.log.commit_index() });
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
        let reply = PeerMessage::PreVoteReply { view, missing_leader, is_far_ahead, promised: self.promised };
        turn.send(NodeSet::only(from), reply);
        let is_blocked_by_lease = turn.now < self.promise_blocked_until(from);
        self.progress.has_stopped_renewing |=
            is_blocked_by_lease && matches!(self.role, Role::Follower) && self.is_leader_stalled(turn.now);
    }

    /// Called for each heartbeat: records whether the leader makes progress. Returns whether this follower has stopped
    /// acknowledging that leader's heartbeats.
    pub(crate) fn has_given_up_leader(&mut self, turn: &Turn) -> bool {
        let next = (self.promised, self.log.commit_index().next());
        let is_uncommitted = self.log.at(next.1).accepted.as_ref().is_some_and(|(view, _)| *view == self.promised);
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
        let is_new = || self.log.at(index).accepted.as_ref().is_none_or(|(accepted, _)| *accepted != view);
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
            && index > self.log.commit_index()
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
        now < self.progress.ignores_leader_until && self.progress.next == (view, self.log.commit_index().next())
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
        let quorums = self.configuration.quorums();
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
        assert!(view > self.promised, "a view is opened once, above every promise");
        assert!(
            turn.now >= self.promise_blocked_until(self.me),
            "no candidacy begins while another leader may hold a lease"
        );
        let from = self.log.commit_index().next();
        self.promise_view(turn, view);
        self.reads.confirm_again();
        self.index_requests.confirm_again();
        let known_chosen = self.commits.known_commit_index(&self.log);
        let (answers, omitted) = (BTreeMap::new(), Omitted::default());
        self.become_candidate(Candidate {
            view,
            is_durable: false,
            from,
            known_chosen,
            answers,
            omitted,
            since: turn.now,
        });
        self.extend_candidacy(turn);
        self.withheld.push(turn.journal, || Effect::Candidacy { view });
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

    pub(crate) fn candidacy_durable(&mut self, turn: &mut Turn, view: View) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        if candidate.view != view {
            return;
        }
        candidate.is_durable = true;
        let from = candidate.from;
        self.election.promise_synced(turn.now);
        turn.note(Note::Candidate { view });
        turn.send(self.others(), PeerMessage::Prepare { view, from, prefix: self.log.prefix() });
        self.conclude_promises(turn);
    }

    /// Retransmits `Prepare` to peers whose answer is not complete.
    pub(crate) fn retry_promises(&mut self, turn: &mut Turn) {
        let Role::Candidate(candidate) = &self.role else { return };
        if !candidate.is_durable {
            return;
        }
        for peer in self.others().iter() {
            let answer = candidate.answers.get(&peer);
            if !answer.is_some_and(|answer| answer.complete) {
                let from = answer.map_or(candidate.from, |answer| answer.covered);
                turn.send(
                    NodeSet::only(peer),
                    PeerMessage::Prepare { view: candidate.view, from, prefix: self.log.prefix() },
                );
            }
        }
        self.retry_omitted(turn);
    }

    pub(crate) fn promise_received(&mut self, turn: &mut Turn, from: NodeId, promise: Promise) {
        let storable_until = self.log.last().plus(self.options.limits.log_gap_entries as u64);
        let Role::Candidate(candidate) = &mut self.role else {
            return turn.ignore(Ignored::Unasked);
        };
        if candidate.view != promise.view || !candidate.is_durable {
            return turn.ignore(Ignored::Unasked);
        }
        if turn.at_limit(Limit::LogGapEntries, promise.end > storable_until) {
            // This node is too far behind to lead. If it stayed a candidate, each repeated `Prepare` would keep the
            // others from campaigning.
            if promise.commit_index > self.log.commit_index() {
                self.commits.note_chosen(promise.commit_index);
                self.become_follower(turn, StepDown::Overtaken);
                self.fetch_if_missing(turn, from);
            }
            return turn.ignore(Ignored::OutOfRange);
        }
        let first = candidate.from;
        let answer = candidate.answers.entry(from).or_insert_with(|| Answer { covered: first, ..Answer::default() });
        if answer.complete || promise.from != answer.covered {
            return turn.ignore(Ignored::Duplicate);
        }
        let in_range = |index: Index| index >= promise.from && index < promise.to;
        if promise.to < promise.from || promise.entries.iter().any(|entry| !in_range(entry.index)) {
            return turn.ignore(Ignored::OutOfRange);
        }
        answer.covered = promise.to;
        answer.end = answer.end.max(promise.end);
        answer.commit_index = answer.commit_index.max(promise.commit_index);
        answer.compacted_through = answer.compacted_through.max(promise.compacted_through);
        answer.lost_through = answer.lost_through.max(promise.lost_through);
        answer.entries.extend(promise.entries.into_iter().map(|entry| (entry.index, entry)));
        answer.complete = answer.covered >= answer.end;
        if answer.complete {
            self.conclude_promises(turn);
        } else {
            let prepare = PeerMessage::Prepare { view: promise.view, from: promise.to, prefix: self.log.prefix() };
            turn.send(NodeSet::only(from), prepare);
            // A long promise may take more round trips than fit into an election timeout. Send an empty request as a
            // keep-alive to the members whose promises are complete, so that they do not start an election.
            let finished = candidate.answers.iter().filter(|(_, answer)| answer.complete).map(|(node, _)| *node);
            turn.send_with(finished.collect(), || PeerMessage::BatchesAsk { view: promise.view, wanted: Vec::new() });
            self.extend_candidacy(turn);
        }
    }

    /// Records that `peer` has lost its service state, so that the candidate stops waiting for a snapshot from it.
    pub(crate) fn peer_has_lost_state(&mut self, turn: &mut Turn, peer: NodeId) {
        if let Role::Candidate(candidate) = &mut self.role
            && let Some(answer) = candidate.answers.get_mut(&peer)
        {
            answer.has_lost_state = true;
            self.conclude_promises(turn);
        }
    }

    /// Becomes the leader if the answers so far decide every index.
    pub(crate) fn conclude_promises(&mut self, turn: &mut Turn) {
        let Role::Candidate(candidate) = &self.role else { return };
        if !candidate.is_durable {
            return;
        }
        let (view, known_chosen) = (candidate.view, candidate.known_chosen);
        let mut answers = candidate.answers.clone();
        answers.insert(self.me, self.answer_from(self.log.commit_index().next()));
        let complete: NodeSet = answers.iter().filter(|(_, answer)| answer.complete).map(|(node, _)| *node).collect();
        let end = answers.values().filter(|answer| answer.complete).map(|answer| answer.end).max().expect("own answer");
        let quorums = self.configuration.quorums();
        if !quorums.has_phase1_quorum(complete) {
            return;
        }
        let required = RequiredReports::for_election(quorums);
        let (mut plan, mut wanted) = (VecDeque::new(), BTreeMap::new());
        let mut index = self.log.commit_index().next();
        while index < end {
            match decide(index, quorums, required, known_chosen, &answers, self.fetched_batches.get(&index)) {
                Decision::Wait => return,
                Decision::Install(node) => {
                    self.commits.note_chosen(answers[&node].compacted_through);
                    return self.fetch_if_missing(turn, node);
                }
                Decision::Fetch(digest, holders) => _ = wanted.insert(index, (digest, holders)),
                decision => plan.push_back((index, decision)),
            }
            index = index.next();
        }
        if !wanted.is_empty() {
            return self.fetch_omitted(turn, wanted);
        }
        if rules_out_later_entries(quorums, required, &answers) {
            self.start_leading(turn, view, plan, quorums.has_phase2_quorum(complete));
        }
    }

    /// This node's own answer to `Prepare`, with its entries from `first` on. The content is durable.
    pub fn answer_from(&self, first: Index) -> Answer {
        let end = self.log.last().next().max(first);
        let entries = (first.0..end.0).filter_map(|at| Some((Index(at), self.log.promise_entry(Index(at))?)));
        Answer {
            covered: end,
            end,
            compacted_through: self.log.base(),
            commit_index: self.commits.known_commit_index(&self.log),
            lost_through: self.lost_through(),
            has_lost_state: self.has_lost_state(),
            entries: entries.collect(),
            complete: true,
        }
    }

    /// Becomes the leader, and proposes the recovered range (the indexes in `plan`) again in the new view. New requests
    /// are proposed once that whole range is committed. `is_followed` says whether the members that promised contain a
    /// phase 2 quorum.
    fn start_leading(&mut self, turn: &mut Turn, view: View, plan: VecDeque<(Index, Decision)>, is_followed: bool) {
        let mut leader = Leader::new(view, self.log.commit_index().next(), plan, turn.now);
        leader.was_elected_by_phase2_quorum = is_followed;
        let recovered = leader.recovered_until;
        self.become_leader(leader);
        turn.note(Note::Leading { view, recovered });
        self.propose_recovered_range(turn);
        self.heartbeat_due(turn);
    }

    /// Proposes more of the recovered range, within the window of W indexes. So a leader that proposes index j knows
    /// every batch up to j - W (H9).
    pub(crate) fn propose_recovered_range(&mut self, turn: &mut Turn) {
        let Role::Leader(leader) = &mut self.role else { return };
        // The plan is moved out of `leader`, so that a nested call of this function does nothing.
        let mut plan = mem::take(&mut leader.recovery_plan);
        while self.window_has_room()
            && !self.awaits_followers(turn.now)
            && let Some(next) = plan.pop_front()
        {
            match next {
                (index, Decision::Committed(batch)) => {
                    // Followers that lack the batch fetch it once the commit index has passed its index.
                    self.learn_batch(turn, index, &batch, Learned::Recovered);
                    self.keep_recovered(turn.now, &batch);
                }
                (index, Decision::Propose(batch)) => self.propose_recovered(turn, index, batch),
                (_, Decision::Wait | Decision::Install(_) | Decision::Fetch(..)) => {
                    unreachable!("every index of a plan is decided")
                }
            }
        }
        let leader = self.role.leader_mut();
        leader.recovery_plan = plan;
    }

    /// Whether the leader must delay the rest of the recovered range, because [`UNFOLLOWED_WINDOW`] batches are in
    /// flight and no phase 2 quorum is known to follow it.
    ///
    /// If the phase 1 quorum that elected a leader contains no phase 2 quorum, the leader may step down before the
    /// promises of a phase 2 quorum are durable. Without this limit, the promise to the next leader would then queue
    /// behind this leader's proposals on every disk. That could repeat forever (livelock).
    fn awaits_followers(&self, now: Time) -> bool {
        let leader = self.role.leader();
        leader.window.next() > self.log.commit_index().plus(UNFOLLOWED_WINDOW)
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
        if view < self.promised {
            let promised = self.promised;
            return turn.send(NodeSet::only(from), PeerMessage::Reject { view, promised });
        }
        if view > self.promised && turn.now < self.promise_blocked_until(from) {
            return turn.ignore(Ignored::Leased);
        }
        if let Role::Leader(leader) = &self.role
            && view > self.promised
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
        let chunk = self.promise_chunk(turn, view, first);
        if turn.at_limit(Limit::PromiseEntries, chunk.to < chunk.end) {
            // The candidate is alive and will ask for the next chunk, so do not start an election meanwhile.
            self.extend_candidacy(turn);
        }
        let message = PeerMessage::Promise(Box::new(chunk));
        self.withheld.push(turn.journal, || Effect::Send { to: from, message: Box::new(message) });
    }

    fn promise_chunk(&self, turn: &mut Turn, view: View, from: Index) -> Promise {
        let end = self.log.last().next().max(from);
        let mut entries = Vec::new();
        let (mut bytes, limits) = (0, &self.options.limits);
        // Older indexes are covered by `compacted_through`.
        let mut to = from.max(self.log.first_reported()).min(end);
        while to < end && entries.len() < limits.promise_entries {
            if let Some(mut entry) = self.log.promise_entry(to) {
                let omitted = entry.accepted.take_if(|(_, batch)| batch.is_large() || bytes >= limits.promise_bytes);
                entry.omitted = omitted.map(|(view, batch)| (view, batch.digest())).or(entry.omitted);
                bytes += entry.accepted.as_ref().map_or(0, |(_, batch)| batch.bytes().len());
                entries.push(entry);
            }
            to = to.next();
        }
        turn.at_limit(Limit::PromiseBytes, bytes >= limits.promise_bytes);
        Promise {
            view,
            from,
            to,
            end,
            compacted_through: self.log.base(),
            commit_index: self.commits.known_commit_index(&self.log),
            lost_through: self.lost_through(),
            entries,
        }
    }

    pub(crate) fn reject_received(&mut self, turn: &mut Turn, from: NodeId, view: View, promised: View) {
        self.highest_round = self.highest_round.max(promised.round);
        if view != self.promised || promised <= view {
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

    /// Adds a committed batch to the log and to the journal.
    pub(crate) fn learn_batch(&mut self, turn: &mut Turn, index: Index, batch: &crate::batch::Batch, how: Learned) {
        let entry = self.log.at(index);
        let (was_unknown, certain) = (entry.unknown.is_some(), entry.certain);
        match self.log.learn(index, batch) {
            Err(diverged) => self.stop_on_divergence(diverged),
            Ok((false, _)) => {}
            Ok((true, new_batch)) => {
                if new_batch || was_unknown || !certain {
                    turn.journal.append(Record::Committed { index, batch: batch.clone() });
                }
                if was_unknown {
                    turn.note(Note::Repaired { index });
                }
                turn.note(Note::Committed { index, digest: batch.digest(), how });
            }
        }
    }
}
