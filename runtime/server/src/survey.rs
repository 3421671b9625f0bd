//! The surveys that this member conducts for its clients: a question to every member, and the wait for the answers.
//!
//! A browser can reach only one member, and the same may be true of a client behind a load balancer. The member
//! that a client reaches therefore forwards the question to the other members. A survey needs no leader. This file has
//! no clock and no socket.

use iosdb_core::{Caller, ConnectionId, NodeId, Nanos, Time, fair::FairQueue, message::Topic};
use std::collections::BTreeMap;

/// How long a survey waits for the members, unless the node itself waits longer.
const TIMEOUT: Nanos = Nanos::secs(2);
/// The shortest time between the starts of two surveys. Any user may ask, and each survey costs all members some work.
const INTERVAL: Nanos = Nanos::millis(50);
/// The maximum number of queued requests: in total, and per tenant.
const WAITING_MAX: usize = 64;
const WAITING_PER_TENANT_MAX: usize = 16;
/// The cost of a survey in the fair queue. It is so large that a tenant starts only one survey before the queue serves
/// the next tenant.
const COST_BYTES: usize = 4 << 10;

/// The answer of a member, or why there is none.
pub(crate) type Part = Result<Vec<u8>, Silence>;
pub(crate) type Parts = BTreeMap<NodeId, Part>;

const NO_RESPONSE: Part = Err(Silence::Timeout);

/// Why a survey lacks the answer of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Silence {
    NoLink,
    Timeout,
    /// The member runs a version that does not support surveys, or that answers in another format.
    OtherVersion,
    /// The member's copy of the users and roles is out of date.
    StaleRights,
}

impl Silence {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::NoLink => "there is no link to it",
            Self::Timeout => "it did not answer in time",
            Self::OtherVersion => "it runs another version",
            Self::StaleRights => "its copy of the users and roles is out of date",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SurveyRequest {
    pub(crate) connection: ConnectionId,
    pub(crate) tag: u64,
    pub(crate) topic: Topic,
    pub(crate) caller: Caller,
}

struct Running {
    request: SurveyRequest,
    deadline: Time,
    parts: Parts,
}

pub(crate) struct Surveys {
    waiting: FairQueue<SurveyRequest>,
    next_start: Time,
    running: BTreeMap<u64, Running>,
    last_number: u64,
}

impl Surveys {
    /// Surveys are numbered upward from `last_number`, which must differ between runs of the process. Otherwise a late
    /// answer to a survey of an earlier run could match a new survey, and reach a client with other rights.
    pub(crate) fn new(last_number: u64) -> Self {
        Self { waiting: FairQueue::default(), next_start: Time::ZERO, running: BTreeMap::new(), last_number }
    }

    /// Queues a request. Returns false if too many requests are waiting.
    pub(crate) fn push(&mut self, request: SurveyRequest) -> bool {
        let tenant = request.caller.borrowed().tenant();
        let has_room = self.waiting.len() < WAITING_MAX && self.waiting.usage(tenant).0 < WAITING_PER_TENANT_MAX;
        if has_room {
            self.waiting.push_back(tenant, COST_BYTES, request);
        }
        has_room
    }

    /// Queues the survey that collects the data for the console's overview. This member asks for itself, so the limits
    /// of the queue do not apply, and no connection gets the result.
    pub(crate) fn push_overview(&mut self) {
        let request =
            SurveyRequest { connection: ConnectionId(0), tag: 0, topic: Topic::Overview, caller: Caller::member() };
        self.waiting.push_back(request.caller.borrowed().tenant(), COST_BYTES, request);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let start = (!self.waiting.is_empty()).then_some(self.next_start);
        self.running.values().map(|survey| survey.deadline).chain(start).min()
    }

    /// Starts the next survey of `members` if one is due, and returns it with its number.
    pub(crate) fn start(&mut self, now: Time, members: &[NodeId], timeout: Nanos) -> Option<(u64, SurveyRequest)> {
        let request = self.waiting.pop_front_if(|_| self.next_start <= now)?;
        (self.next_start, self.last_number) = (now + INTERVAL, self.last_number.wrapping_add(1));
        let parts = members.iter().map(|member| (*member, NO_RESPONSE)).collect();
        self.running.insert(
            self.last_number,
            Running { request: request.clone(), deadline: now + timeout.max(TIMEOUT), parts },
        );
        Some((self.last_number, request))
    }

    pub(crate) fn record(&mut self, number: u64, member: NodeId, part: Part) {
        if let Some(survey) = self.running.get_mut(&number) {
            survey.parts.entry(member).and_modify(|awaited| *awaited = part);
        }
    }

    /// Takes a survey that is complete or has timed out.
    pub(crate) fn take_finished(&mut self, now: Time) -> Option<(SurveyRequest, Parts)> {
        let is_finished =
            |survey: &Running| survey.deadline <= now || survey.parts.values().all(|part| *part != NO_RESPONSE);
        let number = *self.running.iter().find(|(_, survey)| is_finished(survey))?.0;
        self.running.remove(&number).map(|survey| (survey.request, survey.parts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: [NodeId; 2] = [NodeId(0), NodeId(1)];

    fn request(user: &str) -> SurveyRequest {
        let caller = Caller::ANONYMOUS.with_user(user).unwrap();
        SurveyRequest { connection: ConnectionId(1), tag: 1, topic: Topic::Top, caller }
    }

    #[test]
    fn a_silent_member_is_reported_and_its_late_response_reaches_no_other_client() {
        let (mut surveys, later) = (Surveys::new(0), Time::ZERO + TIMEOUT);
        assert!(surveys.push(request("root")));
        let (first, _) = surveys.start(Time::ZERO, &MEMBERS, TIMEOUT).unwrap();
        surveys.record(first, NodeId(0), Ok(vec![1]));
        assert_eq!((surveys.take_finished(Time(1)), surveys.deadline()), (None, Some(later)));
        assert_eq!(Vec::from_iter(surveys.take_finished(later).unwrap().1.into_values()), [Ok(vec![1]), NO_RESPONSE]);
        assert!(surveys.push(request("eve")));
        let (second, _) = surveys.start(later, &MEMBERS, TIMEOUT).unwrap();
        surveys.record(first, NodeId(1), Ok(vec![2]));
        surveys.record(second, NodeId(0), Ok(vec![3]));
        assert_eq!(surveys.take_finished(later), None);
        surveys.record(second, NodeId(1), Ok(vec![4]));
        assert_eq!((surveys.take_finished(later).unwrap().0, surveys.deadline()), (request("eve"), None));
    }

    #[test]
    fn a_flood_of_requests_is_paced_and_leaves_room_for_others() {
        let mut surveys = Surveys::new(0);
        assert_eq!((0..1000).filter(|_| surveys.push(request("eve"))).count(), WAITING_PER_TENANT_MAX);
        assert!(surveys.push(request("root")));
        let started = (0..200).filter_map(|ms| surveys.start(Time::ZERO + Nanos::millis(ms), &MEMBERS, TIMEOUT));
        let started: Vec<_> = started.map(|(_, request)| request).collect();
        assert!(started.len() == 4 && started.contains(&request("root")), "{started:?}");
    }
}
