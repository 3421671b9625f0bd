//! A server: one node on a thread of this process, started from a configuration and a data directory.

use crate::{
    certificates::PortCertificates,
    clients::{ClientLimits, ClientMetrics, Clients, Workers},
    directory::{Directory, DirectoryError},
    disk::{Disk, Persistence},
    event_logger::NodeEventLogger,
    event_loop::{
        EventLoop, ExitReason, Resources, first_service::FirstServiceNotifier, fragmentation::FragmentationMonitor,
        gate::GateDriver, marker::MarkerDriver, member_status,
    },
    events::EventLog,
    gateway::{Gateway, NativeOnly, Scope},
    health::is_serving,
    host_info::{self, ElectionCounter, HostInfo, UsageSampler},
    leaders::Leaders,
    links::{handshake_session::HandshakeSession, peers::Peers},
    local_reads::{LocalReads, QueuedReads},
    metrics::Registry,
    observer::Observer,
    open_files,
    opening::{self, StartupServer},
    output_stats::OutputStats,
    overview::{DoctorFn, DoctorReport, OverviewCollector},
    revisions::clock_warning,
    slow::SlowLog,
    source::EventSource,
    usage::PayloadDescriber,
};
use iosdb_core::{
    Addresses, Configuration, ConfigurationSpec, Node, NodeConfig, NodeId, OpenError, Options, Time,
    lifecycle::Metadata,
    message::{ListenerKind, ListenerReport},
    recover::identity_in,
    service::Service,
};
use iosdb_net::{
    BoundSocket, ListenError, Listener, Port, Scheme, Timer,
    clock::Clock,
    random,
    tls::{Certificates, Plaintext, TlsFileError, TlsMode, TlsSettings},
};
use mio::{Poll, Waker};
use std::{
    collections::BTreeMap,
    fmt, io,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread::JoinHandle,
};

/// What a service adds to the server.
pub trait Extension: fmt::Debug + Send + Sync {
    /// Declares the metrics of the gateways, and returns the function that builds them. This is called more than once
    /// if the member serves health checks before it starts.
    fn gateways(&self, config: &ServerConfig, metrics: &Registry) -> NewGateway;

    fn payload_describer(&self) -> PayloadDescriber;
}

/// Builds a gateway, on the thread that will use it.
pub type NewGateway = Arc<dyn Fn(ClientThread) -> Box<dyn Gateway> + Send + Sync>;

/// A thread that serves clients.
#[derive(Debug)]
pub struct ClientThread {
    /// The number of the thread. The node's thread has the number 0.
    pub number: usize,
    /// This thread's share of the limits.
    pub limits: ClientLimits,
    pub seed: u64,
    pub waker: Arc<Waker>,
}

/// The settings of one member.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    pub node: NodeId,
    /// The configuration with which to bootstrap the cluster. After the bootstrap, the recorded configuration takes
    /// precedence.
    pub configuration: Configuration,
    /// The options of the node.
    pub options: Options,
    /// The peer address of every member, this one included, as `host:port`. These addresses are tried in addition to
    /// those that a configuration change has recorded. Host names are resolved for every connection attempt.
    pub peers: BTreeMap<NodeId, String>,
    /// Where to listen for peers. If empty, at this member's address in `peers`.
    pub listen_peers: Vec<Port>,
    /// Maps a peer address to the address of a proxy that is dialed instead.
    pub detours: BTreeMap<SocketAddr, SocketAddr>,
    /// TLS between members. If present, its field [`TlsSettings::peers`] must be set.
    pub peer_tls: Option<TlsSettings>,
    /// A certificate for one of these hosts is accepted for any member id.
    pub admit_hosts: Vec<String>,
    /// Allows plaintext ports to listen on non-loopback addresses, and to accept passwords there.
    pub insecure: bool,
    pub clients: ClientPorts,
    pub limits: ClientLimits,
    /// Adds further protocols. Without an extension, the member speaks only the native protocol.
    pub extension: Option<Arc<dyn Extension>>,
    /// The data directory, which must be formatted.
    pub data: PathBuf,
    /// How writes are made durable.
    pub persistence: Persistence,
}

impl ServerConfig {
    /// The settings of a durable member without TLS, with default options and limits. `peers` has the peer address of
    /// every member, and `client` is this member's client address.
    pub fn new(
        node: NodeId,
        configuration: Configuration,
        peers: BTreeMap<NodeId, String>,
        client: String,
        data: PathBuf,
    ) -> Self {
        Self {
            node,
            configuration,
            options: Options::default(),
            peers,
            listen_peers: Vec::new(),
            detours: BTreeMap::new(),
            peer_tls: None,
            admit_hosts: Vec::new(),
            insecure: false,
            clients: ClientPorts { client: vec![Port::tcp(client)], ..ClientPorts::default() },
            limits: ClientLimits::default(),
            extension: None,
            data,
            persistence: Persistence::Dsync,
        }
    }
}

/// Where a member listens for clients.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientPorts {
    /// Serves the native protocol, and those of the [`Extension`].
    pub client: Vec<Port>,
    /// Serves the same protocols as `client`. It accepts connections only once the node is open.
    pub etcd: Vec<Port>,
    /// Serves only health checks and metrics, which needs an [`Extension`].
    pub metrics: Vec<Port>,
    /// The TLS settings for those of these ports whose [`Port::scheme`] uses TLS.
    pub tls: Option<TlsSettings>,
    /// If set, native clients on this machine act as `root` unless they log in. Used to recover from a lost password.
    pub root_on_loopback: bool,
}

/// Why a server cannot start. The messages say what to do.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The quorums do not intersect.
    #[error(transparent)]
    Configuration(iosdb_core::ConfigurationError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The node cannot be opened with the data in its directory.
    #[error("data directory {data}: {error}")]
    Open { data: PathBuf, error: OpenError },
    /// Binding or listening failed.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// A file for TLS cannot be used.
    #[error("cannot serve TLS: {0}")]
    Tls(TlsFileError),
    /// A plaintext port would listen on a non-loopback address. `kind` says whom the port serves, such as "peers".
    #[error(
        "not listening for {kind} on {address} without requiring TLS: anyone who reaches that address could \
         read and write all data"
    )]
    Insecure { address: SocketAddr, kind: &'static str },
    /// `peers` has no address for this member.
    #[error("{0} is not among the members, so it has no address to listen on")]
    NoAddress(NodeId),
    /// Another system call failed.
    #[error("cannot {operation}: {error}")]
    System {
        /// The attempted action, for the message.
        operation: &'static str,
        error: io::Error,
    },
}

#[derive(Debug)]
pub struct Server {
    thread: JoinHandle<ExitReason>,
    stopper: Stopper,
    leaders: Leaders,
    local_reads: LocalReads,
    observer: Observer,
    first_service: mpsc::Receiver<()>,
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
    /// Starts a thread and opens the node on it. Waits until this member's own host name resolves and its address
    /// can be bound. Meanwhile, and while the node reads its state, health checks report that the member is opening.
    /// Errors after the start are reported only by [`Server::join`].
    pub fn start<S: Service + Send + 'static>(config: ServerConfig, service: S) -> Result<Self, ServerError> {
        Self::start_with_doctor(config, service, |_| DoctorReport::default())
    }

    /// Like [`Server::start`], but the console's overview also shows the diagnostics of `doctor`.
    pub fn start_with_doctor<S: Service + Send + 'static>(
        config: ServerConfig,
        service: S,
        doctor: DoctorFn,
    ) -> Result<Self, ServerError> {
        let (result_sender, result_receiver) = mpsc::channel();
        let (first_service_sender, first_service) = mpsc::channel();
        let thread = std::thread::Builder::new().name(format!("node-{}", config.node)).spawn(move || {
            let stop = Arc::<AtomicBool>::default();
            let fragmentation = FragmentationMonitor::new(&config.limits);
            // The gateway cannot move to another thread, so it is created on this thread.
            let (mut event_loop, directory) = match open(config, service, doctor, &stop) {
                Ok((mut event_loop, directory, waker, metrics)) => {
                    let (queued, local_reads) = QueuedReads::new(waker.clone());
                    let (observer, observations) = Observer::new(waker.clone(), metrics);
                    event_loop.local_reads = Some(queued);
                    event_loop.observations = Some(observations);
                    let leaders = event_loop.leaders.subscribe();
                    let _ = result_sender.send(Ok((Stopper { stop, waker }, leaders, local_reads, observer)));
                    (event_loop, directory)
                }
                Err(error) => {
                    let _ = result_sender.send(Err(error));
                    return ExitReason::Stopped;
                }
            };
            event_loop.fragmentation = Some(fragmentation);
            event_loop.first_service = Some(FirstServiceNotifier::new(first_service_sender, is_serving));
            let end = event_loop.run();

            event_loop.event_log.record_stop(match &end {
                ExitReason::Stopped => None,
                ExitReason::Fenced(fault) => Some(fault.to_string()),
                ExitReason::Poll(error) => Some(error.to_string()),
            });
            tracing::info!(
                counters = event_loop.event_logger.summary(),
                dropped = event_loop.peers.dropped_messages(),
                "stopped"
            );
            // Release the data directory's lock only after all writers have stopped.
            drop(event_loop);
            drop(directory);
            end
        });
        let thread = thread.map_err(system_error("start a node's thread"))?;
        match result_receiver.recv() {
            Ok(Ok((stopper, leaders, local_reads, observer))) => {
                Ok(Self { thread, stopper, leaders, local_reads, observer, first_service })
            }
            Ok(Err(error)) => {
                let _ = thread.join();
                Err(error)
            }
            Err(_) => std::panic::resume_unwind(thread.join().expect_err("only a panic ends the thread early")),
        }
    }

    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    pub fn observer(&self) -> Observer {
        self.observer.clone()
    }

    pub fn leaders(&self) -> Leaders {
        self.leaders.clone()
    }

    pub fn local_reads(&self) -> LocalReads {
        self.local_reads.clone()
    }

    /// Waits until the member has a leader and has caught up with it, for the first time. Returns false if the member
    /// stops before that, and for a second call.
    pub fn await_first_service(&self) -> bool {
        self.first_service.recv().is_ok()
    }

    /// Waits until the server has stopped. An error means that its thread panicked.
    pub fn join(self) -> std::thread::Result<ExitReason> {
        self.thread.join()
    }
}

/// Opens the node with its ports and its data directory.
fn open<S: Service + Send>(
    mut config: ServerConfig,
    service: S,
    doctor: DoctorFn,
    stop: &Arc<AtomicBool>,
) -> Result<(EventLoop<S>, Directory, Arc<Waker>, Registry), ServerError> {
    Configuration::new(config.configuration.spec().clone()).map_err(ServerError::Configuration)?;
    let limits = open_files::fit_client_limits(config.limits);
    let certificates = watch_certificates(&config)?;
    let mut directory = Directory::open(&config.data).map_err(ServerError::Directory)?;
    let metadata = merge_metadata(&mut config, &mut directory);
    let config = &config;
    let mut clock = Clock::default();
    let (mut poll, waker) = new_poll()?;
    let timer = Timer::new(poll.registry(), EventSource::Timer.token()).map_err(system_error("create a timer"))?;
    let seed = random().map_err(system_error("generate a random number"))? as u64;
    let metrics = Registry::default();
    host_info::declare_process_metrics(&metrics);
    let new_clients = client_side_builder(config, limits, !seed, &metrics);
    let mut clients = new_clients(0, waker.clone());
    clients.report_certificates(certificates_in_use(config, &certificates), &metrics);
    let host_info = HostInfo {
        usage_sampler: UsageSampler::start(&config.data).map_err(system_error("start a thread"))?,
        is_durable: config.persistence != Persistence::None,
        configured_role: config.configuration.role(config.node),
        is_for_tests: Directory::is_for_tests(&config.data),
        peers: config.peers.clone(),
        listeners: describe_listeners(config, &certificates)?,
        open_files_needed: open_files::files_needed(config.limits),
        started_at: clock.now(),
        elections: ElectionCounter::new(&metrics),
        loopback_address: Arc::default(),
    };
    let opened = opening::serve_clients_during(&mut clients, &mut poll, &waker, |opening| {
        listen_while_opening(config, &certificates, opening)?;
        let (peer_sockets, etcd) = bind_peer_and_etcd(config)?;
        let peer_address = peer_sockets[0].address;
        let listener = listen(peer_sockets, certificates.peers.as_ref())?.expect("there is a port for peers");
        let starting = identity_in(&mut directory).ok().map(|identity| metadata.starting_handshake(&identity));
        let mut callers = HandshakeSession::new(config.node, &config.options, listener, starting)
            .map_err(system_error("listen for peers"))?;
        let node = callers.respond_during(|| open_node(config, service, seed, clock.now(), &mut directory));
        let node = node.map_err(system_error("start a thread"))??;
        let listener = callers.into_listener().map_err(system_error("listen for peers"))?;
        Ok::<_, ServerError>((node, listener, peer_address, etcd))
    });
    let (node, listener, peer_address, etcd) = opened.map_err(system_error("serve health checks"))??;
    if config.listen_peers.is_empty() {
        host_info::check_loopback(config.node, peer_address, &config.peers, host_info.loopback_address.clone());
    }
    let mut peers =
        Peers::new(config.node, &config.peers, &config.admit_hosts, &config.options, listener, &waker, &metrics);
    peers.detours.clone_from(&config.detours);
    let registered = peers.listener().register(poll.registry(), EventSource::PeerListener.token());
    registered.map_err(system_error("poll a listening socket"))?;
    if let Some(etcd) = listen(etcd, certificates.clients.as_ref())? {
        let registered = clients.listen(etcd, Scope::Full, poll.registry());
        registered.map_err(system_error("poll a listening socket"))?;
    }
    clients.open();
    let disk = Disk::start(&mut directory, config.persistence, config.options.aside_bytes_max(), &waker, &metrics)
        .map_err(system_error("start a disk thread"))?;
    let workers = Workers::start(limits.threads, member_status(&node, &disk, clock.now()), &waker, new_clients);
    let workers = workers.map_err(system_error("start a worker thread"))?;
    let event_log =
        EventLog::open(clock.now(), &directory, node.membership()).map_err(system_error("start a thread"))?;
    let payload_describer =
        config.extension.as_ref().map_or(PayloadDescriber::OPAQUE, |extension| extension.payload_describer());
    let event_logger = NodeEventLogger::new(&metrics);
    let slow_log = SlowLog::new(config.options.slow_request, payload_describer);
    let output_stats = OutputStats::new(&metrics, &config.options, node.service().oldest_revision());
    let stop = stop.clone();
    let overview = OverviewCollector::new(doctor);
    let is_joining = Directory::is_joining(&config.data);
    let gate =
        GateDriver::start(directory.directory_handle().clone(), metadata, is_joining, config.extension.is_some())
            .map_err(system_error("start a thread"))?;
    let marker = MarkerDriver::start(directory.directory_handle().clone()).map_err(system_error("start a thread"))?;
    let resources = Resources {
        gate,
        marker,
        event_log,
        clock,
        poll,
        timer,
        disk,
        stop,
        event_logger,
        slow_log,
        output_stats,
        host_info,
        overview,
    };
    Ok((EventLoop::new(node, peers, (clients, workers), resources), directory, waker, metrics))
}

/// Completes `config` from the stored metadata, and returns the metadata for this run of the member.
fn merge_metadata(config: &mut ServerConfig, directory: &mut Directory) -> Metadata {
    let mut metadata = directory.metadata();
    let own_id = config.node;
    let is_joining = identity_in(directory).is_ok_and(|identity| identity.awaits_vote());
    for (id, Addresses { peer, client, .. }) in metadata.addresses.iter().filter(|(id, _)| **id != own_id) {
        // The configuration file of a joining member may be outdated. A different peer address alone does not show
        // that, because it may belong to a proxy, so the client address is compared instead.
        let has_moved = is_joining
            && client.is_some()
            && config.options.addresses.get(id).is_some_and(|configured| configured.client != *client);
        if let Some(peer) = peer.clone().filter(|_| has_moved || !config.peers.contains_key(id)) {
            config.peers.retain(|other, address| *other == own_id || *address != peer);
            config.peers.insert(*id, peer);
        }
    }
    metadata.complete_addresses(own_id, &mut config.options.addresses);
    config.options.is_successor = !metadata.ancestry.ancestors.is_empty();
    metadata.addresses.extend(config.options.addresses.get(&own_id).map(|own| (own_id, own.clone())));
    metadata.genesis = directory.genesis(&config.configuration).encode();
    metadata.peer_tls = settled_peer_tls(config).filter(|tls| tls.mode >= TlsMode::Prefer).and_then(dialing_files);
    metadata
}

/// The TLS settings for peers, or `None` if the member has them only to dial peers that have migrated to TLS before it.
fn settled_peer_tls(config: &ServerConfig) -> Option<&TlsSettings> {
    config.peer_tls.as_ref().filter(|tls| tls.peers.as_ref().is_none_or(|rules| rules.plaintext != Plaintext::Anywhere))
}

/// The certificates whose status is reported. Peer certificates that are only prepared for a migration to TLS are
/// omitted, so that they do not make the member unhealthy.
fn certificates_in_use(config: &ServerConfig, certificates: &PortCertificates) -> PortCertificates {
    PortCertificates {
        peers: certificates.peers.clone().filter(|_| settled_peer_tls(config).is_some()),
        ..certificates.clone()
    }
}

/// The value of [`Metadata::peer_tls`].
fn dialing_files(tls: &TlsSettings) -> Option<[String; 3]> {
    if tls.generated.is_some() {
        return Some(Default::default());
    }
    let text = |path: &PathBuf| Some(std::path::absolute(path).ok()?.to_str()?.to_owned());
    let [certificate, key] =
        tls.peers.as_ref()?.dialing_pair.as_ref().map_or([&tls.certificate, &tls.key], <[_; 2]>::each_ref);
    Some([text(certificate)?, text(key)?, tls.ca.as_ref().map_or(Some(String::new()), text)?])
}

fn peer_ports(config: &ServerConfig) -> Result<Vec<Port>, ServerError> {
    let announced = Port::tcp(config.peers.get(&config.node).ok_or(ServerError::NoAddress(config.node))?);
    Ok(if config.listen_peers.is_empty() { vec![announced] } else { config.listen_peers.clone() })
}

pub(crate) fn bind_peers(config: &ServerConfig) -> Result<Vec<BoundSocket>, ServerError> {
    peer_ports(config)?.iter().map(|port| bind(config, port, "peers", &config.peer_tls)).collect()
}

/// All ports of the member, for `ios doctor --security`.
fn describe_listeners(
    config: &ServerConfig,
    certificates: &PortCertificates,
) -> Result<Vec<ListenerReport>, ServerError> {
    // Every field is named, so that a new kind of port cannot be forgotten here.
    let ClientPorts { client, etcd, metrics, tls: _, root_on_loopback: _ } = &config.clients;
    let peers = peer_ports(config)?;
    let mut listeners = Vec::new();
    for (kind, ports, certificates) in [
        (ListenerKind::Clients, client, &certificates.clients),
        (ListenerKind::Clients, etcd, &certificates.clients),
        (ListenerKind::Monitoring, metrics, &certificates.clients),
        (ListenerKind::Peers, &peers, &certificates.peers),
    ] {
        for port in ports {
            let required_tls = required_tls(port.scheme, certificates.as_ref());
            listeners.push(ListenerReport {
                address: port.address.clone(),
                kind,
                requires_tls: required_tls.is_some(),
                requires_certificate: required_tls.is_some_and(Certificates::needs_certificates),
            });
        }
    }
    Ok(listeners)
}

/// The certificates of a port, unless it also accepts plaintext.
fn required_tls(scheme: Scheme, certificates: Option<&Certificates>) -> Option<&Certificates> {
    certificates.filter(|certificates| scheme == Scheme::Tls && !certificates.accepts_plaintext())
}

pub(crate) fn new_poll() -> Result<(Poll, Arc<Waker>), ServerError> {
    let poll = Poll::new().map_err(system_error("create a poll"))?;
    let waker = Waker::new(poll.registry(), EventSource::Waker.token()).map_err(system_error("create a waker"))?;
    Ok((poll, Arc::new(waker)))
}

/// Returns a function that takes the number and the waker of a thread, and builds its [`Clients`], without listeners.
fn client_side_builder(
    config: &ServerConfig,
    limits: ClientLimits,
    seed: u64,
    metrics: &Registry,
) -> impl Fn(usize, Arc<Waker>) -> Clients + Clone + Send + use<> {
    let client_metrics = ClientMetrics::new(metrics);
    let root_on_loopback = config.clients.root_on_loopback;
    let new_gateway = config.extension.as_ref().map(|extension| extension.gateways(config, metrics));
    move |number, waker| {
        let limits = if number == 0 { limits } else { limits.per_worker() };
        let gateway = match &new_gateway {
            Some(new) => new(ClientThread { number, limits, seed: seed ^ (number as u64) << 32, waker }),
            None => Box::new(NativeOnly::default()),
        };
        Clients::new(limits, gateway, client_metrics.clone()).with_root_on_loopback(root_on_loopback)
    }
}

/// Starts the listeners that must respond to health checks while the node opens. The address [`ClientPorts::client`] is
/// bound last, because binding it may have to wait until its host name resolves.
fn listen_while_opening(
    config: &ServerConfig,
    certificates: &PortCertificates,
    opening: &StartupServer<'_>,
) -> Result<(), ServerError> {
    let ports = &config.clients;
    let certificates = certificates.clients.as_ref();
    for port in &ports.metrics {
        opening.serve(port.bind("metrics")?.listen(None)?.with_tls(certificates.cloned()), Scope::Monitoring);
    }
    for port in &ports.client {
        opening.serve(listen_at(bind(config, port, "clients", &ports.tls)?, certificates)?, Scope::Full);
    }
    Ok(())
}

/// Binds the sockets for peers and for the `etcd` address. The latter listen only once the node is open, because etcd
/// clients send calls to every address that accepts their connection.
fn bind_peer_and_etcd(config: &ServerConfig) -> Result<(Vec<BoundSocket>, Vec<BoundSocket>), ServerError> {
    let peers = bind_peers(config)?;
    let etcd = config.clients.etcd.iter().map(|port| bind(config, port, "clients of etcd", &config.clients.tls));
    let etcd = etcd.collect::<Result<_, _>>()?;
    let clients = config.clients.client.last().or(config.clients.etcd.last()).map(|port| &port.address);
    tracing::info!(
        node = %config.node, peers = %peers[0].address, clients,
        data = %config.data.display(), "starting"
    );
    Ok((peers, etcd))
}

/// Binds a port that gives access to the data. A non-loopback port must require TLS, unless `insecure` is set. This is
/// checked after binding, when the host name has been resolved.
fn bind(
    config: &ServerConfig,
    port: &Port,
    kind: &'static str,
    tls: &Option<TlsSettings>,
) -> Result<BoundSocket, ServerError> {
    let socket = port.bind(kind)?;
    let requires_tls = port.scheme == Scheme::Tls
        && tls.as_ref().is_some_and(|tls| tls.mode == TlsMode::Require && (tls.peers.is_none() || tls.ca.is_some()));
    if requires_tls || config.insecure || socket.address.ip().to_canonical().is_loopback() {
        return Ok(socket);
    }
    Err(ServerError::Insecure { address: socket.address, kind })
}

/// One listener for all `sockets`, if there are any.
pub(crate) fn listen(
    sockets: Vec<BoundSocket>,
    certificates: Option<&Certificates>,
) -> Result<Option<Listener>, ServerError> {
    let listeners: Result<Vec<_>, _> = sockets.into_iter().map(|socket| listen_at(socket, certificates)).collect();
    Ok(listeners?.into_iter().reduce(Listener::merge))
}

/// Listens on a socket from [`bind`]. Warns if remote hosts can connect without a certificate.
fn listen_at(socket: BoundSocket, certificates: Option<&Certificates>) -> Result<Listener, ServerError> {
    let warning = match required_tls(socket.scheme, certificates) {
        None => Some("without requiring TLS: anyone who reaches it may use it"),
        Some(certificates) if certificates.needs_certificates() => None,
        Some(_) => {
            Some("with TLS, but without a CA for clients (client_ca or --trusted-ca-file): nobody needs a certificate")
        }
    };
    Ok(socket.listen(warning)?.with_tls(certificates.cloned()))
}

/// Loads the certificates, and starts watching their files for changes.
fn watch_certificates(config: &ServerConfig) -> Result<PortCertificates, ServerError> {
    let own = config.options.addresses.get(&config.node).cloned().unwrap_or_default();
    let watch = |settings: &Option<TlsSettings>, address: Option<String>| {
        let watched = settings.clone().map(|settings| Certificates::watch(settings, address.as_deref()));
        watched.transpose().map_err(ServerError::Tls)
    };
    let clients = watch(&config.clients.tls, own.etcd.or(own.client))?;
    let peer = own.peer.map(|first| config.peers.get(&config.node).cloned().unwrap_or(first));
    Ok(PortCertificates { clients, peers: watch(&config.peer_tls, peer)? })
}

/// Runs `work` before the node opens. Meanwhile health checks report that the member is alive
/// but not ready, so that an orchestrator does not kill the process.
pub(crate) fn serve_probes_during<T: Send>(
    config: &ServerConfig,
    lacks_data: bool,
    work: impl FnOnce() -> T + Send,
) -> Result<T, ServerError> {
    let (mut poll, waker) = new_poll()?;
    let mut clients =
        client_side_builder(config, open_files::fit_client_limits(config.limits), 0, &Registry::default())(
            0,
            waker.clone(),
        );
    clients.lacks_data = lacks_data;
    let certificates = watch_certificates(config)?;
    let work = |opening: &StartupServer<'_>| listen_while_opening(config, &certificates, opening).map(|()| work());
    opening::serve_clients_during(&mut clients, &mut poll, &waker, work).map_err(system_error("serve health checks"))?
}

/// Opens the node with the state in the data directory.
fn open_node<S: Service>(
    config: &ServerConfig,
    service: S,
    seed: u64,
    now: Time,
    directory: &mut Directory,
) -> Result<Node<S>, ServerError> {
    let genesis = directory.genesis(&config.configuration);
    let mut options = config.options.clone();
    options.opening_bytes_max = host_info::memory_limit() / 4 * 3;
    options.has_syncs &= config.persistence != Persistence::None;
    let is_copy = directory.is_copy();
    options.is_copy = is_copy;
    let node_config = NodeConfig { node: config.node, configuration: genesis.clone(), options };
    let node = Node::open(node_config, service, seed, now, directory);
    directory.finish_reading();
    let node = node.map_err(|error| ServerError::Open { data: config.data.clone(), error })?;
    if let Err(error) = directory.record_genesis(&genesis) {
        tracing::warn!("{error}");
    }

    if node.is_unresolved_copy() {
        tracing::info!("this data directory is a copy, or was moved to another file system; checking what it may lack");
    } else if is_copy {
        tracing::warn!(
            "this data directory is a copy, or was moved to another file system. If its original has run since, the \
             cluster can lose writes, because only clusters of version 3 and later guard against old copies"
        );
    }
    // The event loop reports a clock for which the cluster waits.
    let awaited_time = node.service().wall_clock_time().filter(|_| !config.options.ignore_clock);
    if let Some(warning) = clock_warning(node.origin(), awaited_time) {
        tracing::warn!("{warning}");
    }
    warn_about_unused_settings(config, &genesis, &node);
    Ok(node)
}

/// Warns about settings in the configuration file that are not in force. The file may have the initial settings of the
/// cluster, or the current ones. Any other values were probably meant to take effect.
fn warn_about_unused_settings<S: Service>(config: &ServerConfig, genesis: &Configuration, node: &Node<S>) {
    let file = config.configuration.spec();
    let known_specs = [genesis.spec(), node.configuration().spec()];
    let has_settings = |other: &ConfigurationSpec| {
        *other == ConfigurationSpec { members: other.members.clone(), roles: other.roles.clone(), ..file.clone() }
    };
    if !known_specs.into_iter().any(has_settings) {
        tracing::warn!(
            "the settings in [cluster] are not in force: they apply only when a cluster is created. `ios cluster \
             show` prints the current settings, and `ios cluster set` changes them"
        );
    }
    // A member that joined later is not in the genesis configuration, so compare only with the configurations that
    // contain the member.
    let has_role = |id: &NodeId| {
        let mut roles =
            known_specs.into_iter().filter(|spec| spec.members.contains(id)).map(|spec| spec.role(*id)).peekable();
        roles.peek().is_none() || roles.any(|role| role == file.role(*id))
    };
    // The flags of etcd, and files without any role, say nothing about roles.
    let has_other_roles = !file.roles.is_empty() && !file.members.iter().all(has_role);
    let zone = config.options.addresses.get(&config.node).map(|own| &own.zone).filter(|zone| !zone.is_empty());
    let has_other_zone =
        zone.zip(node.membership().voters.get(&config.node)).is_some_and(|(zone, voter)| *zone != voter.addresses.zone);
    if has_other_zone || has_other_roles {
        tracing::warn!(
            "a role or a zone in [[member]] is not in force, because the cluster has stored a different value. `ios \
             member ls` prints the current values, and `ios member set` changes them"
        );
    }
}

pub(crate) fn system_error(operation: &'static str) -> impl FnOnce(io::Error) -> ServerError {
    move |error| ServerError::System { operation, error }
}
