//! Obtains a lease, refreshes it, and finally revokes it.
//!
//! The client chooses the lease id. So when the outcome of the grant is unknown, a refresh of that id tells whether the
//! lease exists. Each id is granted only once: if the lease does not exist, the next grant uses a new id. So an id
//! always means the same lease, and a successful refresh proves that the lease and its keys have existed without
//! interruption. A grant that the client has abandoned may still be executed later. That is harmless: the resulting
//! lease has no keys, and expires.
//!
//! A refresh is due after each third of the TTL, even if the previous one is still pending. Each success counts from
//! the time at which its own request was sent. So the lease survives commits that take almost two thirds of the
//! TTL. A slower refresh times out, so pending refreshes cannot pile up. While refreshes are slow, they are
//! four times as frequent, which leaves more of the TTL for each.

use super::requests::{RecipeReply, Requests, StepContext, unexpected_response};
use crate::{ExecutionError, List, Operation, TTL_MAX, TTL_MIN, codec::encode_list};
use alloc::string::{String, ToString};
use bytes::Bytes;
use iosdb_core::{
    LeaseId, Nanos, Time,
    client::{ExecutionMode, OperationId, Outcome},
};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

/// A refresh that takes less than this never counts as slow, whatever the TTL. This keeps short leases from refreshing
/// more often and thereby adding to an overload.
const SLOW_REFRESH: Nanos = Nanos::secs(1);

/// A lease that is refreshed until it is revoked.
#[derive(Clone, Debug)]
pub(super) struct LeaseKeeper {
    ttl: Nanos,
    lease: LeaseId,
    stage: LeaseStage,
    requests: Requests,
    /// The lease is held until this time. Zero before it is known to exist.
    valid_until: Time,
    unconfirmed_at: Time,
    /// How long the last successful refresh took.
    latency: Nanos,
    rng: ChaCha8Rng,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LeaseStage {
    Grant,
    Refresh,
    /// Keep trying to revoke the lease until this deadline. By then the lease has expired anyway.
    Revoke(Time),
    Finished,
}

impl LeaseKeeper {
    pub fn new(ttl: Nanos, seed: u64) -> Self {
        // Clamp the TTL as the store does. The timeouts here derive from the TTL, so with a TTL of zero every grant
        // would time out.
        let ttl = ttl.clamp(TTL_MIN, TTL_MAX);
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let lease = random_lease_id(&mut rng);
        let requests = Requests::new(0);
        Self {
            ttl,
            lease,
            stage: LeaseStage::Grant,
            requests,
            valid_until: Time::ZERO,
            unconfirmed_at: Time::NEVER,
            latency: Nanos::ZERO,
            rng,
        }
    }

    /// The lease, once it is known to exist.
    pub fn lease(&self) -> Option<LeaseId> {
        (self.valid_until > Time::ZERO).then_some(self.lease)
    }

    pub fn valid_until(&self) -> Time {
        self.valid_until
    }

    /// The time at which the next refresh will be overdue by a whole refresh interval. From then on the lease is
    /// reported as *unconfirmed*: still held, but at risk. `Time::NEVER` before the lease is known to exist.
    pub fn unconfirmed_at(&self) -> Time {
        self.unconfirmed_at
    }

    pub fn is_finished(&self) -> bool {
        self.stage == LeaseStage::Finished
    }

    /// When [`LeaseKeeper::send_due`] next has work to do. `None` if it awaits an outcome, and once finished.
    pub fn deadline(&self) -> Option<Time> {
        match (self.stage, self.requests.pending_since()) {
            (LeaseStage::Finished, _) => None,
            (LeaseStage::Refresh, Some(sent_at)) => Some(self.next_refresh_at(sent_at)),
            _ => self.requests.ready_at(),
        }
    }

    fn next_refresh_at(&self, sent_at: Time) -> Time {
        let short_interval = Nanos(self.refresh_interval().0 / 4);
        sent_at + if self.latency > short_interval.max(SLOW_REFRESH) { short_interval } else { self.refresh_interval() }
    }

    /// Starts again with a new lease id, because the current lease does not exist or its id is already taken.
    pub fn restart_with_new_id(&mut self) {
        self.lease = random_lease_id(&mut self.rng);
        self.stage = LeaseStage::Grant;
        self.valid_until = Time::ZERO;
        self.unconfirmed_at = Time::NEVER;
        self.requests.abandon();
    }

    /// Starts to revoke the lease, which also deletes its keys.
    pub fn revoke(&mut self, now: Time) {
        if self.stage != LeaseStage::Grant {
            self.requests.abandon();
        } else if self.requests.pending_since().is_none() {
            self.stage = LeaseStage::Finished;
            return;
        }
        // A pending grant must complete first: if it were executed after the revocation, a lease would remain.
        self.stage = LeaseStage::Revoke(now + self.ttl);
    }

    /// Sends the next request if it is due.
    pub fn send_due(&mut self, context: &mut StepContext) {
        if self.deadline().is_none_or(|deadline| context.now < deadline) {
            return;
        }
        let lease = self.lease;
        let ttl = self.ttl;
        let leases = encode_list(&[lease]);
        let (operation, timeout) = match self.stage {
            LeaseStage::Grant => (Operation::Grant { lease, ttl }, self.refresh_interval()),
            LeaseStage::Refresh => {
                (Operation::Refresh { leases: List::new(&leases) }, self.refresh_interval().times(2))
            }
            LeaseStage::Revoke(deadline) if context.now < deadline => {
                (Operation::Revoke { lease }, deadline.since(context.now))
            }
            LeaseStage::Revoke(_) | LeaseStage::Finished => return self.stage = LeaseStage::Finished,
        };
        self.requests.submit(context, ExecutionMode::Write, Bytes::from(encode_list(&[operation])), timeout);
    }

    /// Processes an outcome if it belongs to a request of the lease. An error means that no lease can be obtained.
    pub fn complete(
        &mut self,
        context: &mut StepContext,
        request: OperationId,
        outcome: &Outcome,
    ) -> Result<(), String> {
        let Some((sent_at, reply)) = self.requests.complete(context, request, outcome) else { return Ok(()) };
        match (self.stage, reply) {
            (
                LeaseStage::Revoke(_),
                RecipeReply::Done(_, crate::OperationReply::Granted { .. }) | RecipeReply::Failed { .. },
            ) => {}
            // The lease is revoked, has already expired, or cannot be revoked and will expire.
            (LeaseStage::Revoke(_) | LeaseStage::Finished, _) => self.stage = LeaseStage::Finished,
            (LeaseStage::Grant, RecipeReply::Done(_, crate::OperationReply::Granted { ttl, .. })) => {
                self.confirm(sent_at, ttl)
            }
            (LeaseStage::Grant, RecipeReply::Rejected(ExecutionError::LeaseExists(_))) => self.restart_with_new_id(),
            (LeaseStage::Grant, RecipeReply::Failed { is_outcome_unknown, .. }) => {
                if is_outcome_unknown {
                    self.stage = LeaseStage::Refresh;
                }
            }
            (LeaseStage::Refresh, RecipeReply::Done(_, crate::OperationReply::Refreshed(ttls))) => {
                match ttls.items().next() {
                    Some(ttl) if ttl > Nanos::ZERO => {
                        self.latency = context.now.since(sent_at);
                        self.confirm(sent_at, ttl)
                    }
                    _ => self.restart_with_new_id(),
                }
            }
            (LeaseStage::Refresh, RecipeReply::Failed { .. }) => {}
            (_, RecipeReply::Rejected(error)) => return Err(error.to_string()),
            (_, RecipeReply::Fatal(reason)) => return Err(reason),
            (_, RecipeReply::Done(..)) => return Err(unexpected_response()),
        }
        Ok(())
    }

    /// Records that a grant or refresh sent at time `sent_at` has succeeded, so the lease existed after that time. The
    /// client relies on only 99 % of the TTL, to allow for clock drift.
    fn confirm(&mut self, sent_at: Time, ttl: Nanos) {
        self.ttl = ttl;
        self.stage = LeaseStage::Refresh;
        self.valid_until = sent_at + Nanos(ttl.0 / 100).times(99);
        self.unconfirmed_at = sent_at + self.refresh_interval().times(2);
        self.requests.wait_until(self.next_refresh_at(sent_at));
    }

    fn refresh_interval(&self) -> Nanos {
        Nanos(self.ttl.0 / 3)
    }
}

/// A random positive id that fits etcd's signed 64 bits.
fn random_lease_id(rng: &mut ChaCha8Rng) -> LeaseId {
    LeaseId((rng.next_u64() >> 1).max(1))
}
