//! Mutual TLS between members. Both ends of a link apply the same checks to the peer's certificate.
//!
//! The handshake does not check host names, because the mapping from hosts to members changes with the cluster's
//! configuration. Instead, both ends call [`Session::is_valid_for`](super::Session::is_valid_for) afterwards.
//!
//! With etcd's flags, members may have no CA. Their links are then encrypted, but [not
//! authenticated](super::Session::is_authenticated).

use super::{
    Certificates, FileContents, LoadedFiles, TlsFileError, TlsSettings,
    certificate::{Certificate, Usage},
    certificates, file_error,
    provider::provider,
    verify::{ClientVerifier, ServerVerifier},
};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    sign::SingleCertAndKey,
};
use std::{
    path::PathBuf,
    sync::{Arc, PoisonError, Weak},
};

/// The ALPN identifier of the peer protocol.
pub(super) const PEER_ALPN: &[u8] = b"ios-peer";

/// Settings specific to the peer port.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerRules {
    /// Allowlist of common names for peer certificates. An empty list allows any name.
    pub names: Vec<String>,
    /// A separate certificate and key for outgoing connections. With them, each certificate of a peer needs only the
    /// key usage of its role. If this certificate names no host, the certificate of a connecting peer need not name one
    /// either.
    pub dialing_pair: Option<[PathBuf; 2]>,
    /// If true, the certificate of a connecting peer counts as valid for every host.
    pub ignores_hosts_of_callers: bool,
    /// Permits a peer port without a CA, at which connecting peers need no certificate.
    pub is_anonymous: bool,
    pub plaintext: Plaintext,
}

/// Where a member with certificates may dial without TLS. It never does so for a peer whose URL is `https`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Plaintext {
    #[default]
    Nowhere,
    /// Only to these peers, each given as `host:port`.
    ToPeers(Vec<String>),
    /// To any peer, because this member itself has not moved to TLS yet.
    Anywhere,
}

impl TlsSettings {
    pub(super) fn listening_peer(
        &self,
        rules: &PeerRules,
        verifier: Option<&Arc<ClientVerifier>>,
    ) -> Result<ListeningPeer, TlsFileError> {
        match verifier {
            Some(verifier) => Ok(ListeningPeer::Member(verifier.clone())),
            None if rules.is_anonymous && self.generated.is_some() => Ok(ListeningPeer::Anyone),
            #[cfg(feature = "etcd-tls")]
            None if rules.is_anonymous => {
                let trusted = super::TrustStore::from_bundle(&rustls_native_certs::load_native_certs().certs);
                Ok(ListeningPeer::Public(ServerVerifier { trusted }))
            }
            None => Err(file_error(&self.certificate, "is used for the peer port, which requires a CA".to_owned())),
        }
    }

    /// Fails if a CA in [`TlsSettings::unrelated_ca`] and a `trusted` CA are the same, or one has issued the other.
    /// With such related CAs, a client certificate could be used as a member certificate, or vice versa.
    pub(super) fn check_unrelated(&self, trusted: &[Certificate], contents: &FileContents) -> Result<(), TlsFileError> {
        let Some(path) = &self.unrelated_ca else { return Ok(()) };
        if are_related(trusted, &certificates(path, &contents[path])?) {
            let reason = "client_ca and peer_ca share an authority, so a client could use its certificate to act as a \
                member. Use separate authorities, or list the common names of the members' certificates in [tls], \
                such as: peer_names = [\"node-1\", \"node-2\", \"node-3\"]";
            return Err(file_error(path, reason.to_owned()));
        }
        Ok(())
    }
}

fn are_related(first: &[Certificate], second: &[Certificate]) -> bool {
    let algorithms = provider().signature_verification_algorithms.all;
    let mut pairs = first.iter().flat_map(|a| second.iter().map(move |b| (a, b)));
    pairs.any(|(a, b)| a.key_info == b.key_info || a.is_signed_by(b, algorithms) || b.is_signed_by(a, algorithms))
}

impl Certificates {
    /// Whether both trust the same CA, or a CA of one has issued a CA of the other. `None` if either has no CA.
    pub fn shares_authority(&self, other: &Certificates) -> Option<bool> {
        let own_files = self.loaded();
        let other_files = other.loaded();
        own_files.verifier.as_ref().and(other_files.verifier.as_ref())?;
        let mut cached = own_files.relation.lock().unwrap_or_else(PoisonError::into_inner);
        if cached.other_files.as_ptr() != Arc::as_ptr(&other_files) {
            cached.is_related = are_related(&own_files.authorities, &other_files.authorities);
            cached.other_files = Arc::downgrade(&other_files);
        }
        Some(cached.is_related)
    }
}

/// The last result of [`Certificates::shares_authority`]. It is cached because it may verify signatures, and every
/// request for metrics needs it.
#[derive(Default, Debug)]
pub(super) struct AuthorityRelation {
    other_files: Weak<LoadedFiles>,
    is_related: bool,
}

/// The TLS configuration for outgoing peer connections.
pub(super) fn dialer(
    provider: Arc<CryptoProvider>,
    listener: ListeningPeer,
    identity: Arc<SingleCertAndKey>,
) -> Arc<ClientConfig> {
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().expect("the listener has the same provider");
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(listener));
    let mut config = config.with_client_cert_resolver(identity);
    config.alpn_protocols = vec![PEER_ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

/// Which certificate a peer must present when this member dials it.
#[derive(Debug)]
pub(super) enum ListeningPeer {
    Member(Arc<ClientVerifier>),
    /// A certificate for the dialed host, from an authority that the operating system trusts.
    #[cfg_attr(not(feature = "etcd-tls"), expect(dead_code, reason = "only the flags of etcd lead here"))]
    Public(ServerVerifier),
    Anyone,
}

impl ServerCertVerifier for ListeningPeer {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Self::Member(verifier) => verifier.verify(der, intermediates, now, Usage::Server)?,
            Self::Public(verifier) => return verifier.verify_server_cert(der, intermediates, host, ocsp, now),
            Self::Anyone => {}
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, der, signed, &provider().signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, der, signed, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
