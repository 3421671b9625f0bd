//! Formats a diagnostic as a paragraph for people, or as one line for scripts.

use super::{Diagnostic, LastResort};
use crate::members::PolledMember;
use iosdb_core::Nanos;

/// Lists the last resorts of all `diagnostics`, for people. This section is printed after the paragraphs of all
/// diagnostics. Recovering the whole cluster can lose the most data, so it comes last.
pub fn last_resorts_section(diagnostics: &[Diagnostic], members: &[PolledMember]) -> Option<String> {
    let mut diagnostics: Vec<&Diagnostic> = diagnostics.iter().collect();
    diagnostics.sort_by_key(|diagnostic| diagnostic.member.is_none());
    let mut steps = String::new();
    for diagnostic in diagnostics {
        for LastResort { text, commands } in &diagnostic.last_resorts {
            steps += &format_step(&format!("{}: {text}", diagnostic.subject(members)), commands);
        }
    }
    (!steps.is_empty()).then(|| format!("LAST RESORT, only if the steps above cannot help. This can lose data.{steps}"))
}

/// Splits the text of a hint into its sentences, so that each step gets a line of its own. Like the first sentence, the
/// others then begin in lower case, unless they begin with a name.
fn split_steps(text: &str) -> Vec<String> {
    let mut steps: Vec<String> = Vec::new();
    for part in text.split(". ") {
        let first_word = part.split([' ', ',']).next().unwrap_or_default();
        let is_name = ["Ios", "Kubernetes"].contains(&first_word) || first_word.chars().skip(1).any(char::is_uppercase);
        match steps.last_mut() {
            // A period that no capital letter follows does not end a sentence. It may be part of a path.
            Some(step) if !part.starts_with(|letter: char| letter.is_ascii_uppercase()) => {
                *step += &format!(". {part}")
            }
            Some(_) if !is_name => steps.push(part[..1].to_lowercase() + &part[1..]),
            _ => steps.push(part.to_owned()),
        }
    }
    steps
}

/// The sentences of a step on indented lines, with its commands below them.
fn format_step(sentences: &str, commands: &[String]) -> String {
    let mut text: String = split_steps(sentences).iter().map(|step| format!("\n         {step}")).collect();
    if !commands.is_empty() {
        text.push(':');
    }
    for command in commands {
        text += &format!("\n           {command}");
    }
    text
}

impl Diagnostic {
    /// Several lines for people: the member, the problem, the next step and its commands. The last resorts are in
    /// [`last_resorts_section`].
    pub fn to_paragraph(&self, members: &[PolledMember]) -> String {
        let heading = format!("{:<7}  {}: {}", self.severity_label(), self.subject(members), self.description);
        heading + &format_step(&self.next_step, &self.commands)
    }

    /// One line for scripts.
    pub fn to_line(&self, members: &[PolledMember]) -> String {
        format!("{} {}: {}; {}", self.severity_label(), self.subject(members), self.description, self.hint())
    }

    /// The next step with its commands, in one line. A single line cannot keep a last resort apart from the safe steps,
    /// so it only mentions that there is one.
    pub fn hint(&self) -> String {
        let mut text = self.next_step.clone();
        if !self.last_resorts.is_empty() {
            text += " (`ios doctor` also lists a last resort)";
        }
        if !self.commands.is_empty() {
            text += &format!(": {}", self.commands.join("; "));
        }
        text
    }

    /// The label of the diagnostic: `error` for a current problem, and `warning` for a future one.
    fn severity_label(&self) -> &'static str {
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
pub fn format_duration(duration: Nanos) -> String {
    let micros = duration.0.div_ceil(1000);
    match micros {
        0..1000 => format!("{micros}us"),
        1000..1_000_000 => format!("{:.1}ms", micros as f64 / 1e3),
        _ => format!("{:.1}s", micros as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sentence_of_a_hint_gets_its_own_line() {
        let steps = split_steps("keep /a. b/c. If it runs, stop it. Ios retries. TLS is off");
        assert_eq!(steps, ["keep /a. b/c", "if it runs, stop it", "Ios retries", "TLS is off"]);
    }

    #[test]
    fn durations_are_formatted_compactly() {
        let formatted = [0, 31_001, 2_014_310, 98_929_415, 3_000_000_000].map(|ns| format_duration(Nanos(ns)));
        assert_eq!(formatted, ["0us", "32us", "2.0ms", "98.9ms", "3.0s"]);
    }
}
