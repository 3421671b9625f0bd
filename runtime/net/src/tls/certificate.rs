//! Parses the fields that Ios needs from X.509 certificates and revocation lists (RFC 5280). `rustls` does not expose
//! some of these fields, and cannot read version 1 certificates at all.

use super::{
    conformance,
    constraints::{self, Constraint},
};
use iosdb_core::message::{Expiry, Holder};
use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm},
    server::ParsedCertificate,
};
use std::collections::BTreeSet;
use x509_parser::{
    asn1_rs::{BitString, Sequence, ToDer},
    prelude::{ASN1Time, AlgorithmIdentifier, GeneralName, ParsedExtension, X509Certificate, X509Error, X509Version},
};

/// The end of the year 9999 as a Unix time, which stands for "never expires" in RFC 5280.
pub const NEVER_EXPIRES: u64 = 253_402_300_799;
const SHOWN_NAME_MAX: usize = 128;

/// An extended key usage: `serverAuth` or `clientAuth`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Usage {
    Server,
    Client,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum HostName {
    Dns(String),
    Ip(Vec<u8>),
}

#[derive(Clone, Default, Debug)]
pub(super) struct Certificate {
    pub der: Vec<u8>,
    pub is_version_1: bool,
    pub serial: Serial,
    /// The issuer's name, DER-encoded like `subject`.
    pub issuer: Vec<u8>,
    pub subject: Vec<u8>,
    common_name: Option<String>,
    /// The first and the last second of the validity period, as Unix times.
    pub not_before: u64,
    pub not_after: u64,
    /// The encoded `SubjectPublicKeyInfo`.
    pub key_info: Vec<u8>,
    pub key_algorithm: Vec<u8>,
    pub key: Vec<u8>,
    /// The identifiers of this certificate's key and of its issuer's key. They are only hints for finding the issuer.
    pub key_id: Option<Vec<u8>>,
    pub issuer_key_id: Option<Vec<u8>>,
    /// The part that the issuer has signed.
    pub signed_part: Vec<u8>,
    pub signature_algorithm: Vec<u8>,
    pub signature: Vec<u8>,
    /// The certificate's DNS names and IP addresses.
    pub names: Vec<HostName>,
    pub uris: Vec<String>,
    pub mail_addresses: Vec<String>,
    /// The number of subject alternative names of all kinds.
    pub alternative_name_count: usize,
    pub is_ca: bool,
    /// False if the certificate has a key usage, and that lacks `keyCertSign`.
    pub may_sign_certificates: bool,
    /// How many intermediate certificates may follow this one in a path.
    pub path_length_max: Option<usize>,
    /// The number of name constraints of all kinds.
    pub name_constraint_count: usize,
    pub uri_and_mail_constraints: Vec<Constraint>,
    /// This and the next two fields hold the results of the functions in [`conformance`].
    pub malformation: Option<&'static str>,
    pub has_unknown_critical_extension: bool,
    pub depends_on_policies: bool,
    /// The extended key usages. `None` allows all usages.
    usages: Option<Vec<Usage>>,
}

/// Identifies a certificate in a revocation list.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Serial {
    /// The serial number, big-endian.
    pub number: Vec<u8>,
    /// The encoded name of the issuer.
    issuer: Vec<u8>,
}

impl Serial {
    /// Whether `serials` has this number for any issuer.
    pub fn has_number_in(&self, serials: &BTreeSet<Self>) -> bool {
        let lowest = Self { number: self.number.clone(), issuer: Vec::new() };
        serials.range(lowest..).next().is_some_and(|serial| serial.number == self.number)
    }
}

/// A certificate revocation list. It applies regardless of its signature and dates, because it comes from the operator
/// and is trusted, and an outdated list is safer than none.
pub(super) struct RevocationList {
    pub serials: Vec<Serial>,
    pub expiry: Expiry,
}

impl RevocationList {
    /// Returns `None` if the list is malformed.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let ([], list) = x509_parser::parse_x509_crl(der).ok()? else { return None };
        let numbers = list.iter_revoked_certificates().map(|entry| entry.raw_serial().to_vec());
        let serials = numbers.map(|number| Serial { number, issuer: list.issuer().as_raw().to_vec() }).collect();
        let name = printable_name(list.issuer().iter_common_name().last().and_then(|name| name.as_str().ok()));
        let not_before = seconds(list.last_update());
        let not_after = list.next_update().map_or(NEVER_EXPIRES, seconds);
        Some(Self { serials, expiry: Expiry { holder: Holder::RevocationList, name, not_before, not_after } })
    }
}

fn seconds(time: ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0)
}

/// A common name that is safe to log: shortened, and without control characters.
fn printable_name(name: Option<&str>) -> String {
    name.unwrap_or("(no name)").chars().filter(|character| !character.is_control()).take(SHOWN_NAME_MAX).collect()
}

/// An algorithm as `rustls` identifies it: encoded, but without tag and length.
fn algorithm_id(algorithm: &AlgorithmIdentifier<'_>) -> Option<Vec<u8>> {
    let mut id = algorithm.algorithm.to_der_vec().ok()?;
    if let Some(parameters) = &algorithm.parameters {
        parameters.write_der(&mut id).ok()?;
    }
    Some(id)
}

/// Formats a Unix time as a date and time in UTC.
pub(super) fn date(seconds: u64) -> String {
    let Ok(time) = ASN1Time::from_timestamp(seconds.cast_signed()) else { return seconds.to_string() };
    let (hour, minute, second) = time.to_datetime().to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", time.to_datetime().date())
}

impl Certificate {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let ([], parsed) = x509_parser::parse_x509_certificate(der).ok()? else { return None };
        let is_version_1 = parsed.version() == X509Version::V1;
        let key_info = parsed.public_key();
        if is_version_1 && !parsed.extensions().is_empty() {
            return None;
        }
        let issuer = parsed.issuer().as_raw();
        let common_name = parsed.subject().iter_common_name().last();
        let mut certificate = Self {
            der: der.to_vec(),
            is_version_1,
            serial: Serial { number: parsed.raw_serial().to_vec(), issuer: issuer.to_vec() },
            issuer: issuer.to_vec(),
            subject: parsed.subject().as_raw().to_vec(),
            common_name: common_name.and_then(conformance::attribute_text),
            not_before: seconds(parsed.validity().not_before),
            not_after: seconds(parsed.validity().not_after),
            key_info: key_info.raw.to_vec(),
            key_algorithm: algorithm_id(&key_info.algorithm)?,
            key: key_info.subject_public_key.data.to_vec(),
            signed_part: parsed.tbs_certificate.as_ref().to_vec(),
            signature_algorithm: algorithm_id(&parsed.signature)?,
            signature: parsed.signature_value.data.to_vec(),
            name_constraint_count: constraints::subtrees_of(&parsed).count(),
            uri_and_mail_constraints: constraints::uri_and_mail_constraints(&parsed),
            malformation: conformance::malformation(&parsed),
            has_unknown_critical_extension: conformance::has_unknown_critical_extension(&parsed),
            depends_on_policies: conformance::depends_on_policies(&parsed),
            ..Self::default()
        };
        certificate.read_extensions(&parsed).ok()?;
        // No signature covers the bytes around the signed part, and the parser accepts several encodings of them. So
        // only the canonical encoding is accepted.
        (certificate.encode()? == **der).then_some(certificate)
    }

    pub fn encode(&self) -> Option<Vec<u8>> {
        let sequence = |content: &[u8]| Sequence::new(content.into()).to_der_vec().ok();
        let signature = BitString::new(0, &self.signature).to_der_vec().ok()?;
        sequence(&[&self.signed_part[..], &sequence(&self.signature_algorithm)?, &signature].concat())
    }

    fn read_extensions(&mut self, parsed: &X509Certificate<'_>) -> Result<(), X509Error> {
        for name in parsed.subject_alternative_name()?.iter().flat_map(|names| &names.value.general_names) {
            self.alternative_name_count += 1;
            match name {
                GeneralName::DNSName(name) => self.names.push(HostName::Dns((*name).to_owned())),
                GeneralName::IPAddress(address) => self.names.push(HostName::Ip(address.to_vec())),
                GeneralName::URI(uri) => self.uris.push((*uri).to_owned()),
                GeneralName::RFC822Name(address) => self.mail_addresses.push((*address).to_owned()),
                _ => {}
            }
        }
        if let Some(constraints) = parsed.basic_constraints()? {
            self.is_ca = constraints.value.ca;
            self.path_length_max = constraints.value.path_len_constraint.map(|length| length as usize);
        }
        self.may_sign_certificates = true;
        for extension in parsed.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::KeyUsage(usage) => self.may_sign_certificates = usage.key_cert_sign(),
                ParsedExtension::SubjectKeyIdentifier(id) => self.key_id = Some(id.0.to_vec()),
                ParsedExtension::AuthorityKeyIdentifier(issuer) => {
                    self.issuer_key_id = issuer.key_identifier.as_ref().map(|id| id.0.to_vec());
                }
                _ => {}
            }
        }
        self.usages =
            parsed.extended_key_usage()?.map(|usages| usages.value).filter(|usages| !usages.any).map(|usages| {
                usages
                    .server_auth
                    .then_some(Usage::Server)
                    .into_iter()
                    .chain(usages.client_auth.then_some(Usage::Client))
                    .collect()
            });
        Ok(())
    }

    /// Whether the certificate's extended key usage includes `usage`.
    pub fn allows(&self, usage: Usage) -> bool {
        self.usages.as_ref().is_none_or(|usages| usages.contains(&usage))
    }

    /// The common name of the certificate's subject. If there are several, the last one is used, as in etcd.
    pub fn common_name(&self) -> Option<String> {
        self.common_name.clone()
    }

    /// The common name, shortened and without control characters, for messages.
    pub fn printable_name(&self) -> String {
        printable_name(self.common_name.as_deref())
    }

    /// Whether the certificate is valid for a host name or an IP address.
    pub fn covers(der: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
        ParsedCertificate::try_from(der).is_ok_and(|parsed| verify_server_name(&parsed, host).is_ok())
    }

    pub fn expiry(&self) -> Expiry {
        let holder = match self.is_authority() {
            true => Holder::Authority,
            false if self.allows(Usage::Server) && !self.names.is_empty() => Holder::Member,
            false => Holder::Client,
        };
        Expiry { holder, name: self.printable_name(), not_before: self.not_before, not_after: self.not_after }
    }

    /// Whether the certificate may issue others. A version 1 certificate has no extension to say so. Like etcd and
    /// OpenSSL, Ios accepts it as a root if it is self-issued.
    pub fn is_authority(&self) -> bool {
        self.is_ca || (self.is_version_1 && self.is_self_issued())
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
    use crate::tls::provider::provider;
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
    /// A version 1 revocation list that revokes `AUTHORITY`.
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
        assert!(old.is_signed_by(&authority, provider().signature_verification_algorithms.all));
        let list = CertificateRevocationListDer::from_pem_slice(LIST_OF_VERSION_1).unwrap();
        assert_eq!(RevocationList::parse(&list).unwrap().serials, [authority.serial]);
        // An entry that cannot be read must not count as absent. This corrupts the tag of its date.
        let mut corrupted = list.to_vec();
        let serial_end = corrupted.windows(3).position(|bytes| bytes == [22, 23, 24]).unwrap() + 3;
        corrupted[serial_end] = 4;
        assert!(RevocationList::parse(&corrupted).is_none());
    }

    #[test]
    fn unknown_identifiers_and_kinds_of_names_are_ignored() {
        // A UUID names an extension and a usage. The names include an X.400 address and a mail address beyond ASCII.
        let pem = b"-----BEGIN CERTIFICATE-----
MIIBaTCCARugAwIBAgIUZLDirPHTdJiPs4FgzfgTXP43tCowBQYDK2VwMA4xDDAK
BgNVBAMMA29kZDAeFw0yNjEyMzExODIxNTFaFw0yNzAxMzAxODIxNTFaMA4xDDAK
BgNVBAMMA29kZDAqMAUGAytlcAMhAMPf9xQ5vTyqdzf9y/EmXa9VQ1jNNipGKkw8
2qFnLJ52o4GKMIGHMBoGFGmD8J2n68/e4Mehp7LAlIzI+dd2BAIFADAJBgOINwEE
AgUAMCkGA1UdJQQiMCAGCCsGAQUFBwMCBhRpg/Cdp+vP3uDHoaeywJSMyPnXdjAU
BgNVHREEDTALowIwAIECw7aCAWEwHQYDVR0OBBYEFD2ktE9PWwYWKQYhNzeNaSVR
BxQ9MAUGAytlcANBALA17NKM2aVZG7wlDMKg4MIr5E93kSFQV8b7woOQXnpgC+MV
+PpBKjNjLDl0CaO+XDve8DT3SVhr8Hfbwyj5bQU=
-----END CERTIFICATE-----
";
        let certificate = Certificate::parse(&CertificateDer::from_pem_slice(pem).unwrap()).unwrap();
        assert_eq!(certificate.names, [HostName::Dns("a".into())]);
        assert!(certificate.allows(Usage::Client) && !certificate.allows(Usage::Server));
    }

    #[test]
    fn corrupted_certificate_is_rejected_or_lacks_a_valid_signature() {
        let der = CertificateDer::from_pem_slice(AUTHORITY).unwrap();
        let authority = Certificate::parse(&der).unwrap();
        let provider = provider();
        for position in 0..der.len() {
            let mut corrupted = der.to_vec();
            corrupted[position] ^= 1 << (position % 8);
            let parsed = Certificate::parse(&corrupted.into());
            assert!(
                !parsed
                    .is_some_and(|certificate| certificate
                        .is_signed_by(&authority, provider.signature_verification_algorithms.all)),
                "{position}"
            );
        }
    }
}
