//! The loop around a node. Each machine has its own client, so both sides of a partition get requests.

use super::{FIRST_UNIX_NS, sockets::Frame};
use crate::{
    outcome::Counter,
    scenario::{EventKind, MessageKind, check::OPERATIONS_MAX, event::MessageFields},
    system_under_test::AnyService,
    world::{
        World,
        node_events::counter_of,
        plan::ProtocolEvent,
        trace_event::{Origin, TraceEvent},
    },
};
use iosdb_checker::history::Outcome;
use iosdb_core::{
    ConnectionId, DiskAction, DiskResult, Input, Nanos, Node, NodeEvent, NodeId, NodeSet, OpId, Output, ReadDisk,
    Sequence, Time,
    links::LinkInput,
    message::{Body, ClientRequest, ClientResponse, PeerMessage, ReadMode},
};
use iosdb_store::{Keys, Operation, Watch, encode_list};

const WATCH_CREDIT_BYTES: u32 = 1000;

impl World {
    /// The node of a machine, unless it is in quarantine.
    pub(super) fn active_node(&self, machine_id: NodeId) -> Option<&Node<AnyService>> {
        self.node_at(machine_id).filter(|node| node.quarantine().is_none())
    }

    /// Runs `act`, and before and after it the lines of the plan that wait for `event`. Skips `act` if the node is
    /// down, or if one of those lines stops it.
    fn with_triggers(&mut self, event: Option<ProtocolEvent>, act: impl FnOnce(&mut Self)) {
        let Some(event) = event else { return act(self) };
        if self.node_at(event.node).is_some() && self.trigger_before(&event) {
            act(self);
            self.trigger_after(&event);
        }
    }

    /// Passes an input to the node of a machine, and performs the outputs.
    pub(super) fn feed_input(&mut self, machine_id: NodeId, input: Input) {
        let event = match &input {
            Input::Peer { from, message } => Some(message_event(machine_id, EventKind::Receives, message, *from)),
            Input::Disk { .. } => Some(event_at(machine_id, EventKind::Syncs)),
            _ => None,
        };
        self.with_triggers(event, |world| world.step_machine(machine_id, input));
    }

    fn step_machine(&mut self, machine_id: NodeId, input: Input) {
        let now = self.now();
        let process = &mut self.processes[usize::from(machine_id.0)];
        let Some(node) = &mut process.node else { return };
        let local_time = process.clock.read(now);
        let was_quarantined = node.quarantine().is_some();
        let mut outputs = vec![];
        node.step(local_time, Input::TimeOfDay { unix_ns: FIRST_UNIX_NS + now.0 }, &mut outputs);
        node.step(local_time, input, &mut outputs);
        let is_quarantined = node.quarantine().is_some();
        self.fold_digest(outputs.len() as u64);
        self.add_step_to_timeline(machine_id);
        if was_quarantined && is_quarantined {
            self.check_silence(machine_id, &outputs);
        }
        for output in outputs {
            self.with_triggers(Some(event_at(machine_id, EventKind::Outputs)), |world| {
                world.perform_output(machine_id, output)
            });
        }
        if is_quarantined != was_quarantined {
            self.update_topology(machine_id);
        }
        self.schedule_node_timer(machine_id);
    }

    fn perform_output(&mut self, machine_id: NodeId, output: Output) {
        match output {
            Output::Send { to, message } => self.send_to_peers(machine_id, to, &message),
            Output::Disk { op, action } => self.with_triggers(Some(event_at(machine_id, EventKind::Writes)), |world| {
                world.submit_disk_operation(machine_id, world.incarnation_of(machine_id), op, action);
            }),
            Output::Reply { connection, response } => self.handle_response(machine_id, connection, &response),
            Output::Newcomer { peer, start, rejection } => {
                self.step_links(machine_id, LinkInput::Newcomer { peer, start, rejection })
            }
            Output::Event(node_event) => {
                let event = |(kind, view, index)| ProtocolEvent { view, index, ..event_at(machine_id, kind) };
                self.with_triggers(EventKind::of_node_event(&node_event).map(event), |world| {
                    world.record_node_event(machine_id, node_event)
                });
            }
            Output::Fence(fault) => {
                self.check_stop(machine_id, &fault);
                self.trace(TraceEvent::Fenced { node: machine_id, fault });
                self.end_process(machine_id, false);
            }
            Output::Close { .. } => {}
            Output::Stopped => unreachable!("nobody asks for a shutdown"),
        }
    }

    fn send_to_peers(&mut self, machine_id: NodeId, to: NodeSet, message: &PeerMessage) {
        self.cover_message(message);
        for peer in to.iter() {
            let Some(socket) = self.linked_socket(machine_id, peer) else { continue };
            self.outcome.sent.count(MessageFields::of(message).kind);
            let event = message_event(machine_id, EventKind::Sends, message, peer);
            self.with_triggers(Some(event), |world| world.send_frame(socket, Frame::Message(message.clone())));
        }
    }

    fn record_node_event(&mut self, machine_id: NodeId, node_event: NodeEvent) {
        match &node_event {
            NodeEvent::Leading { view, .. } => self.processes[usize::from(machine_id.0)].led_view = Some(*view),
            NodeEvent::SteppedDown { .. } => self.processes[usize::from(machine_id.0)].led_view = None,
            NodeEvent::Quarantined(reason) => self.check_quarantine(machine_id, reason),
            NodeEvent::Bootstrapped { .. } => self.record_disk(machine_id),
            _ => {}
        }
        counter_of(&node_event).into_iter().for_each(|counter| self.outcome.counters.count(counter));
        self.trace(TraceEvent::NodeEvent { node: machine_id, node_event });
    }

    pub(super) fn complete_disk_operation(&mut self, machine_id: NodeId, op: OpId) {
        let process = &mut self.processes[usize::from(machine_id.0)];
        if let Some(result) = process.finish_device_read(op) {
            return self.feed_input(machine_id, Input::Disk { op, result });
        }
        let (action, next) = process.disk.complete(op);
        let result = match action {
            DiskAction::Read { file, offset, length, .. } => {
                let read = process.disk.read(file, offset, length as usize);
                read.map_or_else(DiskResult::Failed, |bytes| DiskResult::Read(bytes.into()))
            }
            _ => DiskResult::Done,
        };
        next.into_iter().for_each(|(op, latency)| self.run_on_disk(machine_id, op, latency));
        self.trace(TraceEvent::Synced { node: machine_id, incarnation: self.incarnation_of(machine_id), op });
        self.feed_input(machine_id, Input::Disk { op, result });
    }

    pub(super) fn submit_fleet_request(&mut self, machine_id: NodeId, connection: ConnectionId, body: impl Into<Body>) {
        self.feed_input(
            machine_id,
            Input::Client { connection, request: ClientRequest::new(self.now().0, body.into()) },
        );
    }

    /// Sends a read to the node. If the node leads or is in quarantine, also registers a session, in order to write a
    /// new key. Each operation has its own connection, whose number is part of the key.
    pub(super) fn read_and_write(&mut self, machine_id: NodeId) {
        let Some(node) = self.node_at(machine_id) else { return };
        let is_quarantined = node.quarantine().is_some();
        let leads = node.leader() == Some(node.id());
        let mode = match self.outcome.operations % 2 {
            _ if is_quarantined => ReadMode::Stale,
            0 if self.scenario.cluster.options.participant_read => ReadMode::Participant,
            _ => ReadMode::Leader,
        };
        let read = Body::Read { mode, payload: encode_list(&[Operation::get(b"k")]).into() };
        for body in [read].into_iter().chain((leads || is_quarantined).then_some(Body::Register)) {
            self.outcome.operations += 1;
            self.submit_fleet_request(machine_id, ConnectionId(self.outcome.operations), body);
        }
        // A client of the abandoned cluster resumes its watch here.
        if let Some(seen) = self.revision_of_abandoned_cluster(machine_id) {
            self.outcome.operations += 1;
            let payload = Watch::new(Keys::ALL).to_bytes();
            let watch = Body::Watch { from: seen.next(), credit: WATCH_CREDIT_BYTES, payload };
            self.submit_fleet_request(machine_id, ConnectionId(self.outcome.operations), watch);
        }
    }

    fn handle_response(&mut self, machine_id: NodeId, connection: ConnectionId, response: &ClientResponse) {
        let key = format!("k{}", connection.0);
        match *response {
            ClientResponse::Registered { session, .. } => {
                let payload = encode_list(&[Operation::put(key.as_bytes(), b"v")]).into();
                let sequence = Sequence(1);
                let acked = Sequence(0);
                let timeout = Nanos::FOREVER;
                return self.submit_fleet_request(
                    machine_id,
                    connection,
                    Body::Write { session, sequence, acked, timeout, payload },
                );
            }
            ClientResponse::Written { revision, .. } => {
                self.trace_write(OPERATIONS_MAX + connection.0 as u32, format!("put {key} v, at {machine_id}"));
                self.check_write(machine_id, key, revision);
                self.check_guarantees_of_write(machine_id, revision);
            }
            ClientResponse::Read { tag, .. } => self.check_read(machine_id, Time(tag)),
            ClientResponse::Events { .. } => return self.report_resumed_watch(machine_id),
            ClientResponse::Rejected { .. } => return self.outcome.counters.count(Counter::AllNotDone),
            _ => return,
        }
        self.outcome.counters.count(Counter::AllReplied);
    }

    fn trace_write(&mut self, number: u32, request: String) {
        if self.scenario.cluster.clients > 0 {
            let client = 0;
            let outcome = Outcome::Done { revision: None, answers: Vec::new() };
            self.trace(TraceEvent::OperationBegan {
                client,
                number,
                request,
                origin: Origin::Workload,
                needs_quorum: true,
            });
            self.trace(TraceEvent::OperationEnded { client, number, outcome, reason: Some("OK".into()) });
        }
    }
}

fn event_at(node: NodeId, kind: EventKind) -> ProtocolEvent {
    ProtocolEvent { kind, node, view: None, index: None, peer: None }
}

fn message_event(
    node: NodeId,
    direction: fn(MessageKind) -> EventKind,
    message: &PeerMessage,
    peer: NodeId,
) -> ProtocolEvent {
    let MessageFields { kind, view, index } = MessageFields::of(message);
    ProtocolEvent { kind: direction(kind), node, view, index, peer: Some(peer) }
}
