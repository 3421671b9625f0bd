//! Constructs trace events. Most functions here are `#[cold]`, because only a traced run needs them.

use super::{
    World,
    network::{Arrivals, BlockId},
    process::DEFERRED_MAX,
    scheduled::{IncarnationNumber, Scheduled},
    timeline::Recorder,
    trace_event::{DiskOperationKind, Listener, Loss, MessageId, Origin, TraceEvent},
};
use crate::{
    describe::{reply_text, request_text},
    scenario::{CommandKind, Endpoint, check::OPERATIONS_MAX, event::MessageFields},
};
use bytes::Bytes;
use iosdb_checker::history;
use iosdb_core::{
    ConnectionId, DiskAction, NodeId, NodeSet, OpId,
    client::{ClientInput, ExecutionMode, OperationId, Outcome},
    journal::{Fact, facts},
    message::ReadMode,
};
use std::collections::{BTreeMap, VecDeque};

/// The pending operations of native clients that are not in the history, each with its number in the trace and its
/// request, oldest first. An id can have several, because all writes of one lock request share an id.
type UnrecordedOperations = BTreeMap<(u8, IncarnationNumber, OperationId), VecDeque<(u32, Bytes)>>;

/// The observers of a run, and the state that tracing needs. Nothing here affects the run.
#[derive(Default)]
pub(super) struct Tracer {
    /// Present in runs that are traced.
    pub listener: Option<Listener>,
    unrecorded_operations: UnrecordedOperations,
    /// In traced runs: the members whose wall clock is far off, although no line of the plan caused that.
    pub far_off_clocks: NodeSet,
    /// Present in runs for which a diagram is drawn.
    pub recorder: Option<Box<Recorder>>,
}

impl Tracer {
    pub fn with_recorder(recorder: Option<Box<Recorder>>) -> Self {
        Self { recorder, ..Self::default() }
    }
}

impl World {
    /// Whether the run has a listener. Callers check this before they format the text of a trace event.
    pub fn is_traced(&self) -> bool {
        self.tracer.listener.is_some()
    }

    /// Passes an event to the listener, if there is one.
    #[cold]
    pub fn trace(&mut self, event: TraceEvent) {
        let now = self.queue.now();
        self.add_event_to_timeline(&event);
        if let Some(listener) = &mut self.tracer.listener {
            listener(now, &event);
        }
    }

    /// An id for the next message. Ids are assigned even in runs without a trace, so that tracing changes nothing.
    pub fn next_message_id(&mut self) -> MessageId {
        self.transit.last_message_id.0 = self.transit.last_message_id.0.wrapping_add(1);
        self.transit.last_message_id
    }

    /// Converts an endpoint number of the network to an [`Endpoint`].
    fn endpoint(&self, number: u8) -> Endpoint {
        let nodes = self.scenario.cluster.nodes;
        if number < nodes { Endpoint::Node(NodeId(number)) } else { Endpoint::Client(number - nodes) }
    }

    #[cold]
    pub fn trace_sent(
        &mut self,
        message_id: MessageId,
        (from, to): (u8, u8),
        fields: MessageFields,
        arrivals: Arrivals,
        text: String,
    ) {
        let copies = arrivals.iter().count() as u8;
        let loss = match arrivals.is_link_full {
            true => Loss::LinkFull,
            false if self.network.is_blocked(from, to) => Loss::CutOff,
            false => Loss::Dropped,
        };
        self.trace(TraceEvent::Sent { message_id, from: self.endpoint(from), to: self.endpoint(to), fields, text });
        match copies {
            _ if arrivals.corruption.is_some() => self.trace(TraceEvent::Lost { message_id, reason: Loss::Corrupted }),
            0 => self.trace(TraceEvent::Lost { message_id, reason: loss }),
            1 => {}
            copies => self.trace(TraceEvent::Duplicated { message_id, copies }),
        }
    }

    #[cold]
    pub(super) fn trace_loss(&mut self, item: &Scheduled, loss: Loss) {
        if let Some(message_id) = message_id_of(item) {
            self.trace(TraceEvent::Lost { message_id, reason: loss });
        }
    }

    /// Traces the arrival of a message at a member. Scheduled items that are not messages are ignored.
    #[cold]
    pub(super) fn trace_arrival(&mut self, to: NodeId, item: &Scheduled) {
        let Some(message_id) = message_id_of(item) else { return };
        let process = &self.processes[usize::from(to.0)];
        let event = match (process.is_running(), process.paused, process.deferred_events.len() < DEFERRED_MAX) {
            (false, ..) => TraceEvent::Lost { message_id, reason: Loss::ReceiverDown },
            (true, true, true) => TraceEvent::HeldByPause { message_id },
            (true, true, false) => TraceEvent::Lost { message_id, reason: Loss::ReceiverFull },
            (true, false, _) => TraceEvent::Delivered { message_id },
        };
        self.trace(event);
    }

    /// Traces that a response, or the notification of a broken connection, arrives at a client.
    #[cold]
    pub(super) fn trace_client_arrival(&mut self, client_id: u8, item: &Scheduled) {
        let client = &self.clients[usize::from(client_id)];
        let paused = client.paused;
        let is_buffer_full = client.deferred_events.len() >= DEFERRED_MAX;
        match item {
            Scheduled::Response { message_id, .. } if paused && !is_buffer_full => {
                self.trace(TraceEvent::HeldByPause { message_id: *message_id })
            }
            Scheduled::Response { message_id, .. } if paused => {
                self.trace(TraceEvent::Lost { message_id: *message_id, reason: Loss::ReceiverFull })
            }
            Scheduled::Response { message_id, connection, .. } => {
                let is_open = self.endpoint_of(*connection).is_some();
                let message_id = *message_id;
                self.trace(if is_open {
                    TraceEvent::Delivered { message_id }
                } else {
                    TraceEvent::Lost { message_id, reason: Loss::ConnectionClosed }
                });
            }
            Scheduled::ConnectionBroken { connection } if !paused && self.endpoint_of(*connection).is_some() => {
                let node = self.connections[connection.0 as usize].node.0;
                self.trace(TraceEvent::ConnectionBroken { client: client_id, node });
            }
            _ => {}
        }
    }

    /// Traces a connection attempt that succeeded. A refused attempt, given as `None`, is not traced.
    #[cold]
    pub(super) fn trace_connection(&mut self, connection: Option<ConnectionId>) {
        if let Some(connection) = connection {
            let state = &self.connections[connection.0 as usize];
            self.trace(TraceEvent::Connected { client: state.client.0, node: state.node.0 });
        }
    }

    #[cold]
    pub(super) fn trace_outcome(
        &mut self,
        client: u8,
        number: u32,
        outcome: &Outcome,
        recorded: Option<history::Outcome>,
    ) {
        let reason = match outcome {
            Outcome::Done { .. } => None,
            Outcome::NotDone { reason } => Some(reason.to_string()),
            Outcome::Unknown { reason } => Some(reason.to_string()),
        };
        let mut shown = recorded.unwrap_or(history::Outcome::Unknown);
        // The history uses its own numbering of changes. If the scenario also has commands that are not in the history,
        // such as a watch or a read with `--at`, show the store's revision so that the numbers are comparable.
        if let (history::Outcome::Done { revision: shown, .. }, Outcome::Done { revision, .. }) = (&mut shown, outcome)
            && self.scenario.commands().any(|command| !matches!(command.kind, CommandKind::Recorded(_)))
        {
            *shown = Some(revision.0);
        }
        self.trace(TraceEvent::OperationEnded { client, number, outcome: shown, reason });
    }

    fn unrecorded_operations(&mut self, client: u8, id: OperationId) -> &mut VecDeque<(u32, Bytes)> {
        self.tracer
            .unrecorded_operations
            .entry((client, self.clients[usize::from(client)].incarnation, id))
            .or_default()
    }

    /// Traces a request that is not in the history: one of a recipe, a store client or the archiver. Such requests are
    /// recognized by their ids, which are above `u32::MAX`.
    #[cold]
    pub(super) fn trace_unrecorded_request(&mut self, client: u8, input: &ClientInput) {
        let ClientInput::Submit { operation, execution_mode, payload, .. } = input else { return };
        if operation.0 <= u64::from(u32::MAX) {
            return;
        }
        // The numbers below this range are used by the main workload and by etcd calls.
        let number = 2 * OPERATIONS_MAX + self.outcome.operations as u32;
        self.unrecorded_operations(client, *operation).push_back((number, payload.clone()));
        let request = match execution_mode {
            ExecutionMode::Write | ExecutionMode::Read(ReadMode::Leader) => request_text(payload),
            ExecutionMode::Read(mode) => format!("{mode} {}", request_text(payload)),
        };
        let needs_quorum = *execution_mode != ExecutionMode::Read(ReadMode::Stale);
        self.trace(TraceEvent::OperationBegan { client, number, request, origin: Origin::Workload, needs_quorum });
    }

    #[cold]
    pub(super) fn trace_unrecorded_outcome(&mut self, client: u8, operation: OperationId, outcome: &Outcome) {
        let Some((number, request)) = self.unrecorded_operations(client, operation).pop_front() else { return };
        let (outcome, text) = match outcome {
            Outcome::Done { reply, .. } => {
                (history::Outcome::Done { revision: None, answers: Vec::new() }, reply_text(&request, reply))
            }
            Outcome::NotDone { reason } => (history::Outcome::NotDone, reason.to_string()),
            Outcome::Unknown { reason } => (history::Outcome::Unknown, reason.to_string()),
        };
        self.trace(TraceEvent::OperationEnded { client, number, outcome, reason: Some(text) });
    }

    /// Traces the submission of a disk operation.
    #[cold]
    pub(super) fn trace_disk_submitted(
        &mut self,
        node: NodeId,
        incarnation: IncarnationNumber,
        op: OpId,
        action: &DiskAction,
    ) {
        let work = match action {
            DiskAction::Create { .. } | DiskAction::Reuse { .. } => DiskOperationKind::Create,
            DiskAction::Write { .. } => DiskOperationKind::Write,
            DiskAction::Remove { .. } => DiskOperationKind::Remove,
            DiskAction::Read { .. } => DiskOperationKind::Read,
        };
        let mut facts = match action {
            DiskAction::Write { file, writes } => facts(*file, writes),
            _ => Vec::new(),
        };
        facts.retain(is_traced);
        self.add_write_to_timeline(node, action);
        self.trace(TraceEvent::DiskSubmitted { node, incarnation, op, file: action.file(), work, facts });
    }

    #[cold]
    pub(super) fn trace_durable(&mut self, node: NodeId, facts: &[Fact]) {
        let facts: Vec<Fact> = facts.iter().filter(|fact| is_traced(fact)).cloned().collect();
        if !facts.is_empty() {
            self.trace(TraceEvent::Durable { node, facts });
        }
    }

    /// Whether `fact` is an acceptance at an index where, according to the ghost of `id`, some batch is chosen.
    #[cold]
    pub(super) fn is_chosen(&self, id: NodeId, fact: &Fact) -> bool {
        let ghost = self.processes[usize::from(id.0)].seat.map(|seat| &self.ghosts[seat.ghost]);
        matches!((fact, ghost), (Fact::Accepted { index, .. }, Some(ghost)) if ghost.is_chosen(*index))
    }

    /// Traces that the acceptance in `fact` completed a phase 2 quorum.
    #[cold]
    pub(super) fn trace_chosen(&mut self, fact: &Fact) {
        if let Fact::Accepted { view, index, digest } = *fact {
            self.trace(TraceEvent::Chosen { view, index, digest });
        }
    }

    /// Traces that links are blocked: either clogged, which delays their messages, or cut off, which loses them.
    #[cold]
    pub(super) fn trace_block(&mut self, block: BlockId) {
        let links =
            self.network.links_of_block(block).map(|(from, to)| (self.endpoint(from), self.endpoint(to))).collect();
        self.trace(if self.network.is_clog(block) {
            TraceEvent::Clogged { block, links }
        } else {
            TraceEvent::CutOff { block, links }
        });
    }

    #[cold]
    pub(super) fn trace_priorities(&mut self) {
        let delays = self
            .network
            .priority_delays()
            .map(|((from, to), delay)| ((self.endpoint(from), self.endpoint(to)), delay))
            .collect();
        self.trace(TraceEvent::PrioritiesChanged { delays });
    }

    /// Traces that a message waits on a clogged link.
    #[cold]
    pub(super) fn trace_held_by_clog(&mut self, item: &Scheduled) {
        if let Some(message_id) = message_id_of(item) {
            self.trace(TraceEvent::HeldByClog { message_id });
        }
    }

    pub fn trace_client_action(&mut self, client: u8, label: &'static str, text: impl FnOnce() -> String) {
        if self.is_traced() {
            self.trace(TraceEvent::ClientActivity { client, label, text: text() });
        }
    }
}

/// Whether a journal fact appears in the trace. Id slots are left out: each is only a copy of a record's header.
fn is_traced(fact: &Fact) -> bool {
    !matches!(fact, Fact::Slot { .. })
}

fn message_id_of(item: &Scheduled) -> Option<MessageId> {
    match item {
        Scheduled::Deliver { message_id, .. }
        | Scheduled::Request { message_id, .. }
        | Scheduled::Response { message_id, .. }
        | Scheduled::ClientClosed { message_id, .. } => Some(*message_id),
        Scheduled::Workload(step) => step.message().map(|(_, message_id)| message_id),
        _ => None,
    }
}
