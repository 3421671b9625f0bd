//! A temporary local cluster for `ios bench`, used if the command line specifies no cluster.

use crate::{
    children::program::own_path,
    exit::CommandError,
    options::Global,
    process::{signals, temp_dir},
};
use iosdb_backup::temporary::TemporaryPath;
use iosdb_core::Nanos;
use iosdb_harness::{Addresses, LocalCluster};
use iosdb_server::Persistence;
use std::{fs, path::Path};

const BOOTSTRAP_TIMEOUT: Nanos = Nanos::secs(30);

/// A temporary directory, removed when this value is dropped or a signal terminates the process.
pub struct TempDir(TemporaryPath);

impl TempDir {
    /// Creates a new directory in `parent`.
    pub fn create(parent: &Path) -> Result<Self, CommandError> {
        signals::clean_up_on_stop()?;
        let path = temp_dir::create(parent, "ios-bench")?;
        let log = path.join("log");
        let result = TemporaryPath::create(path, |_| fs::create_dir(&log));
        let (directory, ()) =
            result.map_err(|error| CommandError::system(&format!("make {}", log.display()), error))?;
        Ok(Self(directory))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

/// Whether a temporary cluster is needed, because the command line specifies no cluster.
pub fn needs_temporary_cluster(global: &Global) -> bool {
    global.endpoints.is_empty() && global.config.is_none()
}

/// Starts a member at each of the addresses, with its data in `directory`, and waits for a leader.
pub fn start(
    members: &[Addresses],
    persistence: Persistence,
    directory: &TempDir,
) -> Result<LocalCluster, CommandError> {
    let settings = match persistence {
        Persistence::Dsync => "",
        Persistence::None => "[unsafe]\npersistence = \"none\"\n",
    };
    let mut cluster = LocalCluster::prepare(&own_path()?, directory.path(), settings, members)?;
    cluster.start()?;
    cluster.await_leader(BOOTSTRAP_TIMEOUT)?;
    Ok(cluster)
}
