//! The search for costly requests, as `docs/testing/chaos.md` describes it.

mod coverage;
mod gauge;
mod member;

use gauge::Cost;
use iosdb_chaos::{Caller, Case, Door, Effect, STATES, Shape, State};
use member::{BUDGET, Member};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
};

const STEP_BYTES_MAX: u64 = BUDGET;
/// The profile `nightly` is at least three times as slow as an optimised build.
const STEP_MS_MAX: u64 = if cfg!(debug_assertions) { 300 } else { 100 };
const COPIES_MAX: u64 = 512;

type Measure = fn(&Cost) -> u64;

struct Search {
    /// All cases run at this size, and at four times this size.
    size: usize,
    /// The most costly cases go on, up to this size.
    size_max: usize,
    /// In nanoseconds. Without it, no time decides anything.
    step_time_max: Option<u64>,
    findings: BTreeMap<String, String>,
    /// For each request, its last refusal, unless it has ever succeeded.
    rejections: BTreeMap<(Door, &'static str), Option<String>>,
}

/// A case with its costs at the last two sizes.
#[derive(Clone, Copy)]
struct Trial {
    case: Case,
    copies: usize,
    before: Cost,
    cost: Cost,
}

impl Trial {
    /// The cost at the next size, if it grows as before. Growth beyond a square is noise.
    fn expected(&self, measure: Measure) -> u64 {
        let cost = measure(&self.cost);
        cost * (16 * cost / measure(&self.before).max(1)).clamp(16, 256) / 16
    }

    fn name(&self, state: &State) -> String {
        format!("{}, {}", state.name, self.case)
    }
}

impl Search {
    fn new(size: usize, size_max: usize, step_time_max: Option<u64>) -> Self {
        Self { size, size_max, step_time_max, findings: BTreeMap::new(), rejections: BTreeMap::new() }
    }

    fn run(&mut self, is_wanted: impl Fn(&State, &Case) -> bool) {
        static GAUGE: Mutex<()> = Mutex::new(());
        let _alone = GAUGE.lock().unwrap_or_else(PoisonError::into_inner);
        let cases = Case::all();
        for state in STATES {
            let trial = |&case| Trial { case, copies: 1, before: Cost::default(), cost: Cost::default() };
            let mut trials: Vec<Trial> = cases.iter().filter(|case| is_wanted(state, case)).map(trial).collect();
            let mut size = self.size;
            self.measure(state, size, &mut trials);
            while size < self.size_max {
                size *= 4;
                self.measure(state, size, &mut trials);
                trials = self.most_costly(&trials);
            }
            trials.retain_mut(|trial| {
                trial.copies = self.copies(&trial.cost);
                trial.copies > 1
            });
            self.measure(state, size, &mut trials);
        }
        let findings: Vec<&str> = self.findings.values().map(String::as_str).collect();
        assert!(findings.is_empty(), "these requests cost too much:\n{}", findings.join("\n"));
    }

    /// Measures the trials at one size. Those that cost too much become findings, and go no further.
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
            // A second attempt, at a new member, rules out noise and the remains of earlier cases.
            let (cost, rejection) =
                Some(attempt()).filter(|(cost, _)| !self.is_excessive(cost)).unwrap_or_else(attempt);
            trial.before = trial.cost;
            trial.cost = cost;
            let line = format!("{name}: size {size} x {}: {cost} (before: {})", trial.copies, trial.before);
            if size >= self.size_max || self.is_excessive(&cost) {
                println!("{line}{}", if rejection.is_some() { ", refused" } else { "" });
            }
            let known = self.rejections.entry((request.door, &request.name)).or_insert(Some(String::new()));
            *known = known.take().and(rejection).filter(|_| request.effect != Effect::Waits);
            if self.is_excessive(&cost) {
                self.findings.insert(name, line);
            }
            !self.is_excessive(&cost)
        });
    }

    fn is_excessive(&self, cost: &Cost) -> bool {
        cost.peak_bytes > BUDGET
            || cost.step_bytes > STEP_BYTES_MAX
            || self.step_time_max.is_some_and(|limit| cost.step_time > limit)
    }

    fn most_costly(&self, trials: &[Trial]) -> Vec<Trial> {
        let mut chosen = worst(trials, |cost| cost.step_bytes, 1, |_| ());
        // The very worst is often refused at the next size.
        chosen.extend(worst(trials, |cost| cost.kept_bytes, 2, |case| case.shape == Shape::Once));
        if self.step_time_max.is_some() {
            let door = |case: Case| (case.caller != Caller::Unauthenticated).then_some(case.request.door);
            chosen.extend(worst(trials, |cost| cost.step_time, 1, door));
        }
        chosen.into_iter().map(|index| trials[index]).collect()
    }

    /// Enough copies of a request to exceed a limit clearly, if their costs add up.
    fn copies(&self, cost: &Cost) -> usize {
        let by_memory = 3 * BUDGET / 2 / cost.kept_bytes.max(1);
        match self.step_time_max {
            Some(limit) => (3 * limit / cost.total_time.max(1)).min(by_memory).min(COPIES_MAX) as usize,
            None if by_memory <= COPIES_MAX => by_memory as usize,
            None => 1,
        }
    }
}

/// The positions of the `count` trials of each group that are expected to cost the most.
fn worst<G: Ord>(trials: &[Trial], measure: Measure, count: usize, group: fn(Case) -> G) -> BTreeSet<usize> {
    let mut groups = BTreeMap::<G, BTreeSet<_>>::new();
    for (index, trial) in trials.iter().enumerate().filter(|(_, trial)| measure(&trial.cost) > 0) {
        // Root is chosen only for what costs clearly more than anything that others can send.
        let weight = if trial.case.caller == Caller::Root { 1 } else { 2 };
        groups.entry(group(trial.case)).or_default().insert((Reverse(weight * trial.expected(measure)), index));
    }
    groups.into_values().flat_map(|ranking| ranking.into_iter().take(count)).map(|(_, index)| index).collect()
}

#[test]
fn no_request_allocates_too_much() {
    let mut search = Search::new(64, 4096, None);
    // Each case takes milliseconds. So one state gets every request, and the others those about data, at two doors.
    search.run(|state, &Case { request, shape, caller }| match (caller, shape) {
        (Caller::Limited, Shape::Once) => {
            let is_about_data = !["Auth", "Admin", "Backup", "GET"].iter().any(|it| request.name.starts_with(it));
            is_about_data && matches!(request.door, Door::Native | Door::Http) && request.effect == Effect::Answers
        }
        (Caller::Root, Shape::Once)
        | (Caller::Limited, Shape::Logged)
        | (Caller::Unauthenticated, Shape::Long | Shape::Repeated) => state.name == "many locks",
        _ => false,
    });
    // A request that is always refused measures only its refusal.
    let refused = search.rejections.iter().filter(|(_, rejection)| rejection.is_some());
    let refused: String = refused.map(|((door, name), _)| format!("{door:?}, {name}\n")).collect();
    expect_test::expect_file!["refused.txt"].assert_eq(&refused);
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
        filter.split(',').all(|part| part.split('|').any(|words| name.contains(words.trim())))
    });
    assert!(!search.rejections.is_empty(), "no case matches COSTLY_ONLY");
}
