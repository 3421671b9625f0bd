//! The next step for a finding: a sentence, and if possible complete shell commands.

use super::statuses;
use crate::{members::Member, shell_commands::quoted};
use std::path::Path;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Advice {
    /// A sentence. It introduces the commands, if there are any.
    pub text: String,
    /// Complete shell commands, to be run in this order.
    pub commands: Vec<String>,
}

impl<T: Into<String>> From<T> for Advice {
    fn from(text: T) -> Self {
        Self { text: text.into(), commands: Vec::new() }
    }
}

impl Advice {
    /// Puts another step before this one.
    pub fn after(mut self, first: &str) -> Self {
        self.text = format!("{first}, then {}", self.text);
        self
    }
}

/// Advice to start a stopped member.
pub fn start(member: &Member) -> Advice {
    match (&member.start, member.node) {
        (Some(start), _) => Advice {
            text: format!("start it again{}", member.on_machine()),
            commands: vec![start.launch.start.clone()],
        },
        (None, Some(node)) => format!(
            "start it on its machine with its own configuration file and data directory: `ios serve --id {} --config \
             FILE --data DIRECTORY`",
            node.0
        )
        .into(),
        (None, None) => "check this address: no other member knows it".into(),
    }
}

/// Advice to restart a running member.
pub fn restart(member: &Member) -> Advice {
    let Some(start) = &member.start else { return "restart it".into() };
    let command = format!("{} && {}", start.launch.stop, start.launch.start);
    Advice { text: format!("restart it{}", member.on_machine()), commands: vec![command] }
}

/// Advice to run a member whose data is lost with an empty directory, which joins the cluster of the members that
/// answer. If these still wait for the founding, there is nothing to join.
pub fn replace(member: &Member, all: &[Member]) -> Advice {
    let id = member.node.map_or("ID".to_owned(), |node| node.0.to_string());
    if statuses(all).next().is_some() && statuses(all).all(|status| status.cluster.is_none()) {
        return format!(
            "if it has never run, first prepare its directory like the others: `ios init --id {id} --config FILE \
             --data DIRECTORY`, or `ios restore` if they begin with a backup"
        )
        .into();
    }
    let join = format!("--join {} --replace", running(member, all));
    let text = format!("if its data is lost, let an empty directory take its place{}", member.on_machine());
    match (&member.start, member.node) {
        (Some(start), _) if start.launch.start.contains(" serve ") => {
            Advice { text, commands: vec![format!("{} {join}", start.launch.start)] }
        }
        // A service starts it. It cannot be given further arguments.
        (Some(start), Some(node)) => {
            let (config, data) = (quoted(&start.launch.config), quoted(&start.launch.data));
            let command = format!("ios serve --id {} --config {config} --data {data} {join}", node.0);
            // The service runs as the user that its own files belong to.
            let above = Path::new(&start.launch.data).parent().unwrap_or(Path::new("/")).display().to_string();
            let own = format!("chown -R --reference={} {data}", quoted(&above));
            let text = format!("{text}; stop it later, run `{own}`, and start the service again");
            Advice { text, commands: vec![command] }
        }
        _ => format!("{text}: `ios serve --id {id} --config FILE --data DIRECTORY {join}`").into(),
    }
}

/// [`replace`] as a clause with the command in it, for a finding whose own commands are for a likelier cause.
pub fn replace_in_words(member: &Member, all: &[Member]) -> String {
    let Advice { text, commands } = replace(member, all);
    // The finding names the machine already.
    let text = text.replacen(&member.on_machine(), "", 1);
    commands.iter().fold(text, |text, command| format!("{text}: `{command}`"))
}

/// The client address of another member that answers, as a word for a shell.
pub fn running(member: &Member, all: &[Member]) -> String {
    let running = all.iter().filter(|other| other.endpoint != member.endpoint).find(|other| other.answer.is_ok());
    running.map_or("HOST:PORT".to_owned(), |running| quoted(&running.endpoint))
}
