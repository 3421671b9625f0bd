//! Randomly decides how many clients send random requests to the store. Also decides whether the scenario has alarms
//! and a quota, which make the store refuse some writes of those clients or of etcd clients.

use super::Draw;
use crate::scenario::Scenario;

/// In some seeds, replaces the bank clients (which transfer money between accounts) with random clients, so no seed has
/// both kinds. A seed with etcd clients gets no random clients, because the checks of etcd calls assume that no other
/// client writes the keys of those calls.
pub(super) fn random_requests(draw: &mut Draw, Scenario { cluster, workload, .. }: &mut Scenario) {
    if workload.etcd.clients > 0 {
        // With etcd clients, alarms and a quota are allowed only under two conditions. There must be no bank clients,
        // because they do not expect refusals. And there must be random etcd calls, because only those calls raise
        // alarms and delete keys.
        if workload.bank_clients > 0 || workload.etcd.calls == 0 {
            return;
        }
    } else if draw.one_in(3) {
        return;
    } else {
        (workload.random_clients, workload.bank_clients) = (draw.range(1, 4) as u8, 0);
        workload.watches = workload.watches.max(draw.range(0, 2) as u8);
    }
    // There are no alarms if there are lockers (clients that compete for a lock). During an alarm the store grants no
    // lease, so a locker could not acquire the lock.
    workload.alarms = workload.lockers == 0 && draw.one_in(6);
    if draw.one_in(8) {
        // Each key takes a little more than 200 bytes, so random writes take the store above and below this quota.
        let other_keys_bytes = u64::from(workload.keys) * (200 + u64::from(workload.value));
        cluster.quota_bytes = draw.range(0, other_keys_bytes.min(5000)) + draw.range(300, 1500);
    }
    workload.undo = workload.random_clients > 0;
}
