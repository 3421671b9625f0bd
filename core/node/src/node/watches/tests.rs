//! Tests of watches. The first test is randomized: many kinds of clients watch a service while keys are written, the
//! history is compacted, and snapshots replace the state.

use super::*;
use crate::caller::{CallerRef, permissions::Denial};
use crate::service::{
    Access, ApplyContext, Captured, Costs, Integrity, KeyRange, Permissions, RequestError, Timed, Watchable,
};
use alloc::{collections::BTreeSet, vec};
use core::cell::Cell;
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

/// A change: its revision, key and value.
type Change = (Revision, Vec<u8>, Vec<u8>);

/// A service whose only state is its history. A watch request is two bytes: the first key, and the exclusive end of the
/// range. A third byte makes the watch ignore writes, and thereby all changes, because this service never deletes.
#[derive(Default)]
struct HistoryService {
    history: Vec<Change>,
    revision: Revision,
    /// The history before this revision counts as compacted.
    oldest: Revision,
    auth_revision: u64,
    is_forbidden: bool,
    /// The number of permission checks.
    checks: Cell<u64>,
}

const ALL_KEYS: Bytes = Bytes::from_static(&[0, 0xff]);
/// The most revisions that one read of the history visits.
const REVISIONS_PER_SCAN: u64 = 4;

impl HistoryService {
    fn write(&mut self, pairs: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) {
        self.revision = self.revision.next();
        self.history.extend(pairs.into_iter().map(|(key, value)| (self.revision, key, value)));
    }

    fn changes_from(&self, revision: Revision) -> &[Change] {
        &self.history[self.history.partition_point(|change| change.0 < revision)..]
    }
}

impl Service for HistoryService {
    // Watches use none of the remaining methods.
    fn apply(&mut self, _: &ApplyContext, _: &[u8], _: &mut Vec<u8>) {}

    fn write_reply_summary(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn check(&self, _: Access, _: &[u8]) -> Result<(), RequestError> {
        Ok(())
    }

    fn fingerprint(&self) -> u64 {
        0
    }

    fn snapshot_begin(&mut self) {}

    fn snapshot_next(&mut self, _: &mut Vec<u8>) -> Captured {
        Captured::End
    }

    fn snapshot_end(&mut self) {}

    fn blank(&self) -> Self {
        unreachable!()
    }

    fn restore(&mut self, _: &[u8]) -> bool {
        false
    }
}

impl Watchable for HistoryService {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn oldest_revision(&self) -> Revision {
        self.oldest
    }

    fn watched_keys(&self, watch: &[u8]) -> Result<KeyRange, RequestError> {
        Ok(KeyRange { first: vec![watch[0]], end: Some(vec![watch[1]]) })
    }

    fn is_watched_kind(&self, watch: &[u8], kind: ChangeKind) -> bool {
        watch.len() == 2 || kind == ChangeKind::Deletion
    }

    fn scan_changes(&self, from: Revision, visit: &mut dyn FnMut(Revision, ChangeKind, &[u8])) {
        assert!(from >= self.oldest);
        self.changes_from(from).iter().for_each(|(revision, key, _)| visit(*revision, ChangeKind::Write, key));
    }

    fn events(&mut self, watch: &[u8], from: EventCursor, bytes_max: usize, events: &mut Vec<u8>) -> EventCursor {
        assert!(from.revision >= self.oldest);
        for changes in self.changes_from(from.revision).chunk_by(|left, right| left.0 == right.0) {
            if events.len() >= bytes_max || changes[0].0.0 >= from.revision.0 + REVISIONS_PER_SCAN {
                return changes[0].0.into();
            }
            for change in changes.iter().filter(|change| (watch[0]..watch[1]).contains(&change.1[0])) {
                postcard::to_extend(change, events).unwrap();
            }
        }
        from.revision.max(self.revision.next()).into()
    }
}

impl Permissions for HistoryService {
    fn authorize(&self, _: CallerRef<'_>, _: Action<'_>) -> Result<(), Denial> {
        self.checks.set(self.checks.get() + 1);
        if self.is_forbidden { Err(Denial::Forbidden) } else { Ok(()) }
    }

    fn auth_status(&self) -> AuthStatus {
        AuthStatus { is_enabled: true, revision: self.auth_revision }
    }
}

impl Costs for HistoryService {}
impl Timed for HistoryService {}
impl Integrity for HistoryService {}

struct Client {
    keys: (Vec<u8>, Vec<u8>),
    /// The client has received all its events before this revision.
    next: Revision,
    /// Whether flow control has paused the client's connection.
    is_slow: bool,
}

struct Harness {
    rng: ChaCha8Rng,
    service: HistoryService,
    watches: Watches,
    clients: BTreeMap<WatchId, Client>,
    now: Time,
    /// The numbers of responses with events, of progress notifications, of rejections after compaction, and of
    /// installed snapshots, in that order.
    counts: [usize; 4],
}

fn decode(mut payload: &[u8]) -> Vec<Change> {
    let mut events = Vec::new();
    while !payload.is_empty() {
        let (event, rest) = postcard::take_from_bytes(payload).unwrap();
        events.push(event);
        payload = rest;
    }
    events
}

impl Harness {
    fn new(seed: u64) -> Self {
        Harness {
            rng: ChaCha8Rng::seed_from_u64(seed),
            service: HistoryService { revision: Revision(1), ..HistoryService::default() },
            watches: Watches::new(usize::MAX),
            clients: BTreeMap::new(),
            now: Time(1),
            counts: [0; 4],
        }
    }

    fn random_below(&mut self, limit: u64) -> u64 {
        self.rng.next_u64() % limit
    }

    fn generate_key(&mut self) -> Vec<u8> {
        vec![b'a' + self.random_below(12) as u8]
    }

    fn write(&mut self) {
        let first_key = self.generate_key();
        let second_key = self.generate_key();
        let value = vec![b'v'; self.random_below(600) as usize];
        let second = (first_key != second_key).then(|| (second_key, vec![b'w']));
        self.service.write([(first_key, value)].into_iter().chain(second));
    }

    fn add_watch(&mut self, tag: u64, from: Revision) {
        let first = self.generate_key();
        let end = self.generate_key();
        let id = (ConnectionId(tag % 3), tag);
        let request = Bytes::from(vec![first[0], end[0]]);
        let credit = self.random_below(2000) as u32;
        self.watches.add(&self.service, id, Caller::ANONYMOUS, &request, from, credit).unwrap();
        let is_slow = self.clients.iter().any(|(other, client)| other.0 == id.0 && client.is_slow);
        self.clients.insert(id, Client { keys: (first, end), next: from, is_slow });
    }

    /// The events that a client has not received yet, up to but excluding revision `next`.
    fn missing_events(&self, client: &Client, next: Revision) -> Vec<Change> {
        let (first, end) = &client.keys;
        let is_missing =
            |(revision, key, _): &&Change| (client.next..next).contains(revision) && (first..end).contains(&key);
        self.service.history.iter().filter(is_missing).cloned().collect()
    }

    fn serve(&mut self) {
        let mut out = Vec::new();
        self.now = self.now + Nanos::millis(300);
        self.watches.maintain(&self.service, self.now, true, Nanos::secs(1), &mut out);
        self.watches.serve(&mut self.service, &Limits::DEFAULT, &mut out);
        for output in out.into_iter().filter(|output| !matches!(output, Output::Event(_))) {
            let Output::Reply { connection, response } = output else { panic!("{output:?}") };
            match response {
                ClientResponse::Events { tag, from, next, payload } => {
                    let client = &self.clients[&(connection, tag)];
                    assert_eq!(from, client.next);
                    assert!(!client.is_slow, "a slow client gets nothing");
                    assert!(next >= client.next, "the progress of watch {tag} went backwards");
                    assert_eq!(decode(&payload), self.missing_events(client, next), "watch {tag} until {next}");
                    self.clients.get_mut(&(connection, tag)).unwrap().next = next;
                    self.counts[usize::from(payload.is_empty())] += 1;
                }
                ClientResponse::Rejected {
                    request: RequestKey::Tag(tag),
                    rejection: Rejection::Compacted { oldest },
                } => {
                    let client = self.clients.remove(&(connection, tag)).unwrap();
                    assert!(client.next < oldest && oldest == self.service.oldest_revision());
                    self.counts[2] += 1;
                }
                other => panic!("{other}"),
            }
        }
    }

    fn step(&mut self, step_number: u64) {
        match self.random_below(20) {
            0..10 => self.write(),
            10 if self.clients.len() < 30 => {
                let from = self.service.oldest_revision().0
                    + self.random_below(self.service.revision().0 - self.service.oldest_revision().0 + 5);
                self.add_watch(step_number, Revision(from));
            }
            11 if self.random_below(10) == 0 => {
                let oldest = self.service.oldest_revision().0;
                self.service.oldest = Revision(oldest + self.random_below(self.service.revision().0 - oldest + 1));
            }
            12 if self.random_below(10) == 0 => {
                // A snapshot replaces the state with a later one.
                (0..9).for_each(|_| self.write());
                self.counts[3] += 1;
            }
            13 => {
                let connection = ConnectionId(self.random_below(3));
                let is_slow = self.random_below(2) == 0;
                self.watches.set_flow_control(connection, !is_slow);
                let of_connection = self.clients.iter_mut().filter(|(id, _)| id.0 == connection);
                of_connection.for_each(|(_, client)| client.is_slow = is_slow);
            }
            14 if self.random_below(20) == 0 => {
                let connection = ConnectionId(self.random_below(3));
                self.watches.forget(connection);
                self.clients.retain(|id, _| id.0 != connection);
            }
            15 if !self.clients.is_empty() => {
                let position = self.random_below(self.clients.len() as u64) as usize;
                let id = *self.clients.keys().nth(position).unwrap();
                let credit = self.random_below(3000) as u32;
                self.watches.add_credit(id, credit).unwrap();
            }
            _ => self.serve(),
        }
        self.watches.observe_changes(&self.service);
        if step_number.is_multiple_of(16) {
            self.watches.audit().unwrap();
        }
    }
}

#[test]
fn events_arrive_once_in_order_and_in_whole_revisions() {
    let mut counts = [0; 4];
    for seed in 0..30 {
        let mut world = Harness::new(seed);
        (0..2000).for_each(|step_number| world.step(step_number));
        for connection in 0..3 {
            world.watches.set_flow_control(ConnectionId(connection), true);
        }
        for (id, client) in &mut world.clients {
            client.is_slow = false;
            world.watches.add_credit(*id, 1 << 30).unwrap();
        }
        while world.watches.wants_iteration() {
            world.serve();
        }
        for client in world.clients.values() {
            assert_eq!(world.missing_events(client, Revision(u64::MAX)), []);
        }
        counts = core::array::from_fn(|position| counts[position] + world.counts[position]);
        (0..3).for_each(|connection| world.watches.forget(ConnectionId(connection)));
        assert_eq!((world.watches.bytes.total(), world.watches.newly_behind.len()), (0, 0));
    }
    assert!(counts.iter().all(|count| *count > 100), "events, progress, refusals and snapshots: {counts:?}");
}

#[test]
fn watches_that_resume_together_do_not_delay_a_caught_up_watch() {
    let mut world = Harness::new(1);
    (0..10 * REVISIONS_PER_SCAN).for_each(|_| world.service.write([(vec![b'z'], Vec::new())]));
    world.service.write([(vec![b'q'], Vec::new())]);
    let add = |world: &mut Harness, tag, key, from| {
        let id = (ConnectionId(0), tag);
        let request = Bytes::from(vec![key, key + 1]);
        world.watches.add(&world.service, id, Caller::ANONYMOUS, &request, from, 1 << 20).unwrap();
    };
    let caught_up_tag = 1000;
    let current = world.service.revision.next();
    add(&mut world, caught_up_tag, b'a', current);
    world.watches.serve(&mut world.service, &Limits::DEFAULT, &mut Vec::new());
    (0..1000).for_each(|tag| add(&mut world, tag, b'b' + (tag % 20) as u8, Revision(2)));
    world.service.write([(vec![b'a'], Vec::new())]);
    world.watches.observe_changes(&world.service);
    let mut out = Vec::new();
    while world.watches.wants_iteration() {
        world.watches.serve(&mut world.service, &Limits::DEFAULT, &mut out);
        world.watches.audit().unwrap();
    }
    let with_events = out.iter().filter_map(|output| match output {
        Output::Reply { response: ClientResponse::Events { tag, payload, .. }, .. } if !payload.is_empty() => {
            Some(*tag)
        }
        _ => None,
    });
    let with_events: Vec<_> = with_events.collect();
    assert_eq!((with_events[0], with_events.len()), (caught_up_tag, 1 + 1000 / 20));
}

#[test]
fn the_watches_of_a_slow_client_are_served_round_robin() {
    let mut world = Harness::new(1);
    for tag in 0..3 {
        world
            .watches
            .add(&world.service, (ConnectionId(0), tag), Caller::ANONYMOUS, &ALL_KEYS, Revision(2), 1 << 20)
            .unwrap();
    }
    let limits = Limits { work_per_step: 1, ..Limits::DEFAULT };
    let mut out = Vec::new();
    for _ in 0..6 {
        world.watches.set_flow_control(ConnectionId(0), false);
        world.write();
        world.watches.observe_changes(&world.service);
        world.watches.serve(&mut world.service, &limits, &mut out);
        world.watches.set_flow_control(ConnectionId(0), true);
        world.watches.serve(&mut world.service, &limits, &mut out);
    }
    let tags = out.iter().filter_map(|output| match output {
        Output::Reply { response: ClientResponse::Events { tag, .. }, .. } => Some(*tag),
        _ => None,
    });
    assert_eq!(tags.collect::<Vec<_>>(), [0, 1, 2, 0, 1, 2]);
}

#[test]
fn watch_over_the_memory_limit_is_rejected() {
    let mut world = Harness { watches: Watches::new(WATCH_OVERHEAD_BYTES * 3 / 2), ..Harness::new(1) };
    let mut add =
        |tag| world.watches.add(&world.service, (ConnectionId(0), tag), Caller::ANONYMOUS, &ALL_KEYS, Revision(2), 1);
    assert_eq!([add(0), add(1)], [Ok(()), Err(Rejection::OVERLOADED)]);
}

#[test]
fn identical_watches_share_event_buffers() {
    let mut world = Harness::new(1);
    let request = ALL_KEYS;
    for tag in 0..3 {
        world
            .watches
            .add(&world.service, (ConnectionId(tag), 0), Caller::ANONYMOUS, &request, Revision(1), 1000)
            .unwrap();
    }
    world.write();
    world.watches.observe_changes(&world.service);
    let mut out = Vec::new();
    world.watches.serve(&mut world.service, &Limits::DEFAULT, &mut out);
    let payload = |output: &Output| match output {
        Output::Reply { response: ClientResponse::Events { payload, .. }, .. } => payload.as_ptr(),
        other => panic!("{other:?}"),
    };
    let pointers: BTreeSet<*const u8> = out.iter().map(payload).collect();
    assert_eq!((out.len(), pointers.len()), (3, 1));
}

#[test]
fn watches_time_out_without_leader() {
    let mut world = Harness::new(1);
    let timeout = Nanos::secs(1);
    let mut out = Vec::new();
    world.add_watch(3, Revision(1));
    let mut maintain = |millis: u64, has_leader| {
        world.watches.maintain(&world.service, Time::ZERO + Nanos::millis(millis), has_leader, timeout, &mut out);
        out.len()
    };
    assert_eq!([maintain(0, false), maintain(900, true), maintain(1000, false), maintain(1999, false)], [0; 4]);
    assert_eq!(maintain(2000, false), 1);
    assert!(matches!(&out[0], Output::Reply { response: ClientResponse::Rejected { .. }, .. }));
    assert!(world.watches.is_empty());
}

#[test]
fn oversized_revision_cancels_watch() {
    let mut world = Harness::new(1);
    let request = ALL_KEYS;
    world.watches.add(&world.service, (ConnectionId(1), 7), Caller::ANONYMOUS, &request, Revision(1), 1000).unwrap();
    world.service.write((0..32).map(|key| (vec![key], vec![0; 1 << 20])));
    world.watches.observe_changes(&world.service);
    let mut out = Vec::new();
    world.watches.serve(&mut world.service, &Limits::DEFAULT, &mut out);
    let [Output::Reply { response: ClientResponse::Rejected { request, rejection }, .. }] = &out[..] else {
        panic!("{} outputs", out.len())
    };
    assert!(matches!((request, rejection), (RequestKey::Tag(7), Rejection::TooLarge { .. })));
    assert!(world.watches.is_empty());
}

#[test]
fn compaction_triggers_progress_notification() {
    let mut world = Harness::new(1);
    let mut out = Vec::new();
    let request = Bytes::from_static(b"xy");
    (0..20).for_each(|_| world.write());
    let from = world.service.revision().next();
    world.watches.add(&world.service, (ConnectionId(1), 7), Caller::ANONYMOUS, &request, from, 1000).unwrap();
    let mut count_responses = |world: &mut Harness, seconds| {
        out.clear();
        world.watches.observe_changes(&world.service);
        world.watches.maintain(&world.service, Time::ZERO + Nanos::secs(seconds), true, Nanos::secs(1), &mut out);
        world.watches.serve(&mut world.service, &Limits::DEFAULT, &mut out);
        out.len()
    };
    assert_eq!(count_responses(&mut world, 10), 1, "a new watch gets its first response");
    (0..5).for_each(|_| world.write());
    assert_eq!(count_responses(&mut world, 20), 0, "the reported revision is still in the newer half of the history");
    world.service.oldest = world.service.revision;
    assert_eq!(count_responses(&mut world, 30), 1, "the reported revision is compacted, so a newer one is sent");
}

#[test]
fn user_who_exhausts_watch_memory_does_not_starve_another_user() {
    let mut world = Harness { watches: Watches::new(WATCH_OVERHEAD_BYTES * 1000), ..Harness::new(1) };
    let mut add = |user, tag| {
        let caller = Caller::ANONYMOUS.with_user(user).unwrap();
        world.watches.add(&world.service, (ConnectionId(0), tag), caller, &ALL_KEYS, Revision(2), 1)
    };
    assert!((1..).take_while(|tag| add("eve", *tag).is_ok()).count() > 900);
    assert_eq!(add("ada", 0), Ok(()));
    let mut out = Vec::new();
    world.watches.serve(&mut world.service, &Limits::DEFAULT, &mut out);
    let is_for_ada =
        |output: &Output| matches!(output, Output::Reply { response: ClientResponse::Events { tag: 0, .. }, .. });
    assert!(out[..40].iter().any(is_for_ada));
}

#[test]
fn a_change_costs_nothing_for_watches_that_it_cannot_wake() {
    let cases = [
        ("a filter", Bytes::from_static(&[0, 0xff, 0]), Revision(2), u32::MAX),
        ("a future start", ALL_KEYS, Revision(1000), u32::MAX),
        ("no credit left", ALL_KEYS, Revision(2), 1),
    ];
    let works = cases.map(|(case, request, from, credit)| {
        let mut world = Harness::new(1);
        world.watches.add(&world.service, (ConnectionId(0), 0), Caller::ANONYMOUS, &request, from, credit).unwrap();
        let [.., last_work] = [(); 10].map(|()| {
            world.watches.serve(&mut world.service, &Limits::DEFAULT, &mut Vec::new());
            world.write();
            world.watches.observe_changes(&world.service)
        });
        (case, last_work)
    });
    assert!(works.iter().all(|(_, work)| *work == 0), "{works:?}");
}

#[test]
fn permissions_are_checked_neither_for_each_event_nor_for_each_change_of_a_series() {
    let mut world = Harness::new(1);
    for (tag, keys) in (0..1000).zip([b"ab", b"bc"].iter().cycle()) {
        let id = (ConnectionId(0), tag);
        let request = Bytes::from_static(*keys);
        world.watches.add(&world.service, id, Caller::ANONYMOUS, &request, Revision(2), u32::MAX).unwrap();
    }
    let run_iteration = |world: &mut Harness| {
        world.now = world.now + Nanos::millis(1);
        world.watches.observe_changes(&world.service);
        world.watches.maintain(&world.service, world.now, true, Nanos::secs(1), &mut Vec::new());
        world.watches.serve(&mut world.service, &Limits::DEFAULT, &mut Vec::new());
        (world.service.checks.get(), world.watches.watches.len())
    };
    let write = |world: &mut Harness| world.service.write([(vec![b'a'], Vec::new())]);
    for _ in 0..10 {
        write(&mut world);
        assert_eq!(run_iteration(&mut world), (1000, 1000));
    }
    world.service.is_forbidden = true;
    for _ in 0..10 {
        world.service.auth_revision += 1;
        assert_eq!(run_iteration(&mut world), (1000, 1000));
    }
    write(&mut world);
    assert_eq!(run_iteration(&mut world), (1500, 500), "a watch with an event is checked at once");
    world.now = world.watches.deadline(Nanos::secs(1)).unwrap();
    assert!(world.now < Time::ZERO + Nanos::millis(100));
    assert_eq!(run_iteration(&mut world), (2000, 0));
}

#[test]
fn a_watch_that_stays_behind_leaves_the_index_until_it_is_served() {
    let mut world = Harness::new(1);
    let id = (ConnectionId(0), 0);
    world.watches.add(&world.service, id, Caller::ANONYMOUS, &ALL_KEYS, Revision(2), 1 << 20).unwrap();
    for _ in 0..2 {
        world.watches.observe_changes(&world.service);
        (0..4).for_each(|_| world.watches.serve(&mut world.service, &Limits::DEFAULT, &mut Vec::new()));
        // The first change only makes the watch fall behind.
        for idle_finds in 0..=IDLE_FINDS_MAX + 1 {
            world.write();
            assert!(world.watches.observe_changes(&world.service) > 0, "the watch is in the index");
            assert_eq!(world.watches.watches[&id].lookup == Lookup::Suspended, idle_finds > IDLE_FINDS_MAX);
        }
    }
}
