//! The oracle `determinism`, which runs a scenario twice and compares the outcomes. A sweep does that for some of its
//! seeds. A scenario file that expects this violation is always run twice.

use super::{World, trace_event::TraceEvent};
use crate::{
    oracle::{Oracle, Violation},
    outcome::Outcome,
    scenario::{Expect, Scenario},
};

impl World {
    /// Runs the scenario twice in one new world. This also detects state that one run leaves behind for the next.
    pub(super) fn check_determinism(&mut self, scenario: &Scenario) -> Option<Violation> {
        let scenario = &Scenario { expect: Expect::Ok, ..scenario.clone() };
        let mut world =
            World { system_under_test: self.system_under_test.clone(), ..World::new(self.registry().clone()) };
        let first = world.run(scenario);
        let second = world.run(scenario);
        let violation = compare_runs(&first, &second, &mut || world.trace_lines(scenario))?;
        self.trace(TraceEvent::Violated(violation.clone()));
        Some(violation)
    }

    /// Runs the scenario, and returns its trace as lines of text.
    pub(crate) fn trace_lines(&mut self, scenario: &Scenario) -> Vec<String> {
        self.run_with_listener(scenario, Vec::new(), |lines, time, event| lines.push(format!("{time} {event}"))).0
    }
}

/// Compares the outcomes of two runs of one scenario. `trace` runs it again.
pub fn compare_runs(first: &Outcome, second: &Outcome, trace: &mut dyn FnMut() -> Vec<String>) -> Option<Violation> {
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
    let first = trace();
    let second = trace();
    let common_prefix =
        first.iter().zip(&second).take_while(|(first_line, second_line)| first_line == second_line).count();
    if common_prefix == first.len() && common_prefix == second.len() {
        return "two traces of the scenario are equal".into();
    }
    let event = |lines: &[String]| {
        lines.get(common_prefix).map_or("nothing more".into(), |line| format!("\"{}\"", line.trim()))
    };
    format!("event {} is {} in one trace and {} in another", common_prefix + 1, event(&first), event(&second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_first_event_in_which_traces_differ() {
        let lines = |text: &str| text.split(' ').map(str::to_string).collect::<Vec<_>>();
        let compared = |first: &str, second: &str| {
            let mut traces = vec![lines(second), lines(first)];
            first_difference(&mut || traces.pop().expect("two traces"))
        };
        assert_eq!(compared("a b c", "a b c"), "two traces of the scenario are equal");
        assert_eq!(compared("a b c", "a x c"), "event 2 is \"b\" in one trace and \"x\" in another");
        assert_eq!(compared("a b", "a"), "event 2 is \"b\" in one trace and nothing more in another");
        let scenario = Scenario { run: iosdb_core::Nanos::millis(300), ..Scenario::default() };
        let mut trace = || World::default().trace_lines(&scenario);
        assert!(trace().len() > 10 && first_difference(&mut trace).contains("equal"));
    }
}
