//! `ios dev`: runs a whole cluster on this machine, for development and tests.
//!
//! Every member is a separate process, and reaches the others through a relay in this one. So a fault can crash, pause
//! or cut off a member. All members stop when `ios dev` exits.

mod control;
mod faults;
mod members;
mod scratch;
mod supervisor;
mod parser;

use crate::{
    children::{GRACE_MAX, Launcher, TerminationPolicy, program::own_path},
    exit::{CommandError, Exit},
    options::Global,
    process::{
        nonblocking_output,
        output::{print_line, print_notice},
    },
    security::certificates::{self, Authority},
};
use clap::{Args, Subcommand};
use control::ControlSocket;
use faults::{FaultOptions, Faults};
use iosdb_client::Tls;
use iosdb_config::{
    ClusterFile,
    shell_commands::{self, quoted},
};
use iosdb_harness::{Addresses, LocalCluster, ReservedPorts, configuration};
use iosdb_server::{DirectoryError, Owner};
use members::{MemberOptions, Members};
use rustix::process::Pid;
use scratch::ScratchDirectory;
use std::{
    ffi::OsString,
    fs,
    io::ErrorKind,
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
};
use supervisor::{Events, Supervisor};

/// The offset from a member's client port to its peer port, as in the default configuration.
const PEER_PORT_OFFSET: u16 = iosdb_config::PEER_PORT - iosdb_config::CLIENT_PORT;
/// The offset from a member's client port to its HTTP port.
const HTTP_PORT_OFFSET: u16 = iosdb_config::HTTP_PORT - iosdb_config::CLIENT_PORT;
/// The offset from a member's client port to its etcd port. It applies only with a non-default `--base-port`. With the
/// default base port, the etcd ports are the first free ports from 2379 on.
const ETCD_PORT_OFFSET: u16 = 2 * PEER_PORT_OFFSET;
/// A member fills its first segment with zeros before it serves. At the default size, that takes up to a second.
const SMALL_SEGMENTS: &str = "[journal]\nsegment_bytes = \"2MiB\"\nsegment_records = 2048\n";

#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_value_name = "SUBCOMMAND")]
pub struct Dev {
    /// Number of members [default: 3, or the number of members in the --config file, whose other settings also apply]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=10))]
    pub nodes: Option<u8>,
    /// Client port of the first member. Further members get consecutive ports. Each member also has a peer port,
    /// which is its client port plus 10, and an extra HTTP port, which is its client port plus 4265 (12345 for 8080)
    /// [default: 8080; free ports are chosen if you give a COMMAND and no --data]
    #[arg(long, value_name = "PORT")]
    pub base_port: Option<u16>,
    /// Keep the data in this directory. By default, the data is temporary, and is deleted when the cluster stops
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Generate certificates, and require TLS with these certificates on every port
    #[arg(long)]
    pub tls: bool,
    #[command(flatten)]
    pub faults: FaultOptions,
    /// Run this command as soon as the cluster is ready, and exit with the command's exit code. The command finds the
    /// cluster's addresses in IOS_ENDPOINTS and ETCDCTL_ENDPOINTS
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
    #[command(subcommand)]
    pub action: Option<DevAction>,
}

impl Dev {
    /// Whether the cluster exists only for one command.
    fn is_throwaway(&self) -> bool {
        !self.command.is_empty() && self.data.is_none()
    }
}

#[derive(Subcommand, Clone, Debug)]
pub enum DevAction {
    /// Crash, stop, restart, pause, resume or partition members of a running `ios dev`, or heal its partitions
    ///
    /// Name a member as n0, n1 and so on, or as `leader`, `follower` or `all`. In a partition, `rest` means all other
    /// members. With `for=TIME`, the fault ends automatically after that time. You can also type the same commands into
    /// the terminal in which `ios dev` runs.
    #[command(before_help = "Examples:\n  ios dev fault crash leader for=2s\n  ios dev fault pause n1\n  \
                             ios dev fault 'partition leader | rest'\n  ios dev fault heal")]
    Fault {
        /// The fault to inject, such as `crash leader`. The syntax is the same as in the simulator's scenarios
        #[arg(required = true)]
        words: Vec<String>,
        /// The control socket of `ios dev`. Needed only if several instances of `ios dev` are running
        #[arg(long, value_name = "PATH", env = control::SOCKET_VARIABLE)]
        socket: Option<PathBuf>,
    },
    /// Remove the directory of the parent process when that is killed
    #[command(hide = true)]
    Janitor,
}

struct DevCluster {
    nodes: u8,
    base_port: u16,
    /// The text of the configuration file without its `[[member]]` tables.
    settings: String,
    /// The command line that starts this cluster, without `--data`.
    command: String,
    addresses: Vec<Addresses>,
    _reserved: ReservedPorts,
    has_tls: bool,
}

impl DevCluster {
    fn new(global: &Global, dev: &Dev) -> Result<Self, CommandError> {
        let (mut settings, member_count) = match &global.config {
            Some(path) => ClusterFile::text_without_members(path)?,
            None if dev.is_throwaway() => (SMALL_SEGMENTS.to_owned(), 3),
            None => (String::new(), 3),
        };
        let nodes = dev.nodes.unwrap_or(u8::try_from(member_count).expect("no file has so many members"));
        if u16::from(nodes) > PEER_PORT_OFFSET {
            let message =
                format!("a local cluster has at most {PEER_PORT_OFFSET} members, not {nodes}; choose fewer with -n");
            return Err(CommandError::new(Exit::Usage, message));
        }
        let base_port = dev.base_port.unwrap_or(iosdb_config::CLIENT_PORT);
        if base_port.checked_add(HTTP_PORT_OFFSET + u16::from(nodes)).is_none() {
            let message =
                format!("base port {base_port} is too high for {nodes} members; choose a lower one with --base-port");
            return Err(CommandError::new(Exit::Usage, message));
        }
        let mut command = format!("{} dev -n {nodes}", quoted(&shell_commands::program()));
        if base_port != iosdb_config::CLIENT_PORT {
            command += &format!(" --base-port {base_port}");
        }
        if let Some(config) = &global.config {
            let config = std::path::absolute(config).unwrap_or(config.clone());
            command += &format!(" --config {}", quoted(&config.display().to_string()));
        }
        if dev.tls {
            command += " --tls";
            settings += &certificates::tls_table(Path::new(certificates::DIRECTORY));
        }
        let addresses = Vec::new();
        let _reserved = ReservedPorts::default();
        let mut cluster = Self { nodes, base_port, settings, command, addresses, _reserved, has_tls: dev.tls };
        if dev.is_throwaway() && dev.base_port.is_none() {
            (cluster.addresses, cluster._reserved) = Addresses::reserve(nodes)?;
        } else {
            cluster.check_ports(dev.data.is_some())?;
            cluster.addresses = cluster.fixed_addresses();
        }
        Ok(cluster)
    }

    /// All ports that the members use if `base` is the first client port.
    fn ports(&self, base: u16) -> impl Iterator<Item = u16> {
        let nodes = u16::from(self.nodes);
        let etcd = (!self.has_default_ports()).then_some(ETCD_PORT_OFFSET);
        let offsets = [0, PEER_PORT_OFFSET, HTTP_PORT_OFFSET].into_iter().chain(etcd);
        offsets.flat_map(move |offset| base + offset..base + offset + nodes)
    }

    fn has_default_ports(&self) -> bool {
        self.base_port == iosdb_config::CLIENT_PORT
    }

    fn fixed_addresses(&self) -> Vec<Addresses> {
        let nodes = usize::from(self.nodes);
        let etcd_ports: Vec<u16> = match self.has_default_ports() {
            true => (iosdb_config::ETCD_PORT..).filter(is_port_free).take(nodes).collect(),
            false => (self.base_port + ETCD_PORT_OFFSET..).take(nodes).collect(),
        };
        let member = |(client, etcd)| {
            let ports = [client + PEER_PORT_OFFSET, client, client + HTTP_PORT_OFFSET, etcd];
            let [peer, client, http, etcd] = ports.map(|port| (Ipv4Addr::LOCALHOST, port).into());
            Addresses { peer, client, http, etcd }
        };
        (self.base_port..).zip(etcd_ports).map(member).collect()
    }

    /// Fails if another process uses one of the ports. The error suggests free ports, but only without `--data`,
    /// because a cluster with existing data cannot change its ports.
    fn check_ports(&self, has_data: bool) -> Result<(), CommandError> {
        let Some(taken) = self.ports(self.base_port).find(|port| !is_port_free(port)) else { return Ok(()) };
        let mut message = format!(
            "port {taken} of this machine is in use, perhaps by another `ios dev`. Stop that process; to find it: {}",
            shell_commands::find_listener_command(taken)
        );
        let max_base = u16::MAX - HTTP_PORT_OFFSET - u16::from(self.nodes);
        let mut other_bases = (self.base_port..max_base).step_by(100).skip(1);
        if !has_data && let Some(other) = other_bases.find(|base| self.ports(*base).all(|port| is_port_free(&port))) {
            message += &format!(
                ". Or use other ports: {} dev -n {} --base-port {other}",
                shell_commands::program(),
                self.nodes
            );
        }
        Err(CommandError::new(Exit::Usage, message))
    }
}

fn is_port_free(port: &u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()
}

pub fn run(global: &Global, dev: &Dev) -> Result<Exit, CommandError> {
    match &dev.action {
        Some(DevAction::Fault { words, socket }) => return control::send_fault_command(socket.as_deref(), words),
        Some(DevAction::Janitor) => return scratch::run_janitor(),
        None => {}
    }
    let cluster = DevCluster::new(global, dev)?;
    let faults = Faults::new(&dev.faults, cluster.nodes)?;
    let policy = TerminationPolicy { grace: GRACE_MAX, allows_daemons: false };
    let launcher = (!dev.command.is_empty()).then(|| Launcher::new(global, &dev.command, policy)).transpose()?;
    let events = Events::new()?;
    let data = dev.data.as_deref().map(create_data_directory).transpose()?;
    let scratch = ScratchDirectory::create()?;
    let root = data.as_ref().unwrap_or(&scratch.path);
    let mut run = Run { global, dev, cluster: &cluster, root, scratch: &scratch.path, members: None, faults };
    let code = run.supervise(launcher.as_ref(), &events);
    run.shut_down();
    drop(scratch);
    match code? {
        0 => Ok(Exit::Ok),
        // The code of the user's command may be any number.
        code => nonblocking_output::exit(code),
    }
}

fn create_data_directory(data: &Path) -> Result<PathBuf, CommandError> {
    // Root must not run a cluster in another user's directory: the members get their data and settings by paths in it,
    // which its owner could redirect.
    if let Some(owner) = Owner::to_preserve_as_root(data) {
        let command = shell_commands::command_as_user(owner, &shell_commands::own_command());
        let message = format!("directory {} belongs to {owner}. Run this as that user: {command}", data.display());
        return Err(CommandError::new(Exit::Usage, message));
    }
    let to_error = |error| CommandError::system(&format!("make {}", data.display()), error);
    fs::create_dir_all(data).map_err(to_error)?;
    std::path::absolute(data).map_err(to_error)
}

struct Run<'a> {
    global: &'a Global,
    dev: &'a Dev,
    cluster: &'a DevCluster,
    /// The directory with the configuration and the data.
    root: &'a Path,
    scratch: &'a Path,
    members: Option<Members>,
    faults: Option<Faults>,
}

impl Run<'_> {
    /// Starts the members, and returns the exit code.
    fn supervise(&mut self, launcher: Option<&Launcher>, events: &Events) -> Result<i32, CommandError> {
        let mut local = LocalCluster::new(&own_path()?, self.root);
        let config = local.config();
        write_config(self.cluster, &config)?;
        self.cluster.addresses.iter().for_each(|member| _ = local.add(member.client));
        let client_files = self.cluster.has_tls.then(|| make_certificates(&config)).transpose()?;
        if let Some([ca, certificate, key]) = &client_files {
            let tls = Tls::with_certificate(ca, certificate, key);
            local.set_tls(Some(&tls.map_err(|error| CommandError::system("use a certificate", error))?));
        }
        let control = &ControlSocket::listen(self.scratch, launcher.is_some())?;
        let _socket_link = if self.dev.data.is_some() { control.link_from(self.root) } else { None };
        let log = self.global.log.as_deref().unwrap_or("info").to_owned();
        let peers = self.cluster.addresses.iter().map(|member| member.peer).collect();
        let member_options = MemberOptions {
            log,
            socket: control.path.clone(),
            faults: self.faults.as_ref().and_then(Faults::variable_value),
            shares_terminal: launcher.is_none(),
            has_stop_signal: events.has_stop_signal.clone(),
        };
        let members = self.members.insert(Members::start(local, peers, member_options)?);
        self.faults.iter_mut().try_for_each(|faults| faults.open_logs(&members.cluster))?;
        let mut supervisor = Supervisor { started_at: None, members, control, events, faults: self.faults.as_mut() };
        let local = &supervisor.members.cluster;
        let Some(launcher) = launcher else {
            print_cluster_info(self.cluster, local, self.dev.data.is_none(), client_files.as_ref())?;
            return supervisor.run_until_signal();
        };
        let endpoints = OsString::from(local.endpoints().join(","));
        let mut variables = vec![
            ("IOS_ENDPOINTS", endpoints.clone()),
            ("ETCDCTL_ENDPOINTS", endpoints),
            ("IOS_CONFIG", config.into()),
            (control::SOCKET_VARIABLE, control.path.clone().into()),
        ];
        for names in [["IOS_CACERT", "IOS_CERT", "IOS_CERT_KEY"], ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"]] {
            // An inherited variable is overridden even with an empty value, so that the command does not use the TLS
            // files of another cluster.
            let files = names.into_iter().zip(client_files.clone().unwrap_or_default().map(OsString::from));
            variables.extend(files.filter(|(name, file)| !file.is_empty() || std::env::var_os(name).is_some()));
        }
        supervisor.run_command(launcher, &variables)
    }

    /// Stops all members, and removes the temporary directory unless somebody may need the data in it.
    fn shut_down(&mut self) {
        let is_temporary = self.dev.data.is_none();
        let has_no_command = self.dev.command.is_empty();
        let has_started = self.members.is_some();
        // The members of a throwaway cluster are just dropped, which kills them. That is faster than a clean stop, and
        // their data is deleted anyway.
        let first_failed = self.members.take().filter(|_| !self.dev.is_throwaway()).and_then(|mut members| {
            members.stop();
            members.first_failed
        });
        let root = quoted(&self.root.display().to_string());
        let restart_hint = format!("to start the cluster again:  {} --data {root}", self.cluster.command);
        // The locks keep members from starting while their data is being deleted.
        let outcome = match (&scratch::lock_member_directories(self.scratch), first_failed.filter(|_| is_temporary)) {
            (Err(DirectoryError::Locked { path, .. }), _) => {
                let member = path.file_name().unwrap_or_default().display();
                Err(format!("{member} was restarted by hand and is still running, so the data is kept in {root}"))
            }
            (Err(error), _) => Err(error.to_string()),
            (Ok(_), Some(id)) => Err(format!(
                "n{id} did not stop cleanly, so the data is kept\n{restart_hint}\nto delete the data:  rm -r {root}"
            )),
            (Ok(_), None) => fs::remove_dir_all(self.scratch)
                .map_err(|error| format!("{} cannot be deleted: {error}", self.scratch.display())),
        };
        match outcome {
            Err(reason) => print_notice(format_args!("stopped; {reason}")),
            Ok(()) if !has_started || !has_no_command => {}
            Ok(()) if is_temporary => print_notice("stopped; the temporary data is removed"),
            Ok(()) => print_notice(format_args!("stopped; {restart_hint}")),
        }
    }
}

/// Issues certificates for the members in `config`, reusing the CAs of an earlier run if present. Returns the paths of
/// the files that a client needs: the CA certificate, the client certificate and its key.
fn make_certificates(config: &Path) -> Result<[PathBuf; 3], CommandError> {
    let directory = config.with_file_name(certificates::DIRECTORY);
    let authority = if directory.exists() { Authority::open(&directory) } else { Authority::create(&directory) }?;
    for member in &ClusterFile::load(config)?.members {
        authority.issue_member(member.id, &certificates::Hosts::of(member), certificates::DEFAULT_DAYS)?;
    }
    authority.issue_user(certificates::FIRST_USER, certificates::DEFAULT_DAYS)
}

/// Writes `ios.toml`. If the file exists, the run resumes an earlier cluster, so the file must match `cluster`.
fn write_config(cluster: &DevCluster, path: &Path) -> Result<(), CommandError> {
    let text = configuration(&cluster.settings, &cluster.addresses);
    ClusterFile::parse(&path.display().to_string(), &text)?;
    // The comparison with an existing file ignores the etcd ports, because they depend on which ports are free.
    let without_etcd = |text: &str| {
        text.lines().filter(|line| !line.is_empty() && !line.starts_with("etcd = ")).collect::<Vec<_>>().join("\n")
    };
    let write =
        |text| fs::write(path, text).map_err(|error| CommandError::system(&format!("write {}", path.display()), error));
    match fs::read_to_string(path) {
        Ok(existing) if existing == text => Ok(()),
        Ok(existing) if without_etcd(&existing) == without_etcd(&text) => write(text),
        Ok(_) => Err(CommandError::new(
            Exit::Usage,
            format!(
                "{} does not match the requested cluster of {} members with base port {}. Use the options that this \
                 directory was created with, or choose another directory with --data",
                path.display(),
                cluster.nodes,
                cluster.base_port
            ),
        )),
        Err(error) if error.kind() == ErrorKind::NotFound => write(text),
        Err(error) => Err(CommandError::system(&format!("read {}", path.display()), error)),
    }
}

/// Prints the addresses of the members, and the commands for using the cluster.
fn print_cluster_info(
    cluster: &DevCluster,
    members: &LocalCluster,
    is_temporary: bool,
    client_files: Option<&[PathBuf; 3]>,
) -> Result<(), CommandError> {
    print_line(format_args!("cluster of {} in {}; press Ctrl-C to stop it", cluster.nodes, members.root().display()))?;
    for member in members.members() {
        print_line(format_args!("  n{}  {}  pid {}", member.id, member.client, Pid::as_raw(member.pid())))?;
    }
    print_line("ios, etcdctl and curl can connect to any of these addresses")?;
    if is_temporary {
        print_line(format_args!(
            "the data is temporary, and is deleted when the cluster stops. To keep it:  {} --data DIR",
            cluster.command
        ))?;
    }
    if let Some(files) = client_files {
        print_line(format_args!("before any ios command, run:  {}", certificates::export_command(files)))?;
    }
    let config = quoted(&members.config().display().to_string());
    if let Some(other) = crate::options::system_config() {
        let other = other.display();
        print_line(format_args!("commands use {other} by default, so first run:  export IOS_CONFIG={config}"))?;
    }
    print_line(format_args!("interactive client:  ios --config {config}"))?;
    print_line(format_args!("state of the members:  ios status --config {config}"))?;
    let paths = client_files.into_iter().flatten().map(|path| quoted(&path.display().to_string()));
    let names = ["CACERT", "CERT", "KEY"].into_iter();
    let variables: String = names.zip(paths).map(|(name, path)| format!(" ETCDCTL_{name}={path}")).collect();
    let endpoints = members.endpoints().join(",");
    if cluster.has_default_ports() && cluster.addresses[0].etcd.port() != iosdb_config::ETCD_PORT {
        print_line(format_args!(
            "port {} is in use, so etcd clients need the variables on the next line",
            iosdb_config::ETCD_PORT
        ))?;
    }
    print_line(format_args!("for etcd clients:  export ETCDCTL_API=3 ETCDCTL_ENDPOINTS={endpoints}{variables}"))?;
    let scheme = if cluster.has_tls { "https" } else { "http" };
    print_line(format_args!("web console:  {scheme}://127.0.0.1:{}/ui/", cluster.base_port))?;
    print_line(
        "to inject a fault, type it here or after `ios dev fault`:  crash leader for=2s, pause n1, partition leader \
         | rest, heal",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_etcd_ports_are_added_and_another_clusters_config_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ios.toml");
        let dev = |nodes: u8| {
            let settings = String::new();
            let command = String::new();
            let addresses = Vec::new();
            let _reserved = ReservedPorts::default();
            let cluster =
                DevCluster { nodes, base_port: 9000, settings, command, addresses, _reserved, has_tls: false };
            DevCluster { addresses: cluster.fixed_addresses(), ..cluster }
        };
        write_config(&dev(2), &path).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        let old_lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("etcd")).collect();
        fs::write(&path, old_lines.join("\n") + "\n").unwrap();
        write_config(&dev(2), &path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert!(write_config(&dev(3), &path).unwrap_err().to_string().contains("requested cluster of 3 members"));
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
    }
}
