//! Tests that the oracles accept correct replies to single calls, and reject wrong ones.

use super::*;
use iosdb_core::{
    ConnectionId, Index, Nanos,
    message::{Rejection, RequestKey},
};
use iosdb_gateway::messages::{
    etcdserverpb::{self as pb, request_op::Request},
    iospb,
};
use iosdb_sim::internals::oracles::fixture::{Fixture, violated_oracle_of};
use iosdb_store::{
    Measure, Operation, SizeQuery,
    auth::{AuthRequest, ROOT},
    encode_list,
};

/// A call at a member whose store has no keys, and whose only user is `root`.
struct PendingCall {
    fixture: Fixture,
    oracle: EtcdCheck,
    context: Context,
}

impl PendingCall {
    fn new(path: &'static str, query: &Query) -> Self {
        let mut fixture = Fixture::new("");
        fixture.scenario.workload.etcd.clients = 1;
        let requests = [
            AuthRequest::AddUser { name: ROOT, password: None },
            AuthRequest::GrantRole { user: ROOT, role: ROOT },
            AuthRequest::Enable,
        ];
        fixture.restore(Index(1), &requests.map(|request| encode_list(&[Operation::Auth(request)]).into()));
        let context = Context {
            client: 0,
            id: 1,
            oracle: Oracle::Etcd,
            is_tenant: false,
            node: NodeId(0),
            path,
            options: Default::default(),
            began_at: Time::ZERO,
            executed_revision_at_start: 1,
            executed_index_at_start: Index(1),
            compacted: 0,
            applied: Index(1),
            token: None,
            number: None,
        };
        let mut call = Self { oracle: EtcdCheck::new(&fixture.scenario), fixture, context };
        assert_eq!(call.observe_etcd(EtcdEvent::Called { context, query: query.clone() }), None);
        call
    }

    /// Passes a simulator event to the oracle. Like the following methods, returns the oracle that is violated, if any.
    fn observe(&mut self, kind: Kind<'_>) -> Option<Oracle> {
        violated_oracle_of(self.oracle.observe(&self.fixture.event(kind)))
    }

    fn observe_etcd(&mut self, etcd_event: EtcdEvent) -> Option<Oracle> {
        violated_oracle_of(self.oracle.observe_etcd(&self.fixture.event(Kind::Workload), &etcd_event))
    }

    fn receive_reply(&mut self, reply: Reply<Bytes>) -> Option<Oracle> {
        self.observe_etcd(EtcdEvent::Replied { context: self.context, reply })
    }

    fn with_rejection(mut self, rejection: Rejection) -> Self {
        let response = &ClientResponse::Rejected { request: RequestKey::Tag(1), rejection };
        self.observe(Kind::Replied { id: NodeId(0), connection: ConnectionId(ConnectionId::FIRST_LOCAL), response });
        self
    }

    /// Lets the call wait at an idle gateway at the time `millis`, for as many samples as it takes to be reported.
    fn wait_until(mut self, millis: u64) -> Option<Oracle> {
        self.fixture.now = Time::ZERO + Nanos::millis(millis);
        (0..=progress::IDLE_SAMPLES_MAX).find_map(|_| self.observe_etcd(EtcdEvent::Awaited(self.context)))
    }
}

fn accepts(path: &'static str, query: &Query, reply: impl Message) -> bool {
    PendingCall::new(path, query).receive_reply(Ok(reply.encode_to_vec().into())).is_none()
}

#[test]
fn a_gateway_may_be_idle_only_while_it_backs_off_or_no_reply_is_due() {
    let rejected_call = || PendingCall::new("", &Query::ListLeases).with_rejection(Rejection::Expired);
    assert_eq!([rejected_call().wait_until(500), rejected_call().wait_until(501)], [None, Some(Oracle::Availability)]);
    let mut watch_call = PendingCall::new("", &Query::Watch);
    watch_call.observe_etcd(EtcdEvent::WatchRequested { client: 0, request: Default::default() });
    assert_eq!(
        [PendingCall::new("", &Query::Watch).wait_until(1), watch_call.wait_until(1)],
        [None, Some(Oracle::Wakeup)]
    );
}

#[test]
fn an_invalid_watch_may_wait_only_while_its_member_is_unavailable() {
    for (is_unavailable, expected) in [(true, None), (false, Some(Oracle::Availability))] {
        let mut call = PendingCall::new("", &Query::InvalidWatch);
        call.oracle.delay_causes.entry(NodeId(0)).or_default().is_unavailable = is_unavailable;
        assert_eq!(call.wait_until(1), expected);
    }
}

#[test]
fn a_backoff_does_not_elapse_while_the_simulator_suspends_the_gateway() {
    let resumed_call = || {
        let mut call = PendingCall::new("", &Query::ListLeases).with_rejection(Rejection::Expired);
        call.fixture.now = Time::ZERO + Nanos::millis(2000);
        call.observe_etcd(EtcdEvent::GatewaysResumed);
        call
    };
    assert_eq!(resumed_call().wait_until(2500), None);
    assert_eq!(resumed_call().wait_until(2501), Some(Oracle::Availability));
}

#[test]
fn a_failure_needs_a_cause() {
    let new_call = || PendingCall::new("", &Query::KeepAlive(vec![1]));
    for reason in [Reason::NoLeader, Reason::RetryElsewhere, Reason::TooManyRequests, Reason::TimedOut] {
        let failure = || Err(Failure::Unknown(reason, String::new()));
        assert_eq!(new_call().receive_reply(failure()), Some(Oracle::Availability));
        assert_eq!(new_call().with_rejection(Rejection::OVERLOADED).receive_reply(failure()), None);
    }
    assert_eq!(new_call().receive_reply(Err(Failure::call_closed())), Some(Oracle::Availability));
    for (is_wrong, expected) in [(true, None), (false, Some(Oracle::Etcd))] {
        let failure = Err(Failure::Error(Reason::WrongPassword, String::new()));
        assert_eq!(PendingCall::new("", &Query::Login { is_wrong }).receive_reply(failure), expected);
    }
}

#[test]
fn a_call_that_times_out_may_report_a_rejection_from_before_the_call() {
    for (age_millis, expected) in [(20_000, None), (100, Some(Oracle::Availability))] {
        let mut call = PendingCall::new("", &Query::KeepAlive(vec![1])).with_rejection(Rejection::NotReady);
        call.context.began_at = Time::ZERO + Nanos::millis(1);
        call.fixture.now = Time::ZERO + Nanos::millis(age_millis);
        assert_eq!(call.receive_reply(Err(Failure::Unknown(Reason::NoLeader, String::new()))), expected);
    }
}

#[test]
fn a_shortened_stall_timeout_justifies_an_earlier_timeout() {
    for (stall_millis, age_millis, expected) in
        [(900, 1000, None), (900, 400, Some(Oracle::Availability)), (300_000, 1000, Some(Oracle::Availability))]
    {
        let mut call = PendingCall::new("", &Query::KeepAlive(vec![1]));
        call.fixture.scenario.cluster.gateway_limits.stall_timeout = Nanos::millis(stall_millis);
        call.fixture.now = Time::ZERO + Nanos::millis(age_millis);
        assert_eq!(call.receive_reply(Err(Failure::Unknown(Reason::TimedOut, String::new()))), expected);
    }
}

#[test]
fn a_range_must_be_fresh_and_agree_with_the_store() {
    let query = &Query::Kv(Request::RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() }));
    for (revision, count, is_right) in [(1, 0, true), (0, 0, false), (2, 0, false), (1, 1, false)] {
        let header = Some(pb::ResponseHeader { member_id: 1, revision, ..Default::default() });
        let reply = pb::RangeResponse { header, count, ..Default::default() };
        assert_eq!(accepts("/etcdserverpb.KV/Range", query, reply), is_right);
    }
}

#[test]
fn users_and_passwords_must_agree_with_the_model() {
    let path = "/etcdserverpb.Auth";
    let manage = |request| Query::Manage(encode_list(&[Operation::Auth(request)]).into());
    for (name, is_right) in [(ROOT, true), ("ada", false)] {
        let reply = pb::AuthUserListResponse { header: None, users: vec![name.into()] };
        assert_eq!(accepts(path, &manage(AuthRequest::Users), reply), is_right);
        assert_eq!(accepts(path, &Query::WithPassword { is_wrong: !is_right }, ()), is_right);
    }
    assert!(!accepts(path, &manage(AuthRequest::AddRole { name: "never added" }), ()));
}

#[test]
fn console_replies_must_not_contain_invented_entries() {
    let query = SizeQuery { prefix: b"", measure: Measure::Children, cursor: b"", limit: 9 };
    let sizes = Query::Read { operation: encode_list(&[Operation::Sizes(query)]), rows_max: 9 };
    let undo = Query::Undo(console::Undo {
        key: b"",
        is_prefix: true,
        is_deletions_only: false,
        first: 1,
        last: 1,
        is_dry_run: false,
    });
    for (count, is_right) in [(0, true), (1, false)] {
        let reply = iospb::SizesResponse { rows: vec![Default::default(); count], ..Default::default() };
        assert_eq!(accepts("/iospb", &sizes, reply), is_right);
        let reply = iospb::UndoResponse { last_revision: 1, restored: count as i64, ..Default::default() };
        assert_eq!(accepts("/iospb", &undo, reply), is_right);
        let mut reply = iospb::LocksResponse { locks: vec![Default::default()], ..Default::default() };
        reply.locks[0].permits = 1;
        reply.locks[0].holders = vec![Default::default(); count];
        assert_eq!(accepts("/iospb", &Query::ListLocks, reply), is_right);
        let reply = iospb::WhoAmIResponse { member: format!("n{count}"), ..Default::default() };
        assert_eq!(accepts("/iospb", &Query::WhoAmI, reply), is_right);
    }
}

#[test]
fn a_status_must_not_show_a_lower_revision_than_the_member_has_served() {
    let verdict_for = |shown| {
        // With this path, the oracle does not compare the header with the model, which is at revision 1.
        let mut call = PendingCall::new("/iospb", &Query::Status);
        let response = &ClientResponse::Read { tag: 1, revision: Revision(2), payload: Bytes::new() };
        call.observe(Kind::Replied { id: NodeId(0), connection: ConnectionId(1), response });
        call.observe_etcd(EtcdEvent::Called { context: call.context, query: Query::Status });
        let header = Some(pb::ResponseHeader { member_id: 1, revision: shown, ..Default::default() });
        let sizes = pb::StatusResponse { db_size: 1, db_size_in_use: 1, db_size_quota: 1, ..Default::default() };
        let status = pb::StatusResponse { header, leader: 1, ..sizes };
        call.receive_reply(Ok(status.encode_to_vec().into()))
    };
    assert_eq!([1, 2].map(verdict_for), [Some(Oracle::Etcd), None]);
}
