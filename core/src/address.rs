//! The addresses of members, and the syntax check for addresses that users enter.

use alloc::{format, string::String};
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
}

impl Addresses {
    /// These addresses, with the missing ones taken from `others`.
    #[must_use]
    pub fn or(&self, others: &Addresses) -> Addresses {
        let or = |first: &Option<String>, fallback: &Option<String>| first.as_ref().or(fallback.as_ref()).cloned();
        Addresses {
            peer: or(&self.peer, &others.peer),
            client: or(&self.client, &others.client),
            etcd: or(&self.etcd, &others.etcd),
        }
    }

    /// The addresses that are known.
    pub fn iter(&self) -> impl Iterator<Item = &String> {
        [&self.peer, &self.client, &self.etcd].into_iter().flatten()
    }

    /// Whether each address is short and printable: see [`is_address`].
    pub fn are_valid(&self) -> bool {
        self.iter().all(|address| is_address(address))
    }
}

/// Maximum length of a member's address, in bytes: the longest domain name, a colon and a port.
pub const ADDRESS_MAX: usize = 255 + 6;

/// Whether `text` is short and printable ASCII, as a member's address must be. This is checked because addresses
/// come from untrusted endpoints, and are shown to users. The syntax is checked only by [`check_address`].
pub fn is_address(text: &str) -> bool {
    (1..=ADDRESS_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Whether `text` is an address such as `0.0.0.0:8080`: a member can listen on it, but nobody can connect to it.
pub fn is_wildcard(text: &str) -> bool {
    text.parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified())
}

/// Checks that `text` has the form `host:port`.
pub fn check_address(text: &str) -> Result<(), String> {
    let refuse = |why: &str| Err(format!("\"{text}\" is not an address; {why}"));
    if let Some((_, rest)) = text.split_once("://") {
        let address = rest.split('/').next().filter(|address| !address.contains(' ') && address.contains(':'));
        return refuse(&format!("write {} without a scheme", address.unwrap_or("host:port")));
    }
    let host_and_port = text.rsplit_once(':').filter(|_| is_address(text));
    let host_and_port = host_and_port.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let is_host_name = |host: &str| host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let is_numeric = |host: &str| host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    match host_and_port {
        Some((_, 0)) => refuse("nobody can connect to port 0"),
        _ if text.parse::<SocketAddr>().is_ok() => Ok(()),
        // An IPv6 address may be followed by an interface name, which only the resolver understands.
        Some((host, _)) if host.split_once('%').is_some_and(|(ip, _)| ip.parse::<Ipv6Addr>().is_ok()) => Ok(()),
        Some((host, _)) if host.contains('.') && is_numeric(host) => {
            refuse("an IPv4 address has four numbers up to 255")
        }
        Some((host, _)) if !host.is_empty() && is_host_name(host) => Ok(()),
        Some((host, _)) if host.contains("::") => refuse("write an IPv6 address in brackets, such as \"[::1]:8090\""),
        _ => refuse("write host:port, such as \"127.0.0.1:8090\""),
    }
}
