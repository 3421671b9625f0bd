//! A complete exploration: runs the search, checks its assumptions, and builds the counterexample for a violation.

use super::{
    member::Finding,
    search::{Check, Report, Search},
    setup::Setup,
    trail::Trail,
};
use std::{collections::BTreeSet, time::Duration};

/// Limits that end a search early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    pub states: u64,
    pub time: Option<Duration>,
    /// The number of threads. The result does not depend on it.
    pub jobs: usize,
}

/// The result of exploring one set-up.
#[derive(Clone, PartialEq, Debug)]
pub struct Explored {
    pub report: Report,
    pub verdict: Verdict,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Verdict {
    /// The steps of this trail violate a property. No shorter trail violates any property.
    Violated(Finding, Box<Trail>),
    /// No visited state violates a property. The search assumes that the member states which it merges behave alike,
    /// and that the messages which it prunes have no effect. The counts show how many pairs of merged states were
    /// compared, and how many messages were pruned.
    Holds { merged_pairs: usize, pruned_messages: usize, seconds: f64 },
}

/// Explores one set-up. Fails if the settings are invalid, or if an assumption of the search turns out to be false.
pub fn explore(setup: &Setup, limits: Limits) -> Result<Explored, String> {
    let mut unprunable_kinds = BTreeSet::new();
    loop {
        #[expect(clippy::disallowed_types, reason = "how long a search may take is real time; no state depends on it")]
        let began = std::time::Instant::now();
        let should_stop = |report: &Report| {
            report.states >= limits.states || limits.time.is_some_and(|limit| began.elapsed() >= limit)
        };
        let mut search = Search::new(setup, limits.jobs)?;
        search.unprunable_kinds.clone_from(&unprunable_kinds);
        let report = search.run(&should_stop);
        if let Some((path, finding)) = &report.counterexample {
            let trail = Trail::of(&search, path, finding)?;
            return Ok(Explored { verdict: Verdict::Violated(finding.clone(), Box::new(trail)), report });
        }
        match search.check().map_err(|difference| format!("this search proves nothing: {difference}"))? {
            Check::DisablePruning(kind) => {
                unprunable_kinds.insert(kind);
            }
            Check::Passed { merged_pairs, pruned_messages } => {
                let seconds = began.elapsed().as_secs_f64();
                return Ok(Explored { verdict: Verdict::Holds { merged_pairs, pruned_messages, seconds }, report });
            }
        }
    }
}
