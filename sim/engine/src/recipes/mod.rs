//! A small model of clients with recipes: real recipes, one real store, and a network that delays and loses requests.
//!
//! The cluster is reduced to what clients see of it, so a run takes milliseconds. Clients take locks, leadership and
//! permits, write with their tokens, and release them. They are paused, cut off and killed, and their clocks run at
//! different rates. Outcomes are unknown, and some requests are executed long after that was reported. Elections stop
//! log time, and the history is compacted. Then the faults end, and every claim must end too.

mod cluster;
mod judge;
mod network;
mod participants;
#[cfg(test)]
mod tests;

pub use judge::Violation;

use crate::{
    generator::Draw,
    world::event_queue::{Class, EventQueue, Handle},
};
use cluster::Cluster;
use iosdb_core::time::{Span, Time};
use judge::Judge;
use network::Request;
use participants::{ClaimId, Deed, Participant};
use std::collections::BTreeMap;

/// The clocks of clients and leaders differ from real time by up to this many millionths, so from each other by less
/// than 1 %.
const SKEW_MAX: u64 = 4500;
/// When the faults end, except for the last ones, which take up to [`FAULT_MAX`].
const FAULTS_UNTIL: Time = Time(20_000_000_000);
const FAULT_MAX: Span = Span::secs(5);
/// When every claim must have ended.
const END: Time = Time(200_000_000_000);
const PARTICIPANTS: usize = 5;

/// A rule that is broken on purpose, to see that the judge notices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sabotage {
    /// A participant believes that it is its turn as soon as a key ahead of it was deleted.
    SkipsConfirmation,
    /// The time of a lease counts from the answer.
    CountsFromAnswer,
    /// The token is the lease instead of the create revision.
    OtherToken,
    /// Writes do not depend on the token.
    UnfencedWrites,
    /// A leader's value is written without a condition.
    UnconditionalProclaim,
    /// Watches report no deletions.
    NoDeletions,
    /// Revocations have no effect.
    NoRevocation,
}

/// An event in the model.
enum Item {
    /// A request arrives at the cluster.
    Arrive(Request),
    /// Something happens in a client's process, unless it is paused.
    Act(ClaimId, Deed),
    /// The cluster sends the next events of a client's watch.
    Poll(ClaimId),
    /// The leader proposes an empty batch, so that leases can end.
    Tick,
    Fault,
}

/// How often each thing has happened, to show that a series of runs reaches it.
pub type Tally = BTreeMap<&'static str, u64>;

pub struct Model {
    queue: EventQueue<Item>,
    draw: Draw,
    cluster: Cluster,
    /// There is no leader before this time.
    leaderless_until: Time,
    tick: Option<Handle>,
    participants: Vec<Participant>,
    judge: Judge,
    sabotage: Option<Sabotage>,
    tally: Tally,
}

impl Model {
    pub fn new(seed: u64, sabotage: Option<Sabotage>) -> Self {
        let mut draw = Draw::new(seed);
        let participants = (0..PARTICIPANTS).map(|_| Participant::new(skew(&mut draw), &mut draw)).collect();
        let mut queue = EventQueue::default();
        for place in 0..PARTICIPANTS {
            queue.put(Time::ZERO, Class::Ready, Item::Act(ClaimId { place, run: 0 }, Deed::Claim));
        }
        queue.put(Time::ZERO, Class::Ready, Item::Fault);
        Self {
            queue,
            draw,
            cluster: Cluster::new(),
            leaderless_until: Time::ZERO,
            tick: None,
            participants,
            judge: Judge::default(),
            sabotage,
            tally: Tally::new(),
        }
    }

    /// Runs to the end, and adds to `tally` how often each thing has happened.
    pub fn run(mut self, tally: &mut Tally) -> Result<(), Violation> {
        let result = self.run_all();
        for (name, count) in self.tally {
            *tally.entry(name).or_default() += count;
        }
        result
    }

    fn run_all(&mut self) -> Result<(), Violation> {
        while let Some(item) = self.queue.take(END) {
            match item {
                Item::Arrive(request) => self.arrive(request)?,
                Item::Act(claim, deed) => self.act(claim, deed)?,
                Item::Poll(claim) => self.poll(claim),
                Item::Tick => {
                    self.tick = None;
                    self.cluster.tick(self.now());
                    self.changed()?;
                }
                Item::Fault => self.fault(),
            }
        }
        if let Some(client) = self.participants.iter().position(Participant::has_claim) {
            return Err(Violation::WaitsForEver { client });
        }
        self.cluster.leftover().map_or(Ok(()), |thing| Err(Violation::LeftBehind(thing)))
    }

    fn now(&self) -> Time {
        self.queue.now()
    }

    fn put(&mut self, at: Time, item: Item) {
        self.queue.put(at, Class::Ready, item);
    }

    fn count(&mut self, name: &'static str) {
        *self.tally.entry(name).or_default() += 1;
    }

    fn has_faults(&self) -> bool {
        self.now() < FAULTS_UNTIL
    }

    /// The time that a message takes.
    fn delay(&mut self) -> Span {
        let slow = self.has_faults() && self.draw.one_in(15);
        Span::micros(if slow { self.draw.log(1_000, 3_000_000) } else { self.draw.range(100, 3_000) })
    }

    fn fault(&mut self) {
        if !self.has_faults() {
            return;
        }
        let now = self.now();
        let until = now + Span::millis(self.draw.log(10, FAULT_MAX.0 / 1_000_000));
        let place = self.draw.range(0, PARTICIPANTS as u64 - 1) as usize;
        match self.draw.range(0, 4) {
            0 => {
                self.leaderless_until = until;
                let skew = skew(&mut self.draw);
                self.cluster.elect(until, skew);
                self.schedule_tick();
            }
            1 => self.cluster.compact(now),
            2 => self.participants[place].pause(until),
            3 => self.participants[place].cut_off(until),
            _ => self.kill(place),
        }
        let next = now + Span::millis(self.draw.log(10, 2_000));
        self.put(next, Item::Fault);
    }

    /// The store may have changed.
    fn changed(&mut self) -> Result<(), Violation> {
        let judge = &mut self.judge;
        self.cluster.changes(|key, created, value| judge.wrote(key, created, value))?;
        self.schedule_tick();
        for place in 0..PARTICIPANTS {
            if let Some(claim) = self.participants[place].wants_poll(place) {
                let at = self.now() + self.delay();
                self.put(at, Item::Poll(claim));
            }
        }
        Ok(())
    }

    fn schedule_tick(&mut self) {
        if let Some(tick) = self.tick.take() {
            self.queue.cancel(tick);
        }
        if let Some(at) = self.cluster.next_tick(self.now().max(self.leaderless_until)) {
            self.tick = Some(self.queue.put(at, Class::Ready, Item::Tick));
        }
    }
}

fn skew(draw: &mut Draw) -> i64 {
    draw.range(0, 2 * SKEW_MAX) as i64 - SKEW_MAX as i64
}
