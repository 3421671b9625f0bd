//! The settings that members and clients share.

use crate::error::Error;
use iosdb_admin::Cluster;
use iosdb_config::ClusterFile;
use iosdb_engine_client::Tls;
use std::{path::Path, time::Duration};

/// Describes a cluster, and how this process connects to it.
#[derive(Clone, Debug)]
pub struct Config {
    /// The members and settings of the cluster, as in `ios.toml`.
    pub file: ClusterFile,
    /// The certificates for connecting to the client ports. A member needs them too, if those ports use TLS.
    pub tls: Option<Tls>,
    /// The timeout of one call, including its retries. The default is 10 seconds.
    pub timeout: Duration,
    /// How long a joining member may take to catch up and become a voter. The default is 10 minutes.
    pub join_timeout: Duration,
    /// Whether a member fails to start if it gets other replies or another state from its data than in its previous
    /// run. The default is `true`. To accept the new result, set it to `false` for one run on all members of the
    /// cluster.
    pub check_replay: bool,
    /// Whether a member regularly hashes its state, to compare it with the other members and to measure its size. The
    /// default is `true`. With `false`, only commands and replies are compared, so the state can diverge unnoticed.
    pub verify_state: bool,
}

impl Config {
    /// Reads the same `ios.toml` as `ios serve`. The other fields get their defaults.
    ///
    /// # Errors
    /// Returns [`Error::Config`] if the file cannot be read or is invalid.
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
        Self { file, tls: None, timeout, join_timeout, check_replay: true, verify_state: true }
    }
}
