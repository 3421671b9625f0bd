//! Reads from the sockets that are ready.

use super::{Peers, StreamEvent};
use iosdb_core::{
    Input, NodeId, Time,
    links::{LinkInput, SocketId, is_protocol_message},
    message::PeerMessage,
    wire::{FrameError, Kind},
};
use iosdb_net::{ReadBuffer, StreamError, enqueue_once};
use std::collections::VecDeque;

impl Peers {
    /// Reads from one connection, unless it is still connecting.
    pub(super) fn advance(&mut self, now: Time, number: u64, buffer: &mut ReadBuffer, inputs: &mut VecDeque<Input>) {
        let Some(socket) = self.sockets.get_mut(number) else { return };
        socket.is_ready = false;
        if socket.peer.is_some() || socket.attempt.is_none() {
            return self.read(now, number, buffer, inputs);
        }
        match socket.stream.pipe.finish_connect() {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return self.report_closed(now, number, error.to_string(), inputs),
        }
        // Schedule a flush to send the next message of the TLS handshake.
        enqueue_once(&mut self.unsent, &mut socket.has_unsent, number);
        self.step(now, LinkInput::Connected { socket: SocketId(number) }, inputs);
        self.read(now, number, buffer, inputs);
        if self.sockets.get_mut(number).is_some_and(|socket| !socket.stream.pipe.is_handshaking()) {
            self.step(now, LinkInput::Secured { socket: SocketId(number) }, inputs);
        }
    }

    /// Reads from one connection, up to the byte limit for one loop iteration.
    fn read(&mut self, now: Time, number: u64, buffer: &mut ReadBuffer, inputs: &mut VecDeque<Input>) {
        let Some(socket) = self.sockets.get_mut(number) else { return };
        let mut peer = socket.peer;
        let is_identified = peer.is_some() || self.links.has_hello(SocketId(number));
        let mut received = std::mem::take(&mut self.received);
        let read = socket.stream.read(now, is_identified, buffer, &mut received);
        let read_bytes = socket.stream.last_read_bytes;
        if matches!(
            read,
            Err(StreamError::Frame(FrameError::WrongKind { actual: Kind::Request, .. } | FrameError::Version(_)))
        ) {
            socket.stream.reject();
        }
        if socket.stream.pipe.is_readable() {
            enqueue_once(&mut self.ready, &mut socket.is_ready, number);
        }
        if socket.stream.pipe.queued_bytes() > 0 {
            enqueue_once(&mut self.unsent, &mut socket.has_unsent, number);
        }
        if let Err(error) = &read {
            self.record_tls_failure(now, number, error);
        }
        for event in received.drain(..) {
            match (event, peer) {
                (StreamEvent::Message(message), Some(from)) if is_protocol_message(&message) => {
                    self.pass_to_node(now, from, message, inputs);
                }
                (StreamEvent::Message(message), _) => {
                    self.step(now, LinkInput::Frame { socket: SocketId(number), message }, inputs);
                    peer = self.sockets.get(number).and_then(|socket| socket.peer);
                }
                (StreamEvent::Transferring, Some(peer)) => inputs.push_back(Input::Transferring { peer }),
                (StreamEvent::Transferring, None) => {}
            }
        }
        self.received = received;
        if let Some(peer) = peer {
            let traffic = self.traffic.peer_metrics(peer);
            traffic.received_bytes.inc_by(read_bytes as u64);
            if read.is_err() {
                traffic.failed_reads.inc();
            }
        }
        if let Err(error) = read {
            self.report_closed(now, number, error.to_string(), inputs);
        }
    }

    fn pass_to_node(&mut self, now: Time, from: NodeId, message: PeerMessage, inputs: &mut VecDeque<Input>) {
        if let PeerMessage::HeartbeatAck { view, number, .. } = &message {
            self.traffic.record_heartbeat_ack(now, from, *view, *number);
        }
        inputs.push_back(Input::Peer { from, message });
    }
}
