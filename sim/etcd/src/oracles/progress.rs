//! The parts of the oracles `availability` and `wakeup` that concern a gateway. Those oracles bound the time in which a
//! member responds to its gateway. Three rules extend that to etcd's clients:
//! - A gateway must not be idle while a reply is due. It is *idle* if it has no pending request at its member, has no
//!   reason to back off, and no bytes are in flight on the call's connection. For most calls, a reply is due from the
//!   start. For a watch, `Observe`, `Lock` or `Campaign`, a reply is due once the member has executed the change that
//!   the call waits for.
//! - A gateway reports the cluster as unavailable only if its member has given it a reason during the call.
//! - A member without a leader rejects new calls, so that clients can try other members. `docs/reference/faults.md`
//!   says how soon, and with which error. Both depend on the client. No member rejects a call sooner than that.

use super::{
    Call, CallOptions, Context, EtcdCheck, Failure, Query, Reason, ensure, kv::is_serializable, leases::queue_name,
};
use iosdb_core::{
    Nanos, NodeId, Time, Unavailability, Unavailable, client::ClientOptions, message::Rejection, service::Watchable,
};
use iosdb_gateway::REQUEST_TIMEOUT;
use iosdb_sim::{
    Oracle,
    internals::{
        limits_resources,
        oracles::{Event, Verdict},
        scenario::GatewayLimits,
    },
};

/// The maximum number of consecutive samples that may find a gateway idle. Four samples cover at least an election
/// timeout.
pub(super) const IDLE_SAMPLES_MAX: u8 = 5;
/// The longest pause before a gateway opens a watch again.
const WATCH_BACKOFF_MAX: Nanos = Nanos::secs(2);

/// How long an unavailable member holds calls, because an election may complete meanwhile. The first time is for other
/// clients, and the second for etcd's Go client.
const GRACE_PERIODS: [Nanos; 2] = [Nanos::secs(3), Nanos::millis(500)];
/// The gateway's time may be ahead of the oracle's, because each reading of a simulated clock adds a nanosecond.
const CLOCK_READING_ERROR: Nanos = Nanos::micros(1);
/// After the grace period, the member may take this long to reject a call.
const REJECTION_DELAY_MAX: Nanos = Nanos::secs(1);
/// The only error after which etcd's Go client retries a write.
const GO_CLIENT_REJECTION: &str = "there is no connection available";

/// What a gateway has seen of its member that would justify a delayed or failed call.
#[derive(Default)]
pub(super) struct DelayCauses {
    /// When the member last rejected a request of the gateway, or closed one of its connections.
    at: Option<Time>,
    /// Until when the gateway may back off, on the member's clock.
    pub backoff_until: Time,
    /// When the gateway last ran, on the member's clock.
    pub last_iteration_at: Time,
    /// When the gateway last saw that its member is a learner.
    pub learner_at: Option<Time>,
    /// When the member last stopped, or reported that it cannot serve.
    pub unavailable_at: Option<Time>,
    /// Whether the member could not serve at the gateway's last iteration.
    pub is_unavailable: bool,
    /// Since when the gateway has seen no leader: in simulated time, and on the member's clock.
    pub leaderless_since: Option<(Time, Time)>,
    /// For each of the [`GRACE_PERIODS`]: the last time at which the gateway was allowed to reject calls.
    pub may_reject_at: [Option<Time>; 2],
}

impl EtcdCheck {
    pub(super) fn observe_unavailability(&mut self, event: &Event<'_>, id: NodeId, period: Option<Unavailability>) {
        let delay_causes = self.delay_causes.entry(id).or_default();
        delay_causes.is_unavailable = period.is_some();
        let Some(Unavailability { reason, since, .. }) = period else { return };
        delay_causes.unavailable_at = Some(event.now);
        let duration = event.cluster.local_time(id).since(since);
        for (may_reject_at, grace_period) in delay_causes.may_reject_at.iter_mut().zip(GRACE_PERIODS) {
            if duration + CLOCK_READING_ERROR >= grace_period || reason == Unavailable::Starting {
                *may_reject_at = Some(event.now);
            }
        }
    }

    /// Checks the time and the error with which an unavailable member has rejected a `KV` call.
    pub(super) fn check_rejection(
        &self,
        event: &Event<'_>,
        context: &Context,
        reason: Reason,
        text: &str,
    ) -> Result<(), String> {
        let CallOptions { is_go_client, requires_leader, .. } = context.options;
        ensure!(is_go_client || text != GO_CLIENT_REJECTION, "another client gets the error for etcd's Go client");
        let is_unavailable = matches!(reason, Reason::NoLeader | Reason::RetryElsewhere);
        // A request that a member has rejected until its timeout ends with the error `no leader` too.
        if !is_unavailable || requires_leader || may_have_timed_out(event, context) {
            return Ok(());
        }
        ensure!(!is_go_client || text == GO_CLIENT_REJECTION, "the Go client does not retry a write after {text:?}");
        let Some(delay_causes) = self.delay_causes.get(&context.node) else { return Ok(()) };
        let may_reject_at = delay_causes.may_reject_at[usize::from(is_go_client)].max(delay_causes.learner_at);
        ensure!(may_reject_at >= Some(context.began_at), "the call is rejected before an election could complete");
        Ok(())
    }

    pub(super) fn observe_leader(&mut self, event: &Event<'_>, id: NodeId, has_leader: bool) {
        let leaderless_since = &mut self.delay_causes.entry(id).or_default().leaderless_since;
        if has_leader {
            *leaderless_since = None;
        } else if leaderless_since.is_none() {
            *leaderless_since = Some((event.now, event.cluster.local_time(id)));
        }
    }

    /// A member may find and lose a leader between two iterations of its gateway, as in seed 270110981478.
    pub(super) fn notice_new_leader(&mut self, event: &Event<'_>, id: NodeId) {
        if let Some(delay_causes) = self.delay_causes.get_mut(&id) {
            let has_leader = || event.cluster.node(id).is_some_and(|member| member.leader().is_some());
            delay_causes.leaderless_since.take_if(|_| has_leader());
        }
    }

    /// Checks that a member without a leader rejects a `KV` call in time. Only calls that began after the leader was
    /// lost are checked, because the member cannot have forwarded those.
    pub(super) fn check_not_held_without_leader(&mut self, event: &Event<'_>, context: &Context) -> Verdict {
        let &Context { client, id, node, path, began_at, .. } = context;
        let call = self.calls.get_mut(&(client, id)).expect("an awaited call has begun");
        let leaderless_since = self.delay_causes.get(&node).and_then(|delay_causes| delay_causes.leaderless_since);
        let may_wait = !matches!(call.query, Query::Kv(_))
            || limits_resources(event.scenario)
            || event.availability().ledger.undisturbed_since(node) >= event.now;
        let Some((_, local_since)) = leaderless_since.filter(|(since, _)| *since < began_at && !may_wait) else {
            call.rejection_due = None;
            return Ok(());
        };
        let now = event.cluster.local_time(node);
        let grace_period = GRACE_PERIODS[usize::from(context.options.is_go_client)];
        if now < local_since + grace_period {
            return Ok(());
        }
        // The delay is measured in simulated time, because the member's clock may jump past it.
        if event.now <= *call.rejection_due.get_or_insert(event.now + REJECTION_DELAY_MAX) {
            return Ok(());
        }
        let text =
            format!("c{client} waits in {path}, although {node} has had no leader for {}", now.since(local_since));
        event.violation(Oracle::Availability, text)
    }

    /// Records that a member has rejected a request of its gateway, or has closed a connection if `rejection` is
    /// `None`. The gateway may then back off.
    pub(super) fn on_rejection_or_disconnect(&mut self, event: &Event<'_>, id: NodeId, rejection: Option<&Rejection>) {
        let backoff = match rejection {
            Some(Rejection::NotReady) => WATCH_BACKOFF_MAX,
            Some(Rejection::Overloaded { retry_after } | Rejection::RateLimited { retry_after, .. }) => {
                WATCH_BACKOFF_MAX + retry_after.times(2)
            }
            _ => ClientOptions::default().backoff_max,
        };
        let delay_causes = self.delay_causes.entry(id).or_default();
        delay_causes.at = Some(event.now);
        delay_causes.backoff_until = delay_causes.backoff_until.max(event.cluster.local_time(id) + backoff);
    }

    /// Gives each gateway the part of its backoff that it could not use while it was suspended. A gateway retries
    /// rejected writes within a budget, so it needs several rounds for them, and cannot catch up all at once.
    pub(super) fn extend_backoffs(&mut self, event: &Event<'_>) {
        for (id, delay_causes) in &mut self.delay_causes {
            if delay_causes.backoff_until > delay_causes.last_iteration_at {
                let unused = delay_causes.backoff_until.since(delay_causes.last_iteration_at);
                delay_causes.backoff_until = event.cluster.local_time(*id) + unused;
            }
        }
    }

    /// Checks that a gateway is not idle while a reply is due. Called at each sample for each call that is waiting only
    /// for its gateway.
    pub(super) fn check_not_idle(&mut self, event: &Event<'_>, context: &Context) -> Verdict {
        let &Context { client, id, node, path, .. } = context;
        let availability = event.availability();
        let Some(member) = event.cluster.node(node) else { return Ok(()) };
        let call = &self.calls[&(client, id)];
        let is_excused = may_wait_for_catch_up(call)
            && self.delay_causes.get(&node).is_some_and(|delay_causes| delay_causes.is_unavailable)
            || limits_resources(event.scenario)
            || availability.ledger.undisturbed_since(node) >= event.now
            || availability.has_pending_gateway_request(node)
            || self
                .delay_causes
                .get(&node)
                .is_some_and(|delay_causes| delay_causes.backoff_until >= event.cluster.local_time(node));
        if is_excused {
            return Ok(());
        }
        let demanding_oracle =
            self.oracle_demanding_reply(event, client, call, member.service().revision().0.cast_signed());
        let call = self.calls.get_mut(&(client, id)).expect("it was just read");
        call.idle_samples = if demanding_oracle.is_some() { call.idle_samples + 1 } else { 0 };
        event.count_check(demanding_oracle.unwrap_or(Oracle::Wakeup));
        match demanding_oracle.filter(|_| call.idle_samples > IDLE_SAMPLES_MAX) {
            Some(oracle) => event.violation(oracle, format!("c{client} waits in {path}, but {node} is idle")),
            None => Ok(()),
        }
    }

    /// The oracle that demands a reply to the call, given that its member is at `revision`. `None` if no reply is due.
    fn oracle_demanding_reply(&self, event: &Event<'_>, client: u8, call: &Call, revision: i64) -> Option<Oracle> {
        let head = || self.head_of_queue(event, revision);
        let has_update = match call.query {
            Query::Watch => self.streams[usize::from(client)].awaits_response(&self.revisions, revision),
            Query::Lock(lease) | Query::Campaign(lease) => {
                head().is_some_and(|head| head.key == format!("{}/{lease:x}", queue_name(event.scenario)))
            }
            Query::Observe => head().is_some_and(|head| (head.create_revision, head.mod_revision) > call.last_modified),
            // The gateway may pause between its attempts to release a lock.
            Query::Release(_) => false,
            _ => return (!has_own_timers(&call.query)).then_some(Oracle::Availability),
        };
        has_update.then_some(Oracle::Wakeup)
    }

    /// Whether a generic failure (`Rejected` or `Unknown`) is justified by what happened during the call.
    pub(super) fn is_failure_justified(
        &self,
        event: &Event<'_>,
        context: &Context,
        call: &Call,
        failure: &Failure,
    ) -> bool {
        let delay_causes = self.delay_causes.get(&context.node);
        let began_at = Some(context.began_at);
        let limits = event.scenario.cluster.gateway_limits;
        let defaults = GatewayLimits::default();
        let capacity = |limits: GatewayLimits| (limits.calls_max, limits.sessions_max, limits.inbox_bytes_max);
        let (Failure::Rejected(reason, _) | Failure::Unknown(reason, _)) = failure else { return true };
        match (reason, &call.query) {
            (Reason::CallClosed, Query::KeepAlive(ids)) => call.replies == ids.len(),
            (Reason::CallClosed, Query::Watch) => false,
            (Reason::Learner, _) => delay_causes.is_some_and(|delay_causes| delay_causes.learner_at >= began_at),
            _ if has_own_timers(&call.query)
                || delay_causes.is_some_and(|delay_causes| delay_causes.at >= began_at) =>
            {
                true
            }
            // The oracle `availability` checks that a healthy member does not stay unavailable.
            (Reason::NoLeader | Reason::RetryElsewhere, _) => {
                !self.had_leader(context)
                    || delay_causes.is_some_and(|delay_causes| delay_causes.unavailable_at >= began_at)
                    // A write that times out while its session registers reports the registration's last rejection,
                    // which may be older than the call.
                    || may_have_timed_out(event, context)
                        && delay_causes.is_some_and(|delay_causes| delay_causes.at.is_some())
            }
            (Reason::TooManyRequests, _) => {
                capacity(limits) != capacity(defaults) || event.scenario.cluster.connection_limits.is_lowered()
            }
            (Reason::TimedOut, _) => may_have_timed_out(event, context),
            _ => true,
        }
    }
}

/// Whether the gateway's timeout for the call may have passed. Only half of it is required, to allow for a fast clock.
/// The gateway also fails a call whose client pauses in the middle of its request, as in seed 270103002749.
fn may_have_timed_out(event: &Event<'_>, context: &Context) -> bool {
    let timeout = REQUEST_TIMEOUT.min(event.scenario.cluster.gateway_limits.stall_timeout);
    event.now.since(context.began_at).times(2) >= timeout || !event.scenario.has_steady_clocks(5000)
}

/// Whether the call shows its member's own state, and so waits until the member has caught up or rejects it. A stream
/// of watches waits before it reads any request, so an invalid request waits too, as in seed 270109807216.
fn may_wait_for_catch_up(call: &Call) -> bool {
    let is_local = match &call.query {
        Query::Watch | Query::InvalidWatch => true,
        Query::Status | Query::Hash | Query::HashKv(_) | Query::ListLeases => true,
        Query::Kv(request) | Query::RangeStream(request) => is_serializable(request),
        _ => false,
    };
    is_local && call.replies == 0
}

/// Whether the gateway polls its member for this call, or delays it to slow down the guessing of passwords.
fn has_own_timers(query: &Query) -> bool {
    use Query::*;
    matches!(query, Snapshot | Promote(_) | Remove(_) | MoveLeader | Login { .. } | WithPassword { .. } | Other)
}
