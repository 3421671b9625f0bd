//! The client's side of TLS: which servers it trusts, and its own certificate.

use super::{
    Session, TlsFileError, certificates, identity,
    provider::provider,
    read,
    trust::TrustStore,
    trust_store,
    verify::{ServerVerifier, Side},
};
use crate::{NATIVE_ALPN, clock::Clock, names::host_of};
use iosdb_core::{Nanos, Time};
use rustls::{
    ClientConfig, ClientConnection,
    client::Resumption,
    pki_types::{CertificateDer, ServerName},
};
use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

/// Minimum interval between reloads of the files. New connections trigger the reloads.
const READ_INTERVAL: Nanos = Nanos::secs(1);

/// The TLS files of a client of Ios, in PEM format. Clones are cheap.
///
/// The files are read again for new connections, so a renewed certificate or a new CA needs no restart. While the files
/// are invalid, for example in the middle of a renewal, their previous contents stay in use.
#[derive(Clone)]
pub struct ClientTls(Arc<ClientFiles>);

struct ClientFiles {
    ca: PathBuf,
    certificate_and_key: Option<(PathBuf, PathBuf)>,
    /// The configuration in use, and when the files were last read.
    loaded: Mutex<(Arc<ClientConfig>, Time)>,
}

impl ClientTls {
    /// A client without a certificate. It trusts a member if the member's certificate comes from an authority in the
    /// file `ca` and is valid for the host to which the client connects.
    ///
    /// # Errors
    /// Fails if `ca` cannot be read, or does not contain usable CA certificates in PEM format.
    pub fn new(ca: impl AsRef<Path>) -> Result<Self, TlsFileError> {
        Self::load(ca.as_ref(), None)
    }

    /// Like [`ClientTls::new`], for a client that presents `certificate`. `key` is its private key.
    ///
    /// # Errors
    /// Fails if one of the files cannot be read or has invalid contents, or if `key` does not match `certificate`.
    pub fn with_certificate(
        ca: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, TlsFileError> {
        Self::load(ca.as_ref(), Some((certificate.as_ref(), key.as_ref())))
    }

    fn load(ca: &Path, identity_paths: Option<(&Path, &Path)>) -> Result<Self, TlsFileError> {
        let loaded = Mutex::new((Arc::new(client_config(ca, identity_paths, NATIVE_ALPN)?), Clock::default().now()));
        let certificate_and_key = identity_paths.map(|(certificate, key)| (certificate.to_owned(), key.to_owned()));
        Ok(Self(Arc::new(ClientFiles { ca: ca.to_owned(), certificate_and_key, loaded })))
    }

    /// Begins the client's side of a TLS connection to `address`, a `host:port`. The files are read again first, at
    /// most once per second.
    ///
    /// # Errors
    /// Fails if the host in `address` is neither a valid DNS name nor an IP address.
    pub fn session(&self, address: &str) -> io::Result<Session> {
        let ClientFiles { ca, certificate_and_key, loaded } = &*self.0;
        let (config, read_at) = &mut *loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Clock::default().now();
        if now.since(*read_at) >= READ_INTERVAL {
            *read_at = now;
            let identity_paths = certificate_and_key.as_ref().map(|(certificate, key)| (&**certificate, &**key));
            match client_config(ca, identity_paths, NATIVE_ALPN) {
                Ok(new_config) => *config = Arc::new(new_config),
                Err(error) => {
                    tracing::warn!(why = %error, "the changed certificates cannot be used; the old certificates stay \
                        in use");
                }
            }
        }
        Ok(Session::new(connect(config.clone(), address)?.into(), Side::Client))
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClientTls").field(&self.0.ca).field(&self.0.certificate_and_key).finish()
    }
}

/// Begins a handshake with the server at `address`, a `host:port`.
pub fn connect(config: Arc<ClientConfig>, address: &str) -> io::Result<ClientConnection> {
    let name = ServerName::try_from(host_of(address).to_owned()).map_err(io::Error::other)?;
    ClientConnection::new(config, name).map_err(io::Error::other)
}

/// The configuration of a client that speaks the protocol `alpn`. It takes the same files as `etcdctl`: the
/// trusted CA certificate, and the client's own certificate with its private key.
pub fn client_config(
    authority: &Path,
    certificate_and_key: Option<(&Path, &Path)>,
    alpn: &[u8],
) -> Result<ClientConfig, TlsFileError> {
    let mut config = config_without_certificate(trust_store(authority, &read(authority)?)?);
    if let Some((certificate, key)) = certificate_and_key {
        let chain = certificates(certificate, &read(certificate)?)?;
        config.client_auth_cert_resolver = identity((certificate, &chain), (key, &read(key)?))?;
    }
    config.alpn_protocols = vec![alpn.to_vec()];
    Ok(config)
}

/// The configuration of an HTTPS client that trusts the certificates in `bundle`, except those that cannot be parsed.
pub fn web_client_config(bundle: &[CertificateDer<'_>]) -> ClientConfig {
    config_without_certificate(TrustStore::from_bundle(bundle))
}

fn config_without_certificate(trusted: TrustStore) -> ClientConfig {
    let config = ClientConfig::builder_with_provider(provider());
    let config = config.with_safe_default_protocol_versions().expect("`ring` supports the default TLS versions");
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(ServerVerifier { trusted }));
    let mut config = config.with_no_client_auth();
    // Disable resumption, which would skip verification of the server's certificate.
    config.resumption = Resumption::disabled();
    config
}
