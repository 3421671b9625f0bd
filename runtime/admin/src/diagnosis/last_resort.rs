//! Recovery steps that can lose data, or that permanently give up a data directory.
//!
//! In an outage, operators run the first command that they see. So a diagnostic keeps such steps apart from its safe
//! ones, and every output lists them after the safe steps of *all* diagnostics. Each command is on a line of its own,
//! so that pasting a harmless command, such as one that stops a member, never runs a destructive one too.

use super::hint::Hint;
use crate::members::PolledMember;

/// A procedure to follow only if the safe steps cannot help.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastResort {
    /// When to follow it, and what it does. This sentence introduces the commands, if there are any.
    pub text: String,
    /// Complete shell commands, to be run one by one in this order.
    pub commands: Vec<String>,
}

impl<T: Into<String>> From<T> for LastResort {
    fn from(text: T) -> Self {
        Self { text: text.into(), commands: Vec::new() }
    }
}

impl LastResort {
    /// A procedure whose commands are to be run on the machine of `member`.
    pub fn at(member: &PolledMember, text: &str, commands: impl IntoIterator<Item = String>) -> Self {
        Self { text: format!("{text}{}", member.machine_suffix()), commands: commands.into_iter().collect() }
    }

    /// Puts a condition or an earlier step in front of the text.
    pub fn prefixed_with(mut self, prefix: &str) -> Self {
        self.text = format!("{prefix} {}", self.text);
        self
    }
}

/// Commands and phrases that belong only in a [`LastResort`].
const DESTRUCTIVE_STEPS: &[&str] = &[
    "--accept-loss",
    "--force-new-cluster",
    "FORCE_NEW_CLUSTER",
    "take over",
    "`takeover`",
    "recover takeover",
    "rebuild the cluster",
    "recover resume",
    "recover seal",
    "recover build",
    "restore BACKUP",
    "--replace",
    "member replace",
    "member remove",
    "empty directory",
    "empty volume",
    "empty its directory",
    "ios delete",
    // Matches the command of `shell_commands::move_aside_command`, whose source path ends like this.
    "/member \"",
];

fn is_destructive(step: &str) -> bool {
    DESTRUCTIVE_STEPS.iter().any(|destructive| step.contains(destructive))
}

/// The first step of `hint` that is destructive, and is either listed as safe or chained to another command.
pub(super) fn misplaced_step(hint: &Hint) -> Option<&str> {
    let safe_steps = std::iter::once(&hint.text).chain(&hint.commands).map(String::as_str);
    let last_resort_commands = hint.last_resorts.iter().flat_map(|last_resort| {
        let in_backticks = last_resort.text.split('`').skip(1).step_by(2);
        in_backticks.chain(last_resort.commands.iter().map(String::as_str))
    });
    let chains = last_resort_commands.filter(|command| command.contains("&&") || command.contains(';'));
    safe_steps.chain(chains).find(|step| is_destructive(step))
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_config::shell_commands::move_aside_command;

    #[test]
    fn a_destructive_step_is_misplaced_unless_it_stands_alone_in_a_last_resort() {
        let safe = || Hint::from("start it");
        let last_resort = |text: &str, commands: &[&str]| {
            let commands = commands.iter().map(|command| (*command).to_owned()).collect();
            safe().with_last_resort(LastResort { text: text.to_owned(), commands })
        };
        let misplaced = [
            Hint::from("start it, or run `ios recover takeover d`"),
            Hint { commands: vec![move_aside_command("/d")], ..safe() },
            last_resort("if it is lost", &["kill 1 && ios recover takeover d"]),
            last_resort("if it is lost, run `etcdctl member remove 1; etcdctl member add a`", &[]),
        ];
        for hint in misplaced {
            assert!(misplaced_step(&hint).is_some(), "{hint:?}");
        }
        assert_eq!(misplaced_step(&last_resort("if it is lost", &["kill 1", "ios recover takeover d"])), None);
    }
}
