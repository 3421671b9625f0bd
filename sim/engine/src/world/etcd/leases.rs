//! Random calls of etcd's services `Lease`, `Lock` and `Election`, and their checks.
//!
//! A client gets a lease, and uses it for at most one lock or campaign. The checks are:
//! - Unless a client revokes it, a lease lasts for its TTL, counted from when the last acknowledged grant or keep-alive
//!   was sent. After an acknowledged revocation, the lease and its keys are gone.
//! - At the revision of a successful `Lock` or `Campaign`, the caller's key is the oldest in the *queue*, which
//!   consists of the keys of all contenders. The key must stay until the client releases it, or until the lease may
//!   have expired. So no two clients hold a lock at once.
//! - `Leader` and `Observe` report the oldest key at their revision, and only that key's creator can `Proclaim`.
//! - In the liveness phase, which ends a run, nobody refreshes a lease. So every call that waits for a lock must end.

use super::{
    calls::{Context, Failure, Method, Timeout, Verdict, brief},
    ensure,
    kv::revision_of,
    model::entry_of,
    or_check_failure,
    reason::Reason,
};
use crate::{
    coverage::Mark,
    oracle::Oracle,
    scenario::ClaimKind,
    subject::Random,
    world::{World, claims::CLAIM_NAME},
};
use bytes::Bytes;
use iosdb_core::{Span, Time};
use iosdb_gateway::messages::{
    etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    },
    mvccpb::KeyValue,
    v3electionpb::{
        CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
        ResignRequest, ResignResponse,
    },
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
};
use std::cell::Cell;

/// The time to live of all leases, in seconds. It is the shortest that etcd's protocol can express.
const TTL: i64 = 1;
/// The part of the time to live that a client can rely on, provided that no clock runs fast by more than
/// [`SKEW_MAX_PPM`] parts per million.
const RELIABLE_TTL: Span = Span::millis(990);
const SKEW_MAX_PPM: i32 = 5000;

/// What the simulator knows about a lease.
#[derive(Default)]
pub(super) struct Lease {
    granted_at: Time,
    /// The lease must exist until this time.
    valid_until: Time,
    is_revocation_sent: bool,
    /// When a client learned that the lease does not exist any more.
    ended_at: Option<Time>,
    /// The key that won the lock or election with this lease. Cleared when the lease's client sends a release.
    held_key: Option<LeaderKey>,
}

/// What one client knows about its own lease.
#[derive(Default)]
pub(super) struct LeaseHolder {
    /// The client's latest lease, or 0.
    pub lease: i64,
    /// Whether the client has already used `lease` for a lock or a campaign.
    has_contended: bool,
    /// The key with which the client last won the lock or election. It may have been deleted since.
    won_key: Option<LeaderKey>,
}

/// A unary method. A wrong reply is reported as a violation of the oracle `lock`.
fn method(path: &'static str) -> Method {
    Method { oracle: Oracle::Lock, ..Method::unary(path) }
}

impl World {
    /// Makes one random call of these services for the client.
    pub(super) fn use_lease(&mut self, client: u8, random: &mut Random) {
        let LeaseHolder { lease, has_contended, ref won_key } = self.etcd.clients[usize::from(client)].holder;
        let has_ended = self.etcd.leases.get(&lease).is_none_or(|lease| lease.ended_at.is_some());
        match (random.below(16), won_key.clone()) {
            (roll, _) if lease == 0 || has_ended && roll >= 4 || roll == 15 => self.call_grant(client, random),
            (8.., _) if !has_contended => self.contend(client, lease, random),
            (0 | 1, Some(leader)) | (8..10, Some(leader)) => self.call_proclaim(client, leader),
            (10..13, Some(leader)) => self.release(client, leader, random),
            (2, _) => self.call_time_to_live(client, lease),
            (3, _) if random.one_in(2) => self.call_leases(client),
            (4, _) => self.call_leader(client),
            (5, _) => self.call_observe(client, random),
            (3 | 13, _) => self.call_revoke(client, lease),
            _ => self.call_keep_alive(client, lease, random),
        }
    }

    /// Checks a reply which says that a lease exists.
    pub(super) fn check_lease_exists(&self, context: &Context, id: i64) -> Verdict {
        let ended_at = self.etcd.leases.get(&id).and_then(|lease| lease.ended_at);
        ensure!(ended_at.is_none_or(|at| at >= context.began_at), "lease {id} exists again after its end");
        Ok(())
    }

    /// Checks a reply which says that a lease does not exist.
    pub(super) fn check_lease_ended(&mut self, id: i64) -> Verdict {
        ensure!(!self.must_exist(id), "lease {id} has ended before its TTL has passed");
        self.etcd.leases.entry(id).or_default().ended_at.get_or_insert(self.queue.now());
        Ok(())
    }

    /// Whether the lease is guaranteed to exist now. The client may count the TTL from when it sent a refresh, because
    /// the refresh is executed later, and log time runs no faster than the fastest clock.
    fn must_exist(&self, id: i64) -> bool {
        self.etcd.leases.get(&id).is_some_and(|lease| !lease.is_revocation_sent && self.now() < lease.valid_until)
            && self.scenario.has_steady_clocks(SKEW_MAX_PPM)
    }

    fn lease(&mut self, id: i64) -> &mut Lease {
        self.etcd.leases.entry(id).or_default()
    }

    fn call_grant(&mut self, client: u8, random: &mut Random) {
        let id = if random.one_in(3) { (1 << 62) + random.below(1 << 60) as i64 } else { 0 };
        let request = LeaseGrantRequest { ttl: TTL, id };
        self.call(client, method("/etcdserverpb.Lease/LeaseGrant"), &[request], move |world, context, reply| {
            let reply: LeaseGrantResponse = or_check_failure!(reply);
            ensure!(reply.ttl == TTL && reply.id != 0 && [0, reply.id].contains(&id), "wrong grant: {}", brief(&reply));
            let lease =
                Lease { granted_at: world.now(), valid_until: context.began_at + RELIABLE_TTL, ..Lease::default() };
            ensure!(world.etcd.leases.insert(reply.id, lease).is_none(), "lease {} is granted twice", reply.id);
            let holder = &mut world.etcd_client(client).holder;
            (holder.lease, holder.has_contended) = (reply.id, false);
            context.check_fresh(revision_of(reply.header)?)
        });
    }

    /// Refreshes the client's lease, and sometimes up to two more leases of any client.
    fn call_keep_alive(&mut self, client: u8, id: i64, random: &mut Random) {
        let others = self.etcd.leases.keys().copied().filter(|_| random.one_in(8)).take(2);
        let requests: Vec<_> = others.chain([id]).map(|id| LeaseKeepAliveRequest { id }).collect();
        let (sent, answer_count) = (requests.clone(), Cell::new(0));
        let method = Method { is_stream: true, ..method("/etcdserverpb.Lease/LeaseKeepAlive") };
        self.call(client, method, &requests, move |world, context, reply| {
            let LeaseKeepAliveResponse { id, ttl, .. } = or_check_failure!(reply);
            let request = sent.get(answer_count.replace(answer_count.get() + 1));
            ensure!(request.is_some_and(|request| request.id == id), "lease {id} is answered out of order");
            if ttl == 0 {
                return world.check_lease_ended(id);
            }
            ensure!(ttl == TTL, "lease {id} is refreshed for {ttl} seconds");
            let lease = world.lease(id);
            lease.valid_until = lease.valid_until.max(context.began_at + RELIABLE_TTL);
            world.check_lease_exists(context, id)
        });
    }

    fn keys_of_lease(&self, id: i64, revision: i64) -> Vec<Bytes> {
        let entries = self.etcd.revisions.entries(b"", b"\0", revision);
        entries.filter(|entry| entry.lease == id).map(|entry| entry.key.clone()).collect()
    }

    fn call_revoke(&mut self, client: u8, id: i64) {
        self.lease(id).is_revocation_sent = true;
        let request = LeaseRevokeRequest { id };
        self.call(client, method("/etcdserverpb.Lease/LeaseRevoke"), &[request], move |world, context, reply| {
            if !reply.as_ref().is_err_and(|failure| failure.is(Reason::LeaseNotFound)) {
                let reply: LeaseRevokeResponse = or_check_failure!(reply);
                world.check_lease_exists(context, id)?;
                let keys = world.keys_of_lease(id, revision_of(reply.header)?);
                ensure!(keys.is_empty(), "the revoked lease {id} still has the keys {}", brief(&keys));
            }
            world.check_lease_ended(id)
        });
    }

    fn call_time_to_live(&mut self, client: u8, id: i64) {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        self.call(client, method("/etcdserverpb.Lease/LeaseTimeToLive"), &[request], move |world, context, reply| {
            let mut reply: LeaseTimeToLiveResponse = or_check_failure!(reply);
            let revision = revision_of(reply.header)?;
            context.check_fresh(revision)?;
            if reply.ttl == -1 {
                return world.check_lease_ended(id);
            }
            reply.keys.sort();
            let has_valid_times = (0..=TTL).contains(&reply.ttl) && reply.granted_ttl == TTL;
            ensure!(
                has_valid_times && reply.keys == world.keys_of_lease(id, revision),
                "wrong TTL or keys in the reply {}",
                brief(&reply)
            );
            world.check_lease_exists(context, id)
        });
    }

    fn call_leases(&mut self, client: u8) {
        self.call(
            client,
            method("/etcdserverpb.Lease/LeaseLeases"),
            &[LeaseLeasesRequest {}],
            |world, context, reply| {
                if world.limits_etcd_replies() && reply.as_ref().is_err_and(|failure| failure.is(Reason::ReplyTooLong))
                {
                    return Ok(());
                }
                let reply: LeaseLeasesResponse = or_check_failure!(reply);
                let known = world.etcd.leases.iter().filter(|(_, lease)| lease.granted_at < context.began_at);
                for (id, _) in known.filter(|_| world.had_leader(context)) {
                    if reply.leases.iter().any(|lease| lease.id == *id) {
                        world.check_lease_exists(context, *id)?;
                    } else {
                        ensure!(!world.must_exist(*id), "lease {id} is missing");
                    }
                }
                Ok(())
            },
        );
    }

    // ---- Locks and elections.

    /// Locks and campaigns share one queue, as they may in etcd. Native lockers share it too, unless they use a
    /// semaphore, which etcd does not have.
    fn queue_name(&self) -> &'static str {
        let workload = &self.scenario.workload;
        if workload.shared_keys && !matches!(workload.claim, ClaimKind::Semaphore(_)) {
            CLAIM_NAME
        } else {
            "etcd/queue"
        }
    }

    /// The oldest entry of the queue at a revision.
    fn head_of_queue(&self, revision: i64) -> Option<&KeyValue> {
        let [first, end] = ["/", "0"].map(|suffix| [self.queue_name(), suffix].concat());
        self.etcd
            .revisions
            .entries(first.as_bytes(), end.as_bytes(), revision)
            .min_by_key(|entry| entry.create_revision)
    }

    /// Calls either `Lock` or `Campaign` with the lease.
    fn contend(&mut self, client: u8, lease: i64, random: &mut Random) {
        self.etcd_client(client).holder.has_contended = true;
        let timeout = if random.one_in(4) { Timeout::After(Span::millis(random.below(500))) } else { Timeout::Never };
        if random.one_in(2) {
            let (method, request) = (
                Method { timeout, ..method("/v3lockpb.Lock/Lock") },
                LockRequest { name: self.queue_name().into(), lease },
            );
            return self.call(client, method, &[request], move |world, context, reply: Result<LockResponse, _>| {
                match reply {
                    Ok(reply) => world.check_winner(context, lease, revision_of(reply.header)?, &reply.key).map(drop),
                    Err(failure) => world.check_contender_failure(lease, &failure),
                }
            });
        }
        let request = CampaignRequest {
            name: self.queue_name().into(),
            lease,
            value: self.etcd_client(client).unique_value(client),
        };
        let method = Method { timeout, ..method("/v3electionpb.Election/Campaign") };
        self.call(client, method, &[request], move |world, context, reply: Result<CampaignResponse, _>| match reply {
            Ok(CampaignResponse { header, leader }) => {
                let leader = leader.unwrap_or_default();
                let expected = world.check_winner(context, lease, revision_of(header)?, &leader.key)?;
                ensure!(
                    leader == expected,
                    "the leader is {}, but the reply says {}",
                    brief(&expected),
                    brief(&leader)
                );
                Ok(())
            }
            Err(failure) => world.check_contender_failure(lease, &failure),
        });
    }

    /// Checks a reply which says that `key` has won the lock or the election, and records the winner.
    fn check_winner(&mut self, context: &Context, lease: i64, revision: i64, key: &Bytes) -> Result<LeaderKey, String> {
        context.check_fresh(revision)?;
        let head = self.head_of_queue(revision);
        let Some(head) = head.filter(|head| head.key == key && head.lease == lease) else {
            return Err(format!("{key:?} wins at revision {revision}, but the oldest key is {}", brief(&head)));
        };
        let leader = LeaderKey { name: self.queue_name().into(), key: key.clone(), rev: head.create_revision, lease };
        self.lease(lease).held_key = Some(leader.clone());
        self.etcd_client(context.client).holder.won_key = Some(leader.clone());
        self.check_holders()?;
        Ok(leader)
    }

    /// Checks that each lock holder's key is still the oldest, unless the holder's lease may have ended.
    fn check_holders(&self) -> Verdict {
        let head = self.head_of_queue(self.executed_revision());
        for held_key in self.etcd.leases.values().filter_map(|lease| lease.held_key.as_ref()) {
            let is_head = head.is_some_and(|head| head.create_revision == held_key.rev);
            ensure!(
                is_head || !self.must_exist(held_key.lease),
                "{:?} has lost its lock to {}",
                held_key.key,
                brief(&head)
            );
        }
        Ok(())
    }

    fn check_contender_failure(&mut self, lease: i64, failure: &Failure) -> Verdict {
        if !failure.is(Reason::LeaseNotFound) && !failure.is(Reason::SessionExpired) {
            return failure.check();
        }
        self.outcome.marks.insert(Mark::EtcdWaiterExpired);
        self.check_lease_ended(lease)
    }

    /// Whether the key of `leader` exists at `revision` and still has its original create revision.
    fn key_exists_at(&self, leader: &LeaderKey, revision: i64) -> bool {
        self.etcd.revisions.entries(&leader.key, b"", revision).any(|entry| entry.create_revision == leader.rev)
    }

    fn release(&mut self, client: u8, leader: LeaderKey, random: &mut Random) {
        self.lease(leader.lease).held_key = None;
        let (key, resign) = (leader.key.clone(), ResignRequest { leader: Some(leader.clone()) });
        let check = move |world: &World, context: &Context, header| {
            let revision = revision_of(header)?;
            ensure!(!world.key_exists_at(&leader, revision), "{:?} still exists after its release", leader.key);
            context.check_fresh(revision).and_then(|()| world.check_holders())
        };
        if random.one_in(2) {
            self.call(
                client,
                method("/v3lockpb.Lock/Unlock"),
                &[UnlockRequest { key }],
                move |world, context, reply| {
                    let UnlockResponse { header } = or_check_failure!(reply);
                    check(world, context, header)
                },
            );
        } else {
            self.call(client, method("/v3electionpb.Election/Resign"), &[resign], move |world, context, reply| {
                let ResignResponse { header } = or_check_failure!(reply);
                check(world, context, header)
            });
        }
    }

    fn call_proclaim(&mut self, client: u8, leader: LeaderKey) {
        let value = self.etcd_client(client).unique_value(client);
        let request = ProclaimRequest { leader: Some(leader.clone()), value: value.clone() };
        self.call(client, method("/v3electionpb.Election/Proclaim"), &[request], move |world, _, reply| {
            if reply.as_ref().is_err_and(|failure| failure.is(Reason::NotElected)) {
                ensure!(
                    !world.key_exists_at(&leader, world.executed_revision()),
                    "a proclamation is refused although the leader's key still exists"
                );
                return Ok(());
            }
            let ProclaimResponse { header } = or_check_failure!(reply);
            let revision = revision_of(header)?;
            let written = world.etcd.revisions.events(revision, revision).first().map(entry_of);
            let expected = (&value, leader.rev, leader.lease);
            let is_right = written.is_some_and(|entry| (&entry.value, entry.create_revision, entry.lease) == expected);
            ensure!(is_right, "the proclamation of {} writes {}", brief(&leader), brief(&written));
            Ok(())
        });
    }

    fn check_leader(&self, context: &Context, reply: &LeaderResponse) -> Verdict {
        let revision = revision_of(reply.header)?;
        let head = self.head_of_queue(revision);
        ensure!(
            reply.kv.as_ref() == head,
            "the leader at revision {revision} is {}, but the reply says {}",
            brief(&head),
            brief(&reply.kv)
        );
        context.check_fresh(revision)
    }

    fn call_leader(&mut self, client: u8) {
        let request = LeaderRequest { name: self.queue_name().into() };
        self.call(client, method("/v3electionpb.Election/Leader"), &[request], |world, context, reply| match reply {
            Ok(reply) => world.check_leader(context, &reply),
            Err(failure) if failure.is(Reason::NobodyElected) => {
                let was_empty =
                    (context.executed..=world.executed_revision()).any(|at| world.head_of_queue(at).is_none());
                if was_empty { Ok(()) } else { failure.check() }
            }
            Err(failure) => failure.check(),
        });
    }

    fn call_observe(&mut self, client: u8, random: &mut Random) {
        let timeout = Timeout::After(Span::millis(random.below(1000)));
        let method = Method { is_stream: true, timeout, ..method("/v3electionpb.Election/Observe") };
        let last_modified = Cell::new((0, 0));
        self.call(client, method, &[LeaderRequest { name: self.queue_name().into() }], move |world, context, reply| {
            let reply: LeaderResponse = or_check_failure!(reply);
            let modified = reply.kv.as_ref().map_or((0, 0), |entry| (entry.create_revision, entry.mod_revision));
            ensure!(last_modified.replace(modified) < modified, "an observer sees {} again", brief(&reply.kv));
            world.check_leader(context, &reply)
        });
    }
}
