//! Elections: when a leader counts as gone, who campaigns next, and when a leader steps down.
//!
//! [`Election`] owns the election timer, the evidence that the leader has failed, and any leadership transfer in
//! progress. The handlers call [`crate::paxos`] to campaign, to promise, to lead or to resign. That is safe at any
//! time, except while a [lease](super::reads::lease) forbids it.
//!
//! # The pre-vote (`PreVote`)
//! A member counts its leader as *missing* if it believes that the leader has failed. A pre-vote changes no state. It
//! results in a candidacy only if two conditions hold. First, the repliers that also count their leader as missing
//! contain a phase 1 quorum, so a partly connected node cannot depose a healthy leader. Second, the repliers as a whole
//! contain a phase 2 quorum, so a node that could not commit anything does not become the leader.
//!
//! # When a member is far behind
//! Unlike in Raft, a member with a short log can collect promises. But it must catch up before it leads, and that takes
//! longer the more data it lacks. So a pre-vote carries the commit index. A member that is far ahead and can lead says
//! so in its reply, and starts its own pre-vote. The first member then yields. It does so only once until there is a
//! leader, because the other member may fail.
//!
//! # After a leader has stepped down because of its disk
//! A slow disk may store a promise in time, and then lag again. So that member *gives way* to the others: for a while,
//! it does not campaign even if it wins a pre-vote. It still sends pre-votes, so that its former followers stop
//! counting its bulk data as contact with a leader.

mod backoff;
pub(super) mod eligibility;
pub(crate) mod failures;
mod heartbeats;
pub(super) mod phase1;
pub(super) mod timer;
pub(super) mod transfer;

use super::{
    Replica,
    member::{Member, PreCandidate, Role},
    membership::learners::report_status,
    step_context::StepContext,
};
use crate::{
    ids::{Index, NodeId, NodeSet, View},
    interface::{Ignored, NodeEvent, StepDown},
    message::PeerMessage,
    options::Options,
    time::Time,
};
use backoff::HandoverBackoff;
use core::mem;
use eligibility::can_lead;
use failures::LeaderProgress;
use rand_chacha::ChaCha8Rng;
use timer::{ElectionEvent, ElectionTimer};
use transfer::Handover;

/// For how many response timeouts a member gives way. Up to two pass before its first pre-vote, and up to two more
/// while the followers wait after that. Then the member may campaign again, because the others may be unable to lead.
const ABSTAIN_TIMEOUTS: u64 = 4;

#[derive(Clone, Debug)]
pub(crate) struct Election {
    timer: ElectionTimer,
    leader_progress: LeaderProgress,
    /// The latest view that has proposed a batch at an index where this member has committed a different one.
    conflicting_view: Option<View>,
    /// The highest round of any view seen in a message. The next candidacy uses the round after it.
    highest_round: u64,
    /// Whether this member has yielded to a member that is far ahead, since there last was a leader.
    has_yielded: bool,
    /// Until this time, or until there is a leader, this member leaves elections to members with faster disks.
    abstains_until: Time,
    /// When this leader last renewed its leadership by campaigning for a higher view.
    renewed_at: Option<Time>,
    handover: Option<Handover>,
    handover_backoff: HandoverBackoff,
}

impl Election {
    pub(super) fn new(options: &Options, promised: View, now: Time, rng: &mut ChaCha8Rng) -> Self {
        let timer = ElectionTimer::new(options, now, rng);
        let progress = LeaderProgress::new(now);
        Self {
            timer,
            leader_progress: progress,
            conflicting_view: None,
            highest_round: promised.round,
            has_yielded: false,
            abstains_until: Time::ZERO,
            renewed_at: None,
            handover: None,
            handover_backoff: HandoverBackoff::new(options.durations.handover_wait),
        }
    }

    #[inline]
    pub(super) fn observe(&mut self, context: &mut StepContext, evidence: ElectionEvent) {
        if evidence == ElectionEvent::ElectionEnded {
            self.has_yielded = false;
            self.abstains_until = Time::ZERO;
        }
        self.timer.observe(context.now, context.rng, evidence);
    }

    #[inline(always)]
    pub(super) fn deadline(&self, member: &Member) -> Time {
        self.timer.deadline(member.response_timeout(), member.vote_timeout(), member.followed_leader.is_some())
    }

    /// Resets the handover backoff, because a new epoch may bring new roles and new disks.
    pub(super) fn enter_epoch(&mut self, options: &Options) {
        self.handover_backoff = HandoverBackoff::new(options.durations.handover_wait);
    }

    pub(super) fn observe_view(&mut self, view: View) {
        self.highest_round = self.highest_round.max(view.round);
    }

    fn abstain_from_elections(&mut self, member: &Member, now: Time) {
        self.abstains_until = now + member.response_timeout().times(ABSTAIN_TIMEOUTS);
    }

    fn abstains_from_elections(&self, now: Time) -> bool {
        now < self.abstains_until
    }

    fn next_view(&self, member: &Member) -> View {
        View { round: self.highest_round + 1, node: member.id }
    }
}

impl Replica {
    /// Handles the election timer: the leader seems to be gone, or the last attempt has failed.
    pub(super) fn on_election_timer(&mut self, context: &mut StepContext) {
        if let Role::Candidate(_) = self.member.paxos.role() {
            self.election.count_failed_candidacy(context, &self.member, self.member.paxos.role());
            self.become_follower(context, StepDown::TimedOut);
        }
        self.election.observe(context, ElectionEvent::WaitBegan);
        // Clients must not be referred to a leader that has gone silent.
        self.member.followed_leader = None;
        let blocked_until = self.reads.promise_blocked_until(&self.member, self.member.id);
        if context.now < blocked_until {
            return self.election.observe(context, ElectionEvent::LeasedUntil(blocked_until));
        }
        if can_lead(context, &self.member, &self.catch_up) {
            self.start_pre_vote(context);
        } else if self.member.votes() {
            // This member sends no pre-vote, which would have told the others about this epoch. So it reports its
            // status instead, because the members that can lead may not have entered the epoch yet.
            report_status(context, &self.member, self.member.other_members());
        }
    }

    fn start_pre_vote(&mut self, context: &mut StepContext) {
        let view = self.election.next_view(&self.member);
        let me = NodeSet::only(self.member.id);
        self.member.paxos.begin_pre_vote(PreCandidate { view, missing: me, replied: me });
        context.emit_event(NodeEvent::PreVoteStarted { view });
        context
            .send(self.member.other_members(), PeerMessage::PreVote { view, commit_index: self.member.commit_index() });
        self.campaign_if_pre_vote_won(context);
    }

    pub(super) fn pre_vote_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        view: View,
        commit_index: Index,
    ) {
        if view.node != from {
            return context.ignore(Ignored::Impostor);
        }
        if !self.confirmation.may_vote_for(&self.member, from) {
            return context.ignore(Ignored::Incomplete);
        }
        if self.member.followed_leader == Some(from) {
            self.election.observe(context, ElectionEvent::LeaderResigned);
        }
        let Self { member, election, catch_up, reads, .. } = self;
        let is_leased = context.now < reads.promise_blocked_until(member, from);
        let missing_leader = election.is_leader_missing(member, context.now) && !is_leased;
        let would_lead =
            missing_leader && can_lead(context, member, catch_up) && !election.abstains_from_elections(context.now);
        let is_far_ahead = would_lead && member.is_far_ahead_of(commit_index);
        let is_silent = election.timer.is_leader_silent(context.now, member.response_timeout());
        if is_far_ahead && (member.followed_leader.is_none() || is_silent) && !member.is_leader_or_candidate() {
            election.observe(context, ElectionEvent::NoLeader);
        }
        let promised = member.promised();
        context.send_to(from, PeerMessage::PreVoteReply { view, missing_leader, is_far_ahead, promised });
        election.leader_progress.has_stopped_acknowledging |= is_leased
            && matches!(member.paxos.role(), Role::Follower)
            && election.is_leader_stalled(member, context.now);
    }

    pub(super) fn pre_vote_reply_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        view: View,
        (missing_leader, is_far_ahead): (bool, bool),
        promised: View,
    ) {
        self.election.observe_view(promised);
        let Some(pre_vote) = self.member.paxos.pre_candidate_mut() else {
            return context.ignore(Ignored::Unsolicited);
        };
        if pre_vote.view != view {
            return context.ignore(Ignored::Unsolicited);
        }
        if is_far_ahead && !mem::replace(&mut self.election.has_yielded, true) {
            return self.become_follower(context, StepDown::Overtaken);
        }
        if promised > view {
            // The peer has promised a higher view, so repeat the pre-vote with a view above it. The round grows each
            // time, so this terminates.
            return self.start_pre_vote(context);
        }
        pre_vote.replied.insert(from);
        if missing_leader {
            pre_vote.missing.insert(from);
        }
        self.campaign_if_pre_vote_won(context);
    }

    /// Campaigns if the replies so far satisfy both conditions of the pre-vote.
    fn campaign_if_pre_vote_won(&mut self, context: &mut StepContext) {
        let Role::PreCandidate(pre_vote) = self.member.paxos.role() else { return };
        let quorums = self.member.quorums();
        let has_won = quorums.has_phase1_quorum(pre_vote.missing) && quorums.has_phase2_quorum(pre_vote.replied);
        if has_won && !self.election.abstains_from_elections(context.now) {
            self.campaign(context, pre_vote.view);
        }
    }
}
