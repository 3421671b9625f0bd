//! Checks of the trace events that a node reports. The ghost verifies them and never takes them on trust.

use super::{ExecutedRequest, Ghost, Outcome, PropertyViolation, RequestEffect};
use crate::oracle::Oracle;
use iosdb_core::{Digest, Incarnation, Index, NodeEvent, NodeId, NodeSet, Sequence, SessionId, Time, View};

impl Ghost {
    fn check_committed(&mut self, node: NodeId, index: Index, digest: Digest) -> Result<(), PropertyViolation> {
        if let Some(view) = self.member(node).volatile.last_led_view {
            self.record_commit(view, index);
        }
        self.check_chosen(node, "commits", index, digest)
    }

    pub(super) fn check_node_event(
        &mut self,
        now: Time,
        node: NodeId,
        node_event: &NodeEvent,
    ) -> Result<(), PropertyViolation> {
        match *node_event {
            NodeEvent::Opened { incarnation, promised, loss, .. } => {
                self.check_opened(node, promised, incarnation, loss)
            }
            NodeEvent::PreVoteStarted { .. } => self.check_eligible(node),
            NodeEvent::Verified { peer, incarnation } => self.check_verified(node, peer, incarnation),
            NodeEvent::Candidate { view } => {
                self.check_leader(node, view, "is a candidate for")?;
                self.check_state_present(node, Oracle::Leadership, "is a candidate")
            }
            NodeEvent::Leading { view, .. } => {
                self.record_confirmed_reads(node)?;
                self.member(node).volatile.last_led_view = Some(view);
                self.check_leader(node, view, "leads")?;
                self.check_phase1_quorum(node, view)
            }
            NodeEvent::WindowOpened { view, commit_index } => {
                self.check_leader(node, view, "opens the window of")?;
                self.member(node).volatile.window_opened_at = commit_index;
                self.begin_log_time_checks(view, commit_index);
                self.check_commit_index(node, "WindowOpened", commit_index)
            }
            NodeEvent::Promised { view } => {
                self.checks.count(Oracle::Promise);
                let event_number = self.event_count;
                self.member(node).promise(view, event_number)
            }
            NodeEvent::Proposed { view, index, digest, .. } => {
                self.check_leader(node, view, "proposes in")?;
                // The heartbeat of an idle leader may leave after a proposal of the same step.
                self.record_heartbeat(view);
                self.timestamps.record_proposal(now, view, index);
                self.checks.count(Oracle::Window);
                self.checks.count(Oracle::Proposal);
                self.checks.count(Oracle::Agreement);
                let voters = self.machines.iter().filter(|node| self.is_voter(*node, view.epoch()) == Ok(true));
                let members = &self.members;
                let voters = voters.collect::<NodeSet>();
                let may_accept = |node: &NodeId, lower_view| {
                    let member = &members[usize::from(node.0)];
                    member.promised.max(member.forgotten_promise) <= lower_view
                };
                self.log.propose(now, view, index, digest, |lower_view| {
                    voters.iter().filter(|node| may_accept(node, lower_view)).collect()
                })
            }
            NodeEvent::Accepted { view, index, digest } => {
                self.check_acceptance_durable(node, "counts", view, index, digest)
            }
            NodeEvent::Chosen { index, digest, .. } => self.check_chosen(node, "counts as chosen", index, digest),
            NodeEvent::Committed { index, digest, .. } => self.check_committed(node, index, digest),
            NodeEvent::Applied { index, digest, log_time, state_hash, .. } => {
                self.check_applied(now, node, index, Outcome { digest, log_time, state_hash })
            }
            NodeEvent::Restored { index, state_hash } => {
                self.check_state_hash(node, "opens with", index, state_hash)?;
                self.member(node).restore(index)
            }
            NodeEvent::Installed { index, state_hash } => {
                self.check_snapshot_durable(node, "installs", index)?;
                self.check_state_hash(node, "installs", index, state_hash)?;
                self.member(node).restore(index)
            }
            NodeEvent::CopyConfirmed { view, resumes } => self.check_copy_confirmed(node, view, resumes),
            NodeEvent::LogRepaired => self.check_log_repaired(node),
            NodeEvent::SnapshotBegun { index } => {
                self.member(node).begun_snapshot = (index, false);
                Ok(())
            }
            NodeEvent::LimitReached(iosdb_core::Limit::SnapshotMemoryBytes) => {
                self.member(node).begun_snapshot.1 = true;
                Ok(())
            }
            NodeEvent::StateDropped { index } => {
                self.on_state_dropped(node, index);
                Ok(())
            }
            NodeEvent::SnapshotLost { index } => self.on_snapshot_lost(node, index),
            NodeEvent::Expired { session } => {
                self.check_not_closed(node, session)?;
                self.timestamps.record_expiry(node, session)
            }
            NodeEvent::LeaseRead { index } => self.check_lease_read(node, index),
            NodeEvent::SnapshotTaken { index, .. } => self.check_snapshot_durable(node, "reports", index),
            NodeEvent::Executed { index, position, session, sequence } => {
                self.check_executed(node, ExecutedRequest { index, position, session, sequence })
            }
            NodeEvent::Repeated { session, sequence } => self.check_duplicate(node, session, sequence),
            _ => Ok(()),
        }
    }

    fn check_opened(
        &mut self,
        node: NodeId,
        promised: View,
        incarnation: Incarnation,
        loss: bool,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Promise);
        self.timestamps.clear_expired(node);
        self.on_start(node, loss);
        let event_number = self.event_count;
        self.member(node).open(promised, incarnation, event_number)
    }

    /// Checks that a member that starts an election could serve as the leader.
    fn check_eligible(&mut self, node: NodeId) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Leadership);
        if !self.member(node).is_bootstrapped || !self.is_voter(node, self.promised(node).epoch())? {
            return Err((Oracle::Leadership, format!("{node} starts an election without having a vote")));
        }
        self.check_state_present(node, Oracle::Leadership, "starts an election")
    }

    /// `node` still has `session` in its session table. Checks that `node` has not applied a batch that closed the
    /// session.
    fn check_not_closed(&mut self, node: NodeId, session: SessionId) -> Result<(), PropertyViolation> {
        let applied = self.member(node).volatile.applied;
        match self.closed_sessions.get(&session).filter(|closed_at| **closed_at <= applied) {
            None => Ok(()),
            Some(index) => Err((Oracle::Once, format!("{node} still has {session}, which was closed at {index}"))),
        }
    }

    /// A member must not accept an earlier incarnation of a peer after a later one, because the earlier incarnation may
    /// run on an old copy of the peer's disk, which lacks the peer's latest promises. Incarnations start over in a new
    /// data directory, so each directory is checked by itself, and one that joined after the bootstrap is skipped.
    fn check_verified(
        &mut self,
        node: NodeId,
        peer: NodeId,
        incarnation: Incarnation,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Promise);
        let volatile = &mut self.member(node).volatile;
        let directory = volatile.peer_directories.get(&peer).copied();
        let last = volatile.verified_incarnations.insert((peer, directory), incarnation);
        match last.filter(|last| incarnation < *last && !self.has_joined(peer)) {
            None => Ok(()),
            Some(last) => {
                Err((Oracle::Promise, format!("{node} accepts incarnation {incarnation} of {peer} after {last}")))
            }
        }
    }

    /// Checks exactly-once execution: a request that `node` treats as a duplicate must have taken effect earlier.
    fn check_duplicate(
        &mut self,
        node: NodeId,
        session: SessionId,
        sequence: Sequence,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Once);
        self.check_not_closed(node, session)?;
        match self.effects.get(&(session, sequence)) {
            Some(_) => Ok(()),
            None => Err((
                Oracle::Once,
                format!("{node} treats request {sequence} of {session} as a duplicate; it never took effect"),
            )),
        }
    }

    fn check_applied(
        &mut self,
        now: Time,
        node: NodeId,
        index: Index,
        outcome: Outcome,
    ) -> Result<(), PropertyViolation> {
        self.check_chosen(node, "executes", index, outcome.digest)?;
        self.checks.count(Oracle::Application);
        self.member(node).record_execution(index)?;
        self.highest_executed = self.highest_executed.max(index);
        if self.log.execute(node, index, outcome)? {
            self.check_log_time(now, node, index, outcome)?;
        }
        self.timestamps.clear_expired(node);
        Ok(())
    }

    fn check_executed(&mut self, node: NodeId, request: ExecutedRequest) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Once);
        let ExecutedRequest { index, position, session, sequence } = request;
        self.check_not_closed(node, session)?;
        self.member(node).execute(index, position)?;
        let effect = RequestEffect { index, position, revision: None, reply_hash: None };
        let first = *self.effects.entry((session, sequence)).or_insert_with(|| {
            self.timestamps.record_activity(session, index);
            effect
        });
        if (first.index, first.position) != (index, position) {
            return Err((
                Oracle::Once,
                format!(
                    "request {sequence} of {session} takes effect at {index}/{position} on {node}, but has already \
                     taken effect at {}/{} on this or another member",
                    first.index, first.position
                ),
            ));
        }
        Ok(())
    }
}
