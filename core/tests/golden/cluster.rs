//! The cluster of a script: its nodes with their disks, the messages in transit, and the time.

use crate::{backup::Backup, disk::Disk, ledger::Ledger};
use bytes::Bytes;
use iosdb_core::{
    Node, NodeConfig,
    configuration::{Configuration, ConfigurationDraft},
    ids::{ConnectionId, DiskNonce, NodeId, NodeSet, OpId, Sequence, SessionId},
    interface::{DiskError, DiskResult, Input, Output, Timer},
    journal,
    message::{Body, ClientRequest, ClientResponse, Founded, PeerMessage, RequestKey},
    options::{JournalOptions, Options, Seal, Thrifty},
    quorum::QuorumSpec,
    time::{Span, Time},
};
use iosdb_store::Store;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The connection of the script's only client. With `client=local` the client is inside a node's own process.
const CLIENT: ConnectionId = ConnectionId(1);
const LOCAL_CLIENT: ConnectionId = ConnectionId(ConnectionId::FIRST_LOCAL);
/// A script that needs more steps than this is in an endless loop.
const STEPS_MAX: usize = 20_000;

#[derive(Default)]
pub struct Member {
    /// `None` while it is down.
    pub node: Option<Node<Store>>,
    pub disk: Disk,
    lives: u64,
}

/// A message in transit.
pub struct Letter {
    pub from: NodeId,
    pub to: NodeId,
    pub message: PeerMessage,
}

/// The state of a script.
pub struct Cluster {
    pub configuration: Configuration,
    pub options: Options,
    pub now: Time,
    pub members: BTreeMap<NodeId, Member>,
    pub network: VecDeque<Letter>,
    /// Messages held back until the script releases them.
    pub held: Vec<Letter>,
    /// Directions in which messages are lost.
    pub cuts: BTreeSet<(NodeId, NodeId)>,
    pub ledger: Ledger,
    /// Whether the script delivers `Hello` messages itself.
    pub manual_hello: bool,
    /// Whether sent messages are hidden, because they are delivered at once.
    pub hide_sends: bool,
    /// Whether the driver's loop iteration continues, because more input follows.
    pub hold_turn: bool,
    client: ConnectionId,
    pub session: Option<SessionId>,
    pub sequence: Sequence,
    pub tag: u64,
    pub last_write: Option<ClientRequest>,
    /// The last reply.
    pub answer: Option<ClientResponse>,
    pub backup: Option<Backup>,
    /// The service's requests, to understand the replies.
    requests: BTreeMap<RequestKey, Bytes>,
    lines: Vec<String>,
    broken: Option<String>,
}

/// The options of a script's members unless it sets others: small segments, no adaptive thrifty mode, and no reports of
/// slow requests.
fn plain_options() -> Options {
    Options {
        journal: JournalOptions { segment_records: 256, segment_bytes: 1 << 18, ..Default::default() },
        thrifty: Thrifty::Off,
        slow_request: Span::ZERO,
        ..Options::default()
    }
}

impl Cluster {
    /// Opens the nodes, connects them and founds the cluster. With `hello=manual` it only formats the disks.
    pub fn new(words: &[&str]) -> Result<Self, String> {
        let (mut nodes, mut manual_hello, mut client) = (3, false, CLIENT);
        let mut draft = ConfigurationDraft { members: Vec::new(), ..Default::default() };
        let mut options = plain_options();
        for word in words {
            let (key, value) = word.split_once('=').ok_or(format!("`{word}` is not of the form key=value"))?;
            let bad = || format!("{key}={value} is not valid");
            let span = || value.parse::<Span>().map_err(|error| error.to_string());
            match key {
                "nodes" => nodes = value.parse::<u8>().map_err(|_| bad())?,
                "quorum" => draft.quorum = value.parse::<QuorumSpec>().map_err(|error| error.to_string())?,
                "window" => draft.window = value.parse().map_err(|_| bad())?,
                "index_exclusivity" => draft.index_exclusivity = value == "on",
                "implicit_commit" => draft.implicit_commit = value == "on",
                "lease" => draft.lease = Some(value.parse().map_err(|_| bad())?),
                "ttl" => draft.session_ttl = span()?,
                "explicit_commit" => options.explicit_commit = value == "on",
                "thrifty" => options.thrifty = value.parse()?,
                "delegate" => options.delegate = value.parse()?,
                "participant" => options.participant = value.parse()?,
                "participant_read" => options.participant_read = value == "on",
                "reads_max" => options.reads_max = value.parse().map_err(|_| bad())?,
                "heartbeat" => options.heartbeat = span()?,
                "election_timeout" => options.election_timeout = span()?,
                "slow_request" => options.slow_request = span()?,
                "queue_max" => options.queue_max = value.parse().map_err(|_| bad())?,
                "max_batch" => options.max_batch = value.parse().map_err(|_| bad())?,
                "batch_interval" => options.batch_interval = span()?,
                "snapshot_interval" => options.snapshot_interval = value.parse().map_err(|_| bad())?,
                "snapshot_growth" => options.snapshot_growth = value.parse().map_err(|_| bad())?,
                "snapshot_block" => options.snapshot_block = value.parse().map_err(|_| bad())?,
                "length" => options.length = value.parse().map_err(|_| bad())?,
                "length_bytes" => options.length_bytes = value.parse().map_err(|_| bad())?,
                "segment_records" => options.journal.segment_records = value.parse().map_err(|_| bad())?,
                "seal" => options.journal.seal = if value == "eager" { Seal::Eager } else { Seal::Lazy },
                "launch" => options.launch = (value == "on").then(Box::default),
                "hello" => manual_hello = value == "manual",
                "client" => client = if value == "local" { LOCAL_CLIENT } else { return Err(bad()) },
                _ => return Err(format!("a cluster has no `{key}`")),
            }
        }
        draft.members = (0..nodes).map(NodeId).collect();
        let mut cluster = Self {
            members: (0..nodes).map(|node| (NodeId(node), Member::default())).collect(),
            configuration: Configuration::new(draft).map_err(|error| error.to_string())?,
            options,
            now: Time::ZERO,
            network: VecDeque::new(),
            held: Vec::new(),
            cuts: BTreeSet::new(),
            ledger: Ledger::default(),
            manual_hello,
            hide_sends: false,
            requests: BTreeMap::new(),
            hold_turn: false,
            client,
            session: None,
            sequence: Sequence(0),
            tag: 0,
            last_write: None,
            answer: None,
            backup: None,
            lines: Vec::new(),
            broken: None,
        };
        cluster.found()?;
        Ok(cluster)
    }

    /// Formats all disks, and starts the nodes unless the script does that.
    fn found(&mut self) -> Result<(), String> {
        for node in self.ids() {
            self.format(node, u128::from(node.0) + 1, None);
            if !self.manual_hello {
                self.start(node)?;
            }
        }
        self.take_lines();
        Ok(())
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    /// The output since the last call.
    pub fn take_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.lines)
    }

    pub fn show(&mut self, line: String) {
        self.lines.push(line);
    }

    /// The first violated invariant, if there is one.
    pub fn verdict(&mut self) -> Result<(), String> {
        self.broken.take().map_or(Ok(()), Err)
    }

    pub fn is_up(&self, id: NodeId) -> bool {
        self.members.get(&id).is_some_and(|member| member.node.is_some())
    }

    pub fn node(&self, id: NodeId) -> Result<&Node<Store>, String> {
        self.members.get(&id).and_then(|member| member.node.as_ref()).ok_or(format!("{id} is down"))
    }

    // ---- Start and stop.

    /// Formats an empty directory, to join a running cluster if there is one.
    pub fn format(&mut self, id: NodeId, nonce: u128, founded: Option<Founded>) {
        let (mut disk, configuration) = (Disk::default(), &self.configuration);
        let actions = match founded {
            Some(founded) => journal::format_to_join(id, nonce, configuration, founded).expect("of this cluster"),
            None => journal::format(id, DiskNonce(nonce), configuration),
        };
        for action in actions {
            disk.ask(OpId(0), action);
            disk.complete();
        }
        self.members.entry(id).or_default().disk = disk;
    }

    /// Starts a node on the content of its disk, and brings its links up.
    pub fn start(&mut self, id: NodeId) -> Result<(), String> {
        if self.is_up(id) {
            return Err(format!("{id} is up"));
        }
        let mut config =
            NodeConfig { node: id, configuration: self.configuration.clone(), options: self.options.clone() };
        let member = self.members.get_mut(&id).ok_or("no such member")?;
        member.lives += 1;
        // The machine's name identifies the member and its run.
        if let Some(launch) = &mut config.options.launch {
            launch.machine = format!("{id}/{}", member.lives);
        }
        let seed = u64::from(id.0) << 8 | member.lives;
        match Node::open(config, Store::default(), seed, self.now, &mut member.disk.readable()) {
            Ok(node) => member.node = Some(node),
            Err(error) => {
                self.show(format!("{id} does not open: {error}"));
                return Ok(());
            }
        }
        self.finish_turn(id);
        for peer in self.ids().into_iter().filter(|peer| *peer != id) {
            if self.is_up(peer) {
                self.step(id, Input::Link { peer, up: true });
                self.step(peer, Input::Link { peer: id, up: true });
            }
        }
        Ok(())
    }

    /// Stops a node, and reports its links as down to the peers. Messages in transit stay in transit.
    pub fn stop(&mut self, id: NodeId) {
        self.members.get_mut(&id).expect("a member").node = None;
        for peer in self.ids() {
            self.step(peer, Input::Link { peer: id, up: false });
        }
    }

    // ---- Steps.

    /// Feeds one input and all that follows from it at once: the end of the driver's loop iteration, and disk
    /// completions unless the script controls them.
    pub fn step(&mut self, id: NodeId, input: Input) {
        self.feed(id, input);
        if !self.hold_turn {
            self.finish_turn(id);
        }
    }

    /// Ends the driver's loop iteration, and runs those that follow without waiting.
    pub fn finish_turn(&mut self, id: NodeId) {
        for _ in 0..STEPS_MAX {
            let Some(member) = self.members.get_mut(&id) else { return };
            let Some(node) = &member.node else { return };
            if node.deadline().is_some_and(|(_, timer)| timer == Timer::Turn) {
                self.feed(id, Input::Wake);
            } else if member.disk.manual {
                return;
            } else if let Some((op, result)) = member.disk.complete() {
                self.feed(id, Input::Disk { op, result });
            } else {
                return;
            }
        }
        self.broken.get_or_insert(format!("{id} never comes to rest"));
    }

    fn feed(&mut self, id: NodeId, input: Input) {
        let Some(node) = self.members.get_mut(&id).and_then(|member| member.node.as_mut()) else { return };
        let mut out = Vec::new();
        node.step(self.now, input, &mut out);
        out.iter().for_each(|output| self.ledger.learn(output));
        let mut hellos = Vec::new();
        for output in out {
            self.take(id, output, &mut hellos);
        }
        for Letter { from, to, message } in hellos {
            self.step(to, Input::Peer { from, message });
        }
    }

    fn take(&mut self, id: NodeId, output: Output, hellos: &mut Vec<Letter>) {
        let text = self.ledger.rename(&output.to_string());
        match output {
            Output::Note(note) => {
                self.show(format!("{id} {text}"));
                if let Err(why) = self.ledger.check(id, &note) {
                    self.broken.get_or_insert(why);
                }
            }
            Output::Send { to, message } => self.post(id, to, message, &text, hellos),
            Output::Reply { response, .. } => self.reply(id, &response),
            Output::Disk { op, action } => {
                let disk = &mut self.members.get_mut(&id).expect("a member").disk;
                disk.ask(op, action);
                if disk.manual {
                    self.show(format!("{id} disk {text}"));
                }
            }
            Output::Close { .. } => self.show(format!("{id} {text}")),
            Output::Fence(_) | Output::Stopped => {
                self.show(format!("{id} {text}"));
                self.stop(id);
            }
        }
    }

    fn post(&mut self, from: NodeId, to: NodeSet, message: PeerMessage, text: &str, hellos: &mut Vec<Letter>) {
        let arrives = |to: &NodeId| self.is_up(*to) && !self.cuts.contains(&(from, *to));
        let lost: NodeSet = to.iter().filter(|to| !arrives(to)).collect();
        let hidden = !self.manual_hello && matches!(message, PeerMessage::Hello(_));
        for to in to.difference(lost).iter() {
            let letter = Letter { from, to, message: message.clone() };
            if hidden { hellos.push(letter) } else { self.network.push_back(letter) }
        }
        if hidden || self.hide_sends {
            return;
        }
        match lost.is_empty() {
            true => self.show(format!("{from} {text}")),
            false => self.show(format!("{from} {text}  (lost: {lost})")),
        }
    }

    fn reply(&mut self, id: NodeId, response: &ClientResponse) {
        self.answer = Some(response.clone());
        if let ClientResponse::Registered { session, .. } = response {
            (self.session, self.sequence) = (Some(*session), Sequence(0));
        }
        let text = |key: RequestKey, payload: &[u8]| {
            let (Ok(text) | Err(text)) = iosdb_store::text::format_reply(&self.requests[&key], payload);
            String::from_utf8_lossy(&text).into_owned()
        };
        let text = match response {
            ClientResponse::Written { session, sequence, revision, payload } => {
                format!(
                    "Written session={session} sequence={sequence} revision={revision}: {}",
                    text(RequestKey::Write(*session, *sequence), payload)
                )
            }
            ClientResponse::Read { tag, revision, payload } => {
                format!("Read tag={tag} revision={revision}: {}", text(RequestKey::Tag(*tag), payload))
            }
            other => other.to_string(),
        };
        self.show(format!("{id} => {text}"));
    }

    /// Sends a client's request.
    pub fn ask(&mut self, id: NodeId, request: ClientRequest) {
        if let Body::Write { payload, .. } | Body::Read { payload, .. } = &request.body {
            self.requests.insert(request.key(), payload.clone());
        }
        self.step(id, Input::Client { connection: self.client, request });
    }

    /// Feeds an event of the client's connection.
    pub fn tell_of_connection(&mut self, id: NodeId, input: impl FnOnce(ConnectionId) -> Input) {
        self.step(id, input(self.client));
    }

    /// Completes an operation of a disk that the script controls. Returns false if none was in progress.
    pub fn sync(&mut self, id: NodeId, fails: Option<DiskError>) -> bool {
        let Some(member) = self.members.get_mut(&id) else { return false };
        let ended = match fails {
            None => member.disk.complete(),
            Some(error) => member.disk.fail().map(|op| (op, DiskResult::Failed(error))),
        };
        let Some((op, result)) = ended else { return false };
        self.step(id, Input::Disk { op, result });
        true
    }

    // ---- Network and time.

    /// Delivers one message.
    pub fn deliver(&mut self, letter: Letter) {
        let Letter { from, to, message } = letter;
        if self.is_up(to) {
            self.step(to, Input::Peer { from, message });
        }
    }

    /// Delivers all messages in the order of sending, until none is in transit.
    pub fn settle(&mut self) -> Result<(), String> {
        for _ in 0..STEPS_MAX {
            let Some(letter) = self.network.pop_front() else { return Ok(()) };
            self.deliver(letter);
        }
        Err("the nodes never fall silent".to_string())
    }

    /// Advances time to `until`, and wakes each node in `who` at its deadlines.
    pub fn pass(&mut self, until: Time, who: &[NodeId], deliver: bool) -> Result<(), String> {
        for _ in 0..STEPS_MAX {
            if deliver {
                self.settle()?;
            }
            let due = |id: &NodeId| Some((self.members[id].node.as_ref()?.deadline()?.0, *id));
            let Some((time, id)) = who.iter().filter_map(due).min().filter(|(time, _)| *time <= until) else {
                self.now = self.now.max(until);
                return Ok(());
            };
            self.now = self.now.max(time);
            self.step(id, Input::Wake);
        }
        Err("the timers never rest".to_string())
    }
}
