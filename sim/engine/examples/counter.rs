//! A replicated counter with a bug that only a fault reveals. `docs/recipes/your-own-service.md` walks through this
//! example.

use iosdb_core::service::*;
use iosdb_sim::{Bounds, Request, Simulation};

/// Adds the lengths of requests, and remembers the largest.
#[derive(Clone, Debug, Default)]
struct Counter {
    total: u64,
    largest: u64,
    snapshot: Option<u64>,
}

impl Service for Counter {
    fn apply(&mut self, _: &ApplyContext, request: &[u8], reply: &mut Vec<u8>) {
        self.total += request.len() as u64;
        self.largest = self.largest.max(request.len() as u64);
        self.query(request, reply);
    }
    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(format!("total {}, largest {}", self.total, self.largest).bytes());
    }
    fn check(&self, _: Access, _: &[u8]) -> Result<(), RequestError> {
        Ok(())
    }
    fn write_brief_reply(&self, reply: &[u8], brief: &mut Vec<u8>) {
        brief.extend(reply);
    }
    fn fingerprint(&self) -> u64 {
        self.total
    }
    fn snapshot_begin(&mut self) {
        self.snapshot = Some(self.total); // The bug: the largest request is missing.
    }
    fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Captured {
        let Some(total) = self.snapshot.take() else { return Captured::End };
        part.extend(total.to_le_bytes());
        Captured::Taken
    }
    fn snapshot_end(&mut self) {
        self.snapshot = None;
    }
    fn blank(&self) -> Self {
        Self::default()
    }
    fn restore(&mut self, part: &[u8]) -> bool {
        part.try_into().map(|total| self.total = u64::from_le_bytes(total)).is_ok()
    }
}

impl Watchable for Counter {}
impl Rights for Counter {}
impl Costs for Counter {}
impl Timed for Counter {}
impl Integrity for Counter {}

pub fn main() -> Result<(), Box<dyn std::error::Error>> {
    let simulation = Simulation::new(Counter::default(), |random| match random.below(4) {
        0 => Request::Read(b"?".to_vec()),
        _ => Request::Write(b"+".repeat(1 + random.below(9) as usize)),
    })
    .model((0, 0), |(total, largest), request| {
        let number = if request == b"?" { 0 } else { request.len() };
        (*total, *largest) = (*total + number, number.max(*largest));
        format!("total {total}, largest {largest}").into_bytes()
    });

    // Random runs of large clusters.
    let failure = simulation.find(0..10_000).ok_or("no seed fails")?;
    let small = simulation.shrink(&failure.scenario).ok_or("the scenario does not fail again")?;
    println!("seed {}, {}\n\n{}", failure.seed, small.violation, small.scenario);
    std::fs::write("counter.html", simulation.diagram(&small.scenario))?;

    // Exhaustive search of a small cluster.
    let explored = simulation.explore("snapshot_interval=1", Bounds { views: 1, indexes: 2, crashes: 1 }, 10)?;
    let counterexample = explored.counterexample.ok_or("no behaviour breaks a property")?;
    println!("{} states, {}\n\n{}", explored.states, counterexample.text, counterexample.trail);
    std::fs::write("counter-steps.html", counterexample.diagram)?;
    Ok(())
}
