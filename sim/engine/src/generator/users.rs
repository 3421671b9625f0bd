//! Decides at random whether the clients of a run authenticate as users.

use super::Sampler;
use crate::scenario::Scenario;
use iosdb_core::Limits;

/// Enables users in a fifth of the scenarios that have a client besides the administrator.
pub(super) fn add_users(rng: &mut Sampler, scenario: &mut Scenario) {
    let Scenario { cluster, workload, .. } = scenario;
    if cluster.clients < 2 || !rng.one_in(5) {
        return;
    }
    workload.users = true;
    if workload.random_clients > 0 {
        workload.random_clients = workload.random_clients.max(cluster.clients.min(3));
    }
    workload.watches = workload.watches.max(1);
    let sessions = &mut cluster.options.limits.sessions;
    if *sessions < Limits::DEFAULT.sessions {
        // Clients keep their sessions alive, so a session limit below the default must still allow one session per
        // client. But a user can open another session only while more sessions are free than that user already has. If
        // all clients share one user, n sessions therefore need a limit of 2n - 1.
        *sessions = 2 * *sessions - 1;
    }
    workload.user_limits = rng.coin();
    if workload.etcd.clients > 0 && !rng.one_in(3) {
        // Most of these calls then concern users, and `Auth` has many methods.
        workload.etcd.rare_calls = 32 * u32::from(workload.etcd.clients);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a limit of six sessions for six clients, the last client never gets a session.
    #[test]
    fn a_lowered_session_limit_admits_all_clients_of_one_user() {
        let mut scenario = Scenario::default();
        let mut rng = Sampler::new(0);
        scenario.cluster.clients = 6;
        scenario.cluster.options.limits.sessions = 6;
        while !scenario.workload.users {
            add_users(&mut rng, &mut scenario);
        }
        assert_eq!((scenario.cluster.clients, scenario.cluster.options.limits.sessions), (6, 11));
    }
}
