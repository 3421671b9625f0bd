//! Opens sockets: accepts them, and dials the addresses that the links have chosen.

use super::{PeerStream, Peers, Socket};
use crate::source::EventSource;
use iosdb_core::{
    Input, Time,
    links::{Attempt, LinkInput, SocketId},
};
use iosdb_net::{Pipe, names::Lookup};
use mio::{Registry, net::TcpStream};
use std::{collections::VecDeque, io, net::SocketAddr};

impl Peers {
    pub(super) fn accept(&mut self, now: Time, registry: &Registry, inputs: &mut VecDeque<Input>) {
        for (pipe, address) in self.listener.accept(now) {
            match self.register_socket(pipe, address, None, registry) {
                Ok(socket) => self.step(now, LinkInput::Accepted { socket, remote: address }, inputs),
                Err(error) => {
                    if let Some(suppressed) = self.setup_failure_log.record(now) {
                        tracing::warn!(%address, %error, suppressed, "could not set up a connection to the peer port");
                    }
                }
            }
        }
    }

    /// Passes the results of finished lookups to the links.
    pub(super) fn dial_resolved(&mut self, now: Time, registry: &Registry, inputs: &mut VecDeque<Input>) {
        while let Some(Lookup { name, requesters, addresses }) = self.resolver.next_result() {
            let addresses = addresses.map_err(|error| error.to_string());
            for target in requesters {
                self.step(
                    now,
                    LinkInput::Resolved { target, name: name.clone(), addresses: addresses.clone() },
                    inputs,
                );
            }
            self.open_sockets(now, registry, inputs);
        }
    }

    /// Opens a socket for each attempt that the links have begun.
    pub(super) fn open_sockets(&mut self, now: Time, registry: &Registry, inputs: &mut VecDeque<Input>) {
        for attempt in std::mem::take(&mut self.attempts) {
            let socket = self.connect(&attempt, registry).map_err(|error| error.to_string());
            self.step(now, LinkInput::Dialed { attempt, socket }, inputs);
        }
    }

    fn connect(&mut self, attempt: &Attempt, registry: &Registry) -> io::Result<SocketId> {
        let Attempt { peer, remote, .. } = attempt;
        let first_hop = self.detours.get(remote).unwrap_or(remote);
        let mut pipe = Pipe::new(TcpStream::connect(*first_hop)?);
        if let Some(certificates) = self.listener.certificates()
            && certificates.dials_with_tls(&peer.address, peer.is_https == Some(true))
        {
            pipe = pipe.with_tls(certificates.session_to(&peer.address)?);
        }
        self.register_socket(pipe, *remote, Some(attempt.clone()), registry)
    }

    fn register_socket(
        &mut self,
        pipe: Pipe,
        remote: SocketAddr,
        attempt: Option<Attempt>,
        registry: &Registry,
    ) -> io::Result<SocketId> {
        let mut stream = PeerStream::new(pipe, &self.options);
        stream.pipe.register(registry, EventSource::Peer(self.sockets.next_key()).token())?;
        let socket = Socket { stream, remote, attempt, peer: None, is_ready: false, has_unsent: false };
        Ok(SocketId(self.sockets.insert(socket)))
    }
}
