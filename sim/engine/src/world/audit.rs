//! Audits of running members: their counters and tables, and what they report, including the status of configuration
//! changes.
//!
//! [`Node::audit`] checks invariants that hold between any two steps, whatever faults have happened. A restart or a new
//! view resets many counters, so members are audited during the run too, and not only at its end. The other checks
//! compare a member with the ghost at that member's own index and epoch, so they do not depend on the member's lag.

use super::{World, client_driver::OPERATOR};
use crate::{choice::Stream, ghost::Ghost, oracle::Oracle, oracles::model_check::ModelCheck, subject::AnyService};
use iosdb_core::{
    ConnectionId, Input, Node, NodeId, Options, Output, ReadDisk,
    audit::{self, AuditResult},
    backup::Origin,
    message::{DurableSnapshot, Report},
    service::Service,
};

/// The average number of events between two audits.
const EVENTS_PER_AUDIT: u64 = 1024;

impl World {
    /// Runs the checks that are too costly for every event, if they are due.
    #[inline]
    pub(super) fn audit_if_due(&mut self) {
        if self.outcome.events >= self.next_audit_event && !self.is_recording_only() {
            self.measure_check(World::audit_random_member);
        }
    }

    #[cold]
    fn audit_random_member(&mut self) {
        let (choose, event) = (self.choose, self.outcome.events);
        self.next_audit_event = event + choose.between(1, 2 * EVENTS_PER_AUDIT, Stream::Audit, &[event]);
        self.audit(NodeId(choose.between(0, self.processes.len() as u64 - 1, Stream::Audit, &[event, 1]) as u8));
        self.rebuild_during_faults();
    }

    pub(super) fn audit_at_end(&mut self) {
        let ids: Vec<NodeId> = self.processes.iter().map(|process| process.id).collect();
        ids.iter().for_each(|id| self.audit(*id));
        let id = ids[self.choose.between(0, ids.len() as u64 - 1, Stream::Audit, &[]) as usize];
        if let Err(problem) = self.audit_without_clients(id) {
            self.report_violation(Oracle::Audit, format!("{id}, after its clients have left: {problem}"));
        }
    }

    /// Closes all client connections on a clone of a member, and checks that no per-connection state leaks.
    fn audit_without_clients(&mut self, id: NodeId) -> AuditResult {
        let now = self.now();
        let process = &mut self.processes[usize::from(id.0)];
        let Some(mut node) = process.node.clone().filter(|_| !process.has_flipped_bit) else { return Ok(()) };
        let connections = (0..).zip(&self.connections).filter(|(_, it)| it.node == (id, process.incarnation));
        let closed: Vec<ConnectionId> = connections.map(|(number, _)| ConnectionId(number)).chain([OPERATOR]).collect();
        let (now, mut outputs) = (process.clock.read(now), Vec::new());
        closed.iter().for_each(|&connection| node.step(now, Input::ClientClosed { connection }, &mut outputs));
        // The clone's disk operations are not performed, so the audit gets no list of files.
        node.audit(&[])?;
        // A member that shuts down closes every connection that it knows, which reveals any leaked connection. The
        // second `Shutdown` skips the leadership transfer.
        outputs.clear();
        (0..2).for_each(|_| node.step(now, Input::Shutdown, &mut outputs));
        let closes_again =
            |output: &Output| matches!(output, Output::Close { connection, .. } if closed.contains(connection));
        audit::require(!outputs.iter().any(closes_again), "a closed connection is still known")
    }

    fn audit(&mut self, id: NodeId) {
        if self.processes[usize::from(id.0)].has_flipped_bit {
            return;
        }
        self.check_scrubber(id);
        let process = &mut self.processes[usize::from(id.0)];
        let (Some(node), Some(ghost), Some(config)) = (&process.node, &self.ghost, &self.config) else { return };
        self.outcome.checks.count(Oracle::Audit);
        let files = process.disk.files().expect("a simulated disk can be listed");
        let files: Vec<_> = files.into_iter().map(|(file, _)| file).collect();
        let result = node.audit(&files).and_then(|()| audit_report(node, ghost, &self.oracles.model, &config.options));
        match result.and_then(|()| audit_offered_snapshot(node, &self.oracles.model)) {
            Ok(()) => self.check_requested_changes(id),
            Err(problem) => self.report_violation(Oracle::Audit, format!("{id}: {problem}")),
        }
    }
}

/// Compares the figures that a member reports to operators with what the ghost knows.
fn audit_report(node: &Node<AnyService>, ghost: &Ghost, model_check: &ModelCheck, options: &Options) -> AuditResult {
    let Report { status, queued, kept, kept_bytes, lag, usage, .. } = node.report();
    if let Some(executed) = ghost.outcome(status.applied) {
        audit::compare("reported state hash", status.state_hash, executed.state_hash)?;
        audit::compare("reported log time", status.log_time, executed.log_time)?;
    }
    let indexes = [status.applied, status.commit_index, status.last.min(ghost.chosen_prefix())];
    audit::require(indexes.is_sorted(), "the reported indexes contradict each other, or the chosen prefix")?;
    let possible_lags = status.commit_index.0 - status.applied.0..=ghost.chosen_prefix().0 - status.applied.0;
    audit::require(lag.is_none_or(|lag| possible_lags.contains(&lag)), "the reported lag is impossible")?;
    let limits = (options.queue_max as u64, options.length, options.length_bytes);
    audit::compare("reported limits", (queued.limit, kept.limit, kept_bytes.limit), limits)?;
    if let Ok(epoch) = ghost.epochs().range_of(node.epoch()) {
        let in_force = node.in_force();
        audit::compare("configuration in force", (in_force.first, &in_force.draft), (epoch.first, &epoch.draft))?;
        audit::compare("reported members", &status.members, &epoch.draft.members)?;
    }
    let Some(store) = node.service().store() else { return Ok(()) };
    let history_bytes = ghost.epochs().range_at_index(status.applied.next()).draft.history_bytes;
    let state = model_check.states_during((status.applied, status.applied)).next().expect("a member has a state");
    audit::compare("limit of the history", usage.history.limit, history_bytes.min(state.history_room()))?;
    audit::compare("reported sizes", (usage.state.used, usage.history.used), (store.size(), store.history_size()))?;
    audit::compare("reported keys", usage.keys, store.iter().count() as u64)?;
    audit::compare("reported revision", status.revision, store.revision())
}

/// Checks the revision that a member announces for its snapshot. `ios restore` refuses a backup with a wrong revision.
fn audit_offered_snapshot(node: &Node<AnyService>, model_check: &ModelCheck) -> AuditResult {
    // `seal` is the metadata that identifies the snapshot.
    let Some(DurableSnapshot { seal, revision }) = node.durable_snapshot() else { return Ok(()) };
    // The store model lacks the revision in two cases: the service is not the store, or the cluster was restored from
    // a backup and the snapshot is older than the entry that starts the restored cluster.
    let is_modelled = match node.origin() {
        Origin::Empty => true,
        Origin::Waiting { .. } => false,
        Origin::Started { index, .. } => seal.index >= index,
    };
    if !is_modelled || node.service().store().is_none() {
        return Ok(());
    }
    audit::compare("announced revision of the snapshot", revision, model_check.revision_at(seal.index))
}
