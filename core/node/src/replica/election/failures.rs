//! Failure detection: when a follower counts its leader as gone, and when a leader must step down.
//!
//! # When a link breaks
//! A process that dies closes its links, and every peer notices at once. So a follower whose link to the leader breaks
//! waits only for the reconnect timeout: two heartbeats or a quarter of the election timeout, whichever is longer. That
//! is enough for a reconnect if only the link failed. Then the follower counts the leader as missing and starts a
//! pre-vote. Like an election timeout, a broken link does not prove that the leader has failed: the leader remains in
//! place until a phase 1 quorum counts it as missing. If the follower hears from the leader again, it resumes
//! following.
//!
//! # When a leader cannot commit
//! A leader keeps leading while a phase 2 quorum acknowledges its heartbeats, even if some disks of that quorum accept
//! no writes. Another leader could perhaps commit, but followers that receive heartbeats have no reason to count this
//! leader as missing. So a follower also counts its leader as missing once a batch that it has accepted stays
//! uncommitted for two vote timeouts. Such a leader is called *stalled*. A stall has no effect until another member
//! starts a pre-vote. Until then, the leader continues to serve reads. If the lease that the follower has granted to
//! the leader keeps the follower from supporting the pre-vote, the follower stops renewing the lease.
//!
//! In an asymmetric partition, a follower receives the leader's messages but its replies are lost. If such a follower
//! still gets retransmissions of the batch that stays uncommitted, the leader lacks its acceptance. So that follower
//! starts the pre-vote itself. The follower acknowledges no heartbeat until the batch is committed or the
//! retransmissions stop. With leases, such a pre-vote makes the other followers stop renewing as well. So the pre-vote
//! can stop a leader from serving reads even if no other member can be elected.
//!
//! # A leader that contradicts a committed batch
//! A follower that receives a proposal for an index at which it has committed a different batch ignores that leader for
//! the rest of its view. Normally a later view has committed that batch, so the leader is already deposed. The other
//! cause is an old copy of a data directory, which has hidden the batch from the election. The follower can never
//! accept the proposal, so its acknowledgements would keep a leader in office that may never commit again. Ignoring a
//! leader is always safe, because it has the same effect as lost messages. If the follower restarts, the next
//! retransmission shows the conflict again.
//!
//! # A leader whose disk stalls
//! The leader steps down if the others can commit without it. A committed entry that is not yet durable on the leader
//! proves that they can. If nothing is in flight, the leader proposes an empty batch to find out. If the others cannot
//! commit, because their disks are full or have failed too, no other member could lead either. So the leader stays: it
//! rejects writes and serves reads. Reads need no disk. The leader's view was durable before it led, and so were the
//! promises of the members that acknowledge its heartbeats. A member that restarts after losing its disk does not vote
//! (H12), so every phase 1 quorum still includes a member that remembers its promise.
//!
//! A slow disk must not count as stalled. So the time allowed for a write grows with its size, and with the
//! [pace](crate::replica::peers) of the fastest quorum. Within that time, the leader steps down only if its own disk
//! lags a vote timeout behind the disks of the other members.
//!
//! # Silence that is not a failure
//! Heartbeats may be queued behind bulk data. Such data does not prove that its sender still leads or follows, so it
//! counts as contact only for [`Member::bulk_grace_period`] after the last message that did prove it. Bulk data grants
//! no lease and confirms no read. A member is also silent while it executes a batch that touches millions of keys. All
//! members have that batch, so each estimates the execution time itself, and tolerates the silence of the others for
//! that long.

use super::{Election, timer::ElectionEvent};
use crate::{
    ids::{Index, NodeId, NodeSet, View},
    interface::Ignored,
    replica::{
        Replica,
        catch_up::CatchUp,
        flow::request_queue::RequestQueue,
        leader::Leader,
        member::{Member, Role},
        step_context::{StepContext, WithheldEffects},
    },
    time::{Nanos, Time},
};
use core::mem;

/// Tracks whether the batches of this follower's leader become committed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderProgress {
    /// The leader's view, and the uncommitted index whose commit this follower waits for.
    awaited_commit: (View, Index),
    /// When this follower began to wait for the commit of the batch that `awaited_commit` identifies. If the follower
    /// has not accepted such a batch, this is the time of the last heartbeat.
    since: Time,
    /// Whether this follower has stopped acknowledging heartbeats. It then no longer renews the leader's lease.
    pub(super) has_stopped_acknowledging: bool,
    /// Whether the stalled leader has retransmitted the batch of `awaited_commit` after this follower reported its
    /// acceptance.
    was_retransmitted: bool,
    /// Until this time the follower ignores its leader. Otherwise the leader's messages would cancel the pre-vote and
    /// renew the lease.
    ignores_leader_until: Time,
}

impl LeaderProgress {
    pub(super) fn new(since: Time) -> Self {
        Self { since, ..Self::default() }
    }
}

impl Election {
    /// Whether this node counts the leader as missing. A leader counts itself as missing when no phase 2 quorum
    /// responds to it.
    pub(crate) fn is_leader_missing(&self, member: &Member, now: Time) -> bool {
        match member.paxos.role() {
            Role::Leader(leader) => !self.has_follower_quorum(member, leader, now),
            Role::Candidate(_) | Role::PreCandidate(_) => true,
            Role::Follower => {
                member.followed_leader.is_none()
                    || self.timer.is_leader_silent(now, member.response_timeout())
                    || self.is_leader_stalled(member, now)
            }
        }
    }

    /// Whether the leader's next batch has stayed uncommitted for too long.
    pub(super) fn is_leader_stalled(&self, member: &Member, now: Time) -> bool {
        now.since(self.leader_progress.since.max(self.timer.busy_until())) >= member.vote_timeout().times(2)
    }

    /// Called for each heartbeat: records whether the leader makes progress. Returns whether this follower has stopped
    /// acknowledging that leader's heartbeats.
    pub(super) fn track_leader_progress(
        &mut self,
        context: &StepContext,
        member: &Member,
        catch_up: &CatchUp,
        leader_commit_index: Index,
    ) -> bool {
        let view = member.promised();
        let is_accepted = |index: &Index| member.log().acceptance(*index).is_some_and(|(accepted, _)| accepted == view);
        let mut awaited_index = member.commit_index().next();
        // A leader reports no commit index until it has recovered. So this follower may lack entries that the leader
        // has committed and does not propose again. The follower then waits for the first one that is proposed.
        if leader_commit_index == Index::ZERO {
            let mut uncommitted = (awaited_index.0..=member.log().last().0).map(Index);
            awaited_index = uncommitted.find(is_accepted).unwrap_or(awaited_index);
        }
        let next = (view, awaited_index);
        let is_uncommitted = is_accepted(&awaited_index);
        // A member whose own disk stalls never gives up on its leader, because it could not vote for another one.
        if next != self.leader_progress.awaited_commit || !is_uncommitted || is_disk_stalled(context, member, catch_up)
        {
            self.leader_progress = LeaderProgress { awaited_commit: next, ..LeaderProgress::new(context.now) };
        }
        self.leader_progress.has_stopped_acknowledging
    }

    /// Called before a proposal is stored. The wait for the next commit begins when the batch first arrives, which may
    /// be long after the last heartbeat.
    #[inline]
    pub(crate) fn start_stall_timer(&mut self, member: &Member, now: Time, view: View, index: Index) {
        let is_new = || member.log().at(index).accepted.as_ref().is_none_or(|(accepted, _)| *accepted != view);
        if (view, index) == self.leader_progress.awaited_commit && is_new() {
            self.leader_progress.since = now;
        }
    }

    /// Called before the batch of an `Accept` is stored. Triggers an election if the message shows that the leader is
    /// stalled and does not receive this follower's messages. Two retransmissions are needed as evidence, because the
    /// first may have crossed the acceptance in transit. A repeated `Delegate` is no evidence, because the acceptance
    /// went to another delegate, not to the leader.
    #[inline]
    pub(crate) fn detect_lost_acceptance(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        withheld: &WithheldEffects,
        from: NodeId,
        view: View,
        index: Index,
    ) {
        let is_stalled =
            (view, index) == self.leader_progress.awaited_commit && self.is_leader_stalled(member, context.now);
        if is_stalled
            && from == view.node
            && index > member.commit_index()
            && !withheld.holds_acceptance(index)
            && mem::replace(&mut self.leader_progress.was_retransmitted, true)
        {
            // Retransmissions are about one election timeout apart. So each one extends this deadline before it passes,
            // and the leader stays ignored until the retransmissions stop.
            self.leader_progress.ignores_leader_until = context.now + member.options.election_timeout.times(2);
            self.observe(context, ElectionEvent::NoLeader);
        }
    }

    /// Records that `view` has proposed a batch at an index where this member has committed a different one.
    pub(crate) fn record_conflict(&mut self, view: View) {
        self.conflicting_view = Some(view);
    }

    /// Whether the leader of `view` is ignored: its messages do not count as contact, and its heartbeats are not
    /// acknowledged.
    #[inline]
    pub(crate) fn ignores_leader(&self, member: &Member, view: View, now: Time) -> bool {
        let (awaited_view, awaited_index) = self.leader_progress.awaited_commit;
        let misses_acceptance = now < self.leader_progress.ignores_leader_until
            && awaited_view == view
            && awaited_index > member.commit_index();
        misses_acceptance || self.conflicting_view == Some(view)
    }

    /// Whether a phase 2 quorum follows this leader, as far as it can tell.
    pub(super) fn has_follower_quorum(&self, member: &Member, leader: &Leader, now: Time) -> bool {
        // A new leader gets extra time. Its followers may still be syncing their promises, and on a slow disk those are
        // queued behind their promises to a rival candidate. That is over once a quorum has acknowledged a heartbeat.
        let followers: NodeSet = leader.acks.keys().copied().collect();
        let is_new = !member.quorums().has_phase2_quorum(followers.with(member.id))
            && now.since(leader.elected_at) + member.options.election_timeout < member.vote_timeout().times(2);
        is_new || now < self.timer.busy_until() || is_acknowledged_by_quorum(member, now)
    }
}

impl Replica {
    /// Records that bulk data is moving on the link to `peer`.
    pub fn record_bulk_transfer(&mut self, context: &mut StepContext, peer: NodeId) {
        if !self.member.is_linked(peer) {
            return context.ignore(Ignored::Unverified);
        }
        let now = context.now;
        let grace = self.member.bulk_grace_period();
        self.catch_up.record_bulk_activity(now, peer);
        self.forwards.bulk_activity_at = now;
        self.member.peers.record_bulk_data(peer, grace, now);
        match self.member.paxos.role() {
            Role::Follower if self.member.followed_leader == Some(peer) => {
                self.election.observe(context, ElectionEvent::BulkDataMoved)
            }
            // A peer that has not promised yet may be fetching from this candidate: in a new epoch, a member promises
            // only once it has all entries of the old one.
            Role::Candidate(candidate)
                if self.catch_up.fetches_omitted_from(peer)
                    || candidate.since >= now - grace && !self.member.paxos.has_reply_from(peer) =>
            {
                self.election.observe(context, ElectionEvent::CandidacyAdvanced);
            }
            Role::Follower | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {}
        }
    }

    /// Expects the members to be silent for `duration` from now, because they are executing a long batch. Their silence
    /// then causes no election and no step-down. A broken link can still cause either.
    pub fn tolerate_silence(&mut self, now: Time, duration: Nanos) {
        self.election.timer.tolerate_silence(now, duration);
    }
}

/// Whether a phase 2 quorum has acknowledged a heartbeat of this leader within the response timeout.
pub(crate) fn is_acknowledged_by_quorum(member: &Member, now: Time) -> bool {
    is_acknowledged_within(member, member.response_timeout(), now)
}

pub(super) fn is_acknowledged_within(member: &Member, period: Nanos, now: Time) -> bool {
    member.quorums().has_phase2_quorum(member.peers.heard_within(period, now).with(member.id))
}

/// Whether the disk is stalled, which means one of the following:
/// - It accepts no writes.
/// - A write has taken a vote timeout longer than expected for its size.
/// - The log is full, and for a vote timeout the disk has had no space for a snapshot.
pub fn is_disk_stalled(context: &StepContext, member: &Member, catch_up: &CatchUp) -> bool {
    if context.journal.is_blocked() {
        return true;
    }
    let full_since = context.journal.disk_full_since().filter(|_| catch_up.is_log_full(member));
    let write_expected_at = context
        .journal
        .waiting_since()
        .map(|since| since + context.journal.transfer_time().min(member.bulk_grace_period()));
    Time::earlier(write_expected_at, full_since).is_some_and(|since| context.now.since(since) >= member.vote_timeout())
}

/// Whether this leader's disk has not completed a write for a vote timeout, and every entry of the pending write (group
/// commit) was already committed a vote timeout ago. Then the other members' disks are faster, whatever the size of the
/// write. It is not enough that some of those entries were committed, because members group their records into writes
/// differently.
///
/// Members write their snapshots at different times, so waiting behind a snapshot is no sign of a slower disk. The time
/// allowed for that is calculated from this disk's best rate, so that a fast disk that hangs during a snapshot is still
/// detected soon.
pub(super) fn is_disk_lagging(
    context: &StepContext,
    member: &Member,
    requests: &RequestQueue,
    withheld: &WithheldEffects,
) -> bool {
    // A withheld acceptance alone does not prove that the index is unsynced. A proposal that was reassigned from
    // its delegate is accepted a second time, and that acceptance waits for the disk although the proposal is
    // already durable.
    let is_unsynced = |index| index > requests.durable() && withheld.holds_acceptance(index);
    let is_late = |since| context.now.since(since + context.journal.time_behind_snapshot()) >= member.vote_timeout();
    member.paxos.is_leader()
        && context.journal.waiting_since().is_some_and(is_late)
        && (member.commit_times.committed_for(member.vote_timeout(), context.now))
            .is_some_and(|index| is_unsynced(index) && index >= context.journal.last_index_in_group_commit())
}
