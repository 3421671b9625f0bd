//! Formats a finding as a paragraph for people, or as one line for scripts.

use super::Finding;
use crate::members::PolledMember;
use iosdb_core::Span;

impl Finding {
    /// Several lines for people: the member, the problem, the next step and its commands.
    pub fn paragraph(&self, members: &[PolledMember]) -> String {
        let mut text = format!(
            "{:<7}  {}: {}\n         {}",
            self.urgency(),
            self.subject(members),
            self.description,
            self.next_step
        );
        if !self.commands.is_empty() {
            text.push(':');
        }
        self.commands.iter().for_each(|command| text += &format!("\n           {command}"));
        text
    }

    /// One line for scripts.
    pub fn to_line(&self, members: &[PolledMember]) -> String {
        format!("{} {}: {}; {}", self.urgency(), self.subject(members), self.description, self.advice())
    }

    /// The next step with its commands, in one line.
    pub fn advice(&self) -> String {
        if self.commands.is_empty() {
            self.next_step.clone()
        } else {
            format!("{}: {}", self.next_step, self.commands.join("; "))
        }
    }

    /// The label of the finding: `error` for a current problem, and `warning` for a future one.
    fn urgency(&self) -> &'static str {
        if self.is_current { "error" } else { "warning" }
    }

    fn subject(&self, members: &[PolledMember]) -> String {
        match self.member.map(|position| &members[position]) {
            None => "cluster".to_owned(),
            Some(member) => format!("{} at {}", member.name(), member.endpoint),
        }
    }
}

/// Formats a duration compactly, rounded up to microseconds: `32us`, `2.0ms`, `3.0s`.
pub fn format_span(length: Span) -> String {
    let us = length.0.div_ceil(1000);
    match us {
        0..1000 => format!("{us}us"),
        1000..1_000_000 => format!("{:.1}ms", us as f64 / 1e3),
        _ => format!("{:.1}s", us as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_compactly() {
        let formatted = [0, 31_001, 2_014_310, 98_929_415, 3_000_000_000].map(|ns| format_span(Span(ns)));
        assert_eq!(formatted, ["0us", "32us", "2.0ms", "98.9ms", "3.0s"]);
    }
}
