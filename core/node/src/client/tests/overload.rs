//! Tests of a client whose node is slow or overloaded.

use super::*;
use expect_test::expect;

const BUSY: Rejection = Rejection::Overloaded { retry_after: Nanos::millis(400) };

#[test]
fn write_is_not_retried_while_node_reports_progress() {
    let mut harness = Harness::new(3);
    harness
        .start_session()
        .advance_to_deadline()
        .reply_progress(0, true)
        .advance_to_deadline()
        .reply_progress(0, true)
        .advance_to_deadline()
        .reply_progress(0, true);
    assert!(harness.now > Time::ZERO + options().try_timeout);
    harness.advance_to_deadline().reply_progress(0, false).advance_to_deadline().check(expect![[r#"
        > wake
          e0 <- inquire session=1/0 sequence=1
        > e0 says pending
        > wake
          e0 <- inquire session=1/0 sequence=1
        > e0 says pending
        > wake
          e0 <- inquire session=1/0 sequence=1
        > e0 says pending
        > wake
          e0 <- inquire session=1/0 sequence=1
        > e0 says not pending
        > wake
          (TimedOut { endpoint: EndpointId(0) })
          (Moved { to: EndpointId(1), redirected: false })
          connect e1
          disconnect e0
    "#]]);
}

#[test]
fn write_is_not_retried_while_connection_is_active() {
    let mut harness = Harness::new(3);
    harness.start_session();
    for _ in 0..4 {
        harness
            .advance_time(Nanos::millis(700))
            .step("bytes arrive", ClientInput::Receiving { endpoint: EndpointId(0) });
    }
    harness.reply_written(0, 1, 1).check(expect![[r#"
        > 700ms pass
          e0 <- inquire session=1/0 sequence=1
        > bytes arrive
        > 700ms pass
          e0 <- inquire session=1/0 sequence=1
        > bytes arrive
        > 700ms pass
        > bytes arrive
        > 700ms pass
          e0 <- inquire session=1/0 sequence=1
        > bytes arrive
        > e0 says written 1/0 #1
          o0 done at 1: OK
    "#]]);
}

#[test]
fn write_carries_its_timeout_and_honours_retry_after() {
    let mut harness = Harness::new(3);
    harness.start_session().reject_write(0, 1, BUSY).advance_to_deadline();
    let waited = harness.now.since(Time::ZERO);
    assert!((Nanos::millis(400)..Nanos::millis(820)).contains(&waited), "{waited}");
    let Some((EndpointId(0), ClientRequest { body: Body::Write { timeout, .. }, .. })) = harness.sent.last() else {
        panic!("{}", harness.transcript)
    };
    assert_eq!(*timeout + waited, Nanos::secs(10));
}

#[test]
fn a_rejected_write_ends_as_not_done_if_no_retry_fits_before_its_deadline() {
    let mut harness = Harness::new(3);
    harness.start_session().reply_written(0, 1, 1).submit(1, Access::Write, Nanos::millis(700));
    harness.reject_write(0, 2, BUSY).check(expect![[r#"
        > e0 says written 1/0 #1
          o0 done at 1: OK
        > submit o1 Write
          e0 <- write 1/0 #2 acked 1: p1
        > e0 says refused: overloaded: too many requests are waiting
          o1 not done: no member accepted it in time; last rejection: overloaded: too many requests are waiting
    "#]]);
}

#[test]
fn retries_stay_within_their_budget_and_keep_the_session_and_the_leader() {
    let mut harness = Harness::with_options(3, ClientOptions::default());
    harness.start_session().reply_written(0, 1, 1);
    (1..=64).for_each(|operation| _ = harness.submit(operation, Access::Write, Nanos::secs(60)));
    let mut position = 2;
    let mut writes = 0;
    let mut keep_alives = 0;
    while harness.now < Time::ZERO + Nanos::secs(40) {
        position += 1;
        while harness.sent.len() <= position {
            harness.advance_to_deadline();
        }
        match harness.sent[position].clone() {
            (EndpointId(0), ClientRequest { body: Body::Write { sequence, .. }, .. }) => {
                writes += 1;
                harness.reject_write(0, sequence.0, BUSY);
            }
            (EndpointId(0), ClientRequest { body: Body::KeepAlive { .. }, .. }) => {
                keep_alives += 1;
                harness.reply_done(0);
            }
            other => panic!("{other:?}"),
        }
    }
    // The writes are the 64 first attempts, plus the retries. Each retry takes a token from a bucket, which starts with
    // 16 tokens and gains two per second.
    assert!((64 + 60..=64 + 16 + 81).contains(&writes), "{writes} writes");
    assert_eq!(keep_alives, 4);
    assert!(!harness.transcript.contains("GaveUpSession"));
}

/// The write o0 is rejected, and releases its sequence number. The write o1 is rejected too, but an earlier attempt of
/// o1 has an unknown outcome. So o1 keeps its sequence number, and the session's `acked` mark cannot advance past it.
/// For that reason o1 is retried as soon as o2 succeeds.
#[test]
fn a_rejected_write_releases_its_sequence_number_unless_an_attempt_has_an_unknown_outcome() {
    let mut harness = Harness::new(1);
    harness
        .start_session()
        .write(1)
        .write(2)
        .reject_write(0, 2, Rejection::Deposed { leader: None })
        .advance_to_deadline();
    harness.reject_write(0, 1, BUSY).reject_write(0, 2, BUSY).reply_written(0, 1, 3).check(expect![[r#"
            > submit o1 Write
              e0 <- write 1/0 #2 acked 0: p1
            > submit o2 Write
            > e0 says refused: leader stepped down; outcome unknown
            > wake
              (Retried { operation: OperationId(1), attempt: 2 })
              e0 <- write 1/0 #2 acked 0: p1
            > e0 says refused: overloaded: too many requests are waiting
              e0 <- write 1/0 #3 acked 1: p2
            > e0 says refused: overloaded: too many requests are waiting
            > e0 says written 1/0 #3
              o2 done at 3: OK
              (Retried { operation: OperationId(1), attempt: 3 })
              e0 <- write 1/0 #2 acked 1: p1
        "#]]);
}

#[test]
fn lease_refresh_has_priority_over_other_writes() {
    let payload = Bytes::from_static(b"refresh");
    let refresh = |harness: &mut Harness, operation| {
        let operation = OperationId(operation);
        let payload = payload.clone();
        harness.step(
            "refresh",
            ClientInput::Submit {
                operation,
                execution_mode: ExecutionMode::Write,
                caller: Default::default(),
                payload,
                deadline: Time::NEVER,
                is_urgent: true,
            },
        );
    };
    let mut harness = Harness::with_options(1, ClientOptions { operations_max: 100, ..ClientOptions::default() });
    refresh(harness.start_session(), 1);
    harness.reply_written(0, 1, 1).reply_written(0, 1, 2);
    (2..200).for_each(|operation| _ = harness.write(operation));
    assert!(harness.transcript.contains("o102 not done"), "the client's queue is full");
    refresh(&mut harness, 200);
    let Some((_, ClientRequest { body: Body::Write { sequence, payload: sent, .. }, .. })) = harness.sent.last() else {
        panic!("no write")
    };
    // Two writes are done, and 56 ordinary writes are in flight. The refresh gets one of the 8 reserved numbers.
    assert_eq!((*sequence, sent), (Sequence(2 + 56 + 1), &payload));
}
