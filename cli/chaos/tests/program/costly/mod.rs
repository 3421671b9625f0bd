//! The search for costly requests, as `docs/testing/chaos.md` describes it.

mod coverage;
mod gauge;
mod member;

use gauge::Cost;
use iosdb_chaos::{Caller, Case, Effect, Interface, STATES, Shape, State};
use member::{MEMORY_BUDGET, Member};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
};

const STEP_BYTES_MAX: u64 = MEMORY_BUDGET;
/// The profile `nightly` is at least three times as slow as an optimised build.
const STEP_MS_MAX: u64 = if cfg!(debug_assertions) { 300 } else { 100 };
const COPIES_MAX: u64 = 512;

type CostMetric = fn(&Cost) -> u64;

struct Search {
    /// All cases run at this size, and at four times this size.
    size: usize,
    /// The most costly cases run again at growing sizes, up to this size.
    size_max: usize,
    /// The limit on the CPU time of a step, in nanoseconds. With `None`, the search ignores all times.
    step_time_max: Option<u64>,
    violations: BTreeMap<String, String>,
    /// For each request, its last rejection, or `None` if it has ever succeeded.
    rejections: BTreeMap<(Interface, &'static str), Option<String>>,
}

/// A case with its costs at the last two sizes.
#[derive(Clone, Copy)]
struct Trial {
    case: Case,
    copies: usize,
    previous_cost: Cost,
    cost: Cost,
}

impl Trial {
    /// The expected cost at the next size, if the cost grows by the same factor as before. The size grows fourfold, so
    /// a factor above 16 would be more than quadratic, and is treated as noise.
    fn expected_next_cost(&self, measure: CostMetric) -> u64 {
        let cost = measure(&self.cost);
        cost * (16 * cost / measure(&self.previous_cost).max(1)).clamp(16, 256) / 16
    }

    fn name(&self, state: &State) -> String {
        format!("{}, {}", state.name, self.case)
    }
}

impl Search {
    fn new(size: usize, size_max: usize, step_time_max: Option<u64>) -> Self {
        Self { size, size_max, step_time_max, violations: BTreeMap::new(), rejections: BTreeMap::new() }
    }

    fn run(&mut self, is_wanted: impl Fn(&State, &Case) -> bool) {
        static GAUGE: Mutex<()> = Mutex::new(());
        let _exclusive = GAUGE.lock().unwrap_or_else(PoisonError::into_inner);
        let cases = Case::all();
        for state in STATES {
            let trial = |&case| Trial { case, copies: 1, previous_cost: Cost::default(), cost: Cost::default() };
            let mut trials: Vec<Trial> = cases.iter().filter(|case| is_wanted(state, case)).map(trial).collect();
            let mut size = self.size;
            self.measure(state, size, &mut trials);
            while size < self.size_max {
                size *= 4;
                self.measure(state, size, &mut trials);
                trials = self.most_costly(&trials);
            }
            trials.retain_mut(|trial| {
                trial.copies = self.copies_to_exceed_limit(&trial.cost);
                trial.copies > 1
            });
            self.measure(state, size, &mut trials);
        }
        let violations: Vec<&str> = self.violations.values().map(String::as_str).collect();
        assert!(violations.is_empty(), "these requests cost too much:\n{}", violations.join("\n"));
    }

    /// Measures the trials at one size. Those that cost too much are recorded as violations, and removed from `trials`.
    fn measure(&mut self, state: &'static State, size: usize, trials: &mut Vec<Trial>) {
        let mut member = None;
        trials.retain_mut(|trial| {
            let request = trial.case.request;
            let name = trial.name(state);
            let mut attempt = || {
                let (cost, rejection) =
                    member.get_or_insert_with(|| Member::start(state, size)).measure(trial.case, trial.copies);
                let is_disabled = request.effect == Effect::Disables && rejection.is_none();
                if is_disabled || trial.copies > 1 || self.is_excessive(&cost) {
                    member = None;
                }
                (cost, rejection)
            };
            // If the cost is excessive, try again on a new member, to rule out noise and leftovers of earlier cases.
            let first_attempt = attempt();
            let (cost, rejection) = if self.is_excessive(&first_attempt.0) { attempt() } else { first_attempt };
            trial.previous_cost = trial.cost;
            trial.cost = cost;
            let line = format!("{name}: size {size} x {}: {cost} (before: {})", trial.copies, trial.previous_cost);
            if size >= self.size_max || self.is_excessive(&cost) {
                println!("{line}{}", if rejection.is_some() { ", refused" } else { "" });
            }
            let last_rejection =
                self.rejections.entry((request.interface, &request.name)).or_insert(Some(String::new()));
            *last_rejection = last_rejection.take().and(rejection).filter(|_| request.effect != Effect::Waits);
            if self.is_excessive(&cost) {
                self.violations.insert(name, line);
            }
            !self.is_excessive(&cost)
        });
    }

    fn is_excessive(&self, cost: &Cost) -> bool {
        cost.peak_bytes > MEMORY_BUDGET
            || cost.step_bytes > STEP_BYTES_MAX
            || self.step_time_max.is_some_and(|limit| cost.step_time > limit)
    }

    fn most_costly(&self, trials: &[Trial]) -> Vec<Trial> {
        let mut chosen = costliest_trial_positions(trials, |cost| cost.step_bytes, 1, |_| ());
        // Keep two trials per group, because the very worst one is often rejected at the next size.
        chosen.extend(costliest_trial_positions(
            trials,
            |cost| cost.retained_bytes,
            2,
            |case| case.shape == Shape::Once,
        ));
        if self.step_time_max.is_some() {
            let interface = |case: Case| (case.caller != Caller::Unauthenticated).then_some(case.request.interface);
            chosen.extend(costliest_trial_positions(trials, |cost| cost.step_time, 1, interface));
        }
        chosen.into_iter().map(|index| trials[index]).collect()
    }

    /// Enough copies of a request to exceed a limit clearly, if their costs add up.
    fn copies_to_exceed_limit(&self, cost: &Cost) -> usize {
        let by_memory = 3 * MEMORY_BUDGET / 2 / cost.retained_bytes.max(1);
        match self.step_time_max {
            Some(limit) => (3 * limit / cost.total_time.max(1)).min(by_memory).min(COPIES_MAX) as usize,
            None if by_memory <= COPIES_MAX => by_memory as usize,
            None => 1,
        }
    }
}

/// The positions of the `count` trials of each group that are expected to cost the most.
fn costliest_trial_positions<G: Ord>(
    trials: &[Trial],
    measure: CostMetric,
    count: usize,
    group: fn(Case) -> G,
) -> BTreeSet<usize> {
    let mut groups = BTreeMap::<G, BTreeSet<_>>::new();
    for (index, trial) in trials.iter().enumerate().filter(|(_, trial)| measure(&trial.cost) > 0) {
        // A request of root is chosen only if it costs clearly more than anything that the other callers can send.
        let weight = if trial.case.caller == Caller::Root { 1 } else { 2 };
        groups
            .entry(group(trial.case))
            .or_default()
            .insert((Reverse(weight * trial.expected_next_cost(measure)), index));
    }
    groups.into_values().flat_map(|ranking| ranking.into_iter().take(count)).map(|(_, index)| index).collect()
}

#[test]
fn no_request_allocates_too_much() {
    let mut search = Search::new(64, 4096, None);
    // Each case takes milliseconds, so not all of them run. One state gets every request. The other states get only the
    // requests about data, at two interfaces.
    search.run(|state, &Case { request, shape, caller }| match (caller, shape) {
        (Caller::Limited, Shape::Once) => {
            let is_about_data =
                !["Auth", "Admin", "Backup", "GET"].iter().any(|prefix| request.name.starts_with(prefix));
            is_about_data
                && matches!(request.interface, Interface::Native | Interface::Http)
                && request.effect == Effect::Responds
        }
        (Caller::Root, Shape::Once)
        | (Caller::Limited, Shape::Logged)
        | (Caller::Unauthenticated, Shape::Long | Shape::Repeated) => state.name == "many locks",
        _ => false,
    });
    // A request that is always rejected measures only the cost of the rejection, so the list of such requests is
    // checked in.
    let rejected = search.rejections.iter().filter(|(_, rejection)| rejection.is_some());
    let rejected: String = rejected.map(|((interface, name), _)| format!("{interface:?}, {name}\n")).collect();
    expect_test::expect_file!["refused.txt"].assert_eq(&rejected);
}

#[test]
#[ignore = "nightly"]
fn no_step_takes_too_long() {
    let variable = |name| std::env::var_os(name).map(|value| value.into_string().unwrap());
    let number = |name, default| variable(name).map_or(default, |text| text.parse().unwrap());
    let filter = variable("COSTLY_ONLY").unwrap_or_default();
    let mut search = Search::new(
        256,
        number("COSTLY_SIZE", 65_536) as usize,
        Some(number("COSTLY_STEP_MS", STEP_MS_MAX) * 1_000_000),
    );
    assert!(search.size_max >= 4 * search.size, "COSTLY_SIZE must be at least {}", 4 * search.size);
    search.run(|state, case| {
        let name = format!("{}, {case}", state.name);
        filter.split(',').all(|part| part.split('|').any(|alternative| name.contains(alternative.trim())))
    });
    assert!(!search.rejections.is_empty(), "no case matches COSTLY_ONLY");
}
