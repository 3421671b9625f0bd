//! Translates `--initial-cluster` and the other flags that describe the members.

use super::{Flags, ports::parse_url};
use iosdb_config::ConfigError;
use iosdb_core::{
    MEMBERS_MAX, NodeId,
    lifecycle::{Intent, WhenEmpty},
    message::Ancestry,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    pub name: String,
    /// Never empty. Each begins with `http://` or `https://`.
    pub urls: Vec<String>,
}

impl Peer {
    /// The `host:port` of the first URL.
    pub fn address(&self) -> String {
        self.addresses().next().expect("there is a URL")
    }

    /// The `host:port` of each URL.
    pub fn addresses(&self) -> impl Iterator<Item = String> {
        self.urls.iter().map(|url| url.split_once("://").expect("checked by the parser").1.to_owned())
    }

    pub fn is_https(&self) -> bool {
        self.urls[0].starts_with("https:")
    }
}

/// The members by id. The parser assigns ids in the order of the names, because each member's flags may list the
/// members in a different order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitialCluster(pub BTreeMap<NodeId, Peer>);

impl FromStr for InitialCluster {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut members = BTreeMap::<_, Vec<_>>::new();
        let mut addresses = BTreeSet::new();
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let (name, url) = entry.split_once('=').ok_or_else(|| format!("{entry:?} is not of the form NAME=URL"))?;
            let port = parse_url(url)?;
            if port.is_unix {
                return Err(format!("{url}: members must use http:// or https://"));
            }
            if !addresses.insert(port.address) {
                return Err(format!("{url} is listed twice"));
            }
            members.entry(name.to_owned()).or_default().push(url.to_owned());
        }
        if !(1..=MEMBERS_MAX).contains(&members.len()) {
            return Err(format!("must list 1 to {MEMBERS_MAX} members"));
        }
        Ok(Self((0..).map(NodeId).zip(members.into_iter().map(|(name, urls)| Peer { name, urls })).collect()))
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries =
            self.0.values().flat_map(|Peer { name, urls }| urls.iter().map(move |url| format!("{name}={url}")));
        f.write_str(&entries.collect::<Vec<_>>().join(","))
    }
}

const ADVERTISED_PEER_URLS_FLAG: &str = "initial-advertise-peer-urls";

impl Flags {
    /// This member, as `--name` and `--initial-advertise-peer-urls` describe it.
    pub fn own_peer(&self) -> Result<Peer, ConfigError> {
        let name = self.text("name");
        if name.contains([',', '=']) {
            return Err(self.error("name", "must contain neither a comma nor an equals sign"));
        }
        let entries: Vec<_> = self.list(ADVERTISED_PEER_URLS_FLAG).map(|url| format!("{name}={url}")).collect();
        let single_member: InitialCluster =
            entries.join(",").parse().map_err(|reason| self.error(ADVERTISED_PEER_URLS_FLAG, reason))?;
        Ok(single_member.0[&NodeId(0)].clone())
    }

    /// Returns the id of this member, and all members of `--initial-cluster`.
    pub fn initial_cluster(&self) -> Result<(NodeId, InitialCluster), ConfigError> {
        let own = self.own_peer()?;
        let error = |reason: String| self.error("initial-cluster", reason);
        let Some(text) = self.explicit_value("initial-cluster") else {
            return Ok((NodeId(0), InitialCluster([(NodeId(0), own)].into())));
        };
        let cluster: InitialCluster = text.parse().map_err(error)?;
        let found = cluster.0.iter().find(|(_, peer)| peer.name == own.name);
        let (id, listed) = found.ok_or_else(|| error(format!("lacks this member, whose --name is {}", own.name)))?;
        // This member's own URLs are not compared, because one flag may have a host name where the other has an IP
        // address, and names may not resolve yet. But starting two processes with the same name is a common mistake,
        // and then one of them advertises another member's URL.
        match cluster.0.values().find(|peer| *peer != listed && peer.urls.contains(&own.urls[0])) {
            Some(other) => Err(error(format!("gives {} to {}, but --name is {}", own.urls[0], other.name, own.name))),
            None => Ok((*id, cluster)),
        }
    }

    pub fn intent(&self) -> Result<Intent, ConfigError> {
        const TOKEN: &str = "initial-cluster-token";
        if !Ancestry::is_valid_token(self.text(TOKEN)) {
            return Err(
                self.error(TOKEN, format!("must be printable, and have at most {} bytes", Ancestry::TOKEN_BYTES_MAX))
            );
        }
        let listed = self.explicit_value("initial-cluster").and(self.initial_cluster().ok());
        let mut listed_members = BTreeMap::new();
        for (id, peer) in listed.iter().flat_map(|(_, cluster)| &cluster.0) {
            listed_members.insert(*id, self.addresses(peer, false)?);
        }
        Ok(Intent {
            when_empty: self
                .choice("initial-cluster-state", &[("new", WhenEmpty::Bootstrap), ("existing", WhenEmpty::Join)])?,
            is_first_start: false,
            first_members: listed.map(|(id, cluster)| format!("{id} {cluster}")),
            listed_members,
            own_addresses: self.addresses(&self.own_peer()?, true)?,
            has_default_addresses: self.explicit_value("name").is_none()
                && self.explicit_value(ADVERTISED_PEER_URLS_FLAG).is_none(),
            token: self.explicit_value(TOKEN).map(String::from),
            default_token: Some(self.text(TOKEN).to_owned()),
            forces_new_cluster: self.is_enabled("force-new-cluster"),
            repeats_takeover: self.settings()?.repeat_force_new_cluster,
        })
    }
}
