//! Sends requests without blocking, and counts their responses. Unlike a real client, this neither retries nor paces
//! requests.

use bytes::{Buf, Bytes};
use iosdb_core::{
    Nanos,
    message::{ClientRequest, ClientResponse},
    wire::{Encoder, FrameReader, PayloadArena},
};
use iosdb_gateway::client::{Client, ClientCall};
use iosdb_net::clock::Clock;
use iosdb_store::Reply;
use rustix::net::sockopt::set_socket_linger;
use std::{
    io::{self, ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    task::Poll,
    time::Duration,
};

const TIMEOUT: Nanos = Nanos::secs(10);
/// A response with a longer payload is counted as a success, without being stored or checked for a rejection.
const STORED_PAYLOAD_BYTES_MAX: usize = 512;

pub fn pause(length: Nanos) {
    #[expect(clippy::disallowed_methods, reason = "the sockets and the member are polled")]
    std::thread::sleep(length.into());
}

pub(crate) enum Protocol {
    Native(Box<(FrameReader<ClientResponse>, PayloadArena)>),
    /// The client, and each open call with a flag that is set once the call has received a response.
    Grpc(Box<Client>, Vec<(ClientCall, bool)>),
    Http,
}

struct Link {
    socket: TcpStream,
    protocol: Protocol,
    unsent: Bytes,
    pending_responses: usize,
}

/// Requests in progress. Dropping this resets their connections.
#[derive(Default)]
pub struct Exchange {
    links: Vec<Link>,
    pub received_bytes: usize,
    /// The number of responses that are not rejections.
    pub successes: usize,
    /// The text of the latest rejection.
    pub rejection: Option<String>,
    /// The native responses whose payload has at most `STORED_PAYLOAD_BYTES_MAX` bytes.
    pub responses: Vec<ClientResponse>,
    /// The latest message of a gRPC call.
    pub(crate) last_grpc_message: Bytes,
}

impl Exchange {
    pub(crate) fn connect(
        &mut self,
        address: SocketAddr,
        protocol: Protocol,
        unsent: Bytes,
        pending_responses: usize,
    ) -> io::Result<()> {
        let socket = TcpStream::connect_timeout(&address, TIMEOUT.into())?;
        // Reset the connection on close. Otherwise the many sockets in TIME_WAIT would use up the local ports.
        set_socket_linger(&socket, Some(Duration::ZERO))?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        self.links.push(Link { socket, protocol, unsent, pending_responses });
        Ok(())
    }

    /// Queues requests on the native connection, and discards the earlier responses. `expected_responses` is the number
    /// of responses to wait for.
    pub(crate) fn queue(
        &mut self,
        requests: impl Iterator<Item = ClientRequest>,
        expected_responses: usize,
    ) -> io::Result<()> {
        let mut encoder = Encoder::default();
        let mut bytes = Vec::new();
        for request in requests {
            encoder.encode(&request).map_err(io::Error::other)?.iter().for_each(|chunk| bytes.extend_from_slice(chunk));
        }
        let link = self.links.pop().ok_or(ErrorKind::ConnectionReset)?;
        *self = Self {
            links: vec![Link { unsent: bytes.into(), pending_responses: expected_responses, ..link }],
            ..Self::default()
        };
        Ok(())
    }

    /// Whether each request has received at least the beginning of a response, or has lost its connection.
    pub fn has_all_responses(&self) -> bool {
        self.links.iter().all(|link| link.pending_responses == 0)
    }

    pub fn await_responses(&mut self) -> io::Result<()> {
        let mut clock = Clock::default();
        let start = clock.now();
        while !self.has_all_responses() {
            let waited = clock.now().since(start);
            if waited > TIMEOUT {
                return Err(ErrorKind::TimedOut.into());
            } else if !self.run_iteration() {
                pause(Nanos(waited.0 / 8));
            }
        }
        Ok(())
    }

    /// Reads once from each socket, and writes as much as the socket accepts. Returns whether any bytes were
    /// transferred.
    pub fn run_iteration(&mut self) -> bool {
        let mut links = std::mem::take(&mut self.links);
        let mut transferred = 0;
        let mut buffer = [0; 64 << 10];
        links.retain_mut(|link| {
            let result = self.receive(link, &mut buffer).and_then(|received| Ok(received + link.send()?));
            if let Err(error) = &result {
                self.rejection.get_or_insert_with(|| error.to_string());
            }
            result.map(|bytes| transferred += bytes).is_ok()
        });
        self.links = links;
        transferred > 0
    }

    fn receive(&mut self, link: &mut Link, buffer: &mut [u8]) -> io::Result<usize> {
        let length = match link.socket.read(buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(0),
            result => result?,
        };
        self.received_bytes += length;
        let mut bytes = &buffer[..length];
        let is_first = link.pending_responses > 0;
        let mut count_response = |rejection: Option<String>| {
            link.pending_responses = link.pending_responses.saturating_sub(1);
            self.successes += usize::from(rejection.is_none());
            self.rejection = rejection.or(self.rejection.take());
        };
        match &mut link.protocol {
            Protocol::Native(reader) => {
                while let Some(response) = reader.0.read(&mut bytes, &mut reader.1).map_err(io::Error::other)? {
                    if response.payload_len() > STORED_PAYLOAD_BYTES_MAX {
                        count_response(None);
                    } else if !response.is_announcement() {
                        count_response(rejection_in(&response));
                        self.responses.push(response);
                    }
                }
            }
            Protocol::Grpc(client, calls) => {
                client.receive(bytes);
                client.advance().map_err(io::Error::other)?;
                calls.retain_mut(|(call, has_response)| {
                    while let Poll::Ready(result) = call.poll_encoded() {
                        if !std::mem::replace(has_response, true) {
                            count_response(result.as_ref().err().map(ToString::to_string));
                        }
                        let Ok(Some(message)) = result else { return false };
                        self.last_grpc_message = message;
                    }
                    true
                });
            }
            Protocol::Http if is_first => {
                let text = String::from_utf8_lossy(&bytes[..length.min(STORED_PAYLOAD_BYTES_MAX)]);
                count_response(
                    (!text.starts_with("HTTP/1.1 200")).then(|| text.lines().last().unwrap_or_default().to_owned()),
                );
            }
            Protocol::Http => {}
        }
        Ok(length)
    }
}

impl Link {
    fn send(&mut self) -> io::Result<usize> {
        if let (Protocol::Grpc(client, _), true) = (&mut self.protocol, self.unsent.is_empty()) {
            client.advance().map_err(io::Error::other)?;
            self.unsent = client.take_output();
        }
        if self.unsent.is_empty() {
            return Ok(0);
        }
        match self.socket.write(&self.unsent) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
            result => result.inspect(|sent| self.unsent.advance(*sent)),
        }
    }
}

fn rejection_in(response: &ClientResponse) -> Option<String> {
    match response {
        ClientResponse::Rejected { rejection, .. } => Some(rejection.to_string()),
        ClientResponse::Read { payload, .. } | ClientResponse::Written { payload, .. } => {
            match Reply::decode(payload) {
                Ok(Reply::Rejected(reason)) => Some(reason.to_string()),
                _ => None,
            }
        }
        _ => None,
    }
}
