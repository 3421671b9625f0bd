//! Worker threads that serve client connections, so that the event loop only executes requests.
//!
//! ```text
//!                          accepted sockets, responses
//! event loop: listeners, node  ------------------------>  mailbox  -->  worker: sockets, TLS, HTTP/2, protobuf
//!                              <------------------------           <--
//!                                     inputs of the node
//! ```
//! The event loop accepts each connection, and hands it to the worker with the fewest connections. Each worker has an
//! equal share of the limits. The event loop itself serves the connections to the `metrics` address, and those that it
//! accepted while the node was opening.
//!
//! *Backpressure.* A worker stops reading while its mailbox is full of inputs. The event loop blocks while a worker has
//! a large backlog of responses, so that the member detects slow clients as early as it would without workers. This
//! cannot deadlock, because a worker always drains its responses.

use super::{Clients, connection::Accepted};
use crate::{
    budget::Budget,
    seam::{ClientUsage, ConnectionStatus, Diagnostics, MemberStatus, NodeStatus},
    source::EventSource,
};
use iosdb_core::{
    ConnectionId, Input, Nanos, Time,
    message::{Body, ClientResponse},
};
use iosdb_net::clock::{Clock, unix_ns, until};
use mio::{Events, Poll, Waker};
use std::{
    collections::VecDeque,
    io, mem,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc::Sender},
    thread::{self, JoinHandle},
    time::Duration,
};

/// Maximum number of workers.
pub const THREADS_MAX: usize = 32;
const WORKER_SHIFT: u32 = 56;
/// In the connection ids that the node sees, these bits hold the 1-based worker number. They are zero inside a worker.
const WORKER_MASK: u64 = 0x7f << WORKER_SHIFT;
/// Capacity of a mailbox in bytes, per direction.
const MAILBOX_BYTES_MAX: usize = 1 << 20;
/// Bytes counted for each input, besides its payload.
const INPUT_OVERHEAD_BYTES: usize = 128;
/// How often a blocked thread wakes up to run its timers, or to check that the other thread is alive.
const WAIT_INTERVAL: Duration = Duration::from_millis(10);
/// How often a worker publishes its metrics while it is active.
const METRICS_INTERVAL: Nanos = Nanos::millis(100);

/// A message from the event loop to a worker.
enum WorkerCommand {
    /// Serve this newly accepted connection.
    Adopt(Box<Accepted>),
    Reply(ConnectionId, ClientResponse),
    Close(ConnectionId),
    Diagnostics(Box<Diagnostics>),
    ListConnections(Sender<Vec<ConnectionStatus>>),
    Stop,
}

struct Mailbox {
    commands: Vec<WorkerCommand>,
    /// Bytes of the responses that the worker has not passed to its sockets yet.
    response_bytes: usize,
    inputs: VecDeque<Input>,
    input_bytes: usize,
    needs_diagnostics: bool,
    usage: ClientUsage,
}

/// The state that the event loop shares with one worker.
struct SharedState {
    mailbox: Mutex<Mailbox>,
    changed: Condvar,
    /// Wakes the worker.
    waker: Arc<Waker>,
}

/// Ignores lock poisoning: a panic on any thread soon stops the whole member.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn wake(waker: &Waker) {
    if let Err(error) = waker.wake() {
        tracing::error!(%error, "a thread cannot be woken");
    }
}

impl SharedState {
    fn wait<'l>(&self, mailbox: MutexGuard<'l, Mailbox>) -> MutexGuard<'l, Mailbox> {
        self.changed.wait_timeout(mailbox, WAIT_INTERVAL).unwrap_or_else(PoisonError::into_inner).0
    }
}

/// The event loop's end of one worker.
struct WorkerHandle {
    shared: Arc<SharedState>,
    thread: Option<JoinHandle<()>>,
    /// The commands for the worker that were collected in this loop iteration.
    commands: Vec<WorkerCommand>,
    /// The total payload size, in bytes, of the responses in `commands`.
    response_bytes: usize,
    /// Number of connections assigned to the worker, including any still in its mailbox.
    connections: u64,
    /// The bytes in the buffers of those connections, as last reported.
    buffer_bytes: u64,
}

impl WorkerHandle {
    /// Stops the member if the worker has panicked.
    fn resume_panic(thread: &mut Option<JoinHandle<()>>) {
        if let Some(Err(panic)) = thread.take_if(|thread| thread.is_finished()).map(JoinHandle::join) {
            std::panic::resume_unwind(panic);
        }
    }
}

/// All workers of a member. There may be none.
pub(crate) struct Workers {
    handles: Vec<WorkerHandle>,
    /// The latest member status. The event loop publishes it before it passes on responses, so the status is never
    /// older than a response that a worker sees.
    status: Arc<Mutex<MemberStatus>>,
}

impl Workers {
    /// Starts `count` workers. `Clients` is not `Send`, so each worker builds its own with `new_clients`, which gets
    /// the worker's number and waker. `waker` wakes the event loop.
    pub(crate) fn start(
        count: usize,
        status: MemberStatus,
        waker: &Arc<Waker>,
        new_clients: impl Fn(usize, Arc<Waker>) -> Clients + Clone + Send + 'static,
    ) -> io::Result<Self> {
        let mut workers = Self { handles: Vec::new(), status: Arc::new(Mutex::new(status)) };
        for number in 1..=count {
            let poll = Poll::new()?;
            let commands = Vec::new();
            let inputs = VecDeque::new();
            let usage = ClientUsage::default();
            let mailbox =
                Mailbox { commands, response_bytes: 0, inputs, input_bytes: 0, needs_diagnostics: false, usage };
            let mailbox = Mutex::new(mailbox);
            let own_waker = Waker::new(poll.registry(), EventSource::Waker.token())?;
            let shared = Arc::new(SharedState { mailbox, changed: Condvar::new(), waker: Arc::new(own_waker) });
            let worker_shared = shared.clone();
            let status = workers.status.clone();
            let event_loop = waker.clone();
            let new_clients = new_clients.clone();
            let thread = thread::Builder::new().name(format!("worker-{number}")).spawn(move || {
                let shared = worker_shared;
                let clients = new_clients(number, shared.waker.clone());
                let inputs = VecDeque::new();
                let clock = Clock::default();
                let tag = (number as u64) << WORKER_SHIFT;
                Worker { tag, clients, poll, clock, shared, status, event_loop, inputs, awaits_diagnostics: false }
                    .run();
            })?;
            workers.handles.push(WorkerHandle {
                shared,
                thread: Some(thread),
                commands: Vec::new(),
                response_bytes: 0,
                connections: 0,
                buffer_bytes: 0,
            });
        }
        Ok(workers)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.handles.is_empty()
    }

    pub(super) fn connections(&self) -> u64 {
        self.handles.iter().map(|handle| handle.connections).sum()
    }

    pub(super) fn buffer_bytes(&self) -> u64 {
        self.handles.iter().map(|handle| handle.buffer_bytes).sum()
    }

    /// Whether a worker, and not the event loop, serves this connection.
    pub(crate) fn owns(connection: ConnectionId) -> bool {
        connection.0 & WORKER_MASK != 0
    }

    pub(crate) fn adopt(&mut self, accepted: Accepted) {
        let handle = self.handles.iter_mut().min_by_key(|handle| handle.connections).expect("there are workers");
        handle.connections += 1;
        handle.commands.push(WorkerCommand::Adopt(Box::new(accepted)));
    }

    pub(crate) fn reply(&mut self, connection: ConnectionId, response: ClientResponse) {
        let (handle, id) = self.owner_of(connection);
        handle.response_bytes += response.payload_len();
        handle.commands.push(WorkerCommand::Reply(id, response));
    }

    pub(crate) fn close(&mut self, connection: ConnectionId) {
        let (handle, id) = self.owner_of(connection);
        handle.commands.push(WorkerCommand::Close(id));
    }

    /// Each worker sends a list of its connections, drops its copy of `sender`, and then wakes the event loop.
    pub(crate) fn list_connections(&mut self, sender: &Sender<Vec<ConnectionStatus>>) {
        self.handles.iter_mut().for_each(|handle| handle.commands.push(WorkerCommand::ListConnections(sender.clone())));
    }

    /// The worker that owns a connection, and the worker-local connection id.
    fn owner_of(&mut self, ConnectionId(id): ConnectionId) -> (&mut WorkerHandle, ConnectionId) {
        (&mut self.handles[((id & WORKER_MASK) >> WORKER_SHIFT) as usize - 1], ConnectionId(id & !WORKER_MASK))
    }

    /// Takes the workers' inputs for the node. Returns whether a worker waits for [`Workers::send_diagnostics`].
    pub(crate) fn receive(&mut self, inputs: &mut VecDeque<Input>) -> bool {
        let mut needs_diagnostics = false;
        for handle in &mut self.handles {
            WorkerHandle::resume_panic(&mut handle.thread);
            let mailbox = &mut *lock(&handle.shared.mailbox);
            for input in mailbox.inputs.drain(..) {
                super::queue_input(inputs, input);
            }
            if mem::take(&mut mailbox.input_bytes) >= MAILBOX_BYTES_MAX {
                handle.shared.changed.notify_all();
            }
            needs_diagnostics |= mailbox.needs_diagnostics;
            handle.connections = mailbox.usage.connections.used;
            handle.buffer_bytes = mailbox.usage.memory.used;
        }
        needs_diagnostics
    }

    /// Sends `diagnostics` to the workers that wait for them. First publishes the metrics of `local`, the connections
    /// that the event loop serves itself, so that the workers' HTTP pages include those metrics.
    pub(crate) fn send_diagnostics(&mut self, local: &Clients, diagnostics: &Diagnostics) {
        local.publish_metrics();
        for handle in &mut self.handles {
            if mem::take(&mut lock(&handle.shared.mailbox).needs_diagnostics) {
                handle.commands.push(WorkerCommand::Diagnostics(Box::new(diagnostics.clone())));
            }
        }
    }

    /// Publishes the status, and passes the commands of this loop iteration to the workers.
    pub(crate) fn flush(&mut self, status: MemberStatus) {
        *lock(&self.status) = status;
        self.post_commands();
        for WorkerHandle { shared, thread, .. } in &mut self.handles {
            let mut mailbox = lock(&shared.mailbox);
            while mailbox.response_bytes >= MAILBOX_BYTES_MAX && thread.is_some() {
                mailbox = shared.wait(mailbox);
                WorkerHandle::resume_panic(thread);
            }
        }
    }

    fn post_commands(&mut self) {
        for handle in self.handles.iter_mut().filter(|handle| !handle.commands.is_empty()) {
            let mut mailbox = lock(&handle.shared.mailbox);
            let was_already_woken = !mailbox.commands.is_empty();
            let waits_for_capacity = mailbox.input_bytes >= MAILBOX_BYTES_MAX;
            mailbox.commands.append(&mut handle.commands);
            mailbox.response_bytes += mem::take(&mut handle.response_bytes);
            mailbox.usage.connections.used = mailbox.usage.connections.used.max(handle.connections);
            drop(mailbox);
            if waits_for_capacity {
                handle.shared.changed.notify_all();
            }
            if !was_already_woken {
                wake(&handle.shared.waker);
            }
        }
    }

    /// Adds the workers' usage to `usage`, which already holds the event loop's usage and the member-wide limits.
    pub(crate) fn add_usage(&self, usage: &mut ClientUsage) {
        for handle in &self.handles {
            let ClientUsage { connections, memory, rejections, .. } = lock(&handle.shared.mailbox).usage;
            usage.connections.used += connections.used;
            usage.memory.used += memory.used;
            usage.rejections.requests += rejections.requests;
            usage.rejections.connections += rejections.connections;
            usage.rejections.out_of_memory += rejections.out_of_memory;
        }
    }
}

impl Drop for Workers {
    /// Lets the workers send their last responses, and waits for them.
    fn drop(&mut self) {
        self.handles.iter_mut().for_each(|handle| handle.commands.push(WorkerCommand::Stop));
        self.post_commands();
        self.handles.iter_mut().filter_map(|handle| handle.thread.take()).for_each(|thread| _ = thread.join());
    }
}

struct Worker {
    /// The bits that this worker sets in the ids of its connections before the node sees them.
    tag: u64,
    clients: Clients,
    poll: Poll,
    clock: Clock,
    shared: Arc<SharedState>,
    status: Arc<Mutex<MemberStatus>>,
    /// Wakes the event loop.
    event_loop: Arc<Waker>,
    inputs: VecDeque<Input>,
    /// Diagnostics were requested, and have not arrived yet.
    awaits_diagnostics: bool,
}

/// The commands that a worker takes from its mailbox in one iteration.
struct CommandBatch {
    commands: Vec<WorkerCommand>,
    /// The total payload size of the responses in `commands`.
    response_bytes: usize,
    /// Whether the mailbox has capacity for more inputs.
    may_read: bool,
}

impl Worker {
    fn run(mut self) {
        let mut events = Events::with_capacity(super::EVENTS_PER_POLL);
        let mut metrics_due = None::<Time>;
        let mut budget = Budget::default();
        self.clients.open();
        loop {
            let CommandBatch { commands, response_bytes, may_read } = self.take_commands();
            let now = self.clock.now();
            budget.begin_iteration(now);
            let is_stopping = commands.last().is_some_and(|command| matches!(command, WorkerCommand::Stop));
            let diagnostics = self.execute_commands(now, commands);
            if may_read {
                let status = lock(&self.status);
                self.clients.set_auth_enabled(status.auth.is_enabled);
                self.clients.set_node_memory(&status.memory);
                drop(status);
                self.clients.receive(now, self.poll.registry(), &mut budget, &mut self.inputs);
            }
            if diagnostics.is_some() || self.clients.has_requests_to_serve(now) {
                let member = MemberStatus { unix_ns: unix_ns(), ..lock(&self.status).clone() };
                self.clients.serve(now, NodeStatus { member, diagnostics }, &mut budget, &mut self.inputs);
            }
            if is_stopping {
                return self.clients.stop(&mut self.poll, &mut self.clock);
            }
            self.clients.flush(now, &mut self.inputs);
            self.post_inputs(response_bytes);
            if metrics_due.take_if(|due| *due <= now).is_some() {
                self.clients.publish_metrics();
            } else {
                metrics_due.get_or_insert(now + METRICS_INTERVAL);
            }
            let timeout =
                Time::earlier(self.clients.deadline(), metrics_due).map(|deadline| until(self.clock.now(), deadline));
            self.clients
                .poll(&mut self.poll, &mut events, timeout)
                .expect("polling fails only with an invalid argument");
        }
    }

    /// Takes the commands from the mailbox.
    fn take_commands(&self) -> CommandBatch {
        let mut mailbox = lock(&self.shared.mailbox);
        if mailbox.input_bytes >= MAILBOX_BYTES_MAX && mailbox.commands.is_empty() {
            mailbox = self.shared.wait(mailbox);
        }
        CommandBatch {
            commands: mem::take(&mut mailbox.commands),
            response_bytes: mailbox.response_bytes,
            may_read: mailbox.input_bytes < MAILBOX_BYTES_MAX,
        }
    }

    fn execute_commands(&mut self, now: Time, commands: Vec<WorkerCommand>) -> Option<Box<Diagnostics>> {
        let mut diagnostics = None;
        for command in commands {
            match command {
                WorkerCommand::Adopt(accepted) => {
                    self.clients.adopt(now, *accepted, self.poll.registry(), &mut self.inputs)
                }
                WorkerCommand::Reply(id, response) => self.clients.reply(now, id, response, &mut self.inputs),
                WorkerCommand::Close(id) => self.clients.close_for_node(now, id),
                WorkerCommand::Diagnostics(received) => {
                    diagnostics = Some(received);
                    self.awaits_diagnostics = false;
                }
                WorkerCommand::ListConnections(sender) => {
                    // The receiver is gone only if the member stops.
                    let _ = sender.send(self.clients.list_connections(now));
                    drop(sender);
                    wake(&self.event_loop);
                }
                WorkerCommand::Stop => {}
            }
        }
        diagnostics
    }

    /// Passes the inputs of this iteration to the event loop. Also subtracts `response_bytes`, the size of the
    /// responses that this iteration has handled, from the mailbox's backlog.
    fn post_inputs(&mut self, response_bytes: usize) {
        let requests_diagnostics =
            self.clients.needs_diagnostics() && !mem::replace(&mut self.awaits_diagnostics, true);
        let mut mailbox = lock(&self.shared.mailbox);
        let needs_wake = requests_diagnostics || mailbox.inputs.is_empty() && !self.inputs.is_empty();
        for mut input in self.inputs.drain(..) {
            let (connection, payload_bytes) = match &mut input {
                Input::Client { connection, request } => match &request.body {
                    Body::Write { payload, .. } | Body::Read { payload, .. } | Body::Watch { payload, .. } => {
                        (connection, payload.len())
                    }
                    _ => (connection, 0),
                },
                Input::ClientClosed { connection } | Input::FlowControl { connection, .. } => (connection, 0),
                other => unreachable!("a client side does not produce {other:?}"),
            };
            connection.0 |= self.tag;
            mailbox.input_bytes += INPUT_OVERHEAD_BYTES + payload_bytes;
            mailbox.inputs.push_back(input);
        }
        let adoptions = mailbox.commands.iter().filter(|command| matches!(command, WorkerCommand::Adopt(_))).count();
        mailbox.usage = self.clients.usage();
        mailbox.usage.connections.used += adoptions as u64;
        mailbox.needs_diagnostics |= requests_diagnostics;
        let was_full = mailbox.response_bytes >= MAILBOX_BYTES_MAX;
        mailbox.response_bytes -= response_bytes;
        drop(mailbox);
        if was_full {
            self.shared.changed.notify_all();
        }
        if needs_wake {
            wake(&self.event_loop);
        }
    }
}
