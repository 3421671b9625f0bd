//! The bulk queue of a link with a finite bandwidth. The queue carries large messages, which control messages may
//! overtake. It uses the real [`Outbox`], which cuts messages into chunks and waits for acknowledgements (acks).
//!
//! A message enters the network when its last chunk is sent; the usual faults then apply. Chunks and acks are never
//! lost, because TCP retransmits them: they wait while their link is cut or their receiver does not read. A new
//! connection has a new outbox, and everything in the old one is lost.

use super::{World, event_queue::SchedulingClass, network::MessageKey, resources::message_bytes, scheduled::Scheduled};
use crate::oracles::Kind;
use iosdb_core::{
    Input, NodeId, Options, Time,
    message::PeerMessage,
    wire::{ChunkAck, Outbox},
};
use std::rc::Rc;

/// One direction of a connection between members.
#[derive(Debug)]
pub(super) struct BulkQueue {
    outbox: Outbox<Rc<(MessageKey, PeerMessage)>>,
    /// Counts the resets of the queue, so that signals from an earlier connection are ignored.
    connection: u32,
}

impl BulkQueue {
    pub(super) fn new(options: &Options) -> Self {
        Self { outbox: Outbox::new(options), connection: 0 }
    }
}

/// A chunk or an ack in transit. The arrival of a chunk is simulated only if the chunk requests an ack, or announces
/// that the link has a backlog of bulk data.
#[derive(Clone, Copy, Debug)]
pub struct BulkQueueSignal {
    /// The sender and the receiver of the bulk data.
    pub direction: (NodeId, NodeId),
    connection: u32,
    kind: SignalKind,
}

#[derive(Clone, Copy, Debug)]
enum SignalKind {
    Chunk { wants_ack: bool, has_backlog: bool },
    Ack(ChunkAck),
}

impl BulkQueueSignal {
    /// The sender and the receiver of the signal. An ack travels in the opposite direction to the bulk data.
    fn link(self) -> (NodeId, NodeId) {
        match self.kind {
            SignalKind::Chunk { .. } => self.direction,
            SignalKind::Ack(_) => (self.direction.1, self.direction.0),
        }
    }
}

impl World {
    fn bulk_queue(&mut self, (from, to): (NodeId, NodeId)) -> &mut BulkQueue {
        &mut self.resources.bulk_queues[usize::from(from.0) * self.processes.len() + usize::from(to.0)]
    }

    /// Empties the queue when a member's connection to a peer closes or a new one opens.
    pub(super) fn reset_bulk_queue(&mut self, from: NodeId, to: NodeId) {
        if self.resources.has_limits {
            let outbox = Outbox::new(&self.scenario.cluster.options);
            let queue = self.bulk_queue((from, to));
            *queue = BulkQueue { outbox, connection: queue.connection + 1 };
        }
    }

    /// Queues a bulk message. It is lost if there is no connection or if the outbox is full.
    pub(super) fn send_bulk(&mut self, from: NodeId, to: NodeId, key: MessageKey, message: PeerMessage) {
        let bytes = message_bytes(&message) as usize;
        let buffer_bytes = self.scenario.network.buffer;
        let is_connected = self.processes[usize::from(from.0)].links[usize::from(to.0)].is_some();
        let outbox = &mut self.bulk_queue((from, to)).outbox;
        let queued = outbox.queued_bytes() as u64;
        if is_connected && queued <= buffer_bytes && outbox.push(Rc::new((key, message)), bytes) {
            return self.release_chunks((from, to));
        }
        if is_connected {
            self.record_overflow((from.0, to.0), queued, buffer_bytes);
        }
        self.emit(Kind::LinkDisturbed { from, to, until: self.queue.now() });
    }

    /// Sends all chunks that the queue's outbox allows to be sent now.
    fn release_chunks(&mut self, direction: (NodeId, NodeId)) {
        let now = self.now();
        let connection = self.bulk_queue(direction).connection;
        while let Some(chunk) = self.bulk_queue(direction).outbox.next(now) {
            let wants_ack = chunk.wants_ack;
            let has_backlog = chunk.has_backlog;
            let departs_at =
                self.reserve_link_time((direction.0.0, direction.1.0), (chunk.head().len() + chunk.range.len()) as u64);
            if let Some(frame) = chunk.frame.filter(|_| chunk.is_last) {
                let (key, message) = Rc::unwrap_or_clone(frame);
                self.schedule_arrivals(Some(departs_at), direction, key, message);
            }
            if wants_ack || has_backlog {
                self.send_signal(
                    departs_at,
                    BulkQueueSignal { direction, connection, kind: SignalKind::Chunk { wants_ack, has_backlog } },
                );
            }
        }
    }

    fn send_signal(&mut self, departs_at: Time, signal: BulkQueueSignal) {
        let (from, to) = signal.link();
        let arrives_at = departs_at + self.network.notification_delay(from.0, to.0, departs_at.0);
        self.queue.put(arrives_at, SchedulingClass::Ready, Scheduled::BulkQueueSignal(signal));
    }

    /// Handles the arrival of a chunk or an ack.
    pub(super) fn on_bulk_queue_signal(&mut self, signal: BulkQueueSignal) {
        if self.bulk_queue(signal.direction).connection != signal.connection {
            return;
        }
        let now = self.now();
        let (peer, id) = signal.link();
        let process = &self.processes[usize::from(id.0)];
        let is_cut = self.network.is_blocked(peer.0, id.0) || self.network.is_clogged(peer.0, id.0);
        if is_cut || process.paused || !process.is_running() {
            let retry_at = now + self.scenario.cluster.options.heartbeat;
            self.emit(Kind::LinkDisturbed { from: signal.direction.0, to: signal.direction.1, until: retry_at });
            self.queue.put(retry_at, SchedulingClass::Ready, Scheduled::BulkQueueSignal(signal));
            return;
        }
        let is_transferring = match signal.kind {
            SignalKind::Chunk { wants_ack, has_backlog } => {
                if wants_ack {
                    let ack = ChunkAck::new(now);
                    let departs_at = self.reserve_link_time((id.0, peer.0), ack.bytes().len() as u64);
                    self.send_signal(departs_at, BulkQueueSignal { kind: SignalKind::Ack(ack), ..signal });
                }
                has_backlog
            }
            SignalKind::Ack(ack) => {
                let is_transferring = self.bulk_queue(signal.direction).outbox.on_ack(now, ack);
                self.release_chunks(signal.direction);
                is_transferring
            }
        };
        if is_transferring {
            self.emit(Kind::BulkChunkTransferred(id));
            self.step_node(id, Input::Transferring { peer }, None);
        }
    }
}
