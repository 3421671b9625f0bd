//! The addresses of members, and the configuration file that lists them.

use crate::error::LaunchError;
use std::{
    hash::{BuildHasher, RandomState},
    net::{Ipv4Addr, SocketAddr, TcpListener},
};

/// The addresses of one member, named as in the configuration file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Addresses {
    pub peer: SocketAddr,
    pub client: SocketAddr,
    pub http: SocketAddr,
    pub etcd: SocketAddr,
}

impl Addresses {
    /// Addresses with fixed ports. No other member may use `host`; it can come from [`unique_loopback_address`].
    pub fn on_host(host: Ipv4Addr) -> Self {
        let [peer, client, http, etcd] = [7100, 7200, 7300, 7400].map(|port| (host, port).into());
        Self { peer, client, http, etcd }
    }

    /// Addresses for `member_count` members, with free ports on 127.0.0.1, which is the only loopback address on some
    /// systems.
    pub fn with_free_ports(member_count: u8) -> Result<Vec<Self>, LaunchError> {
        // All ports stay bound until this function returns, so that no port is returned twice.
        let mut listeners = Vec::new();
        let mut next = || {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            let address = listener.local_addr();
            listeners.push(listener);
            address
        };
        let all = (0..member_count).map(|_| Ok(Self { peer: next()?, client: next()?, http: next()?, etcd: next()? }));
        all.collect::<std::io::Result<_>>().map_err(|error| LaunchError::cannot("find a free port", error))
    }

    /// This member's `[[member]]` table for a configuration file.
    pub fn table(&self, id: u8) -> String {
        let Self { peer, client, http, etcd } = self;
        format!(
            "\n[[member]]\nid = {id}\npeer = \"{peer}\"\nclient = \"{client}\"\nhttp = \"{http}\"\netcd = \"{etcd}\"\n"
        )
    }
}

/// The text of a configuration file: the settings, then the members numbered from 0.
pub fn configuration(settings: &str, members: &[Addresses]) -> String {
    (0..).zip(members).fold(settings.to_owned(), |text, (id, member)| text + &member.table(id))
}

/// A random loopback address, so that concurrent clusters share no port. On Linux, all of 127.0.0.0/8 is local.
pub fn unique_loopback_address() -> Ipv4Addr {
    let [a, b, c, ..] = RandomState::new().hash_one(()).to_le_bytes().map(|byte| byte.clamp(1, 254));
    Ipv4Addr::new(127, a, b, c)
}
