//! TLS for a [`Pipe`](crate::Pipe), as server and as client.
//!
//! A [`Session`] is a state machine over bytes. [`Certificates`] holds the certificates of a member, and
//! [`ClientTls`] holds those of a client. Both reload their files when the files change. [`verify`] checks the
//! certificates of the other side, and [`trust`] finds the path from them to a trusted certificate.

mod certificate;
mod client;
mod conformance;
mod constraints;
mod encoding;
mod expiry;
#[cfg(test)]
mod failure_tests;
#[cfg(test)]
mod hostile_tests;
mod names;
#[cfg(feature = "etcd-tls")]
mod p521;
mod peers;
mod provider;
mod records;
mod reload;
mod session;
#[cfg(test)]
mod tests;
mod trust;
mod verify;

pub use certificate::NEVER_EXPIRES;
pub use client::{ClientTls, client_config, connect, web_client_config};
pub use expiry::PemEntry;
pub use peers::{PeerRules, Plaintext};
pub use provider::cipher_suites;
pub use reload::{Certificates, TlsStatus};
pub use session::Session;

use crate::NATIVE_ALPN;
use certificate::{Certificate, RevocationList};
use provider::{provider_without, signing_key};
use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, pem::PemObject},
    server::NoServerSessionStorage,
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{
    collections::BTreeMap,
    fmt,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};
use trust::TrustStore;
use verify::ClientVerifier;

/// Maximum size of a file in bytes: about twenty times a bundle of all public CA certificates.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The hint for a key or certificate that cannot be used, with an `openssl` command that issues a valid one.
const HOW_TO_ISSUE: &str = "To issue a valid one: openssl req -x509 -CA ca.crt -CAkey ca.key -newkey ec -pkeyopt \
    ec_paramgen_curve:P-256 -nodes -keyout new.key -out new.crt -subj /CN=NAME -days 365 \
    -addext basicConstraints=CA:false";
/// The option to append to [`HOW_TO_ISSUE`] for a server certificate.
const SERVER_NAME_OPTION: &str = " -addext subjectAltName=IP:ADDRESS";

/// The stages of a rolling migration to TLS. All members must reach a stage before the first member moves on to the
/// next stage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum TlsMode {
    /// The port serves connections with and without TLS.
    Accept,
    /// The port still accepts plaintext, but the member itself uses TLS wherever it can.
    Prefer,
    /// The port serves only TLS.
    #[default]
    Require,
}

/// The TLS settings of one kind of port. The files are in PEM format.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TlsSettings {
    pub mode: TlsMode,
    /// The certificate that this member presents, followed by the certificates of intermediate authorities.
    pub certificate: PathBuf,
    /// The private key of `certificate`.
    pub key: PathBuf,
    /// If set, this is used instead of the files `certificate` and `key`, whose paths then appear only in messages.
    pub generated: Option<GeneratedPair>,
    /// CA certificates. If set, the other side must present a certificate issued by one of these CAs.
    pub ca: Option<PathBuf>,
    /// Revocation lists for the certificates of the other side. A single list may also be in DER format.
    pub revoked: Option<PathBuf>,
    /// If true, a serial number in `revoked` applies to the certificates of every issuer, as in etcd. Otherwise it
    /// applies only to those of the list's issuer.
    pub revokes_for_all_issuers: bool,
    /// The CA file of the other kind of port (peer or client). If set, loading fails if this file and `ca` share a CA,
    /// or if a CA in one file has issued a CA in the other.
    pub unrelated_ca: Option<PathBuf>,
    /// For client ports: the common names of members, which never authenticate a user. With a shared CA, a member's
    /// certificate would otherwise log in as a user of the same name.
    pub member_names: Vec<String>,
    /// For client ports: no certificate authenticates a user.
    pub ignores_common_names: bool,
    /// If not empty, the certificate of the other side must be valid for one of these hosts.
    pub allowed_hosts: Vec<String>,
    /// The names, from [`cipher_suites`], of the suites to turn off. A version of TLS is off if all its suites are.
    pub disabled_suites: Vec<&'static str>,
    /// Set only for the peer port. Requires `ca`, or [`PeerRules::is_anonymous`].
    pub peers: Option<PeerRules>,
}

/// A self-signed certificate and its key, in PEM format.
#[derive(Clone, PartialEq, Eq)]
pub struct GeneratedPair {
    pub certificate: String,
    pub key: String,
}

impl fmt::Debug for GeneratedPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GeneratedPair").finish_non_exhaustive()
    }
}

impl GeneratedPair {
    /// Whether the key matches the certificate, and the certificate is valid at the Unix time `now`.
    pub fn is_usable(&self, now: u64) -> bool {
        // The path appears only in error messages, which are discarded here.
        let path = Path::new("");
        certificates(path, self.certificate.as_bytes()).is_ok_and(|chain| {
            chain[0].validity_error(now).is_none() && identity((path, &chain), (path, self.key.as_bytes())).is_ok()
        })
    }
}

/// A file with certificates, a key or revocation lists that cannot be read or used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{path}: {why}")]
pub struct TlsFileError {
    /// The path of the file.
    pub path: PathBuf,
    /// What is wrong with the file, and often how to fix it. The text is written to follow the path.
    pub why: String,
}

/// The contents of the files, by path.
type FileContents = BTreeMap<PathBuf, Vec<u8>>;

/// The parsed and validated contents of the files.
#[derive(Debug)]
struct LoadedFiles {
    config: Arc<ServerConfig>,
    /// The configuration for outgoing connections to other members. `None` for a client port.
    dialer: Option<Arc<ClientConfig>>,
    /// Checks the certificate of the other side. `None` if the other side need not present one.
    verifier: Option<Arc<ClientVerifier>>,
    /// The certificate chain. The member's own certificate comes first.
    chain: Vec<Certificate>,
    /// The chain of [`PeerRules::dialing_pair`].
    dialing_chain: Option<Vec<Certificate>>,
    /// The certificates in [`TlsSettings::ca`].
    authorities: Vec<Certificate>,
    relation: Mutex<peers::AuthorityRelation>,
    /// The common names of members, which never authenticate a user.
    member_names: Vec<String>,
    ignores_common_names: bool,
}

impl TlsSettings {
    fn read(&self) -> Result<FileContents, TlsFileError> {
        let mut contents = FileContents::new();
        if let Some(GeneratedPair { certificate, key }) = self.generated.clone() {
            contents.extend([(self.certificate.clone(), certificate.into()), (self.key.clone(), key.into())]);
        }
        let optional = [self.ca.as_ref(), self.revoked.as_ref(), self.unrelated_ca.as_ref()].into_iter().flatten();
        let paths = [&self.certificate, &self.key].into_iter().chain(optional);
        for path in paths.chain(self.dialing_pair().into_iter().flatten()) {
            if !contents.contains_key(path) {
                contents.insert(path.clone(), read(path)?);
            }
        }
        Ok(contents)
    }

    fn dialing_pair(&self) -> Option<&[PathBuf; 2]> {
        self.peers.as_ref()?.dialing_pair.as_ref()
    }

    fn load(&self, contents: &FileContents) -> Result<LoadedFiles, TlsFileError> {
        let load_pair = |certificate: &PathBuf, key: &PathBuf| {
            let chain = certificates(certificate, &contents[certificate])?;
            identity((certificate, &chain), (key, &contents[key])).map(|identity| (chain, identity))
        };
        let (chain, identity) = load_pair(&self.certificate, &self.key)?;
        let dialing = self.dialing_pair().map(|[certificate, key]| load_pair(certificate, key));
        let (dialing_chain, dialing_identity) = dialing.transpose()?.unzip();
        let dials_without_host = dialing_chain.as_ref().is_some_and(|chain| chain[0].names.is_empty());
        let verifier = self.ca.as_ref().map(|ca| self.verifier(ca, contents, dials_without_host)).transpose()?;
        let provider = provider_without(&self.disabled_suites);
        let config = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
        let config = config.map_err(|error| file_error(&self.certificate, error.to_string()))?;
        let config = match &verifier {
            Some(verifier) => config.with_client_cert_verifier(verifier.clone()),
            None => config.with_no_client_auth(),
        };
        let mut config = config.with_cert_resolver(identity.clone());
        let listening_peer = self.peers.as_ref().map(|rules| self.listening_peer(rules, verifier.as_ref()));
        let dialer = listening_peer
            .transpose()?
            .map(|listening_peer| peers::dialer(provider, listening_peer, dialing_identity.unwrap_or(identity)));
        config.alpn_protocols = match self.peers {
            Some(_) => vec![peers::PEER_ALPN.to_vec()],
            None => vec![b"h2".to_vec(), b"http/1.1".to_vec(), NATIVE_ALPN.to_vec()],
        };
        // Disable resumption, which would accept a certificate that has expired since the first handshake.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let authorities = verifier.as_ref().map(|verifier| verifier.trusted.certificates.clone()).unwrap_or_default();
        let member_names = self.member_names.clone();
        Ok(LoadedFiles {
            config: Arc::new(config),
            dialer,
            verifier,
            chain,
            dialing_chain,
            authorities,
            relation: Mutex::default(),
            member_names,
            ignores_common_names: self.ignores_common_names,
        })
    }

    fn verifier(
        &self,
        ca: &Path,
        contents: &FileContents,
        dials_without_host: bool,
    ) -> Result<Arc<ClientVerifier>, TlsFileError> {
        let trusted = trust_store(ca, &contents[ca])?;
        self.check_unrelated(&trusted.certificates, contents)?;
        let subjects = trusted.certificates.iter().map(|certificate| certificate.subject.clone().into()).collect();
        let revoked = self.revoked.as_ref().map(|path| parse_revoked(path, &contents[path])).transpose()?;
        let peers = self.peers.clone();
        let allowed_hosts = self.allowed_hosts.clone();
        let lists = revoked.iter().flatten().map(|list| list.expiry.clone()).collect();
        let revoked = revoked.into_iter().flatten().flat_map(|list| list.serials).collect();
        Ok(Arc::new(ClientVerifier {
            trusted,
            subjects,
            revoked,
            revokes_for_all_issuers: self.revokes_for_all_issuers,
            lists,
            peers,
            allowed_hosts,
            dials_without_host,
        }))
    }
}

fn parse_revoked(path: &Path, text: &[u8]) -> Result<Vec<RevocationList>, TlsFileError> {
    let corrupted = || file_error(path, "is not a revocation list in PEM or DER format, or is corrupted".to_owned());
    let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(text).collect();
    let lists = Some(lists.map_err(|_| corrupted())?).filter(|lists| !lists.is_empty());
    let lists = lists.unwrap_or_else(|| vec![text.into()]);
    lists.iter().map(|list| RevocationList::parse(list).ok_or_else(corrupted)).collect()
}

fn file_error(path: &Path, reason: String) -> TlsFileError {
    TlsFileError { path: path.to_owned(), why: reason }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsFileError> {
    let mut text = Vec::new();
    match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text)) {
        Ok(length) if length as u64 > FILE_BYTES_MAX => {
            Err(file_error(path, format!("has more than {FILE_BYTES_MAX} bytes")))
        }
        Ok(_) => Ok(text),
        Err(error) => Err(file_error(path, format!("cannot be read: {error}"))),
    }
}

/// Combines a certificate chain with the PEM text of its private key. Each argument includes the path of its file, for
/// error messages.
fn identity(
    (chain_path, chain): (&Path, &[Certificate]),
    (key_path, key_pem): (&Path, &[u8]),
) -> Result<Arc<SingleCertAndKey>, TlsFileError> {
    if String::from_utf8_lossy(key_pem)
        .lines()
        .any(|line| line.contains("BEGIN ENCRYPTED") || line.contains(",ENCRYPTED"))
    {
        let reason =
            format!("is encrypted. To remove the password, run: openssl pkey -in {} -out new.key", key_path.display());
        return Err(file_error(key_path, reason));
    }
    let key = PrivateKeyDer::from_pem_slice(key_pem)
        .map_err(|error| file_error(key_path, format!("has no private key in PEM format: {error}")))?;
    let key = signing_key(key).ok_or_else(|| {
        let kinds = "RSA of 2048 to 4096 bits, P-256, P-384, P-521 and Ed25519";
        file_error(
            key_path,
            format!("is corrupted or of an unsupported type. Supported: {kinds}. {HOW_TO_ISSUE}{SERVER_NAME_OPTION}"),
        )
    })?;
    if key.public_key().is_none_or(|public| *public != chain[0].key_info) {
        let reason = format!(
            "does not fit the certificate {}: the first certificate in that file is for another key. Copy both \
             files again, or repeat `ios tls renew` if it was interrupted",
            chain_path.display()
        );
        return Err(file_error(key_path, reason));
    }
    let chain = chain.iter().map(|certificate| certificate.der.clone().into()).collect();
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}

/// Parses a file of trusted certificates.
fn trust_store(path: &Path, text: &[u8]) -> Result<TrustStore, TlsFileError> {
    let certificates = certificates(path, text)?;
    for certificate in &certificates {
        if let Err(error) = webpki::anchor_from_trusted_cert(&certificate.der[..].into()) {
            return Err(file_error(
                path,
                format!("has an unusable certificate {:?}: {error}", certificate.printable_name()),
            ));
        }
    }
    Ok(TrustStore { certificates })
}

/// Parses the certificates in a file. Fails if there is none.
fn certificates(path: &Path, text: &[u8]) -> Result<Vec<Certificate>, TlsFileError> {
    let corrupted = |reason: String| file_error(path, format!("has a corrupted certificate: {reason}"));
    let mut certificates = Vec::new();
    for der in CertificateDer::pem_slice_iter(text) {
        let der = der.map_err(|error| corrupted(error.to_string()))?;
        let not_x509 = || corrupted(format!("certificate {} in the file is not valid X.509", certificates.len() + 1));
        let certificate = Certificate::parse(&der).ok_or_else(not_x509)?;
        certificates.push(certificate);
    }
    if certificates.is_empty() {
        Err(file_error(path, "has no certificate in PEM format".to_owned()))
    } else {
        Ok(certificates)
    }
}
