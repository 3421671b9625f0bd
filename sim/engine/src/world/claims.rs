//! Clients that take turns with a lock: the real recipe on the real client. The holder writes with its fencing token.
//!
//! Checked at each step: no two clients believe at the same moment that they hold the lock; the lease of a holder does
//! not end before the time that the holder was told; tokens grow from holder to holder; and no write of an earlier
//! holder follows one of a later holder. At the end no key of the lock may be left, not even of clients that have
//! crashed.

use super::{
    Phase, World,
    event_queue::Class,
    item::{Item, Life},
    trace_event::TraceEvent,
};
use crate::{choice::Stream, oracle::Oracle, outcome::Counter};
use bytes::Bytes;
use iosdb_core::{
    client::{Ask, ClientInput, ClientOutput, OperationId, WatchId},
    ids::Revision,
    time::{Span, Time},
};
use iosdb_store::{
    Operation, Transaction,
    codec::encode_list,
    recipes::{Claim, ClaimOptions, End, Fence, Holding, Recipe, RecipeInput, RecipeOutput, Report, Target},
};

/// The name of the lock. The keys of its queue begin with it and a slash.
const LOCK: &str = "lock";
/// The key that holders write.
const GUARDED: &[u8] = b"guarded";
/// Operations and watches of claims have numbers from here on. Each claim has a range of its own.
const FIRST: u64 = 1 << 40;
const RANGE: u64 = 1 << 20;
/// The operation number of a holder's writes, within the range of its claim.
const WRITE: u64 = RANGE - 1;

/// Whether only claims and holders write this key.
pub fn is_of_lock(key: &[u8]) -> bool {
    key == GUARDED || key.starts_with(b"lock/")
}

/// The longest time to live of a claim's lease.
pub const LEASE_MAX: Span = Span::millis(1500);

/// A client's current claim.
#[derive(Clone, Debug)]
pub struct SimClaim {
    recipe: Claim,
    /// The first number of its operations and watches.
    first: u64,
    wakes_at: Option<Time>,
    /// How long it keeps the lock.
    keeps: Span,
}

/// Something that happens to a client's claim.
#[derive(Clone, Debug)]
pub enum ClaimStep {
    Begin,
    /// An input for the claim whose numbers begin here.
    Input(u64, RecipeInput),
    /// The holder writes with its token.
    Write(Fence),
}

/// The lock as its users believe it to be.
#[derive(Debug, Default)]
pub struct Lock {
    /// The last holder, until it stops or dies.
    holder: Option<(u8, Life, Holding)>,
    last_token: Revision,
    /// The highest token in the guarded key.
    last_write: Revision,
}

impl World {
    /// Lets a new client process take part.
    pub(super) fn begin_claims(&mut self, name: u8) {
        if name < self.scenario.workload.lockers {
            self.claim_later(name);
        }
    }

    fn claim_later(&mut self, name: u8) {
        let client = &mut self.clients[usize::from(name)];
        client.claims_begun += 1;
        let words = [u64::from(name), client.claims_begun];
        let pause = self.choose.span((Span::ZERO, Span::millis(50)), Stream::Claim, &words);
        self.put_claim(name, pause, ClaimStep::Begin);
    }

    fn put_claim(&mut self, name: u8, after: Span, step: ClaimStep) {
        let client = (name, self.clients[usize::from(name)].life);
        let at = self.now() + after;
        self.queue.put(at, Class::Ready, Item::Claim { client, step: Box::new(step) });
    }

    /// Whether a client's output concerns its claim. If so, the claim gets it as its next input.
    pub(super) fn pass_to_claim(&mut self, name: u8, output: &ClientOutput) -> bool {
        let (number, input) = match output {
            ClientOutput::Complete { operation, outcome } => {
                let request = OperationId(operation.0 % RANGE);
                (operation.0, RecipeInput::Outcome { request, outcome: outcome.clone() })
            }
            ClientOutput::Events { watch, payload, .. } => {
                (watch.0, RecipeInput::Events { watch: WatchId(watch.0 % RANGE), payload: payload.clone() })
            }
            ClientOutput::WatchEnded { watch, .. } => {
                (watch.0, RecipeInput::WatchEnded { watch: WatchId(watch.0 % RANGE) })
            }
            _ => return false,
        };
        if number >= FIRST && number % RANGE != WRITE {
            self.put_claim(name, Span::ZERO, ClaimStep::Input(number - number % RANGE, input));
        }
        number >= FIRST
    }

    /// Runs a step of a client's claim. Returns the inputs for the client.
    pub(super) fn step_claim(&mut self, name: u8, step: ClaimStep) -> Vec<ClientInput> {
        let (now, choose) = (self.now(), self.choose);
        let client = &mut self.clients[usize::from(name)];
        let words = [u64::from(name), client.claims_begun, 1];
        let draw = |low: u64, high: u64, what| {
            let span = (Span::millis(low), Span::millis(high));
            choose.span(span, Stream::Claim, &[words[0], words[1], words[2], what])
        };
        let input = match step {
            // The client was paused when the safety phase ended.
            ClaimStep::Begin if !matches!(self.phase, Phase::Safety) => return Vec::new(),
            ClaimStep::Begin => {
                let waits =
                    if choose.chance(250_000, Stream::Claim, &words) { draw(1, 500, 0) } else { Span::secs(600) };
                let (ttl, keeps) = match self.scenario.workload.lease {
                    Span::ZERO => (draw(150, LEASE_MAX.0 / 1_000_000, 1), draw(0, 300, 2)),
                    ttl => (ttl, self.scenario.run),
                };
                let options = ClaimOptions { target: Some(Target::lock(LOCK)), ttl, give_up: now + waits };
                let seed = choose.u64(Stream::Claim, &words);
                let first = FIRST + client.claims_begun * RANGE;
                client.claim = Some(SimClaim { recipe: Claim::new(options, seed), first, wakes_at: None, keeps });
                RecipeInput::Wake
            }
            ClaimStep::Input(first, input) => {
                if client.claim.as_ref().is_none_or(|claim| claim.first != first) {
                    return Vec::new();
                }
                input
            }
            ClaimStep::Write(fence) => return self.write_guarded(name, &fence).into_iter().collect(),
        };
        let Some(claim) = &mut client.claim else { return Vec::new() };
        let mut outputs = Vec::new();
        claim.recipe.step(now, input, &mut outputs);
        let (first, deadline) = (claim.first, claim.recipe.deadline().filter(|at| claim.wakes_at != Some(*at)));
        if let Some(at) = deadline {
            claim.wakes_at = Some(at);
            self.put_claim(name, at.since(now), ClaimStep::Input(first, RecipeInput::Wake));
        }
        outputs.into_iter().filter_map(|output| self.perform_for_claim(name, first, output)).collect()
    }

    fn perform_for_claim(&mut self, name: u8, first: u64, output: RecipeOutput) -> Option<ClientInput> {
        match output {
            RecipeOutput::Submit { request, ask, payload, deadline } => {
                let operation = OperationId(first + request.0);
                let is_urgent = iosdb_store::is_refresh(&payload);
                return Some(ClientInput::Submit {
                    operation,
                    ask,
                    caller: Default::default(),
                    payload,
                    deadline,
                    is_urgent,
                });
            }
            RecipeOutput::Watch { watch, payload, from } => {
                return Some(ClientInput::Watch { watch: WatchId(first + watch.0), payload, from });
            }
            RecipeOutput::EndWatch { watch } => {
                return Some(ClientInput::Unwatch { watch: WatchId(first + watch.0) });
            }
            RecipeOutput::Report(Report::Held(holding) | Report::InDoubt(holding)) => self.holds(name, first, holding),
            RecipeOutput::Report(Report::Ended(end)) => {
                // The leases of other claims may be shorter than any answer takes.
                if end == End::Lost && self.scenario.workload.lease > Span::ZERO {
                    self.judge_loss(|| format!("the lease of c{name}"));
                }
                self.holds_no_more(name);
            }
            RecipeOutput::Report(_) => {}
            RecipeOutput::Finished => {
                self.clients[usize::from(name)].claim = None;
                if matches!(self.phase, Phase::Safety) {
                    self.claim_later(name);
                }
            }
        }
        None
    }

    fn holds(&mut self, name: u8, first: u64, holding: Holding) {
        self.outcome.checks.count(Oracle::Lock);
        let (now, life) = (self.now(), self.clients[usize::from(name)].life);
        let fence = holding.fence.clone().expect("a lock has a fence");
        let token = fence.token;
        let is_new = match &self.lock.holder {
            Some((other, other_life, before)) if (*other, *other_life) != (name, life) => {
                if before.until > now {
                    let text = format!("c{name} holds the lock, and c{other} does so until {}", before.until);
                    return self.report_violation(Oracle::Lock, text);
                }
                true
            }
            Some((.., before)) => before.fence != holding.fence,
            None => true,
        };
        if is_new {
            self.outcome.counters.count(Counter::LocksTaken);
            if token <= self.lock.last_token {
                let text = format!("c{name} gets the token {token} after {}", self.lock.last_token);
                return self.report_violation(Oracle::Lock, text);
            }
            self.lock.last_token = token;
            self.trace_lock(name, || format!("gets the lock, with the token {token}"));
            let keeps = self.clients[usize::from(name)].claim.as_ref().map_or(Span::ZERO, |claim| claim.keeps);
            self.put_claim(name, keeps, ClaimStep::Input(first, RecipeInput::Release));
            // Another write while the client keeps the lock. If the cluster does not answer, the client repeats it.
            let later = self.choose.span((Span::ZERO, keeps), Stream::Claim, &[u64::from(name), token.0]);
            self.put_claim(name, later, ClaimStep::Write(fence.clone()));
        }
        self.put_claim(name, Span::millis(1), ClaimStep::Write(fence));
        self.lock.holder = Some((name, life, holding));
    }

    fn holds_no_more(&mut self, name: u8) {
        if let Some((.., holding)) = self.lock.holder.take_if(|(holder, ..)| *holder == name) {
            let token = holding.fence.map_or(Revision(0), |fence| fence.token);
            self.trace_lock(name, || format!("knows that it does not hold the lock with the token {token} any more"));
        }
    }

    fn trace_lock(&mut self, client: u8, text: impl FnOnce() -> String) {
        if self.listener.is_some() {
            self.trace(TraceEvent::Lock { client, text: text() });
        }
    }

    /// A client's process has died. Whatever it held is not used any more.
    pub(super) fn end_claims(&mut self, name: u8) {
        self.clients[usize::from(name)].claim = None;
        self.holds_no_more(name);
    }

    fn write_guarded(&mut self, name: u8, fence: &Fence) -> Option<ClientInput> {
        let first = self.clients[usize::from(name)].claim.as_ref()?.first;
        let token = fence.token.to_string();
        let put = Operation::put(GUARDED, token.as_bytes());
        let fenced = Transaction::default().when(fence.compare()).then(put);
        let write = if self.scenario.workload.tokens { fenced.operation() } else { put };
        self.trace_lock(name, || format!("sends the write \"guarded = {token}\""));
        let payload = Bytes::from(encode_list(&[write]));
        let (operation, deadline) = (OperationId(first + WRITE), self.now() + self.scenario.cluster.client_deadline);
        let is_urgent = iosdb_store::is_refresh(&payload);
        Some(ClientInput::Submit {
            operation,
            ask: Ask::Write,
            caller: Default::default(),
            payload,
            deadline,
            is_urgent,
        })
    }

    /// A change of the store, when the first member executes it.
    pub(super) fn check_lock(&mut self, key: &[u8], value: Option<&[u8]>) {
        let now = self.now();
        if key == GUARDED
            && let Some(token) = value.and_then(|value| str::from_utf8(value).ok()?.parse().ok()).map(Revision)
        {
            if token < self.lock.last_write {
                let last = self.lock.last_write;
                let text = format!("the write \"guarded = {token}\" takes effect after \"guarded = {last}\"");
                self.report_violation(Oracle::Lock, text);
            }
            self.lock.last_write = token;
        }
        let holder = self.lock.holder.as_ref().filter(|(.., holding)| {
            value.is_none() && holding.until > now && holding.fence.as_ref().is_some_and(|fence| fence.key == key)
        });
        if let Some((name, _, holding)) = holder {
            let text = format!("the key of c{name} is gone, and c{name} holds the lock until {}", holding.until);
            self.report_violation(Oracle::Lock, text);
        }
    }

    /// Asks all clients to release the lock.
    pub(super) fn release_claims(&mut self) {
        for name in 0..self.scenario.cluster.clients {
            if let Some(claim) = &self.clients[usize::from(name)].claim {
                let first = claim.first;
                self.put_claim(name, Span::ZERO, ClaimStep::Input(first, RecipeInput::Release));
            }
        }
    }

    /// Whether a claim is unfinished, or a core member still has a key of the lock. If the leader is outside the core,
    /// a member may never hear that the key is gone.
    pub(super) fn has_claims(&self) -> bool {
        let has_keys = |id: iosdb_core::ids::NodeId| {
            let node = self.processes[usize::from(id.0)].node.as_ref();
            let store = node.and_then(|node| node.service().store());
            store.is_some_and(|store| store.iter().any(|pair| pair.key.starts_with(b"lock/")))
        };
        self.scenario.workload.lockers > 0
            && (self.clients.iter().any(|client| client.claim.is_some())
                || !self.leader_is_cut_off() && self.budget.core().iter().any(has_keys))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;
    use iosdb_core::ids::LeaseId;

    fn holding(token: u64, until: Time) -> Holding {
        let fence = Fence { key: Bytes::from(format!("lock/{token}")), token: Revision(token) };
        Holding { lease: LeaseId(token), fence: Some(fence), until }
    }

    /// Runs these events in a new world. Returns the oracle that reports a violation, if one does.
    fn found(events: impl FnOnce(&mut World)) -> Option<Oracle> {
        let mut world = World::default();
        world.reset(&Scenario { seed: 7, ..Scenario::default() });
        world.begin();
        events(&mut world);
        world.outcome.violation.map(|violation| violation.oracle)
    }

    #[test]
    fn a_lock_has_one_holder_at_a_time_and_its_tokens_grow() {
        let in_turn = |until, token| {
            found(move |world| {
                world.holds(0, FIRST, holding(5, until));
                world.holds(1, FIRST, holding(token, Time::NEVER));
            })
        };
        assert_eq!(in_turn(Time::ZERO, 6), None);
        assert_eq!(in_turn(Time::NEVER, 6), Some(Oracle::Lock), "two holders");
        assert_eq!(in_turn(Time::ZERO, 5), Some(Oracle::Lock), "the same token again");
    }

    #[test]
    fn the_key_of_a_holder_lasts_as_long_as_the_holder_was_told() {
        let gone = |until| {
            found(move |world| {
                world.holds(0, FIRST, holding(5, until));
                world.check_lock(b"lock/5", None);
            })
        };
        assert_eq!((gone(Time::ZERO), gone(Time::NEVER)), (None, Some(Oracle::Lock)));
    }

    #[test]
    fn a_write_with_an_earlier_token_than_the_last_is_found() {
        let written = |tokens: [&'static [u8]; 2]| {
            found(move |world| tokens.into_iter().for_each(|token| world.check_lock(GUARDED, Some(token))))
        };
        assert_eq!((written([b"5", b"6"]), written([b"6", b"5"])), (None, Some(Oracle::Lock)));
    }
}
