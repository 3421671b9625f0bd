//! Rejects the calls that this member cannot serve, so that their clients retry at another member.
//!
//! A gRPC client spreads its calls over all endpoints that accept a connection. A member that is catching up, or is cut
//! off from the leader, keeps its port open, because operators need its status and its snapshots. So the member has to
//! reject single calls instead of letting them time out.
//!
//! etcd's Go client, which `etcdctl` and Kubernetes use, retries a read after any error with the code `UNAVAILABLE`. It
//! retries a write only after the error [`NO_CONNECTION`](error::NO_CONNECTION), which promises that the write was not
//! executed. So a call is rejected only if it has had no effect:
//! - None of its earlier writes may have been executed, and it has sent no response.
//! - Its current request is *withdrawn* from its session. That fails if an attempt may have reached the leader, in
//!   which case the call keeps waiting for the outcome.

use super::{Call, inbox::Completion};
use crate::{
    error::{self, Code, Error, Kind},
    grpc::GoClient,
    ids::RequestId,
    sessions::{Submission, empty_request},
};
use iosdb_core::{Nanos, Revision, Time, Unavailability, Unavailable, client::ExecutionMode, message::ReadMode};
use std::{future::poll_fn, pin::pin, task::Poll};

/// Calls of etcd's Go client are rejected once the member has been unavailable for this long. Most elections end
/// sooner, and the client logs a warning for each retry.
pub(super) const GO_CLIENT_GRACE: Nanos = Nanos::millis(500);
/// The same for all other clients. They may have no other endpoint, and many never retry, so their calls wait out even
/// a slow election.
pub(super) const OTHER_CLIENT_GRACE: Nanos = Nanos::secs(3);

/// The Go client gives up after 100 attempts, with almost no backoff between them. If no member can serve, instant
/// rejections would make a call fail within two seconds, whatever its deadline. So each rejection is delayed by the
/// call's remaining time divided by this number, within the bounds below.
const DELAY_DIVISOR: u64 = 50;
/// With this delay, 100 attempts last as long as [`REQUEST_TIMEOUT`](super::REQUEST_TIMEOUT).
const DELAY_MIN: Nanos = Nanos::millis(70);
/// While one member is unavailable, the client's other calls should not become much slower.
const DELAY_MAX: Nanos = Nanos::millis(250);
/// Without a leader, the whole cluster may be unavailable. This longer bound lets a call outlast an outage of more than
/// a minute, if its deadline permits. It also applies to a call that has no deadline.
const LEADERLESS_DELAY_MAX: Nanos = Nanos::millis(900);

/// How long a snapshot call waits for its member to catch up. A restarted member usually needs less.
const SNAPSHOT_CATCH_UP_TIMEOUT: Nanos = Nanos::secs(3);

/// How often a new watch stream checks whether the member has caught up.
const CATCH_UP_POLL_INTERVAL: Nanos = Nanos::millis(20);

impl Call {
    fn unavailability(&self) -> Option<Unavailability> {
        self.with_member_status(|member| member.unavailability)
    }

    fn grace_period(&self) -> Nanos {
        if self.options.go_client.is_some() { GO_CLIENT_GRACE } else { OTHER_CLIENT_GRACE }
    }

    /// How long a call waits before it is rejected, even if the grace period is over.
    fn rejection_delay(&self, reason: Unavailable) -> Nanos {
        let share_of_timeout = Nanos(self.options.timeout.0 / DELAY_DIVISOR);
        let is_leaderless = matches!(reason, Unavailable::Starting | Unavailable::NoLeader);
        if !is_leaderless || self.options.go_client.is_none() {
            share_of_timeout.clamp(DELAY_MIN, DELAY_MAX)
        } else if self.options.timeout == Nanos::ZERO {
            LEADERLESS_DELAY_MAX
        } else {
            share_of_timeout.clamp(DELAY_MIN, LEADERLESS_DELAY_MAX)
        }
    }

    /// Permits a rejection although the call has already had an effect. The caller knows that its client repeats only
    /// the requests that have no response yet.
    pub fn allow_rejection(&self) {
        self.inbox.borrow_mut().has_had_effect = false;
    }

    /// The error for a call that has waited since `waiting_since`, if its rejection is due. If the rejection is due
    /// later, sets a timer for it.
    pub(super) fn due_rejection(&self, waiting_since: Time) -> Option<Error> {
        if self.shared.borrow().is_stopping {
            return Some(self.options.rejection(error::STOPPED));
        }
        let Unavailability { reason, since, .. } = self.unavailability()?;
        let delay = self.rejection_delay(reason);
        if !self.check_or_set_timer((since + self.grace_period()).max(waiting_since + delay)) {
            return None;
        }
        Some(self.options.rejection(match reason {
            Unavailable::Starting | Unavailable::NoLeader => error::NO_LEADER,
            Unavailable::CatchingUp | Unavailable::Lagging => error::CATCHING_UP,
        }))
    }

    /// Waits for the completion of a store request, and withdraws the request if the call's rejection becomes due. The
    /// second value is then the error with which the call ends, provided that the request was not executed.
    pub(super) async fn completion_or_rejection(
        &self,
        request: RequestId,
        submission: Submission,
    ) -> (Completion, Option<Error>) {
        let waiting_since = self.now();
        let mut rejection = None;
        let completion = poll_fn(|_| {
            let completion = self.poll_completion(request);
            if completion.is_pending() && rejection.is_none() && !self.inbox.borrow().has_had_effect {
                rejection = self.due_rejection(waiting_since);
                if rejection.is_some() {
                    let shared = &mut *self.shared.borrow_mut();
                    shared.sessions.withdraw(shared.now, request, submission);
                }
            }
            completion
        })
        .await;
        (completion, rejection)
    }

    /// Waits until this member has caught up with the cluster, or rejects the call. A watch that was opened here any
    /// sooner would deliver no new events, while another member could deliver them.
    ///
    /// As in etcd, a member that has served before keeps accepting watches if it loses its leader, unless the member
    /// knows that it is behind.
    pub async fn wait_until_caught_up(&self) -> Result<(), Error> {
        let waiting_since = self.now();
        let is_behind = |period: Unavailability| period.reason != Unavailable::NoLeader || period.has_backlog;
        while !self.is_stale && self.unavailability().is_some_and(is_behind) {
            if let Some(rejection) = self.due_rejection(waiting_since) {
                return Err(rejection);
            }
            self.sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits for `request`, but fails once `timeout` has passed if the member is unavailable. The request may still be
    /// executed, so it must be harmless to repeat, as the renewal of a lease is.
    pub async fn give_up_if_unavailable<T>(
        &self,
        timeout: Nanos,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let give_up_at = self.now() + timeout;
        let mut request = pin!(request);
        poll_fn(|context| {
            let result = request.as_mut().poll(context);
            if result.is_pending()
                && let Some(Unavailability { since, .. }) = self.unavailability()
                && self.check_or_set_timer(give_up_at.max(since + self.grace_period()))
            {
                return Poll::Ready(Err(error::TIMED_OUT));
            }
            result
        })
        .await
    }

    /// The revision of the cluster, which a snapshot must include. `None` if this member has no leader to confirm it.
    /// Fails if the member has a leader but stays behind it.
    pub async fn snapshot_revision(&self) -> Result<Option<Revision>, Error> {
        // This turns off the usual rejection, so the request is retried while the member catches up.
        self.inbox.borrow_mut().has_had_effect = true;
        let give_up_at = self.now() + SNAPSHOT_CATCH_UP_TIMEOUT;
        // Use a write, not a read. A member cannot take a snapshot of an empty log, and the write adds a log entry.
        let mut request = pin!(async {
            match self.execute_while_led(ExecutionMode::Write, empty_request()).await {
                Some(result) => Ok(Some(result?.0)),
                // The local read fails if the member cannot serve this caller at all.
                None => self.execute(ExecutionMode::Read(ReadMode::Stale), empty_request()).await.map(|_| None),
            }
        });
        poll_fn(|context| {
            let result = request.as_mut().poll(context);
            if result.is_pending()
                && let Some(Unavailability { reason, since, .. }) = self.unavailability()
                && matches!(reason, Unavailable::CatchingUp | Unavailable::Lagging)
                && self.check_or_set_timer(give_up_at.max(since + GO_CLIENT_GRACE))
            {
                return Poll::Ready(Err(error::SNAPSHOT_WOULD_BE_STALE));
            }
            result
        })
        .await
    }

    /// The error with which a snapshot call ends because of `cause`. `etcdctl snapshot save` has a single endpoint and
    /// no timeout, and retries after every `UNAVAILABLE`, so it would hang at a member that cannot serve it. Therefore
    /// the Go client gets a code that it does not retry.
    pub fn snapshot_error(&self, cause: Error) -> Error {
        if self.options.go_client.is_some() && cause.kind == Kind::Rejected {
            Error { code: Code::FailedPrecondition, ..cause }
        } else {
            cause
        }
    }

    /// Returns, after a short delay, the error that makes the Go client retry at its next endpoint.
    pub async fn delayed_rejection(&self) -> Error {
        self.sleep(DELAY_MIN).await;
        error::NO_CONNECTION
    }

    /// The error for a call that needs the leader, at a learner.
    ///
    /// The Go client moves on to another endpoint only if the error has the code that its own version of etcd uses.
    /// Version 3.4 never does, so it gets the general rejection while the learner is still catching up: that is the
    /// state of every new or replaced member before its automatic promotion.
    pub(super) async fn learner_rejection(&self) -> Error {
        let uses_new_code = match self.options.go_client {
            Some(GoClient::Before3_5) if self.unavailability().is_some() && !self.inbox.borrow().has_had_effect => {
                return self.delayed_rejection().await;
            }
            Some(version) => version == GoClient::Since3_6,
            // Patroni, jetcd and other clients try again only after `UNAVAILABLE`, whatever the server's version.
            None => false,
        };
        let code = if uses_new_code { Code::FailedPrecondition } else { Code::Unavailable };
        Error { code, ..error::NOT_SUPPORTED_FOR_LEARNER }
    }
}
