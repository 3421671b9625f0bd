//! A server: one node on a thread of this process, started from a configuration and a data directory.

pub use crate::links::clients::ClientLimits;

use crate::{
    directory::{Directory, DirectoryError, Owner},
    disk::{Disk, Files, Persistence},
    etcd::{self, EtcdConfig, EtcdPort},
    event_loop::{End, EventLoop, Interfaces, Resources},
    host_info::{self, Elections, HostInfo, Machine},
    http::HttpConfig,
    links::{
        Source,
        clients::{Clients, SURPLUS_MAX},
        peers::Peers,
    },
    listen::{self, Bound, UNENCRYPTED},
    metrics::Registry,
    notes::NoteLog,
    opening,
    slow::SlowLog,
};
use iosdb_core::{
    Node, NodeConfig, OpenError,
    backup::{Origin, Restoration, RestoredLeases, clock_number},
    configuration::{Configuration, ConfigurationDraft},
    ids::{DiskNonce, NodeId},
    interface::{DiskAction, FileId},
    journal,
    membership::Roster,
    options::{self, Options},
    service::{self, Service},
};
use iosdb_net::{
    clock::{Clock, unix_ns},
    random,
    timer::Timer,
    tls::{BadFile, Certificates, TlsFiles},
};
use mio::{Interest, Poll, Waker, net::TcpListener};
use std::{
    collections::BTreeMap,
    fmt, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread::JoinHandle,
};

/// The settings of one member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerConfig {
    pub node: NodeId,
    /// The configuration with which to found the cluster. Afterwards the data directory decides.
    pub configuration: Configuration,
    /// The options of the node.
    pub options: Options,
    /// The peer address of every member, this one included, as `host:port`. They are tried besides those that a change
    /// of the configuration has named. Names are resolved for every connection attempt.
    pub peers: BTreeMap<NodeId, String>,
    /// The address to listen on for peers, as `host:port`, if it differs from this member's address in `peers`.
    pub listen_peers: Option<String>,
    /// The address to listen on for clients, as `host:port`.
    pub clients: String,
    pub limits: ClientLimits,
    /// The HTTP port, if there is one.
    pub http: Option<HttpConfig>,
    /// The port for clients of etcd, if there is one.
    pub etcd: Option<EtcdConfig>,
    /// The version of etcd that these two ports report.
    pub etcd_version: iosdb_gateway::Version,
    /// The data directory, which must be formatted.
    pub data: PathBuf,
    /// How writes are made durable.
    pub persistence: Persistence,
}

/// Why a server cannot start. The messages say what to do.
#[derive(Debug)]
pub enum ServerError {
    /// The data directory cannot be used.
    Directory(DirectoryError),
    /// The node cannot be opened with the data in its directory.
    Open { data: PathBuf, error: OpenError },
    /// Binding or listening failed.
    Listen {
        address: SocketAddr,
        /// Who would connect there: peers, clients or HTTP.
        kind: &'static str,
        error: io::Error,
    },
    /// A file for TLS cannot be used.
    Tls(BadFile),
    /// The configured listen address is invalid.
    Name { name: String, error: io::Error },
    /// `peers` has no address for this member.
    NoAddress(NodeId),
    /// Another system call failed.
    System {
        /// The attempted action, for the message.
        doing: &'static str,
        error: io::Error,
    },
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(error) => error.fmt(f),
            Self::Open { data, error } => write!(f, "data directory {}: {error}", data.display()),
            Self::Listen { address, kind, error } if error.kind() == io::ErrorKind::AddrInUse => write!(
                f,
                "cannot listen for {kind} on {address}: the address is in use. Give this member another address in the \
                 configurations of all members, or stop the process that uses it; to see which one it is"
            ),
            Self::Listen { address, kind, error }
                if error.kind() == io::ErrorKind::PermissionDenied && address.port() < 1024 =>
            {
                write!(f, "cannot listen for {kind} on {address}: {error}. Choose a port from 1024 on")
            }
            Self::Listen { address, kind, error } => write!(f, "cannot listen for {kind} on {address}: {error}"),
            Self::Name { name, error } => {
                write!(f, "cannot listen on {name}: {error}. Write host:port, such as 0.0.0.0:8090")
            }
            Self::Tls(bad) => write!(f, "the port for clients of etcd cannot speak TLS: {bad}"),
            Self::NoAddress(node) => write!(f, "{node} is not among the members, so it has no address to listen on"),
            Self::System { doing, error } => write!(f, "cannot {doing}: {error}"),
        }
    }
}

impl std::error::Error for ServerError {}

#[derive(Debug)]
pub struct Server {
    thread: JoinHandle<End>,
    stopper: Stopper,
}

/// A handle that stops a server from any thread.
#[derive(Clone, Debug)]
pub struct Stopper {
    stop: Arc<AtomicBool>,
    waker: Arc<Waker>,
}

impl Stopper {
    /// Asks the node to stop in an orderly way. Returns at once.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        if let Err(error) = self.waker.wake() {
            tracing::error!(%error, "cannot wake the event loop; it will stop at its next iteration");
        }
    }
}

impl Server {
    /// Starts a thread and opens the node on it. Waits until this member's own name can be resolved and its address
    /// exists. During that time, and while the state is read, the HTTP port answers that the member is opening. Errors
    /// after the start are only reported by [`Server::join`].
    pub fn start<S: Service + Send + 'static>(config: ServerConfig, service: S) -> Result<Self, ServerError> {
        let (opened, result) = mpsc::channel();
        let thread = std::thread::Builder::new().name(format!("node-{}", config.node)).spawn(move || {
            let stop = Arc::<AtomicBool>::default();
            // The port over HTTP cannot move to another thread, so it is made on this one.
            let (mut event_loop, directory) = match open(&config, service, &stop) {
                Ok((event_loop, directory, waker)) => {
                    let _ = opened.send(Ok(Stopper { stop, waker }));
                    (event_loop, directory)
                }
                Err(error) => {
                    let _ = opened.send(Err(error));
                    return End::Stopped;
                }
            };
            let end = event_loop.run();
            tracing::info!(counters = event_loop.note_log.summary(), dropped = event_loop.peers.dropped(), "stopped");
            // Release the lock only when nothing writes any more.
            drop(event_loop);
            drop(directory);
            end
        });
        let thread = thread.map_err(system("start a node's thread"))?;
        match result.recv() {
            Ok(Ok(stopper)) => Ok(Self { thread, stopper }),
            Ok(Err(error)) => {
                let _ = thread.join();
                Err(error)
            }
            Err(_) => std::panic::resume_unwind(thread.join().expect_err("it ends without a result only by a panic")),
        }
    }

    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    /// Waits until the server has stopped. An error means that its thread panicked.
    pub fn join(self) -> std::thread::Result<End> {
        self.thread.join()
    }
}

/// Opens the node with its ports and its data directory.
fn open<S: Service + Send>(
    config: &ServerConfig,
    service: S,
    stop: &Arc<AtomicBool>,
) -> Result<(EventLoop<S>, Directory, Arc<Waker>), ServerError> {
    let speaks_http = config.http.is_some() || config.etcd.is_some();
    let files_wanted = files_wanted(config.limits, if speaks_http { etcd::CONNECTIONS_MAX } else { 0 });
    let (limits, http_max) = limit_connections(config.limits, speaks_http, files_wanted);
    let tls = config.etcd.as_ref().and_then(|etcd| etcd.tls.clone());
    Directory::check_owner(&config.data).map_err(ServerError::Directory)?;
    let certificates = tls.map(|files| watch_certificates(config, files)).transpose()?;
    let mut directory = Directory::open(&config.data).map_err(ServerError::Directory)?;
    let mut clock = Clock::default();
    let mut poll = Poll::new().map_err(system("make a poll"))?;
    let waker = Waker::new(poll.registry(), Source::Waker.token()).map_err(system("make a waker"))?;
    let waker = Arc::new(waker);
    let timer = Timer::new(poll.registry(), Source::Timer.token()).map_err(system("make a timer"))?;
    let seed = random().map_err(system("draw a random number"))? as u64;
    let metrics = Registry::default();
    host_info::declare_process_metrics(&metrics);
    let mut web = speaks_http.then(|| EtcdPort::of(config, http_max, !seed, &metrics));
    if let (Some(http), Some(web)) = (&config.http, &mut web) {
        listen_for_web(web, listen::bind(&http.address, "HTTP")?, None, &poll)?;
    }
    let forgetful = config.options.journal.persistence == options::Persistence::None;
    let host_info = HostInfo {
        machine: Machine::watch(&config.data).map_err(system("start a thread"))?,
        durable: !forgetful && config.persistence != Persistence::None,
        peers: config.peers.clone(),
        clients_max: limits.connections,
        files_wanted,
        started: clock.now(),
        elections: Elections::new(&metrics),
        loopback: Arc::default(),
    };
    let open = || open_node(config, service, seed, &mut clock, &mut directory);
    let opened = opening::serve_meanwhile(web.as_mut().filter(|_| config.http.is_some()), &mut poll, &waker, open);
    let (node, ports) = opened.map_err(system("start a thread"))??;
    if config.listen_peers.is_none() {
        listen::check_loopback(config.node, ports.peers.address, &config.peers, host_info.loopback.clone());
    }
    if forgetful {
        directory.mark_forgetful().map_err(ServerError::Directory)?;
    }
    let listener = ports.peers.open(UNENCRYPTED)?;
    let mut peers = Peers::new(config.node, &config.peers, &config.options, listener, &waker, &metrics, clock.now());
    let mut clients = Clients::new(ports.clients.open(UNENCRYPTED)?, limits, &metrics);
    register(&poll, peers.listener(), Source::PeerListener)?;
    register(&poll, clients.listener(), Source::ClientListener)?;
    if let (Some(etcd), Some(web)) = (ports.etcd, &mut web) {
        listen_for_web(web, etcd, certificates, &poll)?;
    }
    let disk =
        Disk::start(&mut directory, config.persistence, &waker, &metrics).map_err(system("start a disk thread"))?;
    let slow = SlowLog::new(config.options.slow_request);
    let resources =
        Resources { clock, poll, timer, disk, stop: stop.clone(), note_log: NoteLog::new(&metrics), slow, host_info };
    let interfaces = Interfaces { peers, clients, etcd: web };
    Ok((EventLoop::new(node, interfaces, resources), directory, waker))
}

fn watch_certificates(config: &ServerConfig, files: TlsFiles) -> Result<Certificates, ServerError> {
    let address = config.options.addresses.get(&config.node).and_then(|addresses| addresses.etcd.as_deref());
    let certificates = Certificates::watch(files, address).map_err(ServerError::Tls)?;
    let peers = config.listen_peers.as_ref().or(config.peers.get(&config.node));
    let http = config.http.as_ref().map(|http| &http.address);
    let open: Vec<&str> = [Some(&config.clients), peers, http].into_iter().flatten().map(String::as_str).collect();
    tracing::warn!(
        open = %open.join(","),
        "TLS protects only the port for clients of etcd: anyone who reaches another port of this member can read and \
         write all data without a certificate. Close those to other hosts with a firewall"
    );
    Ok(certificates)
}

/// Runs `work`, which has to be done before a server can start. Meanwhile the HTTP port answers that the member is
/// alive and not ready, so that an orchestrator does not kill it.
pub fn answer_probes_during<T: Send>(config: &ServerConfig, work: impl FnOnce() -> T + Send) -> Result<T, ServerError> {
    let Some(http) = &config.http else { return Ok(work()) };
    let mut poll = Poll::new().map_err(system("make a poll"))?;
    let waker = Waker::new(poll.registry(), Source::Waker.token()).map_err(system("make a waker"))?;
    let seed = random().map_err(system("draw a random number"))? as u64;
    let mut web = EtcdPort::of(config, etcd::CONNECTIONS_MIN, seed, &Registry::default());
    listen_for_web(&mut web, listen::bind(&http.address, "HTTP")?, None, &poll)?;
    opening::serve_meanwhile(Some(&mut web), &mut poll, &waker, work).map_err(system("start a thread"))
}

/// Binds the ports and reads the state from the data directory.
fn open_node<S: Service>(
    config: &ServerConfig,
    service: S,
    seed: u64,
    clock: &mut Clock,
    directory: &mut Directory,
) -> Result<(Node<S>, Ports), ServerError> {
    let ports = Ports::bind(config)?;
    tracing::info!(
        node = %config.node, peers = %ports.peers.address, clients = %ports.clients.address,
        data = %config.data.display(), "starting"
    );
    let genesis = directory.genesis(&config.configuration);
    let node_config = NodeConfig { node: config.node, configuration: genesis.clone(), options: config.options.clone() };
    let node = Node::open(node_config, service, seed, clock.now(), directory);
    let node = node.map_err(|error| ServerError::Open { data: config.data.clone(), error })?;
    if let Err(error) = directory.record_genesis(&genesis) {
        tracing::warn!(%error, "until the next start, do not change [cluster] or [[member]] in the configuration file");
    }
    if let Some(warning) = clock_warning(node.origin()) {
        tracing::warn!("{warning}");
    }
    let has_settings = |other: &Configuration| {
        let members = other.members().to_vec();
        *other.draft() == ConfigurationDraft { members, ..config.configuration.draft().clone() }
    };
    if !has_settings(&genesis) && !has_settings(node.configuration()) {
        tracing::warn!(
            "the settings in [cluster] are not in force: they only found a cluster. See `ios cluster show`, and change \
             them with `ios cluster set`"
        );
    }
    Ok((node, ports))
}

/// Formats a blank data directory for a member of a new cluster. It may be repeated after an interrupted attempt, as
/// long as the directory was formatted for the same member and never used.
pub fn format(data: &Path, node: NodeId, configuration: &Configuration) -> Result<(), ServerError> {
    let directory = Directory::make(data, node, configuration.genesis_hash()).map_err(ServerError::Directory)?;
    let nonce = DiskNonce(random().map_err(system("draw a random number"))?);
    perform(&directory, None, journal::format(node, nonce, configuration))
}

/// Like [`format()`], for a disk that joins the running cluster with this roster. `configured` must name the same
/// application.
pub fn format_to_join(
    data: &Path,
    node: NodeId,
    configured: &Configuration,
    roster: &Roster,
) -> Result<(), ServerError> {
    let refused = |why: String| system("join the cluster")(io::Error::other(why));
    let genesis = Configuration::new(roster.genesis.clone()).map_err(|error| refused(error.to_string()))?;
    let (theirs, ours) = (&genesis.draft().application, &configured.draft().application);
    if theirs != ours {
        return Err(refused(format!(
            "it runs the application {theirs}, and not {ours}; use the ios.toml of its members"
        )));
    }
    let founded = roster.founded.clone().ok_or_else(|| refused("it has never been complete".to_owned()))?;
    let (hash, random) = (founded.genesis, random().map_err(system("draw a random number"))?);
    let actions = journal::format_to_join(node, random, &genesis, founded);
    let actions = actions.ok_or_else(|| refused("it reports a first configuration that is not its own".to_owned()))?;
    let directory = Directory::make(data, node, hash).map_err(ServerError::Directory)?;
    directory.record_genesis(&genesis).map_err(ServerError::Directory)?;
    directory.begin_joining().map_err(ServerError::Directory)?;
    perform(&directory, None, actions)
}

/// Formats a blank data directory with the state of a backup, for a first member of a new cluster. All of them must get
/// the same state and `leases`: see [`Restoration`]. Returns the origin of that state.
pub fn restore<S: Service>(
    data: &Path,
    node: NodeId,
    configuration: &Configuration,
    state: service::Machine<S>,
    leases: RestoredLeases,
) -> Result<Origin, ServerError> {
    let random = random().map_err(system("draw a random number"))? as u64;
    let restoration = Restoration::new(node, configuration, state, leases, random);
    let no_room = || io::Error::other("its revision is too high to count on");
    let restoration = restoration.ok_or_else(no_room).map_err(system("restore this backup"))?;
    let origin = restoration.state().origin();
    let genesis = restoration.identity().expect("it has not ended").genesis;
    let directory = Directory::make(data, node, genesis).map_err(ServerError::Directory)?;
    directory.begin_format().map_err(ServerError::Directory)?;
    let files = Files::new(data, Persistence::Dsync).map_err(system("open the data directory"))?;
    perform(&directory, Some(&files), restoration).map(|()| origin)
}

/// A warning if a restored cluster could not take its first revision from the clock of this machine.
pub fn clock_warning(origin: Origin) -> Option<String> {
    let (Origin::Waiting { highest }, now) = (origin, unix_ns()) else { return None };
    clock_number(highest, now).is_none().then(|| {
        format!(
            "the clock of this machine shows {}, which is wrong, or behind the revisions of the backup. They still \
             continue above it, but may repeat those of another restore. Check the clock before the cluster starts",
            iosdb_gateway::backup::utc(now)
        )
    })
}

/// Seals the directory of a stopped member, so that the member never starts with it again.
pub fn seal(data: &Path) -> Result<(), ServerError> {
    let mut directory = Directory::open(data).map_err(ServerError::Directory)?;
    let written = directory.last_written();
    let action = journal::seal(&mut directory, written)
        .map_err(|error| ServerError::Open { data: data.to_owned(), error: OpenError::Journal(error) })?;
    perform(&directory, None, action)
}

/// Runs `write`, which formats or changes a data directory. If root does that in the directory of another user, that
/// user gets the files, even those of a failed attempt, and is returned.
pub fn write_for_owner(
    data: &Path,
    write: impl FnOnce() -> Result<(), ServerError>,
) -> Result<Option<Owner>, ServerError> {
    let owner = Owner::other_than_root(data);
    let written = write();
    let given = owner.map_or(Ok(()), |owner| owner.take_over(data)).map_err(ServerError::Directory);
    written.and(given).map(|()| owner)
}

/// Performs the operations that format a directory. Only restoring a backup needs others than that for the identity.
fn perform(
    directory: &Directory,
    files: Option<&Files>,
    actions: impl IntoIterator<Item = DiskAction>,
) -> Result<(), ServerError> {
    for action in actions {
        match (action, files) {
            (DiskAction::Create { file: FileId::Identity, size, head }, _) => {
                let mut content = head.to_vec();
                content.resize(size as usize, 0);
                directory.format(content).map_err(ServerError::Directory)?;
            }
            (action, Some(files)) => {
                files.try_perform(&action).map_err(system("write the snapshot"))?;
            }
            (action, None) => unreachable!("{action} does not belong to an empty directory"),
        }
    }
    Ok(())
}

/// Open files reserved for the data directory, links to peers, and tools that inspect the process.
const FILES_RESERVED: usize = 256;

/// Open files that the member needs if all permitted connections exist.
fn files_wanted(limits: ClientLimits, http_max: usize) -> u64 {
    (limits.connections + SURPLUS_MAX + http_max + FILES_RESERVED) as u64
}

/// Raises the limit of open files to what these clients need, as far as the system allows. If that is not enough, fewer
/// clients are accepted, so that peers, disk and operators keep their share. Also returns how many connections the port
/// for HTTP may have.
fn limit_connections(limits: ClientLimits, speaks_http: bool, wanted: u64) -> (ClientLimits, usize) {
    let open_files = raise_file_limit(wanted);
    let http_max = match open_files {
        _ if !speaks_http => 0,
        Some(open_files) if open_files < wanted => etcd::CONNECTIONS_MIN,
        _ => etcd::CONNECTIONS_MAX,
    };
    let wanted = files_wanted(limits, http_max);
    let connections =
        open_files.map_or(limits.connections, |most| connections_allowed(limits.connections, most, wanted));
    if connections < limits.connections {
        tracing::warn!(
            open_files,
            clients_max = limits.connections,
            connections,
            "the system allows fewer open files than clients_max needs, so fewer clients are accepted; raise the hard \
             limit (ulimit -Hn, or LimitNOFILE= of systemd), or lower clients_max"
        );
    }
    (ClientLimits { connections, ..limits }, http_max)
}

/// Raises the soft limit of open files to `wanted`, or as far as the system allows. Returns the resulting limit, or
/// `None` if there is none.
pub fn raise_file_limit(wanted: u64) -> Option<u64> {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    let before = limit.current?;
    if before >= wanted || limit.maximum == Some(before) {
        return Some(before);
    }
    let raised = limit.maximum.map_or(wanted, |maximum| maximum.min(wanted));
    limit.current = Some(raised);
    match setrlimit(Resource::Nofile, limit) {
        Ok(()) => {
            tracing::info!(from = before, to = raised, "raised the limit of open files");
            Some(raised)
        }
        Err(error) => {
            tracing::warn!(wanted, %error, "cannot raise the limit of open files");
            Some(before)
        }
    }
}

/// The number of client connections that remain after subtracting the open files that are missing.
fn connections_allowed(wanted: usize, open_files: u64, files_wanted: u64) -> usize {
    let missing = usize::try_from(files_wanted.saturating_sub(open_files)).unwrap_or(usize::MAX);
    // At least one, so that an operator can ask what is wrong.
    wanted.saturating_sub(missing).max(1)
}

/// The bound sockets for peers and clients, which do not accept connections yet.
struct Ports {
    peers: Bound,
    clients: Bound,
    etcd: Option<Bound>,
}

impl Ports {
    fn bind(config: &ServerConfig) -> Result<Self, ServerError> {
        let announced = config.peers.get(&config.node).ok_or(ServerError::NoAddress(config.node))?;
        let peers = listen::bind(config.listen_peers.as_ref().unwrap_or(announced), "peers")?;
        let clients = listen::bind(&config.clients, "clients")?;
        let etcd = config.etcd.as_ref().map(|etcd| listen::bind(&etcd.address, "clients of etcd")).transpose()?;
        Ok(Self { peers, clients, etcd })
    }
}

fn listen_for_web(
    web: &mut EtcdPort,
    port: Bound,
    certificates: Option<Certificates>,
    poll: &Poll,
) -> Result<(), ServerError> {
    let kind = port.kind;
    let risk = match &certificates {
        None => UNENCRYPTED,
        Some(certificates) => certificates.risk(),
    };
    let mut listener = port.open(risk)?;
    register(poll, &mut listener, Source::WebListener)?;
    web.listen(listener, kind, certificates);
    Ok(())
}

fn register(poll: &Poll, listener: &mut TcpListener, source: Source) -> Result<(), ServerError> {
    let registered = poll.registry().register(listener, source.token(), Interest::READABLE);
    registered.map_err(system("poll a listening socket"))
}

fn system(doing: &'static str) -> impl FnOnce(io::Error) -> ServerError {
    move |error| ServerError::System { doing, error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_files_that_are_not_reserved() {
        let wanted = files_wanted(ClientLimits { connections: 10_000, ..ClientLimits::default() }, 256);
        assert_eq!(wanted, 10_576);
        assert_eq!(connections_allowed(10_000, 20_000, wanted), 10_000);
        assert_eq!(connections_allowed(10_000, 10_575, wanted), 9_999);
        assert_eq!(connections_allowed(10_000, 100, wanted), 1);
    }
}
