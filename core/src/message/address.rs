//! The syntax of addresses, for everything that accepts one from a user.

use super::is_address;
use alloc::{format, string::String};
use core::net::{Ipv6Addr, SocketAddr};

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
    let parts = text.rsplit_once(':').filter(|_| is_address(text));
    let parts = parts.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let is_name = |host: &str| host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let is_number = |host: &str| host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    match parts {
        Some((_, 0)) => refuse("nobody can connect to port 0"),
        _ if text.parse::<SocketAddr>().is_ok() => Ok(()),
        // The name of an interface may follow an IPv6 address, which only the resolver understands.
        Some((host, _)) if host.split_once('%').is_some_and(|(ip, _)| ip.parse::<Ipv6Addr>().is_ok()) => Ok(()),
        Some((host, _)) if host.contains('.') && is_number(host) => {
            refuse("an IPv4 address has four numbers up to 255")
        }
        Some((host, _)) if !host.is_empty() && is_name(host) => Ok(()),
        Some((host, _)) if host.contains("::") => refuse("write an IPv6 address in brackets, such as \"[::1]:8090\""),
        _ => refuse("write host:port, such as \"127.0.0.1:8090\""),
    }
}
