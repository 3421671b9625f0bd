//! TCP connections to peers and clients, and the event sources of the poll.

pub(crate) mod clients;
mod connection;
pub(crate) mod deadlines;
mod memory_budget;
mod peer_stream;
pub(crate) mod peers;
mod reachability;

use mio::Token;

/// What a poll token stands for. The numbers are slab keys, so they are never reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    /// Not a connection: another thread woke the poll.
    Waker,
    /// Not a connection: the timer has fired.
    Timer,
    PeerListener,
    ClientListener,
    /// Connections over HTTP, by either of two listening sockets.
    WebListener,
    Peer(u64),
    Client(u64),
    Web(u64),
}

impl Source {
    pub(crate) fn token(self) -> Token {
        Token(match self {
            Source::Waker => 0,
            Source::Timer => 1,
            Source::PeerListener => 2,
            Source::ClientListener => 3,
            Source::WebListener => 4,
            Source::Peer(number) => 5 + 3 * number as usize,
            Source::Client(number) => 6 + 3 * number as usize,
            Source::Web(number) => 7 + 3 * number as usize,
        })
    }

    pub(crate) fn of(token: Token) -> Self {
        let number = token.0.saturating_sub(5) as u64 / 3;
        match token.0 {
            0 => Source::Waker,
            1 => Source::Timer,
            2 => Source::PeerListener,
            3 => Source::ClientListener,
            4 => Source::WebListener,
            other => match (other - 5) % 3 {
                0 => Source::Peer(number),
                1 => Source::Client(number),
                _ => Source::Web(number),
            },
        }
    }
}

#[cfg(test)]
mod tests;
