//! A temporary cluster inside the benchmark's process, for measurements without a cluster.

use crate::{
    config::{ClusterFile, Listen, Member},
    exit::{Exit, Failure},
    options::Global,
    serve::start,
    temp_dir,
    temporary::Temporary,
};
use iosdb_core::{
    configuration::{Configuration, ConfigurationDraft},
    ids::NodeId,
};
use iosdb_server::{
    disk::Persistence,
    server::{self, Server},
};
use std::{fs, net::TcpListener, path::Path};

/// A temporary directory, removed when this value is dropped or a signal ends the process.
pub struct TempDir(Temporary);

impl TempDir {
    /// Creates a new directory in `parent`.
    pub fn create(parent: &Path) -> Result<Self, Failure> {
        let path = temp_dir::create(parent, "ios-bench")?;
        let log = path.join("log");
        let made = Temporary::create(path, |_| fs::create_dir(&log));
        let (directory, ()) = made.map_err(|error| Failure::system(&format!("make {}", log.display()), error))?;
        Ok(Self(directory))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

/// Members that run as threads of this process, each with its own data directory.
pub struct LocalCluster {
    file: ClusterFile,
    servers: Vec<Server>,
}

impl LocalCluster {
    /// True if the command line names no other cluster.
    pub fn is_wanted(global: &Global) -> bool {
        global.endpoints.is_empty() && global.config.is_none()
    }

    /// Starts `nodes` members on free ports, with their data in `directory`.
    pub fn start(nodes: u8, persistence: Persistence, directory: &TempDir) -> Result<Self, Failure> {
        let file = ClusterFile { persistence, ..file(nodes)? };
        let servers = start_all(&file, directory.path())?;
        Ok(Self { file, servers })
    }

    /// The addresses for clients.
    pub fn endpoints(&self) -> Vec<String> {
        self.file.members.iter().map(|member| member.client.clone()).collect()
    }

    /// Stops all members gracefully.
    pub fn stop(self) -> Result<(), Failure> {
        for server in self.servers {
            server.stopper().stop();
            server.join().map_err(|_| Failure::new(Exit::Invariant, "a member panicked"))?;
        }
        Ok(())
    }
}

fn file(nodes: u8) -> Result<ClusterFile, Failure> {
    let mut addresses = free_addresses(2 * usize::from(nodes))?.into_iter();
    let mut next = || addresses.next().expect("two for each");
    let member = |id| Member {
        id: NodeId(id),
        peer: next(),
        client: next(),
        http: None,
        etcd: None,
        metrics: None,
        listen: Listen::default(),
    };
    let members: Vec<Member> = (0..nodes).map(member).collect();
    let draft = ConfigurationDraft { members: members.iter().map(|member| member.id).collect(), ..Default::default() };
    let configuration = Configuration::new(draft).map_err(|error| Failure::new(Exit::Usage, error.to_string()))?;
    Ok(ClusterFile { members, configuration, ..ClusterFile::single() })
}

/// Different free addresses on the loopback interface. All ports are bound before the first one is released, so that
/// none is returned twice.
pub fn free_addresses(count: usize) -> Result<Vec<String>, Failure> {
    let failed = |error| Failure::system("find a free port", error);
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>().map_err(failed)?;
    let address = |listener: &TcpListener| listener.local_addr().map(|address| address.to_string());
    listeners.iter().map(address).collect::<Result<_, _>>().map_err(failed)
}

fn start_all(file: &ClusterFile, root: &Path) -> Result<Vec<Server>, Failure> {
    let mut servers = Vec::new();
    for member in &file.members {
        let directory = root.join(format!("n{}", member.id.0));
        server::format(&directory, member.id, &file.configuration).map_err(Failure::server)?;
        servers.push(start(file, member.id, directory)?);
    }
    Ok(servers)
}
