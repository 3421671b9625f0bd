//! All client connections of a member, with bounds on their time, number, memory and share of the event loop.
//!
//! Requests arrive in frames and become inputs of the core. A connection that sends anything else is closed.
//!
//! *Time.* A connection is *unidentified* until its first complete request has arrived, which must be within
//! [`IDENTIFY_WITHIN`]. Afterwards it may be silent for [`ClientLimits::idle`].
//!
//! *Number.* Above [`ClientLimits::connections`], up to [`SURPLUS_MAX`] more are accepted for the same short time. They
//! are told that this member is overloaded, and may ask for its status. All others are closed at once.
//!
//! *Memory.* Backpressure: if a client has too many unsent answers, its requests stay in the system's buffers and its
//! reads unanswered until it has read some. If it reads nothing for [`DEAD_AFTER`], the system breaks the connection.
//! Answers to earlier writes still arrive meanwhile; at [`QUEUE_MAX`] the connection is closed, but a single answer may
//! be longer. All clients together hold at most [`ClientLimits::memory`], unidentified ones a fraction of it; the
//! connection that exceeds it is closed.
//!
//! *Share of the loop.* Peers are served first in every loop iteration. To keep iterations short, each accepts, reads
//! and closes a limited number of clients: see [`Acceptor`], [`READ_PER_TURN`] and [`ENDED_PER_TURN`].

use super::{
    Source,
    connection::{Connection, Stage},
    deadlines::Deadlines,
    memory_budget::{MemoryBudget, UNIDENTIFIED_PART},
};
use crate::metrics::{self, Gauge};
use bytes::Bytes;
use iosdb_core::{
    ids::ConnectionId,
    interface::Input,
    message::Filled,
    time::{Span, Time},
    wire::Encoded,
};
use iosdb_net::{
    acceptor::Acceptor,
    io_uring::{BATCH_MAX, BATCH_MIN, IoBatch},
    log_limiter::LogLimiter,
    pipe::{Broken, Pipe},
    read_buffer::ReadBuffer,
    slab::{Slab, list_once},
};
use mio::{Interest, Registry, event::Event, net::TcpListener};
use std::{collections::VecDeque, io, net::SocketAddr, time::Duration};

/// Maximum bytes of unsent answers for one client. Beyond that, the connection is closed.
const QUEUE_MAX: usize = 8 << 20;
/// Bytes read from all clients in one loop iteration. The last connection or batch may exceed it.
pub(crate) const READ_PER_TURN: usize = 1 << 20;
/// Maximum number of connections closed in one loop iteration because of their deadline: many may have come at the same
/// time.
const ENDED_PER_TURN: usize = 64;
/// A connection without a complete request is closed after this time.
const IDENTIFY_WITHIN: Span = Span::secs(5);
/// A connection is closed if the client takes no data for this long, or does not answer keepalive probes.
const DEAD_AFTER: Duration = Duration::from_secs(120);
/// Maximum number of connections accepted above the limit, only to be told about the overload.
pub(crate) const SURPLUS_MAX: usize = 64;

/// Limits on the resources that clients use. The options `clients_max`, `clients_memory` and `clients_idle` set them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientLimits {
    /// Maximum number of connections at the same time.
    pub connections: usize,
    /// Maximum bytes held for all connections together: incomplete requests, and unsent answers.
    pub memory: usize,
    /// A connection without requests and answers for this long is closed; zero means never.
    pub idle: Span,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self { connections: 16_384, memory: 1 << 30, idle: Span::secs(3600) }
    }
}

/// Maximum memory of a connection that is not counted by the budget: its own record, and buffers kept for the next
/// request.
const CONNECTION_BYTES: usize = 16 << 10;
/// The longest answer.
const ANSWER_MAX: usize = 2 << 20;
const TURN_BYTES: usize = 32 << 20;

impl ClientLimits {
    /// The most memory, in bytes, that connections cost a node: `idle` silent ones, `unidentified` that never complete
    /// a request, and `not_reading` ones that do not read their answers.
    pub fn cost(&self, idle: usize, unidentified: usize, not_reading: usize) -> usize {
        let by_strangers = if unidentified > 0 { self.memory / UNIDENTIFIED_PART } else { 0 };
        let by_deaf = (not_reading * (QUEUE_MAX + ANSWER_MAX)).min(self.memory);
        (idle + unidentified + not_reading) * CONNECTION_BYTES + by_strangers + by_deaf + TURN_BYTES
    }
}

pub(crate) struct Clients {
    acceptor: Acceptor,
    connections: Slab<Connection>,
    limits: ClientLimits,
    /// Connections accepted above the limit, and still there.
    surplus: usize,
    /// Connections to read from or to close, in this order. Some may be closed already.
    active: VecDeque<u64>,
    /// When to look at each connection next. For an idle connection this may be earlier than its real deadline, which
    /// every request moves.
    deadlines: Deadlines,
    /// Connections with unsent answers, oldest answer first. Some may be closed already.
    unsent: Vec<u64>,
    io_batch: IoBatch,
    memory_budget: MemoryBudget,
    buffered: Gauge,
    /// When this loop iteration began.
    now: Time,
    refused: u64,
    refusals: LogLimiter,
    unidentified_closed: LogLimiter,
    setup_failures: LogLimiter,
}

impl Clients {
    /// Accepts clients from `listener`.
    pub(crate) fn new(listener: TcpListener, limits: ClientLimits, metrics: &metrics::Registry) -> Self {
        let help = "Memory for incomplete requests and unsent responses, out of `clients_memory`";
        Self {
            acceptor: Acceptor::new(listener, "clients"),
            connections: Slab::default(),
            limits,
            surplus: 0,
            active: VecDeque::new(),
            deadlines: Deadlines::default(),
            unsent: Vec::new(),
            io_batch: IoBatch::of(BATCH_MIN),
            memory_budget: MemoryBudget::new(limits.memory),
            buffered: metrics.gauge("ios_client_buffer_bytes", help),
            now: Time::ZERO,
            refused: 0,
            refusals: LogLimiter::default(),
            unidentified_closed: LogLimiter::default(),
            setup_failures: LogLimiter::default(),
        }
    }

    /// The listening socket, to register it with a poll.
    pub(crate) fn listener(&mut self) -> &mut TcpListener {
        self.acceptor.listener()
    }

    /// Takes note that the poll reported waiting connections.
    pub(crate) fn listener_ready(&mut self) {
        self.acceptor.ready();
    }

    /// Takes note of an event of one connection.
    pub(crate) fn ready(&mut self, number: u64, event: &Event) {
        if let Some(connection) = self.connections.get_mut(number) {
            connection.pipe.ready(event);
            activate(&mut self.active, number, connection);
            if connection.pipe.queued() > 0 {
                list_once(&mut self.unsent, &mut connection.unsent, number);
            }
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.connections.len()
    }

    /// Connections refused so far because the limit was reached.
    pub(crate) fn refused(&self) -> u64 {
        self.refused
    }

    /// Connections closed so far because the memory for all was used up.
    pub(crate) fn closed_for_memory(&self) -> u64 {
        self.memory_budget.exceeded()
    }

    /// Bytes held for all connections.
    pub(crate) fn memory(&self) -> Filled {
        Filled { used: self.memory_budget.all() as u64, limit: self.limits.memory as u64 }
    }

    /// Whether any answer waits to be sent.
    pub(crate) fn has_unsent(&self) -> bool {
        self.connections.values().any(|connection| connection.pipe.queued() > 0)
    }

    /// When [`Clients::turn`] is due even without an event.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let work = if self.active.is_empty() { None } else { Some(Time::ZERO) };
        [work, self.acceptor.deadline(), self.deadlines.first()].into_iter().flatten().min()
    }

    /// Accepts, reads, and closes connections whose time is over. Inputs for the core are appended to `inputs`.
    pub(crate) fn turn(
        &mut self,
        now: Time,
        registry: &Registry,
        read_buffer: &mut ReadBuffer,
        inputs: &mut VecDeque<Input>,
    ) {
        self.now = now;
        self.accept(registry);
        for _ in 0..ENDED_PER_TURN {
            let Some(number) = self.deadlines.due(now) else { break };
            self.deadline_passed(number, inputs);
        }
        self.read_active(read_buffer, inputs);
    }

    /// Queues an answer.
    pub(crate) fn send(&mut self, to: ConnectionId, answer: Encoded, inputs: &mut VecDeque<Input>) {
        let Some(connection) = self.connections.get_mut(to.0) else { return };
        let length = match answer {
            Encoded::Piece(piece) => piece.len(),
            Encoded::Chunks(chunks) => chunks.iter().map(Bytes::len).sum(),
        };
        let queued = connection.pipe.queued();
        if queued > 0 && queued + length > QUEUE_MAX {
            // Nobody would read the answers to its other requests.
            inputs.retain(|input| !matches!(input, Input::Client { connection, .. } if *connection == to));
            return self.close(to.0, "it does not read its answers", inputs);
        }
        connection.pipe.push(answer);
        connection.active_at = self.now;
        list_once(&mut self.unsent, &mut connection.unsent, to.0);
        if let Err(why) = connection.update_budget(&mut self.memory_budget) {
            self.close(to.0, why, inputs);
        }
    }

    /// Closes a connection on request of the core, which therefore gets no input about it.
    pub(crate) fn hang_up(&mut self, to: ConnectionId) {
        self.close(to.0, "the node asked for it", &mut VecDeque::new());
    }

    /// Number of connections with queued answers.
    pub(crate) fn unsent(&self) -> usize {
        self.unsent.len()
    }

    /// Sends the queued answers.
    pub(crate) fn flush(&mut self, inputs: &mut VecDeque<Input>) {
        let mut unsent = std::mem::take(&mut self.unsent);
        for batch in unsent.chunks(BATCH_MAX) {
            self.io_batch.send(batch.iter().map(|number| self.connections.get(*number)?.pipe.piece()));
            for (at, number) in batch.iter().enumerate() {
                self.flush_one(*number, self.io_batch.sent(at), inputs);
            }
        }
        unsent.clear();
        self.unsent = unsent;
        self.buffered.set(self.memory_budget.all() as u64);
    }

    fn flush_one(&mut self, number: u64, ahead: Option<io::Result<usize>>, inputs: &mut VecDeque<Input>) {
        let Some(connection) = self.connections.get_mut(number) else { return };
        connection.unsent = false;
        if let Err(broken) = connection.pipe.flush(ahead) {
            return self.close(number, &broken.to_string(), inputs);
        }
        if connection.is_known_to_core && connection.is_reported_full != connection.has_backpressure() {
            connection.is_reported_full = !connection.is_reported_full;
            // Before all requests, so that the core does not answer more of them; after earlier flow inputs, to keep
            // their order.
            let place = inputs.iter().take_while(|input| matches!(input, Input::Flow { .. })).count();
            inputs.insert(place, Input::Flow { connection: ConnectionId(number), open: !connection.is_reported_full });
        }
        if connection.may_read() {
            activate(&mut self.active, number, connection);
        }
        if let Err(why) = connection.update_budget(&mut self.memory_budget) {
            self.close(number, why, inputs);
        }
    }

    fn accept(&mut self, registry: &Registry) {
        for (socket, address) in self.acceptor.accept(self.now) {
            let stage = if self.has_room() { Stage::Unidentified } else { Stage::Surplus };
            if stage == Stage::Surplus {
                self.refuse(address);
                if self.surplus == SURPLUS_MAX {
                    continue;
                }
            }
            let mut connection = Connection::new(socket, stage, self.now);
            let pipe = &mut connection.pipe;
            let number = self.connections.next_key();
            let token = Source::Client(number).token();
            let interest = Interest::READABLE | Interest::WRITABLE;
            let adopted = pipe.tune().and_then(|()| registry.register(pipe.socket(), token, interest));
            if let Err(error) = adopted {
                if let Some(suppressed) = self.setup_failures.record(self.now) {
                    tracing::warn!(%address, %error, suppressed, "a client's connection could not be set up");
                }
                continue;
            }
            tracing::debug!(connection = number, %address, "client connected");
            self.surplus += usize::from(stage == Stage::Surplus);
            self.connections.insert(connection);
            self.deadlines.set(number, Some(self.now + IDENTIFY_WITHIN));
        }
    }

    fn has_room(&self) -> bool {
        self.connections.len() - self.surplus < self.limits.connections
    }

    fn refuse(&mut self, address: SocketAddr) {
        self.refused += 1;
        if let Some(suppressed) = self.refusals.record(self.now) {
            let limit = self.limits.connections;
            tracing::warn!(%address, limit, suppressed, "too many client connections; refused one");
        }
    }

    fn deadline_passed(&mut self, number: u64, inputs: &mut VecDeque<Input>) {
        let connection = self.connections.get(number).expect("a closed connection has no deadline");
        if connection.stage != Stage::Identified {
            return self.close(number, "it sent no complete request in time", inputs);
        }
        let until = connection.active_at + self.limits.idle;
        if until <= self.now {
            return self.close(number, "it was silent for too long", inputs);
        }
        self.deadlines.set(number, Some(until));
    }

    /// Reads from active connections until this iteration's share is used up.
    fn read_active(&mut self, read_buffer: &mut ReadBuffer, inputs: &mut VecDeque<Input>) {
        let (mut share, mut left, mut late) = (READ_PER_TURN, self.active.len(), Vec::new());
        while left > 0 && share > 0 {
            let batch = left.min(BATCH_MAX);
            let numbers = self.active.iter().take(batch);
            self.io_batch.receive(numbers.map(|number| self.connections.get(*number)?.source()));
            for at in 0..batch {
                let number = self.active.pop_front().expect("only the end of the queue is removed");
                let is_late = share == 0;
                self.read(number, at, read_buffer, &mut share, inputs);
                late.extend(self.active.pop_back_if(|last| is_late && *last == number));
            }
            left -= batch;
        }
        // Connections that got no share, and have more data than a batch reads, are first in the next iteration.
        late.into_iter().rev().for_each(|number| self.active.push_front(number));
    }

    /// Reads from one connection. `at` is its position in the last io_uring batch.
    fn read(
        &mut self,
        number: u64,
        at: usize,
        read_buffer: &mut ReadBuffer,
        share: &mut usize,
        inputs: &mut VecDeque<Input>,
    ) {
        let has_room = self.has_room();
        let Some(connection) = self.connections.get_mut(number) else { return };
        connection.active = false;
        if connection.has_backpressure() {
            // Reading continues when answers have been sent.
            return;
        }
        if connection.stage == Stage::Surplus && has_room {
            connection.stage = Stage::Unidentified;
            self.surplus -= 1;
        }
        let stage = connection.stage;
        connection.active_at = self.now;
        let mut result = connection.read(number, self.io_batch.received(at), read_buffer, share, inputs);
        if connection.stage != stage {
            result = result.and_then(|()| Ok(watch(number, &connection.pipe).map_err(Broken::Error)?));
            let idle = self.limits.idle;
            self.deadlines.set(number, (idle > Span::ZERO).then_some(self.now + idle));
        }
        if let Err(lost) = result {
            return self.close(number, &lost.to_string(), inputs);
        }
        if connection.may_read() {
            activate(&mut self.active, number, connection);
        }
        if connection.pipe.queued() > 0 {
            list_once(&mut self.unsent, &mut connection.unsent, number);
        }
        if let Err(why) = connection.update_budget(&mut self.memory_budget) {
            self.close(number, why, inputs);
        }
    }

    fn close(&mut self, number: u64, why: &str, inputs: &mut VecDeque<Input>) {
        let Some(connection) = self.connections.remove(number) else { return };
        self.memory_budget.release(connection.held);
        self.deadlines.set(number, None);
        if connection.is_known_to_core {
            inputs.push_back(Input::Gone { connection: ConnectionId(number) });
        }
        if connection.stage == Stage::Surplus {
            self.surplus -= 1;
            return;
        }
        if connection.stage == Stage::Unidentified {
            if let Some(suppressed) = self.unidentified_closed.record(self.now) {
                tracing::info!(connection = number, why, suppressed, "a connection that sent no request was closed");
            }
            return;
        }
        tracing::debug!(connection = number, why, "client gone");
    }
}

/// Turns on TCP keepalive. Each connection gets a different interval, so that clients which connected together are not
/// all probed at the same time.
fn watch(number: u64, pipe: &Pipe) -> io::Result<()> {
    pipe.watch(Duration::from_secs(60 + number % 50))?;
    pipe.give_up_after(DEAD_AFTER)
}

/// Puts a connection on the list to read from, unless it is there.
fn activate(active: &mut VecDeque<u64>, number: u64, connection: &mut Connection) {
    if !connection.active {
        connection.active = true;
        active.push_back(number);
    }
}
