//! Translates the flags of etcd into the settings of Ios. [`table`] lists all flags.
//!
//! Environment variables of Ios, such as `IOS_NODE_MEMORY`, also apply, and override the flags.

mod flags;
mod log;
mod members;
mod ports;
mod table;
#[cfg(test)]
mod tests;
mod tokens;

pub use flags::Flags;
pub use log::{LogSettings, Rotation};
pub use members::{InitialCluster, Peer};
pub use ports::{AutoTls, Ports};
pub use table::help;

use iosdb_config::{
    ClusterFile, ConfigError, MemberConfig, REQUEST_BYTES_MAX, TXN_OPS_MAX, env_vars, single_member_file,
};
use iosdb_core::{Addresses, Configuration, ConfigurationSpec, Nanos, NodeId, message::is_wildcard};
use iosdb_gateway::BCRYPT_COSTS;
use iosdb_server::ClientLimits;
use std::path::PathBuf;

/// With `--auto-compaction-mode revision`, etcd compacts at this interval. Ios keeps revisions at least this long.
const REVISION_MODE_TIME: Nanos = Nanos::secs(300);
const REQUEST_BYTES_VARIABLE: &str = "IOS_NODE_MAX_REQUEST_BYTES";
/// The lowest value of the setting `max_request_bytes`. etcd starts with any value.
const REQUEST_BYTES_MIN: usize = 1 << 10;
const BCRYPT_COST_DEFAULT: u32 = 10;
const PROGRESS_INTERVAL_MIN: Nanos = Nanos::millis(100);
const PROGRESS_INTERVAL_DEFAULT: Nanos = Nanos::secs(600);

impl Flags {
    /// The data directory.
    pub fn data(&self) -> PathBuf {
        self.explicit_value("data-dir").map_or_else(|| format!("{}.etcd", self.text("name")).into(), PathBuf::from)
    }

    /// The configuration of the member `id` of `cluster`, apart from its [`Flags::ports`].
    pub fn cluster_file(&self, id: NodeId, cluster: &InitialCluster) -> Result<ClusterFile, ConfigError> {
        self.cluster_file_with_budget(id, cluster, None)
    }

    /// Like [`Flags::cluster_file`]. If `budget` is set, it replaces the memory budget of this machine.
    pub fn cluster_file_with_budget(
        &self,
        id: NodeId,
        cluster: &InitialCluster,
        budget: Option<u64>,
    ) -> Result<ClusterFile, ConfigError> {
        let mut file = self.settings()?;
        file.memory = budget.or(file.memory);
        let spec =
            ConfigurationSpec { members: cluster.0.keys().copied().collect(), ..file.configuration.spec().clone() };
        file.configuration = Configuration::new(spec).map_err(|reason| self.error("initial-cluster", reason))?;
        file.members = Default::default();
        file.options.addresses = Default::default();
        for (member, peer) in &cluster.0 {
            file.members.push(MemberConfig { id: *member, peer: peer.address(), ..MemberConfig::default() });
            file.options.addresses.insert(*member, self.addresses(peer, *member == id)?);
        }
        if env_vars().iter().all(|(name, _)| name != REQUEST_BYTES_VARIABLE) {
            raise_request_limit(&mut file, self.number::<usize>("max-request-bytes")?.max(REQUEST_BYTES_MIN));
        }
        // If the settings do not fit into the member's resources, the error is reported later, when the member starts.
        let affordable_quota = file.reservations().map_or(0, |reserved| reserved.store.quota_bytes);
        let quota = u64::try_from(self.number::<i64>("quota-backend-bytes")?).ok();
        if file.max_state_bytes.is_none() {
            file.max_state_bytes = quota.filter(|quota| (1..affordable_quota).contains(quota));
            file.is_quota_from_flag = file.max_state_bytes.is_some();
        }
        Ok(file)
    }

    /// Returns a warning for each flag that requests more than `file` provides.
    pub fn unmet_flag_warnings(&self, file: &ClusterFile) -> Vec<ConfigError> {
        let granted = [
            ("max-request-bytes", file.limits.request_bytes as u64),
            ("max-txn-ops", file.limits.transaction_operations as u64),
        ];
        let lowered = granted
            .into_iter()
            .filter(|(flag, value)| self.number(flag).is_ok_and(|requested: u64| requested > *value));
        let v2 = self
            .is_enabled("enable-v2")
            .then(|| self.error("enable-v2", "Ios does not serve version 2 of the API, so v2 clients will fail"));
        let wal = self
            .explicit_value("wal-dir")
            .map(|_| self.error("wal-dir", "stays unused, because Ios keeps its log in --data-dir"));
        lowered
            .map(|(flag, value)| self.error(flag, format!("lowered to {value}; see `ios etcd --help`")))
            .chain(v2)
            .chain(wal)
            .chain(self.token_warning())
            .collect()
    }

    /// Returns the addresses of `peer`. Client URLs are known only for this member: it learns those of the other
    /// members when they connect.
    fn addresses(&self, peer: &Peer, is_own: bool) -> Result<Addresses, ConfigError> {
        const ADVERTISED_PEER_URLS_FLAG: &str = "advertise-client-urls";
        let mut addresses = Addresses {
            peer: Some(peer.address()).filter(|address| !is_wildcard(address)),
            name: Some(peer.name.clone()),
            peer_urls: peer.urls.clone(),
            ..Addresses::default()
        };
        if is_own {
            if self.explicit_value("listen-client-urls").is_some()
                && self.explicit_value(ADVERTISED_PEER_URLS_FLAG).or(self.explicit_value("config-file")).is_none()
            {
                return Err(self.error(ADVERTISED_PEER_URLS_FLAG, "is needed with --listen-client-urls"));
            }
            let reachable = self
                .urls(ADVERTISED_PEER_URLS_FLAG)?
                .into_iter()
                .find(|port| !port.is_unix && !is_wildcard(&port.address));
            addresses.client = reachable.map(|port| port.address);
            addresses.client_urls = self.string_list(ADVERTISED_PEER_URLS_FLAG);
        }
        if !addresses.are_valid() {
            return Err(self.error("name", format!("the name and URLs of {:?} are too long or unprintable", peer.name)));
        }
        Ok(addresses)
    }

    fn bcrypt_cost(&self) -> Result<u32, ConfigError> {
        self.number("bcrypt-cost").map(|cost| if cost < *BCRYPT_COSTS.start() { BCRYPT_COST_DEFAULT } else { cost })
    }

    /// The settings that do not depend on the members. They pass the same checks as those of `ios.toml`.
    fn settings(&self) -> Result<ClusterFile, ConfigError> {
        const RETENTION: &str = "auto-compaction-retention";
        let (time, revisions) = match self.choice("auto-compaction-mode", &[("periodic", false), ("revision", true)])? {
            true if self.text(RETENTION) != "0" => match self.number(RETENTION) {
                Ok(revisions) => (REVISION_MODE_TIME, revisions),
                // etcd accepts a duration here and treats its nanoseconds as a number of revisions, so it never
                // compacts.
                Err(error) => self.duration(RETENTION, "h").map(|_| (Nanos::ZERO, 0)).or(Err(error))?,
            },
            _ => (self.duration(RETENTION, "h")?, 0),
        };
        let duration =
            |flag, unit, variable| self.duration(flag, unit).map(|value| (flag, variable, value.to_string()));
        let request_bytes =
            self.number::<usize>("max-request-bytes")?.clamp(REQUEST_BYTES_MIN, ClientLimits::default().request_bytes);
        let operations = self.number::<usize>("max-txn-ops")?.min(TXN_OPS_MAX);
        let mut settings = vec![
            duration("heartbeat-interval", "ms", "IOS_TIMING_HEARTBEAT")?,
            duration("election-timeout", "ms", "IOS_TIMING_ELECTION_TIMEOUT")?,
            duration("warning-unary-request-duration", "ns", "IOS_NODE_SLOW_REQUEST")?,
            ("max-request-bytes", REQUEST_BYTES_VARIABLE, request_bytes.to_string()),
            ("max-txn-ops", "IOS_NODE_MAX_TXN_OPS", operations.to_string()),
            ("bcrypt-cost", "IOS_NODE_BCRYPT_COST", self.bcrypt_cost()?.to_string()),
            (RETENTION, "IOS_NODE_HISTORY_TIME", time.to_string()),
        ];
        if self.is_enabled("unsafe-no-fsync") {
            settings.push(("unsafe-no-fsync", "IOS_UNSAFE_PERSISTENCE", "none".to_owned()));
        }
        let mut variables = env_vars();
        if let Some((name, _)) =
            variables.iter().find(|variable| variable.0.starts_with("IOS_TLS_") || variable.0 == "IOS_NODE_REPLACE")
        {
            let message = "applies only to `ios serve`; see `ios etcd --help`".to_owned();
            return Err(ConfigError { file: name.clone(), line: None, message });
        }
        settings.retain(|(_, variable, _)| variables.iter().all(|(name, _)| name != variable));
        variables.extend(settings.iter().map(|(_, variable, value)| (variable.to_string(), value.clone())));
        let (mut file, _) = ClusterFile::parse_with("flags", &single_member_file(), &variables).map_err(|error| {
            match settings.iter().find(|(_, variable, _)| *variable == error.file) {
                Some((flag, ..)) => self.error(flag, error.message),
                None => error,
            }
        })?;
        file.history_revisions = Some(revisions);
        file.limits.progress_interval = match self.duration("watch-progress-notify-interval", "ns")? {
            Nanos::ZERO => PROGRESS_INTERVAL_DEFAULT,
            interval => interval.max(PROGRESS_INTERVAL_MIN),
        };
        Ok(file)
    }
}

/// Raises the limit on the size of a request towards `wanted`. In etcd a high limit costs nothing, so many command
/// lines set one. In Ios the buffers for large requests reduce the quota, so the limit rises only as far as leaves half
/// of the quota.
fn raise_request_limit(file: &mut ClusterFile, wanted: usize) {
    // The quota of feature level 1 is the smaller one, so it decides. The limit is then safe at every level.
    let quota = |file: &ClusterFile| {
        let capacity = file.reservations().ok().and_then(|reserved| reserved.options.capacity);
        capacity.map_or(0, |capacity| capacity.quota_bytes)
    };
    let original_limit = file.limits.request_bytes;
    let original_quota = quota(file);
    file.limits.request_bytes = wanted.min(REQUEST_BYTES_MAX);
    while file.limits.request_bytes > original_limit && quota(file) < original_quota / 2 {
        file.limits.request_bytes = file.limits.request_bytes.saturating_sub(1 << 20).max(original_limit);
    }
}
