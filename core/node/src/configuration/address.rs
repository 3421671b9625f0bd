//! The addresses of members, and the syntax check for addresses that users enter.

use alloc::{format, string::String, vec::Vec};
use core::net::{Ipv6Addr, SocketAddr};
use serde::{Deserialize, Serialize};

/// The addresses of one member, each as `host:port`, or `None` if it is not known. They are hints for drivers and
/// clients: safety does not depend on them, because every connection begins with a check of the other end's identity.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Addresses {
    /// The address for other members.
    pub peer: Option<String>,
    /// The address for clients of the native protocol.
    pub client: Option<String>,
    /// The address for etcd clients.
    pub etcd: Option<String>,
    /// The name of a member that is started with etcd's flags. Such a member joins only with a reservation.
    pub name: Option<String>,
    /// The URLs for other members, of which the first one gives `peer`. They are kept as given, because etcd's tools
    /// compare them as text.
    pub peer_urls: Vec<String>,
    /// The URLs that the member advertises to etcd clients, as they were given.
    pub client_urls: Vec<String>,
    /// The zone (site) of the member, or empty if it has none. Members of one zone may fail together. The consensus
    /// protocol does not use the zone.
    pub zone: String,
}

impl Addresses {
    /// These addresses, with the missing ones taken from `others`.
    #[must_use]
    pub fn or(&self, others: &Addresses) -> Addresses {
        let or = |first: &Option<String>, fallback: &Option<String>| first.as_ref().or(fallback.as_ref()).cloned();
        let has_own_peer = !self.peer_urls.is_empty() || self.peer.is_some() && self.peer != others.peer;
        Addresses {
            peer: or(&self.peer, &others.peer),
            client: or(&self.client, &others.client),
            etcd: or(&self.etcd, &others.etcd),
            name: or(&self.name, &others.name),
            peer_urls: if has_own_peer { self } else { others }.peer_urls.clone(),
            client_urls: if self.client_urls.is_empty() { others } else { self }.client_urls.clone(),
            zone: if self.zone.is_empty() { others } else { self }.zone.clone(),
        }
    }

    /// The values that a member publishes itself: the name and the client URLs. As in etcd, a member sets them at each
    /// start, and an operator cannot change them.
    pub(crate) fn self_published_values(&self) -> Addresses {
        Addresses { name: self.name.clone(), client_urls: self.client_urls.clone(), ..Addresses::default() }
    }

    /// Whether both have the same peer address, or a peer URL in common.
    pub fn shares_peer_with(&self, other: &Addresses) -> bool {
        self.peer.is_some() && self.peer == other.peer || self.peer_urls.iter().any(|url| other.peer_urls.contains(url))
    }

    /// The address of each peer URL after the first, and whether its scheme is `https`. URLs to which nobody can
    /// connect are left out.
    pub(crate) fn further_peer_urls(&self) -> impl Iterator<Item = (&str, bool)> {
        self.peer_urls.iter().skip(1).filter_map(|url| {
            let (scheme, rest) = url.split_once("://")?;
            let address = rest.trim_end_matches('/');
            (is_address(address) && !is_wildcard(address)).then_some((address, scheme == "https"))
        })
    }

    /// Whether other members may dial this member at `address`, a `host:port`.
    pub fn has_peer_address(&self, address: &str) -> bool {
        self.peer.as_deref() == Some(address) || self.further_peer_urls().any(|(further, _)| further == address)
    }

    /// Whether the first peer URL has the scheme `https`. The member then requires TLS at all of its URLs.
    pub fn is_https(&self) -> bool {
        self.peer_urls.first().is_some_and(|url| url.starts_with("https:"))
    }

    /// The peer, client and etcd addresses that are known, in this order.
    pub fn iter(&self) -> impl Iterator<Item = &String> {
        [&self.peer, &self.client, &self.etcd].into_iter().flatten()
    }

    /// Whether each address is printable ASCII of 1 to 261 bytes, the name and the URLs have no control characters and
    /// fit into 1 KiB together, and the zone is empty or a valid zone name.
    pub fn are_valid(&self) -> bool {
        let mut texts = self.name.iter().chain(&self.peer_urls).chain(&self.client_urls);
        self.iter().all(|address| is_address(address))
            && texts.clone().map(|text| text.len() + 1).sum::<usize>() <= NAME_AND_URLS_MAX
            && !texts.any(|text| text.contains(char::is_control))
            && (self.zone.is_empty() || check_zone(&self.zone).is_ok())
    }
}

/// Maximum bytes of the name of a zone, as for a label in Kubernetes.
pub const ZONE_MAX: usize = 63;

/// Checks that `text` can name a zone.
pub fn check_zone(text: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if (1..=ZONE_MAX).contains(&text.len()) && text.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err(format!("{text:?} is not a zone; write 1 to {ZONE_MAX} letters, digits, dashes, dots or underscores"))
    }
}

/// Maximum bytes of a member's name and URLs together. They are part of `Hello`, whose size drivers limit.
const NAME_AND_URLS_MAX: usize = 1024;

/// Maximum length of a member's address, in bytes: the longest domain name, a colon and a port.
pub const ADDRESS_MAX: usize = 255 + 6;

/// Whether `text` is short and printable ASCII, as a member's address must be. This is checked because addresses
/// come from untrusted endpoints, and are shown to users. The syntax is checked only by [`check_address`].
pub fn is_address(text: &str) -> bool {
    (1..=ADDRESS_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The host in `host:port`, without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Whether `text` is an address such as `0.0.0.0:8080`: a member can listen on it, but a client cannot connect to it.
pub fn is_wildcard(text: &str) -> bool {
    text.parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified())
}

/// Checks that `text` has the form `host:port`.
pub fn check_address(text: &str) -> Result<(), String> {
    let reject = |reason: &str| Err(format!("\"{text}\" is not an address; {reason}"));
    if let Some((_, rest)) = text.split_once("://") {
        let address = rest.split('/').next().filter(|address| !address.contains(' ') && address.contains(':'));
        return reject(&format!("write {} without a scheme", address.unwrap_or("host:port")));
    }
    let host_and_port = text.rsplit_once(':').filter(|_| is_address(text));
    let host_and_port = host_and_port.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let is_host_name = |host: &str| host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let is_numeric = |host: &str| host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    match host_and_port {
        Some((_, 0)) => reject("nobody can connect to port 0"),
        _ if text.parse::<SocketAddr>().is_ok() => Ok(()),
        // An IPv6 address may be followed by an interface name, which only the resolver understands.
        Some((host, _)) if host.split_once('%').is_some_and(|(ip, _)| ip.parse::<Ipv6Addr>().is_ok()) => Ok(()),
        Some((host, _)) if host.contains('.') && is_numeric(host) => {
            reject("an IPv4 address has four numbers up to 255")
        }
        Some((host, _)) if !host.is_empty() && is_host_name(host) => Ok(()),
        Some((host, _)) if host.contains("::") => reject("write an IPv6 address in brackets, such as \"[::1]:8090\""),
        _ => reject("write host:port, such as \"127.0.0.1:8090\""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_and_the_urls_share_one_limit() {
        let are_valid = |length: usize| {
            let client_urls = alloc::vec!["u".repeat(length)];
            Addresses { name: Some("n".into()), client_urls, ..Addresses::default() }.are_valid()
        };
        // The name and each URL count one byte more than their length.
        assert_eq!([NAME_AND_URLS_MAX - 3, NAME_AND_URLS_MAX - 2].map(are_valid), [true, false]);
    }

    #[test]
    fn a_zone_name_is_short_and_has_no_special_characters() {
        let are_valid = |zone: &str| Addresses { zone: zone.into(), ..Addresses::default() }.are_valid();
        assert_eq!(["", "eu-west.1_a", &"z".repeat(ZONE_MAX)].map(are_valid), [true; 3]);
        assert_eq!(["a b", "a=b", &"z".repeat(ZONE_MAX + 1)].map(are_valid), [false; 3]);
    }
}
