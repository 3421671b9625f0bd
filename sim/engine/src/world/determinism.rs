//! The oracle `determinism`. A sweep runs some seeds twice, and so does a file that expects this violation.

use super::{World, trace_event::TraceEvent};
use crate::{
    oracle::{Oracle, Violation},
    outcome::Outcome,
    scenario::{Expect, Scenario},
};

impl World {
    /// Runs the scenario twice in a new world. So it also shows if a run leaves something behind for the next one.
    pub(super) fn check_determinism(&mut self, scenario: &Scenario) -> Option<Violation> {
        let scenario = &Scenario { expect: Expect::Ok, ..scenario.clone() };
        let mut world =
            World { system_under_test: self.system_under_test.clone(), ..World::new(self.registry().clone()) };
        let first = world.run(scenario);
        let second = world.run(scenario);
        let violation = compare(&first, &second, &mut || world.lines(scenario))?;
        self.trace(TraceEvent::Violated(violation.clone()));
        Some(violation)
    }

    /// All events of a run as text.
    pub(crate) fn lines(&mut self, scenario: &Scenario) -> Vec<String> {
        self.listen(scenario, Vec::new(), |lines, time, event| lines.push(format!("{time} {event}"))).0
    }
}

/// Compares the outcomes of two runs of one scenario. `trace` runs it again.
pub fn compare(first: &Outcome, second: &Outcome, trace: &mut dyn FnMut() -> Vec<String>) -> Option<Violation> {
    if first == second {
        return None;
    }
    let text = format!(
        "two runs of one scenario differ: {} and {} events, digests {:016x} and {:016x}; {}",
        first.events,
        second.events,
        first.digest,
        second.digest,
        first_difference(trace),
    );
    Some(Violation { oracle: Oracle::Determinism, time: first.end_time.min(second.end_time), text })
}

/// Calls `trace` twice and describes the first event in which the two traces differ. That event hints at the source of
/// the nondeterminism.
fn first_difference(trace: &mut dyn FnMut() -> Vec<String>) -> String {
    let one = trace();
    let other = trace();
    let common_prefix = one.iter().zip(&other).take_while(|(one, other)| one == other).count();
    if common_prefix == one.len() && common_prefix == other.len() {
        return "two traces of the scenario are equal".into();
    }
    let event = |lines: &[String]| {
        lines.get(common_prefix).map_or("nothing more".into(), |line| format!("\"{}\"", line.trim()))
    };
    format!("event {} is {} in one trace and {} in another", common_prefix + 1, event(&one), event(&other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_first_event_in_which_traces_differ() {
        let lines = |text: &str| text.split(' ').map(str::to_string).collect::<Vec<_>>();
        let compared = |one: &str, other: &str| {
            let mut traces = vec![lines(other), lines(one)];
            first_difference(&mut || traces.pop().expect("two traces"))
        };
        assert_eq!(compared("a b c", "a b c"), "two traces of the scenario are equal");
        assert_eq!(compared("a b c", "a x c"), "event 2 is \"b\" in one trace and \"x\" in another");
        assert_eq!(compared("a b", "a"), "event 2 is \"b\" in one trace and nothing more in another");
        let scenario = Scenario { run: iosdb_core::Nanos::millis(300), ..Scenario::default() };
        let mut trace = || World::default().lines(&scenario);
        assert!(trace().len() > 10 && first_difference(&mut trace).contains("equal"));
    }
}
