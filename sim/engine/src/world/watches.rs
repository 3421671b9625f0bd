//! Clients that watch keys, and the check of every answer they get.
//!
//! The simulator records each change of the store when the first member has executed it. An answer that covers a range
//! of revisions must hold exactly those recorded changes in the range that match the watch. This one comparison covers
//! all guarantees: order, no repetition, no gap, whole revisions, and no progress report beyond an undelivered event.
//! The changes themselves must be consistent: each replaces the entry that the previous change of its key wrote.

use super::{
    World, bank::is_bank_key, claims::is_claim_key, client::SimClient, event_queue::Class, scheduled::Scheduled,
};
use crate::{choice::Stream, oracle::Oracle, outcome::Counter};
use bytes::Bytes;
use iosdb_checker::history::{self, LeftOut};
use iosdb_core::{
    NodeId, Revision, Span,
    client::{ClientInput, WatchEnd, WatchId},
    message::Refusal,
    service::Service,
};
use iosdb_store::{Event, Keys, List, Metadata, Pair, Watch};
use std::collections::BTreeMap;

/// The longest time that a client takes to consume an answer.
pub(super) const CONSUME_DELAY_MAX: Span = Span::millis(20);

/// The changes of the store, as reported by the first member that executed them.
#[derive(Debug)]
pub struct ChangeLog {
    changes: Vec<Change>,
    /// The first revision that is not recorded.
    next: Revision,
    /// Ranges of revisions that were compacted before they could be recorded. Each range includes its start and
    /// excludes its end.
    gaps: Vec<(Revision, Revision)>,
    /// The keys that exist after the recorded changes; `None` after a gap, when they are unknown.
    entries: Option<BTreeMap<Vec<u8>, Entry>>,
    /// The changes of claims and transfers, which are not in the clients' history.
    left_out: LeftOut,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Change {
    revision: Revision,
    deleted: bool,
    after: Entry,
    before: Option<Entry>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Entry {
    key: Vec<u8>,
    value: Vec<u8>,
    metadata: Metadata,
}

impl Entry {
    fn of(pair: Pair<'_>) -> Self {
        Self { key: pair.key.to_vec(), value: pair.value.to_vec(), metadata: pair.metadata }
    }
}

impl Change {
    fn of(event: Event<'_>) -> Self {
        let (after, before) = (Entry::of(event.pair), event.previous.map(Entry::of));
        Self { revision: event.revision, deleted: event.deleted, after, before }
    }
}

/// A watch of a client.
#[derive(Clone, Debug)]
pub struct SimWatch {
    request: Bytes,
    /// Every event before this revision has arrived.
    next: Revision,
}

/// A client's action on a watch.
#[derive(Clone, Copy, Debug)]
pub enum WatchStep {
    Begin { number: u8, from: Revision },
    Consume { watch: WatchId, bytes: usize },
    End { watch: WatchId },
}

impl Default for ChangeLog {
    fn default() -> Self {
        Self {
            changes: Vec::new(),
            next: Revision(0),
            gaps: Vec::new(),
            entries: Some(BTreeMap::new()),
            left_out: LeftOut::default(),
        }
    }
}

impl ChangeLog {
    /// Records that a restored cluster starts with an empty store at `revision`.
    pub fn begin(&mut self, revision: Revision) {
        self.gaps.push((self.next, revision));
        self.next = revision;
    }

    /// Records a change. Returns false if it contradicts the changes before it.
    fn record(&mut self, change: Change) -> bool {
        let is_consistent = self.entries.as_mut().is_none_or(|entries| {
            let key = change.after.key.clone();
            let before = if change.deleted { entries.remove(&key) } else { entries.insert(key, change.after.clone()) };
            let version = before.as_ref().map_or(0, |before| before.metadata.version) + 1;
            change.before == before && (change.deleted || change.after.metadata.version == version)
        });
        if is_claim_key(&change.after.key) || is_bank_key(&change.after.key) {
            self.left_out.add(history::store::change_count(change.revision), change.before.is_some(), !change.deleted);
        }
        self.changes.push(change);
        is_consistent
    }

    /// The recorded changes in `from..next` that match a watch.
    fn matching(&self, watch: Watch<'_>, from: Revision, next: Revision) -> impl Iterator<Item = &Change> {
        let first = self.changes.partition_point(|change| change.revision < from);
        let changes = self.changes[first..].iter().take_while(move |change| change.revision < next);
        changes.filter(move |change| {
            let wants_kind = if change.deleted { !watch.no_deletes } else { !watch.no_puts };
            wants_kind && watch.keys.contains(&change.after.key)
        })
    }

    /// Removes the effects of claims and transfers from an outcome, because the history does not contain them.
    pub fn without_other_workloads(&self, mut outcome: history::Outcome) -> history::Outcome {
        self.left_out.remove_from(&mut outcome);
        outcome
    }

    /// The last recorded revision.
    pub fn latest(&self) -> Revision {
        self.changes.last().map_or(Revision(0), |change| change.revision)
    }

    /// Whether `pairs` are exactly the entries that had this prefix at revision `at`.
    pub fn matches_at<'a>(&self, at: Revision, prefix: &[u8], pairs: impl Iterator<Item = Pair<'a>>) -> bool {
        let mut entries = BTreeMap::new();
        let changes = self.changes.iter().take_while(|change| change.revision <= at);
        for change in changes.filter(|change| change.after.key.starts_with(prefix)) {
            if change.deleted {
                entries.remove(&change.after.key);
            } else {
                entries.insert(&change.after.key, &change.after);
            }
        }
        pairs.map(Entry::of).eq(entries.into_values().cloned())
    }

    fn is_known(&self, revision: Revision) -> bool {
        !self.gaps.iter().any(|(first, end)| (*first..*end).contains(&revision))
    }
}

impl World {
    /// Records the changes that a member has executed, if it is the first member to execute them.
    #[inline]
    pub(super) fn record_changes(&mut self, id: NodeId) {
        let workload = &self.scenario.workload;
        if workload.watches > 0 || workload.lockers > 0 || workload.bank_clients > 0 {
            while let Some(events) = self.new_changes(id) {
                self.record_events(id, &events);
            }
        }
    }

    /// The next changes that a member has executed and that are not recorded yet.
    fn new_changes(&mut self, id: NodeId) -> Option<Vec<u8>> {
        let store = self.processes[usize::from(id.0)].node.as_ref()?.service().store()?;
        if store.revision() < self.change_log.next {
            return None;
        }
        if store.oldest() > self.change_log.next {
            self.change_log.gaps.push((self.change_log.next, store.oldest()));
            (self.change_log.next, self.change_log.entries) = (store.oldest(), None);
        }
        let watch = Watch { previous: true, ..Watch::new(Keys::ALL) }.to_bytes();
        let mut events = Vec::new();
        self.change_log.next = store.events(&watch, self.change_log.next.into(), usize::MAX, &mut events).revision;
        Some(events)
    }

    fn record_events(&mut self, id: NodeId, events: &[u8]) {
        for event in List::<Event<'_>>::new(events).items() {
            self.check_claim_change(&event);
            if !self.change_log.record(Change::of(event)) {
                let text = format!("{id} reports {event:?}, which does not follow from the changes before");
                return self.report_violation(Oracle::Watch, text);
            }
        }
        self.check_ledger(id, events);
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
                let watch = WatchId(client.watches_begun);
                client.watches_begun += 1;
                let request = self.scenario.workload.watch(self.choose, client_id, number);
                client.watches.insert(watch, SimWatch { request: request.clone(), next: from });
                self.outcome.counters.count(Counter::Watches);
                Some(ClientInput::Watch { watch, payload: request, from })
            }
            WatchStep::Consume { watch, bytes } => {
                client.watches.contains_key(&watch).then_some(ClientInput::Consumed { watch, bytes })
            }
            WatchStep::End { watch } => client.watches.remove(&watch).map(|_| ClientInput::Unwatch { watch }),
        }
    }

    /// Checks the events that a client receives for a watch.
    pub(super) fn check_events(&mut self, client_id: u8, watch: WatchId, next: Revision, payload: &Bytes) {
        self.outcome.checks.count(Oracle::Watch);
        let client = &mut self.clients[usize::from(client_id)];
        let incarnation = client.incarnation;
        let Some(SimWatch { request, next: reached }) = client.watches.get_mut(&watch) else {
            let text = format!("c{client_id} gets events of {watch:?}, which it has ended");
            return self.report_violation(Oracle::Watch, text);
        };
        let from = std::mem::replace(reached, next);
        let filter = Watch::from_bytes(request).expect("the client has sent a valid watch");
        let got: Vec<Change> = List::new(payload).items().map(Change::of).collect();
        let mut expected: Vec<Change> = self.change_log.matching(filter, from, next).cloned().collect();
        expected.iter_mut().filter(|_| !filter.previous).for_each(|change| change.before = None);
        let in_order = got.is_sorted_by_key(|change| change.revision);
        let mut known = got.clone();
        known.retain(|change| self.change_log.is_known(change.revision));
        expected.retain(|change| self.change_log.is_known(change.revision));
        let in_range = got.iter().all(|change| (from..next).contains(&change.revision));
        if known != expected || !in_order || !in_range || next < from {
            let text =
                format!("c{client_id} gets {got:?} for the revisions from {from} to {next}; expected {expected:?}");
            return self.report_violation(Oracle::Watch, text);
        }
        self.outcome.counters.add(Counter::WatchEvents, got.len() as u64);
        let rng_key = [u64::from(client_id), watch.0, next.0];
        let should_end = !got.is_empty() && self.choose.chance(20_000, Stream::Watch, &rng_key);
        let step = match should_end {
            true => WatchStep::End { watch },
            false if payload.is_empty() => return,
            false => WatchStep::Consume { watch, bytes: payload.len() },
        };
        let at = self.now() + self.choose.span((Span::ZERO, CONSUME_DELAY_MAX), Stream::Watch, &rng_key);
        self.queue.put(at, Class::Ready, Scheduled::Watch { client: (client_id, incarnation), step });
    }

    /// Checks a watch that has ended. A refusal is valid only if events that the watch has not received yet were
    /// compacted; the client then restarts the watch.
    pub(super) fn watch_ended(&mut self, client_id: u8, watch: WatchId, why: &WatchEnd) {
        let client = &mut self.clients[usize::from(client_id)];
        let incarnation = client.incarnation;
        let Some(SimWatch { next, .. }) = client.watches.remove(&watch) else { return };
        match why {
            WatchEnd::Refused(Refusal::Compacted { oldest }) if *oldest > next && *oldest <= self.change_log.next => {
                self.outcome.counters.count(Counter::WatchesCompacted);
                let step = WatchStep::Begin { number: watch.0 as u8, from: *oldest };
                let at = self.now() + CONSUME_DELAY_MAX;
                self.queue.put(at, Class::Ready, Scheduled::Watch { client: (client_id, incarnation), step });
            }
            WatchEnd::Closed => {}
            WatchEnd::Refused(refusal) => {
                let text = format!("the watch of c{client_id} from {next} is refused: {refusal}");
                self.report_violation(Oracle::Watch, text);
            }
        }
    }

    /// The clients with a watch that has not yet received all its events.
    pub(super) fn lagging_watchers(&self) -> impl Iterator<Item = u8> {
        self.clients.iter().filter(|client| self.lagging_watches(client).next().is_some()).map(|client| client.id)
    }

    /// The watches of a client that have not yet received all their events, each with its next revision.
    pub(super) fn lagging_watches(&self, client: &SimClient) -> impl Iterator<Item = (WatchId, Revision)> {
        let is_lagging = |watch: &SimWatch| {
            let filter = Watch::from_bytes(&watch.request).expect("the client has sent a valid watch");
            self.change_log.matching(filter, watch.next, self.change_log.next).next().is_some()
        };
        client.watches.iter().filter(move |(_, watch)| is_lagging(watch)).map(|(id, watch)| (*id, watch.next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;
    use iosdb_core::LeaseId;
    use iosdb_store::encode_list;

    const fn put<'a>(revision: u64, key: &'a [u8]) -> Event<'a> {
        let metadata =
            Metadata { created: Revision(revision), modified: Revision(revision), version: 1, lease: LeaseId::NONE };
        Event {
            revision: Revision(revision),
            pair: Pair { key, value: b"v", metadata },
            deleted: false,
            previous: None,
        }
    }

    /// The changes of the store. The two changes at revision 3 come from one request.
    const EVENTS: [Event<'_>; 4] = [put(2, b"a"), put(3, b"b"), put(3, b"c"), put(4, b"d")];

    /// A world in which `EVENTS` were recorded, and in which the first client has a watch that starts at revision 2.
    fn watched() -> (World, WatchId) {
        let mut world = World::default();
        world.reset(&Scenario { seed: 7, ..Scenario::default() });
        world.begin();
        world.record_events(NodeId(0), &encode_list(&EVENTS));
        world.change_log.next = Revision(5);
        let (watch, request) = (WatchId(100), Watch::new(Keys::ALL).to_bytes());
        world.clients[0].watches.insert(watch, SimWatch { request, next: Revision(2) });
        assert_eq!(world.outcome.violation, None);
        (world, watch)
    }

    /// Answers to a watch, each with the revision from which the next answer continues.
    type Answers<'a> = &'a [(&'a [Event<'a>], u64)];

    fn violated_oracle(answers: Answers<'_>) -> Option<Oracle> {
        let (mut world, watch) = watched();
        for (events, next) in answers {
            world.check_events(0, watch, Revision(*next), &encode_list(events).into());
        }
        world.outcome.violation.map(|violation| violation.oracle)
    }

    #[test]
    fn detects_each_violated_watch_guarantee() {
        let [a, b, c, d] = EVENTS;
        assert_eq!(violated_oracle(&[(&EVENTS, 5)]), None);
        assert_eq!(violated_oracle(&[(&[a], 3), (&[b, c], 4), (&[], 4), (&[d], 5)]), None);
        let broken: [(&str, Answers<'_>); 7] = [
            ("ordered", &[(&[b, c, a, d], 5)]),
            ("unique within an answer", &[(&[a, a, b, c, d], 5)]),
            ("unique between answers", &[(&[a], 3), (&[a, b, c], 4)]),
            ("no gaps", &[(&[a, d], 5)]),
            ("atomic", &[(&[a, b], 3), (&[c, d], 5)]),
            ("honest progress", &[(&[a], 4)]),
            ("progress never goes back", &[(&[a], 3), (&[], 2)]),
        ];
        for (guarantee, answers) in broken {
            assert_eq!(violated_oracle(answers), Some(Oracle::Watch), "{guarantee}");
        }
    }

    #[test]
    fn detects_inconsistent_change() {
        let (mut world, _) = watched();
        // The key exists, so its next version is 2, and there is a previous entry.
        world.record_events(NodeId(0), &encode_list(&[put(5, b"a")]));
        assert_eq!(world.outcome.violation.map(|violation| violation.oracle), Some(Oracle::Watch));
    }

    #[test]
    fn a_watch_is_refused_only_for_compacted_events() {
        for (oldest, expected) in [(3, None), (2, Some(Oracle::Watch))] {
            let (mut world, watch) = watched();
            world.watch_ended(0, watch, &WatchEnd::Refused(Refusal::Compacted { oldest: Revision(oldest) }));
            assert_eq!(world.outcome.violation.map(|violation| violation.oracle), expected);
        }
    }
}
