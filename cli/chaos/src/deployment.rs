//! A cluster as `docs/start/three-machines.md` sets it up, with worker threads and an archive. All members have the
//! same `ios.toml`. The operator's commands run on the [router](crate::hosts), in the directory of the run.

use crate::{
    access::{APP_PASSWORD, APP_USER, GUEST_CERTIFICATE_NAME, Secrets, TOKEN_USER},
    arguments::ChaosOptions,
    files::write,
    hosts::{Host, enter_router},
    outcome::{RunError, ensure, system_error, violation},
};
use iosdb::{options::ios_variable_names, own_path};
use iosdb_harness::{LocalCluster, MemberProcess, describe_exit, relay::Relay};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::File,
    io::{self, Write},
    os::unix::{fs::symlink, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    sync::{Arc, atomic::Ordering},
};

pub const PEER_PORT: u16 = 8090;
pub const CLIENT_PORT: u16 = 8080;
/// The last byte of the spare host's address. Its connections bypass the relay, which identifies members by their
/// hosts.
const SPARE_HOST: u8 = 100;
/// The environment variables for the files of [`Secrets::tls_files`], in the same order.
const TLS_VARIABLES: [&str; 3] = ["IOS_CACERT", "IOS_CERT", "IOS_CERT_KEY"];
/// The segments are so small that even a slow load fills them. The scrubber is fast enough to check each file before
/// the file is removed.
const SETTINGS: &str = "\
[node]
disk = \"1GiB\"
participant_read = true
threads = 2
snapshot_interval = 1000
scrub_pause = \"50ms\"

[journal]
segment_bytes = 1048576
segment_records = 256
";
/// A soak uses the default settings, except for this one, which the load needs.
const SOAK_SETTINGS: &str = "[node]\nparticipant_read = true\n";

#[derive(Debug)]
pub struct Deployment {
    root: PathBuf,
    is_soak: bool,
    pub secrets: Secrets,
    /// One host for each member, followed by the spare host.
    hosts: Vec<Host>,
    /// The `[tls]` table that `ios tls init` has printed.
    tls_table: String,
    /// The process of `ios backup --follow`. It is killed when the thread that started it exits.
    archiver: Option<Child>,
}

impl Deployment {
    /// Sets up and starts the cluster. Returns once it is healthy, has its users, and the archiver is started.
    pub fn start(root: &Path, chaos: &ChaosOptions, seed: u64) -> Result<(LocalCluster, Relay, Self), RunError> {
        let nodes = chaos.nodes;
        let is_soak = chaos.soak;
        let hosts = enter_router(PEER_PORT).and_then(|()| (1..=nodes).chain([SPARE_HOST]).map(Host::new).collect());
        let action = "make network namespaces (--deployed needs root, util-linux and iproute2)";
        let hosts: Vec<Host> = hosts.map_err(|error| system_error(action, error))?;
        let peers: Vec<_> = hosts[..nodes.into()].iter().map(|host| (host.address, PEER_PORT).into()).collect();
        let relay = Relay::intercept(&peers, seed).map_err(|error| system_error("start the relay", error))?;
        symlink(own_path()?, root.join("ios")).map_err(|error| system_error("link to this program", error))?;
        let secrets = Secrets { directory: root.join("tls"), password_changes: Arc::default() };
        let mut deployment =
            Self { root: root.to_owned(), is_soak, secrets, hosts, tls_table: String::new(), archiver: None };
        deployment.configure(nodes)?;
        deployment.tls_table = deployment.ios("tls init")?;
        deployment.configure(nodes)?;
        deployment.issue_certificates("tls")?;
        let mut members = LocalCluster::new(&chaos.first_binary()?, root);
        for host in &deployment.hosts[..nodes.into()] {
            let member = members.add((host.address, CLIENT_PORT).into());
            deployment.assign_host(member, host);
            member.format()?;
        }
        members.set_tls(Some(&deployment.secrets.tls("root")?));
        members.start()?;
        deployment.ios("health --wait")?;
        deployment.add_users()?;
        deployment.start_archiver()?;
        Ok((members, relay, deployment))
    }

    /// Writes `ios.toml`, with a member on each of the first hosts.
    pub fn configure(&self, member_count: u8) -> Result<(), RunError> {
        let tables = (0..member_count).zip(&self.hosts).map(|(id, Host { address, .. })| {
            format!("\n[[member]]\nid = {id}\npeer = \"{address}:{PEER_PORT}\"\nclient = \"{address}:{CLIENT_PORT}\"\n")
        });
        let settings = if self.is_soak { SOAK_SETTINGS } else { SETTINGS };
        write(&self.root.join("ios.toml"), [settings, &String::from_iter(tables), &self.tls_table].concat())
    }

    /// Issues the certificates of all clients with the authority in `directory`.
    pub fn issue_certificates(&self, directory: &str) -> Result<(), RunError> {
        let mut users = self.member_users().chain(["backup", APP_USER, GUEST_CERTIFICATE_NAME].map(String::from));
        users.try_for_each(|user| self.ios(&format!("tls issue {user} --dir {directory}")).map(drop))
    }

    fn member_users(&self) -> impl Iterator<Item = String> {
        (0..self.hosts.len()).map(|id| format!("member-{id}"))
    }

    fn add_users(&self) -> Result<(), RunError> {
        self.ios("user add root --no-password")?;
        self.ios("user add backup --role ios:backup --no-password")?;
        for user in self.member_users() {
            self.ios(&format!("user add {user} --role ios:operator --no-password"))?;
        }
        self.ios("role add writers")?;
        self.ios("role grant writers readwrite --all")?;
        self.ios_with_input(&format!("user add {APP_USER} --role writers"), APP_PASSWORD)?;
        self.ios_with_input(&format!("user add {TOKEN_USER} --role writers"), &self.secrets.password())?;
        if self.is_soak {
            // The API server of Kubernetes compacts, which only root may do.
            self.ios(&format!("user grant {APP_USER} root"))?;
        }
        self.ios("auth enable").map(drop)
    }

    pub fn change_password(&self) -> Result<(), RunError> {
        self.secrets.password_changes.fetch_add(1, Ordering::AcqRel);
        self.ios_with_input(&format!("user passwd {TOKEN_USER}"), &self.secrets.password()).map(drop)
    }

    /// A member that is not started yet, and whose directory does not exist.
    pub fn member_on_spare_host(&self, id: u8) -> MemberProcess {
        let host = self.hosts.last().expect("there is a spare host");
        let mut member = MemberProcess::new(&self.root.join("ios"), &self.root, id, (host.address, CLIENT_PORT).into());
        member.data = self.root.join("spare");
        member.log_file = self.root.join("spare.log");
        self.assign_host(&mut member, host);
        member
    }

    /// Makes a member run on `host`, with the certificate of its own user.
    fn assign_host(&self, member: &mut MemberProcess, host: &Host) {
        let files = self.tls_environment(&format!("member-{}", member.id));
        member.wrapper = vec!["env".into()];
        member.wrapper.extend(files.map(|(name, path)| format!("{name}={}", path.display()).into()));
        member.wrapper.extend(host.command_prefix());
    }

    /// The environment variables with which `ios` connects as `user`.
    pub fn tls_environment(&self, user: &str) -> impl Iterator<Item = (&'static str, PathBuf)> + use<> {
        TLS_VARIABLES.into_iter().zip(self.secrets.tls_files(user))
    }

    /// Runs `ios` as the user `root`, and returns its standard output. Any exit code except 0 is a violation.
    pub fn ios(&self, arguments: &str) -> Result<String, RunError> {
        self.ios_with_input(arguments, "")
    }

    fn ios_with_input(&self, arguments: &str, input: &str) -> Result<String, RunError> {
        let Output { status, stdout, stderr } = self.run(arguments, input)?;
        let [stdout, stderr] = [&stdout, &stderr].map(|bytes| String::from_utf8_lossy(bytes));
        let exit = describe_exit(status);
        ensure(status.success(), format_args!("`ios {arguments}` ended with {exit}: {stderr}{stdout:.2000}"))?;
        Ok(stdout.into_owned())
    }

    /// Runs `ios` as the user `root`, and returns its output regardless of the exit code.
    pub fn run(&self, arguments: &str, input: &str) -> Result<Output, RunError> {
        let run = || -> io::Result<Output> {
            let (stdin, mut writer) = io::pipe()?;
            writer.write_all(input.as_bytes())?;
            drop(writer);
            self.command("root", arguments).env("IOS_TIMEOUT", "20s").stdin(stdin).output()
        };
        run().map_err(|error| system_error("run ios", error))
    }

    fn command(&self, user: &str, arguments: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "./ios"]).args(arguments.split(' '));
        // Remove the inherited variables of `ios`, because they are meant for another cluster.
        ios_variable_names().iter().for_each(|name| _ = command.env_remove(name));
        command.envs(self.tls_environment(user));
        command.env("IOS_CONFIG", "ios.toml").current_dir(&self.root).process_group(0);
        command
    }

    pub fn start_archiver(&mut self) -> Result<(), RunError> {
        let interval = if self.is_soak { "20m" } else { "30s" };
        let mut command = self.command("backup", &format!("backup --follow archive/ --every {interval} --keep-for 1d"));
        let log = File::options().create(true).append(true).open(self.root.join("archiver.log"));
        let child = log.and_then(|log| command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn());
        self.archiver = Some(child.map_err(|error| system_error("start the archiver", error))?);
        Ok(())
    }

    /// It is a violation if the archiver has exited on its own.
    pub fn check_archiver(&mut self) -> Result<(), RunError> {
        match self.archiver.as_mut().and_then(|child| child.try_wait().ok()?) {
            Some(status) => Err(violation(format!("the archiver has ended with {}", describe_exit(status)))),
            None => Ok(()),
        }
    }

    /// Sends a signal to the archiver, and waits for it to exit.
    pub fn stop_archiver(&mut self, signal: Signal) -> Result<ExitStatus, RunError> {
        self.check_archiver()?;
        let child = self.archiver.as_mut().expect("the archiver runs");
        kill_process(Pid::from_child(child), signal).map_err(|error| system_error("signal the archiver", error))?;
        child.wait().map_err(|error| system_error("wait for the archiver", error))
    }
}
