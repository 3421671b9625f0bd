//! The cluster-wide queries that this member runs for its clients: it sends a query to every member, and collects the
//! replies.
//!
//! A browser can reach only one member, and the same may be true of a client behind a load balancer. The member that a
//! client reaches therefore forwards the query to the other members. A cluster-wide query needs no leader. This file
//! has no clock and no socket.

use iosdb_core::{Caller, ConnectionId, Nanos, NodeId, Time, fair::FairQueue, message::Topic};
use std::collections::BTreeMap;

/// How long a query waits for the members' replies, unless the node's own timeout is longer.
const TIMEOUT: Nanos = Nanos::secs(2);
/// The minimum time between the starts of two queries. Any user may request one, and each costs all members some work.
const INTERVAL: Nanos = Nanos::millis(50);
/// The maximum number of queued requests: in total, and per tenant.
const WAITING_MAX: usize = 64;
const WAITING_PER_TENANT_MAX: usize = 16;
/// The cost of a query in the fair queue. It is so large that a tenant starts only one query before the queue serves
/// the next tenant.
const COST_BYTES: usize = 4 << 10;

/// One member's part of the result: its encoded reply, or the reason why there is none.
pub(crate) type MemberReply = Result<Vec<u8>, NoReplyReason>;
pub(crate) type MemberReplies = BTreeMap<NodeId, MemberReply>;

const NO_RESPONSE: MemberReply = Err(NoReplyReason::Timeout);

/// Why a cluster-wide query has no reply from a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoReplyReason {
    NoLink,
    Timeout,
    /// The member runs a version that does not support cluster-wide queries, or that replies in another format.
    OtherVersion,
    /// The member's copy of the users and roles is out of date.
    StalePermissions,
}

impl NoReplyReason {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::NoLink => "there is no connection to it",
            Self::Timeout => "it did not respond in time",
            Self::OtherVersion => "it runs another version",
            Self::StalePermissions => "its copy of the users and roles is out of date",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ClusterQueryRequest {
    pub(crate) connection: ConnectionId,
    pub(crate) tag: u64,
    pub(crate) topic: Topic,
    pub(crate) caller: Caller,
}

struct RunningQuery {
    request: ClusterQueryRequest,
    deadline: Time,
    parts: MemberReplies,
}

pub(crate) struct ClusterQueries {
    waiting: FairQueue<ClusterQueryRequest>,
    next_start: Time,
    running: BTreeMap<u64, RunningQuery>,
    last_number: u64,
}

impl ClusterQueries {
    /// Queries are numbered upward from `last_number`, which must differ between runs of the process. Otherwise a late
    /// reply to a query of an earlier run could match a new query, and reach a client with different permissions.
    pub(crate) fn new(last_number: u64) -> Self {
        Self { waiting: FairQueue::default(), next_start: Time::ZERO, running: BTreeMap::new(), last_number }
    }

    /// Queues a request. Returns false if too many requests are waiting.
    pub(crate) fn push(&mut self, request: ClusterQueryRequest) -> bool {
        let tenant = request.caller.borrowed().tenant();
        let has_capacity = self.waiting.len() < WAITING_MAX && self.waiting.usage(tenant).0 < WAITING_PER_TENANT_MAX;
        if has_capacity {
            self.waiting.push_back(tenant, COST_BYTES, request);
        }
        has_capacity
    }

    /// Queues the query that collects the data for the console's overview. This member is the caller itself, so the
    /// limits of the queue do not apply, and no connection gets the result.
    pub(crate) fn push_overview(&mut self) {
        let request = ClusterQueryRequest {
            connection: ConnectionId(0),
            tag: 0,
            topic: Topic::Overview,
            caller: Caller::member(),
        };
        self.waiting.push_back(request.caller.borrowed().tenant(), COST_BYTES, request);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let start = (!self.waiting.is_empty()).then_some(self.next_start);
        self.running.values().map(|cluster_query| cluster_query.deadline).chain(start).min()
    }

    /// Starts the next query to `members` if one is due, and returns it with its number.
    pub(crate) fn start(
        &mut self,
        now: Time,
        members: &[NodeId],
        timeout: Nanos,
    ) -> Option<(u64, ClusterQueryRequest)> {
        let request = self.waiting.pop_front_if(|_| self.next_start <= now)?;
        self.next_start = now + INTERVAL;
        self.last_number = self.last_number.wrapping_add(1);
        let parts = members.iter().map(|member| (*member, NO_RESPONSE)).collect();
        self.running.insert(
            self.last_number,
            RunningQuery { request: request.clone(), deadline: now + timeout.max(TIMEOUT), parts },
        );
        Some((self.last_number, request))
    }

    /// Records a member's reply to the query with this number. It is ignored if that query has already finished.
    pub(crate) fn record(&mut self, number: u64, member: NodeId, part: MemberReply) {
        if let Some(cluster_query) = self.running.get_mut(&number) {
            cluster_query.parts.entry(member).and_modify(|awaited| *awaited = part);
        }
    }

    /// Takes a query that is complete or has timed out.
    pub(crate) fn take_finished(&mut self, now: Time) -> Option<(ClusterQueryRequest, MemberReplies)> {
        let is_finished = |cluster_query: &RunningQuery| {
            cluster_query.deadline <= now || cluster_query.parts.values().all(|part| *part != NO_RESPONSE)
        };
        let number = *self.running.iter().find(|(_, cluster_query)| is_finished(cluster_query))?.0;
        self.running.remove(&number).map(|cluster_query| (cluster_query.request, cluster_query.parts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: [NodeId; 2] = [NodeId(0), NodeId(1)];

    fn request(user: &str) -> ClusterQueryRequest {
        let caller = Caller::ANONYMOUS.with_user(user).unwrap();
        ClusterQueryRequest { connection: ConnectionId(1), tag: 1, topic: Topic::Top, caller }
    }

    #[test]
    fn a_silent_member_is_reported_and_its_late_response_reaches_no_other_client() {
        let mut cluster_queries = ClusterQueries::new(0);
        let later = Time::ZERO + TIMEOUT;
        assert!(cluster_queries.push(request("root")));
        let (first, _) = cluster_queries.start(Time::ZERO, &MEMBERS, TIMEOUT).unwrap();
        cluster_queries.record(first, NodeId(0), Ok(vec![1]));
        assert_eq!((cluster_queries.take_finished(Time(1)), cluster_queries.deadline()), (None, Some(later)));
        assert_eq!(
            Vec::from_iter(cluster_queries.take_finished(later).unwrap().1.into_values()),
            [Ok(vec![1]), NO_RESPONSE]
        );
        assert!(cluster_queries.push(request("eve")));
        let (second, _) = cluster_queries.start(later, &MEMBERS, TIMEOUT).unwrap();
        cluster_queries.record(first, NodeId(1), Ok(vec![2]));
        cluster_queries.record(second, NodeId(0), Ok(vec![3]));
        assert_eq!(cluster_queries.take_finished(later), None);
        cluster_queries.record(second, NodeId(1), Ok(vec![4]));
        assert_eq!(
            (cluster_queries.take_finished(later).unwrap().0, cluster_queries.deadline()),
            (request("eve"), None)
        );
    }

    #[test]
    fn a_flood_of_requests_is_paced_and_leaves_capacity_for_others() {
        let mut cluster_queries = ClusterQueries::new(0);
        assert_eq!((0..1000).filter(|_| cluster_queries.push(request("eve"))).count(), WAITING_PER_TENANT_MAX);
        assert!(cluster_queries.push(request("root")));
        let started =
            (0..200).filter_map(|ms| cluster_queries.start(Time::ZERO + Nanos::millis(ms), &MEMBERS, TIMEOUT));
        let started: Vec<_> = started.map(|(_, request)| request).collect();
        assert!(started.len() == 4 && started.contains(&request("root")), "{started:?}");
    }
}
