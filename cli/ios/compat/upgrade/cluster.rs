//! A cluster of three members with TLS, which may run different versions of `ios`.

use crate::fixture::{assert_success, clean_environment, eventually, exit_code_and_output, unique_loopback_address};
use iosdb_client::{
    Tls,
    driver::{Target, send_request},
};
use iosdb_core::{
    Nanos,
    message::{Admin, ClientRequest, ClientResponse},
};
use iosdb_harness::{Addresses, LocalCluster, configuration};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

pub const PASSWORD: &str = "marker";
pub const SNAPSHOT_INTERVAL: u64 = 100;
/// The CA, and the certificate and key of `root`, as `ios tls init` writes them.
pub const ROOT_TLS_FILES: [&str; 3] = ["tls/trust/ca.crt", "tls/users/root.crt", "tls/users/root.key"];
/// The environment variables for those files, in the same order.
const TLS_VARIABLES: [&str; 3] = ["IOS_CACERT", "IOS_CERT", "IOS_CERT_KEY"];

pub struct Cluster {
    /// Declared before `root`, so that the processes are killed before their files are deleted.
    pub members: LocalCluster,
    addresses: [Addresses; 3],
    root: tempfile::TempDir,
}

impl Cluster {
    /// Writes the configuration and the certificates, but no data directory.
    pub fn new(binary: &Path) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut members = LocalCluster::new(binary, root.path());
        let addresses = [(); 3].map(|()| Addresses::on_host(unique_loopback_address()));
        addresses.iter().for_each(|member| _ = members.add(member.client));
        let config = configuration(&format!("[node]\nsnapshot_interval = {SNAPSHOT_INTERVAL}\n"), &addresses);
        fs::write(members.config(), &config).unwrap();
        fs::write(root.path().join("password"), PASSWORD).unwrap();
        let cluster = Self { members, addresses, root };
        fs::write(cluster.members.config(), config + &cluster.ios(binary, "tls init")).unwrap();
        cluster
    }

    pub fn start(&mut self, binary: &Path) {
        self.members.start().unwrap();
        self.ios(binary, "health --wait");
    }

    /// Lets a member without a data directory join the cluster of member 0, and makes it a voter.
    pub fn add_member(&mut self, binary: &Path, id: u8) {
        let join_address = self.members.get(0).client.to_string();
        // The configuration file lists members that the cluster does not have yet, so commands must not use that list.
        let member_command = |arguments: &str| format!("member {arguments} --endpoints {join_address}");
        self.ios(binary, &member_command(&format!("reserve {id} --peer {}", self.addresses[usize::from(id)].peer)));
        let paths = ROOT_TLS_FILES.map(|name| self.path(name).into_os_string());
        let environment = Vec::from_iter(TLS_VARIABLES.into_iter().zip(paths));
        self.members.get_mut(id).start(&["--join", &join_address], &environment).unwrap();
        eventually("the member has joined", || self.ios(binary, &member_command("ls")).contains("learner"));
        self.ios(binary, &member_command(&format!("add {id} --force")));
    }

    /// The feature level of the cluster, according to member 0.
    pub fn feature_level(&self) -> u32 {
        let [ca, certificate, key] = ROOT_TLS_FILES.map(|name| self.path(name));
        let tls = Some(Tls::with_certificate(ca, certificate, key).unwrap());
        let target = Target { tls, ..self.members.get(0).target() };
        match send_request(target, &ClientRequest::new(0, Admin::Membership), Nanos::secs(20)).unwrap() {
            ClientResponse::Membership { membership, .. } => membership.level,
            response => panic!("{response:?}"),
        }
    }

    /// Stops all members. Fails if a member has already exited, for example because its state differed from that of the
    /// others.
    pub fn stop(mut self) {
        self.members.check().unwrap();
        for id in self.members.ids() {
            assert!(self.members.get_mut(id).stop().unwrap().success());
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// A command that uses the certificate of the user `root`. Its arguments are the words of `line`, and its standard
    /// input is [`PASSWORD`].
    pub fn command(&self, binary: &Path, line: &str) -> Command {
        let mut command = Command::new(binary);
        clean_environment(&mut command);
        command.envs(TLS_VARIABLES.into_iter().zip(ROOT_TLS_FILES));
        command.envs([("IOS_CONFIG", "ios.toml"), ("IOS_TIMEOUT", "20s")]).current_dir(&self.root);
        command.args(line.split_whitespace()).stdin(fs::File::open(self.path("password")).unwrap());
        command
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub fn ios(&self, binary: &Path, line: &str) -> String {
        let output = self.command(binary, line).output().unwrap();
        assert_success(&output);
        String::from_utf8(output.stdout).unwrap()
    }

    pub fn try_ios(&self, binary: &Path, line: &str) -> (i32, String) {
        exit_code_and_output(&mut self.command(binary, line))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in self.members.members().iter().filter(|_| std::thread::panicking()) {
            let log = member.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("end of n{}'s log:\n{}", member.id, lines[lines.len().saturating_sub(15)..].join("\n"));
        }
    }
}
