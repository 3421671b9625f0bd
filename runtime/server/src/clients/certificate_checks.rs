//! Closes client connections whose certificate has expired, is revoked, or comes from a CA that is no longer trusted.

use super::Clients;
use crate::budget::Share;
use iosdb_core::{ConnectionId, Input, Nanos, Time};
use iosdb_net::clock::unix_seconds;
use std::collections::VecDeque;

/// Interval between scans of the whole connection table for certificates that need rechecking.
const SCAN_INTERVAL: Nanos = Nanos::secs(1);

#[derive(Default)]
pub(super) struct CertificateChecks {
    /// When to scan the connection table next. `None` while there is no connection with TLS.
    next_scan_at: Option<Time>,
    /// Connections that the last scan marked for a recheck. Some may be closed already.
    to_recheck: Vec<ConnectionId>,
}

impl CertificateChecks {
    /// Schedules a scan, unless one is pending. Called for each new TLS connection.
    pub(super) fn start(&mut self, now: Time) {
        self.next_scan_at.get_or_insert(now + SCAN_INTERVAL);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        if self.to_recheck.is_empty() { self.next_scan_at } else { Some(Time::ZERO) }
    }
}

impl Clients {
    /// After a certificate reload, all TLS connections need a check, and each check verifies a chain. So the checks may
    /// take many iterations.
    pub(super) fn check_certificates(&mut self, now: Time, share: &mut Share, inputs: &mut VecDeque<Input>) {
        if self.certificate_checks.deadline().is_none_or(|deadline| deadline > now) {
            return;
        }
        let checks = &mut self.certificate_checks;
        let unix_seconds = unix_seconds();
        if checks.to_recheck.is_empty() {
            checks.next_scan_at = None;
            for (id, connection) in self.table.iter_mut() {
                let Some(tls) = connection.pipe.tls() else { continue };
                checks.start(now);
                if tls.needs_check(unix_seconds) {
                    checks.to_recheck.push(id);
                }
            }
        }
        while let Some(id) = self.certificate_checks.to_recheck.pop_if(|_| share.begin_step()) {
            let Some(connection) = self.table.get_mut(id) else { continue };
            let Some(Err(reason)) = connection.pipe.tls().map(|tls| tls.recheck_certificate(unix_seconds)) else {
                continue;
            };
            if let Some(suppressed) = self.handshake_log.record(now) {
                tracing::warn!(
                    client = %connection.caller,
                    suppressed,
                    why = reason,
                    "closed the connection of a client"
                );
            }
            self.close(now, id, &reason, inputs);
        }
    }
}
