//! Clients with random requests to the store, and the alarms and the quota that such requests meet.

use super::Draw;
use crate::scenario::Scenario;

/// Replaces the bank clients of some seeds, so a seed has one of the two kinds of clients at most. A seed with
/// etcd clients gets no random requests, because the checks of etcd calls know no other writer of their keys.
pub(super) fn random_requests(draw: &mut Draw, Scenario { cluster, workload, .. }: &mut Scenario) {
    if workload.etcd.clients > 0 || draw.one_in(3) {
        return;
    }
    (workload.random_clients, workload.bank_clients) = (draw.range(1, 4) as u8, 0);
    workload.watches = workload.watches.max(draw.range(0, 2) as u8);
    // An alarm refuses the lease of a claim, which ends the claim with a failure.
    workload.alarms = workload.lockers == 0 && draw.one_in(6);
    if draw.one_in(8) {
        // Each key takes a little more than 200 bytes, so the random keys move the store across this quota.
        let other_keys_bytes = u64::from(workload.keys) * (200 + u64::from(workload.value));
        cluster.quota_bytes = draw.range(0, other_keys_bytes.min(5000)) + draw.range(300, 1500);
    }
}
