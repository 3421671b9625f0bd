//! The settings of a member whose `ios.toml` sets nothing. [`Cluster::default`] has smaller ones, for short scenarios.

use super::Cluster;
use iosdb_core::{ConfigurationDraft, Options};

impl Cluster {
    /// The same machines and clients, with the default of every setting of members.
    pub(crate) fn with_default_settings(&self) -> Self {
        let ConfigurationDraft { quorum, window, lease, session_ttl, history_bytes, members: _, application: _ } =
            Default::default();
        let Self { quota_bytes, store_limits, gateway_limits, retention, .. } = Self::default();
        Self {
            quorum,
            window,
            lease,
            session_ttl,
            history_bytes,
            quota_bytes,
            store_limits,
            gateway_limits,
            retention,
            options: Options::default(),
            wall_clocks: true,
            capacities: true,
            ..self.clone()
        }
    }
}
