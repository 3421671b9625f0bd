//! Randomly chooses the workload of the clients that speak etcd's protocol.

use super::Draw;
use crate::scenario::{Cluster, EtcdWorkload, Scenario};

/// Adds etcd clients to half of all scenarios of the default profile, `Swarm`. Each kind of call that the scenario
/// permits is enabled with probability 2/3.
pub(super) fn add_clients(draw: &mut Draw, Scenario { cluster, workload, .. }: &mut Scenario) {
    if draw.coin() {
        return;
    }
    // `calls` and `lease_calls` need the store's whole history. Some seeds keep a short history anyway, so that the
    // store trims it while etcd watches are open.
    if !draw.one_in(3) {
        cluster.history_bytes = cluster.history_bytes.max(Cluster::default().history_bytes);
    }
    let keeps_history = cluster.keeps_whole_history();
    let mut count = |is_possible: bool| if is_possible && !draw.one_in(3) { draw.log_uniform(8, 80) as u32 } else { 0 };
    let (calls, watch_requests, lease_calls) = (count(keeps_history), count(true), count(keeps_history));
    workload.etcd = EtcdWorkload {
        clients: draw.range(1, u64::from(cluster.clients.clamp(1, 3))) as u8,
        calls,
        watch_requests,
        lease_calls,
        uses_json: draw.one_in(6),
        buffer_bytes: if draw.coin() { (draw.log_uniform(32, 1000) as u32).max(workload.value / 2) } else { 0 },
        changes_members: !draw.one_in(4),
    };
}
