//! `ios dev`: runs a whole cluster on this machine, for development and tests.
//!
//! Every member is a separate process, so users can kill one and watch the others. All members stop when `ios dev`
//! ends.

use crate::{
    children::program::own_path,
    exit::{CommandError, Exit},
    options::Global,
    process::{
        output::{line, notice},
        signals, temp_dir,
    },
    security::certificates::{self, Authority},
};
use clap::Args;
use iosdb_client::{
    Tls,
    driver::{Target, ask_status},
};
use iosdb_config::{
    ClusterFile, Listen,
    shell_commands::{self, quoted},
};
use iosdb_core::{NodeId, Span};
use iosdb_harness::{LocalCluster, MemberProcess, describe_exit};
use iosdb_operator::serve_command::ServeCommand;
use iosdb_server::{Directory, DirectoryError, Owner};
use rustix::process::Pid;
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// Interval between checks for members that have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The offset from a member's client port to its peer port, as in the default configuration.
const PEER_PORT_OFFSET: u16 = iosdb_config::PEER_PORT - iosdb_config::CLIENT_PORT;
/// The offset from a member's client port to its HTTP port.
const HTTP_PORT_OFFSET: u16 = iosdb_config::HTTP_PORT - iosdb_config::CLIENT_PORT;
/// The offset from a member's client port to its etcd port. It applies only with a non-default `--base-port`. With the
/// default base port, the etcd ports are the first free ports from 2379 on.
const ETCD_PORT_OFFSET: u16 = 2 * PEER_PORT_OFFSET;

#[derive(Args, Clone, Debug)]
pub struct Dev {
    /// Number of members [default: 3, or as many as in the --config file, whose other settings apply too]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=10))]
    pub nodes: Option<u8>,
    /// Client port of the first member. Peer ports begin 10 above it, and HTTP ports 4265 above it
    #[arg(long, value_name = "PORT", default_value_t = iosdb_config::CLIENT_PORT)]
    pub base_port: u16,
    /// Keep the data in this directory. Without it, data is temporary and removed at the end
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Make certificates, and require TLS with these certificates on every port
    #[arg(long)]
    pub tls: bool,
}

struct DevCluster {
    nodes: u8,
    base_port: u16,
    /// The text of the configuration file without its `[[member]]` tables.
    settings: String,
    /// The command line that starts this cluster, without `--data`.
    command: String,
    /// The etcd port of each member.
    etcd_ports: Vec<u16>,
    has_tls: bool,
}

impl DevCluster {
    fn new(global: &Global, dev: &Dev) -> Result<Self, CommandError> {
        let (mut settings, member_count) = match &global.config {
            Some(path) => ClusterFile::without_members(path)?,
            None => (String::new(), 3),
        };
        let nodes = dev.nodes.unwrap_or(u8::try_from(member_count).expect("no file has so many members"));
        if u16::from(nodes) > PEER_PORT_OFFSET {
            let why =
                format!("a local cluster has at most {PEER_PORT_OFFSET} members, not {nodes}; choose fewer with -n");
            return Err(CommandError::new(Exit::Usage, why));
        }
        if dev.base_port.checked_add(HTTP_PORT_OFFSET + u16::from(nodes)).is_none() {
            let why = format!(
                "base port {} is too high for {nodes} members; choose a lower one with --base-port",
                dev.base_port
            );
            return Err(CommandError::new(Exit::Usage, why));
        }
        let mut command = format!("{} dev -n {nodes}", quoted(&shell_commands::program()));
        if dev.base_port != iosdb_config::CLIENT_PORT {
            command += &format!(" --base-port {}", dev.base_port);
        }
        if let Some(config) = &global.config {
            let config = std::path::absolute(config).unwrap_or(config.clone());
            command += &format!(" --config {}", quoted(&config.display().to_string()));
        }
        if dev.tls {
            command += " --tls";
            settings += &certificates::tls_table(Path::new(certificates::DIRECTORY));
        }
        Ok(Self { nodes, base_port: dev.base_port, settings, command, etcd_ports: Vec::new(), has_tls: dev.tls })
    }

    /// All ports that the members use if `base` is the first client port.
    fn ports(&self, base: u16) -> impl Iterator<Item = u16> {
        let nodes = u16::from(self.nodes);
        let etcd = Some(ETCD_PORT_OFFSET).filter(|_| !self.has_default_ports());
        let offsets = [0, PEER_PORT_OFFSET, HTTP_PORT_OFFSET].into_iter().chain(etcd);
        offsets.flat_map(move |offset| base + offset..base + offset + nodes)
    }

    fn has_default_ports(&self) -> bool {
        self.base_port == iosdb_config::CLIENT_PORT
    }

    /// Chooses the etcd port of each member.
    fn choose_etcd_ports(&mut self) {
        let nodes = usize::from(self.nodes);
        self.etcd_ports = match self.has_default_ports() {
            true => (iosdb_config::ETCD_PORT..).filter(is_free).take(nodes).collect(),
            false => (self.base_port + ETCD_PORT_OFFSET..).take(nodes).collect(),
        };
    }

    /// Fails if another process uses one of the ports. The error suggests free ports, but only without `--data`,
    /// because a cluster with existing data cannot change its ports.
    fn check_ports(&self, has_data: bool) -> Result<(), CommandError> {
        let Some(taken) = self.ports(self.base_port).find(|port| !is_free(port)) else { return Ok(()) };
        let mut why = format!(
            "port {taken} of this machine is in use, perhaps by another `ios dev`. Stop that process; to find it: {}",
            shell_commands::find_listener(taken)
        );
        let max_base = u16::MAX - HTTP_PORT_OFFSET - u16::from(self.nodes);
        let mut other_bases = (self.base_port..max_base).step_by(100).skip(1);
        if !has_data && let Some(other) = other_bases.find(|base| self.ports(*base).all(|port| is_free(&port))) {
            why += &format!(
                ". Or use other ports: {} dev -n {} --base-port {other}",
                shell_commands::program(),
                self.nodes
            );
        }
        Err(CommandError::new(Exit::Usage, why))
    }
}

fn is_free(port: &u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()
}

pub fn run(global: &Global, dev: &Dev) -> Result<Exit, CommandError> {
    let mut cluster = DevCluster::new(global, dev)?;
    cluster.check_ports(dev.data.is_some())?;
    cluster.choose_etcd_ports();
    let program = own_path()?;
    // Signal handlers are installed first, so that Ctrl-C cannot leave the temporary directory behind.
    let stop = signals::stop_flag()?;
    let root = match &dev.data {
        Some(data) => {
            // The members get their directories and settings by paths in there, which its owner could redirect.
            if let Some(owner) = Owner::to_preserve_as_root(data) {
                let command = shell_commands::as_user(owner, &shell_commands::own_command());
                let why = format!("directory {} belongs to {owner}. Run this as that user: {command}", data.display());
                return Err(CommandError::new(Exit::Usage, why));
            }
            let failed = |error| CommandError::system(&format!("make {}", data.display()), error);
            fs::create_dir_all(data).map_err(failed)?;
            std::path::absolute(data).map_err(failed)?
        }
        None => temp_dir::create(&std::env::temp_dir(), "ios-dev")?,
    };
    let local_cluster = LocalCluster::new(&program, &root);
    let mut members = DevMembers {
        local_cluster,
        is_temporary: dev.data.is_none(),
        restart_commands: Vec::new(),
        first_crashed_id: None,
    };
    let outcome = run_cluster(global, &cluster, &mut members, &stop);
    members.shut_down(&cluster);
    outcome
}

fn run_cluster(
    global: &Global,
    cluster: &DevCluster,
    members: &mut DevMembers,
    stop: &AtomicBool,
) -> Result<Exit, CommandError> {
    let config = members.local_cluster.config();
    write_config(cluster, &config)?;
    let client_files = cluster.has_tls.then(|| make_certificates(&config)).transpose()?;
    for id in 0..cluster.nodes {
        members.start(global, (Ipv4Addr::LOCALHOST, cluster.base_port + u16::from(id)).into())?;
    }
    if let Some([ca, certificate, key]) = &client_files {
        let tls = Tls::with_certificate(ca, certificate, key);
        members.local_cluster.set_tls(Some(&tls.map_err(|error| CommandError::system("use a certificate", error))?));
    }
    announce(cluster, members, &config, client_files.as_ref())?;
    supervise(members, stop)
}

/// Issues certificates for the members in `config`, reusing the CAs of an earlier run if present. Returns the paths of
/// the files that a client needs: the CA certificate, the client certificate and its key.
fn make_certificates(config: &Path) -> Result<[PathBuf; 3], CommandError> {
    let directory = config.with_file_name(certificates::DIRECTORY);
    let authority = if directory.exists() { Authority::open(&directory) } else { Authority::create(&directory) }?;
    for member in &ClusterFile::load(config)?.members {
        authority.issue_member(member.id, &certificates::Hosts::of(member), certificates::DAYS)?;
    }
    authority.issue_user(certificates::FIRST_USER, certificates::DAYS)
}

/// Writes `ios.toml`. If the file exists, the run resumes an earlier cluster, so the file must match `cluster`.
fn write_config(cluster: &DevCluster, path: &Path) -> Result<(), CommandError> {
    let mut text = cluster.settings.clone();
    if !text.is_empty() {
        text.push('\n');
    }
    for (id, etcd) in (0..).zip(&cluster.etcd_ports) {
        let client = cluster.base_port + id;
        let (peer, http) = (client + PEER_PORT_OFFSET, client + HTTP_PORT_OFFSET);
        text.push_str(&format!(
            "[[member]]\nid = {id}\npeer = \"127.0.0.1:{peer}\"\nclient = \"127.0.0.1:{client}\"\n\
             http = \"127.0.0.1:{http}\"\netcd = \"127.0.0.1:{etcd}\"\n\n"
        ));
    }
    ClusterFile::parse(&path.display().to_string(), &text)?;
    // The comparison with an existing file ignores the etcd ports, because they depend on which ports are free.
    let without_etcd =
        |text: &str| text.lines().filter(|line| !line.starts_with("etcd = ")).collect::<Vec<_>>().join("\n");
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
        Err(_) => write(text),
    }
}

struct DevMembers {
    local_cluster: LocalCluster,
    /// Whether the directory was created for this run only.
    is_temporary: bool,
    /// The shell command that starts each member again.
    restart_commands: Vec<String>,
    /// The first member that was killed, or that stopped because of an error.
    first_crashed_id: Option<u8>,
}

impl DevMembers {
    /// Starts the member with the next id.
    fn start(&mut self, global: &Global, client: SocketAddr) -> Result<(), CommandError> {
        let member = self.local_cluster.add(client);
        let (level, listen) = (global.log.as_deref().unwrap_or("info"), Listen::default());
        let (id, config, data) = (NodeId(member.id), Some(&*member.config), &member.data);
        let restart = ServeCommand { id, config, data, listen: &listen, log: Some(level) }.text().ok_or_else(|| {
            let why =
                format!("the path {} has unprintable characters; choose another directory with --data", data.display());
            CommandError::new(Exit::Usage, why)
        })?;
        // The member stays in this process group, so that Ctrl-Z pauses the whole cluster.
        member.spawn(member.serve_command().args(["--init", "--log", level]))?;
        self.restart_commands.push(restart);
        Ok(())
    }

    /// Prints a notice for each member that has exited since the last call.
    fn report_exits(&mut self) {
        for (id, restart) in (0..).zip(&self.restart_commands) {
            let member = self.local_cluster.get_mut(id);
            let Some(status) = member.exit_status() else { continue };
            self.first_crashed_id = self.first_crashed_id.or((!status.success()).then_some(id));
            notice(format_args!(
                "n{id} has stopped ({}); its log is {}",
                describe_exit(status),
                member.log_file.display()
            ));
            if status.code().is_some_and(|code| code != 0) {
                notice(format_args!("  {}", member.last_log_line()));
            }
            notice(format_args!("to start it again, run in another terminal:\n  {restart}"));
        }
    }

    /// The members that were started.
    fn started(&self) -> &[MemberProcess] {
        &self.local_cluster.members()[..self.restart_commands.len()]
    }

    /// Stops all members. Then removes the directory if it is temporary, unless a member crashed or is still running.
    fn shut_down(&mut self, cluster: &DevCluster) {
        for id in self.local_cluster.ids() {
            let has_failed = self.local_cluster.get_mut(id).stop().is_some_and(|status| !status.success());
            self.first_crashed_id = self.first_crashed_id.or(has_failed.then_some(id));
        }
        let root = quoted(&self.local_cluster.root().display().to_string());
        match self.remove_temporary_data() {
            _ if self.started().is_empty() => {}
            Ok(true) => notice("stopped; the temporary data is removed"),
            Ok(false) => {
                notice(format_args!("stopped; to start the cluster again:  {} --data {root}", cluster.command))
            }
            Err(why) => notice(format_args!(
                "stopped; {why}, so the data is kept\nto start the cluster again:  {} --data {root}\n\
                 to delete the data:  rm -r {root}",
                cluster.command
            )),
        }
    }

    /// Removes the directory if it is temporary, and returns whether it did. The error explains why a temporary
    /// directory had to be kept.
    fn remove_temporary_data(&self) -> Result<bool, String> {
        if !self.is_temporary {
            return Ok(false);
        }
        if let Some(id) = self.first_crashed_id {
            return Err(format!("n{id} did not stop cleanly"));
        }
        // A member that was restarted by hand holds the lock of its directory. The locks taken here keep members from
        // starting while their data is being deleted.
        let mut locks = Vec::new();
        for member in self.started() {
            match Directory::lock_for_removal(&member.data) {
                Ok(directory) => locks.push(directory),
                Err(DirectoryError::Locked { .. }) => {
                    return Err(format!("n{} was restarted by hand and is still running", member.id));
                }
                Err(error) => return Err(error.to_string()),
            }
        }
        fs::remove_dir_all(self.local_cluster.root())
            .map_err(|error| format!("the data cannot be deleted: {error}"))?;
        Ok(true)
    }
}

/// Prints the addresses of the members, and the commands for using the cluster.
fn announce(
    cluster: &DevCluster,
    members: &DevMembers,
    config: &Path,
    client_files: Option<&[PathBuf; 3]>,
) -> Result<(), CommandError> {
    line(format_args!(
        "cluster of {} in {}; press Ctrl-C to stop it",
        cluster.nodes,
        members.local_cluster.root().display()
    ))?;
    for member in members.started() {
        line(format_args!("  n{}  {}  pid {}", member.id, member.client, Pid::as_raw(member.pid())))?;
    }
    line("ios, etcdctl and curl all work at each of these addresses")?;
    if members.is_temporary {
        line(format_args!(
            "the data is temporary and removed at the end. To keep it:  {} --data DIR",
            cluster.command
        ))?;
    }
    if let Some(files) = client_files {
        line(format_args!("before any ios command, run:  {}", certificates::export_command(files)))?;
    }
    let config = quoted(&config.display().to_string());
    if let Some(other) = crate::options::system_config() {
        let other = other.display();
        line(format_args!("commands use {other} by default, so first run:  export IOS_CONFIG={config}"))?;
    }
    line(format_args!("interactive client:  ios --config {config}"))?;
    line(format_args!("state of the members:  ios status --config {config}"))?;
    let paths = client_files.into_iter().flatten().map(|path| quoted(&path.display().to_string()));
    let names = ["CACERT", "CERT", "KEY"].into_iter();
    let variables: String = names.zip(paths).map(|(name, path)| format!(" ETCDCTL_{name}={path}")).collect();
    let endpoints = Vec::from_iter(members.started().iter().map(|member| member.client.to_string())).join(",");
    if cluster.has_default_ports() && cluster.etcd_ports.first() != Some(&iosdb_config::ETCD_PORT) {
        line(format_args!("port {} is in use, so clients of etcd need the next line", iosdb_config::ETCD_PORT))?;
    }
    line(format_args!("for clients of etcd:  export ETCDCTL_API=3 ETCDCTL_ENDPOINTS={endpoints}{variables}"))?;
    let scheme = if cluster.has_tls { "https" } else { "http" };
    line(format_args!("web console:  {scheme}://127.0.0.1:{}/ui/", cluster.base_port))
}

/// Whether a member is running, but denies the status request for lack of credentials.
fn requires_credentials(member: &MemberProcess) -> bool {
    let target = Target { address: member.client.into(), tls: member.tls.clone() };
    ask_status(target, Span::millis(500)).is_err_and(|error| error.is_denial())
}

/// Reports each member that exits, until `stop` is set or all members have exited.
fn supervise(members: &mut DevMembers, stop: &AtomicBool) -> Result<Exit, CommandError> {
    let mut ready = false;
    while !stop.load(Ordering::Acquire) {
        members.report_exits();
        if members.started().iter().all(|member| member.pid().is_none()) {
            notice("all members have stopped");
            return Ok(Exit::Error);
        }
        if !ready && let Some(leader) = members.local_cluster.leader() {
            ready = true;
            line(format_args!("ready: n{leader} leads"))?;
        } else if !ready && members.started().iter().all(requires_credentials) {
            ready = true;
            line("ready: authentication is on. To wait for a leader:  ios health --wait --user NAME")?;
        }
        #[expect(clippy::disallowed_methods, reason = "other processes can only be polled")]
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_etcd_ports_are_added_and_another_clusters_config_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ios.toml");
        let dev = |nodes: u8| {
            let (settings, command, etcd_ports) = (String::new(), String::new(), (7000..).take(nodes.into()).collect());
            DevCluster { nodes, base_port: 9000, settings, command, etcd_ports, has_tls: false }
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
