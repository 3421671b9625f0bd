//! The oracle `refinement`: maps the events of a run to actions of the proved model, `sim/proof/protocol.model`.
//!
//! The model's guards (the preconditions of its actions) decide whether an event is allowed. This module only decides
//! which action each event stands for:
//! - A promise or an acceptance happens when it is durable and the member *announces* it, that is, sends a message
//!   or reports a trace event that relies on it ([`disk`]).
//! - Phase 1 is in [`election`], reads in [`reads`] and [`leases`]. This file has phase 2, commits and epochs.
//! - Some actions have no event, such as a candidate's promise to itself. They happen whenever their guards allow it.
//!
//! The model assumes that no disk loses data unnoticed. If a simulated disk does, the rest of the run is not checked.
//!
//! Short names stand for values of the model: `m` is a member, `v` a view, `i` an index, and `b` a batch.

mod disk;
mod election;
mod leases;
mod model;
mod reads;

pub use model::action_names;

use crate::outcome::StepCounts;
use iosdb_core::{
    Change, Configuration, Digest, Epoch, Incarnation, Index, Learned, NodeEvent, NodeId, NodeSet, View,
    message::PeerMessage,
};
use iosdb_proof::eval::Value;
use model::{Action, Model, view_value};
use reads::{Reader, Round};
use std::collections::{BTreeMap, BTreeSet};

/// The result of a check. The error describes the member's violation.
pub type CheckResult = Result<(), String>;

/// The current data directory of a node, and the process that runs on it.
#[derive(Debug)]
struct Member {
    /// The value that identifies this member in the model. A replaced data directory counts as a new member.
    id: Value,
    durable_promise: View,
    /// Acceptances on the disk that the model has not seen yet.
    unannounced: BTreeSet<(View, Index, Digest)>,
    incarnation: Incarnation,
    /// The promise in memory.
    promised: View,
    commit_index: Index,
    /// Committed batches above the commit index.
    committed: BTreeMap<Index, Digest>,
    reader: Reader,
}

/// Translates the events of one run into steps of the model.
#[derive(Debug)]
pub struct RefinementMapping {
    model: Model,
    members: BTreeMap<NodeId, Member>,
    /// The nodes whose disk was replaced. At the next start of such a node, its new disk joins the cluster.
    replaced: NodeSet,
    /// Contains `(view, index)` if a promise for `view` has reported `index` as committed.
    reported_commits: BTreeSet<(View, Index)>,
    /// All read rounds (see [`reads`]). The model identifies a round by its position in this list.
    rounds: Vec<Round>,
    /// The number of the current event, as the ghost counts events.
    event: u64,
    /// The number of the event at which the latest read arrived, or a read index was requested.
    last_read_at: u64,
    /// Whether checking has stopped, because the run has broken the model's assumptions.
    has_ended: bool,
    /// See [`StepCounts::outside`].
    outside: BTreeMap<&'static str, u64>,
}

impl RefinementMapping {
    pub fn new(genesis: &Configuration) -> Self {
        Self {
            model: Model::new(genesis),
            members: BTreeMap::new(),
            replaced: NodeSet::EMPTY,
            reported_commits: BTreeSet::new(),
            rounds: Vec::new(),
            event: 0,
            last_read_at: 0,
            has_ended: false,
            outside: BTreeMap::new(),
        }
    }

    pub fn counts(&self) -> StepCounts {
        StepCounts { outside: self.outside.clone(), ..self.model.counts() }
    }

    /// Records the number of the current event. Returns whether the run is still within the model's assumptions.
    pub fn begin_event(&mut self, event: u64) -> bool {
        self.event = event;
        if self.has_ended {
            self.count_outside_model("unchecked_events");
        }
        !self.has_ended
    }

    pub fn begin_from_backup(&mut self, base: Index) {
        self.model.cluster.begin_from_backup(base);
    }

    pub fn on_change_requested(&mut self, change: &Change) {
        self.model.cluster.on_change_requested(change);
    }

    pub fn on_disk_replaced(&mut self, node: NodeId) {
        self.replaced.insert(node);
    }

    /// Stops checking this run, because a disk has returned to an earlier state or has regained lost records, which the
    /// model does not allow.
    pub fn stop_checking(&mut self) {
        self.has_ended = true;
        self.outside.insert("runs_ended_early", 1);
    }

    /// Records that a member runs on an old copy of its disk, and that its peers therefore reject it. The ghost does
    /// not forward that member's events, so the model sees a silent member.
    pub fn on_rejected_copy(&mut self) {
        self.count_outside_model("rejected_copies");
    }

    pub fn on_node_event(&mut self, node: NodeId, node_event: &NodeEvent) -> CheckResult {
        let Member { id: m, commit_index, .. } = *self.member(node);
        match *node_event {
            NodeEvent::Promised { view } => self.member(node).promised = view,
            NodeEvent::Candidate { view } => self.campaign(node, view)?,
            NodeEvent::Leading { view, recovered } => self.lead(node, view, recovered)?,
            NodeEvent::WindowOpened { view, commit_index } => self.answer_repair(node, view, commit_index)?,
            NodeEvent::Proposed { view, index, digest, recovered } => {
                self.raise_commit_index(node, view, commit_index)?;
                if recovered {
                    self.pick(view, index, digest)?;
                }
                self.model.step(Action::Propose, &[view_value(view), index.0, digest.0])?;
            }
            NodeEvent::Accepted { view, .. } => self.announce(node, view)?,
            NodeEvent::Chosen { view, index, digest } => {
                self.model.step(Action::Count, &[m, view_value(view), index.0, digest.0])?;
            }
            NodeEvent::Committed { index, digest, learned: source } => self.commit(node, index, digest, source)?,
            NodeEvent::Applied { index, digest, .. } => {
                // The member's committed prefix in the model already includes this index. The step checks that the
                // executed batch is the committed one.
                self.model.step(Action::ExtendPrefix, &[m, index.minus(1).0, index.0, digest.0])?;
                self.member(node).reader.applied = index;
            }
            NodeEvent::Restored { index, .. } | NodeEvent::Installed { index, .. } => {
                self.install(node, index)?;
                self.member(node).reader.applied = index;
            }
            NodeEvent::LogRepaired if self.model.holds("incomplete", &[m]) => {
                self.model.step(Action::FinishRepair, &[m, commit_index.0])?
            }
            NodeEvent::Entered { epoch, first } => self.enter(m, epoch, first)?,
            NodeEvent::ReadQueued { index } => self.on_read_queued(node, index)?,
            NodeEvent::QuorumReadConfirmed { high, .. } => self.confirm_quorum_read(node, high)?,
            NodeEvent::LeaseRead { index } => self.on_lease_read(node, index)?,
            _ => {}
        }
        Ok(())
    }

    pub fn on_send(&mut self, node: NodeId, to: NodeSet, message: &PeerMessage) -> CheckResult {
        match *message {
            PeerMessage::Promise(ref promise) => self.report(node, promise),
            PeerMessage::Accept { view, commit_index, .. } => self.raise_commit_index(node, view, commit_index),
            PeerMessage::AcceptDigest(ref accept) => self.raise_commit_index(node, accept.view, accept.commit_index),
            PeerMessage::Delegate { view, index, commit_index, .. } => {
                self.raise_commit_index(node, view, commit_index)?;
                self.model.step(Action::Delegate, &[view_value(view), index.0])
            }
            PeerMessage::Heartbeat { view, commit_index, .. } => {
                self.raise_commit_index(node, view, commit_index)?;
                self.on_heartbeat(node, view)
            }
            PeerMessage::HeartbeatAck { view, .. } => {
                self.announce(node, view)?;
                self.grant(node, view)?;
                self.acknowledge(node, view)
            }
            PeerMessage::Transfer { view } | PeerMessage::Released { view } => self.release(view, to),
            PeerMessage::Entries { nonce: (incarnation, _), leader_state: Some(ref leading), .. } => {
                let requester = to.iter().find(|requester| self.member(*requester).incarnation == incarnation);
                requester.map_or(Ok(()), |requester| self.answer_repair(requester, leading.0, leading.1))
            }
            PeerMessage::ReadIndexAsk { nonce, promised, .. } => self.request_read_index(node, nonce, promised),
            PeerMessage::ReadIndex { nonce, index: Some(index), .. } => {
                to.iter().try_for_each(|follower| self.on_read_index(node, follower, nonce, index))
            }
            PeerMessage::HighWaterAsk { nonce, .. } => self.begin_quorum_read(node, Some(nonce)),
            PeerMessage::HighWater { nonce, highest_index: high, .. } => {
                to.iter().try_for_each(|requester| self.report_high_water(node, requester, nonce, high))
            }
            _ => Ok(()),
        }
    }

    /// Raises the model's commit index of `view` to `commit_index`, if `node` leads that view. A delegate only repeats
    /// the leader's commit index, so its messages change nothing.
    fn raise_commit_index(&mut self, node: NodeId, view: View, commit_index: Index) -> CheckResult {
        if node != view.node {
            return Ok(());
        }
        let v = view_value(view);
        let in_model = self.model.highest("commit_index", &[v]).unwrap_or(self.model.cluster.base_index().0);
        (in_model..commit_index.0).try_for_each(|c| self.model.step(Action::RaiseCommitIndex, &[v, c, c + 1]))
    }

    fn commit(&mut self, node: NodeId, index: Index, digest: Digest, source: Learned) -> CheckResult {
        let Member { id: m, promised, .. } = *self.member(node);
        let v = view_value(promised);
        let i = index.0;
        let b = digest.0;
        let is_reported =
            || self.reported_commits.contains(&(promised, index)) || self.model.holds("committed", &[m, i]);
        match source {
            Learned::Counted | Learned::Chosen => self.model.step(Action::CommitChosen, &[m, i, b])?,
            Learned::CommitIndex => self.model.step(Action::CommitByIndex, &[m, v, i, b])?,
            Learned::Recovered if !is_reported() => {
                self.model.step(Action::Pick, &[v, i, b])?;
                self.model.step(Action::CommitRecovered, &[v, i, b])?;
            }
            Learned::Recovered | Learned::Fetched | Learned::Journal => self.model.step(Action::Fetch, &[m, i, b])?,
        }
        self.member(node).committed.insert(index, digest);
        self.extend_prefix(node)
    }

    fn extend_prefix(&mut self, node: NodeId) -> CheckResult {
        loop {
            let member = self.member(node);
            let m = member.id;
            let index = member.commit_index.next();
            let Some(digest) = member.committed.remove(&index) else { return Ok(()) };
            member.commit_index = index;
            self.model.step(Action::ExtendPrefix, &[m, index.0 - 1, index.0, digest.0])?;
            self.model.cluster.on_commit_index(index, digest);
        }
    }

    /// Records that the member has loaded a snapshot, from a peer or from an earlier incarnation.
    fn install(&mut self, node: NodeId, index: Index) -> CheckResult {
        let Member { id: m, commit_index, .. } = *self.member(node);
        if index > commit_index {
            self.model.step(Action::Install, &[m, index.0])?;
            self.member(node).commit_index = index;
        }
        self.extend_prefix(node)
    }

    fn enter(&mut self, m: Value, epoch: Epoch, first: Index) -> CheckResult {
        self.model.step(Action::Enter, &[m, epoch.0.into(), first.minus(1).0, first.0])
    }

    fn member(&mut self, node: NodeId) -> &mut Member {
        self.members.get_mut(&node).expect("a node starts before its other events")
    }

    fn count_outside_model(&mut self, reason: &'static str) {
        *self.outside.entry(reason).or_default() += 1;
    }
}
