//! Clients that watch keys, and the changes of the store that they wait for.

use super::{Phase, World, claims::is_claim_key, event_queue::Class, scheduled::Scheduled, store_clients::is_bank_key};
use crate::{
    choice::Stream,
    oracles::{
        Kind,
        model_check::WriteKey,
        view::{OperationRecord, Origin},
        watches::CONSUME_DELAY_MAX,
    },
    outcome::Counter,
    scenario::Scenario,
    store_model::{Change, is_etcd_key, is_random_key},
};
use bytes::Bytes;
use iosdb_checker::history::{self, Answer, LeftOut, Verb};
use iosdb_core::{
    Revision, Span,
    client::{ClientInput, ExecutionMode, WatchEnd, WatchId},
    message::Refusal,
};
use std::collections::{BTreeMap, BTreeSet};

/// A cursor into the model's changes. The changes before the cursor are *recorded*: they have been passed to the check
/// of claims (locks, leadership and semaphore permits) and to the check of the clients' history.
#[derive(Debug, Default)]
pub struct ChangeLog {
    /// The first revision that is not recorded yet.
    next: Revision,
    /// The revision of the last recorded change.
    latest: Revision,
    /// The revisions that the clients' history omits. Most belong to *other workloads*: claims, the bank, random
    /// requests and etcd clients.
    left_out: LeftOut,
    /// Whether other workloads write the keys of the history: [`Scenario::has_outside_writes`].
    pub has_outside_writes: bool,
    /// All attempts of the writes in the history. Complete only with outside writes.
    pub attempts: BTreeSet<WriteKey>,
}

/// A client's action on a watch.
#[derive(Clone, Copy, Debug)]
pub enum WatchStep {
    Begin { number: u8, from: Revision },
    BeginPlanned { line: usize, from: Revision },
    Consume { watch: WatchId, bytes: usize },
    End { watch: WatchId },
}

impl ChangeLog {
    pub fn new(scenario: &Scenario) -> Self {
        Self { next: Revision(2), has_outside_writes: scenario.has_outside_writes(), ..Self::default() }
    }

    /// Removes the effects of other workloads from an outcome, because the clients' history omits those workloads.
    pub fn without_other_workloads(&self, mut outcome: history::Outcome) -> history::Outcome {
        self.left_out.remove_from(&mut outcome);
        outcome
    }

    /// The revision of the last recorded change.
    pub fn latest(&self) -> Revision {
        self.latest
    }
}

fn is_history_key(scenario: &Scenario, key: &[u8]) -> bool {
    let is_in_queue = |(name, _)| key.strip_prefix(name).is_some_and(|rest: &[u8]| rest.starts_with(b"/"));
    let is_of_workload = is_claim_key(key) || is_bank_key(key) || is_random_key(key) || is_etcd_key(key);
    !(is_of_workload || scenario.planned_locks().any(is_in_queue)) || scenario.planned_keys().any(|it| it == key)
}

impl World {
    /// Records the changes of the model since the last call.
    pub(super) fn record_changes(&mut self) {
        match self.oracles.model.restored_revision {
            None if self.scenario.cluster.restored => return,
            Some(first) if self.change_log.next <= first => {
                self.change_log.next = first.next();
                for change in self.oracles.model.model.changes_in(Revision(0), first).to_vec() {
                    self.emit(Kind::Changed(&change.event()));
                    self.change_log.left_out.add_key(0, change.before.is_some(), !change.deleted);
                }
            }
            _ => {}
        }
        while self.change_log.next <= self.oracles.model.model.state().revision {
            let revision = self.change_log.next;
            self.change_log.next = revision.next();
            let change_number = history::store::change_count(revision);
            let changes = self.oracles.model.model.changes_in(revision, revision.next()).to_vec();
            if changes.is_empty() {
                // No change has this revision, because a request made the store skip the revision.
                self.change_log.left_out.add(change_number, false, false);
            }
            let is_in_history = changes.iter().any(|change| is_history_key(&self.scenario, &change.after.key));
            let leave_out = if is_in_history { LeftOut::add_key } else { LeftOut::add };
            // One request may change a key several times, and only its last change decides whether the key exists.
            let mut exists = BTreeMap::new();
            for change in &changes {
                self.change_log.latest = revision;
                self.emit(Kind::Changed(&change.event()));
                let key = &change.after.key;
                if !is_history_key(&self.scenario, key) {
                    let existed = exists.insert(key, !change.deleted).unwrap_or(change.before.is_some());
                    leave_out(&mut self.change_log.left_out, change_number, existed, !change.deleted);
                }
            }
            let cause = self.oracles.model.executions.iter().find(|it| it.before < revision && it.after == revision);
            let is_outside = cause.is_none_or(|execution| !self.change_log.attempts.contains(&execution.key));
            if self.change_log.has_outside_writes && is_in_history && is_outside {
                self.record_outside_write(revision, &changes);
            }
        }
    }

    /// Adds to the history what another workload has done to its keys. The operation takes no time: nobody has seen the
    /// revision before its first execution, and everybody who begins later must see it.
    fn record_outside_write(&mut self, revision: Revision, changes: &[Change]) {
        let modified = Some(history::store::change_count(revision));
        let convert = |Change { deleted, after, .. }: &Change| match (deleted, after.key[..].into()) {
            (true, key) => (Verb::Delete { key }, Answer::Deleted { found: true }),
            (false, key) => (Verb::Put { key, value: after.value[..].into() }, Answer::Written { modified }),
        };
        let (verbs, answers) =
            changes.iter().filter(|it| is_history_key(&self.scenario, &it.after.key)).map(convert).unzip();
        let outcome = self.change_log.without_other_workloads(history::Outcome::Done { revision: modified, answers });
        let (now, client, origin) = (self.now().0, self.scenario.cluster.clients, Origin::Outside(revision));
        let position = self.history.invoke(now, client.into(), verbs);
        self.history.end(now, position, outcome);
        let (execution_mode, request) = (ExecutionMode::Write, Bytes::new());
        self.records.push(OperationRecord { client, number: 0, execution_mode, request, key: None, origin });
    }

    /// Schedules the watches of a new client process.
    pub(super) fn begin_watches(&mut self, client_id: u8) {
        let incarnation = self.clients[usize::from(client_id)].incarnation;
        for number in 0..self.scenario.workload.watches {
            let rng_key = [u64::from(client_id), u64::from(incarnation), u64::from(number)];
            let at =
                self.now() + self.choose.span((Span::ZERO, Span(self.scenario.run.0 / 2)), Stream::Watch, &rng_key);
            // Some watches begin at the first revision, some later, and some wait for a revision that does not exist
            // yet.
            let from = Revision(self.choose.between(0, 40, Stream::Watch, &[rng_key[0], rng_key[1], rng_key[2], 1]));
            self.queue.put(
                at,
                Class::Ready,
                Scheduled::Watch { client: (client_id, incarnation), step: WatchStep::Begin { number, from } },
            );
        }
    }

    /// The input for a client that begins, continues or ends a watch.
    pub(super) fn watch_input(&mut self, client_id: u8, step: WatchStep) -> Option<ClientInput> {
        let client = &mut self.clients[usize::from(client_id)];
        match step {
            WatchStep::Begin { number, from } => {
                let request = self.scenario.workload.watch(self.choose, client_id, number);
                Some(self.begin_watch(client_id, request, from))
            }
            WatchStep::BeginPlanned { line, from } => {
                let watch = WatchId(client.watches_begun);
                let request = self.begin_planned_watch(line, client_id, watch);
                Some(self.begin_watch(client_id, request, from))
            }
            WatchStep::Consume { watch, bytes } => {
                client.watches.contains_key(&watch).then_some(ClientInput::Consumed { watch, bytes })
            }
            WatchStep::End { watch } => {
                client.watches.remove(&watch)?;
                self.emit(Kind::WatchCancelled { client: client_id, watch });
                Some(ClientInput::Unwatch { watch })
            }
        }
    }

    fn begin_watch(&mut self, client_id: u8, request: Bytes, from: Revision) -> ClientInput {
        let client = &mut self.clients[usize::from(client_id)];
        let watch = WatchId(client.watches_begun);
        client.watches_begun += 1;
        client.watches.insert(watch, from);
        self.emit(Kind::WatchBegan { client: client_id, watch, request: &request, from });
        self.outcome.counters.count(Counter::Watches);
        ClientInput::Watch { watch, payload: request, from }
    }

    /// Consumes the events that a client receives for a watch, or ends the watch.
    pub(super) fn on_events(&mut self, client_id: u8, watch: WatchId, next: Revision, payload: &Bytes) {
        let is_planned = self.on_planned_events(client_id, watch, payload);
        if !self.passes(Kind::WatchAnswered { client: client_id, watch, next, payload }) {
            return;
        }
        let client = &mut self.clients[usize::from(client_id)];
        let incarnation = client.incarnation;
        client.watches.insert(watch, next);
        let rng_key = [u64::from(client_id), watch.0, next.0];
        let should_end = !is_planned && !payload.is_empty() && self.choose.chance(20_000, Stream::Watch, &rng_key);
        let step = match should_end {
            true => WatchStep::End { watch },
            false if payload.is_empty() => return,
            false => WatchStep::Consume { watch, bytes: payload.len() },
        };
        let at = self.now() + self.choose.span((Span::ZERO, CONSUME_DELAY_MAX), Stream::Watch, &rng_key);
        self.queue.put(at, Class::Ready, Scheduled::Watch { client: (client_id, incarnation), step });
    }

    /// Restarts a watch after a valid refusal.
    pub(super) fn watch_ended(&mut self, client_id: u8, watch: WatchId, why: &WatchEnd) {
        let client = &mut self.clients[usize::from(client_id)];
        let incarnation = client.incarnation;
        let Some(next) = client.watches.remove(&watch) else { return };
        if !self.passes(Kind::WatchEnded { client: client_id, watch, why, may_be_denied: self.is_tenant(client_id) }) {
            return;
        }
        if self.on_planned_watch_ended(client_id, watch, why) {
            return;
        }
        match why {
            WatchEnd::Refused(Refusal::Compacted { oldest }) => {
                self.outcome.counters.count(Counter::WatchesCompacted);
                let step = WatchStep::Begin { number: watch.0 as u8, from: *oldest };
                let at = self.now() + CONSUME_DELAY_MAX;
                self.queue.put(at, Class::Ready, Scheduled::Watch { client: (client_id, incarnation), step });
            }
            WatchEnd::Refused(Refusal::Denied(_)) => {
                let step = WatchStep::Begin { number: watch.0 as u8, from: next };
                let delay = (self.phase == Phase::Safety).then_some(Span(self.scenario.run.0 / 20));
                self.schedule_after(delay, Scheduled::Watch { client: (client_id, incarnation), step });
            }
            WatchEnd::Closed | WatchEnd::Refused(_) => {}
        }
    }

    /// The clients with a watch that has not yet received all its events.
    pub(super) fn lagging_watchers(&self) -> impl Iterator<Item = u8> {
        let is_lagging = |client: &u8| self.oracles.watches.lagging(*client, &self.oracles.model).next().is_some();
        (0..self.scenario.cluster.clients).filter(is_lagging)
    }
}
