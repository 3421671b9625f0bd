//! The shell commands that start and stop a member.
//!
//! `ios dev` prints these commands. Each member also sends its own start and stop commands to its peers, so that
//! `ios doctor` can print how to restart a member that is down.

use crate::{dev, package};
use iosdb_config::{
    Listen,
    shell_commands::{absolute_text, host_name, program, quoted},
};
use iosdb_core::{NodeId, message::StartupOptions};
use std::{env, fs, path::Path};

/// The arguments of `ios serve` that a restart needs. `--init` is not among them: it is for the first start only.
#[derive(Clone, Copy, Debug)]
pub struct ServeCommand<'a> {
    pub id: NodeId,
    /// None for the built-in configuration.
    pub config: Option<&'a Path>,
    pub data: &'a Path,
    /// The listen addresses given on the command line.
    pub listen: &'a Listen,
    /// The value of `--log`.
    pub log: Option<&'a str>,
}

impl ServeCommand<'_> {
    /// The command line with absolute paths. None if a path or a setting has unprintable characters.
    pub fn text(&self) -> Option<String> {
        let mut arguments = Vec::new();
        for (name, value) in iosdb_config::persistent_variables() {
            arguments.push(format!("{name}={}", quoted(&value)));
        }
        arguments.push(quoted(&program()));
        arguments.push(format!("serve --id {}", self.id.0));
        if let Some(config) = self.config {
            arguments.push(format!("--config {}", quoted(&absolute_text(config)?)));
        }
        arguments.push(format!("--data {}", quoted(&absolute_text(self.data)?)));
        let Listen { peer, client, http, etcd, metrics } = self.listen;
        let flags = [
            ("--listen-peer", peer),
            ("--listen-client", client),
            ("--http", http),
            ("--etcd", etcd),
            ("--metrics", metrics),
        ];
        for (flag, address) in flags {
            arguments.extend(address.as_ref().map(|address| format!("{flag} {}", quoted(address))));
        }
        // `--log info` is left out, because it is the default.
        arguments.extend(self.log.filter(|log| *log != "info").map(|log| format!("--log {}", quoted(log))));
        Some(arguments.join(" ")).filter(|command| !command.contains(char::is_control))
    }

    /// The command that restarts this member. If the member runs as a systemd service, the command uses `systemctl`, so
    /// that the member keeps the service's user account and resource limits.
    pub fn start_text(&self) -> Option<String> {
        let packaged = || package::is_service(self.config, self.data).then(|| package::ENABLE.to_owned());
        systemctl("restart").or_else(packaged).or_else(|| self.text())
    }

    /// The command that formats the data directory for a new cluster.
    pub fn init_text(&self) -> String {
        let path = |path: &Path| quoted(&absolute_text(path).unwrap_or_else(|| path.display().to_string()));
        let config = self.config.map_or(String::new(), |config| format!(" --config {}", path(config)));
        format!("{} init --id {}{config} --data {}", quoted(&program()), self.id.0, path(self.data))
    }

    /// Describes for the other members where this process runs, and how to start and stop it. `client` is the member's
    /// client address.
    pub fn describe(&self, client: Option<&String>) -> Option<StartupOptions> {
        let config = self.config.map_or(Some(String::new()), absolute_text)?;
        describe(self.text()?, config, self.data, client.cloned().unwrap_or_default())
    }
}

/// Like [`ServeCommand::describe`], for a member that was started with etcd's flags. The flags may contain relative
/// paths, so the command sets the working directory. The client address is left out, because such a member announces a
/// changed address to the cluster by itself.
pub fn describe_etcd(data: &Path, variables: &[(String, String)]) -> Option<StartupOptions> {
    let settings = iosdb_config::persistent_variables();
    let variables = variables.iter().chain(&settings).map(|(name, value)| format!("{name}={value}"));
    let arguments = variables.chain(env::args_os().map(|argument| argument.to_string_lossy().into_owned()));
    // The command is offered as a safe way to start the member again, so it must not trigger a takeover.
    let safe_arguments = arguments.filter(|argument| !forces_new_cluster(argument));
    let arguments: Vec<_> = safe_arguments.map(|argument| quoted(&argument)).collect();
    let command = format!("env -C {} {}", quoted(env::current_dir().ok()?.to_str()?), arguments.join(" "));
    describe(command, StartupOptions::ETCD_FLAGS.to_owned(), data, String::new())
}

/// Whether an argument or a variable sets etcd's flag `--force-new-cluster`.
fn forces_new_cluster(argument: &str) -> bool {
    let name = argument.split('=').next().unwrap_or_default();
    matches!(name, "-force-new-cluster" | "--force-new-cluster" | "ETCD_FORCE_NEW_CLUSTER" | "IOS_FORCE_NEW_CLUSTER")
}

fn describe(command: String, config: String, data: &Path, client: String) -> Option<StartupOptions> {
    let machine = host_name();
    let process = std::process::id();
    let (start, stop) = match (systemctl("restart").zip(systemctl("stop")), stateful_set_pod(&client)) {
        (Some(commands), _) => commands,
        (_, Some((kubectl, pod))) if pod == machine => (format!("{kubectl} delete pod {pod}"), String::new()),
        _ if process == 1 => Default::default(),
        _ => (command, format!("kill {process}")),
    };
    Some(StartupOptions { machine, start, stop, config, data: absolute_text(data)?, client })
        .filter(StartupOptions::is_printable)
}

/// `kubectl` with a namespace, and the name of a pod, if `address` is that of a pod in a StatefulSet.
pub(crate) fn stateful_set_pod(address: &str) -> Option<(String, String)> {
    let [pod, _service, namespace, "svc", ..] = address.split(['.', ':']).collect::<Vec<_>>()[..] else { return None };
    Some((format!("kubectl -n {}", quoted(namespace)), quoted(pod)))
}

/// What starts and stops a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcessManager {
    Shell,
    /// The member belongs to a local cluster that `ios dev` runs.
    Dev,
    Systemd,
    StatefulSet,
    /// The member knows neither the name of its container nor the container engine, so there are no commands.
    Container,
}

impl ProcessManager {
    pub fn of(startup_options: &StartupOptions) -> Self {
        match startup_options.start.split_whitespace().next() {
            Some("systemctl") => Self::Systemd,
            Some("kubectl") => Self::StatefulSet,
            Some(_) if dev::is_dev_member(startup_options) => Self::Dev,
            Some(_) => Self::Shell,
            None => Self::Container,
        }
    }
}

/// The command that applies `action` to the systemd service of this process, such as `systemctl stop ios`. None if the
/// process is not a service.
pub fn systemctl(action: &str) -> Option<String> {
    env::var_os("INVOCATION_ID")?;
    let cgroups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let is_main_process = match env::var_os("SYSTEMD_EXEC_PID") {
        Some(pid) => pid == *std::process::id().to_string(),
        // systemd before version 248 does not set the variable.
        None => std::os::unix::process::parent_id() == 1,
    };
    service(&cgroups, is_main_process).map(|(systemctl, unit)| format!("{systemctl} {action} {unit}"))
}

/// Finds the systemd service that runs this member. `cgroups` is the text of `/proc/self/cgroup`. Returns the
/// `systemctl` command and the unit's name. The member may also have been started from a terminal or a CI runner that
/// is itself a service. So a service counts only if this member is the service's main process, or if the unit's name
/// contains the word `ios`.
fn service(cgroups: &str, is_main_process: bool) -> Option<(&'static str, &str)> {
    let (parent_path, unit) = cgroups
        .lines()
        .filter_map(|line| line.rsplit_once('/'))
        .find(|path_and_unit| path_and_unit.1.ends_with(".service"))?;
    let is_named_ios = unit.split(['-', '_', '@', '.']).any(|part| part == "ios");
    let systemctl = if parent_path.contains("/user@") { "systemctl --user" } else { "systemctl" };
    ((is_main_process || is_named_ios) && quoted(unit) == unit).then_some((systemctl, unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_can_be_pasted_into_a_shell() {
        let data = Path::new("/data/it's n0");
        let config = Some(Path::new("ios.toml"));
        let listen = Listen::default();
        let serve = ServeCommand { id: NodeId(3), config, data, listen: &listen, log: Some("debug") };
        let command = serve.text().unwrap();
        let here = env::current_dir().unwrap();
        let config = quoted(here.join("ios.toml").to_str().unwrap());
        let expected = format!(r#" serve --id 3 --config {config} --data "/data/it's n0" --log debug"#);
        assert!(command.ends_with(&expected), "{command}");
        assert_eq!(ServeCommand { data: Path::new("two\nlines"), ..serve }.text(), None);
    }

    #[test]
    fn only_the_flag_itself_counts_as_forcing_a_new_cluster() {
        for argument in ["--force-new-cluster", "-force-new-cluster=true", "ETCD_FORCE_NEW_CLUSTER=true"] {
            assert!(forces_new_cluster(argument), "{argument}");
        }
        for argument in ["--data-dir=after-force-new-cluster", "force-new-cluster"] {
            assert!(!forces_new_cluster(argument), "{argument}");
        }
    }

    #[test]
    fn a_systemd_service_is_distinguished_from_a_login_session() {
        assert_eq!(service("0::/system.slice/store.service\n", true), Some(("systemctl", "store.service")));
        let wrapped = service("0::/system.slice/system-ios.slice/ios@0.service\n", false);
        assert_eq!(wrapped, Some(("systemctl", "ios@0.service")));
        let user_service = service("0::/user.slice/user-7.slice/user@7.service/app.slice/ios.service\n", true);
        assert_eq!(user_service, Some(("systemctl --user", "ios.service")));
        assert_eq!(service("0::/system.slice/gitlab-runner.service\n", false), None);
        assert_eq!(service("0::/user.slice/user-0.slice/session-3.scope\n", true), None);
    }
}
