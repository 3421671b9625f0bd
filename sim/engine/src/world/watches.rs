//! Clients that watch keys, and the check of every answer they get.
//!
//! The [model](crate::store_model) knows every change of the store. An answer that covers a range of revisions must
//! hold exactly those changes in the range that match the watch. This one comparison checks all guarantees of a watch:
//! events arrive in order, none is repeated or missing, the events of one revision arrive together, and no progress
//! report goes beyond an undelivered event.

use super::{
    Phase, World, claims::is_claim_key, client::SimClient, etcd::is_etcd_key, event_queue::Class, scheduled::Scheduled,
    store_clients::is_bank_key,
};
use crate::{
    choice::Stream,
    oracle::Oracle,
    outcome::Counter,
    store_model::{Change, is_random_key},
};
use bytes::Bytes;
use iosdb_checker::history::{self, LeftOut};
use iosdb_core::{
    Revision, Span,
    client::{ClientInput, WatchEnd, WatchId},
    message::Refusal,
};
use iosdb_store::{List, Watch};
use std::collections::BTreeMap;

/// The longest time that a client takes to consume an answer.
pub(super) const CONSUME_DELAY_MAX: Span = Span::millis(20);

/// A cursor into the model's changes. The changes before the cursor are *recorded*: they have been passed to the check
/// of claims (locks, leadership and semaphore permits) and to the check of the clients' history.
#[derive(Debug)]
pub struct ChangeLog {
    /// The first revision that is not recorded yet.
    next: Revision,
    /// The revision of the last recorded change.
    latest: Revision,
    /// The revisions that the clients' history omits. Most belong to *other workloads*: claims, the bank, random
    /// requests and etcd clients.
    left_out: LeftOut,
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
        Self { next: Revision(2), latest: Revision(0), left_out: LeftOut::default() }
    }
}

impl ChangeLog {
    /// Records that a restored cluster starts at `revision`.
    pub fn begin(&mut self, revision: Revision) {
        self.next = revision.next();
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

impl World {
    /// Records the changes of the model since the last call.
    pub(super) fn record_changes(&mut self) {
        while self.change_log.next <= self.model_check.model.state().revision {
            let revision = self.change_log.next;
            self.change_log.next = revision.next();
            let change_number = history::store::change_count(revision);
            let changes = self.model_check.model.changes_in(revision, revision.next()).to_vec();
            if changes.is_empty() {
                // No change has this revision, because a request made the store skip the revision.
                self.change_log.left_out.add(change_number, false, false);
            }
            // One request may change a key several times, and only its last change decides whether the key exists.
            let mut exists = BTreeMap::new();
            for change in &changes {
                self.change_log.latest = revision;
                self.check_claim_change(&change.event());
                self.record_etcd_event(&change.event());
                let key = &change.after.key;
                if is_claim_key(key) || is_bank_key(key) || is_random_key(key) || is_etcd_key(key) {
                    let existed = exists.insert(key, !change.deleted).unwrap_or(change.before.is_some());
                    self.change_log.left_out.add(change_number, existed, !change.deleted);
                }
            }
        }
    }

    /// The changes in `from..next` that match a watch.
    pub(super) fn matching_changes(
        &self,
        watch: Watch<'_>,
        from: Revision,
        next: Revision,
    ) -> impl Iterator<Item = &Change> {
        self.model_check.model.changes_in(from, next).iter().filter(move |change| {
            let wants_kind = if change.deleted { !watch.no_deletes } else { !watch.no_puts };
            wants_kind && watch.keys.contains(&change.after.key)
        })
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
        let Some(SimWatch { request, next: expected_next }) = client.watches.get_mut(&watch) else {
            let text = format!("c{client_id} gets events of {watch:?}, which it has ended");
            return self.report_violation(Oracle::Watch, text);
        };
        let from = std::mem::replace(expected_next, next);
        let request = request.clone();
        let filter = Watch::from_bytes(&request).expect("the client has sent a valid watch");
        let received: Vec<Change> = List::new(payload).items().map(Change::of).collect();
        let mut expected: Vec<Change> = self.matching_changes(filter, from, next).cloned().collect();
        expected.iter_mut().filter(|_| !filter.previous).for_each(|change| change.before = None);
        if received != expected || next < from {
            let text = format!(
                "c{client_id} gets {received:?} for the revisions from {from} to {next}; expected {expected:?}"
            );
            return self.report_violation(Oracle::Watch, text);
        }
        if !received.is_empty() {
            self.outcome.marks.record_watch(filter);
        }
        self.outcome.counters.add(Counter::WatchEvents, received.len() as u64);
        let rng_key = [u64::from(client_id), watch.0, next.0];
        let should_end = !received.is_empty() && self.choose.chance(20_000, Stream::Watch, &rng_key);
        let step = match should_end {
            true => WatchStep::End { watch },
            false if payload.is_empty() => return,
            false => WatchStep::Consume { watch, bytes: payload.len() },
        };
        let at = self.now() + self.choose.span((Span::ZERO, CONSUME_DELAY_MAX), Stream::Watch, &rng_key);
        self.queue.put(at, Class::Ready, Scheduled::Watch { client: (client_id, incarnation), step });
    }

    /// Checks a watch that has ended. A refusal is valid only if the watch's next revision was compacted, or if access
    /// was denied (the oracle `rights` checks denials). After a valid refusal, the client restarts the watch.
    pub(super) fn watch_ended(&mut self, client_id: u8, watch: WatchId, why: &WatchEnd) {
        let client = &mut self.clients[usize::from(client_id)];
        let incarnation = client.incarnation;
        let Some(SimWatch { next, .. }) = client.watches.remove(&watch) else { return };
        // The state of a restored cluster cannot be watched below its first revision. That limit applies even before
        // the cluster has started.
        let oldest_available = self.model_check.model.state().oldest.max(Revision(1));
        match why {
            WatchEnd::Refused(Refusal::Compacted { oldest }) if *oldest > next && *oldest <= oldest_available => {
                self.outcome.counters.count(Counter::WatchesCompacted);
                let step = WatchStep::Begin { number: watch.0 as u8, from: *oldest };
                let at = self.now() + CONSUME_DELAY_MAX;
                self.queue.put(at, Class::Ready, Scheduled::Watch { client: (client_id, incarnation), step });
            }
            WatchEnd::Refused(Refusal::Denied(_)) if self.is_tenant(client_id) => {
                let step = WatchStep::Begin { number: watch.0 as u8, from: next };
                let delay = (self.phase == Phase::Safety).then_some(Span(self.scenario.run.0 / 20));
                self.schedule_after(delay, Scheduled::Watch { client: (client_id, incarnation), step });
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
            // A watch with the flag `stale` never counts as lagging: its member may stay partitioned forever.
            !filter.stale && self.matching_changes(filter, watch.next, self.change_log.next).next().is_some()
        };
        client.watches.iter().filter(move |(_, watch)| is_lagging(watch)).map(|(id, watch)| (*id, watch.next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;
    use iosdb_core::{Index, LeaseId};
    use iosdb_store::{Event, Keys, Metadata, Operation, Pair, encode_list};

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

    /// A world in which `EVENTS` happened and revision 2 is compacted. Its first client has a watch from revision 2.
    fn world_with_watch() -> (World, WatchId) {
        let mut world = World::default();
        world.reset(&Scenario { seed: 7, ..Scenario::default() });
        world.begin();
        let [a, b, c, d] = EVENTS.map(|event| Operation::put(event.pair.key, event.pair.value));
        for request in [&[a][..], &[b, c], &[d], &[Operation::Compact { revision: Revision(3) }]] {
            world.model_check.model.write(Index(1), 0, &encode_list(request));
        }
        let (watch, request) = (WatchId(100), Watch::new(Keys::ALL).to_bytes());
        world.clients[0].watches.insert(watch, SimWatch { request, next: Revision(2) });
        assert_eq!(world.outcome.violation, None);
        (world, watch)
    }

    /// Answers to a watch, each with the revision from which the next answer continues.
    type Answers<'a> = &'a [(&'a [Event<'a>], u64)];

    fn violated_oracle(answers: Answers<'_>) -> Option<Oracle> {
        let (mut world, watch) = world_with_watch();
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
    fn a_watch_is_refused_only_for_compacted_events() {
        for (oldest, expected) in [(3, None), (2, Some(Oracle::Watch)), (4, Some(Oracle::Watch))] {
            let (mut world, watch) = world_with_watch();
            world.watch_ended(0, watch, &WatchEnd::Refused(Refusal::Compacted { oldest: Revision(oldest) }));
            assert_eq!(world.outcome.violation.map(|violation| violation.oracle), expected);
        }
    }
}
