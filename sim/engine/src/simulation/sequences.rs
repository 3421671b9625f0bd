//! Shrinks a failed assertion of the service, or of the user's `check` closure, without simulating a cluster. Most such
//! bugs need no fault, only a few requests at the right times. A single state executes those requests thousands of
//! times faster than a cluster.
//!
//! The search also generates new sequences. Removing requests is not enough, because a request often refers to
//! something that an earlier request has created, which prevents the removal of that earlier request. A result counts
//! only if a simulated cluster fails in the same way.

use crate::{
    choice::Chooser,
    guard::run_catching_panics,
    oracle::{Oracle, Violation},
    outcome::Outcome,
    scenario::{Call, Scenario},
    shrink::{Candidate, Runner, Shrunk, shrink},
    system_under_test::{AnyService, Model, Random, Request, ServiceUnderTest},
};
use iosdb_core::{
    CallerRef, Index, Nanos, Time,
    service::{Access, ApplyContext, Service, Timed},
};

/// How many requests the whole search may execute.
const REQUEST_BUDGET: usize = 10_000;
/// The maximum number of requests in a generated sequence.
const LENGTH_MAX: usize = 50;
/// The time of the first request. It is late enough for the cluster to have elected a leader.
const FIRST_REQUEST_TIME: Nanos = Nanos::secs(1);
/// The shortest pause between two requests. It is long enough for a reply to arrive before the next request.
const PAUSE_MIN: Nanos = Nanos::millis(20);
/// The pauses after a request, of which one is picked at random.
const PAUSES: [Nanos; 6] = [PAUSE_MIN, PAUSE_MIN, PAUSE_MIN, PAUSE_MIN, Nanos::millis(330), Nanos::millis(3300)];

type Sequence = Vec<(Time, Request)>;

/// Searches for the shortest sequence of requests that causes the `violation` of `original` without any fault. Returns
/// `None` if it finds none while `has_time` is true.
pub(super) fn find_shortest(
    system_under_test: &ServiceUnderTest,
    original: &Scenario,
    violation: &Violation,
    world: &mut dyn Runner,
    has_time: &dyn Fn() -> bool,
) -> Option<Shrunk> {
    if violation.oracle != Oracle::Health {
        return None;
    }
    let property = violation.property();
    let mut search = Search { system_under_test, original, property, executed: 0 };
    let mut best: Option<(usize, Shrunk)> = None;
    for seed in 0.. {
        let shortest = best.as_ref().map_or(usize::MAX, |(length, _)| *length);
        if search.executed >= REQUEST_BUDGET || shortest == 1 || !has_time() {
            break;
        }
        let Some(sequence) = search.generate(seed, shortest.saturating_mul(2).min(LENGTH_MAX)) else { continue };
        let sequence = search.reduce(sequence);
        if sequence.len() < shortest
            && let Some(shrunk) = search.scenario(&sequence).and_then(|scenario| shrink(&scenario, 0, world))
            && search.is_same_violation(&shrunk.violation)
        {
            best = Some((sequence.len(), shrunk));
        }
    }
    let (_, shrunk) = best?;
    Some(Shrunk { original_size: Candidate::of(original).size(), is_budget_exhausted: false, ..shrunk })
}

struct Search<'a> {
    system_under_test: &'a ServiceUnderTest,
    original: &'a Scenario,
    property: String,
    executed: usize,
}

impl Search<'_> {
    /// Generates up to `length` requests of up to three clients. Returns them only if they cause the original failure.
    fn generate(&mut self, seed: u64, length: usize) -> Option<Sequence> {
        let mut clients: Vec<_> = (0..=seed % 3).map(|_| (self.system_under_test.actor)()).collect();
        let mut sequence = Vec::new();
        let mut time = Time::ZERO + FIRST_REQUEST_TIME;
        let fails = self.fails(|state| {
            for number in 0..length as u32 {
                let random = &mut Random::new(Chooser::new(seed), 0, number);
                let client = random.below(clients.len() as u64) as usize;
                let request = clients[client].request(random, time);
                sequence.push((time, request.clone()));
                let reply = state.execute(time, &request);
                clients[client].on_reply(parts(&request).1, &reply);
                time = time + *random.pick(&PAUSES);
            }
        });
        fails.then_some(sequence)
    }

    /// Removes requests, and then shortens pauses.
    fn reduce(&mut self, mut sequence: Sequence) -> Sequence {
        for position in (0..sequence.len()).rev() {
            let mut shorter = sequence.clone();
            shorter.remove(position);
            sequence = self.keep_if_failing(shorter).unwrap_or(sequence);
        }
        let mut earliest = Time::ZERO + FIRST_REQUEST_TIME;
        for position in 0..sequence.len() {
            let mut faster = sequence.clone();
            let saved = sequence[position].0.since(earliest);
            faster[position..].iter_mut().for_each(|(time, _)| time.0 -= saved.0);
            sequence = self.keep_if_failing(faster).unwrap_or(sequence);
            earliest = sequence[position].0 + PAUSE_MIN;
        }
        sequence
    }

    /// Returns `sequence` if it still causes the original failure.
    fn keep_if_failing(&mut self, sequence: Sequence) -> Option<Sequence> {
        let fails = self.fails(|state| sequence.iter().for_each(|(time, request)| drop(state.execute(*time, request))));
        fails.then_some(sequence)
    }

    /// Runs `requests` on a fresh state, and returns whether that causes the original failure. The executed requests
    /// count against the budget.
    fn fails(&mut self, mut requests: impl FnMut(&mut SingleState)) -> bool {
        let model = self.system_under_test.model.as_ref().map(|model| model());
        let mut state = SingleState { service: self.system_under_test.service.clone(), model, index: Index::ZERO };
        let mut run = |_: &Scenario| {
            // Like a new cluster, the state begins with the version of the binary.
            if let Some(raise) = self.system_under_test.first_raise() {
                state.execute(Time::ZERO, &Request::Write(raise));
            }
            requests(&mut state);
            Outcome::default()
        };
        let violation = run_catching_panics(&mut run, self.original).violation;
        self.executed += 1 + state.index.0 as usize;
        violation.is_some_and(|violation| self.is_same_violation(&violation))
    }

    fn is_same_violation(&self, violation: &Violation) -> bool {
        violation.oracle == Oracle::Health && violation.property() == self.property
    }

    fn scenario(&self, sequence: &Sequence) -> Option<Scenario> {
        let mut text =
            format!("workload ops=0\nrun {}\nliveness off\n", Nanos(sequence.last()?.0.0) + FIRST_REQUEST_TIME);
        for (time, request) in sequence {
            let (access, bytes) = parts(request);
            text += &format!(
                "at {time} c0 {}\n",
                Call { access, arguments: (self.system_under_test.notation.request)(bytes) }
            );
        }
        text.parse().ok()
    }
}

/// One instance of the service and its model, without replication.
struct SingleState {
    service: AnyService,
    model: Option<Box<dyn Model>>,
    index: Index,
}

impl SingleState {
    fn execute(&mut self, log_time: Time, request: &Request) -> Vec<u8> {
        self.index = self.index.next();
        let context = ApplyContext { index: self.index, position: 0, log_time, caller: CallerRef::default() };
        let mut reply = Vec::new();
        self.service.advance(&context);
        match request {
            Request::Write(bytes) => self.service.apply(&context, bytes, &mut reply),
            Request::Read(bytes) => self.service.query(bytes, &mut reply),
        }
        if let Some(model) = &mut self.model {
            model.advance(&context);
            if let Request::Write(bytes) = request {
                model.write(&context, bytes);
            }
        }
        reply
    }
}

fn parts(request: &Request) -> (Access, &[u8]) {
    match request {
        Request::Write(bytes) => (Access::Write, bytes),
        Request::Read(bytes) => (Access::Read, bytes),
    }
}
