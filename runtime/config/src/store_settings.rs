//! The settings that apply only to a member of the key-value store. They are plain values here, and
//! `iosdb-store-server` applies them.

use crate::ClusterFile;
use std::{fmt, ops::RangeInclusive, str::FromStr};

/// The valid values of `bcrypt_cost`. With a higher cost, one hash would keep a member busy for seconds.
pub const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;

/// A release of etcd 3.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EtcdVersion {
    pub minor: u16,
    pub patch: u16,
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.minor, self.patch)
    }
}

impl FromStr for EtcdVersion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (minor, patch) = text.strip_prefix("3.")?.split_once('.')?;
            Some(Self { minor: minor.parse().ok()?, patch: patch.parse().ok()? })
        };
        parse().ok_or_else(|| format!("{text:?} is not of the form 3.MINOR.PATCH"))
    }
}

impl ClusterFile {
    /// The store-only keys that are set in this file. They have no effect on a member of another service.
    pub fn store_settings(&self) -> Vec<&'static str> {
        let default = Self::default();
        let members = &self.members;
        let history_bytes = |file: &Self| file.configuration.spec().history_bytes;
        let settings = [
            ("history_bytes", history_bytes(self) != history_bytes(&default)),
            ("metrics", members.iter().any(|member| member.metrics.is_some())),
            ("listen_metrics", members.iter().any(|member| member.listen.metrics.is_some())),
            ("etcd_version", self.etcd_version != default.etcd_version),
            ("bcrypt_cost", self.bcrypt_cost.is_some()),
            ("history_time", self.history_time != default.history_time),
            ("calls_max", self.limits.calls != default.limits.calls),
            ("max_request_bytes", self.limits.request_bytes != default.limits.request_bytes),
            ("max_txn_ops", self.limits.transaction_operations != default.limits.transaction_operations),
        ];
        settings.into_iter().filter_map(|(key, is_set)| is_set.then_some(key)).collect()
    }
}
