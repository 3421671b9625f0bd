//! Checks that a certificate has the structure that RFC 5280 prescribes, in strict DER.
//!
//! `x509-parser` cannot do this, because it is lenient: it ignores many tags, does not validate object identifiers, and
//! silently drops the rest of a list at the first element that it cannot parse. Go's `crypto/x509` rejects such
//! certificates.
//!
//! The structure is described by constants of the type [`Shape`]. None of them is recursive, and each element is
//! compared with only a few of them, so the work is linear in the size of the certificate.

use super::names;
use Shape::{AnyElement, Fields, List, OneOf, Optional, Value};
use std::net::IpAddr;
use x509_parser::asn1_rs::{Any, FromDer, Oid, oid};

/// The tags of the kinds of names that Go understands.
pub(super) const MAIL_ADDRESS: u8 = 0x81;
pub(super) const DNS_NAME: u8 = 0x82;
pub(super) const URI: u8 = 0x86;
pub(super) const IP_ADDRESS: u8 = 0x87;
/// The tag of a kind of name that neither Go nor `webpki` understands.
pub(super) const REGISTERED_ID: u8 = 0x88;
/// The tags of the two lists in the extension `nameConstraints`.
const PERMITTED_SUBTREES: u8 = 0xa0;
pub(super) const EXCLUDED_SUBTREES: u8 = 0xa1;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
/// If all of these bits are set in the first byte of a tag, more bytes follow. X.509 has no such tags.
const LONG_TAG_BITS: u8 = 0x1f;

pub(super) const NAME_CONSTRAINTS_ID: Oid<'static> = oid!(2.5.29.30);
pub(super) const POLICIES_ID: Oid<'static> = oid!(2.5.29.32);

/// What a DER element must look like. Each `u8` is a tag.
pub(super) enum Shape {
    AnyElement,
    /// An element whose content passes the check.
    Value(u8, fn(&[u8]) -> bool),
    /// An element that contains these fields, and nothing else.
    Fields(u8, &'static [Shape]),
    /// An element that contains any number of elements of one shape.
    List(u8, &'static Shape),
    OneOf(&'static [Shape]),
    /// A field that may be missing.
    Optional(&'static Shape),
}

const BOOLEAN: Shape = Value(0x01, |content| matches!(content, [0] | [0xff]));
const COUNT: Shape = Value(0x02, is_count);
const BIT_STRING: Shape = Value(0x03, is_bit_string);
const OCTET_STRING: Shape = opaque(0x04);
const OBJECT_ID: Shape = Value(0x06, |content| is_object_id(content) && has_31_bit_components(content));
/// Go permits larger components for policies, whose identifiers are sometimes made from a UUID.
const POLICY_ID: Shape = Value(0x06, is_object_id);
/// `UTCTime` has two digits for the year, and `GeneralizedTime` has four.
const TIME: Shape = OneOf(&[Value(0x17, |content| is_time(content, 12)), Value(0x18, |content| is_time(content, 14))]);
const ALGORITHM: Shape = Fields(SEQUENCE, &[OBJECT_ID, Optional(&AnyElement)]);
const DISTINGUISHED_NAME: Shape = List(SEQUENCE, &List(SET, &Fields(SEQUENCE, &[OBJECT_ID, ATTRIBUTE_VALUE])));
/// The string types that `conformance::attribute_text` decodes.
const ATTRIBUTE_VALUE: Shape =
    OneOf(&[opaque(0x0c), opaque(0x12), opaque(0x13), opaque(0x14), opaque(0x16), opaque(0x1e)]);
const EXTENSION: Shape = Fields(SEQUENCE, &[OBJECT_ID, Optional(&BOOLEAN), OCTET_STRING]);

/// `TBSCertificate`, the part of a certificate that its issuer signs.
pub(super) const SIGNED_PART: Shape = Fields(
    SEQUENCE,
    &[
        Optional(&Fields(0xa0, &[Value(0x02, |version| matches!(version, [0..=2]))])),
        opaque(0x02),                        // serialNumber
        ALGORITHM,                           // signature
        DISTINGUISHED_NAME,                  // issuer
        Fields(SEQUENCE, &[TIME, TIME]),     // validity
        DISTINGUISHED_NAME,                  // subject
        Fields(SEQUENCE, &[ALGORITHM, KEY]), // subjectPublicKeyInfo
        Optional(&opaque(0x81)),             // issuerUniqueID
        Optional(&opaque(0x82)),             // subjectUniqueID
        Optional(&Fields(0xa3, &[List(SEQUENCE, &EXTENSION)])),
    ],
);
/// A bit string of whole bytes.
const KEY: Shape = Value(0x03, |content| content.first() == Some(&0));

/// `otherName`, `x400Address`, `directoryName`, `ediPartyName` and `registeredID`, which Go does not parse.
const UNKNOWN_NAME: Shape = OneOf(&[opaque(0xa0), opaque(0xa3), opaque(0xa4), opaque(0xa5), opaque(REGISTERED_ID)]);
const ALTERNATIVE_NAME: Shape = OneOf(&[
    Value(DNS_NAME, <[u8]>::is_ascii),
    Value(IP_ADDRESS, |address| matches!(address.len(), 4 | 16)),
    Value(MAIL_ADDRESS, <[u8]>::is_ascii),
    Value(URI, |uri| str::from_utf8(uri).is_ok_and(|uri| names::uri_host(uri).is_some())),
    UNKNOWN_NAME,
]);
const NAME_CONSTRAINT: Shape = OneOf(&[
    Value(DNS_NAME, |domain| str::from_utf8(domain).is_ok_and(is_domain_constraint)),
    Value(IP_ADDRESS, is_address_range),
    Value(MAIL_ADDRESS, |constraint| str::from_utf8(constraint).is_ok_and(is_mail_constraint)),
    Value(URI, |domain| str::from_utf8(domain).is_ok_and(is_uri_constraint)),
    UNKNOWN_NAME,
]);
const SUBTREE: Shape = Fields(SEQUENCE, &[NAME_CONSTRAINT, Optional(&opaque(0x80)), Optional(&opaque(0x81))]);
const NAME_CONSTRAINTS: Shape =
    Fields(SEQUENCE, &[Optional(&List(PERMITTED_SUBTREES, &SUBTREE)), Optional(&List(EXCLUDED_SUBTREES, &SUBTREE))]);
/// Go supports only a `fullName` as the name of a distribution point.
const DISTRIBUTION_POINT: Shape = Fields(
    SEQUENCE,
    &[Optional(&Fields(0xa0, &[List(0xa0, &AnyElement)])), Optional(&opaque(0x81)), Optional(&opaque(0xa2))],
);
const POLICY: Shape = Fields(SEQUENCE, &[POLICY_ID, Optional(&opaque(SEQUENCE))]);
const POLICY_MAPPING: Shape = Fields(SEQUENCE, &[POLICY_ID, POLICY_ID]);
const POLICY_CONSTRAINTS: Shape =
    Fields(SEQUENCE, &[Optional(&Value(0x80, is_count)), Optional(&Value(0x81, is_count))]);
const AUTHORITY_KEY_ID: Shape =
    Fields(SEQUENCE, &[Optional(&opaque(0x80)), Optional(&opaque(0xa1)), Optional(&opaque(0x82))]);
const BASIC_CONSTRAINTS: Shape = Fields(SEQUENCE, &[Optional(&BOOLEAN), Optional(&COUNT)]);
const ACCESS_DESCRIPTION: Shape = Fields(SEQUENCE, &[OBJECT_ID, AnyElement]);

/// The extensions that Go parses, and the shapes of their values.
static KNOWN_EXTENSIONS: [(Oid<'static>, Shape); 13] = [
    (oid!(2.5.29.14), OCTET_STRING), // subjectKeyIdentifier
    (oid!(2.5.29.15), BIT_STRING),   // keyUsage
    (oid!(2.5.29.17), List(SEQUENCE, &ALTERNATIVE_NAME)),
    (oid!(2.5.29.19), BASIC_CONSTRAINTS),
    (NAME_CONSTRAINTS_ID, NAME_CONSTRAINTS),
    (oid!(2.5.29.31), List(SEQUENCE, &DISTRIBUTION_POINT)),
    (POLICIES_ID, List(SEQUENCE, &POLICY)),
    (oid!(2.5.29.33), List(SEQUENCE, &POLICY_MAPPING)),
    (oid!(2.5.29.35), AUTHORITY_KEY_ID),
    (oid!(2.5.29.36), POLICY_CONSTRAINTS),
    (oid!(2.5.29.37), List(SEQUENCE, &OBJECT_ID)), // extKeyUsage
    (oid!(2.5.29.54), COUNT),                      // inhibitAnyPolicy
    (oid!(1.3.6.1.5.5.7.1.1), List(SEQUENCE, &ACCESS_DESCRIPTION)),
];

/// The shape of the value of an extension. Returns `None` if Go does not parse that extension.
pub(super) fn extension_shape(id: &Oid<'_>) -> Option<&'static Shape> {
    KNOWN_EXTENSIONS.iter().find(|(known_id, _)| known_id == id).map(|(_, shape)| shape)
}

/// An element with any content.
const fn opaque(tag: u8) -> Shape {
    Value(tag, |_| true)
}

impl Shape {
    /// Whether `bytes` are exactly one element of this shape.
    pub fn matches_encoding(&self, bytes: &[u8]) -> bool {
        matches!(Element::split_first(bytes), Some((element, [])) if self.matches(element))
    }

    fn matches(&self, element: Element<'_>) -> bool {
        match self {
            AnyElement => true,
            Value(tag, is_valid) => element.tag == *tag && is_valid(element.content),
            Fields(tag, fields) => element.tag == *tag && matches_fields(fields, element.content),
            List(tag, item) => element.tag == *tag && matches_list(item, element.content),
            OneOf(shapes) => shapes.iter().any(|shape| shape.matches(element)),
            Optional(shape) => shape.matches(element),
        }
    }
}

/// A malformed optional field is treated as missing. No later field has its tag, so the match still fails.
fn matches_fields(fields: &[Shape], mut content: &[u8]) -> bool {
    for field in fields {
        match Element::split_first(content) {
            Some((element, rest)) if field.matches(element) => content = rest,
            _ if matches!(field, Optional(_)) => {}
            _ => return false,
        }
    }
    content.is_empty()
}

fn matches_list(item: &Shape, mut content: &[u8]) -> bool {
    while !content.is_empty() {
        match Element::split_first(content) {
            Some((element, rest)) if item.matches(element) => content = rest,
            _ => return false,
        }
    }
    true
}

#[derive(Clone, Copy)]
pub(super) struct Element<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The tag, the length and the content.
    pub encoding: &'a [u8],
}

impl<'a> Element<'a> {
    /// The first element of `bytes`, and the bytes after it. Returns `None` unless its header is the shortest possible.
    fn split_first(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let tag = *bytes.first().filter(|tag| *tag & LONG_TAG_BITS != LONG_TAG_BITS)?;
        let (rest, Any { data: content, .. }) = Any::from_der(bytes).ok()?;
        let encoding = &bytes[..bytes.len() - rest.len()];
        let header = &encoding[..encoding.len() - content.len()];
        let is_length_padded = matches!(header, [_, 0x81, 0..=0x7f] | [_, _, 0, ..]);
        (!is_length_padded).then_some((Self { tag, content, encoding }, rest))
    }

    pub fn children(self) -> impl Iterator<Item = Self> {
        elements(self.content)
    }
}

/// The elements that follow one another in `bytes`, up to the first that is malformed.
pub(super) fn elements(mut bytes: &[u8]) -> impl Iterator<Item = Element<'_>> {
    std::iter::from_fn(move || {
        let (element, rest) = Element::split_first(bytes)?;
        bytes = rest;
        Some(element)
    })
}

/// Whether an integer is not negative, has no padding, and fits into 31 bits.
fn is_count(content: &[u8]) -> bool {
    content.len() <= 4 && !matches!(content, [] | [0x80..=0xff, ..] | [0, 0..=0x7f, ..])
}

/// The first byte of a bit string counts the unused bits of the last byte. Those must be zero.
fn is_bit_string(content: &[u8]) -> bool {
    match content {
        [unused_bits @ 0..=7, .., last] => last.trailing_zeros() >= u32::from(*unused_bits),
        _ => content == [0],
    }
}

/// Each byte holds seven bits of a component. The high bit is set in all bytes of a component but the last.
fn object_id_components(content: &[u8]) -> impl Iterator<Item = &[u8]> {
    content.split_inclusive(|byte| *byte < 0x80)
}

fn is_object_id(content: &[u8]) -> bool {
    let is_complete = content.last().is_some_and(|last| *last < 0x80);
    is_complete && !object_id_components(content).any(|component| component.starts_with(&[0x80]))
}

fn has_31_bit_components(content: &[u8]) -> bool {
    // Four bytes hold 28 bits, so a fifth may add three.
    object_id_components(content).all(|component| component.len() <= 4 || matches!(component, [..=0x87, _, _, _, _]))
}

fn is_time(content: &[u8], digit_count: usize) -> bool {
    content
        .strip_suffix(b"Z")
        .is_some_and(|digits| digits.len() == digit_count && digits.iter().all(u8::is_ascii_digit))
}

/// Whether `content` is an IP address, followed by a mask whose set bits all come first.
fn is_address_range(content: &[u8]) -> bool {
    let mask = &content[content.len() / 2..];
    let mut after_full_bytes = mask.iter().skip_while(|byte| **byte == 0xff);
    let is_boundary_valid = after_full_bytes.next().is_none_or(|byte| byte.leading_ones() == byte.count_ones());
    matches!(content.len(), 8 | 32) && is_boundary_valid && after_full_bytes.all(|byte| *byte == 0)
}

fn is_domain_constraint(constraint: &str) -> bool {
    constraint.is_empty() || names::is_domain(constraint.strip_prefix('.').unwrap_or(constraint))
}

fn is_mail_constraint(constraint: &str) -> bool {
    if constraint.contains('@') {
        names::split_mail_address(constraint).is_some()
    } else {
        is_domain_constraint(constraint)
    }
}

fn is_uri_constraint(constraint: &str) -> bool {
    is_domain_constraint(constraint) && constraint.parse::<IpAddr>().is_err()
}
