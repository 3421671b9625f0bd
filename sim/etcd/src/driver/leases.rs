//! Random calls of etcd's `Lease`, `Lock` and `Election` services. A client obtains a lease, and uses it to acquire a
//! lock or to win an election. With the setting `etcd_lease_retries`, the client contends again after each release.

use super::{
    Driver, EtcdStep,
    calls::{Method, Timeout},
};
use crate::oracles::{Failure, Query, Reply, leases::queue_name};
use iosdb_core::Nanos;
use iosdb_gateway::messages::{
    etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    },
    v3electionpb::{
        CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
        ResignRequest, ResignResponse,
    },
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
};
use iosdb_sim::{Oracle, Random, internals::oracles::leaks::ABANDONED_LOCKS};

/// The maximum number of `Lock` and `Campaign` calls with one lease. The same limit applies to retries of other calls.
const ATTEMPTS_MAX: u8 = 4;
/// Keeps the random choices of retries independent of the random choices of each [`ActionKind`](super::ActionKind).
const RETRY_STREAM: u32 = 5 << 24;

/// What one client knows about its own lease.
#[derive(Default)]
pub(super) struct LeaseHolder {
    /// The client's latest lease, or 0.
    pub lease: i64,
    /// The number of calls of `Lock` and `Campaign` with `lease`.
    lock_calls: u8,
    /// The key with which the client last won the lock or election. It may have been deleted since.
    won_key: Option<LeaderKey>,
    /// The number of releases that were not acknowledged. As in etcd, such a release may still take effect, and delete
    /// the key of a later call.
    unacknowledged_releases: u32,
    /// The number of retries of calls other than `Lock` and `Campaign` since `lease` was granted.
    retries: u8,
}

/// The calls that a client retries after a failure. `Contender` stands for `Lock` or `Campaign`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetryableCall {
    Contender,
    KeepAlive,
    Revoke,
    Release,
}

/// A unary method. A wrong reply is reported as a violation of the oracle `lock`.
fn method(path: &'static str) -> Method {
    Method { oracle: Oracle::Lock, ..Method::unary(path) }
}

impl Driver<'_> {
    /// Makes one random call of these services for the client.
    pub(super) fn make_random_lease_call(&mut self, client: u8, rng: &mut Random) {
        let LeaseHolder { lease, lock_calls, ref won_key, .. } = self.state().clients[usize::from(client)].lease_holder;
        let is_gone = self.state().check.leases.get(&lease).is_none_or(|lease| lease.ended_at.is_some());
        match (rng.below(16), won_key.clone()) {
            (roll, _) if lease == 0 || is_gone && roll >= 4 || roll == 15 => self.call_grant(client, rng),
            (8.., _) if lock_calls == 0 => self.call_lock_or_campaign(client, lease, rng),
            (0 | 1, Some(leader)) | (8..10, Some(leader)) => self.call_proclaim(client, leader),
            (10..13, Some(leader)) => self.call_unlock_or_resign(client, leader, rng),
            (2, _) => self.call_time_to_live(client, lease),
            (3, _) if rng.one_in(2) => self.call_leases(client),
            (4, _) => self.call_leader(client),
            (5, _) => self.call_observe(client, rng),
            (3 | 13, _) => self.call_revoke(client, lease),
            _ => self.call_keep_alive(client, lease, rng),
        }
    }

    fn call_grant(&mut self, client: u8, rng: &mut Random) {
        let id = if rng.one_in(3) { (1 << 62) + rng.below(1 << 60) as i64 } else { 0 };
        // Most leases get the shortest TTL, so that they can expire during a run.
        let ttl = if self.world.scenario.workload.varies_arguments { *rng.pick(&[-1, 0, 1, 1, 1, 1, 2, 3]) } else { 1 };
        let request = LeaseGrantRequest { ttl, id };
        let method = method("/etcdserverpb.Lease/LeaseGrant");
        self.call_then(client, method, &[request], Query::Grant { id, ttl }, move |driver, reply| {
            if let Ok(LeaseGrantResponse { id, .. }) = reply {
                let holder = &mut driver.etcd_client(client).lease_holder;
                holder.lease = id;
                holder.lock_calls = 0;
                holder.retries = 0;
            }
        });
    }

    /// Refreshes the client's lease, and sometimes up to two more leases of any client.
    fn call_keep_alive(&mut self, client: u8, id: i64, rng: &mut Random) {
        let others = self.state().check.leases.keys().copied().filter(|_| rng.one_in(8)).take(2);
        let requests: Vec<_> = others.chain([id]).map(|id| LeaseKeepAliveRequest { id }).collect();
        let query = Query::KeepAlive(requests.iter().map(|request| request.id).collect());
        let method = Method { is_stream: true, ..method("/etcdserverpb.Lease/LeaseKeepAlive") };
        self.call_then(client, method, &requests, query, move |driver, reply: Reply<LeaseKeepAliveResponse>| {
            driver.schedule_retry(
                client,
                id,
                RetryableCall::KeepAlive,
                reply.err().filter(|failure| !failure.is_call_closed()),
            );
        });
    }

    fn call_revoke(&mut self, client: u8, id: i64) {
        let request = LeaseRevokeRequest { id };
        let method = method("/etcdserverpb.Lease/LeaseRevoke");
        self.call_then::<LeaseRevokeResponse>(client, method, &[request], Query::Revoke(id), move |driver, reply| {
            driver.schedule_retry(client, id, RetryableCall::Revoke, reply.err());
        });
    }

    fn call_time_to_live(&mut self, client: u8, id: i64) {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let method = method("/etcdserverpb.Lease/LeaseTimeToLive");
        self.call::<LeaseTimeToLiveResponse>(client, method, &[request], Query::TimeToLive(id));
    }

    fn call_leases(&mut self, client: u8) {
        let method = method("/etcdserverpb.Lease/LeaseLeases");
        self.call::<LeaseLeasesResponse>(client, method, &[LeaseLeasesRequest {}], Query::ListLeases);
    }

    // ---- Locks and elections.

    /// Calls either `Lock` or `Campaign` with the lease.
    fn call_lock_or_campaign(&mut self, client: u8, lease: i64, rng: &mut Random) {
        self.etcd_client(client).lease_holder.lock_calls += 1;
        let retries_locks = self.world.scenario.workload.etcd.retries_locks;
        let on_completion = move |driver: &mut Driver<'_>, failure| match failure {
            None => {
                driver.etcd_client(client).lease_holder.won_key = driver.state().check.leases[&lease].held_key.clone()
            }
            failure => driver.schedule_retry(client, lease, RetryableCall::Contender, failure),
        };
        let has_timeout = rng.one_in(if retries_locks { 2 } else { 4 });
        let timeout = if has_timeout { Timeout::After(Nanos::millis(rng.below(500))) } else { Timeout::Never };
        if rng.one_in(2) {
            let method = Method { timeout, ..method("/v3lockpb.Lock/Lock") };
            let request = LockRequest { name: queue_name(&self.world.scenario).into(), lease };
            let then = move |driver: &mut Driver<'_>, reply: Reply<LockResponse>| on_completion(driver, reply.err());
            return self.call_then(client, method, &[request], Query::Lock(lease), then);
        }
        let request = CampaignRequest {
            name: queue_name(&self.world.scenario).into(),
            lease,
            value: self.etcd_client(client).unique_value(client),
        };
        let method = Method { timeout, ..method("/v3electionpb.Election/Campaign") };
        let then = move |driver: &mut Driver<'_>, reply: Reply<CampaignResponse>| on_completion(driver, reply.err());
        self.call_then(client, method, &[request], Query::Campaign(lease), then);
    }

    /// Acquires a lock that no other call requests, without a lease, and never releases it.
    pub(super) fn lock_without_lease(&mut self, client: u8, number: u32) {
        let request = LockRequest { name: format!("{ABANDONED_LOCKS}{client}.{number}").into(), lease: 0 };
        self.call::<LockResponse>(client, method("/v3lockpb.Lock/Lock"), &[request], Query::Other);
    }

    /// Schedules a retry if the call was rejected or its outcome is unknown, and the scenario enables such retries.
    fn schedule_retry(&mut self, client: u8, lease: i64, call: RetryableCall, failure: Option<Failure>) {
        let workload = self.world.scenario.workload.etcd;
        let is_enabled =
            if call == RetryableCall::Contender { workload.retries_locks } else { workload.retries_leases };
        if is_enabled && matches!(failure, Some(Failure::Rejected(..) | Failure::Unknown(..))) {
            self.world.schedule_step(self.world.now(), EtcdStep::Retry { client, lease, call });
        }
    }

    /// Retries a call as `docs/reference/etcd.md` recommends. The member that served the previous attempt may learn of
    /// its cancellation much later.
    pub(super) fn retry_lease_call(&mut self, client: u8, lease: i64, call: RetryableCall) {
        let is_paused = self.world.clients[usize::from(client)].paused;
        let holder = &mut self.etcd_client(client).lease_holder;
        let attempts = if call == RetryableCall::Contender { holder.lock_calls } else { holder.retries };
        if holder.lease != lease || attempts >= ATTEMPTS_MAX || is_paused {
            return;
        }
        holder.retries += u8::from(call != RetryableCall::Contender);
        let won_key = holder.won_key.clone();
        let rng = &mut Random::new(self.world.choose, client, RETRY_STREAM | self.etcd_client(client).call_count);
        // A new connection usually leads to another member. It also makes the other open calls fail.
        if call == RetryableCall::Contender || rng.one_in(2) {
            self.disconnect_etcd_client(client);
        }
        match call {
            RetryableCall::Contender => {
                self.call_keep_alive(client, lease, rng);
                self.call_lock_or_campaign(client, lease, rng);
            }
            RetryableCall::KeepAlive => self.call_keep_alive(client, lease, rng),
            RetryableCall::Revoke => self.call_revoke(client, lease),
            RetryableCall::Release => {
                won_key.into_iter().for_each(|leader| self.call_unlock_or_resign(client, leader, rng))
            }
        }
    }

    /// Releases the lock or the leadership, with either `Unlock` or `Resign`.
    fn call_unlock_or_resign(&mut self, client: u8, leader: LeaderKey, rng: &mut Random) {
        let query = Query::Release(leader.clone());
        let lease = leader.lease;
        self.etcd_client(client).lease_holder.unacknowledged_releases += 1;
        let on_completion = move |driver: &mut Driver<'_>, failure: Option<Failure>| {
            let retries_leases = driver.world.scenario.workload.etcd.retries_leases;
            let holder = &mut driver.etcd_client(client).lease_holder;
            holder.unacknowledged_releases -= u32::from(failure.is_none());
            if retries_leases && holder.unacknowledged_releases == 0 && holder.lease == lease {
                holder.won_key = None;
                holder.lock_calls = 0;
            }
            driver.schedule_retry(client, lease, RetryableCall::Release, failure);
        };
        if rng.one_in(2) {
            let then = move |driver: &mut Driver<'_>, reply: Reply<UnlockResponse>| on_completion(driver, reply.err());
            let request = UnlockRequest { key: leader.key };
            self.call_then(client, method("/v3lockpb.Lock/Unlock"), &[request], query, then);
        } else {
            let request = ResignRequest { leader: Some(leader) };
            let then = move |driver: &mut Driver<'_>, reply: Reply<ResignResponse>| on_completion(driver, reply.err());
            self.call_then(client, method("/v3electionpb.Election/Resign"), &[request], query, then);
        }
    }

    fn call_proclaim(&mut self, client: u8, leader: LeaderKey) {
        let value = self.etcd_client(client).unique_value(client);
        let request = ProclaimRequest { leader: Some(leader.clone()), value: value.clone() };
        let method = method("/v3electionpb.Election/Proclaim");
        self.call::<ProclaimResponse>(client, method, &[request], Query::Proclaim(leader, value));
    }

    fn call_leader(&mut self, client: u8) {
        let request = LeaderRequest { name: queue_name(&self.world.scenario).into() };
        let method = method("/v3electionpb.Election/Leader");
        self.call::<LeaderResponse>(client, method, &[request], Query::Leader);
    }

    fn call_observe(&mut self, client: u8, rng: &mut Random) {
        let timeout = Timeout::After(Nanos::millis(rng.below(1000)));
        let method = Method { is_stream: true, timeout, ..method("/v3electionpb.Election/Observe") };
        self.call::<LeaderResponse>(
            client,
            method,
            &[LeaderRequest { name: queue_name(&self.world.scenario).into() }],
            Query::Observe,
        );
    }
}
