//! The warnings of `ios config check`.

use crate::ClusterFile;
use iosdb_core::{Layout, NodeSet};
use iosdb_net::{
    names::is_loopback,
    tls::{TlsMode, TlsSettings},
};
use iosdb_server::Persistence;

impl ClusterFile {
    pub fn layout(&self) -> Layout {
        let zones = self.options.addresses.iter().map(|(id, addresses)| (*id, addresses.zone.clone()));
        Layout::new(self.configuration.clone(), zones)
    }

    /// Warnings about settings that are valid but unsafe in production.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.persistence == Persistence::None {
            warnings.push("[unsafe] persistence: acknowledged writes do not survive a power loss".to_owned());
        }
        let survival = self.layout().survival(NodeSet::EMPTY);
        if survival.tolerated_failures() == 0 && self.members.len() > 1 {
            let fatal = survival.smallest_outage_set;
            warnings
                .push(format!("the cluster survives no failure: the loss of {fatal} would stop it; see `ios quorum`"));
        }
        warnings.extend(self.reservations().err().map(|error| format!("on this machine, {error}")));
        let is_exposed = |address: &&String| !is_loopback(address);
        let allows_plaintext = |tls: Option<TlsSettings>| tls.is_none_or(|tls| tls.mode != TlsMode::Require);
        let unencrypted = self.members.iter().flat_map(|member| {
            let for_peers = allows_plaintext(self.tls.for_peers(member.id)).then(|| member.peer_listen_address());
            let for_clients =
                member.client_listen_addresses().filter(|_| allows_plaintext(self.tls.for_clients(member.id)));
            for_peers.into_iter().chain(for_clients)
        });
        let exposed: Vec<&str> = unencrypted.filter(is_exposed).map(String::as_str).collect();
        if !exposed.is_empty() {
            let rejection = if self.tls.insecure {
                ""
            } else {
                ". A member will not listen on such an address; see `ios tls init --help`"
            };
            warnings.push(format!("{}: reachable from other machines, without TLS{rejection}", exposed.join(", ")));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsafe_settings_and_exposed_addresses_cause_warnings() {
        // The word `exposed` in `text` is not a setting. It gives the member a client address outside loopback.
        let warning_count = |text: &str| {
            let member = "[[member]]\nid = 0\npeer = \"127.0.0.1:1\"\nclient = \"CLIENT:2\"\n";
            let client = if text.contains("exposed") { "10.0.0.1" } else { "127.0.0.1" };
            let text = format!("{}\n{}", text.replace("exposed", ""), member.replace("CLIENT", client));
            ClusterFile::parse("ios.toml", &text).unwrap().warnings().len()
        };
        assert_eq!((warning_count(""), warning_count("exposed")), (0, 1));
        assert_eq!(warning_count("[unsafe]\npersistence = \"none\""), 1);
        assert_eq!(warning_count("[[member]]\nid = 1\npeer = \"127.0.0.1:3\"\nclient = \"127.0.0.1:4\""), 1);
    }
}
