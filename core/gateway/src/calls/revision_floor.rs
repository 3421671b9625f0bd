//! Keeps a member from showing etcd's clients a revision that lies behind what it has already served.
//!
//! A member's own state can be older than that. A new member begins with an empty store. A restarted member has served
//! entries whose commit it had not recorded yet, or which had not even reached its disk. A member that is short of
//! memory drops its state before it loads a peer's snapshot. etcd never responds in such a state, so its tools assume
//! that the revision in `Status` does not fall.
//!
//! Nothing on the disk bounds what an earlier incarnation has served. So the gateway performs one linearizable read as
//! soon as its member can serve. The result includes everything that any member had executed when this one started.
//! It becomes the *floor*, which then rises with the member's revision. A member whose state has not reached the floor
//! is *behind*.

use super::{Call, state::SharedCallState};
use crate::{
    error::{self, Error},
    status::MemberStatus,
};
use iosdb_core::{ClusterId, Incarnation, Index, Nanos, Revision, Time, Unavailable};
use std::{future::poll_fn, pin::pin, task::Poll};

/// How often a gateway without a floor checks whether its member can serve, and how soon it repeats a failed read.
const CHECK_INTERVAL: Nanos = Nanos::millis(100);
/// How often a waiting call checks whether the member is still behind.
const POLL_INTERVAL: Nanos = Nanos::millis(10);
/// A member that has had no leader for this long serves local reads although it may be behind, because it may hold the
/// last copy of the data.
const SURVIVOR_DELAY: Nanos = super::unavailable::OTHER_CLIENT_GRACE;

#[derive(Debug, Default)]
pub(super) struct RevisionFloor {
    /// The run of the member to which the floor belongs.
    run: Option<(Option<ClusterId>, Incarnation)>,
    /// `None` until the linearizable read has succeeded.
    revision: Option<Revision>,
    is_reading: bool,
    /// The earliest time for the next attempt to read.
    retry_at: Time,
    check_at: Time,
}

impl RevisionFloor {
    pub fn observe(&mut self, member: &MemberStatus) {
        let run = Some((member.status.cluster, member.status.incarnation));
        if self.run != run {
            self.run = run;
            self.revision = None;
        }
        if let Some(floor) = &mut self.revision {
            *floor = member.status.revision.max(*floor);
        }
    }

    /// Returns whether the caller has to submit the linearizable read now.
    pub fn begin_read_if_due(&mut self, now: Time, can_serve: bool) -> bool {
        self.check_at = now + CHECK_INTERVAL;
        let is_due = self.revision.is_none() && !self.is_reading && can_serve && now >= self.retry_at;
        self.is_reading |= is_due;
        is_due
    }

    /// `revision` is `None` if the read has failed.
    pub fn finish_read(&mut self, now: Time, revision: Option<Revision>) {
        self.is_reading = false;
        self.revision = revision;
        self.retry_at = now + CHECK_INTERVAL;
    }

    pub fn deadline(&self) -> Option<Time> {
        (self.revision.is_none() && !self.is_reading).then_some(self.check_at)
    }
}

impl SharedCallState {
    /// The member's revision, or `None` while the member is behind.
    fn revision_unless_behind(&self) -> Option<Revision> {
        let status = &self.member.as_ref()?.status;
        // An idle gateway does not see every revision, so its floor alone does not reveal that the state was dropped.
        let has_dropped_state = status.applied == Index::ZERO && status.commit_index > Index::ZERO;
        (status.revision >= self.floor.revision? && !has_dropped_state).then_some(status.revision)
    }
}

impl Call {
    /// The revision for a response that does not depend on the member's keys. While the member is behind, this is 0,
    /// which clients see as a header without a revision.
    pub fn local_revision(&self) -> Revision {
        self.shared.borrow().revision_unless_behind().unwrap_or(Revision(0))
    }

    fn is_behind(&self) -> bool {
        !self.is_stale && self.shared.borrow().revision_unless_behind().is_none()
    }

    /// Waits until the member is no longer behind, or rejects the call.
    pub async fn wait_for_revision_floor(&self) -> Result<(), Error> {
        self.wait_while(|| self.is_behind()).await
    }

    /// Like [`Call::wait_for_revision_floor`], before a read of the member's own state. A member that stays without a
    /// leader serves such a read from whatever state it has.
    pub async fn wait_for_local_state(&self) -> Result<(), Error> {
        let is_survivor = || {
            self.with_member_status(|member| member.unavailability).is_some_and(|period| {
                matches!(period.reason, Unavailable::Starting | Unavailable::NoLeader)
                    && self.now() >= period.since + SURVIVOR_DELAY
            })
        };
        self.wait_while(|| self.is_behind() && !is_survivor()).await
    }

    /// Like [`Call::wait_for_local_state`], but a member without a leader rejects the call meanwhile, as it does any
    /// other call of the service `KV`. Another member may be able to serve it.
    pub async fn wait_before_serializable_read(&self) -> Result<(), Error> {
        let waiting_since = self.now();
        let mut wait = pin!(self.wait_for_local_state());
        poll_fn(|context| match wait.as_mut().poll(context) {
            Poll::Pending => self.due_rejection(waiting_since).map_or(Poll::Pending, |error| Poll::Ready(Err(error))),
            result => result,
        })
        .await
    }

    async fn wait_while(&self, must_wait: impl Fn() -> bool) -> Result<(), Error> {
        if !must_wait() {
            return Ok(());
        }
        // The future is boxed, because it would make every call larger, and few calls ever wait.
        let mut failure = Box::pin(self.failure_of_waiting_call());
        poll_fn(|context| if must_wait() { failure.as_mut().poll(context).map(Err) } else { Poll::Ready(Ok(())) }).await
    }

    /// Wakes the call regularly, until it is rejected or times out.
    async fn failure_of_waiting_call(&self) -> Error {
        let deadline = self.request_deadline();
        while self.now() < deadline {
            if let Err(rejection) = self.wait_until_caught_up().await {
                return rejection;
            }
            self.sleep(POLL_INTERVAL).await;
        }
        error::TIMED_OUT
    }
}
