//! The addresses of members, and the configuration file that lists them.

use crate::error::LaunchError;
use socket2::{Domain, Socket, Type};
use std::{
    hash::{BuildHasher, RandomState},
    net::{Ipv4Addr, SocketAddr},
};

/// The addresses of one member, named as in the configuration file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Addresses {
    pub peer: SocketAddr,
    pub client: SocketAddr,
    pub http: SocketAddr,
    pub etcd: SocketAddr,
}

/// Sockets that are bound but do not listen. They keep their ports reserved until this value is dropped.
#[derive(Debug, Default)]
pub struct ReservedPorts {
    _sockets: Vec<Socket>,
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
        Ok(Self::reserve(member_count)?.0)
    }

    /// Like [`Addresses::with_free_ports`]. On Linux, the system does not assign the ports to any other socket while
    /// the returned [`ReservedPorts`] exists, so a member finds them free at each start.
    pub fn reserve(member_count: u8) -> Result<(Vec<Self>, ReservedPorts), LaunchError> {
        let mut sockets = Vec::new();
        let mut reserve_port = || {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
            socket.set_reuse_address(true)?;
            let address = socket.local_addr().map(|address| address.as_socket().expect("the socket has IPv4"));
            sockets.push(socket);
            address
        };
        let addresses = (0..member_count).map(|_| {
            Ok(Self { peer: reserve_port()?, client: reserve_port()?, http: reserve_port()?, etcd: reserve_port()? })
        });
        let addresses = addresses
            .collect::<std::io::Result<_>>()
            .map_err(|error| LaunchError::cannot("find a free port", error))?;
        // On other systems, a member could not listen on a port that is still bound, so release the ports.
        sockets.retain(|_| cfg!(target_os = "linux"));
        Ok((addresses, ReservedPorts { _sockets: sockets }))
    }

    /// This member's `[[member]]` table for a configuration file.
    pub fn member_table(&self, id: u8) -> String {
        let Self { peer, client, http, etcd } = self;
        format!(
            "\n[[member]]\nid = {id}\npeer = \"{peer}\"\nclient = \"{client}\"\nhttp = \"{http}\"\netcd = \"{etcd}\"\n"
        )
    }
}

/// The text of a configuration file: the settings, then the members numbered from 0.
pub fn configuration(settings: &str, members: &[Addresses]) -> String {
    (0..).zip(members).fold(settings.to_owned(), |text, (id, member)| text + &member.member_table(id))
}

/// A random loopback address, so that concurrent clusters share no port. On Linux, all of 127.0.0.0/8 is local.
pub fn unique_loopback_address() -> Ipv4Addr {
    let [a, b, c, ..] = RandomState::new().hash_one(()).to_le_bytes().map(|byte| byte.clamp(1, 254));
    Ipv4Addr::new(127, a, b, c)
}
