//! The parts of the oracle `permissions` that depend on time.
//!
//! - A member serves a user's reads at no more than the user's rate, after a burst of one second's worth. It refuses a
//!   request for a limit only if the user has that limit and has sent enough to reach it.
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

const BURST: Nanos = Nanos::secs(1);

#[derive(Debug, Default)]
pub struct Allowances {
    /// The request of the current step, and the member's applied index before it.
    request: Option<(ConnectionId, ClientRequest, Index)>,
    usage: BTreeMap<(NodeId, String), Usage>,
    /// On the member's clock, while authentication is on.
    leaderless_since: BTreeMap<NodeId, Time>,
}

/// What one user has asked of one member.
#[derive(Debug, Default)]
struct Usage {
    limits: UserLimits,
    /// When the user's rate has paid for all requests.
    sent_until: Time,
    /// The same for the reads that were admitted under `limits`.
    read_until: Time,
    watches: u32,
}

impl Usage {
    fn count(
        &mut self,
        now: Time,
        limits: UserLimits,
        body: &Body,
        rejection: Option<&Rejection>,
    ) -> Result<(), &'static str> {
        if std::mem::replace(&mut self.limits, limits) != limits {
            self.read_until = now;
        }
        let [rate, watches_max] = [limits.requests_per_second, limits.watches].map(|it| it.map(NonZeroU32::get));
        let cost = rate.map_or(Nanos::ZERO, |rate| Nanos(BURST.0 / u64::from(rate)));
        self.sent_until = self.sent_until.max(now) + cost;
        self.watches += u32::from(matches!(body, Body::Watch { .. }));
        if let (Body::Read { .. }, None) = (body, rejection) {
            self.read_until = self.read_until.max(now) + cost;
        }
        match rejection {
            Some(&Rejection::RateLimited { limit, .. }) if rate != Some(limit) || self.sent_until <= now + BURST => {
                Err("refuses a request within the user's rate")
            }
            Some(&Rejection::TooManyWatches { limit }) if watches_max != Some(limit) || self.watches <= limit => {
                Err("refuses a watch within the user's limit")
            }
            None if self.read_until > now + BURST => Err("admits a read beyond the user's rate"),
            _ => Ok(()),
        }
    }
}

impl Allowances {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        match event.kind {
            _ if !event.scenario.workload.users => {}
            Kind::Starts(id) => {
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
        let since = self.leaderless_since.remove(&id).or(Some(now)).filter(|_| is_cut_off);
        self.leaderless_since.extend(since.map(|since| (id, since)));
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
        let mut result = usage.count(now, state.limits_of(caller), &request.body, rejection);
        if since.is_some_and(|since| now.since(since) > event.scenario.cluster.options.durations.local_rights)
            && matches!(request.body, Body::Read { mode: ReadMode::Stale, .. })
            && state.verdict(caller, Action::Use(ClusterPermission::Monitor)).is_err()
        {
            event.tally().coverage.insert(CoveragePoint::RightsOutdated);
            result = result.and(rejection.map(drop).ok_or("trusts its copy of the rights for too long"));
        }
        result
            .or_else(|why| event.violation(Oracle::Permissions, format!("{id} {why}: {request} of {}", request.caller)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_an_early_and_a_missing_rejection() {
        let limits = UserLimits { requests_per_second: NonZeroU32::new(2), ..UserLimits::default() };
        let read = Body::Read { mode: ReadMode::Leader, payload: Default::default() };
        let refused = Some(&Rejection::RateLimited { limit: 2, retry_after: Nanos::ZERO });
        let passes = |answers: &[Option<&Rejection>]| {
            let mut usage = Usage::default();
            answers.iter().all(|answer| usage.count(Time::ZERO, limits, &read, *answer).is_ok())
        };
        assert!(passes(&[None, None, refused]) && !passes(&[None, refused]) && !passes(&[None; 3]));
    }
}
