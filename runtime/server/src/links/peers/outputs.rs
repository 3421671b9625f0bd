//! Performs the outputs of the links, and turns their events into log lines and metrics.

use super::Peers;
use iosdb_core::{
    Input, NodeId, Time,
    links::{KEEPALIVE_AFTER, LinkEvent, LinkOutput, SocketId, TCP_TIMEOUT},
    message::PeerMessage,
};
use iosdb_net::enqueue_once;
use std::collections::VecDeque;

const IS_OPEN: &str = "the links name only open sockets";

impl Peers {
    pub(super) fn perform(&mut self, now: Time, outputs: Vec<LinkOutput>, inputs: &mut VecDeque<Input>) {
        for output in outputs {
            match output {
                LinkOutput::Resolve { target, name } => self.resolver.start(target, &name),
                LinkOutput::Dial(attempt) => self.attempts.push(attempt),
                LinkOutput::Send { socket: SocketId(number), message } => {
                    let socket = self.sockets.get_mut(number).expect(IS_OPEN);
                    socket.stream.push_message(&message);
                    enqueue_once(&mut self.unsent, &mut socket.has_unsent, number);
                }
                LinkOutput::Flush { socket } => {
                    let socket = self.sockets.get_mut(socket.0).expect(IS_OPEN);
                    if let Err(error) = socket.stream.pipe.flush() {
                        tracing::debug!(remote = %socket.remote, %error, "cannot send the last message to a peer");
                    }
                }
                LinkOutput::Close { socket } => _ = self.sockets.remove(socket.0),
                LinkOutput::Up { socket, peer } => self.set_up_link(now, socket, peer),
                LinkOutput::Node(input) => {
                    if let Input::Peer { from, message: PeerMessage::Hello(_) } = &input {
                        self.reachability.record_hello(now, *from);
                    }
                    inputs.push_back(input);
                }
                LinkOutput::Event(event) => self.record_event(now, event),
            }
        }
        self.lower_deadline();
    }

    fn set_up_link(&mut self, now: Time, socket: SocketId, peer: NodeId) {
        let socket = self.sockets.get_mut(socket.0).expect(IS_OPEN);
        socket.peer = Some(peer);
        let pipe = &socket.stream.pipe;
        if let Err(error) = pipe.keep_alive(KEEPALIVE_AFTER.into()).and_then(|()| pipe.set_timeout(TCP_TIMEOUT.into()))
            && let Some(suppressed) = self.setup_failure_log.record(now)
        {
            tracing::warn!(%peer, %error, suppressed, "cannot set the timeouts of a link");
        }
        tracing::debug!(%peer, "link up");
        self.reachability.record_failure(now, peer, "the member responds, but has not completed the handshake");
    }

    fn record_event(&mut self, now: Time, event: LinkEvent) {
        match event {
            LinkEvent::DialFailed { peer, reason } => {
                tracing::debug!(%peer, why = reason, "failed to connect");
                self.traffic.peer_metrics(peer).failures.inc();
                self.reachability.record_failure(now, peer, &reason);
            }
            LinkEvent::Down { peer, reason } => {
                tracing::debug!(%peer, why = reason, "link down");
                self.traffic.peer_metrics(peer).disconnects.inc();
                self.reachability.record_failure(now, peer, &reason);
            }
            LinkEvent::UnidentifiedClosed { reason } => {
                if let Some(suppressed) = self.unidentified_close_log.record(now) {
                    tracing::warn!(why = reason, suppressed, "closed a connection to the peer port");
                }
            }
            LinkEvent::CertificateRejected { remote, reason } => self.log_rejection(now, remote, &reason),
            LinkEvent::NewcomerRejected { peer, remote, reason } => {
                if let Some(suppressed) = self.rejection_log.record(now) {
                    tracing::warn!(
                        %peer,
                        address = %remote,
                        why = %reason,
                        suppressed,
                        "rejected a second process of a connected member"
                    );
                }
            }
        }
    }
}
