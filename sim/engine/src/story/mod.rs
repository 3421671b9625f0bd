//! Explains a run in words: which faults mattered, what happened, and what went wrong.
//!
//! To find out whether a line of the scenario mattered, the scenario is run without that line. The line mattered if the
//! run then no longer fails in the same way. The account of what happened leaves out routine events, such as
//! heartbeats, syncs and single acceptances. The time between two notable events is only summarized; see [`narrator`].

mod narrator;

use crate::{
    guard::run_catching_panics,
    outcome::{Outcome, first_ineffective_line},
    scenario::Scenario,
    shrink::Draft,
    words::{clock, with_short_indexes},
    world::World,
};
pub(crate) use narrator::{Narrator, Sentence};

/// A scenario is tested line by line only if it has at most this many removable lines. A longer scenario must be shrunk
/// first.
const TRIED_LINES_MAX: usize = 64;

const LEGEND: &str = "
What happened
  \">\" marks a line of the scenario, and \"+\" a request or a fault that the simulator adds.
  In Raft's words: a view is a term, a promise is a vote, and chosen means committed.
";

/// The explanation of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Story {
    /// Several paragraphs of plain text.
    pub text: String,
    pub outcome: Outcome,
}

/// Runs a scenario and explains the run. `name` is what the text calls the scenario.
pub fn narrate(world: &mut World, name: &str, scenario: &Scenario) -> Story {
    let (narrator, outcome) = world.listen(scenario, Narrator::new(scenario), Narrator::on_event);
    let mut text = header(name, scenario);
    text += &necessary_lines(world, scenario, &outcome);
    text += LEGEND;
    let last_steps = outcome.violation.as_ref().map(|it| narrator.last_steps(&it.text)).unwrap_or_default();
    text += &lines(&narrator.end());
    if !last_steps.is_empty() {
        text += &format!("\nThe last steps\n{}", lines(&last_steps));
    }
    text += &verdict(&outcome);
    if let Some(line) = first_ineffective_line(scenario, &outcome) {
        text += &format!("\nBut a line {line}\n");
    }
    Story { text, outcome }
}

fn header(name: &str, scenario: &Scenario) -> String {
    let cluster = &scenario.cluster;
    format!(
        "{name}: {} ({}, window {}), {}, seed {}\n",
        count_with_noun(u64::from(cluster.nodes), "member"),
        cluster.quorum,
        cluster.window,
        count_with_noun(u64::from(cluster.clients), "client"),
        scenario.seed
    )
}

/// Describes the violation, and lists the scenario lines that it depends on. Empty if nothing was violated.
fn necessary_lines(world: &mut World, scenario: &Scenario, outcome: &Outcome) -> String {
    let Some(violation) = &outcome.violation else { return String::new() };
    let mut text = format!("\nWhat went wrong\n  {}\n\nWhat mattered\n", with_short_indexes(&violation.to_string()));
    let draft = Draft::of(scenario);
    let lines = draft.removable_lines();
    if lines.len() > TRIED_LINES_MAX {
        return text
            + &format!(
                "  The scenario has {} lines, too many to try one by one. Run `sim shrink` first.\n",
                lines.len()
            );
    }
    let expected = (violation.oracle, violation.property());
    let mut still_fails_without = |line: usize| {
        let Some(reduced) = draft.without_lines(&[line]).read() else { return false };
        let violation = run_catching_panics(&mut |scenario| world.run(scenario), &reduced).violation;
        violation.is_some_and(|violation| (violation.oracle, violation.property()) == expected)
    };
    let needed: Vec<usize> = lines.into_iter().filter(|line| !still_fails_without(*line)).collect();
    if needed.is_empty() {
        text += "  No single line mattered: whichever line is removed, the same property is still violated.\n";
    } else {
        text += "  Without any one of these lines, nothing fails, or something else does:\n";
    }
    for line in needed {
        text += &format!("    {}\n", draft.line(line));
    }
    text
}

fn verdict(outcome: &Outcome) -> String {
    let (time, text) = match &outcome.violation {
        Some(it) => (it.time, format!("VIOLATION of {}: {}", it.oracle, with_short_indexes(&it.text))),
        None => (outcome.end_time, "The run ends. No property was violated.".into()),
    };
    lines(&[Sentence { at: time.0, text, is_summary: false }])
}

fn lines(sentences: &[Sentence]) -> String {
    let line =
        |it: &Sentence| format!("{:>12}  {}\n", if it.is_summary { String::new() } else { clock(it.at) }, it.text);
    sentences.iter().map(line).collect()
}

/// Formats a count with its noun, as in `1 member` or `3 members`.
fn count_with_noun(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests;
