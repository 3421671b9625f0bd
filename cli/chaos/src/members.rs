//! The members of the cluster under test: each has a data directory, a configuration file and a process.
//!
//! In the configuration file of a member, the addresses of the others are those of the relay. Clients connect directly.

use crate::{outcome::RunError, relay::Relay};
use iosdb::{
    ClusterFile,
    exit::Failure,
    member_process::{self, StartOptions, how_it_ended},
};
use iosdb_client::{ask, ask_status};
use iosdb_core::{
    ids::{DiskNonce, NodeId},
    message::{Admin, ClientRequest, ClientResponse, Role, Status},
    time::Span,
};
use iosdb_server::server;
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    cmp::Ordering,
    ffi::OsString,
    fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Child, ExitStatus},
};

const PEER_PORT: u16 = 7100;
const CLIENT_PORT: u16 = 7200;
/// Nobody listens here.
const CLOSED_PORT: u16 = 7300;
/// Time limit for the status of a member.
const ASK_WITHIN: Span = Span::millis(500);

#[derive(Debug)]
pub struct Member {
    pub id: u8,
    /// The address for clients.
    pub client: SocketAddr,
    /// The data directory. The fault `full-disk` moves it to another file system for a while.
    pub data: PathBuf,
    config: PathBuf,
    log: PathBuf,
    child: Option<Child>,
    /// The length of its log file in bytes at the last start.
    log_began: usize,
    /// The number of successful starts.
    pub starts: u64,
}

#[derive(Debug)]
pub struct Members {
    root: PathBuf,
    all: Vec<Member>,
}

/// A random loopback address, which is hardly used by anything else: the whole of 127.0.0.0/8 belongs to this machine.
/// `draw` must not depend on the run's seed, so that two runs with the same seed have different addresses.
pub fn own_address(draw: &mut ChaCha8Rng) -> Ipv4Addr {
    Ipv4Addr::new(127, draw.random_range(1..=254), draw.random_range(1..=254), draw.random_range(1..=254))
}

/// The addresses on which members listen for each other.
pub fn peer_addresses(ips: &[Ipv4Addr]) -> Vec<SocketAddr> {
    ips.iter().map(|ip| SocketAddr::from((*ip, PEER_PORT))).collect()
}

impl Members {
    /// Writes the configuration files and formats the data directories, all in `root`. Each file begins with
    /// `settings`.
    pub fn prepare(root: &Path, ips: &[Ipv4Addr], relay: &Relay, settings: &str) -> Result<Self, Failure> {
        let client = |id: usize| SocketAddr::from((ips[id], CLIENT_PORT));
        let mut all = Vec::new();
        for id in 0..ips.len() {
            let config = root.join(format!("n{id}.toml"));
            // A member that knew where a higher id listens would connect there past the relay.
            let peer_address = |peer: usize| match peer.cmp(&id) {
                Ordering::Less => relay.address(id as u8, peer as u8),
                Ordering::Equal => SocketAddr::from((ips[peer], PEER_PORT)),
                Ordering::Greater => SocketAddr::from((ips[peer], CLOSED_PORT)),
            };
            write(&config, &configuration(settings, ips.len(), peer_address, client))?;
            let data = root.join(format!("n{id}"));
            let file = ClusterFile::load(&config)?;
            server::format(&data, NodeId(id as u8), &file.configuration).map_err(Failure::server)?;
            let log = root.join(format!("n{id}.log"));
            let member =
                Member { id: id as u8, client: client(id), data, config, log, child: None, log_began: 0, starts: 0 };
            all.push(member);
        }
        let direct = |peer: usize| SocketAddr::from((ips[peer], PEER_PORT));
        write(&root.join("ios.toml"), &configuration(settings, ips.len(), direct, client))?;
        Ok(Self { root: root.to_owned(), all })
    }

    /// The directory with all files of the run.
    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn ids(&self) -> std::ops::Range<u8> {
        0..self.all.len() as u8
    }

    pub fn get(&self, id: u8) -> &Member {
        &self.all[usize::from(id)]
    }

    pub fn get_mut(&mut self, id: u8) -> &mut Member {
        &mut self.all[usize::from(id)]
    }

    /// The addresses for clients.
    pub fn endpoints(&self) -> Vec<String> {
        self.all.iter().map(|member| member.client.to_string()).collect()
    }

    /// The leader. If several members claim to lead, the one with the highest view.
    pub fn leader(&self) -> Option<u8> {
        let leading = self.all.iter().filter_map(Member::status).filter(|status| status.role == Role::Leader);
        leading.max_by_key(|status| status.view).map(|status| status.node.0)
    }

    /// Describes the exit of a member that was not asked to stop, if there is one.
    pub fn unexpected_exit(&mut self) -> Option<String> {
        self.all.iter_mut().find_map(|member| {
            let status = member.child.as_mut()?.try_wait().ok()??;
            Some(format!("n{} has ended ({}): {}", member.id, how_it_ended(status), member.last_log_line()))
        })
    }
}

impl Member {
    /// Starts the process with additional environment variables.
    pub fn start(&mut self, environment: &[(&'static str, OsString)]) -> Result<(), Failure> {
        self.start_with(&[], environment)
    }

    /// Starts the process with an empty directory, which joins at the client address `running` and takes the vote.
    pub fn start_new_disk(&mut self, running: SocketAddr) -> Result<(), Failure> {
        self.start_with(&["--join", &running.to_string(), "--replace"], &[])
    }

    fn start_with(&mut self, options: &[&str], environment: &[(&'static str, OsString)]) -> Result<(), Failure> {
        assert!(self.child.is_none(), "n{} runs already", self.id);
        self.log_began = self.whole_log().len();
        let Self { id, config, data, log, .. } = &*self;
        let start =
            StartOptions { id: *id, config, data, log, level: "info", options, own_process_group: true, environment };
        self.child = Some(member_process::start(start)?);
        self.starts += 1;
        Ok(())
    }

    /// The process id; `None` if it does not run.
    pub fn pid(&self) -> Option<Pid> {
        self.child.as_ref().map(Pid::from_child)
    }

    pub fn signal(&self, signal: Signal) -> Result<(), RunError> {
        let pid = self.pid().ok_or_else(|| RunError::Violation(format!("n{} does not run", self.id)))?;
        kill_process(pid, signal).map_err(|error| RunError::Violation(format!("n{} takes no signal: {error}", self.id)))
    }

    /// The exit status if the process has ended; it is returned only once.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status)
    }

    /// Kills the process, and returns the signal that ended it.
    pub fn kill(&mut self) -> Option<i32> {
        let mut child = self.child.take()?;
        child.kill().ok()?;
        child.wait().ok()?.signal()
    }

    /// Asks the member for its status; `None` if it does not run or does not answer.
    pub fn status(&self) -> Option<Status> {
        self.child.as_ref()?;
        ask_status(self.client, ASK_WITHIN).ok()
    }

    /// The disk that votes for member `id`, as far as this member knows; `None` if it does not answer.
    pub fn disk_of(&self, id: u8) -> Option<DiskNonce> {
        match ask(self.client, &ClientRequest::new(0, Admin::Roster), ASK_WITHIN).ok()? {
            ClientResponse::Roster { roster, .. } => roster.voters.get(&NodeId(id)).map(|disk| disk.nonce),
            _ => None,
        }
    }

    /// The log since the last start.
    pub fn log(&self) -> String {
        let whole = self.whole_log();
        String::from_utf8_lossy(&whole[self.log_began.min(whole.len())..]).into_owned()
    }

    pub fn last_log_line(&self) -> String {
        member_process::last_message(&self.log()).to_owned()
    }

    fn whole_log(&self) -> Vec<u8> {
        fs::read(&self.log).unwrap_or_default()
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        // Running members end with this process by themselves, but paused ones do not.
        for member in &mut self.all {
            member.kill();
        }
    }
}

fn configuration(
    settings: &str,
    members: usize,
    peer: impl Fn(usize) -> SocketAddr,
    client: impl Fn(usize) -> SocketAddr,
) -> String {
    let mut text = settings.to_owned();
    for id in 0..members {
        let (peer, client) = (peer(id), client(id));
        text.push_str(&format!("\n[[member]]\nid = {id}\npeer = \"{peer}\"\nclient = \"{client}\"\n"));
    }
    text
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    fs::write(path, text).map_err(|error| Failure::system(&format!("write {}", path.display()), error))
}
