//! The sources of events that a member's [`Poll`] waits for, and the tokens that identify them.

use iosdb_core::ConnectionId;
use mio::{Events, Poll, Token};
use std::{io, time::Duration};

/// What a poll token stands for. Connections are numbered by slab keys, which are never reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EventSource {
    /// Another thread woke the poll.
    Waker,
    Timer,
    PeerListener,
    /// Any of the listeners for client connections.
    ClientListener,
    Peer(u64),
    Client(ConnectionId),
}

impl EventSource {
    pub(crate) fn token(self) -> Token {
        Token(match self {
            EventSource::Waker => 0,
            EventSource::Timer => 1,
            EventSource::PeerListener => 2,
            EventSource::ClientListener => 3,
            EventSource::Peer(number) => 4 + 2 * number as usize,
            EventSource::Client(ConnectionId(number)) => 5 + 2 * number as usize,
        })
    }

    pub(crate) fn from_token(token: Token) -> Self {
        match token.0 as u64 {
            0 => EventSource::Waker,
            1 => EventSource::Timer,
            2 => EventSource::PeerListener,
            3 => EventSource::ClientListener,
            even if even % 2 == 0 => EventSource::Peer((even - 4) / 2),
            odd => EventSource::Client(ConnectionId((odd - 5) / 2)),
        }
    }
}

/// Waits for events. Returns with no events if interrupted by a signal.
pub(crate) fn poll(poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
    match poll.poll(events, timeout) {
        Err(error) if error.kind() == io::ErrorKind::Interrupted => {
            events.clear();
            Ok(())
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_sources_are_inverse() {
        let connections =
            [0, 1, 2, 1 << 40].map(|number| [EventSource::Peer(number), EventSource::Client(ConnectionId(number))]);
        let others = [EventSource::Waker, EventSource::Timer, EventSource::PeerListener, EventSource::ClientListener];
        for source in others.into_iter().chain(connections.concat()) {
            assert_eq!(EventSource::from_token(source.token()), source);
        }
    }
}
