//! A connection of a client. Its first bytes tell whether it speaks HTTP/2 or HTTP/1.1.

use crate::{
    browsers::Names,
    http1, http2,
    transport::{Closed, Event, Protocol, RECEIVE_TIMEOUT},
};
use bytes::BytesMut;
use iosdb_core::{Caller, Time};
use std::rc::Rc;

/// The first bytes of a connection that speaks HTTP/2. No method of HTTP/1.1 begins with them.
const HTTP2: &[u8] = b"PRI";
/// All bytes that such a client sends before its first frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The requests that a connection may make. Health checks and metrics are in every scope.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    Full,
    /// It is above the limit on connections. Other requests are refused as overloaded.
    Surplus,
    /// Its address is only for monitoring. Other requests are forbidden.
    Monitoring,
}

/// A connection whose first bytes choose its protocol.
pub(crate) struct Connection {
    pub scope: Scope,
    /// Its address and user, and the program that its last request has named.
    pub caller: Caller,
    /// Bytes in its buffers after the last turn.
    pub memory: usize,
    /// When it was first looked at.
    since: Option<Time>,
    names: Rc<Names>,
    /// Received bytes until the protocol is known.
    first: BytesMut,
    has_ended: bool,
    protocol: Option<Box<dyn Protocol>>,
}

impl Connection {
    pub fn new(names: Rc<Names>) -> Self {
        Self {
            scope: Scope::Full,
            caller: Caller::ANONYMOUS,
            memory: 0,
            since: None,
            names,
            first: BytesMut::new(),
            has_ended: false,
            protocol: None,
        }
    }

    /// The protocol, once it is known.
    pub fn protocol(&self) -> Option<&dyn Protocol> {
        self.protocol.as_deref()
    }

    /// As [`Connection::protocol`], to change its state.
    pub fn protocol_mut(&mut self) -> Option<&mut (dyn Protocol + 'static)> {
        self.protocol.as_deref_mut()
    }

    /// Takes received bytes, for the next [`Connection::advance`].
    pub fn receive(&mut self, bytes: &[u8]) {
        match &mut self.protocol {
            Some(protocol) => protocol.receive(bytes),
            None => self.first.extend_from_slice(bytes),
        }
    }

    /// The client sends nothing more.
    pub fn end_of_input(&mut self) {
        self.has_ended = true;
        if let Some(protocol) = &mut self.protocol {
            protocol.end_of_input();
        }
    }

    /// Does everything that can be done now.
    pub fn advance(&mut self, now: Time, events: &mut Vec<Event>) -> Result<(), Closed> {
        let since = *self.since.get_or_insert(now);
        if self.protocol.is_none() {
            self.protocol = self.choose(since);
        }
        match &mut self.protocol {
            Some(protocol) => protocol.advance(now, events),
            None if self.has_ended => Err("closed by the client".to_owned()),
            None => Ok(()),
        }
    }

    /// The protocol that the first bytes belong to, if there are enough.
    fn choose(&mut self, since: Time) -> Option<Box<dyn Protocol>> {
        // The buffers of `h2` are large, so a client that stops within the preface gets none.
        if self.first.len() < PREFACE.len() && PREFACE.starts_with(&self.first) {
            return None;
        }
        let mut protocol: Box<dyn Protocol> = if self.first.starts_with(HTTP2) {
            Box::new(http2::Connection::new(since, self.names.clone()))
        } else {
            Box::new(http1::Connection::new(since, self.names.clone()))
        };
        protocol.receive(&std::mem::take(&mut self.first));
        if self.has_ended {
            protocol.end_of_input();
        }
        Some(protocol)
    }

    /// When to close the connection if the client does nothing more.
    pub fn deadline(&self) -> Option<Time> {
        match &self.protocol {
            Some(protocol) => protocol.deadline(),
            None => self.since.map(|since| since + RECEIVE_TIMEOUT),
        }
    }
}
