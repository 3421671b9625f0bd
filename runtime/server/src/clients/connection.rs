//! One client connection, and the choice of its protocol.

use super::native::NativeState;
use crate::gateway::{RemoteClient, Scope};
use iosdb_core::{Caller, Time, wire::MAGIC};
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
    pub(super) address: SocketAddr,
    /// Who the client is: its address, the common name in its verified certificate, and the program name it reports.
    pub(super) caller: Caller,
    /// Which requests are allowed at the listener that accepted the connection.
    pub(super) listener_scope: Scope,
    /// The connection was accepted although the connection limit, or its listener's share of that limit, was reached.
    pub(super) is_over_limit: bool,
    /// The head of an HTTP request, or the HTTP/2 preface, has arrived. See
    /// [`crate::gateway::Gateway::has_identified_protocol`].
    pub(super) has_http_head: bool,
    /// The client downloads a snapshot, so it [may stop reading](Connection::allow_pauses) for long.
    pub(super) may_pause: bool,
    /// The connection's first request must arrive by this time.
    pub(super) identify_deadline: Time,
    /// The bytes received in a TLS handshake that is not complete. The TLS session may hold all of them.
    pub(super) handshake_bytes: usize,
    pub(super) opened_at: Time,
    /// When a request or a response last made progress.
    pub(super) active_at: Time,
    /// The client has closed its sending direction, and all its data has been read.
    pub(super) is_at_eof: bool,
    /// Whether the connection is listed in `Clients::readable` or `UnauthenticatedClients::readable`.
    pub(super) is_in_read_queue: bool,
    /// Whether the connection is listed in `Clients::unsent`.
    pub(super) is_in_send_queue: bool,
    /// The bytes charged to the memory budget for this connection.
    pub(super) charged_bytes: usize,
    /// How many of `charged_bytes` also count toward the memory limit for connections that have sent no complete
    /// request yet.
    pub(super) charged_unidentified_bytes: usize,
}

impl Connection {
    pub(super) fn new(pipe: Pipe, address: SocketAddr, listener_scope: Scope, now: Time) -> Self {
        Self {
            pipe,
            protocol: Protocol::Unknown(Vec::new()),
            address,
            caller: Caller::from_address(address),
            listener_scope,
            is_over_limit: false,
            has_http_head: false,
            may_pause: false,
            identify_deadline: now,
            handshake_bytes: 0,
            opened_at: now,
            active_at: now,
            is_at_eof: false,
            is_in_read_queue: false,
            is_in_send_queue: false,
            charged_bytes: 0,
            charged_unidentified_bytes: 0,
        }
    }

    /// Lets a client that downloads a snapshot stop reading for as long as a native client may be idle. The kernel's
    /// timeout is lifted, because it also applies to a client that is alive and has no room for more data. Keepalive
    /// probes and failed retransmissions still reveal a client that is gone.
    pub(super) fn allow_pauses(&mut self) -> io::Result<()> {
        if !self.may_pause {
            self.may_pause = true;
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
        self.protocol = match is_native && self.listener_scope != Scope::Monitoring {
            true => Protocol::Native(NativeState::default()),
            false => Protocol::Http { is_paused: false },
        };
        Ok(Some(first_bytes))
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.address.ip().to_canonical().is_loopback()
    }

    /// Whether the connection may carry a password. This is false only for a remote connection to the `metrics`
    /// address. Every other listener uses TLS or a loopback address, unless the operator has allowed plaintext with
    /// [`ServerConfig::insecure`](crate::ServerConfig::insecure).
    fn is_confidential(&self) -> bool {
        self.listener_scope != Scope::Monitoring || self.is_loopback()
    }

    pub(super) fn remote(&mut self) -> RemoteClient {
        let has_tls = self.pipe.tls().is_some();
        RemoteClient {
            caller: self.caller.clone(),
            scope: self.scope(),
            has_tls,
            is_confidential: self.is_confidential(),
        }
    }

    /// Which requests the client may currently make.
    pub(super) fn scope(&self) -> Scope {
        if self.is_over_limit && self.listener_scope == Scope::Full { Scope::OverLimit } else { self.listener_scope }
    }

    /// Whether the client has sent a native request or the head of an HTTP request. An over-limit connection never
    /// counts as identified.
    pub(super) fn is_identified(&self) -> bool {
        match &self.protocol {
            Protocol::Unknown(_) => false,
            Protocol::Native(native) => native.is_identified,
            Protocol::Http { .. } => self.has_http_head && !self.is_over_limit,
            Protocol::Closing { .. } => !self.is_over_limit,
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

    /// Bytes of unsent responses and of an incomplete native request. The gateway counts its own buffers.
    pub(super) fn memory(&self) -> usize {
        self.pipe.held_bytes() + if let Protocol::Native(native) = &self.protocol { native.memory() } else { 0 }
    }
}
