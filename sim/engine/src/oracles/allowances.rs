//! The checks of the oracle `permissions` that depend on time: rate limits, and outdated copies of the permissions.
//!
//! - A member serves a user's reads no faster than the user's rate limit, after a burst of one second's worth of reads.
//!   It rejects a request because of a limit only if the user has that limit and has sent enough requests to reach it.
//! - A member that has been without a leader for longer than `local_rights` serves no stale read, except to operators.

use super::{Event, Kind, Verdict};
use crate::{
    coverage::CoveragePoint,
    oracle::{Oracle, Violation},
};
use iosdb_core::{
    ConnectionId, Index, Input, Nanos, NodeId, Output, Time,
    message::{Body, ClientRequest, ClientResponse, ReadMode, Rejection},
    permissions::{Action, ClusterPermission, UserLimits},
    service::Permissions as _,
};
use std::{collections::BTreeMap, num::NonZeroU32};

/// A user may send this much time's worth of requests at once.
const BURST_DURATION: Nanos = Nanos::secs(1);

/// Checks the rate limits and watch limits of users, and the expiry of a member's copy of the permissions.
#[derive(Debug, Default)]
pub struct Allowances {
    /// The request of the current step, and the member's applied index before it.
    request: Option<(ConnectionId, ClientRequest, Index)>,
    usage: BTreeMap<(NodeId, String), Usage>,
    /// Since when each member has had no leader while authentication is enabled, by the member's own clock.
    leaderless_since: BTreeMap<NodeId, Time>,
}

/// The requests that one user has sent to one member. Each request costs `1 / rate` seconds.
#[derive(Debug, Default)]
struct Usage {
    limits: UserLimits,
    /// The time at which the cost of all requests so far has elapsed, including the rejected ones.
    sent_until: Time,
    /// Like `sent_until`, but counts only the reads that were admitted under the current `limits`.
    read_until: Time,
    watches: u32,
}

impl Usage {
    /// Counts a request, and checks that the member was right to admit or reject it.
    fn check_request(
        &mut self,
        now: Time,
        limits: UserLimits,
        body: &Body,
        rejection: Option<&Rejection>,
    ) -> Result<(), &'static str> {
        if std::mem::replace(&mut self.limits, limits) != limits {
            self.read_until = now;
        }
        let [rate, watches_max] = [limits.requests_per_second, limits.watches].map(|limit| limit.map(NonZeroU32::get));
        let cost = rate.map_or(Nanos::ZERO, |rate| Nanos(BURST_DURATION.0 / u64::from(rate)));
        self.sent_until = self.sent_until.max(now) + cost;
        self.watches += u32::from(matches!(body, Body::Watch { .. }));
        if let (Body::Read { .. }, None) = (body, rejection) {
            self.read_until = self.read_until.max(now) + cost;
        }
        match rejection {
            Some(&Rejection::RateLimited { limit, .. })
                if rate != Some(limit) || self.sent_until <= now + BURST_DURATION =>
            {
                Err("rejects a request within the user's rate")
            }
            Some(&Rejection::TooManyWatches { limit }) if watches_max != Some(limit) || self.watches <= limit => {
                Err("rejects a watch within the user's limit")
            }
            None if self.read_until > now + BURST_DURATION => Err("admits a read beyond the user's rate"),
            _ => Ok(()),
        }
    }
}

impl Allowances {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        match event.kind {
            _ if !event.scenario.workload.users => {}
            Kind::MemberStarting(id) => {
                self.usage.retain(|(member, _), _| *member != id);
                self.leaderless_since.remove(&id);
            }
            Kind::StepBegins { id, input: Input::Client { connection, request }, .. } => {
                self.request = Some((*connection, request.clone(), event.applied(id)));
            }
            Kind::Stepped { id, local_time, outputs, .. } => return self.on_step(event, id, local_time, outputs),
            _ => {}
        }
        Ok(())
    }

    fn on_step(&mut self, event: &Event<'_>, id: NodeId, now: Time, outputs: &[Output]) -> Verdict {
        let request = self.request.take();
        let member = event.member(id);
        let is_healthy = !member.has_flipped_bit && !member.is_stopping;
        let Some(node) = member.node.filter(|_| is_healthy) else { return Ok(()) };
        let is_cut_off = node.service().auth_status().is_enabled && node.status().leader.is_none();
        let since = if is_cut_off {
            Some(*self.leaderless_since.entry(id).or_insert(now))
        } else {
            self.leaderless_since.remove(&id);
            None
        };
        let Some((from, request, applied)) = request else { return Ok(()) };
        let rejection = outputs.iter().find_map(|output| match output {
            Output::Reply { connection, response: ClientResponse::Rejected { request: key, rejection } } => {
                ((*connection, *key) == (from, request.key())).then_some(rejection)
            }
            _ => None,
        });
        let caller = request.caller.borrowed();
        let state = event.model().states_during((applied, applied)).next().expect("a member has a state");
        let usage = self.usage.entry((id, caller.user().unwrap_or_default().into())).or_default();
        let mut result = usage.check_request(now, state.limits_of(caller), &request.body, rejection);
        if since.is_some_and(|since| now.since(since) > event.scenario.cluster.options.durations.local_rights)
            && matches!(request.body, Body::Read { mode: ReadMode::Stale, .. })
            && state.authorize(caller, Action::Use(ClusterPermission::Monitor)).is_err()
        {
            event.tally().coverage.insert(CoveragePoint::PermissionsOutdated);
            result = result.and(rejection.map(drop).ok_or("trusts its copy of the permissions for too long"));
        }
        result.or_else(|problem| {
            event.violation(Oracle::Permissions, format!("{id} {problem}: {request} of {}", request.caller))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_an_early_and_a_missing_rejection() {
        let limits = UserLimits { requests_per_second: NonZeroU32::new(2), ..UserLimits::default() };
        let read = Body::Read { mode: ReadMode::Leader, payload: Default::default() };
        let rejected = Some(&Rejection::RateLimited { limit: 2, retry_after: Nanos::ZERO });
        let passes = |outcomes: &[Option<&Rejection>]| {
            let mut usage = Usage::default();
            outcomes.iter().all(|outcome| usage.check_request(Time::ZERO, limits, &read, *outcome).is_ok())
        };
        assert!(passes(&[None, None, rejected]) && !passes(&[None, rejected]) && !passes(&[None; 3]));
    }
}
