//! Scripted tests of the recipes (leases, locks, semaphores and elections) against a real store. Each test checks one
//! rule. Its script is a transcript of the recipes' inputs (marked with `>`) and outputs.
//!
//! `sim/engine/src/workloads/locks/` runs the same recipes with faults, and checks mutual exclusion.

use super::*;
use crate::{Event, Keys, List, Operation, Store, Watch, request::encode};
use alloc::{boxed::Box, format, string::ToString};
use expect_test::{Expect, expect};
use iosdb_core::{
    Index, LeaseId, Nanos,
    client::{WhyNotDone, WhyUnknown},
    message::Rejection,
    service::{ApplyContext, Service, Timed, Watchable},
};

mod contenders;
mod nested_names;

const TTL: Nanos = Nanos::secs(9);

/// A store, its clients, and the script so far. Requests are executed only when the test says so.
struct Harness {
    store: Store,
    index: u64,
    now: Time,
    clients: Vec<Client>,
    transcript: String,
}

struct Client {
    recipe: Box<dyn Recipe>,
    requests: Vec<(OperationId, ExecutionMode, Bytes)>,
    watch: Option<(WatchId, Bytes, Revision)>,
}

/// A recipe that acquires and holds `target`. Without a target, the recipe holds only a lease.
fn new_request(target: Option<Target>, seed: u64) -> LockRequest {
    LockRequest::new(LockRequestOptions { target, ttl: TTL, acquire_deadline: Time::ZERO + Nanos::secs(60) }, seed)
}

impl Harness {
    fn new() -> Self {
        Self { store: Store::default(), index: 0, now: Time::ZERO, clients: Vec::new(), transcript: String::new() }
    }

    /// Starts a recipe in a new client. Clients are named `a`, `b`, and so on.
    fn start(&mut self, recipe: impl Recipe + 'static) -> &mut Self {
        self.clients.push(Client { recipe: Box::new(recipe), requests: Vec::new(), watch: None });
        self.feed_input(self.clients.len() - 1, "starts", RecipeInput::Wake)
    }

    fn feed_input(&mut self, client: usize, label: &str, input: RecipeInput) -> &mut Self {
        let mut out = Vec::new();
        self.clients[client].recipe.step(self.now, input, &mut out);
        self.transcript += &format!("> {} {label}\n", client_name(client));
        for output in out {
            self.transcript += &format!("  {}\n", describe_output(&output));
            let client = &mut self.clients[client];
            match output {
                RecipeOutput::Submit { request, execution_mode, payload, .. } => {
                    client.requests.push((request, execution_mode, payload))
                }
                RecipeOutput::Watch { watch, payload, from } => client.watch = Some((watch, payload, from)),
                RecipeOutput::EndWatch { watch } => {
                    assert_eq!(client.watch.take().expect("a watch is open").0, watch);
                }
                RecipeOutput::Report(_) | RecipeOutput::Finished => {}
            }
        }
        let overdue = self.clients[client].recipe.deadline().filter(|deadline| *deadline <= self.now);
        assert_eq!(overdue, None, "a deadline in the past would make the driver spin; script: {}", self.transcript);
        self
    }

    fn execute(&mut self, request: &[u8]) -> Bytes {
        self.index += 1;
        let context =
            ApplyContext { index: Index(self.index), position: 0, log_time: self.now, caller: Default::default() };
        self.store.advance(&context);
        let mut reply = Vec::new();
        self.store.apply(&context, request, &mut reply);
        Bytes::from(reply)
    }

    /// Changes the store directly, as an unrelated client would.
    fn apply_directly(&mut self, operation: Operation<'_>) -> &mut Self {
        self.execute(&encode(&[operation]).unwrap());
        self
    }

    /// Executes the oldest pending request of a client, and delivers the reply.
    fn respond(&mut self, client: usize) -> &mut Self {
        let (request, execution_mode, payload) = self.clients[client].requests.remove(0);
        let reply = match execution_mode {
            ExecutionMode::Write => self.execute(&payload),
            ExecutionMode::Read(_) => {
                let mut reply = Vec::new();
                self.store.query(&payload, &mut reply);
                Bytes::from(reply)
            }
        };
        let outcome = Outcome::Done { revision: self.store.revision(), reply };
        self.feed_input(client, "gets an answer", RecipeInput::Outcome { request, outcome })
    }

    /// Executes the oldest pending request of a client, but loses the reply. The retry gets the summary of the reply,
    /// which is all that a session keeps if the whole reply is too large to cache.
    fn respond_with_summary(&mut self, client: usize) -> &mut Self {
        let (request, _, payload) = self.clients[client].requests.remove(0);
        let reply = self.execute(&payload);
        let mut summary = Vec::new();
        self.store.write_reply_summary(&reply, &mut summary);
        let outcome = Outcome::Done { revision: self.store.revision(), reply: Bytes::from(summary) };
        self.feed_input(client, "gets a brief answer", RecipeInput::Outcome { request, outcome })
    }

    /// Executes the requests of a client and delivers their replies, until none is pending.
    fn respond_to_all(&mut self, client: usize) -> &mut Self {
        while !self.clients[client].requests.is_empty() {
            self.respond(client);
        }
        self
    }

    /// The oldest pending request of a client gets no response. `executed` says whether the request took effect.
    fn lose_response(&mut self, client: usize, executed: bool) -> &mut Self {
        let (request, _, payload) = self.clients[client].requests.remove(0);
        if executed {
            self.execute(&payload);
        }
        let outcome = Outcome::Unknown { reason: WhyUnknown::Deadline };
        self.feed_input(client, "gets no answer", RecipeInput::Outcome { request, outcome })
    }

    /// The oldest pending request of a client fails without having been executed.
    fn fail_unexecuted(&mut self, client: usize, reason: WhyNotDone) -> &mut Self {
        let (request, ..) = self.clients[client].requests.remove(0);
        self.feed_input(
            client,
            "gets: not done",
            RecipeInput::Outcome { request, outcome: Outcome::NotDone { reason } },
        )
    }

    fn reject(&mut self, client: usize) -> &mut Self {
        self.fail_unexecuted(client, WhyNotDone::Refused(Rejection::Full { limit: 1000 }))
    }

    /// Delivers the new events of a client's watch.
    fn deliver_events(&mut self, client: usize) -> &mut Self {
        let (watch, payload, from) = self.clients[client].watch.as_mut().expect("a watch is open");
        let mut events = Vec::new();
        *from = self.store.events(payload, (*from).into(), usize::MAX, &mut events).revision;
        let watch = *watch;
        let count = List::<Event<'_>>::new(&events).items().count();
        let payload = Bytes::from(events);
        self.feed_input(client, &format!("gets {count} events"), RecipeInput::Events { watch, payload })
    }

    /// The cluster cancels the watch of a client.
    fn end_watch(&mut self, client: usize) -> &mut Self {
        let (watch, ..) = self.clients[client].watch.take().expect("a watch is open");
        self.feed_input(client, "loses its watch", RecipeInput::WatchEnded { watch })
    }

    fn release(&mut self, client: usize) -> &mut Self {
        self.feed_input(client, "releases", RecipeInput::Release)
    }

    fn proclaim(&mut self, client: usize, value: &'static str) -> &mut Self {
        self.feed_input(client, &format!("proclaims {value}"), RecipeInput::Proclaim { value: Bytes::from(value) })
    }

    /// Sets the clock to the next deadline of a client, and wakes that client.
    fn advance_to_deadline(&mut self, client: usize) -> &mut Self {
        self.now = self.clients[client].recipe.deadline().expect("the recipe has a deadline");
        let label = format!("wakes at {}", self.now);
        self.feed_input(client, &label, RecipeInput::Wake)
    }

    fn keys(&self) -> Vec<String> {
        self.store.iter().map(|pair| pair.key.escape_ascii().to_string()).collect()
    }

    /// Clears the script recorded so far.
    fn clear_transcript(&mut self) -> &mut Self {
        self.transcript.clear();
        self
    }

    fn check_transcript(&mut self, expect: Expect) -> &mut Self {
        expect.assert_eq(&core::mem::take(&mut self.transcript));
        self
    }
}

fn client_name(client: usize) -> char {
    char::from(b'a' + client as u8)
}

fn describe_output(output: &RecipeOutput) -> String {
    match output {
        RecipeOutput::Submit { execution_mode, payload, deadline, .. } => {
            let operation = List::<Operation<'_>>::new(payload).items().next().unwrap();
            format!("{execution_mode:?} until {deadline}: {}", describe_operation(&operation))
        }
        RecipeOutput::Watch { payload, from, .. } => {
            let watch = Watch::from_bytes(payload).unwrap();
            format!("watch {} from {from}", describe_keys(&watch.keys))
        }
        RecipeOutput::EndWatch { .. } => "end the watch".to_string(),
        RecipeOutput::Report(Report::Held(holding)) => {
            format!("held until {}{}", holding.until, token_suffix(holding))
        }
        RecipeOutput::Report(Report::Unconfirmed(holding)) => {
            format!("unconfirmed until {}{}", holding.until, token_suffix(holding))
        }
        RecipeOutput::Report(Report::Leader(Some(leader))) => {
            format!("the leader is {} with {}", escaped(&leader.fence.key), escaped(&leader.value))
        }
        RecipeOutput::Report(report) => format!("{report:?}"),
        RecipeOutput::Finished => "finished".to_string(),
    }
}

fn escaped(bytes: &[u8]) -> String {
    format!("{}", bytes.escape_ascii())
}

fn token_suffix(holding: &LockOwnership) -> String {
    holding.fence.as_ref().map(|fence| format!(" with token {}", fence.token)).unwrap_or_default()
}

fn describe_keys(keys: &Keys<'_>) -> String {
    match keys {
        Keys::One(key) => escaped(key),
        Keys::Between(first, end) => format!("{}..{}", escaped(first), escaped(end)),
        Keys::From(first) => format!("{}..", escaped(first)),
    }
}

fn describe_operation(operation: &Operation<'_>) -> String {
    match operation {
        Operation::Range(range) if range.limit == u32::MAX => format!("read {}", describe_keys(&range.keys)),
        Operation::Range(range) => format!("read {} of {}", range.limit, describe_keys(&range.keys)),
        Operation::Put(put) => format!("put {}={}", escaped(put.key), escaped(put.value.unwrap())),
        Operation::If { compares, then, otherwise } => {
            let list = |list: List<'_, Operation<'_>>| {
                list.items().map(|item| describe_operation(&item)).collect::<Vec<_>>().join(", ")
            };
            let compare = compares.items().next().unwrap();
            let when = format!("{} has {:?}", describe_keys(&compare.keys), compare.target);
            format!("if {when} then {} else {}", list(*then), list(*otherwise))
        }
        Operation::Grant { ttl, .. } => format!("grant {ttl}"),
        Operation::Refresh { .. } => "refresh".to_string(),
        Operation::Revoke { .. } => "revoke".to_string(),
        other => format!("{other:?}"),
    }
}

#[test]
fn uncontended_lock_takes_two_requests_to_acquire_and_one_to_release() {
    let mut harness = Harness::new();
    harness.start(new_request(Some(Target::lock("lock")), 1)).respond_to_all(0).check_transcript(expect![[r#"
        > a starts
          Write until 3s: grant 9s
        > a gets an answer
          Write until 5s: if lock/3384a675465206d8 has Version(0) then put lock/3384a675465206d8=, read 2 of lock/..lock0 else read lock/3384a675465206d8
        > a gets an answer
          watch lock/3384a675465206d8 from 3
          held until 8910ms with token 2
    "#]]);
    assert_eq!(harness.keys(), ["lock/3384a675465206d8"], "the lease id is in lower-case hex, as in etcd");
    harness.release(0).respond_to_all(0).check_transcript(expect![[r#"
        > a releases
          Ended(Released)
          end the watch
          Write until 5s: revoke
        > a gets an answer
          finished
    "#]]);
    assert!(harness.store.is_empty() && harness.store.next_expiry().is_none());
}

#[test]
fn waiter_watches_predecessor_and_rereads_queue_after_deletion() {
    let mut harness = Harness::new();
    for seed in 1..=3 {
        harness.start(new_request(Some(Target::lock("lock")), seed)).respond_to_all(seed as usize - 1);
    }
    harness.clear_transcript();
    // The second participant gives up. The third must not conclude that it is now first in the queue.
    harness.release(1).respond_to_all(1).deliver_events(2).respond_to_all(2).check_transcript(expect![[r#"
        > b releases
          Ended(Released)
          end the watch
          Write until 5s: revoke
        > b gets an answer
          finished
        > c gets 1 events
          Read(Leader) until 5s: read 2 of lock/..lock0
        > c gets an answer
          end the watch
          watch lock/3384a675465206d8 from 6
          Waiting { predecessor: b"lock/3384a675465206d8" }
    "#]]);
    harness.release(0).respond_to_all(0).deliver_events(2).respond_to_all(2).check_transcript(expect![[r#"
        > a releases
          Ended(Released)
          end the watch
          Write until 5s: revoke
        > a gets an answer
          finished
        > c gets 1 events
          Read(Leader) until 5s: read 2 of lock/..lock0
        > c gets an answer
          end the watch
          watch lock/4fbd65da0dde74ae from 7
          held until 8910ms with token 4
    "#]]);
}

#[test]
fn lease_is_unconfirmed_if_a_refresh_gets_no_response_and_is_lost_at_expiry() {
    let mut harness = Harness::new();
    harness.start(new_request(None, 1)).respond_to_all(0).clear_transcript();
    harness
        .advance_to_deadline(0)
        .respond(0)
        .advance_to_deadline(0)
        .advance_to_deadline(0)
        .lose_response(0, false)
        .advance_to_deadline(0)
        .respond_to_all(0)
        .check_transcript(expect![[r#"
        > a wakes at 3s
          Write until 8s: refresh
        > a gets an answer
          held until 11910ms
        > a wakes at 6s
          Write until 11s: refresh
        > a wakes at 9s
          unconfirmed until 11910ms
          Write until 14s: refresh
        > a gets no answer
          Retrying { reason: "it was sent, but no response arrived in time" }
        > a wakes at 11910ms
          Ended(Lost)
          Write until 20910ms: revoke
        > a gets an answer
        > a gets an answer
          finished
    "#]]);
}

#[test]
fn slow_refresh_counts_from_its_own_send_time() {
    let mut harness = Harness::new();
    harness.start(new_request(None, 1)).respond_to_all(0).clear_transcript();
    harness
        .advance_to_deadline(0)
        .advance_to_deadline(0)
        .respond(0)
        .advance_to_deadline(0)
        .respond(0)
        .respond(0)
        .check_transcript(expect![[r#"
        > a wakes at 3s
          Write until 8s: refresh
        > a wakes at 6s
          unconfirmed until 8910ms
          Write until 11s: refresh
        > a gets an answer
          held until 11910ms
        > a wakes at 6750ms
          Write until 12750ms: refresh
        > a gets an answer
          held until 14910ms
        > a gets an answer
          held until 15660ms
    "#]]);
}

#[test]
fn overtaken_refresh_does_not_shorten_the_lease() {
    let mut harness = Harness::new();
    harness
        .start(new_request(None, 1))
        .respond_to_all(0)
        .advance_to_deadline(0)
        .advance_to_deadline(0)
        .clear_transcript();
    harness.clients[0].requests.reverse();
    harness.respond_to_all(0).advance_to_deadline(0).check_transcript(expect![[r#"
        > a gets an answer
          held until 14910ms
        > a gets an answer
        > a wakes at 9s
          Write until 14s: refresh
    "#]]);
}

#[test]
fn timeout_of_a_refresh_is_reported_after_two_later_ones_were_sent() {
    let mut harness = Harness::new();
    harness
        .start(new_request(None, 1))
        .lose_response(0, true)
        .advance_to_deadline(0)
        .advance_to_deadline(0)
        .advance_to_deadline(0)
        .clear_transcript();
    harness.lose_response(0, false).check_transcript(expect![[r#"
        > a gets no answer
          Retrying { reason: "it was sent, but no response arrived in time" }
    "#]]);
}

#[test]
fn refresh_resolves_unknown_outcome_of_grant() {
    let mut harness = Harness::new();
    harness
        .start(new_request(None, 1))
        .lose_response(0, true)
        .advance_to_deadline(0)
        .respond_to_all(0)
        .check_transcript(expect![[r#"
        > a starts
          Write until 3s: grant 9s
        > a gets no answer
          Retrying { reason: "it was sent, but no response arrived in time" }
        > a wakes at 20ms
          Write until 5020ms: refresh
        > a gets an answer
          held until 8930ms
    "#]]);
    let mut harness = Harness::new();
    harness
        .start(new_request(None, 1))
        .lose_response(0, false)
        .advance_to_deadline(0)
        .respond_to_all(0)
        .check_transcript(expect![[r#"
        > a starts
          Write until 3s: grant 9s
        > a gets no answer
          Retrying { reason: "it was sent, but no response arrived in time" }
        > a wakes at 20ms
          Write until 5020ms: refresh
        > a gets an answer
          Write until 3020ms: grant 9s
        > a gets an answer
          held until 8930ms
    "#]]);
    // If a lock request is released while its grant is pending, it waits for the grant's outcome before it revokes the
    // lease. Otherwise the grant might be executed after the revocation.
    let mut harness = Harness::new();
    harness
        .start(new_request(None, 1))
        .release(0)
        .lose_response(0, true)
        .advance_to_deadline(0)
        .respond_to_all(0)
        .check_transcript(expect![[r#"
        > a starts
          Write until 3s: grant 9s
        > a releases
          Ended(Released)
        > a gets no answer
          Retrying { reason: "it was sent, but no response arrived in time" }
        > a wakes at 20ms
          Write until 5020ms: revoke
        > a gets an answer
          finished
    "#]]);
    assert_eq!(harness.store.next_expiry(), None);
}

#[test]
fn key_without_lease_is_reported_as_error() {
    let mut harness = Harness::new();
    harness
        .apply_directly(Operation::put(b"lock/forgotten", b""))
        .start(new_request(Some(Target::lock("lock")), 1))
        .respond_to_all(0);
    assert_eq!(harness.keys(), ["lock/forgotten"]);
    harness.check_transcript(expect![[r#"
        > a starts
          Write until 3s: grant 9s
        > a gets an answer
          Write until 5s: if lock/3384a675465206d8 has Version(0) then put lock/3384a675465206d8=, read 2 of lock/..lock0 else read lock/3384a675465206d8
        > a gets an answer
          Ended(Failed("the keys below \"lock/\" hold other data: \"lock/forgotten\" has no lease. Use another name, such as \"lock.lock\""))
          Write until 5s: revoke
        > a gets an answer
          finished
    "#]]);
}

#[test]
fn holder_loses_lock_when_its_key_is_deleted() {
    let mut harness = Harness::new();
    harness.start(new_request(Some(Target::lock("lock")), 1)).respond_to_all(0).clear_transcript();
    let key = harness.store.iter().next().unwrap().key.to_vec();
    harness.apply_directly(Operation::delete(&key)).deliver_events(0).respond_to_all(0).check_transcript(expect![[
        r#"
        > a gets 1 events
          Read(Leader) until 5s: read 2 of lock/..lock0
        > a gets an answer
          end the watch
          Ended(Lost)
          Write until 5s: revoke
        > a gets an answer
          finished
    "#
    ]]);
}

#[test]
fn waiter_requeues_after_lease_expiry() {
    let mut harness = Harness::new();
    for seed in 1..=2 {
        harness.start(new_request(Some(Target::lock("lock")), seed)).respond_to_all(seed as usize - 1);
    }
    let lease = harness.store.iter().max_by_key(|pair| pair.metadata.created).unwrap().metadata.lease;
    harness.apply_directly(Operation::Revoke { lease }).clear_transcript();
    harness.advance_to_deadline(1).respond_to_all(1).check_transcript(expect![[r#"
        > b wakes at 3s
          Write until 8s: refresh
        > b gets an answer
          end the watch
          Write until 6s: grant 9s
        > b gets an answer
          Write until 8s: if lock/4632fc64c2da3298 has Version(0) then put lock/4632fc64c2da3298=, read 2 of lock/..lock0 else read lock/4632fc64c2da3298
        > b gets an answer
          watch lock/3384a675465206d8 from 6
    "#]]);
}

#[test]
fn wait_times_out_and_leaves_no_key() {
    let mut harness = Harness::new();
    harness.start(new_request(Some(Target::lock("lock")), 1)).respond_to_all(0);
    let options = LockRequestOptions {
        target: Some(Target::lock("lock")),
        ttl: TTL,
        acquire_deadline: Time::ZERO + Nanos::secs(2),
    };
    harness.start(LockRequest::new(options, 2)).respond_to_all(1).clear_transcript();
    harness.advance_to_deadline(1).respond_to_all(1).check_transcript(expect![[r#"
        > b wakes at 2s
          Ended(TimedOut)
          end the watch
          Write until 7s: revoke
        > b gets an answer
          finished
    "#]]);
    assert_eq!(harness.keys().len(), 1);
}

#[test]
fn semaphore_admits_one_holder_per_permit() {
    let mut harness = Harness::new();
    for seed in 1..=4 {
        harness.start(new_request(Some(Target::semaphore("pool", 2)), seed)).respond_to_all(seed as usize - 1);
    }
    harness.clear_transcript().release(0).respond_to_all(0);
    for client in [2, 3] {
        harness.deliver_events(client).respond_to_all(client);
    }
    harness.check_transcript(expect![[r#"
        > a releases
          Ended(Released)
          end the watch
          Write until 5s: revoke
        > a gets an answer
          finished
        > c gets 1 events
          Read(Leader) until 5s: read 3 of pool/..pool0
        > c gets an answer
          end the watch
          watch pool/4fbd65da0dde74ae-of-2 from 7
          held until 8910ms with token 4
        > d gets 0 events
    "#]]);
}

#[test]
fn lock_request_fails_if_holder_has_a_different_permit_count() {
    for (holder_permits, newcomer_permits) in [(1, 5), (5, 1), (5, 2), (2, 5)] {
        let mut harness = Harness::new();
        for seed in 0..3 {
            harness
                .start(new_request(Some(Target::semaphore("pool", holder_permits)), seed))
                .respond_to_all(seed as usize);
        }
        harness
            .clear_transcript()
            .start(new_request(Some(Target::semaphore("pool", newcomer_permits)), 3))
            .respond_to_all(3);
        assert!(
            harness.transcript.contains(&format!("the number of permits is {holder_permits} for the holder")),
            "{}",
            harness.transcript
        );
        assert!(!harness.transcript.contains("held until"), "{}", harness.transcript);
        assert_eq!(harness.keys().len(), 3);
    }
}

#[test]
fn lock_request_waits_for_conflicting_predecessor_to_leave() {
    let mut harness = Harness::new();
    harness.start(new_request(Some(Target::semaphore("pool", 3)), 1)).respond_to_all(0);
    harness.start(new_request(Some(Target::lock("pool")), 2)).respond(1).respond(1);
    harness.clear_transcript().start(new_request(Some(Target::semaphore("pool", 3)), 3)).respond_to_all(2);
    assert!(
        harness.transcript.contains("Waiting") && !harness.transcript.contains("held until"),
        "{}",
        harness.transcript
    );
    harness.respond_to_all(1).clear_transcript().deliver_events(2).respond_to_all(2);
    assert!(harness.transcript.contains("held until"), "{}", harness.transcript);
}

#[test]
fn an_observer_reports_leaders_and_their_values() {
    let mut harness = Harness::new();
    harness.start(Observer::new(b"election")).respond_to_all(0);
    harness.start(new_request(Some(Target::election("election", "one")), 1)).respond_to_all(1).clear_transcript();
    harness
        .deliver_events(0)
        .respond_to_all(0)
        .release(1)
        .respond_to_all(1)
        .deliver_events(0)
        .respond_to_all(0)
        .release(0)
        .check_transcript(expect![[r#"
        > a gets 1 events
          Read(Leader) until 5s: read 1 of election/..election0
        > a gets an answer
          end the watch
          watch election/3384a675465206d8 from 3
          the leader is election/3384a675465206d8 with one
        > b releases
          Ended(Released)
          end the watch
          Write until 5s: revoke
        > b gets an answer
          finished
        > a gets 1 events
          Read(Leader) until 5s: read 1 of election/..election0
        > a gets an answer
          end the watch
          watch election/..election0 from 4
          Leader(None)
        > a releases
          Ended(Released)
          end the watch
          finished
    "#]]);
}

#[test]
fn delayed_retry_does_not_restore_old_leader_value() {
    let mut harness = Harness::new();
    harness.start(new_request(Some(Target::election("election", "one")), 1)).respond_to_all(0).clear_transcript();
    harness.proclaim(0, "two");
    let delayed_request = harness.clients[0].requests[0].2.clone();
    harness
        .lose_response(0, false)
        .advance_to_deadline(0)
        .respond_to_all(0)
        .proclaim(0, "three")
        .lose_response(0, true)
        .advance_to_deadline(0)
        .respond_to_all(0);
    harness.execute(&delayed_request);
    assert_eq!(harness.store.iter().next().unwrap().value, b"three");
    harness.check_transcript(expect![[r#"
        > a proclaims two
          Write until 5s: if election/3384a675465206d8 has Modified(2) then put election/3384a675465206d8=two else read election/3384a675465206d8
        > a gets no answer
          Retrying { reason: "it was sent, but no response arrived in time" }
        > a wakes at 20ms
          Write until 5020ms: if election/3384a675465206d8 has Modified(2) then put election/3384a675465206d8=two else read election/3384a675465206d8
        > a gets an answer
          Proclaimed { revision: 3 }
        > a proclaims three
          Write until 5020ms: if election/3384a675465206d8 has Modified(3) then put election/3384a675465206d8=three else read election/3384a675465206d8
        > a gets no answer
          Retrying { reason: "it was sent, but no response arrived in time" }
        > a wakes at 40ms
          Write until 5040ms: if election/3384a675465206d8 has Modified(3) then put election/3384a675465206d8=three else read election/3384a675465206d8
        > a gets an answer
          Proclaimed { revision: 4 }
    "#]]);
}

#[test]
fn leader_keeps_previous_value_when_proclaim_is_rejected() {
    let mut harness = Harness::new();
    harness.start(new_request(Some(Target::election("election", "one")), 1)).respond_to_all(0).clear_transcript();
    harness.proclaim(0, "two").reject(0).proclaim(0, "three").respond_to_all(0).check_transcript(expect![[r#"
        > a proclaims two
          Write until 5s: if election/3384a675465206d8 has Modified(2) then put election/3384a675465206d8=two else read election/3384a675465206d8
        > a gets: not done
          NotProclaimed { reason: Full { limit: 1000 } }
        > a proclaims three
          Write until 5s: if election/3384a675465206d8 has Modified(2) then put election/3384a675465206d8=three else read election/3384a675465206d8
        > a gets an answer
          Proclaimed { revision: 3 }
    "#]]);
    assert_eq!(harness.store.iter().next().unwrap().value, b"three");
}

#[test]
fn rejected_value_is_not_written_by_delayed_attempt() {
    for is_executed in [false, true] {
        let mut harness = Harness::new();
        harness.start(new_request(Some(Target::election("election", "one")), 1)).respond_to_all(0).clear_transcript();
        harness.proclaim(0, "two");
        let delayed_request = harness.clients[0].requests[0].2.clone();
        harness.lose_response(0, is_executed).advance_to_deadline(0).reject(0).check_transcript(expect![[r#"
            > a proclaims two
              Write until 5s: if election/3384a675465206d8 has Modified(2) then put election/3384a675465206d8=two else read election/3384a675465206d8
            > a gets no answer
              Retrying { reason: "it was sent, but no response arrived in time" }
            > a wakes at 20ms
              Write until 5020ms: if election/3384a675465206d8 has Modified(2) then put election/3384a675465206d8=two else read election/3384a675465206d8
            > a gets: not done
              Write until 5020ms: if election/3384a675465206d8 has Modified(2) then put election/3384a675465206d8=one else read election/3384a675465206d8
        "#]]);
        harness.respond_to_all(0);
        harness.execute(&delayed_request);
        let value = harness.store.iter().next().unwrap().value;
        if is_executed {
            assert_eq!(value, b"two");
            harness.check_transcript(expect![[r#"
                > a gets an answer
                  Proclaimed { revision: 3 }
            "#]]);
        } else {
            assert_eq!(value, b"one");
            harness.check_transcript(expect![[r#"
                > a gets an answer
                  NotProclaimed { reason: Full { limit: 1000 } }
            "#]]);
        }
    }
}

#[test]
fn request_is_retried_after_reply_summary_without_results() {
    let mut harness = Harness::new();
    harness.start(new_request(Some(Target::lock("lock")), 1)).respond(0).clear_transcript();
    harness.respond_with_summary(0).advance_to_deadline(0).respond_to_all(0).check_transcript(expect![[r#"
        > a gets a brief answer
          Retrying { reason: "done; the results were too long to cache for a retry" }
        > a wakes at 20ms
          Write until 5020ms: if lock/3384a675465206d8 has Version(0) then put lock/3384a675465206d8=, read 2 of lock/..lock0 else read lock/3384a675465206d8
        > a gets an answer
          Read(Leader) until 5020ms: read 2 of lock/..lock0
        > a gets an answer
          watch lock/3384a675465206d8 from 3
          held until 8910ms with token 2
    "#]]);
}

#[test]
fn a_lock_survives_an_outage_in_which_only_another_cluster_responds() {
    let mut harness = Harness::new();
    harness.start(new_request(Some(Target::lock("lock")), 1)).respond_to_all(0);
    harness.start(new_request(Some(Target::lock("lock")), 2)).respond_to_all(1).clear_transcript();
    for client in [0, 1] {
        harness
            .advance_to_deadline(client)
            .fail_unexecuted(client, WhyNotDone::OtherCluster("e3 belongs to cluster 7".into()));
        harness.advance_to_deadline(client).respond_to_all(client);
    }
    harness.check_transcript(expect![[r#"
        > a wakes at 3s
          Write until 8s: refresh
        > a gets: not done
          Retrying { reason: "e3 belongs to cluster 7" }
        > a wakes at 3020ms
          Write until 8020ms: refresh
        > a gets an answer
          held until 11930ms with token 2
        > b wakes at 3s
          Write until 8s: refresh
        > b gets: not done
          Retrying { reason: "e3 belongs to cluster 7" }
        > b wakes at 3020ms
          Write until 8020ms: refresh
        > b gets an answer
    "#]]);
}

#[test]
fn zero_ttl_leaves_time_for_the_grant() {
    let options = LockRequestOptions { target: None, ttl: Nanos::ZERO, acquire_deadline: Time::NEVER };
    let mut out = Vec::new();
    LockRequest::new(options, 1).step(Time::ZERO, RecipeInput::Wake, &mut out);
    assert!(matches!(out[..], [RecipeOutput::Submit { deadline, .. }] if deadline > Time::ZERO), "{out:?}");
}

#[test]
fn a_late_reply_does_not_revive_a_lease_and_the_request_finishes_once() {
    let mut harness = Harness::new();
    harness.start(new_request(None, 1)).respond_to_all(0).advance_to_deadline(0).clear_transcript();
    harness.now = Time::ZERO + Nanos::millis(8910);
    harness.respond_to_all(0).release(0).check_transcript(expect![[r#"
        > a gets an answer
          Ended(Lost)
          Write until 13910ms: revoke
        > a gets an answer
          finished
        > a releases
    "#]]);
}

#[test]
fn a_recipe_reads_again_when_its_current_watch_ends() {
    let mut harness = Harness::new();
    harness
        .start(new_request(Some(Target::lock("lock")), 1))
        .respond_to_all(0)
        .start(Observer::new(b"lock"))
        .respond_to_all(1)
        .clear_transcript();
    for client in [0, 1] {
        harness.end_watch(client).respond_to_all(client);
        harness
            .feed_input(client, "loses its old watch", RecipeInput::WatchEnded { watch: WatchId(1) })
            .end_watch(client);
    }
    harness.check_transcript(expect![[r#"
        > a loses its watch
          Read(Leader) until 5s: read 2 of lock/..lock0
        > a gets an answer
          watch lock/3384a675465206d8 from 3
        > a loses its old watch
        > a loses its watch
          Read(Leader) until 5s: read 2 of lock/..lock0
        > b loses its watch
          Read(Leader) until 5s: read 1 of lock/..lock0
        > b gets an answer
          watch lock/3384a675465206d8 from 3
        > b loses its old watch
        > b loses its watch
          Read(Leader) until 5s: read 1 of lock/..lock0
    "#]]);
}

#[test]
fn a_leader_whose_key_was_recreated_has_lost() {
    let mut harness = Harness::new();
    harness.start(new_request(Some(Target::election("election", "one")), 1)).respond_to_all(0).clear_transcript();
    let key = harness.keys().remove(0).into_bytes();
    harness
        .apply_directly(Operation::delete(&key))
        .apply_directly(Operation::put(&key, b"other"))
        .proclaim(0, "two")
        .respond(0);
    assert!(harness.transcript.contains("Ended(Lost)"), "{}", harness.transcript);
}

#[test]
fn a_permit_conflict_is_reported_even_if_the_queue_has_several_pages() {
    let mut harness = Harness::new();
    let lease = LeaseId(7);
    harness.apply_directly(Operation::Grant { lease, ttl: TTL });
    for number in 0..=4 * PERMITS_MAX {
        harness.apply_directly(Operation::put_with_lease(format!("pool/{number:x}-of-2").as_bytes(), b"", lease));
    }
    harness.start(new_request(Some(Target::lock("pool")), 1)).respond_to_all(0);
    assert!(harness.transcript.contains("the number of permits is 2"), "{}", harness.transcript);
}

#[test]
fn a_reply_with_another_number_of_results_fails_the_recipe() {
    let mut harness = Harness::new();
    harness.start(Observer::new(b"election"));
    let payload = &mut harness.clients[0].requests[0].2;
    *payload = payload.repeat(2).into();
    assert!(harness.respond(0).transcript.contains("Failed(\"unexpected response"), "{}", harness.transcript);
}

#[test]
fn a_contender_wins_once_its_key_is_first_in_the_queue_and_has_the_new_value() {
    let mut harness = Harness::new();
    let lease = LeaseId(7);
    harness
        .apply_directly(Operation::Grant { lease, ttl: TTL })
        .apply_directly(Operation::put_with_lease(b"e/7", b"old", lease));
    let mut contender = Contender::new("e".into(), "new".into(), lease);
    let mut out = Vec::new();
    contender.step(harness.now, RecipeInput::Wake, &mut out);
    let mut states = Vec::new();
    while let Some(RecipeOutput::Submit { request, payload, .. }) = out.pop() {
        let reply = harness.execute(&payload);
        let revision = harness.store.revision();
        let outcome = Outcome::Done { revision, reply };
        contender.step(harness.now, RecipeInput::Outcome { request, outcome }, &mut out);
        states.push(contender.state().clone());
    }
    // The contender adopts the existing key of its lease, reads the queue, and replaces the key's value.
    let won = ContenderState::Won(Fence { key: "e/7".into(), token: Revision(2) });
    assert_eq!(states, [ContenderState::Queued, ContenderState::Queued, won]);
    assert_eq!((harness.store.get(b"e/7").unwrap().0, contender.deadline()), (&b"new"[..], None));
}

#[test]
#[should_panic(expected = "permits, not 1001")]
fn a_semaphore_has_at_most_a_thousand_permits() {
    for permits in [1000, 1001] {
        new_request(Some(Target::semaphore("pool", permits)), 1);
    }
}
