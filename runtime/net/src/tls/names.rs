//! The syntax of the domains, URIs and mail addresses in certificates. These functions accept nothing that Go's
//! `crypto/x509` rejects. They are stricter about a few forms that certificates do not use in practice, such as quoted
//! mail addresses.

use std::net::Ipv6Addr;

/// The characters that Go permits in the host of a URI, besides letters and digits.
const HOST_PUNCTUATION: &str = "-._~!$&'()*+,;=<>\"";
/// The same for the user and the password of a URI.
const USER_PUNCTUATION: &str = "-._~!$&'()*+,;=:%@";
/// The same for the part of a mail address before the `@`.
const LOCAL_PART_PUNCTUATION: &str = "!#$%&'*+-/=?^_`{|}~.";

/// Whether `text` consists of printable ASCII, and has no empty label.
pub(super) fn is_domain(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic()) && !text.split('.').any(str::is_empty)
}

/// Splits a mail address into its local part and its domain. Returns `None` if it is malformed.
pub(super) fn split_mail_address(address: &str) -> Option<(&str, &str)> {
    let (local_part, domain) = address.split_once('@')?;
    let is_local_part_valid = has_only(local_part, LOCAL_PART_PUNCTUATION) && !local_part.split('.').any(str::is_empty);
    (is_local_part_valid && is_domain(domain) && !domain.contains('@')).then_some((local_part, domain))
}

/// The host of a URI, without its port. It is empty if the URI has none, as in `urn:a:b`. Returns `None` if the URI is
/// malformed.
pub(super) fn uri_host(uri: &str) -> Option<&str> {
    if !uri.is_ascii() || uri.bytes().any(|byte| byte.is_ascii_control()) || !has_valid_escapes(uri) {
        return None;
    }
    let mut rest = uri.split(['?', '#']).next()?;
    if let Some((scheme, after_scheme)) = rest.split_once(':')
        && !scheme.contains('/')
    {
        if !scheme.starts_with(|first: char| first.is_ascii_alphabetic()) || !has_only(scheme, "+-.") {
            return None;
        }
        rest = after_scheme;
    }
    match rest.strip_prefix("//") {
        Some(authority_and_path) => authority_host(authority_and_path.split('/').next()?),
        None => Some(""),
    }
}

/// The host in `[user@]host[:port]`.
fn authority_host(authority: &str) -> Option<&str> {
    let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => address,
    };
    let is_host_valid = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(literal) => literal.parse::<Ipv6Addr>().is_ok(),
        None => address.is_empty() || (is_domain(host) && has_only(host, HOST_PUNCTUATION)),
    };
    (is_host_valid && has_only(user, USER_PUNCTUATION)).then_some(host)
}

/// Whether two hexadecimal digits follow each `%`.
fn has_valid_escapes(text: &str) -> bool {
    let mut escapes = text.split('%').skip(1);
    escapes.all(|escape| escape.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)))
}

/// Whether `text` has only ASCII letters, digits and the characters in `punctuation`.
fn has_only(text: &str, punctuation: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.as_bytes().contains(&byte))
}
