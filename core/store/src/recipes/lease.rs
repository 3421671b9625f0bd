//! Obtains a lease, refreshes it, and revokes it in the end.
//!
//! The client chooses the id. So when the outcome of the grant is unknown, a refresh of that id tells whether the lease
//! exists. Each id is granted only once: if the lease does not exist, the next grant has another id. So an id always
//! means the same lease, and a refresh that finds it proves that the lease and its keys have not ended in between. A
//! grant that is executed after it was given up leaves a lease without keys, which ends by itself.

use super::requests::{Answer, Requests, Turn, unexpected};
use crate::{ExecutionError, List, Operation, codec::encode_list};
use alloc::string::{String, ToString};
use bytes::Bytes;
use iosdb_core::{
    LeaseId, Span, Time,
    client::{Ask, OperationId, Outcome},
};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{RngCore, SeedableRng},
};

/// A lease that is refreshed until it is revoked.
#[derive(Clone, Debug)]
pub(super) struct LeaseKeeper {
    ttl: Span,
    lease: LeaseId,
    stage: Stage,
    requests: Requests,
    /// The lease is held until this time. Zero before it is known to exist.
    until: Time,
    /// When the first refresh after the last acknowledged one was sent.
    unanswered: Option<Time>,
    rng: ChaCha8Rng,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Grant,
    Refresh,
    /// Revoke it, but give up at this time: by then the lease has ended by itself.
    Revoke(Time),
    Over,
}

impl LeaseKeeper {
    pub fn new(ttl: Span, seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let lease = draw(&mut rng);
        let requests = Requests::new(0);
        Self { ttl, lease, stage: Stage::Grant, requests, until: Time::ZERO, unanswered: None, rng }
    }

    /// The lease, once it is known to exist.
    pub fn lease(&self) -> Option<LeaseId> {
        (self.until > Time::ZERO).then_some(self.lease)
    }

    pub fn until(&self) -> Time {
        self.until
    }

    /// When the lease counts as unconfirmed unless an answer arrives.
    pub fn unconfirmed_at(&self) -> Time {
        self.unanswered.map_or(Time::NEVER, |sent| sent + self.third())
    }

    pub fn is_over(&self) -> bool {
        self.stage == Stage::Over
    }

    /// When [`LeaseKeeper::send_due`] has something to do, unless it waits for an outcome.
    pub fn deadline(&self) -> Option<Time> {
        self.requests.free_at().filter(|_| !self.is_over())
    }

    /// Requests a lease with another id, because this one has ended.
    pub fn replace(&mut self) {
        self.lease = draw(&mut self.rng);
        self.stage = Stage::Grant;
        self.until = Time::ZERO;
        self.unanswered = None;
        self.requests.forget();
    }

    /// Ends the lease and, with it, its keys.
    pub fn revoke(&mut self, now: Time) {
        if self.stage != Stage::Grant {
            self.requests.forget();
        } else if !self.requests.is_pending() {
            self.stage = Stage::Over;
            return;
        }
        // Waits for the outcome of a pending grant: if it were executed after the revocation, a lease would remain.
        self.stage = Stage::Revoke(now + self.ttl);
    }

    /// Sends the next request if it is due.
    pub fn send_due(&mut self, turn: &mut Turn) {
        if !self.requests.is_free(turn.now) {
            return;
        }
        let (lease, ttl) = (self.lease, self.ttl);
        let leases = encode_list(&[lease]);
        let (operation, timeout) = match self.stage {
            Stage::Grant => (Operation::Grant { lease, ttl }, self.third()),
            Stage::Refresh => {
                self.unanswered.get_or_insert(turn.now);
                (Operation::Refresh { leases: List::new(&leases) }, self.third())
            }
            Stage::Revoke(until) if turn.now < until => (Operation::Revoke { lease }, until.since(turn.now)),
            Stage::Revoke(_) | Stage::Over => return self.stage = Stage::Over,
        };
        self.requests.submit(turn, Ask::Write, Bytes::from(encode_list(&[operation])), timeout);
    }

    /// Processes an outcome, if it is that of the pending request. An error means that no lease can be obtained.
    pub fn complete(&mut self, turn: &mut Turn, request: OperationId, outcome: &Outcome) -> Result<(), String> {
        let Some((sent, answer)) = self.requests.complete(turn, request, outcome) else { return Ok(()) };
        match (self.stage, answer) {
            (Stage::Revoke(_), Answer::Done(_, crate::OperationReply::Granted { .. }) | Answer::Failed { .. }) => {}
            // It is revoked, has ended before, or cannot be revoked and ends by itself.
            (Stage::Revoke(_) | Stage::Over, _) => self.stage = Stage::Over,
            (Stage::Grant, Answer::Done(_, crate::OperationReply::Granted { ttl, .. })) => self.confirm(sent, ttl),
            (Stage::Grant, Answer::Refused(ExecutionError::LeaseExists(_))) => self.replace(),
            (Stage::Grant, Answer::Failed { unknown, .. }) => {
                if unknown {
                    self.stage = Stage::Refresh;
                }
            }
            (Stage::Refresh, Answer::Done(_, crate::OperationReply::Refreshed(ttls))) => match ttls.items().next() {
                Some(ttl) if ttl > Span::ZERO => self.confirm(sent, ttl),
                _ => self.replace(),
            },
            (Stage::Refresh, Answer::Failed { .. }) => {}
            (_, Answer::Refused(error)) => return Err(error.to_string()),
            (_, Answer::Fatal(why)) => return Err(why),
            (_, Answer::Done(..)) => return Err(unexpected()),
        }
        Ok(())
    }

    /// The lease existed after this time.
    fn confirm(&mut self, sent: Time, ttl: Span) {
        self.ttl = ttl;
        self.stage = Stage::Refresh;
        self.until = sent + Span(ttl.0 / 100).times(99);
        self.unanswered = None;
        self.requests.wait_until(sent + self.third());
    }

    fn third(&self) -> Span {
        Span(self.ttl.0 / 3)
    }
}

/// A random id in the range of etcd's, which has signed numbers.
fn draw(rng: &mut ChaCha8Rng) -> LeaseId {
    LeaseId((rng.next_u64() >> 1).max(1))
}
