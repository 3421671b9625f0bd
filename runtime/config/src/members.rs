//! Members in `ios.toml`: their ids, zones and roles, their advertised addresses and their listen addresses.

use iosdb_core::{
    Addresses, ConfiguredRole, NodeId,
    message::{check_address, is_wildcard},
};
use std::collections::BTreeMap;

/// One member with its addresses, each as `host:port`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberConfig {
    pub id: NodeId,
    pub zone: Option<String>,
    /// `None` means the default role, voter.
    pub role: Option<ConfiguredRole>,
    pub peer: String,
    pub client: String,
    pub http: Option<String>,
    pub etcd: Option<String>,
    pub metrics: Option<String>,
    pub listen: Listen,
}

/// The listen addresses of a member, each as `host:port`. If a field is `None`, the member listens on the
/// corresponding advertised address.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listen {
    pub peer: Option<String>,
    pub client: Option<String>,
    pub http: Option<String>,
    pub etcd: Option<String>,
    pub metrics: Option<String>,
}

impl Default for MemberConfig {
    fn default() -> Self {
        Self {
            id: NodeId(0),
            zone: None,
            role: None,
            peer: String::new(),
            client: String::new(),
            http: None,
            etcd: None,
            metrics: None,
            listen: Listen::default(),
        }
    }
}

impl MemberConfig {
    /// The advertised addresses, which peers and clients connect to.
    fn addresses(&self) -> impl Iterator<Item = &String> {
        [&self.peer, &self.client].into_iter().chain(&self.http).chain(&self.etcd).chain(&self.metrics)
    }

    /// The listen address for clients.
    pub fn client_listen_address(&self) -> &String {
        self.listen.client.as_ref().unwrap_or(&self.client)
    }

    /// The listen address for `http`, if configured.
    pub fn http_listen_address(&self) -> Option<&String> {
        self.listen.http.as_ref().or(self.http.as_ref())
    }

    /// The listen address for `etcd`, if configured.
    pub fn etcd_listen_address(&self) -> Option<&String> {
        self.listen.etcd.as_ref().or(self.etcd.as_ref())
    }

    /// The listen address for `metrics`, if configured.
    pub fn metrics_listen_address(&self) -> Option<&String> {
        self.listen.metrics.as_ref().or(self.metrics.as_ref())
    }

    /// The listen address for other members.
    pub fn peer_listen_address(&self) -> &String {
        self.listen.peer.as_ref().unwrap_or(&self.peer)
    }

    /// The listen addresses for `client`, `http` and `etcd`. Each of them serves every kind of client request.
    pub fn client_listen_addresses(&self) -> impl Iterator<Item = &String> {
        [self.client_listen_address()].into_iter().chain(self.http_listen_address()).chain(self.etcd_listen_address())
    }

    /// All listen addresses of the member.
    pub fn listen_addresses(&self) -> impl Iterator<Item = &String> {
        let for_clients = self.client_listen_addresses().chain(self.metrics_listen_address());
        [self.peer_listen_address()].into_iter().chain(for_clients)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidMember {
    #[error("{0}")]
    NotAnAddress(String),
    #[error("members {first} and {second} both have address {address}")]
    SharedAddress { first: NodeId, second: NodeId, address: String },
    #[error("member {0} is listed twice; every member needs its own id")]
    ListedTwice(NodeId),
    #[error("member {id} uses {address} for peers and for clients; give them different addresses")]
    PeerIsClient { id: NodeId, address: String },
    #[error("member {id} uses {address} twice; give `{key}` its own address, or remove it")]
    AdvertisedTwice { id: NodeId, key: &'static str, address: String },
    #[error("member {id} would listen on {address} twice; use different addresses")]
    ListensTwice { id: NodeId, address: String },
}

/// Checks that a member's addresses are valid, and that it shares neither its id nor an address with any of `others`.
pub fn check_member(member: &MemberConfig, others: &[MemberConfig]) -> Result<(), InvalidMember> {
    let MemberConfig { id, peer, client, http, etcd, metrics, .. } = member;
    for address in member.addresses() {
        check_address(address).map_err(InvalidMember::NotAnAddress)?;
        if let Some(other) = others.iter().find(|other| other.addresses().any(|other_address| other_address == address))
        {
            return Err(InvalidMember::SharedAddress { first: other.id, second: *id, address: address.clone() });
        }
    }
    if others.iter().any(|other| other.id == *id) {
        return Err(InvalidMember::ListedTwice(*id));
    }
    if peer == client {
        return Err(InvalidMember::PeerIsClient { id: *id, address: peer.clone() });
    }
    for (key, address) in [("http", http), ("etcd", etcd), ("metrics", metrics)] {
        if let Some(address) = address.as_ref().filter(|address| [peer, client].contains(address)) {
            return Err(InvalidMember::AdvertisedTwice { id: *id, key, address: address.clone() });
        }
    }
    check_listen(member)
}

/// Checks the listen addresses of one member. Members on different machines may use the same listen address.
pub fn check_listen(member: &MemberConfig) -> Result<(), InvalidMember> {
    let addresses: Vec<&String> = member.listen_addresses().collect();
    for (index, address) in addresses.iter().enumerate() {
        check_address(address).map_err(InvalidMember::NotAnAddress)?;
        if addresses[..index].contains(address) {
            return Err(InvalidMember::ListensTwice { id: member.id, address: address.to_string() });
        }
    }
    Ok(())
}

/// The addresses that members advertise. Nobody can connect to a wildcard address such as 0.0.0.0, so
/// those are left out.
pub fn addresses(members: &[MemberConfig]) -> BTreeMap<NodeId, Addresses> {
    let advertised = |address: Option<&String>| address.filter(|address| !is_wildcard(address)).cloned();
    let to_entry = |MemberConfig { id, zone, peer, client, etcd, .. }: &MemberConfig| {
        (
            *id,
            Addresses {
                peer: advertised(Some(peer)),
                client: advertised(Some(client)),
                etcd: advertised(etcd.as_ref()),
                zone: zone.clone().unwrap_or_default(),
                ..Addresses::default()
            },
        )
    };
    members.iter().map(to_entry).collect()
}
