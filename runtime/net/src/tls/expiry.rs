//! Tracks when certificates expire: those in a file, and those that a member depends on besides its own, such as the
//! certificates of authorities and of recent clients.

use super::{
    Certificates, TlsFileError,
    certificate::{Certificate, HostName, RevocationList, Serial},
    certificates, identity, read,
};
use iosdb_core::message::{Expiry, Holder};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, pem::PemObject};
use std::{
    net::IpAddr,
    path::Path,
    sync::{Arc, PoisonError},
};

/// A client's certificate is remembered for this many seconds after its handshake, which covers the time between two
/// runs of a daily job.
const REMEMBERED_SECONDS: u64 = 25 * 3600;
/// Certificates with a lifetime of fewer seconds are not tracked. They are renewed automatically, and would cause a
/// warning every day.
const LIFETIME_MIN: u64 = 24 * 3600;
/// The maximum number of remembered certificates. Beyond it, those whose expiry is least urgent are dropped.
const CLIENTS_MAX: usize = 1024;
/// The maximum number of reported expiries of each kind.
const REPORTED_MAX: usize = 8;

/// A certificate or a revocation list in a file.
#[derive(Clone, Debug)]
pub struct PemEntry {
    pub expiry: Expiry,
    pub hosts: Vec<String>,
    serial: Option<Serial>,
    revoked: Vec<Serial>,
}

impl PemEntry {
    pub fn read(path: &Path) -> Result<Vec<Self>, TlsFileError> {
        read(path).map(|text| Self::parse(&text))
    }

    /// The well-formed certificates and lists in `pem`.
    pub fn parse(pem: &[u8]) -> Vec<Self> {
        let certificates = CertificateDer::pem_slice_iter(pem).map_while(Result::ok).filter_map(|der| {
            let certificate = Certificate::parse(&der)?;
            let expiry = certificate.expiry();
            let hosts = certificate.names.iter().filter_map(host_text).collect();
            Some(Self { expiry, hosts, serial: Some(certificate.serial), revoked: Vec::new() })
        });
        let lists = CertificateRevocationListDer::pem_slice_iter(pem).map_while(Result::ok).filter_map(|der| {
            let RevocationList { expiry, serials } = RevocationList::parse(&der)?;
            Some(Self { expiry, hosts: Vec::new(), serial: None, revoked: serials })
        });
        certificates.chain(lists).collect()
    }

    /// Why a certificate file and its key are unusable. Returns `None` if they are usable, and also if a file is
    /// missing or unreadable and so cannot be checked.
    pub fn fault_of_pair(certificate: &Path, key: &Path) -> Option<&'static str> {
        let text = |path: &Path| path.is_file().then(|| read(path).ok()).flatten();
        let Ok(chain) = certificates(certificate, &text(certificate)?) else { return Some("damaged") };
        identity((certificate, &chain), (key, &text(key)?)).err().map(|_| "key does not fit")
    }

    /// The serial numbers in a revocation list, except those of more than 128 bits.
    pub fn revoked_numbers(&self) -> impl Iterator<Item = u128> {
        let append = |number: u128, byte: &u8| Some(number.checked_mul(256)? | u128::from(*byte));
        self.revoked.iter().filter_map(move |serial| serial.number.iter().try_fold(0, append))
    }

    pub fn revokes(&self, other: &Self) -> bool {
        other.serial.as_ref().is_some_and(|serial| self.revoked.contains(serial))
    }
}

fn host_text(name: &HostName) -> Option<String> {
    match name {
        HostName::Dns(name) => Some(name.clone()),
        HostName::Ip(bytes) => {
            let version_4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
            Some(version_4.or(<[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?.to_string())
        }
    }
}

/// The verified certificate of a client. Each of its connections holds a reference.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct ClientCertificate {
    /// The client's name, with the dates of the certificate in the chain that expires first.
    expiry: Expiry,
    serial: Serial,
    /// The encoded name of the authority at the top of the chain.
    authority: Vec<u8>,
}

/// The certificates of open and of recent connections, the most urgent expiry first. Each is paired with the Unix time
/// until which it is remembered without a connection.
#[derive(Default, Debug)]
pub(super) struct RecentClients(Vec<(Arc<ClientCertificate>, u64)>);

impl RecentClients {
    pub fn record(&mut self, chain: &[Certificate], now: u64) -> Option<Arc<ClientCertificate>> {
        let leaf = chain.first()?;
        let authority = chain.last()?.issuer.clone();
        let &Certificate { not_before, not_after, .. } = chain
            .iter()
            .filter(|certificate| certificate.validity_error(now).is_none())
            .min_by_key(|certificate| certificate.not_after)?;
        let expiry = Expiry { holder: Holder::Client, not_before, not_after, ..leaf.expiry() };
        let mut client = Arc::new(ClientCertificate { expiry, serial: leaf.serial.clone(), authority });
        if let Some(position) = self.0.iter().position(|(known, _)| *known == client) {
            client = self.0.remove(position).0;
        }
        // The user has connected with this certificate, so any other certificate with the same name counts only while a
        // connection still uses it.
        for (_, until) in self.0.iter_mut().filter(|(known, _)| known.expiry.name == client.expiry.name) {
            *until = 0;
        }
        if client.expiry.lifetime() >= LIFETIME_MIN {
            let position = self.0.partition_point(|(known, _)| known.expiry.warn_after() < client.expiry.warn_after());
            self.0.insert(position, (client.clone(), now + REMEMBERED_SECONDS));
            self.0.truncate(CLIENTS_MAX);
        }
        Some(client)
    }

    fn current(&mut self, now: u64) -> impl Iterator<Item = &ClientCertificate> + Clone {
        self.0.retain(|(client, until)| now < *until || Arc::strong_count(client) > 1);
        self.0.iter().map(|(client, _)| &**client)
    }
}

impl Certificates {
    /// The expiries of the authorities, revocation lists and clients of this port. An authority counts only if this
    /// member or a client depends on it, because a file may hold many that nobody uses.
    pub fn other_expiries(&self, now: u64) -> Vec<Expiry> {
        let loaded = self.loaded();
        let Some(verifier) = &loaded.verifier else { return Vec::new() };
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let clients = clients.current(now).filter(|client| !verifier.revoked.contains(&client.serial));
        let issuers = loaded
            .chain
            .iter()
            .map(|certificate| &certificate.issuer)
            .chain(clients.clone().map(|client| &client.authority));
        let newest = |name| {
            loaded
                .authorities
                .iter()
                .filter(|authority| &authority.subject == name)
                .max_by_key(|authority| authority.not_after)
        };
        let authorities = std::collections::BTreeSet::from_iter(issuers).into_iter().filter_map(newest);
        let authorities =
            authorities.filter(|certificate| certificate.is_authority()).map(Certificate::expiry).collect();
        let clients = clients.take(REPORTED_MAX).map(|client| client.expiry.clone()).collect();
        let most_urgent = |mut expiries: Vec<Expiry>| {
            expiries.sort_by_key(Expiry::warn_after);
            expiries.into_iter().take(REPORTED_MAX)
        };
        [authorities, verifier.lists.clone(), clients].into_iter().flat_map(most_urgent).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_remembered_while_it_is_in_use_or_recent_and_not_replaced() {
        let expiring_in = |days| {
            let mut certificate = Certificate::default();
            certificate.not_after = days * LIFETIME_MIN;
            [certificate]
        };
        let mut clients = RecentClients::default();
        let connection = clients.record(&expiring_in(10), 0);
        assert_eq!(clients.current(REMEMBERED_SECONDS).count(), 1);
        clients.record(&expiring_in(20), 0);
        assert_eq!(clients.current(0).count(), 2);
        drop(connection);
        assert_eq!([0, REMEMBERED_SECONDS].map(|now| clients.current(now).count()), [1, 0]);
        (1..2000).for_each(|days| drop(clients.record(&expiring_in(days), 0)));
        assert_eq!((clients.0.len(), clients.0[0].0.expiry.not_after), (CLIENTS_MAX, LIFETIME_MIN));
    }
}
