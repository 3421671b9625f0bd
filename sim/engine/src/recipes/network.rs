//! The network between clients and the cluster. A request may be refused, lost, executed without an answer, or executed
//! long after its deadline.

use super::{
    Item, Model, Sabotage, Violation,
    participants::{ClaimId, Deed},
};
use bytes::Bytes;
use iosdb_core::{
    client::{Ask, OperationId, Outcome, WhyNotDone, WhyUnknown},
    ids::LeaseId,
    message::Refusal,
    time::{Span, Time},
};
use iosdb_store::{List, Operation, Range, Target, recipes::RecipeInput, request::encode};

/// A request on its way to the cluster.
pub struct Request {
    pub ask: Ask,
    pub payload: Bytes,
    /// Where the outcome goes, and by which time. `None` if nobody waits for it any more.
    pub answer: Option<(ClaimId, OperationId, Time)>,
}

impl Model {
    /// A recipe submits a request.
    pub fn submit(&mut self, claim: ClaimId, request: OperationId, ask: Ask, payload: Bytes, due: Time) {
        let payload = match self.sabotage {
            Some(sabotage) => tamper(sabotage, &payload).unwrap_or(payload),
            None => payload,
        };
        // A session may expire, and then the client gives up waiting at once.
        let gives_up_early = self.has_faults() && self.draw.one_in(10);
        let due = if gives_up_early { due.min(self.now() + self.delay()) } else { due };
        let request = Request { ask, payload, answer: Some((claim, request, due)) };
        let fate = if self.has_faults() { self.draw.range(0, 39) } else { 39 };
        if fate == 0 {
            let why = WhyNotDone::QueueFull { limit: 0 };
            return self.answer(&request, self.now(), Outcome::NotDone { why });
        }
        if fate >= 30 && self.has_faults() && is_proclaim(&request.payload) {
            let why = WhyNotDone::Refused(Refusal::Full { limit: 0 });
            return self.answer(&request, self.now(), Outcome::NotDone { why });
        }
        if fate <= 2 || self.participants[claim.place].is_cut_off(self.now()) {
            self.count("lost requests");
            return self.leave_open(&request);
        }
        self.send(request);
    }

    /// Sends a request. If it takes too long, its outcome is reported as unknown, and it is executed all the same.
    pub fn send(&mut self, mut request: Request) {
        let at = self.now().max(self.leaderless_until) + self.delay();
        if request.answer.is_some_and(|(_, _, due)| due <= at) {
            self.leave_open(&request);
            request.answer = None;
        }
        self.put(at, Item::Arrive(request));
    }

    pub fn arrive(&mut self, request: Request) -> Result<(), Violation> {
        if self.now() < self.leaderless_until {
            self.send(request);
            return Ok(());
        }
        let (revision, reply) = self.cluster.execute(self.now(), request.ask, &request.payload);
        if request.ask == Ask::Write {
            self.changed()?;
        }
        let Some((claim, _, due)) = request.answer else {
            self.count("late requests");
            return Ok(());
        };
        let at = self.now() + self.delay();
        let is_lost = self.has_faults() && self.draw.one_in(15);
        if due <= at || is_lost || self.participants[claim.place].is_cut_off(self.now()) {
            self.count("lost answers");
            self.leave_open(&request);
        } else {
            self.answer(&request, at, Outcome::Done { revision, reply: Bytes::from(reply) });
        }
        Ok(())
    }

    /// The client gets no answer. A read is not done then. A write may be reported as not done only if it was not sent,
    /// so it is reported as unknown.
    fn leave_open(&mut self, request: &Request) {
        let outcome = match request.ask {
            Ask::Write => Outcome::Unknown { why: WhyUnknown::Deadline },
            Ask::Read(_) => Outcome::NotDone { why: WhyNotDone::Deadline { last: None } },
        };
        if let Some((_, _, due)) = request.answer {
            self.answer(request, due, outcome);
        }
    }

    fn answer(&mut self, request: &Request, at: Time, outcome: Outcome) {
        if let Some((claim, request, _)) = request.answer {
            self.put(at, Item::Act(claim, Deed::Input(RecipeInput::Outcome { request, outcome })));
        }
    }

    /// The cluster sends the next events of a watch.
    pub fn poll(&mut self, claim: ClaimId) {
        let now = self.now();
        let participant = &mut self.participants[claim.place];
        if participant.is_cut_off(now) {
            let at = now + Span::millis(100);
            return self.put(at, Item::Poll(claim));
        }
        let Some(watch) = participant.watch(claim) else { return };
        let id = watch.id;
        let Some((events, next)) = self.cluster.events(&watch.payload, watch.next) else {
            participant.end_watch(id);
            self.count("compacted watches");
            let at = now + self.delay();
            return self.put(at, Item::Act(claim, Deed::Input(RecipeInput::WatchEnded { watch: id })));
        };
        watch.next = next;
        watch.is_polled = !events.is_empty();
        if watch.is_polled {
            let at = now + self.delay();
            if self.sabotage != Some(Sabotage::NoDeletions) {
                let payload = Bytes::from(events);
                self.put(at, Item::Act(claim, Deed::Input(RecipeInput::Events { watch: id, payload })));
            }
            // The next events come after these.
            self.put(at, Item::Poll(claim));
        }
    }
}

/// Whether a request replaces the value of a leader.
fn is_proclaim(payload: &[u8]) -> bool {
    let Some(Operation::If { compares, .. }) = List::<Operation<'_>>::new(payload).items().next() else { return false };
    compares.items().any(|compare| matches!(compare.target, Target::Modified(_)))
}

/// The request that a recipe would send if it broke the rule; `None` if it would send the same one.
fn tamper(sabotage: Sabotage, payload: &[u8]) -> Option<Bytes> {
    let operation = List::<Operation<'_>>::new(payload).items().next()?;
    match (sabotage, operation) {
        (Sabotage::SkipsConfirmation, Operation::Range(range)) => {
            // Only its own key is found.
            let created = (range.created.1, range.created.1);
            encode(&[Operation::Range(Range { created, ..range })]).ok()
        }
        (Sabotage::UnconditionalProclaim, Operation::If { then, .. }) => {
            is_proclaim(payload).then(|| Bytes::copy_from_slice(then.bytes()))
        }
        (Sabotage::NoRevocation, Operation::Revoke { .. }) => {
            encode(&[Operation::Revoke { lease: LeaseId(u64::MAX) }]).ok()
        }
        _ => None,
    }
}
