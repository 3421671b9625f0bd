//! A client connection. Its first bytes determine whether it speaks HTTP/2 or HTTP/1.1.

use crate::{
    browsers::HttpRules,
    exchange::MONITORING_BODY_MAX,
    http1::Http1Connection,
    http2::{Http2Connection, MONITORING_STREAMS_MAX},
    ids::CallId,
    limits::{Limits, STREAMS_MAX},
    transport::{CloseReason, Event, Protocol, RECEIVE_TIMEOUT},
};
use bytes::BytesMut;
pub use iosdb_core::connections::Scope;
use iosdb_core::{Caller, Nanos, Time, fair::Tenant};
use std::{collections::BTreeSet, rc::Rc};

/// The first bytes of a connection that speaks HTTP/2. No HTTP/1.1 method begins with them.
const HTTP2_PREFIX: &[u8] = b"PRI";
/// The preface that an HTTP/2 client sends before its first frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A connection whose protocol is detected from its first bytes.
pub(crate) struct Connection {
    pub scope: Scope,
    /// The client's address and user name, and the `User-Agent` of its last request.
    pub caller: Caller,
    /// The caller of the last request that had a token or a password. This field is only for display in lists of
    /// connections, and grants no permissions.
    pub last_login: Option<Caller>,
    /// Whether any request has had a valid token or password. This lifts the limits for unauthenticated clients, but
    /// grants no permissions.
    pub has_had_user: bool,
    /// The calls that verify a caller's credentials, and that began while the connection was unauthenticated.
    pub auth_checks: BTreeSet<CallId>,
    /// Whether the connection may carry a password, for example because it uses TLS or loopback.
    pub is_confidential: bool,
    /// Whether a call on this connection has begun to download a snapshot. The flag outlives the call, whose last
    /// messages may still wait for the client.
    pub has_download: bool,
    /// Bytes in the connection's buffers after the last iteration of the gateway.
    pub memory: usize,
    /// Whether the connection is queued for [`Protocol::convert_messages`].
    pub waits_for_conversion: bool,
    /// Whether the connection is queued for [`Connection::advance`].
    pub waits_to_advance: bool,
    /// Time of the first [`Connection::advance`].
    opened_at: Option<Time>,
    /// The rules for HTTP requests. Changing this field has an effect only before the protocol is detected.
    pub http_rules: Rc<HttpRules>,
    output_bytes_max: usize,
    message_bytes_max: usize,
    streams_max: u32,
    stall_timeout: Nanos,
    /// Bytes that were received before the protocol was known.
    first_bytes: BytesMut,
    has_input_ended: bool,
    protocol: Option<Box<dyn Protocol>>,
}

impl Connection {
    pub fn new(http_rules: Rc<HttpRules>, limits: &Limits) -> Self {
        Self {
            scope: Scope::Full,
            caller: Caller::ANONYMOUS,
            last_login: None,
            has_had_user: false,
            auth_checks: BTreeSet::new(),
            is_confidential: false,
            has_download: false,
            memory: 0,
            waits_for_conversion: false,
            waits_to_advance: false,
            opened_at: None,
            http_rules,
            output_bytes_max: limits.output_bytes_max,
            message_bytes_max: limits.message_bytes_max,
            streams_max: limits.streams_max.min(STREAMS_MAX),
            stall_timeout: limits.stall_timeout,
            first_bytes: BytesMut::new(),
            has_input_ended: false,
            protocol: None,
        }
    }

    /// Whether the client has not yet authenticated as a user, with either a certificate or a request.
    pub fn has_no_user(&self) -> bool {
        !self.has_had_user && self.caller.borrowed().user().is_none()
    }

    /// Whether the limits for unauthenticated clients apply.
    pub fn is_unauthenticated(&self, is_auth_enabled: bool) -> bool {
        self.scope == Scope::Monitoring || is_auth_enabled && self.has_no_user()
    }

    /// The tenant that is charged for work whose caller is not known yet.
    pub fn tenant(&self) -> Tenant {
        self.last_login.as_ref().unwrap_or(&self.caller).borrowed().tenant()
    }

    /// Received bytes that have not been parsed yet.
    pub fn unread_bytes(&self) -> usize {
        self.protocol().map_or(self.first_bytes.len(), |protocol| protocol.pipe().unread_bytes())
    }

    /// The protocol, once it is known.
    pub fn protocol(&self) -> Option<&dyn Protocol> {
        self.protocol.as_deref()
    }

    pub fn protocol_mut(&mut self) -> Option<&mut (dyn Protocol + 'static)> {
        self.protocol.as_deref_mut()
    }

    /// Buffers received bytes for the next [`Connection::advance`].
    pub fn receive(&mut self, bytes: &[u8]) {
        match &mut self.protocol {
            Some(protocol) => protocol.receive(bytes),
            None => self.first_bytes.extend_from_slice(bytes),
        }
    }

    /// Records that the client has half-closed the connection.
    pub fn end_of_input(&mut self) {
        self.has_input_ended = true;
        if let Some(protocol) = &mut self.protocol {
            protocol.end_of_input();
        }
    }

    /// Whether the client has begun to send the HTTP/2 preface, and has received no response yet.
    pub fn has_pending_http2_preface(&self) -> bool {
        self.first_bytes.starts_with(HTTP2_PREFIX)
    }

    /// Makes all possible progress without blocking.
    pub fn advance(&mut self, now: Time, events: &mut Vec<Event>) -> Result<(), CloseReason> {
        let opened_at = *self.opened_at.get_or_insert(now);
        if self.protocol.is_none() {
            self.protocol =
                self.detect_protocol(opened_at).inspect(|protocol| protocol.pipe().limit_output(self.output_bytes_max));
        }
        match &mut self.protocol {
            Some(protocol) => {
                protocol.advance(now, events)?;
                let Some(upgraded) = protocol.take_upgrade() else { return Ok(()) };
                *protocol = upgraded;
                protocol.advance(now, events)
            }
            None if self.has_input_ended => Err("closed by the client".to_owned()),
            None => Ok(()),
        }
    }

    /// Detects the protocol, once enough bytes have arrived.
    fn detect_protocol(&mut self, opened_at: Time) -> Option<Box<dyn Protocol>> {
        // The buffers of `h2` are large, so they are allocated only once the preface is complete.
        if self.first_bytes.len() < PREFACE.len() && PREFACE.starts_with(&self.first_bytes) {
            return None;
        }
        let message_max = self.message_bytes_max;
        let (body_max, streams_max) = match self.scope {
            Scope::Monitoring => (MONITORING_BODY_MAX, MONITORING_STREAMS_MAX),
            // A JSON body may be 1.5 times as large as a message: base64 alone makes a message a third larger.
            Scope::Full | Scope::OverLimit => (message_max / 2 * 3, self.streams_max),
        };
        let mut protocol: Box<dyn Protocol> = if self.first_bytes.starts_with(HTTP2_PREFIX) {
            let http_rules = self.http_rules.clone();
            Box::new(Http2Connection::new(
                opened_at,
                http_rules,
                body_max,
                message_max,
                streams_max,
                self.stall_timeout,
            ))
        } else {
            Box::new(Http1Connection::new(opened_at, self.http_rules.clone(), body_max))
        };
        protocol.receive(&std::mem::take(&mut self.first_bytes));
        if self.has_input_ended {
            protocol.end_of_input();
        }
        Some(protocol)
    }

    /// When the connection times out if the client stays inactive.
    pub fn deadline(&self) -> Option<Time> {
        match &self.protocol {
            Some(protocol) => protocol.deadline(),
            None => self.opened_at.map(|opened_at| opened_at + RECEIVE_TIMEOUT),
        }
    }
}
