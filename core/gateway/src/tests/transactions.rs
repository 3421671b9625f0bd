//! Tests of transactions, and of the checks that reject an invalid transaction before it is evaluated.

use super::{CodeAndText, World, bytes, failure};
use crate::{
    Code,
    messages::etcdserverpb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
};

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn put(key: &str) -> RequestOp {
    op(Request::RequestPut(PutRequest { key: bytes(key), value: bytes("v"), ..Default::default() }))
}

fn get(key: &str) -> RequestOp {
    op(Request::RequestRange(RangeRequest { key: bytes(key), ..Default::default() }))
}

fn delete(key: &str, end: &str) -> RequestOp {
    let key = bytes(key);
    let range_end = bytes(end);
    op(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
}

fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
    op(Request::RequestTxn(TxnRequest { compare: Vec::new(), success, failure }))
}

fn execute(world: &mut World, transaction: &TxnRequest) -> Result<TxnResponse, CodeAndText> {
    world.call("/etcdserverpb.KV/Txn", transaction)
}

fn on_success(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..Default::default() }
}

#[test]
fn a_transaction_is_one_revision_and_reads_its_own_writes() {
    let mut world = World::new();
    let response = execute(&mut world, &on_success(vec![put("a"), get("a"), nested(vec![put("b")], vec![])])).unwrap();
    assert!(response.succeeded);
    assert_eq!(response.header.unwrap().revision, 2);
    let Some(Response::ResponseRange(range)) = &response.responses[1].response else { panic!("{response:?}") };
    assert_eq!((range.kvs[0].mod_revision, range.count), (2, 1));
    let Some(Response::ResponseTxn(inner)) = &response.responses[2].response else { panic!("{response:?}") };
    assert!(matches!(inner.responses[0].response, Some(Response::ResponsePut(_))));
    // An empty transaction does not advance the revision.
    assert_eq!(execute(&mut world, &on_success(vec![])).unwrap().header.unwrap().revision, 2);
}

#[test]
fn absent_key_compares_as_zero_but_has_no_value() {
    let mut world = World::new();
    world.put("a", "1");
    let mut holds = |key: &str, target: CompareTarget, result: CompareResult, union: Option<TargetUnion>| {
        let target = target as i32;
        let result = result as i32;
        let compare = vec![Compare { key: bytes(key), target, result, range_end: bytes(""), target_union: union }];
        execute(&mut world, &TxnRequest { compare, ..Default::default() }).unwrap().succeeded
    };
    use CompareResult::{Equal, Greater, Less, NotEqual};
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    // The key `x` is absent. Its version, revisions and lease count as 0, and every comparison of its value is false.
    for target in [Version, Create, Mod, Lease] {
        assert!(holds("x", target, Equal, None) && !holds("x", target, Greater, None), "{target:?}");
    }
    let value = |text: &str| Some(TargetUnion::Value(bytes(text)));
    assert!(!holds("x", Value, Equal, value("")) && !holds("x", Value, NotEqual, value("1")));
    assert!(holds("a", Value, Equal, value("1")) && holds("a", Value, Less, value("2")));
    for (key, result, expected) in [("a", Greater, true), ("a", Less, false), ("x", Greater, true), ("x", Equal, false)]
    {
        let negative = Some(TargetUnion::ModRevision(-1));
        assert_eq!(holds(key, Mod, result, negative), expected, "{key} {result:?} -1");
    }
    assert!(holds("a", Mod, Equal, Some(TargetUnion::ModRevision(2))) && holds("a", Create, Greater, None));
}

#[test]
fn unknown_comparison_operators_and_targets_behave_as_in_etcd() {
    const UNKNOWN: i32 = 9;
    let mut world = World::new();
    world.put("a", "1");
    let value = CompareTarget::Value as i32;
    let version = CompareTarget::Version as i32;
    for (key, result, target, holds) in [
        ("a", UNKNOWN, value, true),
        ("x", UNKNOWN, value, false),
        ("x", UNKNOWN, version, true),
        ("a", CompareResult::Equal as i32, UNKNOWN, true),
        ("a", CompareResult::Less as i32, UNKNOWN, false),
    ] {
        let compare = vec![Compare { key: bytes(key), result, target, ..Default::default() }];
        let transaction = TxnRequest { compare, ..Default::default() };
        assert_eq!(execute(&mut world, &transaction).unwrap().succeeded, holds, "{transaction:?}");
    }
}

#[test]
fn a_revision_below_minus_one_counts_as_compacted_in_a_transaction() {
    let read = |revision| {
        let range = Request::RequestRange(RangeRequest { key: bytes("a"), revision, ..Default::default() });
        execute(&mut World::new(), &on_success(vec![op(range)])).map(drop)
    };
    let compacted = failure(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
    assert_eq!((read(-1), read(-2)), (Ok(()), compacted));
}

#[test]
fn nested_compares_see_the_state_before_the_transaction() {
    let mut world = World::new();
    let absent = Compare { key: bytes("a"), ..Default::default() };
    let inner = TxnRequest { compare: vec![absent], success: vec![put("b")], failure: vec![] };
    let response = execute(&mut world, &on_success(vec![put("a"), op(Request::RequestTxn(inner))])).unwrap();
    let Some(Response::ResponseTxn(inner)) = &response.responses[1].response else { panic!("{response:?}") };
    assert!(inner.succeeded);
}

#[test]
fn duplicate_key_in_a_branch_is_rejected() {
    let duplicate = failure(Code::InvalidArgument, "etcdserver: duplicate key given in txn request");
    let mut world = World::new();
    for invalid_branch in [
        vec![put("a"), put("a")],
        vec![put("b"), delete("a", "c")],
        vec![put("a"), nested(vec![put("a")], vec![])],
        vec![nested(vec![put("a")], vec![]), nested(vec![], vec![put("a")])],
        vec![nested(vec![delete("a", "")], vec![]), put("a")],
    ] {
        // The transaction is rejected even if the invalid branch would not be executed.
        let never_true = Compare { key: bytes("a"), target: CompareTarget::Value as i32, ..Default::default() };
        let transaction = TxnRequest { compare: vec![never_true], success: invalid_branch, failure: vec![] };
        assert_eq!(execute(&mut world, &transaction), duplicate, "{transaction:?}");
    }
    let branches = TxnRequest { success: vec![put("a")], failure: vec![put("a")], ..Default::default() };
    assert!(execute(&mut world, &branches).is_ok());
    assert!(execute(&mut world, &on_success(vec![nested(vec![put("a")], vec![put("a")]), delete("b", "c")])).is_ok());
}

#[test]
fn invalid_transactions_have_the_errors_of_etcd() {
    let mut world = World::new();
    let many = |count| on_success((0..count).map(|number| put(&format!("{number}"))).collect());
    assert!(execute(&mut world, &many(128)).is_ok());
    let too_many = failure(Code::InvalidArgument, "etcdserver: too many operations in txn request");
    assert_eq!(execute(&mut world, &many(129)), too_many);
    let nested_too_many = on_success(vec![op(Request::RequestTxn(many(128)))]);
    assert_eq!(execute(&mut world, &nested_too_many), too_many);
    // Each list is within its limit, but the total number of operations is limited too. With 41 operations in the last
    // list, the total is exactly at the limit.
    world.reconnect_with(crate::Limits { transaction_operations_max: 1000, ..Default::default() });
    let lists = |full_lists: usize, last_length: usize| {
        let list = |number, length| nested((0..length).map(|key| put(&format!("{number}/{key}"))).collect(), vec![]);
        on_success((0..full_lists).map(|number| list(number, 100)).chain([list(full_lists, last_length)]).collect())
    };
    assert_eq!(execute(&mut world, &lists(324, 42)), too_many);
    assert!(execute(&mut world, &lists(324, 41)).is_ok());
    let no_key = failure(Code::InvalidArgument, "etcdserver: key is not provided");
    assert_eq!(execute(&mut world, &on_success(vec![get("")])), no_key);
    assert_eq!(execute(&mut world, &on_success(vec![delete("", "b")])), no_key);
    let compare = vec![Compare::default()];
    assert_eq!(execute(&mut world, &TxnRequest { compare, ..Default::default() }), no_key);
    let empty = on_success(vec![RequestOp { request: None }]);
    assert_eq!(execute(&mut world, &empty), failure(Code::InvalidArgument, "etcdserver: key not found"));
}

#[test]
fn read_only_transaction_returns_complete_ranges() {
    let mut world = World::new();
    (0..5).for_each(|number| _ = world.put(&format!("{number}"), &"v".repeat(1 << 19)));
    let all = || {
        let key = bytes("0");
        let range_end = bytes("\0");
        op(Request::RequestRange(RangeRequest { key, range_end, ..Default::default() }))
    };
    let response = execute(&mut world, &on_success(vec![all(), nested(vec![get("1"), all()], vec![])])).unwrap();
    let length = |response: &Option<Response>| match response {
        Some(Response::ResponseRange(range)) => range.kvs.len(),
        other => panic!("{other:?}"),
    };
    let Some(Response::ResponseTxn(inner)) = &response.responses[1].response else { panic!("{response:?}") };
    let lengths = [&response.responses[0], &inner.responses[0], &inner.responses[1]];
    assert_eq!(lengths.map(|operation| length(&operation.response)), [5, 1, 5]);
}

#[test]
fn reads_before_the_first_write_have_the_previous_revision() {
    let mut world = World::new();
    let response = execute(&mut world, &on_success(vec![get("a"), delete("x", ""), put("a"), get("a")])).unwrap();
    let header = |operation: ResponseOp| match operation.response.unwrap() {
        Response::ResponseRange(range) => range.header,
        Response::ResponsePut(put) => put.header,
        Response::ResponseDeleteRange(delete) => delete.header,
        Response::ResponseTxn(nested) => nested.header,
    };
    let revisions: Vec<i64> = response.responses.into_iter().map(|op| header(op).unwrap().revision).collect();
    assert_eq!(revisions, [1, 1, 2, 2]);
}

#[test]
fn put_may_follow_an_open_ended_delete() {
    let mut world = World::new();
    world.put("b", "old");
    assert!(execute(&mut world, &on_success(vec![delete("a", "\0"), put("b")])).is_ok());
    let (value, metadata) = world.store.get(b"b").unwrap();
    assert_eq!((value, metadata.version, metadata.created.0), (&b"v"[..], 1, 3));
}
