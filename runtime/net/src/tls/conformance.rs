//! The rules for a single certificate that Go's `crypto/x509` enforces, and our libraries do not.
//! `cli/ios/compat/chains/` compares Ios with etcd.
//!
//! Go's parser is stricter about the values inside some extensions, such as URIs and policies. Such a certificate is
//! accepted here only if a trusted authority has signed it.

use x509_parser::{
    asn1_rs::{Any, FromDer, Oid, Tag, oid},
    prelude::{AttributeTypeAndValue, GeneralName, ParsedExtension, X509Certificate, X509Extension},
    public_key::PublicKey,
};

/// Real certificates have about ten extensions. The limit keeps repeated parsing cheap.
const EXTENSIONS_MAX: usize = 64;
/// The first byte of a point on an elliptic curve that is not compressed.
const UNCOMPRESSED_POINT: u8 = 4;
/// The tags of the kinds of names that Go understands: mail addresses, DNS names, URIs and IP addresses.
const KNOWN_NAME_TAGS: [Tag; 4] = [Tag(1), Tag(2), Tag(6), Tag(7)];
const NAME_CONSTRAINTS: Oid<'static> = oid!(2.5.29.30);
const ANY_POLICY: Oid<'static> = oid!(2.5.29.32.0);
/// The extensions that Go parses.
const KNOWN_EXTENSIONS: [Oid<'static>; 13] = [
    oid!(2.5.29.14), // subjectKeyIdentifier
    oid!(2.5.29.15), // keyUsage
    oid!(2.5.29.17), // subjectAltName
    oid!(2.5.29.19), // basicConstraints
    NAME_CONSTRAINTS,
    oid!(2.5.29.31),         // cRLDistributionPoints
    oid!(2.5.29.32),         // certificatePolicies
    oid!(2.5.29.33),         // policyMappings
    oid!(2.5.29.35),         // authorityKeyIdentifier
    oid!(2.5.29.36),         // policyConstraints
    oid!(2.5.29.37),         // extKeyUsage
    oid!(2.5.29.54),         // inhibitAnyPolicy
    oid!(1.3.6.1.5.5.7.1.1), // authorityInfoAccess
];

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
    if !is_key_valid {
        return Some("has a key that is malformed, compressed, or has an RSA exponent of more than 31 bits");
    }
    let extensions = certificate.extensions();
    if extensions.len() > EXTENSIONS_MAX {
        return Some("has too many extensions");
    }
    if certificate.extensions_map().is_err() {
        return Some("has the same extension twice");
    }
    extensions.iter().any(is_malformed).then_some("has a malformed extension")
}

fn is_malformed(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::ParseError { .. } => KNOWN_EXTENSIONS.contains(&extension.oid),
        // RFC 5280 forbids marking these as critical.
        ParsedExtension::AuthorityKeyIdentifier(_)
        | ParsedExtension::SubjectKeyIdentifier(_)
        | ParsedExtension::AuthorityInfoAccess(_) => extension.critical,
        ParsedExtension::NameConstraints(_) => constraint_tags(extension).next().is_none(),
        ParsedExtension::SubjectAlternativeName(names) => names.general_names.iter().any(|name| match name {
            GeneralName::RFC822Name(text) | GeneralName::DNSName(text) | GeneralName::URI(text) => !text.is_ascii(),
            GeneralName::IPAddress(address) => ![4, 16].contains(&address.len()),
            GeneralName::Invalid(tag, _) => KNOWN_NAME_TAGS.contains(tag),
            _ => false,
        }),
        _ => false,
    }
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
            pairs.iter().map(|pair| char::from_u32(u16::from_be_bytes(*pair).into())).collect()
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
        ParsedExtension::NameConstraints(_) => constraint_tags(extension).all(|tag| KNOWN_NAME_TAGS.contains(&tag)),
        _ => KNOWN_EXTENSIONS.contains(&extension.oid),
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

pub(super) fn name_constraint_count(certificate: &X509Certificate<'_>) -> usize {
    let extensions = certificate.extensions().iter().filter(|extension| extension.oid == NAME_CONSTRAINTS);
    extensions.flat_map(constraint_tags).count()
}

/// The kind of name of each constraint in the extension `nameConstraints`. This reads the encoding, because
/// `x509-parser` silently drops a whole list of constraints if it cannot parse one of them.
fn constraint_tags<'a>(extension: &X509Extension<'a>) -> impl Iterator<Item = Tag> + use<'a> {
    let lists = elements(extension.value).flat_map(|sequence| elements(sequence.data));
    let constraints = lists.flat_map(|list| elements(list.data));
    constraints.filter_map(|constraint| elements(constraint.data).next()).map(|name| name.tag())
}

/// The DER values that follow one another in `bytes`.
fn elements(mut bytes: &[u8]) -> impl Iterator<Item = Any<'_>> {
    std::iter::from_fn(move || {
        let (rest, element) = Any::from_der(bytes).ok()?;
        bytes = rest;
        Some(element)
    })
}
