//! Starts each system and selects its load generator. All settings are the defaults, except where a comment explains a
//! deviation.

use crate::{
    BoxError, etcd, ios,
    load::{Load, Meter, Metrics, RequestKind, measure, probe, write_all_keys},
    network::{Members, Network},
    servers::{Servers, free_address},
    systems::{System, ZOOKEEPER_JAR},
    wire::{self, Floor, Redis, ZooKeeper},
};
use std::{env, fs, net::SocketAddr, path::PathBuf, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::Command,
    time::Instant,
};

/// Loads that warm up a Java virtual machine before the measurement, so that its hot code is compiled.
const JIT_WARM_UP: [(Load, Duration); 2] = [
    (Load { kind: RequestKind::Put, clients: 256, connections: 4 }, Duration::from_secs(12)),
    (Load { kind: RequestKind::Get, clients: 256, connections: 4 }, Duration::from_secs(8)),
];

/// The paths needed to start the systems.
pub struct Paths {
    /// The path of the `ios` binary.
    pub ios: PathBuf,
    /// The parent of the data directories.
    pub data: PathBuf,
}

/// A running system.
pub struct Cluster {
    /// The system's name in the table of results.
    pub title: String,
    servers: Servers,
    clients: Clients,
}

/// The load generator for a system.
enum Clients {
    /// The load generator of `ios bench`.
    IosBench(ios::Bench),
    /// This program's own load generator.
    Builtin(Target),
}

/// The addresses that clients connect to.
#[derive(Clone)]
enum Target {
    Etcd(Vec<SocketAddr>),
    ZooKeeper(Vec<SocketAddr>),
    Redis(SocketAddr),
    Floor(SocketAddr),
}

impl Cluster {
    /// Starts a system with an empty data directory, and writes all keys that the loads use.
    pub async fn start(system: System, paths: &Paths, leader_only: bool) -> Result<Self, BoxError> {
        let mut servers = Servers::new(&paths.data)?;
        let (title, target) = match system {
            System::Ios(preset) => {
                // No keys are written here, because `ios bench` itself writes the keys that it reads.
                let clients = Clients::IosBench(ios::start(&mut servers, &paths.ios, preset).await?);
                return Ok(Self { title: format!("Ios, {preset}"), servers, clients });
            }
            System::IosAsEtcd | System::Etcd => {
                let (title, members) = start_etcd_api(system, &mut servers, paths).await?;
                let leader = wait_for_leader(&mut servers, &members).await?;
                (title, Target::Etcd(if leader_only { vec![leader] } else { members.into() }))
            }
            System::ZooKeeper => start_zookeeper(&mut servers, leader_only).await?,
            System::Redis => start_redis(&mut servers).await?,
            System::Floor => start_floor(&mut servers).await?,
        };
        // A member might not be ready for clients yet, although there is a leader.
        for number in 0..3 {
            let run_connection = |kind, clients, meter| target.clone().run_connection(number, kind, clients, meter);
            servers.wait_for(async || probe(run_connection).await.ok()).await?;
        }
        write_all_keys(|kind, clients, meter| target.clone().run_connection(0, kind, clients, meter)).await?;
        let cluster = Self { title, servers, clients: Clients::Builtin(target) };
        if system == System::ZooKeeper {
            for (load, duration) in JIT_WARM_UP {
                cluster.measure(load, duration).await?;
            }
        }
        Ok(cluster)
    }

    /// Runs a load for the given time.
    pub async fn measure(&self, load: Load, duration: Duration) -> Result<Metrics, BoxError> {
        match &self.clients {
            Clients::IosBench(bench) => bench.run(load, duration).await,
            Clients::Builtin(target) => {
                let run_connection =
                    |number, kind, clients, meter| target.clone().run_connection(number, kind, clients, meter);
                measure(load, duration, &self.servers, run_connection).await
            }
        }
    }
}

impl Target {
    /// Runs all clients of one connection.
    async fn run_connection(
        self,
        number: usize,
        kind: RequestKind,
        clients: u32,
        meter: Meter,
    ) -> Result<(), BoxError> {
        match self {
            Target::Etcd(members) => etcd::run_connection(&members, kind, clients, meter).await,
            Target::ZooKeeper(members) => {
                wire::run_connection(members[number % members.len()], ZooKeeper(kind), clients, meter).await
            }
            Target::Redis(address) => wire::run_connection(address, Redis(kind), clients, meter).await,
            Target::Floor(address) => wire::run_connection(address, Floor, clients, meter).await,
        }
    }
}

/// Starts a three-member etcd or Ios cluster. Returns its title, and the members' etcd addresses in the order of the
/// processes in `servers`.
pub async fn start_etcd_api(
    system: System,
    servers: &mut Servers,
    paths: &Paths,
) -> Result<(String, [SocketAddr; 3]), BoxError> {
    if system != System::Etcd {
        return Ok(("Ios, as etcd".to_owned(), ios::start(servers, &paths.ios, "simple").await?.etcd));
    }
    let members = spawn_etcd(servers, &mut Network::default()).await?;
    Ok((etcd_title().await?, members.etcd))
}

pub async fn etcd_title() -> Result<String, BoxError> {
    Ok(format!("etcd {}", binary_version("etcd", "Version: ").await?))
}

/// Starts three members of etcd, and does not wait for them.
pub async fn spawn_etcd(servers: &mut Servers, network: &mut Network) -> Result<Members, BoxError> {
    let scheme = if network.certificates.is_some() { "https" } else { "http" };
    let clients = [free_address(), free_address(), free_address()];
    let peers = [network.peer_addresses().await?, network.peer_addresses().await?, network.peer_addresses().await?];
    let cluster = [0, 1, 2].map(|id| format!("n{id}={scheme}://{}", peers[id].0)).join(",");
    let started_at = Instant::now();
    for (id, (peer, listen)) in peers.into_iter().enumerate() {
        let name = &format!("n{id}");
        let [client_url, peer_url, listen_url] =
            [clients[id], peer, listen].map(|address| format!("{scheme}://{address}"));
        let mut command = vec!["etcd", "--name", name, "--data-dir", name, "--log-level", "error"];
        command.extend(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
        command.extend(["--listen-peer-urls", &listen_url, "--initial-advertise-peer-urls", &peer_url]);
        command.extend(["--initial-cluster", &cluster, "--initial-cluster-state", "new"]);
        // etcd keeps every version of a key, and by default rejects writes once its database reaches 2 GB. Allow 32
        // GiB.
        command.extend(["--quota-backend-bytes", "34359738368"]);
        let tls_flags = network.certificates.as_ref().map(|certificates| certificates.etcd_flags(id));
        command.extend(tls_flags.iter().flatten().map(String::as_str));
        servers.start(&command)?;
    }
    Ok(Members { native: clients, etcd: clients, started_at })
}

/// Waits until one of these members is the leader, and returns its address. The members must speak the etcd protocol.
pub async fn wait_for_leader(servers: &mut Servers, members: &[SocketAddr]) -> Result<SocketAddr, BoxError> {
    let leader = servers.wait_for(async || {
        for member in members {
            if etcd::is_leader(*member).await.unwrap_or(false) {
                return Some(*member);
            }
        }
        None
    });
    leader.await
}

async fn start_zookeeper(servers: &mut Servers, leader_only: bool) -> Result<(String, Target), BoxError> {
    let members = [1, 2, 3].map(|number| (number, free_address(), free_address().port(), free_address().port()));
    let server_lines =
        members.map(|(number, _, peer, election)| format!("server.{number}=127.0.0.1:{peer}:{election}\n"));
    let logging = "log4j.rootLogger=WARN, CONSOLE\nlog4j.appender.CONSOLE=org.apache.log4j.ConsoleAppender\n\
                   log4j.appender.CONSOLE.layout=org.apache.log4j.PatternLayout\n";
    fs::write(servers.path("log4j.properties"), logging)?;
    for (number, client_address, ..) in &members {
        let data = servers.path(&format!("z{number}"));
        fs::create_dir(&data)?;
        fs::write(data.join("myid"), number.to_string())?;
        // The timing settings are those of ZooKeeper's sample configuration. `maxClientCnxns=0` removes the default
        // limit of 60 connections per client address.
        let configuration = format!(
            "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n\
             4lw.commands.whitelist=srvr\ndataDir={}\nclientPortAddress=127.0.0.1\nclientPort={}\n{}",
            data.display(),
            client_address.port(),
            server_lines.concat()
        );
        let file = format!("z{number}.cfg");
        fs::write(servers.path(&file), configuration)?;
        let classpath = format!("{ZOOKEEPER_JAR}:.");
        let main = "org.apache.zookeeper.server.quorum.QuorumPeerMain";
        servers.start(&["java", "-Xms512m", "-Xmx1g", "-cp", &classpath, main, &file])?;
    }
    let leader = servers.wait_for(async || {
        for (_, client_address, ..) in &members {
            let reply = send_and_read_to_end(*client_address, "srvr").await.unwrap_or_default();
            if reply.contains("Mode: leader") {
                return Some((*client_address, reply));
            }
        }
        None
    });
    let (leader, reply) = leader.await?;
    let version = reply.split_once("version: ").and_then(|(_, rest)| rest.split(['-', ',']).next()).unwrap_or_default();
    let mut addresses = members.map(|(_, client_address, ..)| client_address);
    // The leader comes last, so that a single client connects to a follower, as two out of three real clients do.
    addresses.sort_by_key(|address| *address == leader);
    Ok((format!("ZooKeeper {version}"), Target::ZooKeeper(if leader_only { vec![leader] } else { addresses.into() })))
}

/// Sends `request`, and reads the response until the member closes the connection.
pub async fn send_and_read_to_end(member: SocketAddr, request: &str) -> Result<String, BoxError> {
    let mut stream = TcpStream::connect(member).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await?;
    Ok(reply)
}

async fn start_redis(servers: &mut Servers) -> Result<(String, Target), BoxError> {
    let address = free_address();
    let port = address.port().to_string();
    let mut command = vec!["redis-server", "--port", &port, "--bind", "127.0.0.1"];
    command.extend(["--appendonly", "yes", "--appendfsync", "always"]);
    // No snapshots and no log rewrites during the measurement.
    command.extend(["--save", "", "--auto-aof-rewrite-percentage", "0"]);
    servers.start(&command)?;
    let version = binary_version("redis-server", "v=").await?;
    Ok((format!("Redis {version}, one node"), Target::Redis(address)))
}

/// Starts the baseline of [`crate::floor`]: three processes that only copy and sync every write.
async fn start_floor(servers: &mut Servers) -> Result<(String, Target), BoxError> {
    let binary = env::current_exe()?;
    let binary = binary.to_str().ok_or("the path of this program is not UTF-8")?;
    let leader = free_address();
    let first = free_address();
    let second = free_address();
    for address in [first, second] {
        servers.start(&[binary, "floor", "--listen", &address.to_string(), "--log", &format!("{}", address.port())])?;
    }
    for address in [first, second] {
        servers.wait_for(async || TcpStream::connect(address).await.ok()).await?;
    }
    let followers = format!("{first},{second}");
    let leader_address = leader.to_string();
    servers.start(&[binary, "floor", "--listen", &leader_address, "--log", "leader", "--followers", &followers])?;
    Ok(("the floor".to_owned(), Target::Floor(leader)))
}

/// Runs `binary --version`, and returns the word that follows `marker` in the output.
async fn binary_version(binary: &str, marker: &str) -> Result<String, BoxError> {
    let output = Command::new(binary).arg("--version").output().await;
    let output = output.map_err(|error| format!("cannot run {binary}: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.split_once(marker).and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(version.unwrap_or_default().to_owned())
}
