//! Applies an issuer's name constraints to URIs and mail addresses, by the rules of Go's `crypto/x509`. For example, an
//! authority for SPIFFE may be limited to the URIs of one trust domain.
//!
//! `webpki` applies the constraints for all other kinds of names. However, it rejects every URI and mail address whose
//! kind is constrained, so [`hide_from_webpki`] keeps it from seeing the constraints that this module applies.

use super::{
    certificate::{Certificate, HostName},
    encoding::{EXCLUDED_SUBTREES, Element, MAIL_ADDRESS, NAME_CONSTRAINTS_ID, REGISTERED_ID, URI, elements},
    names,
};
use std::{borrow::Cow, net::Ipv4Addr};
use x509_parser::prelude::X509Certificate;

/// A constraint for URIs or for mail addresses.
#[derive(Clone, Debug)]
pub(super) struct Constraint {
    /// [`URI`] or [`MAIL_ADDRESS`].
    tag: u8,
    /// The position of the tag in the signed part of the certificate.
    tag_offset: usize,
    is_excluded: bool,
    /// A domain, or a whole mail address.
    text: String,
}

/// A URI or a mail address, reduced to the parts that constraints apply to.
#[derive(Clone, Copy)]
struct Name<'a> {
    tag: u8,
    /// Empty for a URI.
    local_part: &'a str,
    domain: &'a str,
}

/// A name in the extension `nameConstraints`.
pub(super) struct Subtree<'a> {
    pub name: Element<'a>,
    is_excluded: bool,
}

/// The subtrees in the value of the extension `nameConstraints`. This reads the encoding, because `x509-parser`
/// silently drops a whole list of subtrees if it cannot parse one of them.
pub(super) fn subtrees(value: &[u8]) -> impl Iterator<Item = Subtree<'_>> {
    elements(value).flat_map(Element::children).flat_map(|list| {
        let names = list.children().filter_map(|subtree| subtree.children().next());
        names.map(move |name| Subtree { name, is_excluded: list.tag == EXCLUDED_SUBTREES })
    })
}

pub(super) fn subtrees_of<'a>(certificate: &'a X509Certificate<'_>) -> impl Iterator<Item = Subtree<'a>> {
    let extensions = certificate.extensions().iter().filter(|extension| extension.oid == NAME_CONSTRAINTS_ID);
    extensions.flat_map(|extension| subtrees(extension.value))
}

pub(super) fn uri_and_mail_constraints(certificate: &X509Certificate<'_>) -> Vec<Constraint> {
    let signed_part = certificate.tbs_certificate.as_ref();
    let mut constraints = Vec::new();
    for Subtree { name, is_excluded } in subtrees_of(certificate) {
        if matches!(name.tag, URI | MAIL_ADDRESS) {
            // The parser does not copy the values of extensions, so `name` is a slice of `signed_part`.
            let tag_offset = name.encoding.as_ptr().addr() - signed_part.as_ptr().addr();
            let text = String::from_utf8_lossy(name.content).into_owned();
            constraints.push(Constraint { tag: name.tag, tag_offset, is_excluded, text });
        }
    }
    constraints
}

/// Whether the constraints of every issuer in `path` allow the URIs and mail addresses of all certificates below it.
/// The path lists the leaf first.
///
/// As in Go, a name that cannot be compared with constraints, such as a URI without a domain, is rejected below any
/// issuer with name constraints, even if they are for other kinds of names.
pub(super) fn are_satisfied(path: &[&Certificate]) -> bool {
    let Some(highest) = path.iter().rposition(|certificate| certificate.name_constraint_count > 0) else { return true };
    for (position, certificate) in path[..highest].iter().enumerate() {
        let Some(names) = comparable_names(certificate) else { return false };
        for issuer in &path[position + 1..] {
            if !names.iter().all(|name| is_allowed(*name, &issuer.uri_and_mail_constraints)) {
                return false;
            }
        }
    }
    true
}

/// The URIs and mail addresses of `certificate`. Returns `None` if one of its names is not comparable.
fn comparable_names(certificate: &Certificate) -> Option<Vec<Name<'_>>> {
    if certificate.names.iter().any(|name| matches!(name, HostName::Dns(domain) if !names::is_domain(domain))) {
        return None;
    }
    let mut comparable = Vec::new();
    for uri in &certificate.uris {
        let domain = names::uri_host(uri)?;
        if domain.is_empty() || domain.starts_with('[') || domain.parse::<Ipv4Addr>().is_ok() {
            return None;
        }
        comparable.push(Name { tag: URI, local_part: "", domain });
    }
    for address in &certificate.mail_addresses {
        let (local_part, domain) = names::split_mail_address(address)?;
        comparable.push(Name { tag: MAIL_ADDRESS, local_part, domain });
    }
    Some(comparable)
}

fn is_allowed(name: Name<'_>, constraints: &[Constraint]) -> bool {
    let mut needs_permission = false;
    let mut is_permitted = false;
    for constraint in constraints.iter().filter(|constraint| constraint.tag == name.tag) {
        if !constraint.is_excluded {
            needs_permission = true;
            is_permitted |= constraint.covers(name);
        } else if constraint.covers(name) || name.domain.starts_with('*') {
            // A wildcard might stand for the excluded domain.
            return false;
        }
    }
    is_permitted || !needs_permission
}

impl Constraint {
    /// A domain covers itself and its subdomains. With a leading dot, it covers only its subdomains. An empty
    /// constraint covers everything.
    fn covers(&self, name: Name<'_>) -> bool {
        if let Some((local_part, domain)) = self.text.split_once('@') {
            return local_part == name.local_part && domain.eq_ignore_ascii_case(name.domain);
        }
        let Some(prefix_length) = name.domain.len().checked_sub(self.text.len()) else { return false };
        let (prefix, suffix) = name.domain.as_bytes().split_at(prefix_length);
        let is_at_label_boundary = prefix.is_empty() || prefix.ends_with(b".") || suffix.starts_with(b".");
        self.text.is_empty() || (is_at_label_boundary && suffix.eq_ignore_ascii_case(self.text.as_bytes()))
    }
}

/// The certificate as `webpki` should see it: its constraints for URIs and mail addresses are relabelled as constraints
/// for registered identifiers. That changes no length, and can only make `webpki` stricter about other names.
///
/// The signature does not match the result, so the caller must have verified that of the original.
pub(super) fn hide_from_webpki(certificate: &Certificate) -> Option<Cow<'_, Certificate>> {
    if certificate.uri_and_mail_constraints.is_empty() {
        return Some(Cow::Borrowed(certificate));
    }
    let mut copy = certificate.clone();
    for constraint in &certificate.uri_and_mail_constraints {
        copy.signed_part[constraint.tag_offset] = REGISTERED_ID;
    }
    copy.der = copy.encode()?;
    Some(Cow::Owned(copy))
}
