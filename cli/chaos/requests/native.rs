//! Every message of the native protocol, and every operation of the store.

use crate::{
    parameters::{HASH, LEASE, PREFIX, RANGE, StateParameters, key},
    request::{Effect, EncodedRequest, Interface, Request, Shape},
};
use iosdb_core::{
    Change, ClusterId, ConfigurationSpec, Credentials, Epoch, Index, LeaseId, Nanos, NodeId, Sequence, SessionId,
    UnixTime,
    message::{Admin, Alarm, AlarmKind, Body, ReadMode, RequestKey, SnapshotMeta, Topic},
    permissions::{ClusterPermission, UserLimits},
};
use iosdb_store::{
    ChangeQuery, Compare, Keys, List, Measure, Operation, Order, Part, Put, PutLease, Range, Relation, SizeQuery,
    SortBy, Target, Watch,
    archive::BackupRequest,
    auth::{Allow, AuthRequest, Subject},
    check, encode_list,
    locks::{LeaseCursor, LeaseQuery},
    undo::{PlanQuery, Scope},
};
use std::fmt::Debug;

/// Requests, each with a label that distinguishes it from other requests of the same enum variant.
type LabeledRequests<T> = Vec<(&'static str, T)>;

fn read_operations(parameters: &StateParameters) -> LabeledRequests<Operation<'_>> {
    let all = Range::new(RANGE);
    let sorted = |sort_by| Operation::Range(Range { order: Order { by: sort_by, descending: true }, limit: 1, ..all });
    let sizes = |measure| Operation::Sizes(SizeQuery { prefix: PREFIX.as_bytes(), measure, cursor: b"", limit: !0 });
    let leases = |locks| Operation::DescribeLeases(LeaseQuery { locks, from: LeaseCursor::default() });
    vec![
        ("all", Operation::Range(all)),
        ("count", Operation::count(RANGE)),
        ("old", Operation::Range(Range { at: parameters.first_revision, part: Part::Keys, ..all })),
        (
            "continued",
            Operation::Range(Range { at: parameters.first_revision, continuation: Some(1), limit: 1, ..all }),
        ),
        (
            "filtered",
            Operation::Range(Range { modified: (parameters.first_revision, parameters.first_revision), ..all }),
        ),
        ("last", sorted(SortBy::Key)),
        ("by value", sorted(SortBy::Value)),
        ("", Operation::ShowLease { lease: LEASE, keys: true }),
        ("time", Operation::ShowLease { lease: LEASE, keys: false }),
        ("", Operation::Leases { from: LeaseId::NONE }),
        ("keys", sizes(Measure::Keys { depth: u8::MAX })),
        ("history", sizes(Measure::History { depth: u8::MAX })),
        ("children", sizes(Measure::Children)),
        ("matches", sizes(Measure::Matches(&[b'0'; 256]))),
        ("all", leases(None)),
        ("locks", leases(Some(RANGE))),
        ("", Operation::PlanUndo(PlanQuery { keys: RANGE, scope: Scope::after(parameters.first_revision, true) })),
        ("all", Operation::Changes(ChangeQuery::new(RANGE))),
        ("none", Operation::Changes(ChangeQuery::new(Keys::Between(b"eve/a", b"eve/b")))),
        ("", Operation::RevisionAt { time: UnixTime(u64::MAX) }),
    ]
}

/// The requests about users and roles, in an order in which they succeed if root sends them.
fn auth_requests(name: &str) -> Vec<AuthRequest<'_>> {
    use AuthRequest::*;
    let user = name;
    let role = name;
    let key = name.as_bytes();
    let end = b"";
    let hash = [0; 32];
    vec![
        Enable,
        Disable,
        Status,
        AddUser { name, password: None },
        SetPassword { name, password: Some(&HASH) },
        AddRole { name },
        GrantRole { user, role },
        GrantPermission { role, key, end, allow: Allow::Read },
        SetLimits { subject: Subject::Role, name, limits: UserLimits::default() },
        RevokePermission { role, key, end },
        RevokeRole { user, role },
        DeleteRole { name },
        DeleteUser { name },
        ShowUser { name: "eve" },
        ShowRole { name: "eve" },
        ShowLimits { subject: Subject::User, name: "eve" },
        Users,
        Roles,
        Check(ClusterPermission::Monitor),
        PasswordOf { name },
        IssueToken { name, version: 0, hash },
        RenewToken { hash },
        ShowToken { hash },
        Quotas,
        SetTokenTtl(Nanos::secs(600)),
        TokenTtl,
    ]
}

/// Passes all operations to `consume`. They cannot be returned, because they borrow from local buffers.
fn with_all_operations<T>(
    parameters: &StateParameters,
    consume: impl FnOnce(LabeledRequests<Operation<'_>>) -> T,
) -> T {
    let key = key(0);
    let new = format!("eve/{}", parameters.filler);
    let key = key.as_bytes();
    let new = new.as_bytes();
    let value = parameters.filler.as_bytes();
    let conditions = [Target::Version(u64::MAX), Target::Value(value), Target::Changed(parameters.first_revision)]
        .map(|target| encode_list(&[Compare { keys: RANGE, relation: Relation::NotEqual, target }]));
    let none = List::new(&[]);
    let when = |compares| Operation::If { compares: List::new(compares), then: none, otherwise: none };
    let leases = encode_list(&(1..=parameters.size as u64).map(LeaseId).collect::<Vec<_>>());
    let keep = |previous| Operation::Put(Put { key, value: None, lease: PutLease::Keep, previous });
    let quota = |limit| Operation::Auth(AuthRequest::SetQuota { prefix: b"eve/", limit });
    let time = UnixTime(u64::MAX);
    let mut rows = read_operations(parameters);
    rows.extend([
        ("one", Operation::get(key)),
        ("version", when(&conditions[0])),
        ("value", when(&conditions[1])),
        ("changed", when(&conditions[2])),
        ("new", Operation::put_with_lease(new, value, LEASE)),
        ("keep", keep(false)),
        ("previous", keep(true)),
        ("", Operation::Increment { key, by: 1 }),
        ("", Operation::PutSequential { prefix: new, value, lease: LEASE }),
        ("all", Operation::Delete { keys: RANGE, limit: u32::MAX, previous: true }),
        ("", Operation::Grant { lease: LeaseId::NONE, ttl: Nanos::secs(60) }),
        ("", Operation::Refresh { leases: List::new(&leases) }),
        ("", Operation::Revoke { lease: LEASE }),
        ("", Operation::Compact { revision: parameters.last_revision }),
        ("", Operation::RaiseRevision { revision: parameters.last_revision }),
        ("", Operation::AllowRewrites),
        ("", Operation::AllowLarge),
        ("", Operation::Alarm { alarm: Alarm { member: 0, kind: AlarmKind::NoSpace }, is_active: false }),
        ("", Operation::Backup(BackupRequest::Follow)),
        ("", Operation::Backup(BackupRequest::IsAncestor(ClusterId(1)))),
        ("", Operation::Backup(BackupRequest::Read { position: 0, time })),
        ("", Operation::Backup(BackupRequest::Report { time, warn_after: Nanos::ZERO })),
        ("none", quota(None)),
        ("new", quota(Some(40 << 20))),
    ]);
    rows.extend(auth_requests(&parameters.filler).into_iter().map(|request| ("", Operation::Auth(request))));
    consume(rows)
}

fn messages(parameters: &StateParameters) -> LabeledRequests<Body> {
    let session = SessionId { index: Index(1), position: 1 };
    // The name must fit into the header of a frame.
    let user = parameters.filler.chars().take(16_000).collect();
    let watch = |from, watch: Watch<'_>| Body::Watch { from, credit: u32::MAX, payload: watch.to_bytes() };
    let read = |mode| Body::Read { mode, payload: encode_list(&[Operation::count(RANGE)]).into() };
    let all = Watch { previous: true, ..Watch::new(RANGE) };
    let change = Box::new(Change::of_settings(Epoch::ZERO, ConfigurationSpec::default()));
    let meta = SnapshotMeta { index: Index(1), state_hash: 0, log_hash: 0, block: 1 << 10, length: 1, checksum: 0 };
    let payload = encode_list(&[Operation::AllowLarge]).into();
    let timeout = Nanos::secs(30);
    vec![
        ("invented", Body::Write { session, sequence: Sequence(1), acked: Sequence(0), timeout, payload }),
        ("", Body::Hello),
        ("", Body::Members),
        ("", Body::Register),
        ("", Body::RequestOffer),
        ("", Body::KeepAlive { session }),
        ("", Body::Close { session }),
        ("stale", read(ReadMode::Stale)),
        ("", Body::Inquire { request: RequestKey::Tag(1) }),
        ("new", watch(parameters.last_revision, all)),
        ("old", watch(parameters.first_revision, all)),
        ("filtered", watch(parameters.first_revision, Watch { no_puts: true, no_deletes: true, ..all })),
        ("", Body::WatchCredit { credit: u32::MAX }),
        ("", Body::Unwatch),
        ("", Body::Login(Box::new(Credentials { user, password: "guess".to_owned() }))),
        ("", Admin::Status.relay_to(NodeId(0))),
        ("", Admin::Status.into()),
        ("", Admin::Report.into()),
        ("", Admin::Membership.into()),
        ("", Admin::Transfer { to: None }.into()),
        ("", Admin::ChangeMembers { change, force: false }.into()),
        ("", Admin::Snapshot { above: Index(1) }.into()),
        ("", Admin::SnapshotBlock { meta, number: 0 }.into()),
        ("", Admin::ClusterQuery(Topic::Top).into()),
        ("", Admin::ClusterQuery(Topic::Clients).into()),
        ("", Admin::ClusterQuery(Topic::Overview).into()),
        ("", Admin::ClusterQuery(Topic::Events).into()),
    ]
}

/// Makes message `number` of a pipeline differ from the others, because the member's tables and indexes would be cheap
/// if all their keys were equal.
fn make_distinct(mut body: Body, parameters: &StateParameters, number: usize) -> Body {
    match &mut body {
        // The second half of the pipeline retries the writes of the first half.
        Body::Write { session, .. } => {
            let number = (number % parameters.size.div_ceil(2)) as u32;
            *session = SessionId { index: Index(number.into()), position: number << 16 };
        }
        Body::Watch { payload, .. } => {
            let long_end = || format!("{PREFIX}{}", "9".repeat(parameters.size * 16));
            let first = key(number);
            let end = if number.is_multiple_of(parameters.size.div_ceil(3)) { long_end() } else { key(number + 1) };
            let watch = Watch::from_bytes(payload).expect("the tables have valid watches");
            *payload = Watch { keys: Keys::Between(first.as_bytes(), end.as_bytes()), ..watch }.to_bytes();
        }
        _ => {}
    }
    body
}

fn encode(operation: Operation<'_>, parameters: &StateParameters, shape: Shape) -> EncodedRequest {
    let mut payload = encode_list(&[operation]);
    let is_write = operation.writes() || shape == Shape::Logged;
    if matches!(shape, Shape::Repeated | Shape::Logged) && check(&payload.repeat(2)).is_ok() {
        let allowances =
            if is_write { encode_list(&[Operation::AllowRewrites, Operation::AllowLarge]) } else { Vec::new() };
        payload = [allowances, payload.repeat(parameters.repeat_count(payload.len()))].concat();
    }
    match is_write {
        true => EncodedRequest::Write(payload.into()),
        false => EncodedRequest::Message(Body::Read { mode: ReadMode::Leader, payload: payload.into() }),
    }
}

/// The names of the nested variants, followed by `label`, as in `Auth SetQuota new`.
fn request_name(request: &impl Debug, label: &str) -> String {
    let text = format!("{request:?}");
    let variants = text.split([' ', ')']).next().unwrap_or_default().split('(');
    let depth = if ["Auth", "Admin", "Backup"].iter().any(|group| text.starts_with(group)) { 3 } else { 1 };
    variants.take(depth).chain([label]).collect::<Vec<_>>().join(" ").trim_end().to_owned()
}

pub fn requests() -> Vec<Request> {
    let of_operation = |(row, (label, operation)): (usize, (&str, Operation<'_>))| Request {
        interface: Interface::Native,
        name: request_name(&operation, label),
        effect: match operation {
            Operation::Delete { .. } | Operation::Increment { .. } => Effect::Destroys,
            Operation::Revoke { .. } | Operation::Compact { .. } => Effect::Destroys,
            Operation::Auth(AuthRequest::Disable) => Effect::Disables,
            _ => Effect::Responds,
        },
        encode: Box::new(move |parameters, shape| {
            with_all_operations(parameters, |rows| encode(rows[row].1, parameters, shape))
        }),
    };
    let of_message = |(row, (label, body)): (usize, (&str, Body))| Request {
        interface: Interface::Native,
        name: request_name(&body, label),
        effect: if matches!(body, Body::Login(_)) { Effect::Waits } else { Effect::Responds },
        encode: Box::new(move |parameters, shape| match (messages(parameters).swap_remove(row).1, shape) {
            (body, Shape::Repeated) => EncodedRequest::Pipeline(
                (0..parameters.size).map(|number| make_distinct(body.clone(), parameters, number)).collect(),
            ),
            (body, _) => EncodedRequest::Message(body),
        }),
    };
    let parameters = StateParameters::new(1);
    let mut all: Vec<Request> =
        with_all_operations(&parameters, |rows| rows.into_iter().enumerate().map(of_operation).collect());
    all.extend(messages(&parameters).into_iter().enumerate().map(of_message));
    all
}
