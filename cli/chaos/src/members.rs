//! Prepares members whose peer connections go through the relay, a TCP proxy that injects network faults. Clients
//! connect directly.

use iosdb::{exit::CommandError, own_path};
use iosdb_harness::{Addresses, LocalCluster, configuration, relay::Relay, unique_loopback_address};
use std::{cmp::Ordering, fs, net::SocketAddr, path::Path};

/// A port on which nothing listens.
const CLOSED_PORT: u16 = 7999;

/// Starts the relay, and prepares the members in `root`. Each member gets a configuration file of its own, which begins
/// with `settings`. The addresses do not depend on `seed`, so two runs with the same seed do not compete for ports.
pub fn prepare(root: &Path, nodes: u8, settings: &str, seed: u64) -> Result<(LocalCluster, Relay), CommandError> {
    let direct_addresses: Vec<Addresses> = (0..nodes).map(|_| Addresses::on_host(unique_loopback_address())).collect();
    let peers: Vec<SocketAddr> = direct_addresses.iter().map(|member| member.peer).collect();
    let relay = Relay::start(&peers, unique_loopback_address(), seed)
        .map_err(|error| CommandError::system("start the relay", error))?;
    let mut cluster = LocalCluster::prepare(&own_path()?, root, settings, &direct_addresses)?;
    for id in cluster.ids() {
        let mut relayed_addresses = direct_addresses.clone();
        for (other, addresses) in (0..).zip(&mut relayed_addresses) {
            match id.cmp(&other) {
                Ordering::Greater => addresses.peer = relay.address(id, other),
                Ordering::Equal => {}
                // In each pair, only the member with the higher id connects, through the relay. So hide the real
                // address of `other`, or member `id` would connect to that address directly and bypass the relay.
                Ordering::Less => addresses.peer.set_port(CLOSED_PORT),
            }
        }
        let config = root.join(format!("n{id}.toml"));
        let written = fs::write(&config, configuration(settings, &relayed_addresses));
        written.map_err(|error| CommandError::system(&format!("write {}", config.display()), error))?;
        cluster.get_mut(id).config = config;
    }
    Ok((cluster, relay))
}
