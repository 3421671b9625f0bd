//! Tests of the store together with the session layer.

use crate::Store;
use alloc::{format, vec::Vec};
use bytes::Bytes;
use iosdb_core::{
    BatchBuilder, Command, Index, Nanos, Sequence, Time, Timestamp,
    service::{CommandResult, Machine},
};

#[test]
fn retried_transaction_with_uncached_reply_reports_its_branch() {
    let mut machine = Machine::new(Store::default(), Nanos(100));
    let mut out = Vec::new();
    let mut index = Index(0);
    let mut apply = |machine: &mut Machine<Store>, command: Command| {
        index = index.next();
        let mut batch = BatchBuilder::default();
        batch.push(&command);
        let mut results = Vec::new();
        machine.apply(index, &batch.finish(Timestamp::without_leader(Time(0))), &mut out, &mut results);
        results.remove(0)
    };
    let CommandResult::Registered { session, .. } = apply(&mut machine, Command::Register) else {
        panic!("registration must succeed")
    };
    let request = |sequence, payload: &Bytes| {
        let payload = payload.clone();
        Command::Request { session, sequence: Sequence(sequence), acked: Sequence(0), payload }
    };
    let value = "v".repeat((1 << 20) - 100);
    let put = crate::text::parse_line(&format!("put long {value}")).unwrap().1;
    apply(&mut machine, request(1, &put));
    // Each reply contains the value twice, so 32 replies fill the reply cache that all sessions share.
    let read = "get long; get long";
    let line =
        |condition| crate::text::parse_line(&format!("if {condition} then {read}; incr n else {read}")).unwrap().1;
    let succeeding = line("version(long) = 1");
    let failing = line("version(long) = 0");
    for sequence in 2..40 {
        let payload = if sequence % 2 == 0 { &succeeding } else { &failing };
        let CommandResult::Reply { revision, payload: reply, is_first_execution: true } =
            apply(&mut machine, request(sequence, payload))
        else {
            panic!("the first attempt must be executed")
        };
        let retry_result = apply(&mut machine, request(sequence, payload));
        let summary = crate::Reply::Summary(crate::ReplySummary::Done { succeeded: sequence % 2 == 0 });
        let CommandResult::Reply { revision: revision_again, payload: reply_again, is_first_execution: false } =
            retry_result
        else {
            panic!("{retry_result:?}")
        };
        assert_eq!(revision_again, revision);
        if sequence < 34 {
            assert!(reply_again == reply, "{sequence}: the reply fits into the cache");
        } else {
            assert_eq!(crate::Reply::decode(&reply_again), Ok(summary), "{sequence}");
        }
    }
    assert_eq!(machine.service().get(b"n").unwrap().0, b"19", "each increment was executed once");
}
