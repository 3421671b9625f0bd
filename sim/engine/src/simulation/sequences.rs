//! Shrinks a failed assertion of the service or of its check without a cluster. Most such bugs need no fault, only a
//! few requests at the right times. A single state executes them thousands of times quicker than a cluster.
//!
//! The search draws new sequences too, because a request often names what an earlier one has made, and so keeps that
//! one from being removed. A result counts only if a simulated cluster fails in the same way.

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
const BUDGET: usize = 10_000;
const LENGTH_MAX: usize = 50;
/// The first request finds a leader, and each is answered before the next.
const START: Nanos = Nanos::secs(1);
const PAUSE_MIN: Nanos = Nanos::millis(20);
const PAUSES: [Nanos; 6] = [PAUSE_MIN, PAUSE_MIN, PAUSE_MIN, PAUSE_MIN, Nanos::millis(330), Nanos::millis(3300)];

type Sequence = Vec<(Time, Request)>;

/// Returns `None` if no sequence without faults fails like `original`.
pub(super) fn find_shortest(
    system_under_test: &ServiceUnderTest,
    original: &Scenario,
    world: &mut dyn Runner,
) -> Option<Shrunk> {
    let property = world.run(original).violation.filter(|it| it.oracle == Oracle::Health)?.property();
    let mut search = Search { system_under_test, original, property, executed: 0 };
    let mut best: Option<(usize, Shrunk)> = None;
    for seed in 0.. {
        let shortest = best.as_ref().map_or(usize::MAX, |(length, _)| *length);
        if search.executed >= BUDGET || shortest == 1 {
            break;
        }
        let Some(sequence) = search.draw(seed, shortest.saturating_mul(2).min(LENGTH_MAX)) else { continue };
        let sequence = search.reduce(sequence);
        if sequence.len() < shortest
            && let Some(shrunk) = search.scenario(&sequence).and_then(|scenario| shrink(&scenario, 0, world))
            && search.is_same(&shrunk.violation)
        {
            best = Some((sequence.len(), shrunk));
        }
    }
    let (_, shrunk) = best?;
    Some(Shrunk { sizes: (Candidate::of(original).size(), shrunk.sizes.1), is_budget_exhausted: false, ..shrunk })
}

struct Search<'a> {
    system_under_test: &'a ServiceUnderTest,
    original: &'a Scenario,
    property: String,
    executed: usize,
}

impl Search<'_> {
    /// The requests of up to three clients, if they fail.
    fn draw(&mut self, seed: u64, length: usize) -> Option<Sequence> {
        let mut clients: Vec<_> = (0..=seed % 3).map(|_| (self.system_under_test.actor)()).collect();
        let mut sequence = Vec::new();
        let mut time = Time::ZERO + START;
        let fails = self.fails(|state| {
            for number in 0..length as u32 {
                let random = &mut Random::new(Chooser::new(seed), 0, number);
                let client = random.below(clients.len() as u64) as usize;
                let request = clients[client].request(random, time);
                sequence.push((time, request.clone()));
                let reply = state.execute(time, &request);
                clients[client].hear(parts(&request).1, &reply);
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
            sequence = self.keep_failing(shorter).unwrap_or(sequence);
        }
        let mut earliest = Time::ZERO + START;
        for position in 0..sequence.len() {
            let mut quicker = sequence.clone();
            let saved = sequence[position].0.since(earliest);
            quicker[position..].iter_mut().for_each(|(time, _)| time.0 -= saved.0);
            sequence = self.keep_failing(quicker).unwrap_or(sequence);
            earliest = sequence[position].0 + PAUSE_MIN;
        }
        sequence
    }

    fn keep_failing(&mut self, sequence: Sequence) -> Option<Sequence> {
        let fails = self.fails(|state| sequence.iter().for_each(|(time, request)| drop(state.execute(*time, request))));
        fails.then_some(sequence)
    }

    fn fails(&mut self, mut requests: impl FnMut(&mut SingleState)) -> bool {
        let model = self.system_under_test.model.as_ref().map(|model| model());
        let mut state = SingleState { service: self.system_under_test.service.clone(), model, index: Index::ZERO };
        let mut run = |_: &Scenario| {
            requests(&mut state);
            Outcome::default()
        };
        let violation = run_catching_panics(&mut run, self.original).violation;
        self.executed += 1 + state.index.0 as usize;
        violation.is_some_and(|violation| self.is_same(&violation))
    }

    fn is_same(&self, violation: &Violation) -> bool {
        violation.oracle == Oracle::Health && violation.property() == self.property
    }

    fn scenario(&self, sequence: &Sequence) -> Option<Scenario> {
        let mut text = format!("workload ops=0\nrun {}\nliveness off\n", Nanos(sequence.last()?.0.0) + START);
        for (time, request) in sequence {
            let (access, bytes) = parts(request);
            text +=
                &format!("at {time} c0 {}\n", Call { access, words: (self.system_under_test.notation.request)(bytes) });
        }
        text.parse().ok()
    }
}

struct SingleState {
    service: AnyService,
    model: Option<Box<dyn Model>>,
    index: Index,
}

impl SingleState {
    fn execute(&mut self, log_time: Time, request: &Request) -> Vec<u8> {
        self.index = self.index.next();
        let at = ApplyContext { index: self.index, position: 0, log_time, caller: CallerRef::default() };
        let mut reply = Vec::new();
        self.service.advance(&at);
        match request {
            Request::Write(bytes) => self.service.apply(&at, bytes, &mut reply),
            Request::Read(bytes) => self.service.query(bytes, &mut reply),
        }
        if let Some(model) = &mut self.model {
            model.advance(&at);
            if let Request::Write(bytes) = request {
                model.write(&at, bytes);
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
