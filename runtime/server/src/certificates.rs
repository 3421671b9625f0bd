//! The certificates of a member's ports, and their state for reports and metrics.

use iosdb_core::message::Certificate;
use iosdb_net::{
    clock::unix_seconds,
    tls::{Certificates, NEVER_EXPIRES, TlsStatus},
};
use std::collections::BTreeSet;

/// The certificates of each kind of port. `None` means no TLS.
#[derive(Clone, Default)]
pub(crate) struct PortCertificates {
    pub(crate) clients: Option<Certificates>,
    pub(crate) peers: Option<Certificates>,
}

impl PortCertificates {
    /// The status of each port's certificate. Generated certificates are omitted, because no CA vouches for their dates
    /// and names.
    fn statuses(&self) -> impl Iterator<Item = TlsStatus> {
        self.clients.iter().chain(&self.peers).filter(|port| !port.is_generated()).map(Certificates::status)
    }

    /// How many times a reload has failed because the changed TLS files were unusable.
    pub(crate) fn reload_failures(&self) -> u64 {
        self.statuses().map(|status| status.reload_failures).sum()
    }

    /// Reports the validity period of the certificate that expires first, and problems with any of the certificates.
    pub(crate) fn report(&self) -> Option<Certificate> {
        self.clients.as_ref().or(self.peers.as_ref())?;
        let statuses: Vec<TlsStatus> = self.statuses().collect();
        let first_to_expire = statuses.iter().min_by_key(|status| status.expires);
        let other_expiries =
            self.clients.iter().chain(&self.peers).flat_map(|port| port.other_expiries(unix_seconds()));
        Some(Certificate {
            others: BTreeSet::from_iter(other_expiries).into_iter().collect(),
            not_before: first_to_expire.map_or(0, |status| status.valid_from),
            not_after: first_to_expire.map_or(NEVER_EXPIRES, |status| status.expires),
            reload_error: statuses.iter().find_map(|status| status.reload_error.clone()),
            is_for_servers: statuses.iter().all(|status| status.is_for_servers),
            defect: statuses.iter().find_map(|status| status.defect.clone()),
            is_generated: self.clients.as_ref().is_some_and(Certificates::is_generated),
            has_anonymous_peers: self.peers.as_ref().is_some_and(|peers| !peers.needs_certificates()),
            shares_authority: self.clients.as_ref().and_then(|clients| clients.shares_authority(self.peers.as_ref()?)),
        })
    }
}
