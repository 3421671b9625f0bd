//! Translates etcd's URLs and its flags for TLS.

use super::Flags;
use crate::{ConfigError, check_address};
use iosdb_net::{
    Port,
    tls::{PeerRules, TlsSettings, cipher_suites},
};
use iosdb_server::ClientPorts;
use std::{net::UdpSocket, path::PathBuf};

/// Where and how a member listens.
#[derive(Clone, Debug)]
pub struct Ports {
    pub clients: ClientPorts,
    pub peers: Vec<Port>,
    pub peer_tls: Option<TlsSettings>,
}

pub(super) fn parse_url(url: &str) -> Result<Port, String> {
    let invalid = || format!("{url:?} is not a URL such as https://10.0.0.1:2379 or unix:///run/etcd.sock");
    let (scheme, address) = url.split_once("://").ok_or_else(invalid)?;
    let is_valid = match scheme {
        "unix" | "unixs" => !address.is_empty(),
        // Test libraries listen at port 0 if nobody is going to connect.
        "http" | "https" => {
            check_address(&address.strip_suffix(":0").map_or(address.into(), |host| format!("{host}:1"))).is_ok()
        }
        _ => false,
    };
    let port =
        Port { address: address.into(), is_unix: scheme.starts_with("unix"), is_plaintext: !scheme.ends_with('s') };
    is_valid.then_some(port).ok_or_else(invalid)
}

impl Flags {
    /// `peer_url` is the URL at which the other members connect to this one.
    pub fn ports(&self, peer_url: &str) -> Result<Ports, ConfigError> {
        let etcd = [self.listen("listen-client-urls")?, self.listen("listen-client-http-urls")?].concat();
        let (metrics, peers) = (self.listen("listen-metrics-urls")?, self.listen("listen-peer-urls")?);
        let has_peer_tls = peer_url.starts_with("https:");
        if !has_peer_tls && peers.iter().any(|port| !port.is_plaintext) {
            let why = format!("requires TLS, but members dial {peer_url}; set --initial-advertise-peer-urls");
            return Err(self.error("listen-peer-urls", why));
        }
        let tls = etcd.iter().chain(&metrics).any(|port| !port.is_plaintext).then(|| self.client_tls()).transpose()?;
        let peer_tls = has_peer_tls.then(|| self.peer_tls()).transpose()?;
        let unused = [
            ("client-cert-auth", self.is_on("client-cert-auth") && tls.is_none()),
            ("client-crl-file", self.given("client-crl-file").is_some() && tls.is_none()),
            ("peer-client-cert-auth", self.is_on("peer-client-cert-auth") && !has_peer_tls),
            ("peer-cert-allowed-cn", self.given("peer-cert-allowed-cn").is_some() && !has_peer_tls),
            ("peer-crl-file", self.given("peer-crl-file").is_some() && !has_peer_tls),
        ];
        if let Some((name, _)) = unused.iter().find(|(_, is_unused)| *is_unused) {
            return Err(self.error(name, "would check nobody without TLS; use https:// URLs, or remove the flag"));
        }
        let clients = ClientPorts { etcd, metrics, tls, has_public_metrics: true, ..ClientPorts::default() };
        Ok(Ports { clients, peers, peer_tls })
    }

    pub(super) fn urls(&self, name: &str) -> Result<Vec<Port>, ConfigError> {
        self.list(name).map(|url| parse_url(url).map_err(|why| self.error(name, why))).collect()
    }

    /// As in Go, `localhost` means IPv4, and a wildcard means both IPv4 and IPv6.
    fn listen(&self, name: &str) -> Result<Vec<Port>, ConfigError> {
        let mut ports = self.urls(name)?;
        for Port { address, .. } in ports.iter_mut().filter(|port| !port.is_unix) {
            *address = match address.rsplit_once(':') {
                Some(("localhost", port)) => format!("127.0.0.1:{port}"),
                Some(("0.0.0.0" | "[::]", port)) if UdpSocket::bind("[::]:0").is_ok() => format!("[::]:{port}"),
                Some(("[::]", port)) => format!("0.0.0.0:{port}"),
                _ => continue,
            };
        }
        Ok(ports)
    }

    fn client_tls(&self) -> Result<TlsSettings, ConfigError> {
        let ca = self.given("trusted-ca-file").map(PathBuf::from);
        let revoked = self.given("client-crl-file").map(PathBuf::from);
        if ca.is_none() && (self.is_on("client-cert-auth") || revoked.is_some()) {
            return Err(self.error("trusted-ca-file", "is needed to check the certificates of clients"));
        }
        Ok(TlsSettings {
            certificate: self.tls_file("cert-file")?,
            key: self.tls_file("key-file")?,
            ca,
            revoked,
            ignores_common_names: !self.is_on("client-cert-auth"),
            disabled_suites: self.disabled_suites()?,
            ..TlsSettings::default()
        })
    }

    fn peer_tls(&self) -> Result<TlsSettings, ConfigError> {
        Ok(TlsSettings {
            certificate: self.tls_file("peer-cert-file")?,
            key: self.tls_file("peer-key-file")?,
            ca: Some(self.tls_file("peer-trusted-ca-file")?),
            revoked: self.given("peer-crl-file").map(PathBuf::from),
            disabled_suites: self.disabled_suites()?,
            peers: Some(PeerRules { names: self.list("peer-cert-allowed-cn").map(String::from).collect() }),
            ..TlsSettings::default()
        })
    }

    fn tls_file(&self, name: &str) -> Result<PathBuf, ConfigError> {
        self.given(name).map(PathBuf::from).ok_or_else(|| self.error(name, "is needed for a URL with TLS"))
    }

    /// As in Go, `cipher-suites` does not apply to TLS 1.3, and the names for ChaCha20 may lack their hash.
    fn disabled_suites(&self) -> Result<Vec<&'static str>, ConfigError> {
        let version = |name| self.choice(name, &[("TLS1.2", 2), ("TLS1.3", 3)]);
        let versions = version("tls-min-version")?..=version("tls-max-version")?;
        let is_listed = |suite: &str| {
            let is_meant = |name: &str| matches!(suite.strip_prefix(name), Some("" | "_SHA256"));
            self.given("cipher-suites").is_none() || self.list("cipher-suites").any(is_meant)
        };
        let (enabled, disabled): (Vec<_>, _) = cipher_suites().partition(|suite| match suite.starts_with("TLS13_") {
            true => versions.contains(&3),
            false => versions.contains(&2) && is_listed(suite),
        });
        if enabled.is_empty() {
            return Err(
                self.error("tls-max-version", "leaves no cipher suite; see --tls-min-version and --cipher-suites")
            );
        }
        Ok(disabled)
    }
}
