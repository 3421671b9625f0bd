//! One client connection, and the choice of its protocol.

use super::native::NativeState;
use crate::gateway::{RemoteClient, Scope};
use iosdb_core::{
    Caller, ConnectionId, Time,
    connections::{self, Entry, ProtocolKind},
    wire::MAGIC,
};
use iosdb_net::{NATIVE_ALPN, Pipe, PipeError, TlsError};
use std::{io, net::SocketAddr, time::Duration};

/// A socket that a listener has accepted.
pub(crate) struct Accepted {
    pub(super) pipe: Pipe,
    pub(super) address: SocketAddr,
    pub(super) scope: Scope,
}

/// Backpressure begins above this many bytes of unsent responses: the member stops reading from the client.
const BACKPRESSURE_THRESHOLD: usize = 1 << 20;
/// The kernel aborts a connection if the client reads no data for this long, or responds to no keepalive probe.
const TCP_TIMEOUT: Duration = Duration::from_secs(120);
/// After this long without traffic, TCP keepalive checks whether an HTTP client still exists.
const HTTP_KEEPALIVE: Duration = Duration::from_secs(30);

#[expect(clippy::large_enum_variant, reason = "a box would cost each native request a cache miss")]
pub(super) enum Protocol {
    /// The TLS handshake is under way, or the client has sent nothing yet. Holds the bytes of the first read.
    Unknown(Vec<u8>),
    Native(NativeState),
    /// Any other protocol, such as HTTP/1.1, or HTTP/2 with gRPC. The gateway holds the protocol's state.
    Http {
        /// The gateway takes no more input until the client has read a response.
        is_paused: bool,
    },
    /// Sending the final output, then waiting for the client to close. If this side closed the connection first, data
    /// still in transit from the client would cause a TCP reset, which discards the output.
    Closing {
        /// The sending direction is closed. It is closed only once, because each `shutdown` call raises a poll event,
        /// which would keep the loop busy.
        is_shut_down: bool,
    },
}

pub(super) struct Connection {
    pub(super) pipe: Pipe,
    pub(super) protocol: Protocol,
    pub(super) entry: Entry,
    /// Who the client is: its address, the common name in its verified certificate, and the program name it reports.
    pub(super) caller: Caller,
    /// The head of an HTTP request, or the HTTP/2 preface, has arrived. See
    /// [`crate::gateway::Gateway::has_identified_protocol`].
    pub(super) has_http_head: bool,
    /// The bytes received in a TLS handshake that is not complete. The TLS session may hold all of them.
    pub(super) handshake_bytes: usize,
    /// The client has closed its sending direction, and all its data has been read.
    pub(super) is_at_eof: bool,
    /// Whether the connection is listed in `Clients::readable` or `UnauthenticatedClients::readable`.
    pub(super) is_in_read_queue: bool,
    /// Whether the connection is listed in `Clients::unsent`.
    pub(super) is_in_send_queue: bool,
}

impl Connection {
    pub(super) fn new(now: Time, Accepted { mut pipe, address, scope }: Accepted) -> Self {
        let entry = Entry::new(now, address, scope, pipe.tls().is_some());
        Self {
            pipe,
            protocol: Protocol::Unknown(Vec::new()),
            entry,
            caller: Caller::from_address(address),
            has_http_head: false,
            handshake_bytes: 0,
            is_at_eof: false,
            is_in_read_queue: false,
            is_in_send_queue: false,
        }
    }

    /// Makes the kernel detect a client that is gone.
    pub(super) fn enable_keepalive(&self, id: ConnectionId) -> io::Result<()> {
        self.pipe.keep_alive(match self.protocol {
            // The interval varies by id, so that clients that connected together are not probed at the same time.
            Protocol::Native(_) => Duration::from_secs(60 + id.0 % 50),
            _ => HTTP_KEEPALIVE,
        })?;
        self.pipe.set_timeout(TCP_TIMEOUT)
    }

    /// Lets a client that downloads a snapshot stop reading for as long as a native client may be idle. The kernel's
    /// timeout is lifted, because it also applies to a client that is alive and has no room for more data. Keepalive
    /// probes and failed retransmissions still reveal a client that is gone.
    pub(super) fn allow_pauses(&mut self) -> io::Result<()> {
        if !self.entry.may_pause {
            self.entry.may_pause = true;
            self.pipe.set_timeout(Duration::ZERO)?;
        }
        Ok(())
    }

    /// Chooses the protocol once the first byte has arrived, and returns the bytes read so far. One byte is enough:
    /// every native frame begins with [`MAGIC`], which is not ASCII, and every HTTP request begins with ASCII.
    pub(super) fn detect_protocol(&mut self) -> Result<Option<Vec<u8>>, PipeError> {
        let first_bytes = match &mut self.protocol {
            Protocol::Unknown(first_bytes) if !first_bytes.is_empty() => std::mem::take(first_bytes),
            _ => return Ok(None),
        };
        let tls = self.pipe.tls();
        if let Some(user) = tls.as_ref().and_then(|tls| tls.identity()) {
            let invalid = |error| {
                let reason = format!("the common name in the client's certificate is not a valid user name: {error}");
                PipeError::Tls(TlsError::Other(reason))
            };
            self.caller = self.caller.with_user(&user).map_err(invalid)?;
        }
        let is_native = tls.and_then(|tls| tls.alpn()).map_or(first_bytes[0] == MAGIC, |alpn| alpn == NATIVE_ALPN);
        self.protocol = match is_native && self.entry.listener_scope != Scope::Monitoring {
            true => Protocol::Native(NativeState::default()),
            false => Protocol::Http { is_paused: false },
        };
        Ok(Some(first_bytes))
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.entry.address.ip().to_canonical().is_loopback()
    }

    /// Whether the connection may carry a password. This is false only for a remote connection to the `metrics`
    /// address. Every other listener uses TLS or a loopback address, unless the operator has allowed plaintext with
    /// [`ServerConfig::insecure`](crate::ServerConfig::insecure).
    fn is_confidential(&self) -> bool {
        self.entry.listener_scope != Scope::Monitoring || self.is_loopback()
    }

    pub(super) fn remote(&mut self) -> RemoteClient {
        let has_tls = self.pipe.tls().is_some();
        RemoteClient {
            caller: self.caller.clone(),
            scope: self.entry.scope(),
            has_tls,
            is_confidential: self.is_confidential(),
        }
    }

    /// Whether the member has stopped reading requests until the client reads its responses.
    pub(super) fn has_backpressure(&self) -> bool {
        self.pipe.queued_bytes() > BACKPRESSURE_THRESHOLD || matches!(self.protocol, Protocol::Http { is_paused: true })
    }

    /// Whether there may be data to read, and backpressure does not prevent reading.
    pub(super) fn may_read(&self) -> bool {
        self.pipe.is_readable() && !self.is_at_eof && !self.has_backpressure()
    }
}

impl connections::Connection for Connection {
    fn entry(&self) -> &Entry {
        &self.entry
    }

    fn entry_mut(&mut self) -> &mut Entry {
        &mut self.entry
    }

    fn protocol_kind(&self) -> ProtocolKind {
        match self.protocol {
            Protocol::Unknown(_) => ProtocolKind::Unknown,
            Protocol::Native(_) => ProtocolKind::Native,
            Protocol::Http { .. } => ProtocolKind::Http,
            Protocol::Closing { .. } => ProtocolKind::Closing,
        }
    }

    fn has_sent_request(&self) -> bool {
        if let Protocol::Native(native) = &self.protocol { native.is_identified } else { self.has_http_head }
    }

    fn has_user(&self) -> bool {
        self.caller.borrowed().user().is_some()
    }

    fn handshake_bytes(&self) -> Option<usize> {
        self.pipe.is_handshaking().then_some(self.handshake_bytes)
    }

    fn queued_bytes(&self) -> usize {
        self.pipe.queued_bytes()
    }

    fn held_bytes(&self) -> usize {
        self.pipe.held_bytes() + if let Protocol::Native(native) = &self.protocol { native.memory() } else { 0 }
    }
}
