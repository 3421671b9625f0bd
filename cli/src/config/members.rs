//! Members in `ios.toml`: their ids, the addresses that others use and those that they listen on.

use super::{
    document::{ConfigError, Document, Section},
    values::{TomlValue, quoted},
};
use iosdb_core::{
    ids::NodeId,
    membership::Addresses,
    message::{check_address, is_wildcard},
};
use std::collections::BTreeMap;
use toml::de::DeValue;

/// One member with its addresses, each as `host:port`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The member's number. It never changes.
    pub id: NodeId,
    /// The address for other members, as `host:port`.
    pub peer: String,
    /// The address for clients, as `host:port`. It serves the native protocol, gRPC and HTTP.
    pub client: String,
    /// A further address that serves the same as `client`, as `host:port`.
    pub http: Option<String>,
    /// A further address that serves the same as `client`, as `host:port`. Clients of etcd learn it, and it can have TLS.
    pub etcd: Option<String>,
    /// An address that serves only health checks and metrics, as `host:port`.
    pub metrics: Option<String>,
    pub listen: Listen,
}

/// The listen addresses of a member, each as `host:port`. With `None` it listens on the address that others connect to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listen {
    /// Where the member listens for other members, if not at `peer`.
    pub peer: Option<String>,
    /// Where the member listens for clients, if not at `client`.
    pub client: Option<String>,
    /// Where the member listens for HTTP, if not at `http`.
    pub http: Option<String>,
    /// Where the member listens for clients of etcd, if not at `etcd`.
    pub etcd: Option<String>,
    /// Where the member listens for health checks and metrics, if not at `metrics`.
    pub metrics: Option<String>,
}

impl Member {
    /// The addresses that others connect to.
    fn addresses(&self) -> impl Iterator<Item = &String> {
        [&self.peer, &self.client].into_iter().chain(&self.http).chain(&self.etcd).chain(&self.metrics)
    }

    /// The address on which it accepts clients.
    pub fn listens_for_clients(&self) -> &String {
        self.listen.client.as_ref().unwrap_or(&self.client)
    }

    /// Where it listens for its `http` address, if it has one.
    pub fn listens_for_http(&self) -> Option<&String> {
        self.listen.http.as_ref().or(self.http.as_ref())
    }

    /// Where it listens for its `etcd` address, if it has one.
    pub fn listens_for_etcd(&self) -> Option<&String> {
        self.listen.etcd.as_ref().or(self.etcd.as_ref())
    }

    /// Where it listens for its `metrics` address, if it has one.
    pub fn listens_for_metrics(&self) -> Option<&String> {
        self.listen.metrics.as_ref().or(self.metrics.as_ref())
    }

    /// All addresses that it listens on.
    pub fn listens(&self) -> impl Iterator<Item = &String> {
        let peer = self.listen.peer.as_ref().unwrap_or(&self.peer);
        let others =
            self.listens_for_http().into_iter().chain(self.listens_for_etcd()).chain(self.listens_for_metrics());
        [peer, self.listens_for_clients()].into_iter().chain(others)
    }
}

pub fn read_members(document: &Document<'_>, sections: Vec<Section<'_>>) -> Result<Vec<Member>, ConfigError> {
    let mut members: Vec<Member> = Vec::new();
    for mut section in sections {
        let line = section.line();
        let id = section.require("id", NodeId(0))?;
        let peer = section.require("peer", String::new())?;
        let client = section.require("client", String::new())?;
        let mut optional = |key| {
            let mut address = OptionalAddress(None);
            section.set(key, &mut address).map(|()| address.0)
        };
        let (http, etcd, metrics) = (optional("http")?, optional("etcd")?, optional("metrics")?);
        let listen = Listen {
            peer: optional("listen_peer")?,
            client: optional("listen_client")?,
            http: optional("listen_http")?,
            etcd: optional("listen_etcd")?,
            metrics: optional("listen_metrics")?,
        };
        section.finish()?;
        let member = Member { id, peer, client, http, etcd, metrics, listen };
        check_addresses(&member, &members).map_err(|message| document.error_at(line, message))?;
        if members.iter().any(|other| other.id == id) {
            let message = format!("member {id} is listed twice; every member needs its own id");
            return Err(document.error_at(line, message));
        }
        members.push(member);
    }
    if members.is_empty() {
        let example = "[[member]] with id, peer = \"host:port\" and client = \"host:port\"";
        return Err(document.error(format!("no members are listed; each needs a table {example}")));
    }
    members.sort_by_key(|member| member.id);
    Ok(members)
}

/// Checks that the addresses of a member are valid and not used by `others`.
fn check_addresses(member: &Member, others: &[Member]) -> Result<(), String> {
    let Member { id, peer, client, http, etcd, metrics, .. } = member;
    for address in member.addresses() {
        check_address(address)?;
        if let Some(other) = others.iter().find(|other| other.addresses().any(|taken| taken == address)) {
            return Err(format!("members {} and {id} both have address {address}", other.id));
        }
    }
    if peer == client {
        return Err(format!("member {id} uses {peer} for peers and for clients; give them different addresses"));
    }
    for (key, address) in [("http", http), ("etcd", etcd), ("metrics", metrics)] {
        if let Some(address) = address.as_ref().filter(|address| [peer, client].contains(address)) {
            return Err(format!(
                "member {id} uses {address} twice; give `{key}` its own address, or remove it: `client` serves it too"
            ));
        }
    }
    check_listen(member)
}

/// Checks the listen addresses of one member. Other members may have the same ones, on other machines.
pub fn check_listen(member: &Member) -> Result<(), String> {
    let all: Vec<&String> = member.listens().collect();
    for (place, address) in all.iter().enumerate() {
        check_address(address)?;
        if all[..place].contains(address) {
            return Err(format!("member {} would listen on {address} twice; use different addresses", member.id));
        }
    }
    Ok(())
}

/// The addresses that members tell clients and each other. Nobody can connect to a wildcard address such as 0.0.0.0, so
/// those are left out.
pub fn addresses(members: &[Member]) -> BTreeMap<NodeId, Addresses> {
    let told = |address: Option<&String>| address.filter(|address| !is_wildcard(address)).cloned();
    let of = |Member { id, peer, client, etcd, .. }: &Member| {
        (*id, Addresses { peer: told(Some(peer)), client: told(Some(client)), etcd: told(etcd.as_ref()) })
    };
    members.iter().map(of).collect()
}

impl TomlValue for NodeId {
    const EXPECTED: &'static str = u8::EXPECTED;
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        value.as_str().map_or_else(|| u8::read(value).map(NodeId), crate::options::node)
    }
    fn write(&self) -> Option<String> {
        self.0.write()
    }
}

/// An optional address; a missing one is not written.
struct OptionalAddress(Option<String>);

impl TomlValue for OptionalAddress {
    const EXPECTED: &'static str = String::EXPECTED;
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        String::read(value).map(|address| OptionalAddress(Some(address)))
    }
    fn write(&self) -> Option<String> {
        self.0.as_ref().and_then(quoted)
    }
}
