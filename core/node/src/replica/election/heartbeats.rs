//! Heartbeats (`Heartbeat`, `HeartbeatAck`). They show the followers that the leader is alive, and show the leader that
//! a quorum follows it. They also carry the commit index, confirm [reads](crate::replica::reads) and renew leases.
//!
//! # A busy leader
//! An `Accept` or a `Chosen` shows as well that the leader is alive, and what is committed. So after it has sent one of
//! them to all followers, a leader postpones its next heartbeat, up to [a limit](Member::heartbeat_gap_max). It does
//! not if an acknowledgement is overdue, or if it needs heartbeats for a read, a lease or a learner.
//!
//! That is safe, because a postponed heartbeat has the effect of a lost one. Followers still hear from the leader once
//! per interval. The leader hears from them less often, so it [waits longer](Member::excused_silence) before it
//! steps down. It does not resist a candidate for longer.

use super::failures::{is_acknowledged_within, is_disk_lagging, is_disk_stalled};
use crate::{
    ids::{Index, NodeId, View},
    interface::{Ignored, StepDown},
    message::PeerMessage,
    options::Delegate,
    paxos::{AfterSync, LeaderCommit},
    replica::{
        Replica,
        leader::Leader,
        member::Member,
        peers::table::FollowerState,
        step_context::{Effect, StepContext},
    },
    time::Time,
};
use alloc::boxed::Box;

impl Replica {
    /// Sends the regular heartbeat. A leader with a stalled disk, or without a phase 2 quorum of followers, steps down
    /// instead. Heartbeats that are started for reads do not postpone the regular heartbeat. Otherwise a steady
    /// stream of reads would prevent these checks. Also called when the disk stops or resumes accepting writes.
    pub(crate) fn on_heartbeat_timer(&mut self, context: &mut StepContext) {
        let is_stalled = is_disk_stalled(context, &self.member, &self.catch_up);
        let commit_index = self.member.commit_index();
        if is_stalled && self.withheld_effects.holds_acceptance(commit_index)
            || is_disk_lagging(context, &self.member, &self.requests, &self.withheld_effects)
        {
            self.election.abstain_from_elections(&self.member, context.now);
            return self.become_follower(context, StepDown::DiskStalled);
        }
        let is_alone = self.member.voters().without(self.member.id).is_empty();
        let Some(leader) = self.member.paxos.leader() else { return };
        let next_index = leader.next_index();
        let is_idle = self.member.paxos.has_recovered() && next_index <= commit_index.next();
        let interval = self.member.options.heartbeat_for(self.member.paxos.configuration());
        let Some(leader) = self.member.paxos.leader_mut() else { return };
        leader.next_heartbeat_at = context.now + interval;
        leader.is_disk_stalled = is_stalled;
        if is_idle && !is_stalled {
            leader.clock.advance(context.now);
        }
        if is_idle && is_stalled && !is_alone {
            leader.control.fill_until(next_index);
        }
        // A learner cannot tell an empty log from one whose commit index it has not learned yet. So it serves no data
        // until it has applied an entry.
        if !self.member.links.learner_ids().is_empty() {
            leader.control.fill_until(Index(1));
        }
        let Some(leader) = self.member.paxos.leader() else { return };
        let silence_max = self.member.response_timeout() + self.member.excused_silence(context.now);
        if !self.election.has_follower_quorum(&self.member, leader, context.now)
            && !is_acknowledged_within(&self.member, silence_max, context.now)
        {
            return self.become_follower(context, StepDown::NoQuorum);
        }
        let due_at = heartbeat_due_at(&self.member, leader, self.replication.broadcast_at, context.now);
        if due_at <= context.now || self.reads.awaits_confirmation() {
            self.send_heartbeat(context);
        } else if let Some(leader) = self.member.paxos.leader_mut() {
            leader.next_heartbeat_at = due_at;
            leader.heartbeat_postponed_at = Some(context.now);
        }
        self.hand_over_to_better_role(context);
    }

    /// Starts a heartbeat, which also confirms every read that has arrived by now.
    pub(crate) fn send_heartbeat(&mut self, context: &mut StepContext) {
        let commit_index = self.member.paxos.advertised_commit_index();
        let others = self.member.other_members();
        let Some(leader) = self.member.paxos.leader_mut() else { return };
        leader.last_heartbeat += 1;
        leader.heartbeat_sent_at = context.now;
        let view = leader.view;
        let number = leader.last_heartbeat;
        self.member.peers.heartbeat_sent(others, number, context.now);
        let Some(leader) = self.member.paxos.leader() else { return };
        self.reads.confirm_by_heartbeat(context, &self.member, leader, number);
        context.send(
            others.union(self.member.links.learner_ids()),
            PeerMessage::Heartbeat { view, number, commit_index, prefix: self.member.log().prefix() },
        );
        self.reads.confirm_acknowledged(context, &self.member, leader);
    }

    pub(crate) fn heartbeat_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        commit: LeaderCommit,
        number: u64,
    ) {
        let view = commit.view();
        if view.node != from {
            return context.ignore(Ignored::Impostor);
        }
        if view < self.member.promised() {
            return context.send_to(from, PeerMessage::Reject { view, promised: self.member.promised() });
        }
        if self.election.ignores_leader(&self.member, view, context.now) {
            return self.learn_commit_index(context, commit);
        }
        self.adopt_view(context, view, Some(view.node));
        self.election.handover_backoff.observe_leader(context.now, from, self.member.role_of(from));
        if self.election.track_leader_progress(context, &self.member, &self.catch_up, commit.commit_index()) {
            return self.learn_commit_index(context, commit);
        }
        assert!(
            view == self.member.promised(),
            "no_higher_promise, is_promised: only the promised view is acknowledged"
        );
        self.reads.grant(from, context.now);
        self.learn_commit_index(context, commit);
        if self.member.paxos.is_promise_durable(context.journal) {
            self.report_digest(context, from);
            let message = self.heartbeat_ack(context, view, number);
            context.send_to(from, message);
        } else if !self.withheld_effects.is_full(context, &self.member) {
            let effect = Effect::AcknowledgeHeartbeat { view, number };
            self.withheld_effects.push(context.journal, AfterSync::new(effect));
        }
    }

    /// The acknowledgement of a heartbeat. It describes this member as it is now, so it must be sent at once. While an
    /// acknowledgement waits for the disk, the member may lose its state, and must then no longer offer to lead.
    pub(crate) fn heartbeat_ack(&self, context: &StepContext, view: View, number: u64) -> PeerMessage {
        let lacks_state = self.catch_up.lacks_state(&self.member);
        let prefix = self.member.log().prefix();
        let incomplete_until = if lacks_state { Some(Index::ZERO) } else { self.member.paxos.incomplete_until() };
        let checkpoint = self.peer_evidence.checkpoint().map(Box::new);
        let can_lead = self.can_take_over(context, view.node);
        PeerMessage::HeartbeatAck { view, number, incomplete_until, can_lead, checkpoint, prefix }
    }

    pub(crate) fn heartbeat_acked(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        view: View,
        number: u64,
        (incomplete_until, can_lead): (Option<Index>, bool),
        checkpoint: Option<(Index, u64)>,
    ) {
        let commit_index = self.member.commit_index();
        let window_end = commit_index.plus(self.member.paxos.configuration().window());
        let Some(leader) = self.member.paxos.leader().filter(|leader| leader.view == view) else {
            return context.ignore(Ignored::OldView);
        };
        // If the follower has committed more than this leader can have, another leader committed those entries. That
        // may even have been an earlier leader, if an old copy of a data directory hid its entries from this election.
        // Unless this leader steps down, the follower would forever confirm stale reads and accept nothing.
        let has_delegates = self.member.options.delegate != Delegate::None;
        let committable = if has_delegates { leader.next_index().minus(1) } else { commit_index };
        let has_recovered = self.member.paxos.has_recovered();
        let Some(leader) = self.member.paxos.leader_mut() else { return };
        if number > leader.last_heartbeat {
            return context.ignore(Ignored::Unsolicited);
        }
        if self.member.peers.commit_index(from) > committable && has_recovered {
            return self.become_follower(context, StepDown::Overtaken);
        }
        let latest = leader.acks.entry(from).or_default();
        *latest = number.max(*latest);
        let state = (number == *latest).then_some(FollowerState {
            needs_snapshot: incomplete_until == Some(Index::ZERO),
            is_repairing: incomplete_until.is_some(),
            can_lead,
        });
        if let Some(until) = incomplete_until {
            leader.control.fill_until(until.min(window_end));
        }
        self.member.record_heartbeat_ack(from, number, state, context.now);
        self.compare_state_hash(context, from, checkpoint);
        self.compare_digest(context, from);
        if let Some(leader) = self.member.paxos.leader() {
            self.reads.confirm_acknowledged(context, &self.member, leader);
        }
    }
}

/// When the regular heartbeat has to be sent. `broadcast_at` is when the leader last sent a proposal or a commit to all
/// followers.
fn heartbeat_due_at(member: &Member, leader: &Leader, broadcast_at: Option<Time>, now: Time) -> Time {
    let gap_max = member.heartbeat_gap_max();
    let may_postpone = || {
        gap_max > member.options.heartbeat
            && member.options.explicit_commit
            && member.paxos.has_recovered()
            && member.paxos.configuration().lease().is_none()
            && member.links.learner_ids().is_empty()
            && !member.has_overdue_heartbeat(now)
    };
    let postponed = |time: Time| (time + member.options.heartbeat).min(leader.heartbeat_sent_at + gap_max);
    broadcast_at.map(postponed).filter(|due_at| *due_at > now && may_postpone()).unwrap_or(now)
}
