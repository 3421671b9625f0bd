//! Mutual TLS between members. Both ends of a link apply the same checks to the peer's certificate.
//!
//! The handshake does not check host names, because the mapping from hosts to members changes with the cluster's
//! configuration. Instead, both ends call [`Session::is_valid_for`](super::Session::is_valid_for) afterwards.

use super::{
    Certificates, Contents, TlsFileError, TlsSettings, certificate::Certificate, certificates, file_error,
    provider::provider, verify::ClientVerifier,
};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::ClientCertVerifier,
    sign::SingleCertAndKey,
};
use std::sync::Arc;

/// The ALPN identifier of the peer protocol.
pub(super) const PEER_ALPN: &[u8] = b"ios-peer";

/// Settings specific to the peer port.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerRules {
    /// Allowlist of common names for peer certificates. An empty list allows any name.
    pub names: Vec<String>,
}

impl TlsSettings {
    /// Fails if a CA in [`TlsSettings::unrelated_ca`] and a `trusted` CA are the same, or one has issued the other.
    /// With such related CAs, a client certificate could be used as a member certificate, or vice versa.
    pub(super) fn check_unrelated(&self, trusted: &[Certificate], contents: &Contents) -> Result<(), TlsFileError> {
        let Some(path) = &self.unrelated_ca else { return Ok(()) };
        if are_related(trusted, &certificates(path, &contents[path])?) {
            let why = "client_ca and peer_ca share an authority, so a client could use its certificate to act as a \
                member. Use separate authorities, or list the common names of the members' certificates in [tls], \
                such as: peer_names = [\"node-1\", \"node-2\", \"node-3\"]";
            return Err(file_error(path, why.to_owned()));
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
        (self.needs_certificates() && other.needs_certificates())
            .then(|| are_related(&self.loaded().authorities, &other.loaded().authorities))
    }
}

/// The TLS configuration for outgoing peer connections.
pub(super) fn dialer(
    provider: Arc<CryptoProvider>,
    verifier: Arc<ClientVerifier>,
    identity: Arc<SingleCertAndKey>,
) -> Arc<ClientConfig> {
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().expect("the listener has the same provider");
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(ListeningPeer(verifier)));
    let mut config = config.with_client_cert_resolver(identity);
    (config.alpn_protocols, config.resumption) = (vec![PEER_ALPN.to_vec()], Resumption::disabled());
    Arc::new(config)
}

/// Verifies a peer's server certificate by the same rules as a peer's client certificate.
#[derive(Debug)]
struct ListeningPeer(Arc<ClientVerifier>);

impl ServerCertVerifier for ListeningPeer {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.verify_client_cert(der, intermediates, now).map(|_| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, der, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, der, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
