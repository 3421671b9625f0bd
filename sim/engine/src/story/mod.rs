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
    world::World,
};
pub(crate) use narrator::Narrator;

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
    text += &narrator.end();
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
    let mut text = format!("\nWhat went wrong\n  {violation}\n\nWhat mattered\n");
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
    let end = timestamp(outcome.end_time);
    match &outcome.violation {
        Some(violation) => {
            format!("  {} VIOLATION of {}: {}\n", timestamp(violation.time), violation.oracle, violation.text)
        }
        None => format!("  {end} The run ends. No property was violated.\n"),
    }
}

/// Formats a time for a fixed-width column.
fn timestamp(time: iosdb_core::Time) -> String {
    format!("{:>9}.{:03} ms ", time.0 / 1_000_000, time.0 / 1000 % 1000)
}

/// Formats a count with its noun, as in `1 member` or `3 members`.
fn count_with_noun(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests;
