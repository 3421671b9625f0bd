//! Tests that traces and violations show etcd's messages as readable text, not in Rust's `Debug` notation.

use super::world;
use iosdb_gateway::messages::{
    etcdserverpb::{
        Compare, PutRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, compare::TargetUnion,
        request_op::Request,
    },
    mvccpb::KeyValue,
};
use iosdb_sim::{
    Oracle, Violation,
    internals::{
        describe::{format_for_violation, summarize},
        world::trace_event::TraceEvent,
    },
};

#[test]
fn messages_of_etcd_read_as_commands_and_responses() {
    let put = PutRequest { key: "k".into(), value: "\"}, 0\\".into(), prev_kv: true, ..Default::default() };
    let request = TxnRequest {
        compare: vec![Compare { key: "k".into(), target_union: Some(TargetUnion::Version(0)), ..Default::default() }],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        failure: Vec::new(),
    };
    assert_eq!(summarize(&request), r#"if version(k) = 0 then put k "\"}, 0\\" --prev-kv end"#);
    let reply = RangeResponse {
        header: Some(ResponseHeader { revision: 9, ..Default::default() }),
        kvs: vec![KeyValue { key: "k".into(), value: "None".into(), version: 2, ..Default::default() }],
        more: true,
        count: 3,
    };
    assert_eq!(summarize(&reply), "kvs (k=None, version 2), more, count 3 @ revision 9");
}

#[test]
fn a_violation_stays_the_same_while_its_request_shrinks() {
    let [small, large] = [false, true].map(|prev_kv| {
        let text =
            format!("a wrong reply, for {}", format_for_violation(&PutRequest { prev_kv, ..Default::default() }));
        Violation { oracle: Oracle::Etcd, time: iosdb_core::Time::ZERO, text }.property()
    });
    assert!(small == large && !small.is_empty(), "{small}, {large}");
}

#[test]
fn a_trace_has_every_operation_and_no_debug_notation() {
    check_traces(1);
}

#[test]
#[ignore = "nightly"]
fn a_trace_has_every_operation_and_no_debug_notation_in_many_seeds() {
    check_traces(4);
}

fn check_traces(seeds: u64) {
    for seed in 0..seeds {
        let text = format!(
            "seed {seed}\ncluster clients=4 restored=on\nrun 2s\nworkload ops=20 lockers=1 random_clients=2 undo=on \
             users=on etcd_clients=2 etcd_calls=30 etcd_watch_requests=10 etcd_lease_calls=20 etcd_rare_calls=30"
        );
        let (events, outcome) = world()
            .run_with_listener(&text.parse().unwrap(), Vec::new(), |events, _, event| events.push(event.clone()));
        assert_eq!(outcome.violation, None);
        let begun = events.iter().filter(|event| matches!(event, TraceEvent::OperationBegan { .. }));
        assert_eq!(begun.count() as u64, outcome.operations);
        for line in events.iter().map(TraceEvent::to_string) {
            let debug_fragments = ["Some(", "Id(", "(\"the", " { ", "Request{", "Response{", ": [", "commit=42949"];
            assert!(!debug_fragments.iter().any(|fragment| line.contains(fragment)), "seed {seed}: {line}");
        }
    }
}
