//! Leadership transfer: a leader hands over to another member (message `Transfer`; also `Released` if leases are on).
//!
//! A leader hands over when it is shut down, or when a client requests a transfer; in the second case the node
//! continues as a follower. The leader proposes nothing new and waits until all its proposals are executed. Then it
//! stops leading, and asks a healthy follower to start a candidacy at once. The old leader keeps running until it hears
//! from the new one, because the election may need the old leader's promise. So a planned shutdown costs clients a
//! round trip or two instead of an election.
//!
//! This is safe because `Transfer` is only a hint: its receiver goes through phase 1 like every candidate. A late or
//! repeated `Transfer` cannot depose the leader of the view that the message names, because the sender has stopped
//! leading that view, and no view is led twice. Such a message deposes a leader of a higher view only if that leader
//! has no followers (H16). Liveness does not depend on the transfer: if the message is lost, or the remaining proposals
//! take longer than an election timeout, the followers time out and elect another leader as usual.
//!
//! If a client requested the transfer and the proposals are not executed within an election timeout, the leader resumes
//! proposing. That is safe because the leader has not given up anything yet: it sends `Transfer` in the same step in
//! which it stops leading, never before. Until that step it keeps its view, its window, its followers and its lease,
//! and has only paused. Once it has stopped, it never leads that view again.
//!
//! If the leader has to move to a higher view during a requested transfer, it aborts the transfer and tells the client.
//!
//! A follower that has granted a lease cannot promise the successor's view while that grant lasts
//! ([`crate::replica::reads::lease`]). A leader does not use its lease for reads once it has stopped leading, so it
//! releases the lease: `Transfer` tells the successor, `Released` tells all others. A member that misses the message
//! waits until its grant expires.
//!
//! # Roles
//! Successors are ordered by their [configured role](crate::ConfiguredRole), and then by round-trip time. A leader also
//! starts a transfer on its own if a successor has a better role, that is, one with a higher priority. This is the same
//! kind of transfer, so it is equally safe. It cannot cycle, because each such transfer improves the leader's role. A
//! failed transfer costs an election, so the next attempt [is delayed](super::backoff). A transfer begins only while
//! the members that can lead contain both quorums, because a leader can continue with only a phase 2 quorum, but then
//! no successor could be elected.

use super::{Election, eligibility::can_lead};
use crate::{
    ids::{ConnectionId, NodeId, NodeSet, View},
    interface::{Ignored, NodeEvent, StepDown},
    message::{PeerMessage, Rejection},
    replica::{
        Replica,
        member::{Member, Role},
        membership::changes::is_change_in_progress,
        peers::lag::Standing,
        replication::Replication,
        step_context::{StepContext, respond},
    },
    time::Time,
};
use alloc::{
    format,
    string::{String, ToString},
    vec::{self, Vec},
};

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Handover {
    /// The view that this node leads until it hands over.
    view: View,
    since: Time,
    /// The client that requested the transfer and waits for the outcome, and the tag of its request.
    waiter: Option<(ConnectionId, u64)>,
}

impl Election {
    /// Aborts a requested transfer, because the leader moves to a higher view, in which it proposes again.
    pub(crate) fn abort_requested_transfer(&mut self, context: &mut StepContext) {
        if self.handover.is_some_and(|handover| handover.waiter.is_some()) {
            let reason = "the leader had to move to a higher view".to_string();
            self.end_requested_transfer(context, Err(Rejection::NoTransfer(reason)));
        }
    }

    /// Forgets the client of a closed connection. The transfer continues.
    pub(crate) fn forget_transfer_client(&mut self, connection: ConnectionId) {
        if let Some(handover) = &mut self.handover {
            handover.waiter.take_if(|(client, _)| *client == connection);
        }
    }

    fn end_requested_transfer(&mut self, context: &mut StepContext, result: Result<(), Rejection>) {
        if let Some(client) = self.handover.take().and_then(|handover| handover.waiter) {
            respond(context, client, result);
        }
    }
}

impl Replica {
    /// Starts a transfer because this node is shutting down. Returns false if this node does not lead, has only just
    /// been elected, or has no healthy member that can take over.
    pub fn begin_transfer(&mut self, context: &mut StepContext) -> bool {
        if !self.member.paxos.has_recovered() {
            return false;
        }
        let Some(to) = eligible_successors(&self.member, &self.replication, context.now).next() else {
            return false;
        };
        self.hand_over(context, to, None);
        true
    }

    fn hand_over(&mut self, context: &mut StepContext, to: NodeId, waiter: Option<(ConnectionId, u64)>) {
        // Finish any earlier transfer first. This node may still be waiting to hear from the successor of that
        // transfer, even though the successor has since handed the leadership back.
        self.election.end_requested_transfer(context, Err(Rejection::Deposed { leader: None }));
        let Some(leader) = self.member.paxos.leader_mut() else { return };
        leader.successor = Some(to);
        self.election.handover = Some(Handover { view: leader.view, since: context.now, waiter });
        self.requests.backlog.reject_all(context, Some(to));
    }

    /// Called at each regular heartbeat. Starts a transfer to the best successor whose role is better than the
    /// leader's, if there is one.
    pub(super) fn hand_over_to_better_role(&mut self, context: &mut StepContext) {
        let member = &self.member;
        let now = context.now;
        let Some(leader) = member.paxos.leader() else { return };
        let role = member.role_of(member.id);
        if leader.successor.is_some() {
            return;
        }
        self.election.handover_backoff.observe_leader(now, member.id, role);
        // Wait until the best successor has had time to respond too.
        let is_settled = || {
            now.since(leader.elected_at) >= member.vote_timeout()
                && member.paxos.has_recovered()
                && !is_change_in_progress(member, leader)
        };
        if member.voters().iter().all(|id| member.role_of(id) >= role) || !is_settled() {
            return;
        }
        let is_fit = |id: &NodeId| {
            member.peers.follower(*id).is_some_and(|follower| follower.state.can_lead && !follower.state.is_repairing)
        };
        let mut fit: NodeSet =
            member.other_members().iter().filter(|id| is_fit(id) && member.is_responsive(*id, now)).collect();
        if !leader.is_disk_stalled && !self.is_repairing() {
            fit.insert(member.id);
        }
        let is_wanted =
            |to: &NodeId| member.role_of(*to) < role && self.election.handover_backoff.allows_handover_to(now, *to);
        // The successor's `Prepare` arrives one round trip after this leader has stepped down. If the other members
        // have timed out by then, they elect somebody else, and the transfer has only caused an outage.
        let can_win = |to: &NodeId| fit.contains(*to) && member.peers.round_trip(*to) < member.timeout();
        let to = eligible_successors(member, &self.replication, now).filter(can_win).find(is_wanted);
        if let Some(to) = to.filter(|_| member.quorums().has_both_quorums(fit)) {
            context.emit_event(NodeEvent::HandingOver { to });
            self.election.handover_backoff.observe_leader(now, to, member.role_of(to));
            self.hand_over(context, to, None);
        }
    }

    /// Whether this follower would campaign if `leader` handed over now, and has the links to win and to commit.
    pub(super) fn can_take_over(&self, context: &StepContext, leader: NodeId) -> bool {
        can_lead(context, &self.member, &self.catch_up)
            && !self.catch_up.lacks_state(&self.member)
            && self.member.quorums().has_both_quorums(self.member.reachable())
            && context.now >= self.reads.promise_blocked_until(&self.member, leader)
    }

    /// Starts a transfer to the best successor in `staying`, because a configuration change removes this leader.
    /// Returns the successor.
    pub(crate) fn transfer_before_removal(&mut self, context: &mut StepContext, staying: NodeSet) -> Option<NodeId> {
        let to = eligible_successors(&self.member, &self.replication, context.now).find(|id| staying.contains(*id))?;
        self.hand_over(context, to, None);
        Some(to)
    }

    // ---- Requested by a client.

    /// Handles a client's request for a transfer. The client gets its reply when the transfer has succeeded or failed.
    pub fn transfer_requested(&mut self, context: &mut StepContext, client: (ConnectionId, u64), to: Option<NodeId>) {
        match choose_successor(context, &self.member, &self.replication, to) {
            Ok(to) => self.hand_over(context, to, Some(client)),
            Err(rejection) => respond(context, client, Err(rejection)),
        }
    }

    /// Advances a transfer that was caused by a client, a role or the removal of this leader, not by a shutdown.
    /// If the proposals are not executed in time, this node resumes leading.
    #[inline]
    pub fn advance_requested_transfer(&mut self, context: &mut StepContext) {
        if let Some(Handover { view, .. }) = self.election.handover {
            self.conclude_requested_transfer(context, view);
        }
    }

    fn conclude_requested_transfer(&mut self, context: &mut StepContext, view: View) {
        let is_elected_again = matches!(self.member.paxos.role(), Role::Leader(leader) if leader.view > view);
        if !is_elected_again && !self.proceed_with_transfer(context) {
            return;
        }
        let new_leader = self.member.other_leader();
        let result = match self.member.paxos.role() {
            Role::Leader(leader) if leader.view == view => {
                Err(Rejection::NoTransfer("the requests in progress did not finish in time".to_string()))
            }
            Role::Leader(_) => Err(Rejection::NoTransfer("the successor did not take over".to_string())),
            Role::Follower if self.member.paxos.promised() > view && new_leader.is_some() => Ok(()),
            _ => Err(Rejection::Deposed { leader: new_leader }),
        };
        if let Some(leader) = self.member.paxos.leader_mut().filter(|leader| leader.view == view) {
            leader.successor = None;
        }
        self.election.end_requested_transfer(context, result);
    }

    /// Stops leading and sends `Transfer` to the successor, once every proposal is executed and its clients have their
    /// replies. Returns whether this node has nothing left to do, because it has heard from another leader or the
    /// transfer has timed out.
    pub fn proceed_with_transfer(&mut self, context: &mut StepContext) -> bool {
        let Some(Handover { view, since, .. }) = self.election.handover else { return true };
        if let Some(leader) = self.member.paxos.leader()
            && let Some(to) = leader.successor
            && self.member.commit_index() >= leader.next_index().minus(1)
            && self.requests.is_drained()
        {
            self.become_follower(context, StepDown::Transferred);
            assert!(
                !self.member.leads_view(view),
                "has_resigned: a leader releases its lease only after it has resigned"
            );
            if self.member.paxos.configuration().lease().is_some() {
                context.send(self.member.other_members().without(to), PeerMessage::Released { view });
            }
            context.send_to(to, PeerMessage::Transfer { view });
        }
        let succeeded =
            self.member.promised() > view && self.member.followed_leader.is_some_and(|leader| leader != self.member.id);
        // Three steps may each take a vote timeout: the last commit, the successor's promise, and the promises of the
        // others. In a fast cluster, the limit comes to one election timeout.
        succeeded
            || context.now.since(since) + self.member.options.election_timeout.times(2)
                >= self.member.vote_timeout().times(3)
    }

    pub(crate) fn transfer_received(&mut self, context: &mut StepContext, from: NodeId, view: View) {
        if view.node != from {
            return context.ignore(Ignored::Impostor);
        }
        let eligible =
            matches!(self.member.paxos.role(), Role::Follower) && can_lead(context, &self.member, &self.catch_up);
        if view != self.member.promised() || !eligible {
            return context.ignore(Ignored::OldView);
        }
        self.reads.release(from);
        if context.now < self.reads.promise_blocked_until(&self.member, self.member.id) {
            return context.ignore(Ignored::Leased);
        }
        if self.member.role_of(from) < self.member.role_of(self.member.id) {
            self.election.handover_backoff.pause(context.now);
        }
        self.member.followed_leader = None;
        self.campaign(context, self.election.next_view(&self.member));
    }

    pub(crate) fn release_received(&mut self, context: &mut StepContext, from: NodeId, view: View) {
        if view.node != from {
            return context.ignore(Ignored::Impostor);
        }
        if view != self.member.promised() {
            // The sender may lead a later view by now, with a new lease.
            return context.ignore(Ignored::OldView);
        }
        self.reads.release(from);
    }
}

/// The members that could take over at once, ordered by role and then by round-trip time. A new leader also lists the
/// members that have had no time to respond, after the others.
fn eligible_successors(member: &Member, replication: &Replication, now: Time) -> vec::IntoIter<NodeId> {
    let can_lead = |node: &NodeId| member.peers.follower(*node).is_none_or(|follower| follower.state.can_lead);
    let mut ready: Vec<NodeId> = member
        .ranked_voters(&replication.late_peers, now)
        .map(|(_, node)| node)
        .filter(can_lead)
        .filter(|node| member.standing_of(*node, now) == Standing::Current)
        .collect();
    ready.sort_by_key(|node| (member.peers.follower(*node).is_none(), member.role_of(*node)));
    ready.into_iter()
}

/// Checks the successor that a client has requested, or picks the best one if `to` is `None`.
///
/// An obstacle that ends by itself in a moment yields [`Rejection::NotReady`], which clients retry. Otherwise a script
/// that requests a transfer right after an election or a configuration change would fail at random.
fn choose_successor(
    context: &StepContext,
    member: &Member,
    replication: &Replication,
    to: Option<NodeId>,
) -> Result<NodeId, Rejection> {
    let Some(leader) = member.paxos.leader() else { return Err(member.not_leader_rejection()) };
    let reject = |reason: String| Err(Rejection::NoTransfer(reason));
    if let Some(next) = leader.successor {
        return reject(format!("a transfer to {next} is already in progress"));
    }
    if !member.paxos.has_recovered() || member.paxos.epoch_boundary().is_some() {
        return Err(Rejection::NotReady);
    }
    let mut eligible = eligible_successors(member, replication, context.now);
    let standing = |to| member.standing_of(to, context.now);
    match to {
        Some(to) if to == member.id => reject(format!("{to} leads already")),
        Some(to) if !member.members().contains(to) => reject(format!("{to} is not a member")),
        Some(to) if !member.voters().contains(to) => reject(format!("{to} is a reader; give it another role first")),
        Some(to) if standing(to) == Standing::Silent => reject(format!("{to} does not respond to the leader")),
        Some(to) if standing(to) == Standing::CatchingUp => reject(format!("{to} waits for a snapshot of the state")),
        Some(to) if standing(to) != Standing::Current => {
            reject(format!("{to} is catching up; try again when it is ready"))
        }
        Some(to) if !eligible.any(|node| node == to) => {
            reject(format!("{to} cannot lead: its disk is stalled, it reaches too few members, or it has just started"))
        }
        Some(to) => Ok(to),
        None => eligible.next().map_or_else(|| reject("no other member is ready to lead".to_string()), Ok),
    }
}
