//! How to reach a running cluster.

use iosdb_config::{CLIENT_PORT, ClusterFile, ConfigError, PEER_PORT};
use iosdb_core::{
    Nanos,
    message::{Admin, Body, ClientRequest, ClientResponse, InForce},
};
use iosdb_engine_client::{
    ChangeError, MemberError, MemberErrors, Operator, Tls,
    driver::{Race, Target, send_request},
};
use std::{
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::PathBuf,
    time::Duration,
};

/// Connect timeout for a local port.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// The endpoints, TLS settings and timeout with which an administrative command reaches a cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Client addresses as `host:port`. May be empty: see [`Cluster::addresses`].
    pub endpoints: Vec<String>,
    /// The path of `ios.toml`.
    pub config: Option<PathBuf>,
    pub tls: Option<Tls>,
    pub timeout: Nanos,
}

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("no member responds; {0}")]
    NoResponse(MemberErrors),
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl Cluster {
    /// Timeout for probing whether a member responds at an address.
    pub const PROBE_TIMEOUT: Nanos = Nanos::millis(250);

    /// Client addresses: the endpoints, or else those in the configuration file, or else the default ports of this
    /// machine. The result is not cached, so that a long-running caller finds new members.
    pub fn addresses(&self) -> Result<Vec<String>, ConfigError> {
        match &self.config {
            _ if !self.endpoints.is_empty() => Ok(self.endpoints.clone()),
            None => Ok(self.local_endpoints()),
            Some(path) => Ok(ClusterFile::load(path)?.members.into_iter().map(|member| member.client).collect()),
        }
    }

    /// The timeout for a request to one member: a third of the total timeout, or up to 2 seconds if that is more. This
    /// keeps one hung member from using up the time of the whole command.
    pub fn member_timeout(&self) -> Nanos {
        self.timeout.min(Nanos::secs(2)).max(Nanos(self.timeout.0 / 3))
    }

    /// The connection target for `address`, with this cluster's TLS settings.
    pub fn at(&self, address: &str) -> Target {
        Target { address: address.into(), tls: self.tls.clone() }
    }

    /// A client for configuration changes.
    pub fn operator(&self) -> Result<Operator, ClusterError> {
        Ok(Operator::with_tls(self.addresses()?, self.timeout.into(), self.tls.clone())?)
    }

    /// Queries each member for the configuration that is in force, and returns the newest one.
    pub fn in_force(&self) -> Result<InForce, ClusterError> {
        let cluster = self.clone();
        let mut errors = MemberErrors::default();
        let mut configurations = Vec::new();
        let query = move |endpoint: &str| {
            send_request(cluster.at(endpoint), &ClientRequest::new(0, Admin::Membership), cluster.timeout)
        };
        let mut race = Race::new(self.addresses()?, query);
        while let Some((endpoint, response)) = race.next() {
            match response {
                Ok(ClientResponse::Membership { membership, .. }) => {
                    configurations.push(membership.in_force);
                    race.finish_within(Self::PROBE_TIMEOUT);
                }
                Ok(other) => errors.push(&endpoint, MemberError::from_response(other)),
                Err(error) => errors.push(&endpoint, error),
            }
        }
        let newest = configurations.into_iter().max_by_key(|in_force| in_force.epoch);
        newest.ok_or(ClusterError::NoResponse(errors))
    }

    /// The endpoints on the default client ports of this machine. They belong to a single member, or to the members
    /// that `ios dev` started.
    fn local_endpoints(&self) -> Vec<String> {
        let default_addresses: Vec<SocketAddr> =
            (CLIENT_PORT..PEER_PORT).map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))).collect();
        let is_listening = |address: &&SocketAddr| TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok();
        let listening: Vec<String> = default_addresses.iter().filter(is_listening).map(SocketAddr::to_string).collect();
        match listening.len() {
            // The member may still be starting, so the first default port is used. The client retries until its
            // timeout.
            0 => vec![default_addresses[0].to_string()],
            1 => listening,
            _ => self.responding_addresses(listening),
        }
    }

    /// Keeps the addresses at which a member responds, or all addresses if no member responds. Other programs may
    /// listen on these ports too. Their addresses must be left out: the client would take them for members that are
    /// down, and would then decline to use a one-member cluster (see `core/node/src/client/cluster.rs`).
    fn responding_addresses(&self, listening: Vec<String>) -> Vec<String> {
        let is_member = |address: &String| {
            send_request(self.at(address), &ClientRequest::new(0, Body::Members), Self::PROBE_TIMEOUT).is_ok()
        };
        let responded = iosdb_net::threads::map_concurrently(&listening, is_member);
        let members = listening
            .iter()
            .zip(responded)
            .filter(|(_, has_responded)| *has_responded)
            .map(|(address, _)| address.clone());
        let members: Vec<String> = members.collect();
        if members.is_empty() { listening } else { members }
    }
}

#[cfg(test)]
mod tests {
    use iosdb_core::{message::ClientResponse, wire::Encoder};
    use std::{
        io::{Read, Write},
        net::TcpListener,
    };

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread imitates a member")]
    fn other_programs_on_the_default_ports_are_left_out() {
        let cluster = crate::sample::cluster();
        let [member, other] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [member_address, other_address] =
            [&member, &other].map(|listener| listener.local_addr().unwrap().to_string());
        assert_eq!(
            cluster.responding_addresses(vec![other_address.clone()]).len(),
            1,
            "a silent port may be a hung member"
        );
        let fake_member = std::thread::spawn(move || {
            let (mut socket, _) = member.accept().unwrap();
            let _ = socket.read(&mut [0; 64]).unwrap();
            let response = Encoder::default().encode(&ClientResponse::Done { tag: 0 }).unwrap().concat();
            socket.write_all(&response).unwrap();
        });
        assert_eq!(cluster.responding_addresses(vec![other_address, member_address.clone()]), [member_address]);
        fake_member.join().unwrap();
    }
}
