//! Verifies the certificate of the other side. `rustls` does most of the work. This module also accepts two
//! kinds of certificate that etcd accepts but `rustls` rejects:
//! - A certificate that is itself among the trusted ones, such as a self-signed one. There is no chain to check.
//! - An X.509 version 1 client certificate that a trusted authority has signed directly. It has no extensions, so
//!   its signature and its dates are all there is to check.

use super::{
    HOW_TO_ISSUE, PeerRules, SERVER_NAME_OPTION,
    certificate::{Certificate, Serial, Usage, date},
    provider::provider,
};
use crate::TlsError;
use iosdb_core::message::Expiry;
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, DistinguishedName, Error, InvalidMessage, OtherError,
    RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::verify_tls13_signature_with_raw_key,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

/// Verifies client certificates. It wraps the standard verifier of `rustls`, and keeps a list of the trusted
/// certificates for this module's own checks.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub standard: Arc<dyn ClientCertVerifier>,
    pub roots: Arc<RootCertStore>,
    pub trusted: Vec<Certificate>,
    pub revoked: BTreeSet<Serial>,
    /// The dates of the revocation lists.
    pub lists: Vec<Expiry>,
    /// Present only if the other side must be a member.
    pub peers: Option<PeerRules>,
    pub allowed_hosts: Vec<String>,
    /// Whether the certificate of [`PeerRules::dialing_pair`] names no host.
    pub dials_without_host: bool,
}

/// Like [`ClientVerifier`], for servers.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub standard: Arc<dyn ServerCertVerifier>,
    pub trusted: Vec<Certificate>,
}

/// Why a certificate is refused, in words. `Debug` prints the bare text, because `rustls` formats errors with `Debug`.
#[derive(thiserror::Error)]
#[error("{0}")]
struct CertificateRefusal(String);

impl fmt::Debug for CertificateRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Refuses a certificate. `why` completes a sentence that begins with "the certificate".
fn refuse<T>(why: impl fmt::Display) -> Result<T, Error> {
    Err(CertificateError::Other(OtherError(Arc::new(CertificateRefusal(format!("the certificate {why}"))))).into())
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding.into())
}

/// Checks the validity period and the extended key usage. Neither depends on the issuer.
fn check_dates_and_usage(certificate: &Certificate, usage: Usage, now: UnixTime) -> Result<(), Error> {
    // These errors have an alert of their own, from which the other side learns the reason.
    let [not_before, not_after] =
        [certificate.not_before, certificate.not_after].map(|it| UnixTime::since_unix_epoch(Duration::from_secs(it)));
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
    }
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
    }
    if !certificate.allows(usage) {
        let name = if usage == Usage::Client { "clientAuth" } else { "serverAuth" };
        return refuse(format_args!("lacks the extended key usage {name}. {HOW_TO_ISSUE}"));
    }
    Ok(())
}

fn is_among(trusted: &[Certificate], certificate: &Certificate) -> bool {
    trusted.iter().any(|trusted| trusted.der == certificate.der)
}

impl ClientVerifier {
    /// Checks the certificate of the other side, which has the `role` in the handshake.
    pub fn verify(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        role: Usage,
    ) -> Result<(), Error> {
        let certificate = parse(der)?;
        let has_two_certificates = self.peers.as_ref().is_some_and(|rules| rules.dialing_pair.is_some());
        let usage = if has_two_certificates { role } else { Usage::Client };
        check_dates_and_usage(&certificate, usage, now)?;
        if let Some(rules) = &self.peers {
            self.check_peer(rules, &certificate, role)?;
            check_dates_and_usage(&certificate, if has_two_certificates { role } else { Usage::Server }, now)?;
        }
        self.check_allowed_hosts(der)?;
        self.check_revocation(&Vec::from_iter([der].into_iter().chain(intermediates)))?;
        if is_among(&self.trusted, &certificate) {
            Ok(())
        } else if certificate.is_version_1 {
            self.verify_version_1(&certificate)
        } else if certificate.is_ca {
            refuse(format_args!("belongs to an authority (CA:true), and is not itself a trusted one. {HOW_TO_ISSUE}"))
        } else if usage == Usage::Server {
            let (parsed, algorithms) =
                (ParsedCertificate::try_from(der)?, provider().signature_verification_algorithms);
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms.all)
        } else {
            self.standard.verify_client_cert(der, intermediates, now).map(drop)
        }
    }

    /// Whether the certificate of a peer with this `role` counts for every host.
    pub fn ignores_hosts_of(&self, certificate: &Certificate, role: Usage) -> bool {
        let is_like_own = self.dials_without_host && certificate.names.is_empty();
        role == Usage::Client && self.peers.as_ref().is_some_and(|rules| rules.ignores_hosts_of_callers || is_like_own)
    }

    fn check_peer(&self, rules: &PeerRules, certificate: &Certificate, role: Usage) -> Result<(), Error> {
        let name = certificate.common_name().unwrap_or_default();
        if certificate.names.is_empty() && !self.ignores_hosts_of(certificate, role) {
            refuse("names no host, so it cannot belong to a member")
        } else if !rules.names.is_empty() && !rules.names.contains(&name) {
            refuse(format_args!("has the common name {name:?}, which is not in peer_names"))
        } else {
            Ok(())
        }
    }

    fn check_allowed_hosts(&self, der: &CertificateDer<'_>) -> Result<(), Error> {
        let covers = |host: &String| ServerName::try_from(&host[..]).is_ok_and(|host| Certificate::covers(der, &host));
        if self.allowed_hosts.is_empty() || self.allowed_hosts.iter().any(covers) {
            return Ok(());
        }
        refuse(format_args!("is valid for none of the allowed hosts: {}", self.allowed_hosts.join(", ")))
    }

    fn check_revocation(&self, chain: &[&CertificateDer<'_>]) -> Result<(), Error> {
        // An intermediate certificate that cannot be parsed might be a revoked one, so it is refused too.
        for der in chain.iter().filter(|_| !self.revoked.is_empty()) {
            if self.revoked.contains(&parse(der)?.serial) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }

    fn verify_version_1(&self, certificate: &Certificate) -> Result<(), Error> {
        let algorithms = provider().signature_verification_algorithms.all;
        // Only `rustls` can check name constraints, so an issuer that has them is not accepted here.
        let may_sign = |issuer: &&Certificate| {
            (issuer.is_ca || (issuer.is_version_1 && issuer.is_self_issued())) && !issuer.has_name_constraints
        };
        if self.trusted.iter().filter(may_sign).any(|issuer| certificate.is_signed_by(issuer, algorithms)) {
            return Ok(());
        }
        refuse(format_args!(
            "has X.509 version 1, so it must be signed directly by an authority in client_ca. That authority must \
             have no name constraints, and the signature must not use SHA-1. The certificate has no such signature. \
             {HOW_TO_ISSUE}"
        ))
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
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
            return self.standard.verify_tls12_signature(message, der, signed);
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
        let (key, algorithms) = (parse(der)?.key_info.into(), provider().signature_verification_algorithms);
        verify_tls13_signature_with_raw_key(message, &key, signed, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = parse(der)?;
        check_dates_and_usage(&certificate, Usage::Server, now)?;
        if certificate.is_version_1 {
            refuse(format_args!("has X.509 version 1, and so it has no host name. {HOW_TO_ISSUE}{SERVER_NAME_OPTION}"))
        } else if is_among(&self.trusted, &certificate) {
            verify_server_name(&ParsedCertificate::try_from(der)?, name).map(|()| ServerCertVerified::assertion())
        } else if certificate.is_ca {
            refuse("belongs to an authority (CA:true). To trust this certificate, pass its file to --cacert")
        } else {
            self.standard.verify_server_cert(der, intermediates, name, ocsp, now)
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, der, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, der, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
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
            "the other side does not speak TLS. If it is a member, check `peers` in [tls] on both members".to_owned()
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
            "the issuer is not in peer_ca, or an intermediate certificate is missing".to_owned()
        }
        Error::NoCertificatesPresented => {
            "the client has sent no certificate. It needs one issued by an authority in client_ca".to_owned()
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the client does not speak TLS. Its address for this member has to begin with https://".to_owned()
        }
        Error::AlertReceived(alert) => {
            format!("the client has sent the alert {alert:?}. Check that it trusts this member's certificate")
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the issuer is not in client_ca, or an intermediate certificate is missing".to_owned()
        }
        Error::InvalidCertificate(CertificateError::Other(OtherError(why))) if why.is::<CertificateRefusal>() => {
            why.to_string()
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
