//! The stages of a connection before it becomes a link, with their timeouts and limits.

use super::{Attempt, Context, DialTarget, LinkEvent, LinkOutput, Links, SocketId};
use crate::{
    ids::NodeId,
    message::Hello,
    time::{Nanos, Time},
};
use alloc::{borrow::ToOwned, boxed::Box, format, string::String, vec::Vec};
use core::{
    cmp::Reverse,
    net::{IpAddr, SocketAddr},
};

/// Maximum number of accepted connections that are not links. When another arrives, the host with the most such
/// connections loses its oldest one. So a flood from one host cannot interrupt the handshake of a member.
pub const UNIDENTIFIED_MAX: usize = 64;
/// The timeout of the TCP handshake, which bounds the supported round-trip time. With a longer timeout, the end of a
/// partition would be noticed late, because the kernel backs off between its retries.
pub(super) const CONNECT_TIMEOUT: Nanos = Nanos::secs(3);
/// The timeout of each later stage of a dialed connection, and of an accepted connection until it becomes a link.
pub(super) const HELLO_TIMEOUT: Nanos = Nanos::secs(5);
/// TCP keepalive probes begin after a link has had no traffic for this long. Such silence is normal between followers.
pub const KEEPALIVE_AFTER: Nanos = Nanos::secs(2);
/// The operating system closes a link if the peer's TCP stack acknowledges nothing for this long.
pub const TCP_TIMEOUT: Nanos = Nanos::secs(5);

pub(super) struct Connection {
    pub(super) state: State,
    /// The address of the other end.
    pub(super) remote: SocketAddr,
    /// Where the other end accepts connections, once it has sent its [hints](super::hints).
    pub(super) listens_on: Option<IpAddr>,
    /// `None` until the other end has sent its handshake. After that, whether it may have a link.
    pub(super) is_admitted: Option<bool>,
    /// Whether the other end has dialed, and has sent its second handshake.
    pub(super) has_follow_up: bool,
    /// The latest `Hello` from the other end.
    pub(super) hello: Option<Box<Hello>>,
}

pub(super) enum State {
    Dialing { attempt: Attempt, stage: DialStage, since: Time },
    Unidentified { since: Time },
    Up { peer: NodeId },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum DialStage {
    Connecting,
    TlsHandshake,
    ExchangingHandshakes,
}

impl Connection {
    fn new(remote: SocketAddr, state: State) -> Self {
        Self { state, remote, listens_on: None, is_admitted: None, has_follow_up: false, hello: None }
    }

    /// The time at which the connection is closed, unless it reaches its next stage.
    pub(super) fn deadline(&self) -> Option<Time> {
        match self.state {
            State::Dialing { stage: DialStage::Connecting, since, .. } => Some(since + CONNECT_TIMEOUT),
            State::Dialing { since, .. } | State::Unidentified { since } => Some(since + HELLO_TIMEOUT),
            State::Up { .. } => None,
        }
    }

    /// The attempt, while this member is dialing.
    pub(super) fn attempt(&self) -> Option<&Attempt> {
        if let State::Dialing { attempt, .. } = &self.state { Some(attempt) } else { None }
    }

    fn timeout_reason(&self) -> &'static str {
        match self.state {
            State::Dialing { stage: DialStage::Connecting, .. } => "no response",
            State::Dialing { stage: DialStage::TlsHandshake, .. } => "the TLS handshake takes too long",
            State::Dialing { .. } => "the port is open, but no member responds",
            _ if self.hello.is_some() => "its member is already connected, or belongs to another cluster",
            _ => "it did not start the handshake in time",
        }
    }
}

impl Links {
    pub(super) fn accept(&mut self, cx: &mut Context<'_>, socket: SocketId, remote: SocketAddr) {
        if let Some(evicted) = self.connection_to_evict() {
            self.close(cx, evicted, "it has not started the handshake, and too many other connections are waiting");
        }
        self.connections.insert(socket, Connection::new(remote, State::Unidentified { since: cx.now }));
    }

    /// The connection that must make way for another one, if [`UNIDENTIFIED_MAX`] is reached.
    fn connection_to_evict(&self) -> Option<SocketId> {
        let unidentified = self.connections.iter().filter_map(|(socket, connection)| match connection.state {
            State::Unidentified { since } => Some((connection.remote.ip(), since, *socket)),
            _ => None,
        });
        let unidentified: Vec<(IpAddr, Time, SocketId)> = unidentified.collect();
        if unidentified.len() < UNIDENTIFIED_MAX {
            return None;
        }
        let count = |host: &IpAddr| unidentified.iter().filter(|(other, ..)| other == host).count();
        let ranks = unidentified.iter().map(|(host, since, socket)| (Reverse(count(host)), *since, *socket));
        ranks.min().map(|(.., socket)| socket)
    }

    pub(super) fn dial_resolved(
        &mut self,
        cx: &mut Context<'_>,
        target: DialTarget,
        name: &str,
        addresses: Result<Vec<SocketAddr>, String>,
    ) {
        if let DialTarget::Search(number) = target {
            return self.search.dial_resolved(cx, number, name, &addresses.unwrap_or_default());
        }
        if self.has_link_for(target) {
            return;
        }
        match addresses.and_then(|addresses| self.dialer.begin_with_resolved(target, name, &addresses)) {
            Ok(attempt) => cx.out.push(LinkOutput::Dial(attempt)),
            Err(error) => self.record_failure(cx, target, cx.now, format!("cannot resolve the name {name}: {error}")),
        }
    }

    pub(super) fn begin_attempt(&mut self, cx: &mut Context<'_>, attempt: Attempt, socket: Result<SocketId, String>) {
        match socket {
            Ok(socket) => {
                let remote = attempt.remote;
                let state = State::Dialing { attempt, stage: DialStage::Connecting, since: cx.now };
                self.connections.insert(socket, Connection::new(remote, state));
            }
            Err(reason) => self.fail_attempt(cx, &attempt, cx.now, &reason),
        }
    }

    /// Moves a dialed connection on to `next_stage`.
    pub(super) fn advance_attempt(&mut self, cx: &mut Context<'_>, socket: SocketId, next_stage: DialStage) {
        if let Err(reason) = self.check_attempt_is_needed(socket) {
            return self.close(cx, socket, &reason);
        }
        if let Some(Connection { state: State::Dialing { stage, since, .. }, .. }) = self.connections.get_mut(&socket)
            && *stage < next_stage
        {
            *stage = next_stage;
            *since = cx.now;
            if next_stage == DialStage::ExchangingHandshakes {
                self.pending.add_greeting(socket);
            }
        }
    }

    /// Fails if `socket` is being dialed to a peer that has a link by now.
    pub(super) fn check_attempt_is_needed(&self, socket: SocketId) -> Result<(), String> {
        match self.connections.get(&socket).and_then(Connection::attempt) {
            Some(attempt) if self.has_link_for(attempt.target) => {
                Err("the peer has connected to this member in the meantime".to_owned())
            }
            _ => Ok(()),
        }
    }

    pub(super) fn close_expired(&mut self, cx: &mut Context<'_>) {
        let has_expired = |connection: &Connection| connection.deadline().is_some_and(|deadline| deadline <= cx.now);
        let expired = self.connections.iter().filter(|(_, connection)| has_expired(connection));
        let expired: Vec<SocketId> = expired.map(|(socket, _)| *socket).collect();
        for socket in expired {
            let connection = self.connection(socket);
            let reason = connection.timeout_reason();
            if let State::Dialing { attempt, stage: DialStage::Connecting, since } = &connection.state {
                // Nothing has responded, so the wait counts as part of the pause before the next attempt.
                let attempt = attempt.clone();
                let began_at = *since;
                self.remove(cx, socket);
                self.fail_attempt(cx, &attempt, began_at, reason);
            } else {
                self.close(cx, socket, reason);
            }
        }
    }

    /// Schedules the next attempt, with a pause that begins at `pause_from`.
    pub(super) fn fail_attempt(&mut self, cx: &mut Context<'_>, attempt: &Attempt, pause_from: Time, reason: &str) {
        self.record_failure(cx, attempt.target, pause_from, format!("{}: {reason}", attempt.remote));
    }

    fn record_failure(&mut self, cx: &mut Context<'_>, target: DialTarget, pause_from: Time, reason: String) {
        if let DialTarget::Search(number) = target {
            return self.search.end_attempt(cx.now, number);
        }
        if self.has_link_for(target) {
            return;
        }
        self.dialer.end_attempt(cx.now, target, pause_from);
        if let DialTarget::Member(peer) = target {
            cx.report(LinkEvent::DialFailed { peer, reason: self.dialer.add_failure(target, reason) });
        }
    }

    fn has_link_for(&self, target: DialTarget) -> bool {
        target.member().is_some_and(|peer| self.links.contains_key(&peer))
    }
}
