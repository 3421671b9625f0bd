//! Parses X.509 certificates and revocation lists (RFC 5280). `rustls` does not expose some of their fields, and cannot
//! read version 1 certificates at all.

use der::{
    Decode, Reader, SliceReader,
    asn1::{AnyRef, GeneralizedTime, UtcTime},
};
use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm},
    server::ParsedCertificate,
};
use std::time::Duration;

const SEQUENCE: u8 = 0x30;
/// The DER tags of the optional fields `version` and `extensions`.
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
/// The DER tags of a DNS name and of an IP address in `subjectAltName`.
const NAME_TAGS: [u8; 2] = [0x82, 0x87];
/// Encoded object identifiers of extensions.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
/// The encoded object identifier of the common name in a subject.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
/// Encoded object identifiers of extended key usages.
pub(super) const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
pub(super) const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 37, 0];
/// The encoded boolean `true`.
const TRUE: &[u8] = &[1, 1, 0xff];

#[derive(Clone, Default, Debug)]
pub(super) struct Certificate {
    pub der: Vec<u8>,
    pub is_version_1: bool,
    serial_number: Vec<u8>,
    pub issuer: Vec<u8>,
    pub subject: Vec<u8>,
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
    /// The certificate's DNS names and IP addresses, encoded.
    pub names: Vec<Vec<u8>>,
    pub is_ca: bool,
    pub has_name_constraints: bool,
    /// The extended key usages. `None` allows all usages.
    usages: Option<Vec<Vec<u8>>>,
}

/// Identifies a certificate in a revocation list.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Serial {
    /// The serial number, big-endian.
    number: Vec<u8>,
    /// The encoded name of the issuer.
    issuer: Vec<u8>,
}

/// The certificates that a revocation list revokes; `None` if the list is malformed. The list's signature and dates are
/// not checked: the list comes from the operator and is trusted, and an outdated list is safer than none.
pub(super) fn revoked_serials(list: &[u8]) -> Option<Vec<Serial>> {
    let [signed_part, _, _] = fields(list)?[..] else { return None };
    let signed_fields = elements(signed_part.content)?;
    let has_version = signed_fields.first()?.encoded[0] != SEQUENCE;
    let [_algorithm, issuer, this_update, ref rest @ ..] = signed_fields[usize::from(has_version)..] else {
        return None;
    };
    unix_seconds(this_update)?;
    let entries = rest.iter().find(|field| field.encoded[0] == SEQUENCE).map_or(&[][..], |field| field.content);
    let serial = |entry: Element<'_>| {
        Some(Serial { number: elements(entry.content)?.first()?.content.to_vec(), issuer: issuer.content.to_vec() })
    };
    elements(entries)?.into_iter().map(serial).collect()
}

/// One DER-encoded value.
#[derive(Clone, Copy)]
struct Element<'a> {
    /// The whole encoded element, including its tag and length.
    encoded: &'a [u8],
    content: &'a [u8],
}

/// Splits `bytes` into consecutive DER values.
fn elements(bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    let (mut reader, mut all) = (SliceReader::new(bytes).ok()?, Vec::new());
    while !reader.is_finished() {
        let encoded = reader.tlv_bytes().ok()?;
        all.push(Element { encoded, content: AnyRef::from_der(encoded).ok()?.value() });
    }
    Some(all)
}

/// The fields of the single constructed value in `bytes`.
fn fields(bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    elements(AnyRef::from_der(bytes).ok()?.value())
}

/// The content of a DER bit string. `None` if its length is not a whole number of bytes.
fn bit_string_bytes(element: Element<'_>) -> Option<Vec<u8>> {
    element.content.strip_prefix(&[0]).map(<[u8]>::to_vec)
}

fn unix_seconds(time: Element<'_>) -> Option<u64> {
    let utc = UtcTime::from_der(time.encoded).map(|time| time.to_unix_duration());
    let generalized = |_| GeneralizedTime::from_der(time.encoded).map(|time| time.to_unix_duration());
    Some(utc.or_else(generalized).ok()?.as_secs())
}

/// Formats a Unix time as a date and time in UTC.
pub(super) fn date(seconds: u64) -> String {
    der::DateTime::from_unix_duration(Duration::from_secs(seconds)).map_or(seconds.to_string(), |date| date.to_string())
}

impl Certificate {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let [signed_part, signature_algorithm, signature] = fields(der)?[..] else { return None };
        let signed_fields = elements(signed_part.content)?;
        let is_version_1 = signed_fields.first()?.encoded[0] != VERSION;
        let [serial_number, algorithm, issuer, validity, subject, key_info, ref rest @ ..] =
            signed_fields[usize::from(!is_version_1)..]
        else {
            return None;
        };
        let [not_before, not_after] = elements(validity.content)?[..] else { return None };
        let [key_algorithm, key] = elements(key_info.content)?[..] else { return None };
        if algorithm.encoded != signature_algorithm.encoded || (is_version_1 && !rest.is_empty()) {
            return None;
        }
        let mut certificate = Self {
            der: der.to_vec(),
            is_version_1,
            serial_number: serial_number.content.to_vec(),
            issuer: issuer.content.to_vec(),
            subject: subject.content.to_vec(),
            not_before: unix_seconds(not_before)?,
            not_after: unix_seconds(not_after)?,
            key_info: key_info.encoded.to_vec(),
            key_algorithm: key_algorithm.content.to_vec(),
            key: bit_string_bytes(key)?,
            signed_part: signed_part.encoded.to_vec(),
            signature_algorithm: algorithm.content.to_vec(),
            signature: bit_string_bytes(signature)?,
            ..Self::default()
        };
        if let Some(extensions) = rest.iter().find(|field| field.encoded[0] == EXTENSIONS) {
            for extension in fields(extensions.content)? {
                let [id, .., value] = elements(extension.content)?[..] else { return None };
                certificate.read_extension(id.content, value.content)?;
            }
        }
        Some(certificate)
    }

    fn read_extension(&mut self, id: &[u8], value: &[u8]) -> Option<()> {
        match id {
            SUBJECT_ALT_NAME => {
                let names = fields(value)?.into_iter().filter(|name| NAME_TAGS.contains(&name.encoded[0]));
                self.names = names.map(|name| name.encoded.to_vec()).collect();
            }
            BASIC_CONSTRAINTS => self.is_ca = fields(value)?.first().is_some_and(|flag| flag.encoded == TRUE),
            NAME_CONSTRAINTS => self.has_name_constraints = true,
            EXTENDED_KEY_USAGE => self.usages = Some(fields(value)?.iter().map(|id| id.content.to_vec()).collect()),
            _ => {}
        }
        Some(())
    }

    /// Whether the certificate's extended key usage includes `usage`.
    pub fn allows(&self, usage: &[u8]) -> bool {
        self.usages.as_ref().is_none_or(|usages| usages.iter().any(|allowed| allowed == usage || allowed == ANY_USAGE))
    }

    /// The common name of the certificate's subject. If there are several, the last one is used, as in etcd.
    pub fn common_name(&self) -> Option<String> {
        let mut name = None;
        for set in elements(&self.subject)? {
            for attribute in elements(set.content)? {
                let [id, value] = elements(attribute.content)?[..] else { return None };
                name = if id.content == COMMON_NAME { Some(value.content) } else { name };
            }
        }
        String::from_utf8(name?.to_vec()).ok()
    }

    /// Whether the certificate is valid for a host name or an IP address.
    pub fn covers(der: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
        ParsedCertificate::try_from(der).is_ok_and(|parsed| verify_server_name(&parsed, host).is_ok())
    }

    pub fn serial(&self) -> Serial {
        Serial { number: self.serial_number.clone(), issuer: self.issuer.clone() }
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
