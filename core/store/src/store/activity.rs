//! Counts what this process has applied, for metrics.

use iosdb_core::{Nanos, service::Activity};

/// The counts are not part of the replicated state, so any two values compare as equal.
#[derive(Clone, Copy, Eq, Debug, Default)]
pub(super) struct LocalActivity(pub Activity);

impl PartialEq for LocalActivity {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl LocalActivity {
    pub fn record_grant(&mut self, ttl: Nanos) {
        let Activity { granted_leases, granted_ttls, granted_ttl_millis, .. } = &mut self.0;
        *granted_leases += 1;
        *granted_ttl_millis = granted_ttl_millis.saturating_add(ttl.0 / Nanos::millis(1).0);
        let exponent = ttl.0.div_ceil(Nanos::secs(1).0).next_power_of_two().ilog2();
        if let Some(count) = granted_ttls.get_mut(exponent as usize) {
            *count += 1;
        }
    }
}
