//! Tells the links what the TLS sessions know, and records failures of TLS.

use super::{Peers, Socket};
use iosdb_core::{
    Time,
    links::{Attempt, DialTarget, HostCheck, SocketId, Tls},
};
use iosdb_net::{PipeError, Slab, StreamError, clock::unix_seconds};
use std::net::SocketAddr;

pub(super) struct Sessions<'a>(pub(super) &'a mut Slab<Socket>);

impl Tls for Sessions<'_> {
    fn check_validity(&mut self, socket: SocketId) -> Result<(), String> {
        let now = unix_seconds();
        match self.0.get_mut(socket.0).and_then(|socket| socket.stream.pipe.tls()) {
            Some(tls) if tls.is_authenticated() && tls.needs_check(now) => tls.recheck_certificate(now),
            _ => Ok(()),
        }
    }

    fn certified_hosts(&mut self, socket: SocketId) -> Option<HostCheck<'_>> {
        let tls = self.0.get_mut(socket.0)?.stream.pipe.tls().filter(|tls| tls.is_authenticated())?;
        Some(Box::new(move |host| tls.is_valid_for(host)))
    }
}

impl Peers {
    /// Records a read that has failed because of TLS, or may have. A takeover treats such a peer as running.
    pub(super) fn record_tls_failure(&mut self, now: Time, number: u64, error: &StreamError) {
        let Some(socket) = self.sockets.get_mut(number) else { return };
        if let StreamError::Pipe(PipeError::Tls(error)) = error {
            // Try to send the queued TLS alert. If that fails, the peer just sees the connection close.
            let _ = socket.stream.pipe.flush();
            if let Some(attempt) = &socket.attempt {
                self.tls_failure = Some(format!("{}: {error}", attempt.peer.address));
            }
            let remote = socket.remote;
            self.log_rejection(now, remote, &error.to_string());
        } else if let Some(Attempt { target: DialTarget::Probe(_), peer, .. }) = &socket.attempt
            && peer.is_https.is_some_and(|is_https| is_https != socket.stream.pipe.tls().is_some())
        {
            // This happens while a cluster migrates to TLS.
            self.tls_failure.get_or_insert_with(|| {
                format!("{}: one of the two members uses TLS for peers, and the other does not", peer.address)
            });
        }
    }

    pub(super) fn log_rejection(&mut self, now: Time, address: SocketAddr, reason: &str) {
        self.rejections.inc();
        if let Some(suppressed) = self.rejection_log.record(now) {
            tracing::warn!(%address, why = reason, suppressed, "TLS has rejected a connection between members");
        }
    }
}
