//! The ghost: an omniscient model of the cluster that checks the protocol's invariants after every event.
//!
//! The ghost sees the messages that leave a node ([`messages`]), the durable contents of its disk, and its trace events
//! ([`node_events`]). From durable acceptances alone it computes which batches are *chosen* ([`log`]). From those and
//! from each member's durable promises ([`member`]) it decides whether a node's action is allowed ([`rules`], [`loss`],
//! [`time`]). The ghost never looks inside a node, so a node that is wrong about its own state cannot mislead the
//! ghost. It also sees the inputs of each node, and checks that they justify its steps ([`conduct`]).
//!
//! Every event costs a few comparisons and at most one look-up; only promises and restarts iterate over entries. Only
//! the first violation is kept, because later ones follow from it.
//!
//! A chosen batch stays chosen for the ghost even if a fault destroys copies of it, because being chosen is a fact
//! about the past. Likewise, detectable corruption of a disk does not change the ghost's model. The node has to report
//! the corrupted entry as unknown, and the ghost checks that it does.

mod conduct;
mod copies;
mod credit;
mod durable_log;
mod epochs;
mod log;
mod loss;
mod member;
mod messages;
mod node_events;
mod quorum;
pub mod refinement;
mod rules;
mod time;
#[cfg(test)]
mod tests;

use conduct::ProcessChecks;
use credit::Credits;
pub use durable_log::DurableLog;
use epochs::Epochs;
use log::Log;
pub use log::Outcome;
use loss::Losses;
use member::{MemberModel, PendingRead, ReportedEntry};
use messages::{ReportScope, VIEW_MAX};
use refinement::{CheckResult, RefinementMapping};
use time::Timestamps;

use crate::{
    oracle::{Checks, Oracle, Violation},
    outcome::StepCounts,
};
use iosdb_core::{
    Batch, Configuration, ConnectionId, Digest, Epoch, Incarnation, Index, Input, Nanos, NodeEvent, NodeId, NodeSet,
    Options, Output, Revision, Sequence, SessionId, Time, View,
    journal::{Fact, Recovered, SnapshotMeta},
    message::{Admin, Body, ClientRequest, ClientResponse, PeerMessage},
};
use std::collections::{BTreeMap, BTreeSet};

/// A violated property: the oracle and a description.
type PropertyViolation = (Oracle, String);

/// A request that took effect.
#[derive(Clone, Copy, Debug)]
struct RequestEffect {
    index: Index,
    position: u32,
    /// The revision in the replies; `None` until the client gets its first reply.
    revision: Option<Revision>,
    /// The hash of the full reply; `None` until the client gets that reply. (A retry may get only a summary.)
    reply_hash: Option<u64>,
}

/// An executed request. The ordering is the order of execution.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ExecutedRequest {
    /// The log index of its batch.
    pub index: Index,
    /// Its position in the batch.
    pub position: u32,
    pub session: SessionId,
    pub sequence: Sequence,
}

/// The ghost of one cluster.
#[derive(Debug)]
pub struct Ghost {
    /// All machines, whether they are members or not.
    machines: NodeSet,
    options: Options,
    /// For each (follower, leader): view and time of the latest heartbeat acknowledgement that granted a lease.
    lease_grants: BTreeMap<(NodeId, NodeId), (View, Time)>,
    /// The time of the event being checked.
    now: Time,
    max_drift_ppm: u64,
    /// The sum of all forward clock jumps.
    total_clock_jump: Nanos,
    log: Log,
    members: Vec<MemberModel>,
    /// For each machine, the checks of its latest process.
    conduct: Vec<Option<ProcessChecks>>,
    /// The saved states to which members' disks might roll back. A disk rolls back if it loses writes that it reported
    /// as synced, or is replaced by an old copy.
    rollback_points: Vec<(MemberModel, Log)>,
    /// Members that run on an old copy of their disk and are therefore rejected by their peers. The ghost ignores their
    /// state and messages.
    rejected_members: NodeSet,
    /// For each view that had a leader: the incarnation of that leader.
    leader_incarnations: BTreeMap<View, u64>,
    effects: BTreeMap<(SessionId, Sequence), RequestEffect>,
    /// For each session whose client was told that it is closed: the index of a batch that closes it.
    closed_sessions: BTreeMap<SessionId, Index>,
    /// For each index: the metadata of the first durable snapshot at that index, in each encoding.
    snapshot_metas: BTreeMap<Index, Vec<SnapshotMeta>>,
    /// The snapshots whose parts may have another order, because memory was short while they were taken.
    reordered_snapshots: Vec<SnapshotMeta>,
    /// How many different encodings of one state are allowed. During an upgrade of a typed service, the old and the new
    /// binary each encode the state in their own way.
    pub(crate) snapshot_encodings: usize,
    /// The highest index executed anywhere.
    highest_executed: Index,
    timestamps: Timestamps,
    losses: Losses,
    credits: Credits,
    /// The configuration changes that a follower has forwarded and to which a leader has replied. Each is identified by
    /// the follower and the request's nonce.
    replied_changes: BTreeSet<(NodeId, (Incarnation, u64))>,
    /// The number of observed events. It serves as a logical clock that orders events.
    event_count: u64,
    /// Maps events to actions of the proved model. Present if the oracle `refinement` is on.
    refinement: Option<Box<RefinementMapping>>,
    checks_only_refinement: bool,
    checks: Checks,
    violation: Option<Violation>,
}

impl Ghost {
    /// The ghost of a cluster of `machine_count` machines with empty disks. `options` apply to every member.
    /// `max_drift_ppm` is the most that any clock runs fast, in parts per million.
    pub fn new(configuration: &Configuration, machine_count: u8, options: &Options, max_drift_ppm: u32) -> Self {
        let machines: NodeSet = (0..machine_count).map(NodeId).collect();
        Self {
            options: options.clone(),
            lease_grants: BTreeMap::new(),
            now: Time::ZERO,
            max_drift_ppm: u64::from(max_drift_ppm),
            total_clock_jump: Nanos::ZERO,
            log: Log::new(configuration),
            members: machines.iter().map(MemberModel::new).collect(),
            conduct: machines.iter().map(|_| None).collect(),
            rollback_points: Vec::new(),
            rejected_members: NodeSet::EMPTY,
            replied_changes: BTreeSet::new(),
            leader_incarnations: BTreeMap::new(),
            effects: BTreeMap::new(),
            closed_sessions: BTreeMap::new(),
            snapshot_metas: BTreeMap::new(),
            reordered_snapshots: Vec::new(),
            snapshot_encodings: 1,
            highest_executed: Index::ZERO,
            timestamps: Timestamps::default(),
            losses: Losses::default(),
            credits: Credits::default(),
            event_count: 0,
            refinement: None,
            checks_only_refinement: false,
            checks: Checks::default(),
            violation: None,
            machines,
        }
    }

    /// Turns the oracle `refinement` on, before the first event. If `is_only_oracle` is set, no other oracle reports a
    /// violation.
    pub fn check_refinement(&mut self, configuration: &Configuration, is_only_oracle: bool) {
        self.refinement = Some(Box::new(RefinementMapping::new(configuration)));
        self.checks_only_refinement = is_only_oracle;
    }

    pub fn model_steps(&self) -> StepCounts {
        self.refinement.as_ref().map(|mapping| mapping.counts()).unwrap_or_default()
    }

    /// Records that the cluster starts from a backup, and that every member holds it as a durable snapshot.
    pub fn begin_from_backup(&mut self, base: Index, log_time: Time, state_hash: u64) {
        self.log.begin(base, Outcome { digest: Batch::noop().digest(), log_time, state_hash });
        self.members.iter_mut().for_each(|member| member.begin(base));
        self.highest_executed = base;
        if let Some(mapping) = &mut self.refinement {
            mapping.begin_from_backup(base);
        }
    }

    /// Records that a member has executed the entry at `index` that starts a restored cluster, or a skip entry. From
    /// that entry on, session ids are offset from log indexes: a session registered at `index` has
    /// `first_session_index` in its id.
    pub fn record_restored_start(&mut self, index: Index, first_session_index: u64) {
        self.timestamps.session_offsets.insert(first_session_index, index);
    }

    /// Records a forward jump of a node's clock, which may advance log time.
    pub fn on_clock_jump(&mut self, jump: Nanos) {
        self.total_clock_jump = self.total_clock_jump + jump;
    }

    /// The first violation.
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// The number of checks by each oracle.
    pub fn checks(&self) -> &Checks {
        &self.checks
    }

    /// The index up to which everything is chosen.
    pub fn chosen_prefix(&self) -> Index {
        self.log.prefix()
    }

    /// The result of executing `index`, if a member has done that.
    pub fn outcome(&self, index: Index) -> Option<Outcome> {
        self.log.outcome(index)
    }

    /// Every executed index, with the log time after it.
    pub fn log_times(&self) -> impl Iterator<Item = (Index, Time)> {
        (self.log.first_index().0..).map(Index).map_while(|index| Some((index, self.outcome(index)?.log_time)))
    }

    /// The batch chosen at `index`.
    pub fn chosen(&self, index: Index) -> Option<Digest> {
        self.log.chosen(index)
    }

    pub fn was_proposed(&self, index: Index, digest: Digest) -> bool {
        self.log.was_proposed(index, digest)
    }

    /// The highest commit index that is durable on the disk of `node`.
    pub fn recorded_commit_index(&self, node: NodeId) -> Index {
        self.members[usize::from(node.0)].recorded_commit_index
    }

    pub fn epochs(&self) -> &Epochs {
        self.log.epochs()
    }

    /// The last epoch, which every member must eventually enter.
    pub fn last_epoch(&self) -> Epoch {
        self.log.epochs().last()
    }

    /// The members of the last epoch.
    pub fn last_members(&self) -> &[NodeId] {
        &self.log.epochs().last_range().spec.members
    }

    /// Whether the data directory of `node` was a voter but has no vote in the last epoch, so that the node must
    /// eventually exit.
    pub fn is_removed(&self, node: NodeId) -> bool {
        let member = &self.members[usize::from(node.0)];
        let has_voted = !member.has_joined || member.promise_sent > View::ZERO;
        has_voted && self.is_voter(node, self.last_epoch()) == Ok(false)
    }

    /// Checks a member that exits because it has no vote in `epoch`.
    pub fn on_leave(&mut self, now: Time, node: NodeId, epoch: Epoch) {
        let result = self.check_removal(node, epoch);
        self.record_violation(now, result);
    }

    /// Whether a batch is chosen at `index`.
    pub fn is_chosen(&self, index: Index) -> bool {
        self.log.chosen(index).is_some()
    }

    /// The highest view that `node` has promised, durably or only in memory.
    pub fn promised(&self, node: NodeId) -> View {
        let member = &self.members[usize::from(node.0)];
        member.volatile.promised.unwrap_or(View::ZERO).max(member.promised)
    }

    pub fn has_durable_promise(&self, node: NodeId) -> bool {
        self.members[usize::from(node.0)].promised > View::ZERO
    }

    /// Whether members have durable acceptances of at least three views at `index`, and `view` is below the highest of
    /// them.
    pub fn is_late_after_three_views(&self, view: View, index: Index) -> bool {
        let views = self.log.accepted_views(index);
        views.clone().count() >= 3 && views.max() > Some(view)
    }

    /// Whether `node` holds a durable acceptance of another batch at `index`, in a view below `view`.
    pub fn has_accepted_other_batch(&self, node: NodeId, view: View, index: Index, digest: Digest) -> bool {
        self.log.highest_acceptance(node, index, view).is_some_and(|(_, accepted_digest)| accepted_digest != digest)
    }

    /// Whether `incarnation` is the latest durable incarnation of a member, and the member has made a durable promise.
    pub fn is_incarnation_durable(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.has_durable_promise(node) && self.members[usize::from(node.0)].incarnation == incarnation
    }

    /// Saves a member's state when its disk is copied or starts to lie about syncs, because the disk might later roll
    /// back to this state. Until a rollback happens, the ghost treats all reported syncs as durable.
    pub fn save_rollback_point(&mut self, node: NodeId) {
        self.rollback_points.retain(|(member, _)| member.node() != node);
        self.rollback_points.push((self.members[usize::from(node.0)].clone(), self.log.clone()));
    }

    /// Whether a member has promised a view of its own since its rollback point was saved.
    pub fn has_campaigned(&self, node: NodeId) -> bool {
        let before = self.rollback_points.iter().find(|(member, _)| member.node() == node);
        before.is_some_and(|(before, _)| self.members[usize::from(node.0)].own_view_promised > before.own_view_promised)
    }

    /// Discards a member's rollback point. If `rolls_back` is set, the member first returns to that state.
    pub fn resolve_rollback(&mut self, node: NodeId, rolls_back: bool) {
        let Some(position) = self.rollback_points.iter().position(|(member, _)| member.node() == node) else { return };
        let (member, log) = self.rollback_points.swap_remove(position);
        if rolls_back {
            self.log.forget(node, &log);
            self.member(node).forget(member);
            if let Some(mapping) = &mut self.refinement {
                mapping.stop_checking();
            }
        }
    }

    /// Records that an empty disk replaces this member's disk. Messages that the member sent with the old disk still
    /// count.
    pub fn on_disk_replaced(&mut self, node: NodeId) {
        self.rollback_points.retain(|(member, _)| member.node() != node);
        self.rejected_members.remove(node);
        self.log.forget_all_acceptances(node);
        let replacement = self.member(node).with_new_disk();
        *self.member(node) = replacement;
        if let Some(mapping) = &mut self.refinement {
            mapping.on_disk_replaced(node);
        }
    }

    /// Takes over the model of a member from the ghost that has followed the member until it learned its cluster.
    pub fn take_member_from(&mut self, other: &mut Ghost, node: NodeId) {
        let position = usize::from(node.0);
        std::mem::swap(&mut self.members[position], &mut other.members[position]);
        std::mem::swap(&mut self.conduct[position], &mut other.conduct[position]);
        // The member's model refers to events by their numbers, which must be in the past here too.
        self.event_count = self.event_count.max(other.event_count);
    }

    /// Called when corrupted bytes of a disk become intact again, so that lost records may reappear. The proved model
    /// has no such step, so the oracle `refinement` stops checking this run.
    pub fn on_disk_made_readable(&mut self) {
        if let Some(mapping) = &mut self.refinement {
            mapping.stop_checking();
        }
    }

    /// Whether a member's data directory joined the cluster after the bootstrap.
    pub fn has_joined(&self, node: NodeId) -> bool {
        self.members[usize::from(node.0)].has_joined
    }

    /// Records that a member's peers reject it, because it now runs on an old copy of its disk.
    pub fn mark_rejected(&mut self, node: NodeId) {
        self.rejected_members.insert(node);
        if let Some(mapping) = &mut self.refinement {
            mapping.on_rejected_copy();
        }
    }

    /// All requests that took effect anywhere, in log order.
    pub fn execution_order(&self) -> Vec<ExecutedRequest> {
        let mut order: Vec<ExecutedRequest> = self
            .effects
            .iter()
            .map(|(&(session, sequence), effect)| ExecutedRequest {
                index: effect.index,
                position: effect.position,
                session,
                sequence,
            })
            .collect();
        order.sort_unstable();
        order
    }

    /// Called when a sync that covers `fact` has succeeded, whether or not the node has been notified.
    pub fn on_durable(&mut self, now: Time, node: NodeId, fact: &Fact) {
        if self.rejected_members.contains(node) {
            return;
        }
        self.event_count += 1;
        self.pass_to_refinement(now, node, |mapping| mapping.on_durable(node, fact));
        let result = match *fact {
            Fact::Identity(ref identity) => {
                let result = self.check_epoch_entry(node, identity);
                self.member(node).record_identity(identity.promised, identity.incarnation);
                self.member(node).is_bootstrapped |= identity.bootstrapped.is_some();
                result
            }
            Fact::Accepted { view, index, digest } => self.check_acceptance(node, view, index, digest),
            Fact::Committed { index, digest } => {
                let result = self.check_chosen(node, "records", index, digest);
                if result.is_ok() {
                    let event = self.event_count;
                    self.member(node).commit(index, digest, event);
                }
                result
            }
            Fact::CommitIndex { index } => {
                let member = self.member(node);
                member.recorded_commit_index = member.recorded_commit_index.max(index);
                self.check_commit_index(node, "records", index)
            }
            Fact::Snapshot(meta) => self.check_snapshot(node, meta),
            // A slot only repeats the header of a record, whose own fact is checked above.
            Fact::Slot { .. } => Ok(()),
        };
        self.record_violation(now, result);
    }

    /// Checks what a starting node has recovered from its disk. Called before the node's trace events.
    pub fn on_restart(&mut self, now: Time, node: NodeId, recovered: &Recovered) {
        if self.rejected_members.contains(node) {
            return;
        }
        self.pass_to_refinement(now, node, |mapping| mapping.on_restart(node, recovered));
        self.checks.count(Oracle::Recovery);
        self.losses.lost_through.insert(node, recovered.lost_through);
        let evicted = (recovered.base.next().0..).zip(&recovered.evicted).map(|(index, evicted)| ReportedEntry {
            index: Index(index),
            accepted: Some((evicted.view, evicted.location.digest())),
            committed: true,
            unknown: None,
            certain: true,
        });
        let reported = recovered.entries.iter().map(|entry| ReportedEntry {
            index: entry.index,
            accepted: entry.accepted.as_ref().map(|(view, batch)| (*view, batch.digest())),
            committed: entry.committed,
            unknown: entry.unknown,
            certain: entry.certain,
        });
        // The metadata of a recovered snapshot may so far exist only in the page cache. That is allowed, because the
        // snapshot's blocks were durable before the metadata was written. So only the state hash is checked.
        let result = match recovered.snapshot {
            Some(meta) => self.check_state_hash(node, "recovers", meta.index, meta.state_hash),
            None => self.check_snapshot_durable(node, "recovers", recovered.base),
        };
        self.record_violation(now, result);
        let from = recovered.base.next();
        let scope = ReportScope {
            from,
            to: Index(u64::MAX),
            below_view: VIEW_MAX,
            until_event: u64::MAX,
            lost_through: recovered.lost_through,
        };
        let result = self.check_reported_entries(node, scope, evicted.chain(reported), "recovers");
        self.record_violation(now, result);
        let result = self.check_commit_index(node, "recovers", recovered.commit_index);
        self.record_violation(now, result);
    }

    /// Records the start of a process, at `local_time` on its own clock.
    pub fn on_open(&mut self, local_time: Time, node: NodeId, recovered: &Recovered) {
        self.conduct[usize::from(node.0)] = Some(ProcessChecks::new(local_time, recovered));
    }

    /// Records the input of a step that begins at `local_time` on the node's own clock.
    pub fn on_input(&mut self, now: Time, local_time: Time, node: NodeId, input: &Input) {
        if let Input::Peer { from, message: PeerMessage::Hello(hello) } = input {
            self.member(node).volatile.peer_directories.insert(*from, hello.directory_id);
        }
        self.check_conduct(now, node, |conduct, epochs| conduct.on_input(local_time, input, epochs));
    }

    /// Checks all outputs of the step that [`Self::on_input`] began, including those that a crash will prevent.
    pub fn on_outputs(&mut self, now: Time, node: NodeId, outputs: &[Output]) {
        self.check_conduct(now, node, |conduct, epochs| {
            outputs.iter().try_for_each(|output| conduct.on_output(output, epochs))
        });
    }

    pub fn on_change_requested(&mut self, change: &iosdb_core::Change) {
        if let Some(mapping) = &mut self.refinement {
            mapping.on_change_requested(change);
        }
        self.log.epochs_mut().on_change_requested(change);
    }

    fn check_conduct(
        &mut self,
        now: Time,
        node: NodeId,
        check: impl FnOnce(&mut ProcessChecks, &Epochs) -> Result<(), PropertyViolation>,
    ) {
        if !self.rejected_members.contains(node) {
            let conduct = self.conduct[usize::from(node.0)].as_mut().expect("a node opens before its first step");
            let result = check(conduct, self.log.epochs());
            self.record_violation(now, result);
        }
    }

    /// Checks a message that a node sends. For a broadcast, this is called once, not once per recipient.
    pub fn on_send(&mut self, now: Time, node: NodeId, to: NodeSet, message: &PeerMessage) {
        if self.rejected_members.contains(node) {
            return;
        }
        self.now = now;
        self.pass_to_refinement(now, node, |mapping| mapping.on_send(node, to, message));
        let result = self.check_message(node, to, message);
        self.record_violation(now, result);
    }

    /// Records a client request that a node receives.
    pub fn on_request(&mut self, node: NodeId, connection: ConnectionId, request: &ClientRequest) {
        if self.rejected_members.contains(node) {
            return;
        }
        self.event_count += 1;
        self.credits.on_request(node, connection, request);
        let (tag, mode) = match &request.body {
            Body::Admin(Admin::ChangeMembers { change, .. }) => return self.on_change_requested(change),
            Body::Close { session } => {
                self.member(node).volatile.closing_sessions.insert((connection, request.tag), *session);
                return;
            }
            Body::Read { mode, .. } => (request.tag, *mode),
            _ => return,
        };
        let accepted = if self.losses.is_incomplete(node) { Index::ZERO } else { self.member(node).accepted };
        let epoch = self.promised(node).epoch();
        let read =
            PendingRead { mode, arrival_event: self.event_count, executed: self.highest_executed, epoch, accepted };
        self.member(node).volatile.add_read(connection, tag, read);
        if let Some(mapping) = &mut self.refinement {
            mapping.on_read(read.arrival_event);
        }
    }

    /// Checks a reply that a node sends to a client.
    pub fn on_reply(&mut self, now: Time, node: NodeId, connection: ConnectionId, response: &ClientResponse) {
        if self.rejected_members.contains(node) {
            return;
        }
        if let (Some(_), ClientResponse::Read { tag, .. }) = (&self.refinement, response) {
            let copies = self.member(node).volatile.pending_reads(connection, *tag);
            self.pass_to_refinement(now, node, |mapping| mapping.on_read_served(node, &copies));
        }
        let result =
            self.check_reply(node, connection, response).and(self.credits.on_reply(node, connection, response));
        self.record_violation(now, result);
    }

    /// Checks a trace event that a node reports.
    pub fn on_node_event(&mut self, now: Time, node: NodeId, node_event: &NodeEvent) {
        if self.rejected_members.contains(node) {
            return;
        }
        self.now = now;
        self.pass_to_refinement(now, node, |mapping| mapping.on_node_event(node, node_event));
        let result = self.check_node_event(now, node, node_event);
        self.record_violation(now, result);
    }

    fn member(&mut self, node: NodeId) -> &mut MemberModel {
        &mut self.members[usize::from(node.0)]
    }

    /// Passes an event of `node` to the oracle `refinement`, if that is on.
    #[inline(always)]
    fn pass_to_refinement(
        &mut self,
        time: Time,
        node: NodeId,
        event: impl FnOnce(&mut RefinementMapping) -> CheckResult,
    ) {
        if let Some(mapping) = &mut self.refinement
            && self.violation.is_none()
            && mapping.begin_event(self.event_count)
        {
            self.checks.count(Oracle::Refinement);
            let text = event(mapping).err().map(|problem| format!("{node} {problem}"));
            self.violation = text.map(|text| Violation { oracle: Oracle::Refinement, time, text });
        }
    }

    fn record_violation(&mut self, time: Time, result: Result<(), PropertyViolation>) {
        if let Err((oracle, text)) = result
            && !self.checks_only_refinement
        {
            self.violation.get_or_insert(Violation { oracle, time, text });
        }
    }
}
