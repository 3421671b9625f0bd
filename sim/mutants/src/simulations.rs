//! Tests mutants with the simulator. A mutant *infects* a run if it changes a value during that run. First, a *survey*
//! performs all runs with no mutant active, and records which runs each mutant would infect. Only those runs are then
//! repeated with the mutant. (This survey is unrelated to the surveys among members.)

use crate::{
    process::{self, SURVEY_SECONDS},
    sample::{Row, Verdict},
};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};
use xxhash_rust::xxh3::xxh3_64;

/// The survey has this many seeds of the profile `swarm` for each of `beyond`, like the long sweeps of `.ci/run full`.
const SWARM_PER_BEYOND: u64 = 5;
/// The number of runs in one worker process. It is small, because the time limit of a process grows with its runs, and
/// a mutant with an endless loop uses up the whole limit.
const BATCH_RUNS: usize = 16;

/// The line that the worker process prints for one run: the number of events, the digest, the duration in seconds, the
/// violated oracle, and the number of infections for each mutant that the run reaches.
type WorkerLine = (u64, u64, f64, Option<String>, Vec<(usize, u64)>);

/// A scenario or seed, and its outcome with no mutant active.
struct Run {
    /// A path from the root of the workspace, or `PROFILE:SEED`.
    name: String,
    events: u64,
    digest: u64,
    seconds: f64,
    /// For each mutant that the run reaches, how often that mutant would infect the run if it were active.
    infections: BTreeMap<usize, u64>,
}

pub struct Simulations {
    root: PathBuf,
    worker: PathBuf,
    runs: Vec<Run>,
}

/// The files in the folders of `scenarios/`, as paths from `root`.
fn committed_scenarios(root: &Path) -> std::io::Result<Vec<String>> {
    let mut names = Vec::new();
    for folder in fs::read_dir(root.join("scenarios"))? {
        let folder = folder?;
        if folder.path().is_dir() && folder.file_name() != "failing" {
            for file in fs::read_dir(folder.path())? {
                names.push(format!("scenarios/{}/{}", folder.file_name().display(), file?.file_name().display()));
            }
        }
    }
    Ok(names)
}

impl Simulations {
    /// With no mutant active, runs the committed scenarios (except `skipped`) and the first `seeds` seeds.
    pub fn survey(root: &Path, worker: PathBuf, seeds: u64, skipped: &[String]) -> Result<Self, String> {
        let mut names = committed_scenarios(root).map_err(|error| format!("cannot read scenarios: {error}"))?;
        names.retain(|name| name.ends_with(".ios") && !skipped.contains(name));
        names.sort();
        for seed in 0..seeds {
            names.push(format!("swarm:{seed}"));
            names.extend(seed.is_multiple_of(SWARM_PER_BEYOND).then(|| format!("beyond:{}", seed / SWARM_PER_BEYOND)));
        }
        let (mut runs, mut remaining) = (Vec::new(), &names[..]);
        while !remaining.is_empty() {
            let mut command = process::command(&worker, None, SURVEY_SECONDS);
            let (status, output) = process::run(command.current_dir(root).args(remaining))?;
            let lines = parse(&output)?;
            if !status.success() {
                return Err(format!("the simulator fails without a mutant, after {} runs: {status}", lines.len()));
            }
            for (events, digest, seconds, oracle, infections) in lines {
                let name =
                    remaining.split_off_first().expect("the worker prints at most one line for each name").clone();
                match oracle {
                    Some(oracle) => eprintln!("{name} is left out: it violates {oracle} without a mutant"),
                    None => {
                        runs.push(Run { name, events, digest, seconds, infections: infections.into_iter().collect() })
                    }
                }
            }
        }
        Ok(Self { root: root.into(), worker, runs })
    }

    /// A hash of the digests of all surveyed runs. It identifies the code and the seeds.
    pub fn digest(&self) -> String {
        let bytes: Vec<u8> = self.runs.iter().flat_map(|run| run.digest.to_le_bytes()).collect();
        format!("{:016x}", xxh3_64(&bytes))
    }

    /// Repeats runs with the mutant active until one fails or the budget is spent. Records the verdict in `row`.
    /// Skips the first `row.runs` runs of the [`plan`], which an earlier call has already done.
    pub fn test(&self, mutant: usize, budget_events: u64, row: &mut Row) -> Result<(), String> {
        let plan = plan(&self.runs, mutant, budget_events);
        if row.verdict == Verdict::Pending {
            let is_reached = self.runs.iter().any(|run| run.infections.contains_key(&mutant));
            row.verdict = match (is_reached, plan.is_empty()) {
                (false, _) => Verdict::NotReached,
                (true, true) => Verdict::SameValues,
                (true, false) => Verdict::SameDigests,
            };
        }
        for batch in plan.get(row.runs..).unwrap_or_default().chunks(BATCH_RUNS) {
            let mut command = process::command(&self.worker, Some(mutant), batch.iter().map(|run| run.seconds).sum());
            command.current_dir(&self.root).args(batch.iter().map(|run| &run.name));
            let (status, output) = process::run(&mut command)?;
            let mut lines = parse(&output)?.into_iter();
            for run in batch {
                row.runs += 1;
                let cause = match lines.next() {
                    Some((_, digest, _, None, _)) => {
                        if digest != run.digest {
                            row.verdict = Verdict::OtherDigests;
                        }
                        continue;
                    }
                    Some((_, _, _, Some(oracle), _)) => oracle,
                    None if process::is_timeout(status) => "timeout".into(),
                    None => "crash".into(),
                };
                row.verdict = Verdict::Caught(format!("{cause} in {}", run.name));
                return Ok(());
            }
        }
        Ok(())
    }
}

fn parse(output: &str) -> Result<Vec<WorkerLine>, String> {
    output.lines().map(|line| serde_json::from_str(line).map_err(|error| format!("{line}: {error}"))).collect()
}

/// The runs to repeat for a mutant. A larger budget only adds runs at the end.
///
/// Half of the budget goes to the runs with the most infections per event. Those runs resemble each other, so the other
/// half goes to the infected runs in the order of the survey, which begins with the committed scenarios.
fn plan(runs: &[Run], mutant: usize, budget_events: u64) -> Vec<&Run> {
    let infections = |run: &Run| run.infections.get(&mutant).copied().unwrap_or(0);
    let in_order: Vec<&Run> = runs.iter().filter(|run| infections(run) > 0).collect();
    let mut by_density = in_order.clone();
    by_density.sort_by_key(|run| run.events * 1000 / infections(run));
    // Each queue is paired with the number of events that its planned runs take.
    let mut queues = [(0, by_density.into_iter()), (0, in_order.into_iter())];
    let mut plan: Vec<&Run> = Vec::new();
    while queues[0].0 + queues[1].0 < budget_events {
        let (events, queue) = queues.iter_mut().min_by_key(|(events, _)| *events).expect("there are two queues");
        let Some(run) = queue.find(|run| plan.iter().all(|planned| planned.name != run.name)) else { break };
        *events += run.events;
        plan.push(run);
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_alternates_between_dense_and_early_runs_and_skips_uninfected_ones() {
        let runs = [("a", 1), ("b", 0), ("c", 2), ("d", 9), ("e", 5)].map(|(name, infections)| Run {
            name: name.into(),
            events: 10,
            digest: 0,
            seconds: 0.0,
            infections: BTreeMap::from([(3, infections)]),
        });
        let names = |mutant, budget| plan(&runs, mutant, budget).iter().map(|run| &*run.name).collect::<String>();
        assert_eq!([names(3, 20), names(3, 1000), names(4, 1000)], ["da", "daec", ""]);
    }
}
