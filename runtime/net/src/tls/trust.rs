//! Decides whether a certificate chain leads to a trusted certificate. Every TLS connection of Ios, whether incoming or
//! outgoing, and every later recheck goes through [`TrustStore::verify`].
//!
//! The path validation of `rustls` (the crate `webpki`) is not enough on its own, for two reasons:
//! - Its search for a path can take seconds, and a member verifies certificates on the consensus thread.
//! - It reads only the name, the key and the name constraints of a trusted certificate. So any trusted certificate
//!   could issue others, even if it has expired or is not an authority. Go's `crypto/x509`, which etcd uses, applies
//!   the same rules to trusted certificates as to intermediate ones.
//!
//! Therefore this module searches for the path, within [`WORK_MAX`], and applies Go's rules to it. Then `webpki`
//! validates that one path, which adds strict parsing, and the name constraints that [`constraints`] leaves to it.

use super::{
    HOW_TO_ISSUE, NEVER_EXPIRES,
    certificate::{Certificate, Usage},
    constraints,
    provider::provider,
    verify::reject,
};
use rustls::{
    CertificateError, Error,
    pki_types::{
        AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, UnixTime, alg_id,
    },
};
use std::{borrow::Cow, time::Duration};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, anchor_from_trusted_cert};

/// The work that one chain may cause. A unit is about a microsecond of CPU time in a release build. The work is
/// estimated rather than measured, so that a chain gets the same verdict on every machine and under any load.
const WORK_MAX: usize = 12_000;
/// The work of trying one certificate as the issuer of another, without the signature.
const WORK_PER_CANDIDATE: usize = 20;
/// This many bytes of a chain count as one unit of work. That allows for the smallest possible elements, and for the
/// session, which parses the chain again to learn its dates and names.
const PARSED_BYTES_PER_UNIT: usize = 4;
/// Hashing this many bytes is one unit of work.
const HASHED_BYTES_PER_UNIT: usize = 256;
/// The maximum number of intermediate certificates in a path. `webpki` has the same limit.
const INTERMEDIATES_MAX: usize = 6;
const NAME_NOT_PERMITTED: &str = "has a name that its issuers may not certify";

/// The trusted certificates. Each is trusted as itself. Only an authority may also issue other certificates.
#[derive(Debug)]
pub(super) struct TrustStore {
    pub certificates: Vec<Certificate>,
}

/// The certificates that the other side has sent.
pub(super) struct Chain {
    pub leaf: Certificate,
    /// In any order, and without duplicates. Some may be unrelated to the leaf.
    pub intermediates: Vec<Certificate>,
}

impl Chain {
    /// Fails if any certificate is malformed, even one that no path needs, as etcd does.
    pub fn parse(leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<Self, Error> {
        let parse = |der: &CertificateDer<'_>| -> Result<Certificate, Error> {
            let certificate = Certificate::parse(der).ok_or(CertificateError::BadEncoding)?;
            match certificate.malformation {
                Some(malformation) => reject(format_args!("{:?} {malformation}", certificate.printable_name())),
                None => Ok(certificate),
            }
        };
        let mut chain = Self { leaf: parse(leaf)?, intermediates: Vec::new() };
        for der in intermediates {
            if !chain.certificates().any(|known| known.der == **der) {
                chain.intermediates.push(parse(der)?);
            }
        }
        Ok(chain)
    }

    pub fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        [&self.leaf].into_iter().chain(&self.intermediates)
    }
}

impl TrustStore {
    /// A store for a bundle of authorities, such as that of the operating system. Skips what cannot be parsed.
    pub fn from_bundle(bundle: &[CertificateDer<'_>]) -> Self {
        Self { certificates: bundle.iter().filter_map(Certificate::parse).collect() }
    }

    /// Checks that the leaf of `chain` is valid for all `usages`, and is trusted. Returns the trusted certificate at
    /// the end of its path. Host names and revocation are left to the caller.
    pub fn verify<'a>(&'a self, chain: &'a Chain, usages: &[Usage], now: UnixTime) -> Result<&'a Certificate, Error> {
        let leaf = &chain.leaf;
        check_leaf(leaf, usages, now)?;
        if let Some(trusted) = self.certificates.iter().find(|trusted| trusted.der == leaf.der) {
            return Ok(trusted);
        }
        if leaf.is_ca {
            return reject(format_args!(
                "belongs to an authority (CA:true), and is not itself in the file of trusted certificates. \
                 {HOW_TO_ISSUE}"
            ));
        }
        let chain_bytes: usize = chain.certificates().map(|certificate| certificate.der.len()).sum();
        let mut search = PathSearch {
            trusted: &self.certificates,
            // `webpki` cannot validate the path of a version 1 certificate, so only the simplest path is accepted.
            intermediates: if leaf.is_version_1 { &[] } else { &chain.intermediates },
            usages,
            now,
            work: chain_bytes / PARSED_BYTES_PER_UNIT,
            signatures: Vec::new(),
            failure: None,
        };
        if let Some(trusted) = search.extend(&mut vec![leaf]) {
            return Ok(trusted);
        }
        if search.work > WORK_MAX {
            return reject(
                "has a chain that takes too much work to verify. Send only the intermediate certificates that it \
                 needs, and prefer keys of P-256 or RSA to those of P-384 and P-521",
            );
        }
        if leaf.is_version_1 {
            return reject(format_args!(
                "has X.509 version 1, so it must be signed directly by a valid authority in client_ca. That authority \
                 must have no name constraints, and the signature must not use SHA-1. The certificate has no such \
                 signature. {HOW_TO_ISSUE}"
            ));
        }
        Err(search.failure.unwrap_or(CertificateError::UnknownIssuer.into()))
    }

    /// The earliest Unix time, at or after `from`, at which a trusted certificate expires.
    pub fn next_expiry(&self, from: u64) -> u64 {
        let expiries = self.certificates.iter().map(|certificate| certificate.not_after);
        expiries.filter(|expiry| *expiry >= from).min().unwrap_or(NEVER_EXPIRES)
    }
}

/// A depth-first search from the leaf towards the trusted certificates. A path lists the leaf first.
///
/// The search matches issuers by name. It verifies signatures only once a path has reached a trusted certificate, and
/// begins at that end. So it never computes with a key that an unauthenticated client has chosen.
struct PathSearch<'a, 'u> {
    trusted: &'a [Certificate],
    intermediates: &'a [Certificate],
    usages: &'u [Usage],
    now: UnixTime,
    /// The work so far, in the units of [`WORK_MAX`].
    work: usize,
    /// The results of the signature checks so far. They are cached, because several paths may share a signature.
    signatures: Vec<CheckedSignature<'a>>,
    /// The most informative reason for which a path has failed.
    failure: Option<Error>,
}

struct CheckedSignature<'a> {
    certificate: &'a Certificate,
    issuer: &'a Certificate,
    is_valid: bool,
}

impl<'a> PathSearch<'a, '_> {
    /// Accounts for work that is about to be done. After one failure, all later calls fail too.
    fn charge_work(&mut self, work: usize) -> Result<(), Error> {
        self.work = self.work.saturating_add(work);
        if self.work > WORK_MAX { Err(CertificateError::UnknownIssuer.into()) } else { Ok(()) }
    }

    /// Tries to complete `path`. Returns the trusted certificate at the end of the first valid path.
    fn extend(&mut self, path: &mut Vec<&'a Certificate>) -> Option<&'a Certificate> {
        let last = path[path.len() - 1];
        for trusted in possible_issuers(self.trusted, last) {
            self.charge_work(WORK_PER_CANDIDATE).ok()?;
            match self.validate(&[&path[..], &[trusted]].concat()) {
                Ok(()) => return Some(trusted),
                // A wrong signature only means that another authority has the same name, so it does not replace an
                // earlier failure.
                Err(Error::InvalidCertificate(CertificateError::BadSignature)) if self.failure.is_some() => {}
                Err(error) => self.failure = Some(error),
            }
        }
        if path.len() > INTERMEDIATES_MAX {
            return None;
        }
        for issuer in possible_issuers(self.intermediates, last) {
            self.charge_work(WORK_PER_CANDIDATE).ok()?;
            let is_loop = path.iter().any(|known| known.subject == issuer.subject && known.key == issuer.key);
            if is_loop {
                continue;
            }
            path.push(issuer);
            if let Some(trusted) = self.extend(path) {
                return Some(trusted);
            }
            path.pop();
        }
        None
    }

    /// Validates a path that ends with a trusted certificate.
    fn validate(&mut self, path: &[&'a Certificate]) -> Result<(), Error> {
        for position in (1..path.len()).rev() {
            let certificate = path[position - 1];
            let issuer = path[position];
            self.verify_signature(certificate, issuer)?;
            if let Some(reason) = issuer_error(issuer, position - 1, self.usages, self.now) {
                return reject(format_args!("depends on the issuer {:?}, which {reason}", issuer.printable_name()));
            }
            if certificate.depends_on_policies {
                let name = certificate.printable_name();
                return reject(format_args!("{name:?} requires certificate policies, which Ios does not evaluate"));
            }
        }
        if path[0].is_version_1 {
            return if path[1].name_constraint_count == 0 { Ok(()) } else { reject("is subject to name constraints") };
        }
        self.charge_work(name_constraint_work(path))?;
        if !constraints::are_satisfied(path) {
            return reject(NAME_NOT_PERMITTED);
        }
        validate_with_webpki(path, self.now)
    }

    fn verify_signature(&mut self, certificate: &'a Certificate, issuer: &'a Certificate) -> Result<(), Error> {
        let algorithms = provider().signature_verification_algorithms.all;
        if !algorithms.iter().any(|algorithm| *algorithm.signature_alg_id() == certificate.signature_algorithm) {
            return Err(Error::InvalidCertificate(CertificateError::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id: certificate.signature_algorithm.clone(),
                supported_algorithms: Vec::new(),
            }));
        }
        let is_same = |checked: &&CheckedSignature<'_>| {
            std::ptr::eq(checked.certificate, certificate) && checked.issuer.key_info == issuer.key_info
        };
        let is_valid = match self.signatures.iter().find(is_same) {
            Some(checked) => checked.is_valid,
            None => {
                self.charge_work(signature_work(issuer) + certificate.der.len() / HASHED_BYTES_PER_UNIT)?;
                let is_valid = certificate.is_signed_by(issuer, algorithms);
                self.signatures.push(CheckedSignature { certificate, issuer, is_valid });
                is_valid
            }
        };
        if is_valid { Ok(()) } else { Err(CertificateError::BadSignature.into()) }
    }
}

/// The `candidates` that have the name of the issuer of `certificate`. Those with the right key identifier come first,
/// so that many authorities can share a name.
fn possible_issuers<'a>(candidates: &'a [Certificate], certificate: &Certificate) -> Vec<&'a Certificate> {
    let mut issuers: Vec<_> = candidates.iter().filter(|issuer| issuer.subject == certificate.issuer).collect();
    issuers.sort_by_key(|issuer| issuer.key_id != certificate.issuer_key_id);
    issuers
}

/// The checks that do not depend on an issuer.
fn check_leaf(leaf: &Certificate, usages: &[Usage], now: UnixTime) -> Result<(), Error> {
    // Each of these two errors has its own TLS alert, from which the other side learns the reason.
    let not_before = UnixTime::since_unix_epoch(Duration::from_secs(leaf.not_before));
    let not_after = UnixTime::since_unix_epoch(Duration::from_secs(leaf.not_after));
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
    }
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
    }
    match extension_error(leaf, usages) {
        Some(reason) => reject(format_args!("{reason}. {HOW_TO_ISSUE}")),
        None => Ok(()),
    }
}

/// Why `issuer` cannot be part of a path that has `intermediates_below` certificates between it and the leaf.
fn issuer_error(issuer: &Certificate, intermediates_below: usize, usages: &[Usage], now: UnixTime) -> Option<String> {
    if let Some(malformation) = issuer.malformation {
        return Some(malformation.to_owned());
    }
    if !issuer.is_authority() {
        return Some("is not an authority (CA:true), and so may not issue certificates".to_owned());
    }
    if !issuer.may_sign_certificates {
        return Some("lacks the key usage keyCertSign".to_owned());
    }
    if let Some(limit) = issuer.path_length_max.filter(|limit| intermediates_below > *limit) {
        return Some(format!("permits only {limit} intermediate certificates below it"));
    }
    issuer.validity_error(now.as_secs()).or_else(|| extension_error(issuer, usages))
}

/// The rules for extensions that apply to every certificate of a path.
fn extension_error(certificate: &Certificate, usages: &[Usage]) -> Option<String> {
    if certificate.has_unknown_critical_extension {
        return Some("has a critical extension that is not supported".to_owned());
    }
    let missing = usages.iter().find(|usage| !certificate.allows(**usage))?;
    let name = if *missing == Usage::Client { "clientAuth" } else { "serverAuth" };
    Some(format!("lacks the extended key usage {name}"))
}

/// The work of verifying one signature with the key of `issuer`.
fn signature_work(issuer: &Certificate) -> usize {
    let algorithm = &issuer.key_algorithm[..];
    if algorithm == &*alg_id::ECDSA_P521 {
        2000
    } else if algorithm == &*alg_id::ECDSA_P384 {
        1000
    } else if algorithm == &*alg_id::RSA_ENCRYPTION {
        // The time grows with the square of the key's length. This gives 100 units for 2048 bits.
        100 * (issuer.key.len() / 256).max(1).pow(2)
    } else {
        100
    }
}

/// The work of [`constraints::are_satisfied`] and [`validate_with_webpki`]. They compare each name constraint with each
/// name further down the path.
fn name_constraint_work(path: &[&Certificate]) -> usize {
    let mut work = 0;
    let mut names_below = 0;
    for certificate in path {
        work += WORK_PER_CANDIDATE + certificate.name_constraint_count * names_below;
        // The subject counts as a name too.
        names_below += certificate.alternative_name_count + 1;
    }
    work
}

/// Validates a path whose signatures, extended key usages, URIs and mail addresses are already verified.
fn validate_with_webpki(path: &[&Certificate], now: UnixTime) -> Result<(), Error> {
    let path: Option<Vec<_>> = path.iter().copied().map(constraints::hide_from_webpki).collect();
    let path = &path.ok_or(CertificateError::BadEncoding)?[..];
    let encoded: Vec<CertificateDer<'_>> = path.iter().map(|certificate| certificate.der[..].into()).collect();
    let [leaf, intermediates @ .., trusted] = &encoded[..] else { unreachable!("a path has two ends") };
    let all_algorithms = provider().signature_verification_algorithms.all;
    let verified: Vec<_> = all_algorithms.iter().map(|&algorithm| VerifiedSignatures { algorithm, path }).collect();
    let algorithms: Vec<_> = verified.iter().map(|entry| entry as &dyn SignatureVerificationAlgorithm).collect();
    let validate = || -> Result<(), webpki::Error> {
        let anchors = [anchor_from_trusted_cert(trusted)?];
        let leaf = EndEntityCert::try_from(leaf)?;
        leaf.verify_for_usage(&algorithms, &anchors, intermediates, now, AnyUsage, None, None).map(drop)
    };
    match validate() {
        Ok(()) => Ok(()),
        Err(webpki::Error::NameConstraintViolation) => reject(NAME_NOT_PERMITTED),
        Err(error) => reject(format_args!("has an invalid chain: {error}")),
    }
}

/// Accepts exactly the signatures along a path that [`PathSearch`] has verified, so that none is computed twice.
#[derive(Debug)]
struct VerifiedSignatures<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    path: &'a [Cow<'a, Certificate>],
}

impl SignatureVerificationAlgorithm for VerifiedSignatures<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let is_verified = self.path.iter().zip(&self.path[1..]).any(|(certificate, issuer)| {
            issuer.key == key && certificate.signature == signature && certificate.signed_part == message
        });
        if is_verified { Ok(()) } else { Err(InvalidSignature) }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// Leaves extended key usages to [`extension_error`], which also knows `anyExtendedKeyUsage`.
struct AnyUsage;

impl ExtendedKeyUsageValidator for AnyUsage {
    fn validate(&self, _: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}
