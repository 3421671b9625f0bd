//! Prepares members whose peer connections go through the relay, a TCP proxy that injects network faults. Clients
//! connect directly.

use iosdb::exit::CommandError;
use iosdb_harness::{Addresses, LocalCluster, relay::Relay, unique_loopback_address};
use std::path::Path;

/// Starts the relay, and prepares the members in `root`. Each member gets a configuration file of its own, which begins
/// with `settings`. The addresses do not depend on `seed`, so two runs with the same seed do not compete for ports.
pub fn prepare(
    binary: &Path,
    root: &Path,
    nodes: u8,
    settings: &str,
    seed: u64,
) -> Result<(LocalCluster, Relay), CommandError> {
    let direct_addresses: Vec<Addresses> = (0..nodes).map(|_| Addresses::on_host(unique_loopback_address())).collect();
    let mut cluster = LocalCluster::prepare(binary, root, settings, &direct_addresses)?;
    let relay = cluster.route_through_relay(settings, &direct_addresses, seed)?;
    Ok((cluster, relay))
}
