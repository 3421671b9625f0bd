//! The event loop that runs one node: one thread, one poll.
//!
//! ```text
//! wait --> note readiness --> read links, completions, stop flag --> step the node --> wake it until nothing is due
//!   ^                                                                                          |
//!   |                                                                                          v
//!   +----------------------------------------- submit disk operations <-- send <-- queue its outputs
//! ```
//! The node gets all inputs that are ready before it is woken to finish the iteration, so batches grow with the load
//! and an idle node answers at once. Messages to peers are sent before the disk operations begin, so that the peers
//! write to their disks at the same time as this node. Answers to clients are sent before them too, unless there are so
//! many that the disk would have to wait.

use crate::{
    MemberStatus,
    conditions::{self, Monitor},
    disk::Disk,
    etcd::EtcdPort,
    host_info::HostInfo,
    links::{Source, clients::Clients, peers::Peers},
    notes::{NoteLog, log_shortened_heartbeat},
    slow::SlowLog,
};
use iosdb_core::{
    Node,
    ids::OpId,
    interface::{DiskAction, Fault, Input, Note, Output},
    message::{ClientResponse, Filled, Host, Refusal, Refusals, Report, RequestKey},
    service::Service,
    time::{Span, Time},
    wire::{Encoder, FrameError},
};
use iosdb_net::{
    clock::{Clock, unix_ns, until},
    log_limiter::LogLimiter,
    read_buffer::ReadBuffer,
    timer::Timer,
};
use mio::{Events, Poll};
use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// Maximum number of times that a node is woken in one loop iteration, before the loop serves its connections again.
const WAKES_PER_TURN: usize = 64;
/// Bytes of answers after which the loop stops feeding the node and sends them, to find out which clients read slowly.
/// Short requests may have long answers, and one read may bring many such requests.
const ANSWERS_PER_TURN: usize = 1 << 20;
/// With answers for more connections than this, disk operations are submitted first: sending takes about as long as a
/// sync.
const DISK_FIRST_ABOVE: usize = 64;
/// How long the loop goes on after the node has stopped, to send its last answers.
const LINGER: Span = Span::millis(500);
/// Maximum number of readiness events taken from one poll.
const EVENTS: usize = 1024;

/// Why the event loop ended.
#[derive(Debug)]
pub enum End {
    /// The node was asked to stop, and did so in an orderly way.
    Stopped,
    /// The node fenced itself: it must not continue.
    Fenced(Fault),
    /// The system call `poll` failed.
    Poll(io::Error),
}

/// A node and the resources that the loop drives for it.
pub(crate) struct EventLoop<S> {
    pub(crate) node: Node<S>,
    pub(crate) clock: Clock,
    pub(crate) poll: Poll,
    timer: Timer,
    pub(crate) peers: Peers,
    pub(crate) clients: Clients,
    etcd: Option<EtcdPort>,
    pub(crate) disk: Disk,
    pub(crate) stop: Arc<AtomicBool>,
    pub(crate) note_log: NoteLog,
    slow: SlowLog,
    host_info: HostInfo,
    monitor: Monitor,
    /// Requests that the node has refused as overloaded.
    overloaded: u64,
    state: LoopState,
}

/// The connections of a node, by kind.
pub(crate) struct Interfaces {
    pub(crate) peers: Peers,
    pub(crate) clients: Clients,
    /// The port for HTTP and clients of etcd, if there is one.
    pub(crate) etcd: Option<EtcdPort>,
}

/// The resources of the machine that a node uses.
pub(crate) struct Resources {
    pub(crate) clock: Clock,
    pub(crate) poll: Poll,
    pub(crate) timer: Timer,
    pub(crate) disk: Disk,
    pub(crate) stop: Arc<AtomicBool>,
    pub(crate) note_log: NoteLog,
    pub(crate) slow: SlowLog,
    pub(crate) host_info: HostInfo,
}

/// State of one loop iteration. The buffers are kept to reuse their memory.
struct LoopState {
    inputs: VecDeque<Input>,
    out: Vec<Output>,
    operations: Vec<(OpId, DiskAction)>,
    encoder: Encoder,
    /// Separate from the buffer for clients: payloads from peers stay in the log for long, and would keep the client
    /// payloads beside them in memory.
    peer_read_buffer: ReadBuffer,
    read_buffer: ReadBuffer,
    /// When the node began to compute the outputs in `out`.
    begun: Time,
    unsendable: LogLimiter,
    /// The node was told to stop.
    stopping: bool,
    /// The node was told that its disk refuses writes.
    blocked: bool,
}

impl<S: Service> EventLoop<S> {
    pub(crate) fn new(node: Node<S>, interfaces: Interfaces, resources: Resources) -> Self {
        let state = LoopState {
            inputs: VecDeque::new(),
            out: Vec::new(),
            operations: Vec::new(),
            encoder: Encoder::default(),
            peer_read_buffer: ReadBuffer::default(),
            read_buffer: ReadBuffer::default(),
            begun: Time::ZERO,
            unsendable: LogLimiter::default(),
            stopping: false,
            blocked: false,
        };
        let Interfaces { peers, clients, etcd } = interfaces;
        let Resources { clock, poll, timer, disk, stop, note_log, slow, host_info } = resources;
        Self {
            node,
            clock,
            poll,
            timer,
            peers,
            clients,
            etcd,
            disk,
            stop,
            note_log,
            slow,
            host_info,
            monitor: Monitor::new(),
            overloaded: 0,
            state,
        }
    }

    /// Runs until the node stops, fences itself, or polling fails.
    pub(crate) fn run(&mut self) -> End {
        let mut events = Events::with_capacity(EVENTS);
        self.follow_members();
        loop {
            if let Err(error) = self.wait(&mut events) {
                return End::Poll(error);
            }
            self.note_readiness(&events);
            self.collect_inputs();
            self.step_all();
            match self.perform() {
                None => {}
                Some(End::Stopped) => {
                    self.send_last_answers(&mut events);
                    return End::Stopped;
                }
                Some(end) => return end,
            }
        }
    }

    /// Takes the members and their addresses from the node.
    #[cold]
    fn follow_members(&mut self) {
        let members = self.node.addresses().into_iter().map(|(id, addresses)| (id, addresses.peer)).collect();
        self.peers.follow(self.clock.now(), &members, self.node.votes());
        self.host_info.peers = members.into_iter().filter_map(|(id, peer)| Some((id, peer?))).collect();
    }

    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        let busy = !self.state.inputs.is_empty() || self.peers.is_ready();
        let deadlines = [
            self.node.deadline().map(|(at, _)| at),
            Some(self.monitor.deadline()),
            self.peers.deadline(),
            self.clients.deadline(),
            self.etcd.as_ref().and_then(EtcdPort::deadline),
        ];
        let timeout = if busy {
            Some(Duration::ZERO)
        } else {
            self.timer.timeout(self.clock.now(), deadlines.into_iter().flatten().min())
        };
        poll(&mut self.poll, events, timeout)
    }

    fn note_readiness(&mut self, events: &Events) {
        for event in events {
            match Source::of(event.token()) {
                // Every iteration checks for disk completions and the stop flag anyway.
                Source::Waker => {}
                Source::Timer => self.timer.fired(),
                Source::PeerListener => self.peers.listener_ready(),
                Source::ClientListener => self.clients.listener_ready(),
                Source::Peer(number) => self.peers.ready(number, event),
                Source::Client(number) => self.clients.ready(number, event),
                Source::WebListener => self.etcd.iter_mut().for_each(EtcdPort::listener_ready),
                Source::Web(number) => self.etcd.iter_mut().for_each(|etcd| etcd.ready(number, event)),
            }
        }
    }

    /// Collects all inputs for the node.
    fn collect_inputs(&mut self) {
        let now = self.clock.now();
        let LoopState { inputs, peer_read_buffer, read_buffer, stopping, blocked, .. } = &mut self.state;
        if self.node.origin().is_waiting() {
            inputs.push_front(Input::TimeOfDay { unix_ns: unix_ns() });
        }
        self.peers.turn(now, self.poll.registry(), peer_read_buffer, inputs);
        self.clients.turn(now, self.poll.registry(), read_buffer, inputs);
        // A sync may have ended during these reads. Taking its completion now lets the requests just read join the next
        // group commit at once.
        while let Some((op, result)) = self.disk.completed(now) {
            inputs.push_back(Input::Disk { op, result });
        }
        if self.disk.is_blocked() != *blocked {
            *blocked = !*blocked;
            inputs.push_back(Input::DiskBlocked { blocked: *blocked });
        }
        if self.stop.load(Ordering::Acquire) && !*stopping {
            *stopping = true;
            inputs.push_back(Input::Shutdown);
        }
        if let Some(etcd) = &mut self.etcd {
            etcd.turn(now, self.poll.registry(), &mut self.state.read_buffer.scratch);
        }
        self.serve_etcd(now);
    }

    /// Lets the clients of etcd go on with what has arrived for them, and answers other requests over HTTP.
    fn serve_etcd(&mut self, now: Time) {
        // The answers of the first round leave in the second.
        for _ in 0..2 {
            let Some(etcd) = &mut self.etcd else { return };
            if etcd.is_active(now) {
                let (status, service) = (self.node.status(), self.node.service());
                let (oldest, usage, storage) = (service.oldest(), service.usage(), self.disk.storage(now));
                etcd.serve(
                    now,
                    iosdb_gateway::MemberStatus { status, oldest, usage, storage, unix_ns: unix_ns() },
                    &mut self.state.inputs,
                );
            }
            if !etcd.has_requests() {
                return;
            }
            let status = MemberStatus {
                report: self.report(now),
                latencies: self.node.latencies().clone(),
                refusals: self.refusals(),
            };
            self.etcd.iter_mut().for_each(|etcd| etcd.answer(now, &status, &mut self.state.inputs));
        }
    }

    /// Feeds all collected inputs to the node, then wakes it until nothing is due. Stops early if the answers become
    /// too many, or if there is something to send or to write; the next iteration does the rest.
    fn step_all(&mut self) {
        let LoopState { inputs, out, begun, .. } = &mut self.state;
        // Taken once here: all inputs had arrived by this time.
        *begun = self.clock.now();
        let (mut seen, mut answers) = (out.len(), 0);
        let mut is_enough = |out: &[Output]| {
            answers += out[seen..].iter().map(answer_length).sum::<usize>();
            seen = out.len();
            answers >= ANSWERS_PER_TURN
        };
        while let Some(input) = inputs.pop_front() {
            self.node.step(self.clock.tick(), input, out);
            if is_enough(out) {
                return;
            }
        }
        for _ in 0..WAKES_PER_TURN {
            let now = self.clock.now();
            if self.node.deadline().is_none_or(|(at, _)| at > now) {
                return;
            }
            let before = out.len();
            self.node.step(now, Input::Wake, out);
            // The node's next step may take long, and these outputs should not wait for it.
            let leaves = out[before..].iter().any(|output| matches!(output, Output::Send { .. } | Output::Disk { .. }));
            if is_enough(out) || leaves {
                return;
            }
        }
    }

    /// Performs the node's outputs. Returns an end if the node stopped or fenced itself.
    fn perform(&mut self) -> Option<End> {
        let now = self.clock.now();
        if let Some(end) = self.queue_outputs(now) {
            return Some(end);
        }
        self.serve_etcd(now);
        self.peers.flush(now, &mut self.state.inputs);
        if self.clients.unsent() > DISK_FIRST_ABOVE {
            self.submit_operations(now);
        }
        self.clients.flush(&mut self.state.inputs);
        self.etcd.iter_mut().for_each(|etcd| etcd.flush(now));
        self.submit_operations(now);
        if self.monitor.deadline() <= now {
            self.disk.expire_times(now);
            let report = self.report(now);
            self.monitor.check(now, &report, self.refusals());
        }
        None
    }

    fn submit_operations(&mut self, now: Time) {
        for (op, action) in self.state.operations.drain(..) {
            self.disk.submit(now, op, action);
        }
    }

    /// The report of the node, with everything that only its driver knows.
    fn report(&self, now: Time) -> Report {
        let report = self.node.report();
        let etcd = self.etcd.as_ref();
        let memory = [self.clients.memory(), etcd.map_or(Filled::default(), EtcdPort::memory)];
        let host = Host {
            commit_wait: self.monitor.commit_wait(now, report.status.applied),
            http_clients: etcd.map_or(Filled::default(), EtcdPort::connections),
            client_memory: memory.into_iter().max_by_key(|it| it.used * 100 / it.limit.max(1)).unwrap_or_default(),
            refusals: self.monitor.recent(self.refusals()),
            certificate: etcd.and_then(EtcdPort::certificate),
            ..self.host_info.report(now, self.clients.count(), self.disk.times(), self.disk.storage(now))
        };
        Report { host, ..report }
    }

    /// The refusals at all ports since the start.
    fn refusals(&self) -> Refusals {
        let etcd = self.etcd.as_ref().map_or(Refusals::default(), EtcdPort::refusals);
        Refusals {
            requests: etcd.requests + self.overloaded,
            connections: etcd.connections + self.clients.refused(),
            out_of_memory: etcd.out_of_memory + self.clients.closed_for_memory(),
        }
    }

    /// Distributes the node's outputs to the queues of connections and disk. Returns an end if the node stopped or
    /// fenced itself.
    fn queue_outputs(&mut self, now: Time) -> Option<End> {
        self.complete_replies(now);
        let LoopState { inputs, out, operations, encoder, begun, unsendable, .. } = &mut self.state;
        let mut log_error = |error: &FrameError| log_unsendable(now, unsendable, error);
        let mut has_other_members = false;
        for output in out.drain(..) {
            self.host_info.elections.observe(now, &output);
            match output {
                Output::Send { to, message } => {
                    if let Ok(chunks) = encoder.encode(&message).inspect_err(&mut log_error) {
                        self.peers.send(now, to, chunks, message.is_bulk());
                    }
                }
                Output::Reply { connection, response } if connection.is_local() => {
                    let etcd = self.etcd.as_mut().expect("only this port has local connections");
                    etcd.reply(now, connection, response, inputs);
                }
                Output::Reply { connection, response } => {
                    match encoder.encode_for_one(&response).inspect_err(&mut log_error) {
                        Ok(answer) => self.clients.send(connection, answer, inputs),
                        Err(error) => {
                            let refusal = refusal_for(&response, error);
                            if let Some(Ok(answer)) = refusal.map(|refusal| encoder.encode_for_one(&refusal)) {
                                self.clients.send(connection, answer, inputs);
                            }
                        }
                    }
                }
                Output::Close { connection, .. } if connection.is_local() => {
                    let etcd = self.etcd.as_mut().expect("only this port has local connections");
                    etcd.hang_up(now, connection, inputs);
                }
                Output::Close { connection, .. } => self.clients.hang_up(connection),
                Output::Disk { op, action } => operations.push((op, action)),
                Output::Note(note) => {
                    self.note_log.record(now, &note, self.node.votes());
                    has_other_members |= matches!(note, Note::Entered { .. } | Note::Installed { .. });
                    match note {
                        Note::Slow { .. } => self.slow.log_requests(*begun, now, &note),
                        Note::Opened { .. } | Note::Entered { .. } => {
                            log_shortened_heartbeat(self.node.shortened_heartbeat());
                        }
                        _ => {}
                    }
                }
                Output::Fence(fault) => return Some(End::Fenced(fault)),
                Output::Stopped => return Some(End::Stopped),
            }
        }
        self.slow.log_step(*begun, now);
        if has_other_members {
            self.follow_members();
        }
        None
    }

    /// Adds the driver's facts to reports, and counts refusals.
    fn complete_replies(&mut self, now: Time) {
        let mut out = std::mem::take(&mut self.state.out);
        for output in &mut out {
            match output {
                Output::Reply { response: ClientResponse::Report { report, .. }, .. } => **report = self.report(now),
                Output::Reply { response: ClientResponse::Refused { refusal, .. }, .. } => match refusal {
                    Refusal::Overloaded { .. } => self.overloaded += 1,
                    Refusal::Full { .. } => self.monitor.confirm(&conditions::QUOTA_EXCEEDED),
                    Refusal::Alarm(_) => self.monitor.confirm(&conditions::ALARM),
                    _ => {}
                },
                _ => {}
            }
        }
        self.state.out = out;
    }

    /// Sends the last answers, for at most [`LINGER`].
    fn send_last_answers(&mut self, events: &mut Events) {
        let now = self.clock.now();
        let deadline = now + LINGER;
        let mut ignored = VecDeque::new();
        self.serve_etcd(now);
        self.etcd.iter_mut().for_each(|etcd| etcd.stop(now));
        loop {
            let now = self.clock.now();
            self.clients.flush(&mut ignored);
            self.etcd.iter_mut().for_each(|etcd| etcd.flush(now));
            let has_unsent = self.clients.has_unsent() || self.etcd.as_ref().is_some_and(EtcdPort::has_unsent);
            if !has_unsent || now >= deadline {
                return;
            }
            if poll(&mut self.poll, events, Some(until(now, deadline))).is_err() {
                return;
            }
            self.note_readiness(events);
        }
    }
}

/// Logs a message that exceeds the frame limit. The core keeps its messages below it, except for answers as long as the
/// client asked for.
fn log_unsendable(now: Time, limit: &mut LogLimiter, error: &FrameError) {
    if let Some(suppressed) = limit.record(now) {
        tracing::error!(%error, suppressed, "a message of this member is too large to be sent");
    }
}

/// Length in bytes of the service's reply if `output` is an answer to a client, else zero.
fn answer_length(output: &Output) -> usize {
    match output {
        Output::Reply { response: ClientResponse::Read { payload, .. }, .. }
        | Output::Reply { response: ClientResponse::Written { payload, .. }, .. } => payload.len(),
        _ => 0,
    }
}

/// The refusal to send in place of a read's answer that is too large. An executed write can no longer be refused: its
/// client will report an unknown outcome.
fn refusal_for(response: &ClientResponse, error: FrameError) -> Option<ClientResponse> {
    match (response, error) {
        (ClientResponse::Read { tag, .. }, FrameError::TooLarge { limit, actual }) => Some(ClientResponse::Refused {
            request: RequestKey::Tag(*tag),
            refusal: Refusal::TooLarge { limit, actual },
        }),
        _ => None,
    }
}

fn poll(poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
    match poll.poll(events, timeout) {
        Err(error) if error.kind() == io::ErrorKind::Interrupted => {
            events.clear();
            Ok(())
        }
        result => result,
    }
}
