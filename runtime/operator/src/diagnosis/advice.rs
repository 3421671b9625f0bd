//! Advice on what to do about a finding of `ios doctor`: a sentence and, if possible, complete shell commands.

use super::statuses;
use crate::members::PolledMember;
use iosdb_config::shell_commands::{is_service, quoted};
use iosdb_core::{View, message::Role};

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
    /// Prepends the step `first` to this advice.
    pub fn preceded_by(mut self, first: &str) -> Self {
        self.text = format!("{first}, then {}", self.text);
        self
    }
}

/// Advice to start a stopped member.
pub fn start(member: &PolledMember) -> Advice {
    match (&member.start, member.node) {
        (Some(start), _) => {
            Advice { text: format!("start it again{}", member.machine_suffix()), commands: vec![start.command()] }
        }
        (None, Some(node)) => format!(
            "start it on its machine with its own configuration file and data directory: `ios serve --id {} --config \
             FILE --data DIRECTORY`",
            node.0
        )
        .into(),
        (None, None) => {
            "start the member at this address, or correct the address (no reachable member knows the address)".into()
        }
    }
}

/// Advice to restart a running member.
pub fn restart(member: &PolledMember) -> Advice {
    let Some(start) = &member.start else { return "restart it".into() };
    let command = match start.command() {
        command if is_service(&command) && command.contains(" restart ") => command,
        command => format!("{} && {command}", start.launch.stop),
    };
    Advice { text: format!("restart it{}", member.machine_suffix()), commands: vec![command] }
}

/// The only way on if a disk is lost while [`is_bootstrap_incomplete`] holds.
pub const REBUILD: &str = "if a disk is lost and all remaining members keep the role `bootstrapping`, keep every \
    directory and rebuild the cluster from them, see `ios recover --help`";

/// Whether the members have met, but none that answers has completed the bootstrap. Only the first disks can complete
/// it, because the cluster id names them.
pub fn is_bootstrap_incomplete(all: &[PolledMember]) -> bool {
    statuses(all).any(|status| status.role == Role::Bootstrapping && status.cluster.is_some())
        && statuses(all).all(|status| status.view == View::ZERO)
}

/// Advice for a member that has lost its data: restart it with an empty directory, and let it join the cluster. If all
/// members that answer are still waiting to bootstrap, there is no cluster to join. The advice is then
/// `ios init`, or a recovery if the cluster id already names the lost disk.
pub fn replace(member: &PolledMember, all: &[PolledMember]) -> Advice {
    let id = member.node.map_or("ID".to_owned(), |node| node.0.to_string());
    if statuses(all).next().is_some() && statuses(all).all(|status| status.cluster.is_none()) {
        return format!(
            "if it has never run, first prepare its directory like the others: `ios init --id {id} --config FILE \
             --data DIRECTORY`, or `ios restore` if the others were restored from a backup"
        )
        .into();
    }
    if is_bootstrap_incomplete(all) {
        return REBUILD.into();
    }
    let join_options = format!("--join {} --replace", other_endpoint(member, all));
    let text = format!("if its data is lost, let an empty directory take its place{}", member.machine_suffix());
    match (&member.start, member.node) {
        // A system service cannot be given `--join`, and no process outside the service may use its directory.
        (Some(start), _) if is_service(&start.launch.start) => {
            let text = format!(
                "{text} (the service needs `replace = \"auto\"` in [node], or IOS_NODE_REPLACE=auto in \
                 /etc/ios/ios.env)"
            );
            let replace_command =
                format!("ios member replace {id} --endpoints {} --timeout 600s", other_endpoint(member, all));
            Advice { text, commands: vec![format!("{} && {replace_command}", start.launch.start)] }
        }
        (Some(start), _) => Advice { text, commands: vec![format!("{} {join_options}", start.command())] },
        _ => format!("{text}: `ios serve --id {id} --config FILE --data DIRECTORY {join_options}`").into(),
    }
}

/// The advice of [`replace`] as a single clause that includes the command. Use it to mention a lost disk as an aside,
/// when the finding's own commands address a more likely cause.
pub fn replace_inline(member: &PolledMember, all: &[PolledMember]) -> String {
    let Advice { text, commands } = replace(member, all);
    // The name of the machine is removed from the text, because the finding already mentions that machine.
    let text = text.replacen(&member.machine_suffix(), "", 1);
    commands.iter().fold(text, |text, command| format!("{text}: `{command}`"))
}

/// The client address of another member that answers, quoted for a shell.
pub fn other_endpoint(member: &PolledMember, all: &[PolledMember]) -> String {
    let running = all.iter().filter(|other| other.endpoint != member.endpoint).find(|other| other.answer.is_ok());
    running.map_or("HOST:PORT".to_owned(), |running| quoted(&running.endpoint))
}
