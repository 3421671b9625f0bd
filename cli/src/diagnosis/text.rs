//! Formats a finding as a paragraph for people, or as one line for scripts.

use super::Finding;
use crate::members::PolledMember;

impl Finding {
    /// Several lines for people: the member, the problem, the next step and its commands.
    pub fn paragraph(&self, members: &[PolledMember]) -> String {
        let mut text = format!(
            "{:<5}  {}: {}\n       {}",
            self.urgency(),
            self.subject(members),
            self.description,
            self.next_step
        );
        if !self.commands.is_empty() {
            text.push(':');
        }
        self.commands.iter().for_each(|command| text += &format!("\n         {command}"));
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

    /// The label of the finding: `wrong` for a current problem, and `soon` for a warning about a future problem.
    fn urgency(&self) -> &'static str {
        if self.is_current { "wrong" } else { "soon" }
    }

    fn subject(&self, members: &[PolledMember]) -> String {
        match self.member.map(|position| &members[position]) {
            None => "cluster".to_owned(),
            Some(member) => format!("{} at {}", member.name(), member.endpoint),
        }
    }
}
