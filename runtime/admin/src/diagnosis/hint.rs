//! Hints on what to do about a diagnostic of `ios doctor`: a sentence and, if possible, complete shell commands.

use super::LastResort;
use crate::{
    members::{PolledMember, StartInfo, is_embedded, leader, uses_etcd_flags},
    package,
    serve_command::{ProcessManager, stateful_set_pod},
};
use iosdb_config::shell_commands::{move_aside_command, quoted};
use iosdb_core::message::Quarantine;

/// What the operator should do about a problem. `text` and `commands` must be safe. Any step that can lose data belongs
/// in `last_resorts`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Hint {
    /// A sentence. It introduces the commands, if there are any.
    pub text: String,
    /// Complete shell commands, to be run in this order.
    pub commands: Vec<String>,
    /// Procedures that can lose data. They are alternatives to each other, and the least harmful comes first.
    pub last_resorts: Vec<LastResort>,
}

impl<T: Into<String>> From<T> for Hint {
    fn from(text: T) -> Self {
        Self { text: text.into(), ..Self::default() }
    }
}

impl Hint {
    /// A hint whose commands are to be run on the machine of `member`.
    pub fn at(member: &PolledMember, text: &str, commands: impl IntoIterator<Item = String>) -> Self {
        Self::with_commands(format!("{text}{}", member.machine_suffix()), commands)
    }

    pub fn with_commands(text: impl Into<String>, commands: impl IntoIterator<Item = String>) -> Self {
        Self { text: text.into(), commands: commands.into_iter().collect(), last_resorts: Vec::new() }
    }

    pub fn with_last_resort(mut self, last_resort: impl Into<LastResort>) -> Self {
        self.last_resorts.push(last_resort.into());
        self
    }

    /// Prepends the step `first` to the text of this hint.
    pub fn preceded_by(mut self, first: &str) -> Self {
        self.text = format!("{first}. Then {}", self.text);
        self
    }
}

/// The hint to start a stopped member.
pub fn start(member: &PolledMember, members: &[PolledMember]) -> Hint {
    match (&member.start, member.node) {
        (Some(start), _) => match (start.manager(), stateful_set_pod(&start.startup_options.client)) {
            (ProcessManager::Container, _) => "start its container. If the container exits again, read its log for \
                the reason"
                .into(),
            (ProcessManager::StatefulSet, Some((kubectl, pod))) => {
                let commands = [format!("{kubectl} describe pod {pod}"), format!("{kubectl} logs {pod} --tail 20")];
                Hint::at(
                    member,
                    "Kubernetes restarts the pod automatically. If the member stays down, look for the \
                    reason with these commands",
                    commands,
                )
            }
            _ => Hint::at(member, "start it again", [start.command()]),
        },
        (None, Some(_)) if is_embedded(members) => "start its program again, with `restart`".into(),
        (None, Some(_)) if uses_etcd_flags(member, members) => {
            "start the member on its machine, with the same flags as before".into()
        }
        (None, Some(node)) => format!(
            "start it on its machine in the same way as before: through its service or container, or with a command \
             like `ios serve --id {} --config FILE --data DIRECTORY`",
            node.0
        )
        .into(),
        (None, None) => {
            "start the member at this address, or correct the address (no reachable member knows this address)".into()
        }
    }
}

/// The hint to restart a running member.
pub fn restart(member: &PolledMember) -> Hint {
    let Some(start) = &member.start else { return "restart it".into() };
    let command = match start.manager() {
        ProcessManager::Container => return "restart its container".into(),
        ProcessManager::Systemd | ProcessManager::StatefulSet => start.command(),
        ProcessManager::Shell | ProcessManager::Dev => format!("{} && {}", start.startup_options.stop, start.command()),
    };
    Hint::at(member, "restart it", [command])
}

/// The hint to run `ios` with these arguments. If the member was installed from the package or the Helm chart, the
/// command runs on its host or in its pod, because an operator's certificate is available there.
pub fn ios_command(member: &PolledMember, text: &str, arguments: &str) -> Hint {
    match member
        .start
        .as_ref()
        .map(|start| (start.manager(), &*start.startup_options.config, stateful_set_pod(&start.startup_options.client)))
    {
        Some((ProcessManager::Systemd, package::CONFIG, _)) => Hint::at(member, text, [format!("ios {arguments}")]),
        Some((ProcessManager::StatefulSet, _, Some((kubectl, pod)))) => {
            Hint::at(member, text, [format!("{kubectl} exec {pod} -- ios {arguments}")])
        }
        _ => Hint::with_commands(text, [format!("ios {arguments} --endpoints {}", quoted(member.queried_address()))]),
    }
}

/// The command that runs `ios recover` on the data directory of a member.
pub fn recover(start: &StartInfo, step: &str) -> String {
    format!("{} recover {step} {}", start.program(), quoted(&start.startup_options.data))
}

/// The hint to initialize the empty data directory of a member of a new cluster.
fn prepare(member: &PolledMember, members: &[PolledMember]) -> Hint {
    let id = id_argument(member);
    if is_embedded(members) {
        return "if it has never run, start its program like the others: with `bootstrap` or `restore=FILE`".into();
    }
    let text = "if the other members were restored from a backup, run the same `ios restore` for this member; if they \
        are new and this member has never run, format its directory";
    match &member.start {
        Some(start) if start.manager() == ProcessManager::StatefulSet => ios_command(member, text, "init"),
        Some(start) if start.manager() == ProcessManager::Systemd && start.startup_options.data == package::DATA => {
            Hint::at(member, text, [format!("ios init --id {id} && {}", package::ENABLE)])
        }
        _ => format!("{text}: `ios init --id {id} --config FILE --data DIRECTORY`").into(),
    }
}

/// The only recovery procedure for a disk that is lost before the cluster's first election.
pub const REBUILD_PROCEDURE: &str = "if a disk is lost and all remaining members stay in the role `bootstrapping`, \
    keep every data directory, and rebuild the cluster from those directories as described in `ios recover --help`";

/// The procedure for a member of `ios dev` that needs a new data directory.
pub const NEW_DEV_CLUSTER: &str = "stop `ios dev`, and start a new cluster with an empty directory, because `ios dev` \
    cannot replace the data of a single member";

fn id_argument(member: &PolledMember) -> String {
    member.node.map_or("ID".to_owned(), |node| node.0.to_string())
}

/// Adds to `hint` what to do if the member has never run.
pub fn or_format(mut hint: Hint, member: &PolledMember, members: &[PolledMember]) -> Hint {
    // `ios dev` formats the directories of all its members, so this one has lost its data.
    if member.manager() == Some(ProcessManager::Dev) {
        return hint.with_last_resort(NEW_DEV_CLUSTER);
    }
    let Hint { text, commands, .. } = prepare(member, members);
    if hint.commands.is_empty() {
        return Hint::with_commands(format!("{}. Otherwise, {text}", hint.text), commands);
    }
    // The commands of `hint` address a more likely cause, so the additional ones only go into its text, in parentheses.
    // That text already names the machine.
    let text = text.replacen(&member.machine_suffix(), "", 1);
    hint.text += &format!(" ({})", commands.iter().fold(text, |text, command| format!("{text}: `{command}`")));
    hint
}

/// Restarts a member that has lost its data with an empty directory, and lets it join the cluster.
pub fn replace(member: &PolledMember, members: &[PolledMember]) -> LastResort {
    let id = id_argument(member);
    if uses_etcd_flags(member, members) {
        let mut text = "if its data is lost, replace the member. Run `etcdctl member remove` and `etcdctl member add` \
            for it. Then start it with an empty directory and --initial-cluster-state=existing"
            .to_owned();
        if leader(members).is_none() {
            text += ". Both commands need a quorum. If too many members are permanently lost, `ios doctor` prints the \
                steps for a takeover";
        }
        return text.into();
    }
    let join_options = format!("--join {} --replace", other_member_endpoint(member, members));
    let text = "if its data is lost, let it rejoin with an empty directory";
    let Some(start) = &member.start else {
        if is_embedded(members) {
            return format!("{text}: start it with `join`").into();
        }
        return format!("{text}: `ios serve --id {id} --config FILE --data DIRECTORY {join_options}`").into();
    };
    // `--join` can be added only to a member that is started from a shell. A member under a service manager must be
    // started by that manager, because no process outside the service may use its directory.
    match start.manager() {
        ProcessManager::Shell => LastResort::at(member, text, [format!("{} {join_options}", start.command())]),
        ProcessManager::Dev => NEW_DEV_CLUSTER.into(),
        ProcessManager::Systemd => {
            let replace_command =
                ios_command(member, "", &format!("member replace {id} --timeout 10m")).commands.concat();
            let text = format!("{text} (this requires `replace = \"auto\"`, which the package sets)");
            LastResort::at(member, &text, [start.startup_options.start.clone(), replace_command])
        }
        ProcessManager::StatefulSet | ProcessManager::Container => {
            "if its data is lost, start it with an empty volume. With `replace = \"auto\"`, the member then joins \
             automatically"
                .into()
        }
    }
}

/// Like [`replace`], for a member that is still running, and whose directory may contain files.
pub fn stop_and_replace(member: &PolledMember, members: &[PolledMember]) -> LastResort {
    let mut last_resort = replace(member, members);
    if let Some(StartInfo { startup_options, .. }) = member.start.as_ref().filter(|_| !last_resort.commands.is_empty())
    {
        let empty_directory = format!(
            "[ ! -e {}/member ] || {}",
            quoted(&startup_options.data),
            move_aside_command(&startup_options.data)
        );
        last_resort.commands.splice(0..0, [startup_options.stop.clone(), empty_directory]);
    }
    last_resort
}

/// The client address of another member through which `member` can join, quoted for a shell.
fn other_member_endpoint(member: &PolledMember, members: &[PolledMember]) -> String {
    let conflicting_endpoint = match member.quarantine() {
        Some(Quarantine::ClusterConflict(other) | Quarantine::TakenOver(other)) => other.addresses.client.as_ref(),
        _ => None,
    };
    let others = members.iter().filter(|other| {
        other.endpoint != member.endpoint && !other.endpoint.is_empty() && other.quarantine().is_none()
    });
    let best_endpoint = others.min_by_key(|other| other.response.is_err()).map(|other| &other.endpoint);
    conflicting_endpoint.or(best_endpoint).map_or("HOST:PORT".to_owned(), |address| quoted(address))
}
