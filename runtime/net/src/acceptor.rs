//! Accepts connections from a listening socket, a few per loop iteration, with a pause after a refusal of the system.

use crate::log_limiter::LogLimiter;
use iosdb_core::time::{Span, Time};
use mio::net::{TcpListener, TcpStream};
use std::{io, net::SocketAddr};

/// Pause after the system refused to accept a connection, usually for lack of file descriptors.
const PAUSE: Span = Span::millis(100);
/// Maximum number of connections accepted in one loop iteration. Each takes tens of microseconds, during which the
/// existing connections have to wait.
const TURN_MAX: usize = 16;

/// A listening socket, and when to accept from it next.
#[derive(Debug)]
pub struct Acceptor {
    listener: TcpListener,
    /// The kind of connections, for log messages.
    kind: &'static str,
    /// When to accept next; `None` if no connection waits.
    at: Option<Time>,
    failures: LogLimiter,
}

impl Acceptor {
    /// Accepts connections from `listener`. `kind` names their kind in log messages.
    pub fn new(listener: TcpListener, kind: &'static str) -> Self {
        Self { listener, kind, at: Some(Time::ZERO), failures: LogLimiter::default() }
    }

    /// The socket, to register it with a poll.
    pub fn listener(&mut self) -> &mut TcpListener {
        &mut self.listener
    }

    /// Takes note that the poll reported waiting connections. A pause that has begun continues.
    pub fn ready(&mut self) {
        self.at = self.at.or(Some(Time::ZERO));
    }

    /// When [`Acceptor::accept`] is due even without an event.
    pub fn deadline(&self) -> Option<Time> {
        self.at
    }

    /// Accepts at most [`TURN_MAX`] waiting connections.
    pub fn accept(&mut self, now: Time) -> Vec<(TcpStream, SocketAddr)> {
        let mut accepted = Vec::new();
        while accepted.len() < TURN_MAX && self.at.is_some_and(|at| at <= now) {
            match self.listener.accept() {
                Ok(connection) => accepted.push(connection),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.at = None,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    if let Some(suppressed) = self.failures.record(now) {
                        tracing::warn!(%error, kind = self.kind, suppressed, "cannot accept a connection");
                    }
                    self.at = Some(now + PAUSE);
                }
            }
        }
        accepted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_iteration_accepts_a_limited_number_of_connections() {
        let listener = TcpListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let mut acceptor = Acceptor::new(listener, "clients");
        let batch: Vec<_> = (0..TURN_MAX + 3).map(|_| std::net::TcpStream::connect(address).unwrap()).collect();
        let first = acceptor.accept(Time(1));
        assert_eq!((first.len(), acceptor.deadline()), (TURN_MAX, Some(Time::ZERO)), "the others have their turn soon");
        assert_eq!((acceptor.accept(Time(1)).len(), acceptor.deadline()), (3, None));
        drop(batch);
    }
}
