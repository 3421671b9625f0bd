//! The cluster that a golden test script drives, and the transcript of what its nodes do.

use super::{backup::Backup, batch_registry::BatchRegistry, disk::Disk};
use bytes::Bytes;
use iosdb_core::{
    Configuration, ConfigurationSpec, ConnectionId, DataDirectoryId, DiskError, DiskResult, Envelope, Input,
    JournalOptions, Nanos, Node, NodeId, NodeSet, NodeStep, Options, Output, QuorumSpec, RamCluster, RamMember, Seal,
    SessionId, StepObserver, journal,
    message::{Admin, Body, BootstrapInfo, ClientRequest, ClientResponse, PeerMessage, RequestKey},
};
use iosdb_store::Store;
use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
};

/// The connection of the script's only client.
const CLIENT: ConnectionId = ConnectionId(1);
/// Used instead of `CLIENT` if the script sets `client=local`. The client is then inside a node's own process.
const LOCAL_CLIENT: ConnectionId = ConnectionId(ConnectionId::FIRST_LOCAL);

/// The state of a script.
pub struct Cluster {
    ram: RamCluster<Store, Transcript, Disk>,
    /// Messages held back until the script releases them.
    pub held_messages: Vec<Envelope>,
    client: ConnectionId,
    pub last_tag: u64,
    pub last_write: Option<ClientRequest>,
    pub last_change: Option<Admin>,
    pub backup: Option<Backup>,
}

impl Deref for Cluster {
    type Target = RamCluster<Store, Transcript, Disk>;

    fn deref(&self) -> &Self::Target {
        &self.ram
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.ram
    }
}

/// The outputs of the nodes as text, and what the script's client and the checks have learned from those outputs.
#[derive(Default)]
pub struct Transcript {
    pub batch_registry: BatchRegistry,
    shows_hellos: bool,
    /// Whether sent messages are left out of the transcript. Set while a script command runs that delivers messages at
    /// once.
    pub hide_sends: bool,
    pub session: Option<SessionId>,
    pub sequence: u64,
    /// The payloads of the client's requests, needed to format the replies.
    requests: BTreeMap<RequestKey, Bytes>,
    lines: Vec<String>,
    violation: Option<String>,
}

/// The default options of a script's members: segments are small, every batch is sent to all members, and slow
/// requests are not reported.
fn default_options() -> Options {
    let seal_idle = Nanos::millis(5);
    Options {
        journal: JournalOptions { segment_records: 256, segment_bytes: 1 << 18, seal_idle, ..Default::default() },
        slow_request: Nanos::ZERO,
        scrub_pause: Nanos::ZERO,
        explicit_commit: false,
        participant: iosdb_core::Participant::Redirect,
        elect_at_bootstrap: false,
        ..Options::default()
    }
}

impl Cluster {
    /// Opens the nodes, connects them and bootstraps the cluster. With `hello=manual` it only formats the disks.
    pub fn new(settings: &[&str]) -> Result<Self, String> {
        let mut nodes = 3;
        let mut manual_hello = false;
        let mut client = CLIENT;
        let mut spec = ConfigurationSpec { members: Vec::new(), ..Default::default() };
        let mut options = default_options();
        for setting in settings {
            let (key, value) = setting.split_once('=').ok_or(format!("`{setting}` is not of the form key=value"))?;
            let invalid = || format!("{key}={value} is not valid");
            let duration = || value.parse::<Nanos>().map_err(|error| error.to_string());
            match key {
                "nodes" => nodes = value.parse::<u8>().map_err(|_| invalid())?,
                "quorum" => spec.quorum = value.parse::<QuorumSpec>().map_err(|error| error.to_string())?,
                "window" => spec.window = value.parse().map_err(|_| invalid())?,
                "lease" => spec.lease = Some(value.parse().map_err(|_| invalid())?),
                "ttl" => spec.session_ttl = duration()?,
                "explicit_commit" => options.explicit_commit = value == "on",
                "thrifty" => options.thrifty = value == "on",
                "delegate" => options.delegate = value.parse()?,
                "participant" => options.participant = value.parse()?,
                "participant_read" => options.participant_read = value == "on",
                "reads_max" => options.reads_max = value.parse().map_err(|_| invalid())?,
                "heartbeat" => options.heartbeat = duration()?,
                "election_timeout" => options.election_timeout = duration()?,
                "slow_request" => options.slow_request = duration()?,
                "queue_max" => options.queue_max = value.parse().map_err(|_| invalid())?,
                "queue_bytes" => options.limits.queue_bytes = value.parse().map_err(|_| invalid())?,
                "withheld_effects" => options.limits.withheld_effects = value.parse().map_err(|_| invalid())?,
                "log_memory_bytes" => options.limits.log_memory_bytes = value.parse().map_err(|_| invalid())?,
                "max_batch" => options.max_batch = value.parse().map_err(|_| invalid())?,
                "batch_interval" => options.batch_interval = duration()?,
                "snapshot_interval" => options.snapshot_interval = value.parse().map_err(|_| invalid())?,
                "snapshot_growth" => options.snapshot_growth = value.parse().map_err(|_| invalid())?,
                "snapshot_block" => options.snapshot_block = value.parse().map_err(|_| invalid())?,
                "length" => options.length = value.parse().map_err(|_| invalid())?,
                "length_bytes" => options.length_bytes = value.parse().map_err(|_| invalid())?,
                "segment_records" => options.journal.segment_records = value.parse().map_err(|_| invalid())?,
                "seal" => options.journal.seal = if value == "eager" { Seal::Eager } else { Seal::Lazy },
                "parity" => options.journal.has_parity = value == "on",
                "launch" => options.startup_options = (value == "on").then(Box::default),
                "hello" => manual_hello = value == "manual",
                "client" => client = if value == "local" { LOCAL_CLIENT } else { return Err(invalid()) },
                _ => return Err(format!("a cluster has no `{key}`")),
            }
        }
        spec.members = (0..nodes).map(NodeId).collect();
        let configuration = Configuration::new(spec).map_err(|error| error.to_string())?;
        let transcript = Transcript { shows_hellos: manual_hello, ..Transcript::default() };
        let mut ram = RamCluster::formatted(configuration, options, Store::default(), transcript);
        ram.queues_hellos = manual_hello;
        ram.drops_pings = true;
        let mut cluster = Self {
            ram,
            held_messages: Vec::new(),
            client,
            last_tag: 0,
            last_write: None,
            last_change: None,
            backup: None,
        };
        if !manual_hello {
            cluster.ids().iter().try_for_each(|id| cluster.start(id))?;
        }
        cluster.take_lines();
        Ok(cluster)
    }

    /// Takes the transcript's lines that were added since the last call.
    pub fn take_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.observer.lines)
    }

    pub fn show(&mut self, line: String) {
        self.observer.lines.push(line);
    }

    /// Fails with the first violation of an invariant since the last call, if there is one.
    pub fn check_invariants(&mut self) -> Result<(), String> {
        self.observer.violation.take().map_or(Ok(()), Err)
    }

    pub fn is_up(&self, id: NodeId) -> bool {
        self.ram.node(id).is_some()
    }

    pub fn node(&self, id: NodeId) -> Result<&Node<Store>, String> {
        self.ram.node(id).ok_or(format!("{id} is down"))
    }

    pub fn member(&mut self, id: NodeId) -> Result<&mut RamMember<Store, Disk>, String> {
        self.members.get_mut(usize::from(id.0)).ok_or(format!("there is no member {id}"))
    }

    /// Formats an empty directory. If `bootstrapped` is given, it describes a running cluster that the member will
    /// join.
    pub fn format(&mut self, id: NodeId, directory_id: u128, bootstrapped: Option<BootstrapInfo>) {
        let actions = match bootstrapped {
            Some(bootstrapped) => journal::format_to_join(id, directory_id, &self.configuration, bootstrapped)
                .expect("the bootstrap data belongs to this cluster"),
            None => journal::format(id, DataDirectoryId(directory_id), &self.configuration),
        };
        self.replace_disk(id, actions);
    }

    /// Starts a node from the contents of its disk.
    pub fn start(&mut self, id: NodeId) -> Result<(), String> {
        if self.is_up(id) {
            return Err(format!("{id} is up"));
        }
        // The machine's name identifies the member and its incarnation.
        let machine = format!("{id}/{}", self.member(id)?.starts + 1);
        if let Some(startup_options) = &mut self.options.startup_options {
            startup_options.machine = machine;
        }
        if let Err(error) = self.ram.start(id) {
            self.show(format!("{id} does not open: {error}"));
        }
        Ok(())
    }

    /// Sends a client's request.
    pub fn send_request(&mut self, id: NodeId, request: ClientRequest) {
        if let Body::Write { payload, .. } | Body::Read { payload, .. } = &request.body {
            self.observer.requests.insert(request.key(), payload.clone());
        }
        self.ram.step(id, Input::Client { connection: self.client, request });
    }

    /// Gives a node an input about the client's connection.
    pub fn send_connection_input(&mut self, id: NodeId, input: impl FnOnce(ConnectionId) -> Input) {
        self.ram.step(id, input(self.client));
    }

    /// Completes the oldest pending operation of a disk in `manual` mode, with the error `failure` if that is given.
    /// Returns false if no operation was pending.
    pub fn sync(&mut self, id: NodeId, failure: Option<DiskError>) -> bool {
        let Ok(member) = self.member(id) else { return false };
        let completion = match failure {
            None => self.perform_disk_operation(id),
            Some(error) => {
                member.pending.pop_front().map(|(op, _)| Input::Disk { op, result: DiskResult::Failed(error) })
            }
        };
        completion.map(|input| self.step(id, input)).is_some()
    }
}

impl StepObserver for Transcript {
    fn observe(&mut self, step: &NodeStep<'_>) {
        let id = step.node;
        step.outputs.iter().for_each(|output| self.batch_registry.record_batches(output));
        for output in step.outputs {
            let text = self.batch_registry.replace_digests(&output.to_string());
            match output {
                Output::Event(event) => {
                    self.lines.push(format!("{id} {text}"));
                    if let Err(violation) = self.batch_registry.check(id, event) {
                        self.violation.get_or_insert(violation);
                    }
                }
                Output::Send { message: PeerMessage::Hello(_), .. } if !self.shows_hellos => {}
                Output::Send { message: PeerMessage::Progress(_) | PeerMessage::Ping(_), .. } => {}
                Output::Send { .. } if self.hide_sends => {}
                Output::Send { to, .. } => {
                    let lost: NodeSet = to.iter().filter(|to| !(step.reaches)(*to)).collect();
                    let lost = if lost.is_empty() { String::new() } else { format!("  (lost: {lost})") };
                    self.lines.push(format!("{id} {text}{lost}"));
                }
                Output::Reply { response, .. } => self.record_reply(id, response),
                Output::Disk { .. } if step.is_disk_paused => self.lines.push(format!("{id} disk {text}")),
                Output::Disk { .. } => {}
                Output::Close { .. } | Output::Fence(_) | Output::Stopped | Output::Newcomer { .. } => {
                    self.lines.push(format!("{id} {text}"))
                }
            }
        }
    }
}

impl Transcript {
    fn record_reply(&mut self, id: NodeId, response: &ClientResponse) {
        if let ClientResponse::Registered { session, .. } = response {
            self.session = Some(*session);
            self.sequence = 0;
        }
        let payload_text = |key: RequestKey, payload: &[u8]| {
            let (Ok(text) | Err(text)) = iosdb_store::text::format_reply(&self.requests[&key], payload);
            String::from_utf8_lossy(&text).into_owned()
        };
        let text = match response {
            ClientResponse::Written { session, sequence, revision, payload } => {
                format!(
                    "Written session={session} sequence={sequence} revision={revision}: {}",
                    payload_text(RequestKey::Write(*session, *sequence), payload)
                )
            }
            ClientResponse::Read { tag, revision, payload } => {
                format!("Read tag={tag} revision={revision}: {}", payload_text(RequestKey::Tag(*tag), payload))
            }
            other => other.to_string(),
        };
        self.lines.push(format!("{id} => {text}"));
    }
}
