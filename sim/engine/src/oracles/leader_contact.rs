//! Checks that a member neither starts nor supports an election while it gets heartbeats from its leader.
//!
//! A member that breaks this rule deposes healthy leaders. The cluster recovers each time, so no other oracle notices.
//! Once a member has acknowledged a heartbeat, it may suspect that the leader has failed only after one of these
//! delays:
//! - normally, an election timeout;
//! - the reconnect timeout, if its link to the leader breaks.
//!
//! All times are read from the member's own clock, so wrong clocks and pauses cause no false alarm. A heartbeat no
//! longer binds the member once the member promises another view, begins a pre-vote, or exits.
//!
//! There are two exceptions for a member with an uncommitted batch, because its leader might be unable to commit. Such
//! a member may support another member's election at any time. It may also start an election itself, if the leader
//! repeats a proposal that has stayed uncommitted for two election timeouts.

use super::{Event, Kind};
use crate::{
    oracle::{Oracle, Violation},
    scenario::Scenario,
    system_under_test::AnyService,
};
use iosdb_core::{Index, Input, Nanos, Node, NodeEvent, NodeId, Options, Output, Time, message::PeerMessage};

pub struct LeaderContacts(Vec<LeaderContact>);

impl LeaderContacts {
    pub fn new(scenario: &Scenario) -> Self {
        Self(vec![LeaderContact::default(); scenario.cluster.nodes.into()])
    }

    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        let options = &event.scenario.cluster.options;
        match event.kind {
            Kind::MemberExiting(id) => self.0[usize::from(id.0)] = LeaderContact::default(),
            Kind::StepBegins { id, local_time, input } => {
                let node = event.cluster.node(id).expect("only a running member takes a step");
                self.0[usize::from(id.0)].on_input(local_time, options, node, input);
            }
            Kind::Stepped { id, local_time, outputs, .. } => {
                let checked = self.0[usize::from(id.0)].check(local_time, outputs);
                checked.or_else(|problem| event.violation(Oracle::Stability, format!("{id} {problem}")))?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// What a member has last heard from its leader.
#[derive(Clone, Copy, Debug, Default)]
struct LeaderContact {
    /// The heartbeat that the member processes in its current step.
    arriving: Option<Heartbeat>,
    /// The latest heartbeat that the member has acknowledged without waiting for its disk.
    acknowledged: Option<Heartbeat>,
    /// The member's commit index, and the time since which the member has been stuck there. A heartbeat resets that
    /// time if the commit index has changed, or if the member has no uncommitted batch.
    commit_index_since: (Index, Time),
}

#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    leader: NodeId,
    arrived_at: Time,
    /// The earliest time at which the member may suspect the leader.
    may_suspect_at: Time,
    has_uncommitted_batch: bool,
}

impl LeaderContact {
    /// Called before a step of `node`. `now` is the time on its clock.
    #[inline]
    fn on_input(&mut self, now: Time, options: &Options, node: &Node<AnyService>, input: &Input) {
        self.arriving = None;
        match *input {
            Input::Peer { from: leader, message: PeerMessage::Heartbeat { .. } } => {
                let status = node.status();
                let may_suspect_at = now + options.election_timeout;
                let has_uncommitted_batch = status.last_index > status.commit_index;
                self.arriving = Some(Heartbeat { leader, arrived_at: now, may_suspect_at, has_uncommitted_batch });
                if self.commit_index_since.0 != status.commit_index || !has_uncommitted_batch {
                    self.commit_index_since = (status.commit_index, now);
                }
            }
            Input::Peer { from, message: PeerMessage::Accept { index, commit_index, .. } } => {
                self.on_proposal(now, options, node, from, index, commit_index)
            }
            Input::Peer { from, message: PeerMessage::AcceptDigest(ref accept) } => {
                self.on_proposal(now, options, node, from, accept.index, accept.commit_index);
            }
            Input::Link { peer, up: false } => {
                if let Some(last) = self.acknowledged.as_mut().filter(|last| last.leader == peer) {
                    let reconnect_timeout = options.heartbeat.times(2).max(Nanos(options.election_timeout.0 / 4));
                    last.may_suspect_at = last.may_suspect_at.min(now + reconnect_timeout);
                }
            }
            _ => {}
        }
    }

    /// Allows an election if the leader repeats the first uncommitted proposal after the commit index has been stuck
    /// for two election timeouts. A leader that reports no commit index is still recovering, and its first proposal may
    /// follow entries that the member lacks.
    fn on_proposal(
        &mut self,
        now: Time,
        options: &Options,
        node: &Node<AnyService>,
        from: NodeId,
        index: Index,
        leader_commit_index: Index,
    ) {
        let (commit_index, since) = self.commit_index_since;
        let may_be_first = index == commit_index.next() || leader_commit_index == Index::ZERO;
        let is_stuck = may_be_first && now.since(since) >= options.election_timeout.times(2);
        // The member may have committed the proposal since the last heartbeat.
        if is_stuck && index > node.status().commit_index {
            self.acknowledged.take_if(|last| last.leader == from);
        }
    }

    /// Called after the step. The error describes an election that comes too early.
    #[inline]
    fn check(&mut self, now: Time, outputs: &[Output]) -> Result<(), String> {
        for output in outputs {
            let (last, action) = match output {
                Output::Send { message: PeerMessage::HeartbeatAck { .. }, .. } => {
                    self.acknowledged = self.arriving.or(self.acknowledged);
                    continue;
                }
                Output::Event(NodeEvent::Promised { .. }) => {
                    self.acknowledged = None;
                    continue;
                }
                Output::Event(NodeEvent::PreVoteStarted { .. }) => (self.acknowledged.take(), "starts"),
                Output::Send { message: PeerMessage::PreVoteReply { missing_leader: true, .. }, .. } => {
                    (self.acknowledged.filter(|last| !last.has_uncommitted_batch), "supports")
                }
                _ => continue,
            };
            if let Some(Heartbeat { leader, arrived_at, .. }) = last.filter(|last| now < last.may_suspect_at) {
                return Err(format!("{action} an election {} after a heartbeat of {leader}", now.since(arrived_at)));
            }
        }
        Ok(())
    }
}
