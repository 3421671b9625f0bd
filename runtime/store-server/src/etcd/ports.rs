//! Translates etcd's URLs and its flags for TLS.

use super::{Flags, InitialCluster};
use iosdb_config::{ConfigError, check_address};
use iosdb_gateway::{TokenTtl, browsers::HttpRules};
use iosdb_net::{
    Port, Scheme,
    names::{host_of, is_loopback},
    tls::{GeneratedPair, PeerRules, Plaintext, TlsSettings, cipher_suites},
};
use iosdb_server::ClientPorts;
use std::{net::UdpSocket, path::PathBuf};

/// Where and how a member listens.
#[derive(Clone, Debug)]
pub struct Ports {
    pub clients: ClientPorts,
    pub http_rules: HttpRules,
    pub token_ttl: Option<TokenTtl>,
    pub streams_max: Option<u32>,
    pub learners_max: usize,
    pub peers: Vec<Port>,
    pub peer_tls: Option<TlsSettings>,
    /// Warnings for the log about flags that protect less than their names suggest.
    pub warnings: Vec<ConfigError>,
}

/// A self-signed certificate to generate for `--auto-tls` or `--peer-auto-tls`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AutoTls {
    Clients { hosts: Vec<String>, years: u32 },
    Peers,
}

type GenerateCertificate<'a> = &'a dyn Fn(AutoTls) -> Result<GeneratedPair, String>;

const CLIENT_CHECKS: [&str; 3] = ["client-cert-auth", "client-crl-file", "client-cert-allowed-hostname"];
const PEER_CHECKS: [&str; 4] =
    ["peer-client-cert-auth", "peer-crl-file", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"];

pub(super) fn parse_url(url: &str) -> Result<Port, String> {
    let invalid = || format!("{url:?} is not a URL such as https://10.0.0.1:2379 or unix:///run/etcd.sock");
    let (scheme, address) = url.split_once("://").ok_or_else(invalid)?;
    let is_valid = match scheme {
        "unix" | "unixs" => !address.is_empty(),
        // Accept port 0, which test libraries use if nothing is going to connect.
        "http" | "https" => {
            check_address(&address.strip_suffix(":0").map_or(address.into(), |host| format!("{host}:1"))).is_ok()
        }
        _ => false,
    };
    let is_unix = scheme.starts_with("unix");
    let scheme = if scheme.ends_with('s') { Scheme::Tls } else { Scheme::Plaintext };
    let port = Port { address: address.into(), is_unix, scheme };
    is_valid.then_some(port).ok_or_else(invalid)
}

impl Flags {
    /// Translates the flags for ports and TLS. `needs_peer_tls` says whether any member's peer URL requires TLS; the
    /// URLs that this member listens on are checked here. `generate` creates self-signed certificates.
    pub fn ports(&self, needs_peer_tls: bool, generate: GenerateCertificate<'_>) -> Result<Ports, ConfigError> {
        let (etcd, metrics) = self.client_ports()?;
        let peers = self.listen_ports("listen-peer-urls")?;
        let has_tls = etcd.iter().chain(&metrics).any(|port| port.scheme != Scheme::Plaintext);
        if let Some(name) = self.first_set_flag(&CLIENT_CHECKS).filter(|_| !has_tls) {
            return Err(
                self.error(name, "would verify no certificate without TLS; use https:// URLs, or remove the flag")
            );
        }
        let tls = has_tls.then(|| self.client_tls(generate)).transpose()?;
        let wants_peer_tls = needs_peer_tls
            || peers.iter().any(|port| port.scheme == Scheme::Tls)
            || self.first_set_flag(&["peer-cert-file", "peer-auto-tls"]).is_some();
        let peer_tls = wants_peer_tls.then(|| self.peer_tls(&peers, generate)).transpose()?;
        let mut warnings = Vec::from_iter(self.check_peer_ports(&peers, peer_tls.as_ref())?);
        for (flag, tls) in [("auto-tls", &tls), ("peer-auto-tls", &peer_tls)] {
            warnings.extend(tls.as_ref().filter(|_| self.is_enabled(flag)).map(|tls| match tls.generated {
                Some(_) => {
                    self.error(flag, "this encrypts connections, but does not verify the identity of the other side")
                }
                None => self.error(flag, "has no effect, because a certificate is given"),
            }));
        }
        if peer_tls.as_ref().is_some_and(|tls| tls.ca.is_none() && tls.generated.is_none()) {
            let message = "is not set, so members that connect to this member need no certificate. When this member \
                connects to another, that member needs a certificate that the operating system trusts";
            warnings.push(self.error("peer-trusted-ca-file", message));
        }
        if !self.own_peer()?.is_https() && peers.iter().all(|port| port.scheme == Scheme::Tls) {
            warnings.push(self.error("initial-advertise-peer-urls", "is http, but --listen-peer-urls requires TLS"));
        }
        if let Some(name) = self.first_set_flag(&CLIENT_CHECKS) {
            let unchecked = etcd.iter().filter(|port| port.scheme != Scheme::Tls);
            warnings.extend(
                unchecked
                    .map(|port| self.error(name, format!("verifies no certificate at {} without TLS", port.address))),
            );
        }
        if self.explicit_value("cors").is_some() && self.list("cors").any(|origin| origin == "*") {
            warnings.push(self.error(
                "cors",
                "unlike in etcd, `*` does not allow requests from web pages of other \
                origins; list the allowed origins explicitly",
            ));
        }
        let clients = ClientPorts { etcd, metrics, tls, ..ClientPorts::default() };
        Ok(Ports {
            clients,
            http_rules: self.http_rules(),
            token_ttl: self.token_ttl()?,
            // As in etcd, 0 means that there is no limit.
            streams_max: Some(self.number("max-concurrent-streams")?).filter(|streams| *streams > 0),
            learners_max: self.number("max-learners")?,
            peers,
            peer_tls,
            warnings,
        })
    }

    fn http_rules(&self) -> HttpRules {
        let allows_any_host = self.list("host-whitelist").any(|host| host == "*");
        HttpRules {
            origins: self.list("cors").filter(|origin| *origin != "*").map(String::from).collect(),
            plaintext_hosts: if allows_any_host { Vec::new() } else { self.string_list("host-whitelist") },
            is_monitoring_only: !self.is_enabled("enable-grpc-gateway"),
            ..HttpRules::default()
        }
    }

    /// The ports that serve everything, and those that serve only health checks and metrics.
    fn client_ports(&self) -> Result<(Vec<Port>, Vec<Port>), ConfigError> {
        let mut etcd = self.listen_ports("listen-client-urls")?;
        let mut metrics = self.listen_ports("listen-metrics-urls")?;
        // With the gRPC gateway off, etcd serves no keys at its HTTP URLs, so users may run them without TLS. They must
        // then serve only health checks and metrics in Ios too.
        let for_http = if self.is_enabled("enable-grpc-gateway") { &mut etcd } else { &mut metrics };
        for_http.extend(self.listen_ports("listen-client-http-urls")?);
        Ok((merge(etcd), merge(metrics)))
    }

    /// Returns the first of these flags that is set to something other than `false`.
    fn first_set_flag<'a>(&self, names: &[&'a str]) -> Option<&'a str> {
        names.iter().copied().find(|name| self.explicit_value(name).is_some_and(|value| value != "false"))
    }

    /// Handles flags that request peer authentication while some port would not authenticate peers. That is a warning
    /// if all such ports are local (loopback or Unix sockets), and otherwise an error.
    fn check_peer_ports(&self, ports: &[Port], tls: Option<&TlsSettings>) -> Result<Option<ConfigError>, ConfigError> {
        let has_tls_port = ports.iter().any(|port| port.scheme == Scheme::Tls);
        let authority = self.first_set_flag(&["peer-trusted-ca-file"]).filter(|_| has_tls_port);
        let has_authority = tls.is_some_and(|tls| tls.ca.is_some());
        let Some(name) = self.first_set_flag(&PEER_CHECKS).or(authority.filter(|_| !has_authority)) else {
            return Ok(None);
        };
        if has_tls_port && tls.is_some_and(|tls| tls.ca.is_none() && tls.generated.is_none()) {
            return Err(self.error("peer-trusted-ca-file", "is needed to check the certificates of members"));
        }
        let mut unchecked = ports.iter().filter(|port| !has_authority || port.scheme != Scheme::Tls);
        if let Some(Port { address, .. }) = unchecked.clone().find(|port| !port.is_unix && !is_loopback(&port.address))
        {
            let message = format!(
                "would verify no certificate at {address}; use https:// URLs with --peer-cert-file, --peer-key-file \
                 and --peer-trusted-ca-file, or remove the flag"
            );
            return Err(self.error(name, message));
        }
        let message = |port: &Port| {
            format!("verifies no certificate at {}, so any process on this machine can act as a member", port.address)
        };
        Ok(unchecked.next().map(|port| self.error(name, message(port))))
    }

    pub(super) fn urls(&self, name: &str) -> Result<Vec<Port>, ConfigError> {
        self.list(name).map(|url| parse_url(url).map_err(|reason| self.error(name, reason))).collect()
    }

    /// Returns the ports of a flag with listen URLs. As in Go, `localhost` means IPv4, and a wildcard means both IPv4
    /// and IPv6.
    fn listen_ports(&self, name: &str) -> Result<Vec<Port>, ConfigError> {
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

    fn client_tls(&self, generate: GenerateCertificate<'_>) -> Result<TlsSettings, ConfigError> {
        let ca = self.explicit_value("trusted-ca-file").map(PathBuf::from);
        if ca.is_none() && self.first_set_flag(&CLIENT_CHECKS).is_some() {
            return Err(self.error("trusted-ca-file", "is needed to check the certificates of clients"));
        }
        let generate = || {
            const VALIDITY: &str = "self-signed-cert-validity";
            let years = Some(self.number(VALIDITY)?).filter(|years| *years > 0);
            let years = years.ok_or_else(|| self.error(VALIDITY, "must be at least one year"))?;
            let ports = [self.urls("listen-client-urls")?, self.urls("advertise-client-urls")?].concat();
            let hosts = ports.iter().filter(|port| !port.is_unix).map(|port| host_of(&port.address).to_owned());
            generate(AutoTls::Clients { hosts: hosts.collect(), years })
                .map_err(|reason| self.error("auto-tls", reason))
        };
        Ok(TlsSettings {
            ca,
            revoked: self.explicit_value("client-crl-file").map(PathBuf::from),
            revokes_for_all_issuers: true,
            allowed_hosts: self.string_list("client-cert-allowed-hostname"),
            ignores_common_names: !self.is_enabled("client-cert-auth"),
            ..self.own_certificate("", generate)?
        })
    }

    fn peer_tls(&self, ports: &[Port], generate: GenerateCertificate<'_>) -> Result<TlsSettings, ConfigError> {
        const DIALING: [&str; 2] = ["peer-client-cert-file", "peer-client-key-file"];
        let own = self.own_certificate("peer-", || {
            generate(AutoTls::Peers).map_err(|reason| self.error("peer-auto-tls", reason))
        })?;
        // No authority has signed the generated certificates of the other members.
        let ca = self.explicit_value("peer-trusted-ca-file").filter(|_| own.generated.is_none()).map(PathBuf::from);
        let dialing_pair = match self.first_set_flag(&DIALING).filter(|_| own.generated.is_none()) {
            Some(_) => Some([self.tls_file(DIALING[0])?, self.tls_file(DIALING[1])?]),
            None => None,
        };
        let rules = PeerRules {
            names: self.string_list("peer-cert-allowed-cn"),
            dialing_pair,
            ignores_hosts_of_callers: self.is_enabled("peer-skip-client-san-verification"),
            is_anonymous: ca.is_none(),
            plaintext: self.plaintext_policy(ports)?,
        };
        Ok(TlsSettings {
            ca,
            revoked: self.explicit_value("peer-crl-file").map(PathBuf::from),
            revokes_for_all_issuers: true,
            allowed_hosts: self.string_list("peer-cert-allowed-hostname"),
            peers: Some(rules),
            ..own
        })
    }

    /// Decides which peers may be dialed without TLS. Either side may open a link. So a member that has moved to TLS
    /// lets the plaintext members dial it, and an old `http` URL cannot downgrade it to plaintext. A joining member
    /// must dial, so it uses the `http` URLs in `--initial-cluster` if that list has its own `https` URL.
    fn plaintext_policy(&self, ports: &[Port]) -> Result<Plaintext, ConfigError> {
        if !self.own_peer()?.is_https() && ports.iter().any(|port| port.scheme == Scheme::Plaintext) {
            return Ok(Plaintext::Anywhere);
        }
        Ok(match self.initial_cluster() {
            Ok((id, InitialCluster(listed))) if listed[&id].is_https() => {
                let plaintext_peers = listed.values().filter(|peer| !peer.is_https());
                Plaintext::ToPeers(plaintext_peers.flat_map(|peer| peer.addresses()).collect())
            }
            _ => Plaintext::Nowhere,
        })
    }

    /// Returns the TLS settings that client ports and peer ports have in common. Their flags differ only by `prefix`.
    /// As in etcd, certificate files take precedence over `--auto-tls`.
    fn own_certificate(
        &self,
        prefix: &str,
        generate: impl FnOnce() -> Result<GeneratedPair, ConfigError>,
    ) -> Result<TlsSettings, ConfigError> {
        let [certificate, key, automatic] = ["cert-file", "key-file", "auto-tls"].map(|name| format!("{prefix}{name}"));
        let settings = TlsSettings { disabled_suites: self.disabled_suites()?, ..TlsSettings::default() };
        if self.is_enabled(&automatic) && self.first_set_flag(&[&certificate, &key]).is_none() {
            let certificate = format!("the certificate of --{automatic}").into();
            let key = format!("the key of --{automatic}").into();
            return Ok(TlsSettings { certificate, key, generated: Some(generate()?), ..settings });
        }
        Ok(TlsSettings { certificate: self.tls_file(&certificate)?, key: self.tls_file(&key)?, ..settings })
    }

    fn tls_file(&self, name: &str) -> Result<PathBuf, ConfigError> {
        self.explicit_value(name).map(PathBuf::from).ok_or_else(|| self.error(name, "is needed for a URL with TLS"))
    }

    /// Returns the cipher suites that the flags exclude. As in Go, `cipher-suites` does not apply to TLS 1.3, and the
    /// names of ChaCha20 suites may omit the hash.
    fn disabled_suites(&self) -> Result<Vec<&'static str>, ConfigError> {
        let version = |name| self.choice(name, &[("TLS1.2", 2), ("TLS1.3", 3)]);
        let versions = version("tls-min-version")?..=version("tls-max-version")?;
        let is_listed = |suite: &str| {
            let names_suite = |name: &str| matches!(suite.strip_prefix(name), Some("" | "_SHA256"));
            self.explicit_value("cipher-suites").is_none() || self.list("cipher-suites").any(names_suite)
        };
        let (enabled, disabled): (Vec<_>, _) = cipher_suites().partition(|suite| match suite.starts_with("TLS13_") {
            true => versions.contains(&3),
            false => versions.contains(&2) && is_listed(suite),
        });
        if enabled.is_empty() {
            return Err(self.error(
                "tls-max-version",
                "no usable cipher suite remains; see --tls-min-version and --cipher-suites",
            ));
        }
        Ok(disabled)
    }
}

/// As in etcd, client URLs with the same address share a port, which serves the schemes of all of them.
fn merge(ports: Vec<Port>) -> Vec<Port> {
    let mut merged = Vec::<Port>::new();
    for port in ports {
        match merged.iter_mut().find(|known| (&known.address, known.is_unix) == (&port.address, port.is_unix)) {
            Some(known) if known.scheme != port.scheme => known.scheme = Scheme::Both,
            Some(_) => {}
            None => merged.push(port),
        }
    }
    merged
}
