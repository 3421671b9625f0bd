//! All members of a cluster, with their files in one directory.

use crate::{
    addresses::{Addresses, configuration},
    error::LaunchError,
    member::MemberProcess,
    relay::Relay,
    unique_loopback_address,
};
use iosdb_client::Tls;
use iosdb_core::{Nanos, message::ReportedRole};
use iosdb_net::clock::Clock;
use std::{
    cmp::Ordering,
    fs,
    net::SocketAddr,
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A port on which nothing listens.
const CLOSED_PORT: u16 = 7999;

/// A cluster of local processes. Dropping it kills the members but keeps their files: `ios.toml`, and a data directory
/// and a log for each member, such as `n0` and `n0.log`.
#[derive(Debug)]
pub struct LocalCluster {
    binary: PathBuf,
    root: PathBuf,
    members: Vec<MemberProcess>,
}

impl LocalCluster {
    /// A cluster without members. `binary` is the path of `ios`, and `root` is an existing directory.
    pub fn new(binary: &Path, root: &Path) -> Self {
        Self { binary: binary.to_owned(), root: root.to_owned(), members: Vec::new() }
    }

    /// Writes a configuration file that begins with `settings`, and formats the data directories.
    pub fn prepare(binary: &Path, root: &Path, settings: &str, members: &[Addresses]) -> Result<Self, LaunchError> {
        let mut cluster = Self::new(binary, root);
        let written = fs::write(cluster.config(), configuration(settings, members));
        written.map_err(|error| LaunchError::cannot(format_args!("write {}", cluster.config().display()), error))?;
        members.iter().try_for_each(|member| cluster.add(member.client).format())?;
        Ok(cluster)
    }

    /// Starts a [`Relay`], and routes all connections between members through it. Clients still connect directly. Each
    /// member gets a configuration file of its own, which begins with `settings`. Call this before the members start.
    pub fn route_through_relay(
        &mut self,
        settings: &str,
        members: &[Addresses],
        seed: u64,
    ) -> Result<Relay, LaunchError> {
        let peers: Vec<SocketAddr> = members.iter().map(|member| member.peer).collect();
        let relay = Relay::start(&peers, unique_loopback_address(), seed)
            .map_err(|error| LaunchError::cannot("start the relay", error))?;
        for id in self.ids() {
            let mut relayed_addresses = members.to_vec();
            for (other, addresses) in (0..).zip(&mut relayed_addresses) {
                match id.cmp(&other) {
                    Ordering::Greater => addresses.peer = relay.address(id, other),
                    Ordering::Equal => {}
                    // In each pair, only the member with the higher id connects, through the relay. So hide the real
                    // address of `other`, or member `id` would connect to that address directly and bypass the relay.
                    Ordering::Less => addresses.peer.set_port(CLOSED_PORT),
                }
            }
            let config = self.root.join(format!("n{id}.toml"));
            let written = fs::write(&config, configuration(settings, &relayed_addresses));
            written.map_err(|error| LaunchError::cannot(format_args!("write {}", config.display()), error))?;
            self.get_mut(id).config = config;
        }
        Ok(relay)
    }

    /// Adds a member with the next id. This touches no file and starts no process.
    pub fn add(&mut self, client: SocketAddr) -> &mut MemberProcess {
        let id = self.ids().end;
        self.members.push(MemberProcess::new(&self.binary, &self.root, id, client));
        self.get_mut(id)
    }

    /// Sets the client certificates for status requests to all members.
    pub fn set_tls(&mut self, tls: Option<&Tls>) {
        self.members.iter_mut().for_each(|member| member.tls = tls.cloned());
    }

    /// Starts all members, without waiting for them.
    pub fn start(&mut self) -> Result<(), LaunchError> {
        self.members.iter_mut().try_for_each(|member| member.start(&[], &[]))
    }

    /// Stops all members gracefully. Fails if one exited with an error.
    pub fn stop(mut self) -> Result<(), LaunchError> {
        self.members.iter_mut().try_for_each(|member| match member.stop() {
            Some(status) if !status.success() => Err(member.exit_error(status)),
            _ => Ok(()),
        })
    }

    /// Fails if a member has exited. An exit that [`MemberProcess::exit_status`] has already reported is ignored.
    pub fn check(&mut self) -> Result<(), LaunchError> {
        self.members.iter_mut().try_for_each(MemberProcess::check)
    }

    /// The id of the leader. If several members report that they lead, returns the one with the highest view.
    pub fn leader(&self) -> Option<u8> {
        let leading =
            self.members.iter().filter_map(MemberProcess::status).filter(|status| status.role == ReportedRole::Leader);
        leading.max_by_key(|status| status.view).map(|status| status.node.0)
    }

    /// Waits for a leader, and returns its id. Fails early if a member exits.
    pub fn await_leader(&mut self, timeout: Nanos) -> Result<u8, LaunchError> {
        let mut clock = Clock::default();
        let deadline = clock.now() + timeout;
        while clock.now() < deadline {
            self.check()?;
            if let Some(leader) = self.leader() {
                return Ok(leader);
            }
            #[expect(clippy::disallowed_methods, reason = "other processes can only be polled")]
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(LaunchError(format!("the local cluster has no leader after {timeout}")))
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The path of the configuration file.
    pub fn config(&self) -> PathBuf {
        self.root.join("ios.toml")
    }

    /// The client addresses of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client.to_string()).collect()
    }

    pub fn ids(&self) -> Range<u8> {
        0..self.members.len() as u8
    }

    pub fn members(&self) -> &[MemberProcess] {
        &self.members
    }

    pub fn get(&self, id: u8) -> &MemberProcess {
        &self.members[usize::from(id)]
    }

    pub fn get_mut(&mut self, id: u8) -> &mut MemberProcess {
        &mut self.members[usize::from(id)]
    }
}
