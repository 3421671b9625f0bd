//! The rules for a single certificate that Go's `crypto/x509` enforces, and our libraries do not.
//! `cli/ios/compat/chains/` compares Ios with etcd. The rules for the structure of a certificate are in [`encoding`].

use super::{
    constraints::subtrees,
    encoding::{self, DNS_NAME, Element, IP_ADDRESS, MAIL_ADDRESS, NAME_CONSTRAINTS_ID, POLICIES_ID, URI, elements},
};
use std::collections::BTreeSet;
use x509_parser::{
    asn1_rs::{Oid, Tag, oid},
    prelude::{
        AlgorithmIdentifier, AttributeTypeAndValue, GeneralName, ParsedExtension, X509Certificate, X509Extension,
    },
    public_key::PublicKey,
};

/// Real certificates have about ten extensions. The limit keeps repeated parsing cheap.
const EXTENSIONS_MAX: usize = 64;
/// The first byte of a point on an elliptic curve that is not compressed.
const UNCOMPRESSED_POINT: u8 = 4;
/// The tags of the kinds of names that Go understands.
const KNOWN_NAME_TAGS: [u8; 4] = [MAIL_ADDRESS, DNS_NAME, URI, IP_ADDRESS];
const RSA_KEY: Oid<'static> = oid!(1.2.840.113549.1.1.1);
const ELLIPTIC_CURVE_KEY: Oid<'static> = oid!(1.2.840.10045.2.1);
/// P-224, P-256, P-384 and P-521.
const CURVES: [Oid<'static>; 4] =
    [oid!(1.3.132.0.33), oid!(1.2.840.10045.3.1.7), oid!(1.3.132.0.34), oid!(1.3.132.0.35)];
/// X25519 and Ed25519.
const KEYS_WITHOUT_PARAMETERS: [Oid<'static>; 2] = [oid!(1.3.101.110), oid!(1.3.101.112)];
const ANY_POLICY: Oid<'static> = oid!(2.5.29.32.0);

/// What is wrong with the encoding of a certificate. The text completes a sentence that begins with "the certificate".
pub(super) fn malformation(certificate: &X509Certificate<'_>) -> Option<&'static str> {
    // Since Go 1.23, negative serial numbers are rejected by default. Some builds of etcd 3.5 still accept them.
    if matches!(certificate.raw_serial(), [] | [0x80..=0xff, ..] | [0, 0..=0x7f, ..]) {
        return Some("has a serial number that is negative or badly encoded");
    }
    let mut attributes = certificate.subject().iter_attributes().chain(certificate.issuer().iter_attributes());
    if attributes.any(|attribute| attribute_text(attribute).is_none()) {
        return Some("has a subject or an issuer that is not valid text");
    }
    let is_key_valid = match certificate.public_key().parsed() {
        Ok(PublicKey::RSA(key)) => key.try_exponent().is_ok_and(|exponent| i32::try_from(exponent).is_ok()),
        Ok(PublicKey::EC(point)) => point.data().first() == Some(&UNCOMPRESSED_POINT),
        other => other.is_ok(),
    };
    if !is_key_valid || !has_valid_parameters(&certificate.public_key().algorithm) {
        return Some("has a key that is malformed, compressed, or has an RSA exponent of more than 31 bits");
    }
    let extensions = certificate.extensions();
    if extensions.len() > EXTENSIONS_MAX {
        return Some("has too many extensions");
    }
    if certificate.extensions_map().is_err() {
        return Some("has the same extension twice");
    }
    if !encoding::SIGNED_PART.matches_encoding(certificate.tbs_certificate.as_ref()) {
        return Some("has a field that is badly encoded");
    }
    extensions.iter().any(is_malformed).then_some("has a malformed extension")
}

/// Whether the algorithm of a key has the parameters that Go requires for it.
fn has_valid_parameters(key_algorithm: &AlgorithmIdentifier<'_>) -> bool {
    let parameters = key_algorithm.parameters.as_ref();
    if key_algorithm.algorithm == RSA_KEY {
        parameters.is_some_and(|null| null.tag() == Tag::Null && null.data.is_empty())
    } else if key_algorithm.algorithm == ELLIPTIC_CURVE_KEY {
        parameters.is_some_and(|curve| curve.tag() == Tag::Oid && CURVES.iter().any(|id| id.as_bytes() == curve.data))
    } else {
        parameters.is_none() || !KEYS_WITHOUT_PARAMETERS.contains(&key_algorithm.algorithm)
    }
}

fn is_malformed(extension: &X509Extension<'_>) -> bool {
    let Some(shape) = encoding::extension_shape(&extension.oid) else { return false };
    if !shape.matches_encoding(extension.value) {
        return true;
    }
    match extension.parsed_extension() {
        ParsedExtension::ParseError { .. } => true,
        // RFC 5280 forbids marking these as critical.
        ParsedExtension::AuthorityKeyIdentifier(_)
        | ParsedExtension::SubjectKeyIdentifier(_)
        | ParsedExtension::AuthorityInfoAccess(_) => extension.critical,
        _ if extension.oid == NAME_CONSTRAINTS_ID => subtrees(extension.value).next().is_none(),
        _ if extension.oid == POLICIES_ID => has_repeated_policy(extension.value),
        _ => false,
    }
}

fn has_repeated_policy(value: &[u8]) -> bool {
    let policies = elements(value).flat_map(Element::children);
    let mut ids = policies.filter_map(|policy| policy.children().next());
    let mut seen = BTreeSet::new();
    !ids.all(|id| seen.insert(id.content))
}

/// Decodes a part of a name, such as the common name. Returns `None` if its bytes are invalid for its ASN.1 string
/// type.
///
/// The type matters: the two Chinese characters U+726F and U+6F74 have the same bytes in a `BMPString` as `root` has
/// in a `UTF8String`.
pub(super) fn attribute_text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    let text = std::str::from_utf8(bytes).ok();
    let text_if = |is_allowed: fn(char) -> bool| text.filter(|text| text.chars().all(is_allowed)).map(str::to_owned);
    match attribute.attr_value().tag() {
        Tag::Utf8String => text.map(str::to_owned),
        Tag::Ia5String => text_if(|letter| letter.is_ascii()),
        Tag::NumericString => text_if(|letter| letter.is_ascii_digit() || letter == ' '),
        Tag::PrintableString => text_if(|letter| letter.is_ascii_alphanumeric() || " '()+,-./:=?*&".contains(letter)),
        // In practice, this type holds Latin-1.
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (pairs, []) = bytes.as_chunks::<2>() else { return None };
            let is_noncharacter = |code: &u16| matches!(code, 0xfdd0..=0xfdef | 0xfffe..);
            let codes = pairs.iter().map(|pair| u16::from_be_bytes(*pair));
            codes.map(|code| if is_noncharacter(&code) { None } else { char::from_u32(code.into()) }).collect()
        }
        _ => None,
    }
}

/// Whether the issuer has marked an extension as critical that is not understood in full.
pub(super) fn has_unknown_critical_extension(certificate: &X509Certificate<'_>) -> bool {
    let is_known_name = |name: &GeneralName<'_>| {
        use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
        matches!(name, RFC822Name(_) | DNSName(_) | URI(_) | IPAddress(_))
    };
    let is_understood = |extension: &X509Extension<'_>| match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().any(is_known_name),
        ParsedExtension::NameConstraints(_) => {
            subtrees(extension.value).all(|subtree| KNOWN_NAME_TAGS.contains(&subtree.name.tag))
        }
        _ => encoding::extension_shape(&extension.oid).is_some(),
    };
    certificate.extensions().iter().any(|extension| extension.critical && !is_understood(extension))
}

/// Whether the policies of a path with this certificate could make Go reject the path.
pub(super) fn depends_on_policies(certificate: &X509Certificate<'_>) -> bool {
    certificate.extensions().iter().any(|extension| match extension.parsed_extension() {
        ParsedExtension::PolicyConstraints(constraints) => constraints.require_explicit_policy.is_some(),
        ParsedExtension::PolicyMappings(policies) => policies
            .mappings
            .iter()
            .any(|mapping| mapping.issuer_domain_policy == ANY_POLICY || mapping.subject_domain_policy == ANY_POLICY),
        _ => false,
    })
}
