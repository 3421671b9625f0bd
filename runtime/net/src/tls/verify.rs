//! Verifies the certificate of the other side. [`TrustStore`] decides whether its chain is trusted. This module adds
//! the rules of each kind of connection, such as host names and revocation, and explains failures.

use super::{
    HOW_TO_ISSUE, PeerRules, SERVER_NAME_OPTION,
    certificate::{Certificate, Serial, Usage, date},
    provider::provider,
    trust::{Chain, TrustStore},
};
use crate::TlsError;
use iosdb_core::message::Expiry;
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, DistinguishedName, Error, InvalidMessage, OtherError,
    SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use std::{collections::BTreeSet, fmt, sync::Arc};

/// Verifies the certificates of clients, and those of peers at both ends of a link.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub trusted: TrustStore,
    /// The subjects of the trusted certificates. They help a client to choose among its certificates.
    pub subjects: Vec<DistinguishedName>,
    pub revoked: BTreeSet<Serial>,
    /// Whether the serial numbers in `revoked` apply regardless of their issuer, as in etcd.
    pub revokes_for_all_issuers: bool,
    /// The dates of the revocation lists.
    pub lists: Vec<Expiry>,
    /// Present only if the other side must be a member.
    pub peers: Option<PeerRules>,
    pub allowed_hosts: Vec<String>,
    /// Whether the certificate of [`PeerRules::dialing_pair`] names no host.
    pub dials_without_host: bool,
}

/// Verifies that a server has a trusted certificate for the dialed host.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub trusted: TrustStore,
}

/// Why a certificate is rejected, as text. `Debug` prints the bare text, because `rustls` formats errors with `Debug`.
#[derive(thiserror::Error)]
#[error("{0}")]
struct CertificateRejection(String);

impl fmt::Debug for CertificateRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Rejects a certificate. `reason` completes a sentence that begins with "the certificate".
pub(super) fn reject<T>(reason: impl fmt::Display) -> Result<T, Error> {
    Err(CertificateError::Other(OtherError(Arc::new(CertificateRejection(format!("the certificate {reason}"))))).into())
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding.into())
}

impl ClientVerifier {
    /// Checks the certificate of the other side. `role` is that side's role in the handshake.
    pub fn verify(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        role: Usage,
    ) -> Result<(), Error> {
        let chain = Chain::parse(der, intermediates)?;
        // A member with a single certificate uses it both as a client and as a server.
        let has_both_roles = self.peers.as_ref().is_some_and(|rules| rules.dialing_pair.is_none());
        let usages: &[Usage] = if has_both_roles { &[Usage::Client, Usage::Server] } else { &[role] };
        if let Some(rules) = &self.peers {
            self.check_peer(rules, &chain.leaf, role)?;
        }
        let trusted = self.trusted.verify(&chain, usages, now)?;
        self.check_allowed_hosts(der)?;
        self.check_revocation(&chain, trusted)
    }

    /// Whether the certificate of a peer with this `role` counts for every host.
    pub fn ignores_hosts_of(&self, certificate: &Certificate, role: Usage) -> bool {
        let is_like_own = self.dials_without_host && certificate.names.is_empty();
        role == Usage::Client && self.peers.as_ref().is_some_and(|rules| rules.ignores_hosts_of_callers || is_like_own)
    }

    fn check_peer(&self, rules: &PeerRules, certificate: &Certificate, role: Usage) -> Result<(), Error> {
        let name = certificate.common_name().unwrap_or_default();
        if certificate.names.is_empty() && !self.ignores_hosts_of(certificate, role) {
            reject("names no host, so it cannot belong to a member")
        } else if !rules.names.is_empty() && !rules.names.contains(&name) {
            reject(format_args!(
                "has the common name {:?}, which is not in peer_names (--peer-cert-allowed-cn)",
                certificate.printable_name()
            ))
        } else {
            Ok(())
        }
    }

    fn check_allowed_hosts(&self, der: &CertificateDer<'_>) -> Result<(), Error> {
        let covers = |host: &String| ServerName::try_from(&host[..]).is_ok_and(|host| Certificate::covers(der, &host));
        if self.allowed_hosts.is_empty() || self.allowed_hosts.iter().any(covers) {
            return Ok(());
        }
        reject(format_args!("is valid for none of the allowed hosts: {}", self.allowed_hosts.join(", ")))
    }

    /// Fails if a certificate of `chain` is revoked, or `trusted`, the certificate at which its path ends.
    fn check_revocation(&self, chain: &Chain, trusted: &Certificate) -> Result<(), Error> {
        let is_revoked = |certificate: &Certificate| match self.revokes_for_all_issuers {
            true => certificate.serial.has_number_in(&self.revoked),
            false => self.revoked.contains(&certificate.serial),
        };
        // `trusted` is checked too, because the other side need not send an intermediate authority that is among the
        // trusted certificates.
        let is_trusted_revoked = !trusted.is_self_issued() && self.revoked.contains(&trusted.serial);
        if is_trusted_revoked || chain.certificates().any(is_revoked) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(())
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(der, intermediates, now, Usage::Client).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(der)?;
        if !certificate.is_version_1 {
            return verify_tls12_signature(message, der, signed, &provider().signature_verification_algorithms);
        }
        let schemes = provider().signature_verification_algorithms.mapping.iter();
        let algorithms = schemes.filter(|(scheme, _)| *scheme == signed.scheme).flat_map(|(_, algorithms)| *algorithms);
        match certificate.has_signed(message, signed.signature(), algorithms.copied()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(der)?.key_info.into();
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key, signed, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = Chain::parse(der, intermediates)?;
        if chain.leaf.is_version_1 {
            return reject(format_args!(
                "has X.509 version 1, and so it has no host name. {HOW_TO_ISSUE}{SERVER_NAME_OPTION}"
            ));
        }
        self.trusted.verify(&chain, &[Usage::Server], now)?;
        verify_server_name(&ParsedCertificate::try_from(der)?, name)?;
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

/// The role of the local end of a connection. It selects the hint in error messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Side {
    Client,
    Server,
    /// Either end of a link between members.
    Peer,
}

/// Why the session of a client has failed.
pub(super) fn client_error(error: &Error) -> TlsError {
    let text = explain(error, Side::Client);
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => TlsError::Plaintext,
        Error::AlertReceived(alert) => match alert {
            AlertDescription::NoApplicationProtocol => TlsError::WrongPort,
            AlertDescription::CertificateRequired => TlsError::CertificateRequired,
            AlertDescription::CertificateExpired => TlsError::ClientDates,
            AlertDescription::CertificateRevoked => TlsError::ClientRevoked,
            AlertDescription::UnknownCA | AlertDescription::DecryptError => TlsError::ClientIssuer,
            AlertDescription::CertificateUnknown
            | AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate => TlsError::ClientUnsuitable,
            _ => TlsError::Other(format!("it has sent the alert {alert:?}")),
        },
        Error::InvalidCertificate(error) => match error {
            CertificateError::UnknownIssuer => TlsError::ServerIssuer,
            CertificateError::ExpiredContext { not_after, .. } => TlsError::ServerExpired(date(not_after.as_secs())),
            CertificateError::NotValidYetContext { not_before, .. } => {
                TlsError::ServerNotValidYet(date(not_before.as_secs()))
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                TlsError::ServerName(text)
            }
            _ => TlsError::Other(text),
        },
        _ => TlsError::Other(text),
    }
}

/// Explains why a TLS session has failed.
pub(super) fn explain(error: &Error, side: Side) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            format!("the certificate has expired at {}; see `ios tls renew --help`", date(not_after.as_secs()))
        }
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
            format!("the certificate is not valid before {}; check this machine's clock", date(not_before.as_secs()))
        }
        Error::InvalidCertificate(CertificateError::Revoked) => {
            "the certificate or one of its issuers is revoked".to_owned()
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) if side == Side::Peer => {
            "the other side does not speak TLS. If it is a member, check the TLS settings for peers on both members \
             (`peers` in [tls], or the scheme of the peer URLs)"
                .to_owned()
        }
        Error::NoCertificatesPresented if side == Side::Peer => "the other side has sent no certificate".to_owned(),
        Error::NoApplicationProtocol if side == Side::Peer => "the other side is a client, not a member".to_owned(),
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "by the other side's clock, this member's certificate has expired or is not valid yet".to_owned()
        }
        Error::AlertReceived(alert) if side == Side::Peer => {
            format!("the other side has sent the TLS alert {alert:?}; its log says why")
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) if side == Side::Peer => {
            "the issuer is not in peer_ca (--peer-trusted-ca-file), or an intermediate certificate is missing"
                .to_owned()
        }
        Error::NoCertificatesPresented => {
            "the client has sent no certificate. It needs a certificate from a CA in client_ca (--trusted-ca-file)"
                .to_owned()
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the client does not speak TLS. Its address for this member has to begin with https://".to_owned()
        }
        Error::AlertReceived(alert) => {
            format!("the client has sent the alert {alert:?}. Check that it trusts this member's certificate")
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the issuer is not in client_ca (--trusted-ca-file), or an intermediate certificate is missing".to_owned()
        }
        Error::InvalidCertificate(CertificateError::Other(OtherError(reason)))
            if reason.is::<CertificateRejection>() =>
        {
            reason.to_string()
        }
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => format!(
            "the certificate has a kind of key or signature that is not supported, such as SHA-1. {HOW_TO_ISSUE}"
        ),
        Error::InvalidCertificate(CertificateError::BadSignature) => format!(
            "a signature is wrong: either the issuer is not the trusted authority but another one with the same name, \
             or an RSA key has fewer than 2048 bits. {HOW_TO_ISSUE}"
        ),
        other => other.to_string(),
    }
}
