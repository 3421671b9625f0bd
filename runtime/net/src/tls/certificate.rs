//! What Ios needs to know of X.509 certificates and revocation lists (RFC 5280). `rustls` does not expose some of their
//! fields, and cannot read version 1 certificates at all.

use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm},
    server::ParsedCertificate,
};
use std::time::Duration;
use x509_cert::{
    AlgorithmIdentifier, Version,
    certificate::{Raw, TbsCertificateInner},
    crl::TbsCertList,
    der::{
        Any, AnyRef, DateTime, Decode, Encode, Tag, Tagged,
        asn1::BitStringRef,
        oid::{
            ObjectIdentifier,
            db::{rfc4519::COMMON_NAME, rfc5280},
        },
    },
    ext::pkix::{ExtendedKeyUsage, SubjectAltName, name::GeneralName},
    name::Name,
};

pub(super) const SERVER_AUTH: ObjectIdentifier = rfc5280::ID_KP_SERVER_AUTH;
pub(super) const CLIENT_AUTH: ObjectIdentifier = rfc5280::ID_KP_CLIENT_AUTH;

#[derive(Clone, Default, Debug)]
pub(super) struct Certificate {
    pub der: Vec<u8>,
    pub is_version_1: bool,
    pub serial: Serial,
    pub issuer: Name,
    pub subject: Name,
    /// The first and the last second of the validity period, as Unix times.
    pub not_before: u64,
    pub not_after: u64,
    /// The encoded `SubjectPublicKeyInfo`.
    pub key_info: Vec<u8>,
    key_algorithm: Vec<u8>,
    key: Vec<u8>,
    /// The part that the issuer has signed.
    signed_part: Vec<u8>,
    signature_algorithm: Vec<u8>,
    signature: Vec<u8>,
    /// The certificate's DNS names and IP addresses.
    pub names: Vec<GeneralName>,
    pub is_ca: bool,
    pub has_name_constraints: bool,
    /// The extended key usages. `None` allows all usages.
    usages: Option<Vec<ObjectIdentifier>>,
}

/// Identifies a certificate in a revocation list.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Serial {
    /// The serial number, big-endian.
    number: Vec<u8>,
    /// The encoded name of the issuer.
    issuer: Vec<u8>,
}

/// The certificates that a revocation list revokes; `None` if the list is malformed. The list's signature and dates are
/// not checked: the list comes from the operator and is trusted, and an outdated list is safer than none.
pub(super) fn revoked_serials(list: &[u8]) -> Option<Vec<Serial>> {
    let [signed_part, _, _] = Vec::<AnyRef<'_>>::from_der(list).ok()?[..] else { return None };
    let mut fields: Vec<AnyRef<'_>> = signed_part.decode_as().ok()?;
    // `x509_cert` requires the version, which a list of version 1 omits. `openssl ca -gencrl` writes such lists.
    if fields.first()?.tag() != Tag::Integer {
        fields.insert(0, AnyRef::new(Tag::Integer, &[Version::V1 as u8]).ok()?);
    }
    let list = TbsCertList::<Raw>::from_der(&fields.to_der().ok()?).ok()?;
    let issuer = list.issuer.to_der().ok()?;
    let numbers = list.revoked_certificates.iter().flatten().map(|entry| entry.serial_number.as_bytes().to_vec());
    Some(numbers.map(|number| Serial { number, issuer: issuer.clone() }).collect())
}

/// An algorithm as `rustls` identifies it: encoded, but without tag and length.
fn algorithm_id(algorithm: &AlgorithmIdentifier) -> Option<Vec<u8>> {
    Some(Any::encode_from(algorithm).ok()?.value().to_vec())
}

/// Formats a Unix time as a date and time in UTC.
pub(super) fn date(seconds: u64) -> String {
    DateTime::from_unix_duration(Duration::from_secs(seconds)).map_or(seconds.to_string(), |date| date.to_string())
}

impl Certificate {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        // The signature covers the original bytes. Encoding the decoded fields again might give other ones.
        let [signed_part, algorithm, signature] = Vec::<AnyRef<'_>>::from_der(der).ok()?[..] else { return None };
        let fields: TbsCertificateInner<Raw> = signed_part.decode_as().ok()?;
        let (is_version_1, key_info) = (fields.version() == Version::V1, fields.subject_public_key_info());
        if *fields.signature() != algorithm.decode_as::<AlgorithmIdentifier>().ok()?
            || (is_version_1 && fields.extensions().is_some())
        {
            return None;
        }
        let mut certificate = Self {
            der: der.to_vec(),
            is_version_1,
            serial: Serial {
                number: fields.serial_number().as_bytes().to_vec(),
                issuer: fields.issuer().to_der().ok()?,
            },
            issuer: fields.issuer().clone(),
            subject: fields.subject().clone(),
            not_before: fields.validity().not_before.to_unix_duration().as_secs(),
            not_after: fields.validity().not_after.to_unix_duration().as_secs(),
            key_info: key_info.to_der().ok()?,
            key_algorithm: algorithm_id(&key_info.algorithm)?,
            key: key_info.subject_public_key.as_bytes()?.to_vec(),
            signed_part: signed_part.to_der().ok()?,
            signature_algorithm: algorithm_id(fields.signature())?,
            signature: signature.decode_as::<BitStringRef<'_>>().ok()?.as_bytes()?.to_vec(),
            ..Self::default()
        };
        for extension in fields.extensions().into_iter().flatten() {
            certificate.read_extension(extension.extn_id, extension.extn_value.as_bytes()).ok()?;
        }
        Some(certificate)
    }

    fn read_extension(&mut self, id: ObjectIdentifier, value: &[u8]) -> x509_cert::der::Result<()> {
        match id {
            rfc5280::ID_CE_SUBJECT_ALT_NAME => {
                self.names = SubjectAltName::from_der(value)?.0;
                self.names.retain(|name| matches!(name, GeneralName::DnsName(_) | GeneralName::IpAddress(_)));
            }
            // The type `BasicConstraints` would refuse an authority whose path length exceeds 255.
            rfc5280::ID_CE_BASIC_CONSTRAINTS => {
                self.is_ca = Vec::<AnyRef<'_>>::from_der(value)?
                    .first()
                    .is_some_and(|flag| flag.decode_as::<bool>() == Ok(true));
            }
            rfc5280::ID_CE_NAME_CONSTRAINTS => self.has_name_constraints = true,
            rfc5280::ID_CE_EXT_KEY_USAGE => self.usages = Some(ExtendedKeyUsage::from_der(value)?.0),
            _ => {}
        }
        Ok(())
    }

    /// Whether the certificate's extended key usage includes `usage`.
    pub fn allows(&self, usage: ObjectIdentifier) -> bool {
        self.usages
            .as_ref()
            .is_none_or(|usages| usages.contains(&usage) || usages.contains(&rfc5280::ANY_EXTENDED_KEY_USAGE))
    }

    /// The common name of the certificate's subject. If there are several, the last one is used, as in etcd.
    pub fn common_name(&self) -> Option<String> {
        let name = self.subject.iter().filter(|attribute| attribute.oid == COMMON_NAME).last()?;
        String::from_utf8(name.value.value().to_vec()).ok()
    }

    /// Whether the certificate is valid for a host name or an IP address.
    pub fn covers(der: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
        ParsedCertificate::try_from(der).is_ok_and(|parsed| verify_server_name(&parsed, host).is_ok())
    }

    pub fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// Why the certificate is invalid at the Unix time `now`; `None` if it is valid.
    pub fn validity_error(&self, now: u64) -> Option<String> {
        if now < self.not_before {
            return Some(format!("is not valid before {}", date(self.not_before)));
        }
        (now > self.not_after).then(|| format!("has expired at {}", date(self.not_after)))
    }

    /// Whether `signature` verifies with the key of this certificate, using one of the `algorithms`.
    pub fn has_signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithms: impl IntoIterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    ) -> bool {
        let mut matching =
            algorithms.into_iter().filter(|algorithm| *algorithm.public_key_alg_id() == self.key_algorithm);
        matching.any(|algorithm| algorithm.verify_signature(&self.key, message, signature).is_ok())
    }

    /// Whether `issuer` has signed this certificate with one of the `algorithms`.
    pub fn is_signed_by(&self, issuer: &Self, algorithms: &[&'static dyn SignatureVerificationAlgorithm]) -> bool {
        let matching = algorithms.iter().filter(|algorithm| *algorithm.signature_alg_id() == self.signature_algorithm);
        self.issuer == issuer.subject && issuer.has_signed(&self.signed_part, &self.signature, matching.copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::{CertificateRevocationListDer, pem::PemObject};

    /// Made by OpenSSL: two common names, a serial number of 24 bytes, and a path length of 1000.
    const AUTHORITY: &[u8] = b"-----BEGIN CERTIFICATE-----
MIIBEzCBxqADAgECAhgBAgMEBQYHCAkKCwwNDg8QERITFBUWFxgwBQYDK2VwMB0x
DjAMBgNVBAMMBWZpcnN0MQswCQYDVQQDDAJjYTAeFw0yNjEyMzExNjM5MjVaFw0y
NzAxMzAxNjM5MjVaMB0xDjAMBgNVBAMMBWZpcnN0MQswCQYDVQQDDAJjYTAqMAUG
AytlcAMhAEtBx/MpAlEQvoX2t9dJ/gO/ZlRd2cLFOGCfGhtLKpOOoxQwEjAQBgNV
HRMECTAHAQH/AgID6DAFBgMrZXADQQC7sNRuQLHZJELAEL9C6OR4VoLlHxc2GGHP
1TuH1GZVXO6g4C9EGuOUNq/3gkvqTrrxOMiCetZD5qfIa+M7aQEC
-----END CERTIFICATE-----
";
    const VERSION_1: &[u8] = b"-----BEGIN CERTIFICATE-----
MIHSMIGFAgECMAUGAytlcDAdMQ4wDAYDVQQDDAVmaXJzdDELMAkGA1UEAwwCY2Ew
HhcNMjYxMjMxMTYzOTI1WhcNMjcwMTMwMTYzOTI1WjAOMQwwCgYDVQQDDANvbGQw
KjAFBgMrZXADIQBLQcfzKQJREL6F9rfXSf4Dv2ZUXdnCxThgnxobSyqTjjAFBgMr
ZXADQQCb0thkN7aZdDWgoQ/2N13X4jcOkAFl/Qck+0k3CdQmaqnCw9HxiqYOx734
2hdX7Box6lQOohawUZhUbkQL498F
-----END CERTIFICATE-----
";
    /// Revokes the authority.
    const LIST_OF_VERSION_1: &[u8] = b"-----BEGIN X509 CRL-----
MIG9MHEwBQYDK2VwMB0xDjAMBgNVBAMMBWZpcnN0MQswCQYDVQQDDAJjYRcNMjYx
MjMxMTYzOTI1WhcNMjcwMTAxMTYzOTI1WjArMCkCGAECAwQFBgcICQoLDA0ODxAR
EhMUFRYXGBcNMjYxMjMxMTYzOTI1WjAFBgMrZXADQQBZNvFin2ln1W/k5rkR2TzI
hKdi9Nb4KKvsrMn5gx0p9snQMYlFKMw0yJ2Ivf5MO1Dpt74ALEdGO5O6fnLaymwC
-----END X509 CRL-----
";

    #[test]
    fn old_and_unusual_certificates_and_lists_are_read() {
        let [authority, old] = [AUTHORITY, VERSION_1]
            .map(|pem| Certificate::parse(&CertificateDer::from_pem_slice(pem).unwrap()).unwrap());
        assert!(authority.is_ca && !authority.is_version_1 && old.is_version_1);
        assert_eq!(authority.common_name().unwrap(), "ca");
        assert!(old.is_signed_by(&authority, super::super::provider().signature_verification_algorithms.all));
        let list = CertificateRevocationListDer::from_pem_slice(LIST_OF_VERSION_1).unwrap();
        assert_eq!(revoked_serials(&list), Some(vec![authority.serial]));
    }

    #[test]
    fn damaged_certificate_is_refused_or_lacks_a_valid_signature() {
        let der = CertificateDer::from_pem_slice(AUTHORITY).unwrap();
        let (authority, provider) = (Certificate::parse(&der).unwrap(), super::super::provider());
        for position in 0..der.len() {
            let mut damaged = der.to_vec();
            damaged[position] ^= 1 << (position % 8);
            let parsed = Certificate::parse(&damaged.into());
            assert!(
                !parsed.is_some_and(|it| it.is_signed_by(&authority, provider.signature_verification_algorithms.all)),
                "{position}"
            );
        }
    }
}
