//! The passes that shrink a failing scenario. The most effective passes run first.
//!
//! 1. End the run at the failure, and remove scenario lines that never took effect.
//! 2. Generate new tiny runs from other seeds, each with only a few members, clients and operations. A failing
//!    scenario found at random is often smaller than the result of careful reduction.
//! 3. Repeat until nothing improves: remove lines, members, clients and operations, and reset settings to their
//!    defaults.
//! 4. Make numbers rounder, and replace each fixed time by a protocol event that happens just before it.

use super::{Candidate, FailingCandidate, RUN_COST_EVENTS, Shrinker, candidate::simpler_values, trigger_points};
use crate::{
    generator::{Profile, dry_run::without_unregistered, generate},
    oracle::Oracle,
    scenario::{Action, Cluster, Condition, Expect, Liveness, Scenario, check::first_error},
    world::workload::Registry,
};
use iosdb_core::{Nanos, QuorumSpec};

/// Maximum number of new tiny runs.
const TINY_RUNS_MAX: u64 = 200;
/// The search stops once this many tiny runs have reproduced the failure. The smallest of them is used.
const TINY_FAILURES_MAX: usize = 5;
/// Maximum length of a tiny run.
const TINY_RUN_LENGTH_MAX: Nanos = Nanos::secs(1);
/// Numbers of operations to try, in ascending order.
const OPERATION_COUNTS: [u32; 8] = [1, 2, 3, 5, 8, 12, 20, 40];
/// Maximum number of repetitions of step 3.
const ROUNDS_MAX: usize = 6;

impl Shrinker<'_> {
    pub(super) fn run_all_passes(&mut self) {
        self.end_at_the_failure();
        self.drop_unused_lines();
        // The author of a handwritten scenario should recognise the result, so it is not replaced by another seed, and
        // its times are not replaced by events.
        let is_handwritten = self.best.scenario.is_handwritten();
        if !is_handwritten && !self.best.scenario.is_fleet {
            self.try_tiny_runs();
        }
        for _ in 0..ROUNDS_MAX {
            let before = self.best.candidate.size();
            self.drop_lines();
            self.drop_optional_tokens();
            self.resize_cluster();
            self.drop_clients();
            self.drop_operations();
            self.drop_settings();
            self.end_at_the_failure();
            if self.best.candidate.size() >= before {
                break;
            }
        }
        self.round_values();
        if !is_handwritten {
            self.replace_times_with_events();
        }
        self.try_small_seeds();
        self.drop_unused_lines();
        self.drop_lines();
    }

    /// Ends the run at the failure.
    fn end_at_the_failure(&mut self) {
        let FailingCandidate { scenario, violation, .. } = &self.best;
        if scenario.is_script() {
            return;
        }
        if !violation.oracle.decides_at_end_of_run() {
            let mut scenario = scenario.clone();
            end_at(&mut scenario, Nanos(round_up(violation.time.0)));
            scenario.liveness = Liveness::Off;
            self.try_candidate(&Candidate::of(&scenario));
            return;
        }
        // This oracle decides only at the end of a run, but a shorter run may violate it too. The time limit of the
        // liveness phase stays unchanged, because every run would fail if the limit were too short.
        for eighths in [1, 2, 4, 6] {
            let mut scenario = self.best.scenario.clone();
            let run = Nanos(round_up(scenario.run.0 * eighths / 8));
            end_at(&mut scenario, run);
            if scenario.run < self.best.scenario.run && self.try_candidate(&Candidate::of(&scenario)) {
                break;
            }
        }
        if self.target_violation.0 != Oracle::Liveness && self.best.scenario.liveness != Liveness::Off {
            self.try_candidate(&self.best.candidate.with_directive(Liveness::Off.to_string()));
        }
    }

    /// Removes scenario lines that never took effect, because they explain nothing.
    fn drop_unused_lines(&mut self) {
        let FailingCandidate { scenario, outcome, .. } = &self.best;
        let unused = |fired: &[bool]| {
            fired.iter().enumerate().filter(|(_, fired)| !**fired).map(|(position, _)| position).collect()
        };
        let lines: Vec<usize> = unused(&outcome.fired);
        let overrides: Vec<usize> = unused(&outcome.overrides_used);
        let mut reduced = scenario.clone();
        remove(&mut reduced.plan, &lines);
        remove(&mut reduced.overrides, &overrides);
        self.try_candidate(&Candidate::of(&reduced));
    }

    /// Tries other seeds, with scenarios so small that most of them fit on a screen.
    fn try_tiny_runs(&mut self) {
        let mut found: Vec<FailingCandidate> = Vec::new();
        for number in 0..TINY_RUNS_MAX {
            let candidate = tiny_candidate(&self.runner.registry(), &self.best.scenario, number)
                .filter(|candidate| candidate.size() < self.best.candidate.size());
            found.extend(candidate.and_then(|candidate| self.reproduce(&candidate)));
            if found.len() >= TINY_FAILURES_MAX || self.remaining_budget == 0 {
                break;
            }
        }
        if let Some(smallest) = found.into_iter().min_by_key(|failing| failing.candidate.size()) {
            self.best = smallest;
            self.end_at_the_failure();
            self.drop_unused_lines();
        }
    }

    /// Removes whole lines by delta debugging: first half of the lines at a time, then a quarter, down to single lines.
    fn drop_lines(&mut self) {
        let mut chunk_size = self.best.candidate.removable_lines().len().div_ceil(2);
        while chunk_size > 0 {
            let mut begin = 0;
            loop {
                let lines = self.best.candidate.removable_lines();
                let Some(removed) =
                    lines.get(begin..(begin + chunk_size).min(lines.len())).filter(|part| !part.is_empty())
                else {
                    break;
                };
                if !self.try_candidate(&self.best.candidate.without_lines(removed)) {
                    begin += chunk_size;
                }
            }
            chunk_size = if chunk_size == 1 { 0 } else { chunk_size.div_ceil(2) };
        }
    }

    /// Removes optional parts of plan lines: single links in a list, repetitions, and the gaps between repetitions.
    fn drop_optional_tokens(&mut self) {
        let mut line = 0;
        while line < self.best.candidate.line_count() {
            let mut position = self.best.candidate.tokens(line).len();
            while position > 1 {
                position -= 1;
                let tokens = self.best.candidate.tokens(line);
                let optional_tokens = match tokens.get(position) {
                    Some(link) if link.contains('>') => position..position + 1,
                    Some(times) if times.starts_with("times=") => position..tokens.len(),
                    Some(gap) if gap.starts_with("gap=") => position..position + 1,
                    _ => continue,
                };
                self.try_candidate(&self.best.candidate.without_tokens(line, optional_tokens));
            }
            line += 1;
        }
    }

    /// Resizes the cluster to three members, the size that readers expect. A smaller cluster is enlarged, provided
    /// that the run still fails.
    fn resize_cluster(&mut self) {
        let mut member = self.best.scenario.cluster.nodes;
        while member > 0 && self.best.scenario.cluster.nodes > 3 {
            member -= 1;
            let remaining = (self.best.scenario.cluster.nodes - 1).to_string();
            let candidate =
                self.best.candidate.without_endpoint('n', member).with_setting("cluster", "nodes", &remaining);
            // Some quorum systems are tied to a cluster size, so retry with majority quorums.
            if !self.try_candidate(&candidate) {
                self.try_candidate(&candidate.with_setting("cluster", "quorum", "majority"));
            }
        }
        if self.best.scenario.cluster.nodes < 3 {
            self.try_candidate(&self.best.candidate.with_setting("cluster", "nodes", "3"));
        }
    }

    fn drop_clients(&mut self) {
        let mut client = self.best.scenario.cluster.clients;
        // Fewer clients than the default would only add a setting to a script.
        let fewest = if self.best.scenario.is_script() { Cluster::default().clients } else { 0 };
        while client > fewest {
            client -= 1;
            let remaining = self.best.scenario.cluster.clients - 1;
            let candidate = self.best.candidate.without_endpoint('c', client).with_setting(
                "cluster",
                "clients",
                &remaining.to_string(),
            );
            self.try_candidate(&candidate);
        }
    }

    fn drop_operations(&mut self) {
        for ops in OPERATION_COUNTS {
            if ops < self.best.scenario.workload.ops
                && self.try_candidate(&self.best.candidate.with_setting("workload", "ops", &ops.to_string()))
            {
                break;
            }
        }
    }

    /// Resets settings to their defaults: first a whole line, then halves of it, and finally single settings.
    fn drop_settings(&mut self) {
        let mut nth = 0;
        while let Some(&line) = self.best.candidate.setting_lines().get(nth) {
            let line_count = self.best.candidate.line_count();
            let mut chunk_size = self.best.candidate.tokens(line).len() - 1;
            while chunk_size > 0 && self.best.candidate.line_count() == line_count {
                let mut begin = 1;
                while self.best.candidate.line_count() == line_count && begin < self.best.candidate.tokens(line).len() {
                    let end = (begin + chunk_size).min(self.best.candidate.tokens(line).len());
                    if !self.try_candidate(&self.best.candidate.without_tokens(line, begin..end)) {
                        begin = end;
                    }
                }
                chunk_size /= 2;
            }
            nth += usize::from(self.best.candidate.line_count() == line_count);
        }
    }

    fn round_values(&mut self) {
        for line in 0..self.best.candidate.line_count() {
            if ["liveness", "run"].contains(&self.best.candidate.tokens(line)[0]) {
                continue;
            }
            for position in 0..self.best.candidate.tokens(line).len() {
                let line_count = self.best.candidate.line_count();
                let Some(value) = self.best.candidate.tokens(line).get(position).map(|token| token.to_string()) else {
                    break;
                };
                for new in simpler_values(&value) {
                    if self.try_candidate(&self.best.candidate.with_token(line, position, &new)) {
                        break;
                    }
                }
                if self.best.candidate.line_count() != line_count {
                    return;
                }
            }
        }
    }

    /// Replaces times by protocol events, because after a change to the code, a fixed time may no longer hit the state
    /// that causes the failure.
    fn replace_times_with_events(&mut self) {
        for position in 0..self.best.scenario.plan.len() {
            if self.remaining_budget == 0 || !matches!(self.best.scenario.plan[position].condition, Condition::At(_)) {
                continue;
            }
            let trigger_points = self.runner.trigger_points(&self.best.scenario);
            self.remaining_budget = self.remaining_budget.saturating_sub(self.best.outcome.events + RUN_COST_EVENTS);
            for line in trigger_points::event_triggered_lines(&self.best.scenario, position, &trigger_points) {
                let mut scenario = self.best.scenario.clone();
                scenario.plan[position] = line;
                if self.try_candidate(&Candidate::of(&scenario)) {
                    break;
                }
            }
        }
    }

    fn try_small_seeds(&mut self) {
        for seed in 0..self.best.scenario.seed.min(10) {
            if self.try_candidate(&Candidate::of(&Scenario { seed, ..self.best.scenario.clone() })) {
                break;
            }
        }
    }
}

/// Ends the safety phase, which is the part of the run before the liveness phase, at the time `run`, and removes the
/// plan lines that are due later.
fn end_at(scenario: &mut Scenario, run: Nanos) {
    scenario.run = run;
    scenario.plan.retain(|line| !matches!(line.condition, Condition::At(time) if time.0 > run.0));
}

/// Rounds a time in nanoseconds up to whole milliseconds with two significant digits. Rounding up keeps the failure
/// inside the run.
fn round_up(nanos: u64) -> u64 {
    let millis = nanos / 1_000_000 + 1;
    millis.next_multiple_of(10u64.pow(millis.ilog10().saturating_sub(1))) * 1_000_000
}

fn remove<T>(items: &mut Vec<T>, positions: &[usize]) {
    let mut position = 0;
    items.retain(|_| {
        position += 1;
        !positions.contains(&(position - 1))
    });
}

/// A new scenario, generated from the seed `number`, with at most three members, two clients and ten operations. If
/// `number` is odd and the failure is not one of liveness, the scenario keeps the other cluster settings of `original`,
/// in case one of them causes the failure.
pub(super) fn tiny_candidate(registry: &Registry, original: &Scenario, number: u64) -> Option<Candidate> {
    let checks_liveness = original.expect == Expect::Violation(Oracle::Liveness);
    let generated = without_unregistered(registry, generate(registry, Profile::Service, number));
    let fresh = Scenario { is_generated: false, ..generated };
    let mut candidate = Candidate::of(&fresh);
    for member in (3..fresh.cluster.nodes).rev() {
        candidate = candidate.without_endpoint('n', member);
    }
    for client in (2..fresh.cluster.clients).rev() {
        candidate = candidate.without_endpoint('c', client);
    }
    let nodes = fresh.cluster.nodes.min(3);
    let clients = fresh.cluster.clients.min(2);
    let candidate = candidate.with_setting("cluster", "nodes", &nodes.to_string());
    let candidate = candidate.with_setting("cluster", "clients", &clients.to_string());
    let quorum = if nodes < fresh.cluster.nodes { QuorumSpec::Majority } else { fresh.cluster.quorum };
    let mut scenario = candidate.with_setting("cluster", "quorum", &quorum.to_string()).read()?;
    if number % 2 == 1 && !checks_liveness {
        scenario.cluster = Cluster { nodes, clients, quorum, ..original.cluster.clone() };
        scenario.cluster.roles.retain(|id, _| id.0 < nodes);
        if scenario.cluster.lease.is_some() {
            scenario.plan.retain(|line| !matches!(line.action, Action::Jump(_)));
        }
    }
    scenario.workload.ops = scenario.workload.ops.min(10);
    let run = scenario.run.min(TINY_RUN_LENGTH_MAX);
    end_at(&mut scenario, run);
    scenario.expect = original.expect.clone();
    if !checks_liveness {
        scenario.liveness = Liveness::Off;
    }
    (first_error(&scenario).is_none()).then(|| Candidate::of(&scenario))
}
