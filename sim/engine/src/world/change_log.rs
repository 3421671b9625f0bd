//! Passes the changes of the store to the oracles, and keeps the changes that other workloads make out of the native
//! clients' history, which is checked for linearizability.

use super::{World, fleet::PROBE_PREFIX};
use crate::{
    oracles::{
        Kind,
        model_check::WriteKey,
        view::{OperationRecord, Origin},
    },
    scenario::Scenario,
    store_model::Change,
};
use bytes::Bytes;
use iosdb_checker::history::{self, CommandReply, LeftOutChanges, StoreCommand};
use iosdb_core::{Revision, backup::RESTORE_GAP, client::ExecutionMode};
use std::collections::{BTreeMap, BTreeSet};

/// A cursor into the model's changes. The changes before the cursor are *recorded*: they have been passed to the check
/// of lock holders (locks, leadership and semaphore permits) and to the check of the clients' history.
#[derive(Debug, Default)]
pub struct ChangeLog {
    /// The first revision that is not recorded yet.
    next: Revision,
    /// The revision of the last recorded change.
    latest: Revision,
    /// The revisions that the clients' history omits. Most belong to *other workloads*: locks, the bank, random
    /// requests and etcd clients.
    omitted_revisions: LeftOutChanges,
    /// Whether other workloads write the keys of the history: [`Scenario::has_unrecorded_writes`].
    pub has_unrecorded_writes: bool,
    /// Every attempt of the writes in the history. It is filled only if `has_unrecorded_writes` is true.
    pub attempts: BTreeSet<WriteKey>,
}

impl ChangeLog {
    pub fn new(scenario: &Scenario) -> Self {
        Self { next: Revision(2), has_unrecorded_writes: scenario.has_unrecorded_writes(), ..Self::default() }
    }

    /// Removes the effects of other workloads from an outcome, because the clients' history omits those workloads.
    pub fn without_other_workloads(&self, mut outcome: history::Outcome) -> history::Outcome {
        self.omitted_revisions.remove_from(&mut outcome);
        outcome
    }

    /// The revision of the last recorded change.
    pub fn latest_revision(&self) -> Revision {
        self.latest
    }
}

impl World {
    /// Whether the clients' history covers `key`: either no other workload owns the key, or the scenario's plan uses
    /// it.
    fn is_history_key(&self, key: &[u8]) -> bool {
        let is_in_queue = |(name, _)| key.strip_prefix(name).is_some_and(|rest: &[u8]| rest.starts_with(b"/"));
        let is_of_workload = self.registry().owns_key(key)
            || self.scenario.planned_locks().any(is_in_queue)
            || self.scenario.is_fleet && key.starts_with(PROBE_PREFIX.as_bytes());
        !is_of_workload || self.scenario.planned_keys().any(|planned| planned == key)
    }

    /// Whether the store has skipped at least [`RESTORE_GAP`] revisions from `first` on, as it does for an import.
    fn skips_whole_gap(&self, first: Revision) -> bool {
        let model = &self.oracles.model.model;
        let end = Revision(first.0 + RESTORE_GAP);
        end <= model.state().revision && model.changes_in(first, end).is_empty()
    }

    /// Records the changes of the model since the last call.
    pub(super) fn record_changes(&mut self) {
        match self.oracles.model.restored_revision {
            None if self.scenario.cluster.restored => return,
            Some(first) if self.change_log.next <= first => {
                self.change_log.next = first.next();
                let mut exists = BTreeMap::new();
                let changes = self.oracles.model.model.changes_in(Revision(0), first).to_vec();
                for change in &changes {
                    self.emit(Kind::StoreChanged(&change.event()));
                    let existed = exists.insert(&change.after.key, !change.deleted).unwrap_or(false);
                    self.change_log.omitted_revisions.add_key(0, existed, !change.deleted);
                }
            }
            _ => {}
        }
        while self.change_log.next <= self.oracles.model.model.state().revision {
            let revision = self.change_log.next;
            self.change_log.next = revision.next();
            let change_number = history::store::change_count(revision);
            let changes = self.oracles.model.model.changes_in(revision, revision.next()).to_vec();
            if changes.is_empty() && self.skips_whole_gap(revision) {
                // The history counts revisions modulo the gap, so it does not see these.
                self.change_log.next = Revision(revision.0 + RESTORE_GAP);
                continue;
            }
            if changes.is_empty() {
                // A request has made the store skip this revision, and all up to the next change.
                let model = &self.oracles.model.model;
                let end = model.state().revision.next();
                let next = model.changes_in(revision, end).first().map_or(end, |change| change.revision);
                self.change_log.omitted_revisions.add_revisions(change_number, next.0 - revision.0);
                self.change_log.next = next;
                continue;
            }
            let is_in_history = changes.iter().any(|change| self.is_history_key(&change.after.key));
            let leave_out = if is_in_history { LeftOutChanges::add_key } else { LeftOutChanges::add };
            // One request may change a key several times, and only its last change decides whether the key exists.
            let mut exists = BTreeMap::new();
            for change in &changes {
                self.change_log.latest = revision;
                self.emit(Kind::StoreChanged(&change.event()));
                let key = &change.after.key;
                if !self.is_history_key(key) {
                    let existed = exists.insert(key, !change.deleted).unwrap_or(change.before.is_some());
                    leave_out(&mut self.change_log.omitted_revisions, change_number, existed, !change.deleted);
                }
            }
            let cause = self
                .oracles
                .model
                .executions
                .iter()
                .find(|execution| execution.before < revision && execution.after == revision);
            let is_outside = cause.is_none_or(|execution| !self.change_log.attempts.contains(&execution.key));
            if self.change_log.has_unrecorded_writes && is_in_history && is_outside {
                self.record_outside_write(revision, &changes);
            }
        }
    }

    /// Adds another workload's write to keys of the history as an operation of the history. The operation is
    /// instantaneous, because no client can have seen the revision before its first execution, and every operation that
    /// begins later must see it.
    fn record_outside_write(&mut self, revision: Revision, changes: &[Change]) {
        let modified = Some(history::store::change_count(revision));
        let convert = |Change { deleted, after, .. }: &Change| match (deleted, after.key[..].into()) {
            (true, key) => (StoreCommand::Delete { key }, CommandReply::Deleted { found: true }),
            (false, key) => {
                (StoreCommand::Put { key, value: after.value[..].into() }, CommandReply::Written { modified })
            }
        };
        let (commands, answers) =
            changes.iter().filter(|change| self.is_history_key(&change.after.key)).map(convert).unzip();
        let outcome = self.change_log.without_other_workloads(history::Outcome::Done { revision: modified, answers });
        let now = self.now().0;
        let client = self.scenario.cluster.clients;
        let origin = Origin::Outside(revision);
        let position = self.history.invoke(now, client.into(), commands);
        self.history.end(now, position, outcome);
        let execution_mode = ExecutionMode::Write;
        let request = Bytes::new();
        self.records.push(OperationRecord { client, number: 0, execution_mode, request, key: None, origin });
    }
}
