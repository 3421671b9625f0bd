//! Collects the text that is shown beside a diagram: the explanation of the run, and the lines of the scenario.

use super::model::ScenarioLine;
use crate::{
    explanation::{Narrator, Sentence},
    outcome::Outcome,
    scenario::{Scenario, parse::parse_with_line_numbers},
    world::trace_event::TraceEvent,
};
use iosdb_core::Time;

pub struct Commentary {
    narrator: Narrator,
    /// For each line of the plan, the time at which its action was performed.
    times: Vec<Option<u64>>,
}

impl Commentary {
    pub fn new(scenario: &Scenario) -> Self {
        Self { narrator: Narrator::new(scenario, 0..u64::MAX), times: vec![None; scenario.plan.len()] }
    }

    pub fn on_event(&mut self, now: Time, event: &TraceEvent) {
        if let TraceEvent::PlanAction { line, .. } = event {
            self.times[*line] = Some(now.0);
        }
        self.narrator.on_event(now, event);
    }

    /// For each line of the plan and each override in `text`: when it was performed, or why it had no effect.
    pub fn lines(&self, text: &str, outcome: &Outcome) -> Vec<ScenarioLine> {
        let parsed = parse_with_line_numbers(text).unwrap_or_default();
        let mut lines = Vec::new();
        for (number, (position, fired)) in parsed.plan_line_numbers.into_iter().zip(outcome.fired.iter().enumerate()) {
            let reason = outcome.skipped.get(&position).copied().unwrap_or("the run ends before the line is triggered");
            lines.push(ScenarioLine { number, at: self.times[position], no_effect: (!fired).then_some(reason) });
        }
        for (number, is_used) in parsed.override_line_numbers.into_iter().zip(&outcome.overrides_used) {
            lines.push(ScenarioLine { number, at: None, no_effect: (!is_used).then_some("nothing matches it") });
        }
        lines
    }

    pub fn explanation(self) -> Vec<Sentence> {
        self.narrator.into_sentences()
    }
}
