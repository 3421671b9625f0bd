//! The service that is built on the engine: a member of the key-value store, with HTTP, the protocol of etcd, the web
//! console, and [the flags of etcd](etcd).
//!
//! ```no_run
//! # fn run(file: iosdb_config::ClusterFile) -> Result<(), Box<dyn std::error::Error>> {
//! let reserved = file.reservations()?;
//! let config = iosdb_store_server::server_config(&file, &reserved, iosdb_core::NodeId(0), "n0".into());
//! let server = iosdb_server::Server::start(config, iosdb_store_server::store(&reserved))?;
//! # Ok(())
//! # }
//! ```

pub mod etcd;
mod protocols;

pub use protocols::{Protocols, console_file, hash_password};

use iosdb_config::{ClusterFile, Reservations, StoreLimits};
use iosdb_core::NodeId;
use iosdb_gateway::{Retention, Version, browsers::HttpRules};
use iosdb_server::ServerConfig;
use iosdb_store::{Limits, Store};
use std::path::PathBuf;

/// [`ClusterFile::server_config`] with the store's [`Protocols`].
pub fn server_config(file: &ClusterFile, reserved: &Reservations, id: NodeId, data: PathBuf) -> ServerConfig {
    Protocols::of(file, reserved).added_to(file.server_config(reserved, id, data))
}

/// An empty store that stays within its reservation.
pub fn store(reserved: &Reservations) -> Store {
    let StoreLimits { quota_bytes, request_bytes_max, compacted_bytes_max } = reserved.store;
    let key_bytes_max = reserved.clients.request_bytes;
    let value_bytes_max = reserved.clients.request_bytes;
    Store::new(Limits { key_bytes_max, value_bytes_max, request_bytes_max, quota_bytes, compacted_bytes_max })
}

impl Protocols {
    /// Derives the settings from the configuration file and the member's memory reservations.
    pub fn of(file: &ClusterFile, reserved: &Reservations) -> Self {
        let small_bytes = (file.memory_budget() / 16).min(Retention::default().small_bytes);
        let capacity = reserved.options.upgraded_capacity.expect("a store has a capacity for level 2");
        let retention = Retention {
            time: file.history_time,
            revisions: file.history_revisions.unwrap_or(0),
            small_bytes: if file.history_revisions.is_some() { 0 } else { small_bytes },
            store_bytes: Retention::store_bytes_for(capacity.service_bytes),
            quota_bytes: file.max_state_bytes,
        };
        let aliases = file.members.iter().filter_map(|member| member.http.as_ref());
        Self {
            retention,
            etcd_version: Version::new(file.etcd_version.minor, file.etcd_version.patch),
            bcrypt_cost: file.bcrypt_cost,
            election_timeout: file.options.election_timeout,
            http_rules: HttpRules::default().with_addresses(aliases),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The engine's crates cannot depend on the store and the gateway, so they have copies of these defaults. The
    /// copies must equal the originals, because those are what the simulator tests.
    #[test]
    fn the_file_has_the_defaults_and_the_limits_of_store_and_gateway() {
        let file = ClusterFile { memory: Some(1 << 40), ..ClusterFile::default() };
        let reserved = file.reservations().unwrap();
        let protocols = Protocols::of(&file, &reserved);
        assert_eq!((protocols.etcd_version, protocols.retention.time), (Version::default(), Retention::default().time));
        let tested = |limits: iosdb_gateway::Limits| (limits.calls_max, limits.sessions_max, limits.progress_interval);
        assert_eq!(tested(protocols.limits(&file.limits)), tested(iosdb_gateway::Limits::default()));
        assert_eq!(reserved.store.compacted_bytes_max, Limits::default().compacted_bytes_max);
        assert_eq!(iosdb_config::BCRYPT_COSTS, iosdb_gateway::BCRYPT_COSTS);
    }
}
