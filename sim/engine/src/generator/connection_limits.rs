//! Lowers the limits of client connections, so that a few clients reach them.

use super::sampler::Sampler;
use crate::scenario::{ConnectionLimits, Scenario};

/// The bytes that a key takes besides its value.
const KEY_BYTES: u64 = 200;

pub(super) fn lower_connection_limits(rng: &mut Sampler, Scenario { cluster, workload, .. }: &mut Scenario) {
    let limits = &mut cluster.connection_limits;
    let connections = u64::from(cluster.clients) + u64::from(workload.etcd.clients);
    if rng.one_in(3) {
        limits.connections = rng.range(1, connections.max(1)) as usize;
    } else {
        // The state leaves room for some or all of the connections, and the history soon outgrows the rest.
        let state_bytes = u64::from(workload.keys) * (KEY_BYTES + u64::from(workload.value));
        let connection_bytes = rng.range(1, 2 * connections + 1) * ConnectionLimits::CONNECTION_BYTES as u64;
        limits.history_bytes_min = rng.log_uniform(1000, 8000);
        limits.pool = (state_bytes + limits.history_bytes_min + connection_bytes) as usize;
    }
    if workload.etcd.clients > 0 && rng.coin() {
        limits.memory = rng.log_uniform(8 << 10, 128 << 10) as usize;
    }
}
