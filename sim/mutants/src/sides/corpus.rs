//! Chooses the scenarios of the corpus, which `sim/engine/src/generator/corpus.rs` varies.

use super::{RARE_ONE_IN, Run, count, probes::Side};
use std::collections::BTreeSet;

/// Scenarios, with an empty line between two of them.
pub const FILE: &str = "sim/engine/src/generator/corpus.txt";
const SCENARIOS_MAX: usize = 32;
/// Keeps the file small.
const SCENARIO_LINES_MAX: usize = 48;
/// The comment of a scenario names this many functions.
const NAMED_FUNCTIONS_MAX: usize = 2;

/// The text of a new corpus, from the runs of the old one and of seeds.
pub fn collect(sides: &[Side], old: &[Run], seeds: &[Run]) -> String {
    // A side that only the variations make common must stay in the corpus.
    let varied: BTreeSet<_> = old.iter().map(settings).collect();
    let drawn: Vec<&Run> = seeds.iter().filter(|run| !varied.contains(&settings(run))).collect();
    let counts = count(sides.len(), drawn.iter().copied());
    let rare: Vec<usize> = (0..sides.len()).filter(|side| counts[*side] * RARE_ONE_IN < drawn.len()).collect();
    let mean_events = drawn.iter().map(|run| run.events).sum::<u64>() / drawn.len().max(1) as u64;
    let describe = |(run, gained): (&Run, Vec<usize>)| {
        let mut places: Vec<_> = gained.iter().map(|side| (&sides[*side].file, &sides[*side].function)).collect();
        places.dedup();
        let comments = places.iter().take(NAMED_FUNCTIONS_MAX).map(|(file, name)| format!("# {file}: {name}\n"));
        run.scenario.replacen('\n', &format!("\n{}", comments.collect::<String>()), 1)
    };
    cover(seeds.iter().chain(old), &rare, mean_events).into_iter().map(describe).collect::<Vec<_>>().join("\n")
}

/// The lines that a variation keeps.
fn settings(run: &Run) -> Vec<&str> {
    run.scenario.lines().filter(|line| line.starts_with("cluster") || line.starts_with("workload")).collect()
}

/// A greedy set cover: runs, each with the rare sides that it adds. A run that is longer than the mean must add more in
/// proportion, because every sweep pays for it. Of equal runs the last wins.
fn cover<'a>(runs: impl Iterator<Item = &'a Run>, rare: &[usize], mean_events: u64) -> Vec<(&'a Run, Vec<usize>)> {
    let with_sides = |run: &'a Run| (run, rare.iter().copied().filter(|side| run.takes(*side)).collect::<Vec<_>>());
    let is_eligible = |run: &&Run| run.violation.is_none() && run.scenario.lines().count() <= SCENARIO_LINES_MAX;
    let mut candidates: Vec<_> = runs.filter(is_eligible).map(with_sides).collect();
    let mut chosen = Vec::new();
    while chosen.len() < SCENARIOS_MAX {
        candidates.retain(|(_, sides)| !sides.is_empty());
        let worth = |(run, sides): &&(&Run, Vec<usize>)| ((sides.len() as u64) << 32) / run.events.max(mean_events);
        let Some((best, gained)) = candidates.iter().max_by_key(worth).cloned() else { break };
        candidates.iter_mut().for_each(|(_, sides)| sides.retain(|side| !best.takes(*side)));
        chosen.push((best, gained));
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cover_prefers_short_runs_and_skips_those_that_add_nothing() {
        let runs = [("1110", 100), ("1100", 10), ("0101", 1), ("0010", 10)].map(|(taken, events)| Run {
            scenario: String::new(),
            events,
            violation: None,
            taken: taken.into(),
        });
        let chosen = cover(runs.iter(), &[0, 1, 2], 10);
        assert_eq!(chosen.iter().map(|(run, _)| &run.taken).collect::<Vec<_>>(), ["1100", "0010"]);
    }
}
