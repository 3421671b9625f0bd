//! Right and wrong replies to single calls.

use super::*;
use iosdb_core::{
    ConnectionId, Index, Nanos,
    message::{Rejection, RequestKey},
};
use iosdb_gateway::messages::{
    etcdserverpb::{self as pb, request_op::Request},
    iospb,
};
use iosdb_sim::internals::oracles::fixture::{Fixture, violated};
use iosdb_store::{
    Measure, Operation, SizeQuery,
    auth::{AuthRequest, ROOT},
    encode_list,
};

/// A call at a member whose store has no keys, and whose only user is `root`.
struct Called {
    fixture: Fixture,
    oracle: EtcdCheck,
    context: Context,
}

impl Called {
    fn new(path: &'static str, query: &Query) -> Self {
        let mut fixture = Fixture::new("");
        fixture.scenario.workload.etcd.clients = 1;
        let requests = [
            AuthRequest::AddUser { name: ROOT, password: None },
            AuthRequest::GrantRole { user: ROOT, role: ROOT },
            AuthRequest::Enable,
        ];
        fixture.restore(Index(1), &requests.map(|it| encode_list(&[Operation::Auth(it)]).into()));
        let context = Context {
            client: 0,
            id: 1,
            oracle: Oracle::Etcd,
            is_tenant: false,
            node: NodeId(0),
            path,
            began_at: Time::ZERO,
            executed: 1,
            executed_index: Index(1),
            compacted: 0,
            applied: Index(1),
            token: None,
            number: None,
        };
        let mut called = Self { oracle: EtcdCheck::new(&fixture.scenario), fixture, context };
        assert_eq!(called.is_told(EtcdEvent::Called { context, query: query.clone() }), None);
        called
    }

    fn sees(&mut self, kind: Kind<'_>) -> Option<Oracle> {
        violated(self.oracle.observe(&self.fixture.event(kind)))
    }

    fn is_told(&mut self, etcd_event: EtcdEvent) -> Option<Oracle> {
        violated(self.oracle.observe_etcd(&self.fixture.event(Kind::Workload), &etcd_event))
    }

    fn gets(&mut self, reply: Reply<Bytes>) -> Option<Oracle> {
        self.is_told(EtcdEvent::Replied { context: self.context, reply })
    }

    fn gets_rejection(mut self, rejection: Rejection) -> Self {
        let response = &ClientResponse::Rejected { request: RequestKey::Tag(1), rejection };
        self.sees(Kind::Replied { id: NodeId(0), connection: ConnectionId(ConnectionId::FIRST_LOCAL), response });
        self
    }

    fn waits(mut self, millis: u64) -> Option<Oracle> {
        self.fixture.now = Time::ZERO + Nanos::millis(millis);
        (0..=progress::IDLE_SAMPLES_MAX).find_map(|_| self.is_told(EtcdEvent::Awaited(self.context)))
    }
}

fn accepts(path: &'static str, query: &Query, reply: impl Message) -> bool {
    Called::new(path, query).gets(Ok(reply.encode_to_vec().into())).is_none()
}

#[test]
fn a_gateway_is_idle_only_while_it_backs_off_or_has_no_news() {
    let refused = || Called::new("", &Query::ListLeases).gets_rejection(Rejection::Expired);
    assert_eq!([refused().waits(500), refused().waits(501)], [None, Some(Oracle::Availability)]);
    let mut watching = Called::new("", &Query::Watch);
    watching.is_told(EtcdEvent::WatchRequested { client: 0, request: Default::default() });
    assert_eq!([Called::new("", &Query::Watch).waits(1), watching.waits(1)], [None, Some(Oracle::Wakeup)]);
}

#[test]
fn a_failure_needs_a_cause() {
    let called = || Called::new("", &Query::KeepAlive(vec![1]));
    for reason in [Reason::NoLeader, Reason::RetryElsewhere, Reason::TooManyRequests, Reason::TimedOut] {
        let failure = || Err(Failure::Unknown(reason, String::new()));
        assert_eq!(called().gets(failure()), Some(Oracle::Availability));
        assert_eq!(called().gets_rejection(Rejection::OVERLOADED).gets(failure()), None);
    }
    assert_eq!(called().gets(Err(Failure::call_ended())), Some(Oracle::Availability));
    for (is_wrong, expected) in [(true, None), (false, Some(Oracle::Etcd))] {
        let failure = Err(Failure::Error(Reason::WrongPassword, String::new()));
        assert_eq!(Called::new("", &Query::Login { is_wrong }).gets(failure), expected);
    }
}

#[test]
fn a_shortened_stall_timeout_justifies_an_earlier_timeout() {
    for (stall_millis, age_millis, expected) in
        [(900, 1000, None), (900, 400, Some(Oracle::Availability)), (300_000, 1000, Some(Oracle::Availability))]
    {
        let mut called = Called::new("", &Query::KeepAlive(vec![1]));
        called.fixture.scenario.cluster.gateway_limits.stall_timeout = Nanos::millis(stall_millis);
        called.fixture.now = Time::ZERO + Nanos::millis(age_millis);
        assert_eq!(called.gets(Err(Failure::Unknown(Reason::TimedOut, String::new()))), expected);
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
    let manage = |it| Query::Manage(encode_list(&[Operation::Auth(it)]).into());
    for (name, is_right) in [(ROOT, true), ("ada", false)] {
        let reply = pb::AuthUserListResponse { header: None, users: vec![name.into()] };
        assert_eq!(accepts(path, &manage(AuthRequest::Users), reply), is_right);
        assert_eq!(accepts(path, &Query::WithPassword { is_wrong: !is_right }, ()), is_right);
    }
    assert!(!accepts(path, &manage(AuthRequest::AddRole { name: "never added" }), ()));
}

#[test]
fn the_console_must_not_be_told_of_what_does_not_exist() {
    let query = SizeQuery { prefix: b"", measure: Measure::Children, cursor: b"", limit: 9 };
    let sizes = Query::Read { operation: encode_list(&[Operation::Sizes(query)]), rows_max: 9 };
    let undo = Query::Undo(console::Undo { prefix: "", first: 1, last: 1, is_dry_run: false });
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
