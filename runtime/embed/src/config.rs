//! The settings that members and clients share.

use crate::error::Error;
use iosdb_admin::Cluster;
use iosdb_config::ClusterFile;
use iosdb_engine_client::Tls;
use std::{path::Path, time::Duration};

/// A cluster, and how this process talks to it.
#[derive(Clone, Debug)]
pub struct Config {
    pub file: ClusterFile,
    /// The certificates with which calls reach the client ports. A member needs them too, if those ports have TLS.
    pub tls: Option<Tls>,
    /// The limit for one call, including its retries; 10 seconds by default.
    pub timeout: Duration,
    /// How long a new disk may take to catch up and get its vote; 10 minutes by default.
    pub join_timeout: Duration,
    /// On by default: a member refuses to start if `apply` executes its log differently than before. Turn it off for
    /// one run to accept the new result, at all members of the cluster.
    pub check_replay: bool,
}

impl Config {
    /// Reads the same `ios.toml` as `ios serve`.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, Error> {
        Ok(ClusterFile::load(path.as_ref())?.into())
    }

    pub(crate) fn cluster(&self) -> Cluster {
        let endpoints = self.file.members.iter().map(|member| member.client.clone()).collect();
        Cluster { endpoints, config: None, tls: self.tls.clone(), timeout: self.timeout.into() }
    }
}

impl From<ClusterFile> for Config {
    fn from(file: ClusterFile) -> Self {
        let timeout = Duration::from_secs(10);
        let join_timeout = Duration::from_secs(600);
        Self { file, tls: None, timeout, join_timeout, check_replay: true }
    }
}
