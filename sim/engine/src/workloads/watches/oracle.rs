//! The oracle `watch`: checks every response that a native watch gets.
//!
//! The [model](crate::store_model) knows every change of the store. A response that covers a range of revisions must
//! hold exactly those changes in the range that match the watch. This one comparison checks all guarantees of a watch:
//! events arrive in order, none is repeated or missing, the events of one revision arrive together, and no progress
//! report goes beyond an undelivered event.

use crate::{
    describe::format_for_violation,
    oracle::Oracle,
    oracles::{Event, Verdict, model_check::ModelCheck},
    outcome::Counter,
    scenario::Scenario,
    store_model::Change,
};
use bytes::Bytes;
use iosdb_core::{
    Revision,
    client::{WatchEnd, WatchId},
    message::Rejection,
};
use iosdb_store::{List, Watch};
use std::collections::BTreeMap;

/// What happens to a watch of a native client.
#[derive(Clone, Copy)]
pub enum WatchEvent<'a> {
    Began { client: u8, watch: WatchId, request: &'a Bytes, from: Revision },
    Replied { client: u8, watch: WatchId, next: Revision, payload: &'a Bytes },
    Ended { client: u8, watch: WatchId, reason: &'a WatchEnd, may_be_denied: bool },
    Cancelled { client: u8, watch: WatchId },
}

/// A watch of a client.
#[derive(Clone, Debug)]
struct SimWatch {
    request: Bytes,
    /// Every event before this revision has arrived.
    next: Revision,
}

/// The open watches of each client.
pub struct WatchCheck(Vec<BTreeMap<WatchId, SimWatch>>);

impl WatchCheck {
    pub fn new(scenario: &Scenario) -> Self {
        Self(vec![BTreeMap::new(); scenario.cluster.clients.into()])
    }

    /// Forgets the watches of a client whose process has exited.
    pub fn forget(&mut self, client: u8) {
        self.0[usize::from(client)].clear();
    }

    pub fn observe(&mut self, event: &Event<'_>, watch_event: WatchEvent<'_>) -> Verdict {
        match watch_event {
            WatchEvent::Began { client, watch, request, from } => {
                self.0[usize::from(client)].insert(watch, SimWatch { request: request.clone(), next: from });
            }
            WatchEvent::Cancelled { client, watch } => _ = self.0[usize::from(client)].remove(&watch),
            WatchEvent::Replied { client, watch, next, payload } => {
                self.check_events(event, client, watch, next, payload)?
            }
            WatchEvent::Ended { client, watch, reason, may_be_denied } => {
                self.check_end(event, client, watch, reason, may_be_denied)?
            }
        }
        Ok(())
    }

    /// Checks the events that a client receives for a watch.
    fn check_events(
        &mut self,
        event: &Event<'_>,
        client_id: u8,
        watch: WatchId,
        next: Revision,
        payload: &Bytes,
    ) -> Verdict {
        event.count_check(Oracle::Watch);
        let Some(SimWatch { request, next: expected_next }) = self.0[usize::from(client_id)].get_mut(&watch) else {
            let text = format!("c{client_id} gets events of {}, which it has ended", format_for_violation(&watch));
            return event.violation(Oracle::Watch, text);
        };
        let from = std::mem::replace(expected_next, next);
        let filter = Watch::from_bytes(request).expect("the client has sent a valid watch");
        let received: Vec<Change> = List::new(payload).items().map(Change::of).collect();
        let mut expected: Vec<Change> = matching_changes(event.model(), filter, from, next).cloned().collect();
        expected.iter_mut().filter(|_| !filter.previous).for_each(|change| change.before = None);
        if received != expected || next < from {
            let text = format!(
                "c{client_id} gets {} for the revisions from {from} to {next}; expected {}",
                format_for_violation(&received),
                format_for_violation(&expected)
            );
            return event.violation(Oracle::Watch, text);
        }
        if !received.is_empty() {
            event.tally().coverage.record_watch(filter);
        }
        event.tally().counters.add(Counter::WatchEvents, received.len() as u64);
        Ok(())
    }

    /// Checks the end of a watch. A rejection is valid only if the watch's next revision was compacted, or if access
    /// was denied (the oracle `permissions` checks denials).
    fn check_end(
        &mut self,
        event: &Event<'_>,
        client_id: u8,
        watch: WatchId,
        reason: &WatchEnd,
        may_be_denied: bool,
    ) -> Verdict {
        let Some(SimWatch { next, .. }) = self.0[usize::from(client_id)].remove(&watch) else { return Ok(()) };
        // The state of a restored cluster cannot be watched below its first revision. That limit applies even before
        // the cluster has started.
        let oldest_available = event.model().model.state().oldest.max(Revision(1));
        match reason {
            WatchEnd::Rejected(Rejection::Compacted { oldest }) if *oldest > next && *oldest <= oldest_available => {
                Ok(())
            }
            WatchEnd::Rejected(Rejection::Denied(_)) if may_be_denied => Ok(()),
            WatchEnd::Closed => Ok(()),
            WatchEnd::Rejected(rejection) => event
                .violation(Oracle::Watch, format!("the watch of c{client_id} from {next} is rejected: {rejection}")),
        }
    }

    pub fn has_watch(&self, client_id: u8) -> bool {
        !self.0[usize::from(client_id)].is_empty()
    }

    /// The watches of a client that have not yet received all their events, each with its next revision.
    pub fn lagging_watches(&self, client_id: u8, model: &ModelCheck) -> impl Iterator<Item = (WatchId, Revision)> {
        let is_lagging = |watch: &SimWatch| {
            let filter = Watch::from_bytes(&watch.request).expect("the client has sent a valid watch");
            // A watch with the flag `stale` never counts as lagging: its member may stay partitioned forever.
            !filter.stale && matching_changes(model, filter, watch.next, Revision(u64::MAX)).next().is_some()
        };
        self.0[usize::from(client_id)]
            .iter()
            .filter(move |(_, watch)| is_lagging(watch))
            .map(|(id, watch)| (*id, watch.next))
    }
}

/// The changes in `from..next` that match a watch.
fn matching_changes<'m>(
    check: &'m ModelCheck,
    watch: Watch<'_>,
    from: Revision,
    next: Revision,
) -> impl Iterator<Item = &'m Change> {
    check.model.changes_in(from, next).iter().filter(move |change| {
        let wants_kind = if change.deleted { !watch.no_deletes } else { !watch.no_puts };
        wants_kind && watch.keys.contains(&change.after.key)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::{
        Kind,
        fixture::{Fixture, violated_oracle_of},
    };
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

    /// A store in which `EVENTS` happened and revision 2 is compacted. The first client has a watch from revision 2.
    fn with_watch() -> (Fixture, WatchCheck, WatchId) {
        let mut fixture = Fixture::new("");
        let [a, b, c, d] = EVENTS.map(|event| Operation::put(event.pair.key, event.pair.value));
        for request in [&[a][..], &[b, c], &[d], &[Operation::Compact { revision: Revision(3) }]] {
            fixture.model.model.write(Index(1), 0, &encode_list(request));
        }
        let watch = WatchId(100);
        let request = Watch::new(Keys::ALL).to_bytes();
        let mut watches = WatchCheck::new(&fixture.scenario);
        let began = WatchEvent::Began { client: 0, watch, request: &request, from: Revision(2) };
        watches.observe(&fixture.event(Kind::Workload), began).unwrap();
        (fixture, watches, watch)
    }

    /// Responses to a watch, each with the revision from which the next response continues.
    type Responses<'a> = &'a [(&'a [Event<'a>], u64)];

    fn violated_oracle(responses: Responses<'_>) -> Option<Oracle> {
        let (fixture, mut watches, watch) = with_watch();
        violated_oracle_of(responses.iter().try_for_each(|(events, next)| {
            let next = Revision(*next);
            let payload = &encode_list(events).into();
            watches.observe(&fixture.event(Kind::Workload), WatchEvent::Replied { client: 0, watch, next, payload })
        }))
    }

    #[test]
    fn detects_each_violated_watch_guarantee() {
        let [a, b, c, d] = EVENTS;
        assert_eq!(violated_oracle(&[(&EVENTS, 5)]), None);
        assert_eq!(violated_oracle(&[(&[a], 3), (&[b, c], 4), (&[], 4), (&[d], 5)]), None);
        let broken: [(&str, Responses<'_>); 7] = [
            ("ordered", &[(&[b, c, a, d], 5)]),
            ("unique within an answer", &[(&[a, a, b, c, d], 5)]),
            ("unique between answers", &[(&[a], 3), (&[a, b, c], 4)]),
            ("no gaps", &[(&[a, d], 5)]),
            ("atomic", &[(&[a, b], 3), (&[c, d], 5)]),
            ("honest progress", &[(&[a], 4)]),
            ("progress never goes back", &[(&[a], 3), (&[], 2)]),
        ];
        for (guarantee, responses) in broken {
            assert_eq!(violated_oracle(responses), Some(Oracle::Watch), "{guarantee}");
        }
    }

    #[test]
    fn a_watch_is_rejected_only_for_compacted_events() {
        for (oldest, expected) in [(3, None), (2, Some(Oracle::Watch)), (4, Some(Oracle::Watch))] {
            let (fixture, mut watches, watch) = with_watch();
            let reason = &WatchEnd::Rejected(Rejection::Compacted { oldest: Revision(oldest) });
            let ended = WatchEvent::Ended { client: 0, watch, reason, may_be_denied: false };
            assert_eq!(violated_oracle_of(watches.observe(&fixture.event(Kind::Workload), ended)), expected);
        }
    }
}
