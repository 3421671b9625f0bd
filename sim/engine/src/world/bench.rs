//! A world for measurements. The caller carries its frames and submits its requests.
//!
//! No oracle watches it. They remember the whole run, which would hide a leak of a member.

use super::{World, scheduled::Scheduled};
use crate::{
    oracles::Kind,
    outcome::Outcome,
    scenario::{Cluster, Disk, Links, MessageKind, Scenario, Target, Workload, event::Subject},
};
use bytes::Bytes;
use iosdb_core::{
    NodeId, Span, Time,
    client::{self, ClientInput, ClientOutput, ExecutionMode, OperationId},
    wire::{Encoder, Framed},
};
use std::collections::VecDeque;

pub struct Bench {
    world: World,
    encoder: Encoder,
}

pub enum BenchEvent {
    /// The frame has no effect until it is passed to [`Bench::deliver`].
    Sent(Frame),
    DiskOperation,
    RequestEnded {
        client: u8,
        is_done: bool,
    },
}

/// `from` and `to` are endpoints of the network: members first, then clients.
pub struct Frame {
    pub from: u8,
    pub to: u8,
    /// The encoded size. Zero for a frame that opens or ends a connection.
    pub bytes: u64,
    /// Set for a message between members.
    pub kind: Option<MessageKind>,
    item: Scheduled,
}

/// Observes the world's events in place of the oracles.
#[derive(Default)]
pub(super) struct Tap(VecDeque<BenchEvent>);

impl Tap {
    pub(super) fn observe(&mut self, kind: Kind<'_>) {
        match kind {
            Kind::DiskSubmitted { .. } => self.0.push_back(BenchEvent::DiskOperation),
            Kind::ClientStepped { client, outputs } => {
                for output in outputs {
                    if let ClientOutput::Complete { outcome, .. } = output {
                        let is_done = matches!(outcome, client::Outcome::Done { .. });
                        self.0.push_back(BenchEvent::RequestEnded { client, is_done });
                    }
                }
            }
            Kind::Fenced { id, fault, .. } => panic!("{id} stops itself although nothing is wrong: {fault}"),
            Kind::OpenFailed { id, error, .. } => panic!("{id} does not open: {error}"),
            _ => {}
        }
    }
}

impl Bench {
    pub fn new(cluster: Cluster, disk_latency: (Span, Span), seed: u64) -> Self {
        let instant = Links { delay: (Span::ZERO, Span::ZERO), ..Links::default() };
        let mut world = World { tap: Some(Tap::default()), ..World::default() };
        world.reset(&Scenario {
            cluster,
            seed,
            network: instant.clone(),
            client_network: instant,
            disk: Disk { latency: disk_latency, ..Disk::default() },
            workload: Workload { in_flight: 0, ..Workload::default() },
            ..Scenario::default()
        });
        world.encoder = None;
        world.begin();
        Self { world, encoder: Encoder::default() }
    }

    /// Runs to the next event. If there is none up to `until`, that becomes the current time.
    pub fn advance(&mut self, until: Time) -> Option<BenchEvent> {
        loop {
            if let Some(event) = self.world.tap.as_mut().and_then(|tap| tap.0.pop_front()) {
                return Some(event);
            }
            let Some(item) = self.world.queue.take(until) else {
                self.world.queue.skip_to(until);
                return None;
            };
            let Some((from, to)) = self.ends_of(&item) else {
                self.world.process_item(item);
                continue;
            };
            let (bytes, kind) = match &item {
                Scheduled::Deliver { message, .. } => (self.encoded_size(message), Some(Subject::of(message).kind)),
                Scheduled::Request { request, .. } => (self.encoded_size(request), None),
                Scheduled::Response { response, .. } => (self.encoded_size(response), None),
                _ => (0, None),
            };
            return Some(BenchEvent::Sent(Frame { from, to, bytes, kind, item }));
        }
    }

    fn ends_of(&self, item: &Scheduled) -> Option<(u8, u8)> {
        let World { scenario, clients, .. } = &self.world;
        match *item {
            Scheduled::Link { node, peer, .. } => Some((peer.0.0, node.0.0)),
            Scheduled::Connect { client, node, .. } => Some((scenario.cluster.nodes + client.0, node.0)),
            Scheduled::ConnectResult { client, endpoint, .. } => {
                Some((clients[usize::from(client.0)].members[endpoint].0, scenario.cluster.nodes + client.0))
            }
            Scheduled::ConnectionBroken { connection } => {
                let (client, member) = self.world.link_ends(connection);
                Some((member, client))
            }
            _ => self.world.link_of(item),
        }
    }

    fn encoded_size(&mut self, message: &impl Framed) -> u64 {
        let chunks = self.encoder.encode(message).expect("every message is within the limits");
        chunks.iter().map(Bytes::len).sum::<usize>() as u64
    }

    pub fn deliver(&mut self, frame: Frame) {
        self.world.process_item(frame.item);
    }

    pub fn lose(&mut self, frame: Frame) {
        if let Some((from, to)) = self.world.link_of(&frame.item) {
            self.world.network.arrived(from, to);
        }
    }

    /// Submits a write that no history records.
    pub fn submit(&mut self, client: u8, operation: OperationId, payload: Bytes) {
        let deadline = self.now() + self.world.scenario.cluster.client_deadline;
        let (execution_mode, caller) = (ExecutionMode::Write, Default::default());
        let input = ClientInput::Submit { operation, execution_mode, caller, payload, deadline, is_urgent: false };
        self.world.step_client(client, input);
    }

    /// Stops a member for good.
    pub fn crash(&mut self, id: NodeId, is_power_loss: bool) {
        self.world.crash(id, is_power_loss, None);
    }

    pub fn slow_down_disk(&mut self, id: NodeId, by: Span) {
        self.world.processes[usize::from(id.0)].impairment.slow_disk = by;
    }

    pub fn now(&self) -> Time {
        self.world.now()
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.world.resolve(Target::Leader, None)
    }

    /// The counters and the digest so far.
    pub fn outcome(&self) -> &Outcome {
        &self.world.outcome
    }

    /// The bytes used on the fullest disk.
    pub fn disk_bytes(&self) -> u64 {
        self.world.processes.iter().map(|process| process.disk.size()).max().unwrap_or(0)
    }
}
