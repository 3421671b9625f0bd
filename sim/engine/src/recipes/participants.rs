//! The clients' processes: each makes one claim after the other, and uses it as an application would.

use super::{FAULT_MAX, FAULTS_UNTIL, Item, Model, Sabotage, Violation, judge::Belief, network::Request};
use crate::{
    generator::Draw,
    world::{
        clock::Clock,
        event_queue::{Class, Handle},
    },
};
use bytes::Bytes;
use iosdb_core::{
    client::{Ask, WatchId},
    ids::Revision,
    time::{Span, Time},
};
use iosdb_store::{
    Operation, Transaction,
    recipes::{Claim, ClaimOptions, End, Fence, Holding, Recipe, RecipeInput, RecipeOutput, Report, Target},
    request::encode,
};

/// One claim of a client. Everything that belongs to an earlier one is dropped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClaimId {
    /// The client.
    pub place: usize,
    pub run: u32,
}

/// Something that happens in a client's process.
#[derive(Clone, Debug)]
pub enum Deed {
    /// Make the next claim.
    Claim,
    Input(RecipeInput),
    /// Write a value that only the holder may write.
    Write,
    /// Publish another value as a leader.
    Proclaim,
}

pub struct Participant {
    clock: Clock,
    run: u32,
    claim: Option<Claim>,
    target: Option<Target>,
    ttl: Span,
    holding: Option<Holding>,
    /// The last number that was used as a leader's value.
    proclaimed: u64,
    /// When its claim has ended.
    ended: Time,
    wake: Option<Handle>,
    watch: Option<OpenWatch>,
    paused_until: Time,
    cut_off_until: Time,
}

/// A watch as the cluster sees it.
pub struct OpenWatch {
    pub id: WatchId,
    pub payload: Bytes,
    pub next: Revision,
    /// Whether a poll is scheduled.
    pub is_polled: bool,
}

impl Participant {
    pub fn new(skew: i64, draw: &mut Draw) -> Self {
        Self {
            clock: Clock::new(Time::ZERO, Time(draw.log(1, 1 << 50)), skew),
            run: 0,
            claim: None,
            target: None,
            ttl: Span::ZERO,
            holding: None,
            proclaimed: 0,
            ended: Time::ZERO,
            wake: None,
            watch: None,
            paused_until: Time::ZERO,
            cut_off_until: Time::ZERO,
        }
    }

    pub fn has_claim(&self) -> bool {
        self.claim.is_some()
    }

    pub fn pause(&mut self, until: Time) {
        self.paused_until = until;
    }

    pub fn cut_off(&mut self, until: Time) {
        self.cut_off_until = until;
    }

    pub fn is_cut_off(&self, now: Time) -> bool {
        now < self.cut_off_until
    }

    /// The open watch of this claim.
    pub fn watch(&mut self, claim: ClaimId) -> Option<&mut OpenWatch> {
        self.watch.as_mut().filter(|_| claim.run == self.run)
    }

    /// The claim whose watch needs a poll after a change.
    pub fn wants_poll(&mut self, place: usize) -> Option<ClaimId> {
        let run = self.run;
        let watch = self.watch.as_mut().filter(|watch| !watch.is_polled)?;
        watch.is_polled = true;
        Some(ClaimId { place, run })
    }

    pub fn end_watch(&mut self, watch: WatchId) {
        self.watch.take_if(|open| open.id == watch);
    }
}

impl Model {
    pub fn act(&mut self, id: ClaimId, deed: Deed) -> Result<(), Violation> {
        let participant = &mut self.participants[id.place];
        if id.run != participant.run {
            return Ok(());
        }
        if self.queue.now() < participant.paused_until {
            let at = participant.paused_until;
            self.put(at, Item::Act(id, deed));
            return Ok(());
        }
        match deed {
            Deed::Claim => self.claim(id),
            Deed::Input(input) => self.step(id, input),
            Deed::Write => {
                self.write(id);
                Ok(())
            }
            Deed::Proclaim => {
                participant.proclaimed += 1;
                let value = Bytes::from(participant.proclaimed.to_string());
                self.step(id, RecipeInput::Proclaim { value })
            }
        }
    }

    fn claim(&mut self, id: ClaimId) -> Result<(), Violation> {
        let now = self.now();
        let target = match self.draw.range(0, 9) {
            0..4 => Some(Target::lock("lock")),
            4..7 => Some(Target::election("election", "0")),
            7..9 => Some(Target::semaphore("semaphore", 2)),
            _ => None,
        };
        let ttl = Span::millis(self.draw.log(200, 4_000));
        let patience = if self.draw.one_in(5) { Span::millis(self.draw.log(1, 10_000)) } else { Span(u64::MAX) };
        let seed = self.draw.range(0, u64::MAX);
        if self.draw.one_in(5) {
            let at = now + Span::millis(self.draw.log(1, 5_000));
            self.put(at, Item::Act(id, Deed::Input(RecipeInput::Release)));
        }
        let participant = &mut self.participants[id.place];
        let give_up = participant.clock.read(now) + patience;
        participant.claim = Some(Claim::new(ClaimOptions { target: target.clone(), ttl, give_up }, seed));
        (participant.target, participant.ttl, participant.proclaimed) = (target, ttl, 0);
        self.step(id, RecipeInput::Wake)
    }

    /// The process is killed. A new one makes the next claim.
    pub fn kill(&mut self, place: usize) {
        if self.participants[place].has_claim() {
            self.count("killed clients");
            self.finish(place);
        }
    }

    fn finish(&mut self, place: usize) {
        let participant = &mut self.participants[place];
        participant.run += 1;
        participant.claim = None;
        participant.watch = None;
        participant.holding = None;
        if let Some(wake) = participant.wake.take() {
            self.queue.cancel(wake);
        }
        if self.has_faults() {
            let claim = ClaimId { place, run: self.participants[place].run };
            let at = self.now() + Span::millis(self.draw.log(1, 500));
            self.put(at, Item::Act(claim, Deed::Claim));
        }
    }

    fn step(&mut self, id: ClaimId, input: RecipeInput) -> Result<(), Violation> {
        let now = self.now();
        let participant = &mut self.participants[id.place];
        let Some(claim) = &mut participant.claim else { return Ok(()) };
        let local = participant.clock.read(now);
        let mut out = Vec::new();
        claim.step(local, input, &mut out);
        if let Some(wake) = participant.wake.take() {
            self.queue.cancel(wake);
        }
        if let Some(deadline) = claim.deadline() {
            assert!(deadline > local, "a deadline in the past spins the driver: {claim:?}");
            let at = participant.clock.when(now, deadline).max(participant.paused_until);
            let wake = Item::Act(id, Deed::Input(RecipeInput::Wake));
            participant.wake = Some(self.queue.put(at, Class::Turn, wake));
        }
        for output in out {
            self.perform(id, output)?;
        }
        Ok(())
    }

    fn perform(&mut self, id: ClaimId, output: RecipeOutput) -> Result<(), Violation> {
        let now = self.now();
        let participant = &mut self.participants[id.place];
        match output {
            RecipeOutput::Submit { request, ask, payload, deadline } => {
                let due = participant.clock.when(now, deadline);
                self.submit(id, request, ask, payload, due);
            }
            RecipeOutput::Watch { watch, payload, from } => {
                participant.watch = Some(OpenWatch { id: watch, payload, next: from, is_polled: true });
                let at = now + self.delay();
                self.put(at, Item::Poll(id));
            }
            RecipeOutput::EndWatch { watch } => participant.end_watch(watch),
            RecipeOutput::Report(report) => self.reported(id, report)?,
            RecipeOutput::Finished => {
                let fence = participant.holding.as_ref().and_then(|holding| holding.fence.as_ref());
                let left = fence.filter(|fence| self.cluster.has(&fence.key));
                if let Some(fence) = left.filter(|_| participant.ended > FAULTS_UNTIL + FAULT_MAX) {
                    return Err(Violation::LeftBehind(super::judge::text(&fence.key)));
                }
                self.finish(id.place);
            }
        }
        Ok(())
    }
}

impl Model {
    fn reported(&mut self, id: ClaimId, report: Report) -> Result<(), Violation> {
        self.count(match &report {
            Report::Waiting { .. } => "waiting",
            Report::Held(_) => "held",
            Report::InDoubt(_) => "in doubt",
            Report::Proclaimed { .. } => "proclaimed",
            Report::NotProclaimed { .. } => "refused values",
            Report::Repeating { .. } => "repeated requests",
            Report::Leader(_) => "leaders",
            Report::Ended(End::Released) => "released",
            Report::Ended(End::Lost) => "lost",
            Report::Ended(End::GivenUp) => "given up",
            Report::Ended(End::Failed(why)) => panic!("{id:?} fails: {why}"),
        });
        match report {
            Report::Held(holding) | Report::InDoubt(holding) => {
                let is_first = self.participants[id.place].holding.is_none();
                self.believe(id, holding)?;
                if is_first {
                    self.plan(id);
                }
            }
            Report::Ended(_) => {
                self.participants[id.place].ended = self.now();
                self.judge.released(id);
            }
            _ => {}
        }
        Ok(())
    }

    fn believe(&mut self, id: ClaimId, holding: Holding) -> Result<(), Violation> {
        let now = self.now();
        let participant = &mut self.participants[id.place];
        participant.holding = Some(holding.clone());
        let (Some(target), Some(Fence { token, .. })) = (&participant.target, holding.fence) else { return Ok(()) };
        let until = match self.sabotage {
            Some(Sabotage::CountsFromAnswer) => participant.clock.read(now) + Span(participant.ttl.0 / 100 * 99),
            _ => holding.until,
        };
        let token = if self.sabotage == Some(Sabotage::OtherToken) { Revision(holding.lease.0) } else { token };
        let until = participant.clock.when(now, until);
        let belief = Belief { name: target.name.to_vec(), permits: target.permits as usize, token, until };
        self.judge.held(now, id, belief)
    }

    /// The application has obtained its claim, and decides how to use it.
    fn plan(&mut self, id: ClaimId) {
        let longest = 2 * self.participants[id.place].ttl.0 / 1_000_000;
        let release = self.now() + Span::millis(self.draw.log(1, longest));
        self.put(release, Item::Act(id, Deed::Input(RecipeInput::Release)));
        for deed in [Deed::Write, Deed::Write, Deed::Proclaim, Deed::Proclaim, Deed::Proclaim, Deed::Proclaim] {
            let at = self.now() + Span::millis(self.draw.log(1, longest));
            self.put(at, Item::Act(id, deed));
        }
    }

    /// Writes the token to a key that belongs to the lock. Whether the lock is still held, only the store can tell.
    fn write(&mut self, id: ClaimId) {
        let participant = &self.participants[id.place];
        let fence = participant.holding.as_ref().and_then(|holding| holding.fence.as_ref());
        let (Some(target), Some(fence)) = (&participant.target, fence) else { return };
        if target.permits > 1 {
            return;
        }
        let (key, value) = ([b"data/", &target.name[..]].concat(), fence.token.0.to_string());
        let put = Operation::put(&key, value.as_bytes());
        let transaction = Transaction::default().when(fence.compare()).then(put);
        let is_fenced = self.sabotage != Some(Sabotage::UnfencedWrites);
        let payload = encode(&[if is_fenced { transaction.operation() } else { put }]).expect("a valid request");
        self.send(Request { ask: Ask::Write, payload, answer: None });
    }
}
